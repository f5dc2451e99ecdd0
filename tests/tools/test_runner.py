"""Tests the scripts that install packages, run the tests and count their results."""

import ast
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys

import pytest

from harness import BINARY

HERE = os.path.dirname(os.path.abspath(__file__))
TESTS = os.path.dirname(HERE)
LABELS = {"default", "system", "deep", "analysis", "release", "dist", "current"}

# Reports a failure when it runs for the first time in a directory.
ONCE = "test -e %%(name)s || { touch %%(name)s; %s; exit 1; }"
SETUP = "echo 'FAIL (set-up) a: no leader'"
# Prints each test with its labels. Listing runs no assertions, and rewriting them would take most
# of the time.
LIST_LABELS = """
import sys, pytest

class Lister:
    def pytest_collection_finish(self, session):
        for item in session.items:
            print("label:", item.nodeid, sys.modules["conftest"].label_of(item))
            if item.get_closest_marker("consul"):
                print("label:", item.nodeid, "consul")

sys.exit(pytest.main(["-qq", "--collect-only", "--assert=plain"], [Lister()]))
"""


def tally(directory, **commands):
    """Runs shell commands as tests, and returns the exit status and the lines of the summary. The
    first word of a test's name is its label."""
    with open(directory / "CTestTestfile.cmake", "w", encoding="utf-8") as file:
        for name, command in commands.items():
            file.write('add_test(%s sh -c "%s")\n' % (name, command % {"name": name}))
            file.write(
                "set_tests_properties(%s PROPERTIES LABELS %s)\n" % (name, name.split("_")[0])
            )
    command = [sys.executable, os.path.join(HERE, "tally.py"), directory]
    done = subprocess.run(command, text=True, stdout=subprocess.PIPE, check=False)
    lines = done.stdout.splitlines()
    reports = [line for line in lines if line.startswith(("RETRIED ", "FAIL ", "NOT TESTED: "))]
    return done.returncode, reports + lines[-1:]


@pytest.mark.parametrize(
    "command, totals",
    [
        ("true", "1 passed, 0 failed"),
        ("false", "0 passed, 1 failed"),
        ("./no-such-program", "0 passed, 1 failed"),
        ("echo '[  PASSED  ] 3 test(s).'", "3 passed, 0 failed"),
        ("seq 100000; echo 3 passed, 0 failed", "3 passed, 0 failed"),
        ("echo 1 passed, 2 failed", "1 passed, 2 failed"),
        ("echo 0 passed, 0 failed", "0 passed, 1 failed"),
        ("echo 1 passed, 0 failed; false", "1 passed, 1 failed"),
        ("kill -9 $PPID", "0 passed, 1 failed"),
    ],
)
def test_the_cases_of_a_test_are_counted(tmp_path, command, totals):
    status, lines = tally(tmp_path, only=command)
    assert lines[-1] == totals
    assert (status == 0) == totals.endswith(" 0 failed")


def test_a_run_without_tests_is_a_failure(tmp_path):
    assert tally(tmp_path)[0] == 1


def test_a_repeat_counts_only_if_it_fails(tmp_path):
    result = tally(tmp_path, first="true", uncounted_good="true", uncounted_bad="false")
    assert result == (1, ["FAIL uncounted_bad: no output", "1 passed, 1 failed"])


def test_nothing_is_retried_by_default(tmp_path):
    result = tally(tmp_path, only=ONCE % "echo 'error: too early'")
    assert result == (1, ["FAIL only: error: too early", "0 passed, 1 failed"])


def test_a_test_whose_set_up_passes_on_retry_does_not_fail_the_run(tmp_path):
    result = tally(tmp_path, only=ONCE % SETUP)
    assert result == (0, ["RETRIED only: (set-up) a: no leader", "1 passed, 0 failed"])


@pytest.mark.parametrize(
    "commands",
    [
        {"only": ONCE % (SETUP + "; echo 'FAIL b: not linearizable'")},
        {"only": SETUP + "; false"},
        {"only": ONCE % "echo 'WARNING: ThreadSanitizer: data race'"},
        {"test_%d" % number: ONCE % SETUP for number in range(11)},
    ],
    ids=["after the set-up", "failing again", "sanitizer", "many"],
)
def test_a_retry_does_not_hide_a_bug(tmp_path, commands):
    assert tally(tmp_path, **commands)[1][-1] == "0 passed, %d failed" % len(commands)


def test_pytest_accepts_only_a_skip_that_says_why(tmp_path):
    shutil.copy(os.path.join(TESTS, "conftest.py"), tmp_path)
    (tmp_path / "test_made_up.py").write_text(
        """
import pytest
def test_good(): pass
def test_bad(): raise RuntimeError("no")
def test_skipped(): pytest.skip("not here")
@pytest.mark.skipif(True, reason="because there is no Consul")
def test_marked(): pass
def test_late(): pytest.skip("because there is no IPv6")
""",
        encoding="utf-8",
    )
    assert tally(tmp_path, file="PYTHONPATH=%s %s -m pytest" % (TESTS, sys.executable))[1] == [
        "FAIL file: test_made_up.py::test_bad: RuntimeError: no",
        "FAIL file: test_made_up.py::test_skipped: skipped: not here",
        "NOT TESTED: file: test_made_up.py::test_marked, because there is no Consul",
        "NOT TESTED: file: test_made_up.py::test_late, because there is no IPv6",
        "1 passed, 2 failed",
    ]


