"""Bounds the pauses of the application's writes, and sorts their seconds by cause."""
import collections
import itertools
import math

from contact import HARMLESS, LINK_KINDS, MACHINE_KINDS, Contact, covered, hinders, stops, strength
from failovers import blocks_loop, retries_ran_out
from fences import primary_stops
from history import (
    SHORTEST_PAUSE,
    STEP,
    WRITERS,
    floor,
    lock_spans,
    pauses,
    primaries,
    spans,
    steps,
    timers,
    value_at,
    was_refused,
    worst_pauses,
)
from schedules import HOST_CHANGES

# All times are in seconds.
RECONNECTION = 7  # the writers' tcp_user_timeout and connect_timeout
PROMOTION = 5  # Patroni queries the other members, and PostgreSQL starts or leaves recovery.
RETRANSMISSION = 4  # TCP's backoff, if a packet is lost four times in a row


def delays(event, client, server):
    return hinders(event, client, server, 5432)


def stops_client(event):
    programs = ("agent", "dnsmasq", "haproxy", "pgbouncer")
    return "app" in event["hosts"] and any(stops(event, program) for program in programs)


def isolates(history, event, host):
    """Returns whether the event keeps the host from the servers for long enough to demote it."""
    outage = Contact(history | {"events": [event]}).outage(host, event["start"], event["end"])
    return STEP * len(outage) >= timers(history).retry_timeout * 2 / 3


def silences(history, event, host):
    """Returns whether the event takes only this host out of service, so that its keys expire."""
    if event["hosts"] != [host] or event["kind"] == "starve":
        return False
    if event["kind"] in ("cut", "refuse"):
        return event["port"] is None and {*history["hosts"]} - {host} <= {*event["peers"]}
    return event["kind"] in MACHINE_KINDS or event.get("program") == "host"


def recovery_time(history):
    """Patroni needs a cycle to react. In strict mode, it needs another to get a standby."""
    cycles = 2 if history["schedule"]["settings"]["replication"] == "strict" else 1
    return cycles * timers(history).loop_wait + PROMOTION


def bounds(history, event, primary):
    """Returns for how long the event may stop the writes until Patroni uses another member, and
    for how long after that or after its end. Returns None if it must not stop them at all."""
    timer, settings = timers(history), history["schedule"]["settings"]
    kind, hosts, recovery = event["kind"], event["hosts"], recovery_time(history)
    replicas = set(history["databases"]) - {primary}
    standbys = replicas if settings["replication"] != "async" else set()
    partial = kind in ("delay", "degrade", "flap", "starve")
    if was_refused(event):
        return None
    if kind == "switchover":
        return 0, recovery
    if strength(event) == HARMLESS:
        used = any(delays(event, host, primary) for host in ("app", *standbys))
        return (0, RETRANSMISSION) if used else None
    if kind in HOST_CHANGES and primary in hosts:
        # In failsafe_mode, the replicas take any primary at the former address for their own.
        return math.inf, recovery + RECONNECTION
    if silences(history, event, primary):
        return timer.fence_delay if timer.early else timer.ttl, recovery + RECONNECTION
    if isolates(history, event, primary):
        alone = not any(isolates(history, event, host) for host in replicas)
        expires = alone and not partial and not history["patroni"].get("failsafe_mode")
        return timer.ttl if expires else math.inf, recovery + RECONNECTION
    if primary in hosts and blocks_loop(event):  # Open connections stay on a frozen PostgreSQL.
        return math.inf, recovery + RECONNECTION
    lost = [h for h in standbys if delays(event, h, primary) or (h in hosts and blocks_loop(event))]
    if len(lost) == len(replicas) or (lost and partial):
        return math.inf, recovery + RECONNECTION
    if stops_client(event) or delays(event, "app", primary):
        return math.inf, RECONNECTION
    if lost and settings["replication"] == "quorum":
        return 0, 0  # The other standby acknowledges the commits, unless it has a fault too.
    if lost:
        expiry = timer.ttl if silences(history, event, lost[0]) else math.inf
        return min(timer.wal_sender_timeout, expiry), recovery
    return None


def is_hindered(history, event, end):
    """Returns whether another event may keep Patroni from using another member. After a fault, a
    replica needs up to one ttl to be ready. An election starts the ttl of each key again."""
    databases, since = history["databases"], event["start"] - timers(history).ttl

    def affects(other, host):
        if host in other["hosts"] and (blocks_loop(other) or other["kind"] == "switchover"):
            return not was_refused(other)
        paths = itertools.product(databases, (5432, 8008))
        return isolates(history, other, host) or any(hinders(other, host, *path) for path in paths)

    elections = [span.start for span in spans(history["leaders"], end)[1:]]
    return any(event["start"] + RECONNECTION < time < end for time in elections) or any(
        affects(other, host)
        for other, host in itertools.product(history["events"], databases)
        if other is not event and strength(other) != HARMLESS
        if since < other["end"] and other["start"] < end
    )


