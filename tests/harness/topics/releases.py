"""Builds earlier releases from the git history, and changes the program that an agent runs, for the
tests of upgrades."""
import fcntl
import functools
import io
import os
import pathlib
import re
import subprocess
import tarfile
from collections.abc import Sequence
from typing import Any, NamedTuple

import pytest

from harness.agent import Agent
from harness.sources import ROOT
from harness.topics.raft import DELEGATES, RETURNS
from harness.waiting import wait_for


def read_level(name: str) -> int:
    """Returns the value of a constant that is an alias in `enum feature_level`."""
    header = pathlib.Path(ROOT, "kv", "util", "feature_level.h").read_text()
    values = dict(re.findall(r"(\w+) = (\w+),", header))
    return int(values[values[name]])


OLD_LEVEL, NEW_LEVEL = read_level("FEATURE_LEVEL_MIN"), read_level("FEATURE_LEVEL_MAX")
STORED_LEVEL_MIN = read_level("FEATURE_LEVEL_STORED_MIN")
FIXTURES = pathlib.Path(ROOT, "tests", "stability", "fixtures")


class Release(NamedTuple):
    version: str
    level: int
    commit: str

    def program(self) -> str:
        return build_release(self.commit)

    def sources(self) -> pathlib.Path:
        return pathlib.Path(self.program()).parents[1]


def read_releases() -> list[Release]:
    lines = pathlib.Path(ROOT, "tests", "stability", "releases").read_text().splitlines()
    rows = [line.split() for line in lines if line and not line.startswith("#")]
    return [Release(version, int(level), commit) for version, level, commit in rows]


RELEASES = read_releases()
# Runs a test once for each release, which it gets as the argument `release`.
each_release = pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.version)
# The last release with a lower level than this version.
FORMER = [release for release in RELEASES if release.level < NEW_LEVEL][-1]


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
            # Linux divides the CPU time among POSIX sessions, and all tests are in this one.
            start_new_session=True,
            timeout=1800,
            check=True,
        )
    return str(binary)


def latest() -> str:
    """Returns the path of the program of the newest release."""
    return RELEASES[-1].program()


def program_of(version: str) -> str:
    """Returns the path of the program of one release, for a test of what that release lacks."""
    (release,) = [release for release in RELEASES if release.version == version]
    return release.program()


def former() -> str:
    """Returns the path of FORMER's program, for the tests in which the level rises."""
    return FORMER.program()


def unpack(name: str, directory: str) -> None:
    """Extracts the data directories of an archive in fixtures/special-1.2.0."""
    archive = FIXTURES / "special-1.2.0" / (name + ".tar.gz")
    subprocess.run(["tar", "--no-same-owner", "-xf", archive], cwd=directory, check=True)


def data_format(server: Agent) -> int:
    return int(pathlib.Path(server.data_dir, "format").read_text().partition(" ")[0])


def recent_log(agent: Agent) -> str:
    """Returns what the agent has logged since its last start."""
    return agent.log().rpartition("---- started")[2]


def restart(agent: Agent, binary: str, **settings: Any) -> None:
    """Restarts an agent with another program, and waits until it can write. `settings` apply only
    to this start."""
    if agent.alive():
        agent.stop()
    agent.binary, agent.extra = binary, settings
    agent.start()
    agent.extra = {}
    agent.store("through", agent.name)
    wait_for(
        "the end of relaying", lambda: DELEGATES not in recent_log(agent).rpartition(RETURNS)[2]
    )


def refusal(server: Agent, binary: str) -> str:
    """Starts a server that must exit with an error, and returns its log."""
    server.binary = binary
    server.start()
    server.process.wait_exit(1)
    return recent_log(server)


def state_of(server: Agent) -> bytes:
    """Returns the records of the server's own state. Equal states have equal bytes. The snapshot's
    header and trailer are left out, because they depend on the version that wrote them."""
    status, _, backup = server.request("GET", "/v1/snapshot?stale")
    if status != 200:
        raise ValueError(backup)
    with tarfile.open(fileobj=io.BytesIO(backup)) as archive:
        file = archive.extractfile("state.bin")
        assert file is not None
        state = file.read()
    return state[64 + int.from_bytes(state[12:16], "little") : -40]


def wait_identical(servers: Sequence[Agent]) -> None:
    wait_for("identical states", lambda: len({state_of(server) for server in servers}) == 1)
