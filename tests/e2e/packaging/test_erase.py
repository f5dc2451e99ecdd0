"""Tests what erase.sh keeps. The script runs with its paths moved into a temporary directory."""
import json
import os
import pathlib
import re
import shutil
import tempfile

import pytest
import yaml

from harness import ROOT, run_program
from harness.sandbox import DISK_DIR
from harness.topics.site_files import Directory

pytestmark = pytest.mark.default

SCRIPT = pathlib.Path(ROOT, "server/package/ansible/roles/proconsul/files/erase.sh")
CHECK_HOOK = pathlib.Path(ROOT, "server/package/check-hook.sh")
SITE = "etc/proconsul.d/site.hcl"
# This user stands for consul, and nobody for postgres.
RUNUSER = """runuser() {
    user=$2
    shift 3
    [ $user = consul ] || set -- setpriv --reuid nobody "$@"
    "$@"
}
"""


def create(root, *names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()


def configure(root, data_dir, backups):
    create(root, SITE, data_dir + "/node-id")
    text = 'data_dir   = "%s"\nbackup {\n  directory = "%s"\n}\n'
    (root / SITE).write_text(text % (root / data_dir, root / backups))


def files(root):
    return {str(path.relative_to(root)) for path in root.rglob("*") if path.is_file()}


def erase(root):
    """Returns the script's output."""
    script = re.sub("/(etc|run|var)/", lambda found: str(root) + found[0], SCRIPT.read_text())
    return run_program(["sh", "-c", RUNUSER + script], check=True).stdout


@pytest.mark.parametrize("data_dir", ["var/lib/proconsul", "srv/data"])
@pytest.mark.parametrize("below", ["", "/backups/hourly"])
def test_backups_in_the_data_directory_stay(tmp_path, data_dir, below):
    backups = data_dir + below
    configure(tmp_path, data_dir, backups)
    create(tmp_path, backups + "/1.snap", data_dir + "/snapshots/1.snapshot")
    assert erase(tmp_path).startswith("The backups in %s are kept." % (tmp_path / backups))
    assert files(tmp_path) == {backups + "/1.snap"}


@pytest.mark.parametrize("link", ["etc/proconsul.d", "var/lib/proconsul", "var/log/proconsul"])
def test_a_link_is_not_followed(tmp_path, link):
    create(tmp_path, "opt/consul/theirs")
    (tmp_path / link).parent.mkdir(parents=True)
    os.symlink(tmp_path / "opt/consul", tmp_path / link)
    assert "%s is a link" % (tmp_path / link) in erase(tmp_path)
    assert files(tmp_path) == {"opt/consul/theirs"}


@pytest.mark.parametrize("log", ["raft/raft.db", "raft/wal/wal-meta.db"])
def test_the_data_of_a_consul_server_stays(tmp_path, log):
    configure(tmp_path, "opt/consul", "opt/consul-backups")
    create(tmp_path, "opt/consul/" + log)
    assert "The data directory %s is kept" % (tmp_path / "opt/consul") in erase(tmp_path)
    assert files(tmp_path) == {"opt/consul/node-id", "opt/consul/" + log}


def test_patronis_user_cannot_make_root_edit_another_file():
    token = 'token: "site:patroni:x"\n'
    with tempfile.TemporaryDirectory(dir=DISK_DIR) as name:
        root = pathlib.Path(name)
        root.chmod(0o755)
        theirs = root / "etc/patroni/theirs"
        edited = ["etc/patroni/roots.yml", "etc/patroni/theirs/own.yml", "srv/linked.yml"]
        kept = ["site/secrets", "etc/patroni/theirs/a\n%s/site/secrets" % root]
        create(root, *edited, *kept)
        for path in edited + kept:
            (root / path).write_text(token)
        (root / "etc/patroni/config.yml").symlink_to(root / "srv/linked.yml")
        (theirs / "file.yml").symlink_to(root / "site/secrets")
        (theirs / "directory").symlink_to(root / "site")
        for path in theirs, theirs / "own.yml":
            shutil.chown(path, "nobody")
        assert "token is kept in %s" % (theirs / "file.yml") in erase(root)
        assert {(root / path).read_text() for path in edited} == {'token: ""\n'}
        assert {(root / path).read_text() for path in kept} == {token}


@pytest.mark.parametrize("own", ["", "/opt/own 'a b'"])
def test_the_package_can_be_removed_once_the_hook_is_erased(tmp_path, own):
    def check():
        script = CHECK_HOOK.read_text().replace("/etc/", "%s/etc/" % tmp_path)
        return run_program(["sh", "-c", script])

    site = Directory(tmp_path)
    site.run("create -server db=10.0.0.1 -database db -scope shop")
    site.write("local/patroni/shop.hcl", json.dumps({"postgresql": {"pre_promote": own}}))
    site.run("generate")
    assert check().returncode == 0
    patroni = shutil.copytree(site.path / "hosts/db", tmp_path / "etc/patroni")
    done = check()
    assert done.returncode == 1
    assert "/fence-shop.conf\n" in done.stderr and "/config-shop.yml\n" in done.stderr
    erase(tmp_path)
    assert check().returncode == 0
    settings = yaml.safe_load((patroni / "config-shop.yml").read_text())
    assert settings["postgresql"].get("pre_promote", "") == own


@pytest.mark.parametrize("own", ["", "own", "own 'a: b'"])
@pytest.mark.parametrize("dump", [json.dumps, lambda value: yaml.safe_dump(value, width=999)])
def test_the_hook_of_fence_install_is_erased_too(tmp_path, own, dump):
    hook = "proconsul fence hook -delay=37s /etc/patroni/fence-shop.conf"
    hook = """sh -c '"$@" && exec %s' sh %s""" % (hook, own) if own else hook
    path = tmp_path / "etc/patroni/config.yml"
    create(tmp_path, "etc/patroni/config.yml")
    path.write_text(dump({"postgresql": {"pre_promote": hook, "listen": "*"}}))
    erase(tmp_path)
    assert yaml.safe_load(path.read_text())["postgresql"].get("pre_promote", "") == own
