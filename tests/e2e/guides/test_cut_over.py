"""Runs the cut-over of docs/how-to/maintenance.md between two PostgreSQL servers without Patroni.
The shell goes on after an error, as an operator's does. tests/release/test_maintenance_guide.py
covers Patroni, the alias and the failover."""
import contextlib
import os
import pathlib
import re
import shlex
import tempfile

import psycopg2
import psycopg2.extras
import pytest

from harness import ROOT, Process, blocks, run_program, setting_up, wait_for
from harness.database import pg_bin
from harness.host import run_as_owner

OLD, NEW, POOL = "127.0.0.2", "127.0.0.3", "127.0.0.4"
READY = "Ready to move the alias"
SCHEMA = """CREATE TABLE t (id serial PRIMARY KEY); ALTER TABLE t OWNER TO app;
INSERT INTO t DEFAULT VALUES"""
ROLES = """CREATE ROLE app LOGIN; CREATE ROLE admin LOGIN SUPERUSER REPLICATION; CREATE ROLE former;
CREATE ROLE replicator LOGIN REPLICATION; CREATE ROLE rewinder LOGIN;
GRANT EXECUTE ON FUNCTION pg_read_binary_file(text) TO rewinder"""
INSERT = "INSERT INTO t DEFAULT VALUES RETURNING id"
LOGINS = "SELECT string_agg(rolname, ' ' ORDER BY rolname) FROM pg_roles WHERE rolcanlogin"
COPIED = "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel"
INTERCEPTOR = """#!/bin/sh
case "$*" in {pattern})
    rm "$0.once" 2>/dev/null && (cd "${{0%/bin/psql}}" && {commands}) </dev/null >"$0.log" 2>&1
esac
exec {bin}/psql "$@"
"""


def connect(address, user="postgres", dbname="postgres"):
    connection = psycopg2.connect(host=address, user=user, dbname=dbname)
    connection.autocommit = True
    return contextlib.closing(connection)


def sql(address, statement, **login):
    """Returns the first value of the result, if there is one."""
    with connect(address, **login) as connection:
        cursor = connection.cursor()
        cursor.execute(statement)
        return cursor.fetchone()[0] if cursor.description else None


def psql(address, statement):
    """Returns the shell command for a statement."""
    return shlex.join(["psql", "-h", address, "-c", statement])


class Clusters:
    """Two servers with the same roles. The old one has the table `t` with one row."""

    def __init__(self, directory):
        self.directory = directory
        path = "%s/bin:%s:/usr/sbin:/usr/bin:/bin" % (directory, pg_bin())
        self.env = {"PATH": path, "PGUSER": "postgres", "PGPASSWORD": "unused"}
        self.env["PGCTLTIMEOUT"] = "240"
        self.options = {"cwd": directory, "env": self.env, **run_as_owner(directory)}

    def program(self, *command):
        run_program(command, check=True, timeout=300, **self.options)

    def start(self, address):
        settings = "-h %s -k '' -c wal_level=logical -c fsync=off" % address
        settings += " -c max_prepared_transactions=1 -c wal_retrieve_retry_interval=200ms"
        self.program("pg_ctl", "-D", address, "-l", address + ".log", "-o", settings, "start")

    def stop(self, address):
        run_program(["pg_ctl", "-D", address, "-m", "immediate", "stop"], **self.options)

    def paste(self, *names, database="postgres", seconds=200):
        """Runs the guide's blocks, and returns all output. `seconds` limits the script's waits."""
        guide = blocks("how-to/maintenance.md")
        script = "".join(re.findall(r"(?m)^(?:export |old=).*\n", guide["subscribe"]))
        script += "".join(guide[name] for name in names)
        script = re.sub("export PGSSLMODE.*\n", "", script)  # These clusters have no TLS.
        script = script.replace("master.patroni.service.consul", OLD)
        script = script.replace("master.green.service.consul", NEW)
        script = script.replace("PGDATABASE=shop\n", "PGDATABASE=%s\n" % database)
        script = script.replace("/usr/share/doc/proconsul/docs/how-to", self.directory)
        for path in pathlib.Path(ROOT, "docs", "how-to").glob("cutover-*.sh"):
            text = path.read_text(encoding="utf-8").replace("+ 30))", "+ %d))" % seconds)
            text = text.replace("PGCONNECT_TIMEOUT=10", "PGCONNECT_TIMEOUT=200")
            text = text.replace("lock_timeout=30s", "lock_timeout=200s")
            pathlib.Path(self.directory, path.name).write_text(text, encoding="utf-8")
        shell = "proconsul() { echo 'the alias is registered'; }\n" + script
        done = run_program(["bash"], input=shell, env=self.env, timeout=300, check=False)
        return done.stdout + done.stderr

    def intercept(self, pattern, commands):
        """Runs shell commands just before the first psql whose arguments match the pattern."""
        os.mkdir(self.directory + "/bin")
        with open(self.directory + "/bin/psql", "w", encoding="utf-8") as script:
            script.write(INTERCEPTOR.format(pattern=pattern, commands=commands, bin=pg_bin()))
        os.chmod(script.name, 0o755)
        os.close(os.open(script.name + ".once", os.O_CREAT))

    def assert_stops_before_the_fence(self, message, seconds=200):
        logins = sql(OLD, LOGINS)
        output = self.paste("fence", "move-alias", seconds=seconds)
        assert message in output and READY not in output and "registered" not in output, output
        assert sql(OLD, LOGINS) == logins and sql(OLD, INSERT, user="app")


