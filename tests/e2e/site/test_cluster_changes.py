"""Runs generated clusters with local settings, and changes them as the printed commands and
docs/how-to/upgrade-cluster.md say."""
import json
import os
import re
import select
import socket

import psycopg2
import pytest

from harness import BINARY, blocks, database, run_program, setting_up
from harness.patroni import require
from harness.topics.doctor import findings, finds
from harness.topics.encrypted_site import EncryptedSite
from harness.topics.site_files import printed_commands

GUIDE = blocks("how-to/upgrade-cluster.md")
LOCAL = "local/patroni/patroni.hcl"
SETTINGS = {
    "check_timeline": True,
    "maximum_lag_on_failover": 7000000,
    "slots": {"archive": {"type": "physical"}, "backup": {"type": "physical"}},
}
OPEN = "host all all all scram-sha-256"


def add_attributes(running, text):
    running.directory.edit('cluster "patroni" {', 'cluster "patroni" {\n' + text)


def shell(member, command):
    command = command.replace("/etc/patroni/config.yml", member.write_config())
    env = os.environ | {"PATH": "/usr/bin:/bin"}
    with member.host.inside():
        run_program(["bash", "-o", "pipefail", "-c", command], env=env, timeout=120, check=True)


def apply(running, arguments="generate"):
    """Runs a `site` command, and then what it prints for the running cluster."""
    for command in printed_commands(running.directory.run(arguments)):
        shell(running.members[0], command)


def dynamic_rules(running):
    return json.loads(running.cluster.key("config"))["postgresql"]["pg_hba"]


def set_rules(running, rules):
    setting = "postgresql.pg_hba=" + json.dumps(rules)
    running.patronictl(running.members[0], "edit-config", "--force", "-s", setting)


def admits(running, host, member):
    try:
        database.connect(host, member.address, connect_timeout=20, **running.login).close()
    except psycopg2.OperationalError as error:
        if "pg_hba.conf" not in str(error):
            raise
        return False
    return True


def doctor_faults_the_rules(running):
    return any("pg-hba" in code for code in findings(running.site.servers[0]))


@pytest.fixture(name="new", scope="module")
def start_new_cluster():
    """Yields a cluster whose members have a listener on [::1]:5432. Its tests run in order."""
    running = EncryptedSite(2)
    local = json.loads(running.directory.read(LOCAL)) | SETTINGS
    local["postgresql"]["parameters"] |= {"max_connections": 57, "wal_level": "logical"}
    local["postgresql"]["authentication"] = {"replication": {"username": "copier"}}
    running.directory.write(LOCAL, json.dumps(local))
    add_attributes(running, 'member_suffix = "_dc2"')
    running.directory.run("generate")
    with running:
        running.listeners = []
        for member in running.members:
            with member.host.inside():
                listener = socket.create_server(("::1", 5432), family=socket.AF_INET6)
            running.listeners.append(running.site.cleanup.enter_context(listener))
        running.start_cluster()
        yield running


def test_local_settings_take_effect(new):
    primary = new.wait_healthy()
    assert json.loads(new.cluster.key("config")).items() >= SETTINGS.items()
    query = "SELECT current_setting('max_connections'), current_setting('wal_level')"
    assert primary.sql(query) == [("57", "logical")]
    assert primary.sql("SHOW max_slot_wal_keep_size") == [("2GB",)]
    assert primary.sql("SELECT DISTINCT datcollate FROM pg_database") == [("C.UTF-8",)]
    senders = primary.sql("SELECT usename, application_name FROM pg_stat_replication")
    assert senders == [("copier", "db2_dc2")]


def test_the_primary_with_a_suffix_has_its_name(new):
    def is_ok():
        (status,) = new.site.servers[0].get_json("/v1/operator/patroni")
        return status["Status"] == "ok" and all(one["Tied"] for one in status["Instances"])

    require("a healthy status", is_ok)


