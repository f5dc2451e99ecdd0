"""Follows docs/reference/early-failover.md on a site from `proconsul site create`. Each test
continues from the state that the previous one has left. See tests/harness/topics/guides.py."""
import re

import pytest

from harness import wait_for
from harness.topics.guides import GuideSite, guide
from harness.topics.recent_patroni import recent_patroni

PAGE = "../reference/early-failover"
PATRONICTL = "patronictl -c /etc/patroni/config.yml "


@pytest.fixture(name="site", scope="module")
def deploy_site():
    with recent_patroni(), GuideSite() as site:
        site.deploy()
        yield site


def wait_state(site, state):
    command = guide(PAGE, "state", SCOPE="patroni")
    shown = r"(?m)^ *Early failover: %s$" % state
    wait_for("the state " + state, lambda: re.search(shown, site.app.attempt(command).stdout), 60)


def wait_standbys(primary, count):
    wait_for(
        "%d synchronous standbys" % count,
        lambda: primary.attempt(PATRONICTL + "list").stdout.count("Sync Standby") == count,
        60,
    )


def test_enable_it(site):
    with site.undisturbed() as primary:
        primary.sql("CREATE ROLE hasty; ALTER ROLE hasty SET synchronous_commit = local")
        script = "export PGHOST=127.0.0.1 PGPASSWORD=PASSWORD\nrunuser -u postgres -- " + guide(
            PAGE, "local-commits"
        )
        assert "hasty" in primary.run(script)
        wait_state(site, "off")
        primary.run(guide(PAGE, "turn-on"), stdin="y\n")
        wait_standbys(primary, 1)
        wait_state(site, "armed")
        assert (
            "early-failover-armed"
            in site.app.attempt("proconsul doctor -format=json -settle=0s").stdout
        )


def test_an_upgrade_does_not_trigger_it(site):
    with site.undisturbed():
        site.restart_all()
        wait_state(site, "armed")


def test_switch_over_to_each_member(site):
    with site.undisturbed() as primary:
        primary.run(guide(PAGE, "node-count"), stdin="y\n")
    for member in [host for host in site.of("db") if host is not primary]:
        wait_standbys(member, 2)
        assert "Successfully switched over" in member.run(
            guide(PAGE, "switchover", NAME=member.name)
        )
        site.wait_primary(member)
        wait_state(site, "armed")
    with site.undisturbed() as primary:
        # A new primary adds its standbys one by one, so a single one proves nothing before this.
        wait_standbys(primary, 2)
        primary.run(guide(PAGE, "node-count", **{"=2": "=1"}), stdin="y\n")
        wait_standbys(primary, 1)
        wait_state(site, "armed")


def test_power_off_the_primary(site):
    old = site.wait_primary()
    old.sql("CREATE TABLE committed AS SELECT 1")
    wait_state(site, "armed")  # Each write of the "sync" key disarms the rule for a moment.
    old.host.unplug()  # A host without power does not reset its connections.
    site.lose(old)
    new = site.wait_successor(old)
    assert new.sql("TABLE committed") == "1"
    explanation = " ".join(
        site.app.run("proconsul explain -verbose service/patroni/leader").split()
    )
    assert re.search(
        r"turned on early failover\. - The probes from [^.]*" + new.name, explanation
    ), explanation
    old.host.reconnect()
    site.install(old)
    site.wait_servers()


def test_pause_forbid_and_disable_it(site):
    with site.undisturbed() as primary:
        wait_state(site, "armed")
        primary.run(guide("backup", "pause"))
        wait_state(site, "paused")
        primary.run(PATRONICTL + "resume --wait")
        wait_state(site, "armed")
        site.restart_all(
            prepare=lambda host: host.configure("forbid.hcl", guide(PAGE, "forbid.hcl")),
            kind="server",
        )
        wait_state(site, "forbidden")
        primary.run(guide(PAGE, "turn-off"), stdin="y\n")
        wait_state(site, "off")
