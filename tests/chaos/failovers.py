"""Decides whether a primary had a reason to stop, and whether two may have run at once.

The rules are those of "When the primary moves" in docs/reference/cluster.md."""
import itertools

from contact import Contact, hinders, periods, stops
from history import (
    STEP,
    in_switchover,
    lock_spans,
    primaries,
    role_spans,
    steps,
    timers,
    was_refused,
)

OBSERVATION = 1  # seconds by which the recorded time of a change can be wrong


def events_on(history, host):
    return [event for event in history["events"] if host in event["hosts"]]


def covered(events, start, end):
    """Returns the steps of a period in which one of the events is in effect."""
    return {
        time
        for event in events
        for first, last in periods(event)
        for time in steps(max(start, first), min(end, last))
    }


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


def was_silent(history, host, time):
    """Returns whether early failover is on, and the host was out of reach for its delay."""
    delay = timers(history).early_failover
    if not delay:
        return False
    since = time - delay - 3

    def hides(event, server):
        if event["kind"] in ("cut", "refuse", "flap"):
            return hinders(event, server, host, None)
        return host in event["hosts"] and stops(event, "postgres") and stops(event, "patroni")

    hidden = [
        covered([event for event in history["events"] if hides(event, server)], since, time)
        for server in history["servers"]
    ]
    silent = [sum(step in one for one in hidden) > len(hidden) / 2 for step in steps(since, time)]
    return any(STEP * sum(run) >= delay - OBSERVATION for _, run in itertools.groupby(silent))


def may_lose_lock(history, host, time):
    reasons = (in_switchover, retries_ran_out, session_expired, was_silent)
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


def overlaps(history):
    """Yields the older primary, the newer one, and the steps in which both were writable."""
    terms = sorted(
        (span.start, span.end, host)
        for host in history["databases"]
        for span in role_spans(history, host)
        if span.value == "primary"
    )
    for (_, old_end, old), (start, end, new) in itertools.combinations(terms, 2):
        end = min(end, old_end)
        # A frozen PostgreSQL keeps the role that was last observed.
        frozen = [
            event
            for event in events_on(history, old) + events_on(history, new)
            if event["kind"] == "pause" and stops(event, "postgres")
        ]
        if times := set(steps(start, end)) - covered(frozen, start, end):
            yield old, new, sorted(times)


def freezes_patroni(history, event):
    if event["kind"] == "clock":
        return -event["step"] >= timers(history).ttl - timers(history).loop_wait
    return stops(event, "patroni") or (event["kind"] == "pause" and stops(event, "postgres"))


def may_stay_writable(history, host, time):
    """Patroni needs one cycle and retry_timeout to find that it has lost the lock."""
    timer = timers(history)
    notice = timer.loop_wait + timer.retry_timeout + 3  # failsafe_mode also queries the members.
    unmanaged = [event for event in events_on(history, host) if freezes_patroni(history, event)]
    unmanaged += [event for event in history["events"] if event["kind"] == "maintenance"]
    return any(event["start"] <= time < event["end"] + notice for event in unmanaged) or any(
        lock.end <= time < lock.end - timer.early_failover + notice
        and was_silent(history, host, lock.end)
        for lock in lock_spans(history)
        if lock.value == host
    )


def check_single_primary(history):
    for old, new, times in overlaps(history):
        if wrong := [time for time in times if not may_stay_writable(history, old, time)]:
            details = (old, new, wrong[0], wrong[-1])
            yield "%s and %s were both writable from %.1f to %.1f s" % details
