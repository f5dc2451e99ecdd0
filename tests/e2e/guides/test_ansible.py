"""Follows docs/how-to/ansible.md with Debian's Ansible, the Debian package, systemd and real
Patroni. Ansible runs outside the hosts, and a script stands in for ssh. The tests that take `site`
share one site, and each leaves it healthy."""
import contextlib
import json
import os
import pathlib
import re
import shutil
import subprocess
import types

import pytest

from harness import PATIENT, ROOT, database, run_program, systemd, wait_for
from harness.database import CREATE_TABLE, Inserter
from harness.guides import TUTORIAL, GuideHost, GuideSite, guide
from harness.network import SUBNET
from harness.releases import former
from images import build_image

pytestmark = pytest.mark.deep

# The last two arguments are the host and the command. Status 255 means that it is unreachable.
SSH = """#!/bin/sh
shift $(($# - 2))
pid=$(cat "$0-$1") || exit 255
exec env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C.UTF-8 nsenter -at "$pid" sh -c "$2"
"""
CREATE = (
    "proconsul site create -server db-11={0}11,db-12={0}12,db-13={0}13 "
    "-database db-11,db-12,db-13 -scope patroni -service db-replica -app app-21"
).format(SUBNET)
# These options save time in the runs that do not concern the packages or other programs.
AGENT_ONLY = " -e 'proconsul_dnsmasq=false proconsul_pgbouncer=false proconsul_patroni_dir='"
FILES_ONLY = AGENT_ONLY + " -e proconsul_package="
# A busy test machine must not make the servers unhealthy.
SERVERS = "performance { raft_multiplier = %(raft_multiplier)d }\n" % PATIENT["performance"]
LOGIN = {"password": "PASSWORD", "connect_timeout": 0}


class EmptyHost(GuideHost):
    """A host without Proconsul, on which apt works. It loses its disk when it is powered off."""

    def provision(self):
        shutil.rmtree(self.directory, ignore_errors=True)
        for path in ("etc/proconsul.d", "etc/patroni", "run/postgresql"):
            (self.directory / path).mkdir(parents=True)
        shutil.chown(self.directory / "run/postgresql", "postgres")

    def mounts(self):
        return {path: point for path, point in super().mounts().items() if point != "/var/lib"}

    def ssh_files(self):
        directory = pathlib.Path(self.host.site.dir)
        return [directory / ("ssh-" + name) for name in (self.name, self.address)]

    def boot(self):
        super().boot()
        self.run("rm -f /usr/sbin/policy-rc.d /etc/resolv.conf; touch /etc/resolv.conf")
        if self is not self.owner.app:
            self.run("rm -rf /var/lib/apt/lists/*")  # Every use of apt would parse them again.
        # Ansible's backup of a file fails to copy its attributes out of the overlay's lower layer.
        self.run("touch /etc/pgbouncer/pgbouncer.ini")
        for path in self.ssh_files():
            path.write_text(str(self.host.systemd.pid))

    def kill(self):
        for path in self.ssh_files():
            path.unlink(missing_ok=True)
        super().kill()

    def start_patroni(self, scope):
        self.configure_patroni({})
        self.run(
            f"""cp /etc/patroni/config.yml /etc/patroni/{scope}.d
            sed -i s,config.yml,{scope}.d, /lib/systemd/system/patroni.service
            systemctl daemon-reload; systemctl start patroni"""
        )

    def started(self, unit="proconsul.service"):
        return int(self.run("systemctl show --value -p ActiveEnterTimestampMonotonic " + unit))

    def keyring(self):
        return json.loads(self.run("cat /var/lib/proconsul/serf/local.keyring"))


class ManagedSite(GuideSite):
    host_class = EmptyHost

    def __init__(self, image):
        super().__init__()
        self.site.image, self.path = image, self.app.directory / "site"
        self.secrets = set()
        for host in self.running:
            host.boot()
        self.app.run("cp /opt/proconsul_*.deb .; dpkg-deb -x proconsul_*.deb unpacked")
        pathlib.Path(self.site.dir, "ssh").write_text(SSH)
        pathlib.Path(self.site.dir, "ssh").chmod(0o755)

    def create(self, command):
        self.app.run(command)
        self.operator = (self.path / "operator.token").read_text().strip()
        self.management = (self.path / "management.token").read_text().strip()

    def command(self, arguments):
        return self.app.run("proconsul site " + arguments, self.management)

    def write(self, name, text):
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)
        self.command("generate")

    def gossip_key(self):
        return json.loads((self.path / "secrets.json").read_text())["gossip_key"]

    def play(self, options="", fails=False):
        """Runs the packaged playbook verbosely, and returns its output, which has no secret."""
        command = guide("ansible", "deploy", **{"/usr/": "unpacked/usr/"}).strip()
        done = run_program(
            ["sh", "-c", "%s -vvv --diff %s" % (command, options)],
            cwd=self.app.directory,
            env={
                **systemd.ENV,
                "HOME": self.site.dir,
                "ANSIBLE_PYTHON_INTERPRETER": "/usr/bin/python3",
                "ANSIBLE_REMOTE_USER": "root",
                "ANSIBLE_SSH_EXECUTABLE": self.site.dir + "/ssh",
                "ANSIBLE_SSH_TRANSFER_METHOD": "piped",
            },
            input="",
            stderr=subprocess.STDOUT,
            timeout=900,
        )
        failures = re.findall(r"(?ms)^(?:fatal|failed|ERROR).*?(?:^}|\Z)", done.stdout)
        assert (done.returncode != 0) == fails, "\n".join(failures) or done.stdout[-3000:]
        self.secrets |= {self.gossip_key(), self.management, "PRIVATE KEY"}
        assert not [secret for secret in self.secrets if secret in done.stdout]
        assert not re.search(r"\bsite:\w+:", done.stdout)
        return done.stdout

    def starts(self, unit="proconsul.service"):
        return {host: host.started(unit) for host in self.running}

    @contextlib.contextmanager
    def writing(self, pooled=True):
        """Like undisturbed(), and also fails if any insert of an application fails or is lost."""

        def connect():
            if pooled:
                return database.connect(
                    self.app.host, "127.0.0.1", port=6432, dbname="shop", **LOGIN
                )
            return database.connect(self.app.host, primary.address, **LOGIN)

        with self.undisturbed() as primary:
            primary.sql("DROP TABLE IF EXISTS t; " + CREATE_TABLE)
            members = [types.SimpleNamespace(address="0.0.0.0")]
            with Inserter(members, connect, pause=lambda: 0.2) as writer:
                yield primary
                writer.wait_progress()
            assert writer.errors == 0
            assert int(primary.sql("SELECT count(*) FROM t")) == len(writer.commits)


