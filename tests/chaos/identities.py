"""Compares the cluster's names with what each PostgreSQL has said about its own identity."""
import collections

from contact import Contact
from history import DNS_PERIOD, lock_spans, spans, timers, value_at
from names import resolvers

OWN, COPY = "db", "copy"  # Any other identity is the scope of another cluster.
NAMES = {"names": "the primary's name", "replica_names": "the replicas' name"}
EXPIRY_DELAY = 3  # seconds beyond the ttl until every agent knows that a member key has expired

Sample = collections.namedtuple("Sample", "time host identity excused")


def identity_spans(history):
    """Returns the timeline of each host that runs PostgreSQL."""
    samples = collections.defaultdict(list)
    for time, host, identity in history["identities"]:
        samples[host].append((time, identity))
    return {host: spans(found, history["end"]) for host, found in samples.items()}


def key_may_be_held(history, member, time):
    """Returns whether the key of a member that has become a copy may have existed at that time."""
    ttl = timers(history).ttl
    return any(
        time < event.get("stopped", event["start"]) + ttl + EXPIRY_DELAY
        for event in history["events"]
        if event["kind"] == "copy" and member in event["hosts"]
    )


def other_databases(history, key, resolver, host):
    """Yields a Sample for each address of another database in a resolver's responses. Two limits
    in docs/internals/primary-name.md excuse it:

    - An agent that is out of contact keeps its last answer, which was right at the time.
    - A copy has the member's scope and name. An agent cannot tell them apart, unless the member's
      key had expired when the agent last saw the lock held."""
    contact, lock, identities = Contact(history), lock_spans(history), identity_spans(history)
    last_named, saw_holder = set(), 0
    for time, responses in history[key]:
        named, in_contact = responses.get(resolver, []), contact.guarantee_applies(host, time)
        found = {target: value_at(identities.get(target, []), time) for target in named}
        others = {target: one for target, one in found.items() if one not in (OWN, None)}
        if in_contact and resolver in responses:
            last_named = found.keys() - others.keys()
        if in_contact and value_at(lock, time):
            saw_holder = time
        for target, identity in others.items():
            is_kept = not in_contact and target in last_named
            is_alike = identity == COPY and key_may_be_held(history, target, saw_holder)
            yield Sample(time, target, identity, is_kept or is_alike)


def check_other_database(history):
    for key, name in NAMES.items():
        for resolver, host in resolvers(history):
            samples = other_databases(history, key, resolver, host)
            if wrong := [sample for sample in samples if not sample.excused]:
                first, last = wrong[0], wrong[-1]
                details = (name, resolver, first.identity, first.host, first.time, last.time)
                yield "%s on %s led to the database %s on %s from %.1f to %.1f s" % details


def figures(history):
    """Returns for how long the application's names led to another database. The excused seconds
    are counted separately, by the same rule for all products."""
    result = {}
    titles = {"names": "another database", "replica_names": "another database as a replica"}
    for key, title in titles.items():
        samples = list(other_databases(history, key, "dnsmasq", "app"))
        wrong = {sample.time for sample in samples if not sample.excused}
        excused = {sample.time for sample in samples} - wrong
        result["seconds with " + title] = DNS_PERIOD * len(wrong)
        result["excused seconds with " + title] = DNS_PERIOD * len(excused)
    return result
