"""Runs several federated datacenters on loopback addresses and checks them from outside. See
server/gossip/wan.c.

dc1 and dc3 run PROCONSUL_BINARY, and dc2 runs DC2_BINARY (default: the same). Client agents run the
same program as their servers, or CLIENT_BINARY. With ACLs, dc1 is the primary, so test a mixed pair
twice, the second time swapped. Consul 1.8.7 and 1.16.4 pass every test.

Error messages are searched for, not compared, because each hop of Consul prefixes them with "rpc
error making call: ". Where Consul behaves badly, better behavior passes too. TestTls needs the
program openssl."""
import base64
import collections
import concurrent.futures
import contextlib
import http.client
import json
import os
import runpy
import socket
import subprocess
import time
import uuid

import pytest

from harness import BINARY, Site, run_program, setting_up
from harness.sources import is_proconsul
from harness.waiting import Timeout

HERE = os.path.dirname(os.path.abspath(__file__))
DC2_BINARY = os.environ.get("DC2_BINARY", BINARY)
CLIENT_BINARY = os.environ.get("CLIENT_BINARY")
DNS = runpy.run_path(os.path.join(HERE, "run-dns"))
HTTP_PORT, DNS_PORT, LAN_PORT = 18500, 18600, 18301
ALIVE, LEFT, FAILED = 1, 3, 4
MASTER = "00000000-0000-4000-8000-0000000000aa"
RECOVERY = "00000000-0000-4000-8000-0000000000bb"
KEY_1, KEY_2 = (base64.b64encode(bytes([n]) * 32).decode() for n in (1, 2))
PATRONI_RULES = """key_prefix "service/" { policy = "write" }
session_prefix "" { policy = "write" }
service_prefix "" { policy = "write" }
node_prefix "" { policy = "read" }"""
LOOKUP_RULES = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }'


# --- expectations ---

TROUBLE = (
    AssertionError,
    OSError,
    ValueError,
    LookupError,
    TypeError,
    AttributeError,
    http.client.HTTPException,
    subprocess.SubprocessError,
    DNS["Bad"],
)


def soon(look, want, what, seconds=10):
    """Waits until look() returns `want`. Until then, it may raise an error."""
    end = time.monotonic() + seconds
    while True:
        try:
            got = look()
        except TROUBLE as trouble:
            got = trouble
        if got == want:
            return
        if time.monotonic() > end:
            raise Timeout(f"{what}: want {want!r}, after {seconds} s still {got!r}")
        time.sleep(0.2)


def refused(reply, status, text):
    assert (
        reply.status == status and text.encode() in reply.body
    ), f"want {status} with {text!r}, got {reply.status} {reply.body[:200]!r}"


def background(function, *arguments):
    return concurrent.futures.ThreadPoolExecutor(1).submit(function, *arguments)


def without_empty_members(value):
    """Later Consul releases add members that are empty unless the service mesh is in use."""
    if isinstance(value, list):
        return [without_empty_members(item) for item in value]
    if isinstance(value, dict):
        members = {name: without_empty_members(item) for name, item in value.items()}
        return {name: item for name, item in members.items() if item}
    return value


# --- agents ---

SETTINGS = {
    "bootstrap_expect": None,
    "retry_join": None,
    "retry_interval_wan": "1s",
    "autopilot": {"server_stabilization_time": "1s"},
    "gossip_wan": {
        "probe_interval": "1s",
        "probe_timeout": "500ms",
        "gossip_interval": "100ms",
        "suspicion_mult": 3,
    },
}
Reply = collections.namedtuple("Reply", "status headers body")


