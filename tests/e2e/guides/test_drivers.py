"""Runs each driver of docs/how-to/drivers.md with the page's settings, both directly and
through the generated pgbouncer.ini. All drivers share one synchronous cluster of real Patroni.
After each fault, a confirmed call has each of its rows exactly once, and any other all or none.

Each program in drivers/ connects as libpq's variables say. Its $WRITERS writers are spread over
$POOLS pools of $POOL_SIZE connections. A writer makes a call with the value "WRITER-NUMBER", prints
"confirmed VALUE" or "failed VALUE ERROR", and sleeps for a second. The first $STATEMENT_WRITERS
insert the value with a single statement, and never retry. The others use a transaction, and retry
until it is confirmed. It runs $COUNT_ATTEMPT, and inserts the value twice if that returns 1.

$LIBPQ has the parameters of the page's Python example, and is empty behind PgBouncer. The settings
in a driver's row of the page are the program's arguments.

To see the delays that the page lists, run pytest with -s. They decide no test. On a busy machine,
select a few drivers at a time with -k."""
import collections
import concurrent.futures
import contextlib
import os
import pathlib
import re
import shutil
import signal
import socket
import struct
import sys
import time

import psycopg2.errors
import pytest

from harness import BINARY, ROOT, run_program, wait_for
from harness.database import EXPECTED, PASSWORD, connect, start_dnsmasq
from harness.host import send_signal
from harness.patroni import require
from harness.sandbox import online
from harness.sources import blocks
from harness.topics.deployment import REGISTERED, Deployment, poll, spawn_thread
from harness.topics.isolation import launch
from harness.topics.site_files import start_generated_pgbouncer

pytestmark = pytest.mark.deep

SOURCES = pathlib.Path(__file__).with_name("drivers")
PAGE = pathlib.Path(ROOT, "docs/how-to/drivers.md").read_text(encoding="utf-8")
BLOCKS = blocks("how-to/applications.md")
JARS = ("postgresql", "HikariCP", "slf4j-api", "slf4j-nop")
CLASS_PATH = ":".join([".", *("/usr/share/java/%s.jar" % jar for jar in JARS)])
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", CLASS_PATH, "WithJdbc"]
# The source and the command of each driver's program.
DRIVERS = {
    "SQLAlchemy 1.4": ("with_sqlalchemy.py", [sys.executable, "with_sqlalchemy.py"]),
    "psycopg 3.1": ("with_psycopg.py", [sys.executable, "with_psycopg.py"]),
    "asyncpg 0.27": ("with_asyncpg.py", [sys.executable, "with_asyncpg.py"]),
    "ActiveRecord 6.1": ("with_active_record.rb", ["ruby", "with_active_record.rb"]),
    "pgjdbc 42.5": ("WithJdbc.java", [*JAVA, "pgjdbc"]),
    "HikariCP 2.7": ("WithJdbc.java", [*JAVA, "HikariCP"]),
    "node-postgres 8.23": ("with_node.js", ["node", "with_node.js", "pg"]),
    "postgres.js 4.4": ("with_node.js", ["node", "with_node.js", "postgres"]),
    "pgx 4.15": ("with_pgx4.go", ["./pgx4"]),
    "pgx 5.14": ("with_pgx5.go", ["./pgx5"]),
    "lib/pq 1.10": ("with_pq.go", ["./pq-debian"]),
    "lib/pq 1.12": ("with_pq.go", ["./pq-current"]),
}
EXAMPLE = "The example"
PROGRAMS = DRIVERS | {EXAMPLE: ("with_example.py", [sys.executable, "with_example.py"])}
DIRECT, POOLED = "directly", "via PgBouncer"
HEADINGS = {DIRECT: "## Settings for direct connections", POOLED: "## Settings behind PgBouncer"}
TRANSACTION_POOLING = "## Settings for transaction pooling"
# The first pool has more writers than connections. The last has only transactions, because a single
# statement can make a driver close a connection that a transaction has left in a bad state.
POOLS, POOL_SIZE, WRITERS, STATEMENT_WRITERS = 3, 2, 7, 2
LONGEST_TIMEOUT_S = 5  # tcp_user_timeout
# The default max_connections is too low for all drivers together.
CLUSTER = {
    "synchronous_mode": True,
    "failsafe_mode": True,
    "loop_wait": 3,
    "postgresql": {"parameters": {"max_connections": 600, "wal_sender_timeout": "15s"}},
}
# An insert must wait while another session has locked the row that it refers to.
CREATE_TABLES = """CREATE TABLE roles (name text PRIMARY KEY);
CREATE TABLE writes (
    value text,
    role text DEFAULT current_user::text REFERENCES roles,
    xid bigint DEFAULT txid_current(),
    time float DEFAULT date_part('epoch', clock_timestamp()),
    server text DEFAULT host(inet_server_addr())
);
CREATE INDEX ON writes (value);
CREATE INDEX ON writes (role, time);
GRANT ALL ON writes TO public"""
# Many applications turn warnings off, and the page's example must still see that of a commit.
CREATE_ROLE = """CREATE USER {role} PASSWORD '{password}';
ALTER USER {role} SET client_min_messages = error;
INSERT INTO roles VALUES ('{role}');
CREATE SCHEMA AUTHORIZATION {role} {requests}"""
COUNT_ATTEMPT = re.search(r'"""(.*)"""', BLOCKS["retry.py"], re.S)[1].replace("%s", "$1")


