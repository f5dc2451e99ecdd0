"""Provides Debian 13's Patroni, because Debian 12's lacks newer features such as the quorum mode.
It runs with the Python libraries of the installed package."""
import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from unittest import mock

from harness.sandbox import online
from harness.sources import ROOT


@contextlib.contextmanager
def unpacked_from_debian_13(package: str) -> Iterator[str]:
    """Yields a directory with the files of one package, which all users can read."""
    with tempfile.TemporaryDirectory() as parent:
        os.chmod(parent, 0o755)
        directory = os.path.join(parent, package)
        command = ["sh", ROOT + "/tests/tools/get_debian.sh", directory, "trixie", package]
        with online():
            subprocess.run(command, check=True, timeout=600)
        yield directory


def use_patroni_path() -> None:
    """If PATRONI_PATH is set, makes all programs that this process starts use that Patroni."""
    if path := os.environ.get("PATRONI_PATH"):
        assert os.path.isfile(path + "/patroni/version.py"), "PATRONI_PATH has no package patroni"
        os.environ["PYTHONPATH"] = path


@contextlib.contextmanager
def recent_patroni() -> Iterator[str]:
    """Sets PYTHONPATH during the `with` block, and yields its value. If PATRONI_PATH is set, it
    names the directory to use instead, which all users must be able to read."""
    with contextlib.ExitStack() as stack:
        path = os.environ.get("PATRONI_PATH")
        if path is None:
            directory = stack.enter_context(unpacked_from_debian_13("patroni"))
            path = directory + "/usr/lib/python3/dist-packages"
        with mock.patch.dict(os.environ, PYTHONPATH=path):
            yield path
