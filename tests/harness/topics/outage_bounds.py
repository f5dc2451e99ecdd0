"""Compares the outages that `proconsul explain` reports with what the writers on the database hosts
saw. Wherever the primary has stopped or changed, the writers' gap must lie within the reported
bounds, and the cause must name an injected fault or be "unknown".

The bounds do not cover commits that wait for a standby. In strict mode and in quorum mode, a new
primary may commit nothing until a standby has connected, so the gap counts only up to the
promotion. If a gap begins with a fault of the synchronous standby, the upper bound need only cover
it from the first change.

After a step of a server's clock, an incident's time may no longer say which gap it is about.
The whole run is then compared as one episode.

A recording is a JSON object. Its times are seconds since `began`, which is a Unix time.

gaps       the start and the end of each time in which no member has committed
changes    the times at which a PostgreSQL has become a primary, or has ceased to be one
stepped    present and true if the clock of a server was set
strict     present and true if the cluster is in strict mode or in quorum mode
waits      if present, the times at which a fault of the synchronous standby has begun
faults     the start, the end, the key in CAUSES and the hosts of each fault
journal    the entries of the journal
incidents  the incidents that `explain` has made of them"""
import datetime
import itertools
import json
import math
import os
import subprocess
from collections.abc import Iterable, Iterator
from typing import Any

from harness.sources import BINARY

Recording = dict[str, Any]

LEADER_KEY = "service/db/leader"
REPLAY = os.path.join(os.path.dirname(BINARY), "tests", "explain_replay")
TOLERANCE = 2  # seconds
SHORTEST_GAP = 1  # seconds
AFTERMATH = 45  # seconds for which a fault that has ended can still cause an outage

# The causes that name each fault. Patroni or the fence stops a primary that has lost the servers.
NO_CONTACT = {"host-unreachable", "early-failover", "primary-demoted", "fence-lease"}
CAUSES = {
    "host": NO_CONTACT,
    "pause": NO_CONTACT | {"machine-paused"},
    "network": NO_CONTACT | {"packet-loss"},
    "agent": {"host-unreachable", "agent-stopped", "machine-paused", "primary-demoted"},
    "servers": {"site-down", "primary-demoted", "fence-lease"},
    "patroni": {"holder-stopped", "patroni-paused", "stepped-down", "lock-retaken"},
    "postgres": {"holder-stopped", "postgres-stopped", "stepped-down", "primary-demoted"},
    "switchover": {"switchover"},
}


def find_gaps(commit_times: Iterable[float], end: float) -> list[tuple[float, float]]:
    pairs = itertools.pairwise([*sorted(commit_times), end])
    return [(first, last) for first, last in pairs if last - first > SHORTEST_GAP]


def find_changes(roles: Iterable[tuple[float, str, str]]) -> list[float]:
    """`roles` has the time, the host and the role of each change of a role, in order. The first
    primary is no change, and neither is the end of a primary that already has a successor."""
    changes, primary = [], None
    for time, host, role in roles:
        if role == "primary" or host == primary:
            changes.append(time)
            primary = host if role == "primary" else None
    return changes[1:]


def replay(journal: list[Any]) -> list[Any]:
    """Returns the incidents that this tree's `explain` makes of a journal."""
    output = subprocess.check_output([REPLAY, LEADER_KEY], input=json.dumps(journal).encode())
    return [event["Incident"] for event in json.loads(output)["Events"] if "Incident" in event]


def episodes(recording: Recording) -> Iterator[tuple[float, float, float, list[Any]]]:
    """Yields the start and the end of each run of gaps and reported outages that overlap, its
    seconds without commits, and its incidents."""
    periods: list[tuple[float, float, Any]] = []
    for start, end in recording["gaps"]:
        if changes := [one for one in recording["changes"] if start <= one <= end + SHORTEST_GAP]:
            periods.append((start, min(end, changes[-1]) if recording.get("strict") else end, None))
    for incident in recording["incidents"]:
        if "From" in incident:
            start = datetime.datetime.fromisoformat(incident["Time"]).timestamp()
            start -= recording["began"]
            periods.append((start, start + incident["Steps"][-1]["Seconds"], incident))
    periods.sort(key=lambda period: period[0])
    reach = math.inf if recording.get("stepped") else TOLERANCE
    while periods:
        run = [periods.pop(0)]
        while periods and periods[0][0] <= max(end for _, end, _ in run) + reach:
            run.append(periods.pop(0))
        seconds = sum(end - start for start, end, incident in run if not incident)
        yield run[0][0], max(one[1] for one in run), seconds, [one[2] for one in run if one[2]]


def waited_seconds(recording: Recording, start: float, end: float) -> float:
    """Returns for how long an episode's commits waited for a standby before the primary stopped."""
    if not any(abs(time - start) <= SHORTEST_GAP for time in recording.get("waits", [])):
        return 0
    changes: list[float] = [one for one in recording["changes"] if start <= one <= end]
    return min(changes, default=start) - start


def possible_causes(recording: Recording, start: float, end: float, own: set[str]) -> set[str]:
    """`own` has the member and its node, which differ behind a load balancer."""
    return {"unknown"}.union(
        *(
            CAUSES[kind]
            for first, last, kind, hosts in recording["faults"]
            if first <= end and start <= last + AFTERMATH and (kind == "servers" or own & {*hosts})
        )
    )


def violations(recording: Recording) -> Iterator[str]:
    for start, end, seconds, incidents in episodes(recording):
        period = "from %.1f to %.1f s" % (start, end)
        least = sum(one.get("MinSeconds", 0) for one in incidents)
        most = sum(one.get("MaxSeconds", math.inf) for one in incidents)
        waited = waited_seconds(recording, start, end)
        if not least - TOLERANCE <= seconds <= most + waited + TOLERANCE:
            text = "%s, commits stopped for %.1f s, but explain reports %.1f to %.1f s"
            yield text % (period, seconds, least, most)
        for one in incidents if seconds else ():
            if one["Cause"] not in possible_causes(
                recording, start, end, {one["From"], one["Node"]}
            ):
                yield "%s, explain gives the wrong cause %s" % (period, one["Cause"])
