"""Tests the advice on replication slots in docs/how-to/other-clients.md, with real Patroni."""
import contextlib
import json
import os
import signal
import sys

import psycopg2
import pytest
import yaml

from harness import Site, run_program
from harness.database import PASSWORD
from harness.patroni import PatroniCluster, require
from harness.sources import blocks
from harness.topics.recent_patroni import recent_patroni
from harness.topics.recent_postgresql import recent_postgresql

pytestmark = pytest.mark.deep

GUIDE = blocks("how-to/other-clients.md")


def patronictl(member, block):
    """Runs a block of the guide that has one call of patronictl. Returns its output."""
    program, *arguments = GUIDE[block].replace("SCOPE", member.scope).split()
    assert program == "patronictl"
    command = [sys.executable, "-c", "from patroni.ctl import ctl; ctl()"]
    command += ["-c", member.write_config(), *arguments]
    return run_program(command, check=True, timeout=300).stdout


def wait_query(member, block):
    """Repeats a query of the guide until it returns true."""
    require(block + " on " + member.name, lambda: member.sql(GUIDE[block]) == [(True,)])


def logical_slots(member):
    rows = member.sql("SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'")
    return {name for (name,) in rows}


def create_slot(member, name):
    """Returns whether the slot is a failover slot, which it is from PostgreSQL 17 on."""
    ((version,),) = member.sql("SELECT current_setting('server_version_num')::int")
    options = ", failover => true" if version >= 170000 else ""
    member.sql("SELECT pg_create_logical_replication_slot('%s', 'pgoutput'%s)" % (name, options))
    return bool(options)


def is_patroni_4_0(member):
    return member.request("GET", "/patroni")["patroni"]["version"].startswith("4.0.")


def test_only_a_slot_in_patronis_configuration_survives_switchovers():
    config = yaml.safe_load(GUIDE["slots"])
    (listed,) = config["slots"]
    with recent_patroni(), Site(1) as site:
        cluster = site.start_patroni(2)
        cluster.configure(**config)
        first = cluster.members[0]
        require("pending restarts", lambda: patronictl(first, "list").count("| * ") == 2)
        assert patronictl(first, "restart").count("Success") == 2
        for member in cluster.members:
            wait_query(member, "slot-exists")
        old = require("a healthy cluster", cluster.healthy)
        (new,) = set(cluster.members) - {old}
        old.sql("CREATE PUBLICATION everything FOR ALL TABLES")
        expected = {old: {listed}, new: {listed}}
        if create_slot(old, "unlisted") and not is_patroni_4_0(old):
            expected[old].add("unlisted")  # Later releases neither drop nor copy a failover slot.
        changes = (
            "SELECT data FROM pg_logical_slot_peek_binary_changes('%s', NULL, NULL,"
            " 'proto_version', '1', 'publication_names', 'everything')" % listed
        )
        for row in (b"first row", b"second row"):
            require("a healthy cluster", cluster.healthy)
            old.sql("INSERT INTO t VALUES ('%s', 0)" % row.decode())
            body = {"leader": old.name, "candidate": new.name}
            old.request("POST", "/switchover", body, timeout=120)
            assert cluster.wait_primary(other_than=old) is new
            assert any(row in bytes(data) for (data,) in new.sql(changes))
            for member in cluster.members:
                require("the slots", lambda: logical_slots(member) == expected[member])
            old, new = new, old


