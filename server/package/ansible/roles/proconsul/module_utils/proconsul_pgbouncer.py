"""Installs PgBouncer and its file, but never leaves a file with which PgBouncer does not start."""
import os
import pwd
import re
import socket
import subprocess
import tempfile
import time

from ansible.module_utils.proconsul import Failure
from ansible.module_utils.proconsul_path import read

PGBOUNCER, INI = "pgbouncer", "/etc/pgbouncer/pgbouncer.ini"
DROP_IN = "/etc/systemd/system/pgbouncer.service.d/pgbouncer-dns.conf"
CA, USERS = "/etc/pgbouncer/database-ca.pem", "/etc/pgbouncer/userlist.txt"
SECTION = r"(?ms)^\[pgbouncer\]$.*?(?=^[ \t]*\[|\Z)"
PIDFILE = r"(?m)^[ \t]*pidfile[ \t]*=[ \t]*\S+"
TRIAL_S = 30


def trial_settings(settings):
    """Returns settings that differ only in what two instances cannot share."""
    with socket.socket() as unused:
        unused.bind(("", 0))
        port = unused.getsockname()[1]
    # The section's last value counts, so this also overrides a port in an included file.
    settings = re.sub(SECTION, r"\g<0>\nlisten_port = %d\n" % port, settings)
    return re.sub(PIDFILE, r"\g<0>.trial", settings)


def wait_until_up(process, log):
    """Returns whether PgBouncer has completed its start."""
    deadline = time.monotonic() + TRIAL_S
    while process.poll() is None and time.monotonic() < deadline:
        if "process up" in read(log):
            return True
        time.sleep(0.05)
    return False


def try_start(system, settings, owner):
    """Starts a second PgBouncer for a moment, and raises Failure if that fails. PgBouncer has no
    option to check a file. A reload accepts any, and the fault would show only at the next boot."""
    if system.show(PGBOUNCER, "Type") == "forking" and not re.search(PIDFILE, settings):
        raise Failure("its unit needs a pidfile")
    user = pwd.getpwnam(owner)

    def become_user():
        os.initgroups(owner, user.pw_gid)
        os.setgid(user.pw_gid)
        os.setuid(user.pw_uid)

    program = system.module.get_bin_path(PGBOUNCER, required=True)
    with tempfile.NamedTemporaryFile(
        "w", encoding="utf-8", dir=os.path.dirname(INI), prefix=".trial-"
    ) as file, tempfile.NamedTemporaryFile() as log:
        file.write(trial_settings(settings))
        file.flush()
        os.fchown(file.fileno(), user.pw_uid, user.pw_gid)
        process = subprocess.Popen(
            [program, file.name],
            cwd="/",
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,  # The user must not get root's terminal.
            preexec_fn=become_user,
        )
        started = wait_until_up(process, log.name)
        process.terminate()
        process.wait()
        if not started:
            raise Failure(" ".join(read(log.name).splitlines()[-3:]))


def apply(system, installed):
    # Debian's package has started PgBouncer with settings that a reload cannot all change.
    system.apply(PGBOUNCER, "restart" if installed else "reload")
    system.start(PGBOUNCER)


def keep_previous():
    """Gives the file a second name, and returns that, or None if there is no file. Unlike a copy,
    this opens nothing in a directory that can belong to PgBouncer's user."""
    backup = "%s.%d.%s~" % (INI, os.getpid(), time.strftime("%Y-%m-%d@%H:%M:%S"))
    try:
        os.link(INI, backup, follow_symlinks=False)
    except FileNotFoundError:
        return None
    return backup


def undo(system, backup, was_enabled, was_active):
    """Restores the file and the state of the unit. An installed package stays."""
    if backup:
        os.replace(backup, INI)
    else:
        os.unlink(INI)
    if not was_enabled:
        system.run("systemctl", "disable", PGBOUNCER)
    # After several failed starts, systemd would refuse the next one.
    system.module.run_command(["systemctl", "reset-failed", PGBOUNCER])
    system.run("systemctl", "reload-or-restart" if was_active else "stop", PGBOUNCER)


def replace(system, settings, owner, installed):
    """Replaces the file, and keeps the previous one beside it. If PgBouncer does not run
    afterwards, it undoes the change and raises Failure."""
    was_enabled, was_active = system.is_enabled(PGBOUNCER), system.is_active(PGBOUNCER)
    failure = "PgBouncer does not start with the new %s: %%s." % INI
    unchanged = " The host has its previous settings. Correct local/pgbouncer.ini in the site."
    # A stopped unit needs no trial, and may lack the directories that systemd creates for it.
    if was_active:
        try:
            try_start(system, settings, owner)
        except Failure as error:
            raise Failure(failure % error + unchanged)
    backup = keep_previous()
    system.write(INI, settings, PGBOUNCER, owner, mode=0o640)
    try:
        apply(system, installed)
        time.sleep(1)  # For a unit of the type "simple", systemd does not wait for the start.
        if not system.is_active(PGBOUNCER):
            raise Failure("see `journalctl -u pgbouncer`")
    except Failure as error:
        try:
            undo(system, backup, was_enabled, was_active)
        except (Failure, OSError) as second:
            raise Failure(failure % error + " The undo also failed: %s." % second)
        raise Failure(failure % error + unchanged)


def extend_unit(system, drop_in, installed):
    """Installs the drop-in. A restart would end the clients' connections, so that is left to the
    operator."""
    if read(DROP_IN) == drop_in:
        return
    system.write(DROP_IN, drop_in)
    if not system.module.check_mode:
        system.run("systemctl", "daemon-reload")
    if not installed and system.is_active(PGBOUNCER):
        system.module.warn(
            "PgBouncer applies %s at its next restart. Until then, it can recover late from an "
            "outage of the agent." % DROP_IN
        )


def add_users(system, users, owner):
    """Puts the generated lines `users` into the list, and keeps the lines of all other users."""

    def name_of(line):
        return tuple(line.split()[:1])

    lines = (read(USERS) or "").splitlines()
    wanted = {name_of(line): line for line in users.splitlines()}
    # PgBouncer uses a name's last line.
    if not wanted.items() <= {name_of(line): line for line in lines}.items():
        lines = [line for line in lines if name_of(line) not in wanted] + list(wanted.values())
        system.write(USERS, "\n".join(lines) + "\n", PGBOUNCER, owner, mode=0o600)


def set_up(system, files):
    """Makes PgBouncer run with the host's generated `files`. Raises Failure or OSError."""
    settings, installed = files["pgbouncer.ini"], system.install(PGBOUNCER)
    extend_unit(system, files["pgbouncer-dns.conf"], installed)
    if "database-ca.pem" in files:
        # Applications may read the CA too. A reload for a CA that PgBouncer does not use would only
        # close its connections.
        system.write(CA, files["database-ca.pem"], PGBOUNCER if CA in settings else None)
    owner = system.show(PGBOUNCER, "User") or "root"
    add_users(system, files.get("pgbouncer-users.txt", ""), owner)
    if system.module.check_mode or read(INI) == settings:
        system.write(INI, settings, PGBOUNCER, owner)  # It only records the change, if any.
        apply(system, installed)
    else:
        replace(system, settings, owner, installed)
