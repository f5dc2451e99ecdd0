"""Outage scenarios for a fleet (fleet.py).

Each scenario starts from a working database, causes one outage, waits for the fleet to recover, and
returns what the clients noticed."""
import contextlib
import shutil
import time

from patroni_site import PREFIX, require

SETTLED = 180  # maximum time for the fleet to recover, in seconds


class Notice:
    """The effect of an outage on inserts and DNS, from the time `since` until now."""

    def __init__(self, fleet, since, addresses, hosts=None):
        """`addresses` are the correct DNS results. `hosts` are the hosts whose DNS is evaluated
        (default: all)."""
        self.since, self.hosts = since, hosts
        self.inserts = fleet.inserts.longest_gap(since)
        self.names, self.where, self.reported = fleet.names.other_than(
            addresses, since, hosts=hosts
        )
        self.remarks = []

    def brief(self):
        """Returns a short summary for a table cell."""
        seconds = [
            ("inserts stall for %.0f s", self.inserts),
            ("DNS is wrong for %.1f s", self.names),
        ]
        return (
            "; ".join([text % value for text, value in seconds if value >= 1] + self.remarks)
            or "no effect"
        )

    def __str__(self):
        text = "inserts stood still for %.1f s, DNS was wrong for %.1f s" % (
            self.inserts,
            self.names,
        )
        if self.where:
            text += " (%s: %s)" % (self.where, self.reported)
        return "; ".join([text] + self.remarks)


def settle(fleet):
    """Waits until there is one primary with its replicas, DNS returns it on every host, and inserts
    succeed. Returns the primary."""
    primary = require("a primary with two replicas", fleet.healthy)
    fleet.names.wait(primary, SETTLED)
    fleet.inserts.wait_progress()
    return primary


def watch(seconds):
    """Waits so that any delayed effect of the outage is recorded."""
    time.sleep(seconds)


def agent_upgraded(fleet):
    """Stops and restarts the agent on the primary's host, as an upgrade does."""
    primary = settle(fleet)
    start = time.monotonic()
    primary.started["agent"].terminate()
    primary.start_again("agent")
    watch(15)
    settle(fleet)
    return Notice(fleet, start, {primary.address})


def agent_killed(fleet):
    """Kills the agent on the primary's host and restarts it after three seconds."""
    primary = settle(fleet)
    start = time.monotonic()
    primary.kill("agent")
    time.sleep(3)
    primary.start_again("agent")
    watch(10)
    settle(fleet)
    return Notice(fleet, start, {primary.address})


def agent_dead(fleet):
    """Keeps the agent on the primary's host down for 30 seconds, while the database keeps
    running."""
    primary = settle(fleet)
    start = time.monotonic()
    primary.kill("agent")
    watch(30)
    notice = Notice(
        fleet,
        start,
        {primary.address},
        [host for host in fleet.hosts if host is not primary],
    )
    primary.start_again("agent")
    settle(fleet)
    return notice


def host_cut_off(fleet, seconds=10):
    """Disconnects the primary's host from the network for `seconds`. DNS is evaluated only after
    the host is reconnected."""
    primary = settle(fleet)
    start = time.monotonic()
    primary.cut()
    time.sleep(seconds)
    primary.reconnect()
    mended = time.monotonic()
    watch(5)
    last = settle(fleet)
    notice = Notice(fleet, mended, {primary.address})
    notice.inserts = fleet.inserts.longest_gap(start)
    if last is not primary:
        notice.remarks.append("another primary")
    return notice


def link_cut(fleet, seconds=20):
    """Cuts the link between the primary's host and the Raft leader. All other hosts can still reach
    both."""
    primary, leader = settle(fleet), fleet.raft_leader()
    start = time.monotonic()
    primary.filter("ip saddr %s drop" % leader.address)
    leader.filter("ip saddr %s drop" % primary.address)
    watch(seconds)
    primary.filter()
    leader.filter()
    last = settle(fleet)
    notice = Notice(fleet, start, {primary.address})
    if last is not primary:
        notice.remarks.append("another primary")
    return notice


