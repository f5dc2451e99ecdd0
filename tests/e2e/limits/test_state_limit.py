"""Tests that one client's writes can neither stop the servers nor take the space that Patroni
needs."""
import pytest

from harness import Site
from harness.topics.patroni_records import MemberRecords


def write(server, path, body):
    return server.request("PUT", "/v1/" + path, body)[::2]


@pytest.fixture(name="server")
def limited_server(request):
    """A server whose state has a limit of 16 MiB, or of as many bytes as the test's parameter
    says."""
    limit = getattr(request, "param", 16 << 20)
    with Site(1, {"limits": {"state_max_size": limit}}) as cluster:
        server = cluster.wait_leader()
        server.store("first", "v")
        yield server


def test_a_registration_cannot_multiply_its_size(server):
    """Each check gets a copy of the tags, so this request of 0.4 MB would need 80 MB."""
    status, text = write(
        server,
        "catalog/register",
        {
            "Node": "ext",
            "Address": "192.0.2.1",
            "Service": {"Service": "web", "Tags": ["x" * 1000] * 400},
            "Checks": [{"CheckID": "c%d" % number, "ServiceID": "web"} for number in range(200)],
        },
    )
    assert status == 500 and b"copies of their service's tags" in text
    assert server.get_json("/v1/catalog/node/ext") is None
    assert server.put("first", "w")


@pytest.mark.parametrize("server", [1 << 20], indirect=True)
def test_a_lock_moves_in_a_full_store(server):
    old, new = MemberRecords(server, "pg", 1, "primary"), MemberRecords(server, "pg", 2)
    old.lead()
    new.expire()
    number = 0
    for size in (100000, 10000, 1000, 100, 0):
        while (reply := server.request("PUT", "/v1/kv/fill/%d" % number, "x" * size))[0] == 200:
            number += 1
        assert reply[0] == 500 and b"raise limits.state_max_size" in reply[2]
    status, text = write(
        server, "txn", [{"KV": {"Verb": "set", "Key": "one/more/key", "Value": "eHh4"}}]
    )
    assert status == 500 and b"raise limits.state_max_size" in text

    new.session = new.write(
        "session/create", Name="pg-pg2", Node=new.node, Checks=[], Behavior="delete", TTL="15s"
    )["ID"]
    assert new.write(
        "kv/service/pg/members/pg2?acquire=" + new.session,
        conn_url="postgres://10.0.0.2:5432/postgres",
        role="primary",
    )
    assert server.put("service/pg/history", "x" * 5000)
    old.expire()
    new.lead()
    new.register("primary")
    assert server.get_json("/v1/kv/service/pg/leader")[0]["Session"] == new.session


def test_a_large_tree_is_deleted_in_steps():
    """The server that received the request proposes each step, also if it is not the leader."""
    with Site(2, {"performance": {"raft_multiplier": 5}}) as cluster:
        leader = cluster.wait_leader()
        follower = cluster.others(leader)[0]
        for first in range(0, 65536 + 128, 128):
            keys = [{"KV": {"Verb": "set", "Key": "t/%d" % (first + n)}} for n in range(128)]
            leader.call("PUT", "/v1/txn", keys)
        before = int(leader.request("GET", "/v1/kv/t/?keys")[1]["X-Consul-Index"])
        assert follower.request("DELETE", "/v1/kv/t/?recurse", timeout=120)[0] == 200
        status, headers, _ = follower.request("GET", "/v1/kv/t/?keys&stale")
        assert status == 404 and int(headers["X-Consul-Index"]) >= before + 2
