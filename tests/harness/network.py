"""Gives a site addresses of its own, on the loopback interface or in network namespaces."""
import contextlib
import ctypes
import random
import socket
import subprocess
from collections.abc import Iterator
from typing import IO

CLONE_NEWNET = 0x40000000
SUBNET = "10.213.77."  # used only inside the namespaces of a site


def run(*arguments: str) -> str:
    """Returns the output of a system command. Raises OSError if it fails."""
    done = subprocess.run(arguments, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise OSError("%s: %s" % (" ".join(arguments), done.stderr.strip()))
    return done.stdout


def ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def enter(namespace: IO[bytes]) -> None:
    """Moves the calling thread into a network namespace, given as an open file. Sockets, threads
    and processes that the thread creates afterwards belong to that namespace."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.setns(namespace.fileno(), CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "setns")


@contextlib.contextmanager
def entered(path: str) -> Iterator[None]:
    """Runs the `with` block in the network namespace that has this path."""
    with open("/proc/thread-self/ns/net", "rb") as before:
        with open(path, "rb") as namespace:
            enter(namespace)
        try:
            yield
        finally:
            enter(before)


def inside(name: str) -> contextlib.AbstractContextManager[None]:
    """Like entered(), for a namespace that `ip netns` has created."""
    return entered("/run/netns/" + name)


def free_network() -> tuple[str, socket.socket]:
    """Finds a prefix 127.x.y. on which Consul's ports are free.

    Returns the prefix and a socket that reserves it. The socket keeps other tests from taking the
    prefix even while no agent of this site is running."""
    chooser = random.SystemRandom()  # Tests that run at the same time may have the same seed.
    for _ in range(100):
        prefix = "127.%d.%d." % (chooser.randint(1, 250), chooser.randint(1, 250))
        claim = socket.socket()
        try:
            claim.bind((prefix + "255", 8500))
            for port in (8500, 8300):
                with socket.socket() as probe:
                    probe.bind((prefix + "1", port))
            return prefix, claim
        except OSError:
            claim.close()
    raise AssertionError("no free loopback network found")