# --- the page ---


def read_rows(heading):
    """Returns the code spans in each driver's row, including those of a row that it refers to. Bold
    text begins a warning, which is not read."""
    table = PAGE.partition(heading)[2].partition("\n#")[0]
    rows = {}
    for driver, text in re.findall(r"^\| (\S+ [\d.]+) \|(.*)", table, re.M):
        rows[driver] = re.findall("`(.*?)`", text.partition("**")[0])
        if other := re.search(r"Follow the row for (\S+ \d+\.\d+)", text):
            rows[driver] += rows[other[1]]
    return rows


def is_setting(span):
    """Any other code span names a call, which the driver's program must contain."""
    return bool(re.match(r"[-?\w.]+(=|: )", span))


@pytest.mark.parametrize("heading", [*HEADINGS.values(), TRANSACTION_POOLING])
def test_the_page_lists_the_tested_drivers_and_calls(heading):
    rows = read_rows(heading)
    assert rows.keys() == DRIVERS.keys()
    for driver, spans in rows.items():
        source = (SOURCES / DRIVERS[driver][0]).read_text(encoding="utf-8")
        assert [span for span in spans if not is_setting(span) and span not in source] == []


# --- the programs ---


@pytest.fixture(name="job", scope="module")
def build_programs(tmp_path_factory):
    """The Go drivers are those of Debian's packages, and the newer ones in go.mod."""
    directory = tmp_path_factory.mktemp("programs") / "drivers"
    shutil.copytree(SOURCES, directory)
    debian = ["env", "GO111MODULE=off", "GOPATH=/usr/share/gocode", "go"]
    for command in (
        ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"],
        ["javac", "-cp", CLASS_PATH, "WithJdbc.java"],
        [*debian, "build", "-o", "pgx4", "writers.go", "with_pgx4.go"],
        [*debian, "build", "-o", "pq-debian", "writers.go", "with_pq.go"],
        ["go", "build", "-o", "pgx5", "writers.go", "with_pgx5.go"],
        ["go", "build", "-o", "pq-current", "writers.go", "with_pq.go"],
    ):
        with online():
            run_program(command, cwd=directory, timeout=900, check=True)
    return {"binary": BINARY, "programs": str(directory)}


