"""Tests the options and exit statuses of `lock`. Each test also runs with Consul's own command,
which shows that the expectations are Consul's."""
import contextlib
import http.client
import http.server
import itertools
import json
import os
import signal
import threading
import time

import pytest

from harness import BINARY, CONSUL, Process, Site, run_program, wait_for
from harness.topics.peers import BOTH_PROGRAMS, needs_consul

SEMAPHORE = "?flags=16210313421097356768"
# The job runs until the file `end` exists. It is not interrupted by its own signals.
JOB = "touch %s; until [ -e end ]; do sleep 0.05; done"
PREFIXES = ("job-%d" % number for number in itertools.count())
both = pytest.mark.parametrize("program", BOTH_PROGRAMS)


@pytest.fixture(scope="module")
def server():
    with Site(size=1) as site:
        yield site.servers[0]


@pytest.fixture
def prefix():
    return next(PREFIXES)


def command(program, endpoint, *arguments):
    return [program, "lock", "-http-addr=%s:%d" % endpoint, *arguments]


def lock(program, server, *arguments, **options):
    return run_program(command(program, server.endpoint(), *arguments), **options)


@contextlib.contextmanager
def holding(program, endpoint, directory, *arguments, name="started", traps=""):
    """Yields the command's process once its job runs."""
    line = command(program, endpoint, *arguments, traps + JOB % name)
    with Process("lock", line, directory / (name + ".log"), cwd=directory) as process:
        process.expect_exit(0, 1)
        try:
            wait_for("the job", (directory / name).exists, 90)
            yield process
        finally:
            (directory / "end").touch()
            process.wait()


@contextlib.contextmanager
def proxy(server, intercept):
    """Yields the endpoint of a proxy for the server. `intercept(method, path)` may delay a request,
    or return a status with which to fail it."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def relay(self):
            request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, headers, body = intercept(self.command, self.path), {}, b"refused"
            if status is None:
                status, headers, body = server.request(self.command, self.path, request)
            self.send_response(status)
            for name in ("X-Consul-Index", "X-Consul-LastContact", "X-Consul-KnownLeader"):
                if name in headers:
                    self.send_header(name, headers[name])
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_PUT = do_DELETE = relay

        def handle(self):
            with contextlib.suppress(OSError, http.client.HTTPException):  # A side has gone.
                super().handle()

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        try:
            yield listener.server_address
        finally:
            listener.shutdown()


def keys(server, prefix):
    return server.get_json("/v1/kv/%s/?keys" % prefix) or []


@both
@pytest.mark.parametrize("limit", ["-n=1", "-n=2"])
@pytest.mark.parametrize("form", ["%s/a/", "/%s//a", "%s/./b/../a//"])
def test_the_prefix_is_normalized(program, server, prefix, limit, form):
    """Regression test: the command failed on the agent's redirection."""
    job = "%s kv get -http-addr=%s:%d -keys %s/a/" % (BINARY, *server.endpoint(), prefix)
    done = lock(program, server, limit, form % prefix, job)
    assert done.returncode == 0 and prefix + "/a/.lock" in done.stdout.split(), done.stderr
    assert keys(server, prefix) == []


@both
@pytest.mark.parametrize(
    "arguments, status, output",
    [
        (["", "echo ran"], 0, "ran\n"),
        (["/", "echo ran"], 0, "ran\n"),
        (["-n=2", "", "echo ran"], 1, ""),
        (["//a", "echo ran"], 1, ""),
        (["a b?%#", "echo ran"], 0, "ran\n"),
        (["-n=-1", "a", "echo ran"], 1, ""),
        (["-monitor-retry=-1", "a", "echo ran"], 1, ""),
        (["-monitor-retry=0", "a", "echo ran"], 0, "ran\n"),
        (["-stale", "a", "echo ran"], 0, "ran\n"),
        (["-datacenter=dc1", "a", "echo ran"], 0, "ran\n"),
        (["-timeout=1ns", "a", "echo ran"], 0, "ran\n"),
        (["-timeout=1ns", "-n=2", "b", "echo ran"], 0, "ran\n"),
        (["-timeout=-1s", "-try=5s", "a", "echo ran"], 0, "ran\n"),
        (["-try=5s", "-timeout=-1s", "a", "echo ran"], 1, ""),
        (["-shell=false", "a", "/missing"], 0, ""),
        (["-shell=false", "-child-exit-code", "a", "/missing"], 2, ""),
        (["-child-exit-code", "a", "kill -9 $$"], 2, ""),
        (["a", "kill -9 $$"], 0, ""),
    ],
)
def test_exit_status(program, server, arguments, status, output):
    done = lock(program, server, *arguments)
    assert (done.returncode, done.stdout) == (status, output), done.stderr


