"""Tests tests/tools/run_all.sh in a repository whose test commands are stand-ins."""
import os
import pathlib
import re
import shutil
import subprocess

import psutil
import pytest

from harness import ROOT, Process, blocks, run_program, wait_for

# Logs its call and the version of the sources. If a file in $CONTROL is named after the number of
# the call, the stand-in then runs that file.
STAND_IN = """
echo "$(cat version) ${0#tests/} $*" >>"$CONTROL/calls"
script=$CONTROL/$(wc -l <"$CONTROL/calls")
[ ! -e "$script" ] || . "$script"
echo "7 passed, 0 failed"
"""
SCRIPT = ["sh", "tests/tools/run_all.sh"]
FAIL = "echo 6 passed, 1 failed; exit 1"
HANG = 'sleep 600 & echo $! >"$CONTROL/pid"; wait'
ROOTS = ["bookworm demo", "trixie demo", "bookworm tests", "trixie tests"]
LATER_LABELS = ["current", "release", "deep", "analysis"]
SEQUENCE = [
    *5 * ["run.sh"],
    "run.sh --system",
    *("platforms/readme.sh " + root for root in ROOTS),
    *("run.sh --" + label for label in LATER_LABELS),
    *("swarm/series.sh asan", "swarm/series.sh tsan", "run.sh --dist"),
]


class Repository:
    def __init__(self, directory):
        self.tree, self.control = directory / "source tree", directory / "control"
        self.control.mkdir()
        (self.control / "calls").touch()
        for name in ("platforms", "swarm", "tools"):
            (self.tree / "tests" / name).mkdir(parents=True)
        shutil.copy(pathlib.Path(ROOT, "tests/tools/run_all.sh"), self.tree / "tests/tools")
        shutil.copy(pathlib.Path(ROOT, ".gitignore"), self.tree)
        for name in ("run.sh", "platforms/readme.sh", "swarm/series.sh"):
            (self.tree / "tests" / name).write_text(STAND_IN)
        self.options = {
            "cwd": self.tree,
            "env": {
                "PATH": os.environ["PATH"],
                "CONTROL": str(self.control),
                "PROCONSUL_BINARY": "/another/program",
                "RELEASE_LOCK_WAIT_S": "60",
            },
            "text": True,
        }
        self.git("init", "--quiet")
        self.first = self.commit("one")

    def git(self, *arguments):
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *arguments]
        return subprocess.check_output(command, **self.options).strip()

    def commit(self, version):
        (self.tree / "version").write_text(version)
        self.git("add", ".")
        self.git("commit", "--quiet", "--message", version)
        return self.git("rev-parse", "HEAD")

    def at_call(self, number, script):
        (self.control / str(number)).write_text(script)

    def start(self):
        return Process("run_all.sh", SCRIPT, self.control / "log", **self.options)

    def run(self, status, *arguments):
        done = run_program([*SCRIPT, *arguments], stderr=subprocess.STDOUT, **self.options)
        assert done.returncode == status, done.stdout
        return done.stdout

    def calls(self, version="one"):
        text = (self.control / "calls").read_text()
        return re.findall(r"(?m)^%s (.*?) ?$" % version, text)


@pytest.fixture(name="repository")
def create_repository(tmp_path):
    return Repository(tmp_path)


def read(path):
    return pathlib.Path(ROOT, path).read_text(encoding="utf-8")


def outcomes(output, step):
    return re.findall(r"(?m)^%s\.\d+ +\S+Z  (\w+)" % step, output)


def test_the_sequence_has_every_label_and_the_readme_has_its_blocks():
    options = re.findall(r"(?m)^#   sh tests/(run\.sh --\w+)", read("tests/run.sh"))
    assert {*options} - {*SEQUENCE} == {"run.sh --consul"}  # --release includes those tests.
    names = re.findall(r"```sh\b ?(.*)", read("README.md"))
    # The tutorial's tests run the block "site", and readme.sh must run the others.
    assert sorted(names) == ["build", "lock", "names", "site", "start"]
    steps = map(blocks("tutorial/patroni.md").get, ("install", "create", "apply"))
    assert blocks("../README.md")["site"] == "".join(steps)
    assert len(blocks("../README.md")["start"].splitlines()) == 2