class Application:
    """One driver's program. It has its own role in PostgreSQL, and so its own pool in PgBouncer.

    A control departs from the page, to show that the test can fail. Its `settings` replace those of
    the page, and its `variables` those of the environment."""

    def __init__(self, driver, route, control="", settings=None, **variables):
        self.driver, self.route = driver, route
        self.name = " ".join([driver, route, control]).strip()
        self.role = re.sub(r"\W", "_", self.name.lower())
        self.settings = settings
        if settings is None:
            self.settings = list(filter(is_setting, read_rows(HEADINGS[route])[driver]))
        self.environment = {
            "PGHOST": REGISTERED,
            "PGPORT": 5432,
            "PGDATABASE": "postgres",
            "PGUSER": self.role,
            "PGPASSWORD": PASSWORD,
            "LIBPQ": re.search(r'password=PASSWORD\s+(.*?)"""', BLOCKS["application.py"], re.S)[1],
            "POOLS": POOLS,
            "POOL_SIZE": POOL_SIZE,
            "WRITERS": WRITERS,
            "STATEMENT_WRITERS": STATEMENT_WRITERS,
            "COUNT_ATTEMPT": COUNT_ATTEMPT,
        }
        if route == POOLED:
            self.environment |= {"PGHOST": "127.0.0.1", "PGPORT": 6432, "LIBPQ": ""}
        self.environment |= variables
        self.process, self.damaged = None, set()

    def start(self, host, directory):
        program, *arguments = PROGRAMS[self.driver][1]
        options = [setting for setting in self.settings if setting.startswith("-D")]
        arguments += [setting for setting in self.settings if setting not in options]
        environment = {name: str(value) for name, value in self.environment.items()}
        command = [program, *options, *arguments]
        self.process = host.start(self.role, *command, env=environment, cwd=directory)

    def confirmed(self):
        assert self.process.alive(), self.process.log()[-2000:]
        return set(re.findall(r"^confirmed (\S+)\n", self.process.log(), re.M))

    def errors(self):
        return re.findall(r"^failed \S+ (.*)", self.process.log(), re.M)

    def retried(self):
        """Returns the values that were confirmed after a failure."""
        return self.confirmed() & set(re.findall(r"^failed (\S+) ", self.process.log(), re.M))

    def resumed_writers(self, member, since):
        """Returns the time of each writer's first confirmed row on the member."""
        statement = "SELECT value, time FROM writes WHERE role = '%s' AND server = '%s' "
        statement += "AND time > %f ORDER BY time DESC"
        rows = member.sql(statement % (self.role, member.address, since))
        confirmed = self.confirmed()
        return {value.split("-")[0]: moment for value, moment in rows if value in confirmed}

    def wait_writes(self, member, since):
        """Waits until every writer has resumed on the member, and returns the last one's time."""

        def resumed():
            times = self.resumed_writers(member, since)
            if len(times) < self.environment["WRITERS"]:
                raise LookupError("%d have resumed, after %s" % (len(times), self.errors()[-1:]))
            return max(times.values())

        return require("the writers of " + self.name, resumed)

    def find_damage(self, primary):
        """Yields each value that is lost, repeated or partial, with that word."""
        confirmed = self.confirmed()  # The writers are still running, so this must come first.
        statement = """SELECT value, count(*), count(DISTINCT xid) FROM writes
            WHERE role = '%s' GROUP BY value"""
        rows = primary.sql(statement % self.role)
        for value in confirmed - {value for value, _, _ in rows}:
            yield value, "lost"
        for value, count, transactions in rows:
            expected = 2
            if int(value.split("-")[0]) < self.environment["STATEMENT_WRITERS"]:
                expected = 1
            if count > expected or transactions > 1:
                yield value, "repeated"
            elif count < expected:
                yield value, "partial"

    def outcome(self, primary, since):
        """Counts the damage of each kind that is new since the last call."""
        damaged = set(self.find_damage(primary)) - self.damaged
        self.damaged |= damaged
        return {
            "damage": dict(collections.Counter(kind for _, kind in damaged)),
            "resumed": len(self.resumed_writers(primary, since)) == self.environment["WRITERS"],
            "confirmed": len(self.confirmed()),
            "retried": len(self.retried()),
        }