@both
def test_verbose_messages_of_a_semaphore(program, server, prefix, tmp_path):
    with holding(program, server.endpoint(), tmp_path, "-n=2", prefix):
        done = lock(program, server, "-verbose", "-pass-stdin", "-n=2", prefix, "true", input="")
    assert done.stdout.splitlines() == [
        "Setting up semaphore (limit 2) at prefix: " + prefix,
        "Attempting lock acquisition",
        "Starting handler",
        "Stdin passed to handler process",
        "Child terminated, releasing lock",
        "Cleanup aborted, lock in use",
    ]


@both
@pytest.mark.parametrize("limit, behavior", [("-n=1", "release"), ("-n=2", "delete")])
def test_the_session(program, server, prefix, tmp_path, limit, behavior):
    words = ["true", "x" * 600, ";"]
    with holding(program, server.endpoint(), tmp_path, limit, prefix, *words):
        entries = server.get_json("/v1/kv/%s/?recurse" % prefix)
        (holder,) = (entry["Session"] for entry in entries if "Session" in entry)
        (session,) = server.get_json("/v1/session/info/" + holder)
    job = " ".join([*words, JOB % "started"])
    assert session["Name"] == "Consul lock for '%s' at '%s'" % (job, prefix)
    assert (session["Behavior"], session["TTL"], session["LockDelay"]) == (behavior, "15s", 15e9)


@both
@pytest.mark.parametrize("limit", [2, 4])
def test_another_limit_is_refused(program, server, prefix, tmp_path, limit):
    """Regression test: a caller with a higher limit ran its job, and stored that limit."""
    with holding(program, server.endpoint(), tmp_path, "-n=3", prefix):
        before = server.get_json("/v1/kv/%s/.lock" % prefix)
        done = lock(program, server, "-n=%d" % limit, prefix, "echo ran")
        assert (done.returncode, done.stdout) == (1, "")
        assert "semaphore limit conflict (lock: 3, local: %d)" % limit in done.stderr
        assert server.get_json("/v1/kv/%s/.lock" % prefix) == before


@both
@pytest.mark.parametrize(
    "limit, query, value, message",
    [
        ("-n=1", "", "data", "Existing key does not match lock use"),
        ("-n=2", "", "data", "Existing key does not match semaphore use"),
        ("-n=1", SEMAPHORE, "", "Existing key does not match lock use"),
        ("-n=2", SEMAPHORE, "data", "lock decoding failed"),
        ("-n=2", SEMAPHORE, '{"Limit": 2, "Holders": []}', "lock decoding failed"),
        ("-n=2", SEMAPHORE, '{"Limit": 3, "Holders": {}}', "semaphore limit conflict"),
    ],
)
def test_a_foreign_key_is_left_alone(program, server, prefix, limit, query, value, message):
    server.put(prefix + "/.lock", value, query)
    before = server.get_json("/v1/kv/%s/.lock" % prefix)
    done = lock(program, server, limit, prefix, "echo ran")
    assert (done.returncode, done.stdout) == (1, "") and message in done.stderr
    assert server.get_json("/v1/kv/%s/.lock" % prefix) == before


@both
def test_dead_holders_free_their_slots(program, server, prefix):
    holders = {"Limit": 2, "Holders": {"dead-1": True, "dead-2": True}}
    server.put(prefix + "/.lock", json.dumps(holders), SEMAPHORE)
    assert lock(program, server, "-n=2", prefix, "echo ran").stdout == "ran\n"
    assert keys(server, prefix) == []


@both
@pytest.mark.parametrize(
    "number, traps",
    [
        (signal.SIGTERM, ""),
        (signal.SIGINT, "trap '' INT; "),
        pytest.param(signal.SIGTERM, "trap '' TERM; ", marks=pytest.mark.deep),
    ],
)
def test_a_signal_ends_the_job(program, server, prefix, tmp_path, number, traps):
    arguments = ["-child-exit-code", prefix]
    with holding(program, server.endpoint(), tmp_path, *arguments, traps=traps) as process:
        process.send_signal(number)
        # Consul gives 2 if the child ends before the command has noticed its own signal.
        process.expect_exit(2)
        assert process.wait() in ((0,) if traps or program == BINARY else (0, 2))
        assert keys(server, prefix) == []


