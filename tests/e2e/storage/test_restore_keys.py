"""Tests what a restore does to the records of Patroni clusters, to other programs' locks and to
MinQuorum. test_restore_patroni.py follows the guides with the real program."""
import json
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import PATIENT, Site, setting_up
from harness.topics.doctor import pair
from harness.topics.patroni_records import MemberRecords, wait_ties

SYSTEM_ID = "7300000000000000001"


@pytest.fixture(name="server")
def start_server():
    with Site(1) as cluster:
        with setting_up():
            wait_ties(cluster.servers[0])
        yield cluster.servers[0]


def raw(server, key):
    return server.request("GET", "/v1/kv/%s?raw" % key)[2].decode()


def snapshot(server, *arguments):
    done = server.cli("snapshot", *arguments, "backup.snap")
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("options", [[], ["-format=consul"]])
def test_known_clusters_keep_their_records_while_other_keys_go_back(server, options):
    old, standby = pair(server, "pg")
    node_id = str(uuid.uuid4())
    old.write("catalog/register", Node="renamed", ID=node_id, Address="10.0.0.3")
    others = ["app/initialize", "app/config", "service/pg/notes", "service/pg2/sync"]
    for key in others + [
        "service/pg/" + name for name in "config sync failover fence fenced/b".split()
    ]:
        server.put(key, "1")
    server.put("service/pg/initialize", SYSTEM_ID)
    snapshot(server, "save", *options)

    old.report("replica")
    old.register("replica")
    old.expire()
    standby.write("catalog/deregister", Node=standby.node)
    old.write("catalog/register", Node="pg-3", ID=node_id, Address="10.0.0.3")
    MemberRecords(server, "pg", 3, "primary").lead()
    MemberRecords(server, "citus", 4, "primary", namespace="other", group=1).lead()
    server.put("other/citus/1/initialize", SYSTEM_ID)
    server.request("DELETE", "/v1/kv/service/pg/failover")
    server.request("DELETE", "/v1/kv/service/pg/fenced/b")
    for key in others + ["service/pg/" + name for name in ("config", "sync", "fence", "fenced/a")]:
        server.put(key, "2")

    def state():
        keys = [one for one in server.get_json("/v1/kv/?recurse") if one["Key"] not in others]
        return keys, server.get_json("/v1/operator/patroni")

    before = state()
    output = snapshot(server, "restore", "-dry-run")
    assert output.count("keeps its current keys") == 2 and "No lock would change" in output
    for _ in range(2):
        assert "failover" in snapshot(server, "restore")
        assert state() == before and {raw(server, key) for key in others} == {"1"}
        assert server.addresses("primary.pg.service.consul") == ["10.0.0.3"]
    # The result is consistent, so it can be restored in turn.
    snapshot(server, "save")
    snapshot(server, "restore")


def test_a_cluster_that_only_the_backup_has_is_paused_and_has_no_primary(server):
    configs = ["{}", '{"ttl":20} ', '{"pause": "off","a":{"pause":0}}', '{"pause":null}']
    for number, config in enumerate(configs):
        primary, _ = pair(server, "pg%d" % number)
        server.put(primary.prefix + "/initialize", SYSTEM_ID)
        for name in ("config", "sync", "failover", "failsafe", "history", "optime/leader"):
            server.put(primary.prefix + "/" + name, config)
        for name in ("fence", "fenced/a"):
            server.put(primary.prefix + "/" + name, "{}")
    with Site(1) as cluster:
        new = cluster.servers[0]
        wait_ties(new)
        assert (
            new.request("PUT", "/v1/snapshot", server.request("GET", "/v1/snapshot")[2])[0] == 200
        )
        for number, config in enumerate(configs):
            prefix = "service/pg%d/" % number
            assert json.loads(raw(new, prefix + "config")) == {**json.loads(config), "pause": True}
            assert new.get_json("/v1/kv/%s?keys" % prefix) == [
                prefix + name for name in ("config", "history", "initialize", "status")
            ]
            assert new.addresses("primary.pg%d.service.consul" % number) == []


def session_on(server, node, **fields):
    """Creates a session that depends on a check of an external node."""
    check = {"Name": "up", "Status": "passing"}
    server.call(
        "PUT", "/v1/catalog/register", {"Node": node, "Address": "10.0.0.9", "Check": check}
    )
    return server.create_session(Node=node, **{"NodeChecks": ["up"], "LockDelay": "0s", **fields})


def holders(server):
    return {one["Key"]: one.get("Session") for one in server.get_json("/v1/kv/?recurse")}


