"""Tests that a server whose files are unusable keeps its host working, and returns safely."""
import json
import os
import pathlib
import shutil
import subprocess

import pytest

from harness import SERVER_PORT, Site, wait_for
from harness.topics import storage
from harness.topics.doctor import acl, findings, finds
from harness.topics.raft import SNAPSHOTS, lookups, register, take_snapshot, voters
from harness.topics.storage import REPLACED, RESUMED, TEXT, UNUSABLE, VALUE, flip

SETTINGS = {
    **SNAPSHOTS,
    "raft_trailing_logs": 1,
    "autopilot": {"cleanup_dead_servers": False, "server_stabilization_time": "1s"},
}


def files(server, pattern):
    return sorted(pathlib.Path(server.data_dir).glob(pattern))


def contents(server):
    paths = files(server, "raft/*.wal") + files(server, "snapshots/*.snapshot")
    return {path: hash(path.read_bytes()) for path in paths}


def reads(server, key):
    return server.request("GET", "/v1/kv/%s?raw" % key)[2]


def failed_start(server):
    """Starts a server that must exit, and returns its log."""
    server.start()
    server.process.wait_exit(1)
    return server.log().split("---- started")[-1]


def trim_log(server):
    """Writes until the server needs its snapshot, because its first segment is gone."""
    first = files(server, "raft/*.wal")[0]
    wait_for("a new segment", lambda: server.put("k", VALUE) and files(server, "raft/*.wal")[1:])
    wait_for("the trim", lambda: server.put("k", "v") and not first.exists(), 60)


def damage_log(server):
    path = files(server, "raft/*.wal")[0]
    flip(path, path.read_bytes()[:8])


def damage_snapshots(server):
    for path in files(server, "snapshots/*.snapshot"):
        flip(path)


def remove_log(server):
    shutil.rmtree(os.path.join(server.data_dir, "raft"))


def remove_snapshots(server):
    # A running server may add a file while rmtree is at work, so the directory is moved first.
    removed = os.path.join(server.site.dir, "removed")
    os.rename(os.path.join(server.data_dir, "snapshots"), removed)
    shutil.rmtree(removed)


def test_each_kind_of_damage_is_repaired_from_the_other_servers():
    with Site(3, SETTINGS) as cluster:
        server, other, _ = cluster.servers
        server.store("early", TEXT)
        assert server.request("PUT", "/v1/agent/service/register", '{"Name": "db"}')[0] == 200
        trim_log(other)
        trim_log(server)
        before = voters(other)
        kinds = [damage_snapshots, damage_log, remove_snapshots, remove_log]
        for count, damage in enumerate(kinds, 1):
            server.stop()
            damage(server)
            old = {path.name for path in contents(server)}
            server.start()
            wait_for("the repair", lambda: server.log().count(REPLACED) == count, 60)
            wait_for("the promotion", lambda: voters(other) == before, 60)
            assert reads(server, "early") == TEXT
            assert "db" in server.get_json("/v1/agent/services")
            assert {path.name for path in files(server, "*/damaged/*")} == old
        logs = "".join(one.log() for one in cluster.servers)
        assert logs.count("demoting a server with unusable files") == len(kinds)
        finds(other, "disk-damage")
        cluster.wait_equal()


