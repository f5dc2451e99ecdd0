"""Tests that a client that reads gets its whole response, even if all responses together exceed
the memory for them, and that Patroni's responses do not wait for that memory.

The clients read nothing at first, so the responses must wait."""
import collections
import concurrent.futures
import contextlib
import http.client
import random
import struct

import msgpack
import pytest

from budgets import HEAP_FACTOR, PEER_MIB, peak_mib
from harness import SERVER_PORT, Site, network, setting_up, wait_for
from harness.tls import HTTPS, CertificateAuthority
from harness.topics import floods, wire
from harness.topics.watchers import PATRONI_HEADERS, wait_idle

MIB = 1 << 20
# On a busy machine, the clients begin to read late, and must not be closed as stalled until then.
LIMITS = {"limits": {"kv_max_value_size": 8 * MIB}, "http_config": {"write_timeout": "10m"}}


@pytest.fixture(name="site")
def start_site(tmp_path):
    ca = CertificateAuthority(tmp_path)
    with Site(1, {**ca.files("server"), **HTTPS, **LIMITS}) as site:
        site.context = ca.context
        site.servers[0].store("large/0", "old")
        site.index = site.servers[0].request("GET", "/v1/kv/large/0")[1]["X-Consul-Index"]
        yield site


def write_value(site, agents, size):
    """Changes the key that the clients watch, and returns the value once all have been served."""
    value = random.Random(size).randbytes(size)
    wait_idle(*agents)
    site.servers[0].store("large/0", value)
    wait_idle(*agents)
    return value


def wait_for_delay(agent):
    """On a busy machine, an agent can look idle before it has read all requests."""
    wait_for("a delayed response", lambda: "delaying responses" in agent.log())


def check_patroni_is_served(agent):
    link = http.client.HTTPConnection(*agent.endpoint(), 20, (floods.SOURCE, 0))
    with contextlib.closing(link):
        link.request("GET", "/v1/kv/large/?recurse", headers=PATRONI_HEADERS)
        assert link.getresponse().read().endswith(b"}]")


def read_all(read, links):
    with concurrent.futures.ThreadPoolExecutor(len(links)) as pool:
        return collections.Counter(pool.map(read, links))


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.deep) for n in (2, 3))])
@pytest.mark.parametrize("secure", [False, True], ids=["http", "https"])
def test_http_1(site, secure, seed):
    """A parameter that is unknown keeps a query from sharing its response."""
    generator, server = random.Random(seed), site.servers[0]
    before = peak_mib(server)
    with contextlib.ExitStack() as stack:
        links = []
        for _ in range(60):
            link = floods.connect(server, floods.HTTPS_PORT if secure else server.endpoint()[1])
            links.append(stack.enter_context(site.context().wrap_socket(link) if secure else link))
            form = generator.choice(("raw", "raw&unshared", "unshared", "recurse&unshared"))
            path = "/v1/kv/large/0?%s&index=%s" % (form, site.index)
            links[-1].sendall(b"GET %s HTTP/1.1\r\nHost: x\r\n\r\n" % path.encode())
        size = len(write_value(site, [server], generator.randrange(4 * MIB, 5 * MIB)))
        wait_for_delay(server)
        check_patroni_is_served(server)

        def read(link):
            with http.client.HTTPResponse(link) as response:
                response.begin()
                return response.status, len(response.read()) >= size

        assert read_all(read, links) == {(200, True): len(links)}
    assert peak_mib(server) - before < HEAP_FACTOR * PEER_MIB


def read_streams(link, count):
    """Opens the windows of an HTTP/2 connection, and returns the sizes of `count` responses."""
    sizes = collections.Counter()
    link.sendall(floods.frame(4, 0, 0, struct.pack(">HI", 4, 1 << 30)))
    with link.makefile("rb") as file:
        while count > 0:
            kind, flags, stream, payload = floods.read_frame(file)
            assert kind not in (3, 7), "the agent has reset a stream or the connection"
            if kind == 0:
                sizes[stream] += len(payload)
                count -= flags & 1
    return frozenset(sizes.values())


