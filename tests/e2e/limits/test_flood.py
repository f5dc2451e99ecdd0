"""Tests that expensive requests are served in bounded steps and memory, and leave room for
Patroni."""
import contextlib
import gzip
import http.client
import json
import resource
import socket
import ssl
import uuid

import pytest

from budgets import HEAP_FACTOR, NO_CREDENTIAL_MIB, PEER_MIB, REFUSAL, peak_mib
from harness import Site, network, wait_for
from harness.acl import MASTER, READ_CATALOG, grant
from harness.tls import HTTPS, CertificateAuthority
from harness.topics import floods, wire
from harness.topics.floods import frame, head, padding, preface

# This exceeds LISTING_CHUNK_COUNT_MAX. The instances take more than HTTP_WHOLE_BYTES_MAX plus one
# chunk, so their listing is always streamed.
COUNT = 2400


@pytest.fixture(name="ca", scope="module")
def create_ca(tmp_path_factory):
    return CertificateAuthority(tmp_path_factory.mktemp("ca"))


@pytest.fixture(name="server", scope="module")
def start_server(ca):
    with Site(1, {**ca.files("server"), **HTTPS}) as cluster:
        cluster.servers[0].session = floods.load(cluster, floods.records(COUNT))
        yield cluster.servers[0]


@pytest.mark.parametrize("kind", floods.FLOODS)
def test_patroni_is_served_while_a_listener_is_flooded(server, ca, kind):
    with floods.flood(kind, server, ca.context(), 3) as served:
        floods.patroni_cycle(server, server.session)
        while not served.wait(0.1):
            floods.patroni_cycle(server, server.session)


def test_a_prepared_query_is_executed_in_chunks(server):
    everyone = {"n%d" % number for number in range(COUNT)}
    code, headers, text = server.request("GET", "/v1/query/web/execute")
    first = [one["Node"]["Node"] for one in json.loads(text)["Nodes"]]
    assert (code, headers["Transfer-Encoding"]) == (200, "chunked")
    assert len(first) == COUNT and set(first) == everyone
    second = [
        one["Node"]["Node"] for one in server.get_json("/v1/query/web/execute?limit=50")["Nodes"]
    ]
    assert len(second) == 50 and second != first[:50]
    # The client's node is the last one in the store.
    nearest = wire.Caller(server)(
        "PreparedQuery.Execute",
        QueryIDOrName="web",
        Limit=1,
        Source={"Node": "_ip", "Ip": "10.0.3.231"},
    )
    assert [one["Node"]["Node"] for one in nearest["Nodes"]] == ["n999"]


@pytest.mark.parametrize("plain", [False, True])
def test_a_long_reply_equals_the_response(server, plain):
    call = wire.Caller(server, plain)
    sessions = server.get_json("/v1/session/list")
    assert len({one["ID"] for one in sessions}) == len(sessions) == COUNT + 1
    assert [(one["ID"], one["Name"]) for one in call("Session.List")["Sessions"]] == [
        (one["ID"], one["Name"]) for one in sessions
    ]
    assert {one["Key"]: one["Value"] for one in call("KVS.List", Key="bulk/")["Entries"]} == {
        "bulk/%d" % n: "%d" % n * 100 for n in range(COUNT)
    }


def test_a_body_with_too_many_values_is_not_parsed(server):
    body = {"Node": "a", "Address": "b", "Other": [{}] * 100_000}
    code, _, text = server.request("PUT", "/v1/catalog/register", body)
    assert code == 413 and b"too many JSON values" in text
    assert server.put("text", "{}," * 100_000) and server.get_json("/v1/catalog/node/a") is None


H2_FLOODS = {
    "headers": lambda stream: frame(
        1,
        4,
        stream,
        head(b"PUT", b"/v1/kv/a") + floods.field(b"content-length", b"1") + padding(stream),
    ),
    "responses": lambda stream: frame(1, 5, stream, head(b"GET", b"/v1/kv/large?raw")),
}


@pytest.mark.parametrize("kind", H2_FLOODS)
def test_http_2_holds_bounded_memory(ca, kind):
    with Site(1, {**ca.files("server"), **HTTPS}) as cluster, contextlib.ExitStack() as stack:
        server = cluster.servers[0]
        server.store("large", "x" * 60_000)
        before = peak_mib(server)
        for _ in range(3):
            # The server may close a connection once this address has exceeded its budget.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                link = stack.enter_context(floods.connect_h2(server, ca.context()))
                link.sendall(
                    preface(0)
                    + b"".join(map(H2_FLOODS[kind], range(1, 2000, 2)))
                    + frame(6, 0, 0, bytes(8))
                )
                with link.makefile("rb") as file:
                    while floods.read_frame(file)[0] != 6:
                        pass
        wait_for("the refusal", lambda: "HTTP port because " + REFUSAL in server.log(), 60)
        # A small request over HTTP/1.1 is not charged to the address.
        with ca.context().wrap_socket(floods.connect(server, floods.HTTPS_PORT)) as link:
            link.sendall(b"GET /v1/kv/large HTTP/1.1\r\nHost: x\r\n\r\n")
            assert link.recv(12) == b"HTTP/1.1 200"
        assert peak_mib(server) - before < HEAP_FACTOR * PEER_MIB


@pytest.fixture(name="guarded", scope="module")
def start_with_acls():
    with Site(1, {"primary_datacenter": "dc1"}, acl=True) as cluster:
        yield cluster.servers[0]