class Peer:
    """The requests that the tests send to one agent.

    x1 is the first server of dc1, y2 the second of dc2; numbers from 8 on are client agents. The
    names are not hexadecimal, because DNS also finds a node by a prefix of its random ID."""

    def __init__(self, world, name, config):
        dc, number = "xyz".index(name[0]) + 1, int(name[1])
        self.name, self.dc, self.server, self.token = name, f"dc{dc}", number < 8, None
        add = world.everything.add_server if self.server else world.everything.add_agent
        self.agent = agent = add({"datacenter": self.dc, **config}, name, 10 * dc + number)
        # only gossip tells these
        self.rpc_port, self.wan_port = 18300 + 10 * dc, 18400 + 10 * dc + number
        self.ip, self.wan = agent.address, f"{agent.address}:{self.wan_port}"
        agent.ports = dict(http=HTTP_PORT, dns=DNS_PORT, serf_lan=LAN_PORT)
        agent.ports.update(server=self.rpc_port, serf_wan=self.wan_port)
        agent.binary = DC2_BINARY if dc == 2 else BINARY
        if CLIENT_BINARY and not self.server:
            agent.binary = CLIENT_BINARY
        if number > 1:
            agent.extra["retry_join"] = [f"{world.net}.{dc}1:{LAN_PORT}"]
        if "encrypt" in config and {DC2_BINARY, CLIENT_BINARY} - {None, BINARY}:
            # Consul can't show the key on the server port, and does not know this setting.
            agent.extra["consul_agent_cidrs"] = [world.net + ".0/24"]
            if run_program([agent.binary, "validate", agent.write_config()]).returncode != 0:
                del agent.extra["consul_agent_cidrs"]

    def call(self, method, path, body=None, token=None):
        token = self.token if token is None else token
        return Reply(*self.agent.request(method, "/v1/" + path, body, 15, token))

    def json(self, method, path, body=None, token=None):
        token = self.token if token is None else token
        return self.agent.call(method, "/v1/" + path, body, timeout=15, token=token)

    def get(self, path, token=None):
        return self.json("GET", path, None, token)

    def put(self, path, body=None, token=None):
        return self.json("PUT", path, body, token)

    def value(self, key, token=None):
        return base64.b64decode(self.get("kv/" + key, token)[0]["Value"]).decode()

    def cli(self, *words, status=0):
        env = {"CONSUL_HTTP_ADDR": f"{self.ip}:{HTTP_PORT}"}
        done = run_program([self.agent.binary, *words], stderr=subprocess.STDOUT, env=env)
        assert done.returncode == status, done
        return done.stdout

    def dns(self, name, kind="A", timeout=8):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.settimeout(timeout)
            sock.sendto(DNS["encode_query"]({"name": name, "type": kind}, 7), (self.ip, DNS_PORT))
            return DNS["decode"](sock.recv(65535))

    def lookup(self, name, kind="A", timeout=8):
        """The data of the answers, sorted; or the name of the response code."""
        message = self.dns(name, kind, timeout)
        return (
            DNS["RCODES"][message.rcode]
            if message.rcode
            else sorted(r.split(" ", 4)[4] for r in message.answer)
        )

    def pool(self):
        return {member["Name"]: member["Status"] for member in self.get("agent/members?wan=1")}

    def register(self, node, address, service, tag, status="passing", **more):
        self.put(
            "catalog/register",
            {
                "Node": node,
                "Address": address,
                **more,
                "Service": {"Service": service, "Tags": [tag], "Port": 5432},
                "Check": {"Name": service, "ServiceID": service, "Status": status},
            },
        )

    def query(self, name, service, failover, tags=(), **more):
        return self.json(
            "POST",
            "query",
            {
                "Name": name,
                **more,
                "Service": {"Service": service, "Tags": tags, "Failover": failover},
            },
        )["ID"]

    def execute(self, name, parameters="", token=None):
        got = self.get(f"query/{name}/execute{parameters}", token)
        return (
            got["Datacenter"],
            got["Failovers"],
            sorted(one["Node"]["Node"] for one in got["Nodes"] or []),
        )

    def policy(self, name, rules, **more):
        return self.put("acl/policy", {"Name": name, "Rules": rules, **more})

    def new_token(self, policy, **more):
        return self.put("acl/token", {"Policies": [{"Name": policy}], **more})


class World:
    """The agents of one test class, as attributes by their names."""

    def __init__(self, everything):
        self.everything = everything  # the Site that runs the agents of all datacenters
        self.net = everything.network.rstrip(".")
        self.agents, self.tests_begun = [], set()

    def add(self, name, **config):
        agent = Peer(self, name, config)
        self.agents.append(agent)
        setattr(self, name, agent)
        return agent

    def site(self, names, join=None, **config):
        """Starts a datacenter; its first server joins the WAN pool at the server `join`."""
        peers = [self.add(name, **config) for name in names.split()]
        servers = [peer for peer in peers if peer.server]
        for server in servers:
            server.agent.extra["bootstrap_expect"] = len(servers)
        if join:
            servers[0].agent.extra["retry_join_wan"] = [join.wan]
        for peer in peers:
            peer.token = MASTER if "acl" in config else None
            peer.agent.start()

    def ready(self, *agents):
        for agent in agents or self.agents:
            soon(
                lambda: [c["Status"] for c in agent.get("health/node/" + agent.name)],
                ["passing"],
                f"{agent.name} in its catalog",
                40,
            )

    def federated(self):
        self.ready()
        servers = [agent for agent in self.agents if agent.server]
        everybody = {f"{server.name}.{server.dc}": ALIVE for server in servers}
        for server in servers:
            soon(server.pool, everybody, f"WAN pool at {server.name}", 20)

    def certificate(self, name):
        """The settings of a server with a certificate for `name`."""
        ca, own = (os.path.join(self.everything.dir, base) for base in ("ca", name))

        def make(path, more=""):
            command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
            files = f" -subj /CN={os.path.basename(path)} -keyout {path}.key -out {path}.pem "
            if not os.path.exists(path + ".pem"):
                run_program((command + files + more).split(), check=True)

        make(ca)
        make(
            own,
            f"-CA {ca}.pem -CAkey {ca}.key -addext subjectAltName=DNS:{name}"
            " -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth",
        )
        return {
            "ca_file": ca + ".pem",
            "cert_file": own + ".pem",
            "key_file": own + ".key",
            "verify_incoming_rpc": True,
            "verify_outgoing": True,
            "verify_server_hostname": True,
        }


def access_control(tokens, **more):
    return {
        "primary_datacenter": "dc1",
        "acl": {
            "enabled": True,
            "default_policy": "deny",
            "token_ttl": "1s",
            "policy_ttl": "1s",
            "role_ttl": "1s",
            "tokens": {"agent": MASTER, "agent_master": RECOVERY, **tokens},
            **more,
        },
    }


def rings(agent, parameters=""):
    return {
        "WAN" if ring["WAN"] else ring["Datacenter"]: ring["Keys"]
        for ring in agent.get("operator/keyring" + parameters)
    }