def start_applications(job, site, primary, applications, pgbouncer_settings):
    statements = [CREATE_TABLES]
    for one in applications:
        values = {"role": one.role, "password": PASSWORD, "requests": BLOCKS["requests"]}
        statements.append(CREATE_ROLE.format(**values))
    statements += ["SELECT rolname, rolpassword FROM pg_authid WHERE rolpassword IS NOT NULL"]
    secrets = dict(primary.sql(";".join(statements)))
    start_dnsmasq(site.app.host)
    wait_name(site, [primary])
    start_generated_pgbouncer(site.app.host, secrets, pgbouncer_settings)
    for one in applications:
        one.start(site.app.host, job["programs"])


# --- the faults: each returns the primary, and the time from which it can be used ---


def wait_name(site, candidates):
    def named():
        hosts = site.resolve()
        return next((one for one in candidates if hosts == [one.host]), None)

    return wait_for("the primary's name", named, 180, EXPECTED, interval=0.05), time.time()


def others(site, member):
    return [one for one in site.databases if one is not member]


def synchronous_standby(site):
    (name,) = require("a synchronous standby", site.cluster.standbys)
    return next(one for one in site.databases if one.name == name)


def wait_blocked_commits(primary):
    """Waits until the controls for repeated statements have commits that wait for the standby."""
    statement = """SELECT count(DISTINCT usename) = 2 FROM pg_stat_activity
        WHERE wait_event = 'SyncRep' AND usename LIKE '%with_db_exec'"""
    require("waiting commits", lambda: primary.sql(statement)[0][0])


@contextlib.contextmanager
def rows_locked(primary):
    with contextlib.closing(connect(primary.host, **primary.connect_options)) as connection:
        connection.cursor().execute("BEGIN; SELECT FROM roles FOR UPDATE")
        yield


def hold_a_row_lock(_, primary):
    with rows_locked(primary):
        time.sleep(3 * LONGEST_TIMEOUT_S)
    return primary, time.time()


def switch_over(site, primary):
    """The shutdown closes the sessions that have committed and are waiting for the standby. A busy
    database always has some. Here, the standby pauses until the shutdown has begun."""
    standby = synchronous_standby(site)
    (receiver,) = standby.sql("SELECT pid FROM pg_stat_wal_receiver")
    send_signal(receiver, signal.SIGSTOP)
    wait_blocked_commits(primary)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        body = {"leader": primary.name, "candidate": standby.name}
        # The response is ignored, because Patroni reports a slow switchover as an error.
        pool.submit(primary.request, "POST", "/switchover", body, 120)
        require("the shutdown", lambda: not primary.is_primary(60))
        send_signal(receiver, signal.SIGCONT)
        return wait_name(site, [standby])


def kill_the_primary(site, primary):
    site.power_off(primary.host)
    return wait_name(site, others(site, primary))


def separate(site, primary):
    """The primary loses the other members, but the applications still reach all three."""
    primary.host.filter(*("ip saddr %s drop" % one.address for one in others(site, primary)))
    for member in others(site, primary):
        member.host.filter("ip saddr %s drop" % primary.address)


def separate_the_primary(site, primary):
    separate(site, primary)
    return wait_name(site, others(site, primary))


def end_waiting_commits(primary):
    """A cancelled commit succeeds with a warning, which only the page's example looks for. The
    other sessions are terminated, which gives them an error."""
    statement = """SELECT CASE WHEN usename LIKE 'the_example%' THEN pg_cancel_backend(pid)
        ELSE pg_terminate_backend(pid) END
        FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename <> 'postgres'"""
    while primary.is_primary(60):
        with contextlib.suppress(*EXPECTED):
            primary.sql(statement)
        time.sleep(0.5)


def separate_and_end_commits(site, primary):
    separate(site, primary)
    end_waiting_commits(primary)
    return wait_name(site, others(site, primary))


