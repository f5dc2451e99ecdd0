"""Tests a datacenter whose peer runs Consul.

A fake member of the WAN pool presents dc2's server as a Consul server. dc1 then calls it by
Consul's RPC, which Proconsul's servers speak too. tests/unit/server/cluster/consul compares the
calls with those of the real Consul."""
import base64
import concurrent.futures
import contextlib
import os
import select
import socket
import socketserver
import sys
import threading

import pytest

from harness import wait_for
from harness.tls import GOSSIP_KEY
from harness.topics.federation import WAN_PORT, Federation, wan_members
from harness.topics.peers import TOOL
from harness.topics.wire import Caller, Refused, rpc


@contextlib.contextmanager
def consul_member(joined, address, datacenter, *options):
    """Adds a Consul server to the WAN pool of the server `joined`. Its server port is that of
    `address`."""
    name = "old." + datacenter
    command = [sys.executable, TOOL, "join", "%s:%d" % (joined.address, WAN_PORT), "--server"]
    command += ["--dc", datacenter, "--name", name, "--bind", address, "--port", "18302"]
    with joined.host.start(name, *command, *options):
        wait_for("the Consul server in the WAN pool", lambda: name in wan_members(joined), 30)
        yield


@pytest.fixture(scope="module")
def pair():
    with Federation(join=False, links=False) as sites:
        here, there = (sites[name].servers[0] for name in ("dc1", "dc2"))
        with consul_member(here, there.address, "dc2"):
            yield here, there


def register(server, node, address, status="passing", **more):
    server.call(
        "PUT",
        "/v1/catalog/register",
        {
            "Node": node,
            "Address": address,
            "Service": {"Service": "pg", "Tags": ["master"], "Port": 5432},
            "Check": {"Name": "pg", "ServiceID": "pg", "Status": status},
            **more,
        },
    )


def test_keys_sessions_and_transactions_are_forwarded(pair):
    here, there = pair
    value = os.urandom(400 * 1024)  # more than a yamux window
    session = here.call("PUT", "/v1/session/create?dc=dc2", {"node": there.name, "ttl": "30s"})[
        "ID"
    ]
    assert here.call("PUT", "/v1/kv/lock?dc=dc2&acquire=" + session, value) is True
    assert here.request("GET", "/v1/kv/lock?raw&dc=dc2")[2] == value
    assert here.get_json("/v1/kv/lock?dc=dc2") == there.get_json("/v1/kv/lock")
    assert here.request("GET", "/v1/kv/lock")[0] == 404
    assert (
        here.call(
            "PUT",
            "/v1/txn?dc=dc2",
            [
                {"KV": {"Verb": "check-session", "Key": "lock", "Session": session}},
                {"KV": {"Verb": "set", "Key": "a", "Value": "b25l", "Flags": 2**64 - 1}},
            ],
        )["Errors"]
        is None
    )
    assert there.request("GET", "/v1/kv/a?raw")[2] == b"one"
    assert there.get_json("/v1/kv/a")[0]["Flags"] == 2**64 - 1
    assert here.request("PUT", "/v1/kv/large?dc=dc2", value * 2)[0] == 413


def test_a_blocking_query_waits_in_the_consul_datacenter(pair):
    here, there = pair
    there.put("watched", "old")
    path = "/v1/kv/watched?raw&dc=dc2&index=%d" % there.get_json("/v1/kv/watched")[0]["ModifyIndex"]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        waiting = pool.submit(here.request, "GET", path + "&wait=1m")
        assert here.request("GET", path + "&wait=200ms")[2] == b"old" and not waiting.done()
        there.put("watched", "new")
        assert waiting.result(20)[2] == b"new"


def test_an_event_is_fired_in_the_consul_datacenter(pair):
    here, there = pair
    fired = here.call("PUT", "/v1/event/fire/deploy?dc=dc2", "hi")
    wait_for(
        "the event",
        lambda: [(one["ID"], one["Payload"]) for one in there.get_json("/v1/event/list")]
        == [(fired["ID"], "aGk=")],
        10,
    )


def test_dns_and_query_failover_follow_a_switchover(pair):
    here, there = pair
    here.call(
        "POST",
        "/v1/query",
        {
            "Name": "write",
            "Service": {"Service": "pg", "Tags": ["master"], "Failover": {"Datacenters": ["dc2"]}},
        },
    )
    here.call("POST", "/v1/query?dc=dc2", {"Name": "theirs", "Service": {"Service": "pg"}})
    for new, old in (("1", "2"), ("2", "1")):
        register(there, "p" + old, "10.2.0." + old, "critical")
        register(here, "p" + new, "10.2.0." + new, Datacenter="dc2")
        for name in (
            "master.pg.service.dc2",
            "write.query",
            "theirs.query.dc2",
            "p%s.node.dc2" % new,
        ):
            wait_for(
                name,
                lambda name=name, new=new: here.resolve(name + ".consul") == ["10.2.0." + new],
                10,
            )
        result = here.get_json("/v1/query/write/execute")
        assert (result["Datacenter"], [one["Node"]["Node"] for one in result["Nodes"]]) == (
            "dc2",
            ["p" + new],
        )
    assert [
        here.resolve(name + ".consul")
        for name in ("none.service.dc2", "none.node.dc2", "none.query.dc2")
    ] == ["NXDOMAIN"] * 3


