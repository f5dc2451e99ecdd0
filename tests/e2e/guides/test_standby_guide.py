"""Runs docs/how-to/standby-datacenter.md with real Patroni, on hosts that are network namespaces.

The guide's 10.0.1.N is host number 100 + N. To save time, each datacenter has one server, and
Patroni's timeouts are shorter than in the tutorial."""
import json
import pathlib
import re
import time

import pytest

from harness import Site, blocks, network, run_program, wait_for
from harness.database import pg_bin
from harness.network import SUBNET
from harness.systemd import BUILD, ENV
from harness.topics.guides import RESOLV_CONF, TUTORIAL
from harness.topics.site_files import give_passwords, install_certificates, succeed

pytestmark = pytest.mark.deep

GUIDE = blocks("how-to/standby-datacenter.md")
GUIDE |= {name: blocks("how-to/by-hand.md")[name] for name in ("proconsul.hcl", "server.hcl")}
BLOCKS = {
    **TUTORIAL,
    "proconsul.hcl": GUIDE["proconsul.hcl"].replace("dc2", "dc1").replace("10.0.1.", "10.0.0."),
    "server.hcl": re.sub("retry_join_wan.*", "", GUIDE["server.hcl"]),
    "dnsmasq.conf": "no-resolv\nserver=/consul/127.0.0.1#8600\n",
    "resolv.conf": RESOLV_CONF,
}
AS_POSTGRES = "setpriv --reuid postgres --regid postgres --clear-groups "
SHELL = ("unshare", "--mount", "sh", "-ec")
RESOLVER = "mount --bind resolv.conf /etc/resolv.conf\n"
TTL = 20
TIMING = "bootstrap { dcs { ttl = %d, loop_wait = 1, retry_timeout = 8 } }\n" % TTL


class MappedHost:
    """A host from the guide. Its paths under /etc, /var and /run are mapped into one directory."""

    def __init__(self, site, number):
        self.standby, self.database = number > 100, number % 100 > 10
        self.name = "%s-%d" % ("db" if self.database else "server", number % 100)
        if self.database and self.standby:
            self.name = "db-%d" % (number - 90)
        self.host = site.add_host("dc%d-%s" % (1 + self.standby, self.name), number)
        self.host.descendants["postgres"] = self.other_pids
        self.address, self.directory = self.host.address, self.host.directory
        env = {"PATH": BUILD + ":" + ENV["PATH"], "HOME": self.directory, "PGCONNECT_TIMEOUT": "5"}
        self.shared = pathlib.Path(site.dir, "site")
        self.options = {"env": ENV | env, "cwd": self.directory}
        self.start()

    def other_pids(self):
        pids = set(map(int, network.run("ip", "netns", "pids", self.host.namespace).split()))
        return pids - self.host.pids(*self.host.programs)

    def text(self, block):
        text = (
            GUIDE[block]
            if block in GUIDE and (self.standby or block not in BLOCKS)
            else BLOCKS[block]
        )
        text = re.sub(r'\[("10.0.\d.1)1".*\]', r'[\1"]', text)  # The only server is host 1.
        text = re.sub(r"(bootstrap_expect|min_quorum) = 3", r"\1 = 1", text).replace(
            "10.0.1.0/24", SUBNET + "0/24"
        )
        return re.sub(r"10\.0\.1\.(\d+)", lambda found: SUBNET + str(100 + int(found[1])), text)

    def own(self, block):
        return self.localize(self.text(block))

    def localize(self, text):
        text = (
            text.replace("NAME", self.name)
            .replace("ADDRESS", self.address)
            .replace("10.0.0.", SUBNET)
        )
        text = re.sub("/var/lib(/postgresql)?|/etc/patroni|/run/postgresql", self.directory, text)
        return text.replace("KEY", "A" * 43 + "=").replace("/usr/lib/postgresql/15/bin", pg_bin())

    def sh(self, script):
        with self.host.inside():
            done = run_program([*SHELL, RESOLVER + script], timeout=180, **self.options)
        return done.stdout.strip()

    def output_of(self, block):
        return self.sh(self.own(block))

    def run(self, program, command, **options):
        self.host.start(program, *SHELL, RESOLVER + "exec " + command, **self.options, **options)

    def start(self):
        for block in ("proconsul.hcl", "server.hcl", "dnsmasq.conf", "resolv.conf"):
            self.host.write(block, self.own(block))
        network.run("chown", "-R", "postgres", self.directory)
        command = "proconsul agent -node %s -config-file proconsul.hcl" % self.name
        command += """ -hcl 'check_ca_file = "%s/database-ca.pem"'""" % self.shared
        if self.database:
            self.run("dnsmasq", "dnsmasq -d -C dnsmasq.conf")
        else:
            command += " -config-file server.hcl"
        self.run("agent", command, stop_statuses=[1])

    def start_patroni(self):
        """The agents' files are not generated. They have no ACLs, and ignore Patroni's token."""
        options = "-server {0}={1} -database {0} -scope patroni".format(self.name, self.address)
        succeed(self.directory, "create -datacenter dc%d %s" % (1 + self.standby, options))
        path = pathlib.Path(self.directory, "site")
        secrets = json.loads((path / "secrets.json").read_text())
        shared = json.loads((self.shared / "secrets.json").read_text())
        secrets |= {name: shared[name] for name in ("database_ca", "fence_keys")}
        (path / "secrets.json").write_text(json.dumps(secrets))
        (path / "local/patroni").mkdir(parents=True)
        settings = self.text("standby.hcl" if self.standby else "pg_hba.hcl")
        (path / "local/patroni/patroni.hcl").write_text(TIMING + settings)
        give_passwords(path, "PASSWORD")
        succeed(self.directory, "generate")
        files = path / "hosts" / self.name
        install_certificates(files, self.directory)
        fence = (files / "fence-patroni.conf").read_text()
        self.host.write("fence-patroni.conf", self.localize(fence))
        self.host.write("config.yml", self.localize((files / "config-patroni.yml").read_text()))
        self.run("fence", AS_POSTGRES + "proconsul fence fence-patroni.conf")
        self.run("patroni", AS_POSTGRES + "patroni config.yml")

    def sql(self, statement):
        return self.sh("PGPASSWORD=PASSWORD psql -h 127.0.0.1 -U postgres -Atqc '%s'" % statement)

    def record(self):
        """Returns the record of the fences in this host's datacenter."""
        return json.loads(self.sh("proconsul kv get service/patroni/fence") or "{}")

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
    with Site(0, namespaces=True) as site:
        # This directory has the database CA and the fences' key of all hosts.
        succeed(site.dir, "create -server s=10.0.0.1 -database s -scope patroni")
        yield site


