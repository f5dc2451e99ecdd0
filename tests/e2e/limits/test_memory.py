"""Tests that requests have one total of memory, of which clients without a token get a part.

A generated site asks for no client certificate on port 8501, and one host can have any number of
addresses. A limit for each address therefore bounds nothing."""
import contextlib
import http.client
import json
import socket
import ssl
import subprocess
import uuid

import pytest

from budgets import ANONYMOUS_MIB, HEAP_FACTOR, REFUSAL, TOTAL_MIB, peak_mib
from harness import SERVER_PORT, Site, network, wait_for
from harness.tls import HTTPS, CertificateAuthority
from harness.topics import floods, wire
from harness.topics.access import generated_site
from harness.topics.watchers import wait_idle

ADDRESSES = ["10.77.0.%d" % number for number in range(1, 101)]
VALUE, SMALL = b"x" * (512 << 10), b"x" * (64 << 10)
CONNECTION_MIB = 0.25  # The total omits TLS, a small request, and a streamed body in transit.


def head(line, *headers):
    return b"\r\n".join([line + b" HTTP/1.1", b"Host: x", *headers, b"", b""])


REGISTER = b"PUT /v1/catalog/register"
UNKNOWN = b"X-Consul-Token: " + str(uuid.uuid4()).encode()
BODY = head(REGISTER, b"Content-Length: 1000000") + b" " * 990_000
WITH_TOKEN = head(REGISTER, UNKNOWN, b"Content-Length: 1000000") + b" " * 990_000
CHUNKED = head(REGISTER, b"Transfer-Encoding: chunked") + b"f4240\r\n" + b" " * 990_000


@pytest.fixture(name="site", scope="module")
def start_site():
    for address in ADDRESSES:
        network.ip("address replace %s/32 dev lo" % address)
    with generated_site() as site:
        # The setting would deny the floods before they hold any memory. Older sites lack it.
        for path in site.server.config_dir.glob("*.hcl"):
            path.write_text(path.read_text().replace("first = true", "first = false"))
        site.server.call("PUT", "/v1/agent/reload")
        yield site


def flood(stack, connect, data, addresses, count):
    """Sends `data` on `count` connections, which stay open, and returns them."""
    links = []
    for number in range(count):
        links.append(stack.enter_context(connect(addresses[number % len(addresses)])))
        with contextlib.suppress(OSError):  # The agent may refuse.
            links[-1].sendall(data)
    return links


def plain(agent, port=None):
    endpoint = (agent.address, port) if port else agent.endpoint()
    return lambda address: socket.create_connection(endpoint, 60, (address, 0))


def secure(server, context):
    connect = plain(server, floods.HTTPS_PORT)

    def connect_securely(address):
        link = connect(address)
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return context.wrap_socket(link, server_hostname=server.address)

    return connect_securely


def put(connect, address, key, value, token=""):
    """Writes a key from `address`, and returns the status and the body of the response."""
    with connect(address) as link:
        headers = b"X-Consul-Token: " + token.encode(), b"Content-Length: %d" % len(value)
        link.sendall(head(b"PUT /v1/kv/" + key.encode(), *headers) + value)
        with http.client.HTTPResponse(link) as response:
            response.begin()
            return response.status, response.read()


@pytest.mark.parametrize(
    "data, addresses",
    [
        pytest.param(BODY, 3, id="bodies"),
        pytest.param(WITH_TOKEN, 100, id="unknown-token"),
        pytest.param(CHUNKED, 100, id="chunked", marks=pytest.mark.deep),
    ],
)
def test_an_outsider_holds_bounded_memory_and_locks_nobody_out(site, data, addresses):
    server, token = site.server, site.secret("db1", "shop")
    connect = secure(server, ssl.create_default_context(cafile=site.path / "ca.pem"))
    with contextlib.ExitStack() as stack:
        before = server.memory_mib()
        flood(stack, connect, data, ADDRESSES[:addresses], 300)
        wait_idle(server)
        assert peak_mib(server) - before < ANONYMOUS_MIB + 300 * CONNECTION_MIB
        assert "HTTP port because " + REFUSAL in server.log()
        # These come from an address of the flood.
        assert put(connect, ADDRESSES[0], "service/shop/a", VALUE, token) == (200, b"true")
        assert put(connect, ADDRESSES[0], "service/shop/a", SMALL)[0] == 403
        assert site.db.request("PUT", "/v1/kv/service/shop/a", VALUE, token=token)[0] == 200
        http_2 = subprocess.run(
            ["curl", "-sS", "--http2", "--interface", ADDRESSES[0], "-w", " %{http_version}"]
            + ["--cacert", site.path / "ca.pem", "-H", "X-Consul-Token: " + token]
            + ["-XPUT", "--data-binary", "@-"]
            + ["https://%s:%d/v1/kv/service/shop/a" % (server.address, floods.HTTPS_PORT)],
            input=VALUE,
            stdout=subprocess.PIPE,
            check=True,
        )
        assert http_2.stdout == b"true 2"


