"""Newly installed Debian hosts for `proconsul site apply`, which runs on one of them.

Unlike those of other sites, these hosts have nothing of this system. They get all packages from
the small mirror of tests/platforms/fresh_root.sh."""
import concurrent.futures
import contextlib
import fcntl
import glob
import http.client
import json
import pathlib
import re
import subprocess
import time
from collections.abc import Iterator
from typing import Any

from harness import network
from harness.host import Host
from harness.network import SUBNET
from harness.process import run_program
from harness.sandbox import online
from harness.site import Site
from harness.sources import ROOT
from harness.topics.ansible import HANG_UP, SERVERS
from harness.topics.images import build_image
from harness.topics.name_server import name_server
from harness.waiting import wait_for

# The image's package can have an older role.
REPACK = f"""
dpkg-deb -R "$0"/opt/proconsul_*.deb files
rm -r files/usr/share/proconsul/ansible files/usr/share/doc
cp -r {ROOT}/server/package/ansible files/usr/share/proconsul
mkdir -p image/opt
dpkg-deb -Znone -b files image/opt
rm -r files
ssh-keygen -q -t ed25519 -N '' -f key
"""
SET_UP = f"""
echo nameserver {SUBNET}53 >/etc/resolv.conf
echo "127.0.0.1 localhost $(hostname)" >/etc/hosts
useradd --create-home --skel /dev/null deploy
echo 'deploy ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/deploy
install -D -o deploy {{0}}/key.pub /home/deploy/.ssh/authorized_keys
install -D {{0}}/key.pub /root/.ssh/authorized_keys
systemctl start ssh
"""
# The workers of Ansible 2.19 have sessions of their own.
KILL_RUN = "pkill -KILL -s $(ps -o sid= -C ansible-playbook | sort -u | xargs | tr ' ' ,)"
# The host 14 admits only root, and the others a user with sudo.
SSH_CONFIG = f"""Host {SUBNET}14
User root
Host *
User deploy
IdentityFile %s/key
StrictHostKeyChecking accept-new
KexAlgorithms curve25519-sha256
"""


def command_lines() -> set[str]:
    lines = set()
    for path in glob.glob("/proc/[0-9]*/cmdline"):
        with contextlib.suppress(OSError), open(path, encoding="latin-1") as file:
            lines.add(file.read())
    return lines


def build_root(release: str) -> pathlib.Path:
    root = pathlib.Path(ROOT, "build/fresh", release)
    root.parent.mkdir(parents=True, exist_ok=True)
    with root.with_suffix(".lock").open("w") as guard, online():
        fcntl.flock(guard, fcntl.LOCK_EX)
        command = ["sh", ROOT + "/tests/platforms/fresh_root.sh", str(root), release]
        run_program(command, check=True, timeout=1800)
    return root.resolve()


