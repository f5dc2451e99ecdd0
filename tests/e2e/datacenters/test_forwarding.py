"""Tests requests and DNS names for other datacenters, above all while the link has failed. The
conformance suite tests/conformance/test_datacenters.py tests the endpoints themselves."""
import concurrent.futures
import contextlib
import http.client
import json
import re
import shutil
import socket
import statistics
import struct
import time
import uuid

import dns.message
import dns.query
import dns.rcode
import pytest

from harness import DNS_PORT, HTTP_PORT, SERVER_PORT, wait_for
from harness.acl import MASTER, READ_CATALOG, create_policy
from harness.tls import GOSSIP_KEY, STRICT, CertificateAuthority
from harness.topics.federation import Federation
from harness.topics.primary_name import Patroni, wait_rule
from harness.topics.server_port import as_agent, as_server, knock
from harness.topics.streaming import Subscriber
from harness.topics.wire import Caller
from harness.waiting import timed

METRICS = {"telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True}}
UNREACHABLE = (500, b"Remote DC has no server currently reachable")
YAMUX_GO_AWAY = 3
CONNECTIONS_MAX = 8  # of each client address


def lookup(agent, name, kind="A"):
    """Returns the sorted data of the answer, or the name of the error."""
    response = dns.query.udp(
        dns.message.make_query(name + ".consul", kind), agent.address, 20, DNS_PORT
    )
    return (
        dns.rcode.to_text(response.rcode())
        if response.rcode()
        else sorted(str(item) for records in response.answer for item in records)
    )


def expect(agents, name, response):
    for agent in agents:
        wait_for(
            "%s to resolve %s to %s" % (agent.name, name, response),
            lambda: lookup(agent, name) == response,
            30,
        )


def register(server, service, address, **more):
    server.call(
        "PUT",
        "/v1/catalog/register",
        {
            "Node": service + "-node",
            "Address": address,
            "Service": {"Service": service, "Port": 5432},
            **more,
        },
    )


def staleness_s(agent):
    text = agent.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
    found = re.search(r'^consul_dns_remote_staleness\{datacenter="dc2"\} (.*)$', text, re.M)
    return found and float(found[1]) / 1000


def wait_link(sites):
    for agent in sites["dc1"].servers + sites["dc1"].agents:
        wait_for("the link", lambda: agent.request("GET", "/v1/catalog/nodes?dc=dc2")[0] == 200, 30)


def restart(agent):
    agent.stop()
    agent.start()
    wait_for("the restart", lambda: agent.request("GET", "/v1/agent/self", timeout=5)[0] == 200, 30)


@pytest.fixture(name="sites", scope="module")
def start_sites():
    """dc1 has a server and three client agents. With Consul's timings, gossip does not notice a
    short cut."""
    settings = {**METRICS, "gossip_wan": {}, "session_ttl_min": "1s", "leave_on_terminate": False}
    with Federation({"dc1": 1, "dc2": 1}, settings) as sites:
        sites["dc1"].start_agent({"limits": {"http_max_conns_per_client": CONNECTIONS_MAX}})
        sites["dc1"].start_agent({"dns_config": {"max_stale": "1s"}, "translate_wan_addrs": True})
        sites["dc1"].start_agent({"dns_config": {"allow_stale": False}})
        wait_link(sites)
        yield sites


def test_only_the_first_query_for_a_name_crosses_the_link(sites):
    agents, there = [sites["dc1"].servers[0], sites["dc1"].agents[0]], sites["dc2"].servers[0]
    register(there, "far", "10.2.0.1")
    sites.delay(0.4)
    try:
        for agent in agents:
            start = time.monotonic()
            assert lookup(agent, "far.service.dc2") == ["10.2.0.1"]
            assert time.monotonic() - start >= 0.4
            assert (
                statistics.median(
                    timed(lookup, agent, "far.service.dc2", kind)[1]
                    for kind in ("A", "AAAA", "SRV") * 5
                )
                < 0.2
            )
        # With allow_stale off, no query is answered from the mirror alone.
        strict = sites["dc1"].agents[2]
        assert lookup(strict, "far.service.dc2") == ["10.2.0.1"]
        register(there, "far", "10.2.0.2")
        start = time.monotonic()
        assert lookup(strict, "far.service.dc2") == ["10.2.0.2"]
        assert time.monotonic() - start >= 0.4
        assert [lookup(agent, "far.service.dc2") for agent in agents] == [["10.2.0.2"]] * 2
    finally:
        sites.delay(0)


def test_a_remote_primary_is_named_only_with_the_lock(sites):
    wait_rule(sites["dc2"], 1)
    agents, there = [sites["dc1"].servers[0], sites["dc1"].agents[0]], sites["dc2"].servers[0]
    pg = Patroni(sites["dc2"], "pg")
    pg.lead(1)
    with Subscriber(agents[0]) as subscriber:
        view = subscriber.subscribe(Key="pg", Datacenter="dc2").snapshot()
        assert view.primaries() == [1] and view.instances["pg-n1/pg/m1"].Node.Datacenter == "dc2"
        expect(agents, "master.pg.service.dc2", ["10.0.0.1"])
        pg.expire(1)
        pg.lead(2)
        expect(agents, "master.pg.service.dc2", ["10.0.0.2"])
        while view.primaries() != [2]:
            view.next()
        assert subscriber.subscribe(Key="pg", Datacenter="dc9").error() == (
            "UNKNOWN",
            "No path to datacenter",
        )
    assert [
        entry["Service"]["ID"]
        for entry in agents[1].get_json("/v1/health/service/pg?tag=master&dc=dc2")
    ] == ["pg/m2"]
    question = {
        "Datacenter": "dc2",
        "ServiceName": "pg",
        "TagFilter": True,
        "ServiceTags": ["master"],
    }
    assert (
        Caller(agents[0])("Health.ServiceNodes", **question)["Nodes"]
        == Caller(there)("Health.ServiceNodes", **question)["Nodes"]
        != []
    )


def test_a_host_name_is_resolved_in_the_datacenter_that_it_names(sites):
    here, there = sites["dc1"].servers[0], sites["dc2"].servers[0]
    register(here, "target", "10.1.0.5")
    register(there, "target", "10.2.0.5")
    register(here, "outward", "target-node.node.dc2.consul")
    register(there, "homeward", "target.service.consul")
    for agent in (here, sites["dc1"].agents[0]):
        assert lookup(agent, "outward.service") == ["10.2.0.5", "target-node.node.dc2.consul."]
        assert lookup(agent, "homeward.service.dc2") == ["10.1.0.5", "target.service.consul."]


def test_addresses_are_translated_for_an_agent_that_requests_it(sites):
    plain, translating = sites["dc1"].agents[:2]
    tagged = {
        "wan": {"Address": "192.0.2.30", "Port": 15432},
        "lan_ipv4": {"Address": "10.2.0.30", "Port": 5432},
    }
    # An agent adds this by default. It must not override "wan".
    tagged["wan_ipv4"] = tagged["lan_ipv4"]
    register(
        sites["dc2"].servers[0],
        "mapped",
        "10.2.0.3",
        TaggedAddresses={"wan": "192.0.2.3"},
        Service={
            "Service": "mapped",
            "Address": "10.2.0.30",
            "Port": 5432,
            "TaggedAddresses": tagged,
        },
    )
    for agent, node, service, port in (
        (plain, "10.2.0.3", "10.2.0.30", 5432),
        (translating, "192.0.2.3", "192.0.2.30", 15432),
    ):
        (found,) = agent.get_json("/v1/catalog/service/mapped?dc=dc2")
        assert (found["Address"], found["ServiceAddress"], found["ServicePort"]) == (
            node,
            service,
            port,
        )
        found = agent.get_json("/v1/catalog/node/mapped-node?dc=dc2")
        assert (found["Node"]["Address"], found["Services"]["mapped"]["Address"]) == (node, service)
        for _ in range(3):  # The third query is answered from the cache.
            assert lookup(agent, "mapped.service.dc2", "SRV") == [
                "1 1 %d %s.addr.dc2.consul." % (port, socket.inet_aton(service).hex())
            ]
    # Blocking queries that differ only in the translation must not share a response.
    for agent, node in ((plain, "10.2.0.3"), (translating, "192.0.2.3")) * 3:
        assert agent.get_json("/v1/catalog/service/mapped?dc=dc2&index=1")[0]["Address"] == node
    # Patroni registers an address without tagged ones, which stays as it is.
    register(
        sites["dc2"].servers[0],
        "untagged",
        "10.2.0.3",
        TaggedAddresses={"wan": "192.0.2.3"},
        Service={"Service": "untagged", "Address": "10.2.0.31"},
    )
    assert lookup(translating, "untagged.service.dc2") == ["10.2.0.31"]


def test_large_and_chunked_bodies_are_forwarded(sites):
    there, value = sites["dc2"].servers[0], bytes(range(256)) * 1500
    for agent in (sites["dc1"].servers[0], sites["dc1"].agents[0]):
        assert agent.put(agent.name, iter([value[:9], value[9:]]), "?dc=dc2")
        assert agent.request("GET", "/v1/kv/%s?raw&dc=dc2" % agent.name)[2] == value
        body = json.dumps(
            {"Node": "of-" + agent.name, "Address": "10.2.0.4", "Datacenter": "dc2"}
        ).encode()
        assert agent.request("PUT", "/v1/catalog/register", iter([body[:9], body[9:]]))[::2] == (
            200,
            b"true",
        )
        assert there.get_json("/v1/catalog/node/of-" + agent.name)
        assert agent.request("GET", "/v1/internal/service/far?dc=dc2")[0] == 404


def test_the_requests_that_wait_for_a_datacenter_are_limited(sites):
    here, there = sites["dc1"].servers[0], sites["dc2"].servers[0]
    register(there, "spared", "10.2.0.5")

    def hold(count, head):
        """Opens `count` requests on one connection, as a client agent does, and waits until one of
        them is refused."""
        request = b"\x04\x7f\0\0\1" + head + b"\r\nHost: x\r\n\r\n"
        link = socket.create_connection((here.address, SERVER_PORT), 30)
        link.sendall(
            b"A\x01\x03dc1\x04busy"
            + b"".join(
                struct.pack(">BBHII", 0, 0, 1, 1 + 2 * i, len(request)) + request
                for i in range(count)
            )
        )
        heard = b""
        while b" 500 " not in heard:
            more = link.recv(65536)
            assert more
            heard += more
        return link

    def write():
        return here.request("PUT", "/v1/kv/limited?dc=dc2", "x")[::2]

    refusal = (500, b"too many requests are waiting for datacenter dc2; try again later")
    with hold(6144 + 1, b"GET /v1/kv/idle?dc=dc2&index=999999 HTTP/1.1"):
        wait_for("the limit on requests", lambda: write() == refusal, 30)
        assert here.put("local", "x") and lookup(here, "spared.service.dc2") == ["10.2.0.5"]
    wait_for("room for requests", lambda: write() == (200, b"true"), 30)
    with hold(128 + 1, b"PUT /v1/kv/slow?dc=dc2 HTTP/1.1\r\nTransfer-Encoding: chunked") as link:
        request = (
            b"\x04\x7f\0\0\1PUT /v1/kv/leader?dc=dc2 HTTP/1.1\r\nHost: x\r\n"
            b"User-Agent: Patroni/4\r\nContent-Length: 1\r\n\r\nx"
        )
        link.sendall(struct.pack(">BBHII", 0, 0, 1, 1001, len(request)) + request)
        wait_for("Patroni's write", lambda: there.request("GET", "/v1/kv/leader")[0] == 200, 30)
        # The bodies count against the memory of their sender, so no other is refused.
        assert write() == (200, b"true")
        assert here.put("local", "x") and here.get_json("/v1/kv/limited?dc=dc2")


def test_cached_names_survive_a_cut_link_and_requests_fail(sites):
    here, there = sites["dc1"].servers[0], sites["dc2"].servers[0]
    agent, bounded, strict = sites["dc1"].agents
    register(there, "kept", "10.2.0.6")
    register(here, "near", "10.1.0.6")
    expect([here, agent, bounded, strict], "kept.service.dc2", ["10.2.0.6"])
    index = here.request("GET", "/v1/kv/x?dc=dc2")[1]["X-Consul-Index"]
    with concurrent.futures.ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
        stack.callback(sites.heal)
        sites.cut()
        blocked = pool.submit(timed, here.request, "GET", "/v1/kv/x?dc=dc2&wait=5m&index=" + index)
        # More requests wait for the link than the address may have connections. Patroni's are
        # served meanwhile.
        waiting = [
            stack.enter_context(
                contextlib.closing(http.client.HTTPConnection(agent.address, HTTP_PORT, timeout=30))
            )
            for _ in range(3 * CONNECTIONS_MAX)
        ]
        for connection in waiting:
            connection.request("PUT", "/v1/kv/lost?dc=dc2", "x")
        assert agent.put("service/pg/leader", "me") and lookup(strict, "near.service") == [
            "10.1.0.6"
        ]
        assert not blocked.done()
        assert {connection.getresponse().status for connection in waiting} == {500}
        response, seconds = blocked.result()
        assert response[::2] == UNREACHABLE and seconds < 12

        for one in (here, agent):
            response, seconds = timed(one.request, "GET", "/v1/kv/x?dc=dc2")
            assert response[::2] == UNREACHABLE and seconds < 1
            assert lookup(one, "kept.service.dc2") == ["10.2.0.6"]
            response, seconds = timed(lookup, one, "never-asked.service.dc2")
            assert response == "SERVFAIL" and seconds < 1
            assert lookup(one, "kept.service.dc9") == "NXDOMAIN"
            wait_for("the age of the mirror", lambda: (staleness_s(one) or 0) > 3, 10)
        expect([bounded, strict], "kept.service.dc2", "SERVFAIL")

        # The mirrors and their age survive restarts, even of the only server.
        for one in (agent, bounded, here):
            restart(one)
        found = pool.map(lambda one: lookup(one, "kept.service.dc2"), (here, agent, bounded))
        assert list(found) == [["10.2.0.6"], ["10.2.0.6"], "SERVFAIL"]
        assert lookup(here, "never-asked.service.dc2") == "SERVFAIL"
        wait_for("the age of the saved mirror", lambda: (staleness_s(agent) or 0) > 8, 4)
        register(there, "kept", "10.2.0.7")
    _, seconds = timed(
        wait_for, "the link", lambda: here.request("GET", "/v1/catalog/nodes?dc=dc2")[0] == 200, 30
    )
    assert seconds < 8
    expect([here, agent, bounded, strict], "kept.service.dc2", ["10.2.0.7"])
    wait_for("a current mirror", lambda: staleness_s(here) == 0, 10)
    assert there.get_json("/v1/kv/lost") is None


def test_a_rebuilt_datacenter_is_followed_despite_lower_indexes(sites):
    wait_link(sites)
    agents, there = [sites["dc1"].servers[0], sites["dc1"].agents[0]], sites["dc2"].servers[0]
    for number in range(50):
        there.put("filler", str(number))
    register(there, "rebuilt", "10.2.0.8")
    expect(agents, "rebuilt.service.dc2", ["10.2.0.8"])
    there.kill()
    for name in ("raft", "snapshots"):
        shutil.rmtree("%s/%s" % (there.data_dir, name))
    there.start()
    sites["dc2"].wait_leader()
    register(there, "rebuilt", "10.2.0.9")
    expect(agents, "rebuilt.service.dc2", ["10.2.0.9"])
    wait_for(
        "the old names to disappear",
        lambda: all(lookup(agent, "far.service.dc2") == "NXDOMAIN" for agent in agents),
        30,
    )


def test_requests_skip_a_silent_server():
    with Federation({"dc1": 1, "dc2": 3}, {"gossip_wan": {}}, links=False) as sites:
        here = sites["dc1"].servers[0]
        register(sites["dc2"].servers[0], "moved", "10.2.0.1")
        expect([here], "moved.service.dc2", ["10.2.0.1"])
        used = re.findall(r"agent.router: using server: name=(\S+)\.dc2", here.log())[-1]
        silent, other, _ = sorted(sites["dc2"].servers, key=lambda server: server.name != used)
        silent.pause()
        assert here.request("GET", "/v1/catalog/nodes?dc=dc2")[0] == 200
        wait_for("a write", lambda: other.request("PUT", "/v1/kv/x", "x")[0] == 200, 30)
        register(other, "moved", "10.2.0.2")
        expect([here], "moved.service.dc2", ["10.2.0.2"])
        silent.kill()


def as_remote(line, origin=b"dc2"):
    """Returns a request as a server of another datacenter sends it."""
    hello = b"A\x01\x03dc1\x08stranger"
    return b"D" + hello[1:] + bytes([len(origin)]) + origin + as_agent(line)[len(hello) :]


@pytest.mark.parametrize(
    "settings",
    [STRICT, {"verify_incoming": True, "verify_outgoing": True}],
    ids=["hostname", "no hostname"],
)
def test_a_server_of_another_datacenter_gets_no_link_and_no_second_hop(tmp_path, settings):
    ca = CertificateAuthority(tmp_path)
    ca.run("proconsul tls cert create -server -dc dc2")
    files = {"dc1": ca.files("server")}
    files["dc2"] = {key: path.replace("dc1-", "dc2-") for key, path in files["dc1"].items()}
    with Federation(extra=settings, each=files, links=False) as sites:
        here, theirs = sites["dc1"].servers[0], ca.context(files["dc2"])
        wait_link(sites)
        assert not knock(here, theirs, as_server(str(uuid.uuid4())))
        assert b" 200 OK" in knock(
            here, theirs, as_remote(b"GET /v1/status/leader"), until=b"HTTP/1.1"
        )
        assert b"No path to datacenter" in knock(
            here, theirs, as_remote(b"GET /v1/status/leader?dc=dc2"), until=b"datacenter"
        )
        assert b" 404 " in knock(
            here, theirs, as_remote(b"PUT /v1/internal/restarted"), until=b"HTTP/1.1"
        )
        for context, origin in ((theirs, b"dc3"), (ca.context(ca.files("client")), b"dc2")):
            assert (
                knock(here, context, as_remote(b"GET /v1/status/leader", origin))[1]
                == YAMUX_GO_AWAY
            )


def test_a_local_token_is_not_forwarded():
    """The datacenters have separate ACLs here, and the same secret exists in both. It works over
    there only if it is sent."""
    acl = {
        "enabled": True,
        "default_policy": "deny",
        "tokens": {"agent": MASTER, "initial_management": MASTER},
    }
    secrets = {local: str(uuid.uuid4()) for local in (False, True)}
    with Federation(extra={"acl": acl, "encrypt": GOSSIP_KEY}, links=False) as sites:
        here, there = sites["dc1"].servers[0], sites["dc2"].servers[0]
        for server in (here, there):
            wait_for(
                "the management token",
                lambda: server.request("GET", "/v1/acl/tokens")[0] == 200,
                60,
            )
            policy = create_policy(server, READ_CATALOG + ' key_prefix "" { policy = "write" }')
            for local, secret in secrets.items():
                server.call(
                    "PUT",
                    "/v1/acl/token",
                    {"SecretID": secret, "Local": local, "Policies": [{"ID": policy}]},
                )
        register(there, "guarded", "10.2.0.1")
        agent = sites["dc1"].start_agent({"acl": {"enabled": True, "tokens": {"agent": MASTER}}})
        wait_link(sites)
        for one in (here, agent):
            for local, secret in secrets.items():
                for query, headers in (
                    ("", {"X-Consul-Token": secret}),
                    ("", {"Authorization": "Bearer " + secret}),
                    ("&%74oken=" + secret, {}),
                ):
                    with contextlib.closing(
                        http.client.HTTPConnection(one.address, HTTP_PORT, timeout=30)
                    ) as connection:
                        connection.request(
                            "PUT", "/v1/kv/a%20b?dc=dc2&flags=1" + query, "x", headers
                        )
                        assert connection.getresponse().read() == (
                            b"Permission denied" if local else b"true"
                        )
                one.call("PUT", "/v1/agent/token/default", {"Token": secret})
                assert one.request("PUT", "/v1/kv/a?dc=dc2", "x", token="")[0] == (
                    403 if local else 200
                )
                expect([one], "guarded.service.dc2", "NXDOMAIN" if local else ["10.2.0.1"])
        for local, secret in secrets.items():
            service = {"Service": "guarded", "Failover": {"Datacenters": ["dc2"]}}
            query = {"Name": "local-%d" % local, "Token": secret, "Service": service}
            here.call("POST", "/v1/query", query)
            found = here.get_json("/v1/query/%s/execute" % query["Name"])["Nodes"]
            assert len(found) == (0 if local else 1)