@pytest.fixture(name="clusters")
def two_clusters():
    if os.geteuid() != 0:
        pytest.skip("because the fixed addresses need a network namespace, and therefore root")
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        clusters = Clusters(directory)
        with setting_up():
            clusters.program("initdb", "-N", "-A", "trust", "-U", "postgres", OLD)
            clusters.program("cp", "-a", OLD, NEW)
            for address in (OLD, NEW):
                stack.callback(clusters.stop, address)
                clusters.start(address)
                sql(address, ROLES)
            sql(OLD, SCHEMA)
        yield clusters


@contextlib.contextmanager
def pooler(clusters):
    """Runs a PgBouncer at POOL that stays with the old cluster. PGBOUNCER can name the program."""
    files = {
        "users": '"app" ""\n"admin" ""\n"postgres" ""\n',
        "pgbouncer.ini": "[databases]\npostgres = host=%s\n[pgbouncer]\nlisten_addr = %s\n"
        "listen_port = 5432\nunix_socket_dir =\nauth_type = trust\nauth_file = users\n"
        "pool_mode = transaction\nquery_wait_timeout = 3\nserver_login_retry = 0.1\n" % (OLD, POOL),
    }
    for name, text in files.items():
        with open(os.path.join(clusters.directory, name), "w", encoding="utf-8") as file:
            file.write(text)
    command = [os.environ.get("PGBOUNCER", "pgbouncer"), "-q", "pgbouncer.ini"]
    with Process("pgbouncer", command, clusters.directory + "/pgbouncer.log", **clusters.options):
        yield


@contextlib.contextmanager
def stalled_consumer(user):
    """Holds a logical replication connection to the old cluster, and confirms only one position."""
    factory = psycopg2.extras.LogicalReplicationConnection
    connection = psycopg2.connect(
        host=OLD, user=user, dbname="postgres", connection_factory=factory
    )
    with contextlib.closing(connection):
        cursor = connection.cursor()
        cursor.execute("SET wal_sender_timeout = 0")
        cursor.create_replication_slot("stalled", output_plugin="pgoutput")
        options = {"proto_version": "1", "publication_names": "cutover"}
        cursor.start_replication("stalled", options=options)
        cursor.send_feedback(write_lsn=1, flush_lsn=1, apply_lsn=1, force=True)
        yield


def test_no_application_writes_after_the_fence(clusters):
    """PgBouncer 1.26 restores a session's settings, so a fence must not be a mere default."""
    users = ("app", "admin", "postgres")
    with pooler(clusters), connect(OLD, "admin") as direct:
        for user in users:
            wait_for("the pool", lambda: sql(POOL, INSERT, user=user), errors=(psycopg2.Error,))
        clusters.paste("subscribe", "wait-copy")
        direct.cursor().execute(INSERT + "; BEGIN; " + INSERT)
        output = clusters.paste("fence", "move-alias")
        assert READY in output and "registered" in output, output
        with pytest.raises(psycopg2.OperationalError):
            direct.cursor().execute("SELECT 1")
        for user in users * 2:
            with pytest.raises(psycopg2.Error):
                sql(POOL, INSERT, user=user)
    assert sql(OLD, LOGINS) == "postgres replicator rewinder"
    for statement in (INSERT, "DELETE FROM t", "TRUNCATE t", "CREATE TABLE u ()"):
        with pytest.raises(psycopg2.errors.ReadOnlySqlTransaction):
            sql(OLD, "SET session_replication_role = replica; " + statement)
    rows = "SELECT array_agg(id ORDER BY id) FROM t"
    assert sql(NEW, rows) == sql(OLD, rows)
    assert sql(NEW, INSERT, user="app") > max(sql(OLD, rows))
    assert "the alias has moved" in clusters.paste("unfence")
    assert sql(OLD, LOGINS) == "postgres replicator rewinder"


