"""Works out from the events whether a host could use a majority of the servers."""
import collections
import itertools

from history import spans, steps

LINK_KINDS = ("cut", "delay", "degrade", "flap", "refuse")
STALL_KINDS = ("freeze", "snapshot")
DISK_KINDS = (*STALL_KINDS, "fill", "slow")
MACHINE_KINDS = ("power", "revert", "replace")
CATCH_UP = 20  # seconds until a server that has lost data votes again
RECOVERY = 12  # seconds until TCP and gossip work again after a network fault

# A HARMLESS fault never excuses anything. A LATENT one matters only if a SEVERE one forces an
# election or a new connection.
HARMLESS, LATENT, SEVERE = range(3)

# `agents` do not work, and neither do `links`, which are sets of two hosts. `voters` still serve
# their own clients, but do not count for the majority. A fault that only `slows` lets an election
# or a connection complete within RECOVERY.
Fault = collections.namedtuple(
    "Fault", "start end strength agents voters links slows", defaults=(SEVERE, (), (), (), False)
)


def stops(event, program):
    """Returns whether the event keeps a program on its hosts from running normally."""
    if event["kind"] in MACHINE_KINDS:
        return True
    return event["kind"] != "reload" and event.get("program") in (program, "host")


def strength(event):
    """Classifies a fault. TCP needs both directions, so a cut in one of them is enough."""
    drops, round_trip = event.get("drops"), event.get("round_trip", 1)
    if drops == "5%" or round_trip <= 0.1 or event.get("sync_seconds", 1) <= 0.1:
        return HARMLESS
    if drops == "30%" and event["direction"] == "both":
        return SEVERE
    return LATENT if drops or round_trip < 1 or event["kind"] in DISK_KINDS else SEVERE


def hinders(event, client, server, port):
    """Returns whether the event affects the connections that `client` opens to a server's port."""
    if event["kind"] not in LINK_KINDS or event["port"] not in (None, port):
        return False
    outward = client in event["hosts"] and server in event["peers"]
    inward = client in event["peers"] and server in event["hosts"]
    if event.get("drops") == "syn":
        return {"out": outward, "in": inward, "both": outward or inward}[event["direction"]]
    return outward or inward


def periods(event):
    return event.get("cuts", [(event["start"], event["end"])])


def events_on(history, host):
    return [event for event in history["events"] if host in event["hosts"]]


def covered(events, start, end):
    """Returns the steps of a period in which one of the events is in effect."""
    return {
        time
        for event in events
        for first, last in periods(event)
        for time in steps(max(start, first), min(end, last))
    }


def running_again(history, event, host):
    """An agent may be unable to start until its disk works."""
    if event["kind"] in ("kill", "restart"):
        for other in history["events"]:
            if other["kind"] in ("freeze", "snapshot", "fill") and host in other["hosts"]:
                if other["start"] - 1 < event["end"] < other["end"]:
                    return other["end"]
    return event["end"]


def voting_again(history, event):
    """A server that has lost data must be stable for a while, under a leader that can commit."""
    until = event["end"] + CATCH_UP
    for other in sorted(history["events"], key=lambda other: other["start"]):
        disturbs = stops(other, "agent") or other["kind"] in (*LINK_KINDS, *DISK_KINDS)
        if disturbs and other["start"] < until and {*other["hosts"]} & {*history["servers"]}:
            until = max(until, other["end"] + CATCH_UP)
    return until


def faults(history):
    for event in history["events"]:
        start, end, hosts = event["start"], event["end"], event["hosts"]
        links = [
            {host, server}
            for host in history["hosts"]
            for server in history["servers"]
            if hinders(event, host, server, 8300)
        ]
        if links and strength(event) != HARMLESS:
            for period in periods(event):
                yield Fault(*period, strength(event), links=links, slows=event["kind"] == "delay")
        if event["kind"] in DISK_KINDS and strength(event) != HARMLESS:
            yield Fault(start, end, LATENT, voters=hosts, slows=event["kind"] == "slow")
        if event["kind"] in ("revert", "replace"):
            yield Fault(end, voting_again(history, event), voters=hosts)
        if stops(event, "agent"):
            for host in hosts:
                links = []
                if event["kind"] == "pause" and event["program"] == "host":
                    links = [{host, peer} for peer in history["hosts"]]
                yield Fault(start, running_again(history, event, host), agents=[host], links=links)


