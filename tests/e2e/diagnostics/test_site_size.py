"""Tests that doctor, status and the log report a wrong number of voters before it causes an outage.

A site that follows docs/how-to/cloud.md has no bootstrap_expect, so MinQuorum is the only record of
its size. Without it, no old server would leave at the next replacement."""
import os
import pathlib
import re
import shutil

import pytest

from harness import ROOT, Site, wait_for
from harness.topics.doctor import findings, finds
from harness.topics.replacement import REPLACEABLE, launch, terminate, wait_exact_voters
from harness.topics.shims import preload_clock, set_host_clock

CONSULS_SNAPSHOT = os.path.join(ROOT, "tests/conformance/wire/snapshot-vectors/keys.snap")
NO_SIZE = {"bootstrap_expect": None}
LOGGED = "intended size is unknown"
SIZES = [1, pytest.param(3, marks=pytest.mark.deep)]


def store_size(server, count):
    server.cli("operator", "autopilot", "set-config", "-min-quorum=%d" % count, check=True)


def size_findings(server):
    return {code: one for code, one in findings(server).items() if code.startswith("size-")}


def size_finding(found, severity):
    """Returns the only finding about the size. Its advice must not offer a number."""
    (finding,) = (one for code, one in found.items() if code.startswith("size-"))
    assert finding["Severity"] == severity
    assert "-min-quorum=N" in finding["Advice"] and not re.search(r"\d", finding["Advice"])
    return finding


def replace_founders(site):
    """Returns servers without bootstrap_expect, which have replaced the first ones."""
    founders = list(site.servers)
    group = launch(site, len(founders), NO_SIZE)
    assert not any(LOGGED in server.log() for server in site.servers)
    terminate(founders)
    wait_exact_voters(group)
    group[0].store("key", "value")
    return group


def check_size_is_known(group):
    assert group[0].get_json("/v1/operator/autopilot/configuration")["MinQuorum"] == len(group)
    wait_for("the end of the note", lambda: not size_findings(group[0]))
    assert not any(LOGGED in server.log() for server in group)


def check_warning_until_size_is_stored(group):
    for server in group:
        wait_for("the warning", lambda one=server: LOGGED in one.log())
    finding = size_finding(finds(group[0], "size-unknown", exactly=False), "warning")
    assert set(finding["Nodes"]) == {server.name for server in group}
    assert group[0].log().count(LOGGED) == 1
    store_size(group[0], len(group))
    wait_for("the end of the warning", lambda: not size_findings(group[0]))


@pytest.mark.parametrize("size", SIZES)
def test_a_snapshot_of_consul_leaves_the_size(size):
    with Site(size, REPLACEABLE) as site:
        store_size(site.servers[0], size)
        group = replace_founders(site)
        wait_for("the end of the note", lambda: not size_findings(group[0]))
        group[0].cli("snapshot", "restore", CONSULS_SNAPSHOT, check=True)
        check_size_is_known(group)


@pytest.mark.parametrize("size", SIZES)
def test_a_rebuild_from_a_backup_brings_the_size_back(size, tmp_path):
    backup = tmp_path / "backup.snap"
    with Site(size, REPLACEABLE) as lost:
        store_size(lost.servers[0], size)
        lost.servers[0].cli("snapshot", "save", backup, check=True)
    with Site(size, REPLACEABLE) as site:
        site.servers[0].cli("snapshot", "restore", backup, check=True)
        check_size_is_known(replace_founders(site))


def test_a_server_warns_at_startup_only_with_the_setting_and_without_a_size():
    with Site(0, REPLACEABLE | NO_SIZE) as site:
        (server,) = launch(site, 1, {"bootstrap": True, "leave_on_terminate": False})
        server.store("key", "value")
        assert not size_findings(server) and LOGGED not in server.log()
        server.stop()
        server.extra["leave_on_terminate"] = True
        server.start()
        check_warning_until_size_is_stored([server])
        server.stop()
        server.start()
        server.store("key", "value")
        assert not size_findings(server) and server.log().count(LOGGED) == 1


def test_a_server_that_has_not_heard_all_others_does_not_warn():
    """Only the founder has bootstrap_expect, and it is down when another server restarts."""
    with Site(1, REPLACEABLE) as site:
        founder = site.servers[0]
        restarted, _ = launch(site, 2, NO_SIZE)
        founder.kill()
        restarted.kill()
        restarted.start()
        restarted.store("key", "value")
        assert "size-unknown" not in size_findings(restarted)
        assert LOGGED not in restarted.log()


def set_clocks(site, minutes):
    for server in site.servers:
        set_host_clock(server.host, minutes * 60)


def test_more_voters_are_a_note_and_after_30_minutes_a_warning():
    with Site(1, REPLACEABLE, prepare=preload_clock) as site:
        first = site.servers[0]
        assert not size_findings(first)
        launch(site, 1)

        def all_note():
            return len(finds(first, "size-exceeded", exactly=False)["size-exceeded"]["Nodes"]) == 2

        wait_for("both notes", all_note)
        set_clocks(site, minutes=25)
        note = size_finding(finds(first, "size-exceeded", exactly=False), "info")
        set_clocks(site, minutes=30)
        warning = size_finding(finds(first, "size-outdated", exactly=False), "warning")
        for finding in (note, warning):
            assert finding["Advice"].startswith("If you are replacing servers, change nothing.")
        store_size(first, 2)
        wait_for("the end of the warning", lambda: not size_findings(first))
        store_size(first, 1)
        size_finding(finds(first, "size-exceeded", exactly=False), "info")


def wait_line(server, pattern):
    def line():
        return server.get_json("/v1/operator/status?stale")["Servers"]

    wait_for(pattern, lambda: re.fullmatch(pattern, line()), 60)


def test_status_does_not_count_a_server_that_awaits_its_vote():
    with Site(2, {"autopilot": {"server_stabilization_time": "1h"}}) as site:
        leader = site.wait_leader()
        (follower,) = site.others(leader)
        site.add_server().start()
        wait_line(leader, r"2 of 2 up, 1 more without a vote, leader \S+ No further server .*")
        follower.kill()
        wait_line(leader, r"1 of 2 up, 1 more without a vote, no leader\.")


def test_status_does_not_count_a_voter_that_is_catching_up():
    with Site(3) as site:
        survivor, emptied, dead = site.servers
        survivor.store("key", "value")
        site.wait_equal()
        dead.kill()
        emptied.kill()
        for path in pathlib.Path(emptied.data_dir).iterdir():
            if path.is_dir():
                shutil.rmtree(path)
        # A leader that has not stepped down yet would bring the emptied server up to date.
        wait_line(survivor, r"1 of 3 up, no leader\.")
        emptied.start()
        wait_line(survivor, r"1 of 3 up, 1 more without a vote, no leader\.")
        dead.start()
        wait_line(survivor, r"3 of 3 up, leader \S+ 1 may fail\.")