@both
def test_a_signal_during_the_acquisition_keeps_the_job_from_starting(
    program, server, prefix, tmp_path
):
    """Regression test: the signal was lost, and the job ran."""
    requested, signalled = threading.Event(), threading.Event()

    def hold_the_acquisition(_, path):
        if "acquire=" in path:
            requested.set()
            signalled.wait(60)

    with proxy(server, hold_the_acquisition) as endpoint:
        line = command(program, endpoint, prefix, "touch ran")
        with Process("lock", line, tmp_path / "log", cwd=tmp_path) as process:
            process.expect_exit(0, 1)
            assert requested.wait(60)
            process.send_signal(signal.SIGTERM)
            wait_for("the delivery", lambda: not int(process.status("ShdPnd"), 16))
            signalled.set()
            assert process.wait() == (1 if program == BINARY else 0)
    assert not (tmp_path / "ran").exists() and keys(server, prefix) == []


@both
@pytest.mark.parametrize(
    "limit, method, part, message",
    [
        ("-n=1", "PUT", "/session/create", "Lock acquisition failed: failed to create session"),
        ("-n=1", "GET", "/kv/", "Lock acquisition failed: failed to read lock"),
        ("-n=1", "PUT", "acquire=", "Lock acquisition failed: failed to acquire lock"),
        ("-n=1", "PUT", "release=", "Lock release failed: failed to release lock"),
        ("-n=1", "DELETE", "cas=", "Lock cleanup failed: failed to remove lock"),
        ("-n=2", "PUT", "acquire=", "Lock acquisition failed: failed to make contender entry"),
        ("-n=2", "GET", "/kv/", "Lock acquisition failed: failed to read prefix"),
        ("-n=2", "PUT", "cas=", "Lock acquisition failed: failed to update lock"),
        ("-n=2", "DELETE", "/kv/", "Lock release failed"),
        ("-n=2", "DELETE", "cas=", "Lock cleanup failed"),
    ],
)
def test_a_failed_request_gives_status_1(program, server, prefix, limit, method, part, message):
    with proxy(server, lambda m, path: 500 if m == method and part in path else None) as endpoint:
        done = run_program(command(program, endpoint, limit, prefix, "true"))
    assert done.returncode == 1 and message in done.stderr, done.stderr


@both
@pytest.mark.parametrize(
    "retries, statuses, survives",
    [(0, [500], False), (1, [500], True), (1, [500, 500], False), (3, [403], False)],
)
def test_monitor_retry(program, server, prefix, tmp_path, retries, statuses, survives):
    """A job that is cut short gives status 1. Only here does Consul's status differ."""
    failures, recovered = list(statuses), threading.Event()

    def fail_the_monitor(method, path):
        wait_for("the job", lambda: "consistent" not in path or not held() or started.exists())
        if method != "GET" or not started.exists():
            return None
        if failures:
            return failures.pop(0)
        return recovered.set()

    def held():
        return any("Session" in one for one in server.get_json("/v1/kv/%s/.lock" % prefix) or [])

    started = tmp_path / "started"
    arguments = ["-monitor-retry=%d" % retries, prefix]
    with proxy(server, fail_the_monitor) as endpoint:
        with holding(program, endpoint, tmp_path, *arguments) as process:
            if survives:
                assert recovered.wait(60)
                (tmp_path / "end").touch()
            process.wait_exit(0 if survives or program == CONSUL else 1)
            assert ("signal: terminated" in process.log()) != survives


@pytest.mark.deep
@both
def test_slow_responses_do_not_stop_the_job(program, server, prefix, tmp_path):
    """Regression test: a renewal that took over 5 s counted as failed, and the time for creating
    the session counted towards -timeout."""
    renewals = []

    def delay(_, path):
        time.sleep(6)
        if "/renew/" in path:
            renewals.append(time.monotonic())

    with proxy(server, delay) as endpoint:
        with holding(program, endpoint, tmp_path, "-timeout=1s", prefix) as process:
            wait_for("two TTLs", lambda: renewals and renewals[-1] - renewals[0] > 30, 120)
            assert process.alive()
        process.wait_exit(0)
        assert process.log() == ""


@needs_consul
@pytest.mark.parametrize("limit", [1, 2])
def test_both_programs_share_a_lock(server, prefix, tmp_path, limit):
    """Each job counts the jobs that are running."""
    job = "touch running-$$; ls running-* | wc -l >>counts; sleep 0.3; rm running-$$"
    with contextlib.ExitStack() as stack:
        processes = []
        for program in [BINARY, CONSUL] * 4:
            line = command(program, server.endpoint(), "-n=%d" % limit, prefix, job)
            processes.append(stack.enter_context(Process("lock", line, os.devnull, cwd=tmp_path)))
            processes[-1].expect_exit(0)
        for process in processes:
            process.wait_exit(0, 120)
    counts = [int(count) for count in (tmp_path / "counts").read_text().split()]
    assert len(counts) == 8 and max(counts) <= limit and keys(server, prefix) == []
