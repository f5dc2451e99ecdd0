"""Real file systems whose writes a test can block, and syncs that it can delay.

Nothing is loaded into the program under test, so these faults also work with Consul."""
import contextlib
import fcntl
import os
import subprocess

from cluster import wait_for

FIFREEZE, FITHAW = 0xC0045877, 0xC0045878


@contextlib.contextmanager
def mounted(parent, name="volume", size="2g"):
    """Mounts a new ext4 file system at `parent`/`name`, and yields its path. Its image is in
    `parent`, so freezing the file system of `parent` stalls its block device."""
    path = os.path.join(parent, name)
    image = path + ".img"
    os.mkdir(path)
    subprocess.run(
        ["mkfs.ext4", "-q", "-E", "lazy_journal_init=1", image, size],
        check=True,
        capture_output=True,
    )
    subprocess.run(["mount", "-o", "loop,noinit_itable", image, path], check=True)
    try:
        yield path
    finally:
        subprocess.run(["umount", "--lazy", path], check=True)
        os.unlink(image)


@contextlib.contextmanager
def frozen(path):
    """Blocks every write to the file system that is mounted at `path`, as fsfreeze does."""
    assert os.path.ismount(path) and path != "/"
    descriptor = os.open(path, os.O_RDONLY)
    fcntl.ioctl(descriptor, FIFREEZE)
    try:
        yield
    finally:
        fcntl.ioctl(descriptor, FITHAW)
        os.close(descriptor)


def start_delaying_syncs(pids, seconds):
    """Returns a process that delays every sync of these processes until it is terminated."""
    calls = "fsync,fdatasync"
    command = ["strace", "-f", "-qq", "-o", os.devnull, "-p", ",".join(map(str, pids))]
    command += ["-e", "trace=" + calls, "-e", "inject=%s:delay_exit=%d" % (calls, seconds * 1e6)]
    return subprocess.Popen(command)


@contextlib.contextmanager
def slow_syncs(pid, seconds):
    """Delays every sync of a running process."""
    with start_delaying_syncs([pid], seconds) as tracer:

        def attached():
            with open("/proc/%d/status" % pid, encoding="utf-8") as file:
                return "TracerPid:\t%d\n" % tracer.pid in file.read()

        try:
            wait_for("strace to attach", attached, 30)
            yield
        finally:
            tracer.terminate()


def store_mib(server):
    """Returns the size of the server's files in memory, which its resident size shows only in
    part."""
    blocks = {}
    for entry in os.scandir("/proc/%d/fd" % server.process.pid):
        with contextlib.suppress(FileNotFoundError):
            if "memfd:" in os.readlink(entry.path):
                blocks[entry.stat().st_ino] = entry.stat().st_blocks
    return sum(blocks.values()) / 2048
