"""Compares what `proconsul status` has said each second with what the writers have seen."""
import collections
import re

from contact import (
    CATCH_UP,
    DISK_KINDS,
    LINK_KINDS,
    RECOVERY,
    Contact,
    covered,
    events_on,
    stops,
    voting_again,
)
from failovers import blocks_loop
from history import (
    RECONNECTING_WRITER,
    STATUS_PERIOD,
    WRITERS,
    floor,
    lock_spans,
    pauses,
    primaries,
    role_spans,
    runs_new_release,
    value_at,
)
from schedules import HOST_CHANGES

# All times are in seconds.
LONG_GAP = 15
DELAY_MAX = 25  # "What shows late or never" in docs/reference/patroni-status.md
SETTLED = 15  # The status may show a problem for this long after its end.

Sample = collections.namedtuple("Sample", "end start site cluster summary")


def samples(history):
    return [Sample(*entry) for entry in history["statuses"]]


def judged_samples(history):
    return [
        sample
        for sample in samples(history)
        if all(runs_new_release(history, server, sample.start) for server in history["servers"])
    ]


def long_gaps(history, selected):
    """Yields the start, the end and the samples of each long period without any commit."""
    for start, end in floor(history):
        if end - start > LONG_GAP:
            yield start, end, [sample for sample in selected if start <= sample.start < end]


def alarm_seconds(history):
    """Returns for how long the cluster was critical or unknown in long gaps, and their length."""
    during = [one.cluster for _, _, found in long_gaps(history, samples(history)) for one in found]
    alarms = during.count("critical") + during.count("unknown")
    return alarms * STATUS_PERIOD, len(during) * STATUS_PERIOD


def figures(history):
    """These count all samples, whichever release has given them."""
    during = [one.cluster for _, _, found in long_gaps(history, samples(history)) for one in found]
    alarms = list(false_alarms(history, samples(history)))
    return {
        "seconds of ok in long gaps": during.count("ok") * STATUS_PERIOD,
        "seconds of false alarms": len(alarms) * STATUS_PERIOD,
    }


def check_missed_gaps(history):
    for start, end, found in long_gaps(history, judged_samples(history)):
        seconds = STATUS_PERIOD * sum(sample.cluster == "ok" for sample in found)
        if seconds > DELAY_MAX:
            yield "the status was ok for %d s of the gap from %.1f to %.1f s" % (
                seconds,
                start,
                end,
            )


def may_be_unmanaged(history, host, start, end):
    """Returns whether the servers may have lacked the reports of this host's Patroni."""
    blocked = covered(filter(blocks_loop, events_on(history, host)), start, end)
    return bool(blocked or Contact(history).outage(host, start, end))


def cluster_has_problem(history, start, end):
    """Returns whether the lock was free, a server had no name for the primary, or the servers could
    not know the state of the primary or of a former one."""
    if any(
        not lock.value and lock.start < end and start < lock.end for lock in lock_spans(history)
    ):
        return True
    for time, responses in history["names"]:
        if start <= time < end and [] in map(responses.get, history["servers"]):
            return True
    return any(
        may_be_unmanaged(history, term.value, start, end)
        or value_at(role_spans(history, term.value), start) == "down"
        for term in primaries(history)
        if term.start < end
    )


def servers_have_problem(history, start, end):
    """Returns whether a server had a fault, or was still recovering from one."""
    for event in history["events"]:
        disturbs = stops(event, "agent") or event["kind"] in (*LINK_KINDS, *DISK_KINDS)
        involved = {*event["hosts"], *event.get("peers", [])} & {*history["servers"]}
        until = event["end"] + RECOVERY
        if event["kind"] in ("revert", "replace"):
            until = voting_again(history, event) + CATCH_UP
        if disturbs and involved and event["start"] < end and start < until:
            return True
    return False


def host_is_changed(history, start, end):
    """The status also covers the other cluster of such a host, which may have no primary."""
    return any(
        event["kind"] in HOST_CHANGES and event["start"] < end and start < event["end"]
        for event in history["events"]
    )


def reports_only_lost_writes(history, sample):
    """Returns whether the only critical problem is a loss that an earlier revert explains."""
    return re.fullmatch(r"Acknowledged writes were lost [^.]*\.", sample.summary) and any(
        event["kind"] == "revert" and event["start"] < sample.end for event in history["events"]
    )


def false_alarms(history, selected):
    """Yields the samples that are critical without a reason."""
    gaps = [gap for writer in (*WRITERS, RECONNECTING_WRITER) for gap in pauses(history, writer)]
    for sample in selected:
        start, end = sample.start - SETTLED, sample.end
        if "critical" not in (sample.site, sample.cluster):
            continue
        if any(first < end and start < last for first, last in gaps):
            continue
        if cluster_has_problem(history, start, end):
            continue
        if sample.cluster != "critical" and servers_have_problem(history, start, end):
            continue
        if sample.cluster != "critical" and host_is_changed(history, start, end):
            continue
        if sample.cluster != "critical" and reports_only_lost_writes(history, sample):
            continue
        yield sample


def check_false_alarms(history):
    if first := next(false_alarms(history, judged_samples(history)), None):
        yield "the status was critical at %.1f s without a reason: %s" % (first.end, first.summary)
