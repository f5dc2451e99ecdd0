"""Tests ordinary operations that overlap. Each test stands for a fault that the swarm test in
tests/swarm has found, or for another one of its class.

The harness fails a test if a process crashes, and under ASan also if it leaks."""
import concurrent.futures
import contextlib
import fcntl
import gzip
import http.client
import pathlib
import random
import re
import signal
import socket
import ssl
import time

import dns.message
import dns.query
import pytest

from harness import PATIENT, SERVER_PORT, Site, acl, wait_for
from harness.topics import descriptors
from harness.topics.pauses import paused
from harness.topics.shims import preload_disk, set_disk

QUERY = dns.message.make_query("consul.service.consul", "A")
OUTSIDE_QUERY = dns.message.make_query("a.example", "A")


def ordinary_disk(agent):
    """The tests keep their files in memory. This makes each sync take 5 ms."""
    preload_disk(agent)
    set_disk(agent, "delay 5")


# --- A child process has copies of all descriptors while it starts ---


def test_an_agent_with_script_checks_survives_dns_over_tcp():
    checks = [{"name": "c%d" % i, "args": ["/bin/true"], "interval": "1s"} for i in range(20)]
    with Site(1) as site:
        agent = site.start_agent({"enable_local_script_checks": True, "checks": checks})
        address, port = agent.endpoint("dns")
        deadline = time.monotonic() + 4
        while time.monotonic() < deadline:
            assert dns.query.tcp(QUERY, address, 30, port).answer


def socket_inodes(agent):
    targets = descriptors.targets(agent.process.pid).values()
    return {int(target[8:-1]) for target in targets if target.startswith("socket:")}


@pytest.mark.parametrize("peer", ["http client", "dns client", "recursor"])
def test_a_closed_socket_is_not_polled_while_a_child_has_a_copy(peer):
    with socket.socket(type=socket.SOCK_DGRAM) as recursor:
        recursor.bind(("127.0.0.1", 0))
        recursor.settimeout(30)
        extra = {
            "recursors": ["%s:%d" % recursor.getsockname()],
            "dns_config": {"recursor_timeout": "60s"},
        }
        with Site(1, extra) as site:
            server = site.servers[0]
            pid = server.process.pid
            earlier = socket_inodes(server)
            if peer == "recursor":
                link = socket.socket(type=socket.SOCK_DGRAM)
                link.sendto(OUTSIDE_QUERY.to_wire(), server.endpoint("dns"))
                query, sender = recursor.recvfrom(512)
            else:
                link = socket.create_connection(server.endpoint(peer.split()[0]))

            def new_sockets():
                return (socket_inodes(server) - earlier) & descriptors.polled_inodes(pid)

            opened = wait_for("a new socket", new_sockets)
            with descriptors.copied(pid):
                if peer == "recursor":
                    response = dns.message.make_response(dns.message.from_wire(query))
                    recursor.sendto(response.to_wire(), sender)
                link.close()
                wait_for("the sockets to close", lambda: not opened & socket_inodes(server))
                assert not opened & descriptors.polled_inodes(pid)
            assert server.addresses("consul.service.consul")


def test_a_child_does_not_keep_the_locks_in_data_dir():
    with Site(1) as site:
        server = site.servers[0]
        with descriptors.copied(server.process.pid):
            server.stop()
            for name in (".lock", "raft/lock"):
                with pathlib.Path(server.data_dir, name).open("rb") as file:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)


# --- Limits and leaks ---


def test_an_agent_survives_a_reload_of_node_meta_and_services():
    """The node's write must wait while the services occupy all of the agent's writes."""

    def settings(release):
        services = [{"name": "app-%d" % number, "tags": [release]} for number in range(8)]
        return {"node_meta": {"release": release}, "services": services}

    with Site(3, prepare=ordinary_disk) as site:
        agent = site.start_agent(settings("v0"))

        def published():
            entry = site.servers[0].get_json("/v1/catalog/node/" + agent.name)
            tags = {service["Tags"][0] for service in entry["Services"].values()}
            return tags | {entry["Node"]["Meta"]["release"]}

        for release in ("v1", "v2", "v3", "v4", "v5"):
            agent.extra |= settings(release)
            agent.reload()
            wait_for("the new release", lambda: not agent.alive() or published() == {release})
            assert agent.alive()


