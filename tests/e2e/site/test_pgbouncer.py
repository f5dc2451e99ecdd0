"""Runs the generated pgbouncer.ini and the scripts for the roles of two clusters. Each cluster is a
PostgreSQL without Patroni, which the test names as the primary. The tests share them."""
import concurrent.futures
import contextlib
import json
import os
import pathlib
import signal

import psycopg2
import pytest

from harness import Site, blocks, database, run_program, setting_up, wait_for
from harness.host import run_as_owner
from harness.patroni import require
from harness.topics.site_files import Directory

GUIDE, UPGRADE = blocks("how-to/applications.md"), blocks("how-to/upgrade-cluster.md")
PORTS = {"shop": 5432, "old": 5433}
DESCRIPTION = """host "db" {
  address = "10.0.0.1"
  server = true
}
host "app" { uses = ["shop", "old"] }
"""
CLUSTER = """cluster "%s" {
  hosts = ["db"]
  port = %d
  rest_port = %d
  databases = %s
  configure_patroni = true
  tls = "off"
}
"""
DATABASES = {"shop": ["shop", "Web-1.0"], "old": ["archive=shop"]}
ROLES = {"shop": "shop", "Web-1.0": "shop", "archive": "old"}
ADMIN_PASSWORD = "console"


def sql(connection, statement):
    cursor = connection.cursor()
    cursor.execute(statement)
    return cursor.description and cursor.fetchall()


class Pool:
    """The database host has a second address, which stands for the next primary."""

    def __init__(self, site, directory):
        self.site, self.directory, self.process = site, directory, None
        self.db, self.app = site.add_host("db", 11), site.add_agent(name="app")
        self.addresses = [self.db.address, site.address_of(12)]

    def start_postgresql(self, scope):
        owner, data = run_as_owner(self.db.directory), "%s/%s" % (self.db.directory, scope)
        initdb = [database.pg_bin() + "/initdb", "-N", "-U", "postgres", "--no-locale", data]
        run_program(initdb, check=True, cwd="/", **owner)
        rules = "host all postgres all trust\nhost all all all scram-sha-256\n"
        self.db.write(scope + "/pg_hba.conf", rules)
        command = [database.pg_bin() + "/postgres", "-D", data, "-h", "*", "-k", "", "-B", "16MB"]
        command += ["-p", str(PORTS[scope]), "--cluster_name=" + scope]
        self.db.start(scope, *command, "--dynamic_shared_memory_type=mmap", cwd="/", **owner)
        self.name_as_primary(scope, self.db.address)
        require(scope, lambda: self.psql(scope, "SELECT 1").returncode == 0)

    def name_as_primary(self, scope, address):
        service = {"Service": scope, "Tags": ["master"], "Address": address}
        body = {"Node": "db", "Address": self.db.address, "Service": service}
        self.site.servers[0].call("PUT", "/v1/catalog/register", body)

    def psql(self, scope, script):
        command = ["psql", "-XAt", "-h", self.db.address, "-p", str(PORTS[scope]), "-U", "postgres"]
        with self.db.inside():
            return run_program(command, input=script)

    def create_roles(self, scope, on=None):
        return self.psql(on or scope, self.directory.read("roles/%s/create.sql" % scope))

    def install(self):
        """Generates PgBouncer's files, installs them as the guide does, and returns the path of the
        configuration."""
        self.directory.run("generate")
        with open(self.app.host.directory + "/userlist.txt", "a", encoding="ascii") as users:
            users.write(self.directory.read("hosts/app/pgbouncer-users.txt"))
        return self.app.host.write("pgbouncer.ini", self.directory.read("hosts/app/pgbouncer.ini"))

    def reload(self):
        count = self.process.log().count("SIGHUP")
        self.install()
        self.process.send_signal(signal.SIGHUP)
        wait_for("the reload", lambda: self.process.log().count("SIGHUP") > count)

    def start(self):
        host = self.app.host
        self.db.run("ip", "address", "add", self.addresses[1] + "/24", "dev", "eth0")
        self.app.client_address = "127.0.0.1"
        self.app.start()
        self.site.settle([self.app])
        database.start_dnsmasq(host, database.DNSMASQ + "no-resolv\nuser=root\n")
        for scope in PORTS:
            self.start_postgresql(scope)
            done = self.create_roles(scope)
            assert done.returncode == 0, done.stderr
        local = {
            "resolv_conf": host.write("resolv.conf", "nameserver 127.0.0.1\n"),
            "auth_file": host.write("userlist.txt", '"ADMIN" "%s"\n' % ADMIN_PASSWORD),
            "admin_users": "ADMIN",
        }
        self.directory.write("local/pgbouncer.ini", "".join("%s = %s\n" % i for i in local.items()))
        command = [os.environ.get("PGBOUNCER", "pgbouncer"), self.install()]
        self.process = host.start("pgbouncer", *command, **run_as_owner(host.directory))
        for role in ROLES:
            require(role, lambda: self.query("SELECT 1", role))

    def connect(self, role="shop", **options):
        password = self.directory.read("roles/%s/%s.password" % (ROLES[role], role)).strip()
        login = {"user": role, "password": password, "dbname": role, "connect_timeout": 60}
        connection = database.connect(self.app.host, "127.0.0.1", port=6432, **login | options)
        return contextlib.closing(connection)

    def query(self, statement, role="shop", **options):
        with self.connect(role, **options) as client:
            return sql(client, statement)

    def run(self, script):
        with self.app.host.inside():
            env = os.environ | {"PGPASSWORD": ADMIN_PASSWORD}
            return run_program(["sh", "-ec", script], env=env, check=True).stdout


