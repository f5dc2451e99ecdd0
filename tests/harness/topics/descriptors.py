"""Inspects and copies the file descriptors of another process. This needs root."""
import contextlib
import ctypes
import errno
import os
import pathlib
from collections.abc import Iterator

SYS_PIDFD_GETFD = 438  # the same on all architectures


def targets(pid: int) -> dict[int, str]:
    """Returns what each open descriptor refers to, such as a path or "socket:[1234]"."""
    found = {}
    for link in pathlib.Path("/proc/%d/fd" % pid).iterdir():
        with contextlib.suppress(FileNotFoundError):
            found[int(link.name)] = str(link.readlink())
    return found


@contextlib.contextmanager
def copied(pid: int) -> Iterator[None]:
    """Holds a copy of each descriptor of a process, as its child does between fork and exec."""
    libc = ctypes.CDLL(None, use_errno=True)
    with contextlib.ExitStack() as stack:
        process = os.pidfd_open(pid)
        stack.callback(os.close, process)
        for number in targets(pid):
            copy = libc.syscall(SYS_PIDFD_GETFD, process, number, 0)
            if copy >= 0:
                stack.callback(os.close, copy)
            elif ctypes.get_errno() != errno.EBADF:  # The process may have closed it meanwhile.
                raise OSError(ctypes.get_errno(), "pidfd_getfd")
        yield


def polled_inodes(pid: int) -> set[int]:
    """Returns the inode numbers of the files in all epoll sets of a process."""
    inodes = set()
    for number, target in targets(pid).items():
        if target == "anon_inode:[eventpoll]":
            words = pathlib.Path("/proc/%d/fdinfo/%d" % (pid, number)).read_text().split()
            inodes |= {int(word[4:], 16) for word in words if word.startswith("ino:") and word[4:]}
    return inodes
