"""Follows the release notes of 1.4.0 as one sequence, with the blocks of docs/how-to/upgrade.md and
upgrade-cluster.md. It leads from a site that 1.3.0 has generated to one with every protection,
while an application writes through PgBouncer."""
import contextlib
import json
import re
import types

import psycopg2
import pytest

from harness import BINARY, database, setting_up, wait_for
from harness.topics import upgrades
from harness.topics.doctor import OF_LOAD
from harness.topics.guides import PATRONICTL, GuideHost, GuideSite, guide
from harness.topics.recent_patroni import recent_patroni
from harness.topics.releases import program_of
from harness.topics.site_files import Directory, printed_commands

pytestmark = pytest.mark.deep

OLD_LEVEL = 10
CREATE = """proconsul site create -server %s -database db-11,db-12,db-13 -scope patroni \
    -dbname shop -service db-replica -replica-port 5432 -app app-21 -early-failover"""
START_PATRONI = """install -o postgres -m 0600 config-patroni.yml /etc/patroni/config.yml
systemctl enable --now patroni"""
START_PGBOUNCER = """rm -f /etc/resolv.conf; echo 'nameserver 127.0.0.1' >/etc/resolv.conf
dnsmasq -C dnsmasq.conf
install -m 0644 pgbouncer.ini /etc/pgbouncer/
cat >/etc/pgbouncer/userlist.txt
systemctl start pgbouncer"""
PSQL = "runuser -u postgres -- env -C / psql -XAt -v ON_ERROR_STOP=1 "


def step(block, **replacements):
    return guide("upgrade-cluster", block, **replacements)


class SocketHost(GuideHost):
    """Its queries need no password, because the sequence changes the superuser's."""

    def sql(self, query):
        return self.attempt(PSQL, stdin=query).stdout.strip()

    def shop(self, script):
        return self.run(PSQL + "shop", stdin=script)


class OldSite(GuideSite):
    """The application's host also has the site directory."""

    host_class = SocketHost

    def __init__(self):
        super().__init__()
        self.directory, self.login = Directory(self.app.directory), {}
        self.commits = []

    def writer(self):
        members = [types.SimpleNamespace(address="0.0.0.0")]
        return database.Inserter(members, self.connect, pause=lambda: 0.1, commits=self.commits)

    def connect(self, host=None, address="127.0.0.1", port=6432):
        options = {"port": port, "dbname": "shop", "connect_timeout": 0}
        return database.connect((host or self.app).host, address, **options, **self.login)

    def deploy(self):
        """Follows the manual of 1.3.0."""
        for host in self.running:
            host.run("apt-get install %s" % self.program(program_of("1.3.0")))
        self.app.run(CREATE % ",".join(host.name + "=" + host.address for host in self.of("db")))
        self.operator = self.directory.read("management.token").strip()
        password = self.directory.read("postgres-patroni.password").strip()
        self.login = {"user": "postgres", "password": password}
        for host in self.running:
            self.in_copy(host, guide("deploy", "install"))
        for host in self.of("db"):
            self.in_copy(host, START_PATRONI)
        self.in_copy(self.app, START_PGBOUNCER, stdin='"postgres" "%s"\n' % password)
        self.wait_servers()
        primary = self.wait_primary()
        primary.sql("CREATE DATABASE shop")
        primary.shop(database.CREATE_TABLE)

    def in_copy(self, host, script, **options):
        self.copy_directory(host)
        return host.run("cd files\n" + script, **options)

    def primary_last(self, kind=""):
        address = self.app.lookup()
        return sorted(self.of(kind), key=lambda host: [host.address] == address)

    def add(self, attribute):
        self.directory.edit('cluster "patroni" {\n', 'cluster "patroni" {\n' + attribute)

    def generate(self):
        """Also runs the printed commands. Returns the output."""
        output = self.app.run(upgrades.step("generate"))
        for command in printed_commands(output):
            self.of("db")[0].run(command)
        return output

    def install_changed_files(self, output):
        for host in self.primary_last():
            listed = " ".join(re.findall(r"site/hosts/%s/(\S+)" % host.name, output))
            for pattern, block in (
                (r"\.hcl|\.pem", "install-agent"),
                ("config-patroni.yml", "install-patroni"),
                ("pgbouncer.ini", "install-pgbouncer"),
            ):
                if re.search(pattern, listed):
                    self.in_copy(host, step(block))
            if re.search("==> %s: .*restart the agent" % host.name, output):
                host.run("systemctl restart proconsul.service\n" + upgrades.step("wait"))
        self.wait_primary()

    def change(self, attribute):
        self.add(attribute)
        self.install_changed_files(self.generate())

    def dynamic(self):
        return self.app.api("/v1/kv/service/patroni/config?raw")

    def set_rules(self, rule):
        self.of("db")[0].run(PATRONICTL + "edit-config --force -s 'postgresql.pg_hba=[%s]'" % rule)

    def wait_early_failover(self, state):
        def has_state():
            (status,) = self.app.api("/v1/operator/patroni")
            if status["EarlyFailover"]["State"] != state:
                raise ValueError(status["EarlyFailover"])
            return True

        wait_for("early failover to be " + state, has_state, 120)

    def findings(self):
        report = json.loads(self.app.attempt("proconsul doctor -format=json -settle=0s").stdout)
        return {one["Code"] for one in report["Findings"]} - set(OF_LOAD)

    def admits(self, host, member):
        try:
            self.connect(host, member.address, 5432).close()
        except psycopg2.OperationalError as error:
            if "pg_hba.conf" not in str(error):
                raise
            return False
        return True


