"""Tests HTTP/2 on the HTTPS port, and that one client's blocking queries cannot lock out
another."""
import collections
import gzip
import json
import os
import resource
import socket
import ssl
import subprocess

import h2.config
import h2.connection
import h2.events
import pytest

from harness import HTTP_PORT, PATIENT, Site, wait_for
from harness.tls import HTTPS, CertificateAuthority

LIMIT = 20  # limits.http_max_conns_per_client, which allows 200 blocking queries
FOREVER = "?index=999999999&wait=5m"


@pytest.fixture(name="ca", scope="module")
def create_ca(tmp_path_factory):
    return CertificateAuthority(tmp_path_factory.mktemp("ca"))


@pytest.fixture(name="cluster", scope="module")
def start_cluster(ca):
    settings = {
        **ca.files("server"),
        **HTTPS,
        "limits": {"http_max_conns_per_client": LIMIT},
        "http_config": {"allow_write_http_from": ["127.0.0.1/32"]},
    }
    with Site(1, {**settings, **PATIENT}) as cluster:
        cluster.start_agent(settings).store("ready", "1")
        yield cluster


@pytest.fixture(name="node", params=["server", "agent"])
def choose_node(request, cluster):
    node = (cluster.servers if request.param == "server" else cluster.agents)[0]
    wait_for(
        "the connections of earlier tests to close",
        lambda: node.gauge("http.connections") < 10,
        60,
    )
    return node


class Response:
    def __init__(self):
        self.headers, self.body, self.ended, self.reset = {}, b"", False, None

    @property
    def status(self):
        return int(self.headers[":status"])


class Client:
    """An HTTP/2 client that sends whatever headers it is given."""

    def __init__(self, node, ca, source="127.0.0.1"):
        context = ca.context()
        context.set_alpn_protocols(["http/1.1", "h2"])
        self.socket = context.wrap_socket(
            socket.create_connection((node.address, 8501), 60, (source, 0))
        )
        assert self.socket.selected_alpn_protocol() == "h2"
        self.h2 = h2.connection.H2Connection(
            h2.config.H2Configuration(
                header_encoding="utf-8",
                validate_outbound_headers=False,
                normalize_outbound_headers=False,
            )
        )
        self.h2.initiate_connection()
        self.responses = collections.defaultdict(Response)
        self.stalled = set()  # the streams whose window is not reopened
        while self.h2.remote_settings.max_concurrent_streams != 1000:
            self.read()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def read(self):
        self.socket.sendall(self.h2.data_to_send())
        data = self.socket.recv(65536)
        if not data:
            raise ConnectionResetError
        for event in self.h2.receive_data(data):
            if isinstance(event, h2.events.ResponseReceived):
                self.responses[event.stream_id].headers = dict(event.headers)
            elif isinstance(event, h2.events.DataReceived):
                self.responses[event.stream_id].body += event.data
                if event.stream_id not in self.stalled:
                    self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, (h2.events.StreamEnded, h2.events.StreamReset)):
                self.responses[event.stream_id].ended = True
                self.responses[event.stream_id].reset = getattr(event, "error_code", None)

    def begin(self, method, path, body=None, headers=()):
        stream = self.h2.get_next_available_stream_id()
        self.h2.send_headers(
            stream,
            [
                (":method", method),
                (":scheme", "https"),
                (":authority", "node"),
                (":path", path),
                *headers,
            ],
            end_stream=body is None,
        )
        while body is not None and not self.responses[stream].ended:
            size = min(self.h2.local_flow_control_window(stream), 16384)
            if size == 0:
                self.read()
                continue
            self.h2.send_data(stream, body[:size], end_stream=len(body) <= size)
            body = body[size:] or None
        self.socket.sendall(self.h2.data_to_send())
        return stream

    def wait(self, stream):
        while not self.responses[stream].ended:
            self.read()
        return self.responses[stream]

    def __call__(self, *arguments, **more):
        return self.wait(self.begin(*arguments, **more))


def test_responses_equal_those_of_http_1(node, ca):
    with Client(node, ca) as client:
        for number in range(4):
            value = os.urandom(500_000)
            length = (
                [("content-length", str(len(value))), ("expect", "100-continue")]
                if number % 2
                else []
            )
            assert client("PUT", "/v1/kv/large/%d" % number, value, length).body == b"true"
            assert client("GET", "/v1/kv/large/%d?raw" % number).body == value
        for method, path in (
            ("GET", "/v1/kv/large/?recurse"),
            ("GET", "/v1/kv/none"),
            ("HEAD", "/v1/status/leader"),
            ("POST", "/v1/kv/k"),
            ("GET", "/v1//status/leader"),
            ("GET", "/v1/agent/services"),
        ):
            status, headers, body = node.request(method, path)
            response = client(method, path)
            assert (response.status, response.body) == (status, body)
            assert set(response.headers) - {":status"} == {name.lower() for name in headers} - {
                "transfer-encoding",
                "connection",
            }
        packed = client("GET", "/v1/kv/large/?recurse", headers=[("accept-encoding", "gzip")])
        assert json.loads(packed.body) == node.get_json("/v1/kv/large/?recurse")
        assert (
            client("PUT", "/v1/kv/huge", bytes(2_000_000), [("content-length", "2000000")]).status
            == 413
        )
        assert client("PUT", "/v1/snapshot", client("GET", "/v1/snapshot").body).status == 200


