"""Lets root read and replace files on paths that another user may control.

The agent's user, postgres and PgBouncer's user own some of the role's files and directories. They
can put a link or a FIFO in the place of either at any moment. The functions therefore resolve a
path one name at a time, follow only root's links, and then use only descriptors. They raise
OSError."""
import contextlib
import errno
import os
import pwd
import stat

LINKS_MAX = 40  # as in Linux
FILE_BYTES_MAX = 16 * 1024 * 1024
# Neither the agent nor Patroni nor dnsmasq reads a file of this name.
DRAFT = ".proconsul-draft"


def is_roots(status):
    """Returns whether only root can change the file or directory with this os.stat_result."""
    return status.st_uid == 0 and not status.st_mode & (stat.S_IWGRP | stat.S_IWOTH)


def _make_directory(name, parent):
    # The programs must be able to enter the directory, whatever the umask of sudo is.
    umask = os.umask(0)
    try:
        with contextlib.suppress(FileExistsError):
            os.mkdir(name, 0o755, dir_fd=parent)
    finally:
        os.umask(umask)


@contextlib.contextmanager
def _resolved(path, create=False):
    """Yields an O_PATH descriptor of `path`. With `create`, missing names become directories."""
    names, links = os.path.abspath(path).split("/"), 0
    with contextlib.ExitStack() as stack:

        def step(name, parent=None):
            descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=parent)
            stack.callback(os.close, descriptor)
            return descriptor

        current = step("/")
        while names:
            name = names.pop(0) or "."
            if create:
                _make_directory(name, current)
            found = step(name, current)
            status = os.fstat(found)
            if not stat.S_ISLNK(status.st_mode):
                current = found
                continue
            # A user who may write to the directory can also rename a link that root has made.
            if status.st_uid != 0 or not is_roots(os.fstat(current)):
                raise OSError(
                    "%s leads through the link %s, which another user than root can change. "
                    "Replace the link with a file or a directory." % (path, name)
                )
            links += 1
            if links > LINKS_MAX:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
            target = os.readlink(name, dir_fd=current)
            if os.path.isabs(target):
                current = step("/")
            names = target.split("/") + names
        yield current


def read(path):
    """Returns the content of a regular file, or None if it does not exist."""
    with contextlib.suppress(FileNotFoundError), _resolved(path) as descriptor:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise OSError("%s is not a regular file" % path)
        same = "/proc/self/fd/%d" % descriptor
        with open(same, encoding="utf-8", errors="surrogateescape") as file:
            text = file.read(FILE_BYTES_MAX + 1)
        if len(text) > FILE_BYTES_MAX:
            raise OSError(errno.EFBIG, os.strerror(errno.EFBIG), str(path))
        return text
    return None


def _unlink(name, directory):
    with contextlib.suppress(FileNotFoundError):
        os.unlink(name, dir_fd=directory)


@contextlib.contextmanager
def _replacing(path):
    """Yields the descriptor of the directory of `path`, which it creates if necessary. The block
    creates DRAFT there, which then replaces `path` atomically."""
    with _resolved(os.path.dirname(path), create=True) as directory:
        _unlink(DRAFT, directory)
        try:
            yield directory
            os.replace(DRAFT, os.path.basename(path), src_dir_fd=directory, dst_dir_fd=directory)
        finally:
            _unlink(DRAFT, directory)


def write(path, text, owner, mode):
    """Replaces `path` with a file of the user `owner`. Raises KeyError if that user is missing."""
    user = pwd.getpwnam(owner)
    with _replacing(path) as directory:
        draft = os.open(DRAFT, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=directory)
        with open(draft, "w", encoding="utf-8", errors="surrogateescape") as file:
            file.write(text)
            file.flush()
            os.fchmod(draft, mode)
            os.fchown(draft, user.pw_uid, user.pw_gid)
            os.fsync(draft)


def link(path, target):
    """Replaces `path` with a symbolic link."""
    with _replacing(path) as directory:
        os.symlink(target, DRAFT, dir_fd=directory)


def remove(path):
    """Deletes a file or a link, if it exists."""
    with contextlib.suppress(FileNotFoundError), _resolved(os.path.dirname(path)) as directory:
        os.unlink(os.path.basename(path), dir_fd=directory)