# --- the upgrade and the way back ---


def add_the_fence(site):
    for host in site.running:
        upgrades.offer(site, host, BINARY)
        host.run(step("package"))
    site.add(step("fence.hcl"))
    text = site.directory.read("description.hcl")
    site.directory.write("description.hcl", re.sub("early_failover.*\n", step("delay.hcl"), text))
    site.generate()
    for host in site.of("db"):
        site.in_copy(host, step("add-fence"))
    site.wait_early_failover("armed")

    def is_fenced():
        record = json.loads(site.app.attempt(step("fence-record")).stdout)
        fields = len(record["listed"]), record["silent"], record["early"], record["delay_ms"]
        return fields == (2, [], True, 19000)

    wait_for("the fence's record", is_fenced)
    assert site.dynamic()["proconsul"] == {"early_failover": 19}
    assert "tcp_keepalives_idle" in site.dynamic()["postgresql"]["parameters"]


def before_the_upgrade(site):
    site.wait_early_failover("armed")
    upgrades.offer(site, site.app, BINARY)
    site.app.run(step("package"))
    assert "needs the fence" in site.app.run("proconsul site generate -dry-run")
    upgrades.begin_trial(site, OLD_LEVEL)
    add_the_fence(site)


def upgrade(site):
    """Ends with "Check the result", which is also the first two steps of the protection."""
    upgrades.switch_to(site, BINARY)
    site.wait_early_failover("armed")
    assert "install these files" not in site.generate(), "the guide says that none is listed"
    site.restart_all(prepare=lambda host: site.in_copy(host, step("install-agent")))
    for host in site.primary_last("db"):
        site.in_copy(host, step("install-patroni"))
    site.in_copy(site.app, step("install-pgbouncer"))
    assert "patroni-unfenced" not in site.findings()
    upgrades.assert_level(site, OLD_LEVEL)


def roll_back(site):
    site.directory.edit(step("fence.hcl"), "fence = false\n")
    site.generate()
    for host in reversed(site.primary_last("db")):
        site.in_copy(host, step("remove-fence"))
        assert not host.run("grep -rl fence /etc/patroni || true")
    site.wait_early_failover("not-fenced")
    upgrades.switch_to(site, program_of("1.3.0"))
    site.directory.edit("fence = false\n", "")
    site.generate()
    site.wait_early_failover("armed")


# --- the protection ---


def pool_sessions(site):
    assert int(site.app.run(step("count-clients"))) == 1
    site.change(step("session.hcl"))

    def shares_no_lock():
        clients = [site.connect().cursor() for _ in range(2)]
        for client in clients:
            client.execute("SELECT pg_try_advisory_lock(1)")
        held = [client.fetchone()[0] for client in clients]
        clients[0].execute("SELECT pg_advisory_unlock_all()")
        return held == [True, False]

    wait_for("session pooling", shares_no_lock)


def give_roles(site):
    primary = site.wait_primary()
    site.add(step("roles.hcl"))
    site.generate()
    site.create_roles(primary)
    site.in_copy(site.app, step("add-users"))
    primary.shop(step("owners", orders="t"))

    password = site.directory.read("roles/patroni/shop.password").strip()
    site.login = {"user": "shop", "password": password}
    client = wait_for("the role", site.connect, errors=(psycopg2.OperationalError,))
    client.cursor().execute("CREATE TABLE migrated ()")


def retire_the_superuser(site):
    primary, former = site.wait_primary(), site.directory.read("postgres-patroni.password").strip()
    site.app.run("sed -i '/^\"postgres\"/d' /etc/pgbouncer/userlist.txt")
    site.app.run("systemctl reload pgbouncer")
    site.directory.edit(former, "replaced", "secrets.json")
    primary.shop("ALTER ROLE postgres PASSWORD 'replaced'")
    site.install_changed_files(site.generate())


