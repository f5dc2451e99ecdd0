"""Checks the primary's name on every agent, and behind the application's dnsmasq."""
import itertools

from contact import MACHINE_KINDS, SEVERE, Contact, events_on, hinders, periods, stops
from failovers import blocks_loop
from history import (
    DNS_PERIOD,
    WRITE_PERIOD,
    lock_spans,
    primaries,
    role_spans,
    runs_new_release,
    spans,
    timers,
    value_at,
)
from schedules import has_balancer

CHECK_INTERVAL = 5  # seconds; the longest of the site's health checks
PUBLICATION = 2  # seconds from a promotion until the name must exist
DEMOTED_NAME_MAX = (
    4  # seconds for which an agent may name a demoted member whose REST API it reaches
)


def resolvers(history):
    """Returns the key of each resolver in the history's names, and the host whose agent it uses."""
    hosts = history["hosts"]
    if has_balancer(history["schedule"]):
        hosts = [host for host in hosts if host not in history["databases"]]
    return [(host, host) for host in hosts] + [("dnsmasq", "app")]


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


def reaches_rest_api(history, host, member, time):
    """Returns whether the agent on `host` can get a response from the member's Patroni in time."""
    needed = ((host, "agent"), (member, "patroni"), (member, "postgres"))
    return not any(is_down(history, *program, time) for program in needed) and not any(
        hinders(event, host, member, 8008) and event["start"] - 1 <= time < event["end"] + 1
        for event in history["events"]
    )


def check_demoted_name(history):
    """This rule also holds for an agent that is out of contact, and while the lock is free."""
    for member, host in itertools.product(history["databases"], history["hosts"]):
        roles = role_spans(history, member)

        def is_wrong(time, responses):
            return (
                member in responses.get(host, [])
                and value_at(roles, time) == "standby"
                and reaches_rest_api(history, host, member, time)
                and runs_new_release(history, host, time)
            )

        samples = [(time, is_wrong(time, responses)) for time, responses in history["names"]]
        for start, end, wrong in spans(samples, history["end"]):
            if wrong and end - start > DEMOTED_NAME_MAX:
                yield "%s named the demoted %s from %.1f to %.1f s" % (host, member, start, end)


def loop_resumes(contact, event, host):
    """A new Patroni opens its REST API only after it has created a session, which is a write."""
    if event["kind"] in ("kill", "restart") and stops(event, "patroni"):
        return contact.end_of_stall(host, event["end"])
    return event["end"]


def may_fail_its_check(history, contact, host, time):
    """Patroni fails the check while its last cycle seems older than the ttl. A step of the clock
    causes that, or lets the session expire, only if it is about as long as the ttl."""
    timer = timers(history)
    recovery = timer.loop_wait + CHECK_INTERVAL
    return any(
        event["start"] - 1 <= time < loop_resumes(contact, event, host) + recovery
        for event in filter(blocks_loop, events_on(history, host))
        if event["kind"] != "clock" or abs(event["step"]) >= timer.ttl - timer.loop_wait
    )


def publication_time(history, term):
    """Returns the seconds from a promotion until the name must exist. A recreated agent lacks the
    member's registration, so it cannot notice the promotion before Patroni's next cycle. Patroni
    registers again at that promotion, and at a repair."""
    events = events_on(history, term.value)
    registrations = [event["end"] for event in events if event["kind"] == "repair"]
    registrations += [one.start for one in primaries(history) if one.value == term.value]
    registered = max((time for time in registrations if time < term.start), default=0)
    if any(one["kind"] == "recreate" and registered <= one["start"] < term.start for one in events):
        return PUBLICATION + timers(history).loop_wait
    return PUBLICATION


def times_without_name(history, contact, term, resolver, host):
    """A working primary must be named if its own host and the resolver's are in contact. A latent
    fault, such as a frozen disk, may delay the return of a name, but must not remove it."""
    ends, excused = (host, term.value), term.start > PUBLICATION
    due = term.start + publication_time(history, term)
    for time, responses in history["names"]:
        if not due <= time < term.end - 1:
            continue
        if responses.get(resolver):
            excused = False
            continue
        excused = (
            (excused and not all(contact.guarantee_applies(end, time) for end in ends))
            or not all(contact.guarantee_applies(end, time, SEVERE) for end in ends)
            or may_fail_its_check(history, contact, term.value, time)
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


def separates_application(event, member):
    """Returns whether the event keeps all of the application's connections from the member."""
    if event["kind"] in ("cut", "refuse", "flap"):
        return hinders(event, "app", member, 5432)
    if event["kind"] in ("pause", *MACHINE_KINDS):
        return member in event["hosts"] and stops(event, "postgres")
    return False


def name_seconds(history):
    """Returns for how long the application's name was wrong, and for how long it was missing
    although there was a primary. A wrong name has a read-only server, or a member that does not
    hold the lock while another does. Only servers that the application can reach count."""
    lock = lock_spans(history)
    roles = {host: role_spans(history, host) for host in history["databases"]}
    resolver = "app" if history["product"] == "etcd" else "dnsmasq"

    def is_reachable(host, time):
        return value_at(roles[host], time) != "down" and not any(
            start <= time < end
            for event in history["events"]
            if separates_application(event, host)
            for start, end in periods(event)
        )

    def is_wrong(host, time):
        # A promotion is observed up to one period late.
        seen = {value_at(roles[host], time + delay) for delay in (0, WRITE_PERIOD)}
        return value_at(lock, time) not in (host, None) or seen == {"standby"}

    def is_primary(host, time):
        """In failsafe_mode, a primary can work without the lock."""
        return value_at(roles[host], time) == "primary" and value_at(lock, time) in (host, None)

    wrong = missing = 0
    for time, responses in history["names"]:
        if time >= history["end"] - 1:  # The last queries have no response yet.
            break
        named = responses.get(resolver, [])
        reachable = [host for host in roles if is_reachable(host, time)]
        wrong += any(is_wrong(host, time) for host in reachable if host in named)
        missing += not named and any(is_primary(host, time) for host in reachable)
    return wrong * DNS_PERIOD, missing * DNS_PERIOD
