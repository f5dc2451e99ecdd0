"""Outage scenarios for a fleet (fleet.py).

Each scenario starts from a working database, causes one outage, waits for the fleet to recover, and
returns what the clients noticed."""
import contextlib
import shutil
import time

from harness.agent import Agent
from harness.host import Host
from harness.patroni import Member, require
from harness.topics.deployment import PREFIX
from harness.topics.fleet import Fleet

SETTLED = 180  # maximum time for the fleet to recover, in seconds


class Notice:
    """The effect of an outage on inserts and DNS, from the time `since` until now."""

    def __init__(
        self, fleet: Fleet, since: float, addresses: set[str], hosts: list[Host] | None = None
    ) -> None:
        """`addresses` are the correct DNS results. `hosts` are the hosts whose DNS is evaluated
        (default: all)."""
        self.since, self.hosts = since, hosts
        self.inserts = fleet.inserts.longest_gap(since)
        self.names, self.where, self.reported = fleet.names.other_than(addresses, since, hosts)
        self.remarks: list[str] = []

    def __str__(self) -> str:
        text = "inserts stood still for %.1f s, DNS was wrong for %.1f s"
        text %= (self.inserts, self.names)
        if self.where:
            text += " (%s: %s)" % (self.where, self.reported)
        return "; ".join([text] + self.remarks)


def settle(fleet: Fleet) -> Member:
    """Waits until there is one primary with its replicas, DNS returns it on every host, and inserts
    succeed. Returns the primary."""
    primary = require("a primary with two replicas", fleet.cluster.healthy)
    fleet.names.wait(primary, SETTLED)
    fleet.inserts.wait_progress()
    return primary


def watch(seconds: float) -> None:
    """Waits so that any delayed effect of the outage is recorded."""
    time.sleep(seconds)


def agent_upgraded(fleet: Fleet) -> Notice:
    """Stops and restarts the agent on the primary's host, as an upgrade does."""
    primary = settle(fleet)
    start = time.monotonic()
    primary.agent.stop()
    primary.agent.start()
    watch(15)
    settle(fleet)
    return Notice(fleet, start, {primary.address})


def agent_killed(fleet: Fleet) -> Notice:
    """Kills the agent on the primary's host and restarts it after three seconds."""
    primary = settle(fleet)
    start = time.monotonic()
    primary.agent.kill()
    time.sleep(3)
    primary.agent.start()
    watch(10)
    settle(fleet)
    return Notice(fleet, start, {primary.address})


def host_cut_off(fleet: Fleet, seconds: float = 10) -> Notice:
    """Disconnects the primary's host from the network for `seconds`. DNS is evaluated only after
    the host is reconnected."""
    primary = settle(fleet)
    start = time.monotonic()
    primary.host.cut()
    time.sleep(seconds)
    primary.host.reconnect()
    mended = time.monotonic()
    watch(5)
    last = settle(fleet)
    notice = Notice(fleet, mended, {primary.address})
    notice.inserts = fleet.inserts.longest_gap(start)
    if last is not primary:
        notice.remarks.append("another primary")
    return notice


def link_cut(fleet: Fleet, seconds: float = 20) -> Notice:
    """Cuts the link between the primary's host and the Raft leader. All other hosts can still reach
    both."""
    primary, leader = settle(fleet), fleet.raft_leader()
    start = time.monotonic()
    primary.host.filter("ip saddr %s drop" % leader.address)
    leader.host.filter("ip saddr %s drop" % primary.address)
    watch(seconds)
    primary.host.filter()
    leader.host.filter()
    last = settle(fleet)
    notice = Notice(fleet, start, {primary.address})
    if last is not primary:
        notice.remarks.append("another primary")
    return notice


def host_dead(fleet: Fleet) -> tuple[Notice, Notice]:
    """Simulates a power loss on the primary's host, and restarts the host after another database
    has taken over. Returns one Notice for the outage and one for the restart."""
    old = settle(fleet)
    start = time.monotonic()
    fleet.power_off(old.host)
    primary = fleet.cluster.wait_primary()
    promoted = time.monotonic()
    alive = fleet.hosts_except(old.host)
    fleet.names.wait(primary, SETTLED)
    fleet.inserts.wait_progress()
    dead = Notice(fleet, start, {old.address, primary.address}, alive)
    dead.remarks.append(
        "new primary after %.1f s, in DNS everywhere %.1f s later"
        % (promoted - start, fleet.names.since(primary.address, alive) - promoted)
    )
    start = time.monotonic()
    fleet.boot(old.host)
    watch(15)
    settle(fleet)
    # Ignore DNS on the restarted host, because its agent has no current data until it has rejoined.
    return dead, Notice(fleet, start, {primary.address}, alive)


def servers_killed(fleet: Fleet, servers: list[Agent], seconds: float) -> Notice:
    """Kills the given servers and restarts them after `seconds`."""
    primary = settle(fleet)
    start = time.monotonic()
    for server in servers:
        server.kill()
    time.sleep(seconds)
    fleet.start_agents()
    watch(5)
    last = settle(fleet)
    # Ignore DNS on the hosts of the killed servers, where no agent could respond.
    hosts = fleet.hosts_except(*(server.host for server in servers))
    notice = Notice(fleet, start, {primary.address}, hosts)
    if last is not primary:
        notice.remarks.append("another primary")
    return notice


def servers_all_gone(fleet: Fleet, seconds: float = 8) -> tuple[Notice, Notice]:
    """Kills all servers and restarts them. Also measures how often a blocking query like Patroni's
    returns during the outage. Returns one Notice for the outage and one for the restart."""
    primary = settle(fleet)
    start = time.monotonic()
    for server in fleet.servers:
        server.kill()
    time.sleep(1)
    query_count, until = 0, time.monotonic() + seconds
    while time.monotonic() < until:
        with contextlib.suppress(OSError):
            primary.agent.request("GET", PREFIX + "leader?index=1000000&wait=1s", timeout=3)
        query_count += 1
    hosts = [agent.host for agent in fleet.site.agents]
    gone = Notice(fleet, start, {primary.address}, hosts)
    rate = "after %.0f s" % (seconds / query_count)
    if query_count > seconds:
        rate = "%.0f times a second" % (query_count / seconds)
    gone.remarks.append("blocking queries return " + rate)
    start = time.monotonic()
    fleet.start_agents()
    back = time.monotonic()
    watch(5)
    settle(fleet)
    returned = Notice(fleet, start, {primary.address}, hosts)
    strange = {
        reported
        for reported in fleet.names.reported(start)
        if reported[0].isdigit() and reported != primary.address
    }
    returned.remarks.append("a leader is elected after %.1f s" % (back - start))
    if strange:
        returned.remarks.append("DNS returned a former primary")
    return gone, returned


def server_replaced(fleet: Fleet, server: Agent) -> Notice:
    """Makes a server leave, and replaces it with an empty server that has the same name and
    address."""
    primary = settle(fleet)
    start = time.monotonic()
    server.leave()
    shutil.rmtree(server.data_dir)
    fleet.start_agents()

    def votes() -> bool:
        peers = fleet.servers[0].get_json("/v1/operator/raft/configuration")["Servers"]
        return len([peer for peer in peers if peer["Voter"]]) == len(fleet.servers)

    require("all servers to have a vote", votes)
    settle(fleet)
    return Notice(fleet, start, {primary.address}, fleet.hosts_except(server.host))
