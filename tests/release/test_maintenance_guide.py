"""Follows docs/how-to/maintenance.md on a site from `proconsul site create`, while an application
writes through PgBouncer. Each procedure begins where the previous one has ended. Run pytest with -s
to see the pauses."""
import contextlib
import json
import os
import pathlib
import re
import shutil
import time
import types
from unittest import mock

import pytest
import yaml

from harness import ROOT, database, wait_for
from harness.topics.doctor import IGNORE_LOAD, OF_LOAD
from harness.topics.guides import LOGIN, TUTORIAL, GuideHost, GuideSite, guide
from harness.topics.recent_patroni import recent_patroni
from harness.topics.recent_postgresql import conda_directory
from harness.topics.site_files import install_certificates

ALIAS = "master.shop.service.consul"
CONDA = "/usr/lib/postgresql/17"
TOOLS = "PATH=%s/bin:$PATH\n" % CONDA  # Debian's clients are older than the upgraded cluster.
# Patroni prefers the modules at this path, which the stand-in for apt-get creates.
UPGRADED = "/var/lib/upgraded-patroni"
APT_GET = "#!/bin/sh\nln -s /opt/patroni %s\n" % UPGRADED
DOCTOR = "proconsul doctor -settle=0s" + IGNORE_LOAD
RESOLVER = """rm -f /etc/resolv.conf; echo 'nameserver 127.0.0.1' >/etc/resolv.conf
dnsmasq -C %s/site/dnsmasq.conf
"""
# This program brings its own libraries, in its own directory.
OTHER_PGBOUNCER = os.environ.get("PGBOUNCER")
PGBOUNCER = f"""echo '"ADMIN" "PASSWORD"' >/etc/pgbouncer/userlist.txt
cat site/hosts/app-21/pgbouncer-users.txt >>/etc/pgbouncer/userlist.txt
install -m 0644 site/hosts/app-21/pgbouncer.ini site/database-ca.pem /etc/pgbouncer/
{OTHER_PGBOUNCER or f"LD_PRELOAD={CONDA}/lib/libcares.so.2 pgbouncer"} \
    -u postgres /etc/pgbouncer/pgbouncer.ini >pgbouncer.log 2>&1 &
"""


def block(name, **replacements):
    text = guide("maintenance", name, **replacements)
    return text.replace("/usr/share/doc/proconsul/docs/how-to", "$HOME")


def assignments(name):
    """Returns the lines of a block that prepare the shell for later blocks."""
    return "".join(re.findall(r"(?m)^(?:cd |export |old=).*\n", block(name)))


class MaintainedHost(GuideHost):
    def provision(self):
        super().provision()
        for script in pathlib.Path(ROOT, "docs", "how-to").glob("cutover-*.sh"):
            shutil.copy(script, self.directory)

    def shop(self, query):
        """Like sql(), in the application's database."""
        return self.attempt("psql -h 127.0.0.1 -d shop -qAt", stdin=query).stdout.strip()

    def fence_log(self):
        return self.host.unit_log("proconsul-fence@patroni")

    def mounts(self):
        return super().mounts() | self.owner.programs

    def attempt(self, script, token=None, stdin=""):
        return super().attempt(block("variables") + script, token, stdin)


