"""Tests the upgrade and downgrade paths in docs/reference/changes.md, with this version and the
last release in one cluster."""
import json
import os
import pathlib
import subprocess
import time

import dns.exception
import dns.message
import dns.query
import pytest

from cluster import BINARY, DNS_PORT, ROOT, Cluster, wait_for
from wire import Caller

LAST_RELEASE = pathlib.Path(ROOT, "tests", "last-release").read_text().strip()  # a commit id


@pytest.fixture(name="former", scope="module")
def build_last_release():
    folder = pathlib.Path(ROOT, "build", LAST_RELEASE[:12])
    sources = subprocess.run(["git", "-C", ROOT, "archive", LAST_RELEASE], capture_output=True, check=True)
    folder.mkdir(exist_ok=True)
    # Version 0.3.0 predates Debian 13: it knows msgpack only by its old module name, and treats warnings as errors.
    libraries = subprocess.run(["pkg-config", "--libs", "msgpack-c"], capture_output=True, text=True, check=False).stdout
    if libraries.strip():
        (folder / "msgpack.pc").write_text("Name: msgpack\nDescription: msgpack-c\nVersion: 6\nLibs: " + libraries)
    subprocess.run("tar -x && cmake -B b -G Ninja -DPROCONSUL_TESTS=OFF -DCMAKE_BUILD_TYPE=None && nice ninja -j1 -C b", shell=True,
                   cwd=folder, env={**os.environ, "PKG_CONFIG_PATH": str(folder), "CFLAGS": "-w"}, input=sources.stdout,
                   stdout=subprocess.DEVNULL, timeout=900, check=True)
    return str(folder / "b" / "proconsul")


def test_a_lock_is_held_all_the_way_up_and_back(former):
    with Cluster(3, {"performance": {"raft_multiplier": 3}}, binary=former) as cluster:
        cluster.wait_members()
        leader = cluster.wait_leader()
        one, two = (server for server in cluster.servers if server is not leader)
        session = json.loads(one.request("PUT", "/v1/session/create", '{"TTL": "600s", "Checks": []}')[2])["ID"]
        assert one.put("leader", "me", "?acquire=" + session)
        snapshot = leader.request("GET", "/v1/snapshot")[2]

        def switch(server, binary):
            server.stop()
            cluster.binary = binary
            server.start()
            for each in cluster.servers:
                each.store("through", each.name)
                wait_for("the lock", lambda: each.get_json("/v1/kv/leader")[0]["Session"] == session, 60)
                wait_for("a renewal", lambda: each.request("PUT", "/v1/session/renew/" + session)[0] == 200, 60)

        def journal(server):
            return json.dumps(server.get_json("/v1/operator/journal"))

        format_file = pathlib.Path(one.data_dir, "format")
        former_format = format_file.read_text()
        switch(one, BINARY)
        # The warning must appear exactly when the data directory changes its format, and before anything is written.
        new_format = format_file.read_text() != former_format
        assert ("downgrade only by restoring a snapshot" in one.log().rpartition("---- started")[2].partition("log opened")[0]) == new_format
        switch(leader, BINARY)
        wait_for("a leader of this version", lambda: cluster.wait_leader() is not two or two.request("POST", "/v1/operator/raft/transfer-leader") is None, 60)
        assert one.put("mixed", "", "?acquire=" + session)
        for server in cluster.servers:
            wait_for("the new lock in the journal", lambda: '"mixed"' in journal(server), 60)
        # The old server could not apply these writes, so the new leader must refuse them.
        large = json.dumps([{"KV": {"Verb": "set", "Key": "large"}}] * 65)
        node = {"Node": "n", "Address": "192.0.2.1"}
        placed, follower = {**node, "Locality": {"Zone": "a"}}, {"Node": "n", "Name": "c", "Type": "session", "Definition": {"SessionName": "s"}}
        later = [("txn", large), ("catalog/register", json.dumps(placed)), ("catalog/register", json.dumps({**node, "Check": follower})),
                 ("txn", json.dumps([{"Node": {"Verb": "set", "Node": placed}}])), ("txn", json.dumps([{"Check": {"Verb": "set", "Check": follower}}]))]
        for server in (one, leader):
            for path, body in later:
                code, _, text = server.request("PUT", "/v1/" + path, body)
                assert code == 500 and b"upgrade and start all servers" in text
        # A Consul agent must be able to sync regardless, and the old server must be able to show the result.
        Caller(one)("Catalog.Register", **placed, Check={"CheckID": "timed", "Name": "timed", "Interval": "10s"})
        assert two.get_json("/v1/health/node/n")[0]["CheckID"] == "timed"
        if new_format:
            one.stop()
            cluster.binary = former
            one.start()
            assert one.process.wait(60) == 1 and "written by a later version" in one.log()
            format_file.unlink()
        switch(one, former)
        for server in (one, two):
            switch(server, BINARY)
        assert '"leader"' in journal(one) and '"mixed"' in journal(one)
        for path, body in later:
            wait_for("a write of this version", lambda: one.request("PUT", "/v1/" + path, body)[0] == 200, 60)
        cluster.wait_members()
        cluster.wait_equal()
    with Cluster(1, binary=former) as cluster:
        wait_for("a restore", lambda: cluster.servers[0].request("PUT", "/v1/snapshot", snapshot)[0] == 200, 60)
        assert cluster.servers[0].get_json("/v1/kv/leader")[0]["Session"] == session