@contextlib.contextmanager
def frozen(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def is_shutting_down(member):
    try:
        member.sql("SELECT 1")
    except psycopg2.OperationalError as error:
        return "shutting down" in str(error)
    return False


def declare_slot(cluster, replicas):
    """A frozen backend holds up each shutdown, so a replica that waited for another would never
    begin its own."""
    with contextlib.ExitStack() as stack:
        for member in replicas:
            connection = stack.enter_context(contextlib.closing(member.connect()))
            stack.enter_context(frozen(connection.get_backend_pid()))
        cluster.configure(**yaml.safe_load(GUIDE["slots"]))
        require("all replicas to be down together", lambda: all(map(is_shutting_down, replicas)))
    for member in cluster.members:
        wait_query(member, "slot-exists")
    require("a healthy cluster", cluster.healthy)


def slot_value(member, column):
    return member.sql("SELECT %s FROM pg_replication_slots WHERE slot_name = 'orders'" % column)[0][
        0
    ]


def subscribe(cluster, primary):
    """The subscriber is another database of the same cluster. It copies nothing, so that every row
    that it gets has come through the slot."""
    hosts = ",".join(member.address for member in cluster.members)
    source = f"host={hosts} port={cluster.port} user=postgres password={PASSWORD}"
    primary.sql(
        "CREATE TABLE orders (n int PRIMARY KEY); CREATE PUBLICATION orders FOR TABLE orders"
    )
    primary.sql("CREATE DATABASE copy")
    primary.sql("CREATE TABLE orders (n int PRIMARY KEY)", dbname="copy")
    primary.sql(
        f"CREATE SUBSCRIPTION orders CONNECTION '{source} dbname=postgres"
        " target_session_attrs=primary' PUBLICATION orders"
        " WITH (create_slot = false, copy_data = false)",
        dbname="copy",
    )


def has_row(primary, number):
    return (number,) in primary.sql("SELECT n FROM orders", dbname="copy")


def make_failover_slot(primary):
    disable, *others = GUIDE["failover"].splitlines()
    primary.sql(disable, dbname="copy")
    wait_query(primary, "slot-idle")
    for statement in others:
        primary.sql(statement, dbname="copy")


def walreceiver(member):
    return member.sql("SELECT pid FROM pg_stat_wal_receiver")[0][0]


def test_what_declaring_a_slot_does_and_when_a_subscriber_waits_for_a_standby():
    with recent_postgresql(), recent_patroni(), Site(1) as site:
        cluster = PatroniCluster(site, site.servers * 3, pgbouncer=False)
        for member in cluster.members:
            member.dcs_settings.update(synchronous_mode=False, ttl=60, retry_timeout=25)
            member.dcs_settings["postgresql"]["parameters"]["wal_level"] = "logical"
            member.start()
        primary = require("a healthy cluster", cluster.healthy)
        standby, other = (member for member in cluster.members if member is not primary)
        declare_slot(cluster, (standby, other))
        subscribe(cluster, primary)

        cluster.configure(postgresql={"parameters": {"synchronized_standby_slots": standby.name}})
        setting = "SHOW synchronized_standby_slots"
        require("the setting", lambda: primary.sql(setting) == [(standby.name,)])
        with frozen(walreceiver(standby)):
            primary.sql("INSERT INTO orders VALUES (1)")
            require("a row that the standby lacks", lambda: has_row(primary, 1))

        make_failover_slot(primary)
        with frozen(walreceiver(standby)):
            primary.sql("INSERT INTO orders VALUES (2)")
            waiting = (
                "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'WaitForStandbyConfirmation'"
            )
            require("the sender to wait", lambda: primary.sql(waiting))
            assert not has_row(primary, 2)
        require("the row", lambda: has_row(primary, 2))

        # The replicas advance their copies to the position in the key "status".
        ((written,),) = primary.sql("SELECT pg_current_wal_lsn() - '0/0'")
        primary.sql("INSERT INTO orders VALUES (3)")
        require("a newer status", lambda: json.loads(cluster.key("status"))["optime"] > written)
        assert ("orders" in json.loads(cluster.key("status"))["slots"]) == is_patroni_4_0(primary)

        body = {"leader": primary.name, "candidate": other.name}
        primary.request("POST", "/switchover", body, timeout=120)
        assert cluster.wait_primary(other_than=primary) is other
        assert not slot_value(other, "failover")
        make_failover_slot(other)
        assert slot_value(other, "failover")
