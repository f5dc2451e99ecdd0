"""Tests that `proconsul lock` stops its job when it loses the lock or contact, and only then."""
import contextlib
import os
import pathlib
import signal
import time

import psutil
import pytest

from harness import BINARY, HTTP_PORT, Process, Site, wait_for

TTL_S = 15


@contextlib.contextmanager
def running_job(host, directory, holders=1, then="exit"):
    """Yields the command's process once its job runs. On SIGTERM, the job creates `stopped` and
    runs `then`."""
    job = "trap 'touch stopped; %s' TERM; touch started; while sleep 0.1; do :; done" % then
    address = "%s:%d" % (host.address, HTTP_PORT)
    command = [BINARY, "lock", "-http-addr", address, "-n", str(holders), "job", job]
    with Process("lock", command, str(directory / "log"), cwd=directory) as process:
        process.expect_exit(0, 1)
        wait_for("the job", (directory / "started").exists, 60)
        yield process


def destroy_the_session(server):
    (session,) = server.get_json("/v1/session/list")
    server.call("PUT", "/v1/session/destroy/" + session["ID"])


def delete_the_key(server):
    server.call("DELETE", "/v1/kv/job/.lock")


@pytest.mark.parametrize("holders", [1, 2])
@pytest.mark.parametrize("lose", [destroy_the_session, delete_the_key])
def test_the_job_is_stopped_when_the_lock_is_lost(tmp_path, lose, holders):
    """Regression test: the holder of a semaphore ran on for a TTL after the end of its session."""
    with Site(size=1) as site:
        with running_job(site.servers[0], tmp_path, holders) as process:
            lose(site.servers[0])
            process.wait_exit(1, 60)
            assert (tmp_path / "stopped").exists()
            assert "Lock lost" in process.log() and "not renewed" not in process.log()


def test_a_running_job_costs_the_agent_one_connection(tmp_path):
    """The agent limits the connections of a host. Only the watcher of the lock needs a lasting one,
    and each renewal a brief one."""
    with Site(size=1) as site, running_job(site.servers[0], tmp_path) as process:
        command = psutil.Process(process.pid)

        def counts():
            return sorted(len(one.connections()) for one in (command, *command.children()))

        wait_for("one connection", lambda: counts() == [0, 0, 0, 1], 10)


def test_the_status_is_a_failure_after_the_loss_of_the_agent(tmp_path):
    """Regression test: the status was 0, so systemd did not restart the unit."""
    with Site(size=1) as site, running_job(site.servers[0], tmp_path) as process:
        site.servers[0].kill()
        process.wait_exit(1, 60)
        assert (tmp_path / "stopped").exists() and "Lock release failed" in process.log()


@pytest.mark.deep
def test_a_job_that_ignores_sigterm_is_killed(tmp_path):
    with Site(size=1) as site:
        with running_job(site.servers[0], tmp_path, then=":") as process:
            destroy_the_session(site.servers[0])
            process.wait_exit(1, 60)
            assert (tmp_path / "stopped").exists() and "signal: killed" in process.log()


def test_the_job_is_stopped_when_renewals_hang(tmp_path):
    """Regression test: the job ran on for minutes, while another host could take the lock."""
    with Site(size=1) as site, running_job(site.servers[0], tmp_path) as process:
        site.servers[0].pause()
        try:
            process.wait_exit(1, 60)
        finally:
            site.servers[0].resume()
        assert (tmp_path / "stopped").exists()
        assert "The session was not renewed for %d s" % TTL_S in process.log()


def test_the_lock_is_released_if_the_job_and_the_helpers_get_sigterm(tmp_path):
    """systemd stops a unit in this way. The end of a helper is then no loss of contact."""
    with Site(size=1) as site, running_job(site.servers[0], tmp_path) as process:
        children = pathlib.Path("/proc/%d/task/%d/children" % (process.pid, process.pid))
        wait_for("the job and both helpers", lambda: len(children.read_text().split()) == 3, 30)
        for pid in children.read_text().split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGTERM)
        process.wait_exit(0, 60)
        assert "not renewed" not in process.log()
        assert site.servers[0].get_json("/v1/session/list") == []


def test_during_a_long_job_only_the_watch_of_the_lock_keeps_a_connection(tmp_path):
    """The agent limits the connections of each host."""

    def has_one_connection():
        command = psutil.Process(process.pid)
        counts = [len(one.connections()) for one in (command, *command.children())]
        return counts[0] == 0 and sorted(counts[1:]) == [0, 0, 1]

    with Site(size=1) as site, running_job(site.servers[0], tmp_path) as process:
        wait_for("a single connection", has_one_connection, 60)
        process.stop()
        assert site.servers[0].get_json("/v1/session/list") == []


@pytest.mark.deep
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_an_election_does_not_stop_the_job(tmp_path, fault):
    with Site(size=3, extra={"performance": {"raft_multiplier": 5}}) as site:
        leader = site.wait_leader()
        with running_job(site.others(leader)[0], tmp_path) as process:
            getattr(leader, fault)()
            time.sleep(2 * TTL_S)
            assert not (tmp_path / "stopped").exists(), process.log()
            process.stop()
        leader.kill()
