"""Runs docs/how-to/standby-datacenter.md with real Patroni, on hosts that are network namespaces.

The guide's 10.0.1.N is host number 100 + N. To save time, each datacenter has one server, and
Patroni's timeouts are shorter than in the tutorial."""
import contextlib
import os
import pathlib
import re
import signal
import subprocess
import time

import pytest

import network
from cluster import blocks, wait_for
from live_site import TUTORIAL
from network import SUBNET, NetworkCluster, NetworkServer
from patroni_host import pg_bin
from test_guides import ENV

pytestmark = pytest.mark.deep

GUIDE = blocks("how-to/standby-datacenter.md")
BLOCKS = {
    **TUTORIAL,
    "proconsul.hcl": GUIDE["proconsul.hcl"].replace("dc2", "dc1").replace("10.0.1.", "10.0.0."),
    "server.hcl": re.sub("retry_join_wan.*", "", GUIDE["server.hcl"]),
    "config.yml": blocks("how-to/deploy.md")["patroni.yml"] + TUTORIAL["config.yml"],
    "dnsmasq.conf": "no-resolv\nserver=/consul/127.0.0.1#8600\n",
    "resolv.conf": TUTORIAL["/etc/resolv.conf"],
}
AS_POSTGRES = "setpriv --reuid postgres --regid postgres --clear-groups "
TTL, RETRY_TIMEOUT = 20, 8


class Host(NetworkServer):
    """A host from the guide. Its paths under /etc, /var and /run are mapped into one directory."""

    def __init__(self, owner, number):
        super().__init__(owner, number)
        self.standby, self.database = number > 100, number % 100 > 10
        self.name = "%s-%d" % ("db" if self.database else "server", number % 100)
        self.directory = pathlib.Path(self.data_dir)
        self.programs = []

    def text(self, block):
        text = (
            GUIDE[block]
            if block in GUIDE and (self.standby or not block.endswith(".hcl"))
            else BLOCKS[block]
        )
        if block == "config.yml":
            text = (
                text.replace("ttl: 30", "ttl: %d" % TTL)
                .replace("loop_wait: 3", "loop_wait: 1")
                .replace("retry_timeout: 10", "retry_timeout: %d" % RETRY_TIMEOUT)
            )
            text = (
                text.replace("  dcs:\n", "  dcs:\n" + GUIDE["standby.yml"])
                if self.standby
                else text + GUIDE["pg_hba.yml"]
            )
        text = re.sub(r'\[("10.0.\d.1)1".*\]', r'[\1"]', text)  # The only server is host 1.
        text = re.sub(r"(bootstrap_expect|min_quorum) = 3", r"\1 = 1", text).replace(
            "10.0.1.0/24", SUBNET + "0/24"
        )
        return re.sub(r"10\.0\.1\.(\d+)", lambda found: SUBNET + str(100 + int(found[1])), text)

    def own(self, block):
        text = (
            self.text(block)
            .replace("NAME", self.name)
            .replace("ADDRESS", self.address)
            .replace("10.0.0.", SUBNET)
        )
        text = re.sub("/var/lib(/postgresql)?|/etc/patroni|/run/postgresql", self.data_dir, text)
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

    def run(self, command):
        with open(self.log_path, "a", encoding="utf-8") as log:
            self.programs.append(
                subprocess.Popen(**self.shell("exec " + command), stdout=log, stderr=log)
            )

    def start(self):
        self.directory.mkdir(exist_ok=True)
        for block in ("proconsul.hcl", "server.hcl", "config.yml", "dnsmasq.conf", "resolv.conf"):
            (self.directory / block).write_text(self.own(block))
        subprocess.run(["chown", "-R", "postgres", self.directory], check=True)
        self.run(
            "proconsul agent -node %s -config-file proconsul.hcl" % self.name
            + ("" if self.database else " -config-file server.hcl")
        )
        if self.database:
            self.run("dnsmasq -d -C dnsmasq.conf")

    def start_patroni(self):
        self.run(AS_POSTGRES + "patroni config.yml")

    def sh(self, script):
        return subprocess.run(
            **self.shell(script), capture_output=True, text=True, timeout=120, check=False
        ).stdout.strip()

    def sql(self, statement):
        return self.sh("PGPASSWORD=PASSWORD psql -h 127.0.0.1 -U postgres -Atqc '%s'" % statement)

    def rcode(self, name):
        return re.search(
            r"status: (\w+)|$", self.sh("dig -p 8600 @127.0.0.1 +time=15 +tries=1 " + name)
        )[1]

    def wait_row(self, number):
        wait_for(
            "row %d on %s" % (number, self.address),
            lambda: self.sql("SELECT max(n) FROM t") == str(number),
            180,
        )


