"""Follows docs/tutorial/patroni.md on newly installed hosts of each supported Debian release, and
tests the rules of `proconsul site apply` there. The tests of a release share one site, and each
leaves it healthy. With -s, the first ones print the time of each command."""
import platform
import re
import time
import types

import pytest
import yaml

from harness import database, wait_for
from harness.network import SUBNET
from harness.topics.fresh import fresh_site
from harness.topics.guides import PATRONICTL, TUTORIAL

pytestmark = pytest.mark.deep

VERSIONS = {"bookworm": 15, "trixie": 17}
NO_CHANGE = "Hosts with changes: none."
IMPATIENT = "-- -e proconsul_timeout=20"
STATE = """dpkg-query -W; find /etc /var/lib/postgresql -xdev -printf '%p %T@\\n' 2>&1 | sort"""
UNITS = "proconsul patroni patroni@billing proconsul-fence@patroni pgbouncer dnsmasq"


def print_times(site, title):
    print("\n%s, Debian with PostgreSQL %d. Commands: %d" % (title, site.version, len(site.times)))
    for command, seconds in site.times:
        print("%7.1f s  %s" % (seconds, command[:100]))
    site.times.clear()


def printed_logins(site, output):
    """Runs each command that `output` offers, and returns what they print."""
    return [site.run(line).strip() for line in re.findall(r"(?m)^    (ssh .*psql .*)", output)]


def sql(host, query):
    return host.shell(
        "cd /; runuser -u postgres -- psql -XAt -v ON_ERROR_STOP=on shop", input=query
    ).stdout.strip()


def replicas(site):
    members = site.cluster("patroni")["Instances"]
    return [site.hosts[int(one["Address"].split(".")[3])] for one in members if not one["Primary"]]


def starts(site):
    show = "systemctl show -p ActiveEnterTimestampMonotonic " + UNITS
    return [host.shell(show).stdout for host in site.hosts.values()]


def wait_agreement(site):
    """The agents report their files shortly after a change."""
    wait_for(
        "site status", lambda: site.run("proconsul site status"), 120, errors=(AssertionError,)
    )


def dynamic(host):
    return yaml.safe_load(host.shell(PATRONICTL + "show-config").stdout)


def edit_config(host, change):
    host.shell(PATRONICTL + "edit-config --force --apply -", input=yaml.safe_dump(change))


@pytest.fixture(name="site", scope="module", params=VERSIONS)
def three_commands(request):
    if VERSIONS[request.param] < VERSIONS[platform.freedesktop_os_release()["VERSION_CODENAME"]]:
        pytest.skip("because this system's program needs a newer C library than that release has")
    with fresh_site(request.param) as site:
        site.version = VERSIONS[request.param]
        for host in site.hosts.values():
            host.shell("! dpkg-query -W | grep -E 'postgres|patroni|consul|ansible|pgbouncer'")
        site.enter(TUTORIAL["install"] + TUTORIAL["create"])
        site.be_patient()
        before = [host.shell(STATE).stdout for host in site.hosts.values()]
        files = site.run("find site -type f | sort | xargs sha256sum")
        site.dry_run = site.apply("-dry-run")
        assert [host.shell(STATE).stdout for host in site.hosts.values()] == before
        assert site.run("find site -type f | sort | xargs sha256sum") == files
        site.first_run = site.enter(TUTORIAL["apply"])
        assert len(site.times) == 3
        print_times(site, "A new site")
        yield site


def test_three_commands_give_a_fenced_and_encrypted_cluster(site):
    primary = site.primary()
    assert "Site dc1: OK" in site.first_run
    assert primary.address in printed_logins(site, site.first_run)
    assert site.run(TUTORIAL["primary"]).startswith(primary.address + "|")
    assert site.cluster("patroni")["Fence"]["State"] == "fenced"
    assert sql(primary, "SHOW server_version").startswith("%d." % site.version)
    assert "pg_version = %d" % site.version in (site.path / "description.hcl").read_text()
    clients = "SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE client_port > 0"
    assert set(sql(primary, clients).split()) == {"t"}
    assert primary.shell("pg_lsclusters -h").stdout == ""
    wait_agreement(site)


