"""Tests with real Patroni that `status` and `explain` claim no more than their evidence shows."""
import os
import shutil
import signal
import sys
import time

import pytest

from harness import run_program, setting_up, wait_for
from harness.database import Inserter
from harness.host import send_signal
from harness.patroni import require
from harness.topics import shims
from harness.topics.names import real_cluster, record, wait_named
from harness.topics.patroni_records import clusters, incidents

pytestmark = pytest.mark.deep

LEADER_KEY = "service/patroni/leader"


def status_of(cluster):
    return clusters(cluster.site.servers[0])[LEADER_KEY]


def commits(cluster):
    return status_of(cluster)["Prediction"]["Commits"]["Answer"]


def wait_ok(cluster):
    with setting_up():
        wait_for("the status ok", lambda: status_of(cluster)["Status"] == "ok", 60)


@pytest.mark.parametrize("recent", [True, False], ids=["with slots", "without slots"])
def test_a_stalled_receiver_stops_commits_but_a_late_loop_does_not(recent):
    """In both states, the standby's key keeps an old position. If only its Patroni sleeps, as after
    a step of the clock, its renewals stop too, and its slot in the key `status` advances."""
    timers = {"ttl": 40, "loop_wait": 3, "retry_timeout": 10}
    with real_cluster(2, recent, lambda one: shims.use_clock(one.host), **timers) as cluster:
        primary, standby = cluster.members
        with Inserter(cluster.members, primary.connect, pause=lambda: 0.2) as inserts:
            wait_ok(cluster)
            shims.set_host_clock(standby.host, -25)
            outcomes = {one for _, one in record(30, lambda: commits(cluster), 0.5)}
            assert inserts.commits[-1].waited
            assert "maybe" in outcomes and "no" not in outcomes

            receiver = standby.sql("SELECT pid FROM pg_stat_wal_receiver")[0][0]
            os.kill(receiver, signal.SIGSTOP)
            server = cluster.site.servers[0]
            wait_for("the alarm", lambda: "unable to commit" in server.cli("status").stdout, 55)
            os.kill(receiver, signal.SIGCONT)


def test_a_frozen_postgresql_is_named_as_a_cause():
    """Patroni's loop and its REST API both wait for a query, so Patroni itself seems to hang."""
    with real_cluster(2) as cluster:
        old, new = cluster.members
        server = cluster.site.servers[0]
        wait_ok(cluster)
        pids = old.host.pids("postgres")
        send_signal(pids, signal.SIGSTOP)
        wait_for("a failed check", lambda: commits(cluster) != "yes")
        assert "PostgreSQL" in server.cli("status", "patroni").stdout
        require("the failover", new.is_primary)
        send_signal(pids, signal.SIGCONT)
        parts = server.cli("explain", "patroni").stdout.split("\n\n")
        assert "PostgreSQL" in next(part for part in parts if "pg1 -> pg2" in part)


def test_the_failure_of_a_replaced_agent_is_no_part_of_a_switchover():
    """The primary's agent returns under another name and address, as a recreated container does.
    Patroni renews its session through it, while the session's node counts as failed."""

    def prepare(member):
        member.consul_settings["checks"] = []

    with real_cluster(2, prepare=prepare, synchronous_mode=False, ttl=30) as cluster:
        old, new = cluster.members
        server, agent = cluster.site.servers[0], old.agent
        former = agent.name
        agent.kill()
        shutil.rmtree(agent.data_dir)
        address = cluster.site.address_of(120)
        agent.host.run("ip", "addr", "add", address + "/24", "dev", "eth0")
        agent.name, agent.client_address = "recreated", agent.address
        agent.host.address = address
        agent.start()
        journal = "/v1/operator/journal?kind=member-failed&node=" + former
        require("the failure of the former node", lambda: server.get_json(journal))
        wait_named(server, old)

        start = time.monotonic()
        old.request("POST", "/switchover", {"leader": old.name}, timeout=60)
        wait_named(server, new)
        (change,) = [one for one in incidents(server, "patroni") if "From" in one]
        assert change["Kind"] == "switchover"
        assert change["OutageSeconds"] <= time.monotonic() - start + 2
        assert not [step for step in change["Steps"] if "marked as failed" in step["Text"]]


def test_mistakes_of_an_installation_get_a_remedy():
    """A loopback api_url makes a switchover fail. A cluster that is reinstalled on empty disks
    waits for a leader for as long as the key `initialize` exists."""
    with real_cluster(2, synchronous_mode=False) as cluster:
        primary, replica = cluster.members
        server = cluster.site.servers[0]
        replica.stop()
        replica.extra["restapi"] = {"listen": "0.0.0.0:8008", "connect_address": "127.0.0.1:8008"}
        replica.start()
        require("the warning", lambda: "restapi.connect_address" in server.cli("status").stdout)

        replica.stop()
        primary.stop()
        shutil.rmtree(primary.directory + "/pg")
        primary.start()
        require(
            "the advice", lambda: "key initialize" in " ".join(server.cli("status").stdout.split())
        )
        command = [sys.executable, "-c", "from patroni.ctl import ctl; ctl()"]
        command += ["-c", primary.write_config(), "remove", primary.scope]
        run_program(command, input=primary.scope + "\nYes I am aware\n", check=True)
        require("a new cluster", primary.is_primary)
