"""Tests clusters under load while servers are killed. No acknowledged write may be lost, and no
lock may have two holders."""
import base64
import concurrent.futures
import glob
import os
import random
import shutil
import signal
import threading
import time

import pytest

from harness import PATIENT, Site, wait_for
from workloads import (
    Locker,
    Writer,
    acknowledged,
    assert_never_held_twice,
    check_acknowledged,
    stop_all,
    writes_never_fail,
)

pytestmark = pytest.mark.disk

KILLS = 10


def test_kill_random_servers_under_load_loses_nothing():
    with Site() as cluster:
        writers = [Writer(cluster, "w%d" % i) for i in range(4)]
        for writer in writers:
            writer.start()
        for _ in range(KILLS):
            time.sleep(random.uniform(0.3, 1.0))
            victim = random.choice(cluster.live())
            victim.kill()
            time.sleep(random.uniform(0.2, 1.5))
            victim.start()
        cluster.wait_leader()
        wait_for("enough writes", lambda: acknowledged(writers) > 50, 60)
        stop_all(writers)
        cluster.wait_leader()
        for server in cluster.servers:
            check_acknowledged(server, writers)
        cluster.wait_equal()


def test_a_killed_cluster_comes_back_with_all_it_acknowledged():
    with Site(size=3) as cluster:
        writers = [Writer(cluster, "w%d" % i) for i in range(2)]
        for writer in writers:
            writer.start()
        wait_for("writes", lambda: acknowledged(writers) > 50, 60)
        for server in cluster.servers:
            server.process.send_signal(signal.SIGKILL)
        stop_all(writers)
        for server in cluster.servers:
            server.process.wait()
        assert acknowledged(writers) > 0
        for server in cluster.servers:
            server.start()
        cluster.wait_leader()
        for server in cluster.servers:
            check_acknowledged(server, writers)
        cluster.wait_equal()


def test_the_state_is_rebuilt_from_the_log():
    with Site(size=3) as cluster:
        for number in range(200):
            cluster.servers[0].store("k/%03d" % number, str(number))
        victim = cluster.servers[1]
        victim.kill()
        victim.start()
        cluster.wait_leader()
        cluster.wait_equal()
        assert len(victim.get_json("/v1/kv/k/?recurse&stale")) == 200


def test_a_lost_log_is_reported_and_replaced():
    snapshots = {"raft_snapshot_threshold": 1, "raft_snapshot_interval": "100ms"}
    with Site(size=3, extra=snapshots) as cluster:
        victim = cluster.servers[1]
        wait_for("a snapshot", lambda: glob.glob(victim.data_dir + "/snapshots/*.snapshot"), 60)
        victim.kill()
        shutil.rmtree(os.path.join(victim.data_dir, "raft"))
        victim.start()
        wait_for("the error", lambda: "/raft is missing" in victim.log(), 60)
        cluster.wait_leader()
        cluster.wait_equal()


def test_two_clients_never_hold_a_lock_at_the_same_time():
    with Site() as cluster:
        ending = threading.Event()
        lockers = [Locker(cluster, "client-%d" % i, ending) for i in range(2)]
        for locker in lockers:
            locker.start()
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            time.sleep(random.uniform(3, 6))
            victim = random.choice(cluster.live())
            victim.kill()
            time.sleep(random.uniform(0.5, 2))
            victim.start()
            if all(locker.held for locker in lockers):  # A failure need not wait for the end.
                assert_never_held_twice(lockers)
        wait_for(
            "enough lock grants",
            lambda: sum(len(locker.held) for locker in lockers) > 40
            and all(locker.held for locker in lockers),
        )
        stop_all(lockers)
        assert len(assert_never_held_twice(lockers)) > 20


def wait_no_relaying(cluster):
    """Waits until no server relays its requests, as it does just after a start. A relayed write
    can fail when the server that receives it stops."""

    def relays(server):
        log = server.log()
        return log.rfind("so it relays requests") > log.rfind("from its own data again")

    for server in cluster.servers:
        server.store("ready", "yes")
    wait_for("all servers to use their own data", lambda: not any(map(relays, cluster.servers)))


def test_a_graceful_stop_of_the_leader_fails_no_request_on_other_servers():
    with Site(extra=PATIENT) as cluster:
        for _ in range(3):
            wait_no_relaying(cluster)
            leader = cluster.wait_leader()
            with writes_never_fail(cluster.others(leader)) as wait_writes:
                wait_writes(20)
                leader.stop()
                wait_writes(3)
            leader.start()


def test_a_server_that_learns_late_of_a_handover_fails_no_write():
    """The followers cannot reach each other until the leader has exited. One of them takes over,
    and the other keeps forwarding its writes to the former leader."""
    with Site(size=3, extra=PATIENT, namespaces=True) as cluster:
        for _ in range(3):
            wait_no_relaying(cluster)
            leader = cluster.wait_leader()
            first, second = cluster.others(leader)
            with writes_never_fail([first, second]) as wait_writes:
                wait_writes(20)
                first.host.block(second.host)
                second.host.block(first.host)
                leader.stop()
                cluster.heal()
                wait_writes(3)
            leader.start()


def test_a_graceful_restart_loses_nothing():
    with Site(size=1) as cluster:
        server = cluster.servers[0]
        assert server.put("k", "v") is True
        server.stop()
        server.start()
        cluster.wait_leader()
        assert server.get_json("/v1/kv/k")[0]["Value"] == base64.b64encode(b"v").decode()


def test_without_a_leader_requests_wait_before_they_fail():
    with Site(size=3) as cluster:
        cluster.servers[0].store("k", "v")
        cluster.wait_equal()
        cluster.servers[1].kill()
        cluster.servers[2].kill()
        wait_for("the server to detect the lost quorum", lambda: cluster.servers[0].leader() == "")

        def send_request(request):
            method, path = request
            start = time.monotonic()
            status, _, body = cluster.servers[0].request(
                method, path, "x" if method == "PUT" else None
            )
            return path, status, body, time.monotonic() - start

        requests = (
            ("GET", "/v1/kv/k"),
            ("PUT", "/v1/kv/k"),
            ("GET", "/v1/kv/k?consistent"),
            ("GET", "/v1/kv/k?index=1&wait=1s"),
        )
        with concurrent.futures.ThreadPoolExecutor(len(requests)) as pool:
            for path, status, body, seconds in pool.map(send_request, requests):
                assert (status, body) == (500, b"No cluster leader"), path
                assert seconds > 5, path
        status, headers, _ = cluster.servers[0].request("GET", "/v1/kv/k?stale")
        assert status == 200
        assert headers["X-Consul-Knownleader"] == "false"
