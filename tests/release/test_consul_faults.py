"""Tests that trouble in a datacenter that runs the real Consul does not reach a Proconsul
datacenter."""
import re

import pytest

from consul_site import repeating
from harness import BINARY, CONSUL, wait_for
from harness.acl import MASTER, grant, settings, status
from harness.topics.federation import Federation
from harness.topics.peers import needs_consul

pytestmark = needs_consul
NAME = "master.pg.service.dc1"
PATRONI = 'key_prefix "service/" { policy = "write" }'


def promote(server, address):
    server.call(
        "PUT",
        "/v1/catalog/register",
        {"Node": "db", "Address": address, "Service": {"Service": "pg", "Tags": ["master"]}},
    )


@pytest.fixture
def pair():
    tokens = {"agent": MASTER, "default": MASTER}
    each = {
        "dc1": settings({"master": MASTER, **tokens}),
        "dc2": settings({"replication": MASTER, **tokens}, enable_token_replication=True),
    }
    sites = Federation(
        extra={"primary_datacenter": "dc1"}, each=each, binaries={"dc1": CONSUL}, links=False
    )
    for site in sites.datacenters.values():
        site.token = MASTER
    with sites:
        consul, secondary = (sites[name].servers[0] for name in ("dc1", "dc2"))
        wait_for(
            "replication",
            lambda: secondary.get_json("/v1/acl/replication")["ReplicatedTokenIndex"],
            90,
        )
        yield consul, secondary


def new_token(consul, secondary):
    token = grant(consul, PATRONI)
    wait_for(
        "the token", lambda: status(secondary, "/v1/kv/service/a", token, "PUT", "x") == 200, 30
    )
    return token


def test_a_leader_that_replays_its_log_changes_no_copy(pair):
    consul, secondary = pair
    promote(consul, "192.0.2.1")
    for number in range(2500):
        consul.call(
            "PUT",
            "/v1/txn",
            [
                {"KV": {"Verb": "set", "Key": "%d/%d" % (number % 50, key), "Value": "eA=="}}
                for key in range(64)
            ],
        )
    promote(consul, "192.0.2.2")
    token = new_token(consul, secondary)
    wait_for("the name", lambda: secondary.resolve(NAME + ".consul") == ["192.0.2.2"], 30)
    seen = set()
    with repeating(
        lambda: seen.update(
            [status(secondary, "/v1/kv/service/a", token), str(secondary.resolve(NAME + ".consul"))]
        ),
        0.02,
    ):
        for _ in range(4):
            consul.kill()
            consul.start()
            wait_for(
                "Consul's return", lambda: status(consul, "/v1/kv/k", MASTER, "PUT", "x") == 200, 90
            )
            new_token(consul, secondary)
    assert 200 in seen and not seen & {403, "['192.0.2.1']"}


def test_a_restore_stops_replication_even_if_later_writes_follow(pair):
    consul, secondary = pair
    assert consul.cli("snapshot", "save", "earlier.snap").returncode == 0
    token = new_token(consul, secondary)
    # A token works before it is replicated, because its first use fetches it. Only replication
    # records the index that reveals a restore.
    index = int(consul.request("GET", "/v1/acl/tokens")[1]["X-Consul-Index"])
    wait_for(
        "replication",
        lambda: secondary.get_json("/v1/acl/replication")["ReplicatedTokenIndex"] >= index,
        30,
    )
    assert consul.cli("snapshot", "restore", "earlier.snap").returncode == 0
    wait_for("the stop", lambda: not secondary.get_json("/v1/acl/replication")["Running"], 30)
    later = grant(consul, PATRONI)
    wait_for(
        "a preview with the new records",
        lambda: "write 2 " in secondary.cli("acl", "replication", "resume", "-dry-run").stdout,
        30,
    )
    assert [status(secondary, "/v1/kv/service/a", one) for one in (token, later)] == [200, 403]
    assert secondary.cli("acl", "replication", "resume").returncode == 0
    assert [status(secondary, "/v1/kv/service/a", one) for one in (token, later)] == [403, 200]


def address_in_use(near):
    return re.findall(r"agent.router: using server: .* address=(\S+):", near.log())[-1]


def look_up_first_name(far, near):
    wait_for(
        "all voters",
        lambda: far[0].cli("operator", "raft", "list-peers").stdout.count("true") == len(far),
        60,
    )
    promote(far[0], "192.0.2.1")
    wait_for("the name", lambda: near.resolve(NAME + ".consul") == ["192.0.2.1"], 30)


def promote_in_the_majority(far, address, lost_bytes):
    """Cuts the server at `address` off from the others, which then name another primary."""
    others = [server for server in far if server.address != address]
    peers = "{%s}" % ", ".join(server.address for server in others)
    far[0].host.filter(
        "meta length <= %d accept" % lost_bytes,
        "ip saddr %s ip daddr %s drop" % (address, peers),
        "ip saddr %s ip daddr %s drop" % (peers, address),
    )
    wait_for(
        "the majority's leader",
        lambda: others[0].get_json("/v1/status/leader").split(":")[0] not in ("", address),
        60,
    )
    promote(others[0], "192.0.2.2")


@pytest.mark.parametrize(
    "program, victim, lost_bytes",
    [
        (CONSUL, "the server in use", 0),
        (CONSUL, "the leader", 0),
        (BINARY, "the server in use", 300),
    ],
    ids=["consul-server", "consul-leader", "large-packets"],
)
def test_a_remote_name_follows_the_majority(program, victim, lost_bytes):
    """The victim loses all packets above `lost_bytes` to and from the other servers of its
    datacenter."""
    with Federation({"dc1": 3, "dc2": 1}, binaries={"dc1": program}) as sites:
        far, near = sites["dc1"].servers, sites["dc2"].servers[0]
        look_up_first_name(far, near)
        address = address_in_use(near)
        if victim == "the leader":
            address = far[0].get_json("/v1/status/leader").split(":")[0]
        promote_in_the_majority(far, address, lost_bytes)
        # A blocking query that is stuck would end after a minute.
        wait_for("the new name", lambda: near.resolve(NAME + ".consul") == ["192.0.2.2"], 25)


def test_a_remote_name_follows_an_election_just_after_a_change_of_server():
    """The server is frozen before it has asked its new Consul server for the leader. It then learns
    only of the next leader, while its blocking query is stuck on the former one."""
    with Federation({"dc1": 5, "dc2": 1}, binaries={"dc1": CONSUL}) as sites:
        far, near = sites["dc1"].servers, sites["dc2"].servers[0]
        look_up_first_name(far, near)
        lost = next(server for server in far if server.address == address_in_use(near))
        lost.kill()
        wait_for("another server", lambda: address_in_use(near) != lost.address, interval=0.02)
        near.resolve(NAME + ".consul")
        near.pause()
        try:
            far = sites["dc1"].live()
            wait_for("a leader", lambda: far[0].put("key", "value"))
            promote_in_the_majority(far, far[0].get_json("/v1/status/leader").split(":")[0], 0)
        finally:
            near.resume()
        wait_for("the new name", lambda: near.resolve(NAME + ".consul") == ["192.0.2.2"], 25)
