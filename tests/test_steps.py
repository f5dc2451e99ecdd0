"""Tests of the scripts that run the tests: tally.py, steps.sh, get_consul.sh and run.sh."""
import ast
import os
import pathlib
import re
import signal
import subprocess
import sys

import pytest

HERE = os.path.dirname(os.path.abspath(__file__))

# Fails when it runs for the first time in a directory.
FLAKY = "test -e %(name)s || { touch %(name)s; echo 'error: too early'; exit 1; }"

RUNNER = """#!/bin/sh
only=
[ "$1" != --only ] || only=$2
good=0 bad=0
for name in good flaky bad; do
    [ "${only:-$name}" = $name ] || continue
    case $name in
    good) true ;;
    flaky) test -e flaky || { touch flaky; false; } ;;
    bad) false ;;
    esac && { echo "ok   $name"; good=$((good + 1)); } || { echo "FAIL $name: too early"; bad=$((bad + 1)); }
done
echo "$good passed, $bad failed"
[ $bad -eq 0 ]
"""


def tally(directory, *arguments):
    """Exit status, and the lines that count."""
    done = subprocess.run(
        [sys.executable, os.path.join(HERE, "tally.py"), *arguments],
        cwd=directory,
        text=True,
        stdout=subprocess.PIPE,
        check=False,
    )
    lines = done.stdout.splitlines()
    return (
        done.returncode,
        [line for line in lines if line.startswith(("UNSTEADY ", "FAIL ", "NOT TESTED: "))]
        + lines[-1:],
    )


def ctest_directory(directory, **commands):
    """Tests of ctest by name; those that begin with "sockets" have the label."""
    with open(directory / "CTestTestfile.cmake", "w", encoding="utf-8") as file:
        for name, command in commands.items():
            file.write('add_test(%s sh -c "%s")\n' % (name, command % {"name": name}))
            if name.startswith("sockets"):
                file.write("set_tests_properties(%s PROPERTIES LABELS sockets)\n" % name)


def test_ctest_retries_only_tests_that_use_sockets(tmp_path):
    ctest_directory(
        tmp_path,
        good="echo '[  PASSED  ] 3 test(s).'",
        sockets_flaky=FLAKY,
        sockets_bad="echo error: no; false",
        pure_flaky=FLAKY,
    )
    assert tally(tmp_path, "ctest", "results.xml", ".") == (
        1,
        [
            "UNSTEADY sockets_flaky: error: too early",
            "FAIL sockets_bad: error: no",
            "FAIL pure_flaky: error: too early",
            "4 passed, 2 failed",
        ],
    )


def test_a_test_that_passes_on_retry_does_not_fail_the_run(tmp_path):
    ctest_directory(tmp_path, sockets_flaky=FLAKY)
    assert tally(tmp_path, "ctest", "results.xml", ".") == (
        0,
        ["UNSTEADY sockets_flaky: error: too early", "1 passed, 0 failed"],
    )


def test_a_different_failure_on_retry_is_reported_too(tmp_path):
    ctest_directory(tmp_path, sockets_bad=FLAKY + "; echo error: needs others; false")
    assert tally(tmp_path, "ctest", "results.xml", ".") == (
        1,
        [
            "FAIL sockets_bad, alone: error: needs others",
            "FAIL sockets_bad: error: too early",
            "0 passed, 1 failed",
        ],
    )


def test_a_sanitizer_report_is_not_retried(tmp_path):
    ctest_directory(
        tmp_path,
        sockets_flaky=FLAKY.replace("error: too early", "WARNING: ThreadSanitizer: data race"),
    )
    assert tally(tmp_path, "ctest", "results.xml", ".") == (
        1,
        ["FAIL sockets_flaky: WARNING: ThreadSanitizer: data race", "0 passed, 1 failed"],
    )


def test_many_failures_are_not_retried(tmp_path):
    ctest_directory(tmp_path, **{"sockets_%d" % number: FLAKY for number in range(11)})
    assert tally(tmp_path, "ctest", "results.xml", ".")[1][-1] == "0 passed, 11 failed"


def test_pytest_retries_failed_tests(tmp_path):
    (tmp_path / "test_made_up.py").write_text(
        """
import os, pytest
def test_good(): pass
def test_flaky():
    if not os.path.exists("flaky"):
        open("flaky", "w").close()
        raise RuntimeError("too early")
def test_bad(): raise RuntimeError("no")
def test_skipped(): pytest.skip("not here")
""",
        encoding="utf-8",
    )
    assert tally(tmp_path, "pytest", "results.xml", "-n2", "test_made_up.py") == (
        1,
        [
            "UNSTEADY test_made_up.test_flaky: RuntimeError: too early",
            "FAIL test_made_up.test_bad: RuntimeError: no",
            "FAIL test_made_up.test_skipped: not here",
            "2 passed, 2 failed",
        ],
    )


