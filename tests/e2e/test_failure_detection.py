"""Tests failure detection, in which the servers decide together whether a member is alive. Three
servers and two client agents run in separate network namespaces, and their links are cut."""
import json
import os
import shutil
import socket
import time

import pytest

import cluster as clusters
import network
from cluster import wait_for

GRACE = 10
SLACK = 2  # seconds of tolerance for a busy machine


class NetworkAgent(clusters.Agent):
    def __init__(self, owner, number):
        super().__init__(owner, number)
        self.address = network.SUBNET + str(number)
        self.namespace = "%s-%d" % (owner.prefix, number)
        self.extra = {"retry_join": [server.address for server in owner.servers]}

    def command(self, path):
        return ["ip", "netns", "exec", self.namespace] + super().command(path)


class Fleet(network.NetworkCluster):
    def __init__(self):
        super().__init__(3)
        self.extra = {
            "session_check_grace": "%ds" % GRACE,
            "limits": {"http_max_conns_per_client": 1000},
        }
        self.agents = [NetworkAgent(self, 10 + number) for number in range(2)]
        self.outsider = NetworkAgent(self, 20)
        self.outsider.extra = {"retry_join": []}

    def hosts(self):
        return super().hosts() + [self.outsider]

    def start(self):
        super().start()
        for agent in self.agents:
            agent.start()
        self.wait_leader()
        for agent in self.agents:
            wait_for(
                "%s to pass" % agent.name, lambda agent=agent: self.health(agent) == "passing", 60
            )

    def health(self, agent):
        """Returns the status of the agent's serfHealth check, or None if no server knows the
        node."""
        for server in self.servers:
            checks = server.get_json("/v1/health/node/%s?stale" % agent.name)
            for check in checks or []:
                if check["CheckID"] == "serfHealth":
                    return check["Status"]
        return None

    def passing(self, service):
        """Returns the nodes with a passing instance of the service, which are the ones that DNS
        returns."""
        response = self.servers[0].get_json("/v1/health/service/%s?passing&stale" % service)
        return {one["Node"]["Node"] for one in response or []}

    def create_session(self, agent, **session):
        status, _, body = self.servers[0].request(
            "PUT", "/v1/session/create", json.dumps({"Node": agent.name, **session})
        )
        assert status == 200, body
        return json.loads(body)["ID"]

    def lives(self, session):
        return bool(self.servers[0].get_json("/v1/session/info/" + session))

    def cut_off(self, agent):
        """Silently drops the host's packets, and returns the current time. The link stays up but is
        detached from the bridge."""
        network.run("ip", "-n", self.hub, "link", "set", self.link(agent), "nomaster")
        return time.monotonic()

    def mend_cut(self, agent):
        network.run("ip", "-n", self.hub, "link", "set", self.link(agent), "master", "br0")
        return time.monotonic()


@pytest.fixture(scope="module")
def fleet():
    with Fleet() as started:
        yield started


def wait_health(fleet, agent, status, seconds):
    """Waits until the agent's serfHealth has this status, and returns the time at which it was
    seen."""
    wait_for("%s to be %s" % (agent.name, status), lambda: fleet.health(agent) == status, seconds)
    return time.monotonic()


def test_one_broken_link_does_not_mark_a_node_failed(fleet):
    agent, server = fleet.agents[0], fleet.servers[0]
    fleet.block(agent, server)
    fleet.block(server, agent)
    try:
        end = time.monotonic() + 15
        while time.monotonic() < end:
            assert fleet.health(agent) == "passing"
            time.sleep(0.1)
    finally:
        fleet.heal()


def test_a_host_that_is_away_for_a_moment_keeps_its_locks(fleet):
    agent = fleet.agents[1]
    by_health = fleet.create_session(agent)
    by_ttl = fleet.create_session(agent, Checks=[], TTL="120s")
    start = fleet.cut_off(agent)
    try:
        critical = wait_health(fleet, agent, "critical", 30)
        assert 3 < critical - start < 8 + SLACK
        assert fleet.lives(by_health)
    finally:
        back = fleet.mend_cut(agent)
    assert wait_health(fleet, agent, "passing", 30) - back < 1 + SLACK
    assert fleet.lives(by_health) and fleet.lives(by_ttl)

    fleet.cut_off(agent)
    try:
        critical = wait_health(fleet, agent, "critical", 30)
        wait_for("the session to end", lambda: not fleet.lives(by_health), GRACE + 30)
        assert time.monotonic() - critical > GRACE - SLACK
        assert fleet.lives(by_ttl)
    finally:
        back = fleet.mend_cut(agent)
    assert wait_health(fleet, agent, "passing", 30) - back < 1 + SLACK
    assert fleet.lives(by_ttl)


