"""Follows docs/how-to/ansible.md with Debian's Ansible, the Debian package, systemd and real
Patroni. The tests that take `site` share one site, and each leaves it healthy."""
import os
import re
import shutil

import pytest

from harness import ROOT, run_program, systemd, wait_for
from harness.network import SUBNET
from harness.topics.ansible import (
    AGENT_ONLY,
    CREATE,
    FILES_ONLY,
    SERVERS,
    ManagedSite,
    changed_hosts,
)
from harness.topics.guides import POOLED_PRIMARY, TUTORIAL, guide
from harness.topics.releases import each_release, program_of

pytestmark = pytest.mark.deep

LARGE_SITE = "proconsul site create -server %s -database %s -scope patroni -app %s" % tuple(
    ",".join("%s-%d=%s%d" % (kind, number, SUBNET, number) for number in numbers)
    for kind, numbers in (("server", range(1, 6)), ("db", range(11, 15)), ("app", (21, 22)))
)
FENCE, FENCE_FILE = "proconsul-fence@patroni", "/etc/patroni/fence-patroni.conf"


def test_the_role_passes_ansible_lint(tmp_path):
    shutil.copytree(ROOT + "/server/package/ansible", tmp_path / "ansible")
    command = "ansible-lint --offline --strict --profile production deploy.yml roles/proconsul"
    env = {**systemd.ENV, "HOME": str(tmp_path)}
    run_program(
        command.split(), cwd=tmp_path / "ansible", env=env, input="", timeout=900, check=True
    )


def test_three_commands_give_eleven_empty_hosts_their_agents():
    with ManagedSite() as site:
        for host in site.hosts:
            assert host.attempt("command -v proconsul").returncode != 0
        site.app.run(TUTORIAL["install"])
        site.create(LARGE_SITE)
        site.play()
        assert site.app.run("proconsul members").count("alive") == 11
        assert [peer["Voter"] for peer in site.peers()] == [True] * 5
        for host in site.hosts:
            assert (host.config_dir / "ca-key.pem").exists() == (host in site.servers)
            assert (host.config_dir / "host.hcl").stat().st_mode & 0o777 == 0o600


def pack_former(site, program):
    """Writes former.deb, which has another program and counts as older."""
    site.app.run(
        f"""dpkg-deb -R proconsul_*.deb former
        install -s {site.program(program)} former/usr/bin/proconsul
        sed -i 's/^Version: .*/Version: 1.3.0/' former/DEBIAN/control
        dpkg-deb -Znone -b former {site.site.dir}/former.deb"""
    )


@each_release
def test_upgrade_a_site_of_an_earlier_release(release):
    with ManagedSite() as site:
        pack_former(site, release.program())
        for host in site.running:
            host.run("dpkg -i %s/former.deb" % site.site.dir)
        site.create(CREATE)
        for host in site.running:
            site.install(host)
        site.wait_servers()
        # This host was set up without the socket unit.
        site.app.run(
            "systemctl disable --now proconsul.socket; systemctl restart proconsul.service"
        )
        with site.writing(pooled=False) as primary:
            before, socket = site.starts(), primary.started("proconsul.socket")
            site.app.run("dpkg -i proconsul_*.deb")
            site.command("generate")
            site.command("rotate gossip-key")
            site.play()
            after = site.starts()
            assert min(after.values()) > max(before.values())
            assert sorted(after, key=after.get)[2:] == [primary, site.app]
            assert primary.started("proconsul.socket") == socket
        for host in site.running:
            host.run("systemctl is-active proconsul.socket")
            assert host.keyring() == [site.gossip_key()]


@pytest.fixture(name="site", scope="module")
def create_site():
    with ManagedSite() as site:
        site.describe()
        assert len(changed_hosts(site.play("--check"))) == 4
        assert not [name for host in site.of("db") for name in os.listdir(host.config_dir)]
        site.play()
        site.start_patroni()
        yield site


def test_a_second_run_changes_nothing(site):
    with site.writing():
        assert not changed_hosts(site.play())


