"""Decides whether a primary had a reason to stop.

The rules are those of "When the primary moves" in docs/reference/cluster.md."""
from contact import Contact, covered, events_on, stops
from fences import lease_may_end, seemed_dead
from history import OBSERVATION, STEP, in_switchover, lock_spans, primaries, timers, was_refused


def blocks_loop(event):
    """Patroni's loop waits for PostgreSQL, and for the wall clock to reach its next cycle."""
    return stops(event, "patroni") or stops(event, "postgres") or event["kind"] == "clock"


def was_stopped(history, host, time, program):
    # A new Patroni process deletes the lock in its first cycle.
    after = timers(history).retry_timeout if program == "patroni" else OBSERVATION
    return any(
        stops(event, program) and event["start"] - OBSERVATION <= time <= event["end"] + after
        for event in events_on(history, host)
        if event["kind"] not in ("pause", "starve") and not was_refused(event)
    )


def retries_ran_out(history, host, time):
    """Patroni tries a request three times in retry_timeout, so the first two tries must fail."""
    timeout = timers(history).retry_timeout
    since = time - 1.5 * timeout
    frozen = [event for event in events_on(history, host) if stops(event, "patroni")]
    return (
        STEP * len(Contact(history).outage(host, since, time)) >= timeout * 2 / 3
        or STEP * len(covered(frozen, since, time)) >= timeout
    )


def session_expired(history, host, time):
    """The last renewal can be one cycle before the fault, and the next can need a second try."""
    timer = timers(history)
    since = time - timer.ttl - timer.retry_timeout / 3
    blocked = covered(filter(blocks_loop, events_on(history, host)), since, time)
    blocked |= Contact(history).outage(host, since, time)
    return STEP * len(blocked) >= timer.ttl - timer.loop_wait - timer.retry_timeout / 3


def may_lose_lock(history, host, time):
    reasons = (in_switchover, retries_ran_out, session_expired, lease_may_end, seemed_dead)
    return was_stopped(history, host, time, "patroni") or any(
        reason(history, host, time) for reason in reasons
    )


def check_failovers(history):
    terms, timer = primaries(history), timers(history)
    needless = [
        term
        for term in terms
        if term.end < history["end"] and not may_lose_lock(history, term.value, term.end)
        if not was_stopped(history, term.value, term.end, "postgres")
    ]
    for _, end, host in needless:
        yield "%s ceased to be the primary at %.1f s without a reason" % (host, end)
    # A lock can outlast its primary by one ttl. A restart of PostgreSQL alone must not end it.
    for _, end, host in lock_spans(history)[:-1]:
        if host and not any(term.end == end for term in needless):
            ages = range(timer.ttl + timer.loop_wait)
            if not any(may_lose_lock(history, host, end - age) for age in ages):
                yield "%s lost the lock at %.1f s without a reason" % (host, end)
