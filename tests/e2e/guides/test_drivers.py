"""Runs each driver of docs/how-to/applications.md through a switchover and the death of the
primary's host, with real Patroni and its default timing. Prints the pauses that the page lists.

The programs in drivers/ execute $STATEMENT on the host $PRIMARY five times a second, and print
their errors. $LIBPQ has the parameters of the page's Python example. The settings in a driver's row
of the page are the program's arguments."""
import os
import pathlib
import re
import shutil
import sys
import time

import pytest

from harness import BINARY, ROOT, run_program
from harness.database import start_dnsmasq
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
    "ActiveRecord": "with_active_record.rb",
    "pgjdbc": "WithJdbc.java",
    "HikariCP": "WithJdbc.java",
    "node-postgres": "with_node.js",
    "postgres.js": "with_node.js",
    "pgx": "with_go.go",
    "lib/pq": "with_go.go",
}
# This writer has no settings. It shows that the faults stop a driver that is not prepared for them.
CONTROL = "defaults"
CREATE_TABLE = """CREATE TABLE writes (
    driver text, time timestamptz DEFAULT clock_timestamp(), server inet DEFAULT inet_server_addr()
)"""


def read_rows():
    """Returns the code spans in each row of the page's table, by the driver's name."""
    table = PAGE.partition("### Settings for each driver")[2].partition("\n#")[0]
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


def commands_in(directory):
    settings = {name: list(filter(is_setting, spans)) for name, spans in read_rows().items()}
    sqlalchemy = [sys.executable, directory + "/with_sqlalchemy.py"]
    node = ["node", directory + "/with_node.js"]
    return {
        CONTROL: ["env", "LIBPQ=", *sqlalchemy],
        "SQLAlchemy": sqlalchemy + settings["SQLAlchemy"],
        "ActiveRecord": ["ruby", directory + "/with_active_record.rb"],
        "pgjdbc": java_command(directory, settings["pgjdbc"]),
        "HikariCP": java_command(directory, settings["pgjdbc"] + settings["HikariCP"]),
        "node-postgres": [*node, "pg", *settings["node-postgres"]],
        "postgres.js": [*node, "postgres", *settings["postgres.js"]],
        "pgx": [directory + "/with_go", "pgx", *settings["pgx"]],
        "lib/pq": [directory + "/with_go", "pq", *settings["lib/pq"]],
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
        "STATEMENT": "INSERT INTO writes (driver) VALUES ('%s')" % name,
        "LIBPQ": re.search(r'password=PASSWORD\s+(.*?)"""', PAGE, re.S)[1],
    }
    host.start(re.sub(r"\W", "-", name), *command, env=environment)


def write_times(member, since):
    """Returns the times of the rows that this member has written, by the driver's name."""
    statement = """SELECT driver, array_agg(extract(epoch FROM time)::float ORDER BY time)
        FROM writes WHERE server = '%s' AND time > to_timestamp(%f) GROUP BY driver"""
    return dict(member.sql(statement % (member.address, since)))


def wait_writes(member, names, since):
    """Waits until each driver has written ten rows on the member. Returns the time of the row with
    which each driver has resumed."""

    def resumed():
        times = write_times(member, since)
        waiting = [name for name in names if len(times.get(name, ())) < 10]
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


def test_the_page_lists_the_tested_drivers_and_calls():
    rows = read_rows()
    assert rows.keys() == SOURCE_OF.keys()
    for name, spans in rows.items():
        source = (SOURCES / SOURCE_OF[name]).read_text(encoding="utf-8")
        assert [span for span in spans if not is_setting(span) and span not in source] == []


def test_each_driver_follows_a_switchover_and_the_death_of_the_host(tmp_path):
    build_programs(tmp_path / "drivers")
    pauses = launch(follow_faults, {"binary": BINARY, "programs": str(tmp_path / "drivers")})
    assert pauses and pauses.keys() == SOURCE_OF.keys()
    for name, (switchover, death) in pauses.items():
        print("%-14s switchover %.1f s, death of the host %.1f s" % (name, switchover, death))