def may_promote(history, event, primary):
    """Returns whether the event can lead to a promotion, which runs the hook."""
    if event["kind"] == "switchover" or isolates(history, event, primary):
        return True
    return primary in event["hosts"] and blocks_loop(event)


def fence_has_failed(history, event, end):
    """Returns whether a fence has had a fault of its own since shortly before the event."""
    return any(
        other.get("program") == "fence" and other["kind"] != "reload"
        for other in history["events"]
        if event["start"] - PROMOTION < other["end"] and other["start"] < end
    )


def excuses(history, primary, start, end):
    """Yields the beginning and the end of each period in which the events may stop the writes."""
    timer = timers(history)
    for event in history["events"]:
        if found := bounds(history, event, primary):
            limit, after = found
            # A pause can begin after its fault has ended, while Patroni is still retrying.
            began = max(event["start"], min(start, event["end"] + timer.retry_timeout))
            over = max(event["end"], began)
            if event["kind"] in LINK_KINDS:  # TCP's backoff can double the length of a cut.
                over += min(event["end"] - event["start"], timer.wal_sender_timeout)
            if strength(event) != HARMLESS and is_hindered(history, event, end):
                limit, after = math.inf, after + recovery_time(history)
            # A broken fence leaves the lock to its TTL, and the hook may wait for one more delay.
            if may_promote(history, event, primary) and fence_has_failed(history, event, end):
                limit, after = limit and max(limit, timer.ttl), after + timer.fence_delay + 1
            yield event["start"], min(over, began + limit) + after
    if retries_ran_out(history, primary, start + 1):
        yield start, start + recovery_time(history) + RECONNECTION
    # check_stops judges the reason. A crash recovery precedes the promotion.
    for time, host, _ in primary_stops(history):
        if host == primary:
            yield time - SHORTEST_PAUSE, time + PROMOTION + recovery_time(history) + RECONNECTION


def latest_end(history, start, end):
    """Returns the time by which the writes must have resumed after a pause from start to end."""
    terms, contact = primaries(history), Contact(history)
    holders = [term.value for term in terms if term.start <= start or term is terms[0]][-1:]
    periods = list(excuses(history, holders[0], start, end))
    for lock in lock_spans(history):
        if start < lock.start < end and lock.value not in (None, holders[-1]):
            later = [e for e in history["events"] if e["hosts"] != holders[-1:]]
            periods = [(first, last) for first, last in periods if first <= lock.start + 1]
            periods += excuses(history | {"events": later}, lock.value, start, end)
            holders.append(lock.value)
    if not any(first <= start + SHORTEST_PAUSE < last for first, last in periods):
        return start
    # These conditions stop no writes, but Patroni cannot end a pause while they last.
    waits = covered([e for e in history["events"] if e["kind"] == "maintenance"], start, end)
    waits |= {t for t in steps(start, end) if not contact.can_write(holders[-1], t)}
    periods += [(time, time + recovery_time(history) + RECONNECTION) for time in waits]
    deadline = start + SHORTEST_PAUSE
    for first, last in sorted(periods):
        if first <= deadline:
            deadline = max(deadline, last)
    return deadline


def check_pauses(history):
    late = [
        (start, end, writer, allowed)
        for writer in WRITERS
        for start, end in pauses(history, writer)
        if end > (allowed := latest_end(history, start, end))
    ]
    if late:
        yield "no writes from %.1f to %.1f s for %s, but only up to %.1f s is explained" % min(late)


CAUSES = NO_HOLDER, HOLDER_DOWN, DEMOTED, STANDBY, CLIENT, NAME, RECONNECTING = (
    "nobody holds the lock",
    "the holder is dead, frozen or cut off",
    "the holder is demoted or restarting",
    "commits wait for a standby",
    "the application's side has a fault",
    "DNS or HAProxy does not lead to the primary",
    "the application has yet to reconnect",
)


def seconds_by_cause(history):
    """Returns a Counter of CAUSES. Each moment has the first cause that applies."""
    locks, terms, stalled = lock_spans(history), primaries(history), floor(history)
    names = [(time, responses.get("app")) for time, responses in history["names"]]
    names = spans(names, history["end"])

    def cause(time):
        active = [
            event for event in history["events"] if event["start"] - 0.5 <= time < event["end"]
        ]
        if not (holder := value_at(locks, time)):
            return NO_HOLDER
        for event in active:
            isolated = event["role"] != "app" and delays(event, "app", holder)
            if isolated or (holder in event["hosts"] and stops(event, "postgres")):
                return HOLDER_DOWN
        if not value_at(terms, time) or not value_at(terms, time + 1):
            return DEMOTED
        if any(start <= time < end for start, end in stalled):
            return STANDBY
        if any(stops_client(event) or delays(event, "app", holder) for event in active):
            return CLIENT
        return RECONNECTING if value_at(names, time) == [holder] else NAME

    seconds = collections.Counter()
    for start, end in worst_pauses(history):
        for time in steps(start, end):
            seconds[cause(time)] += STEP
    return seconds
