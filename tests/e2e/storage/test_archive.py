"""Tests saving the state as a snapshot archive and restoring it, including when a server dies
during the restore."""
import base64
import gzip
import hashlib
import io
import json
import os
import pathlib
import tarfile
import threading
import time
import zlib

import pytest

from harness import BINARY, PATIENT, Site, run_program, wait_for
from harness.topics.backups import backups
from harness.topics.backups import status as backup_status
from harness.topics.catalog import register
from harness.topics.raft import raft_stat
from harness.topics.storage import SmallDisk, slow_syncs, store_encrypted

pytestmark = pytest.mark.default

KEYS = 300


def keys_of(server):
    entries = server.get_json("/v1/kv/k/?recurse", timeout=30) or []
    return {entry["Key"]: base64.b64decode(entry["Value"] or b"") for entry in entries}


def fill(server):
    for number in range(KEYS):
        # Large enough that a restore needs several log entries.
        value = base64.b64encode(os.urandom(9000))
        server.store("k/%03d" % number, value)
    # With a long TTL and no checks, the session survives both a killed server and a slow test.
    session = server.create_session(TTL="600s", Checks=[])
    assert server.put("k/lock", b"held", "?acquire=" + session) is True
    node = {"Node": "ext", "Address": "10.1.1.1", "Service": {"Service": "db", "Port": 1}}
    server.call("PUT", "/v1/catalog/register", node)
    return session


def change(server):
    server.request("DELETE", "/v1/kv/k/1?recurse")
    for number in range(200, 240):
        server.store("k/%03d" % number, b"changed")
    server.store("k/new", b"new")
    server.request("PUT", "/v1/catalog/deregister", '{"Node": "ext"}')
    server.request("PUT", "/v1/catalog/register", '{"Node": "other", "Address": "10.1.1.2"}')


def check_archive(data):
    with tarfile.open(fileobj=io.BytesIO(data), mode="r:gz") as archive:
        files = {name: archive.extractfile(name).read() for name in archive.getnames()}
    assert list(files) == ["meta.json", "state.bin", "SHA256SUMS"]
    for line in files["SHA256SUMS"].decode().splitlines():
        digest, name = line.split("  ")
        assert hashlib.sha256(files[name]).hexdigest() == digest
    meta = json.loads(files["meta.json"])
    assert meta["Version"] == 2  # Version 1 is Consul's format, which differs.
    assert meta["Size"] == len(files["state.bin"])
    assert len(meta["Configuration"]["Servers"]) == 5
    return meta


def background(function):
    """Runs `function` in a thread. Returns the thread and a list that will receive the result."""
    result = []
    thread = threading.Thread(target=lambda: result.append(function()))
    thread.start()
    return thread, result


def next_change(server, key, index):
    """Repeats a blocking query until it fails or passes `index`. A server ends the query early when
    it stops relaying, which can happen during an election."""
    while True:
        response = server.request("GET", "/v1/kv/%s?index=%d&wait=5m" % (key, index), timeout=170)
        if response[0] != 200 or int(response[1]["X-Consul-Index"]) > index:
            return response


def test_a_restore_completes_on_all_servers_although_the_leader_dies():
    # Let the restore wait for a new leader for longer than an election takes on a busy machine.
    with Site(
        size=5, extra={"performance": {"raft_multiplier": 1, "rpc_hold_timeout": "60s"}}
    ) as cluster:
        leader = cluster.wait_leader()
        session = fill(leader)
        saved = keys_of(leader)
        follower = cluster.others(leader)[0]
        status, headers, data = follower.request("GET", "/v1/snapshot", timeout=30)
        assert status == 200 and headers["Content-Type"] == "application/x-gzip"
        assert check_archive(data)["Index"] == int(headers["X-Consul-Index"])
        assert leader.request("GET", "/v1/snapshot?stale", timeout=30)[0] == 200

        change(leader)
        cluster.wait_equal()
        index = int(follower.request("GET", "/v1/kv/k/?recurse")[1]["X-Consul-Index"])
        thread, woken = background(lambda: next_change(follower, "k/205", index))
        restoring, restored = background(
            lambda: follower.request("PUT", "/v1/snapshot", data, timeout=90)
        )
        wait_for("the restore's begin", lambda: "restoring a snapshot" in follower.log(), 60)
        leader.kill()
        restoring.join(100)
        assert restored and restored[0][0] == 200, restored
        thread.join(70)
        assert woken and woken[0][0] == 200 and int(woken[0][1]["X-Consul-Index"]) > index

        cluster.wait_leader()
        leader.start()
        cluster.wait_leader()
        cluster.wait_equal()
        for server in cluster.servers:
            assert keys_of(server) == saved
            assert server.get_json("/v1/catalog/service/db")[0]["Node"] == "ext"
            nodes = [node["Node"] for node in server.get_json("/v1/catalog/nodes")]
            assert "other" not in nodes
        assert int(follower.request("GET", "/v1/kv/k/?recurse")[1]["X-Consul-Index"]) > index
        # The session still exists and still holds its lock.
        assert follower.request("PUT", "/v1/session/renew/" + session)[0] == 200
        assert follower.get_json("/v1/kv/k/lock")[0]["Session"] == session
        assert follower.put("k/lock", b"", "?release=" + session) is True