@pytest.mark.deep
def test_each_step_runs_once_and_counts_only_for_its_commit(repository):
    (repository.tree / "build").mkdir()
    (repository.tree / "build/old").touch()
    is_clean = 'test ! -e build/old && test -z "${PROCONSUL_BINARY:-}" || exit 1\n'
    # The tests of the demo need SIGINT, which a shell ignores in its background jobs.
    has_signals = "! grep '^SigIgn:.*[2367abef]$' /proc/$$/status || exit 1\n"
    repository.at_call(1, is_clean + has_signals + "mkdir build; touch build/old")
    repository.at_call(6, "echo 'NOT TESTED: a: no IPv6'; sleep 1")
    output = repository.run(0)
    assert repository.calls() == SEQUENCE
    assert "Results for commit " + repository.first in output and "NOT TESTED: a: no" in output
    assert re.search(r"(?m)^system\.1 .* passed +[1-9]\d* s  7 passed, 0 failed$", output)
    assert output.endswith(repository.run(0)) and repository.calls() == SEQUENCE

    repository.commit("two")
    assert "passed " not in repository.run(1, "--status").replace("not passed", "")
    repository.at_call(len(SEQUENCE) + 1, is_clean)
    repository.run(0)
    assert repository.calls("two") == SEQUENCE
    assert output.endswith(repository.run(0, "--status", repository.first))


@pytest.mark.deep
def test_a_failure_stays_in_the_report_and_restarts_the_row(repository):
    repository.at_call(4, FAIL)
    repository.at_call(5, FAIL)
    assert repository.run(1).endswith("have not passed: default system\n")
    assert repository.calls() == SEQUENCE[1:]

    output = repository.run(3)
    assert repository.calls()[len(SEQUENCE) - 1 :] == SEQUENCE[:6]
    assert outcomes(output, "system") == ["FAILED", "passed"]
    assert outcomes(output, "default") == 3 * ["passed"] + ["FAILED"] + 5 * ["passed"]
    assert output.endswith("had failed before: default system\n")
    logs = repository.tree / "build/release-check" / repository.first
    assert (logs / "system.1.log").read_text() == "6 passed, 1 failed\n"
    repository.run(3, "--status")


@pytest.mark.deep
def test_a_selected_step_runs_alone_and_counts_for_the_release(repository):
    for arguments in ([], ["dee"]):
        assert " deep " in repository.run(2, "--step", *arguments)
    assert outcomes(repository.run(1, "--step", "deep", repository.first), "deep") == ["passed"]
    assert repository.calls() == ["run.sh --deep"]
    repository.run(0)
    assert sorted(repository.calls()) == sorted(SEQUENCE)


def has_ended(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.deep
def test_it_continues_after_it_was_killed_in_a_step(repository):
    repository.at_call(3, "echo damaged >version; touch .git/index.lock; " + HANG)
    with repository.start():  # The end of the block sends SIGKILL.
        pid = wait_for("the step", lambda: int((repository.control / "pid").read_text()))
        repository.options["env"]["RELEASE_LOCK_WAIT_S"] = "0"
        assert "another run_all.sh" in repository.run(2)
        repository.options["env"]["RELEASE_LOCK_WAIT_S"] = "60"
    wait_for("the end of the step's processes", lambda: has_ended(pid))

    repository.commit("two")
    output = repository.run(0, repository.first)
    assert repository.calls() == SEQUENCE[:3] + SEQUENCE[2:]
    assert outcomes(output, "default") == 2 * ["passed"] + ["unfinished"] + 3 * ["passed"]


@pytest.mark.deep
def test_a_step_that_changes_the_sources_fails(repository):
    repository.at_call(1, "echo changed >version; touch stray")
    repository.at_call(2, "test ! -e stray || exit 1")
    output = repository.run(1)
    assert "has changed the sources" in output and output.endswith("have not passed: default\n")
    assert repository.calls() == SEQUENCE[4:]


@pytest.mark.deep
@pytest.mark.parametrize("name, is_staged", [("version", False), ("new", False), ("new", True)])
def test_a_dirty_tree_is_refused(repository, name, is_staged):
    (repository.tree / name).write_text("changed")
    if is_staged:
        repository.git("add", name)
    assert name in repository.run(2)
    assert not (repository.control / "calls").read_text()