def silence_the_standby(site, primary):
    standby = synchronous_standby(site)
    standby.host.cut()
    require("another standby", lambda: synchronous_standby(site) is not standby)
    return primary, time.time()


def repair(site):
    for member in site.databases:
        member.host.filter()
        member.host.reconnect()
        if not member.host.runs("patroni"):
            site.boot(member.host)
    # A server that has returned needs a moment to catch up.
    path = "/v1/operator/autopilot/health"
    require("three voters", lambda: (site.app.get_json(path, 5) or {})["FailureTolerance"] == 1)
    return require("a healthy cluster", site.cluster.healthy, 300)


FAULTS = {
    "row lock": hold_a_row_lock,
    "switchover": switch_over,
    "death": kill_the_primary,
    "partition": separate_the_primary,
    "ended commits": separate_and_end_commits,
    "silent standby": silence_the_standby,
}
ONLY_STATEMENTS = {"POOLS": 3, "WRITERS": 3, "STATEMENT_WRITERS": 3}
ONLY_TRANSACTIONS = {"POOLS": 3, "WRITERS": 3, "STATEMENT_WRITERS": 0}
GUIDE = [Application(driver, route) for route in HEADINGS for driver in DRIVERS]
EXAMPLES = [
    Application(EXAMPLE, route, "", [], EXAMPLE=BLOCKS["retry.py"], **ONLY_TRANSACTIONS)
    for route in HEADINGS
]

# These controls follow the page of version 1.0.0.
QUERY_TIMEOUT = ["query_timeout: 3, cancel_timeout: 1, connect_timeout: 2, max_lifetime: 5"]
UNSAFE = {"UNSAFE_CALLS": 1, **ONLY_STATEMENTS}
LIB_PQ = ("lib/pq 1.10", "lib/pq 1.12")
CANCELLING = [
    Application("postgres.js 4.4", DIRECT, "with query_timeout", QUERY_TIMEOUT, **ONLY_STATEMENTS),
    *(Application(one, DIRECT, "with a deadline", **UNSAFE) for one in LIB_PQ),
]
REPEATING = [Application(one, POOLED, "with db.Exec", **UNSAFE) for one in LIB_PQ]
HANGING = Application("SQLAlchemy 1.4", DIRECT, "with defaults", [], LIBPQ="", **ONLY_STATEMENTS)

# The socket's timeout is longer here, so that setQueryTimeout fires first.
JDBC_OPTIONS = ["-Dsun.net.inetaddr.ttl=0", "?targetServerType=primary&socketTimeout=6"]
CANCELLING.append(
    Application("pgjdbc 42.5", DIRECT, "with setQueryTimeout", JDBC_OPTIONS, **UNSAFE)
)

# These controls follow the page of version 1.1.0. Their retry writes nothing if the row exists.
NODE_OPTIONS = ["query_timeout: 3000, connectionTimeoutMillis: 2000"]
ABANDONING = Application("node-postgres 8.23", DIRECT, "with query_timeout", NODE_OPTIONS)
DO_NOTHING = {
    "COUNT_ATTEMPT": """WITH first AS (
        INSERT INTO requests VALUES ($1, 1) ON CONFLICT DO NOTHING RETURNING id
    ) SELECT 2 - count(*)::int AS attempts FROM first""",
    **ONLY_TRANSACTIONS,
}
TRUSTING = [
    Application("asyncpg 0.27", DIRECT, "with DO NOTHING", **DO_NOTHING),
    Application("pgx 5.14", DIRECT, "with DO NOTHING", **DO_NOTHING),
    Application("pgx 5.14", POOLED, "with DO NOTHING", **DO_NOTHING),
]
IGNORING = Application(
    EXAMPLE,
    POOLED,
    "without the notices",
    [],
    EXAMPLE=BLOCKS["retry.py"].replace("if not connection.notices:", "if True:"),
    **ONLY_TRANSACTIONS,
)
# Each control, with the fault and the damage that it must show.
CONTROLS = {
    **{one: ("partition", "lost") for one in CANCELLING},
    **{one: ("switchover", "repeated") for one in REPEATING},
    ABANDONING: ("row lock", "partial"),
    TRUSTING[0]: ("partition", "lost"),
    TRUSTING[1]: ("partition", "lost"),
    TRUSTING[2]: ("ended commits", "lost"),
    IGNORING: ("ended commits", "lost"),
}