def test_patroni_connects_only_through_the_socket(new):
    # A replica's Patroni learns its timeline through a connection for replication.
    require("the timeline", lambda: json.loads(new.cluster.key("members/db2_dc2")).get("timeline"))
    query = "SELECT DISTINCT client_addr FROM pg_stat_activity WHERE application_name ~ '^Patroni'"
    assert [member.sql(query) for member in new.members] == [[(None,)]] * 2
    assert not select.select(new.listeners, [], [], 0)[0]


def test_a_new_host_is_admitted_and_a_rejected_one_stays_out(new):
    later = new.site.add_host("later", 77)
    assert not any(admits(new, later, member) for member in new.members)
    set_rules(new, ["host all all %s/32 reject" % new.app.address, *dynamic_rules(new)])
    apply(new, "add -app later=" + later.address)
    for member in new.members:
        require("the new rule", lambda member=member: admits(new, later, member))
        assert not admits(new, new.app, member)
    assert not doctor_faults_the_rules(new)


@pytest.mark.deep
def test_a_replica_returns_after_300_mb_of_wal(new):
    primary, replica = new.members
    with setting_up():
        replica.stop()
        # Later versions of Patroni keep the slot for a while, and permanent ones keep any WAL.
        new.patronictl(
            primary, "edit-config", "--force", "--set=slots=", "--set=member_slots_ttl=0"
        )
        require("no slot", lambda: not primary.sql("SELECT 1 FROM pg_replication_slots"))
        for _ in range(19):
            primary.sql("SELECT pg_logical_emit_message(false, 'load', ''), pg_switch_wal()")
        primary.sql("CHECKPOINT")
        primary.sql("SET synchronous_commit = local; CREATE TABLE later ()")
    replica.start()
    require("the replica", lambda: replica.sql("SELECT count(*) FROM later"))


@pytest.mark.deep
def test_an_existing_cluster_takes_each_step_and_loses_no_commit():
    running = EncryptedSite(2)
    directory = running.directory
    text = directory.read("description.hcl")
    directory.write("description.hcl", re.sub(r"(pg_hba|admit|retained_wal_mb) = .*", "", text))
    directory.run("generate")

    def reload_all():
        for member in running.members:
            running.install_member(member)
            member.reload()

    def rename(member):
        member.stop()
        words = GUIDE["former-instance"].replace("SCOPE/MEMBER", "patroni/" + member.name).split()
        token = "-token-file=%s/operator.token" % directory.path
        with member.host.inside():
            run_program([BINARY, *words[1:], token], check=True)
        running.install_member(member)
        member.start()
        running.wait_healthy()

    with running:
        first, second = running.start_cluster(), running.members[1]
        stranger = running.site.add_host("stranger", 77)
        set_rules(running, ["host all all all reject"])
        finds(running.site.servers[0], "patroni-pg-hba-ignored", exactly=False)
        with running.writer() as writer:
            require("a commit", lambda: writer.commits)
            add_attributes(running, GUIDE["dynamic-rules.hcl"])
            apply(running)
            reload_all()
            require("the end of the finding", lambda: not doctor_faults_the_rules(running))
            assert admits(running, stranger, first)

            assert running.app.address in dict(first.sql(GUIDE["clients"]))
            add_attributes(running, GUIDE["named-hosts.hcl"])
            apply(running)
            require("the narrower rules", lambda: not admits(running, stranger, first))

            assert all(megabytes < 2048 for _, megabytes in first.sql(GUIDE["slot-lag"]))
            add_attributes(running, GUIDE["retained-wal.hcl"])
            apply(running)
            require("the limit", lambda: first.sql("SHOW wal_keep_size") == [("2GB",)])
            assert writer.errors == 0

            add_attributes(running, GUIDE["member-names.hcl"])
            apply(running)
            rename(second)
            running.patronictl(first, "switchover", "--candidate", "db2_dc2", "--force")
            require("the switchover", second.is_primary)
            rename(first)
            count = len(writer.commits)
            require("further commits", lambda: len(writer.commits) > count)
        running.check_rows(writer, second)
        assert "lacks" not in directory.run("generate")

        set_rules(running, [OPEN])
        finds(running.site.servers[0], "patroni-pg-hba-lockout", exactly=False)
