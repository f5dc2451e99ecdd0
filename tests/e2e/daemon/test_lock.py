"""Tests that `proconsul lock` stops its job when it loses the lock or contact, and only then."""
import contextlib
import os
import pathlib
import re
import signal
import time

import psutil
import pytest

from harness import BINARY, HTTP_PORT, Process, Site, wait_for

TTL_S = 15


@contextlib.contextmanager
def running_job(host, directory, holders=1, then="exit", around="%s"):
    """Yields the command's process once its job runs. On SIGTERM, the job creates `stopped` and
    runs `then`. `around` is a shell command that runs the script `%s`."""
    script = "trap 'touch stopped; %s' TERM; touch started; while :; do sleep 0.1; done" % then
    (directory / "job").write_text(script)
    job = around % ". ./job"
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


def end_the_session(server, _):
    destroy_the_session(server)


def kill_the_server(server, _):
    server.kill()


def terminate_the_command(_, process):
    process.terminate()


def kill_the_command(_, process):
    process.expect_exit(-signal.SIGKILL)
    os.kill(process.pid, signal.SIGKILL)


def kill_the_jobs_parent(_, process):
    (keeper,) = [one for one in psutil.Process(process.pid).children() if one.children()]
    keeper.kill()


def processes_in(directory):
    found = psutil.process_iter(["cwd", "cmdline"])
    return [one.info["cmdline"] for one in found if one.info["cwd"] == str(directory)]


@pytest.mark.parametrize(
    "event, around",
    [
        (end_the_session, "(%s) | cat"),
        (kill_the_server, "timeout 600 sh -c '%s'; touch next"),  # It has its own process group.
        (terminate_the_command, "(%s) &"),
        (kill_the_command, "(%s) | cat"),
        (kill_the_jobs_parent, "(%s) | cat"),
    ],
)
def test_all_processes_of_the_job_are_stopped(tmp_path, event, around):
    with Site(size=1) as site:
        with running_job(site.servers[0], tmp_path, then="sleep 1; exit", around=around) as process:
            event(site.servers[0], process)
            process.wait()
            if event is kill_the_command:
                wait_for("the end of the job", lambda: not processes_in(tmp_path))
            assert not processes_in(tmp_path) and not (tmp_path / "next").exists()
            assert (tmp_path / "stopped").exists()


def test_the_lock_is_held_for_background_processes_but_not_for_daemons():
    job = "setsid sleep 600 >/dev/null 2>&1 & echo $!; (sleep 0.5; %s kv get -detailed job/.lock) &"
    with Site(size=1) as site:
        daemon, key = (
            site.servers[0].cli("lock", "job", job % BINARY, check=True).stdout.split("\n", 1)
        )
        os.kill(int(daemon), signal.SIGKILL)
        assert re.search(r"Session +[0-9a-f]{8}-", key)


def test_a_job_reads_the_terminal_and_is_stopped_by_ctrl_c(tmp_path):
    job = 'read line; echo "$line" >typed; sleep 600 | cat'
    ours, theirs = os.openpty()
    with Site(size=1) as site, open(ours, "wb", 0) as keyboard, open(theirs, "rb") as terminal:
        address = "%s:%d" % site.servers[0].endpoint()
        command = [
            "setsid",
            "--ctty",
            BINARY,
            "lock",
            "-http-addr",
            address,
            "-pass-stdin",
            "job",
            job,
        ]
        with Process("lock", command, tmp_path / "log", stdin=terminal, cwd=tmp_path) as process:
            keyboard.write(b"hello\n")
            wait_for("the input", lambda: (tmp_path / "typed").read_text() == "hello\n")
            process.expect_exit(0)
            keyboard.write(b"\x03")
            process.wait_exit(0)
            assert not processes_in(tmp_path)
        assert site.servers[0].get_json("/v1/session/list") == []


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
        wait_for("the three helpers", lambda: len(children.read_text().split()) == 3, 30)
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
