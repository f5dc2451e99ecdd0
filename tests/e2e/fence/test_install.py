"""Installs and removes the fence on a running Patroni cluster, on hosts without systemd.
tests/release/test_fence_guide.py does so with the unit."""
import json
import os
import pathlib
import re
import sys
import venv

import pytest

from harness import Site, wait_for
from harness.fence import KEY
from harness.patroni import PatroniCluster, require
from harness.topics.fence_install import fence_command, install, remove, start_fence, switch_over
from harness.topics.recent_patroni import recent_patroni


def started(members):
    return [member.sql("SELECT pg_postmaster_start_time()") for member in members]


def install_and_remove(site):
    cluster = PatroniCluster(site, site.servers * 2, pgbouncer=False)
    for member in cluster.members:
        member.dcs_settings["loop_wait"] = 1
        # Only a local pre_promote that takes precedence lets these members be promoted.
        member.dcs_settings["postgresql"]["pre_promote"] = "false"
        member.postgresql_settings["pre_promote"] = "touch own-hook"
    cluster.start()
    primary = cluster.wait_ready()
    (replica,) = set(cluster.members) - {primary}
    files = {one: pathlib.Path(one.directory, "patroni.yml") for one in cluster.members}
    texts = {one: path.read_text() for one, path in files.items()}
    times = started(cluster.members)

    assert "--set failsafe_mode=true" in fence_command(primary, "install").stderr
    cluster.configure(failsafe_mode=True)
    wait_for("the key failsafe", lambda: replica.name in cluster.key("failsafe"))
    assert "is not the primary" in fence_command(replica, "install").stderr
    assert "Run this on %s:" % replica.name in install(primary)
    key = json.loads(pathlib.Path(primary.fence.path).read_text())["key"]
    assert key not in site.servers[0].request("GET", "/v1/kv/?recurse")[2].decode()

    fence_command(replica, "install", key=KEY)
    start_fence(replica)
    assert "their keys differ" in fence_command(replica, "install").stderr
    assert files[replica].read_text() == texts[replica]
    assert "installed, and works" in install(replica, primary)
    assert cluster.wait_fenced() is primary and started(cluster.members) == times

    switch_over(cluster, primary, replica)
    assert "fence hook" in replica.log() and os.path.exists(replica.directory + "/own-hook")

    for member in replica, primary:
        remove(member)
        os.remove(member.directory + "/bin/proconsul")
        assert files[member].read_text() == texts[member]
    assert not cluster.record()
    require("a standby", cluster.healthy)
    switch_over(cluster, replica, primary)
    assert "fence hook" not in primary.log() and os.path.exists(primary.directory + "/own-hook")


@pytest.mark.system
def test_the_hook_comes_and_goes_without_a_restart():
    with Site(1) as site:
        install_and_remove(site)


@pytest.mark.deep
def test_the_same_with_a_recent_patroni_in_a_virtual_environment(monkeypatch):
    with recent_patroni(), Site(1) as site:
        directory, runs = pathlib.Path(site.dir, "venv"), pathlib.Path(site.dir, "runs")
        venv.create(directory, system_site_packages=True, symlinks=True)
        runs.touch()
        runs.chmod(0o666)
        (packages,) = directory.glob("lib/*/site-packages")
        record = "print(os.getuid(), *sys.argv[:2], file=open(%r, 'a'), flush=True)" % str(runs)
        (packages / "runs.pth").write_text("import os, sys; %s\n" % record)
        monkeypatch.setattr(sys, "executable", str(directory / "bin/python"))
        install_and_remove(site)
        assert "-c plan" in runs.read_text() and not re.search("(?m)^0 ", runs.read_text())