def test_an_incomplete_archive_changes_nothing():
    with Site(size=1) as cluster:
        server = cluster.wait_leader()
        assert server.put("k/a", b"1") is True
        data = server.request("GET", "/v1/snapshot")[2]
        assert server.put("k/a", b"2") is True
        flipped = bytearray(gzip.decompress(data))
        # Corrupt a byte of state.bin, which follows two tar headers and meta.json.
        flipped[3 * 512 + 100] ^= 1
        for body in (b"", b"garbage", data[:-200], gzip.compress(bytes(flipped))):
            status, _, text = server.request("PUT", "/v1/snapshot", body)
            assert status == 500 and text.startswith(b"failed to "), text
        assert keys_of(server) == {"k/a": b"2"}
        # A valid restore brings back the saved state, and that state survives a restart.
        assert server.request("PUT", "/v1/snapshot", data)[0] == 200
        server.kill()
        server.start()
        cluster.wait_leader()
        assert keys_of(server) == {"k/a": b"1"}


@pytest.mark.parametrize("query", ["", "?format=consul"])
def test_only_data_that_shrinks_is_compressed(query):
    """Encrypted data is stored. Text, base64 and repeated random values lie between its runs."""
    repeated = os.urandom(8000)
    values = [lambda: b"a line of text\n" * 30_000, lambda: repeated * 60]
    values.append(lambda: base64.b64encode(os.urandom(360_000)))
    with Site(1) as cluster:
        server = cluster.servers[0]
        for number, value in enumerate(values):
            assert store_encrypted(server, 1, "k/%d/a/" % number)
            for copy in range(3):
                server.store("k/%d/b/%d" % (number, copy), value())
        # Random digits to the base 200 shrink by a few percent, which is not worth the time.
        noise = os.urandom(500_000).translate(bytes(byte % 200 for byte in range(256)))
        assert store_encrypted(server, 1, "k/z/a/") and server.put("k/z/b", noise)
        saved, data = keys_of(server), server.request("GET", "/v1/snapshot" + query)[2]
        assert len(data) < 1.1 * len(zlib.compress(gzip.decompress(data), 1))
        assert sum(noise[at : at + 1000] in data for at in range(0, 500_000, 10_000)) > 30
        server.request("DELETE", "/v1/kv/k/?recurse")
        assert server.request("PUT", "/v1/snapshot", data)[0] == 200
        assert keys_of(server) == saved


def test_data_that_shrinks_a_little_enlarges_the_archive_by_at_most_a_tenth():
    """Small encrypted values shrink by about an eighth, because of their keys and metadata."""

    def operation():
        key = "vault/sys/token/id/h" + os.urandom(32).hex()
        value = base64.b64encode(os.urandom(420)).decode()
        return {"KV": {"Verb": "set", "Key": key, "Value": value}}

    with Site(1) as cluster:
        server = cluster.servers[0]
        for _ in range(100):
            body = json.dumps([operation() for _ in range(60)])
            assert server.request("PUT", "/v1/txn", body)[0] == 200
        data = server.request("GET", "/v1/snapshot")[2]
        assert len(data) < 1.1 * len(zlib.compress(gzip.decompress(data), 1))