def test_a_table_whose_copy_fails_stops_the_cut_over(clusters):
    """The subscription's slot advances although one table is still empty."""
    sql(OLD, "CREATE TABLE u AS SELECT 0 n; ALTER TABLE u ADD CHECK (n > 0) NOT VALID")
    clusters.paste("subscribe")
    wait_for("the other table", lambda: sql(NEW, "SELECT count(*) FROM t") == 1, 120)
    clusters.assert_stops_before_the_fence("public.u|")


@pytest.mark.deep
def test_whatever_green_would_lack_stops_the_cut_over(clusters):
    clusters.assert_stops_before_the_fence("public.t|")
    clusters.paste("subscribe", "wait-copy")
    table, drop = "CREATE TABLE u (n int)", "DROP TABLE u"
    publish = "ALTER PUBLICATION cutover SET (publish = 'insert, update, %struncate')"
    subscription = "ALTER SUBSCRIPTION cutover_postgres "
    for addresses, change, undo, message in [
        ([OLD], table, drop, "public.u|"),
        ([OLD, NEW], table, drop, "public.u|"),
        ([OLD, NEW], "CREATE UNLOGGED TABLE u (n int)", drop, "unlogged table public.u"),
        ([OLD], "CREATE MATERIALIZED VIEW u AS TABLE t", "DROP MATERIALIZED VIEW u", "public.u|"),
        ([NEW], "ALTER TABLE t ADD n int", "ALTER TABLE t DROP n", "public.t|"),
        ([OLD], "SELECT lo_create(1)", "SELECT lo_unlink(1)", "large objects"),
        ([OLD], "BEGIN; PREPARE TRANSACTION 'x'", "COMMIT PREPARED 'x'", "transaction x"),
    ]:
        for address in addresses:
            sql(address, change)
        clusters.assert_stops_before_the_fence(message)
        for address in addresses:
            sql(address, undo)

    sql(OLD, publish % "")
    clusters.assert_stops_before_the_fence("not caught up:\ngreen", 5)
    sql(OLD, publish % "delete, ")

    for address in (OLD, NEW):
        sql(address, "SELECT pg_create_physical_replication_slot('absent', true)")
        clusters.assert_stops_before_the_fence("not caught up:\nabsent", 5)
        sql(address, "SELECT pg_drop_replication_slot('absent')")

    sql(NEW, subscription + "DISABLE")
    active = "SELECT active FROM pg_replication_slots"
    wait_for("the end of the subscription", lambda: not sql(OLD, active), 120)
    sql(OLD, INSERT)
    clusters.assert_stops_before_the_fence("not caught up:\ngreen", 5)
    sql(NEW, subscription + "ENABLE")

    clusters.stop(NEW)
    clusters.assert_stops_before_the_fence("Connection refused")
    clusters.program("touch", NEW + "/standby.signal")
    clusters.start(NEW)
    clusters.program("pg_ctl", "-D", NEW, "promote")
    clusters.assert_stops_before_the_fence("green has failed over")
    sql(NEW, "COMMENT ON SUBSCRIPTION cutover_postgres IS NULL")
    clusters.assert_stops_before_the_fence("green has failed over")


@pytest.mark.deep
def test_the_remedy_for_a_new_table_and_a_second_attempt(clusters):
    clusters.paste("subscribe", "wait-copy")
    clusters.intercept("*pg_terminate*", psql(OLD, "CREATE TABLE u AS SELECT 1 n"))
    assert "public.u|" in clusters.paste("fence", "unfence")
    sql(OLD, INSERT, user="app")
    sql(NEW, "CREATE TABLE u (n int)")
    sql(NEW, "ALTER SUBSCRIPTION cutover_postgres REFRESH PUBLICATION")
    assert READY in clusters.paste("wait-copy", "fence")
    assert sql(NEW, "SELECT count(*) FROM t, u") == 2


