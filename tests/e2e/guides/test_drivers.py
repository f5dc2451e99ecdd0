"""Runs each driver of docs/how-to/applications.md with the page's settings, both directly and
through the generated pgbouncer.ini. All drivers share one synchronous cluster of real Patroni.
After each fault, a confirmed call must have exactly one row, and any other call at most one.

Each program in drivers/ connects as libpq's variables say. Its $WRITERS writers are spread over
$POOLS pools of $POOL_SIZE connections. A writer inserts the value "WRITER-NUMBER", prints
"confirmed VALUE" or "failed VALUE ERROR", and sleeps for a second. It never retries. $LIBPQ has the
parameters of the page's Python example, and is empty behind PgBouncer. The settings in a driver's
row of the page are the program's arguments.

To measure the delays that the page lists, set DRIVER_POOLS=10 and run pytest with -s. They decide
no test. The default is lower, because a busy machine cannot accept that many logins in time. On
such a machine, select a few drivers at a time with -k."""
import concurrent.futures
import os
import pathlib
import re
import shutil
import signal
import sys
import time

import pytest

from harness import BINARY, ROOT, run_program, wait_for
from harness.database import EXPECTED, PASSWORD, start_dnsmasq
from harness.host import send_signal
from harness.patroni import require
from harness.sandbox import online
from harness.topics.deployment import REGISTERED, Deployment
from harness.topics.isolation import launch
from harness.topics.site_files import start_generated_pgbouncer

pytestmark = pytest.mark.deep

SOURCES = pathlib.Path(__file__).with_name("drivers")
PAGE = pathlib.Path(ROOT, "docs/how-to/applications.md").read_text(encoding="utf-8")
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
DIRECT, POOLED = "directly", "via PgBouncer"
HEADINGS = {DIRECT: "### Settings for direct connections", POOLED: "### Settings behind PgBouncer"}
POOLS = int(os.environ.get("DRIVER_POOLS", 2))
POOL_SIZE, WRITERS = 2, POOLS + 2
# The default max_connections is too low for all drivers together.
CLUSTER = {
    "synchronous_mode": True,
    "failsafe_mode": True,
    "loop_wait": 3,
    "postgresql": {"parameters": {"max_connections": 600, "wal_sender_timeout": "15s"}},
}
CREATE_TABLE = """CREATE TABLE writes (
    value text,
    role text DEFAULT current_user::text,
    time float DEFAULT date_part('epoch', clock_timestamp()),
    server text DEFAULT host(inet_server_addr())
);
CREATE INDEX ON writes (value);
CREATE INDEX ON writes (time);
GRANT ALL ON writes TO public"""


# --- the page ---


def read_rows(route):
    """Returns the code spans in each driver's row, including those of a row that it refers to. Bold
    text begins a warning, which is not read."""
    table = PAGE.partition(HEADINGS[route])[2].partition("\n#")[0]
    rows = {}
    for driver, text in re.findall(r"^\| (\S+ [\d.]+) \|(.*)", table, re.M):
        rows[driver] = re.findall("`(.*?)`", text.partition("**")[0])
        if other := re.search(r"Follow the row for (\S+ \d+\.\d+)", text):
            rows[driver] += rows[other[1]]
    return rows


def is_setting(span):
    """Any other code span names a call, which the driver's program must contain."""
    return bool(re.match(r"[-?\w.]+(=|: )", span))


@pytest.mark.parametrize("route", HEADINGS)
def test_the_page_lists_the_tested_drivers_and_calls(route):
    rows = read_rows(route)
    assert rows.keys() == DRIVERS.keys()
    for driver, spans in rows.items():
        source = (SOURCES / DRIVERS[driver][0]).read_text(encoding="utf-8")
        assert [span for span in spans if not is_setting(span) and span not in source] == []


# --- the programs ---


@pytest.fixture(name="job", scope="module")
def build_programs(tmp_path_factory):
    """Debian's Go builds Debian's drivers, but is too old for those in go.mod."""
    directory, go = tmp_path_factory.mktemp("programs") / "drivers", ROOT + "/build/go"
    shutil.copytree(SOURCES, directory)
    debian = ["env", "GOROOT=", "GO111MODULE=off", "GOPATH=/usr/share/gocode", "/usr/bin/go"]
    current = ["env", "GOROOT=", "CGO_ENABLED=0", go + "/bin/go"]
    for command in (
        ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"],
        ["javac", "-cp", CLASS_PATH, "WithJdbc.java"],
        [*debian, "build", "-o", "pgx4", "writers.go", "with_pgx4.go"],
        [*debian, "build", "-o", "pq-debian", "writers.go", "with_pq.go"],
        ["sh", ROOT + "/tests/get_conda.sh", go, go, "go-nocgo=1.26"],
        [*current, "build", "-o", "pgx5", "writers.go", "with_pgx5.go"],
        [*current, "build", "-o", "pq-current", "writers.go", "with_pq.go"],
    ):
        with online():
            run_program(command, cwd=directory, timeout=900, check=True)
    return {"binary": BINARY, "programs": str(directory)}