def test_a_small_archive_cannot_fill_a_disk():
    cluster = Site(1, {"limits": {"state_max_size": 1 << 30}})
    server = cluster.servers[0]
    disk = SmallDisk(server, "", 64)
    member = tarfile.TarInfo("state.bin")
    member.size = 50 << 20
    bomb = gzip.compress(member.tobuf() + bytes(member.size), 1)
    with cluster:
        status, _, text = server.request("PUT", "/v1/snapshot", bomb)
        assert status == 500 and b"state.bin is too large" in text
        path = pathlib.Path(cluster.dir, "bomb")
        path.write_bytes(bomb)
        env = {**os.environ, "TMPDIR": disk.path}
        done = run_program([BINARY, "snapshot", "inspect", path], env=env)
        assert "state.bin is too large" in done.stderr


@pytest.mark.deep
@pytest.mark.disk
def test_400_mib_that_do_not_compress_are_saved_and_restored():
    """The snapshot passes through a client agent, and a new site restores a scheduled backup."""

    def digests(server):
        return [
            hashlib.sha256(server.request("GET", "/v1/kv/%s?raw" % key)[2]).digest()
            for key in server.get_json("/v1/kv/vault/?keys")
        ]

    def run(agent, *arguments):
        done = agent.cli("snapshot", *arguments, timeout=600)
        assert done.returncode == 0, done.stderr

    config = {**PATIENT, "limits": {"state_max_size": 1 << 30}}
    with Site(1, config) as cluster, Site(1, config) as rebuilt:
        server, agent = cluster.servers[0], cluster.start_agent()
        assert store_encrypted(server, 420)
        saved = digests(server)
        run(agent, "save", "large.snap")
        assert os.path.getsize(cluster.dir + "/large.snap") > 400 << 20
        run(agent, "inspect", "large.snap")
        server.extra["backup"] = {"directory": cluster.dir + "/backups"}
        assert server.reload()[0] == 200
        wait_for("a backup", lambda: backup_status(server)["Last"], 600)
        assert not backup_status(server)["Error"]
        server.request("DELETE", "/v1/kv/vault/1?recurse", timeout=60)
        run(agent, "restore", "large.snap")
        assert digests(server) == saved
        (backup,) = backups(cluster.dir + "/backups", server)
        agent.stop()
        server.stop()
        run(rebuilt.servers[0], "restore", backup)
        assert digests(rebuilt.servers[0]) == saved


def with_version(data, version):
    """Returns a copy of the archive with a different Version in meta.json."""
    files, packed = {}, io.BytesIO()
    with tarfile.open(fileobj=io.BytesIO(data), mode="r:gz") as archive:
        for name in archive.getnames():
            files[name] = archive.extractfile(name).read()
    meta = json.loads(files["meta.json"])
    files["meta.json"] = json.dumps({**meta, "Version": version}).encode()
    files["SHA256SUMS"] = "".join(
        "%s  %s\n" % (hashlib.sha256(files[name]).hexdigest(), name)
        for name in ("meta.json", "state.bin")
    ).encode()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()


def test_archives_of_the_previous_format_can_be_restored():
    with Site(size=1) as cluster:
        server = cluster.wait_leader()
        assert server.put("k/a", b"1") is True
        data = server.request("GET", "/v1/snapshot")[2]
        assert server.put("k/a", b"2") is True
        assert server.request("PUT", "/v1/snapshot", with_version(data, 1))[0] == 200
        assert keys_of(server) == {"k/a": b"1"}


# LeakSanitizer fails in a process that exits under strace.
SERVER_STOPS = pytest.param("server-stops", marks=pytest.mark.unsanitized)


@pytest.mark.system
@pytest.mark.parametrize("fault", ["leader-dies", SERVER_STOPS, "other-restore"])
def test_a_restore_is_interrupted_while_several_chunks_are_in_flight(fault):
    with Site(size=3) as cluster:
        leader = cluster.wait_leader()
        follower, other = cluster.others(leader)
        empty = leader.request("GET", "/v1/snapshot", timeout=60)[2]
        for number in range(60):
            leader.store("k/%d" % number, bytes([number]) * 500_000)
        saved, data = keys_of(leader), leader.request("GET", "/v1/snapshot", timeout=60)[2]
        leader.request("DELETE", "/v1/kv/k/?recurse", timeout=60)
        with slow_syncs(follower.process.pid, 0.2), slow_syncs(other.process.pid, 0.2):
            before = raft_stat(leader, "last_log_index")
            restoring, restored = background(
                lambda: follower.request("PUT", "/v1/snapshot", data, timeout=90)
            )
            wait_for(
                "the first chunks", lambda: raft_stat(leader, "last_log_index") > before + 4, 60
            )
            if fault == "leader-dies":
                leader.kill()
            elif fault == "server-stops":
                follower.process.terminate()
            else:
                assert other.request("PUT", "/v1/snapshot", empty, timeout=90)[0] == 200
        restoring.join(100)
        status, _, body = restored[0]
        if fault == "leader-dies":
            assert status == 200 and keys_of(other) == saved
            return
        assert status == 500 and keys_of(other) == {}
        if fault == "server-stops":
            assert b"shutting down" in body
            follower.process.wait_exit(1)
        else:
            assert b"another restore has started" in body


