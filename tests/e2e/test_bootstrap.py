"""Tests cluster bootstrap with servers that start late, restart or are misconfigured."""
import time

from cluster import Cluster, wait_for


def test_servers_that_start_late_or_restart_form_one_cluster():
    cluster = Cluster(size=3)
    try:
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
    finally:
        cluster.close()


def test_a_server_of_another_datacenter_is_logged_once():
    with Cluster(size=3) as cluster:
        outsider = cluster.servers[2]
        outsider.kill()
        cluster.extra = {"datacenter": "dc2"}
        outsider.start()

        def lines():
            return [
                line
                for line in outsider.log().split("---- started")[-1].splitlines()
                if "is in datacenter 'dc2', but" in line
            ]

        wait_for("the complaint", lines, 60)
        time.sleep(6)
        # Expect at most one line per joined address, and one for the server port.
        assert len(lines()) <= 3
        cluster.servers[0].store("k", "v")


def test_servers_that_expect_different_numbers_form_no_cluster():
    cluster = Cluster(size=3)
    try:
        for number, server in enumerate(cluster.servers):
            cluster.extra = {"bootstrap_expect": 2 if number == 0 else 3}
            server.start()
        wait_for(
            "the complaint",
            lambda: all("different bootstrap_expect" in server.log() for server in cluster.servers),
            60,
        )
        time.sleep(3)
        for server in cluster.servers:
            assert server.leader() == ""
            assert server.log().count("different bootstrap_expect") == 1
    finally:
        cluster.close()
