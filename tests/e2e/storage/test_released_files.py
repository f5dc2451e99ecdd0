"""Starts this version on the files that each release has written, and expects it to serve what that
release served. See tests/stability/fixtures/README.md."""
import json
import pathlib
import subprocess
import tarfile
import time

import pytest

from harness import Site, wait_for
from harness.topics import shims
from harness.topics.patroni_records import clusters, wait_ties
from harness.topics.releases import FIXTURES, NEW_LEVEL, RELEASES, data_format

pytestmark = pytest.mark.default

ADVICE = "%s differs from the release. Keep the old format; see docs/internals/feature-level.md"
INDEXES = ("CreateIndex", "ModifyIndex", "RaftIndex")


def case_of(archive):
    """Leaves older releases to the system tests, so that the default tests stay short."""
    version = archive.parent.name
    marks = [] if version in [release.version for release in RELEASES] else [pytest.mark.system]
    return pytest.param(archive, marks=marks, id=version + "-" + archive.name.partition(".")[0])


each_archive = pytest.mark.parametrize(
    "archive", [case_of(archive) for archive in sorted(FIXTURES.glob("[0-9]*/site-*.tar.gz"))]
)


@pytest.fixture(name="site")
def create_site():
    """The site has no server yet. Its clocks can be set, because tokens and mirrors expire."""
    with Site(0, {"bootstrap_expect": 1}, acl=True, prepare=shims.preload_clock) as site:
        yield site


def start(agent, archive, name):
    """Unpacks the entry `name`, and starts the agent a minute after the time of the recording.
    Returns what the release has served."""
    command = ["tar", "--no-same-owner", "-xf", archive, name, "served.json"]
    subprocess.run(command, cwd=agent.site.dir, check=True)
    served = json.loads(pathlib.Path(agent.site.dir, "served.json").read_text())
    shims.set_host_clock(agent.host, served["time"] + 60 - time.time())
    agent.start()
    return served


def known_part(value, recorded, ignored):
    """Returns `value` without the JSON fields that later releases have added."""
    if isinstance(value, dict) and isinstance(recorded, dict):
        names = [name for name in value if name in recorded and name not in ignored]
        return {name: known_part(value[name], recorded[name], ignored) for name in names}
    if isinstance(value, list) and isinstance(recorded, list) and len(value) == len(recorded):
        return [known_part(*pair, ignored) for pair in zip(value, recorded)]
    return value


def expect_responses(agent, responses, ignored=()):
    for path, recorded in responses.items():
        found = known_part(agent.call("GET", path), recorded, ignored)
        assert found == known_part(recorded, recorded, ignored), ADVICE % path


def expect_names(agent, served):
    for name, kind, records in served["dns"]:
        assert agent.resolve(name, kind) == records, ADVICE % name


def expect_tenures(server, served):
    """Each of these clusters has a former primary with the tenure 7. The report's time is too early
    to end the warning, so the tenure in the stored claim must do that."""
    for prefix in served.get("tenures", []):  # Claims have none below level 11.
        assert clusters(server)[prefix + "/leader"]["FormerPrimaries"]
        report = {"tenure": 7, "reason": "lease", "time_ms": 1}
        server.store(prefix + "/fenced/pg1", json.dumps(report))
        assert not clusters(server)[prefix + "/leader"]["FormerPrimaries"], ADVICE % "a claim"


def expect_sequence(agent, archive):
    """The agent must continue its sequence, or the servers could still apply a write that failed
    before the upgrade. The file has the node's ID, the source, and the number of the start."""
    name = agent.name + "/sequence"
    with tarfile.open(archive) as files:
        if name not in files.getnames():  # Releases before 1.4.0 number no writes.
            return
        saved = files.extractfile(name).read()
    present = pathlib.Path(agent.site.dir, name).read_bytes()
    assert present != saved and present[:32] == saved[:32], ADVICE % name


def test_each_release_has_its_fixtures():
    for release in RELEASES:
        path = FIXTURES / release.version / ("site-level-%d.tar.gz" % release.level)
        assert path.exists(), "record it as tests/stability/fixtures/README.md describes"


@each_archive
def test_a_server_starts_from_the_snapshot_and_the_log_of_a_release(site, archive):
    server = site.add_server()
    served = start(server, archive, server.name)
    server.store("written", "now")
    wait_for("the highest level", lambda: data_format(server) == NEW_LEVEL)
    assert "loading the state" in server.log() and "unreadable" not in server.log()
    expect_responses(server, served["server"] | served["unrestored"])
    expect_names(server, served)
    expect_tenures(server, served)
    expect_sequence(server, archive)


@each_archive
def test_a_backup_of_a_release_restores(site, archive):
    server = site.add_server()
    served = start(server, archive, "backup.snap")
    server.store("app/replaced", "by the restore")
    wait_for("the highest level", lambda: data_format(server) == NEW_LEVEL)
    server.call("PUT", "/v1/snapshot", pathlib.Path(site.dir, "backup.snap").read_bytes())
    expect_responses(server, served["server"], INDEXES)


@each_archive
def test_an_agent_without_servers_has_the_dns_mirror_and_the_services_of_a_release(site, archive):
    agent = site.add_agent({"leave_on_terminate": False})
    served = start(agent, archive, agent.name)
    wait_for("the start", lambda: agent.request("GET", "/"))
    expect_names(agent, served)
    expect_sequence(agent, archive)
    for token in served.get("tokens", []):  # Releases before 1.3.0 have saved none.
        assert agent.request("GET", "/v1/agent/self", token=token)[0] == 200, ADVICE % "a token"

    # Without a server, the agent cannot look up the test's token.
    agent.stop()
    agent.extra["acl"] = None
    agent.start()
    wait_for("the start", lambda: agent.request("GET", "/"))
    expect_responses(agent, served["agent"])


@pytest.mark.parametrize("name", ["log-from-level-6", "snapshot-of-level-7"])
def test_each_entry_below_level_8_is_applied_under_the_rules_of_its_level(site, name):
    """The clusters "early" and "late" have the same history, below level 8 and at level 8. Only the
    rules of level 8 forget its former primary."""
    server = site.add_server()
    served = start(server, FIXTURES / "below-level-8" / (name + ".tar.gz"), server.name)
    wait_for("the highest level", lambda: data_format(server) == NEW_LEVEL, 60)
    wait_for("the rebuilt state", lambda: server.call("GET", "/v1/kv/leader"))
    assert ("loading the state" in server.log()) == name.startswith("snapshot")
    expect_responses(server, served["server"])
    assert clusters(server)["service/early/leader"]["FormerPrimaries"]
    assert not clusters(server)["service/late/leader"]["FormerPrimaries"]


def test_a_restore_finds_the_stopped_clusters_in_a_backup_of_level_7(site):
    server = site.add_server()
    start(server, FIXTURES / "below-level-8" / "snapshot-of-level-7.tar.gz", "backup.snap")
    server.store("started", "now")
    wait_ties(server)
    server.call("PUT", "/v1/snapshot", pathlib.Path(site.dir, "backup.snap").read_bytes())
    assert clusters(server)["postgresql-common/stopped/leader"]["Status"] == "no-primary"