@pytest.mark.deep
def test_all_databases_move_with_their_views_and_sequences(clusters):
    schema = """CREATE SCHEMA "It's"; SET search_path = "It's";
    CREATE TABLE p (n int) PARTITION BY LIST (n); CREATE TABLE q PARTITION OF p DEFAULT;
    CREATE VIEW v AS SELECT 1 n; CREATE MATERIALIZED VIEW a AS TABLE v;
    CREATE MATERIALIZED VIEW b AS TABLE p; CREATE OR REPLACE VIEW v AS TABLE b;
    CREATE MATERIALIZED VIEW unused AS SELECT 1 / (n - 7) FROM p WITH NO DATA;
    CREATE SEQUENCE s; ALTER SEQUENCE s RESTART 100; INSERT INTO p VALUES (7)"""
    for address in (OLD, NEW):
        sql(address, "CREATE DATABASE shop")
        sql(address, "CREATE DATABASE empty")
    sql(OLD, schema, dbname="shop")
    clusters.paste("subscribe", "wait-copy")
    clusters.assert_stops_before_the_fence("Stopped in shop")
    output = clusters.paste("subscribe", "wait-copy", "fence", database="shop")
    assert READY in output, output
    query = """SET search_path = "It's"; SELECT ARRAY[n, nextval('s')] FROM a"""
    assert sql(NEW, query, dbname="shop") == [7, 100]
    assert sql(NEW, "SELECT count(*) FROM t") == 2
    assert sql(NEW, "SELECT count(*) FROM pg_subscription") == 0


@pytest.mark.deep
@pytest.mark.parametrize(
    "moment, address, statement, message",
    [
        ("*pg_terminate*", OLD, "CREATE TABLE u ()", "public.u|"),
        ("*relispopulated*", NEW, "DROP FUNCTION f CASCADE", "does not exist"),
    ],
    ids=["late table", "failed refresh"],
)
def test_the_way_back_from_the_middle(clusters, moment, address, statement, message):
    sql(OLD, "CREATE FUNCTION f() RETURNS int RETURN 1; CREATE MATERIALIZED VIEW m AS SELECT f()")
    logins = sql(OLD, LOGINS)
    clusters.paste("subscribe", "wait-copy")
    clusters.intercept(moment, psql(address, statement))
    output = clusters.paste("fence", "move-alias")
    assert message in output and READY not in output and "registered" not in output, output
    assert sql(OLD, LOGINS) != logins

    assert "ERROR" not in clusters.paste("unfence", "unfence")
    assert sql(OLD, LOGINS) == logins
    sql(OLD, "CREATE TABLE later ()")
    last = sql(OLD, INSERT, user="app")
    wait_for("the subscription", lambda: sql(NEW, "SELECT max(id) FROM t") == last, 120)

    assert "ERROR" not in clusters.paste("unsubscribe")
    assert sql(NEW, "SELECT count(*) FROM pg_subscription") == 0
    for view in ("pg_replication_slots", "pg_publication"):
        assert sql(OLD, "SELECT count(*) FROM " + view) == 0


@pytest.mark.deep
def test_the_way_back_after_the_script_and_without_green(clusters):
    """Rows that arrive after the way back are not replicated, so the alias must not move."""
    assert READY in clusters.paste("subscribe", "wait-copy", "fence")
    assert "registered" not in clusters.paste("unfence", "move-alias")
    clusters.assert_stops_before_the_fence("public.t|")
    sql(OLD, "SELECT pg_create_logical_replication_slot('cutover_postgres', 'pgoutput')")
    clusters.stop(NEW)
    clusters.paste("unsubscribe")
    assert sql(OLD, "SELECT count(*) FROM pg_replication_slots") == 0


@pytest.mark.deep
def test_a_failover_of_green_during_the_refresh_stops_the_cut_over(clusters):
    """Green's new primary may lack the last rows and the values of the sequences."""
    clusters.paste("subscribe", "wait-copy")
    pg_ctl = "runuser -u postgres -- pg_ctl -D %s -l %s.log " % (NEW, NEW)
    commands = ["touch %s/standby.signal" % NEW, pg_ctl + "restart", pg_ctl + "promote"]
    clusters.intercept("*relispopulated*", " && ".join(commands))
    output = clusters.paste("fence", "move-alias")
    assert "green has failed over" in output and "registered" not in output, output


@pytest.mark.deep
def test_a_database_that_appears_before_the_fence_stops_the_cut_over(clusters):
    clusters.paste("subscribe", "wait-copy")
    commands = psql(OLD, "CREATE DATABASE late") + " && "
    commands += psql(OLD, "CREATE TABLE u AS SELECT 1 n") + " -d late"
    clusters.intercept("*pg_terminate*", commands)
    output = clusters.paste("fence", "move-alias")
    assert "late" in output and READY not in output and "registered" not in output, output