def test_an_agent_that_leaves_keeps_its_ttl_only_sessions(fleet):
    agent = fleet.agents[0]
    by_health = fleet.create_session(agent)
    by_ttl = fleet.create_session(agent, Checks=[], TTL="120s")
    with network.inside(agent.namespace):
        assert agent.request("PUT", "/v1/agent/leave")[0] == 200
    wait_for("the session to end", lambda: not fleet.lives(by_health), 30)
    assert fleet.lives(by_ttl)
    agent.process.wait(30)
    agent.process = None
    agent.start()
    wait_health(fleet, agent, "passing", 30)
    assert fleet.lives(by_ttl)


def test_a_returning_node_is_omitted_until_its_agent_has_synced(fleet):
    """The database stops being the primary while its host is cut off. After the host returns, its
    outdated passing check must never be served."""
    agent = fleet.agents[1]
    with network.inside(agent.namespace):
        database = socket.create_server(("127.0.0.1", 0))
    port = database.getsockname()[1]
    check = {"tcp": "127.0.0.1:%d" % port, "interval": "10m", "status": "passing"}
    assert (
        agent.request(
            "PUT",
            "/v1/agent/service/register",
            json.dumps({"name": "primary", "port": port, "check": check}),
        )[0]
        == 200
    )
    wait_for("the service to be named", lambda: fleet.passing("primary") == {agent.name}, 30)
    fleet.cut_off(agent)
    try:
        wait_health(fleet, agent, "critical", 30)
        database.close()
    finally:
        fleet.mend_cut(agent)
    passing = None
    while passing is None or time.monotonic() < passing + 1:
        assert not fleet.passing("primary")
        if passing is None and fleet.health(agent) == "passing":
            passing = time.monotonic()


def test_an_agent_keeps_its_servers_while_only_gossip_is_blocked(fleet):
    """Regression test: the agent dropped each server that its gossip marked failed, and knew none
    after a restart."""
    agent = fleet.agents[0]
    session = fleet.create_session(agent, Checks=[], TTL="120s")

    def renews():
        return agent.request("PUT", "/v1/session/renew/" + session)[0] == 200

    def has_saved_the_servers():
        with open(os.path.join(agent.data_dir, "serf", "local.snapshot"), encoding="utf-8") as file:
            return file.read().count("# server: ") == len(fleet.servers)

    def firewall(action):
        for port in ("sport", "dport"):
            network.run(
                "ip",
                "-n",
                agent.namespace,
                "rule",
                action,
                port,
                str(clusters.SERF_PORT),
                "blackhole",
            )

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
    wait_health(fleet, agent, "passing", 90)


def test_servers_without_gossip_state_keep_the_catalog_nodes(fleet):
    """All servers restart without their saved gossip state, so the new leader does not know the
    client agents yet."""
    for server in fleet.servers:
        server.kill()
        shutil.rmtree(os.path.join(server.data_dir, "serf"))
    for server in fleet.servers:
        server.process = None
        server.start()
    fleet.wait_leader()
    end = time.monotonic() + 10
    while time.monotonic() < end:
        assert [fleet.health(agent) for agent in fleet.agents] == ["passing"] * len(fleet.agents)
        time.sleep(0.05)
    fleet.wait_members()


def test_the_leader_finds_members_at_the_addresses_of_their_nodes(fleet):
    """Simulates a restore into new servers, which the agents do not know about."""
    agent = fleet.outsider
    agent.start()
    try:
        path = os.path.join(agent.data_dir, "node-id")
        wait_for(
            "the agent to have an id",
            lambda: os.path.exists(path) and os.path.getsize(path) > 0,
            30,
        )
        with open(path, encoding="utf-8") as file:
            node_id = file.read().strip()
        node = {
            "Node": agent.name,
            "ID": node_id,
            "Address": agent.address,
            "Check": {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "passing"},
        }
        assert fleet.servers[0].request("PUT", "/v1/catalog/register", json.dumps(node))[0] == 200
        wait_for(
            "the agent to know the servers",
            lambda: len(agent.get_json("/v1/agent/members") or []) > len(fleet.servers),
            30,
        )
    finally:
        agent.kill()
