"""The record of one run, and the figures that follow from it.

A history is a JSON object. Times are seconds since `began`, which is a Unix time. `events` has the
events of the `schedule` as they happened, with their `hosts`, `start` and `end`. `final` describes
the site at the time `end`. Each entry of the other lists begins with its time:

commits    writer, row, database host, and whether PostgreSQL was set to wait for a standby
refusals   the writer whose insert has reached a read-only server
names      for each host that responded to a query of that time, the hosts in its response
lock       the holder of the leader lock, or null
leaders    the Raft leader
roles      a database host, and "primary", "standby" or "down"
audits     the time at which `proconsul doctor` was started, and its result
exits      the host, name and status of a program that has exited by itself
skipped    an event whose process or volume was in use by another event
cpu_waits  the longest time for which an agent has waited for a CPU since the previous entry"""
import collections
import gzip
import itertools
import json
import os

LISTS = "events commits refusals names lock leaders roles audits exits skipped cpu_waits".split()
DNS_PERIOD, WRITE_PERIOD = 0.25, 0.5  # seconds
SHORTEST_PAUSE = 1.5  # seconds between two commits

Commit = collections.namedtuple("Commit", "time writer row host waited")
Span = collections.namedtuple("Span", "start end value")


def save(history, path):
    with gzip.open(path + ".new", "wt", compresslevel=3) as file:
        file.write(json.dumps(history))
    os.replace(path + ".new", path)


def load(path):
    with gzip.open(path, "rt") as file:
        return json.load(file)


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


def pauses(history, *writers):
    """Returns (start, end) for each period in which none of these writers has committed."""
    times = [commit.time for commit in commits(history) if commit.writer in writers]
    gaps = itertools.pairwise([0, *times, history["end"]])
    return [(start, end) for start, end in gaps if end - start > SHORTEST_PAUSE]


def wrong_name_seconds(history):
    """Returns for how long the application's agent has named a read-only server, or another
    member than the lock's holder."""
    lock = lock_spans(history)
    roles = {host: role_spans(history, host) for host in history["databases"]}

    def is_wrong(host, time):
        return value_at(lock, time) not in (host, None) or (
            # A promotion is observed up to one period late.
            value_at(roles[host], time)
            == value_at(roles[host], time + WRITE_PERIOD)
            == "standby"
        )

    return DNS_PERIOD * sum(
        any(is_wrong(host, time) for host in responses.get("app", []))
        for time, responses in history["names"]
    )


def figures(history):
    lengths = [
        [end - start for start, end in pauses(history, writer)]
        for writer in ("direct", "pgbouncer")
    ]
    # A client that stays on a read-only server must not count for more in a run that lasts longer.
    horizon = max(event["at"] + event["seconds"] for event in history["schedule"]["events"]) + 10
    return {
        "failovers": sum(a.value != b.value for a, b in itertools.pairwise(primaries(history))),
        "interruptions": sum(span.end < history["end"] for span in primaries(history)),
        "seconds without writes": max(map(sum, lengths)),
        "longest pause": max(itertools.chain([0], *lengths)),
        "seconds with a wrong name": wrong_name_seconds(history),
        "lost rows": len(lost_commits(history)),
        "refused writes": sum(time < horizon for time, _ in history["refusals"]),
    }