def test_failed_lookups_of_a_prepared_query_leak_nothing():
    """The query has no token, and the server's token is unknown. ASan would report a leak."""
    with Site(1, acl=True) as site:
        server = site.servers[0]
        token = acl.grant(server, acl.READ_CATALOG)
        server.call("PUT", "/v1/agent/token/default", {"Token": token})
        server.call("POST", "/v1/query", {"Name": "servers", "Service": {"Service": "consul"}})
        wait_for("the name", lambda: server.addresses("servers.query.consul"))
        acl.revoke(server, token)
        wait_for("the revocation", lambda: not server.addresses("servers.query.consul"))
        for _ in range(20):
            assert not server.addresses("servers.query.consul")


# --- A stopping agent ends its streams ---


def test_a_log_stream_may_break_at_its_last_lines(tmp_path_factory):
    path = str(tmp_path_factory.mktemp("http") / "socket")

    def listen(agent):
        agent.extra["addresses"] = {"http": "%s unix://%s" % (agent.address, path)}

    with Site(1, prepare=listen) as site, socket.socket(socket.AF_UNIX) as link:
        link.connect(path)
        link.sendall(b"GET /v1/agent/monitor HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert link.recv(4096).startswith(b"HTTP/1.1 200")
        link.shutdown(socket.SHUT_RD)  # The agent notices this only when it writes.
        assert site.servers[0].stop() == 1


def test_an_agent_that_exits_by_itself_ends_its_blocking_queries():
    with Site(0) as site:
        extra = {"retry_join": ["127.0.0.1:1"], "retry_max": 10, "services": [{"name": "web"}]}
        agent = site.start_agent(extra, settled=False)
        agent.process.expect_exit(1)
        service = wait_for("the service", lambda: agent.get_json("/v1/agent/service/web"))
        assert agent.get_json("/v1/agent/service/web?hash=" + service["ContentHash"]) == service
        agent.process.wait_exit(1)


# --- A stopping server runs its event loop while it waits for a snapshot ---


def begin_slow_snapshot(server):
    """Returns once the server is writing a snapshot, which lasts until the disk's fault ends."""
    set_disk(server, "snapshots")
    directory = pathlib.Path(server.data_dir, "snapshots")

    def is_writing():
        server.store("key", str(time.monotonic()))
        return list(directory.glob("*.new"))

    wait_for("a snapshot", is_writing)


SNAPSHOTS = {"raft_snapshot_threshold": 4, "raft_snapshot_interval": "1s"}


def test_a_stopping_server_ends_late_writes_and_refuses_a_reload():
    coordinate = {"Vec": [0.001] * 8, "Error": 1, "Adjustment": 0, "Height": 0.001}
    with Site(1, SNAPSHOTS, prepare=preload_disk) as site:
        server = site.servers[0]
        begin_slow_snapshot(server)
        server.call("PUT", "/v1/coordinate/update", {"Node": server.name, "Coord": coordinate})
        due = time.monotonic() + 5  # A timer then proposes the coordinate, and logs nothing.
        time.sleep(3)
        server.process.terminate()
        wait_for("the shutdown", lambda: "Requesting shutdown" in server.log())
        server.process.send_signal(signal.SIGHUP)
        time.sleep(max(0.2, due + 0.2 - time.monotonic()))
        set_disk(server, None)
        assert server.process.wait() == 1
        assert "Reloading configuration" not in server.log()


def test_signals_that_arrive_during_a_reload_share_the_next_one():
    services = [{"name": "s%d" % number} for number in range(500)]
    with Site(1, {"services": services}) as site:
        server = site.servers[0]

        def events():
            """Has an "s" for each signal, and an "r" for each reload."""
            lines = re.findall("signal=hangup|Reloading configuration", server.log())
            return "".join("r" if line.startswith("R") else "s" for line in lines)

        def signals_have_shared():
            for _ in range(10):
                server.process.send_signal(signal.SIGHUP)
                time.sleep(0.001)  # The kernel merges signals that it has not yet delivered.
            return "ssr" in events()

        wait_for("a shared reload", signals_have_shared)
        wait_for("a reload after the last signal", lambda: events().endswith("r"))


def test_a_server_that_exits_by_itself_serves_no_further_request():
    with Site(1, SNAPSHOTS, prepare=preload_disk) as site:
        server = site.servers[0]
        server.kill()
        server.extra |= {"retry_join": ["127.0.0.1:1"], "retry_max": 15}
        server.start()
        server.process.expect_exit(1)
        begin_slow_snapshot(server)
        wait_for("the shutdown", lambda: "Requesting shutdown" in server.log())
        with pytest.raises(ConnectionError):
            server.request("GET", "/v1/agent/services")
        set_disk(server, None)
        server.process.wait_exit(1)


# --- The records of a Consul snapshot keep their indexes ---


@pytest.mark.parametrize("path", ["/v1/kv/a/0?raw", "/v1/kv/a/?recurse"])
def test_a_blocking_query_notices_a_restore_that_lowers_its_index(path):
    with Site(1) as site, concurrent.futures.ThreadPoolExecutor() as pool:
        server = site.servers[0]

        def read(query=""):
            _, headers, body = server.request("GET", path + query)
            return headers["X-Consul-Index"], body

        for number in range(8):  # The listing is long enough to be read in chunks.
            server.put("a/%d" % number, "old" * 100_000)
        saved = read()
        snapshot = server.request("GET", "/v1/snapshot?format=consul")[2]
        server.put("a/0", "new")
        blocking = "&wait=10m&index=" + read()[0]
        waiting = pool.submit(read, blocking)
        assert concurrent.futures.wait([waiting], 1.5).not_done
        assert server.request("PUT", "/v1/snapshot", snapshot)[0] == 200
        assert waiting.result() == saved
        assert read(blocking) == saved
        server.kill()
        server.start()
        site.wait_leader()
        assert read(blocking) == saved

        began = time.monotonic()
        assert read("&wait=2s&index=" + saved[0]) == saved
        assert time.monotonic() - began > 1.9


# --- Many relayed requests fail at once ---


def test_each_relayed_request_gets_its_whole_error_when_many_fail_at_once():
    """One iteration of the event loop has time to compress only some errors. The others are
    streamed. Some clients leave meanwhile, and the rest use their connections again."""
    settings = {
        "limits": {"http_max_conns_per_client": 1000},
        "performance": {"rpc_hold_timeout": "2s"},
    }
    with Site(1) as site, contextlib.ExitStack() as stack:
        agent = site.start_agent(settings)
        site.servers[0].kill()
        links = [http.client.HTTPConnection(*agent.endpoint(), timeout=30) for _ in range(800)]
        for link in links:
            stack.callback(link.close)
            link.connect()
        for _ in range(2):
            for link in links:
                method, body = random.choice([("GET", None), ("PUT", b"v"), ("PUT", [b"chunk"])])
                link.request(method, "/v1/kv/a", body, {"Accept-Encoding": "gzip"})
            agent.get_json("/v1/agent/self")  # This gives the agent time to read them.
            with paused(agent):
                time.sleep(2)
                for _ in range(50):
                    links.pop(random.randrange(len(links))).close()
            for link in links:
                response = link.getresponse()
                text = response.read()
                if response.headers["Content-Encoding"] == "gzip":
                    text = gzip.decompress(text)
                assert response.status == 500
                assert text.startswith((b"rpc error", b"No known Consul servers")), text


# --- A stopping server still completes TLS handshakes ---


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_a_waiting_write_is_not_sent_to_a_server_that_has_not_replied_to_the_hello(version):
    with Site(1, tls=True) as site, concurrent.futures.ThreadPoolExecutor() as pool:
        server, agent = site.servers[0], site.start_agent(PATIENT)
        files = site.ca.files("server")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(files["cert_file"], files["key_file"])
        context.maximum_version = version
        agent.store("k", "old")
        server.kill()
        wait_for("the loss of the server", lambda: "lost the connection" in agent.log())
        write = pool.submit(agent.request, "PUT", "/v1/kv/k", b"new")
        with socket.create_server((server.address, SERVER_PORT)) as listener:
            listener.settimeout(30)
            hellos = []
            for _ in range(3):
                link, _ = listener.accept()
                link.settimeout(30)
                with contextlib.suppress(OSError), link:  # The agent may give up an attempt.
                    link.recv(1)  # This byte announces TLS.
                    with context.wrap_socket(link, server_side=True) as secured:
                        hellos.append(secured.recv(4096))
        assert any(hellos)
        server.start()
        status, _, body = write.result()
        assert status == 200, body