def restrict_access(site):
    primary, stranger = site.wait_primary(), site.named["app-22"]
    site.set_rules("host all all all reject")
    wait_for("the finding", lambda: "patroni-pg-hba-ignored" in site.findings())
    site.change(step("dynamic-rules.hcl"))
    wait_for("no finding", lambda: not any("pg-hba" in code for code in site.findings()))
    assert site.admits(stranger, primary)

    assert site.app.address + "|shop" in primary.shop(step("clients"))
    site.directory.edit('host "app-21" {\n', 'host "app-21" {\naddress = "%s"\n' % site.app.address)
    site.change(step("named-hosts.hcl"))
    for member in site.of("db"):
        wait_for("the narrower rules", lambda: not site.admits(stranger, member))
        assert site.admits(site.app, member)


def require_tls(site):
    earlier = len(site.wrong_responses)
    site.add(step("tls-offered.hcl"))
    output = site.generate()
    for host in site.of("db"):
        site.in_copy(host, step("tls-patroni"))
    site.in_copy(site.app, step("tls-pgbouncer"))
    site.install_changed_files(output)
    for host in site.of("db"):
        wait_for("TLS", lambda: host.sql("SHOW ssl") == "on")
        host.shop(step("tls-check.sql"))
    site.directory.edit(step("tls-offered.hcl"), step("tls-required.hcl"))
    site.install_changed_files(site.generate())
    upgrades.check(site)
    # The guide allows an empty name while Patroni reopens its REST API, but no other address.
    site.wrong_responses[earlier:] = [one for one in site.wrong_responses[earlier:] if one[1] != []]


def rename(site, host):
    host.run("systemctl stop patroni")
    host.run(step("former-instance", SCOPE="patroni", MEMBER=host.name))
    site.in_copy(host, step("new-name"))
    site.wait_primary()


def rename_the_replicas(site):
    site.add(step("member-names.hcl"))
    site.generate()
    for host in site.primary_last("db")[:-1]:
        rename(site, host)


def rename_the_former_primary(site, former):
    rename(site, former)
    for host in site.of("db"):
        command = step("dismiss", SCOPE="patroni", MEMBER=host.name)
        wait_for("the dismissal", lambda: site.app.attempt(command).returncode == 0, 120)


def limit_the_wal(site):
    primary = site.wait_primary()
    lags = re.findall(r"\|(\d+)", primary.shop(step("slot-lag")))
    assert lags and max(map(int, lags)) < 2048
    site.add(step("retained-wal.hcl"))
    site.generate()
    for host in site.of("db"):
        wait_for("the limit", lambda: host.sql("SHOW max_slot_wal_keep_size") == "2GB")


def check_the_end(site):
    assert "==> patroni" not in site.generate(), "a step is missing"
    site.wait_fenced()
    site.wait_early_failover("armed")
    wait_for("a clean status", lambda: site.app.attempt("proconsul status").returncode == 0, 120)
    wait_for("no finding but a note", lambda: site.findings() == {"early-failover-armed"}, 120)
    for host in site.of("db"):
        assert not host.shop(step("tls-check.sql"))
    assert "Pending restart" not in site.of("db")[0].run(PATRONICTL + "list")


def test_upgrade_roll_back_upgrade_again_and_protect_under_a_writer():
    # Early failover of 1.3.0 needs Patroni 4.
    with recent_patroni(), OldSite() as site:
        with setting_up():
            site.deploy()
        with contextlib.ExitStack() as stack:
            with site.undisturbed() as first:
                with site.writer() as superuser:
                    before_the_upgrade(site)
                    upgrade(site)
                    roll_back(site)
                    before_the_upgrade(site)
                    upgrade(site)
                    pool_sessions(site)
                    give_roles(site)
                writer = stack.enter_context(site.writer())
                retire_the_superuser(site)
                restrict_access(site)
                writer.wait_progress()
                assert superuser.errors == writer.errors == 0, "only steps 7 and 8 may disconnect"
                require_tls(site)
                rename_the_replicas(site)
            site.switch_over()
            with site.undisturbed() as second:
                writer.wait_progress()
                errors = writer.errors
                rename_the_former_primary(site, first)
                limit_the_wal(site)
                upgrades.end_trial(site)
                check_the_end(site)
                writer.wait_progress()
                assert writer.errors == errors

        rows = set(map(int, second.shop("SELECT n FROM t").split()))
        assert {commit.number for commit in site.commits} <= rows
        timeline = second.sql("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)")
        assert timeline == "00000002", "only the switchover may have moved the primary"
        print("%d commits, %d errors" % (len(site.commits), writer.errors))

        # This finding needs real Patroni and rules in the dynamic configuration.
        site.set_rules("host all all all scram-sha-256")
        wait_for("the finding", lambda: "patroni-pg-hba-lockout" in site.findings())
