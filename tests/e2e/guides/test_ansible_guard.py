"""Tests that the Ansible role refuses a site directory that would harm the site, and that it can
upgrade a site and go back. The hosts run real Patroni."""
import json
import re
import shutil

import pytest

from harness import wait_for
from harness.topics.ansible import CREATE, FILES_ONLY, SERVERS, ManagedSite, changed_hosts
from harness.topics.guides import guide
from harness.topics.releases import FORMER, NEW_LEVEL, STORED_LEVEL_MIN, former
from harness.topics.site_files import tree

pytestmark = pytest.mark.deep

AGENT_AND_PATRONI = " -e 'proconsul_package= proconsul_dns=false proconsul_pgbouncer=false'"
OLDER = " -e proconsul_site_dir=older"
OUT_OF_DATE = "The site directory is out of date"


def state_of_hosts(site):
    return [tree(host.directory / "etc") for host in site.running], site.starts()


def state(site):
    return tree(site.path), tree(site.app.directory / "older"), state_of_hosts(site)


def refusal(site, options):
    """Returns the output of a run that must fail, and change nothing."""
    before = state(site)
    output = site.play(options, fails=True)
    assert state(site) == before
    return output


def command(site, words):
    """Runs a `site` command as the guide does, and returns Ansible's output."""
    changes = {"/usr/share/proconsul/ansible": str(site.role), "revoke -unused": words}
    done = site.attempt(guide("ansible", "command", **changes).strip() + " -vvv")
    assert site.management not in done.stdout
    assert done.returncode == 0, done.stdout[-3000:]
    return done.stdout


def use_package(path):
    return " -e proconsul_package=%s" % path


def programs(site):
    """Returns the checksums of the programs that the agents run."""
    script = "sha256sum </proc/$(systemctl show --value -p MainPID proconsul.service)/exe"
    return {host.run(script) for host in site.running}


def levels(site):
    return {int(host.run("cut -d' ' -f1 /var/lib/proconsul/format")) for host in site.of("server")}


def test_upgrade_a_site_of_the_former_release_and_go_back():
    with ManagedSite() as site:
        old = site.site.dir + "/former.deb"
        site.app.run(
            f"""dpkg-deb -R proconsul_*.deb former
            install -s {site.program(former())} former/usr/bin/proconsul
            sed -i 's/^Version: .*/Version: {FORMER.version}~former/' former/DEBIAN/control
            dpkg-deb -Znone -b former {old}"""
        )
        for host in site.running:
            host.run("dpkg -i " + old)
        site.create(CREATE)
        site.write("local/servers.hcl", SERVERS + "feature_level_max = %d\n" % FORMER.level)
        for host in site.running:
            site.install(host)
        site.wait_servers()
        old_programs = programs(site)
        with site.writing(pooled=False):
            site.app.run("dpkg -i proconsul_*.deb")
            site.play()
            new_programs = programs(site)
            assert len(new_programs - old_programs) == len(new_programs) == 1
            assert levels(site) == {FORMER.level}

            site.app.configure("own.hcl", "a_later_setting = true\n")
            assert "~former rejects this host's files" in refusal(site, use_package(old))
            (site.app.config_dir / "own.hcl").unlink()
            site.play(use_package(old))
            assert programs(site) == old_programs
            assert not changed_hosts(site.play(FILES_ONLY))

            server, set_format = site.of("server")[-1], "echo %d >/var/lib/proconsul/format"
            server.run(set_format % (STORED_LEVEL_MIN - 1))
            assert "First deploy the release before it" in refusal(site, "")
            server.run(set_format % FORMER.level)

            (site.path / "local/servers.hcl").write_text(SERVERS)
            site.play()
            wait_for("the feature level", lambda: levels(site) == {NEW_LEVEL}, 120)
            assert "which has feature level %d" % NEW_LEVEL in refusal(site, use_package(old))
            assert {
                host.run("sha256sum </usr/bin/proconsul") for host in site.running
            } == new_programs