@pytest.mark.deep
def test_old_files_are_not_kept_if_space_is_short():
    with Site(3, SETTINGS) as cluster:
        server = cluster.servers[0]
        server.store("early", TEXT)
        server.stop()
        damage_log(server)
        # The file is sparse, so this takes no space.
        os.truncate(files(server, "raft/*.wal")[0], shutil.disk_usage(server.data_dir).free // 2)
        server.start()
        wait_for("the repair", lambda: REPLACED in server.log())
        assert not files(server, "raft/damaged/*")
        wait_for("the data", lambda: reads(server, "early") == TEXT)


def test_a_damaged_cluster_id_or_keyring_does_not_keep_a_server_out():
    with Site(2, {**SETTINGS, "encrypt": "A" * 43 + "="}) as cluster:
        server = cluster.servers[0]
        take_snapshot(server)
        server.stop()
        (path,) = files(server, "raft/cluster-id")
        cluster_id = path.read_text()
        path.write_text(cluster_id[:-8] + "0" * 8)
        files(server, "serf/local.keyring")[0].write_bytes(bytes(8))
        server.start()
        server.store("late", TEXT)
        wait_for("the repair", lambda: path.read_text() == cluster_id, 60)
        finds(server, "host-file", exactly=False)


def test_a_damaged_majority_changes_nothing_and_founds_nothing():
    with Site(3, SETTINGS) as cluster:
        empty, damaged, repaired = cluster.servers
        empty.store("early", TEXT)
        take_snapshot(damaged)
        cluster.wait_equal()
        for server in cluster.servers:
            server.stop()
        remove_log(damaged)
        damage_log(repaired)
        shutil.rmtree(empty.data_dir)
        before = contents(damaged), contents(repaired)
        cluster.extra = {**SETTINGS, "bootstrap_expect": 1}
        damaged.start()
        assert "no-cluster" not in finds(damaged, "files-unusable", exactly=False)
        empty.start()
        wait_for("the refusal", lambda: "another server has data" in empty.log(), 60)
        repaired.start()
        finds(repaired, "files-unusable", exactly=False)
        assert [server.leader() for server in cluster.servers] == [""] * 3
        assert (contents(damaged), contents(repaired)) == before

        repaired.stop()
        node_id = files(repaired, "node-id")[0].read_text()
        peers = [{"id": node_id, "address": repaired.address + ":%d" % SERVER_PORT}]
        pathlib.Path(repaired.data_dir, "raft/peers.json").write_text(json.dumps(peers))
        assert "remove its peers.json" in failed_start(repaired)
        damage_log(repaired)  # The bit changes back.
        repaired.start()
        wait_for("all voters", lambda: len(voters(repaired)) == 3, 60)
        assert reads(damaged, "early") == TEXT


def test_a_server_on_a_read_only_volume_serves_its_host(tmp_path):
    with storage.mounted(tmp_path) as volume:
        cluster = Site(3, SETTINGS | acl())
        server, other, _ = cluster.servers
        server.data_dir = volume
        with cluster:
            register(server, "192.0.2.1")
            server.stop()
            subprocess.run(["mount", "-o", "remount,ro", volume], check=True)
            server.start()
            server.store("late", TEXT)
            assert lookups(server) == ("192.0.2.1", "192.0.2.1")
            assert server.request("GET", "/v1/agent/self")[0] == 200
            assert server.request("GET", "/v1/kv/late", token="anonymous")[0] == 403
            for host in (server, other):
                found = finds(host, "files-unusable no-tolerance", exactly=False)
                assert found["files-unusable"]["Nodes"] == [server.name]
            assert len(voters(other)) == 3

            subprocess.run(["mount", "-o", "remount,rw", volume], check=True)
            wait_for("the files", lambda: RESUMED in server.log())
            wait_for("the end of the finding", lambda: "files-unusable" not in findings(other))
            cluster.wait_equal()
            assert "demoting a server" not in "".join(one.log() for one in cluster.servers)


@pytest.mark.parametrize("pattern", ["raft/*.wal", "snapshots/*.snapshot"])
def test_missing_permissions_and_newer_formats_are_not_damage(pattern):
    with Site(2, SETTINGS) as cluster:
        server = cluster.servers[0]
        trim_log(server)
        server.stop()
        server.wrapper = ["setpriv", "--bounding-set=-all"]
        for path in files(server, pattern):
            path.chmod(0)
        assert "Permission denied" in failed_start(server)
        for path in files(server, pattern):
            path.chmod(0o600)
            with open(path, "r+b") as file:
                os.pwrite(file.fileno(), b"\x63", 8)
        assert "run the newer version" in failed_start(server)
        assert UNUSABLE not in server.log()


def test_the_only_server_replaces_a_removed_directory_but_stops_for_a_damaged_log():
    with Site(1, SETTINGS) as cluster:
        server = cluster.wait_leader()
        server.store("early", TEXT)
        trim_log(server)
        remove_snapshots(server)
        wait_for("a new snapshot", lambda: files(server, "snapshots/*.snapshot"), 60)
        server.stop()
        files(server, "format")[0].write_bytes(b"\0\0")
        server.start()
        wait_for("the data", lambda: reads(server, "early") == TEXT, 60)
        server.stop()
        damage_log(server)
        assert "No other server has the data" in failed_start(server)