def test_curl_negotiates_the_version(node, ca):
    for option, version in (("--http2", b"2"), ("--http1.1", b"1.1")):
        done = subprocess.run(
            [
                "curl",
                "-sSk",
                "--noproxy",
                "*",
                option,
                "-XPUT",
                "-dx",
                "-w",
                " %{http_version}",
                "https://%s:8501/v1/kv/curl" % node.address,
            ],
            capture_output=True,
            timeout=60,
            check=True,
        )
        assert done.stdout == b"true " + version
    context = ca.context()
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["h2"])
    with context.wrap_socket(socket.create_connection((node.address, 8501), 60)) as connection:
        assert connection.selected_alpn_protocol() == "h2"


def test_the_client_address_restricts_writes(node, ca):
    with Client(node, ca, "127.0.0.2") as client:
        assert client("PUT", "/v1/kv/restricted", b"x").body == b"Access is restricted"
        assert client("GET", "/v1/kv/restricted").status == 404


def test_fields_cannot_smuggle_a_request(node, ca):
    hidden = "PUT /v1/kv/smuggled HTTP/1.1\r\nHost: x\r\n\r\n"
    for path, body, headers in (
        ("/", None, [("x", "y\r\n\r\n" + hidden)]),
        ("/ HTTP/1.1\r\nHost: x\r\n\r\n" + hidden, None, []),
        ("/", hidden.encode(), [("content-length", "0")]),
        ("/", b"0\r\n\r\n" + hidden.encode(), [("transfer-encoding", "chunked")]),
    ):
        with Client(node, ca) as client:
            assert client("GET", path, body, headers).ended
            assert client("GET", "/v1/kv/smuggled?consistent").status == 404


def test_a_stalled_stream_delays_no_other(node, ca):
    node.store("stall", bytes(400_000))
    with Client(node, ca) as client:
        client.h2.increment_flow_control_window(1 << 20)
        client.stalled.add(stream := client.begin("GET", "/v1/kv/stall?raw"))
        log = client.begin("GET", "/v1/agent/monitor?loglevel=debug")
        assert len(client("GET", "/v1/kv/stall?raw").body) == 400_000
        while len(client.responses[stream].body) < 65535 or not client.responses[log].headers:
            client.read()
        client.h2.increment_flow_control_window(400_000, stream)
        assert len(client.wait(stream).body) == 400_000


def test_blocking_queries_share_a_connection_and_are_limited(node, ca):
    index = node.request("GET", "/v1/kv/woken?recurse")[1]["X-Consul-Index"]
    with Client(node, ca) as client:
        woken = client.begin("GET", "/v1/kv/woken?recurse&wait=5m&index=" + index)
        streams = [
            client.begin("GET", "/v1/health/service/s%d%s" % (number, FOREVER))
            for number in range(10 * LIMIT)
        ]
        assert client.wait(streams.pop()).status == 429
        assert client("PUT", "/v1/kv/woken", node.name.encode()).body == b"true"
        assert client.wait(woken).status == 200
        assert not any(client.responses[stream].ended for stream in streams)
        for stream in streams:
            client.h2.reset_stream(stream)
        assert client("GET", "/v1/health/service/s?index=999999999&wait=1ms").status == 200
        wait_for("the cancelled queries to end", lambda: node.gauge("http.connections") < 10, 60)


def watch(node, path):
    connection = socket.create_connection((node.address, HTTP_PORT), 60)
    connection.sendall(b"GET %s HTTP/1.1\r\nHost: x\r\n\r\n" % path.encode())
    return connection


def refused(connections, status=429):
    def is_refused(connection):
        connection.setblocking(False)
        try:
            return connection.recv(12, socket.MSG_PEEK) == b"HTTP/1.1 %d" % status
        except BlockingIOError:
            return False

    return sum(map(is_refused, connections))


