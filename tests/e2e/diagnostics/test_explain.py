"""Causes ten kinds of incidents with real Patroni clusters, and checks how `proconsul explain` and
the web UI describe each.

Each host is a network namespace. One PostgreSQL cluster has two members and fails over. Four more
have one member each, so that their incidents can run concurrently."""
import json
import os
import pathlib
import re
import signal
import subprocess

import pytest

from harness import ROOT, Site, setting_up, wait_for
from harness.host import send_signal
from harness.patroni import Member
from harness.topics.browser import Browser

PAIR = "pg-ha-cluster"


def leader_key(database):
    return "service/%s/leader" % database.scope


def leads(database):
    holder = database.agent.request("GET", "/v1/kv/%s?raw" % leader_key(database))[2]
    return holder == database.name.encode() and database.is_primary()


@pytest.fixture(name="site", scope="module")
def build_site():
    with Site(5, {"ui": True}, namespaces=True) as site:
        agents = [site.add_agent(name="db-%d" % number, number=number) for number in range(11, 16)]
        agents[3].extra["check"] = {"id": "disk", "name": "disk", "ttl": "1h", "status": "passing"}
        scopes = (PAIR, PAIR, "orders", "billing", "reports", "audit")
        checks = ([], [], [], ["serfHealth", "disk"], ["serfHealth"], ["serfHealth"])
        site.databases = []
        for number, agent in enumerate(agents + site.servers[-1:]):
            database = Member("pg%d" % (number + 1), agent)
            database.scope, database.consul_settings["checks"] = scopes[number], checks[number]
            database.dcs_settings["synchronous_mode"] = False
            site.databases.append(database)
        first, replica, *others = site.databases
        with setting_up():
            for program in (*agents, first, *others):
                program.start()
            wait_for("primaries", lambda: all(map(leads, [first, *others])), 300)
        replica.start()
        yield site


def status_of(database):
    return next(
        cluster
        for cluster in database.agent.get_json("/v1/operator/patroni")
        if cluster["LeaderKey"] == leader_key(database)
    )


def explained(site, cause, *subject):
    """Waits for an event with this cause. Returns its summary and evidence as one string."""

    def found():
        events = json.loads(site.live()[0].cli("explain", "-format=json", *subject).stdout)[
            "Events"
        ]
        return next((event for event in reversed(events) if event["Cause"] == cause), None)

    try:
        event = wait_for(cause, found, 120)
    finally:
        printed = site.live()[0].cli("explain", "-verbose", *subject).stdout
        print(printed)
    assert event["Advice"] and event["Summary"] in " ".join(printed.split())
    return " ".join([event["Summary"], *event["Evidence"]])


def test_a_manually_deleted_lock_and_a_flapping_check_are_explained(site):
    database = site.databases[3]
    assert database.agent.cli("kv", "delete", "-force", leader_key(database)).returncode == 0
    assert "came from 10.213.77.254, through agent db-14" in explained(
        site, "deleted", leader_key(database)
    )
    for verb in ("warn", "pass", "fail", "pass", "fail", "pass"):
        if verb == "fail":
            wait_for("the lock", lambda: leads(database), 120)
        assert (
            database.agent.request("PUT", "/v1/agent/check/%s/disk?note=97%%25+full" % verb)[0]
            == 200
        )
        status = {"warn": "warning", "pass": "passing", "fail": "critical"}[verb]
        wait_for(
            status,
            lambda: "disk"
            in [one["CheckID"] for one in database.agent.get_json("/v1/health/state/" + status)],
            60,
        )
    assert "critical through agent db-14: 97% full The check changed status 6 times" in explained(
        site, "check-flapping", leader_key(database)
    )
    wait_for("the lock", lambda: leads(database), 120)


