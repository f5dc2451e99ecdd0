"""Runs the code blocks of the introductory guides as written, on hosts that are network
namespaces."""
import contextlib
import os
import pathlib
import re
import signal
import subprocess

import pytest

from cluster import BINARY, ROOT, blocks, wait_for
from network import SUBNET, NetworkCluster, NetworkServer
from patroni_nodes import pg_bin

ENV = {
    "PATH": os.path.dirname(os.path.abspath(BINARY)) + ":/usr/sbin:/usr/bin:/sbin:/bin",
    "LC_ALL": "C.UTF-8",
}
BLOCKS = {**blocks("tutorial/patroni.md"), **blocks("how-to/applications.md")}
AS_POSTGRES = "setpriv --reuid postgres --regid postgres --clear-groups "


def test_getting_started(tmp_path):
    """In the guide, the comment after a command shows text that the command must print."""
    script, promised = re.subn(
        r"(?m)^(.*?) +# (.*)$",
        r"\1 2>&1 | tee /dev/stderr | grep -F '\2'",
        "".join(blocks("tutorial/getting-started.md").values()),
    )
    assert promised >= 8
    subprocess.run(
        [
            "unshare",
            "--net",
            "--pid",
            "--kill-child",
            "--mount-proc",
            "sh",
            "-exc",
            "ip link set lo up\n" + script,
        ],
        env=ENV,
        cwd=tmp_path,
        timeout=120,
        check=True,
    )


def test_every_command_has_its_page_and_an_example():
    """Checks docs/reference/commands.md against the manual. RECORD=1 regenerates the page."""
    manual = subprocess.run([BINARY, "manual"], capture_output=True, text=True, check=True).stdout
    sections = re.findall(
        r'^\.SS "([a-z -]+?)(?: [^a-z].*| \w+\|.*| )"\n(.*)\n((?:(?!\.S[SH]).*\n)*)', manual, re.M
    )
    assert len(sections) == manual.count("\n.SS ")
    rows = ""
    for name, synopsis, rest in sections:
        if not any(other.startswith(name + " ") for other, _, _ in sections):
            example = re.search(r"^    proconsul (.*)", rest, re.M)
            assert example or name in ("exec", "login", "logout"), name
            rows += "| `%s` | %s | %s |\n" % (
                name,
                synopsis.replace("\\", ""),
                "`%s`" % example[1].replace("|", "\\|") if example else "",
            )
    page = pathlib.Path(ROOT, "docs", "reference", "commands.md")
    head, rule, shown = page.read_text().rpartition("|---|\n")
    if os.environ.get("RECORD"):
        page.write_text(head + rule + rows)
    assert shown == rows


class Host(NetworkServer):
    """A host from the guide. Its paths under /etc, /var and /run are mapped into one directory."""

    def __init__(self, owner, number):
        super().__init__(owner, number)
        self.name = "%s-%d" % (("server", "db", "pool")[number // 10], number)
        self.directory = pathlib.Path(self.data_dir)
        self.programs = []

    def text(self, block):
        return BLOCKS[block]

    def own(self, block):
        text = (
            self.text(block)
            .replace("db-11", self.name)
            .replace("10.0.0.11", self.address)
            .replace("10.0.0.", SUBNET)
        )
        text = re.sub(
            "/var/lib(/postgresql)?|/etc/(pgbouncer|patroni)|/run/postgresql", self.data_dir, text
        )
        return text.replace("KEY", "A" * 43 + "=").replace("/usr/lib/postgresql/15/bin", pg_bin())

    def shell(self, script):
        return {
            "args": [
                "ip",
                "netns",
                "exec",
                self.namespace,
                "sh",
                "-ec",
                "mount --bind resolv.conf /etc/resolv.conf\n" + script,
            ],
            "env": {**ENV, "HOME": self.data_dir, "PGCONNECT_TIMEOUT": "5"},
            "cwd": self.directory,
        }

    def output_of(self, block):
        return subprocess.run(
            **self.shell(self.own(block)), capture_output=True, text=True, timeout=180, check=False
        ).stdout

    def start(self):
        self.directory.mkdir()
        for block in BLOCKS:
            (self.directory / block).write_text(self.own(block))
        subprocess.run(["chown", "-R", "postgres", self.directory], check=True)
        agent = "proconsul agent -node %s -config-file proconsul.hcl" % self.name
        commands = (
            [agent + " -config-file server.hcl"],
            [
                agent + " -config-file db-replica.hcl",
                AS_POSTGRES + "patroni config.yml",
                AS_POSTGRES + "pgbouncer readers.ini",
            ],
            [
                agent + " -config-file dns.hcl",
                "dnsmasq -d -C dnsmasq.conf",
                AS_POSTGRES + "pgbouncer writers.ini",
                "python3 application.py >wrote",
            ],
        )
        with open(self.log_path, "a", encoding="utf-8") as log:
            self.programs = [
                subprocess.Popen(**self.shell("exec " + command), stdout=log, stderr=log)
                for command in commands[self.number // 10]
            ]

    def kill(self):
        def nobody_left():
            pids = subprocess.run(
                ["ip", "netns", "pids", self.namespace], capture_output=True, check=False
            ).stdout.split()
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            return not pids and all(program.poll() is not None for program in self.programs)

        wait_for("the end of " + self.name, nobody_left, 60)


@pytest.fixture(name="site")
def build_site():
    site = NetworkCluster(5, Host)
    site.agents = [Host(site, number) for number in (11, 12, 21)]
    try:
        site.build()
        for host in site.hosts():
            host.start()
        yield site
    finally:
        site.close(True)  # pytest shows the logs only if the test has failed.


def test_the_patroni_guide_survives_a_switchover_and_a_pulled_plug(site):
    *databases, pool = site.agents

    def all_follow(primary, replicas):
        wait_for("the pool", lambda: pool.output_of("primary").strip() == primary.address, 180)
        wait_for(
            "the application",
            lambda: (pool.directory / "wrote").read_text().split()[-1:] == [primary.address],
            60,
        )
        wait_for(
            "replicas",
            lambda: re.findall(r"6432 (db-\d+)", pool.output_of("replicas"))
            == [host.name for host in replicas],
            180,
        )

    wait_for(
        "all hosts",
        lambda: [pool.output_of("look").count(word) for word in ("alive", "follower", "leader")]
        == [8, 4, 1],
        120,
    )
    address = wait_for("a primary", lambda: pool.output_of("primary").strip(), 180)
    first, second = sorted(databases, key=lambda host: host.address != address)
    all_follow(first, [second])
    assert first.output_of("primary").strip() == "127.0.0.1"  # through the readers' PgBouncer
    wait_for(
        "a switchover", lambda: "Successfully switched over" in first.output_of("switchover"), 120
    )
    all_follow(second, [first])
    wait_for(
        "no warning", lambda: pool.output_of("status").startswith("service/patroni/leader: ok"), 60
    )
    audit = pool.output_of("doctor")  # A busy test machine may really have a slow disk.
    assert (
        set(re.findall(r"\[([a-z-]+)\]", audit)) <= {"disk-slow"}
        and "Audited 8 hosts and 1 Patroni cluster." in audit
    ), audit
    site.cut(second)
    second.kill()
    all_follow(first, [])
    assert pool.output_of("status").startswith("service/patroni/leader: former-primary")
    for server in site.servers:
        assert "EventMemberFailed: " + second.name in server.log()
        assert re.search(
            r'session ended: .*cause="ttl expired" node=%s keys="service/patroni/leader '
            % second.name,
            server.log(),
        )