@pytest.fixture(name="site")
def build_site():
    site = NetworkCluster(1, Host)
    site.agents = [Host(site, number) for number in (11, 12, 101, 111)]
    try:
        site.build()
        for host in site.hosts():
            host.start()
        yield site
    finally:
        site.close(True)  # pytest shows the logs only if the test has failed.


def set_link(site, works):
    """Drops or passes every packet between the datacenters, including PostgreSQL's."""
    one, two = (SUBNET + "1-" + SUBNET + "99", SUBNET + "101-" + SUBNET + "199")
    rules = (
        ""
        if works
        else "ip saddr %s ip daddr %s drop; ip saddr %s ip daddr %s drop;" % (one, two, two, one)
    )
    network.run(
        "ip",
        "netns",
        "exec",
        site.hub,
        "nft",
        "flush ruleset; table bridge wan { chain forward { type filter hook forward priority 0; "
        "%s }; }" % rules,
    )


def test_a_standby_follows_a_failover_outlasts_a_cut_and_is_promoted(site):
    server, first, second, far_server, standby = site.hosts()

    first.start_patroni()
    wait_for(
        "both datacenters",
        lambda: re.findall(r"server-1\.(dc\d) .*alive", far_server.output_of("look"))
        == ["dc1", "dc2"],
        120,
    )
    wait_for(
        "the primary's name in dc2",
        lambda: standby.output_of("remote-primary").strip() == first.address,
        180,
    )
    second.start_patroni()
    standby.start_patroni()
    assert "Configuration changed" in first.output_of("keep-wal")
    first.sql("CREATE TABLE t AS SELECT 1 AS n")
    for host in (second, standby):
        host.wait_row(1)
    wait_for("a standby leader", lambda: "Standby Leader" in standby.output_of("list"), 120)

    # 1. The primary's host dies. The standby cluster follows the new primary.
    wait_for(
        "a replica that Patroni may promote",
        lambda: re.search(r"db-12 .*Replica .*(running|streaming)", first.output_of("list")),
        120,
    )
    first.kill()
    wait_for(
        "the new primary's name in dc2",
        lambda: standby.output_of("remote-primary").strip() == second.address,
        180,
    )
    wait_for("a write", lambda: second.sql("INSERT INTO t VALUES (2) RETURNING n") == "2", 60)
    standby.wait_row(2)

    # 2. The link fails for longer than a lock lasts. Both clusters keep their leaders.
    def leaders():
        return [
            re.search(
                r"Session +(\S+)", host.sh("proconsul kv get -detailed service/patroni/leader")
            )[1]
            for host in (second, standby)
        ]

    before, logs = leaders(), [len(host.log()) for host in (second, standby)]
    set_link(site, False)
    until, number = time.monotonic() + TTL + 2, 2
    while time.monotonic() < until:
        number += 1
        assert second.sql("INSERT INTO t VALUES (%d) RETURNING n" % number) == str(number)
        assert standby.output_of("remote-primary").strip() == second.address
        time.sleep(1)
    assert standby.sql("SELECT max(n) FROM t") == "2"
    assert standby.rcode("other.service.dc1.consul") == "SERVFAIL"
    set_link(site, True)
    standby.wait_row(number)
    assert leaders() == before
    for host, start in zip((second, standby), logs):
        assert not re.search("demot|Error communicating with DCS", host.log()[start:], re.I)

    # 3. dc1 is lost, and the server of dc2 restarts. The standby cluster is promoted without dc1.
    set_link(site, False)
    for host in (server, second, far_server):
        host.kill()
    far_server.start()
    wait_for("the promotion", lambda: "Configuration changed" in standby.output_of("promote"), 120)
    wait_for(
        "a primary in dc2",
        lambda: standby.output_of("local-primary").strip() == standby.address,
        180,
    )
    assert standby.sql("INSERT INTO t SELECT max(n) + 1 FROM t RETURNING n") == str(number + 1)
    assert far_server.rcode("other.service.dc1.consul") == "SERVFAIL"
    far_server.output_of("forget")
    wait_for(
        "dc1 to be unknown", lambda: far_server.rcode("other.service.dc1.consul") == "NXDOMAIN", 30
    )
