"""Separates the tests of one process from the machine and from the tests that run beside them.

The harness's pytest plugin calls isolate() and select_storage(). The benchmarks do not, because
they measure the machine's own disk."""
import contextlib
import ctypes
import functools
import os
import subprocess
from collections.abc import Iterator

from . import network

CLONE_NEWNS, CLONE_NEWIPC = 0x20000, 0x8000000
# The C library and systemd-resolved treat a machine with only a loopback interface as offline.
INTERFACES = (
    "link set lo up",
    "link add eth0 type veth peer name eth1",
    # A link-local address would appear up to 2 s later, and Chromium then aborts its requests.
    "link set eth0 addrgenmode none",
    "link set eth1 addrgenmode none",
    "address add 10.213.76.1/24 dev eth0",
    "address add fd00:213:76::1/64 dev eth0 nodad",
    "link set eth0 up",
    "link set eth1 up",
)

# This variable has the path of the network namespace that isolate() has left. It is in the
# environment, because a script that a test starts may download too.
MACHINE_NETWORK = "PROCONSUL_MACHINE_NETWORK"

MEMORY_DIR = "/dev/shm"
MEMORY_BYTES_MIN = 1 << 30  # A container has 64 MiB by default, which one database would fill.
DISK_DIR = os.environ.get("TMPDIR", "/var/tmp")  # Debian 13 keeps /tmp in memory.

storage_dir = DISK_DIR  # A new Site creates its directory here.


def fast_storage_dir() -> str:
    """Returns a directory in which a sync waits for no disk, if the machine has a suitable one."""
    with contextlib.suppress(OSError):
        status = os.statvfs(MEMORY_DIR)
        has_room = status.f_bavail * status.f_frsize >= MEMORY_BYTES_MIN
        if has_room and not status.f_flag & os.ST_NOEXEC:
            return MEMORY_DIR
    return DISK_DIR


def select_storage(real_disk: bool) -> None:
    """Chooses where the following sites keep their files. All tests share the disk, so the writes
    of one would make the servers of the others slow."""
    global storage_dir
    storage_dir = DISK_DIR if real_disk else fast_storage_dir()


def isolate() -> None:
    """Moves this process into network, mount and IPC namespaces of its own, if it has the
    privilege. Its ports and mounts then collide with no others, and they disappear when it ends.
    Call this before any thread starts."""
    probe = ["unshare", "--net", "--mount", "--ipc", "ip", "-batch", "-"]
    script = "\n".join(INTERFACES).encode()
    if subprocess.run(probe, input=script, capture_output=True, check=False).returncode != 0:
        return
    descriptor = os.open("/proc/self/ns/net", os.O_RDONLY)
    os.environ.setdefault(MACHINE_NETWORK, "/proc/%d/fd/%d" % (os.getpid(), descriptor))
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(network.CLONE_NEWNET | CLONE_NEWNS | CLONE_NEWIPC) != 0:
        raise OSError(ctypes.get_errno(), "unshare")
    network.ip(*INTERFACES)
    network.run("mount", "--make-rprivate", "/")
    for path in ("/run/netns", MEMORY_DIR):
        os.makedirs(path, exist_ok=True)
        network.run("mount", "-t", "tmpfs", "none", path)


@contextlib.contextmanager
def online() -> Iterator[None]:
    """Runs the `with` block in the machine's own network, from which it can download packages."""
    with contextlib.ExitStack() as stack:
        if path := os.environ.get(MACHINE_NETWORK):
            stack.enter_context(network.entered(path))
        yield


@functools.cache
def has_time_namespaces() -> bool:
    """Returns whether a command can get another monotonic clock, and keep its process ID. That
    needs root, and a kernel that changes the namespace in execve()."""
    days_s = 1000 * 86400
    command = ["unshare", "--boottime", str(days_s), "--time", "cat", "/proc/uptime"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.returncode == 0 and float(done.stdout.split()[0]) > days_s
