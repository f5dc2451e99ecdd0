"""Follows docs/reference/fence.md for a cluster with an operator's own configuration. Each test
continues from the state that the previous one has left. See tests/harness/topics/guides.py."""
import json
import re

import pytest

from harness import wait_for
from harness.sources import blocks
from harness.topics.guides import PATRONICTL, GuideSite, guide

PAGE = blocks("reference/fence.md")
UNIT = "proconsul-fence@patroni"
FILE = "/etc/patroni/fence-patroni.conf"


class OwnSite(GuideSite):
    def give_passwords(self):
        """Describes the cluster as an existing one, so that its hosts get no config-SCOPE.yml."""
        self.app.run("rm -r site\n" + guide("deploy", "create").rstrip() + " -existing")


@pytest.fixture(name="site", scope="module")
def deploy_site():
    with OwnSite() as site:
        site.deploy()
        yield site


def wait_state(site, state):
    def shown():
        (cluster,) = site.app.api("/v1/operator/patroni")
        return cluster["EarlyFailover"]["State"] == state

    wait_for("the state " + state, shown, 60)


def pass_key(site, primary):
    command = PAGE["install-replica"].replace("SCOPE", "patroni")
    remote, local = re.fullmatch(r"ssh PRIMARY (.*) \| (.*)\n", command).groups()
    for host in site.of("db"):
        if host is not primary:
            assert "installed, and works" in host.run(local, stdin=primary.run(remote))


def test_install(site):
    with site.undisturbed() as primary:
        step = primary.attempt(PAGE["install-primary"]).stderr.rpartition("this command: ")[2]
        primary.run(step, stdin="y\n")
        wait_for("the key failsafe", lambda: site.app.api("/v1/kv/service/patroni/failsafe"))
        assert "ssh %s cat %s |" % (primary.name, FILE) in primary.run(PAGE["install-primary"])
        pass_key(site, primary)
        assert "Run this on" not in primary.run(PAGE["install-primary"])
    hook = PAGE["hook"].splitlines()[1].replace("SCOPE", "patroni").replace("37s", "27s")
    for host in site.of("db"):
        assert hook in host.run("cat /etc/patroni/config.yml").splitlines()
        assert host.run("stat -c %U:%a " + FILE) == "postgres:600\n"
        host.run("systemctl is-enabled " + UNIT)


def test_choose_the_delay(site):
    with site.undisturbed() as primary:
        primary.sql("CREATE ROLE hasty; ALTER ROLE hasty SET synchronous_commit = local")
        login = "export PGHOST=127.0.0.1 PGPASSWORD=PASSWORD\nrunuser -u postgres -- "
        assert "hasty" in primary.run(login + PAGE["local-commits"])
        wait_state(site, "off")
        primary.run(PAGE["turn-on"], stdin="y\n")
        wait_state(site, "armed")
        assert "armed" in site.app.attempt(PAGE["state"].replace("SCOPE", "patroni")).stdout


def test_rotate_the_key(site):
    with site.undisturbed() as primary:
        old = json.loads(primary.run("cat " + FILE))["key"]
        assert "Run this on" in primary.run(PAGE["rotate"])
        pass_key(site, primary)
        wait_state(site, "armed")
    keys = {json.loads(host.run("cat " + FILE))["key"] for host in site.of("db")}
    assert len(keys) == 1 and old not in keys


def test_pause_forbid_and_lengthen_the_delay(site):
    with site.undisturbed() as primary:
        primary.run(PATRONICTL + "pause --wait")
        wait_state(site, "paused")
        primary.run(PATRONICTL + "resume --wait")
        wait_state(site, "armed")
        site.restart_all(
            prepare=lambda host: host.configure("forbid.hcl", PAGE["forbid.hcl"]), kind="server"
        )
        wait_state(site, "forbidden")
        primary.run(PAGE["turn-off"], stdin="y\n")
        wait_state(site, "off")
    assert "held the promotion" in site.switch_over().host.unit_log(UNIT)


def test_remove(site):
    with site.undisturbed() as primary:
        for host in sorted(site.of("db"), key=lambda host: host is not primary):
            host.run(PAGE["remove"])
            assert "fence" not in host.run("ls /etc/patroni; cat /etc/patroni/config.yml")
            states = host.attempt(
                "systemctl is-active %s || systemctl is-enabled %s" % (UNIT, UNIT)
            )
            assert states.stdout.split() == ["inactive", "disabled"]
    hooks = {host: host.patroni_log().count("pre_promote") for host in site.of("db")}
    new = site.switch_over()
    assert new.patroni_log().count("pre_promote") == hooks[new]