class MaintainedSite(GuideSite):
    """`scope` is the cluster that the application uses, and that runs on the "db" hosts."""

    host_class = MaintainedHost

    def __init__(self, programs):
        super().__init__()
        self.programs, self.scope, self.commits = programs, "patroni", []
        self.disconnects = 0

    def pgbouncer(self, command):
        """Each of the commands that ends the application's session causes one error."""
        if command == "PAUSE":
            assert self.app.run(guide("applications", "pause")) == "PAUSE\n"
        else:
            self.app.run(guide("applications", "resume", RESUME=command))
        self.disconnects += command != "RESUME"

    def edit_description(self, pattern, replacement):
        path = self.app.directory / "site/description.hcl"
        text, count = re.subn(pattern, replacement, path.read_text())
        assert count > 0, pattern
        path.write_text(text)
        return self.app.run("proconsul site generate")

    def install_files(self, host):
        shutil.rmtree(host.directory / "files", ignore_errors=True)
        shutil.copytree(self.files(host), host.directory / "files")
        host.run("cd files\n" + guide("deploy", "install"))

    def install_fence(self, host, scope, member):
        """Installs the generated file, for a member that may have another name than its host."""
        text = (self.files(host) / ("fence-%s.conf" % scope)).read_text()
        script = "install -o postgres -m 0600 /dev/stdin /etc/patroni/fence-{0}.conf\n"
        script += "systemctl restart proconsul-fence@{0}"
        host.run(script.format(scope), stdin=text.replace('"%s"' % host.name, '"%s"' % member))

    def generated(self, host, scope):
        """Returns the host's generated settings for Patroni."""
        settings = yaml.safe_load((self.files(host) / ("patroni-%s.yml" % scope)).read_text())
        del settings["restapi"]  # The complete file already has the generated setting.
        return settings

    def primary(self, scope=None):
        name = "master.%s.service.consul" % (scope or self.scope)

        def named():
            addresses = self.app.lookup(name)
            return [host for host in self.running if addresses == [host.address]]

        (host,) = wait_for(name, named, 180)
        wait_for("the promotion", lambda: host.sql("SELECT pg_is_in_recovery()") == "f", 60)
        return host

    def replicas(self):
        primary = self.primary()
        return [host for host in self.of("db") if host is not primary]

    def wait_ok(self, *scopes):
        """Waits until the status is OK, and lists exactly these clusters with all their members."""
        expected = {scope: 1 for scope in scopes} | {self.scope: len(self.of("db"))}

        def ok():
            status = self.app.api("/v1/operator/status")
            problems = [one for one in status["Problems"] if one.get("Code") not in OF_LOAD]
            found = {
                one["Name"]: len(one["Members"])
                for one in status["Clusters"]
                if one["Status"] == "ok"
            }
            if problems or found != expected or not status["Current"]:
                raise ValueError(self.app.attempt("proconsul status").stdout)
            return True

        def no_findings():
            done = self.app.attempt(DOCTOR)
            if done.returncode != 0:
                raise ValueError(done.stdout + done.stderr)
            return True

        wait_for("the status OK", ok, 120)
        wait_for("no findings", no_findings, 90)

    @contextlib.contextmanager
    def procedure(self, name, errors=False, others=()):
        """Writes during the block. Fails if a row is lost, if the status is not OK afterwards, or
        if an insert fails other than through a pause or reload of PgBouncer, unless `errors` is
        set. `others` are the further clusters at the end."""

        def connect():
            return database.connect(self.app.host, "127.0.0.1", port=6432, user="shop", **LOGIN)

        self.disconnects = 0
        members = [types.SimpleNamespace(address="0.0.0.0")]
        with database.Inserter(members, connect, pause=lambda: 0.1, commits=self.commits) as writer:
            began = time.monotonic()
            yield writer
            writer.wait_progress()
            self.wait_ok(*others)
            print("%s: the longest pause was %.1f s" % (name, writer.longest_gap(began)))
        stored = set(map(int, self.primary().shop("SELECT n FROM t").split()))
        assert [commit.number for commit in self.commits if commit.number not in stored] == []
        assert errors or writer.errors <= self.disconnects


@contextlib.contextmanager
def running_site():
    conda = conda_directory()
    with recent_patroni() as modules, mock.patch.dict(os.environ, PYTHONPATH=UPGRADED):
        programs = {conda: CONDA, modules: "/opt/patroni"}
        if OTHER_PGBOUNCER:
            programs[os.path.dirname(OTHER_PGBOUNCER)] = os.path.dirname(OTHER_PGBOUNCER)
        with MaintainedSite(programs) as site:
            site.deploy()
            primary = site.wait_primary()
            site.create_roles(primary)
            primary.shop(
                "SET ROLE shop; CREATE TABLE t (writer text, n int, id serial PRIMARY KEY)"
            )
            site.app.run(
                "mkdir -p site/local; cat >site/local/pgbouncer.ini\n"
                "proconsul site generate\n" + RESOLVER % site.app.directory + PGBOUNCER,
                stdin="admin_users = ADMIN\nquery_wait_timeout = 0\nclient_login_timeout = 0\n",
            )
            wait_for("PgBouncer", lambda: site.app.attempt(TUTORIAL["primary"]).returncode == 0, 60)
            if not OTHER_PGBOUNCER:
                libraries = site.app.run("grep libcares /proc/$(pidof pgbouncer)/maps")
                assert all(CONDA in line for line in libraries.splitlines())
            site.wait_ok()
            yield site