def test_a_large_body_is_authorized_before_it_is_parsed(guarded):
    """The bodies are malformed, so the error shows whether the server has parsed them."""
    reader, writer = grant(guarded, READ_CATALOG), grant(guarded, 'key "a" { policy = "write" }')
    call, nested = wire.Caller(guarded), json.loads("[" * 40 + "]" * 40)
    for token, refusal in (
        ("", "Permission denied"),
        (reader, "Permission denied: the token has no write permission"),
        (str(uuid.uuid4()), "ACL not found"),
    ):
        assert guarded.request("PUT", "/v1/txn", "[" + "{}," * 5000, token=token)[::2] == (
            403,
            refusal.encode(),
        )
        with pytest.raises(wire.Refused, match=refusal):
            call("Catalog.Register", Token=token, Padding="x" * 200_000, Other=nested)
    assert guarded.request("PUT", "/v1/txn", "[" + "{}," * 5000, token=writer)[0] == 400
    with pytest.raises(wire.Refused, match="wrong type"):
        call("Catalog.Register", Token=writer, Padding="x" * 200_000, Other=nested)
    with pytest.raises(wire.Refused, match="No path to datacenter"):
        call("Catalog.Register", Datacenter="none", Padding="x" * 200_000, Other=nested)
    call("KVS.Apply", Token=writer, Op="set", DirEnt={"Key": "a", "Value": "x" * 200_000})
    assert guarded.request("GET", "/v1/kv/a?raw")[2] == b"x" * 200_000


def test_expired_tokens_do_not_pile_up(guarded):
    """Regression test: the leader removed at most 512 tokens a minute."""

    def token(**fields):
        return 17, {"AccessorID": str(uuid.uuid4()), "SecretID": str(uuid.uuid4()), **fields}

    def stored():
        status, _, body = guarded.request("GET", "/v1/snapshot")
        return status == 200 and [
            gzip.decompress(body).count(text) for text in (b"has-expired", b"is-valid")
        ]

    past = {"$time": "2020-01-01T00:00:00.000000000Z"}
    valid = [token(Description="is-valid") for _ in range(COUNT)]
    expired = [token(Description="has-expired", ExpirationTime=past) for _ in range(COUNT)]
    archive = wire.archive(valid + expired)
    status, _, text = guarded.request("PUT", "/v1/snapshot?replace-acls", archive)
    assert status == 200, text
    guarded.kill()
    guarded.start()  # A new leader searches at once.
    wait_for("the removal", lambda: stored() == [0, COUNT], 55)
    ids = sorted(one["AccessorID"] for _, one in valid)
    listed = guarded.get_json("/v1/acl/tokens")
    assert [one["AccessorID"] for one in listed if one["Description"] == "is-valid"] == ids
    batch = wire.Caller(guarded)("ACL.TokenBatchRead", Token=MASTER, AccessorIDs=ids)
    assert [one["AccessorID"] for one in batch["Tokens"]] == ids


def send_unfinished_body(link, _):
    link.sendall(b"PUT /v1/txn HTTP/1.1\r\nHost: x\r\nContent-Length: 65000\r\n\r\n" + bytes(64000))
    return link


def begin_http_2(link, context):
    link = context.wrap_socket(link)
    link.sendall(preface(0))
    return link


def is_closed(link):
    link.setblocking(False)
    try:
        while link.recv(65536):
            pass
    except (BlockingIOError, ssl.SSLWantReadError):
        return False
    except OSError:
        pass
    return True


@pytest.mark.parametrize(
    "port, begin, count",
    [(8500, send_unfinished_body, 4500), (floods.HTTPS_PORT, begin_http_2, 700)],
    ids=["bodies", "http-2"],
)
def test_many_addresses_without_a_token_hold_bounded_memory(ca, port, begin, count):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    settings = {**ca.files("server"), **HTTPS, "http_config": {"read_timeout": "10m"}}
    with Site(1, settings, acl=True, namespaces=True) as site, contextlib.ExitStack() as stack:
        server, host = site.servers[0], site.add_host("flood", 64)
        sources = [site.address_of(number) for number in range(100, 140)]
        context = ca.context()
        context.set_alpn_protocols(["h2"])

        def connect(to_port, source):
            with host.inside():
                return socket.create_connection((server.address, to_port), 60, (source, 0))

        def read_with_token(link):
            connection = http.client.HTTPConnection(server.address)
            connection.sock = link
            connection.request("GET", "/v1/acl/token/self", headers={"X-Consul-Token": MASTER})
            assert MASTER.encode() in connection.getresponse().read()

        with host.inside():
            network.ip(*("addr add %s/24 dev eth0" % source for source in sources))
        trusted = stack.enter_context(connect(8500, host.address))
        read_with_token(trusted)
        before = peak_mib(server)
        links = [
            stack.enter_context(begin(connect(port, sources[number % len(sources)]), context))
            for number in range(count)
        ]
        wait_for("the oldest connection to be closed", lambda: is_closed(links[0]))
        assert "closing the oldest connections without a token" in server.log()
        read_with_token(trusted)
        read_with_token(stack.enter_context(connect(8500, host.address)))
        assert not is_closed(links[-1])
        assert peak_mib(server) - before < HEAP_FACTOR * NO_CREDENTIAL_MIB