@pytest.fixture(name="pool", scope="module")
def start_pool(tmp_path_factory):
    directory, text = Directory(pathlib.Path(tmp_path_factory.mktemp("pool"))), DESCRIPTION
    for scope, port in PORTS.items():
        text += CLUSTER % (scope, port, port + 2576, json.dumps(DATABASES[scope]))
    directory.write("description.hcl", text)
    directory.run("create")
    with Site(1, namespaces=True) as site:
        pool = Pool(site, directory)
        with setting_up():
            pool.start()
        yield pool


def has_ended(client):
    try:
        return not sql(client, "SELECT 1")
    except psycopg2.OperationalError:
        return True


# --- roles ---


def test_each_application_owns_its_database_and_nothing_else(pool):
    found = """SELECT current_setting('cluster_name'), current_database(), rolname,
        rolsuper OR rolcreaterole OR rolcreatedb OR rolreplication FROM pg_roles, pg_database
        WHERE pg_roles.oid = datdba AND datname = current_database()"""
    for role, scope in ROLES.items():
        name = "shop" if role == "archive" else role
        assert pool.query(found, role) == [(scope, name, role, False)]
        pool.query("CREATE TABLE own ()", role)
    with pytest.raises(psycopg2.OperationalError, match="permission denied for database"):
        pool.query("SELECT 1", "shop", dbname="Web-1.0")
    passwords = json.loads(pool.directory.read("secrets.json"))["passwords"].values()
    for path in pool.directory.path.glob("hosts/app/*"):
        assert not [password for password in passwords if password in path.read_text()], path


def test_the_script_changes_only_its_own_cluster_and_roles(pool):
    assert pool.create_roles("shop").returncode == 0
    assert "is for the cluster shop" in pool.create_roles("shop", on="old").stderr
    pool.psql("old", "CREATE ROLE taken PASSWORD 'theirs'")
    secret = "SELECT rolpassword FROM pg_authid WHERE rolname = 'taken'"
    before = pool.psql("old", secret).stdout
    pool.directory.edit('"archive=shop"', '"archive=shop", "taken"')
    assert "Run site/roles/old/create.sql" in pool.directory.run("generate")
    assert "the role taken exists already" in pool.create_roles("old").stderr
    assert pool.psql("old", secret).stdout == before
    pool.directory.edit(', "taken"', "")


def test_any_printable_password_works(pool, dice):
    secrets = json.loads(pool.directory.read("secrets.json"))
    password = "x%sx" % "".join(dice.sample([chr(code) for code in range(32, 127)], 95))
    secrets["passwords"]["old/role/archive"] = password
    pool.directory.write("secrets.json", json.dumps(secrets))
    pool.reload()
    assert pool.create_roles("old").returncode == 0
    pool.run(GUIDE["resume"].replace("RESUME", "RECONNECT"))  # PostgreSQL must check it too.
    assert pool.query("SELECT 1", "archive", password=password)


# --- sessions ---