class Application:
    """One driver's program. It has its own role in PostgreSQL, and so its own pool in PgBouncer.

    A control departs from the page, to show that the test can fail. Its `settings` replace those of
    the page, its `variables` are added to the environment, and it has fewer writers."""

    def __init__(self, driver, route, control="", settings=None, **variables):
        self.driver, self.route, self.control, self.variables = driver, route, control, variables
        self.name = " ".join([driver, route, control]).strip()
        self.role = re.sub(r"\W", "_", self.name.lower())
        self.settings = settings
        if settings is None:
            self.settings = list(filter(is_setting, read_rows(route)[driver]))
        self.pools, self.writers = POOLS, WRITERS
        if control:
            self.pools, self.writers = 3, 3
        self.process = None

    def start(self, host, directory):
        environment = {
            "PGHOST": REGISTERED,
            "PGPORT": "5432",
            "PGDATABASE": "postgres",
            "PGUSER": self.role,
            "PGPASSWORD": PASSWORD,
            "LIBPQ": re.search(r'password=PASSWORD\s+(.*?)"""', PAGE, re.S)[1],
            "POOLS": str(self.pools),
            "POOL_SIZE": str(POOL_SIZE),
            "WRITERS": str(self.writers),
        }
        if self.route == POOLED:
            environment |= {"PGHOST": "127.0.0.1", "PGPORT": "6432", "LIBPQ": ""}
        program, *arguments = DRIVERS[self.driver][1]
        options = [setting for setting in self.settings if setting.startswith("-D")]
        arguments += [setting for setting in self.settings if setting not in options]
        command, environment = [program, *options, *arguments], environment | self.variables
        self.process = host.start(self.role, *command, env=environment, cwd=directory)

    def confirmed(self):
        assert self.process.alive(), self.process.log()[-2000:]
        return set(re.findall(r"^confirmed (\S+)\n", self.process.log(), re.M))

    def errors(self):
        return re.findall(r"^failed \S+ (.*)", self.process.log(), re.M)

    def first_writes(self, member, since):
        """Returns the time of each writer's first confirmed row on the member."""
        statement = "SELECT value, time FROM writes WHERE role = '%s' AND server = '%s' "
        statement += "AND time > %f ORDER BY time DESC"
        rows, confirmed = (
            member.sql(statement % (self.role, member.address, since)),
            self.confirmed(),
        )
        return {value.split("-")[0]: moment for value, moment in rows if value in confirmed}

    def wait_writes(self, member, since):
        """Waits until every writer has resumed on the member, and returns the last one's time."""

        def resumed():
            times = self.first_writes(member, since)
            if len(times) < self.writers:
                raise LookupError("%d have resumed, after %s" % (len(times), self.errors()[-1:]))
            return max(times.values())

        return require("the writers of " + self.name, resumed)

    def compare(self, primary):
        """Returns the values that are lost, and those that have several rows."""
        confirmed = self.confirmed()  # The writers are still running, so this must come first.
        statement = "SELECT value, count(*) FROM writes WHERE role = '%s' GROUP BY value"
        counts = dict(primary.sql(statement % self.role))
        repeated = [value for value, count in counts.items() if count > 1]
        return {"lost": sorted(confirmed - counts.keys()), "repeated": repeated}


def start_applications(job, site, primary, applications, pgbouncer_settings):
    statements = [CREATE_TABLE]
    statements += ["CREATE USER %s PASSWORD '%s'" % (one.role, PASSWORD) for one in applications]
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


def separate_the_primary(site, primary):
    """The primary loses the other members, but the applications still reach all three."""
    primary.host.filter(*("ip saddr %s drop" % one.address for one in others(site, primary)))
    for member in others(site, primary):
        member.host.filter("ip saddr %s drop" % primary.address)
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
    # Autopilot removes a dead server, which has no vote for a while after its return.
    path = "/v1/operator/autopilot/health"
    require("three voters", lambda: (site.app.get_json(path, 5) or {})["FailureTolerance"] == 1)
    return require("a healthy cluster", site.cluster.healthy, 300)


