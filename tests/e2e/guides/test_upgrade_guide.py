"""Follows docs/how-to/upgrade.md by hand, on a site with TLS, ACLs and real Patroni that an earlier
release has created. See tests/harness/topics/guides.py."""
import concurrent.futures
import re

import pytest

from harness import BINARY, run_program, wait_for
from harness.topics.doctor import IGNORE_LOAD
from harness.topics.guides import GuideSite, guide
from harness.topics.releases import NEW_LEVEL, each_release

pytestmark = pytest.mark.deep


def step(block):
    return guide("upgrade", block)


def offer(site, host, binary):
    """Makes this program the package that the guide installs."""
    package = host.directory / "proconsul_0.deb"
    package.unlink(missing_ok=True)
    package.symlink_to(site.program(binary))


def assert_a_refused_file_prevents_the_restart(site, host):
    main_pid = "systemctl show --value -p MainPID proconsul"
    before = host.run(main_pid)
    host.configure("twice.hcl", 'acl = { enabled = true }\nacl = { token_ttl = "30s" }\n')
    offer(site, host, BINARY)
    done = host.attempt(step("install"))
    assert done.returncode != 0 and "twice.hcl:2:1: acl is set twice" in done.stderr
    assert host.run(main_pid) == before
    (host.config_dir / "twice.hcl").unlink()


def install(site, host, binary):
    """Runs the guide's apt-get, validation and restart with this program as the package."""
    offer(site, host, binary)
    host.run(step("install"))
    running = host.run("/proc/$(systemctl show --value -p MainPID proconsul)/exe version")
    assert running == run_program([binary, "version"], check=True).stdout


def leader_last(site):
    def leader():
        return re.findall(r"(?m)^(\S+) .* leader ", site.app.attempt(step("leader")).stdout)

    names = wait_for("a leader", leader)
    return sorted(site.of("server"), key=lambda host: host.name in names)


def check(site, options=""):
    """Waits until `status` and `doctor` find no problem."""

    def passes():
        done = site.app.attempt(step("check").strip() + IGNORE_LOAD + options)
        if done.returncode != 0:
            raise ValueError(done.stdout + done.stderr)
        return True

    wait_for("a healthy site", passes, 120)


def switch_to(site, binary):
    """Follows the guide from "Upgrade the servers" to the check of the result."""
    for host in leader_last(site):
        install(site, host, binary)
        host.run(step("wait" if binary == BINARY else "wait-earlier"))

    # The commands of one version now query the servers of the other.
    check(site, " -ignore=agent-versions")
    # Until its release, the next version has the number of the last one.
    mixed = site.app.run("proconsul version") != run_program([binary, "version"], check=True).stdout
    assert ("[agent-versions]" in site.app.attempt("proconsul doctor").stdout) == mixed

    clients = [host for host in site.running if "server" not in host.roles]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: install(site, host, binary), clients))
    check(site)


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


def assert_level(site, level):
    """A server updates the metric a moment after the level has risen."""
    pattern = r'"Value": %d\b' % level
    for host in site.of("server"):
        wait_for("the level", lambda: re.search(pattern, host.attempt(step("level")).stdout))


@each_release
@pytest.mark.parametrize("dedicated", [False, True], ids=["on servers", "on client agents"])
def test_upgrade_roll_back_and_upgrade_again_under_a_writer(release, dedicated):
    """`dedicated` says where Patroni runs."""
    with GuideSite(dedicated) as site:
        for host in site.running:
            host.run("apt-get install %s" % site.program(release.program()))
        site.deploy()
        site.operator = site.management  # The guide uses this token throughout.

        with site.writing(pooled=False):
            assert_level(site, release.level)
            check(site)
            site.app.run(step("backup"))
            for host in site.of("server"):
                host.configure("trial.hcl", re.sub(r"\d+", str(release.level), step("trial.hcl")))

            assert_a_refused_file_prevents_the_restart(site, leader_last(site)[0])
            switch_to(site, BINARY)
            update_generated_files(site)
            assert_level(site, release.level)

            switch_to(site, release.program())
            switch_to(site, BINARY)

            for host in leader_last(site):
                host.run(step("end-trial"))
                host.run(step("wait"))
            for host in site.of("server"):
                host.run(step("wait-level"))
            assert_level(site, NEW_LEVEL)
            check(site)

        site.wait_primary(site.switch_over())
