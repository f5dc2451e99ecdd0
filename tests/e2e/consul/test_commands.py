"""Tests the servers' side of commands that an operator runs through a Consul agent."""
import re

import grpc
import pytest

from harness import PATIENT, Site, wait_for
from harness.acl import MASTER, grant
from harness.topics.streaming import Subscriber
from harness.topics.wire import Caller

TRANSFER = "/hashicorp.consul.internal.operator.OperatorService/TransferLeader"
SUCCESS = b"\x08\x01"


@pytest.fixture(name="cluster", scope="module")
def start_cluster():
    with Site(3, PATIENT, acl=True) as cluster:
        yield cluster


def transfer(server, token, target="", body=None):
    """Sends what an agent of Consul 1.16.4 does. Returns the response, or the error."""
    if body is None:
        body = b"\x0a" + bytes([len(target)]) + target.encode()
    with Subscriber(server) as agent:
        method = agent.channel.unary_unary(TRANSFER)
        try:
            return method(body, 60, [("x-consul-token", token)], wait_for_ready=True)
        except grpc.RpcError as error:
            return error.code().name, error.details()


def test_the_leadership_is_transferred_over_grpc(cluster):
    leader = cluster.wait_leader()
    contacted, target = cluster.others(leader)
    reader = grant(leader, 'operator = "read"')
    for token, lacks in (("", ""), (reader, ": the token lacks operator:write")):
        assert transfer(contacted, token) == ("UNKNOWN", "Permission denied" + lacks)
    assert transfer(contacted, "unknown") == ("UNKNOWN", "ACL not found")
    assert transfer(contacted, MASTER, body=b"\x08\x01")[0] == "INVALID_ARGUMENT"
    assert transfer(contacted, MASTER, "1%41") == (
        "UNKNOWN",
        'id "1%41" was not found in the Raft configuration',
    )
    assert cluster.wait_leader() is leader
    writer = grant(leader, 'operator = "write"')
    # A transfer can time out on a busy machine.
    wait_for("the transfer", lambda: transfer(contacted, writer, target.node_id()) == SUCCESS)
    assert cluster.wait_leader() is target
    wait_for("a transfer by the leader", lambda: transfer(target, writer, body=b"") == SUCCESS)
    assert cluster.wait_leader() is not target


def test_a_server_in_standby_leaves_the_transfer_to_another_one():
    with Site(1, {"takeover": True}, settled=False) as cluster:
        assert transfer(cluster.servers[0], "") == ("RESOURCE_EXHAUSTED", "No cluster leader")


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