def test_the_name_follows_the_lock_once_the_last_server_is_upgraded(former):
    """The Patroni cluster is registered before the upgrade, and the client agent is upgraded last."""
    with Cluster(3, {"performance": {"raft_multiplier": 3, "rpc_hold_timeout": "25s"}}, binary=former) as cluster:
        agent, last = cluster.start_agent(), cluster.servers[2]
        for name, address in (("a", "10.0.0.1"), ("b", "10.0.0.2")):
            service = {"ID": "pg/" + name, "Service": "pg", "Port": 5432, "Tags": ["master"]}
            assert last.request("PUT", "/v1/catalog/register", json.dumps({"Node": name, "Address": address, "Service": service}))[0] == 200
            session = json.loads(last.request("PUT", "/v1/session/create", json.dumps({"Name": "pg-" + name, "Node": name, "Checks": []}))[2])["ID"]
            assert last.put("service/pg/members/" + name, '{"conn_url": "postgres://%s:5432/postgres"}' % address, "?acquire=" + session)
        assert last.put("service/pg/leader", "b", "?acquire=" + session)

        def named(where):
            try:
                response = dns.query.udp(dns.message.make_query("master.pg.service.consul", "A"), where.address, 2, DNS_PORT)
            except dns.exception.Timeout:
                return None
            return sorted(item.address for records in response.answer for item in records)

        def upgrade(server):
            server.stop()
            cluster.binary = BINARY
            server.start()
            server.store("through", server.name)

        upgrade(cluster.servers[0])
        upgrade(cluster.servers[1])
        wait_for("a leader of this version", lambda: cluster.wait_leader() is not last or last.request("POST", "/v1/operator/raft/transfer-leader") is None, 60)
        # Nothing must happen now, so wait for the time in which the leader would have acted.
        time.sleep(2)
        for where in cluster.servers + [agent]:
            wait_for("both members", lambda: named(where) == ["10.0.0.1", "10.0.0.2"], 60)
        assert last.alive()
        upgrade(last)
        for where in cluster.servers + [agent]:
            wait_for("the holder alone", lambda: named(where) == ["10.0.0.2"], 60)

        # The upgraded agent keeps what the old one saved, so the session that depends on its check survives.
        assert agent.request("PUT", "/v1/agent/service/register", '{"Name": "web", "Check": {"TTL": "10m"}}')[0] == 200
        assert agent.request("PUT", "/v1/agent/check/pass/service:web")[0] == 200
        wait_for("the passing service", lambda: last.get_json("/v1/health/service/web?passing"), 60)
        session = json.loads(agent.request("PUT", "/v1/session/create", '{"Checks": ["service:web"]}')[2])["ID"]
        upgrade(agent)
        assert agent.get_json("/v1/agent/checks")["service:web"]["Status"] == "passing"
        wait_for("the holder alone", lambda: named(agent) == ["10.0.0.2"], 60)
        assert agent.request("PUT", "/v1/session/renew/" + session)[0] == 200


