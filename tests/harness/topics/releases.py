"""Builds earlier releases from the git history, for the tests of upgrades."""
import fcntl
import functools
import os
import pathlib
import subprocess
from typing import NamedTuple

import pytest

from harness.agent import Agent
from harness.sources import ROOT

OLD_LEVEL, NEW_LEVEL = 8, 9


class Release(NamedTuple):
    version: str
    level: int
    commit: str

    def program(self) -> str:
        return build_release(self.commit)


def read_releases() -> list[Release]:
    lines = pathlib.Path(ROOT, "tests", "releases").read_text().splitlines()
    rows = [line.split() for line in lines if line and not line.startswith("#")]
    return [Release(version, int(level), commit) for version, level, commit in rows]


RELEASES = read_releases()
# Runs a test once for each release, which it gets as the argument `release`.
each_release = pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.version)


@functools.cache
def build_release(commit: str) -> str:
    """Returns the path of the program. Skips the test if the history lacks the commit."""
    directory = pathlib.Path(ROOT, "build", commit[:12])
    binary = directory / "b" / "proconsul"
    directory.mkdir(parents=True, exist_ok=True)
    # Several test files need the program, and may run at the same time.
    with open(directory / "lock", "wb") as guard:
        fcntl.flock(guard, fcntl.LOCK_EX)
        if binary.exists():
            return str(binary)
        lookup = subprocess.run(["git", "-C", ROOT, "cat-file", "-e", commit], check=False)
        if lookup.returncode != 0:
            pytest.skip("because this copy's git history lacks the release " + commit)
        sources = subprocess.run(
            ["git", "-C", ROOT, "archive", commit], capture_output=True, check=True
        )
        subprocess.run(
            "tar -x && cmake -B b -G Ninja -DPROCONSUL_TESTS=OFF -DCMAKE_BUILD_TYPE=None"
            " && ninja -j1 -C b",
            shell=True,
            cwd=directory,
            env={**os.environ, "CFLAGS": "-w"},
            input=sources.stdout,
            stdout=subprocess.DEVNULL,
            timeout=900,
            check=True,
        )
    return str(binary)


def former() -> str:
    """Returns the path of the program of the last release that has OLD_LEVEL, for the tests in
    which the level rises."""
    return [release for release in RELEASES if release.level == OLD_LEVEL][-1].program()


def data_format(server: Agent) -> int:
    return int(pathlib.Path(server.data_dir, "format").read_text())