def test_the_web_ui_explains_a_switchover_and_a_killed_primary(site):
    first, second = site.databases[:2]
    switchover = [
        "patronictl",
        "-c",
        os.path.join(site.dir, "pg1/patroni.yml"),
        "switchover",
        "--force",
        "--candidate",
        "pg2",
    ]
    with Browser(first.agent) as page:
        page.sees("2 may fail")
        page.click("Locks")
        page.click(leader_key(first))
        page.sees("replica", "aside")
        wait_for(
            "a switchover",
            lambda: leads(second)
            or subprocess.run(switchover, capture_output=True, check=False) is None,
            180,
        )
        assert "pg1 released" in explained(site, "switchover", leader_key(first))
        page.sees("Held by pg-ha-cluster-pg2 on db-12")
        wait_for(
            "a replica",
            lambda: first.agent.get_json(
                "/v1/health/service/%s?passing&tag=replica&filter=Node.Node==`db-11`" % PAIR
            ),
            180,
        )
        # The promotion can make pg2's check critical until Patroni registers its new role. The kill
        # is explained only if it changes the check.
        wait_for(
            "the primary's check",
            lambda: first.agent.get_json(
                "/v1/health/service/%s?passing&tag=master&filter=Node.Node==`db-12`" % PAIR
            ),
            180,
        )
        wait_for(
            "a healthy status",
            lambda: (cluster := status_of(first))["Status"] == "ok"
            and "LagBytes" in cluster["Members"][0],
            60,
        )
        # Patroni renews its session every other second. The lock is held for 20 s after the last
        # renewal, which must therefore follow the acquisition.
        wait_for(
            "a renewal",
            lambda: first.agent.get_json("/v1/operator/explain/key/" + leader_key(first))["Spans"][
                -1
            ]["Seconds"]
            > 6,
            60,
        )
        second.die()
        words = explained(site, "holder-stopped", leader_key(first))
        assert "from 10.213.77.12, through agent db-12, on server server-" in words
        # The connection is not refused if a check is in progress at the moment of the kill.
        assert re.search(
            r"Check service:%s/pg2 became critical .*(connection refused|connection reset by peer"
            r"|EOF)" % PAIR,
            words,
        )
        page.sees("Held by pg-ha-cluster-pg1 on db-11")
        page.click("Services")
        page.click(PAIR)
        page.sees("master.pg-ha-cluster.service.consul\n\t\n10.213.77.11", "tr")
        page.picture("service")
        page.click("Overview")
        page.sees(leader_key(first))
        page.open_cluster(PAIR)
        page.sees("pg1 at 10.213.77.11 port 5432", "dd")
        page.sees("may have two primaries: pg2 has not reported its demotion")
        page.click("Locks")
        page.sees("pg-ha-cluster-pg2", ".band span")
        page.picture("locks")
        page.click(selector=".band a.lost")
        page.sees("was still running", "article[aria-current]")
        page.picture("failover")
        page.screen(390, 844, "dark")
        page.refresh()  # The URL alone must restore this view.
        page.sees("The session was last renewed", "article[aria-current]")
        page.picture("phone")
        assert not page.faults()
    spans = first.agent.get_json("/v1/operator/explain/key/" + leader_key(first))["Spans"]
    assert [span.get("Node") for span in spans] == ["db-11", None, "db-12", None, "db-11"]
    assert (
        all(one["To"] == other["From"] for one, other in zip(spans, spans[1:]))
        and spans[2]["Seconds"] >= 20
    )
    assert "changed to critical" in first.agent.cli("explain", "service", PAIR).stdout
    if os.environ.get("RECORD"):
        pathlib.Path(ROOT, "build", "explain.txt").write_text(
            first.agent.cli("explain", leader_key(first)).stdout
        )


def test_host_agent_and_server_outages_are_explained(site):
    cut, stopped, paused, served = site.databases[2:]
    stopped.agent.stop()
    assert "reported a shutdown request" in explained(site, "agent-stopped", leader_key(stopped))
    cut.host.unplug()
    send_signal(paused.host.pids("agent", "patroni", "postgres"), signal.SIGSTOP)
    served.agent.kill()
    assert "could not reach it" in explained(site, "host-unreachable", leader_key(served))
    served.agent.start()
    words = explained(site, "host-unreachable", leader_key(cut))
    # The second text appears if the killed server-5 was the leader.
    assert "The session was last renewed" in words or "had received no renewal" in words
    # A paused machine looks unreachable until it resumes and reports the pause.
    explained(site, "host-unreachable", leader_key(paused))
    send_signal(paused.host.pids("agent", "patroni", "postgres"), signal.SIGCONT)
    assert "reported that it had been paused" in explained(
        site, "machine-paused", leader_key(paused)
    )
    explained(site, "machine-paused", "node", "db-15")
    for database in site.databases[2:]:
        database.die()


def test_a_lost_raft_leader_and_a_lost_quorum_are_explained(site):
    primary = next(database for database in site.databases[:2] if leads(database))
    held = primary.agent.get_json("/v1/operator/explain/key/" + leader_key(primary))["Spans"][-1]
    leader = site.wait_leader()
    leader.kill()
    wait_for(
        "its name",
        lambda: "the previous leader, %s," % leader.name
        in explained(site, "raft-leader-gone", leader_key(primary)),
        60,
    )
    away = [leader] + site.live()[:2]
    for server in away:
        server.kill()
    wait_for("the demotion", lambda: not primary.is_primary(), 120)
    assert "NO LEADER" in site.live()[0].cli("explain", leader_key(primary)).stderr
    # The servers record a lost quorum only if it lasts, and Patroni can demote sooner.
    site.live()[0].cli("status", "-until=leader", "-timeout=10s")
    for server in away:
        server.start()
    assert "could reach 2 of 5 servers" in explained(site, "no-majority", leader_key(primary))
    assert (
        site.wait_leader().get_json("/v1/operator/explain/key/" + leader_key(primary))["Spans"][-1][
            "From"
        ]
        == held["From"]
    )