class Contact:
    def __init__(self, history):
        self.servers, self.faults = history["servers"], list(faults(history))
        self.leaders = spans(history["leaders"], history["end"])
        self.stalls = [
            Fault(event["start"], event["end"], voters=event["hosts"])
            for event in history["events"]
            if event["kind"] in STALL_KINDS
        ]

    def reaches_majority(self, host, active):
        """Returns whether some server can lead under the `active` faults, and the host reaches the
        majority of each server that can."""

        def linked(a, b):
            return not any({a, b} & {*one.agents} or {a, b} in one.links for one in active)

        voters = [name for name in self.servers if not any(name in one.voters for one in active)]
        groups = [[voter for voter in voters if linked(leader, voter)] for leader in voters]
        majorities = [group for group in groups if len(group) > len(self.servers) / 2]
        reached = [any(linked(host, voter) for voter in group) for group in majorities]
        return bool(reached) and all(reached)

    def leaders_during(self, fault):
        return {s.value for s in self.leaders if s.start <= fault.end and fault.start <= s.end}

    def exposes(self, severe, latent, host):
        """A bad disk matters in an election. A bad link also matters when a host reconnects."""
        if severe.end + 1 < latent.start or latent.end < severe.start:
            return False
        involved = needed = {host, *self.servers}
        if latent.voters:
            involved = set(self.servers)
            needed = self.leaders_during(severe)
        ends = [end for link in severe.links if link <= involved for end in link]
        return bool(needed & {*severe.agents, *ends})

    def outage(self, host, start, end):
        """Returns the steps of a period in which the host could not read or renew a session."""
        counted = [fault for fault in self.faults if fault.strength == SEVERE]
        for latent, severe in itertools.product(self.faults, counted):
            if latent.strength == LATENT and self.exposes(severe, latent, host):
                until = min(latent.end, severe.end + RECOVERY) if latent.slows else latent.end
                counted.append(latent._replace(start=max(latent.start, severe.start), end=until))
        return {
            time
            for time in steps(start, end)
            if not self.reaches_majority(host, [f for f in counted if f.start <= time < f.end])
        }

    def can_write(self, host, time):
        return self.reaches_majority(host, [f for f in self.faults if f.start <= time < f.end])

    def end_of_stall(self, host, time):
        """Returns the first moment from `time` on at which a majority has disks that respond."""
        return min(
            moment
            for moment in (time, *(stall.end for stall in self.stalls if stall.end > time))
            if self.reaches_majority(host, [f for f in self.stalls if f.start <= moment < f.end])
        )

    def may_change_server(self, host, fault):
        if not fault.links:
            return bool({host, *self.servers} & {*fault.agents, *fault.voters})
        leaders = self.leaders_during(fault)
        return fault.end - fault.start >= 1 and any(
            host in link or (link & leaders and link <= {*self.servers}) or fault.agents
            for link in fault.links
        )

    def guarantee_applies(self, host, time, weakest=LATENT):
        """Follows "Contact" in docs/internals/primary-name.md. The host must have been in contact
        for 2 s. It needs another 2 s to change its server, or to recover from an agent's fault."""
        active = [
            fault
            for fault in self.faults
            if fault.strength >= weakest
            if fault.start <= time < fault.end + 2 + (RECOVERY if fault.links else 2)
        ]
        if any(time < one.start + 2 + 2 and self.may_change_server(host, one) for one in active):
            return False
        return self.reaches_majority(host, active)
