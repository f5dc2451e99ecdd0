"""Tests that snapshots keep the Raft log short, and that they restore a server that has fallen
behind or lost its state."""
import os
import time

import pytest

from harness import Site, wait_for

pytestmark = pytest.mark.default

# Take a snapshot every few hundred entries, so that each test sees many.
EXTRA = {
    "raft_snapshot_threshold": 300,
    "raft_snapshot_interval": "200ms",
    "raft_trailing_logs": 100,
}


def write(server, first, count):
    for number in range(first, first + count):
        server.store("k/%04d" % (number % 500), "%d" % number)


def snapshots(server):
    directory = os.path.join(server.data_dir, "snapshots")
    return [name for name in os.listdir(directory) if name.endswith(".snapshot")]


def test_a_server_that_fell_behind_the_log_gets_a_snapshot():
    with Site(size=3, extra=EXTRA) as cluster:
        leader = cluster.wait_leader()
        victim = cluster.others(leader)[0]
        write(leader, 0, 100)
        victim.kill()
        write(leader, 100, 2000)
        wait_for("the leader's snapshots", lambda: len(snapshots(leader)) == 2, 60)
        victim.start()
        cluster.wait_leader()
        cluster.wait_equal()
        assert "snapshot installed" in victim.log()
        # The server must then work like any other: it takes part in a quorum and survives a
        # restart.
        other = next(server for server in cluster.servers if server not in (leader, victim))
        other.kill()
        write(cluster.wait_leader(), 2100, 50)
        victim.kill()
        victim.start()
        cluster.wait_leader()
        write(victim, 2150, 50)
        other.start()
        cluster.wait_leader()
        cluster.wait_equal()


def test_the_state_is_loaded_from_a_snapshot_and_the_log():
    with Site(size=3, extra=EXTRA) as cluster:
        write(cluster.wait_leader(), 0, 1500)
        cluster.wait_equal()
        for victim in cluster.servers:
            wait_for("a snapshot", lambda one=victim: snapshots(one), 60)
            victim.kill()
            victim.start()
            cluster.wait_leader()
            cluster.wait_equal()
            assert "loading the state from a snapshot" in victim.log()


@pytest.mark.system
def test_kills_while_snapshots_are_taken_and_installed_lose_nothing():
    with Site(size=3, extra=EXTRA) as cluster:
        write(cluster.wait_leader(), 0, 10)
        cluster.wait_equal()
        number = 0
        for _ in range(8):
            victim = cluster.servers[number // 400 % 3]
            victim.kill()
            write(cluster.wait_leader(), number, 400)
            number += 400
            victim.start()
            time.sleep(0.15)  # Aim to kill it while it fetches or installs the snapshot.
            victim.kill()
            victim.start()
            cluster.wait_leader()
        cluster.wait_equal()
        entries = cluster.servers[0].get_json("/v1/kv/k/?recurse")
        assert len(entries) == 500