def test_add_a_second_cluster(site):
    new = site.named["db-14"]
    # With TLS, a reload of PgBouncer before 1.24 ends its clients' sessions.
    with site.writing(disconnects=1):
        before = site.starts()
        new.boot()
        site.command("add -database db-14=%s -scope billing -dbname billing=postgres" % new.address)
        site.give_passwords()
        site.command("add -replace app-21 -app app-21 -uses billing")
        site.play()
        new.run("systemctl start patroni")
        query = POOLED_PRIMARY + "billing"
        wait_for("billing", lambda: new.address in site.app.attempt(query).stdout, 180)
        assert site.starts() == before


def test_rotate_the_tokens(site):
    with site.writing() as primary:
        before, old = site.starts(), (primary.config_dir / "host.hcl").read_text()
        fences = {host: host.started(FENCE) for host in site.of("db")}
        site.command("rotate tokens")
        site.command("rotate fence-key")
        assert "changed: /etc/proconsul.d/host.hcl" in site.play("--check" + FILES_ONLY)
        assert (primary.config_dir / "host.hcl").read_text() == old
        site.play("-e proconsul_package=")
        revoke = "proconsul site revoke -unused"
        wait_for(revoke, lambda: site.app.attempt(revoke, site.management).returncode == 0, 120)
        token = re.search('"(site:.*)"', old)[1]
        assert "ACL not found" in primary.attempt("proconsul catalog nodes", token).stderr
        assert site.starts() == before
        assert {host: host.started(FENCE) for host in fences} == fences
    # The new primary's fence writes the record with its new token, and the others have the new key.
    new = site.switch_over()
    site.wait_fenced()
    assert site.app.api("/v1/kv/service/patroni/fence?raw")["member"] == new.name
    assert new.run("cat " + FENCE_FILE).endswith(
        (site.files(new) / "fence-patroni.conf").read_text()
    )


def test_the_units_fence_stops_a_primary_whose_patroni_is_frozen(site):
    old = site.wait_primary()
    site.wait_standby()
    site.wait_fenced()
    signal = "systemctl kill --kill-who=main --signal=%s patroni"
    old.run(signal % "STOP")
    wait_for("the stop", lambda: "stopping PostgreSQL" in old.host.unit_log(FENCE), 90)
    wait_for("the end of PostgreSQL", lambda: not old.sql("SELECT 1"), 20)
    old.run("test -e /var/lib/postgresql/patroni/standby.signal; " + signal % "CONT")
    site.wait_successor(old)


def test_the_package_restarts_the_fence_and_is_not_removed_before_it(site):
    with site.writing() as primary:
        for host in site.of("db"):
            started = host.started(FENCE)
            host.run("dpkg -i /var/cache/proconsul.deb")
            assert host.started(FENCE) > started
        done = primary.attempt("dpkg -r proconsul")
        assert done.returncode != 0 and FENCE_FILE in done.stderr
        site.wait_fenced()
        site.play(AGENT_ONLY)


def test_a_run_stops_at_the_first_failure(site):
    with site.writing() as primary:
        before = site.starts()
        # This file is valid by itself, but the host lacks the certificate.
        site.write("local/all.hcl", 'tls { https { cert_file = "/none" key_file = "/none" } }\n')
        assert "The new files are invalid" in site.play(FILES_ONLY, fails=True)
        assert not list(primary.config_dir.glob("user-*all.hcl"))
        (site.path / "local/all.hcl").unlink()

        # This setting needs a restart, which two of the servers would not survive.
        site.write("local/servers.hcl", SERVERS + 'serf_lan_allowed_cidrs = ["%s0/24"]\n' % SUBNET)
        replicas = [host for host in site.of("server") if host is not primary]
        with replicas[0].agent_may_exit(1), replicas[1].agent_may_exit(1):
            for host in replicas:
                host.run("chmod 0 /var/lib/proconsul/node-id")
            tasks = re.findall(r"TASK \[proconsul : (.*)\]", site.play(FILES_ONLY, fails=True))
            assert tasks[-1].startswith("Try the restart of db-"), tasks
            active = "systemctl is-active proconsul.service"
            assert len([host for host in replicas if host.attempt(active).returncode != 0]) == 1
            assert primary.started() == before[primary]
            for host in replicas:
                host.run("chmod 600 /var/lib/proconsul/node-id")
            site.play(FILES_ONLY)
        assert all(host.started() > before[host] for host in site.of("server"))


