"""Tests the servers' side of commands that an operator runs through a Consul agent."""
import re

import pytest

from harness import PATIENT, Site, wait_for
from harness.acl import MASTER
from harness.wire import Caller


@pytest.fixture(name="cluster", scope="module")
def start_cluster():
    with Site(3, PATIENT, acl=True) as cluster:
        cluster.wait_members()
        yield cluster


def test_list_peers_shows_how_far_a_server_trails(cluster):
    leader = cluster.wait_leader()
    behind, follower = cluster.others(leader)

    def lags(server):
        reply = Caller(server)("Operator.RaftGetConfiguration", Token=MASTER)
        indexes = {peer["Node"]: peer["LastIndex"] for peer in reply["Servers"]}
        # Consul's command subtracts without a sign.
        assert max(indexes.values()) == indexes[leader.name]
        return (
            indexes[leader.name] - indexes[behind.name],
            indexes[leader.name] - indexes[follower.name],
        )

    behind.kill()
    for number in range(20):
        leader.store("a", str(number))
        lags(follower)
    for server in (leader, follower):
        wait_for("the lags", lambda: (both := lags(server))[0] >= 20 and both[1] == 0)
    table = leader.cli("operator", "raft", "list-peers").stdout
    assert int(re.search(behind.name + r" .* (\d+) commits", table)[1]) >= 20
    assert re.search(leader.name + r" .* \d+ +-\s", table)
    behind.start()
    cluster.wait_leader()


def test_a_pruned_member_leaves_the_catalog():
    gossip = {"gossip_lan": {"probe_interval": "200ms", "probe_timeout": "100ms"}}
    with Site(1, gossip) as cluster:
        server = cluster.servers[0]
        dead = cluster.start_agent({"services": [{"name": "pg"}]})
        wait_for("the service", lambda: server.get_json("/v1/catalog/service/pg"), 60)
        dead.kill()
        wait_for("the failure", lambda: "failed" in server.cli("members").stdout, 60)
        assert server.cli("force-leave", "-prune", dead.name).returncode == 0
        wait_for("the removal", lambda: not server.get_json("/v1/catalog/node/" + dead.name), 20)
        assert dead.name not in server.cli("members").stdout
