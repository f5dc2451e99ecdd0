"""Compares the incidents that `proconsul explain` lists after a run with what the writers saw."""
import datetime
import itertools

import contact
from harness.topics import outage_bounds
from history import (
    OBSERVATION,
    RECONNECTING_WRITER,
    SHORTEST_PAUSE,
    WRITERS,
    commits,
    pauses,
    role_spans,
    timers,
)
from schedules import HOST_CHANGES

# The other kinds are about names, the lock or the servers, and say nothing about commits.
OUTAGES = ("failover", "switchover", "restart", "ongoing", "no-commits")


def server_steps(history):
    """Returns the earliest time that a server's clock has shown after each of its steps."""
    return [
        event["start"] + min(0, event["step"])
        for event in history["events"]
        if event["kind"] == "clock" and {*event["hosts"]} & {*history["servers"]}
    ]


def is_lower_bound(incident):
    """Such seconds lie anywhere among the incident's steps, and check_bounds judges them."""
    return incident.get("AtLeast") and "MinSeconds" in incident


def stated_outages(history):
    """Yields the start, the end and the incident. Those after a step of a server's clock are left
    out, because their times cannot be compared with the writers'."""
    steps = server_steps(history)
    for incident in history.get("incidents", []):
        start = datetime.datetime.fromisoformat(incident["Time"]).timestamp() - history["began"]
        end = start + incident.get("OutageSeconds", history["end"] - start)
        if is_lower_bound(incident):
            end = max(end, start + incident["Steps"][-1]["Seconds"])
        if incident["Kind"] in OUTAGES and end > 0 and all(end < step for step in steps):
            yield max(0, start), min(end, history["end"]), incident


def primary_has_changed(history, start, end):
    """Returns whether some PostgreSQL has become a primary, or has ceased to be one."""
    return any(
        "primary" in (before.value, after.value) and start <= after.start <= end
        for host in history["databases"]
        for before, after in itertools.pairwise(role_spans(history, host))
    )


def seconds_in_service(start, end, gaps):
    """Returns for how long all writers were committing between these times."""
    seconds = 0
    for first, last in sorted(gaps):
        seconds += max(0, min(first, end) - start)
        start = max(start, last)
    return seconds + max(0, end - start)


def check_stated_outages(history):
    timer = timers(history)
    gaps = [gap for writer in (*WRITERS, RECONNECTING_WRITER) for gap in pauses(history, writer)]
    for start, end, incident in stated_outages(history):
        first, last = start - OBSERVATION, end + OBSERVATION
        during = [gap for gap in gaps if gap[0] < last and first < gap[1]]
        changed = primary_has_changed(history, first, last + timer.loop_wait)
        if incident.get("AtMost") or is_lower_bound(incident):
            # The length is only a bound, but a restart is still stated as a fact.
            wrong = incident["Kind"] == "restart" and not changed and not during
        elif during:
            # A primary that has lost the servers commits until Patroni demotes it.
            # The pause of an earlier change must not excuse the time in service after it.
            served = seconds_in_service(start, min(end, max(gap[1] for gap in during)), during)
            wrong = served > timer.loop_wait + timer.retry_timeout + OBSERVATION
        else:
            # A quick switchover fits between two commits.
            wrong = not changed or end - start > SHORTEST_PAUSE + 2 * OBSERVATION
        if wrong:
            text = "explain states an outage from %.1f to %.1f s, while all writers committed: %s"
            yield text % (start, end, incident["Summary"])


def faults_of(history, event):
    """Yields what the event has disturbed, as keys of outage_bounds.CAUSES."""
    kind, program = event["kind"], event.get("program", "agent")
    if kind in contact.LINK_KINDS:
        yield "network"
    elif kind == "switchover":
        yield kind
    elif kind in (*contact.MACHINE_KINDS, *HOST_CHANGES) or (kind, program) == ("kill", "host"):
        yield "host"
        if event.get("clean"):  # The shutdown stops Patroni, which gives up the lock.
            yield "patroni"
    elif program == "host":
        yield "pause"
    elif kind not in ("reload", "maintenance", "clock") and program in outage_bounds.CAUSES:
        yield program
    else:
        return
    if program in ("agent", "host") and {*event["hosts"]} & {*history["servers"]}:
        yield "servers"


def recording(history):
    """Returns the run in the format of outage_bounds.py."""
    times = [0, *(commit.time for commit in commits(history))]
    return {
        "began": history["began"],
        "gaps": outage_bounds.find_gaps(times, history["end"]),
        "changes": outage_bounds.find_changes(
            role for role in history["roles"] if role[1] in history["databases"]
        ),
        "stepped": bool(server_steps(history)),
        "strict": history["schedule"]["settings"]["replication"] in ("strict", "quorum"),
        "waits": [
            event["start"]
            for event in history["events"]
            if event["hosts"] == [event["standbys"]] and any(faults_of(history, event))
        ],
        "faults": [
            (event["start"], event["end"], fault, event["hosts"] + event.get("peers", []))
            for event in history["events"]
            for fault in faults_of(history, event)
        ],
        "journal": history["journal"],
        "incidents": history["incidents"],
    }


def check_bounds(history):
    if history["journal"]:
        yield from outage_bounds.violations(recording(history))
