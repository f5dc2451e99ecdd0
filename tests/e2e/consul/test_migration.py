"""Tests `proconsul migrate` and the standby of the servers against a fake Consul server.
test_migration_from_consul.py and tests/release run the same guide against real servers if
CONSUL_BINARY is set."""
import base64
import collections
import contextlib
import http.server
import itertools
import json
import os
import pathlib
import re
import socket
import socketserver
import ssl
import sys
import threading
import time
import types

import dns.message
import dns.query
import dns.rcode
import pytest

from harness import (
    BINARY,
    CONSUL,
    DNS_PORT,
    HTTP_PORT,
    PATIENT,
    SERVER_PORT,
    Process,
    Site,
    acl,
    run_program,
    wait_for,
)
from harness.topics.auto_encrypt import call, connect, secondary_archive
from harness.topics.peers import TOOL, needs_consul
from harness.topics.streaming import sends_away
from harness.topics.wire import Caller, Refused, archive, load, rpc, vector
from migration import new_server, plain_server, step

gossip_tool = load("../gossip/gossip-tool")
ALIVE, LEAVING, LEFT = 1, 2, 3
MASTER = "aaaaaaaa-0000-0000-0000-000000000001"
IMPATIENT = {"performance": {"rpc_hold_timeout": "100ms"}}


class FakeConsulApi(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def reply(self, status, body):
        self.send_response(status)
        self.send_header("X-Consul-Index", "1000")
        self.end_headers()
        self.wfile.write(
            body if isinstance(body, bytes) else json.dumps(body, separators=",:").encode()
        )

    def do_GET(self):
        fake, path = self.server, self.path.partition("?")[0]
        # Simulate a write just before the server leaves.
        key = {"Key": "a", "Flags": 0, "LockIndex": 0, "ModifyIndex": 8 if fake.left else 7}
        if fake.left:
            fake.late.add(path)
        if fake.denies == path:
            self.reply(403, b"ACL not found")
        elif path == "/v1/agent/self":
            self.reply(200, fake.describe())
        elif path == "/v1/snapshot":
            time.sleep(fake.snapshot_seconds)
            self.reply(
                *(
                    (500, b"broken")
                    if fake.left and fake.breaks
                    else (200, archive([(2, key), *fake.records]))
                )
            )
        elif path == "/v1/acl/token/self":
            self.reply(
                *(
                    (200, {"AccessorID": "sent"})
                    if "X-Consul-Token" in self.headers
                    else fake.default_token
                )
            )
        elif fake.left:
            self.reply(500, b"No cluster leader")
        elif path == "/v1/agent/members" and fake.lag > 0:
            fake.lag -= 1
            self.reply(200, [])
        elif path == "/v1/agent/members" and fake.legacy > 0:
            fake.legacy -= 1
            tags = {"role": "consul", "acls": "2"}
            self.reply(200, [{"Name": "follower", "Status": ALIVE, "Tags": tags}])
        elif path == "/v1/agent/members":
            self.reply(
                200,
                fake.wan
                if "wan" in self.path
                else [
                    one
                    for one in fake.peer.get_json(path)
                    if "cluster" in one["Tags"] and not fake.apart
                ]
                + fake.agents,
            )
        elif fake.lists is not None:
            self.reply(200, {"/v1/catalog/services": {"consul": []}, **fake.lists}.get(path, []))
        else:
            self.reply(
                200,
                {"/v1/kv/": [{**key, "Value": fake.value}], "/v1/catalog/services": {}}.get(
                    path, []
                ),
            )

    def do_PUT(self):
        fake = self.server
        if self.path == "/v1/snapshot":
            fake.restored = b""
            while chunk := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]:
                fake.restored += chunk
            self.reply(500 if fake.breaks else 200, b"")
        elif self.path.startswith("/v1/agent/join/"):
            address = self.path.rpartition("/")[2].removesuffix(":8301")
            fake.joined.append(address)
            if address in fake.unreachable:
                self.rfile.read()  # Wait until the client gives up.
            else:
                self.reply(200, b"")
        else:
            fake.member.terminate()
            wait_for(
                "the server to leave", lambda: members(fake.peer)["old"]["Status"] > LEAVING, 60
            )
            if fake.heir:
                fake.heir = gossip(fake.peer.site, "heir", 2, fake.peer.address, "--server")
            fake.left = True


class FakeConsul(http.server.ThreadingHTTPServer):
    """Imitates the HTTP API of a Consul server. gossip-tool provides its gossip."""

    def __init__(self, peer):
        self.peer, self.address, self.member = peer, peer.site.network + "1", None
        super().__init__((self.address, HTTP_PORT), FakeConsulApi)
        self.left = self.breaks = self.apart = self.heir = False
        self.joined = []  # The addresses that the server was asked to join.
        self.unreachable = []  # A request to join one of these addresses gets no response.
        self.denies = None  # A path that gets status 403.
        self.late = set()  # The paths that were requested after the server left.
        self.leader, self.version = self.address, "1.8.7"
        self.value, self.restored, self.records, self.agents, self.wan, self.tags = (
            None,
            None,
            [],
            [],
            [],
            {},
        )
        self.lag = 0  # The number of requests that get an empty member list.
        self.legacy = 0  # The number of member lists that have a server in the legacy ACL mode.
        self.snapshot_seconds = 0  # The time that a download takes.
        self.lists = None  # If set, maps paths to responses. Any other list is empty.
        self.default_token = (403, b"ACL not found")
        self.config = {**vector("debug-config")["DebugConfig"], "LeaveDrainTime": "60s"}
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.kill()
        self.shutdown()
        self.server_close()

    def describe(self):
        return {
            "Config": {"NodeName": "old", "Datacenter": "dc1", "Version": self.version},
            "DebugConfig": self.config,
            "Member": {
                "Addr": self.address,
                "Port": 8301,
                "Status": LEFT if self.left else ALIVE,
                "Tags": {"role": "consul", "port": "8300", **self.tags},
            },
            "Stats": {
                "raft": {"last_log_index": "1000"},
                "consul": {
                    "leader": "false"
                    if self.left and self.heir or self.leader != self.address
                    else "true",
                    "leader_addr": self.leader + ":8300",
                    "known_datacenters": str(1 + len(self.wan)),
                },
            },
        }

    def start(self, join="-"):
        self.kill()
        self.left, self.member = False, gossip(self.peer.site, "old", 1, join, "--server")

    def kill(self):
        if self.member is not None:
            self.member.kill()
            self.member = None


