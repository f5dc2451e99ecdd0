"""The record of one run, and the figures that follow from it.

A history is a JSON object. Times are seconds since `began`, which is a Unix time. `events` has the
events of the `schedule` as they happened, with their `hosts`, `start` and `end`. `final` describes
the site at the time `end`. `patroni` is Patroni's dynamic configuration, and `fenced` says whether
the cluster has fences. `journal` has all entries of Proconsul's journal, and `incidents` those of
`proconsul explain` at the end. Each entry of the other lists begins with its time:

commits    writer, row, database host, and whether PostgreSQL was set to wait for a standby
refusals   the writer whose insert has reached a read-only server
names      for each agent and for "dnsmasq", if it has responded, the hosts in its response
replica_names  the same for the replicas' name, if the schedule has changes
identities a host, and which database its PostgreSQL is: a scope, "copy", or null while it is down
lock       the holder of the leader lock, or null
sync       the standbys in Patroni's sync key
fences     a host, and the reason why its fence has stopped PostgreSQL, or "ended" if it has ended
           another member's lock
leaders    the Raft leader
routes     behind a load balancer, a database host and the server that its Patroni uses
problems   behind a load balancer, all problems that `proconsul status` has listed
instances  behind a load balancer, the registrations and their checks before each audit
roles      a database host, and "primary", "standby" or "down"; another database counts as down
second     the state of the second cluster, which should be "ok"
statuses   the time at which `proconsul status` was started, the status of the site, that of the
           cluster, and the summaries of the critical problems
audits     the time at which `proconsul doctor` was started, and its result
commands   a host, an operator's command that has ended there, its exit status and its errors
exits      the host, name and status of a program that has exited by itself
skipped    an event whose process or volume was in use by another event
cpu_waits  the longest wait of an agent or a fence for a CPU since the previous entry"""
import collections
import gzip
import itertools
import json
import math
import os

from harness.topics.site_config import CONSULS

LISTS = "events commits refusals names lock leaders roles second audits exits fences".split()
LISTS += ["sync", "skipped", "cpu_waits", "journal", "statuses", "replica_names", "identities"]
LISTS += ["commands"]
PEERS = (*CONSULS, "etcd")
PRODUCTS = ("proconsul", "previous", *PEERS)  # "previous" is Proconsul's previous release.
DNS_PERIOD, WRITE_PERIOD, STATUS_PERIOD = 0.25, 0.5, 1  # seconds
SHORTEST_PAUSE = 1.5  # seconds between two commits
STEP = 0.25  # seconds between the moments at which a rule is evaluated
OBSERVATION = 1  # seconds by which the recorded time of a change can be wrong
WRITERS = ("direct", "pgbouncer")  # These keep their connections, with the guides' timeouts.
RECONNECTING_WRITER = "reconnecting"  # This one opens a new connection for each insert.

Timers = collections.namedtuple(
    "Timers", "ttl loop_wait retry_timeout wal_sender_timeout fence_delay early"
)
Commit = collections.namedtuple("Commit", "time writer row host waited")
Span = collections.namedtuple("Span", "start end value")


def save(history, path):
    with gzip.open(path + ".new", "wt", compresslevel=3) as file:
        file.write(json.dumps(history))
    os.replace(path + ".new", path)


def load(path):
    with gzip.open(path, "rt") as file:
        return json.load(file)


def timers(history):
    """Returns the cluster's settings in seconds. The fence's delay is 0 if there is no fence, and
    `early` says whether it is the short one."""
    config = history["patroni"]
    parameters = config.get("postgresql", {}).get("parameters", {})
    short = history["fenced"] and config.get("proconsul", {}).get("early_failover", 0)
    return Timers(
        config["ttl"],
        config["loop_wait"],
        config["retry_timeout"],
        int(parameters.get("wal_sender_timeout", "60s").removesuffix("s")),
        short or history["fenced"] * (config["ttl"] - config["loop_wait"]),
        bool(short),
    )


def steps(start, end):
    return [number * STEP for number in range(math.ceil(start / STEP), math.ceil(end / STEP))]


