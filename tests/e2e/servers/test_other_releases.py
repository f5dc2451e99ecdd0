"""Tests the formats against the former release, and against a program that pretends to be a
later one (tests/stability/later). docs/internals/feature-level.md has the rules."""
import functools
import io
import json
import os
import pathlib
import re
import subprocess
import sys
import tarfile

import pytest

from harness import BINARY, PATIENT, Site, run_program, wait_for
from harness.acl import grant
from harness.sources import CONSUL, ROOT
from harness.topics.backups import backups, scheduled, wait_backups
from harness.topics.peers import needs_consul
from harness.topics.primary_name import Patroni, let_anyone_read_the_catalog, wait_rule
from harness.topics.raft import SNAPSHOTS, take_snapshot
from harness.topics.releases import (
    FORMER,
    NEW_LEVEL,
    former,
    recent_log,
    refusal,
    restart,
    state_of,
    wait_identical,
)

pytestmark = pytest.mark.deep

LATER_VERSION, LATER_LEVEL = "1.99.0", NEW_LEVEL + 1
NEEDS_LATER = "use Proconsul %s or later" % LATER_VERSION
SETTINGS = {
    **PATIENT,
    **SNAPSHOTS,
    "leave_on_terminate": False,
    "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True},
}


@functools.cache
def later():
    """Returns the path of the pretended later release's program."""
    command = [sys.executable, os.path.join(ROOT, "tests", "stability", "later", "build.py")]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def own_version():
    return run_program([BINARY, "version"]).stdout.split("Proconsul v")[1].strip()


def wait_level(site, level):
    for server in site.live():
        wait_for("level %d" % level, lambda: server.gauge("server.feature_level") == level)


def save(server, query=""):
    def attempt():
        status, _, backup = server.request("GET", "/v1/snapshot" + query)
        return status == 200 and backup

    return wait_for("a backup", attempt)


def member(backup, name):
    with tarfile.open(fileobj=io.BytesIO(backup)) as archive:
        return archive.extractfile(name).read()


def written_by(backup):
    meta = json.loads(member(backup, "meta.json"))
    return meta["ProconsulVersion"], meta["FeatureLevel"]


def journal(server):
    return server.get_json("/v1/operator/journal?stale")


def kinds(server):
    return {entry["Kind"] for entry in journal(server)}


def write_later_entry(server):
    """Adds an entry of the later kind, and a lock whose entry has the later field."""
    session = server.call("PUT", "/v1/session/create?later", {"TTL": "600s", "Checks": []})["ID"]
    assert server.put("lock", "held", "?acquire=" + session)
    return session


