"""Follows docs/how-to/upgrade.md by hand, on a site with TLS, ACLs and real Patroni that the last
release has created. See tests/harness/topics/guides.py."""
import re

import pytest

from harness import BINARY, run_program, wait_for
from harness.topics.guides import GuideSite, guide
from harness.topics.releases import NEW_LEVEL, OLD_LEVEL, former

pytestmark = pytest.mark.deep


def offer(site, host, binary):
    """Makes the program the package that the guide's apt-get installs on the host."""
    package = host.directory / "proconsul_0.deb"
    package.unlink(missing_ok=True)
    package.symlink_to(site.program(binary))


def install(site, binary):
    """Installs the program everywhere, and checks that each agent runs it."""
    site.restart_all(guide("upgrade", "install"), lambda host: offer(site, host, binary))
    expected = run_program([binary, "version"], check=True).stdout
    for host in site.running:
        running = host.run("/proc/$(systemctl show --value -p MainPID proconsul)/exe version")
        assert running == expected


def wait_level(site, level):
    def reached():
        return re.search(r'"Value": %d\b' % level, site.leader().run(guide("upgrade", "level")))

    wait_for("feature level %d" % level, reached, 60)


def test_upgrade_roll_back_and_upgrade_again_under_a_writer():
    with GuideSite() as site:
        for host in site.running:
            offer(site, host, former())
            host.run("apt-get install ./proconsul_0.deb")
        site.deploy()
        wait_level(site, OLD_LEVEL)

        with site.writing(pooled=False):
            for host in site.of("server"):
                host.configure("trial.hcl", guide("upgrade", "trial.hcl"))
            install(site, BINARY)
            wait_level(site, OLD_LEVEL)

            install(site, former())

            for host in site.of("server"):
                (host.config_dir / "trial.hcl").unlink()
            install(site, BINARY)
            wait_level(site, NEW_LEVEL)

            site.app.run("proconsul site generate")
            site.restart_all(prepare=site.install_agent)

        site.wait_primary(site.switch_over())