class FakeServerPort(socketserver.BaseRequestHandler):
    """Imitates the calls that a Proconsul server makes for its final copy. A test sets the
    iterators `stats` and `snapshots`, and may supply the snapshot as `data`."""

    def call(self, method):
        port = self.server
        port.calls.append(method)
        if method == "Status.RaftStats":
            return "", dict(zip(("LastContact", "LastTerm", "LastIndex"), next(port.stats)))
        return ("No cluster leader", {}) if port.refuses else ("", {"Sessions": []})

    def handle(self):
        frames, streams = rpc.Frames(), collections.defaultdict(rpc.Messages)
        with contextlib.suppress(OSError):
            if self.request.recv(1) == b"\5":
                self.server.calls.append("snapshot")
                index = next(self.server.snapshots)
                data = self.server.data or archive([(2, {"Key": "a", "ModifyIndex": index})], index)
                self.request.sendall(rpc.encode({"Error": "", "Index": index}) + data)
                self.request.shutdown(socket.SHUT_WR)
                self.request.makefile("rb").read()
            while data := self.request.recv(65536):
                for kind, _, stream, length, payload in frames.feed(data):
                    if kind == rpc.PING:
                        self.request.sendall(rpc.FRAME.pack(0, rpc.PING, rpc.ACK, 0, length))
                    for message in streams[stream].feed(payload):
                        error, body = self.call(message["header"]["ServiceMethod"])
                        reply = rpc.encode({**message["header"], "Error": error}, body)
                        self.request.sendall(
                            rpc.FRAME.pack(0, rpc.DATA, rpc.ACK, stream, len(reply)) + reply
                        )


def gossip(cluster, name, number, join, *more):
    """Starts a member of the gossip pool, and waits until it has joined or was refused."""
    command = [sys.executable, TOOL, "join", join, "--name", name, "--seconds", "600", *more]
    log = pathlib.Path(cluster.dir, name + ".log")
    log.unlink(missing_ok=True)
    member = Process(name, command + ["--bind", cluster.network + str(number)], log)
    wait_for(name + " to join", lambda: "running as" in member.log() or not member.alive())
    if not member.alive():
        member.wait_exit(1)
    return member


def join_as_pool(server):
    """Joins on behalf of a pool of one Consul server and one agent. Returns the error, if any."""
    pool = [
        gossip_tool.PoolMember(
            types.SimpleNamespace(
                key=None,
                address="-",
                bind=server.site.network + str(number),
                port=8301,
                name=name,
                dc="dc1",
                server=number == 5,
            )
        )
        for number, name in ((4, "stray"), (5, "its-server"))
    ]
    pool[0].nodes.update(pool[1].nodes)
    try:
        pool[0].sync((server.address, 8301), True)
        return ""
    except ConnectionError as error:
        return str(error)
    finally:
        for one in pool:
            one.udp.close()
            one.tcp.close()


def members(server):
    return {one["Name"]: one for one in server.get_json("/v1/agent/members")}


def run(name, server, more=""):
    done = step(name, server, more)
    return done.returncode, done.stdout


def in_standby(server):
    for method, path in (
        ("GET", "/v1/kv/a?stale"),
        ("PUT", "/v1/kv/a"),
        ("PUT", "/v1/session/create"),
        ("PUT", "/v1/txn"),
        ("GET", "/v1/health/state/any"),
        ("GET", "/v1/catalog/service/pg"),
        ("GET", "/v1/query"),
        ("PUT", "/v1/catalog/register"),
    ):
        status, _, body = server.request(method, path, "{}" if method == "PUT" else None)
        if status != 500 or b"standby" not in body:
            return False
    with pytest.raises(Refused, match="No cluster leader"):
        Caller(server)("KVS.Get", Key="a", AllowStale=True)
    return (
        dns.query.udp(
            dns.message.make_query("pg.service.consul", "A"), server.address, 10, DNS_PORT
        ).rcode()
        == dns.rcode.SERVFAIL
    )


def everywhere(cluster, what, condition):
    for server in cluster.servers:
        wait_for(what, lambda: condition(server), 60)