@pytest.mark.system
@pytest.mark.parametrize("phase, survives", [("standby", True), ("switched", False)])
def test_only_a_migration_that_has_begun_cancels_a_restore(phase, survives):
    """A server enters the standby by itself if a restored catalog leads it to a Consul server. That
    can happen during the next restore."""
    with Site(1, PATIENT) as cluster:
        server = cluster.servers[0]
        for number in range(40):
            server.store("k/%d" % number, bytes([number]) * 300_000)
        data = server.request("GET", "/v1/snapshot", timeout=60)[2]
        with slow_syncs(server.process.pid, 2):
            restoring, restored = background(
                lambda: server.request("PUT", "/v1/snapshot", data, timeout=90)
            )
            wait_for("the first command", lambda: "restoring a snapshot" in server.log())
            assert server.call("PUT", "/v1/operator/takeover?cas=0&phase=" + phase) is True
        restoring.join(100)
        status, _, body = restored[0]
        assert status == (200 if survives else 500), body
        assert (
            survives or 'migration from Consul has entered the phase "%s"' % phase in body.decode()
        )


@pytest.mark.deep
def test_readers_see_the_old_or_the_new_data_during_a_restore():
    def write_all(value):
        for number in range(KEYS):
            server.store("k/%d" % number, value * 20000)

    def values(reader, query):
        entries = reader.get_json("/v1/kv/k/?recurse" + query, timeout=120)
        assert len(entries) == KEYS
        return {base64.b64decode(entry["Value"])[:1] for entry in entries}

    with Site(3, PATIENT) as cluster:
        server = cluster.wait_leader()
        register(server, "db", "192.0.2.1", "pg")
        write_all("a")
        archive = server.request("GET", "/v1/snapshot")[2]
        write_all("b")
        wait_for(
            "all servers", lambda: all(values(one, "&stale") == {b"b"} for one in cluster.servers)
        )
        with slow_syncs(server.process.pid, 0.2):
            restoring, result = background(
                lambda: server.request("PUT", "/v1/snapshot", archive, 240)
            )
            while restoring.is_alive():
                for reader in cluster.servers:
                    assert reader.addresses("pg.service.consul") == ["192.0.2.1"]
                    for query in ("&stale", ""):
                        assert values(reader, query) in ({b"a"}, {b"b"})
        assert result[0][0] == 200 and values(server, "") == {b"a"}


@pytest.mark.deep
def test_a_restored_session_starts_with_its_full_ttl():
    """The session comes from another site, so it has no timer yet."""
    with Site(1, {"session_ttl_min": "1s"}) as cluster:
        session = cluster.servers[0].create_session(TTL="4s")
        archive = cluster.servers[0].request("GET", "/v1/snapshot")[2]
    with Site(1, {"session_ttl_min": "1s"}) as cluster:
        server = cluster.servers[0]
        began = time.monotonic()
        assert server.request("PUT", "/v1/snapshot", archive)[0] == 200
        wait_for("the expiry", lambda: not server.get_json("/v1/session/info/" + session))
        assert time.monotonic() - began >= 8


@pytest.mark.deep
def test_a_stale_snapshot_is_saved_without_a_leader():
    with Site(2, {"performance": {"rpc_hold_timeout": "1s"}}) as cluster:
        server, other = cluster.servers
        server.store("k", "v")
        wait_for("the state", lambda: "the state is rebuilt" in server.log())
        other.kill()
        wait_for("no leader", lambda: not server.leader())
        assert server.cli("snapshot", "save", "a.snap").returncode == 1
        assert server.cli("snapshot", "save", "-stale", "a.snap").returncode == 0
        assert '"dg=="' in server.cli("snapshot", "decode", "a.snap").stdout
