"""Fakes an agent's disk, wall clock or allocator with the libraries *_shim.c.

Pass preload_disk or preload_clock to a Site as `prepare`. The fault can then change at any time."""
import atexit
import contextlib
import functools
import os
import pathlib
import shutil
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from unittest import mock

from harness.agent import Agent
from harness.host import Host

DAY = 86400


@functools.cache
def build(name: str, parent: str | None = None) -> str:
    """Compiles the C file `name` in this directory, and returns the path of the library. It is in
    a temporary directory below `parent`."""
    directory = tempfile.mkdtemp(prefix="proconsul-shim-", dir=parent)
    atexit.register(shutil.rmtree, directory)
    library, source = directory + "/shim.so", pathlib.Path(__file__).with_name(name)
    subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-o", library, source, "-ldl"], check=True)
    return library


def preload_disk(agent: Agent) -> None:
    agent.preload(build("disk_shim.c"), DISK_SHIM_FILE=agent.host.write("disk", ""))


def set_disk(agent: Agent, fault: str | None) -> None:
    """Selects one of the faults that disk_shim.c lists. None ends the fault."""
    os.rename(agent.host.write("disk.new", fault or ""), agent.host.directory + "/disk")


def preload_clock(agent: Agent) -> None:
    agent.preload(build("clock_shim.c"), CLOCK_SHIM_FILE=agent.host.write("clock", ""))
    set_clock(agent, 0)


def set_clock(agent: Agent, days: float) -> None:
    """Sets the agent's wall clock to `days` after the real time."""
    set_host_clock(agent.host, days * DAY)


def use_clock(host: Host) -> None:
    """Like preload_clock, for all programs that the host starts afterwards, under any user."""
    library = shutil.copy(build("clock_shim.c"), host.directory + "/clock.so")
    offset = host.write("clock", "\0" * 8)
    os.chmod(library, 0o755)
    os.chmod(offset, 0o644)
    host.environment.update(LD_PRELOAD=library, CLOCK_SHIM_FILE=offset)


def set_host_clock(host: Host, seconds: float) -> None:
    """Sets the host's wall clock to `seconds` after the real time."""
    # The library has mapped the file, so it must not be truncated.
    with open(host.directory + "/clock", "r+b") as file:
        file.write(struct.pack("q", int(seconds)))


@contextlib.contextmanager
def days_ago(days: float) -> Iterator[None]:
    """Sets back the wall clock of the commands that run in the `with` block."""
    library = build("clock_shim.c")
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(struct.pack("q", int(-days * DAY)))
        with mock.patch.dict(os.environ, LD_PRELOAD=library, CLOCK_SHIM_FILE=file.name):
            yield


def clock_days(agent: Agent) -> float:
    return struct.unpack("q", pathlib.Path(agent.host.directory, "clock").read_bytes())[0] / DAY


def preload_allocator(agent: Agent, text: str) -> pathlib.Path:
    """Prepares an agent that has not started. Creating the returned file makes one allocation fail,
    which allocation_shim.c selects by `text`."""
    trigger = pathlib.Path(agent.host.directory, "fail-allocation")
    agent.preload(
        build("allocation_shim.c"), ALLOCATION_SHIM_TEXT=text, ALLOCATION_SHIM_FILE=str(trigger)
    )
    return trigger
