"""Tests that clients that stop reading keep to their address's memory, and block nobody else."""
import contextlib
import http.client
import os
import socket
import time

from budgets import peak_mib
from harness import Site, setting_up, wait_for
from harness.tls import HTTPS, CertificateAuthority
from harness.topics import floods
from harness.topics.watchers import wait_idle

MIB = 1 << 20
WATCHES = 750
STREAM_WINDOW = 4 * MIB  # as in Go's client


def read(agent, path):
    link = http.client.HTTPConnection(*agent.endpoint(), 120, (floods.SOURCE, 0))
    with contextlib.closing(link):
        link.request("GET", path)
        response = link.getresponse()
        return response.status, len(response.read())


def test_another_program_can_read_beside_a_stopped_watcher(tmp_path):
    """Regression test: each wave of the watcher's responses kept the memory for another 30 s."""
    ca = CertificateAuthority(tmp_path)
    with Site(1, ca.files("server") | HTTPS) as site:
        server = site.servers[0]
        with setting_up():
            agent = site.start_agent()
            server.store("other", os.urandom(200_000))
            for number in range(24):
                server.store("watched/%d" % number, os.urandom(10_000))
            index = agent.request("GET", "/v1/kv/watched/?recurse")[1]["X-Consul-Index"]
        head = floods.head(b"GET", b"/v1/kv/watched/?recurse&index=" + index.encode())
        watches = b"".join(floods.frame(1, 5, 2 * number + 1, head) for number in range(WATCHES))
        with floods.connect_h2(agent, ca.context()) as stopped:
            stopped.sendall(floods.preface(STREAM_WINDOW) + watches)
            wait_for("the watches", lambda: server.gauge("rpc.queries_blocking") >= WATCHES, 60)
            server.store("watched/0", os.urandom(10_000))
            wait_for("a delayed response", lambda: "delaying responses" in agent.log(), 60)
            assert read(agent, "/v1/kv/other?raw") == (200, 200_000)
            wait_for("the eviction", lambda: "closing connections that do not read" in agent.log())


def test_the_listings_of_stalled_clients_count_against_their_address():
    """Regression test: they had a total of their own, and took over 200 MiB."""
    with Site(
        1, {"http_config": {"write_timeout": "10m"}}
    ) as site, contextlib.ExitStack() as stack:
        server = site.servers[0]
        for number in range(70):
            server.store("large/%d" % number, os.urandom(500_000))
        size = read(server, "/v1/kv/large/?recurse")[1]
        before = peak_mib(server)
        for _ in range(5):
            link = stack.enter_context(floods.connect(server, server.endpoint()[1]))
            link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
            link.sendall(b"GET /v1/kv/large/?recurse HTTP/1.1\r\nHost: x\r\n\r\n")
        wait_for("the copies", lambda: server.gauge("http.client_bytes") > 48 * MIB, 120)
        wait_idle(server)
        assert server.gauge("http.client_bytes") < 96 * MIB
        assert peak_mib(server) - before < 96
        assert read(server, "/v1/kv/large/?recurse") == (200, size)
        stack.close()
        wait_for("the memory to be free", lambda: server.gauge("http.client_bytes") < MIB, 60)


def test_slow_readers_behind_an_agent_get_listings_that_do_not_fit():
    """The server sees none of their progress, because the agent's buffers hide it."""
    with Site(1) as site, contextlib.ExitStack() as stack:
        server, responses, sizes = site.servers[0], [], [0, 0]
        with setting_up():
            agent = site.start_agent()
            for number in range(70):
                server.store("large/%d" % number, os.urandom(500_000))
            size = read(server, "/v1/kv/large/?recurse")[1]
        for _ in sizes:
            link = http.client.HTTPConnection(*agent.endpoint(), 120)
            stack.enter_context(contextlib.closing(link)).request("GET", "/v1/kv/large/?recurse")
            responses.append(link.getresponse())

        def read_some(count):
            for number, response in enumerate(responses):
                sizes[number] += len(response.read(count))

        def is_crowded():
            read_some(1024)
            return server.gauge("http.client_bytes") > 60 * MIB

        wait_for("the copies", is_crowded, 60)
        assert agent.gauge("http.client_bytes") > 200_000, "the account lacks what the link holds"
        for _ in range(70):  # longer than a direct client may read nothing
            read_some(1024)
            time.sleep(0.1)
        for _ in range(size // MIB + 1):
            read_some(MIB)
        assert sizes == [size, size]
