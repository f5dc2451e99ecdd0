"""Follows the guides for a restore and a recovery with real Patroni. Each of three hosts has a
server and a member. The backup is older than a failover and than a change of configuration.

PYTHONPATH can name a directory with another version of Patroni."""
import json
import os
import pathlib
import shutil

import pytest

from harness import BINARY, PATIENT, Site, blocks, run_program, wait_for
from harness.acl import READ_CATALOG, grant
from harness.database import pg_bin
from harness.patroni import SCOPE, PatroniCluster

pytestmark = pytest.mark.deep
PATRONICTL = "patronictl -c /etc/patroni/config.yml "


def run(node, script):
    """Runs commands as if on the node's host, and returns their output."""
    for placeholder, value in {
        "proconsul ": BINARY + " ",
        "/etc/patroni/config.yml": node.directory + "/patroni.yml",
        "DATA_DIR": node.directory + "/pg",
        "BIN_DIR": pg_bin(),
        "SCOPE": SCOPE,
        "MEMBER": node.name,
    }.items():
        script = script.replace(placeholder, value)
    env = os.environ | {"CONSUL_HTTP_ADDR": "%s:%d" % node.agent.endpoint()}
    done = run_program(["sh", "-ec", script], cwd=node.agent.site.dir, env=env, timeout=180)
    print(script, done.stdout, done.stderr)
    assert done.returncode == 0
    return done.stdout


def follow(node, page, *names):
    return run(node, "".join(blocks("how-to/%s.md" % page)[name] for name in names))


def key(node, name):
    status, _, text = node.agent.request("GET", "/v1/kv/service/%s/%s?raw" % (SCOPE, name))
    return json.loads(text) if status == 200 else {}


def sql(node, statement):
    return node.sql(statement)[0][0]


def wait_log(node, text, count=2):
    before = node.log().count(text)
    wait_for(text, lambda: node.log().count(text) >= before + count, 120)


def wait_standby(node):
    wait_for("a standby", lambda: key(node, "sync").get("sync_standby") == node.name, 180)


def check_primary(group, node):
    assert group.wait_primary(120) is node
    assert sql(node, "SELECT count(*) FROM orders") == 100
    config = key(node, "config")
    assert config["synchronous_mode"] and config["maximum_lag_on_syncnode"] == 1 << 30
    assert not config.get("pause")
    wait_for("the name", lambda: group.resolve(server=node.agent) == [node.address], 60)


@pytest.fixture(name="group", scope="module")
def start_site():
    """The members are the former primary, its stopped standby without a table, and the primary."""
    with Site(3, PATIENT) as cluster:
        group = PatroniCluster(cluster, cluster.servers, pgbouncer=False)
        former, stale, primary = group.members
        former.start()
        group.wait_primary(180)
        stale.start()
        wait_standby(stale)
        primary.start()
        group.wait_replicas(2, 180)
        follow(former, "backup", "save")
        stale.stop()
        wait_standby(primary)
        former.stop()
        group.wait_primary(180)
        former.start()
        wait_standby(former)
        run(primary, PATRONICTL + "edit-config --force -s maximum_lag_on_syncnode=1073741824")
        sql(primary, "CREATE TABLE orders AS SELECT generate_series(1, 100); SELECT 1")
        yield group


@pytest.mark.parametrize("steps", ["dry-run pause restore resume", "restore"])
def test_a_live_site_keeps_its_primary_and_its_configuration(group, steps):
    primary = group.members[2]
    started = sql(primary, "SELECT pg_postmaster_start_time()")
    output = follow(primary, "backup", *steps.split())
    assert all(word in output for word in ("config", "leader", "sync", "keeps its current keys"))
    wait_log(primary, "the leader with the lock")
    check_primary(group, primary)
    assert sql(primary, "SELECT pg_postmaster_start_time()") == started


def test_a_rebuild_promotes_only_the_member_that_the_operator_names(group):
    former, stale, primary = group.members
    cluster = group.site
    # This permanent slot is newer than the backup. It must be neither dropped nor advanced.
    run(primary, PATRONICTL + "edit-config --force -s slots.archive.type=physical")
    wait_log(primary, "the leader with the lock", 3)
    slot = "SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = 'archive'"
    held = sql(primary, slot)
    for server in cluster.servers:
        server.kill()
        shutil.rmtree(server.data_dir)
    wait_log(primary, "because DCS is not accessible and I was a leader", 1)
    wait_log(primary, "INFO: DCS is not accessible", 1)
    former.stop()
    primary.stop()
    assert "TimeLineID" in follow(primary, "recovery", "last-state")
    cluster.start()
    assert "PAUSED" in follow(primary, "recovery", "restore")
    assert group.resolve(server=primary.agent) == []

    # A careless operator starts the wrong member, and even resumes the cluster.
    stale.start()
    wait_log(stale, "PAUSE: postgres is not running")
    follow(stale, "recovery", "resume")
    wait_log(stale, "not the healthiest node")
    assert not stale.is_primary()
    stale.stop()

    confirmed = "echo y | " + blocks("how-to/recovery.md")["last-config"]
    assert "maximum_lag_on_syncnode" in run(primary, confirmed)
    primary.start()
    wait_log(primary, "PAUSE: postgres is not running")
    follow(primary, "recovery", "start-postgres", "promote")
    wait_log(primary, "the leader with the lock", 1)
    former.start()
    wait_log(former, "PAUSE: postgres is not running", 1)
    follow(primary, "recovery", "resume")
    check_primary(group, primary)
    wait_standby(former)
    assert key(primary, "status")["optime"] < 1 << 40
    assert sql(
        primary, "SELECT bool_and(restart_lsn <= pg_current_wal_lsn()) FROM pg_replication_slots"
    )
    assert sql(primary, slot) == held


def test_a_lost_majority_that_includes_the_primary_and_its_standby(group):
    standby, survivor, primary = group.members
    survivor.start()
    group.wait_replicas(2, 180)
    wait_standby(standby)
    for node in (primary, standby):
        node.die()
        node.agent.kill()
    server = survivor.agent
    server.stop()
    peer = json.loads(blocks("how-to/recovery.md")["peers.json"])[0]
    peer.update(id=server.node_id(), address=server.address + ":8300")
    pathlib.Path(server.data_dir, "raft/peers.json").write_text(json.dumps([peer]))
    server.start()
    wait_log(survivor, "not the healthiest node")
    follow(survivor, "recovery", "accept-loss")
    check_primary(group, survivor)


def test_a_primary_whose_token_is_newer_than_the_backup_keeps_running():
    rules = """key_prefix "service/patroni/" { policy = "write" }
        session_prefix "" { policy = "write" }  service "patroni" { policy = "write" }"""
    with Site(1, acl=True) as site:
        server = site.servers[0]
        grant(server, READ_CATALOG)
        (member,) = PatroniCluster(site, [site.start_agent()], pgbouncer=False).members
        member.dcs_settings["synchronous_mode"] = False
        server.cli("snapshot", "save", "backup.snap", check=True)
        member.consul_settings["token"] = grant(server, rules)
        member.start()
        wait_for("a primary", member.is_primary, 180)
        started = sql(member, "SELECT pg_postmaster_start_time()")

        server.cli("snapshot", "restore", "backup.snap", check=True)
        wait_log(member, "the leader with the lock", 3)
        assert member.is_primary() and sql(member, "SELECT pg_postmaster_start_time()") == started