def files(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


# --- this release, Consul and the former release ---


def test_a_scheduled_backup_names_its_release(tmp_path):
    with scheduled(tmp_path) as site:
        server = site.servers[0]
        wait_level(site, NEW_LEVEL)
        wait_backups(server, 2)
        server.stop()
        newest = backups(tmp_path, server)[-1]
        assert written_by(newest.read_bytes()) == (own_version(), NEW_LEVEL)


@needs_consul
def test_consul_restores_an_archive_that_names_our_release():
    with Site(1) as site:
        site.servers[0].store("saved", "1")
        backup = save(site.servers[0], "?format=consul")
    assert written_by(backup)[0] == own_version()
    with Site(1, binary=CONSUL) as site:
        consul = site.servers[0]
        wait_for("a restore", lambda: consul.request("PUT", "/v1/snapshot", backup)[0] == 200)
        assert wait_for("the key", lambda: consul.get_json("/v1/kv/saved"))[0]["Value"] == "MQ=="


def test_the_former_release_reads_our_hello_snapshots_and_backups_below_the_new_level():
    with Site(1, {**SETTINGS, "feature_level_max": FORMER.level}) as site:
        server = site.servers[0]
        server.store("saved", "1")
        take_snapshot(server)
        saved = [save(server), save(server, "?format=consul")]
        server.stop()
        dump = run_program([BINARY, "operator", "snapshot", "verify", "-data-dir", server.data_dir])
        assert "version=%s feature-level=%d" % (own_version(), FORMER.level) in dump.stdout, dump

        restart(server, former())
        assert "skipping an unreadable snapshot" not in recent_log(server)
        agent = site.start_agent()
        assert agent.binary == BINARY and agent.get_json("/v1/kv/saved")
        for backup in saved:
            assert written_by(backup) == (own_version(), FORMER.level)
            agent.call("DELETE", "/v1/kv/saved")
            assert server.request("PUT", "/v1/snapshot", backup)[0] == 200
            assert agent.get_json("/v1/kv/saved")


# --- a later release ---


def test_servers_of_two_releases_keep_equal_states_with_later_journal_entries():
    later()
    with Site(3, SETTINGS) as site:
        new, *old = site.servers
        wait_level(site, NEW_LEVEL)
        restart(new, later())
        wait_for(
            "the later server's own data",
            lambda: written_by(save(new, "?stale"))[0] != own_version(),
        )
        session = write_later_entry(new)
        for server in site.servers:  # The later field is also in a renewal's sender.
            wait_for("a renewal", lambda: server.call("PUT", "/v1/session/renew/" + session))
        wait_identical(site.servers)
        assert b"a later field" in wait_for("the state", lambda: state_of(old[0]))
        assert "later-kind" in kinds(new)
        for server in old:
            assert "lock-acquired" in kinds(server) and "later-kind" not in kinds(server)
            assert not any("Later" in entry for entry in journal(server))
            assert server.cli("explain", "-format=json", "lock").returncode == 0

        # Each release restores the other's backup, and loads its snapshot.
        backup = save(new, "?stale")
        assert written_by(backup) == (LATER_VERSION, NEW_LEVEL)
        for server in (new, old[0]):
            wait_for("a restore", lambda: server.request("PUT", "/v1/snapshot", backup)[0] == 200)
        take_snapshot(new)
        wait_identical(site.servers)
        wait_level(site, NEW_LEVEL)
        restart(new, BINARY)
        wait_identical(site.servers)

        for server in site.servers:
            restart(server, later())
        wait_level(site, LATER_LEVEL)
        assert all("later-kind" in kinds(server) for server in site.servers)
        assert not any("malformed" in server.log() for server in site.servers)

    with Site(1, SETTINGS) as site:
        server = site.servers[0]
        wait_level(site, NEW_LEVEL)
        assert server.request("PUT", "/v1/snapshot", backup)[0] == 200
        assert server.get_json("/v1/kv/lock")[0]["Session"] == session
        assert "lock-acquired" in kinds(server)
        restart(server, later())
        assert "later-kind" in kinds(server)


@pytest.mark.parametrize("later_role", ["server", "agent"])
def test_an_agent_follows_the_primary_with_a_server_of_another_release(later_role):
    binary = {"server": BINARY, "agent": BINARY, later_role: later()}
    level = {"server": NEW_LEVEL, "agent": NEW_LEVEL, later_role: LATER_LEVEL}
    with Site(1, {**SETTINGS, "log_level": "debug"}, binary["server"], acl=True) as site:
        server = site.servers[0]
        wait_level(site, level["server"])
        wait_rule(site, 1)
        let_anyone_read_the_catalog(server)
        site.binary = binary["agent"]
        agent = site.start_agent()
        assert "node=%s feature_level=%d" % (agent.name, level["agent"]) in server.log()

        pg = Patroni(site, "pg")
        pg.lead(1)
        pg.expect([1])
        pg.expire(1)
        pg.lead(2)
        pg.expect([2])

        # The agent itself evaluates the permissions for its own endpoints.
        token = grant(server, 'service "web" { policy = "write" }')
        for name, status in (("web", 200), ("other", 403)):
            path = "/v1/agent/service/register"
            assert agent.request("PUT", path, {"Name": name}, token=token)[0] == status
        wait_for("the service", lambda: agent.resolve("web.service.consul") == [agent.address])

        if later_role == "server":
            requests = set(
                re.findall(r"later: /v1/internal/([a-z-]+)\S* level=(\d*)", server.log())
            )
            assert {"feed", "heartbeat", "node", "rights", "ties"} <= dict(requests).keys()
            # The responses to these have no data.
            without = {path for path, named in requests if named != str(NEW_LEVEL)}
            assert without <= {"catalog", "note", "restarted"}


def test_a_downgraded_agent_discards_the_later_mirror_and_its_own_older_one():
    later()
    with Site(1, SETTINGS) as site:
        wait_rule(site, 1)
        agent, pg = site.start_agent(), Patroni(site, "pg")
        mirror = pathlib.Path(agent.data_dir, "dns")

        def saved_levels():
            return {path.read_bytes()[40] for path in mirror.glob("*.snapshot")}

        pg.lead(1)
        pg.expect([1])
        agent.stop()
        assert saved_levels() == {NEW_LEVEL}
        older = files(mirror)
        restart(agent, later())
        pg.expire(1)
        pg.lead(2)
        pg.expect([2])
        agent.stop()
        for path, content in older.items():
            path.write_bytes(content)
        assert saved_levels() == {NEW_LEVEL, LATER_LEVEL}

        site.servers[0].stop()
        agent.binary = BINARY
        agent.extra = {"performance": {"rpc_hold_timeout": "2s"}}
        agent.start()
        wait_for("the start", lambda: "Consul agent running" in recent_log(agent))
        wait_for("a failed lookup", lambda: agent.rcode("master.pg.service.consul") == "SERVFAIL")
        assert NEEDS_LATER in recent_log(agent) and LATER_LEVEL not in saved_levels()
        site.servers[0].start()
        pg.expect([2])


def test_files_of_a_later_level_are_refused_with_the_release_that_they_need():
    with Site(1, SETTINGS, later()) as newer, Site(1, SETTINGS) as site:
        new, server = newer.servers[0], site.servers[0]
        wait_level(newer, LATER_LEVEL)
        write_later_entry(new)  # At this level it has a cause that this version cannot decode.
        take_snapshot(new)

        # This version's command can still take the backups of the later servers.
        path = pathlib.Path(site.dir, "later.snap")
        done = new.cli("snapshot", "save", path)
        assert done.returncode == 0 and NEEDS_LATER in done.stderr, done
        assert written_by(path.read_bytes()) == (LATER_VERSION, LATER_LEVEL)
        assert run_program([later(), "snapshot", "inspect", path]).returncode == 0

        server.store("own", "1")
        for command in (["inspect"], ["decode"], ["restore", "-dry-run"], ["restore"]):
            done = server.cli("snapshot", *command, path)
            assert done.returncode == 1 and NEEDS_LATER in done.stderr, done
            assert "malformed" not in done.stderr
        assert server.get_json("/v1/kv/own") and not server.get_json("/v1/kv/lock")

        # Consul's format has no level, so it is the way back.
        assert server.request("PUT", "/v1/snapshot", save(new, "?format=consul"))[0] == 200
        assert server.get_json("/v1/kv/lock")

        new.stop()
        data_dir = pathlib.Path(new.data_dir)
        before = files(data_dir)
        assert NEEDS_LATER in refusal(new, BINARY)
        assert files(data_dir) == before
        done = run_program([BINARY, "operator", "snapshot", "verify", "-data-dir", data_dir])
        assert done.returncode != 0 and NEEDS_LATER in done.stdout and "INVALID" not in done.stdout

        # The write of the file `format` may have failed. The snapshot then protects the directory.
        (data_dir / "format").write_text("%d\n" % NEW_LEVEL)
        before = files(data_dir / "snapshots")
        assert NEEDS_LATER in refusal(new, BINARY)
        assert files(data_dir / "snapshots") == before
        restart(new, later())
        assert new.get_json("/v1/kv/lock")


def test_a_new_server_of_this_release_learns_which_release_the_site_needs():
    with Site(1, SETTINGS, later()) as site:
        wait_level(site, LATER_LEVEL)
        server = site.add_server({"bootstrap_expect": None})
        server.binary = BINARY
        server.start()
        wait_for("the refusal", lambda: "upgrade it to " + LATER_VERSION in server.log())