def test_a_case_runner_retries_failed_cases(tmp_path):
    (tmp_path / "runner").write_text(RUNNER, encoding="utf-8")
    assert tally(tmp_path, "cases", "sh", "runner") == (
        1,
        ["UNSTEADY flaky: too early", "FAIL bad: too early", "2 passed, 1 failed"],
    )


def test_a_run_without_tests_is_a_failure(tmp_path):
    nothing = ["FAIL no tests ran: see above", "0 passed, 1 failed"]
    ctest_directory(tmp_path)
    assert tally(tmp_path, "ctest", "results.xml", ".") == (1, nothing)
    assert tally(tmp_path, "pytest", "results.xml", ".") == (1, nothing)
    assert tally(tmp_path, "cases", "true") == (1, nothing)


def test_an_aborted_run_is_a_failure(tmp_path):
    assert tally(tmp_path, "cases", "echo", "ok   good")[1] == [
        "FAIL not all tests ran: see above",
        "1 passed, 1 failed",
    ]
    (tmp_path / "test_made_up.py").write_text("def test_good(): pass", encoding="utf-8")
    assert tally(tmp_path, "pytest", "results.xml")[0] == 0
    (tmp_path / "conftest.py").write_text("import os; os._exit(0)", encoding="utf-8")
    status, lines = tally(tmp_path, "pytest", "results.xml")
    assert (
        status == 1 and lines[0].startswith("FAIL no result") and lines[1] == "0 passed, 1 failed"
    )


def test_pytest_reports_a_test_that_says_why_it_cannot_run(tmp_path):
    (tmp_path / "test_made_up.py").write_text(
        """
import pytest
def test_good(): pass
@pytest.mark.skipif(True, reason="because there is no Consul")
def test_marked(): pass
def test_late(): pytest.skip("because there is no IPv6")
""",
        encoding="utf-8",
    )
    assert tally(tmp_path, "pytest", "results.xml", "test_made_up.py") == (
        0,
        [
            "NOT TESTED: test_made_up.test_marked, because there is no Consul",
            "NOT TESTED: test_made_up.test_late, because there is no IPv6",
            "1 passed, 0 failed",
        ],
    )


@pytest.fixture(scope="module")
def unit_program(tmp_path_factory):
    """A unit test program with two cases that pass and one that cannot run."""
    path = tmp_path_factory.mktemp("unit") / "test_made_up"
    subprocess.run(
        ["cc", "-I", os.path.dirname(HERE), "-o", path, "-x", "c", "-", "-lcmocka"],
        check=True,
        text=True,
        input="""
#include "tests/unit/support/unit.h"
static void good_one(void **state) {}
static void good_two(void **state) {}
static void absent(void **state) { SKIP_BECAUSE("there is no IPv6"); }
int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(good_one), cmocka_unit_test(good_two), cmocka_unit_test(absent)};
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
""",
    )
    return str(path)


def test_ctest_reports_a_case_that_cannot_run(tmp_path, unit_program):
    ctest_directory(tmp_path, whole=unit_program, part=unit_program + " absent")
    assert tally(tmp_path, "ctest", "results.xml", ".") == (
        0,
        [
            "NOT TESTED: whole absent, because there is no IPv6",
            "NOT TESTED: part absent, because there is no IPv6",
            "2 passed, 0 failed",
        ],
    )


@pytest.mark.parametrize(
    "name, cases", [("good_two", ["good_two"]), ("g*", ["good_one", "good_two"]), ("good", [])]
)
def test_a_unit_program_runs_the_named_cases_and_fails_without_any(unit_program, name, cases):
    done = subprocess.run([unit_program, name], text=True, capture_output=True, check=False)
    assert re.findall(r"\[ RUN +\] (\w+)", done.stdout) == cases
    assert (done.returncode == 0) == bool(cases)


@pytest.mark.parametrize(
    "version, error",
    [
        ("Consul v1.8.7", None),
        ("Consul v1.9.0", "is not Consul 1.8.7"),
        ("Consul v1.8.7; Proconsul v0.4.0", "is Proconsul"),
    ],
)
def test_only_real_consul_is_accepted_for_a_release(tmp_path, version, error):
    program = tmp_path / "consul"
    program.write_text("#!/bin/sh\necho '%s'\n" % version, encoding="utf-8")
    program.chmod(0o755)
    done = subprocess.run(
        ["sh", os.path.join(HERE, "get_consul.sh"), tmp_path / "unused"],
        text=True,
        capture_output=True,
        env={**os.environ, "CONSUL_BINARY": str(program)},
        check=False,
    )
    if error:
        assert (done.returncode, done.stdout) == (1, "") and error in done.stderr
    else:
        assert (done.returncode, done.stdout) == (0, "%s\n" % program.resolve())


