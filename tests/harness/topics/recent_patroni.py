"""Provides Debian 13's Patroni, because Debian 12's is too old for early failover. It runs with the
Python libraries of the installed package."""
import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from unittest import mock

from harness.sandbox import online

# apt verifies Debian's signature. Nothing is installed, and the machine's apt state is left alone.
UNPACK = """
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | grep -m 1 ^http || true)
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
echo "deb [signed-by=$keyring] ${mirror:-http://deb.debian.org/debian} trixie main" >sources.list
mkdir -p lists/partial cache/archives/partial
set -- -qq -o Dir::Etc::sourcelist="$PWD/sources.list" -o Dir::Etc::sourceparts=- \
    -o Dir::State::lists="$PWD/lists" -o Dir::Cache="$PWD/cache" -o APT::Sandbox::User="$(id -un)"
apt-get "$@" update >&2
apt-get "$@" download "$0" >&2
dpkg-deb -x "$0"_*.deb .
/usr/bin/python3 -m compileall -q usr/lib >&2
"""


@contextlib.contextmanager
def unpacked_from_debian_13(package: str) -> Iterator[str]:
    """Yields a directory with the files of one package, which all users can read."""
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)
        with online():
            subprocess.run(["sh", "-ec", UNPACK, package], cwd=directory, check=True, timeout=600)
        yield directory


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