def follow_faults(job):
    """Returns the outcome of each fault, by the application's name."""
    site = Deployment(job, CLUSTER, servers=0)
    selected = [one for one in GUIDE + EXAMPLES if one.name in job["names"]]
    primary, applications = site.databases[0], [*selected, *CONTROLS, HANGING]
    for member in site.databases:
        member.connect_options["connect_timeout"] = 60
    site.start_agents()
    site.start_databases(primary)
    start_applications(job, site, primary, applications, "max_client_conn = 500\n")
    HANGING.wait_writes(primary, 0)
    outcomes = {}
    for name, fault in FAULTS.items():
        primary, healthy = repair(site), time.time()
        controls = [one for one in CONTROLS if CONTROLS[one][0] == name]
        for one in selected + controls:
            one.wait_writes(primary, healthy)
        began = time.time()
        primary, usable = fault(site, primary)
        load = os.getloadavg()[0]
        delays = {one: one.wait_writes(primary, usable) - usable for one in selected}
        if ABANDONING in controls:
            ABANDONING.wait_writes(primary, usable)  # The next commit does the damage.
        print("%s: %.1f s at a load average of %.0f" % (name, usable - began, load))
        outcomes[name] = {}
        for one in applications:
            outcomes[name][one.name] = one.outcome(primary, usable)
            print("  " + one.name, outcomes[name][one.name])
            if one in delays:
                print("    longest delay: %.1f s" % delays[one])
    return outcomes


@pytest.fixture(name="outcomes", scope="module")
def shared_faults(request, job):
    """Runs the applications of the selected tests, and all controls."""
    items = [item for item in request.session.items if "name" in item.fixturenames]
    names = [item.callspec.params["name"] for item in items]
    outcomes = launch(follow_faults, job | {"names": names})
    assert outcomes
    return outcomes


@pytest.mark.parametrize("name", [one.name for one in GUIDE + EXAMPLES])
def test_a_confirmed_call_has_its_rows_once_and_any_other_all_or_none(outcomes, name):
    for fault in FAULTS:
        assert outcomes[fault][name]["damage"] == {}, fault
        assert outcomes[fault][name]["resumed"], fault
    if not name.startswith(EXAMPLE):  # The example retries without a report.
        assert outcomes["ended commits"][name]["retried"]


@pytest.mark.parametrize("control", CONTROLS, ids=lambda control: control.name)
def test_what_the_page_warns_of_does_damage(outcomes, control):
    fault, kind = CONTROLS[control]
    assert kind in outcomes[fault][control.name]["damage"]


def test_a_driver_without_a_timeout_stays_on_the_dead_host(outcomes):
    assert not outcomes["death"][HANGING.name]["resumed"]


# --- prepared statements ---

# Without the page's settings, these drivers fail within a few calls.
PREPARING = (
    "psycopg 3.1",
    "asyncpg 0.27",
    "ActiveRecord 6.1",
    "pgjdbc 42.5",
    "pgx 4.15",
    "pgx 5.14",
)


def start_lone_database(job):
    """PostgreSQL requires passwords here, to show that PgBouncer can use the copied secrets."""
    site = Deployment(job, {}, servers=0)
    database = site.databases[0]
    database.connect_options["connect_timeout"] = 60
    database.postgresql_settings["pg_hba"] = [
        "local all all trust",
        "host all postgres all trust",
        "host all all all scram-sha-256",
    ]
    site.start_agents()
    database.start()
    wait_name(site, [database])
    return site, database