def test_a_switch_survives_interruptions_and_is_undone_only_on_request():
    with Site(3, PATIENT, prepare=new_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server = cluster.servers[0]
        everywhere(cluster, "the standby before the join", in_standby)
        assert "have not joined a Consul cluster" in run("switch", server)[1]
        fake.start()
        assert run("join", server)[0] == 0
        assert [
            name for name, one in members(server).items() if one["Tags"]["role"] == "consul"
        ] == ["old"]

        fake.value = "b3RoZXI="
        assert "1 records differ" in run("switch", server)[1]
        fake.value, fake.records = None, [(12, {}), (27, {}), (15, {"Provider": "consul"})]
        status, output = run("rehearse", server)
        assert status == 0 and output.count("Left out") == 2
        for more, missing in (("", "mesh"), (" -accept-loss=mesh", "auth-methods")):
            status, output = run("switch", server, more)
            assert (
                status == 1
                and "add -accept-loss=" + missing in output
                and "Consul still serves" in output
                and not fake.left
            )
        everywhere(cluster, "the standby after the rehearsal", in_standby)

        # The final copy fails while the last Consul server leaves.
        accept, fake.breaks = " -accept-loss=mesh -accept-loss=auth-methods", True
        for name in ("switch", "rehearse"):
            status, output = run(name, server, accept)
            assert status == 1 and "THE SITE IS DOWN" in output
        assert {one["Tags"]["role"] for one in members(server).values()} == {"consul"}
        assert "only a copy" in run("back", server)[1]
        # Gossip can lose the announcement of the leave. Only a server that has it holds requests.
        informed = wait_for(
            "the leave",
            lambda: [one for one in cluster.servers if members(one)["old"]["Status"] == LEFT],
        )
        waiting, fake.breaks = Caller(informed[-1]), False
        waiting.begin("KVS.Get", Key="a")
        status, output = run("switch", server, accept)
        assert (
            status == 0
            and "Resuming" in output
            and waiting.reply()["Entries"][0]["ModifyIndex"] == 8
        )
        assert fake.late == {
            "/v1/agent/self",
            "/v1/session/node/-",
            "/v1/snapshot",
        }, "Nothing is compared while the site waits."
        everywhere(
            cluster,
            "the final copy",
            lambda one: Caller(one)("KVS.Get", Key="a")["Entries"][0]["ModifyIndex"] == 8,
        )

        # Neither a restart, nor the old server, nor another run of the command brings the old data
        # back.
        for one in cluster.servers:
            one.kill()
        cluster.start()
        server.store("a", "new")
        fake.start(server.address)
        assert "cannot share members with a Consul server" in fake.member.log()
        wait_for("the phase", lambda: "takeover" in members(server)[server.name]["Tags"], 60)
        assert run("switch", server)[0] == 0 and server.request("GET", "/v1/kv/a?raw")[2] == b"new"
        assert (
            join_as_pool(server) == ""
            and "stray" in members(server)
            and "its-server" not in members(server)
        )

        fake.start()
        fake.apart, fake.breaks, fake.denies = True, True, "/v1/snapshot"
        output = run("back", server)[1]
        assert "Set acl.tokens.master" in output and "stopped accepting" not in output
        fake.denies = None
        # A cluster without client agents may still be in use. It may even have keys with the same
        # names.
        fake.lists = {
            "/v1/kv/": server.get_json("/v1/kv/a"),
            "/v1/session/list": [{"ID": "lock"}],
            "/v1/query": [{"ID": "query"}],
            "/v1/catalog/services": {"consul": [], "pg": []},
        }
        for more, names in (
            ("", ["a", "lock", "pg", "query"]),
            (" -accept-loss=consul-data", ["lock"]),
        ):
            status, output = run("back", server, " -accept-loss=expelled-names" + more)
            assert (
                status == 1
                and re.findall('Cannot migrate.*it has 1, such as "(.*)"', output) == names
                and fake.restored is None
            )
        fake.lists = {}
        status, output = run("back", server, " -accept-loss=expelled-names")
        assert status == 1 and "Proconsul serves the site" in output and fake.restored
        server.store("a", "newest")
        fake.breaks = False

        # A server that missed the way back would expel Consul's servers.
        absent = cluster.servers[2]
        absent.kill()
        wait_for("the server to fail", lambda: members(server)[absent.name]["Status"] != ALIVE, 60)
        assert absent.name + " is down" in run("back", server, " -accept-loss=expelled-names")[1]
        absent.start()
        wait_for(
            "the server to recover", lambda: members(server)[absent.name]["Status"] == ALIVE, 60
        )

        watching = Caller(server)
        watching.begin("KVS.Get", Key="a", MinQueryIndex=2**40, MaxQueryTime=600 * 10**9)
        # After an interruption, Consul may already have the copy. Only other data is an obstacle.
        copy, serial = (
            server.get_json("/v1/kv/a"),
            server.get_json("/v1/operator/takeover")["Serial"],
        )
        assert server.request("PUT", "/v1/operator/takeover?phase=returning&cas=%d" % serial)[
            2
        ].startswith(b"true")
        everywhere(cluster, "the standby on the way back", in_standby)
        fake.lists = {"/v1/kv/": [{**copy[0], "CreateIndex": 99}]}
        assert "its keys would be erased" in run("back", server, " -accept-loss=expelled-names")[1]
        fake.lists = {"/v1/kv/": copy}
        assert (
            run("back", server, " -accept-loss=expelled-names")[0] == 0
            and members(server)["old"]["Status"] == ALIVE
        )
        assert watching.reply()["Entries"], "A watch must end, so that it moves to Consul."
        everywhere(cluster, "the standby after going back", in_standby)
        assert all(map(sends_away, cluster.servers))
        pathlib.Path(cluster.dir, "back").write_bytes(fake.restored)
        assert "bmV3ZXN0" in server.cli("snapshot", "decode", "back").stdout


@pytest.mark.parametrize("peer_responds", [True, False])
def test_unreachable_agents_do_not_keep_consuls_servers_apart_after_going_back(peer_responds):
    """Any agent may report that a server has left, and that server must hear of it at once."""
    with Site(1, prepare=new_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server, peer = cluster.servers[0], "192.0.2.2"
        fake.start()
        assert run("join", server)[0] == run("switch", server)[0] == 0
        fake.start()
        fake.apart, fake.lists = True, {}
        fake.agents = [{**fake.describe()["Member"], "Name": "peer", "Addr": peer}]
        agents = [cluster.network + "4", cluster.network + "5"]
        fake.unreachable = agents if peer_responds else [peer]
        with gossip(cluster, "first", 4, server.address):
            with gossip(cluster, "second", 5, server.address):
                status, output = run("back", server, " -accept-loss=agents")
        assert status == 0, output
        assert fake.joined[::2] == [peer] * 3 and sorted(fake.joined[1::2]) == agents
        assert ("run `consul join`" in output) != peer_responds


def test_going_back_waits_for_a_consul_server_in_the_legacy_acl_mode():
    with Site(1, prepare=plain_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        fake.apart, fake.lists, fake.breaks, fake.legacy = True, {}, True, 5
        output = run("back", cluster.servers[0])[1]
        assert "the Consul server follower is in the legacy ACL mode" in output
        assert fake.legacy == 0 and fake.restored


def test_going_back_reports_what_the_release_of_consul_would_lose():
    settings = acl.settings({"initial_management": MASTER})
    settings["http_config"] = {"allow_write_http_from": ["127.0.0.1/8"]}
    with Site(1, settings, prepare=plain_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server = cluster.servers[0]
        # These are a later release's spellings of Proconsul's settings.
        fake.config.update(RPCRateLimit=sys.float_info.max, AllowWriteHTTPFrom=["127.0.0.0/8"])
        fake.config.update(ACLsEnabled=True, ACLDefaultPolicy="deny")
        fake.apart, fake.lists, fake.breaks = True, {}, True

        def obstacles(version):
            fake.version = version
            output = run("back", server)[1]
            assert "Proconsul serves the site" in output or "Nothing was changed" in output
            return sorted(re.findall("Cannot migrate.*-accept-loss=(.*)[)]", output))

        assert obstacles("1.16.4") == [] and fake.restored
        fake.restored = None
        templates = {"TemplatedPolicies": [{"TemplateName": "builtin/dns"}]}
        server.call("PUT", "/v1/acl/token", templates)
        server.call("PUT", "/v1/acl/role", {"Name": "dns", **templates})
        service = {"Service": "web", "Locality": {"Region": "north"}}
        node = {"Node": "external", "Address": "192.0.2.1", "Service": service}
        server.call("PUT", "/v1/catalog/register", node)
        server.call("PUT", "/v1/session/create")
        assert obstacles("1.21.4") == ["server-nodes"]
        assert obstacles("1.16.4") == ["server-nodes"] + 2 * ["templated-policies"]
        assert obstacles("1.8.7")[0] == "newer-fields" and fake.restored is None

        server.stop()
        cluster.extra["acl"]["tokens"]["site_key"] = MASTER[:-1] + "9"
        cluster.start()
        wait_for("the site key", lambda: "site-tokens" in obstacles("1.21.4"), 60)


def test_going_back_reports_certificates_that_agents_or_their_clients_would_reject():
    settings = {"primary_datacenter": "dc2", "auto_encrypt": {"allow_tls": True}}
    cluster = Site(1, settings, tls=True, prepare=plain_server)
    with cluster, FakeConsul(cluster.servers[0]) as fake:
        server = cluster.servers[0]
        fake.apart, fake.agents = True, [{**fake.describe()["Member"], "Name": "old"}]
        wait_for("the site's own CA", lambda: server.get_json("/v1/connect/ca/roots")["Roots"])
        output = run("back", server)[1]
        assert "may reject the server old: its server port presents no certificate" in output
        assert "Consul would replace the CA of auto_encrypt" in output

        assert server.request("PUT", "/v1/snapshot", secondary_archive(300)[0])[0] == 200
        output = run("back", server)[1]
        assert "the checks failed" in output and "secondary-ca" not in output


@pytest.mark.parametrize("primary", ("dc1", "dc2"))
def test_a_consul_secondary_that_may_use_auto_encrypt_is_an_obstacle_for_its_primary(primary):
    settings = {"primary_datacenter": primary}
    with Site(1, settings, prepare=new_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server, fake.config["PrimaryDatacenter"] = cluster.servers[0], primary
        fake.start()
        assert run("join", server)[0] == 0
        for connect_is_on, tags in itertools.product((False, True), ({}, {"use_tls": "1"})):
            fake.config["ConnectEnabled"] = connect_is_on
            fake.wan = [agent("x.dc2", "127.0.0.9", ALIVE, dc="dc2", **tags)]
            output = run("rehearse", server, " -accept-loss=federation")[1]
            expected = primary == "dc1" and connect_is_on and bool(tags)
            assert ("add -accept-loss=secondary-ca" in output) == expected, output
        accepted = " -accept-loss=federation -accept-loss=secondary-ca"
        assert "Ready" in run("rehearse", server, accepted)[1]


def test_a_switch_stops_if_another_consul_server_takes_over():
    with Site(1, prepare=new_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server, fake.heir = cluster.servers[0], True
        fake.start()
        assert run("join", server)[0] == 0
        status, output = run("switch", server)
        with fake.heir:
            assert status == 1 and "heir has returned" in output and in_standby(server)


@pytest.fixture(name="switching")
def begun_switch():
    """Yields a server, a fake Consul and its server port, at the moment at which the command asks
    Consul to leave."""
    with Site(1, PATIENT, prepare=new_server) as cluster, FakeConsul(
        cluster.servers[0]
    ) as fake, socketserver.ThreadingTCPServer((fake.address, SERVER_PORT), FakeServerPort) as port:
        server, port.daemon_threads, port.block_on_close = cluster.servers[0], True, False
        port.calls, port.refuses, port.stats, port.snapshots = (
            [],
            False,
            itertools.repeat(("0", 1, 900)),
            itertools.repeat(900),
        )
        port.data = None
        threading.Thread(target=port.serve_forever, args=(0.05,), daemon=True).start()
        fake.start()
        assert run("join", server)[0] == 0 and "Ready" in run("rehearse", server)[1]
        assert (
            server.request(
                "PUT",
                "/v1/operator/takeover?phase=switching&cas=%d"
                % server.get_json("/v1/operator/takeover")["Serial"],
            )[0]
            == 200
        )
        yield server, fake, port
        port.shutdown()


def test_the_servers_complete_a_switch_only_with_a_copy_from_after_consuls_last_write(switching):
    server, fake, port = switching
    fake.member.terminate()

    wait_for(
        "the server to wait for Consul's last write",
        lambda: port.calls.count("Session.NodeSessions") >= 3,
        60,
    )
    assert "snapshot" not in port.calls
    # A server that has restarted, or that follows another one, also refuses requests.
    for stats in (
        (("0", term, 900) for term in itertools.count(2)),
        itertools.repeat(("20ms", 1, 900)),
    ):
        port.stats, port.refuses, port.calls = stats, True, []
        wait_for("several attempts", lambda: port.calls.count("Status.RaftStats") >= 5, 60)
    wait_for(
        "the remedy",
        lambda: "the site is down" in server.log() and "-retry-join" in server.log(),
        60,
    )
    assert (
        server.get_json("/v1/operator/takeover")["Phase"] == "switching"
        and "completing it" not in server.log()
    )

    # The first snapshot misses a write that was in progress.
    port.snapshots, port.stats = itertools.chain([1001], itertools.repeat(1002)), itertools.repeat(
        ("0", 1, 1002)
    )
    assert wait_for("the switch", lambda: server.get_json("/v1/kv/a"), 60)[0]["ModifyIndex"] == 1002
    assert "Switched" in run("switch", server)[1]
    # Consul closes the whole connection if the channel that accompanies a download stays empty.
    assert "Status.Ping" in port.calls


def test_a_request_keeps_waiting_if_consuls_server_is_pruned_before_the_switch_arrives(switching):
    """`migrate` prunes that server right after the switch. Gossip can bring this to a follower
    sooner than Raft brings the switch."""
    server, fake, _ = switching
    fake.member.terminate()
    wait_for("the leave", lambda: members(server)["old"]["Status"] == LEFT)
    waiting = Caller(server)
    waiting.begin("KVS.Get", Key="a")
    server.call("PUT", "/v1/agent/force-leave/old?prune")
    wait_for("the removal", lambda: "old" not in members(server))
    serial = server.get_json("/v1/operator/takeover")["Serial"]
    server.call("PUT", "/v1/operator/takeover?phase=switched&cas=%d" % serial)
    assert waiting.reply()["Entries"]


@pytest.mark.deep
def test_a_server_sends_subscribers_away_after_a_failed_switch(switching):
    server, fake, _ = switching
    fake.member.terminate()
    wait_for("the switch to fail", lambda: "the site is down" in server.log(), 60)
    wait_for("the end of the handover", lambda: sends_away(server), 60)


def test_the_servers_complete_a_switch_if_gossip_reports_the_leaving_server_as_failed(switching):
    server, fake, port = switching
    port.refuses = True
    fake.kill()
    assert wait_for("the switch", lambda: server.get_json("/v1/kv/a"), 60)[0]["ModifyIndex"] == 900


@pytest.fixture(name="encrypted", params=[3, pytest.param(280, marks=pytest.mark.deep)])
def encrypted_snapshot(request):
    """Returns so many megabytes of random values, and a snapshot of them."""
    values = [os.urandom(500_000) for _ in range(2 * request.param)]
    keys = [{"Key": str(n), "Value": value, "ModifyIndex": 7} for n, value in enumerate(values)]
    return values, archive([(2, key) for key in keys], 900)


def test_the_servers_complete_a_switch_with_a_snapshot_of_any_size(encrypted, switching):
    (values, data), (server, fake, port) = encrypted, switching
    port.data, port.refuses = data, True
    fake.member.terminate()
    wait_for("the switch", lambda: server.get_json("/v1/kv/0"), 120)
    for number, value in enumerate(values):
        assert server.request("GET", "/v1/kv/%d?raw" % number)[2] == value


@pytest.mark.deep
def test_the_rehearsal_compares_keys_whose_list_exceeds_256_mib():
    with Site(1, prepare=new_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server, value = cluster.servers[0], bytes(500_000)
        keys = [{"Key": str(n), "Flags": 0, "LockIndex": 0, "ModifyIndex": 7} for n in range(420)]
        fake.records = [(2, {**key, "Value": value}) for key in keys]
        encoded = base64.b64encode(value).decode()
        fake.lists = {"/v1/kv/": [{**key, "Value": encoded} for key in keys]}
        fake.start()
        assert run("join", server)[0] == 0
        assert "420 keys, 0 sessions" in run("rehearse", server)[1]


def test_the_rehearsal_keeps_consuls_leader_and_removes_failed_servers_first():
    with Site(1, prepare=new_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server = cluster.servers[0]
        fake.start()
        assert run("join", server)[0] == 0

        def steps():
            return re.findall("(?:Next|Then): (.*?)(?:[,.] |$)", run("rehearse", server)[1], re.M)

        with gossip(cluster, "gone", 3, server.address, "--server"):
            wait_for("the member", lambda: "gone" in members(server), 60)
        wait_for("the failure", lambda: members(server)["gone"]["Status"] != ALIVE, 60)
        with gossip(cluster, "follower", 2, server.address, "--server"):
            wait_for("the member", lambda: "follower" in members(server), 60)
            fake.leader = cluster.network + "2"
            assert (
                steps() == ["run this command with Consul's leader"]
                and fake.leader + ", as -from" in run("switch", server)[1]
            )
            fake.leader, fake.config["LeaveDrainTime"] = fake.address, "100ms"
            assert [one.partition(" to ")[0] for one in steps()] == [
                "set performance.leave_drain_time"
            ]
            fake.config["LeaveDrainTime"] = "60s"
            assert steps() == [
                "run `consul force-leave gone` if that server stays down",
                "run `consul leave` on follower if the other servers are healthy",
            ]
            assert not fake.left


@pytest.mark.deep
def test_a_copy_that_takes_too_long_prevents_the_switch():
    with Site(1, prepare=new_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server = cluster.servers[0]
        fake.start()
        assert run("join", server)[0] == 0
        fake.snapshot_seconds = 9
        output = run("rehearse", server)[1]
        assert "Next: shorten the copy" in output and "Ready" not in output
        fake.snapshot_seconds = 14
        code, output = run("switch", server)
        assert code != 0 and "Next: shorten the copy" in output and not fake.left
        fake.snapshot_seconds = 0
        assert run("switch", server)[0] == 0 and fake.left


def test_a_server_that_is_still_starting_is_not_reported_as_an_outage():
    with Site(1, prepare=new_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server = cluster.servers[0]
        # Consul has a leader and was never asked to leave, although this server does not see it.
        assert server.request("PUT", "/v1/operator/takeover?phase=standby&cas=0")[0] == 200
        assert "Consul still serves the site, but" in run("back", server)[1]
        fake.start()
        server.kill()
        options = ["-http-addr", server.address + ":8500", "-from", fake.address + ":8500"]
        command = server.host.start("migrate", BINARY, "migrate", *options)
        wait_for("the message", lambda: "Waiting for the server" in command.log())
        server.start()
        wait_for("the join", lambda: run("join", server)[0] == 0, 60)
        command.wait_exit(0)
        assert "Ready" in command.log()


def blames_consul(agent):
    """Returns whether a request fails because the servers run Consul."""
    status, _, body = agent.request("GET", "/v1/kv/key")
    assert status == 500, body
    return b"run Consul" in body


def assert_points_to_the_migration(agent):
    wait_for("the reason in the error", lambda: blames_consul(agent))
    assert agent.request("GET", "/v1/kv/key")[2].startswith(b"No known Consul servers")
    for command, status in (("kv get key", 1), ("doctor", 3), ("status", 3)):
        done = agent.cli(*command.split())
        assert done.returncode == status and "runbook no-server" not in done.stderr, done
        assert "servers run Consul" in done.stderr and "how-to/migration.md" in done.stderr, done
    assert "servers run Consul" in json.loads(agent.cli("doctor", "-format=json").stdout)["Error"]
    wait_for("the log line", lambda: "run Consul's agent on this host" in agent.log())
    assert agent.log().count("run Consul's agent on this host") == 1


def sees_consul_for_a_while(agent):
    """Returns once the agent has had time to draw conclusions, which it does once a second."""
    wait_for("the Consul server", lambda: members(agent).get("old", {}).get("Status") == ALIVE)
    time.sleep(2)


@needs_consul
@pytest.mark.parametrize("secured", [False, True])
def test_an_agent_that_is_replaced_before_the_servers_points_to_the_migration(secured):
    """A careful newcomer tries Proconsul on one client first, and must not be told that the servers
    are lost."""
    with Site(1, binary=CONSUL, acl=secured, tls=secured) as site:
        agent = site.add_agent()
        if secured:
            trust = {"ca_file": agent.config()["ca_file"], "auto_encrypt": {"tls": True}}
            agent.extra |= trust | {"cert_file": None, "key_file": None, "verify_incoming": None}
        agent.binary = BINARY
        agent.start()
        assert_points_to_the_migration(agent)


def test_an_agent_blames_consul_only_until_a_proconsul_server_joins():
    with contextlib.closing(Site(1, prepare=new_server)) as site:
        (server,) = site.servers
        with gossip(site, "old", 1, "-", "--server"):
            # The imitated server must not count as failed if a busy machine delays it.
            settings = {"retry_join": [site.network + "1"], "gossip_lan": {"suspicion_mult": 60}}
            agent = site.start_agent(IMPATIENT | settings, settled=False)
            assert_points_to_the_migration(agent)
            site.start()
            assert run("join", server)[0] == 0
            wait_for("the standby", lambda: b"standby" in agent.request("GET", "/v1/kv/key")[2])
            server.kill()
            sees_consul_for_a_while(agent)
            assert not blames_consul(agent)


def test_a_returning_consul_server_is_not_blamed_while_proconsuls_servers_are_down():
    """Neither agent lists Proconsul's server, because both start after it has died."""
    with Site(1) as site:
        restarted = site.start_agent(IMPATIENT)
        restarted.stop()
        site.servers[0].kill()
        restarted.start()
        new = site.start_agent(IMPATIENT | {"retry_join": [restarted.address]}, settled=False)
        wait_for("the other agent", lambda: restarted.name in members(new))
        with gossip(site, "old", 50, new.address, "--server"):
            sees_consul_for_a_while(restarted)
            for agent in (restarted, new):
                assert not blames_consul(agent) and "run Consul" not in agent.log()
            assert "runbook no-server" in new.cli("doctor").stderr


@pytest.mark.deep
def test_an_agent_that_was_forgotten_on_the_way_back_points_to_the_migration():
    with Site(1, prepare=new_server) as site, FakeConsul(site.servers[0]) as fake:
        (server,) = site.servers
        fake.start()
        assert run("join", server)[0] == run("switch", server)[0] == 0
        agent = site.start_agent()
        fake.start()
        fake.apart, fake.lists = True, {}
        assert run("back", server, " -accept-loss=agents")[0] == 0
        sees_consul_for_a_while(agent)
        assert "run Consul" not in agent.log()
        server.leave()
        assert_points_to_the_migration(agent)


def test_servers_hide_before_they_join_consul_and_stay_in_standby():
    with Site(3, prepare=plain_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server = cluster.servers[0]
        server.store("test", "")
        fake.start()
        assert run("join", server)[0] == 0
        everywhere(cluster, "the standby", in_standby)
        with fake.member as member:
            fake.member = None
        seen = [line for line in member.log().splitlines() if "alive: server-" in line]
        assert len(seen) == 3 and not any("consul" in line for line in seen)

        assert server.cli("force-leave", "-prune", "old").returncode == 0
        for one in cluster.servers:
            one.kill()
        cluster.settled = False  # A server in standby has no catalog.
        cluster.start()
        everywhere(cluster, "the standby without Consul", in_standby)
        assert server.cli("migrate", "-switch", "-accept-loss=recent-writes").returncode == 0
        server.store("test", "again")


def test_a_cluster_in_use_and_a_consul_site_leave_each_other_alone():
    with Site(1, PATIENT, prepare=plain_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server = cluster.servers[0]
        session = json.loads(server.request("PUT", "/v1/session/create")[2])["ID"]
        wait_for(
            "the cluster to be established",
            lambda: members(server)[server.name]["Tags"].get("takeover") == "established",
            60,
        )
        fake.start()
        with gossip(cluster, "theirs", 2, fake.address) as theirs:
            assert "cannot share members" in server.cli("join", fake.address).stderr
            assert run("rehearse", server)[0] == 1
        assert server.name not in theirs.log() and list(members(server)) == [server.name]
        assert "cannot share members" in join_as_pool(server)

        # An agent of this cluster lets a Consul server into the pool.
        with gossip(cluster, "ours", 3, server.address) as ours:
            fake.start(cluster.network + "3")
            wait_for("the expulsion", lambda: "left: old" in ours.log())
        assert "old" not in members(server) and server.put("lock", "", "?acquire=" + session)
        assert Caller(server)("KVS.Get", Key="lock")["Entries"][0]["Session"] == session
        # The server's member list now holds the expulsion, which must not make it unreadable.
        newcomer = cluster.start_agent({"retry_join": []}, settled=False)
        wait_for(
            "another agent to join",
            lambda: newcomer.cli("join", server.address).returncode == 0,
            10,
        )
        fake.apart = True
        assert "that was expelled" in run("back", server)[1] and fake.restored is None


@pytest.mark.parametrize("recorded", (False, True))
def test_one_server_with_takeover_cannot_give_away_a_cluster_in_use(recorded):
    with Site(1, PATIENT, prepare=plain_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server = cluster.servers[0]
        assert server.request("PUT", "/v1/session/create")[0] == 200
        if recorded:
            assert server.request("PUT", "/v1/operator/takeover?phase=established&cas=0")[0] == 200
        wait_for(
            "the cluster to be established",
            lambda: members(server)[server.name]["Tags"].get("takeover") == "established",
            60,
        )
        cluster.size = 0  # The second server must not bootstrap.
        odd = cluster.add_server()
        new_server(odd)
        odd.start()
        wait_for(
            "the record",
            lambda: odd.get_json("/v1/operator/takeover")["Serial"] == recorded
            and odd.leader() == server.leader()
            and server.name in members(odd),
            60,
        )
        fake.start()
        assert "cannot share members" in odd.cli("join", fake.address).stderr
        server.store("a", "")

        if recorded:  # Once all servers have the setting, the cluster gives way for good.
            server.stop()
            new_server(server)
            server.start()
            wait_for("the join", lambda: odd.cli("join", fake.address).returncode == 0, 60)
            wait_for(
                "the standby",
                lambda: odd.get_json("/v1/operator/takeover")["Phase"] == "standby",
                60,
            )
        else:  # After a restart, the server finds Consul before it finds the other servers.
            odd.kill()
            server.pause()
            odd.extra["retry_join"] = [fake.address]
            odd.start()
            wait_for(
                "the join to be postponed", lambda: "that pool belongs to Consul" in odd.log(), 60
            )
            server.resume()
            wait_for(
                "the join to be refused",
                lambda: "cannot share members" in odd.log().rpartition("---- started")[2],
                60,
            )
            assert "old" not in members(odd)
            assert (
                wait_for("the record", lambda: odd.get_json("/v1/operator/takeover"), 60)["Phase"]
                != "standby"
            )
            server.store("a", "")


def test_new_servers_that_list_consul_in_retry_join_never_serve():
    cluster = Site(2, {"retry_interval": "1h"}, settled=False, prepare=plain_server)
    with FakeConsul(cluster.servers[0]) as fake:
        fake.start()
        for one in cluster.servers:
            one.extra["retry_join"] = [fake.address]
        with cluster:
            assert all(in_standby(one) and "old" in members(one) for one in cluster.servers)


@pytest.mark.parametrize("rebuilds", (False, True))
def test_imported_sessions_keep_a_cluster_out_of_standby_for_as_long_as_they_live(rebuilds):
    """Version 0.3.0 recorded no phase, so only the sessions distinguish its migrations from its
    rehearsals.

    Regression test: a server that was still applying its log, as after a power failure, found no
    session and put the whole cluster in standby."""
    with Site(1, PATIENT, prepare=plain_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server = cluster.servers[0]
        assert (
            server.request("PUT", "/v1/snapshot", archive([(2, {"Key": "a", "ModifyIndex": 7})]))[0]
            == 200
        )
        cluster.wait_members()
        session = json.loads(
            server.request("PUT", "/v1/session/create", '{"TTL": "600s", "Checks": []}')[2]
        )["ID"]
        fake.start()
        if rebuilds:
            server.kill()
        else:
            server.stop()
        server.extra = {
            "retry_join": [fake.address],
            "retry_interval": "1h",
        }
        server.start()
        wait_for("the Consul server", lambda: "old" in members(server), 60)
        wait_for(
            "a renewal", lambda: server.request("PUT", "/v1/session/renew/" + session)[0] == 200, 30
        )
        assert server.put("lock", "", "?acquire=" + session)
        with pytest.raises(Refused, match="No cluster leader"):
            Caller(server)("KVS.Get", Key="lock")
        assert (
            members(server)["old"]["Status"] == ALIVE
            and server.get_json("/v1/operator/takeover")["Phase"] == "none"
        )
        assert server.request("PUT", "/v1/session/destroy/" + session)[0] == 200
        everywhere(cluster, "the standby", in_standby)


def test_a_crashed_server_refuses_a_consul_site_before_it_knows_its_phase():
    """Regression test: the pools merged, and the other site's servers were expelled later."""
    with Site(2, prepare=plain_server) as cluster:
        server, other = cluster.servers
        assert server.request("PUT", "/v1/session/create")[0] == 200

        def is_established(one):
            return members(one)[one.name]["Tags"].get("takeover") == "established"

        everywhere(cluster, "the phase", is_established)
        server.kill()
        other.kill()
        server.start()
        wait_for("gossip", lambda: members(server), 60)
        assert not is_established(server)
        assert "is rebuilding its state" in join_as_pool(server)
        other.start()
        everywhere(cluster, "the phase after the crash", is_established)
        assert set(members(server)) == {server.name, other.name}


def test_servers_in_standby_return_to_consuls_pool_after_a_crash():
    with Site(2, prepare=new_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        everywhere(cluster, "the standby", in_standby)
        fake.start()
        assert run("join", cluster.servers[0])[0] == 0
        for server in cluster.servers:
            server.kill()
        cluster.start()

        def joins(server):
            fake.start(server.address)
            return members(server).get("old", {}).get("Status") == ALIVE

        everywhere(cluster, "the Consul server", joins)
        everywhere(cluster, "the standby after the crash", in_standby)


def test_on_the_way_back_only_a_quorum_expels_a_consul_server():
    """A server that is cut off cannot know whether the data has been returned to Consul."""
    with Site(2, prepare=new_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        server, other = cluster.servers
        wait_for(
            "the phase",
            lambda: server.request("PUT", "/v1/operator/takeover?phase=returning&cas=0")[0] == 200,
            60,
        )
        everywhere(
            cluster,
            "the tag",
            lambda one: members(one)[one.name]["Tags"].get("takeover") == "returning",
        )
        assert "cannot share members" in join_as_pool(server)
        other.kill()
        with gossip(cluster, "ours", 3, server.address):
            fake.start(cluster.network + "3")
            wait_for(
                "the Consul server",
                lambda: members(server).get("old", {}).get("Status") == ALIVE,
                60,
            )
            other.start()
            wait_for(
                "the expulsion", lambda: members(server).get("old", {}).get("Status") != ALIVE, 60
            )
        assert server.get_json("/v1/operator/takeover")["Phase"] == "switched"


def test_a_crashed_server_does_not_advertise_the_phase_of_its_snapshot():
    """The site may have returned to Consul since the snapshot was taken."""
    settings = {"raft_snapshot_threshold": 1, "raft_snapshot_interval": "100ms"}
    with Site(2, settings, prepare=new_server) as cluster:
        server, other = cluster.servers

        def phase(one):
            return members(one)[one.name]["Tags"].get("takeover")

        def takes_two_snapshots():
            server.request("PUT", "/v1/operator/autopilot/configuration", json.dumps(autopilot))
            return server.log().count("snapshot taken") >= taken + 2

        wait_for(
            "the phase",
            lambda: server.request("PUT", "/v1/operator/takeover?phase=returning&cas=0")[0] == 200,
            60,
        )
        everywhere(cluster, "the tag", lambda one: phase(one) == "returning")
        autopilot = server.get_json("/v1/operator/autopilot/configuration")
        taken = server.log().count("snapshot taken")
        wait_for("a snapshot with the phase", takes_two_snapshots, 60)
        other.kill()
        server.kill()
        server.start()
        wait_for("the HTTP port", lambda: members(server), 60)
        assert phase(server) is None
        other.start()
        everywhere(cluster, "the tag", lambda one: phase(one) == "returning")


@pytest.fixture(name="site", scope="module")
def secured_site(tmp_path_factory):
    """Yields a server with ACLs and TLS, a fake Consul with the same settings, and the certificates
    of two CAs."""
    files = []
    for _ in range(2):
        directory = tmp_path_factory.mktemp("tls")
        for words in ("ca create", "cert create -server"):
            run_program([BINARY, "tls", *words.split()], cwd=directory, check=True)
        files.append(
            {
                "ca_file": str(directory / "consul-agent-ca.pem"),
                "cert_file": str(directory / "dc1-server-consul-0.pem"),
                "key_file": str(directory / "dc1-server-consul-0-key.pem"),
            }
        )
    settings = {
        **PATIENT,
        **files[0],
        "verify_incoming_rpc": True,
        "verify_outgoing": True,
        "rpc_allowed_cidrs": ["127.0.0.0/8"],
        "acl": {
            "enabled": True,
            "default_policy": "deny",
            "tokens": {"initial_management": MASTER},
        },
    }
    with Site(1, settings, prepare=new_server) as cluster, FakeConsul(cluster.servers[0]) as fake:
        fake.config.update(ACLsEnabled=True, ACLDefaultPolicy="deny", VerifyIncomingRPC=True)
        fake.records = [
            (
                17,
                {
                    "AccessorID": MASTER[:-1] + "2",
                    "SecretID": MASTER,
                    "Policies": [{"ID": "00000000-0000-0000-0000-000000000001"}],
                },
            ),
            (
                19,
                {
                    "ID": "00000000-0000-0000-0000-000000000001",
                    "Name": "global-management",
                    "Rules": 'acl = "write" operator = "write" '
                    + " ".join(
                        '%s_prefix "" { policy = "write" }' % kind
                        for kind in ("agent", "node", "key")
                    ),
                },
            ),
        ]
        fake.start()
        wait_for("the join", lambda: run("join", cluster.servers[0])[0] == 0, 60)
        yield cluster.servers[0], fake, files


def agent(name, address, status=4, **tags):
    return {
        "Name": name,
        "Addr": address,
        "Status": status,
        "Tags": {"role": "node", "dc": "dc1", "build": "1.8.7:", **tags},
    }


LATER = {
    "ACLDefaultPolicy": None,
    "VerifyIncoming": None,
    "VerifyIncomingRPC": None,
    "ACLResolverSettings": {"ACLDefaultPolicy": "deny"},
    "TLS": {"InternalRPC": {"VerifyIncoming": True}},
}


@pytest.mark.parametrize(
    "config, changes, expected, kind",
    [
        (LATER, {}, None, None),
        ({"KVMaxValueSize": 1024, "SessionTTLMin": "1m0s", "DNSPort": -1}, {}, None, None),
        (
            {**LATER, "ACLResolverSettings": {"ACLDefaultPolicy": "allow"}},
            {},
            'acl.default_policy is "allow" in Consul',
            None,
        ),
        ({"ACLDefaultPolicy": None}, {}, "acl.default_policy is unknown", "acl.default_policy"),
        ({"ACLEnableKeyListPolicy": True}, {}, "acl.enable_key_list_policy is true", None),
        ({"VerifyIncomingRPC": False}, {}, "verify_incoming_rpc is false", "verify_incoming_rpc"),
        (
            {"KVMaxValueSize": 2**20},
            {},
            "limits.kv_max_value_size is 1048576",
            "limits.kv_max_value_size",
        ),
        (
            {"RPCMaxConnsPerClient": 0},
            {},
            "limits.rpc_max_conns_per_client is 0",
            "limits.rpc_max_conns_per_client",
        ),
        ({"SessionTTLMin": "2s"}, {}, "session_ttl_min is 2", "session_ttl_min"),
        ({"DNSDomain": "example."}, {}, 'domain is "example"', "domain"),
        (
            {"HTTPBlockEndpoints": ["/v1/kv"]},
            {},
            "http_config.block_endpoints",
            "http_config.block_endpoints",
        ),
        (
            {"AutoEncryptAllowTLS": True},
            {},
            "auto_encrypt.allow_tls is true",
            "auto_encrypt.allow_tls",
        ),
        (
            {},
            {"agents": [agent("far", "192.0.2.1")]},
            "agent far (192.0.2.1) would be cut off: its address is not in rpc_allowed_cidrs",
            "agents",
        ),
        (
            {},
            {"agents": [agent("unseen", "127.0.0.9", ALIVE)]},
            "agent unseen (127.0.0.9) would be cut off",
            "agents",
        ),
        (
            {},
            {"agents": [agent("ancient", "127.0.0.9", build="1.4.0:")]},
            "older than Consul 1.8",
            "agents",
        ),
        (
            {},
            {"wan": [agent("x.dc2", "127.0.0.9", ALIVE, dc="dc2")]},
            "do not know its datacenter",
            "federation",
        ),
        (
            {},
            {"default_token": (200, {"AccessorID": "theirs"})},
            "acl.tokens.default is theirs in Consul, and none",
            "acl.tokens.default",
        ),
        ({}, {"default_token": (500, b"")}, "acl.tokens.default is unknown", "acl.tokens.default"),
        ({}, {"tags": {"use_tls": "1"}}, "its certificate could not be read", "certificates"),
    ],
)
def test_the_preflight_names_each_obstacle(site, monkeypatch, config, changes, expected, kind):
    server, fake, _ = site
    monkeypatch.setattr(
        fake,
        "config",
        {name: value for name, value in {**fake.config, **config}.items() if value is not None},
    )
    for name, value in changes.items():
        monkeypatch.setattr(fake, name, value)
    status, output = run("rehearse", server)
    assert (status, output.count("Cannot migrate")) == ((1, 1) if expected else (0, 0)) and (
        expected or "Ready"
    ) in output
    assert ("-accept-loss" in output) == bool(kind)
    if kind:
        assert "Ready" in run("rehearse", server, " -accept-loss=" + kind)[1]


def test_the_rehearsal_waits_for_gossip_after_a_restart(site):
    server, fake, _ = site
    fake.lag = 3
    status, output = run("rehearse", server)
    assert status == 0 and output.count("Waiting for Consul") == 1 and "Ready" in output


def test_the_comparison_tells_all_flags_apart(site, monkeypatch, dice):
    server, fake, _ = site
    numbers = [0, 2**63 - 1, 2**63, 2**64 - 1, *(dice.getrandbits(64) for _ in range(20))]
    keys = [{"Key": "flags/%d" % one, "Flags": one, "ModifyIndex": 7} for one in numbers]
    monkeypatch.setattr(fake, "records", [*fake.records, *((2, key) for key in keys)])
    listed = [key | {"Value": None, "LockIndex": 0} for key in keys]
    monkeypatch.setattr(fake, "lists", {"/v1/kv/": listed})
    assert "%d keys, 0 sessions" % len(keys) in run("rehearse", server)[1]
    for key in listed:
        key["Flags"] ^= 1
    assert "%d records differ" % len(keys) in run("rehearse", server)[1]


def test_the_comparison_passes_over_records_that_were_left_out(site, monkeypatch):
    server, fake, _ = site
    node, long = {"Node": "db", "Address": "10.0.0.1"}, "x" * 65537
    monkeypatch.setattr(
        fake,
        "records",
        [
            *fake.records,
            (2, {"Key": long}),
            (0, {**node, "Service": {"ID": "s", "Service": "s", "Port": 70000}}),
            (0, {**node, "Node": long[:1025], "Service": {"ID": "s", "Service": "s"}}),
        ],
    )
    instances = [{"Node": name, "ServiceID": "s", "ModifyIndex": 7} for name in ("db", long[:1025])]
    monkeypatch.setattr(
        fake,
        "lists",
        {
            "/v1/kv/": [{"Key": long, "ModifyIndex": 7}],
            "/v1/catalog/services": {"s": []},
            "/v1/catalog/service/s": instances,
        },
    )
    assert "add -accept-loss=invalid-records" in run("rehearse", server)[1]
    assert "Ready" in run("rehearse", server, " -accept-loss=invalid-records")[1]
    instances.append({"Node": "other", "ServiceID": "s", "ModifyIndex": 7})
    assert "1 records differ" in run("rehearse", server, " -accept-loss=invalid-records")[1]


@pytest.mark.parametrize(
    "config, ready", [({"ttl": 30}, False), ({"pause": True}, True), ([], True)]
)
def test_a_patroni_that_uses_a_consul_server_as_its_agent_must_be_paused(
    site, monkeypatch, config, ready
):
    """The empty list stands for a lock without Patroni's `config` key."""
    server, fake, _ = site
    monkeypatch.setattr(
        fake,
        "lists",
        {
            "/v1/session/list": [{"ID": "lock", "Node": "old"}],
            "/v1/kv/service/pg/config": config,
            "/v1/kv/": [{"Key": "service/pg/leader", "Session": "lock", "ModifyIndex": 1001}],
        },
    )
    output = run("rehearse", server, " -accept-loss=server-nodes")[1]
    assert (
        "Ready" in output,
        "patronictl pause --wait` for the cluster that holds service/pg/leader" in output,
    ) == (ready, not ready)


@pytest.mark.parametrize("ca", (0, 1))
def test_the_preflight_compares_the_issuers_of_the_certificates(site, monkeypatch, ca):
    server, fake, files = site
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files[ca]["cert_file"], files[ca]["key_file"])
    monkeypatch.setattr(fake, "tags", {"use_tls": "1"})

    def serve():
        with listener.accept()[0] as connection, contextlib.suppress(OSError):
            connection.recv(1)
            context.wrap_socket(connection, server_side=True).close()

    with socket.create_server((fake.address, SERVER_PORT)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        assert ("another issuer" if ca else "Ready") in run("rehearse", server)[1]


def test_the_acl_settings_are_reported_where_later_versions_have_them(site):
    settings = site[0].get_json("/v1/agent/self")["DebugConfig"]["ACLResolverSettings"]
    assert (settings["ACLsEnabled"], settings["ACLDefaultPolicy"], settings["ACLDownPolicy"]) == (
        True,
        "deny",
        "extend-cache",
    )


def test_a_standby_server_does_not_trust_a_copied_token_with_the_copy(site):
    """Consul may have revoked the token since the copy was made."""
    server, fake, _ = site
    copied = {
        "AccessorID": MASTER[:-1] + "3",
        "SecretID": MASTER[:-1] + "4",
        "Policies": fake.records[0][1]["Policies"],
    }
    assert (
        server.request(
            "PUT", "/v1/snapshot", archive([*fake.records, (17, copied), (2, {"Key": "a"})])
        )[0]
        == 200
    )
    assert server.request("GET", "/v1/agent/self", token=copied["SecretID"])[0] == 200
    for path in ("snapshot", "acl/tokens", "kv/a?takeover", "operator/takeover"):
        assert [
            server.request("GET", "/v1/" + path, token=token)[0]
            for token in (copied["SecretID"], MASTER)
        ] == [403, 200], path


def test_an_agent_with_an_unknown_certificate_gets_a_retryable_error(site):
    """A Consul agent retries a write after "No cluster leader", but not after a closed
    connection."""
    server, _, files = site
    pem = "".join(
        pathlib.Path(files[1][name]).read_text(encoding="ascii")
        for name in ("cert_file", "key_file")
    )
    with connect(server.site, pem) as connection, pytest.raises(Refused, match="No cluster leader"):
        call(connection, "KVS.Get", Key="a", Token=MASTER, AllowStale=True)