def writes(agent, token, key="service/pg/x"):
    return agent.call("PUT", "kv/" + key, "x", token).status


class Scenario:
    """The tests of a subclass share the agents that its start() starts, and build on each other in
    the order written."""

    @pytest.fixture(scope="class")
    def world(self):
        with contextlib.closing(Site(0, SETTINGS)) as site:
            world = World(site)
            with setting_up():
                self.start(world)
            yield world

    @pytest.fixture
    def w(self, request, world):
        """First runs the earlier tests that were not selected, so that any test can run alone."""
        names = [name for name in vars(type(self)) if name.startswith("test_")]
        for name in names[: names.index(request.node.name)]:
            if name not in world.tests_begun:
                world.tests_begun.add(name)
                getattr(self, name)(world)
        world.tests_begun.add(request.node.name)
        return world


class TestWanPool(Scenario):
    def start(self, w):
        w.site("x1 x2 x3 x9")
        w.site("y1")
        w.ready()

    def test_servers_of_one_datacenter_join_the_wan_pool_automatically(self, w):
        for server in (w.x1, w.x3):
            soon(server.pool, {"x1.dc1": ALIVE, "x2.dc1": ALIVE, "x3.dc1": ALIVE}, "WAN pool")
        assert w.x9.get("catalog/datacenters") == ["dc1"], "datacenters"
        refused(w.x9.call("GET", "kv/x?dc=dc2"), 500, "No path to datacenter")

    def test_only_servers_can_join_the_wan_pool(self, w):
        refused(
            w.x9.call("PUT", f"agent/join/{w.y1.wan}?wan=1"),
            500,
            "Must be a server to join WAN cluster",
        )
        assert "Failed to join any nodes" in w.x1.cli(
            "join", "-wan", w.net + ".99:18402", status=1
        ), "text of a failed join"

    def test_one_join_federates_all(self, w):
        assert "Successfully joined cluster by contacting 1 nodes" in w.x2.cli(
            "join", "-wan", w.y1.wan
        ), "text of join"
        w.federated()
        assert sorted(m["Name"] for m in w.x1.get("agent/members")) == [
            "x1",
            "x2",
            "x3",
            "x9",
        ], "LAN pool"
        assert [node["Node"] for node in w.y1.get("catalog/nodes")] == ["y1"], "catalog of dc2"

    def test_wan_members_have_consuls_tags(self, w):
        for here, there in ((w.x1, w.y1), (w.y1, w.x3)):
            name = f"{there.name}.{there.dc}"
            tags = {m["Name"]: m["Tags"] for m in here.get("agent/members?wan=1")}[name]
            own = there.get("agent/self")
            want = {
                "role": "consul",
                "dc": there.dc,
                "port": str(there.rpc_port),
                "vsn": "2",
                "acls": "0",
                "id": own["Config"]["NodeID"],
            }
            assert {key: tags.get(key) for key in want} == want, "tags"
            assert own["Member"]["Tags"].get("wan_join_port") == str(
                there.wan_port
            ), "wan_join_port on the LAN"
            row = {
                line.split()[0]: line.split() for line in here.cli("members", "-wan").splitlines()
            }[name]
            assert row[1:4] + row[6:7] == [there.wan, "alive", "server", there.dc], "members -wan"

    def test_retry_join_waits_for_the_other_side(self, w):
        w.y1.agent.kill()
        w.site("z1", join=w.y1)
        w.ready(w.z1)
        w.y1.agent.start()
        w.federated()

    def test_datacenters_are_listed_with_the_local_one_first(self, w):
        for agent in (w.x9, w.y1, w.z1):
            got = agent.get("catalog/datacenters")
            assert (got[0], sorted(got)) == (
                agent.dc,
                ["dc1", "dc2", "dc3"],
            ), "the own one first, and all"
        assert sorted(w.x9.cli("catalog", "datacenters").split()) == [
            "dc1",
            "dc2",
            "dc3",
        ], "catalog datacenters"
        soon(
            lambda: {
                d["Datacenter"]: [c["Node"] for c in d["Coordinates"]]
                for d in w.x1.get("coordinate/datacenters")
                if d["AreaID"] == "wan"
            }["dc2"],
            ["y1"],
            "coordinates",
            20,
        )
        assert "x1.dc1 <-> y1.dc2 rtt" in w.x1.cli(
            "rtt", "-wan", "x1.dc1", "y1.dc2"
        ), "text of rtt -wan"

    def test_a_datacenter_that_leaves_is_unknown(self, w):
        w.z1.cli("leave")
        w.z1.agent.process.wait_exit(0)
        soon(lambda: w.y1.pool()["z1.dc3"], LEFT, "status")
        for agent in (w.x9, w.y1):
            soon(lambda: sorted(agent.get("catalog/datacenters")), ["dc1", "dc2"], "datacenters")
            refused(agent.call("GET", "kv/x?dc=dc3"), 500, "No path to datacenter")