@pytest.fixture(name="site", scope="module")
def create_site():
    """Beside the site directory is the copy `older`, whose tokens have been replaced."""
    with ManagedSite() as site:
        site.describe()
        shutil.copytree(site.path, site.app.directory / "older")
        site.command("rotate tokens")
        for host in site.of("db"):
            host.run("dpkg -i /opt/proconsul_*.deb")
        # An interrupted first run can leave a server that has no leader, and rejects all tokens.
        first = site.of("server")[0]
        shutil.copytree(site.files(first), first.directory / "files")
        first.run("cd files\n" + guide("deploy", "install"))
        site.play(AGENT_AND_PATRONI)
        site.start_patroni()
        yield site


def test_an_older_copy_is_refused_until_it_is_restored_on_purpose(site):
    with site.writing(pooled=False):
        assert "Revoked" in command(site, "revoke -unused")
        assert not json.loads((site.path / "secrets.json").read_text())["unused"]
        output = refusal(site, AGENT_AND_PATRONI + OLDER)
        assert OUT_OF_DATE in output
        # A host that has no record does not hide those of the servers.
        (site.app.config_dir / "ansible" / "revision").unlink()
        assert OUT_OF_DATE in refusal(site, FILES_ONLY + OLDER + " --limit app-21")

        restore = " -e proconsul_restore=" + re.search(r"site's revision (\S+)\.", output)[1]
        before = state_of_hosts(site)
        output = site.play(AGENT_AND_PATRONI + OLDER + restore, fails=True)
        assert re.search(r"reject the tokens in .*db-11/patroni-patroni.yml", output)
        assert state_of_hosts(site) == before
        site.command("rotate -dir older tokens")
        site.play(AGENT_AND_PATRONI + OLDER)
        site.app.run("mv site superseded; mv older site; mv superseded older")
        assert OUT_OF_DATE in refusal(site, FILES_ONLY + OLDER)


def test_a_check_shows_an_edit_and_writes_nothing(site):
    (site.path / "local/all.hcl").write_text('log_level = "debug"\n')
    before = state(site)
    assert "changed: /etc/proconsul.d/user-1-all.hcl" in site.play("--check" + FILES_ONLY)
    assert state(site) == before
    assert not list(site.home.rglob("secrets.json"))
    (site.path / "local/all.hcl").unlink()


def test_a_run_does_not_leave_out_a_host_that_it_has_just_generated(site):
    """Ansible has read the inventory before the role adds the host to it."""
    with (site.path / "description.hcl").open("a") as description:
        description.write('host "app-22" {}\n')
    before = state_of_hosts(site)
    assert "other hosts or addresses than the inventory" in site.play(FILES_ONLY, fails=True)
    assert state_of_hosts(site) == before
    assert "app-22" in (site.path / "inventory.ini").read_text()
    site.command("remove app-22")


def test_a_dead_server_stops_neither_a_limited_run_nor_its_removal(site):
    site.command("add -server server-4=" + site.named["server-4"].address)
    assert "app-21" in changed_hosts(site.play("--check --limit app-21" + FILES_ONLY))
    assert "server-4: no longer in the site" in command(site, "remove server-4")
    assert "server-4" not in (site.path / "inventory.ini").read_text()


def test_a_site_whose_servers_are_down_is_guarded_and_repaired(site):
    """The role can test Patroni's new token only after it has repaired the servers."""
    victim = site.named["db-12"]
    site.command("rotate tokens db-12")
    accessor = (site.files(victim) / "token-ids").read_text().split()[1]
    site.app.run("proconsul acl token delete -id " + accessor, site.management)
    for host in site.of("server"):
        host.run("systemctl stop patroni proconsul.socket proconsul.service")
        (host.config_dir / "host.hcl").unlink()
    assert OUT_OF_DATE in refusal(site, FILES_ONLY + OLDER)

    (site.path / "local/all.hcl").write_text('log_level = "debug"\n')
    before = tree(victim.directory / "etc/patroni")
    # The fence has Patroni's token too, and gets its file first.
    assert "reject the tokens in fence-patroni.conf" in site.play(AGENT_AND_PATRONI, fails=True)
    assert tree(victim.directory / "etc/patroni") == before
    site.wait_servers()
    assert "debug" in (site.app.config_dir / "user-1-all.hcl").read_text()