def upgrade_patroni(site):
    def has_major(host, major):
        script = "proconsul kv get service/patroni/members/" + host.name
        return '"version":"%d.' % major in site.app.attempt(script).stdout

    primary = site.primary()
    started = primary.sql("SELECT pg_postmaster_start_time()")
    with site.procedure("Upgrade Patroni"):
        primary.run(block("pause"))
        for host in (*site.replicas(), primary):
            assert has_major(host, 3)
            (host.directory / "bin/apt-get").write_text(APT_GET)
            host.run(block("upgrade-patroni"))
            wait_for("Patroni 4", lambda: has_major(host, 4), 60)
        primary.run(block("resume"))
    assert site.primary().sql("SELECT pg_postmaster_start_time()") == started


def upgrade_postgresql(site):
    primary, replicas = site.primary(), site.replicas()
    logs = {host: len(host.fence_log()) for host in site.of("db")}
    with site.procedure("Upgrade PostgreSQL"):
        primary.run(block("check-upgrade"))
        site.pgbouncer("PAUSE")
        for host in replicas:
            host.run("systemctl stop patroni")
        primary.run(assignments("check-upgrade") + block("identifier"))

        # The replica in the key `sync` would win the lock, because no other member runs.
        began = time.monotonic()
        for host in replicas:
            with host.patroni_logs("system ID mismatch"):
                host.run("systemctl start patroni")
            host.run("systemctl stop patroni")
            assert host.sql("SELECT 1") == ""
        assert site.app.attempt("proconsul kv get service/patroni/leader").returncode != 0
        print("Starting the old replicas has added %.1f s" % (time.monotonic() - began))

        primary.run(assignments("check-upgrade") + block("upgrade-primary"))
        site.app.run(block("wait-primary"))
        site.pgbouncer("RESUME")
        assert site.primary() is primary
        primary.sql("ANALYZE")
        for host in replicas:
            host.run(block("upgrade-replica"))
            host.run("grep -x 15 /var/lib/postgresql/patroni.15/PG_VERSION")
        site.wait_primary(primary)
        site.wait_fenced()
    assert not any("stopping PostgreSQL" in host.fence_log()[logs[host] :] for host in logs)
    assert {host.sql("SHOW server_version_num")[:2] for host in site.of("db")} == {"17"}


def create_an_alias(site):
    with site.procedure("Create an alias"):
        site.app.run(block("alias"))
        site.edit_description(r'(cluster "patroni" {)', r'\1\n  alias = "shop"')
        for host in site.of("db"):
            install_certificates(site.files(host), host.directory / "etc" / "patroni")
            with host.patroni_logs("Reloading PostgreSQL configuration"):
                host.run("systemctl reload patroni")
        site.app.run("install -m 0644 site/hosts/app-21/pgbouncer.ini /etc/pgbouncer/")
        site.pgbouncer("RELOAD")
    assert ALIAS in site.app.run("psql -h 127.0.0.1 -p 6432 -U ADMIN -c 'SHOW DATABASES' pgbouncer")


def fail_over_behind_the_alias(site):
    """c-ares 1.34 caches a response without an address for an hour, unless it has a record with a
    lower TTL. The CNAME must be such a record."""
    old = site.primary()
    with site.procedure("Fail over", errors=True) as writer:
        site.running.remove(old)
        old.kill()
        bare = "master.patroni.service.consul.\n"
        wait_for("a bare CNAME", lambda: site.app.run("dig +short " + ALIAS) == bare, 60)
        log = site.app.directory / "pgbouncer.log"
        wait_for("a lookup by PgBouncer", lambda: "DNS lookup failed: " + ALIAS in log.read_text())
        writer.wait_progress()
        old.run("systemctl start proconsul.socket proconsul.service patroni")
        site.running.append(old)


def stop_member(host, scope):
    member = yaml.safe_load((host.directory / "etc/patroni/config.yml").read_text())["name"]
    host.run(block("stop"))
    if host.run("python3 -c 'import consul; print(consul.__version__)'").startswith("0.7."):
        host.run(block("deregister", SCOPE=scope, MEMBER=member))
    assert "%s/%s" % (scope, member) not in host.api("/v1/agent/services")