def spans(samples, end):
    """Turns (time, value) pairs into a Span for each run of equal values."""
    firsts = [next(run) for _, run in itertools.groupby(samples, lambda sample: sample[1])]
    ends = [time for time, _ in firsts[1:]] + [end]
    return [Span(time, until, value) for (time, value), until in zip(firsts, ends)]


def value_at(timeline, time):
    return next((span.value for span in timeline if span.start <= time < span.end), None)


def lock_spans(history):
    return spans(history["lock"], history["end"])


def role_spans(history, host):
    samples = [(time, role) for time, name, role in history["roles"] if name == host]
    return spans(samples, history["end"])


def primaries(history):
    """Returns the spans in which a host has both the lock and a writable PostgreSQL."""
    return [
        Span(max(lock.start, role.start), min(lock.end, role.end), lock.value)
        for lock in lock_spans(history)
        for role in role_spans(history, lock.value)
        if role.value == "primary" and role.start < lock.end and lock.start < role.end
    ]


def commits(history):
    return [Commit(*entry) for entry in history["commits"] if entry[0] < history["end"]]


def lost_commits(history):
    """Returns the commits that the last primary lacks. Without a primary, none is known."""
    if history["final"]["rows"] is None:
        return []
    rows = set(history["final"]["rows"])
    return [commit for commit in commits(history) if commit.row not in rows]


def gaps(history, selected):
    times = itertools.pairwise([0, *(commit.time for commit in selected), history["end"]])
    return [(start, end) for start, end in times if end - start > SHORTEST_PAUSE]


def length(periods):
    return sum(end - start for start, end in periods)


def pauses(history, *writers):
    """Returns (start, end) for each period in which none of these writers has committed."""
    return gaps(history, [commit for commit in commits(history) if commit.writer in writers])


def worst_pauses(history):
    return max((pauses(history, writer) for writer in WRITERS), key=length)


def floor(history):
    """Returns the periods in which no PostgreSQL has committed, not even for a local client."""
    return gaps(history, commits(history))


def runs_new_release(history, host, time):
    """A site whose schedule has an upgrade begins with the previous release."""
    if not any(event["kind"] == "upgrade" for event in history["schedule"]["events"]):
        return True
    return any(
        event["role"] == "upgrade" and host in event["hosts"] and event["end"] <= time
        for event in history["events"]
    )


def was_refused(event):
    """Patroni has not begun an operation if it was down, or has responded with a 4xx status."""
    return any(text in event.get("result", "") for text in ("status 4", "Connection refused"))


def in_switchover(history, host, time):
    return any(
        event["start"] <= time <= event["end"] + timers(history).loop_wait
        for event in history["events"]
        if event["kind"] == "switchover" and host in event["hosts"] and not was_refused(event)
    )


def moves(history):
    """Counts the changes of the primary by their kind. In an early failover, a fence has ended the
    lock."""
    ends = [time for time, _, action in history["fences"] if action == "ended"]
    counts = {"switchovers": 0, "early failovers": 0, "other failovers": 0}
    for old, new in itertools.pairwise(primaries(history)):
        if old.value == new.value:
            continue
        if any(old.end - OBSERVATION <= time <= new.start + OBSERVATION for time in ends):
            counts["early failovers"] += 1
        elif in_switchover(history, old.value, old.end):
            counts["switchovers"] += 1
        else:
            counts["other failovers"] += 1
    return counts


def figures(history):
    lengths = [end - start for writer in WRITERS for start, end in pauses(history, writer)]
    # A client that stays on a read-only server must not count for more in a run that lasts longer.
    horizon = max(event["at"] + event["seconds"] for event in history["schedule"]["events"]) + 10
    return moves(history) | {
        "interruptions": sum(span.end < history["end"] for span in primaries(history)),
        "seconds without writes": length(worst_pauses(history)),
        "seconds without writes on new connections": length(pauses(history, RECONNECTING_WRITER)),
        "floor": length(floor(history)),
        "longest pause": max(lengths, default=0),
        "lost rows": len(lost_commits(history)),
        "refused writes": sum(time < horizon for time, _ in history["refusals"]),
    }