class FreshSite:
    """`hosts` maps the last byte of each address to its host. The operator works on the host 21."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.hosts: dict[int, Host] = {}
        self.times: list[tuple[str, float]] = []  # the seconds of each command of enter()
        self.app = self.boot(21)
        self.app.path("/root/.ssh/config").write_text(SSH_CONFIG % site.dir)
        self.run("cp /opt/proconsul_*.deb .; apt-get update")
        self.path = self.app.path("/root/site")

    def boot(self, number: int) -> Host:
        host = self.hosts[number] = self.site.add_host("host-%d" % number, number)
        host.boot()
        host.shell("hostname %s\n%s" % (host.name, SET_UP.format(self.site.dir)))
        if number == 14:
            host.shell("rm /usr/bin/sudo /home/deploy/.ssh/authorized_keys")
        return host

    def attempt(self, script: str) -> "subprocess.CompletedProcess[str]":
        script = "cd /root; export HOME=/root\n" + script.replace("10.0.0.", SUBNET)
        done = self.app.shell(script, check=False, input="", timeout=3600)
        with open(self.site.dir + "/operator.log", "a", encoding="utf-8") as log:
            log.write("# %s\n%s" % (script, done.stdout))
        return done

    def run(self, script: str, fails: bool = False) -> str:
        """Runs a script as the operator, and returns its output."""
        done = self.attempt(script)
        assert (done.returncode != 0) == fails, "%s\n%s" % (script, done.stdout[-5000:])
        return done.stdout

    def secrets(self) -> set[str]:
        stored = json.loads((self.path / "secrets.json").read_text())
        named = {stored[name] for name in ("gossip_key", "management_token", "site_key")}
        roles = "".join(path.read_text() for path in self.path.glob("roles/*/create.sql"))
        named |= {
            *re.findall(r"PASSWORD '(.*)'", roles),
            (self.path / "ca-key.pem").read_text().split("\n")[1],
        }
        groups = [stored[name].values() for name in ("passwords", "tokens", "fence_keys")]
        return named.union(*groups)

    def apply(self, options: str = "", fails: bool = False) -> str:
        """Runs `site apply`, and returns its output. Neither that nor a command line that is seen
        meanwhile, on any host, may have a secret."""
        texts = set()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            running = pool.submit(self.run, "proconsul site apply " + options, fails)
            while not concurrent.futures.wait([running], 1).done:
                texts |= command_lines()
        text = "".join([running.result(), *texts])
        assert not [secret for secret in self.secrets() if secret in text]
        return running.result()

    def kill_apply(self, host: Host, condition: str) -> None:
        """Kills `site apply` and its logins once the script `condition` succeeds on `host`."""
        with concurrent.futures.ThreadPoolExecutor() as pool:
            running = pool.submit(self.attempt, "exec setsid -w proconsul site apply")
            wait_for(
                condition,
                lambda: running.done() or host.shell(condition, check=False).returncode == 0,
                1800,
                interval=0.2,
            )
            self.run(KILL_RUN)
            for other in self.hosts.values():
                other.shell(HANG_UP)
        assert running.result().returncode != 0

    def enter(self, block: str) -> str:
        """Runs and times each command in a block of the manual. Returns the last one's output."""
        for command in block.replace("\\\n", "").splitlines():
            started = time.monotonic()
            output = self.apply() if command == "proconsul site apply" else self.run(command)
            self.times.append((re.sub(" +", " ", command), time.monotonic() - started))
        return output

    def write(self, name: str, text: str) -> None:
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)

    def edit(self, old: str, new: str) -> None:
        """Replaces the first `old` in the description."""
        text = (self.path / "description.hcl").read_text()
        assert old in text
        self.write("description.hcl", text.replace(old, new, 1))

    def be_patient(self) -> None:
        """A busy test machine must neither make the servers unhealthy, nor end a run."""
        self.write("local/servers.hcl", SERVERS)
        self.write("group_vars/proconsul.yml", "proconsul_timeout: 600\n")

    def cluster(self, scope: str) -> Any:
        headers = {"X-Consul-Token": (self.path / "monitoring.token").read_text().strip()}
        connection = http.client.HTTPConnection("127.0.0.1", 8500, 30)
        with self.app.inside(), contextlib.closing(connection):
            connection.request("GET", "/v1/operator/patroni", headers=headers)
            clusters = {one["LeaderKey"]: one for one in json.load(connection.getresponse())}
        return clusters["service/%s/leader" % scope]

    def primary(self, scope: str = "patroni") -> Host:
        (address,) = [one["Address"] for one in self.cluster(scope)["Instances"] if one["Primary"]]
        return self.hosts[int(address.rpartition(".")[2])]


@contextlib.contextmanager
def fresh_site(release: str) -> Iterator[FreshSite]:
    """Yields the tutorial's four hosts, with the Debian release of this code name."""
    root, image = build_root(release), build_image()
    with Site(0, systemd=True) as site:
        run_program(["sh", "-ec", REPACK, image], cwd=site.dir, check=True, timeout=600)
        site.root = root
        network.ip("addr add %s53/24 dev br0" % SUBNET)
        with name_server(site, {"example.com": SUBNET + "99"}):
            fresh = FreshSite(site)
            for number in (11, 12, 13):
                fresh.boot(number)
            yield fresh
