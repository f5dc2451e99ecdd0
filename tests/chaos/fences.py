"""Decides whether a fence had a reason to stop a primary, and checks that only one is writable.

The exceptions are the limits in docs/reference/fence.md. Each is counted as a figure of its own."""
import itertools

from contact import Contact, covered, events_on, hinders, stops
from history import OBSERVATION, STEP, lock_spans, role_spans, steps, timers, value_at

# All times are in seconds.
LEASE_MARGIN = 1.5  # A lease ends a second before the delay, counted from the last request.
FIRST_WRITE = 3  # after a fault, until the servers have a leader and the fence has tried again
RESUME = 2  # until a fence that runs again has used its grace period, and its stop is observed
QUIET = 3  # The other members connect to a silent owner's host after 2 s.

LIMITS = PAUSED_MACHINE, DEAD_FENCE, NO_GUARD, END_OF_PAUSE = (
    "a paused machine resumes",
    "the fence dies at a cut",
    "the fence and Patroni are both down",
    "a pause ends in a cut",
)


def fence_faults(history, host):
    """A fence that is only starved still responds within a second."""
    found = events_on(history, host)
    return [event for event in found if stops(event, "fence") and event["kind"] != "starve"]


def hiding_faults(history, host):
    """Returns the events that keep some member from the host's REST port."""
    return [
        event
        for event in history["events"]
        if any(hinders(event, member, host, 8008) for member in history["databases"])
    ]


def withdraws(event):
    return event.get("program") == "fence" and event["kind"] in ("stop", "restart")


# --- stops ---


def without_promises(history, host, start, end):
    """Returns the steps of a period in which some member's promises cannot reach the host. A
    planned stop makes them unnecessary, if the servers can record that. Refusals affect only TCP.
    """
    contact, events = Contact(history), []
    for member in history["databases"]:
        events += [
            event
            for event in fence_faults(history, member)
            if not (withdraws(event) and contact.can_write(host, event["start"]))
        ]
        events += [
            event
            for event in history["events"]
            if event["kind"] in ("cut", "flap") and member != host
            if hinders(event, host, member, 8008)
        ]
    return covered(events, start, end)


def lease_may_end(history, host, time):
    """Returns whether the host has reached neither the servers nor all members for the length of a
    lease. The time in which its own fence did not run counts too, but is no reason by itself."""
    delay, contact = timers(history).fence_delay, Contact(history)
    if not delay:
        return False
    since = time - delay - OBSERVATION
    silent = without_promises(history, host, since, time)
    isolated = {step for step in silent if not contact.can_write(host, step)}
    idle = covered(fence_faults(history, host), since, time)
    return STEP * len(isolated | idle) >= delay - LEASE_MARGIN - FIRST_WRITE and any(
        step >= time - FIRST_WRITE - OBSERVATION for step in isolated
    )


def seemed_dead(history, host, time):
    """Returns whether the other members could end the host's lock: its fence was silent for the
    short delay, and its REST port could not be reached."""
    timer = timers(history)
    since = time - timer.fence_delay - OBSERVATION
    silent = covered(fence_faults(history, host), since, time)
    silent &= covered(hiding_faults(history, host), since, time)
    return timer.early and STEP * len(silent) >= timer.fence_delay - QUIET - OBSERVATION


def primary_stops(history):
    """Yields the time, the host and the reason of each stop of a running primary by its fence."""
    for time, host, reason in history["fences"]:
        roles = role_spans(history, host)
        seen = {value_at(roles, step) for step in steps(time - 2 * OBSERVATION, time)}
        if reason != "ended" and "primary" in seen:
            yield time, host, reason


def check_stops(history):
    """The other two reasons need the loss of the lock, whose cause check_failovers judges."""
    locks = lock_spans(history)
    for time, host, reason in primary_stops(history):
        if reason == "lease":
            justified = lease_may_end(history, host, time)
        else:
            justified = value_at(locks, time + OBSERVATION) != host
        if not justified:
            yield "the fence stopped %s at %.1f s without a cause for %r" % (host, time, reason)


