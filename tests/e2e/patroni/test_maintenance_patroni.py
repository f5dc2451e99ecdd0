"""Tests with real Patroni that the status follows a new member name and a new scope."""
import sys

import pytest

from harness import run_program, wait_for
from harness.patroni import require
from harness.topics.names import real_cluster
from harness.topics.patroni_records import clusters

pytestmark = pytest.mark.deep


def set_pause(member, paused):
    member.request("PATCH", "/config", {"pause": paused or None})
    require("the pause", lambda: member.request("GET", "/patroni").get("pause", False) == paused)


def wait_ok(server):
    def is_ok():
        done = server.cli("status")
        assert done.returncode == 0, done.stdout
        return True

    wait_for("the status OK", is_ok, 60, errors=(AssertionError,))


def test_a_renamed_member_and_a_removed_scope_leave_no_warning():
    """Patroni 3.0.2 is the harder case. It does not state its name to a check, and it leaves the
    old instance registered."""
    with real_cluster(1, recent=False, synchronous_mode=False) as cluster:
        member, server = cluster.members[0], cluster.site.servers[0]
        postmaster, old_scope = member.postmaster(), member.scope
        set_pause(member, True)
        member.stop()
        member.name = "renamed"
        member.start()
        require("the lock", lambda: cluster.key("leader") == "renamed")
        set_pause(member, False)
        wait_ok(server)
        assert member.postmaster() == postmaster

        member.stop()
        member.scope = "next"
        member.start()
        require("the new name", lambda: server.addresses("master.next.service.consul"))
        assert clusters(server)["service/%s/leader" % old_scope]["Status"] == "no-primary"
        patronictl = [sys.executable, "-c", "from patroni.ctl import ctl; ctl()"]
        run_program(
            [*patronictl, "-c", member.write_config(), "remove", old_scope],
            input="%s\nYes I am aware\n" % old_scope,
            check=True,
        )
        assert list(clusters(server)) == ["service/next/leader"]
        wait_for("the end of the old name", lambda: not cluster.resolve(server=server))
        wait_ok(server)