class TestForwarding(Scenario):
    """Requests with ?dc."""

    def start(self, w):
        w.site("x1 x9")
        w.site("y1 y2 y3 y9", join=w.x1)
        w.federated()
        # who is asked, and somebody over there
        w.ways = ((w.x1, w.y1), (w.x9, w.y9), (w.y2, w.x1), (w.y9, w.x9))
        # The client agents of later Consul releases refuse to create a session elsewhere.
        w.session_ways = [
            way for way in w.ways if way[0].server or is_proconsul(way[0].agent.binary)
        ]

    def test_keys_are_forwarded(self, w):
        for here, there in w.ways:
            key, dc = f"from/{here.name}", "dc=" + there.dc
            assert here.put(f"kv/{key}?flags=7&{dc}", "one") is True, "put"
            near, far = there.call("GET", "kv/" + key), here.call("GET", f"kv/{key}?{dc}")
            assert json.loads(far.body) == json.loads(near.body), "entry"
            index = near.headers["X-Consul-Index"]
            assert (far.headers["X-Consul-Index"], far.headers["X-Consul-KnownLeader"]) == (
                index,
                "true",
            ), "headers"
            assert here.call("GET", "kv/" + key).status == 404, "the key at home"
            assert [here.put(f"kv/{key}?cas={n}&{dc}", "two") for n in (0, index)] == [
                False,
                True,
            ], "cas"
            assert here.call("GET", f"kv/{key}?raw&consistent&{dc}").body == b"two", "raw"
            soon(lambda: here.get(f"kv/from/?keys&stale&{dc}"), [key], "keys")
            assert here.json("DELETE", f"kv/from/?recurse&{dc}") is True, "delete"
            assert here.call("GET", f"kv/{key}?{dc}").status == 404, "after delete"

    def test_a_session_needs_a_node_in_the_remote_datacenter(self, w):
        for here, there in w.session_ways:
            refused(
                here.call("PUT", "session/create?dc=" + there.dc, {"Checks": []}),
                500,
                "Missing node registration",
            )

    def test_sessions_and_locks_are_forwarded(self, w):
        for here, there in w.session_ways:
            key, dc = f"kv/lock/{here.name}", "dc=" + there.dc
            session = here.put(
                f"session/create?{dc}", {"Node": there.name, "TTL": "30s", "Behavior": "delete"}
            )["ID"]
            assert here.put(f"{key}?acquire={session}&{dc}", "me") is True, "acquire"
            assert there.get(key)[0]["Session"] == session, "holder"
            assert here.put(f"session/renew/{session}?{dc}")[0]["Node"] == there.name, "renewal"
            assert here.call("PUT", "session/renew/" + session).status == 404, "renewal at home"
            here.put(f"session/destroy/{session}?{dc}")
            assert there.call("GET", key).status == 404, "the key afterwards"
            refused(here.call("PUT", f"{key}-2?acquire={session}&{dc}"), 500, "invalid session")

    def test_transactions_are_forwarded(self, w):
        for here, there in w.ways:
            key, path = f"txn/{here.name}", "txn?dc=" + there.dc
            here.put(path, [{"KV": {"Verb": "set", "Key": key, "Value": "b25l"}}])
            reply = here.call(
                "PUT",
                path,
                [{"KV": {"Verb": "delete", "Key": key}}, {"KV": {"Verb": "get", "Key": "no"}}],
            )
            assert (reply.status, json.loads(reply.body)["Errors"][0]["OpIndex"]) == (
                409,
                1,
            ), "one that fails"
            assert (
                here.put(path, [{"KV": {"Verb": "get", "Key": key}}])["Results"][0]["KV"]["Value"]
                == "b25l"
            ), "read"
            assert there.value(key) == "one", "value over there"

    def test_catalog_and_health_requests_are_forwarded(self, w):
        for here, there in w.ways:
            name = "pg-" + here.name
            # the body names the datacenter
            here.register(name + "-1", "10.0.0.1", name, "master", Datacenter=there.dc)
            there.register(name + "-2", "10.0.0.2", name, "replica", "critical")
            for path, count in (
                (f"health/service/{name}?", 2),
                (f"health/service/{name}?passing", 1),
                (f"catalog/service/{name}?tag=replica", 1),
                (f"health/node/{name}-1?", 1),
            ):
                got = here.get(f"{path}&dc={there.dc}")
                want = there.get(path)
                if here.agent.binary != there.agent.binary:
                    got, want = without_empty_members(got), without_empty_members(want)
                assert (len(got), got) == (count, want), path
            assert here.get("health/service/" + name) == [], "at home"
            here.put("catalog/deregister", {"Node": name + "-1", "Datacenter": there.dc})
            assert len(there.get("health/service/" + name)) == 1, "after deregister"

    def test_blocking_queries_are_forwarded(self, w):
        for here, there in w.ways:
            key = "kv/watched/" + here.name
            there.put(key, "old")
            path = f"{key}?raw&dc={there.dc}&index={there.get(key)[0]['ModifyIndex']}"
            waiting, start = background(here.call, "GET", path + "&wait=1m"), time.monotonic()
            assert here.call("GET", path + "&wait=1s").body == b"old", "when the time is up"
            assert time.monotonic() - start > 0.95 and not waiting.done(), "it did not wait"
            there.put(key, "new")
            assert waiting.result(4).body == b"new", "when woken"

    def test_events_are_forwarded(self, w):
        for here, there in w.ways:
            fired = here.put(f"event/fire/of-{here.name}?dc={there.dc}", "hi")["ID"]
            soon(
                lambda: [
                    (e["ID"], e["Payload"]) for e in there.get("event/list?name=of-" + here.name)
                ],
                [(fired, "aGk=")],
                "events over there",
            )
            assert here.get("event/list?name=of-" + here.name) == [], "events at home"

    def test_status_operator_and_cli_requests_are_forwarded(self, w):
        assert w.y9.get("status/leader?dc=dc1") == f"{w.x1.ip}:{w.x1.rpc_port}", "leader"
        soon(
            lambda: sorted(w.x9.get("status/peers?dc=dc2")),
            [f"{s.ip}:{s.rpc_port}" for s in (w.y1, w.y2, w.y3)],
            "peers",
        )
        assert sorted(
            s["Node"] for s in w.x9.get("operator/raft/configuration?dc=dc2")["Servers"]
        ) == ["y1", "y2", "y3"], "Raft"
        w.x9.cli("kv", "put", "-datacenter=dc2", "typed", "yes")
        assert w.y9.cli("kv", "get", "typed") == "yes\n", "kv get"

    def test_snapshots_are_forwarded(self, w):
        for here, there in ((w.x9, w.y1), (w.y9, w.x1)):
            there.put("kv/state", "saved")
            saved = here.call("GET", "snapshot?dc=" + there.dc)
            assert saved.status == 200, "save"
            for agent in (here, there):
                agent.put("kv/state", "later")
            here.put("snapshot?dc=" + there.dc, saved.body)
            soon(
                lambda: (here.value("state"), there.value("state")),
                ("later", "saved"),
                "here and there after a restore",
            )