@pytest.mark.deep
def test_unusual_tables_move_with_all_their_rows(clusters):
    """The rule makes an INSERT succeed without running any trigger of its table."""
    schema = """CREATE TABLE "a%s b" (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
        twice int GENERATED ALWAYS AS (id * 2) STORED) PARTITION BY RANGE (id);
    CREATE TABLE part PARTITION OF "a%s b" DEFAULT; INSERT INTO "a%s b" DEFAULT VALUES;
    CREATE TABLE closed (n int); CREATE RULE r AS ON INSERT TO closed DO INSTEAD NOTHING"""
    sql(OLD, schema)
    output = clusters.paste("subscribe", "wait-copy", "fence")
    assert READY in output, output
    insert = 'INSERT INTO "a%s b" DEFAULT VALUES'
    for statement in (insert, "DELETE FROM part"):
        with pytest.raises(psycopg2.errors.ReadOnlySqlTransaction):
            sql(OLD, statement)
    sql(NEW, insert)
    assert sql(NEW, "SELECT array_agg(twice ORDER BY id) FROM part") == [2, 4]


@pytest.mark.deep
def test_the_rows_of_an_extension_are_copied_once(clusters):
    """CREATE EXTENSION fills such tables on green, as PostGIS does. Users add their own rows."""
    extension = """CREATE TABLE keyed (n int PRIMARY KEY); CREATE TABLE plain (n int);
    INSERT INTO keyed VALUES (1); INSERT INTO plain VALUES (1);
    ALTER EXTENSION plpgsql ADD TABLE keyed; ALTER EXTENSION plpgsql ADD TABLE plain"""
    for address in (OLD, NEW):
        sql(address, extension)
    sql(OLD, "INSERT INTO keyed VALUES (2); INSERT INTO plain VALUES (2)")
    clusters.paste("subscribe")
    wait_for("the copy", lambda: sql(NEW, COPIED), 120)
    output = clusters.paste("fence")
    assert READY in output, output
    for table in ("keyed", "plain"):
        assert sql(NEW, "SELECT array_agg(n ORDER BY n) FROM " + table) == [1, 2]


@pytest.mark.deep
def test_the_tables_that_reject_changes_after_step_4(clusters):
    schema = """CREATE TABLE keyless (n int);
    CREATE TABLE derived (n int, twice int GENERATED ALWAYS AS (n * 2) STORED);
    ALTER TABLE derived REPLICA IDENTITY FULL"""
    sql(OLD, schema)
    clusters.paste("subscribe")
    with pytest.raises(psycopg2.Error, match="cannot delete from table"):
        sql(OLD, "DELETE FROM keyless")
    if int(sql(OLD, "SHOW server_version_num")) >= 180000:
        with pytest.raises(psycopg2.Error, match="unpublished generated columns"):
            sql(OLD, "DELETE FROM derived")
    else:
        sql(OLD, "DELETE FROM derived")


@pytest.mark.deep
def test_an_event_trigger_that_writes_does_not_run_into_the_fence(clusters):
    """Such triggers keep a log of schema changes. A row written on green would end the copy."""
    schema = """CREATE TABLE audit (id serial PRIMARY KEY);
    CREATE FUNCTION f() RETURNS event_trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO public.audit DEFAULT VALUES; END';
    CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION f()"""
    sql(OLD, schema)
    clusters.paste("subscribe")
    wait_for("the copy", lambda: sql(NEW, COPIED), 120)
    output = clusters.paste("fence")
    assert READY in output, output
    rows = "SELECT array_agg(id ORDER BY id) FROM audit"
    assert sql(NEW, rows) == sql(OLD, rows)
    assert "ERROR" not in clusters.paste("unfence")
    assert sql(OLD, INSERT, user="app")


@pytest.mark.deep
def test_the_way_back_restores_unusual_roles(clusters):
    """The application `feed` has REPLICATION, so it can still log in. It also has a logical
    replication connection that has stopped reading."""
    roles = """CREATE ROLE "O'Neil %s" LOGIN IN ROLE former; CREATE ROLE team ROLE app;
    CREATE ROLE deputy IN ROLE admin; CREATE ROLE feed LOGIN REPLICATION IN ROLE app"""
    for address in (OLD, NEW):
        sql(address, roles)
    dump = ["pg_dumpall", "-h", OLD, "--no-publications"]

    def definitions():
        text = run_program(dump, env=clusters.env, check=True).stdout
        return re.sub(r"(?m)^\\(un)?restrict .*", "", text)  # These lines have a random key.

    before = definitions()
    clusters.paste("subscribe", "wait-copy")
    with connect(OLD, "feed") as application, stalled_consumer("feed"):
        output = clusters.paste("fence")
        assert READY in output, output
        with pytest.raises(psycopg2.OperationalError):
            application.cursor().execute("SELECT pg_sleep(60)")
    assert sql(OLD, LOGINS) == "feed postgres replicator rewinder"
    with pytest.raises(psycopg2.errors.ReadOnlySqlTransaction):
        sql(OLD, INSERT, user="feed")
    assert "ERROR" not in clusters.paste("unfence")
    assert definitions() == before
