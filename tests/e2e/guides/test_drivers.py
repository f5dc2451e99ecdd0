"""Runs each driver of docs/how-to/applications.md through a switchover and the death of the
primary's host, with real Patroni and its default timing. Prints the pauses that the page lists.

The programs in drivers/ execute $STATEMENT on the host $PRIMARY and the port $PGPORT five times a
second, and print their errors. $LIBPQ has the parameters of the page's Python example, and is empty
behind PgBouncer. The settings in a driver's row of the page are the program's arguments."""
import os
import pathlib
import re
import shutil
import sys
import time

import pytest

from harness import BINARY, ROOT, run_program
from harness.database import PGBOUNCER, connect, start_dnsmasq, start_pgbouncer
from harness.patroni import require
from harness.sandbox import online
from harness.topics.deployment import REGISTERED, Deployment
from harness.topics.isolation import launch

pytestmark = pytest.mark.deep

SOURCES = pathlib.Path(__file__).with_name("drivers")
PAGE = pathlib.Path(ROOT, "docs/how-to/applications.md").read_text(encoding="utf-8")
JARS = ("postgresql", "HikariCP", "slf4j-api", "slf4j-nop")
SOURCE_OF = {
    "SQLAlchemy": "with_sqlalchemy.py",
    "psycopg": "with_psycopg.py",
    "asyncpg": "with_asyncpg.py",
    "ActiveRecord": "with_active_record.rb",
    "pgjdbc": "WithJdbc.java",
    "HikariCP": "WithJdbc.java",
    "node-postgres": "with_node.js",
    "postgres.js": "with_node.js",
    "pgx": "with_go.go",
    "lib/pq": "with_go.go",
}
DIRECT, POOLED = "### Settings for each driver", "### Prepared statements"
VIA = " via PgBouncer"  # ends the name of a writer that connects through PgBouncer
# This writer has no settings. It shows that the faults stop a driver that is not prepared for them.
CONTROL = "defaults"
CREATE_TABLE = """CREATE TABLE writes (
    driver text, time timestamptz DEFAULT clock_timestamp(), server inet DEFAULT inet_server_addr()
)"""


def read_rows(heading):
    """Returns the code spans in each row of the table under a heading, by the driver's name."""
    table = PAGE.partition(heading)[2].partition("\n#")[0]
    rows = re.findall(r"^\| (\S+) [\d.]+ \|(.*)", table, re.M)
    return {name: re.findall("`(.*?)`", cells) for name, cells in rows}


def is_setting(span):
    """Any other code span names a call, which the driver's program must contain."""
    return bool(re.match(r"[-?\w.]+(=|: )", span))


def java_command(directory, settings):
    options = [setting for setting in settings if setting.startswith("-D")]
    arguments = [setting for setting in settings if setting not in options]
    class_path = ":".join([directory, *("/usr/share/java/%s.jar" % jar for jar in JARS)])
    return ["java", "-cp", class_path, *options, "WithJdbc", *arguments]


def read_settings(heading):
    return {name: list(filter(is_setting, spans)) for name, spans in read_rows(heading).items()}


def python_command(driver, settings=()):
    return [sys.executable, SOURCES / SOURCE_OF[driver], *settings]


def pooled_commands():
    rows = read_settings(POOLED)
    return {name + VIA: python_command(name, settings) for name, settings in rows.items()}


def commands_in(directory):
    settings = read_settings(DIRECT)
    node = ["node", directory + "/with_node.js"]
    return {
        CONTROL: ["env", "LIBPQ=", *python_command("SQLAlchemy")],
        "SQLAlchemy": python_command("SQLAlchemy", settings["SQLAlchemy"]),
        "psycopg": python_command("psycopg", settings["psycopg"]),
        "asyncpg": python_command("asyncpg", settings["asyncpg"]),
        "ActiveRecord": ["ruby", directory + "/with_active_record.rb"],
        "pgjdbc": java_command(directory, settings["pgjdbc"]),
        "HikariCP": java_command(directory, settings["pgjdbc"] + settings["HikariCP"]),
        "node-postgres": [*node, "pg", *settings["node-postgres"]],
        "postgres.js": [*node, "postgres", *settings["postgres.js"]],
        "pgx": [directory + "/with_go", "pgx", *settings["pgx"]],
        "lib/pq": [directory + "/with_go", "pq", *settings["lib/pq"]],
        **pooled_commands(),
    }


def build_programs(directory):
    shutil.copytree(SOURCES, directory)
    go_environment = {"GO111MODULE": "off", "GOPATH": "/usr/share/gocode", "GOROOT": ""}
    for command in (
        ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"],
        ["javac", "-cp", "/usr/share/java/HikariCP.jar", "WithJdbc.java"],
        ["/usr/bin/go", "build", "with_go.go"],
    ):
        with online():
            done = run_program(command, cwd=directory, env=os.environ | go_environment, timeout=600)
        assert done.returncode == 0, done


def start_writer(host, name, command):
    environment = {
        "PRIMARY": REGISTERED,
        "PGPORT": "5432",
        "STATEMENT": "INSERT INTO writes (driver) VALUES ('%s')" % name,
        "LIBPQ": re.search(r'password=PASSWORD\s+(.*?)"""', PAGE, re.S)[1],
    }
    if name.endswith(VIA):
        environment |= {"PRIMARY": "127.0.0.1", "PGPORT": "6432", "LIBPQ": ""}
    return host.start(re.sub(r"\W", "-", name), *command, env=environment)


