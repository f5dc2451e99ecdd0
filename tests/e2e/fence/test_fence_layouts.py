"""Tests the fence on less common hosts and clusters. tests/e2e/guides/test_standby_guide.py has a
standby cluster, and tests/release/test_maintenance_guide.py has pg_upgrade."""
import contextlib
import os
import pathlib
import shutil

import pytest
from fenced import (
    DELAY,
    SLACK,
    TIMING,
    Failover,
    Scene,
    logs,
    outlast_the_lease,
    power_off,
    until,
)

from harness import run_program
from harness.database import CREATE_TABLE, PASSWORD, pg_bin
from harness.patroni import Member, PatroniCluster
from harness.topics import storage
from harness.topics.releases import FORMER, data_format

pytestmark = pytest.mark.deep


def test_the_fence_works_while_the_level_is_held():
    with Scene(extra={"feature_level_max": FORMER.level}) as scene:
        with scene.failover() as failover:
            power_off(scene.primary)
        assert failover.ended_early() and data_format(scene.server) == FORMER.level


def test_the_members_may_have_only_ipv6_addresses():
    scene = Scene()
    for number, member in enumerate(scene.members, 1):
        member.address = "fd00:213:77::%d" % number
        member.host.run("ip", "address", "add", member.address + "/64", "dev", "eth0", "nodad")
    with scene:
        with scene.undisturbed():
            scene.server.kill()
            outlast_the_lease()
        with scene.failover() as failover:
            scene.primary.host.cut()
        assert failover.stops() == ["lease"] and failover.ended_early()


def test_the_stop_waits_for_no_disk():
    scene = Scene()
    first, second = scene.members
    volume = scene.site.cleanup.enter_context(storage.mounted(first.directory, "pg", "512m"))
    os.rmdir(volume + "/lost+found")
    os.chmod(volume, 0o700)
    shutil.chown(volume, "postgres")
    with scene:
        if scene.primary is second:
            scene.switch_over()
            until("the switchover", first.is_primary)
            scene.restore()
        with contextlib.closing(first.connect()) as idle, contextlib.ExitStack() as stalled:
            backend = "/proc/%d/cwd" % idle.get_backend_pid()
            with scene.failover() as failover:
                stalled.enter_context(storage.frozen(volume))
                first.host.cut()
                until("the end of an idle backend", lambda: not os.path.exists(backend))
                until("the promotion", second.is_primary)
                stalled.close()
        assert failover.stops() == ["lease"] and failover.seconds < DELAY + SLACK
        assert scene.restore().primary is second


def add_group(scene, scope):
    """Adds a cluster whose members share the addresses, agents, names and key of the first one's.
    A Host runs each program once, so they get hosts of their own in the same network namespaces."""
    cluster = PatroniCluster(scene.site, [], app=scene.cluster.app, pgbouncer=False)
    for number, first in enumerate(scene.members, 1):
        host = scene.site.add_host("twin%d" % number, 200 + number)
        scene.site.cleanup.callback(setattr, host, "namespace", host.namespace)
        host.address, host.namespace = first.address, first.host.namespace
        member = Member(first.name + "2", first.agent, host)
        member.name, member.scope, member.port, member.api_port = first.name, scope, 5433, 8009
        member.consul_settings = first.consul_settings
        member.dcs_settings |= TIMING
        cluster.members.append(member)
    cluster.use_fences(DELAY)
    return cluster


def test_two_citus_groups_on_the_same_hosts_are_fenced_separately():
    """Neither Debian nor conda-forge has Citus. These scopes give the keys of two groups."""
    scene = Scene()
    for member in scene.members:
        member.scope = "demo/1"
        member.consul_settings["register_service"] = False
    with scene:
        other = add_group(scene, "demo/12")
        (neighbor,) = (one for one in other.members if one.name == scene.primary.name)
        (replica,) = set(other.members) - {neighbor}
        neighbor.start()
        until("the second primary", neighbor.is_primary)
        replica.start()
        other.wait_fenced(early=True)
        until("the second cluster", other.healthy).sql(CREATE_TABLE)
        with contextlib.closing(neighbor.connect()) as connection:
            with scene.failover() as failover:
                scene.primary.process.kill()
            assert failover.stops() == ["succeeded"]
            connection.cursor().execute("INSERT INTO t VALUES ('neighbor', 0)")
        assert other.fenced() is neighbor and not neighbor.fence.stops()
        with Failover(neighbor, replica) as failover:
            neighbor.host.kill("patroni", "postgres", "fence")
            scene.primary.host.cut()
        assert failover.ended_early() and scene.standby.is_primary()


def as_postgres(member, program, *arguments):
    with member.host.inside():
        command = [os.path.join(pg_bin(), program), *arguments]
        run_program(command, cwd=member.directory, check=True, **member.owner)


def test_a_point_in_time_recovery_in_a_pause_is_left_alone_and_fenced_afterwards():
    with Scene() as scene:
        primary, data = scene.primary, pathlib.Path(scene.primary.directory, "pg")
        source = "host=%s password=%s" % (primary.address, PASSWORD)
        as_postgres(primary, "pg_basebackup", "-d", source, "-c", "fast", "-D", "base")
        for row in ("kept", "mistake"):
            primary.sql("INSERT INTO t VALUES ('%s', 0)" % row)
            primary.sql("SELECT pg_create_restore_point('after %s')" % row)
        scene.standby.stop()
        with logs(primary, "PAUSE"):
            scene.cluster.configure(pause=True)
        as_postgres(primary, "pg_ctl", "stop", "-D", data)
        data.rename(data.with_name("before"))
        data.with_name("base").rename(data)
        (data / "recovery.signal").touch()
        options = "-c restore_command='cp ../before/pg_wal/%f %p' -c recovery_target_action=promote"
        options += " -c recovery_target_name='after kept'"
        as_postgres(primary, "pg_ctl", "start", "-D", data, "-l", "recovery.log", "-o", options)
        until("the end of the recovery", primary.is_primary)
        outlast_the_lease()
        until("the lock", lambda: scene.cluster.holder() is primary)
        scene.cluster.configure(pause=False)
        assert scene.restore().primary is primary and not primary.fence.stops()
        assert primary.sql("SELECT writer FROM t") == [("kept",)]
        with scene.failover() as failover:
            primary.host.cut()
        assert failover.stops() == ["lease"]