@pytest.mark.parametrize("data", [BODY, WITH_TOKEN], ids=["no-token", "unknown-token"])
def test_a_flood_of_a_client_agent_leaves_memory_for_a_token(data):
    """Timing decides how many bodies the agent passes on. The flood therefore exceeds what the
    agent and the server may hold together."""
    connections = 380
    with Site(1, acl=True) as cluster, contextlib.ExitStack() as stack:
        server, agent = cluster.servers[0], cluster.start_agent()
        before = [peak_mib(server), peak_mib(agent)]
        flood(stack, plain(agent), data, ["127.0.0.1", "127.0.0.2"], connections)
        wait_idle(server, agent)
        assert REFUSAL in server.log() + agent.log()
        assert put(plain(agent), "127.0.0.1", "a", VALUE, cluster.token) == (200, b"true")
        assert put(plain(agent), "127.0.0.1", "a", SMALL)[0] == 403
        assert peak_mib(server) - before[0] < HEAP_FACTOR * ANONYMOUS_MIB
        assert peak_mib(agent) - before[1] < ANONYMOUS_MIB + connections * CONNECTION_MIB


def test_all_ports_share_one_total():
    """Without ACLs, a large write is refused without effect, but a small one succeeds."""
    addresses = ["127.0.200.%d" % number for number in range(1, 6)]
    call = wire.rpc.encode(
        {"Seq": 1, "ServiceMethod": "Catalog.Register"}, {"Node": "x" * 1_000_000}
    )
    with Site(1) as cluster, contextlib.ExitStack() as stack:
        server, agent = cluster.servers[0], cluster.start_agent()
        before = peak_mib(server)
        flood(stack, plain(server), BODY, addresses[:2], 150)
        wait_idle(server)
        status, text = put(plain(server), addresses[0], "large", VALUE)
        while status == 200:  # The last refusal may have left enough memory for one value.
            server.call("DELETE", "/v1/kv/large")
            flood(stack, plain(server), BODY[:400_000], addresses[:1], 1)
            wait_idle(server)
            status, text = put(plain(server), addresses[0], "large", VALUE)
        assert (status, text) == (500, b"too many requests are in progress")
        assert server.request("GET", "/v1/kv/large")[0] == 404
        flood(stack, plain(server, SERVER_PORT), b"\0" + call[:-1000], addresses[2:], 150)
        wait_for("the refusal", lambda: "server port because " + REFUSAL in server.log(), 60)
        assert put(plain(server), addresses[0], "small", SMALL) == (200, b"true")
        assert agent.request("PUT", "/v1/kv/large", VALUE)[0] == 200
        assert peak_mib(server) - before < TOTAL_MIB


def exhaust_anonymous_part(stack, server):
    """Leaves no memory for a large request without a token from 127.0.0.1."""
    flood(stack, plain(server), BODY, ["127.0.0.1"], 100)
    wait_idle(server)
    flood(stack, plain(server), BODY[:110_000], ["127.0.0.1"], 30)
    wait_idle(server)
    assert REFUSAL in server.log()


def test_a_small_transaction_is_not_refused_for_what_its_handler_keeps():
    keys = ["k" * 450 + str(number) for number in range(128)]
    body = json.dumps([{"KV": {"Verb": "get-tree", "Key": key}} for key in keys])
    assert len(body) <= len(SMALL)
    with Site(1) as cluster, contextlib.ExitStack() as stack:
        exhaust_anonymous_part(stack, cluster.servers[0])
        assert cluster.servers[0].request("PUT", "/v1/txn", body)[0] == 200


def test_a_token_gets_a_large_response_over_http_2_during_a_flood(tmp_path):
    ca = CertificateAuthority(tmp_path)
    config = {**ca.files("server"), **HTTPS}
    with Site(1, config, acl=True) as cluster, contextlib.ExitStack() as stack:
        server = cluster.servers[0]
        server.store("large", VALUE)
        exhaust_anonymous_part(stack, server)
        url = "https://%s:%d/v1/kv/large?raw" % (server.address, floods.HTTPS_PORT)
        command = ["curl", "-sSk", "--http2", "--interface", "127.0.0.1", url]
        command += ["-H", "X-Consul-Token: " + cluster.token]
        assert subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout == VALUE


def test_a_pipelined_byte_does_not_keep_a_large_buffer():
    data = head(b"PUT /v1/session/renew/a", b"Content-Length: 1000000") + b" " * 1_000_000 + b"G"
    with Site(1) as cluster, contextlib.ExitStack() as stack:
        server = cluster.servers[0]
        before = peak_mib(server)
        for _ in range(100):
            assert flood(stack, plain(server), data, ["127.0.0.1"], 1)[0].recv(5) == b"HTTP/"
        assert peak_mib(server) - before < 30


@pytest.mark.parametrize("reads", [False, True], ids=["unread", "read"])
def test_large_responses_over_tls_hold_bounded_memory(tmp_path, reads):
    ca, size = CertificateAuthority(tmp_path), 8 << 20
    config = {**ca.files("server"), **HTTPS, "limits": {"kv_max_value_size": size}}
    with Site(1, config) as cluster, contextlib.ExitStack() as stack:
        server = cluster.servers[0]
        server.store("large", "x" * size)
        connect, before = secure(server, ca.context()), peak_mib(server)
        for _ in range(24):
            (link,) = flood(stack, connect, head(b"GET /v1/kv/large?raw"), ["127.0.0.1"], 1)
            if reads:
                with http.client.HTTPResponse(link) as response:
                    response.begin()
                    assert len(response.read()) == size
        wait_idle(server)
        assert peak_mib(server) - before < ANONYMOUS_MIB