def start_pooler(host, primary, settings):
    start_pgbouncer(host, primary, 5432, settings)
    require("PgBouncer", lambda: connect(host, "127.0.0.1", port=6432)).close()


def write_times(member, since):
    """Returns the times of the rows that this member has written, by the driver's name."""
    statement = """SELECT driver, array_agg(extract(epoch FROM time)::float ORDER BY time)
        FROM writes WHERE server = '%s' AND time > to_timestamp(%f) GROUP BY driver"""
    return dict(member.sql(statement % (member.address, since)))


def wait_writes(member, names, since, count=10):
    """Waits until each driver has written `count` rows on the member. Returns the time of the row
    with which each driver has resumed."""

    def resumed():
        times = write_times(member, since)
        waiting = [name for name in names if len(times.get(name, ())) < count]
        if waiting:
            raise LookupError("no writes on %s from %s" % (member.name, waiting))
        return {name: times[name][0] for name in names}

    return require("all drivers", resumed, 90)


def follow_faults(job):
    """Returns each driver's pause in seconds: in a switchover, and after the death of the host."""
    site = Deployment(job, {"synchronous_mode": True}, servers=0)
    first = site.databases[0]
    site.start_agents()
    site.start_databases(first)
    start_dnsmasq(site.app.host)
    first.sql(CREATE_TABLE)
    require("the primary's name", lambda: site.resolve() == [first.host])
    start_pooler(site.app.host, REGISTERED, PGBOUNCER)
    commands = commands_in(job["programs"])
    control = commands.pop(CONTROL)
    for name, command in commands.items():
        start_writer(site.app.host, name, command)
    wait_writes(first, commands, 0)

    second = next(one for one in site.databases if one.name in site.cluster.standbys())
    first.request("POST", "/switchover", {"leader": first.name, "candidate": second.name}, 120)
    resumed = wait_writes(second, commands, 0)
    require("a healthy cluster", site.cluster.healthy)
    before = write_times(first, 0)
    pauses = {name: [resumed[name] - before[name][-1]] for name in commands}

    start_writer(site.app.host, CONTROL, control)
    wait_writes(second, [CONTROL, *commands], time.time())
    died = time.time()
    site.power_off(second.host)
    third = require("a new primary", lambda: [one for one in site.databases if one.is_primary()])[0]
    resumed = wait_writes(third, commands, died)
    assert CONTROL not in write_times(third, died)
    for name in commands:
        pauses[name].append(resumed[name] - died)
    return pauses


def share_a_connection(job):
    """Returns the errors of the writers that have the page's settings for PgBouncer. Then shows
    that the drivers fail without them. All writers share one connection to PostgreSQL."""
    site = Deployment(job, {}, servers=0)
    database, app = site.databases[0], site.app.host
    site.start_agents()
    database.start()
    require("a primary", database.is_primary)
    database.sql(CREATE_TABLE)
    settings = PGBOUNCER | {"default_pool_size": 1}
    # Later releases track prepared statements by default, which would hide a wrong setting.
    version = run_program([os.environ.get("PGBOUNCER", "pgbouncer"), "--version"]).stdout
    if int(re.search(r"1\.(\d+)", version)[1]) >= 21:
        settings["max_prepared_statements"] = 0
    start_pooler(app, database.address, settings)

    writers = {name: start_writer(app, name, one) for name, one in pooled_commands().items()}
    # psycopg would prepare the sixth statement on each of its four connections.
    wait_writes(database, writers, 0, count=40)
    errors = {name: writer.log() for name, writer in writers.items()}

    for driver in read_rows(POOLED):
        # Two processes of an application give their statements the same names.
        names = ["%s %d%s" % (driver, number, VIA) for number in (1, 2)]
        controls = [start_writer(app, name, python_command(driver)) for name in names]
        require("an error", lambda: any("prepared statement" in one.log() for one in controls))
    return errors


def test_the_page_lists_the_tested_drivers_and_calls():
    rows = read_rows(DIRECT)
    assert rows.keys() == SOURCE_OF.keys()
    for name, spans in rows.items():
        source = (SOURCES / SOURCE_OF[name]).read_text(encoding="utf-8")
        assert [span for span in spans if not is_setting(span) and span not in source] == []


def test_prepared_statements_fail_behind_pgbouncer_without_the_settings_of_the_page():
    errors = launch(share_a_connection, {"binary": BINARY})
    assert errors == {"psycopg" + VIA: "", "asyncpg" + VIA: ""}


def test_each_driver_follows_a_switchover_and_the_death_of_the_host(tmp_path):
    build_programs(tmp_path / "drivers")
    pauses = launch(follow_faults, {"binary": BINARY, "programs": str(tmp_path / "drivers")})
    assert pauses and pauses.keys() == SOURCE_OF.keys() | pooled_commands().keys()
    for name, (switchover, death) in pauses.items():
        print("%-22s switchover %.1f s, death of the host %.1f s" % (name, switchover, death))