def test_the_dry_run_on_empty_hosts_has_named_the_changes(site):
    for change in ("postgresql-%d" % site.version, "installed: pgbouncer", "creates the cluster"):
        assert change in site.dry_run


def test_a_second_run_changes_nothing(site):
    site.apply()  # It completes what another test may have left.
    before, started = starts(site), time.monotonic()
    assert NO_CHANGE in site.apply()
    print("\nA run without changes: %.1f s" % (time.monotonic() - started))
    assert starts(site) == before


def test_add_a_cluster_and_replace_the_dead_primary_under_a_writer(site):
    password = (site.path / "roles/patroni/shop.password").read_text().strip()

    def connect():
        login = {"user": "shop", "password": password, "connect_timeout": 30}
        return database.connect(site.app, "127.0.0.1", port=6432, **login)

    def can_fail_over():
        predictions = [site.cluster(scope)["Prediction"] for scope in ("patroni", "billing")]
        return all(one["FailsOver"]["Answer"] == "yes" for one in predictions)

    connect().cursor().execute(database.CREATE_TABLE)
    dead = site.hosts[13]
    with database.Inserter(
        [types.SimpleNamespace(address="0.0.0.0")], connect, pause=lambda: 0.1
    ) as writer:
        since = sql(site.primary(), "SELECT pg_postmaster_start_time()")
        output = site.enter(TUTORIAL["add-cluster"])
        print_times(site, "A second cluster")
        primaries = [site.primary(scope).address for scope in ("billing", "patroni")]
        assert printed_logins(site, output) == primaries
        assert sql(site.primary(), "SELECT pg_postmaster_start_time()") == since

        # Patroni switches over only to the synchronous standby.
        while (old := site.primary()) is not dead:
            (other,) = set(replicas(site)) - {dead}
            other.shell("systemctl stop patroni")
            switch = PATRONICTL + "switchover --force --candidate db-13"
            wait_for(switch, lambda: "Successfully" in old.shell(switch, check=False).stdout, 300)
            other.shell("systemctl start patroni")
            wait_for("the switchover", lambda: site.primary() is dead, 300)
        site.run(
            "proconsul status -wait -until=ok -until=replica=db-11 -until=replica=db-12 patroni"
        )
        wait_for("a possible failover", can_fail_over, 300)
        writer.wait_progress()
        dead.unplug()
        site.hosts.pop(13).power_off()
        new = site.boot(14)
        for scope in ("patroni", "billing"):
            site.run("proconsul status -wait -until=primary!=db-13 " + scope)
        writer.wait_progress()

        since = sql(site.primary(), "SELECT pg_postmaster_start_time()")
        output = site.enter(TUTORIAL["replace"])
        print_times(site, "A replacement")
        assert "Site dc1: OK" in output and "3 of 3 up" in output
        assert sql(site.primary(), "SELECT pg_postmaster_start_time()") == since
        writer.wait_progress()
    written = {str(commit.number) for commit in writer.commits}
    assert written <= set(sql(site.primary(), "SELECT n FROM t").split())
    wait_for("the rows", lambda: written <= set(sql(new, "SELECT n FROM t").split()), 120)
    print("%d inserts acknowledged, none lost" % len(written))
    rules = "\n".join(dynamic(new)["postgresql"]["pg_hba"])
    assert new.address in rules and dead.address not in rules
    wait_agreement(site)