class TestDns(Scenario):
    def start(self, w):
        w.site("x1 x9", dns_config={"service_ttl": {"*": "3s"}})
        w.site("y1", join=w.x1, dns_config={"service_ttl": {"*": "9s"}})
        w.add("x8", translate_wan_addrs=True).agent.start()
        w.add("y9", advertise_addr_wan="192.0.2.29").agent.start()
        w.federated()
        w.x1.register("p1", "10.1.0.1", "pg", "master", TaggedAddresses={"wan": "192.0.2.11"})
        w.x1.register("p2", "10.1.0.2", "pg", "replica")
        w.y1.register(
            "p1", "10.2.0.1", "pg", "standby-leader", TaggedAddresses={"wan": "192.0.2.21"}
        )
        w.y1.register("p2", "10.2.0.2", "pg", "replica")

    def test_equal_names_resolve_per_datacenter(self, w):
        for agent in (w.x1, w.x9, w.y1, w.y9):
            for n in "12":
                assert agent.lookup(f"replica.pg.service.dc{n}.consul") == [f"10.{n}.0.2"], (
                    "service at " + agent.name
                )
                assert agent.lookup(f"p1.node.DC{n}.consul") == [f"10.{n}.0.1"], (
                    "node at " + agent.name
                )
            assert agent.lookup("replica.pg.service.consul") == [
                f"10.{agent.dc[2]}.0.2"
            ], "without a datacenter"

    def test_srv_names_the_remote_datacenter_and_has_the_local_ttl(self, w):
        for agent in (w.x1, w.x9):
            for name in ("replica.pg.service.dc2.consul.", "_pg._replica.service.dc2.consul."):
                message = agent.dns(name, "SRV")
                assert message.answer == [name + " 3 IN SRV 1 1 5432 p2.node.dc2.consul."], "answer"
                assert message.additional == ["p2.node.dc2.consul. 3 IN A 10.2.0.2"], "additional"

    def test_unknown_remote_names_get_nxdomain(self, w):
        for agent in (w.x1, w.x9):
            for name in (
                "master.pg.service.dc2",
                "no.service.dc2",
                "x1.node.dc2",
                "pg.service.dc7",
            ):
                assert agent.lookup(name + ".consul") == "NXDOMAIN", name
            assert agent.lookup("pg.service.dc2.consul", "AAAA") == [], "AAAA"

    def test_the_queried_agent_decides_on_address_translation(self, w):
        assert w.x8.lookup("pg.service.dc2.consul") == [
            "10.2.0.2",
            "192.0.2.21",
        ], "translated where there is a wan address"
        assert w.x8.lookup("master.pg.service.dc1.consul") == ["10.1.0.1"], "the own datacenter"
        for agent, want in ((w.x8, ("192.0.2.21", "true")), (w.x9, ("10.2.0.1", None))):
            reply = agent.call("GET", "health/service/pg?tag=standby-leader&dc=dc2")
            assert (
                json.loads(reply.body)[0]["Node"]["Address"],
                reply.headers["X-Consul-Translate-Addresses"],
            ) == want, "HTTP"

    def test_addresses_of_an_agent_and_its_services_are_translated(self, w):
        # as Patroni does
        w.y9.put("agent/service/register", {"Name": "plain", "Address": "10.2.0.9", "Port": 5432})
        w.y9.put(
            "agent/service/register",
            {
                "Name": "mapped",
                "Address": "10.2.0.9",
                "Port": 5432,
                "TaggedAddresses": {
                    "wan": {"Address": "192.0.2.30", "Port": 15432},
                    "wan_ipv4": {"Address": "192.0.2.30", "Port": 15432},
                },
            },
        )
        soon(lambda: w.x8.lookup("y9.node.dc2.consul"), ["192.0.2.29"], "advertise_addr_wan")
        soon(
            lambda: w.x8.lookup("plain.service.dc2.consul"),
            ["10.2.0.9"],
            "a service with an address of its own",
        )
        soon(
            lambda: w.x8.lookup("mapped.service.dc2.consul", "SRV"),
            ["1 1 15432 c000021e.addr.dc2.consul."],
            "SRV",
        )

    def test_a_standby_follows_a_switchover(self, w):
        def seen():
            return [agent.lookup("master.pg.service.dc1.consul") for agent in (w.y1, w.y9)]

        assert seen() == [["10.1.0.1"]] * 2, "before"
        w.x1.register("p1", "10.1.0.1", "pg", "master", "critical")
        soon(seen, ["NXDOMAIN"] * 2, "without a master", 2)
        w.x1.register("p2", "10.1.0.2", "pg", "master")
        soon(seen, [["10.1.0.2"]] * 2, "after", 2)


