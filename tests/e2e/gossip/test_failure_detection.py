"""Tests failure detection, in which the servers decide together whether a member is alive. Three
servers and two client agents run in separate network namespaces, and their links are cut."""
import os
import shutil
import socket
import time

import pytest

from harness import PATIENT, SERF_PORT, SERVER_PORT, Site, StallMeter, wait_for

ALIVE = 1  # the Status of a member
GRACE = 10
SLACK = 2  # seconds of tolerance for a busy machine


@pytest.fixture(scope="module")
def fleet():
    extra = {"session_check_grace": "%ds" % GRACE, "limits": {"http_max_conns_per_client": 1000}}
    with Site(3, extra, namespaces=True) as site:
        site.start_agent()
        site.start_agent()
        yield site


def health(agent):
    """Returns the status of the agent's serfHealth check, or None if no server knows the node."""
    for server in agent.site.servers:
        for check in server.get_json("/v1/health/node/%s?stale" % agent.name) or []:
            if check["CheckID"] == "serfHealth":
                return check["Status"]
    return None


def wait_health(agent, status, seconds):
    wait_for("%s to be %s" % (agent.name, status), lambda: health(agent) == status, seconds)


def time_until(agent, status, limit):
    """Returns the seconds until the agent's serfHealth has this status, and checks their limit."""
    start = time.monotonic()
    with StallMeter() as stalls:
        wait_health(agent, status, 30)
    elapsed = time.monotonic() - start
    assert elapsed < limit + SLACK + stalls.seconds
    return elapsed


def passing_nodes(fleet, service):
    """Returns the nodes with a passing instance of the service. DNS returns the same ones."""
    response = fleet.servers[0].get_json("/v1/health/service/%s?passing&stale" % service)
    return {one["Node"]["Node"] for one in response or []}


def create_session(agent, **fields):
    return agent.site.servers[0].create_session(Node=agent.name, **fields)


def lives(fleet, session):
    return bool(fleet.servers[0].get_json("/v1/session/info/" + session))


def journal(agent):
    """Returns the kinds and causes of the journal's entries about the agent's node."""
    entries = agent.site.servers[0].get_json("/v1/operator/journal?node=" + agent.name)
    return [(entry["Kind"], entry.get("Cause")) for entry in entries]


def test_one_server_with_bad_links_does_not_mark_a_node_failed():
    """Gossip would route around a single broken link, so the server loses all gossip."""

    def gossip_status():
        assert health(agent) == "passing"
        members = server.get_json("/v1/agent/members")
        return {one["Name"]: one["Status"] for one in members}.get(agent.name)

    with Site(3, PATIENT, namespaces=True) as site:
        agent, server = site.start_agent(), site.others(site.wait_leader())[0]
        server.stop()
        # The server then notices its loss sooner.
        server.extra["gossip_lan"] = {"probe_interval": "100ms", "probe_timeout": "50ms"}
        server.start()
        site.wait_leader()
        site.wait_members()
        wait_for("the server to know the agent", lambda: gossip_status() == ALIVE)
        server.host.filter("th dport %d drop" % SERF_PORT, "th sport %d drop" % SERF_PORT)
        wait_for("the server to lose the agent", lambda: gossip_status() != ALIVE)
        end = time.monotonic() + 3
        while time.monotonic() < end:
            assert health(agent) == "passing"
            time.sleep(0.1)


def test_a_host_that_is_away_for_a_moment_keeps_its_locks(fleet):
    agent = fleet.agents[1]
    by_health = create_session(agent)
    by_ttl = create_session(agent, Checks=[], TTL="120s")
    agent.host.cut()
    try:
        assert time_until(agent, "critical", 8) > 3
        assert lives(fleet, by_health)
    finally:
        agent.host.reconnect()
    time_until(agent, "passing", 1)
    assert lives(fleet, by_health) and lives(fleet, by_ttl)

    agent.host.cut()
    try:
        with StallMeter() as stalls:  # A stall makes the test see the status late.
            wait_health(agent, "critical", 30)
        critical = time.monotonic()
        wait_for("the session to end", lambda: not lives(fleet, by_health), GRACE + 30)
        assert time.monotonic() - critical > GRACE - SLACK - stalls.seconds
        assert lives(fleet, by_ttl)
    finally:
        agent.host.reconnect()
    time_until(agent, "passing", 1)
    assert lives(fleet, by_ttl)
    expected = {("member-failed", None), ("session-ended", "node-failed"), ("member-alive", None)}
    assert expected <= set(journal(agent))


def test_an_agent_that_leaves_keeps_its_ttl_only_sessions(fleet):
    agent = fleet.agents[0]
    by_health = create_session(agent)
    by_ttl = create_session(agent, Checks=[], TTL="120s")
    agent.leave()
    wait_for("the session to end", lambda: not lives(fleet, by_health), 30)
    assert lives(fleet, by_ttl)
    wait_for("the journal's entry", lambda: ("member-left", None) in journal(agent), 30)
    agent.start()
    wait_health(agent, "passing", 30)
    assert lives(fleet, by_ttl)