def share_a_connection(job):
    """Returns the errors that each driver gets with transaction pooling, on a healthy cluster. A
    driver's writers share two connections to PostgreSQL, and get them in turn."""
    site, database = start_lone_database(job)
    settings = "max_client_conn = 500\ndefault_pool_size = 2\nserver_round_robin = 1\n"
    settings += "pool_mode = transaction\n"
    # Later releases track prepared statements by default, which would hide a wrong setting.
    version = run_program([os.environ.get("PGBOUNCER", "pgbouncer"), "--version"]).stdout
    if int(re.search(r"1\.(\d+)", version)[1]) >= 21:
        settings += "max_prepared_statements = 0\n"
    pooled = [one for one in GUIDE if one.route == POOLED]
    for one in pooled:
        one.settings += filter(is_setting, read_rows(TRANSACTION_POOLING)[one.driver])
    controls = [Application(driver, POOLED, "with defaults", []) for driver in PREPARING]
    start_applications(job, site, database, pooled + controls, settings)
    for one in pooled:
        # Some drivers prepare a statement only when a connection runs it for the sixth time.
        require(one.name, lambda: len(one.confirmed()) > 15 * WRITERS)
    for one in controls:
        require(one.name + " to fail", lambda: "prepared statement" in "".join(one.errors()))
    # On a busy machine, the first login can exceed the connectionTimeout of HikariCP.
    slow = "Connection is not available"
    return {one.driver: [text for text in one.errors() if slow not in text] for one in pooled}


def test_prepared_statements_fail_with_transaction_pooling_only_without_the_settings(job):
    assert launch(share_a_connection, job) == {driver: [] for driver in DRIVERS}


def hide_an_error(job):
    """Returns the error of the page's example, if its work catches one and goes on."""
    _, database = start_lone_database(job)
    database.sql(BLOCKS["requests"])
    example = {}
    exec(BLOCKS["retry.py"], example)

    def work(cursor):
        with contextlib.suppress(psycopg2.errors.DivisionByZero):
            cursor.execute("SELECT 1 / 0")

    try:
        example["run_once"]("user=postgres host=" + database.directory, "first", work)
    except psycopg2.Error as error:
        return type(error).__name__
    return "none"


def test_the_example_does_not_confirm_an_aborted_transaction():
    assert launch(hide_an_error, {"binary": BINARY}) == "InFailedSqlTransaction"


# --- what the timeouts send ---

ONE_WRITER = {"POOLS": 1, "WRITERS": 1, "STATEMENT_WRITERS": 1}
CANCEL_REQUEST = struct.pack("!I", 80877102)
WAITING_IN_NODE = """SELECT count(*) FROM pg_stat_activity
    WHERE wait_event_type = 'Lock' AND usename = 'node_postgres_8_23_directly'"""
ETH_P_ALL, FIN, RST = 3, 1, 4


def alone(driver, route=DIRECT, control="", settings=None, **variables):
    return Application(driver, route, control, settings, **ONE_WRITER, **variables)


# The applications that have each timeout of the page's table.
TIMEOUTS = {
    "`tcp_user_timeout` in libpq and PgBouncer, and the dialer for lib/pq": [
        *map(alone, ("SQLAlchemy 1.4", "psycopg 3.1", "ActiveRecord 6.1", *LIB_PQ)),
        alone("SQLAlchemy 1.4", POOLED),
    ],
    "`socketTimeout` in pgjdbc": [alone("pgjdbc 42.5"), alone("HikariCP 2.7")],
    "The socket's timeout in node-postgres and postgres.js": [
        alone("node-postgres 8.23"),
        alone("postgres.js 4.4"),
    ],
    "`command_timeout` in asyncpg": [alone("asyncpg 0.27")],
    "A context with a deadline in pgx": [alone("pgx 4.15"), alone("pgx 5.14")],
    "A context with a deadline in lib/pq": [
        alone(driver, DIRECT, "with a deadline", UNSAFE_CALLS=1) for driver in LIB_PQ
    ],
    "`query_timeout` in postgres.js": [
        alone("postgres.js 4.4", DIRECT, "with query_timeout", ["query_timeout: 3"])
    ],
    "`setQueryTimeout` in pgjdbc": [
        # Without a pool, the program itself would close the connection after the error.
        alone("HikariCP 2.7", DIRECT, "with setQueryTimeout", JDBC_OPTIONS, UNSAFE_CALLS=1)
    ],
    "`query_timeout` in node-postgres": [
        # Unlike a transaction, pool.query() closes its connection after an error.
        Application(
            "node-postgres 8.23", DIRECT, "in a transaction", NODE_OPTIONS, **ONLY_TRANSACTIONS
        )
    ],
}