class TestPreparedQueries(Scenario):
    def start(self, w):
        w.site("x1 x9")
        w.site("y1", join=w.x1)
        w.site("z1", join=w.x1)
        w.federated()
        for n, server in enumerate((w.x1, w.y1, w.z1), 1):
            server.register(f"r{n}", f"10.{n}.0.2", "pg", "replica")
            server.register(f"m{n}", f"10.{n}.0.1", "pg", "master")

    def test_a_query_belongs_to_one_datacenter(self, w):
        w.x9.json(
            "POST",
            "query?dc=dc2",
            {"Name": "theirs", "Service": {"Service": "pg", "Tags": ["master"]}},
        )
        assert ([q["Name"] for q in w.y1.get("query")], w.x9.get("query")) == (
            ["theirs"],
            [],
        ), "lists"
        assert w.x9.execute("theirs", "?dc=dc2") == ("dc2", 0, ["m2"]), "execute"
        assert [w.x9.lookup(f"theirs.query.{dc}.consul") for dc in ("dc1", "dc2")] == [
            "NXDOMAIN",
            ["10.2.0.1"],
        ], "DNS"

    def test_failover_goes_down_the_list_and_back(self, w):
        w.x1.query("read", "pg", {"Datacenters": ["unknown", "dc2", "dc3"]}, ["replica"])
        for server, status, n in (
            (w.x1, "warning", 1),
            (w.x1, "critical", 2),
            (w.y1, "critical", 3),
            (w.y1, "passing", 2),
            (w.x1, "passing", 1),
        ):
            server.register("r" + server.dc[2], f"10.{server.dc[2]}.0.2", "pg", "replica", status)
            for agent in (w.x1, w.x9):
                soon(
                    lambda: agent.execute("read"),
                    (f"dc{n}", n - 1, [f"r{n}"]),
                    f"{server.dc} {status}",
                    2,
                )
                soon(
                    lambda: agent.lookup("read.query.consul", "SRV"),
                    [f"1 1 5432 r{n}.node.dc{n}.consul."],
                    "DNS",
                    2,
                )

    def test_a_query_without_instances_anywhere_is_empty(self, w):
        for name, failover, tried in (
            ("one", {"NearestN": 1}, 1),
            ("two", {"NearestN": 2}, 2),
            ("all", {"NearestN": 9, "Datacenters": ["dc2"]}, 2),
        ):
            w.x1.query(name, "nowhere", failover)
            dc, failovers, nodes = w.x9.execute(name)
            assert (dc in ("dc2", "dc3"), failovers, nodes) == (
                True,
                tried,
                [],
            ), f"{failover} ended in {dc}"
            assert w.x9.lookup(name + ".query.consul") == "NXDOMAIN", "DNS"

    def test_a_template_fails_over_for_any_service(self, w):
        w.y1.query(
            "",
            "${match(2)}",
            {"NearestN": 2},
            ["${match(1)}"],
            DNS={"TTL": "4s"},
            Template={"Type": "name_prefix_match", "Regexp": r"^([^.]+)\.(.+)$"},
        )
        w.x1.register("m1", "10.1.0.1", "shop", "master")
        assert w.y1.dns("master.shop.query.consul").answer == [
            "master.shop.query.consul. 4 IN A 10.1.0.1"
        ], "found elsewhere"
        assert w.y1.lookup("master.pg.query.consul") == ["10.2.0.1"], "found at home"

    def test_failover_skips_a_dead_datacenter(self, w):
        w.x1.register("r1", "10.1.0.2", "pg", "replica", "critical")
        w.y1.agent.kill()
        soon(lambda: w.x9.execute("read"), ("dc3", 2, ["r3"]), "execute")
        soon(lambda: w.x9.lookup("read.query.consul"), ["10.3.0.2"], "DNS")