def rename_a_member_and_its_host(site):
    host = site.primary()
    old_name = host.name
    with site.procedure("Rename"):
        site.pgbouncer("PAUSE")
        assert "Successfully switched over" in host.run(TUTORIAL["switchover"])
        site.pgbouncer("RESUME")
        stop_member(host, "patroni")
        site.edit_description(old_name, "db-renamed")
        host.name = "db-renamed"
        site.install_files(host)
        host.run("systemctl restart proconsul")
        host.edit_patroni(lambda config: config.update(site.generated(host, "patroni")))
        host.edit_patroni(lambda config: config.update(name="renamed"))
        site.install_fence(host, "patroni", "renamed")
        host.run("systemctl start patroni")
        site.app.run(guide("deploy", "revoke", NAME=old_name), token="")
        (lost,) = wait_for(
            "the old name", lambda: site.app.api("/v1/operator/patroni")[0]["LostMembers"], 90
        )
        site.app.run(block("dismiss", SCOPE="patroni", OLD=lost["Name"]))
    (cluster,) = site.app.api("/v1/operator/patroni")
    assert not cluster["LostMembers"]
    assert ("renamed", "db-renamed") in {(one["Name"], one["Node"]) for one in cluster["Members"]}


def add_cluster(site, scope, spare):
    """Makes a spare host the only one of a new cluster, and returns it. Patroni is not started.
    The cluster is described as the guide describes `green`."""
    host = site.named[spare]
    host.name, host.roles = scope + "-1", set()
    description = block("green.hcl", green=scope, **{"10.0.0.14": host.address})
    if scope != "green":
        description = re.sub(r"(?m)^ *alias.*\n", "", description)
    site.app.run("cat >>site/description.hcl; proconsul site generate", stdin=description)
    site.give_passwords()
    site.install_files(host)
    host.write_patroni((site.files(host) / ("config-%s.yml" % scope)).read_text())
    install_certificates(site.files(host), host.directory / "etc" / "patroni")
    site.install_fence(host, scope, host.name)
    host.run(RESOLVER % site.app.directory)
    site.running.append(host)
    return host


def add_rules(site, text):
    """Puts rules first in the dynamic pg_hba of the application's cluster."""
    primary, rules = site.primary(), yaml.safe_load(text)
    present = yaml.safe_load(primary.run("patronictl show-config"))["postgresql"]["pg_hba"]
    change = {"postgresql": {"pg_hba": rules + present}}
    primary.run("patronictl edit-config --force --apply -", stdin=json.dumps(change))
    for host in site.of("db"):
        query = "SELECT pg_read_file($$pg_hba.conf$$)"
        wait_for("the rules", lambda: rules[-1] in host.sql(query), 60)


def prepare_the_old_cluster(site):
    def pending():
        members = json.loads(blue.run("patronictl list -f json"))
        return all(member.get("Pending restart") for member in members)

    blue = site.primary()
    blue.run("patronictl edit-config --force --apply -", stdin=block("logical"))
    wait_for("the pending restart", pending, 120)
    blue.run("patronictl restart --force patroni")
    add_rules(site, block("pg_hba"))
    site.wait_ok("green")
    assert site.primary() is blue


def assert_fenced(site, member):
    """An application may log in as Patroni's superuser. `admin` is another superuser."""
    with pytest.raises(database.psycopg2.OperationalError, match="pg_hba.conf rejects"):
        database.connect(site.app.host, member.address, user="shop", **LOGIN)
    for host, user in (site.app, "postgres"), (member, "admin"):
        with pytest.raises(database.psycopg2.OperationalError, match="pg_hba.conf rejects"):
            database.connect(host.host, member.address, user=user, dbname="postgres", **LOGIN)
    assert "read-only" in member.attempt("psql -h 127.0.0.1 -d shop -c 'DELETE FROM t'").stderr


def fail_over_behind_the_fence(site):
    """The old primary writes WAL while it is cut off, so it can return only through pg_rewind."""
    old = site.primary()
    with old.patroni_logs("pg_rewind exit code=0"):
        old.host.cut()
        assert old.sql("CHECKPOINT") == "CHECKPOINT"
        others = [[host.address] for host in site.of("db") if host is not old]
        wait_for("a new primary", lambda: site.app.lookup() in others, 180)
        assert_fenced(site, site.primary())
        old.host.reconnect()
    site.wait_successor(old)
    for host in site.of("db"):
        assert_fenced(site, host)