def test_no_server_restarts_until_a_dead_one_is_replaced(site):
    new = site.named["server-4"]
    with site.writing() as primary:
        dead = next(host for host in site.of("server") if host is not primary)
        site.lose(dead)
        before = site.starts()
        site.write("local/servers.hcl", SERVERS + "disable_coordinates = true\n")
        assert "[%s]: UNREACHABLE" % dead.name in site.play(FILES_ONLY, fails=True)
        without = guide("ansible", "without", NAME=dead.name).strip() + FILES_ONLY
        assert "no quorum of the 3" in site.play(without + " -e proconsul_timeout=10", fails=True)
        assert site.starts() == before

        new.boot()
        site.command("add -server server-4=" + new.address)
        site.command("remove " + dead.name)
        site.command("rotate gossip-key")
        site.play(AGENT_ONLY)
        site.running.append(new)
        site.wait_servers()
        assert primary.started() > before[primary]


def test_a_new_gossip_key_shuts_out_a_removed_host(site):
    removed, absent = site.named["app-22"], site.named["server-5"]
    with site.writing() as primary:
        for host in (removed, absent):
            host.boot()
            site.command("add -uses patroni -app " + host.name)
        site.play(AGENT_ONLY)
        absent.run("systemctl stop proconsul.socket proconsul.service")
        old = site.gossip_key()
        site.command("remove " + removed.name)
        site.command("rotate gossip-key")
        assert "has not reached server-5" in site.play(
            "--limit '!server-5'" + FILES_ONLY, fails=True
        )
        assert primary.keyring() == [old, site.gossip_key()]
        site.play(guide("ansible", "without", NAME=absent.name).strip() + FILES_ONLY)

        # The host that missed the change still reaches the servers.
        absent.run("systemctl start proconsul.socket proconsul.service")
        wait_for("the primary's name", lambda: absent.lookup() == [primary.address], 60)
        wait_for("a read", lambda: absent.api("/v1/catalog/nodes?consistent"), 60)
        site.play(FILES_ONLY)
        for host in (*site.running, absent):
            assert host.keyring() == [site.gossip_key()]

        def is_shut_out():
            return not re.search("app-22.*alive", site.app.run("proconsul members"))

        # The returning host may have heard from the removed one, and reported it as alive.
        wait_for("gossip to miss the removed host", is_shut_out, 120)
        site.app.run("proconsul keyring -list")
        refusals = removed.log().count("No installed keys")
        removed.run("systemctl restart proconsul.service")
        wait_for("a refusal", lambda: removed.log().count("No installed keys") > refusals, 60)
        assert removed.keyring() == [old]
        assert is_shut_out()


def test_a_return_to_a_release_without_the_fence_leaves_no_hook():
    with ManagedSite() as site:
        site.describe()
        site.write("local/servers.hcl", SERVERS + "feature_level_max = 10\n")
        # That release rejects the settings for the databases' certificates, and this one.
        description = (site.path / "description.hcl").read_text().replace('"required"', '"off"')
        description = description.replace("authenticate_first = true", "authenticate_first = false")
        for host in site.of("db"):
            service = guide("applications", "db-replica.hcl").replace("https:", "http:")
            site.write("local/hosts/%s.hcl" % host.name, service)
        site.write("description.hcl", description)
        site.write("local/patroni/patroni.hcl", 'postgresql { pre_promote = "touch /tmp/own" }')
        site.play()
        site.start_patroni()
        site.wait_primary()
        site.wait_fenced()
        site.wait_standby()
        site.switch_over().run("rm /tmp/own")
        pack_former(site, program_of("1.3.0"))
        former = "-e proconsul_package=%s/former.deb" % site.site.dir

        with site.writing(pooled=False):
            assert "1.3.0 lacks the fence" in site.play(former, fails=True)
            site.write("description.hcl", description.replace("fence = true", "fence = false"))
            site.play()
            assert site.app.attempt("proconsul kv get service/patroni/fence").returncode != 0
            site.play(former)
        for host in site.of("db"):
            assert "v1.3.0" in host.run("proconsul version")
            host.run("/usr/share/proconsul/check-hook.sh")
            assert host.attempt("systemctl is-enabled " + FENCE).returncode != 0
        site.wait_standby()
        site.switch_over().run("rm /tmp/own")