class TestOutage(Scenario):
    """A datacenter dies and returns."""

    def start(self, w):
        # A server that hears nobody slows its own probes down, so it needs about 25 of them to give
        # up on the others.
        w.site(
            "x1 x9",
            gossip_wan={"probe_interval": "400ms", "probe_timeout": "300ms", "suspicion_mult": 3},
        )
        w.site("y1 y2 y3", join=w.x1)
        w.federated()
        w.far = (w.y1, w.y2, w.y3)
        soon(
            lambda: [s["Voter"] for s in w.y1.get("operator/raft/configuration")["Servers"]],
            [True] * 3,
            "voters",
            30,
        )
        w.y1.register("p1", "10.2.0.1", "pg", "master")
        soon(lambda: w.x9.lookup("master.pg.service.dc2.consul"), ["10.2.0.1"], "DNS")
        w.session = w.x9.put("session/create")["ID"]
        w.x9.put("kv/leader?acquire=" + w.session, "x9")

    def test_writes_resume_after_the_remote_leader_dies(self, w):
        leader = w.y1.get("status/leader").split(":")[0]
        {server.ip: server for server in w.far}[leader].agent.kill()
        soon(
            lambda: [w.x9.put("kv/kept?dc=dc2", "yes") for _ in range(5)],
            [True] * 5,
            "five writes in a row",
            25,
        )

    def test_requests_fail_when_all_remote_servers_die(self, w):
        waiting = background(
            w.x9.call, "GET", f"kv/kept?dc=dc2&index={w.x9.get('kv/kept?dc=dc2')[0]['ModifyIndex']}"
        )
        time.sleep(0.5)
        for server in w.far:
            server.agent.kill()
        assert w.x9.call("PUT", "kv/lost?dc=dc2", "x").status == 500, "a write"
        assert waiting.result().status == 500, "a blocking query"

    def test_a_dead_datacenter_stays_listed(self, w):
        soon(
            lambda: [name for name, status in w.x1.pool().items() if status == ALIVE],
            ["x1.dc1"],
            "alive",
            60,
        )
        assert FAILED in w.x1.pool().values(), "nobody is failed"
        assert w.x9.get("catalog/datacenters") == ["dc1", "dc2"], "datacenters"
        for agent in (w.x1, w.x9):
            got = agent.lookup("master.pg.service.dc2.consul")
            assert got in ("SERVFAIL", ["10.2.0.1"]), f"want SERVFAIL or the last answer, got {got}"
            assert agent.lookup("other.service.dc2.consul") == "SERVFAIL", "a name never asked for"

    def test_the_local_datacenter_is_unaffected(self, w):
        assert w.x9.get("kv/leader?consistent")[0].get("Session") == w.session, "the lock"
        assert w.x9.lookup("consul.service.consul") == [w.x1.ip], "DNS"
        assert w.x9.get("operator/autopilot/health")["Healthy"] is True, "autopilot"

    def test_a_datacenter_returns_without_a_join(self, w):
        for server in w.far:
            server.agent.extra.pop("retry_join_wan", None)
            server.agent.start()
        soon(lambda: w.x9.value("kept?dc=dc2"), "yes", "a read", 45)
        assert w.x9.call("GET", "kv/lost?dc=dc2").status == 404, "the write that had failed"
        soon(lambda: w.y2.value("leader?dc=dc1"), "x9", "the other way", 35)
        w.y2.register("p1", "10.2.0.7", "pg", "master")
        soon(lambda: w.x9.lookup("master.pg.service.dc2.consul"), ["10.2.0.7"], "DNS")


class TestKeyring(Scenario):
    def start(self, w):
        w.site("x1 x9", encrypt=KEY_1)
        w.site("y1", join=w.x1, encrypt=KEY_1)
        w.site("z1", encrypt=KEY_2)
        w.ready()
        soon(w.x1.pool, {"x1.dc1": ALIVE, "y1.dc2": ALIVE}, "WAN pool")

    def test_a_server_with_another_key_cannot_join(self, w):
        assert w.z1.call("PUT", f"agent/join/{w.x1.wan}?wan=1").status == 500, "join"
        assert sorted(w.x1.pool()) == ["x1.dc1", "y1.dc2"], "WAN pool"

    def test_the_key_list_covers_every_pool(self, w):
        for server in (w.x1, w.y1):
            soon(
                lambda: rings(server),
                {"WAN": {KEY_1: 2}, "dc1": {KEY_1: 2}, "dc2": {KEY_1: 1}},
                "keys",
            )
        assert rings(w.y1, "?local-only=true") == {"dc2": {KEY_1: 1}}, "local-only"

    def test_a_key_rotation_reaches_all_datacenters_and_persists(self, w):
        w.x1.cli("keyring", "-install", KEY_2)
        w.y1.cli("keyring", "-use", KEY_2)
        w.x1.cli("keyring", "-remove", KEY_1)
        if is_proconsul(w.y1.agent.binary):  # Consul's own keyring file is not under test.
            w.y1.agent.kill()
            w.y1.agent.start()  # Its configuration still has the first key.
            w.ready(w.y1)
        soon(
            lambda: rings(w.y1),
            {"WAN": {KEY_2: 2}, "dc1": {KEY_2: 2}, "dc2": {KEY_2: 1}},
            "keys",
            20,
        )
        soon(lambda: w.x9.put("kv/x?dc=dc2", "x"), True, "a write")


class TestTls(Scenario):
    def start(self, w):
        w.site("x1", **w.certificate("server.dc1.consul"))
        w.add("x9", **w.certificate("client.dc1.consul")).agent.start()
        w.site("y1", join=w.x1, **w.certificate("server.dc2.consul"))
        w.site(
            "z1",
            join=w.x1,
            **{**w.certificate("server.dc1.consul"), "verify_server_hostname": False},
        )
        w.federated()

    def test_certificates_for_the_right_datacenter_are_accepted(self, w):
        for here, there in ((w.x9, w.y1), (w.y1, w.x1)):
            here.put("kv/secure?dc=" + there.dc, here.name)
            assert there.value("secure") == here.name, "value"
            assert here.call("GET", "snapshot?dc=" + there.dc).status == 200, "snapshot"

    def test_a_certificate_for_another_datacenter_is_refused(self, w):
        for server in (w.x1, w.y1):
            assert server.call("PUT", "kv/secure?dc=dc3", "x").status == 500, (
                "a write from " + server.dc
            )
        assert w.z1.call("GET", "kv/secure").status == 404, "the key in dc3"