STEPS = """
logs=.
. %s/steps.sh
step built status true
step counts runner echo '3 passed, 0 failed'
step unsteady runner printf 'UNSTEADY a: too early\\n2 passed, 0 failed\\n'
%s
conclude
"""


@pytest.mark.parametrize(
    "step, last",
    [
        ("", "6 passed, 0 failed"),
        ("step breaks status false", "6 passed, 1 failed"),
        ("step counts_failures runner echo '1 passed, 2 failed'", "7 passed, 2 failed"),
        ("step says_nothing runner true", "6 passed, 1 failed"),
        ("step counts_nothing runner echo '0 passed, 0 failed'", "6 passed, 1 failed"),
        ("step ends_badly runner sh -c 'echo 1 passed, 0 failed; false'", "7 passed, 1 failed"),
        ("step is_missing runner ./no-such-program", "6 passed, 1 failed"),
        ("background step late status sh -c 'sleep 0.3; false'", "6 passed, 1 failed"),
        ("background sh -c 'kill $PPID'; await never_runs", "6 passed, 1 failed"),
    ],
)
def test_the_results_of_steps_are_summed(tmp_path, step, last):
    done = subprocess.run(
        ["sh", "-c", STEPS % (HERE, step)],
        cwd=tmp_path,
        text=True,
        stdout=subprocess.PIPE,
        timeout=60,
        check=False,
    )
    assert done.stdout.splitlines()[-2:] == ["unsteady: a: too early", last]
    assert done.returncode == (0 if step == "" else 1)


def start_steps(directory, script):
    return subprocess.Popen(
        ["sh", "-c", "logs=.; . %s/steps.sh; %s" % (HERE, script)],
        cwd=directory,
        text=True,
        stdout=subprocess.PIPE,
        start_new_session=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    )


def test_what_did_not_run_is_reported_at_once_and_before_the_last_line(tmp_path):
    run = start_steps(
        tmp_path,
        "step some runner printf 'NOT TESTED: a, because b\\n2 passed, 0 failed\\n';"
        "not_tested c d; step later status true; conclude",
    )
    lines = run.communicate(timeout=60)[0].splitlines()
    reports = ["NOT TESTED: a, because b", "NOT TESTED: c, because d"]
    assert lines[1:3] == reports
    assert lines[-3:] == reports + ["3 passed, 0 failed"] and len(lines) == 8
    assert run.returncode == 0


def test_await_returns_after_the_background_step(tmp_path):
    run = start_steps(
        tmp_path,
        "background step make status sh -c 'sleep 0.3; touch made'; await make;"
        "step use status test -e made; conclude",
    )
    assert run.communicate(timeout=60)[0].endswith("\n2 passed, 0 failed\n")


def test_a_long_step_reports_progress_and_an_estimate(tmp_path):
    run = start_steps(
        tmp_path,
        "progress_interval=1 estimates='earlier=600 long=90 later=240';"
        "step long status sh -c 'echo [3/7] cc; until test -e seen; do sleep 0.1; done'",
    )
    line = run.stdout.readline()
    (tmp_path / "seen").touch()
    run.communicate(timeout=60)
    assert re.fullmatch(r" +long: 0:\d\d of about 1:30, at 3/7; about 6 min left in all\n", line)


def test_ctrl_c_stops_background_steps(tmp_path):
    run = start_steps(
        tmp_path,
        "exec 3>&1; background step endless status sh -c 'echo started >&3; sleep 600'; conclude",
    )
    assert run.stdout.readline() == "started\n"
    os.killpg(run.pid, signal.SIGINT)
    run.communicate(timeout=60)  # The pipe stays open as long as the step lives.
    assert run.returncode == 130


def test_run_sh_installs_every_python_module_that_a_test_imports():
    """Otherwise the suite passes only on machines that happen to have the module."""
    files = [path for path in pathlib.Path(HERE).rglob("*") if path.is_file()]
    imported = set()
    for path in files:
        if path.suffix == ".py" or path.read_bytes().startswith(b"#!/usr/bin/env python3"):
            for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
                if isinstance(node, ast.Import):
                    imported.update(alias.name for alias in node.names)
                elif isinstance(node, ast.ImportFrom) and not node.level:
                    imported.add(node.module)
    modules = (
        {name.split(".")[0] for name in imported}
        - sys.stdlib_module_names
        - {path.stem for path in files}
    )
    exceptions = {
        "dns": "python3-dnspython",
        "google": "python3-protobuf",
        "grpc": "python3-grpcio",
        "patroni": "patroni",
        "xdist": "python3-pytest-xdist",
    }
    needed = {exceptions.get(module, "python3-" + module) for module in modules}
    lists = re.findall(
        r'^packages(?:_full)?="(.*?)"',
        pathlib.Path(HERE, "run.sh").read_text(encoding="utf-8"),
        re.M | re.S,
    )
    assert "python3-cryptography" in needed and needed <= set(" ".join(lists).split())
