"""Tests that each server drops the log entries of lower feature levels after the level has risen,
and that this disturbs nothing."""
import os
import pathlib

import pytest

from harness import Site, wait_for
from harness.topics.raft import leader_besides, raft_stat
from harness.topics.releases import NEW_LEVEL, OLD_LEVEL
from harness.topics.storage import STEADY, TEXT, SmallDisk, frozen, on_own_volume

pytestmark = pytest.mark.deep

TAKEN, DROPPED = "snapshot taken", "dropped the log entries of lower feature levels"


def held_site(size):
    """Returns a site whose first server holds the level down."""
    site = Site(size, STEADY)
    site.servers[0].extra = {"feature_level_max": OLD_LEVEL}
    return site


def let_rise(server):
    """Restarts the server that holds the level down."""
    server.stop()
    server.extra = {}
    server.start()
    wait_for("the rise", lambda: server.gauge("server.feature_level") == NEW_LEVEL)


def segments(server):
    return sorted(pathlib.Path(server.data_dir, "raft").glob("*.wal"))


def has_old_entries(server):
    return any(TEXT in path.read_bytes() for path in segments(server))


def wait_dropped(server):
    wait_for("a trimmed log on " + server.name, lambda: not has_old_entries(server))


def restart_and_read(server):
    server.kill()
    server.start()
    wait_for("the key", lambda: server.request("GET", "/v1/kv/old?raw")[2] == TEXT)


def test_all_servers_drop_their_old_entries_under_writes_without_an_election():
    with held_site(3) as site:
        leader = leader_besides(site, site.servers[0])
        leader.store("old", TEXT)
        site.wait_equal()
        assert all(map(has_old_entries, site.servers))
        term = raft_stat(leader, "term")
        let_rise(site.servers[0])

        def all_have_dropped():
            assert leader.put("new", "value")
            return not any(map(has_old_entries, site.servers))

        wait_for("trimmed logs", all_have_dropped)
        assert [raft_stat(server, "term") for server in site.servers] == [term] * 3
        for server in site.servers:
            restart_and_read(server)
        for server in site.servers:
            assert server.log().count(TAKEN) == server.log().count(DROPPED) == 1
            assert "snapshot installed" not in server.log()


def test_the_leader_keeps_the_entries_that_a_running_follower_lacks():
    site = held_site(5)
    behind = site.servers[-1]
    volume = on_own_volume(behind, "raft")
    with site:
        leader = site.servers[1]
        path = "/v1/operator/raft/transfer-leader?id=" + leader.node_id()
        wait_for("a leader", lambda: site.wait_leader() is leader or not leader.call("POST", path))
        site.wait_leader()
        leader.store("old", TEXT)
        site.wait_equal()
        term = raft_stat(leader, "term")
        with frozen(volume):
            let_rise(site.servers[0])
            wait_for("the leader's snapshot", lambda: TAKEN in leader.log())
            for server in site.servers[2:-1]:
                wait_dropped(server)
            assert leader.put("new", "value")
            assert has_old_entries(leader)
        for server in site.servers:
            wait_dropped(server)
        assert "snapshot installed" not in behind.log()
        assert raft_stat(leader, "term") == term


def test_the_work_continues_after_a_crash_before_the_snapshot_or_before_the_trim():
    site = held_site(1)
    (server,) = site.servers
    disk = SmallDisk(server, "snapshots", 8)
    with site:
        server.store("old", TEXT)
        (segment,) = segments(server)
        saved = pathlib.Path(site.dir, "segment")
        os.link(segment, saved)
        disk.fill()
        let_rise(server)
        wait_for("a failed snapshot", lambda: "cannot take a snapshot" in server.log())
        assert has_old_entries(server)
        disk.clear()
        restart_and_read(server)
        wait_dropped(server)

        server.kill()
        os.link(saved, segment)
        server.start()
        wait_dropped(server)
        restart_and_read(server)
        assert server.log().count(TAKEN) == 1


def test_a_server_with_little_space_keeps_serving_and_waits_for_more():
    site = held_site(1)
    (server,) = site.servers
    disk = SmallDisk(server, "raft", 128)
    with site:
        server.store("old", TEXT)
        (segment,) = segments(server)
        disk.fill(left_kib=segment.stat().st_size * 5 // 2 // 1024)
        let_rise(server)
        for _ in range(20):
            assert server.put("new", "value")
        assert segments(server) == [segment]
        disk.clear()
        wait_dropped(server)
