"""Holds back a newly installed program until the restart that tries it.

While it is held back, `proconsul` is a link to `proconsul.previous`, a copy of the running program,
and the new one is `proconsul.pending`. An agent that starts for any other reason thus gets the
program that is known to work. The installation of a package replaces the link."""
import os
import pathlib
import shutil

from ansible.module_utils import proconsul_fence, proconsul_path
from ansible.module_utils.proconsul import Failure

PREVIOUS, PENDING = "proconsul.previous", "proconsul.pending"


def installed():
    path = shutil.which("proconsul")
    if not path:
        raise Failure("Proconsul is not installed. Set proconsul_package.")
    return pathlib.Path(path)


def is_held_back():
    return installed().is_symlink() and os.readlink(installed()) == PREVIOUS


def newest():
    """Returns the path of the program that the next restart by the role will use."""
    if is_held_back():
        return installed().with_name(PENDING)
    return installed()


def is_outdated(pid):
    """Returns whether the process runs another program than the newest."""
    try:
        return is_held_back() or os.readlink("/proc/%s/exe" % pid).endswith(
            (" (deleted)", PREVIOUS)
        )
    except (FileNotFoundError, ProcessLookupError):
        return False  # The process has ended.


def _remove(path):
    if os.path.lexists(path):
        path.unlink()


def _draft():
    path = installed().with_name("proconsul.draft")
    _remove(path)
    return path


def _check_origin(file):
    """Raises Failure unless root has installed the open file as `proconsul`. The agent's process
    can execute a file of its own, or another of root's programs, at any moment. Only the open file
    is therefore examined, and not the process."""
    name = os.readlink("/proc/self/fd/%d" % file.fileno())
    directory = installed().parent.resolve()
    ours = (directory / "proconsul", directory / PREVIOUS, installed().resolve())
    is_ours = any(name in (str(path), "%s (deleted)" % path) for path in ours)
    if not is_ours or not proconsul_path.is_roots(os.fstat(file.fileno())):
        raise Failure(
            "The agent's process runs %r, which root has not installed as %s. Unless you have "
            "started that program, the agent is compromised. Otherwise restart proconsul.service, "
            "and run the playbook again." % (name, installed())
        )


def hold_back(pid):
    """Makes the program of the running process the installed one again. Raises Failure, and changes
    nothing, if that program has not come from root. A program that cannot run this host's hook is
    not brought back, because Patroni could then not promote the member."""
    if is_held_back():
        return
    copy = _draft()
    try:
        with open("/proc/%s/exe" % pid, "rb") as running, copy.open("wb") as file:
            _check_origin(running)
            shutil.copyfileobj(running, file)
            file.flush()
            os.fchmod(file.fileno(), 0o755)
            os.fsync(file.fileno())
        if proconsul_fence.installed_scopes() and not proconsul_fence.is_in_program(str(copy)):
            return
        copy.replace(installed().with_name(PREVIOUS))
    finally:
        _remove(copy)  # A partial copy would keep the disk full.
    use_previous()


def use_previous():
    if is_held_back():
        return
    pending, link = installed().with_name(PENDING), _draft()
    _remove(pending)
    os.link(installed(), pending, follow_symlinks=False)
    link.symlink_to(PREVIOUS)
    link.replace(installed())


def use_newest():
    if is_held_back():
        newest().replace(installed())


def forget_previous():
    for name in (PREVIOUS, PENDING):
        _remove(installed().with_name(name))