@pytest.fixture(name="image", scope="module")
def image_fixture(tmp_path_factory):
    return build_image(tmp_path_factory)


def changed_hosts(output):
    return set(re.findall(r"(?m)^(\S+) +: ok=\d+ +changed=[1-9]", output))


def test_the_role_passes_ansible_lint(tmp_path):
    shutil.copytree(ROOT + "/server/package/ansible", tmp_path / "ansible")
    command = "ansible-lint --offline --strict --profile production deploy.yml roles/proconsul"
    env = {**systemd.ENV, "HOME": str(tmp_path)}
    run_program(
        command.split(), cwd=tmp_path / "ansible", env=env, input="", timeout=900, check=True
    )


def test_three_commands_give_eleven_empty_hosts_their_agents(image):
    with ManagedSite(image) as site:
        for host in site.hosts:
            assert host.attempt("command -v proconsul").returncode != 0
        site.app.run(guide("ansible", "install"))
        site.create(guide("ansible", "create"))
        site.play()
        assert site.app.run("proconsul members").count("alive") == 11
        assert [peer["Voter"] for peer in site.peers()] == [True] * 5
        for host in site.hosts:
            assert (host.config_dir / "ca-key.pem").exists() == (host in site.servers)
            assert (host.config_dir / "host.hcl").stat().st_mode & 0o777 == 0o600


def test_upgrade_a_site_of_the_last_release(image):
    with ManagedSite(image) as site:
        site.app.run(
            f"""dpkg-deb -R proconsul_*.deb former
            install -s {site.program(former())} former/usr/bin/proconsul
            sed -i 's/^Version: .*/&~former/' former/DEBIAN/control
            dpkg-deb -Znone -b former {site.site.dir}/former.deb"""
        )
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
def create_site(image):
    with ManagedSite(image) as site:
        site.app.run(guide("ansible", "install"))
        site.create(CREATE + " -dbname shop=postgres")
        site.write("group_vars/proconsul.yml", guide("ansible", "proconsul.yml"))
        site.write("local/servers.hcl", SERVERS)
        for host in site.of("db"):
            site.write("local/hosts/%s.hcl" % host.name, TUTORIAL["db-replica.hcl"])
        for path in ("/etc/resolv.conf", "/etc/pgbouncer/userlist.txt"):
            site.app.host.path(path).write_text(TUTORIAL[path])
        assert len(changed_hosts(site.play("--check"))) == 4
        assert not [name for host in site.of("db") for name in os.listdir(host.config_dir)]
        site.play()
        for host in site.of("db"):
            host.start_patroni("patroni")
        yield site


def test_a_second_run_changes_nothing(site):
    with site.writing():
        assert not changed_hosts(site.play())


def test_add_a_second_cluster(site):
    new = site.named["db-14"]
    with site.writing():
        before = site.starts()
        new.boot()
        site.command("add -database db-14 -scope billing -dbname billing=postgres")
        site.command("add -replace app-21 -app app-21 -uses billing")
        site.play()
        new.start_patroni("billing")
        query = TUTORIAL["primary"].strip() + " billing"
        wait_for("billing", lambda: new.address in site.app.attempt(query).stdout, 180)
        assert site.starts() == before


def test_rotate_the_tokens(site):
    with site.writing() as primary:
        before, old = site.starts(), (primary.config_dir / "host.hcl").read_text()
        site.command("rotate tokens")
        assert "changed: /etc/proconsul.d/host.hcl" in site.play("--check" + FILES_ONLY)
        assert (primary.config_dir / "host.hcl").read_text() == old
        site.play("-e proconsul_package=")
        revoke = "proconsul site revoke -unused"
        wait_for(revoke, lambda: site.app.attempt(revoke, site.management).returncode == 0, 120)
        token = re.search('"(site:.*)"', old)[1]
        assert "ACL not found" in primary.attempt("proconsul catalog nodes", token).stderr
        assert site.starts() == before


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
            assert tasks[-1].startswith("Restart the server db-"), tasks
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
