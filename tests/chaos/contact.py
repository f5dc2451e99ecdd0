"""Works out from the events alone whether a host could use a majority of the servers."""
import collections

STEP = 0.25  # seconds
LINK_KINDS = ("cut", "delay", "degrade")
DISK_KINDS = ("freeze", "snapshot", "fill")
MACHINE_KINDS = ("power", "revert", "replace")
CATCH_UP = 20  # seconds until a server that has lost data votes again

# `agents` do not work, and neither do `links`, which are sets of two hosts. `voters` still serve
# their own clients, but do not count for the majority. A `mild` fault must be harmless by itself.
Fault = collections.namedtuple(
    "Fault", "start end mild agents voters links", defaults=(False, (), (), ())
)


def stops(event, program):
    """Returns whether the event keeps a program on its hosts from running normally."""
    if event["kind"] in MACHINE_KINDS:
        return True
    return event["kind"] != "reload" and event.get("program") in (program, "host")


def is_mild(event):
    return (
        event["port"] == 8301
        or event.get("drops") in ("5%", "large", "syn")
        or event.get("round_trip", 1) < 1
    )


def running_again(history, event, host):
    """An agent may be unable to start until its disk works."""
    if event["kind"] in ("kill", "restart"):
        for other in history["events"]:
            if other["kind"] in DISK_KINDS and host in other["hosts"]:
                if other["start"] - 1 < event["end"] < other["end"]:
                    return other["end"]
    return event["end"]


def faults(history):
    for event in history["events"]:
        start, end, hosts = event["start"], event["end"], event["hosts"]
        if event["kind"] in LINK_KINDS and event["port"] in (None, 8300, 8301):
            links = [{host, peer} for host in hosts for peer in event["peers"]]
            yield Fault(start, end, is_mild(event), links=links)
        if event["kind"] in DISK_KINDS:
            yield Fault(start, end, True, voters=hosts)
        if event["kind"] in ("revert", "replace"):
            yield Fault(end, end + CATCH_UP, voters=hosts)
        if stops(event, "agent"):
            for host in hosts:
                links = []
                if event["kind"] == "pause" and event["program"] == "host":
                    links = [{host, peer} for peer in history["hosts"]]
                yield Fault(start, running_again(history, event, host), agents=[host], links=links)


def reaches_majority(host, servers, active):
    """Returns whether some server can lead under the `active` faults, and the host reaches the
    majority of each server that can."""

    def linked(a, b):
        return not any(a in one.agents or b in one.agents or {a, b} in one.links for one in active)

    voters = [server for server in servers if not any(server in one.voters for one in active)]
    groups = [[voter for voter in voters if linked(leader, voter)] for leader in voters]
    majorities = [group for group in groups if len(group) > len(servers) / 2]
    return bool(majorities) and all(any(linked(host, one) for one in group) for group in majorities)


def seconds_without_majority(history, host, start, end):
    """A mild fault counts from the moment at which another fault of this host or of the servers
    overlaps it. For example, frozen disks are harmless only until an election is needed."""
    involved = {host, *history["servers"]}
    relevant = [
        fault
        for fault in faults(history)
        if involved & {*fault.agents, *fault.voters} or any(one <= involved for one in fault.links)
    ]
    counted = [fault for fault in relevant if not fault.mild]
    counted += [
        fault._replace(start=max(fault.start, other.start))
        for fault in relevant
        for other in relevant
        if fault.mild and other is not fault and fault.start < other.end
    ]
    seconds = 0
    for step in range(int((end - start) / STEP)):
        active = [fault for fault in counted if fault.start <= start + step * STEP < fault.end]
        if not reaches_majority(host, history["servers"], active):
            seconds += STEP
    return seconds


def guarantee_applies(history, host, time):
    """Follows "Contact" in docs/reference/primary-name.md. The host must have been in contact for
    2 s. Contact takes up to 12 s after a network fault, and 2 s after a fault of an agent."""
    active = [
        fault
        for fault in faults(history)
        if fault.start <= time < fault.end + 2 + (12 if fault.links else 2)
    ]
    if any(time < fault.start + 2 + 2 for fault in active):  # It may be changing its server.
        return False
    return reaches_majority(host, history["servers"], active)
