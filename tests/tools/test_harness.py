"""Tests that the harness and the runner let no failure of the program pass."""
import ast
import os
import pathlib
import re
import shutil
import subprocess
import sys
import time

import pytest

from harness import ROOT, Process, Site, blocks, sandbox, wait_for

TESTS = pathlib.Path(ROOT, "tests")
DEFECTIVE = ROOT + "/build/asan/tests/proconsul_defective"
CLUSTER_TESTS = "%s/e2e/servers/test_cluster.py::test_" % TESTS
KILLS = CLUSTER_TESTS + "kill_random_servers_under_load_loses_nothing"
LOCKS = CLUSTER_TESTS + "two_clients_never_hold_a_lock_at_the_same_time"
REBUILD = CLUSTER_TESTS + "the_state_is_rebuilt_from_the_log"
WRITES = CLUSTER_TESTS + "a_killed_cluster_comes_back_with_all_it_acknowledged"
# The script gives the variables in $1 only to its first attempt.
ATTEMPT = """
[ -e attempts ] || export $1
echo attempt >>attempts
exec %s -m pytest -q "$2"
"""


def run_test(directory, test, first_attempt="FIRST=yes", **env):
    """Runs a test as tests/run.sh does. Returns the number of attempts, the lines of the summary,
    and the directory of the logs that were kept."""
    (directory / "attempt").write_text(ATTEMPT % sys.executable)
    command = 'add_test(only sh attempt %s "%s")' % (first_attempt, test)
    (directory / "CTestTestfile.cmake").write_text(command)
    done = subprocess.run(
        [sys.executable, TESTS / "tools/tally.py", directory],
        env={**os.environ, "PYTHONPATH": str(TESTS), **env},
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    assert (done.returncode == 0) == done.stdout.endswith(" 0 failed\n")
    output = (directory / "test-logs" / "only.log").read_text()
    for path in set(re.findall(r"The complete logs are in (.*)\.", output)):
        shutil.copytree(path, directory / "kept", dirs_exist_ok=True)
        shutil.rmtree(path)
    attempts = (directory / "attempts").read_text().count("attempt")
    return attempts, done.stdout, directory / "kept"


@pytest.mark.parametrize(
    "defect, test, complaint",
    [
        ("crash", KILLS, "server-3 has logged: .*Assertion.*server-3 has ended with SIGABRT"),
        ("memory-error", REBUILD, "heap-buffer-overflow.*server-3 has ended with status 86"),
        ("leak", REBUILD, "detected memory leaks.*server-3 has ended with status 86"),
        ("lost-write", WRITES, r"acknowledged \d+, found None"),
        ("second-holder", LOCKS, "held twice"),
    ],
    ids=["crash", "memory-error", "leak", "lost-write", "second-holder"],
)
def test_a_defect_in_the_first_attempt_fails_the_run(tmp_path, defect, test, complaint):
    selection = "PROCONSUL_DEFECT=" + defect
    attempts, summary, logs = run_test(tmp_path, test, selection, PROCONSUL_BINARY=DEFECTIVE)
    assert attempts == 1 and summary.endswith("\n0 passed, 1 failed\n")
    assert re.search("(?m)^FAIL only: .*" + complaint, summary)
    assert "Starting Proconsul" in next(logs.glob("*/server-1.log")).read_text()


def test_the_defective_program_passes_while_no_defect_is_selected(tmp_path):
    attempts, summary, logs = run_test(tmp_path, REBUILD, PROCONSUL_BINARY=DEFECTIVE)
    assert attempts == 1 and summary.endswith("\n1 passed, 0 failed\n") and not logs.exists()


MADE_UP = """
import contextlib, os, signal
from harness import Site, setting_up, wait_for

def fail_at_first():
    wait_for("the second attempt", lambda: "FIRST" not in os.environ, 0.1)

def crash(server):
    server.process.send_signal(signal.SIGSEGV)
    wait_for("its end", lambda: not server.alive())

def test_made_up():
    with Site(1) as site:
        server = site.servers[0]
        %s
"""


def run_statement(directory, statement):
    shutil.copy(TESTS / "conftest.py", directory)
    (directory / "test_made_up.py").write_text(MADE_UP % statement)
    return run_test(directory, "test_made_up.py")


@pytest.mark.parametrize(
    "statement, complaint",
    [
        ("fail_at_first()", "timed out"),
        ("server.pause()", "is still frozen"),
        ("crash(server); server.kill()", "has ended with SIGSEGV"),
        ("crash(server); server.start()", "has ended with SIGSEGV"),
        ("with setting_up(): crash(server); fail_at_first()", "has ended with SIGSEGV"),
        ("with contextlib.suppress(Exception): crash(server); site.close()", "with SIGSEGV"),
        ("server.process.send_signal(signal.SIGTERM); server.process.wait()", "expected no exit"),
        ("server.process.stop_statuses = [0]", "status 1, but the test expected status 0"),
    ],
    ids=["late", "frozen", "killed", "restarted", "set-up", "suppressed", "exit", "status"],
)
def test_a_failure_on_a_site_is_final(tmp_path, statement, complaint):
    attempts, summary, logs = run_statement(tmp_path, statement)
    assert attempts == 1 and re.search("(?m)^FAIL only: .*" + complaint, summary)
    assert list(logs.glob("*/server-1.log"))


def test_a_set_up_that_times_out_is_tried_again(tmp_path):
    attempts, summary, _ = run_statement(tmp_path, "with setting_up(): fail_at_first()")
    assert attempts == 2 and "\nRETRIED only: (set-up) " in summary
    assert summary.endswith("\n1 passed, 0 failed\n")


def test_a_benchmark_fails_if_its_agent_has_crashed(tmp_path):
    script = MADE_UP % "crash(server)" + "with contextlib.suppress(Exception): test_made_up()"
    with Process("script", [sys.executable, "-c", script], tmp_path / "log", cwd=TESTS) as process:
        process.wait_exit(1)
    assert "FAIL agent on server-1 has ended with SIGSEGV" in process.log()
    shutil.rmtree(re.findall(r"The complete logs are in (.*)\.", process.log())[0])


def test_the_stall_meter_measures_a_real_stall(tmp_path):
    script = """
from harness import StallMeter
with StallMeter() as stalls:
    input("measuring")
    print("", stalls.seconds)
"""
    command = [sys.executable, "-c", script]
    with Process("meter", command, tmp_path / "log", cwd=TESTS, stdin=subprocess.PIPE) as process:
        wait_for("the meter", process.log)
        process.pause()
        with pytest.raises(subprocess.TimeoutExpired):
            process.popen.communicate(b"\n", timeout=1)
        process.resume()
        process.wait_exit(0)
    assert float(process.log().split()[1]) > 0.9


def test_a_new_site_and_a_new_agent_are_ready_without_waiting():
    with Site(3) as site:
        agent = site.start_agent()
        for server in site.servers:
            nodes = server.get_json("/v1/catalog/nodes?stale")
            assert [bool(node["TaggedAddresses"]) for node in nodes] == [True] * 4
            assert len(server.get_json("/v1/health/state/passing?stale")) == 4
        assert os.getsid(agent.process.pid) == agent.process.pid


def test_a_timeout_shows_the_last_value():
    with pytest.raises(AssertionError, match=r"waiting for: a list \(last: \[\]\)"):
        wait_for("a list", list, 0.01)


def file_system(site):
    return subprocess.check_output(["stat", "-f", "-c", "%T", site.dir], text=True).strip()


@pytest.mark.disk
def test_a_test_of_durability_gets_a_disk():
    with Site(0) as site:
        assert os.path.dirname(site.dir) == sandbox.DISK_DIR and file_system(site) != "tmpfs"


def test_other_tests_keep_their_files_in_memory():
    with Site(0) as site:
        assert file_system(site) == "tmpfs"


def test_a_test_has_its_own_ports_and_mounts():
    def shares(kind):
        ours, parents = "/proc/thread-self/ns/" + kind, "/proc/%d/ns/%s" % (os.getppid(), kind)
        return os.readlink(ours) == os.readlink(parents)

    assert not any(map(shares, ("net", "mnt", "ipc")))
    with sandbox.online():
        assert shares("net")
    assert not shares("net")


def test_each_host_has_its_own_uptime_and_keeps_it_when_its_agent_restarts():
    def offset_s(agent):
        """Returns the offset of the clock that the agent itself reads."""
        command = ["nsenter", "--time", "--target", str(agent.process.pid), sys.executable]
        clock = subprocess.check_output([*command, "-c", "import time; print(time.monotonic())"])
        return round((float(clock) - time.monotonic()) / 3600) * 3600

    if not sandbox.has_time_namespaces():
        pytest.skip("because this kernel cannot start a program in a time namespace")
    with Site(1) as site:
        server, agent = site.servers[0], site.start_agent()
        before = offset_s(agent)
        assert len({0, before, offset_s(server)}) == 3
        agent.replace()
        wait_for("the agent", lambda: agent.get_json("/v1/agent/self"))
        assert offset_s(agent) == before


def python_files():
    for path in TESTS.rglob("*"):
        if path.is_file() and (path.suffix == ".py" or re.match(b"#!.*python", path.read_bytes())):
            yield str(path.relative_to(TESTS)), ast.parse(path.read_text(encoding="utf-8"))


def test_all_tests_use_the_one_harness():
    """The core classes exist once, only Process starts a process, and no test imports another."""
    core = {"Process", "Host", "Agent", "Site", "Member"}
    classes, offences = [], []
    for name, tree in python_files():
        for node in ast.walk(tree):
            if isinstance(node, ast.ClassDef):
                classes += core & {node.name}
                offending = core & {ast.unparse(base).split(".")[-1] for base in node.bases}
            elif isinstance(node, (ast.Import, ast.ImportFrom)):
                offending = re.search(r"(from|import) ([\w.]+\.)?test_", ast.unparse(node))
            elif isinstance(node, ast.Call) and name != "harness/process.py":
                offending = getattr(node.func, "attr", "") == "Popen"
            else:
                offending = False
            if offending:
                offences.append("%s:%d" % (name, node.lineno))
    assert not offences and sorted(classes) == sorted(core)


def test_the_example_for_contributors_is_a_short_test_that_runs():
    example = blocks("internals/contributing.md")["test_partition.py"]
    assert example == (TESTS / "e2e/patroni/test_partition.py").read_text()
    assert len(example.splitlines()) <= 30