def test_watches_in_plain_http_leave_connections_for_patroni(node):
    node.pause()  # The node then finds a burst of connections, with Patroni's at the end.
    watches = [
        watch(node, "/v1/health/service/s%d%s" % (number, FOREVER)) for number in range(8 * LIMIT)
    ]
    patroni = watch(node, "/v1/kv/ready")
    node.resume()
    assert patroni.recv(12) == b"HTTP/1.1 200" and refused(watches) == 0
    watches += [
        watch(node, "/v1/health/service/s%d%s" % (number, FOREVER)) for number in range(4 * LIMIT)
    ]
    wait_for("the excess to be refused", lambda: refused(watches) == 2 * LIMIT, 60)
    assert node.request("GET", "/v1/kv/ready?index=999999999&wait=1ms")[0] == 200
    keys = [watch(node, "/v1/kv/k%d%s" % (number, FOREVER)) for number in range(2 * LIMIT)]
    # Patroni retries only status 500.
    wait_for("the excess to be refused", lambda: refused(keys, 500) >= 3 * LIMIT // 2, 60)
    assert node.put("leader", "x")
    for connection in (*watches, *keys, patroni):
        connection.close()


def test_the_first_queries_of_watches_leave_connections_for_patroni(node):
    """Regression test: the first query of Prometheus for each service has no index. Its connections
    then stayed idle in the general limit, and all other clients of the host got status 429."""
    watches = [
        watch(node, "/v1/health/service/s%d?stale=&wait=120000ms" % number)
        for number in range(2 * LIMIT)
    ]
    assert {connection.recv(12) for connection in watches} == {b"HTTP/1.1 200"}
    assert node.put("leader", "x")
    for connection in watches:
        connection.close()


def test_watches_leave_file_descriptors_for_other_requests(node):
    limits = resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (200, limits[1]))
    watches = []
    try:
        while not refused(watches):
            watches.append(watch(node, "/v1/health/service/s" + FOREVER))
            assert node.put("leader", "x")
    finally:
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, limits)
        for connection in watches:
            connection.close()
    assert len(watches) < 100


def test_a_stopping_agent_completes_its_streams(cluster, ca):
    agent = cluster.start_agent(cluster.agents[0].extra)
    with Client(agent, ca) as client:
        stream = client.begin("GET", "/v1/kv/ready" + FOREVER)
        client("GET", "/v1/kv/ready")
        assert agent.stop() == 1  # SIGTERM without leave_on_terminate
        # The h2 library rejects all frames after a GOAWAY, although RFC 9113 allows them.
        data = client.socket.makefile("rb").read()
    frames = []
    while data:
        frames.append(
            (
                data[3],
                int.from_bytes(data[5:9], "big"),
                data[9 : 9 + int.from_bytes(data[:3], "big")],
            )
        )
        data = data[9 + len(frames[-1][2]) :]
    assert any(kind == 7 for kind, _, _ in frames)
    assert b'"Key":"ready"' in b"".join(
        payload for kind, number, payload in frames if (kind, number) == (0, stream)
    )


def test_the_service_discovery_of_prometheus_fits_on_one_connection(ca):
    """Sends the requests of Prometheus 2.34 for 320 services, with the default limits. Debian's
    Prometheus cannot take its place, because it is built without Consul discovery."""
    settings = {**ca.files("server"), **HTTPS}
    with Site(1, {**settings, **PATIENT}) as cluster:
        agent = cluster.start_agent(settings)

        def register(port):
            for first in range(0, 320, 64):
                operations = [
                    {
                        "Service": {
                            "Verb": "set",
                            "Node": "far",
                            "Service": {"ID": "p%d" % n, "Service": "p%d" % n, "Port": port},
                        }
                    }
                    for n in range(first, first + 64)
                ]
                assert agent.request("PUT", "/v1/txn", json.dumps(operations))[0] == 200

        def watch(name, query=""):
            return client.begin(
                "GET",
                "/v1/health/service/%s?%sstale=&wait=120000ms" % (name, query),
                headers=[("accept-encoding", "gzip")],
            )

        def ports(streams):
            responses = [client.wait(stream) for stream in streams]
            return [
                json.loads(
                    gzip.decompress(one.body) if "content-encoding" in one.headers else one.body
                )[0]["Service"]["Port"]
                for one in responses
            ]

        assert (
            agent.request(
                "PUT", "/v1/catalog/register", json.dumps({"Node": "far", "Address": "127.0.0.1"})
            )[0]
            == 200
        )
        register(1)
        with Client(agent, ca) as client:
            names = [
                name
                for name in json.loads(
                    client("GET", "/v1/catalog/services?stale=&wait=120000ms").body
                )
                if name != "consul"
            ]
            streams = [watch(name) for name in names]
            assert ports(streams) == [1] * 320
            streams = [
                watch(name, "index=%s&" % client.responses[stream].headers["x-consul-index"])
                for name, stream in zip(names, streams)
            ]
            register(2)  # This also shows that the host's other clients are served.
            assert ports(streams) == [2] * 320