def test_a_returning_node_is_omitted_until_its_agent_has_synced(fleet):
    """The database stops being the primary while its host is cut off. After the host returns, its
    outdated passing check must never be served."""
    agent = fleet.agents[1]

    def connections():
        return agent.host.run("ss", "-Htn", "state", "established", "dport = %d" % SERVER_PORT)

    def has_returned_unsynced():
        members = fleet.wait_leader().get_json("/v1/agent/members")
        member = next(one for one in members if one["Name"] == agent.name)
        return member["Status"] == ALIVE and "unsynced" in member["Tags"]

    with agent.host.inside():
        database = socket.create_server(("127.0.0.1", 0))
    port = database.getsockname()[1]
    check = {"tcp": "127.0.0.1:%d" % port, "interval": "10m", "status": "passing"}
    service = {"name": "primary", "port": port, "check": check}
    agent.call("PUT", "/v1/agent/service/register", service)
    wait_for("the service to be named", lambda: passing_nodes(fleet, "primary") == {agent.name}, 30)
    # The agent must not sync before the test has seen the old status. Its connection has to end,
    # because stream repair would continue it over the gossip port.
    agent.host.filter("tcp dport %d reject with tcp reset" % SERVER_PORT, hook="output")
    try:
        wait_for("the end of its connection", lambda: not connections(), 30)
        agent.host.cut()
        wait_health(agent, "critical", 30)
        database.close()
        agent.host.reconnect()
        wait_for("the agent's return", has_returned_unsynced, 60)
        end = time.monotonic() + 2
        while time.monotonic() < end:
            assert not passing_nodes(fleet, "primary")
            time.sleep(0.1)
    finally:
        agent.host.reconnect()
        agent.host.filter()
    passing = None
    while passing is None or time.monotonic() < passing + 1:
        assert not passing_nodes(fleet, "primary")
        if passing is None and health(agent) == "passing":
            passing = time.monotonic()


def test_an_agent_keeps_its_servers_while_only_gossip_is_blocked(fleet):
    """Regression test: the agent dropped each server that its gossip marked failed, and knew none
    after a restart."""
    agent = fleet.agents[0]
    session = create_session(agent, Checks=[], TTL="120s")

    def renews():
        return agent.request("PUT", "/v1/session/renew/" + session)[0] == 200

    def has_saved_the_servers():
        with open(os.path.join(agent.data_dir, "serf", "local.snapshot"), encoding="utf-8") as file:
            return file.read().count("# server: ") == len(fleet.servers)

    def firewall(action):
        for port in ("sport", "dport"):
            agent.host.run("ip", "rule", action, port, str(SERF_PORT), "blackhole")

    def restart(**gossip_lan):
        agent.kill()
        agent.extra["gossip_lan"] = gossip_lan
        agent.start()
        wait_for("a renewal after the restart", renews, 30)

    # The agent then notices the block sooner.
    restart(probe_interval="200ms", probe_timeout="100ms")
    wait_for("the saved servers", has_saved_the_servers, 30)
    firewall("add")
    try:
        wait_for(
            "all others to fail",
            lambda: sum(one["Status"] == 1 for one in agent.get_json("/v1/agent/members")) == 1,
            90,
        )
        assert renews()
        restart()
    finally:
        firewall("del")
    wait_health(agent, "passing", 90)


def test_servers_without_gossip_state_keep_the_catalog_nodes(fleet):
    """All servers restart without their saved gossip state, so the new leader does not know the
    client agents yet."""
    for server in fleet.servers:
        server.kill()
        shutil.rmtree(os.path.join(server.data_dir, "serf"))
    for server in fleet.servers:
        server.start()
    fleet.wait_leader()
    end = time.monotonic() + 10
    while time.monotonic() < end:
        assert [health(agent) for agent in fleet.agents] == ["passing"] * len(fleet.agents)
        time.sleep(0.05)
    fleet.wait_members()


def test_the_leader_finds_members_at_the_addresses_of_their_nodes(fleet):
    """Simulates a restore into new servers, which the agents do not know about."""
    agent = fleet.start_agent({"retry_join": []}, settled=False)
    try:
        node = {
            "Node": agent.name,
            "ID": wait_for("the agent to have an id", agent.node_id, 30),
            "Address": agent.address,
            "Check": {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "passing"},
        }
        fleet.servers[0].call("PUT", "/v1/catalog/register", node)
        wait_for(
            "the agent to know the servers",
            lambda: len(agent.get_json("/v1/agent/members") or []) > len(fleet.servers),
            30,
        )
    finally:
        agent.stop()
        fleet.agents.remove(agent)


@pytest.mark.deep
def test_a_node_whose_gossip_stays_blocked_returns_without_serf_health():
    """force-leave stands in for the removal after reconnect_timeout."""
    with Site(1, namespaces=True) as site:
        agent, server = site.start_agent(), site.servers[0]
        agent.call("PUT", "/v1/agent/service/register", {"Name": "db"})
        agent.host.filter("th dport %d drop" % SERF_PORT, "th sport %d drop" % SERF_PORT)
        wait_health(agent, "critical", 60)
        server.call("PUT", "/v1/agent/force-leave/" + agent.name)
        wait_for(
            "the service without a check",
            lambda: [one["Checks"] for one in server.get_json("/v1/health/service/db")] == [[]],
        )