@pytest.mark.parametrize("options", [[], ["-format=consul"]])
def test_no_lock_changes_hands(server, options):
    ended, living = session_on(server, "old"), session_on(server, "old", LockDelay="60s")
    ephemeral = session_on(server, "old", Behavior="delete")
    for key, session in {
        "taken": ended,
        "free": ended,
        "released": living,
        "tmp": ephemeral,
    }.items():
        assert server.put(key, "1", "?acquire=" + session)
    server.put("slots/.lock", json.dumps([ended]))
    server.call("POST", "/v1/query", {"Session": ended, "Service": {"Service": "db"}})
    snapshot(server, "save", *options)

    new = session_on(server, "new")
    assert server.put("released", "2", "?release=" + living)
    assert server.put("delayed", "2", "?acquire=" + living)
    for session in (ended, ephemeral, living):
        server.call("PUT", "/v1/session/destroy/" + session)
    assert server.put("taken", "2", "?acquire=" + new)
    server.put("slots/.lock", json.dumps([new]))
    assert "No lock would change hands" in snapshot(server, "restore", "-dry-run")
    snapshot(server, "restore")

    assert holders(server) == {"taken": new, "free": None, "released": None, "slots/.lock": None}
    assert [raw(server, key) for key in ("taken", "released")] == ["2", "1"]
    assert json.loads(raw(server, "slots/.lock")) == [new]
    assert [one["ID"] for one in server.get_json("/v1/session/list")] == [new]
    assert server.get_json("/v1/query") == []
    assert server.put("delayed", "3", "?acquire=" + new) is False
    # The result is consistent, and the session still follows a check that the backup lacked.
    snapshot(server, "save")
    snapshot(server, "restore")
    server.call("PUT", "/v1/catalog/deregister", {"Node": "new", "CheckID": "up"})
    assert holders(server)["taken"] is None


def test_only_another_site_gets_back_a_session_that_has_ended(server):
    follower = {"Name": "runs", "Type": "session", "Definition": {"SessionName": "job"}}
    node = {"Node": "old", "Address": "10.0.0.9", "Check": follower}
    server.call("PUT", "/v1/catalog/register", node)
    session = session_on(server, "old", Name="job")
    assert server.put("lock", "1", "?acquire=" + session)
    archive = server.request("GET", "/v1/snapshot")[2]
    server.call("PUT", "/v1/session/destroy/" + session)
    with Site(1) as rebuilt:
        for one, holder, health in (
            (server, None, "critical"),
            (rebuilt.servers[0], session, "passing"),
        ):
            assert one.request("PUT", "/v1/snapshot", archive)[0] == 200
            assert holders(one) == {"lock": holder}
            checks = {
                check["Name"]: check["Status"] for check in one.get_json("/v1/health/node/old")
            }
            assert checks["runs"] == health


@pytest.mark.parametrize("query", ["", "?format=consul"])
def test_only_a_site_without_a_minimum_of_voters_gets_the_backups(server, query):
    path = "/v1/operator/autopilot/configuration"
    archives = {}
    for saved in (0, 2, 5):
        server.call("PUT", path, {"MinQuorum": saved})
        archives[saved] = server.request("GET", "/v1/snapshot" + query)[2]
    with Site(3, PATIENT) as site:
        leader = site.wait_leader()
        for present, saved, expected in ((0, 0, 0), (0, 2, 2), (0, 5, 3), (3, 0, 3), (1, 2, 1)):
            leader.call("PUT", path, {"MinQuorum": present})
            assert leader.request("PUT", "/v1/snapshot", archives[saved])[0] == 200
            assert leader.get_json(path)["MinQuorum"] == expected


def test_patronis_reads_and_renewals_pass_a_restore():
    """A restore keeps a running cluster's keys and sessions, so only their writes wait for its last
    step. Reads and renewals therefore begin and end in the middle of the longest write."""

    def fill(value):
        for first in range(0, 80000, 125):
            keys = ("bulk/%d" % number for number in range(first, first + 125))
            body = [{"KV": {"Verb": "set", "Key": key, "Value": value * 100}} for key in keys]
            server.call("PUT", "/v1/txn", body, timeout=120)

    def repeat(method, path):
        spans = []
        while not over.wait(0.002):
            began = time.monotonic()
            assert server.request(method, "/v1/" + path, timeout=120)[0] == 200
            spans.append((began, time.monotonic()))
        return spans

    with Site(1, PATIENT) as site, ThreadPoolExecutor(3) as pool:
        server, over = site.servers[0], threading.Event()
        session = server.create_session(TTL="1h")
        server.put("service/shop/initialize", SYSTEM_ID)
        server.put("service/shop/leader", "db-1", "?acquire=" + session)
        fill("AAAA")
        archive = server.request("GET", "/v1/snapshot", timeout=120)[2]
        fill("BBBB")
        writes = pool.submit(repeat, "PUT", "kv/service/shop/status")
        reads = pool.submit(repeat, "GET", "kv/service/shop/?recurse")
        renewals = pool.submit(repeat, "PUT", "session/renew/" + session)
        try:
            assert server.request("PUT", "/v1/snapshot", archive, timeout=120)[0] == 200
        finally:
            over.set()
        first, last = max(writes.result(), key=lambda span: span[1] - span[0])
        margin = (last - first) / 8
        for spans in (reads.result(), renewals.result()):
            assert any(first + margin < began and ended < last - margin for began, ended in spans)