FAULTS = {
    "switchover": switch_over,
    "death": kill_the_primary,
    "partition": separate_the_primary,
    "silent standby": silence_the_standby,
}
GUIDE = [Application(driver, route) for route in HEADINGS for driver in DRIVERS]
# These controls follow the page of version 1.0.0.
QUERY_TIMEOUT = "query_timeout: 3, cancel_timeout: 1, connect_timeout: 2, max_lifetime: 5"
LIB_PQ = ("lib/pq 1.10", "lib/pq 1.12")
LOSING = [Application("postgres.js 4.4", DIRECT, "with query_timeout", [QUERY_TIMEOUT])]
LOSING += [Application(one, DIRECT, "with a deadline", UNSAFE_CALLS="1") for one in LIB_PQ]
REPEATING = [Application(one, POOLED, "with db.Exec", UNSAFE_CALLS="1") for one in LIB_PQ]
HANGING = Application("SQLAlchemy 1.4", DIRECT, "with defaults", [], LIBPQ="")


def follow_faults(job):
    """Returns the outcome of each fault, by the application's name."""
    site = Deployment(job, CLUSTER, servers=0)
    selected = [one for one in GUIDE if one.name in job["names"]]
    primary, applications = site.databases[0], [*selected, *LOSING, *REPEATING, HANGING]
    for member in site.databases:
        member.connect_options["connect_timeout"] = 60
    site.start_agents()
    site.start_databases(primary)
    start_applications(job, site, primary, applications, "max_client_conn = 500\n")
    HANGING.wait_writes(primary, 0)
    outcomes = {}
    for name, fault in FAULTS.items():
        primary, healthy = repair(site), time.time()
        for one in [*selected, *LOSING, *REPEATING]:
            one.wait_writes(primary, healthy)
        began = time.time()
        primary, usable = fault(site, primary)
        load = os.getloadavg()[0]
        delays = {one: one.wait_writes(primary, usable) - usable for one in selected}
        print("%s: %.1f s at a load average of %.0f" % (name, usable - began, load))
        outcomes[name] = {}
        for one in applications:
            outcome = outcomes[name][one.name] = one.compare(primary)
            outcome["resumed"] = len(one.first_writes(primary, usable)) == one.writers
            line = "  %-45s %5d confirmed, %d lost, %d repeated"
            line %= (one.name, len(one.confirmed()), len(outcome["lost"]), len(outcome["repeated"]))
            if one in delays:
                line += ", longest delay %.1f s" % delays[one]
            print(line)
    return outcomes


@pytest.fixture(name="outcomes", scope="module")
def shared_faults(request, job):
    """Runs the applications of the selected tests, and all controls."""
    items = [item for item in request.session.items if "name" in item.fixturenames]
    names = [item.callspec.params["name"] for item in items]
    outcomes = launch(follow_faults, job | {"names": names})
    assert outcomes
    return outcomes


@pytest.mark.parametrize("name", [one.name for one in GUIDE])
def test_a_confirmed_call_has_one_row_and_no_call_has_two(outcomes, name):
    for fault in FAULTS:
        assert outcomes[fault][name] == {"lost": [], "repeated": [], "resumed": True}, fault


@pytest.mark.parametrize("name", [one.name for one in LOSING])
def test_a_timeout_that_cancels_loses_confirmed_rows(outcomes, name):
    assert outcomes["partition"][name]["lost"]


@pytest.mark.parametrize("name", [one.name for one in REPEATING])
def test_lib_pq_repeats_a_committed_statement(outcomes, name):
    assert outcomes["switchover"][name]["repeated"]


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


def share_a_connection(job):
    """Returns the errors that each driver gets behind PgBouncer, on a healthy cluster. A driver's
    writers share two connections to PostgreSQL, and get them in turn. PostgreSQL requires
    passwords here, to show that PgBouncer can log in with the copied secrets."""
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
    settings = "max_client_conn = 500\ndefault_pool_size = 2\nserver_round_robin = 1\n"
    # Later releases track prepared statements by default, which would hide a wrong setting.
    version = run_program([os.environ.get("PGBOUNCER", "pgbouncer"), "--version"]).stdout
    if int(re.search(r"1\.(\d+)", version)[1]) >= 21:
        settings += "max_prepared_statements = 0\n"
    pooled = [one for one in GUIDE if one.route == POOLED]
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


def test_prepared_statements_fail_behind_pgbouncer_only_without_the_settings(job):
    assert launch(share_a_connection, job) == {driver: [] for driver in DRIVERS}
