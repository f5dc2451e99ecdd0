"""A site that Debian's Ansible deploys, as docs/how-to/ansible.md describes.

The hosts run systemd and sshd, and Ansible logs in as an ordinary user who may use sudo. Ansible
itself runs outside the hosts, with the role of the source tree and the program under test."""
import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from typing import IO, Any

from harness import network, systemd
from harness.agent import PATIENT
from harness.network import SUBNET
from harness.process import Process, run_program
from harness.sources import BINARY, ROOT
from harness.topics.guides import RESOLV_CONF, USERLIST, GuideHost, GuideSite, guide
from harness.topics.images import build_image

CREATE = (
    "proconsul site create -server db-11={0}11,db-12={0}12,db-13={0}13 "
    "-database db-11,db-12,db-13 -scope patroni -service db-replica -app app-21={0}21"
).format(SUBNET)
# These options save time in the runs that do not concern the packages or other programs.
AGENT_ONLY = " -e 'proconsul_dns=false proconsul_pgbouncer=false proconsul_patroni_dir='"
FILES_ONLY = AGENT_ONLY + " -e proconsul_package="
# A busy test machine must not make the servers unhealthy.
SERVERS = "performance { raft_multiplier = %(raft_multiplier)d }\n" % PATIENT["performance"]

# Prepares a booted host. The placeholder is the directory with the user's key.
SET_UP = """
rm -f /usr/sbin/policy-rc.d /etc/resolv.conf
touch /etc/resolv.conf
echo "127.0.0.1 localhost $(hostname)" >/etc/hosts
# Ansible's backup of a file fails to copy its attributes out of the overlay's lower layer.
touch /etc/pgbouncer/pgbouncer.ini
# These two lines only save time in dpkg.
rm -f /var/lib/man-db/auto-update
echo 'path-exclude /usr/share/doc/*' >/etc/dpkg/dpkg.cfg.d/no-manuals

useradd --create-home --skel /dev/null deploy
install -D -o deploy %s/key.pub /home/deploy/.ssh/authorized_keys
echo 'deploy ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/deploy
ssh-keygen -A
systemctl start ssh
"""
# Kills the sessions of the login user and of sudo. Only a process that has left them survives.
HANG_UP = """
for session in $(ps -o sid= -u deploy -C sudo | sort -u); do pkill -KILL -s $session || true; done
"""
SSH_CONFIG = """User deploy
IdentityFile {0}/key
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel error
KexAlgorithms curve25519-sha256
"""
# The connections stay open between the runs. Each ends when its host is powered off.
SSH_ARGUMENTS = "-F {0}/config -o ControlMaster=auto -o ControlPersist=1h -o ControlPath={0}/%h"


def changed_hosts(output: str) -> set[str]:
    """Returns the names of the hosts that a run of the playbook has changed."""
    return set(re.findall(r"(?m)^(\S+) +: ok=\d+ +changed=[1-9]", output))


class EmptyHost(GuideHost):
    """A host without Proconsul, on which apt works. It loses its disk when it is powered off."""

    owner: "ManagedSite"

    def provision(self) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)
        for path in ("etc/proconsul.d", "etc/patroni", "run/postgresql"):
            (self.directory / path).mkdir(parents=True)
        shutil.chown(self.directory / "run/postgresql", "postgres")

    def mounts(self) -> dict[Any, str]:
        return {path: point for path, point in super().mounts().items() if point != "/var/lib"}

    def boot(self) -> None:
        super().boot()
        self.run(SET_UP % self.owner.home)
        if self is not self.owner.app:
            self.run("rm -rf /var/lib/apt/lists/*")  # Every use of apt would parse them again.

    def started(self, unit: str = "proconsul.service") -> int:
        """Returns when the unit last became active, in microseconds of the test's own clock."""
        time_us = int(self.run("systemctl show --value -p ActiveEnterTimestampMonotonic " + unit))
        return time_us - self.host.extra_uptime_s * 10**6

    def keyring(self) -> Any:
        return json.loads(self.run("cat /var/lib/proconsul/serf/local.keyring"))


