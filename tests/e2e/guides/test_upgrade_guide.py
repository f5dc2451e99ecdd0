"""Follows docs/how-to/upgrade.md by hand, on a site with dedicated servers, TLS, ACLs and real
Patroni that an earlier release has created. In test_upgrade_cluster_guide.py, Patroni runs on the
servers."""
import re

import pytest

from harness import BINARY
from harness.topics import upgrades
from harness.topics.guides import GuideSite
from harness.topics.releases import each_release
from harness.topics.upgrades import assert_level, check, leader_last, offer, step, switch_to

pytestmark = pytest.mark.deep


def assert_a_refused_file_prevents_the_restart(site, host):
    main_pid = "systemctl show --value -p MainPID proconsul"
    before = host.run(main_pid)
    host.configure("twice.hcl", 'acl = { enabled = true }\nacl = { token_ttl = "30s" }\n')
    offer(site, host, BINARY)
    done = host.attempt(step("install"))
    assert done.returncode != 0 and "twice.hcl:2:1: acl is set twice" in done.stderr
    assert host.run(main_pid) == before
    (host.config_dir / "twice.hcl").unlink()


def update_generated_files(site):
    """Does what `site generate` asks for, as deploy.md describes."""
    for name, actions in re.findall(r"(?m)^==> (\S+): (.*)", site.app.run(step("generate"))):
        host = site.named[name]
        site.install_agent(host)
        for action, command in (
            ("reload the agent", "systemctl reload proconsul"),
            ("restart the agent", "systemctl restart proconsul.service"),
            ("update Patroni's settings", "systemctl reload patroni"),
        ):
            if action in actions:
                host.run(command)


@each_release
def test_upgrade_roll_back_and_upgrade_again_under_a_writer(release):
    with GuideSite(dedicated=True) as site:
        for host in site.running:
            host.run("apt-get install %s" % site.program(release.program()))
        site.deploy()
        site.operator = site.management  # The guide uses this token throughout.

        with site.writing(pooled=False):
            upgrades.begin_trial(site, release.level)
            assert_a_refused_file_prevents_the_restart(site, leader_last(site)[0])
            switch_to(site, BINARY)
            update_generated_files(site)
            assert_level(site, release.level)

            switch_to(site, release.program())
            switch_to(site, BINARY)

            upgrades.end_trial(site)
            check(site)

        site.wait_primary(site.switch_over())