def test_a_client_has_its_own_session(pool):
    """With transaction pooling, the second client's row goes into the first one's schema, and both
    get the lock."""
    with pool.connect() as first, pool.connect() as second:
        sql(first, "CREATE SCHEMA tenant")
        sql(first, "CREATE TABLE tenant.t (writer text); CREATE TABLE public.t (writer text)")
        sql(first, "SET search_path = tenant")
        sql(second, "INSERT INTO t VALUES ('second')")
        sql(first, "INSERT INTO t VALUES ('first')")
        rows = [sql(first, "SELECT writer FROM %s.t" % schema) for schema in ("tenant", "public")]
        held = [sql(client, "SELECT pg_try_advisory_lock(1)")[0][0] for client in (first, second)]
    assert rows == [[("first",)], [("second",)]]
    assert held == [True, False]


def test_only_a_new_address_ends_a_session(pool):
    with pool.connect() as client, pool.connect("archive") as other:
        sql(client, "SET search_path = kept")
        sql(other, "SET search_path = kept")
        pool.site.servers[0].call("PUT", "/v1/catalog/deregister", {"Node": "db"})
        wait_for("a missing name", lambda: "DNS lookup failed: master.old" in pool.process.log())
        pool.name_as_primary("old", pool.addresses[0])
        pool.name_as_primary("shop", pool.addresses[1])
        wait_for("the end of the session", lambda: has_ended(client), 60)
        assert require("a login", lambda: pool.query("SELECT host(inet_server_addr())")) == [
            (pool.addresses[1],)
        ]
        require("the other cluster", lambda: pool.query("SELECT 1", "archive"))
        assert sql(other, "SHOW search_path") == [("kept",)]


def test_the_client_after_the_twentieth_gets_the_manuals_error(pool):
    with contextlib.ExitStack() as stack:
        for _ in range(20):
            sql(stack.enter_context(pool.connect()), "SELECT 1")
        login = "PGPASSWORD=" + pool.directory.read("roles/shop/shop.password").strip()
        script = login + " psql -X -h 127.0.0.1 -p 6432 -U shop -c 'SELECT 1' 2>&1 || true"
        with concurrent.futures.ThreadPoolExecutor() as threads:
            psql = threads.submit(pool.run, script)
            with pytest.raises(psycopg2.OperationalError, match="server closed the connection"):
                pool.query("SELECT 1")
            assert "query_wait_timeout" in psql.result()


def test_the_guides_pause_ends_idle_sessions_and_waits_for_transactions(pool):
    with pool.connect() as idle, pool.connect() as busy:
        sql(idle, "CREATE TABLE paused (n int)")
        sql(busy, "BEGIN; INSERT INTO paused VALUES (1)")
        with concurrent.futures.ThreadPoolExecutor() as threads:
            pause = threads.submit(pool.run, GUIDE["pause"])
            wait_for("the end of the idle session", lambda: has_ended(idle), 60)
            assert not pause.done()
            sql(busy, "COMMIT")
            assert pause.result() == "PAUSE\n"
    sessions = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'shop'"
    wait_for("no session", lambda: pool.psql("shop", sessions).stdout == "0\n")
    pool.run(GUIDE["resume"])
    assert pool.query("SELECT n FROM paused") == [(1,)]


def test_an_existing_cluster_keeps_transaction_pooling_until_the_guides_step(pool):
    def modes():
        rows = pool.run(GUIDE["resume"].replace("-c RESUME", "-Atc 'SHOW POOLS'")).splitlines()
        return {row.split("|")[0]: "session" in row.split("|") for row in rows}

    attribute = UPGRADE["session.hcl"]
    pool.directory.edit("  " + attribute, "")
    assert "shop lacks " + attribute.strip() in pool.directory.run("generate")
    pool.reload()
    with pool.connect() as first, pool.connect() as second:
        assert pool.query("SELECT 1", "archive") and (modes()["shop"], modes()["archive"]) == (0, 1)
        assert int(pool.run(UPGRADE["count-clients"])) == 2
        sql(first, "CREATE TABLE moved (n int)")
        sql(first, "BEGIN; INSERT INTO moved VALUES (1)")
        pool.directory.edit('cluster "shop" {\n', 'cluster "shop" {\n' + attribute)
        pool.reload()
        sql(first, "COMMIT")
        assert sql(second, "SELECT n FROM moved") == [(1,)]
        held = [sql(client, "SELECT pg_try_advisory_lock(2)")[0][0] for client in (first, second)]
    assert held == [True, False]
