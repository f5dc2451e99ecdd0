"""Tests servers on small volumes, with the default settings for snapshots and the log."""
import concurrent.futures
import contextlib
import os
import re

import pytest

from harness import Site, wait_for
from harness.topics.patroni_records import MemberRecords
from harness.topics.storage import STEADY, SmallDisk, write_until_refused

VALUE = os.urandom(512 * 1024)


@contextlib.contextmanager
def cluster_on(*sizes, **extra):
    """Yields a running cluster and its volumes, which have `sizes` in MiB."""
    cluster = Site(len(sizes), STEADY | extra)
    disks = [SmallDisk(server, ".", mib) for server, mib in zip(cluster.servers, sizes)]
    with cluster:
        yield cluster, disks


def overwrite(server, mib, clients=4):
    """Writes `mib` MiB to two keys. Every write must succeed."""

    def write(number):
        status, _, body = server.request("PUT", "/v1/kv/key/%d" % (number % 2), VALUE, timeout=60)
        assert status == 200, body

    with concurrent.futures.ThreadPoolExecutor(clients) as pool:
        list(pool.map(write, range(2 * mib)))


def snapshots_of(server):
    return server.log().count("snapshot taken")


def segment_sizes(server):
    return {
        entry.stat().st_size
        for entry in os.scandir(os.path.join(server.data_dir, "raft"))
        if entry.name.endswith(".wal")
    }


def test_a_server_on_64_mib_keeps_accepting_writes():
    """Regression test: the log's files filled a small volume although the data did not grow."""
    with cluster_on(64) as (cluster, (disk,)):
        server = cluster.wait_leader()
        for stop in (server.stop, server.kill):
            overwrite(server, 100)
            stop()
            server.start()
            cluster.wait_leader()
        server.create_session(TTL="600s")
        assert not re.search("too small|almost full|is full", server.log())
        assert snapshots_of(server) < 40
        # A volume that is grown gets larger segments without a restart.
        disk.resize(256)
        overwrite(server, 20)
        assert 8 << 20 in segment_sizes(server)


def test_servers_with_different_volumes_stay_in_step():
    """The leader has the largest volume, so it does not slow down for the others."""
    with cluster_on(64, 128, 2048) as (cluster, _):
        small, medium, large = cluster.servers
        path = "/v1/operator/raft/transfer-leader?id=" + large.node_id()
        wait_for(
            "the large server to lead",
            lambda: cluster.wait_leader() is large
            or not cluster.wait_leader().request("PUT", path),
        )
        small.stop()
        overwrite(large, 80)
        small.start()  # It lacks more entries than its volume can hold.
        overwrite(large, 60)
        cluster.wait_equal(60)
        wait_for("a write through the small server", lambda: small.put("small", "1"), 60)
        assert snapshots_of(medium) > 0


def test_a_volume_that_another_program_fills_causes_no_snapshot_storm():
    with cluster_on(64) as (cluster, (disk,)):
        server = cluster.wait_leader()
        overwrite(server, 30, clients=1)
        disk.fill(left_kib=512)
        # The server gives up the entries that it kept for followers, and continues in that space.
        wait_for(
            "a trimmed log",
            lambda: os.statvfs(disk.path).f_bavail * os.statvfs(disk.path).f_frsize > 5 << 20,
        )
        before = snapshots_of(server)
        for number in range(300):
            server.store("small", str(number))
        assert snapshots_of(server) <= before + 1
        for number in range(60):
            server.store("key/0", VALUE)
        assert snapshots_of(server) <= before + 21  # A segment holds three of these values.


def test_a_volume_that_is_too_small_is_reported_at_startup():
    with cluster_on(24) as (cluster, (disk,)):
        server = cluster.wait_leader()
        assert "it has 24 MiB, but this server needs at least 64 MiB" in server.log()
        disk.resize(256)
        for number in range(32):
            server.store("key/%d" % number, VALUE)
        server.stop()
        disk.resize(80)
        server.start()
        cluster.wait_leader()  # A server that has state starts and votes in any case.
        warning = r"it has 80 MiB, but this server needs at least 13\d MiB"
        wait_for("the warning", lambda: re.search(warning, server.log()), 60)


@pytest.mark.parametrize("limits", [{}, {"state_max_size": 1 << 30}], ids=["default", "too high"])
@pytest.mark.deep
def test_patroni_and_deletes_go_on_after_a_client_has_filled_the_volume(limits):
    """Regression test: no snapshot fitted any more, so the log filled up and refused everything."""
    with cluster_on(64, limits=limits) as (cluster, _):
        server = cluster.wait_leader()
        MemberRecords(server, "pg", 1, "primary").lead()
        wait_for("the limit", lambda: server.gauge("state.logical_bytes"), 60)
        assert (
            write_until_refused(server, b"no space left for the state", VALUE[:50000], 2000) > 100
        )
        for _ in range(1000):
            server.store("service/pg/status", os.urandom(60000))
        # After that flood, the log may be waiting for a snapshot to finish.
        wait_for(
            "the delete", lambda: server.request("DELETE", "/v1/kv/fill/?recurse")[0] == 200, 10
        )
        server.store("key", VALUE)


def test_a_fast_client_cannot_make_the_state_too_large_for_its_snapshots():
    """Regression test: the leader learned the state's size too late to refuse the writes."""
    with cluster_on(64, limits={"state_max_size": 1 << 30}) as (cluster, _):
        server = cluster.wait_leader()
        wait_for("the limit", lambda: server.gauge("state.logical_bytes"), 60)
        accepted = write_until_refused(server, b"no space left for the state", VALUE, 200)
        # Two snapshots, a log of half their size and three segments of 2 MiB must fit.
        assert (accepted - 1) * len(VALUE) * 2.5 <= (64 - 6) << 20


def test_a_full_state_can_be_saved_and_restored():
    with cluster_on(64) as (cluster, _):
        server = cluster.wait_leader()
        wait_for("the limit", lambda: server.gauge("state.logical_bytes"), 60)
        overwrite(server, 30)
        write_until_refused(server, b"no space left for the state", VALUE[:50000], 2000)

        def restores():
            """The previous restore occupies the volume until the log has been trimmed."""
            status, _, body = server.request("PUT", "/v1/snapshot", archive, timeout=60)
            assert status == 200 or b"free disk space" in body, body
            if status != 200:  # An idle server takes no snapshot, and so does not trim its log.
                server.request("PUT", "/v1/kv/key/0", VALUE, timeout=60)
            return status == 200

        for _ in range(3):
            status, _, archive = server.request("GET", "/v1/snapshot", timeout=60)
            assert status == 200, archive
            wait_for("the restore", restores, 30)


def test_the_default_limit_follows_the_smallest_volume_but_stays_above_the_state():
    with cluster_on(256, 512) as (cluster, (disk, _)):
        large = cluster.servers[1]

        def limit_mib():
            return (large.gauge("state.bytes_max") or 0) / 2**20

        wait_for("an eighth of the smaller volume", lambda: limit_mib() == 32, 60)
        for number in range(24):
            large.store("key/%d" % number, VALUE)
        disk.resize(80)
        wait_for("a limit just above the state", lambda: 14 < limit_mib() < 17, 60)
        disk.resize(1024)
        wait_for("an eighth of the other volume", lambda: limit_mib() == 64, 60)
