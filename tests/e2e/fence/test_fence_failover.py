"""Tests that a former primary has stopped before its successor is promoted, that the promotion does
not wait longer than it must, and that Patroni then takes the member back by itself."""
import contextlib
import os
import pathlib
import shutil
import signal
import threading
import time

import psycopg2
import pytest
from fenced import DELAY, LONG_DELAY, SLACK, TTL, Scene, logs, power_off, until, wait_promotion

from harness import Process
from harness.host import send_signal
from harness.patroni import SCOPE
from harness.topics.patroni_records import incidents


@pytest.fixture(name="running", scope="module")
def start_scene():
    with Scene() as scene:
        yield scene


@pytest.fixture(name="scene")
def restore_scene(running):
    return running.restore()


def test_a_switchover_is_not_held(scene):
    tenure = scene.cluster.record()["tenure"]
    with scene.failover() as failover:
        scene.switch_over()
    assert failover.held_seconds() < DELAY / 2 + failover.stalls.seconds
    assert failover.stops() == []
    report = until("the report", lambda: scene.cluster.report(failover.old))
    assert (report["tenure"], report["reason"]) == (tenure, "demoted")


def test_a_primary_that_is_cut_off_stops_first_and_is_rewound(scene):
    """Its Patroni would demote it only after retry_timeout, which is longer than the delay."""
    tenure = scene.cluster.record()["tenure"]
    with scene.failover() as failover:
        scene.primary.host.cut()
    assert failover.stops() == ["lease"] and failover.ended_early()
    with logs(failover.old, "running pg_rewind"):
        assert scene.restore().primary is failover.new
    until("the report", lambda: scene.cluster.report(failover.old)["tenure"] == tenure)
    assert scene.cluster.report(failover.old)["reason"] == "lease"
    causes = [incident.get("Cause") for incident in incidents(scene.server, SCOPE)]
    assert {"early-failover", "fence-lease"} <= set(causes)


@pytest.mark.deep
def test_a_dead_host_costs_the_delay(scene):
    with scene.failover() as failover:
        power_off(scene.primary)
    assert failover.ended_early() and failover.seconds < DELAY + SLACK


@pytest.mark.deep
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_a_primary_without_a_patroni_runs_until_it_is_succeeded(scene, number):
    with scene.failover() as failover:
        scene.primary.process.send_signal(number)
    assert failover.stops() == ["succeeded"] and not failover.ended_early()
    assert failover.held_seconds() < DELAY / 2 + failover.stalls.seconds


@pytest.mark.deep
def test_the_hook_tells_an_owner_that_has_no_agent(scene):
    """That owner cannot read who holds the lock, and has promises until the hook starts."""
    scene.cluster.configure(proconsul={"early_failover": 0})
    scene.cluster.wait_fenced(delay_ms=LONG_DELAY * 1000)
    try:
        with scene.failover() as failover:
            scene.primary.host.kill("patroni", "agent")
    finally:
        scene.cluster.configure(proconsul={"early_failover": DELAY})
    assert failover.stops() == ["succeeded"]
    assert failover.seconds < TTL + SLACK


@pytest.mark.deep
def test_a_restart_of_the_servers_does_not_begin_the_wait_again(scene):
    with scene.failover() as failover:
        power_off(scene.primary)
        scene.server.kill()
        time.sleep(DELAY)
        scene.server.start()
        scene.site.wait_leader()
        until("the standby's agent", lambda: scene.standby.agent.get_json("/v1/kv/?keys", 2))
        failover.begin()
    assert failover.ended_early() and failover.held_seconds() < DELAY / 2 + failover.stalls.seconds
    assert failover.seconds < TTL - SLACK


@pytest.mark.deep
def test_after_a_power_cut_the_standby_waits_one_delay_for_the_primary(scene):
    with scene.failover() as failover:
        power_off(scene.primary)
        for host in (scene.standby.host, scene.server.host):
            host.die()
        scene.server.start()
        scene.standby.agent.start()
        scene.standby.start()
        booted = time.time()
    assert failover.ended_early()
    assert wait_promotion(failover.new) > booted + DELAY - 1


@pytest.mark.deep
def test_patroni_promotes_a_stopped_primary_that_has_kept_the_lock(scene):
    primary = scene.primary
    timeline = primary.timeline()
    primary.sql("INSERT INTO t VALUES ('before the stop', 0)")
    with logs(primary.fence, "reason=lease"):
        scene.server.kill()
        primary.host.cut()
    until("the end of PostgreSQL", lambda: not primary.postmaster())
    primary.host.reconnect()
    assert scene.restore().primary is primary
    primary.sql("CHECKPOINT")
    assert primary.timeline() == timeline + 1
    assert primary.sql("SELECT n FROM t WHERE writer = 'before the stop'")


def file_versions(directory):
    paths = filter(pathlib.Path.is_file, directory.rglob("*"))
    return {(path.name, path.stat().st_ino, path.stat().st_mtime_ns) for path in paths}


def has_ended(pid):
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return ") Z " in pathlib.Path("/proc/%d/stat" % pid).read_text()
    return True


def leave_an_orphan(member):
    """Kills all of PostgreSQL but one backend, and returns its pid. That backend waits in open(),
    where it does not notice the postmaster's death, and would commit when it got its input."""
    os.mkfifo(member.directory + "/input")
    connection = member.connect(options="-c synchronous_commit=local")
    orphan = connection.get_backend_pid()

    def copy():
        with contextlib.suppress(psycopg2.Error):
            connection.cursor().execute("COPY t FROM '%s/input'" % member.directory)

    threading.Thread(target=copy, daemon=True).start()
    waiting = pathlib.Path("/proc/%d/wchan" % orphan)
    until("the backend to wait", lambda: waiting.read_text() in ("wait_for_partner", "fifo_open"))
    others = member.host.pids("postgres") - {orphan}
    send_signal(others, signal.SIGSTOP)
    send_signal(others, signal.SIGKILL)
    until("the end of the other processes", lambda: all(map(has_ended, others)))
    return orphan


def start_bystander(member, name, directory):
    """Starts a program with this name as PostgreSQL's user. Its end would be a failure."""
    path = shutil.copy(shutil.which("sleep"), "%s/bin/%s" % (member.directory, name))
    directory.mkdir(exist_ok=True)
    command = ["env", "--default-signal", path, "infinity"]
    return Process("a bystander", command, os.devnull, cwd=directory, **member.owner)


def test_the_stop_ends_orphans_and_touches_nothing_else(scene):
    old, new = scene.primary, scene.standby
    data = pathlib.Path(old.directory, "pg")
    old.process.pause()
    orphan = leave_an_orphan(old)
    with (
        start_bystander(old, "sh", data),
        start_bystander(old, "postgres", data.with_name("pg2")) as neighbor,
    ):
        rest = (data / "postmaster.pid").read_text().partition("\n")[2]
        (data / "postmaster.pid").write_text("%d\n%s" % (neighbor.pid, rest))  # a reused pid
        before = file_versions(data)
        assert not has_ended(orphan)
        scene.server.call("DELETE", "/v1/kv/service/patroni/leader")  # saves the wait for ttl
        wait_promotion(new)
        assert has_ended(orphan)
        assert [name for name, *_ in file_versions(data) ^ before] == ["standby.signal"]
    assert scene.restore().primary is new