def host_dead(fleet):
    """Simulates a power loss on the primary's host, and restarts the host after another database
    has taken over. Returns one Notice for the outage and one for the restart."""
    old = settle(fleet)
    start = time.monotonic()
    old.die()
    primary = fleet.wait_primary()
    promoted = time.monotonic()
    alive = [host for host in fleet.hosts if host is not old]
    fleet.names.wait(primary, SETTLED)
    fleet.inserts.wait_progress()
    dead = Notice(fleet, start, {old.address, primary.address}, alive)
    dead.remarks.append(
        "new primary after %.1f s, in DNS everywhere %.1f s later"
        % (promoted - start, fleet.names.since(primary.address, alive) - promoted)
    )
    start = time.monotonic()
    old.boot()
    watch(15)
    settle(fleet)
    # Ignore DNS on the restarted host, because its agent has no current data until it has rejoined.
    return dead, Notice(fleet, start, {primary.address}, alive)


def servers_killed(fleet, servers, seconds):
    """Kills the given servers and restarts them after `seconds`."""
    primary = settle(fleet)
    start = time.monotonic()
    for server in servers:
        server.kill("agent")
    time.sleep(seconds)
    for server in servers:
        server.start_again("agent")
    fleet.start_agents()
    watch(5)
    last = settle(fleet)
    # Ignore DNS on the hosts of the killed servers, where no agent could respond.
    notice = Notice(
        fleet, start, {primary.address}, [host for host in fleet.hosts if host not in servers]
    )
    if last is not primary:
        notice.remarks.append("another primary")
    return notice


def servers_all_gone(fleet, seconds=8):
    """Kills all servers and restarts them. Also measures how often a blocking query like Patroni's
    returns during the outage. Returns one Notice for the outage and one for the restart."""
    primary = settle(fleet)
    start = time.monotonic()
    for server in fleet.servers:
        server.kill("agent")
    time.sleep(1)
    query_count, until = 0, time.monotonic() + seconds
    while time.monotonic() < until:
        try:
            primary.request(PREFIX + "leader?index=1000000&wait=1s", timeout=3)
        except OSError:
            pass
        query_count += 1
    gone = Notice(fleet, start, {primary.address}, fleet.agents)
    gone.remarks.append(
        "blocking queries return "
        + (
            "%.0f times a second" % (query_count / seconds)
            if query_count > seconds
            else "after %.0f s" % (seconds / query_count)
        )
    )
    start = time.monotonic()
    for server in fleet.servers:
        server.start_again("agent")
    fleet.start_agents()
    back = time.monotonic()
    watch(5)
    settle(fleet)
    returned = Notice(fleet, start, {primary.address}, fleet.agents)
    strange = {
        reported
        for reported in fleet.names.reported(start)
        if reported[0].isdigit() and reported != primary.address
    }
    returned.remarks.append("a leader is elected after %.1f s" % (back - start))
    if strange:
        returned.remarks.append("DNS returned a former primary")
    return gone, returned


def server_replaced(fleet, server):
    """Makes a server leave, and replaces it with an empty server that has the same name and
    address."""
    primary = settle(fleet)
    start = time.monotonic()
    server.request("/v1/agent/leave", "PUT", timeout=60)
    server.started["agent"].wait(60)
    shutil.rmtree(server.agent_settings["data_dir"])
    server.start_again("agent")
    fleet.start_agents()

    def votes():
        peers = fleet.request("/v1/operator/raft/configuration")["Servers"]
        return len([peer for peer in peers if peer["Voter"]]) == len(fleet.servers)

    require("all servers to have a vote", votes)
    settle(fleet)
    return Notice(
        fleet, start, {primary.address}, [host for host in fleet.hosts if host is not server]
    )


def storage_fails(fleet, faults, seconds):
    """Applies the given faults of storage.py to the servers for `seconds`."""

    def demotions():
        return sum(database.log("patroni").count("Demoting self") for database in fleet.databases)

    primary = settle(fleet)
    term_before, demotions_before, start = fleet.raft_term(), demotions(), time.monotonic()
    with contextlib.ExitStack() as stack:
        for fault in faults:
            stack.enter_context(fault)
        watch(seconds)
    watch(15)
    last = settle(fleet)
    notice = Notice(fleet, start, {primary.address})
    if demotions() > demotions_before:
        notice.remarks.append("the primary is demoted")
    if last is not primary:
        notice.remarks.append("another primary")
    if elections := fleet.raft_term() - term_before:
        notice.remarks.append("Raft's term rises by %d" % elections)
    return notice