def test_each_version_installs_the_snapshots_of_the_other(former):
    """A server that is down during its upgrade, or during that of the others, may need a snapshot to catch up."""
    short_log = {"raft_snapshot_threshold": 20, "raft_snapshot_interval": "100ms", "raft_trailing_logs": 5}
    with Cluster(3, {"performance": {"raft_multiplier": 3}, **short_log}, binary=former) as cluster:
        cluster.wait_members()
        first, second, last = cluster.servers
        session = json.loads(first.request("PUT", "/v1/session/create", '{"Checks": []}')[2])["ID"]
        assert first.put("leader", "me", "?acquire=" + session)

        def return_late(server, binary):
            server.stop()
            others = [each for each in cluster.servers if each is not server]
            taken = {each: each.log().count("snapshot taken") for each in others}

            def log_is_trimmed():
                for _ in range(20):
                    others[0].store("filler", "x" * 1000)
                return all(each.log().count("snapshot taken") >= taken[each] + 3 for each in others)

            wait_for("snapshots on the other servers", log_is_trimmed, 60)
            others[0].store("missed", server.name)
            cluster.binary = binary
            server.start()
            wait_for("a snapshot", lambda: "snapshot installed" in server.log().rpartition("---- started")[2], 60)
            wait_for("the missed write", lambda: server.request("GET", "/v1/kv/missed?stale&raw")[2] == server.name.encode(), 60)
            assert server.get_json("/v1/kv/leader?stale")[0]["Session"] == session

        return_late(first, BINARY)
        second.stop()
        second.start()
        second.store("through", second.name)
        return_late(last, former)


def test_a_backup_with_ties_can_be_restored_beside_an_older_server(former):
    """The older server stopped, because it could not decode the ties or the journal entries about them."""
    with Cluster(1) as cluster:
        server = cluster.servers[0]
        for name in "ab":
            meta = {"patroni-leader-key": "service/pg/leader", "patroni-member": name}
            service = {"Node": name, "Address": "10.0.0.1", "Service": {"Service": "pg", "Meta": meta}}
            wait_for("a registration", lambda: server.request("PUT", "/v1/catalog/register", json.dumps(service))[0] == 200, 60)
        session = json.loads(server.request("PUT", "/v1/session/create", '{"Name": "pg-b", "Node": "b", "Checks": []}')[2])["ID"]
        assert server.put("service/pg/leader", "b", "?acquire=" + session)
        wait_for("an omitted instance", lambda: b"primary-omitted" in server.request("GET", "/v1/operator/journal")[2], 60)
        snapshot = server.request("GET", "/v1/snapshot")[2]
    with Cluster(3, {"performance": {"raft_multiplier": 3}}, binary=former) as cluster:
        cluster.wait_members()
        cluster.binary = BINARY
        upgraded = cluster.servers[:2]
        for server in upgraded:
            server.stop()
            server.start()
            server.store("through", server.name)
        last = cluster.servers[2]
        wait_for("a leader of this version", lambda: cluster.wait_leader() is not last or last.request("POST", "/v1/operator/raft/transfer-leader") is None, 60)
        status, _, text = upgraded[0].request("POST", "/v1/query", '{"Name": "q", "Service": {"Service": "pg"}}')
        assert status == 500 and b"upgrade" in text, text
        wait_for("a restore", lambda: upgraded[0].request("PUT", "/v1/snapshot", snapshot)[0] == 200, 60)
        for server in cluster.servers:
            wait_for("the restored lock", lambda: not server.alive() or server.request("GET", "/v1/kv/service/pg/leader?stale")[0] == 200, 60)
            assert server.alive()


def test_a_folder_of_a_later_version_is_refused_and_left_as_it_is():
    with Cluster(1) as cluster:
        server = cluster.servers[0]
        server.stop()
        folder = pathlib.Path(server.data_dir)
        (folder / "format").write_text("99\n")
        before = {path: path.stat().st_mtime_ns for path in folder.glob("*/*")}
        server.start()
        assert server.process.wait(60) == 1 and "written by a later version" in server.log()
        assert before == {path: path.stat().st_mtime_ns for path in folder.glob("*/*")}