def set_link(site, works):
    """Drops or passes every packet between the datacenters, including PostgreSQL's."""
    one, two = (SUBNET + "1-" + SUBNET + "99", SUBNET + "101-" + SUBNET + "199")
    rules = (
        ""
        if works
        else "ip saddr %s ip daddr %s drop; ip saddr %s ip daddr %s drop;" % (one, two, two, one)
    )
    chain = "chain forward { type filter hook forward priority 0; %s }" % rules
    with network.inside(site.namespace):
        network.run("nft", "flush ruleset; table bridge wan { %s; }" % chain)


def test_a_standby_follows_a_failover_outlasts_a_cut_and_is_promoted(site):
    server, first, second, far_server, standby = [
        MappedHost(site, number) for number in (1, 11, 12, 101, 111)
    ]

    first.start_patroni()
    wait_for(
        "both datacenters",
        lambda: re.findall(r"server-1\.(dc\d) .*alive", far_server.output_of("look"))
        == ["dc1", "dc2"],
        120,
    )
    wait_for(
        "the primary's name in dc2",
        lambda: standby.output_of("remote-primary") == first.address,
        180,
    )
    second.start_patroni()
    standby.start_patroni()
    assert "Configuration changed" in first.sh("echo y | " + first.own("keep-wal"))
    first.sql("CREATE TABLE t AS SELECT 1 AS n")
    for host in (second, standby):
        host.wait_row(1)
    wait_for("a standby leader", lambda: "Standby Leader" in standby.output_of("list"), 120)
    receiver = standby.sql("SELECT conninfo FROM pg_stat_wal_receiver")
    assert (
        "host=master.patroni.service.dc1.consul" in receiver and "sslmode=verify-full" in receiver
    )

    # 1. The primary's host dies. The standby cluster follows the new primary.
    wait_for(
        "a replica that Patroni may promote",
        lambda: re.search(r"db-12 .*Sync Standby .*(running|streaming)", first.output_of("list")),
        120,
    )
    wait_for("a fenced cluster", lambda: first.record().get("listed") == [second.name])
    assert not standby.record()
    first.host.die()
    wait_for(
        "the new primary's name in dc2",
        lambda: standby.output_of("remote-primary") == second.address,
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

    processes = [one for host in (second, standby) for one in host.host.programs.values()]
    before, logs = leaders(), [len(process.log()) for process in processes]
    set_link(site, False)
    until, number = time.monotonic() + TTL + 2, 2
    while time.monotonic() < until:
        number += 1
        assert second.sql("INSERT INTO t VALUES (%d) RETURNING n" % number) == str(number)
        assert standby.output_of("remote-primary") == second.address
        time.sleep(1)
    assert standby.sql("SELECT max(n) FROM t") == "2"
    assert standby.rcode("other.service.dc1.consul") == "SERVFAIL"
    set_link(site, True)
    standby.wait_row(number)
    assert leaders() == before
    for process, start in zip(processes, logs):
        trouble = "demot|Error communicating with DCS|stopping PostgreSQL"
        assert not re.search(trouble, process.log()[start:], re.I)

    # 3. dc1 is lost, and the server of dc2 restarts. The standby cluster is promoted without dc1.
    set_link(site, False)
    for host in (server, second, far_server):
        host.host.die()
    far_server.start()
    wait_for("the promotion", lambda: "Configuration changed" in standby.output_of("promote"), 120)
    wait_for(
        "a primary in dc2",
        lambda: standby.output_of("local-primary") == standby.address,
        180,
    )
    assert standby.sql("INSERT INTO t SELECT max(n) + 1 FROM t RETURNING n") == str(number + 1)
    assert standby.record()["member"] == standby.name + "_dc2"
    assert far_server.rcode("other.service.dc1.consul") == "SERVFAIL"
    far_server.output_of("forget")
    wait_for(
        "dc1 to be unknown", lambda: far_server.rcode("other.service.dc1.consul") == "NXDOMAIN", 30
    )
