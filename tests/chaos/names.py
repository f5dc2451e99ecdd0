"""Checks the primary's name on every agent, and behind the application's dnsmasq."""
import itertools

from contact import SEVERE, Contact, stops
from failovers import blocks_loop, events_on
from history import lock_spans, primaries, timers

CHECK_INTERVAL = 5  # seconds; the longest of the site's health checks
PUBLICATION = 2  # seconds from a promotion until the name must exist


def resolvers(history):
    """Returns the key of each resolver in the history's names, and the host whose agent it uses."""
    return [(host, host) for host in history["hosts"]] + [("dnsmasq", "app")]


def is_down(history, host, program, time):
    return any(
        stops(event, program) and event["start"] - 1 <= time < event["end"] + 1
        for event in events_on(history, host)
    )


def check_wrong_name(history):
    contact = Contact(history)
    for lock, (resolver, host) in itertools.product(lock_spans(history), resolvers(history)):
        # The lock's last second does not count, because its end may have been observed late.
        wrong = [
            (time, "+".join(responses[resolver]))
            for time, responses in history["names"]
            if lock.value and lock.start + 1 <= time < lock.end - 1
            if set(responses.get(resolver, [])) - {lock.value}
            if contact.guarantee_applies(host, time)
            if resolver == host or not is_down(history, host, "dnsmasq", time)
        ]
        if wrong:
            details = (resolver, wrong[0][1], wrong[0][0], wrong[-1][0], lock.value)
            yield "%s named %s from %.1f to %.1f s, while %s held the lock" % details


def may_fail_its_check(history, host, time):
    """Patroni fails the check while its last cycle seems older than the ttl. A step of the clock
    can cause that too."""
    recovery = timers(history).loop_wait + CHECK_INTERVAL
    return any(
        blocks_loop(event) and event["start"] - 1 <= time < event["end"] + recovery
        for event in events_on(history, host)
    )


def times_without_name(history, contact, term, resolver, host):
    """A working primary must be named if its own host and the resolver's are in contact. A latent
    fault, such as a frozen disk, may delay the return of a name, but must not remove it."""
    ends, excused = (host, term.value), term.start > PUBLICATION
    for time, responses in history["names"]:
        if not term.start + PUBLICATION <= time < term.end - 1:
            continue
        if responses.get(resolver):
            excused = False
            continue
        excused = (
            (excused and not all(contact.guarantee_applies(end, time) for end in ends))
            or not all(contact.guarantee_applies(end, time, SEVERE) for end in ends)
            or may_fail_its_check(history, term.value, time)
            or is_down(history, host, "agent", time)
            or (resolver != host and is_down(history, host, "dnsmasq", time))
        )
        if not excused:
            yield time


def check_missing_name(history):
    contact = Contact(history)
    for term, (resolver, host) in itertools.product(primaries(history), resolvers(history)):
        if missing := list(times_without_name(history, contact, term, resolver, host)):
            details = (resolver, missing[0], missing[-1], term.value)
            yield "%s named nobody from %.1f to %.1f s, while %s was the primary" % details
