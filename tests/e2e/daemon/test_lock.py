"""Tests that `proconsul lock` stops its job when it loses contact, and only then."""
import contextlib
import os
import pathlib
import signal
import time

import pytest

from harness import BINARY, HTTP_PORT, Process, Site, wait_for

TTL_S = 15


@contextlib.contextmanager
def running_job(host, directory):
    """Yields the command's process once its job runs. The job creates `stopped` on SIGTERM."""
    job = "trap 'touch stopped; exit' TERM; touch started; while sleep 0.1; do :; done"
    command = [BINARY, "lock", "-http-addr", "%s:%d" % (host.address, HTTP_PORT), "job", job]
    with Process("lock", command, str(directory / "log"), cwd=directory) as process:
        process.expect_exit(0)
        wait_for("the job", (directory / "started").exists, 60)
        yield process


def test_the_job_is_stopped_when_renewals_hang(tmp_path):
    """Regression test: the job ran on for minutes, while another host could take the lock."""
    with Site(size=1) as site, running_job(site.servers[0], tmp_path) as process:
        site.servers[0].pause()
        try:
            process.wait_exit(0, 60)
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