@pytest.mark.parametrize(
    "relayed, form, streams, size",
    [
        (False, "raw", 900, 100_000),
        (False, "raw&unshared", 150, 500_000),
        (True, "raw", 200, 400_000),
    ],
    ids=["shared", "unshared", "relayed"],
)
def test_http_2(site, relayed, form, streams, size):
    agent = site.start_agent() if relayed else site.servers[0]
    head = floods.head(b"GET", b"/v1/kv/large/0?%s&index=%s" % (form.encode(), site.index.encode()))
    requests = b"".join(floods.frame(1, 5, 2 * number + 1, head) for number in range(streams))
    before = peak_mib(agent)
    with floods.connect_h2(agent, site.context()) as first:
        with floods.connect_h2(agent, site.context()) as second:
            for link in (first, second):
                link.sendall(floods.preface(0) + requests)
            write_value(site, [agent, site.servers[0]], size)
            wait_for_delay(agent)
            check_patroni_is_served(agent)
            sizes = read_all(lambda link: read_streams(link, streams), [first, second])
    assert sizes == {frozenset([size]): 2}
    assert peak_mib(agent) - before < HEAP_FACTOR * PEER_MIB


@pytest.mark.parametrize("method", ["KVS.Get", "KVS.List"])
def test_calls_of_consul_agents(site, method):
    server = site.servers[0]
    query = {"Datacenter": "dc1", "Key": "large/0", "MinQueryIndex": int(site.index)}
    with contextlib.ExitStack() as stack:
        links = [stack.enter_context(floods.connect(server, SERVER_PORT)) for _ in range(50)]
        for link in links:
            link.sendall(b"\0" + wire.rpc.encode({"Seq": 1, "ServiceMethod": method}, query))
        value = write_value(site, [server], 5 * MIB)
        wait_for_delay(server)

        def read(link):
            with link.makefile("rb", buffering=0) as file:
                replies = msgpack.Unpacker(file, raw=True, read_size=MIB)
                assert not replies.unpack()[b"Error"]
                return replies.unpack()[b"Entries"][0][b"Value"] == value

        assert read_all(read, links) == {True: len(links)}


def test_an_agents_own_listings(site):
    server = site.servers[0]
    for number in range(24):
        check = {"Name": str(number), "TTL": "1h", "Notes": "x" * 200_000}
        server.call("PUT", "/v1/agent/check/register", check)
    with contextlib.ExitStack() as stack:
        links = [
            stack.enter_context(floods.connect(server, server.endpoint()[1])) for _ in range(60)
        ]
        for link in links:
            link.sendall(b"GET /v1/agent/checks?pretty HTTP/1.1\r\nHost: x\r\n\r\n")
        wait_idle(server)
        wait_for_delay(server)

        def read(link):
            with http.client.HTTPResponse(link) as response:
                response.begin()
                return response.read().count(b'"Notes"')

        assert read_all(read, links) == {24: len(links)}


@pytest.mark.deep
@pytest.mark.parametrize("acl, watchers", [(False, 400), (True, 600)])
def test_watchers_behind_a_slow_link_get_a_large_value_over_https(acl, watchers):
    site, size = Site(1, acl=acl, tls=True, namespaces=True), 500 * 1024
    server = site.servers[0]
    server.ports["https"] = floods.HTTPS_PORT
    with site, contextlib.ExitStack() as stack:
        context = site.ca.context(site.ca.files("client"))
        sources = [site.network + str(200 + number) for number in range(4)]
        with setting_up():
            network.ip(*("addr add %s/24 dev br0" % source for source in sources))
            with server.host.inside():
                network.run(
                    *"tc qdisc add dev eth0 root tbf rate 200mbit burst 256k limit 20m".split()
                )
            server.store("large/0", "old")
            index = server.request("GET", "/v1/kv/large/0")[1]["X-Consul-Index"]
        links = []
        for number in range(watchers):
            link = http.client.HTTPSConnection(
                server.address,
                floods.HTTPS_PORT,
                context=context,
                timeout=100,
                source_address=(sources[number % 4], 0),
            )
            links.append(stack.enter_context(contextlib.closing(link)))
            link.request(
                "GET", "/v1/kv/large/0?index=" + index, headers={"X-Consul-Token": site.token or ""}
            )
        write_value(site, [server], size)
        assert read_all(lambda link: len(link.getresponse().read()) > size, links) == {
            True: watchers
        }
