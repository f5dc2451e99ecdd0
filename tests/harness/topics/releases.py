"""Builds earlier releases from the git history, for the tests of upgrades."""
import fcntl
import functools
import os
import pathlib
import subprocess

import pytest

from harness.agent import Agent
from harness.sources import ROOT

LAST_RELEASE = pathlib.Path(ROOT, "tests", "last-release").read_text().strip()  # a commit id
OLD_LEVEL, NEW_LEVEL = 8, 9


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
            pytest.skip("because this copy's git history lacks the last release")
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
    """Returns the path of the last release's program."""
    return build_release(LAST_RELEASE)


def data_format(server: Agent) -> int:
    return int(pathlib.Path(server.data_dir, "format").read_text())