class ManagedSite(GuideSite):
    """The hosts in `running` are booted, and have no Proconsul. The package file and the site
    directory `path` are in the working directory of `app`, which is also that of Ansible."""

    host_class = EmptyHost

    def __init__(self, dedicated: bool = False) -> None:
        super().__init__(dedicated)
        self.site.image, self.path = build_image(), self.app.directory / "site"
        self.role = pathlib.Path(ROOT, "server/package/ansible")
        self.secrets: set[str] = set()
        self.home = pathlib.Path(self.site.dir, "ansible")  # Ansible's home, and first in its PATH
        self.home.mkdir()
        (self.home / "proconsul").symlink_to(BINARY)
        run_program(["ssh-keygen", "-t", "ed25519", "-N", "", "-f", self.home / "key"], check=True)
        names = ["Host %s\nHostName %s\n" % (host.name, host.address) for host in self.hosts]
        (self.home / "config").write_text(SSH_CONFIG.format(self.home) + "".join(names))
        for host in self.running:
            host.boot()
        self.app.run("cp /opt/proconsul_*.deb .")

    # --- the site directory ---

    def create(self, command: str) -> None:
        self.app.run(command)
        self.give_passwords()
        self.operator = (self.path / "operator.token").read_text().strip()
        self.management = (self.path / "management.token").read_text().strip()

    def command(self, arguments: str) -> str:
        return self.app.run("proconsul site " + arguments, self.management)

    def write(self, name: str, text: str) -> None:
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)
        self.command("generate")

    def gossip_key(self) -> str:
        return str(json.loads((self.path / "secrets.json").read_text())["gossip_key"])

    # --- Ansible ---

    def environment(self) -> dict[str, str]:
        return {
            **systemd.ENV,
            "PATH": "%s:%s" % (self.home, systemd.ENV["PATH"]),
            "HOME": str(self.home),
            "ANSIBLE_PYTHON_INTERPRETER": "/usr/bin/python3",
            "ANSIBLE_SSH_ARGS": SSH_ARGUMENTS.format(self.home),
        }

    def attempt(self, script: str) -> "subprocess.CompletedProcess[str]":
        """Runs a script on Ansible's machine. Its `stdout` includes its error messages."""
        with network.inside(self.site.namespace):
            return run_program(
                ["sh", "-ec", script],
                cwd=self.app.directory,
                env=self.environment(),
                input="",
                stderr=subprocess.STDOUT,
                timeout=1800,
            )

    def playbook(self) -> str:
        """Returns the guide's command, to which options can be appended."""
        command = guide(
            "ansible-role", "deploy", **{"/usr/share/proconsul/ansible": str(self.role)}
        )
        return command.strip()

    def play(self, options: str = "", fails: bool = False) -> str:
        """Runs the playbook verbosely, and returns its output, which has no secret."""
        done = self.attempt("%s -vvv --diff %s" % (self.playbook(), options))
        with open(self.site.dir + "/ansible.log", "a", encoding="utf-8") as log:
            log.write(done.stdout)
        failures = re.findall(r"(?ms)^(?:fatal|failed|ERROR).*?(?:^}|\Z)", done.stdout)
        assert (done.returncode != 0) == fails, "\n".join(failures) or done.stdout[-3000:]
        self.secrets |= {self.gossip_key(), self.management, "PRIVATE KEY"}
        passwords = json.loads((self.path / "secrets.json").read_text()).get("passwords", {})
        self.secrets |= set(passwords.values()) - {"PASSWORD"}
        assert not [secret for secret in self.secrets if secret in done.stdout]
        assert not re.search(r"\bsite:\w+:", done.stdout)
        return done.stdout

    @contextlib.contextmanager
    def interrupted(self, options: str = "") -> Iterator[IO[str]]:
        """Starts the playbook, and yields its output. At the end of the block, Ansible is killed,
        and so is every process of its logins on the hosts."""
        with network.inside(self.site.namespace):
            process = Process(
                "ansible-playbook",
                ["sh", "-ec", "%s %s" % (self.playbook(), options)],
                self.site.dir + "/ansible.log",
                cwd=self.app.directory,
                env=self.environment(),
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                start_new_session=True,
            )
        process.expect_exit(0, -signal.SIGKILL)
        assert process.popen.stdout
        with process, process.popen.stdout as output:
            try:
                yield output
            finally:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
                for host in self.running:
                    host.run(HANG_UP)

    # --- a site with Patroni ---

    def describe(self) -> None:
        """Writes a site directory for the running hosts, with the guide's variables."""
        self.app.run("dpkg -i proconsul_*.deb")
        self.create(CREATE + " -dbname shop=postgres")
        self.write("group_vars/proconsul.yml", guide("ansible-role", "proconsul.yml"))
        self.write("local/servers.hcl", SERVERS)
        for host in self.of("db"):
            self.write("local/hosts/%s.hcl" % host.name, guide("applications", "db-replica.hcl"))
        self.app.host.path("/etc/resolv.conf").write_text(RESOLV_CONF)
        self.app.host.path("/etc/pgbouncer/userlist.txt").write_text(USERLIST)

    def start_patroni(self) -> None:
        for host in self.of("db"):
            host.run("systemctl start patroni")

    def starts(self, unit: str = "proconsul.service") -> dict[EmptyHost, int]:
        return {host: host.started(unit) for host in self.running if isinstance(host, EmptyHost)}