class TestAcl(Scenario):
    """dc1 is the primary, dc2 replicates tokens, and dc3 replicates only policies and roles."""

    def start(self, w):
        w.site("x1", **access_control({"master": MASTER}))
        w.ready()
        w.rules = w.x1.policy("patroni", PATRONI_RULES)
        w.used, w.unused = (w.x1.new_token("patroni")["SecretID"] for _ in range(2))
        w.site(
            "y1 y9",
            join=w.x1,
            **access_control({"replication": MASTER}, enable_token_replication=True),
        )
        w.site("z1", join=w.x1, **access_control({"replication": MASTER}))
        w.federated()

    def test_replication_status_is_reported(self, w):
        def report(server):
            got = server.get("acl/replication")
            return (
                got["Enabled"],
                got["Running"],
                got["SourceDatacenter"],
                got["ReplicationType"],
                got["ReplicatedIndex"] >= w.rules["ModifyIndex"],
                got["ReplicatedTokenIndex"] > 0,
            )

        soon(lambda: report(w.y1), (True, True, "dc1", "tokens", True, True), "dc2", 30)
        soon(lambda: report(w.z1), (True, True, "dc1", "policies", True, False), "dc3", 30)
        assert report(w.x1) == (False, False, "", "", False, False), "dc1"

    def test_tokens_of_the_primary_are_valid_everywhere(self, w):
        for agent in (w.y1, w.y9, w.z1):
            soon(lambda: writes(agent, w.used), 200, "a write at " + agent.name)
            assert writes(agent, w.used, "service/pg/x?dc=dc1") == 200, "a write to the primary"
            refused(agent.call("PUT", "kv/other?dc=dc1", "x", w.used), 403, "Permission denied")
            refused(agent.call("PUT", "kv/service/pg/x", "x", ""), 403, "Permission denied")
            refused(
                agent.call("PUT", "kv/service/pg/x", "x", str(uuid.uuid4())), 403, "ACL not found"
            )

    def test_changes_go_to_the_primary_and_come_back(self, w):
        policy = w.y1.policy("second", 'key_prefix "" { policy = "write" }', Datacenters=["dc2"])
        assert (
            w.x1.get("acl/policy/" + policy["ID"])["Name"] == "second"
        ), "the policy in the primary"
        token = w.y1.new_token("second")
        soon(
            lambda: [writes(agent, token["SecretID"]) for agent in (w.x1, w.y9, w.z1)],
            [403, 200, 403],
            "only in dc2",
        )
        w.z1.json("DELETE", "acl/token/" + token["AccessorID"])
        soon(lambda: writes(w.y9, token["SecretID"]), 403, "after it was deleted")

    def test_local_tokens_are_valid_only_locally(self, w):
        w.local = w.y1.new_token("patroni", Local=True)["SecretID"]
        assert writes(w.y9, w.local) == 200, "at home"
        refused(w.x1.call("PUT", "kv/service/pg/x", "x", w.local), 403, "ACL not found")
        # sent as anonymous
        refused(w.y9.call("PUT", "kv/service/pg/x?dc=dc1", "x", w.local), 403, "Permission denied")
        refused(w.z1.call("PUT", "acl/token", {"Local": True}), 500, "Local tokens are disabled")

    def test_remote_dns_queries_use_the_agents_token(self, w):
        w.x1.register("p1", "10.1.0.1", "pg", "master")
        assert w.y9.lookup("master.pg.service.dc1.consul") == "NXDOMAIN", "without a token"
        w.y9.put("agent/token/default", {"Token": w.used}, RECOVERY)
        soon(lambda: w.y9.lookup("master.pg.service.dc1.consul"), ["10.1.0.1"], "with one")
        assert (
            w.y1.lookup("master.pg.service.dc1.consul") == "NXDOMAIN"
        ), "at the server, which has none"

    def test_secondaries_outlive_the_primary(self, w):
        assert writes(w.z1, w.used) == 200, "before"
        w.x1.agent.kill()
        time.sleep(2.5)  # longer than what is cached counts
        assert [writes(w.y9, token) for token in (w.used, w.unused, w.local)] == [
            200
        ] * 3, "with replicated tokens"
        assert [writes(w.z1, w.used, key) for key in ("service/x", "other")] == [
            200,
            403,
        ], "without them, one that was used"
        assert w.y1.call("PUT", "acl/policy", {"Name": "late"}).status == 500, "a new policy"

    def test_a_secondary_restarts_without_the_primary(self, w):
        session = w.y9.put("session/create", {"TTL": "30s", "Checks": []}, w.used)["ID"]
        assert w.y9.put("kv/service/pg/leader?acquire=" + session, "y9", w.used) is True, "acquire"
        w.y1.agent.kill()
        w.y1.agent.start()
        soon(
            lambda: w.y9.put("session/renew/" + session, None, w.used)[0]["ID"],
            session,
            "renewal",
            25,
        )
        assert w.y9.get("kv/service/pg/leader", w.used)[0].get("Session") == session, "the lock"