def test_the_operators_edits_and_a_stopped_patroni_stay(site):
    primary, (stopped, _) = site.primary(), replicas(site)
    own = "host all all %s77/32 reject" % SUBNET
    rules = [own, *dynamic(primary)["postgresql"]["pg_hba"]]
    edit_config(primary, {"postgresql": {"pg_hba": rules, "parameters": {"work_mem": "5MB"}}})
    site.edit("max_connections = 120", 'max_connections = 130\nnetworks = ["%s64/28"]' % SUBNET)
    # This is how a replica looks in the middle of its rebuild.
    stopped.shell("systemctl stop patroni; cd /var/lib/postgresql; mv patroni before-rebuild")
    before = dynamic(primary)
    assert "max_connections: 120 -> 130" in site.apply("-dry-run")
    assert dynamic(primary) == before

    output = " ".join(site.apply().split())
    after = dynamic(primary)["postgresql"]
    assert after["pg_hba"][0] == own and SUBNET + "64/28" in str(after["pg_hba"])
    assert after["parameters"].items() >= {"work_mem": "5MB", "max_connections": 130}.items()
    assert "needs a restart for max_connections" in output
    assert sql(primary, "SHOW max_connections") == "120"
    assert "stays stopped" in output
    stopped.shell("test ! -e /var/lib/postgresql/patroni; systemctl start patroni")

    edit_config(primary, {"postgresql": {"parameters": {"max_connections": 140}}})
    site.edit("max_connections = 130", "max_connections = 120")
    before = dynamic(primary)
    assert "changes 130 to 120, but the cluster has 140" in site.apply(fails=True)
    assert dynamic(primary) == before
    edit_config(primary, {"postgresql": {"parameters": {"max_connections": 120}}})
    site.apply()


def test_a_run_fails_if_the_status_is_bad_or_the_login_fails(site):
    primary, others = site.primary(), replicas(site)
    rules = dynamic(primary)["postgresql"]["pg_hba"]
    edit_config(primary, {"postgresql": {"pg_hba": ["host all shop all reject", *rules]}})
    site.app.shell("systemctl restart pgbouncer")
    output = site.apply(IMPATIENT, fails=True)
    assert "app-21: Log in as an application would: FAILED" in output and " ssh " not in output
    edit_config(primary, {"postgresql": {"pg_hba": rules}})

    for host in others:
        host.shell("systemctl stop patroni")
    assert "the site is not healthy" in site.apply(IMPATIENT, fails=True)
    for host in others:
        host.shell("systemctl start patroni")
    site.run("proconsul status -wait")


def test_existing_data_and_foreign_files_are_left_alone(site):
    description = (site.path / "description.hcl").read_text()
    first, second = site.hosts[11], site.hosts[12]
    first.shell("pg_createcluster -p 5440 %d old" % site.version)
    for number, (host, scope) in enumerate([(11, "data"), (12, "known"), (12, "foreign")]):
        site.run("proconsul site add -database db-%d -scope %s -port 544%d" % (host, scope, number))
    assert "/old has the port 5440" in site.apply(fails=True)

    data = "/var/lib/postgresql/data"
    first.shell("cp -a /var/lib/postgresql/*/old %s; pg_dropcluster %d old" % (data, site.version))
    before = first.shell("ls -lR --full-time " + data).stdout
    site.run("proconsul kv put -token-file site/management.token service/known/initialize 1")
    second.shell("echo 'name: own' >/etc/patroni/foreign.yml")
    output = site.apply(IMPATIENT, fails=True)
    assert data + " already has data" in output and "exists without a leader" in output
    assert first.shell("ls -lR --full-time " + data).stdout == before
    assert second.shell("cat /etc/patroni/foreign.yml").stdout == "name: own\n"
    for host in (first, second):
        host.shell("! pgrep -f '/etc/patroni/(data|known|foreign)[.]yml'")

    site.run(
        "proconsul kv delete -force -token-file site/management.token service/known/initialize"
    )
    site.write("description.hcl", description)
    site.run("cp -p /etc/pgbouncer/pgbouncer.ini saved; sed -i 1d /etc/pgbouncer/pgbouncer.ini")
    assert "has settings of your own" in site.apply(fails=True)
    site.run("mv saved /etc/pgbouncer/pgbouncer.ini")


def test_a_run_that_is_killed_can_be_repeated(site):
    new = site.hosts[11], site.boot(15)
    site.run("proconsul site add -database db-15=10.0.0.15,db-11 -scope third -port 5450")
    site.kill_apply(new[1], "grep -q ' install proconsul:' /var/log/dpkg.log")
    site.kill_apply(new[1], "test -e /etc/proconsul.d/host.hcl")
    site.kill_apply(new[1], "test -e /usr/lib/postgresql")
    site.kill_apply(new[0], "test -e /etc/patroni/third.yml")
    output = site.apply()
    assert site.primary("third").address in printed_logins(site, output)
    assert len(site.cluster("third")["Members"]) == 2
