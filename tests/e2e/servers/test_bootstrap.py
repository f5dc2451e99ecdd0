"""Tests cluster bootstrap with servers that start late, restart or are misconfigured."""
import contextlib
import shutil
import socket
import socketserver
import threading
import time

from harness import PATIENT, SERF_PORT, Site, wait_for
from harness.topics.doctor import findings, finds
from harness.topics.raft import voters
from harness.topics.shims import preload_disk, set_disk

LOW_ID = "11111111-1111-1111-1111-111111111111"
HIGH_ID = "eeeeeeee-eeee-eeee-eeee-eeeeeeeeeeee"


def test_servers_that_start_late_or_restart_form_one_cluster():
    with contextlib.closing(Site(size=3)) as cluster:
        first, second, third = cluster.servers
        first.start()
        time.sleep(2)
        second.start()
        time.sleep(1)
        first.kill()  # It is still bootstrapping, and knows one other server by now.
        first.start()
        time.sleep(3)
        wait_for("an answer", lambda: first.leader() is not None, 60)
        assert first.leader() == ""
        third.start()
        cluster.wait_leader()
        first.store("k", "v")

        def peers_known():
            peers = {
                tuple(sorted(server.get_json("/v1/status/peers"))) for server in cluster.servers
            }
            return len(peers) == 1 and len(peers.pop()) == 3

        wait_for("one configuration with all", peers_known, 60)


def test_a_server_of_another_datacenter_is_logged_once():
    with Site(size=3) as cluster:
        outsider = cluster.servers[2]
        outsider.kill()
        cluster.extra = {"datacenter": "dc2"}
        outsider.start()

        def lines():
            return [
                line
                for line in outsider.log().split("---- started")[-1].splitlines()
                if "is in datacenter 'dc2'" in line
            ]

        wait_for("the complaint", lines, 60)
        time.sleep(6)
        # Expect at most one line per joined address, and one for the server port.
        assert len(lines()) <= 3
        cluster.servers[0].store("k", "v")


def test_servers_that_expect_different_numbers_form_no_cluster():
    with contextlib.closing(Site(size=3)) as cluster:
        for number, server in enumerate(cluster.servers):
            cluster.extra = {"bootstrap_expect": 2 if number == 0 else 3}
            server.start()
        wait_for(
            "the complaint",
            lambda: all("different bootstrap_expect" in server.log() for server in cluster.servers),
        )
        time.sleep(3)
        for server in cluster.servers:
            assert server.leader() == ""
            assert server.log().count("different bootstrap_expect") == 1


def test_servers_in_bootstrap_mode_form_one_cluster_and_never_a_second():
    with Site(
        3, {"bootstrap_expect": 1, "autopilot": {"server_stabilization_time": "1s"}}
    ) as cluster:
        first, *others = cluster.servers
        wait_for("all voters", lambda: len(voters(first)) == 3, 60)
        first.store("k", "v")
        assert len(finds(first, "bootstrap-set")["bootstrap-set"]["Nodes"]) == 3
        for server in cluster.servers:
            server.kill()
        shutil.rmtree(first.data_dir)
        first.start()
        wait_for("the wait", lambda: "may exist" in first.log().split("---- started")[-1], 60)
        assert first.leader() == ""
        for server in others:
            server.start()
        wait_for("the old data", lambda: first.request("GET", "/v1/kv/k?raw")[2] == b"v", 60)
        assert sum(one.log().count("bootstrapping the cluster") for one in cluster.servers) == 1


class Gate(socketserver.BaseRequestHandler):
    """Passes requests on to `server.target`. Until `server.open` is set, it drops those that
    contain `server.caller`. A join names its sender, and a request for the members does not."""

    def handle(self):
        request = self.request.recv(65536)
        if self.server.caller in request and not self.server.open:
            return
        with contextlib.suppress(OSError), socket.create_connection(self.server.target) as backend:
            backend.sendall(request)
            while data := backend.recv(65536):
                self.request.sendall(data)


def test_a_server_in_bootstrap_mode_waits_until_another_one_knows_it():
    """The other server yields to the lower node ID only if it knows this one. The gate prolongs the
    moment between a server's first request for the members and its join."""
    with contextlib.closing(Site(0)) as cluster:
        silent = [cluster.address_of(3), cluster.address_of(4)]
        entry = cluster.address_of(5)
        high = cluster.add_server({"bootstrap_expect": 1, "node_id": HIGH_ID, "retry_join": silent})
        low = cluster.add_server({"bootstrap_expect": 1, "node_id": LOW_ID, "retry_join": [entry]})
        gate = socketserver.ThreadingTCPServer((entry, SERF_PORT), Gate)
        gate.target, gate.caller, gate.open = (high.address, SERF_PORT), low.name.encode(), False
        gate.daemon_threads = True
        cluster.cleanup.enter_context(gate)
        threading.Thread(target=gate.serve_forever, args=(0.05,), daemon=True).start()
        cluster.cleanup.callback(gate.shutdown)

        high.start()
        wait_for("a response", lambda: high.leader() == "")
        low.start()
        wait_for("the wait", lambda: low.leader() or "about to bootstrap" in low.log())
        assert low.leader() == ""
        gate.open = True
        assert cluster.wait_leader() is low


def test_a_bootstrap_needs_more_than_half_of_the_join_addresses():
    with contextlib.closing(Site(4)) as cluster:
        first, second, third, _ = cluster.servers
        # The first server counts although it is not listed, and the second counts only once.
        addresses = [server.address for server in [second] + cluster.servers[1:]]
        cluster.extra = {"bootstrap_expect": 0}
        second.start()
        wait_for("a response", lambda: second.leader() == "", 60)
        cluster.extra = {"bootstrap_expect": 1, "retry_join": addresses}
        first.start()
        silent = "belong to one: %s. " % ", ".join(addresses[2:])
        wait_for("the wait", lambda: silent in first.log(), 60)
        assert first.leader() == ""
        cluster.extra = {"bootstrap_expect": 0}
        third.start()
        assert cluster.wait_leader() is first


def test_two_clusters_that_meet_both_report_it_and_keep_their_data():
    """The slow disk delays the new cluster's ID. Until its founder had that ID, it took the old
    servers for its own, and relayed its first write to them.

    The old leader adopts a server that has had no leader for three election timeouts. The old
    servers' timeouts are long, so that the founder elects itself first."""
    with Site(3, PATIENT, prepare=preload_disk) as cluster:
        first, second, _ = cluster.servers
        second.store("k", "old")
        cluster.wait_equal()
        first.kill()
        wait_for("the failure", lambda: "EventMemberFailed: " + first.name in second.log(), 60)
        cluster.wait_leader()
        shutil.rmtree(first.data_dir)
        cluster.extra = {"bootstrap_expect": 1, "retry_join": []}
        set_disk(first, "crawl")
        first.start()
        first.store("k", "new")
        set_disk(first, None)
        for server, value in ((first, b"new"), (second, b"old")):
            found = finds(server, "second-cluster", exactly=False)
            assert found["second-cluster"]["Severity"] == "critical"
            assert server.request("GET", "/v1/kv/k?raw")[2] == value
        first.kill()
        wait_for("its end", lambda: "second-cluster" not in findings(second), 60)
