"""Tests that a server rebuilds its state in memory at each start, and that it never answers from a
state that is older than one that it has served."""
import pathlib
import shutil

import pytest

from harness import Site, wait_for
from harness.acl import MASTER, settings
from harness.topics.raft import SNAPSHOTS, lookups, register, store_mib, take_snapshot
from harness.topics.storage import VALUE


def start(server):
    server.start()
    wait_for("the start", lambda: server.request("GET", "/v1/status/leader")[0] == 200, 60)


@pytest.fixture(name="pair")
def pair_with_an_old_snapshot():
    """Two servers, of which the second is down. The first one's snapshot has a former address."""
    with Site(2, {**SNAPSHOTS, "performance": {"rpc_hold_timeout": "500ms"}}) as cluster:
        server, other = cluster.servers
        register(server, "192.0.2.1")
        take_snapshot(server)
        register(server, "192.0.2.2")
        other.kill()
        yield server, other


def test_a_restarted_server_does_not_respond_without_a_leader(pair):
    server, other = pair
    for stop in (server.stop, server.kill):
        stop()
        start(server)
        assert lookups(server) == (None, None)
    backup = server.cli("snapshot", "save", "-stale", "backup.snap")
    assert backup.returncode == 1 and "No cluster leader" in backup.stderr
    other.start()
    wait_for("the current state", lambda: lookups(server) == ("192.0.2.2", "192.0.2.2"), 60)


def test_a_server_that_lost_its_files_does_not_deny_that_names_exist(pair):
    server, _ = pair
    server.stop()
    shutil.rmtree(server.data_dir)
    start(server)
    assert lookups(server) == (None, None)


def test_an_operator_can_diagnose_a_crashed_server_without_a_quorum():
    acl = settings({"initial_management": MASTER})
    with Site(2, {**acl, "raft_snapshot_interval": "2s"}) as cluster:
        server, other = cluster.servers
        server.store("k", "v")
        snapshots = pathlib.Path(server.data_dir, "snapshots")
        wait_for(
            "a snapshot with the token",
            lambda: any(
                cluster.token.encode() in path.read_bytes() for path in snapshots.glob("*.snapshot")
            ),
        )
        other.kill()
        server.kill()
        start(server)
        assert len(server.get_json("/v1/status/peers")) == 2
        assert len(server.get_json("/v1/operator/raft/configuration?stale")["Servers"]) == 2
        assert b"no-leader" in server.request("GET", "/v1/operator/doctor?stale&quick")[2]
        assert server.get_json("/v1/agent/self")


def test_an_agent_keeps_its_result_while_the_only_server_is_not_current():
    with Site(2, {**SNAPSHOTS, "performance": {"rpc_hold_timeout": "500ms"}}) as cluster:
        server, other = cluster.servers
        agent = cluster.start_agent()
        register(server, "192.0.2.1")
        take_snapshot(server)
        register(server, "192.0.2.2")
        wait_for("the agent", lambda: lookups(agent) == ("192.0.2.2", "192.0.2.2"), 60)
        other.kill()
        server.kill()
        start(server)
        wait_for("the connection", lambda: agent.get_json("/v1/status/peers"), 60)
        for _ in range(4):
            assert lookups(agent) == ("192.0.2.2", None)


def test_memory_is_returned_after_a_large_delete():
    with Site(1) as cluster:
        server = cluster.wait_leader()
        register(server, "192.0.2.1")
        for number in range(60):
            server.store("large/%d" % number, VALUE)
        assert lookups(server) == ("192.0.2.1", "192.0.2.1") and store_mib(server) > 25
        assert server.request("DELETE", "/v1/kv/large/?recurse")[0] == 200
        wait_for("less memory", lambda: store_mib(server) < 3, 60)
        register(server, "192.0.2.2")
        assert lookups(server) == ("192.0.2.2", "192.0.2.2")


def limit_memory(server, mib=1024):
    """Makes the server's next process see this cgroup limit, and a /dev/shm of 1 MiB."""
    script = """mount -t tmpfs -o size=1m none /dev/shm && mount -t tmpfs none /sys/fs/cgroup &&
        (cd /sys/fs/cgroup && mkdir memory &&
         echo $0 | tee memory.max > memory/memory.limit_in_bytes) && exec "$@" """
    server.wrapper = ["unshare", "-m", "sh", "-c", script, str(mib << 20)]


@pytest.mark.parametrize("source", ["snapshot", "log"])
def test_a_state_that_does_not_fit_is_reported_at_startup(source):
    with Site(1, SNAPSHOTS, prepare=limit_memory) as cluster:
        server = cluster.wait_leader()
        for number in range(16):
            server.store("large/%d" % number, VALUE)
        if source == "snapshot":
            take_snapshot(server)
        server.stop()
        limit_memory(server, 8)
        server.start()
        wait_for("the error", lambda: "Give this server more memory" in server.log(), 60)
        if source == "snapshot":
            server.process.wait_exit(1)
        else:
            server.stop()
        limit_memory(server, 1024)
        start(server)
        assert server.request("GET", "/v1/kv/large/15?raw&stale")[2] == VALUE


def test_a_follower_that_runs_out_of_memory_says_so_and_stops_no_write():
    with Site(3, prepare=limit_memory) as cluster:
        small, other, _ = cluster.servers
        small.stop()
        for number in range(16):
            other.store("large/%d" % number, VALUE)
        limit_memory(small, 8)
        small.start()
        wait_for("the error", lambda: "Give this server more memory" in small.log(), 60)
        register(other, "192.0.2.1")
        wait_for("another server's data", lambda: "this server is behind, so" in small.log(), 60)
        small.stop()
        limit_memory(small, 1024)
        small.start()
        cluster.wait_equal(60)
