"""Tests that a cluster rejects a server with another cluster's data, and accepts it once its
data_dir is empty."""
import os

from harness import Site, wait_for
from workloads import GROWING, configuration, wait_voters


def name_stray(server):
    server.name = "stray-%d" % server.number


def cluster_id(server):
    """Returns the cluster id that the server has saved, or None if there is none yet."""
    path = os.path.join(server.data_dir, "raft", "cluster-id")
    if not os.path.exists(path):
        return None
    with open(path, encoding="ascii") as file:
        return file.read().strip() or None


def wait_id(cluster):
    """Waits until all servers have saved the same cluster id, and returns it."""

    def common():
        ids = {cluster_id(server) for server in cluster.servers}
        return ids.pop() if len(ids) == 1 else None

    return wait_for("one cluster id", common, 60)


def test_a_server_of_a_dead_cluster_joins_another_one_only_with_an_empty_data_dir():
    # Known risk (hashicorp/consul `joinConsulServer`): a server from a defunct cluster joins
    # another cluster with its old log.
    with Site(3, GROWING) as ours, Site(3, prepare=name_stray) as theirs:
        for number in range(5):
            assert ours.servers[0].put("k/ours/%d" % number, "1")
            assert theirs.servers[0].put("k/theirs/%d" % number, "1")
        own, other = wait_id(ours), wait_id(theirs)
        assert own != other
        for server in theirs.servers:
            server.kill()
        stray = theirs.servers[0]
        stray.extra["retry_join"] = [server.address for server in ours.servers]
        stray.start()
        wait_for(
            "a refusal in the server's log",
            lambda: "belongs to cluster " + own in stray.log() and "#two-sets" in stray.log(),
        )
        for server in ours.servers:
            wait_for(
                "a refusal in the log of " + server.name,
                lambda log=server.log: "belongs to cluster " + other in log()
                and "#two-sets" in log(),
            )
        assert len(configuration(ours)) == 3
        assert stray.name not in {
            one["Name"] for one in ours.servers[0].get_json("/v1/agent/members")
        }
        # The server has crashed, so it serves nothing without a leader of its own cluster.
        assert stray.request("GET", "/v1/kv/k/ours/?keys&stale", timeout=60)[0] == 500

        for server in ours.servers:  # The cluster id must survive a restart of all servers.
            server.kill()
        for server in ours.servers:
            server.start()
        ours.wait_leader()
        assert wait_id(ours) == own

        stray.replace()
        wait_voters(ours, ours.servers + [stray])
        wait_for("its cluster id", lambda: cluster_id(stray) == own, 60)
        wait_for(
            "their keys",
            lambda: stray.get_json("/v1/kv/k/?keys&stale")
            == ["k/ours/%d" % number for number in range(5)],
        )