def move_to_a_new_cluster(site):
    def run(*names):
        return green.run(TOOLS + assignments("subscribe") + "".join(map(block, names)))

    green, blue = add_cluster(site, "green", "db-14"), site.primary()
    green.run("systemctl start patroni")
    prepare_the_old_cluster(site)
    site.create_roles(green, "green")
    for host in (blue, green):
        assert host.sql("CREATE ROLE admin LOGIN SUPERUSER PASSWORD $$PASSWORD$$") == "CREATE ROLE"

    with site.procedure("Go back from a cut-over", others=["green"]) as writer, site.undisturbed():
        run("subscribe", "wait-copy")
        site.pgbouncer("PAUSE")
        run("fence")
        assert_fenced(site, blue)
        blue.run("old=localhost\n" + block("unfence"))
        site.pgbouncer("RESUME")
        writer.wait_progress()
        run("unsubscribe")
    start_over(site, green, "green")
    site.create_roles(green, "green")
    assert green.sql("CREATE ROLE admin LOGIN SUPERUSER PASSWORD $$PASSWORD$$") == "CREATE ROLE"

    with site.procedure("Move to a new cluster") as writer:
        with site.undisturbed():
            run("subscribe", "wait-copy")
            # These clients bypass PgBouncer.
            direct = [
                database.connect(site.app.host, one.address, **LOGIN) for one in site.of("db")
            ]
            site.pgbouncer("PAUSE")
            run("fence", "move-alias")
            site.app.run(block("wait-alias"))
            site.pgbouncer("RESUME")
            writer.wait_progress()
            for connection in direct:
                with pytest.raises(database.psycopg2.OperationalError):
                    connection.cursor().execute("SELECT 1")
            assert_fenced(site, blue)
        fail_over_behind_the_fence(site)
        site.edit_description(r'uses = \["patroni"\]', 'uses = ["green"]')
        remove_a_cluster(site, "patroni", [*site.replicas(), site.primary()])
        site.scope, green.roles = "green", {"db"}


def delete_keys(host, scope):
    host.run(block("remove", SCOPE=scope), stdin=scope + "\nYes I am aware\n")


def start_over(site, host, scope):
    host.run("systemctl stop patroni; rm -r /var/lib/postgresql/" + scope)
    delete_keys(host, scope)
    host.run("systemctl start patroni")
    assert site.primary(scope).sql("SELECT to_regrole($$shop$$) IS NULL") == "t"
    site.wait_ok(scope)


def remove_a_cluster(site, scope, members):
    for host in members:
        stop_member(host, scope)
        host.run("systemctl disable patroni; systemctl disable --now proconsul-fence@" + scope)
        host.run("rm -f /etc/proconsul.d/db-replica.hcl; systemctl reload proconsul")
        host.roles.discard("db")
    assert site.app.attempt("proconsul status").returncode != 0
    delete_keys(members[0], scope)
    site.edit_description(r'cluster "%s" {[^}]*}' % scope, "")
    site.app.run(block("revoke"), token="")


def make_a_staging_copy_and_start_over(site):
    with site.procedure("Staging copy, start over, remove"):
        host = add_cluster(site, "staging", "app-22")
        add_rules(site, block("copy-rule", ADDRESS=host.address))
        host.run(TOOLS + block("copy") + "systemctl start patroni")
        assert site.primary("staging") is host
        site.wait_ok("staging")
        assert site.primary().address not in host.run("patronictl show-config")
        site.create_roles(host, "staging")
        assert host.shop("DELETE FROM t RETURNING n")

        start_over(site, host, "staging")
        remove_a_cluster(site, "staging", [host])


def test_all_procedures_keep_every_row_and_end_with_a_good_status():
    with running_site() as site:
        upgrade_patroni(site)
        create_an_alias(site)
        fail_over_behind_the_alias(site)
        rename_a_member_and_its_host(site)
        upgrade_postgresql(site)  # The cluster is now on timeline 3, and pg_upgrade resets that.
        site.primary().run(block("drop-slots"))  # The renamed member has left a slot.
        move_to_a_new_cluster(site)
        make_a_staging_copy_and_start_over(site)


def test_the_tutorials_site_moves_to_a_new_cluster():
    """The old cluster still has Debian's Patroni and PostgreSQL."""
    with running_site() as site:
        create_an_alias(site)
        move_to_a_new_cluster(site)