def test_a_snapshot_is_saved_and_restored(pair):
    here, there = pair
    # more than is buffered on the way
    values = {"big%d" % i: os.urandom(500 * 1024) for i in range(4)}
    for key, value in values.items():
        there.put(key, value)
    status, _, archive = here.request("GET", "/v1/snapshot?dc=dc2")
    assert status == 200 and len(archive) > 2000 * 1024
    there.put("big0", "later")
    assert here.request("PUT", "/v1/snapshot?dc=dc2", archive[:-99])[0] == 500
    assert here.request("PUT", "/v1/snapshot?dc=dc2", archive)[0] == 200
    assert there.request("GET", "/v1/kv/big0?raw")[2] == values["big0"]


class Follower(socketserver.BaseRequestHandler):
    """Passes a connection on to `server.leader`. It reads a snapshot request to its end first."""

    def handle(self):
        with socket.create_connection(self.server.leader) as leader, contextlib.suppress(OSError):
            peers = {self.request: leader, leader: self.request}
            if self.request.recv(1, socket.MSG_PEEK) == b"\5":  # the protocol byte of snapshots
                leader.sendall(self.request.makefile("rb").read())
                del peers[self.request]
            while True:
                source = select.select(peers, [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                peers[source].sendall(data)


def test_a_snapshot_is_saved_through_a_follower():
    with Federation(join=False, links=False) as sites:
        here, there = (sites[name].servers[0] for name in ("dc1", "dc2"))
        address = sites["dc2"].network + "200"
        with socketserver.ThreadingTCPServer((address, 8300), Follower) as proxy:
            proxy.daemon_threads, proxy.leader = True, (there.address, 8300)
            threading.Thread(target=proxy.serve_forever, daemon=True).start()
            try:
                with consul_member(here, address, "dc2"):
                    assert here.request("GET", "/v1/snapshot?dc=dc2", timeout=30)[0] == 200
            finally:
                proxy.shutdown()


def test_the_calls_of_a_consul_agent_are_passed_on(pair):
    here, there = pair
    call = Caller(here)
    session = call(
        "Session.Apply", Datacenter="dc2", Op="create", Session={"Node": there.name, "LockDelay": 0}
    )
    # The HTTP default does not apply.
    assert there.get_json("/v1/session/info/" + session)[0]["LockDelay"] == 0
    assert (
        call("KVS.Apply", Datacenter="dc2", Op="cas", DirEnt={"Key": "called", "Value": "x"})
        is True
    )
    assert call("KVS.Get", Datacenter="dc2", Key="called")["Entries"][0]["Value"] == "x"
    assert call("KVS.Get", Key="called")["Entries"] is None
    with pytest.raises(Refused, match="No path to datacenter"):
        call("KVS.Get", Datacenter="dc9", Key="called")


def test_consuls_servers_get_no_configuration_entries(pair):
    entries = rpc.from_json(Caller(pair[0])("ConfigEntry.ListAll"))
    count, meta = (value for value, *_ in rpc.Values().feed(entries))
    assert count == 0 and meta["Index"] > 0


def test_a_request_without_an_equivalent_is_rejected(pair):
    status, _, text = pair[0].request("GET", "/v1/operator/usage?dc=dc2")
    assert status == 501 and b"Datacenter dc2 runs Consul" in text


def test_with_a_gossip_key_only_listed_consul_servers_are_called():
    with Federation(
        extra={"encrypt": GOSSIP_KEY},
        each={"dc2": {"consul_agent_cidrs": ["127.0.0.0/8"]}},
        join=False,
        links=False,
    ) as sites:
        here, there = (sites[name].servers[0] for name in ("dc1", "dc2"))
        with consul_member(here, there.address, "dc2", "--key", GOSSIP_KEY):
            assert here.request("PUT", "/v1/kv/a?dc=dc2", "x")[0] == 500
            assert "not in consul_agent_cidrs" in here.log()
            sites["dc1"].extra["consul_agent_cidrs"] = [there.address + "/32"]
            here.reload()
            wait_for("the write", lambda: here.request("PUT", "/v1/kv/a?dc=dc2", "x")[0] == 200, 15)
            assert base64.b64decode(there.get_json("/v1/kv/a")[0]["Value"]) == b"x"


def test_a_new_cluster_gives_way_to_consuls_servers_in_the_wan_pool():
    with Federation(links=False) as sites:
        here, there = (sites[name].servers[0] for name in ("dc1", "dc2"))
        assert here.request("GET", "/v1/kv/a?dc=dc2")[0] == 404
        # Nothing listens on the server port of this Consul server.
        with consul_member(there, sites["dc2"].network + "99", "dc2"):
            wait_for("standby", lambda: b"standby" in there.request("GET", "/v1/kv/a")[2], 15)
            wait_for(
                "calls to the Consul server",
                lambda: b"no server currently reachable"
                in here.request("GET", "/v1/kv/a?dc=dc2")[2],
                15,
            )


def test_a_cluster_in_use_keeps_its_requests_when_a_consul_server_returns():
    with Federation(links=False) as sites:
        here, there = (sites[name].servers[0] for name in ("dc1", "dc2"))
        session = there.call("PUT", "/v1/session/create")["ID"]
        wait_for(
            "the tag",
            lambda: any(
                one["Tags"].get("takeover") for one in here.get_json("/v1/agent/members?wan=1")
            ),
            15,
        )
        with consul_member(here, sites["dc2"].network + "99", "dc2"):
            wait_for("the Consul server in dc2", lambda: "old.dc2" in wan_members(there), 15)
            assert here.call("PUT", "/v1/kv/lock?dc=dc2&acquire=" + session) is True