def is_needless(history, host, time):
    """Returns whether Patroni's failsafe_mode would have kept a primary whose lease has ended,
    because only the fence of another member was missing, or only the servers' disks."""
    since = time - timers(history).fence_delay
    others = [event for event in history["events"] if event.get("program") != "fence"]
    history = history | {"events": others}
    unreached = without_promises(history, host, since, time)
    outage = Contact(history).outage(host, since, time)
    return STEP * len(unreached & outage) < timers(history).retry_timeout


# --- two primaries ---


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


def notice(history):
    """Patroni needs one cycle and retry_timeout to find that it has lost the lock. In
    failsafe_mode, it then tries the members twice."""
    timer = timers(history)
    return timer.loop_wait + timer.retry_timeout + 4 + OBSERVATION


def lasts(events, time, after):
    return any(event["start"] <= time < event["end"] + after for event in events)


def is_unmanaged(history, host, time):
    frozen = [event for event in events_on(history, host) if freezes_patroni(history, event)]
    return lasts(frozen, time, notice(history))


def pauses(history):
    return [event for event in history["events"] if event["kind"] == "maintenance"]


def stays_withdrawn(history, event, host, until):
    """After a planned stop, a fence needs the servers to take its primary up again."""
    contact, since = Contact(history), steps(event["end"], until)
    return withdraws(event) and since and not any(contact.can_write(host, time) for time in since)


def limit_of(history, host, began, time):
    """Returns the limit that lets a fenced host be writable at `time`, in an overlap with a newer
    primary since `began`, or None."""
    machine = [event for event in events_on(history, host) if event.get("program") == "host"]
    halts = [event for event in machine if event["kind"] == "pause"]
    starves = [event for event in machine if event["kind"] == "starve"]
    if lasts(halts, time, RESUME) or (lasts(starves, time, 0) and time < began + RESUME):
        return PAUSED_MACHINE
    faults = [
        event
        for event in fence_faults(history, host)
        if event.get("program") == "fence"
        if lasts([event], time, RESUME) or stays_withdrawn(history, event, host, began)
    ]
    if faults and is_unmanaged(history, host, time):
        return NO_GUARD
    if time < began + notice(history) and any(
        cut["start"] < fault["start"] + QUIET < cut["end"]
        for cut, fault in itertools.product(hiding_faults(history, host), faults)
        if not withdraws(fault)
    ):
        return DEAD_FENCE
    for pause in pauses(history):
        # The host must have been unable to learn of the pause's end ever since.
        unaware = steps(pause["end"], max(pause["end"] + STEP, time - notice(history)))
        if pause["end"] <= time and {*unaware} <= Contact(history).outage(host, pause["end"], time):
            return END_OF_PAUSE
    return None


def is_excused(history, host, began, time):
    if timers(history).fence_delay:
        return limit_of(history, host, began, time) is not None
    return is_unmanaged(history, host, time) or lasts(pauses(history), time, notice(history))


def check_single_primary(history):
    for old, new, times in overlaps(history):
        if wrong := [time for time in times if not is_excused(history, old, times[0], time)]:
            details = (old, new, wrong[0], wrong[-1])
            yield "%s and %s were both writable from %.1f to %.1f s" % details


def figures(history):
    """A cluster without a fence has no limits, so all of its seconds count in the first figure."""
    seconds = dict.fromkeys([None, *LIMITS], 0)
    for old, _, times in overlaps(history):
        for time in times:
            fenced = timers(history).fence_delay
            seconds[limit_of(history, old, times[0], time) if fenced else None] += STEP
    stopped = list(primary_stops(history))
    return {
        "seconds with two primaries": seconds.pop(None),
        **{"two primaries while " + limit: value for limit, value in seconds.items()},
        "stops by a fence": len(stopped),
        "needless stops by a fence": sum(
            reason == "lease" and is_needless(history, host, time) for time, host, reason in stopped
        ),
    }
