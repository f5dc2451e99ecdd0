"""Provides PostgreSQL 17 or later. Debian 12 has only version 15."""
import contextlib
import os
import shutil
from collections.abc import Iterator

import pytest

from harness import network
from harness.database import pg_bin
from harness.process import run_program
from harness.sandbox import MACHINE_NETWORK, online
from harness.sources import ROOT

VERSIONS = "/usr/lib/postgresql"


def conda_directory() -> str:
    """Returns the directory with conda-forge's PostgreSQL 17, and installs it if necessary."""
    script = ["sh", "tests/tools/get_conda.sh", "build/conda"]
    with online():
        return run_program(script, cwd=ROOT, stderr=None, check=True, timeout=900).stdout.strip()


@contextlib.contextmanager
def recent_postgresql() -> Iterator[None]:
    """Makes the members that start during the `with` block use such a version."""
    version = run_program([pg_bin() + "/postgres", "--version"], check=True).stdout.split()[2]
    if int(version.split(".")[0]) >= 17:
        yield
        return
    if not shutil.which("micromamba") or MACHINE_NETWORK not in os.environ:
        pytest.skip(
            "because PostgreSQL is older than 17, and a newer one needs micromamba and root"
        )
    directory = conda_directory()
    network.run("mount", "-t", "tmpfs", "none", VERSIONS)  # Only this run of pytest sees it.
    try:
        os.mkdir(VERSIONS + "/17")
        network.run("mount", "--bind", directory, VERSIONS + "/17")
        yield
    finally:
        network.run("umount", "--lazy", VERSIONS)
