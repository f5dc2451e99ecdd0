"""Tests that root trusts nothing that the user of the agent, of Patroni or of PgBouncer controls.

The user `nobody` stands for all three. The tests call the functions of the Ansible role directly,
because a playbook takes minutes."""
import os
import pathlib
import pwd
import runpy
import shutil
import sys
import tempfile
import types
from unittest import mock

import pytest

from harness import ROOT, Process, run_program, wait_for
from harness.sandbox import DISK_DIR
from harness.topics.role import ROLE, role_imports

pytestmark = pytest.mark.default

USER = pwd.getpwnam("nobody")
SECRET = "only root may read this\n"


@pytest.fixture(name="root")
def create_directories():
    """Returns a directory with `bin` and `private/secret`, which are root's, and `theirs`."""
    with tempfile.TemporaryDirectory(dir=DISK_DIR) as name:
        root = pathlib.Path(name).resolve()
        root.chmod(0o755)
        for directory, mode in ("bin", 0o755), ("theirs", 0o755), ("private", 0o700):
            (root / directory).mkdir(mode)
        give_away(root / "theirs")
        (root / "private/secret").write_text(SECRET)
        yield root
        assert os.listdir(root / "private") == ["secret"]
        assert (root / "private/secret").read_text() == SECRET
        assert (root / "private/secret").stat().st_uid == 0


@pytest.fixture(name="role")
def import_role(root):
    """Imports the role's helpers under their names on a host, with `theirs` as /etc/proconsul.d."""
    with role_imports() as load:
        role = types.SimpleNamespace(base=load("proconsul"))
        role.base.CONFIG_DIR = root / "theirs"
        for name in ("change", "pgbouncer", "program", "system"):
            setattr(role, name, load("proconsul_" + name))
        role.change.UNAPPLIED = root / "theirs/unapplied"
        yield role


def give_away(path):
    os.chown(path, USER.pw_uid, USER.pw_gid, follow_symlinks=False)


def plant_link(path, target):
    path.symlink_to(target)
    give_away(path)


# --- the running program ---


@pytest.fixture(name="installed")
def install_program(root, monkeypatch):
    monkeypatch.setenv("PATH", "%s:%s" % (root / "bin", os.environ["PATH"]))
    return pathlib.Path(shutil.copy("/bin/true", root / "bin/proconsul"))


@pytest.mark.parametrize(
    "path, owner, mode",
    [
        ("theirs/program", USER.pw_uid, 0o755),
        ("theirs/proconsul.previous", 0, 0o755),
        ("bin/another", 0, 0o755),
        ("bin/proconsul.previous", USER.pw_uid, 0o755),
        ("bin/proconsul.previous", 0, 0o757),
    ],
)
def test_a_program_that_root_has_not_installed_is_refused(role, root, installed, path, owner, mode):
    """A deleted program looks like one that a package has replaced."""
    foreign = pathlib.Path(shutil.copy("/bin/sleep", root / path))
    os.chown(foreign, owner, 0)
    foreign.chmod(mode)
    with Process("the main process", [foreign, "600"], root / "log", user=USER.pw_uid) as main:
        foreign.unlink()
        assert role.program.is_outdated(main.pid)
        with pytest.raises(role.base.Failure, match="root has not installed"):
            role.program.hold_back(main.pid)
    assert os.listdir(root / "bin") == ["proconsul"]
    assert installed.read_bytes() == pathlib.Path("/bin/true").read_bytes()


def test_a_program_in_memory_is_refused(role, root, installed):
    script = """import os
file = os.memfd_create(%r)
os.write(file, open("/bin/sleep", "rb").read())
os.execve(file, ["sleep", "600"], {})"""
    command = [sys.executable, "-c", script % str(installed)]
    with Process("the main process", command, root / "log", user=USER.pw_uid) as main:
        wait_for("the program", lambda: role.program.is_outdated(main.pid))
        with pytest.raises(role.base.Failure, match="memfd"):
            role.program.hold_back(main.pid)
    assert os.listdir(root / "bin") == ["proconsul"]


@pytest.mark.parametrize("name", ["proconsul", "proconsul.previous"])
def test_a_program_that_a_package_has_replaced_is_held_back(role, root, installed, name):
    old = shutil.copy("/bin/sleep", root / "bin" / name)
    with Process("the main process", [old, "600"], root / "log", user=USER.pw_uid) as main:
        os.replace(shutil.copy("/bin/true", root / "bin/new"), installed)
        assert role.program.is_outdated(main.pid)
        role.program.hold_back(main.pid)
    assert installed.read_bytes() == pathlib.Path("/bin/sleep").read_bytes()
    assert role.program.newest().read_bytes() == pathlib.Path("/bin/true").read_bytes()


def test_the_agents_status_cannot_name_another_process(role):
    status = "".join(end + "MainPID=1" for end in "\r\v\f\x1c\x85\u2028")
    module = mock.Mock()
    module.run_command.return_value = 0, "MainPID=77\nStatusText=%s\n" % status, ""
    assert role.base.unit_state(module, "proconsul") == {"MainPID": "77", "StatusText": status}


# --- files ---


