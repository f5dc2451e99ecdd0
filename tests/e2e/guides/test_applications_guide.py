"""Tests the advice on replication slots in docs/how-to/applications.md, with real Patroni."""
import pytest
import yaml

from harness import Site
from harness.patroni import require
from harness.sources import blocks
from harness.topics.recent_patroni import recent_patroni

pytestmark = pytest.mark.deep


def logical_slots(member):
    rows = member.sql("SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'")
    return {name for (name,) in rows}


def create_slot(member, name):
    """From PostgreSQL 17 on, the slot is a failover slot."""
    ((version,),) = member.sql("SELECT current_setting('server_version_num')::int")
    options = ", failover => true" if version >= 170000 else ""
    member.sql("SELECT pg_create_logical_replication_slot('%s', 'pgoutput'%s)" % (name, options))


def test_only_a_slot_in_patronis_configuration_survives_switchovers():
    config = yaml.safe_load(blocks("how-to/applications.md")["slots"])
    (listed,) = config["slots"]
    with recent_patroni(), Site(1) as site:
        cluster = site.start_patroni(2)
        cluster.configure(**config)
        for member in cluster.members:
            require("the setting", lambda: member.request("GET", "/patroni")["pending_restart"])
            member.request("POST", "/restart", {}, timeout=120)
        old = require("a healthy cluster", cluster.healthy)
        (new,) = set(cluster.members) - {old}
        require("the standby's copy", lambda: logical_slots(new) == {listed})
        old.sql("CREATE PUBLICATION everything FOR ALL TABLES")
        create_slot(old, "unlisted")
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
                require("only the listed slot", lambda: logical_slots(member) == {listed})
            old, new = new, old