class Capture:
    """Reads the packets that a host sends to PostgreSQL, and relates them to waiting sessions."""

    def __init__(self, host):
        self.cancelled_pids, self.closed_ports, self.sessions = set(), set(), set()
        with host.inside():
            self.socket = socket.socket(
                socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_ALL)
            )
        self.socket.bind(("eth0", ETH_P_ALL))
        spawn_thread(self._read)

    def _read(self):
        while True:
            packet = self.socket.recv(65536)
            if packet[0] != 0x45 or packet[9] != socket.IPPROTO_TCP:  # IPv4 without options
                continue
            source, target, offset, flags = struct.unpack_from("!HH8xBB", packet, 20)
            if target != 5432:
                continue
            data = packet[20 + offset // 4 :]
            if flags & (FIN | RST):
                self.closed_ports.add(source)
            if data[4:8] == CANCEL_REQUEST:
                self.cancelled_pids.add(int.from_bytes(data[8:12], "big"))

    def follow_sessions(self, database, seconds):
        statement = """SELECT usename, pid, client_port FROM pg_stat_activity
            WHERE wait_event_type = 'Lock'"""
        poll(lambda: self.sessions.update(database.sql(statement)), seconds)

    def actions(self, application):
        found = set()
        for role, pid, port in self.sessions:
            if role == application.role and pid in self.cancelled_pids:
                found.add("cancels")
            if role == application.role and port in self.closed_ports:
                found.add("closes")
        return sorted(found)


def let_timeouts_fire(job):
    """Returns what each application does to a statement that waits for a lock. If it only waits,
    its connection falls silent. New connections still work, so a cancel request could be sent."""
    site, database = start_lone_database(job)
    applications = [one for group in TIMEOUTS.values() for one in group]
    start_applications(job, site, database, applications, "")
    for one in applications:
        one.wait_writes(database, 0)
    capture, results = Capture(site.app.host), {}
    with rows_locked(database):
        before = {one: len(one.errors()) for one in applications}
        capture.follow_sessions(database, 3 * LONGEST_TIMEOUT_S)
        waiting = [one for one in applications if len(one.errors()) == before[one]]
        for one in set(applications) - set(waiting):
            results[one.name] = " and ".join(capture.actions(one)) or "abandons"
        assert database.sql(WAITING_IN_NODE)[0][0] > 1, "closed sessions keep waiting"
        roles = [one.role for one in waiting]
        ports = [port for role, _, port in capture.sessions if role in roles]
        database.host.filter(*("tcp sport %d drop" % port for port in ports))
        for one in waiting:
            require("an error of " + one.name, lambda: len(one.errors()) > before[one])
        capture.follow_sessions(database, LONGEST_TIMEOUT_S)
        for one in waiting:
            results[one.name] = " and ".join(capture.actions(one)) + ", if the host is silent"
    return results


def test_each_timeout_sends_what_the_page_says(job):
    table = PAGE.partition("| Timeout |")[2].partition("\n\n")[0]
    rows = dict(re.findall(r"^\| (.*?) \| (.*?) \|", table, re.M))
    assert rows.keys() == TIMEOUTS.keys()
    expected = {one.name: rows[row].lower() for row in rows for one in TIMEOUTS[row]}
    assert launch(let_timeouts_fire, job) == expected