@pytest.mark.parametrize("kind", ["link", "root's link", "fifo", "huge"])
def test_only_a_regular_file_is_read(role, root, kind):
    """An undo would write what it has read into a file of the agent's user."""
    path = root / "theirs/host.hcl"
    if kind == "link":
        plant_link(path, root / "private/secret")
    elif kind == "root's link":
        path.symlink_to(root / "private/secret")
    elif kind == "fifo":
        os.mkfifo(path)
    else:
        path.touch()
        os.truncate(path, 2**40)
    with pytest.raises(OSError, match="host.hcl"):
        role.change.current(["host.hcl"])


def test_roots_own_links_are_followed(role, root):
    (root / "bin/relative").symlink_to("../private")
    (root / "absolute").symlink_to(root / "bin/relative/secret")
    assert role.system.read(root / "absolute") == SECRET
    assert role.system.read(root / "bin/relative/missing") is None


def test_no_file_is_changed_through_a_link(role, root):
    plant_link(root / "theirs/shop.d", root / "private")
    system = role.system.System(mock.Mock(check_mode=False))
    for name in ("secret", "new", "below/new"):
        path = root / "theirs/shop.d" / name
        with pytest.raises(OSError, match="the link shop.d"):
            role.base.replace_file(path, "text", USER.pw_name, 0o600)
        with pytest.raises(OSError, match="the link shop.d"):
            role.base.replace_file(path, None, USER.pw_name, 0o600)
        with pytest.raises(OSError, match="the link shop.d"):
            system.write(str(path), "text", owner=USER.pw_name)
        with pytest.raises(OSError, match="the link shop.d"):
            system.link(str(path), "target")


def test_a_write_replaces_the_links_in_its_way(role, root):
    path = root / "theirs/host.hcl"
    for planted in path, path.with_name(".proconsul-draft"):
        plant_link(planted, root / "private/secret")
    role.base.replace_file(path, "text", USER.pw_name, 0o600)
    assert os.listdir(path.parent) == [path.name] and path.read_text() == "text"
    assert (path.lstat().st_uid, path.lstat().st_mode) == (USER.pw_uid, 0o100600)


def test_a_fifo_does_not_block_a_change(role):
    os.mkfifo(role.change.UNAPPLIED)
    role.change.write({"server.hcl": None})


def test_the_backup_of_pgbouncers_file_does_not_follow_a_link(role, root):
    role.pgbouncer.INI = str(root / "theirs/pgbouncer.ini")
    assert role.pgbouncer.keep_previous() is None
    plant_link(root / "theirs/pgbouncer.ini", root / "private/secret")
    assert os.path.islink(role.pgbouncer.keep_previous())


@pytest.mark.usefixtures("role")
def test_the_check_of_a_version_neither_quotes_nor_parses_files_as_root(root):
    version = runpy.run_path(ROLE + "/library/proconsul_version.py")
    (root / "theirs/server.hcl").touch()
    (root / "theirs/site.hcl").write_text('data_dir = "%s"\n' % (root / "bin"))
    for text, level in (("9\n", 9), ("10 1.3.0\n", 10)):
        (root / "bin/format").write_text(text)
        assert version["feature_level"]() == level
    (root / "bin/format").write_text(SECRET)
    with pytest.raises(OSError, match="format does not contain a feature level$"):
        version["feature_level"]()
    module = mock.Mock()
    module.run_command.return_value = 0, "", ""
    version["check_files"](module, mock.Mock(), "1.3.0")
    assert module.run_command.call_args[0][0][:3] == ["runuser", "-u", "consul"]


@pytest.mark.parametrize(
    "listener, source, accepted",
    [
        ("dns ::1 8601", "user", True),
        ("dns 127.0.0.1 53", "site", True),
        ("dns 127.0.0.1 53", "root", True),
        ("dns 127.0.0.1 53", "user", False),
        ("dns 127.0.0.1 5", "site", False),
        ("http /etc/socket 8500", "site", False),
    ],
)
@pytest.mark.usefixtures("installed")
def test_the_socket_unit_opens_only_what_root_has_chosen(role, root, listener, source, accepted):
    setting, path = "ports { dns = 53 }\n", root / "theirs/own.hcl"
    module = mock.Mock(params={"files": {"user-1-all.hcl": setting} if source == "site" else {}})
    module.run_command.return_value = 0, "http 127.0.0.1 8500\n%s\n" % listener, ""
    path.write_text(setting)
    if source != "root":
        give_away(path)
    if accepted:
        assert ":%s\n" % listener.split()[2] in role.change.validate(module)
    else:
        with pytest.raises(role.base.Failure, match="not kept"):
            role.change.validate(module)


# --- the container ---


def enter(config_dir):
    script = ROOT + "/server/package/docker-entrypoint.sh"
    env = {"CONSUL_CONFIG_DIR": str(config_dir) + "/", "CONSUL_LOCAL_CONFIG": "{}"}
    return run_program(["sh", script, "true"], env={**env, "PATH": "/usr/bin:/bin"})


def test_the_entry_point_follows_no_link_of_the_agents_user(root):
    plant_link(root / "theirs/config", root / "private")
    assert "is a link that root has not made" in enter(root / "theirs/config").stderr
    plant_link(root / "theirs/local.json", root / "private/secret")
    assert "symbolic links" in enter(root / "theirs").stderr
    (root / "theirs/local.json").unlink()
    assert enter(root / "theirs").returncode == 0
    assert (root / "theirs/local.json").read_text() == "{}\n"