def test_ctest_runs_every_test_under_one_label(tmp_path):
    # CTest writes to the directory in which it runs, and the build directory is in use.
    build = os.path.dirname(os.path.abspath(BINARY))
    (tmp_path / "CTestTestfile.cmake").write_text('subdirs("%s")' % build, encoding="utf-8")
    listing = subprocess.check_output(["ctest", "--show-only=json-v1"], cwd=tmp_path)
    registered = set()
    for test in json.loads(listing)["tests"]:
        properties = {entry["name"]: entry["value"] for entry in test["properties"]}
        if "FIXTURES_SETUP" not in properties and properties["LABELS"] != ["consul"]:
            assert len(LABELS.intersection(properties["LABELS"])) == 1, test["name"]
        command = " ".join(test.get("command", []))
        registered.update(re.findall(r" tests/(\S+) --label=(\w+)$", command))
        registered.update(re.findall(r" tests/(\S+) -m (consul)$", command))

    output = subprocess.check_output([sys.executable, "-c", LIST_LABELS], cwd=TESTS, text=True)
    collected = set(re.findall(r"(?m)^label: (\S+?)::.* (\w+)$", output))
    assert registered == collected


@pytest.fixture(scope="module")
def unit_program(tmp_path_factory):
    """A unit test program with two cases that pass and one that cannot run."""
    path = tmp_path_factory.mktemp("unit") / "test_made_up"
    subprocess.run(
        ["cc", "-I", os.path.dirname(TESTS), "-o", path, "-x", "c", "-", "-lcmocka"],
        check=True,
        text=True,
        input="""
#include "tests/unit/support/unit.h"
static void good_one(void **state) {}
static void good_two(void **state) {}
static void absent(void **state) { SKIP_BECAUSE("there is no IPv6"); }
int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(good_one), cmocka_unit_test(good_two),
                                       cmocka_unit_test(absent)};
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
""",
    )
    return str(path)


def test_a_unit_program_reports_a_case_that_cannot_run(tmp_path, unit_program):
    assert tally(tmp_path, whole=unit_program, part=unit_program + " absent")[1] == [
        "NOT TESTED: whole: absent, because there is no IPv6",
        "NOT TESTED: part: absent, because there is no IPv6",
        "2 passed, 0 failed",
    ]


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
        ("Consul v1.16.4", None),
        ("Nomad v1.9.0", "is not Consul"),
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


def install_packages(directory, packages, **programs):
    """Calls install_packages on a system that has only grep and the shell scripts `programs`."""
    (directory / "grep").symlink_to(shutil.which("grep"))
    for name, script in programs.items():
        path = directory / name.replace("_", "-")
        path.write_text("#!/bin/sh\n" + script, encoding="utf-8")
        path.chmod(0o755)
    script = '. ../server/package/debian.sh; install_packages /dev/null "$@"'
    return subprocess.run(
        ["/bin/sh", "-c", script, "sh", *packages],
        cwd=TESTS,
        env={"PATH": str(directory)},
        capture_output=True,
        text=True,
        check=False,
    )


def test_packages_are_chosen_by_what_apt_offers(tmp_path):
    done = install_packages(
        tmp_path,
        ["present", "absent", "offered|old", "unknown|older", "unknown|present", "present|old"],
        id="echo 1000",
        apt_get="exit 1",
        apt_cache='[ $2 = offered ] && echo "  Candidate: 1.0" || echo "  Candidate: (none)"',
        dpkg_query="[ $4 = present ] && echo install ok installed",
    )
    assert done.returncode == 1
    assert done.stderr.endswith("apt-get install absent offered older\n")


def test_a_system_without_apt_goes_on(tmp_path):
    done = install_packages(tmp_path, ["libuv1-dev"])
    assert done.returncode == 0 and "libuv1-dev" in done.stderr


@pytest.mark.parametrize("capability", ["sys_admin", "net_admin"])
def test_a_missing_privilege_is_named(capability):
    command = ["setpriv", "--bounding-set=-" + capability, "--inh-caps=-" + capability]
    command += ["sh", os.path.join(TESTS, "run.sh"), "--system", "-N"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1 and "--system needs CAP_" + capability.upper() in done.stderr


def test_run_sh_installs_every_python_module_that_a_test_imports():
    """Otherwise the suite passes only on machines that happen to have the module."""
    files = [path for path in pathlib.Path(TESTS).rglob("*") if path.is_file()]
    imported = set()
    for path in files:
        if path.suffix == ".py" or re.match(b"#!.*python", path.read_bytes()):
            for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
                if isinstance(node, ast.Import):
                    imported.update(alias.name for alias in node.names)
                elif isinstance(node, ast.ImportFrom) and not node.level:
                    imported.add(node.module)
    modules = (
        {name.split(".")[0] for name in imported}
        - sys.stdlib_module_names
        - {path.stem for path in files}
        - {"harness", "swarm"}
    )
    exceptions = {
        "dns": "python3-dnspython",
        "google": "python3-protobuf",
        "grpc": "python3-grpcio",
        "patroni": "patroni",
    }
    needed = {exceptions.get(module, "python3-" + module.replace("_", "-")) for module in modules}
    lists = re.findall(
        r'^packages_\w+="(.*?)"',
        pathlib.Path(TESTS, "run.sh").read_text(encoding="utf-8"),
        re.M | re.S,
    )
    assert "python3-cryptography" in needed and needed <= set(" ".join(lists).split())
