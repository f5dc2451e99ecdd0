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

from browser import Browser
from cluster import ROOT, Agent, wait_for
from network import NetworkCluster, NetworkServer, inside
from patroni_site import Node

PAIR = "pg-ha-cluster"


class Host(NetworkServer, Agent):
    def __init__(self, owner, number):
        super().__init__(owner, number)
        self.name = "db-%d" % number


class Database(Node):
    def __init__(self, number, host, scope, checks):
        super().__init__("pg%d" % number, host.address, host)
        self.scope, self.key = scope, "service/%s/leader" % scope
        self.consul_settings["checks"] = checks
        self.dcs_settings["synchronous_mode"] = False

    def inside(self):
        return inside(self.server.namespace)

    def leads(self):
        return (
            self.server.request("GET", "/v1/kv/%s?raw" % self.key)[2] == self.name.encode()
            and self.is_primary()
        )

    def signal(self, number):
        for pid in subprocess.check_output(["ip", "netns", "pids", self.server.namespace]).split():
            subprocess.run(["kill", "-%d" % number, pid], check=False)


@pytest.fixture(name="site", scope="module")
def build_site():
    site = NetworkCluster(5)
    site.extra = {"ui": True}
    site.agents = [Host(site, number) for number in range(11, 16)]
    site.databases = [
        Database(number + 1, host, scope, checks)
        for number, (host, (scope, checks)) in enumerate(
            zip(
                site.agents + site.servers[-1:],
                [
                    (PAIR, []),
                    (PAIR, []),
                    ("orders", []),
                    ("billing", ["serfHealth", "disk"]),
                    ("reports", ["serfHealth"]),
                    ("audit", ["serfHealth"]),
                ],
            )
        )
    ]
    site.agents[3].extra = {
        "check": {"id": "disk", "name": "disk", "ttl": "1h", "status": "passing"}
    }
    try:
        site.start()
        for agent in site.agents:
            agent.start()
        first, replica, *others = site.databases
        for database in [first] + others:
            database.start_patroni()
        wait_for("primaries", lambda: all(database.leads() for database in [first] + others), 300)
        replica.start_patroni()
        yield site
    finally:
        for database in site.databases:
            database.die()
        site.close(True)  # pytest shows the logs only if a test has failed.


def status_of(database):
    return next(
        cluster
        for cluster in database.server.get_json("/v1/operator/patroni")
        if cluster["LeaderKey"] == database.key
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
    assert database.server.cli("kv", "delete", database.key).returncode == 0
    assert "came from 10.213.77.254, through agent db-14" in explained(
        site, "deleted", database.key
    )
    for verb in ("warn", "pass", "fail", "pass", "fail", "pass"):
        if verb == "fail":
            wait_for("the lock", database.leads, 120)
        assert (
            database.server.request("PUT", "/v1/agent/check/%s/disk?note=97%%25+full" % verb)[0]
            == 200
        )
        status = {"warn": "warning", "pass": "passing", "fail": "critical"}[verb]
        wait_for(
            status,
            lambda: "disk"
            in [one["CheckID"] for one in database.server.get_json("/v1/health/state/" + status)],
            60,
        )
    assert "critical through agent db-14: 97% full The check changed status 6 times" in explained(
        site, "check-flapping", database.key
    )
    wait_for("the lock", database.leads, 120)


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
    with Browser(first.server) as page:
        page.sees("2 may fail")
        page.click("Locks")
        page.click(first.key)
        page.sees("replica", "aside")
        wait_for(
            "a switchover",
            lambda: second.leads()
            or subprocess.run(switchover, capture_output=True, check=False) is None,
            180,
        )
        assert "pg1 released" in explained(site, "switchover", first.key)
        page.sees("Held by pg-ha-cluster-pg2 on db-12")
        wait_for(
            "a replica",
            lambda: first.server.get_json(
                "/v1/health/service/%s?passing&tag=replica&filter=Node.Node==`db-11`" % PAIR
            ),
            180,
        )
        # The promotion can make pg2's check critical until Patroni registers its new role. The kill
        # is explained only if it changes the check.
        wait_for(
            "the primary's check",
            lambda: first.server.get_json(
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
            lambda: first.server.get_json("/v1/operator/explain/key/" + first.key)["Spans"][-1][
                "Seconds"
            ]
            > 6,
            60,
        )
        second.die()
        words = explained(site, "holder-stopped", first.key)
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
        page.sees(first.key)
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
    spans = first.server.get_json("/v1/operator/explain/key/" + first.key)["Spans"]
    assert [span.get("Node") for span in spans] == ["db-11", None, "db-12", None, "db-11"]
    assert (
        all(one["To"] == other["From"] for one, other in zip(spans, spans[1:]))
        and spans[2]["Seconds"] >= 20
    )
    assert "changed to critical" in first.server.cli("explain", "service", PAIR).stdout
    if os.environ.get("RECORD"):
        pathlib.Path(ROOT, "build", "explain.txt").write_text(
            first.server.cli("explain", first.key).stdout
        )


def test_host_agent_and_server_outages_are_explained(site):
    cut, stopped, paused, served = site.databases[2:]
    stopped.server.stop()
    assert "reported a shutdown request" in explained(site, "agent-stopped", stopped.key)
    site.cut(cut.server)
    paused.signal(signal.SIGSTOP)
    served.server.kill()
    assert "could not reach it" in explained(site, "host-unreachable", served.key)
    served.server.start()
    words = explained(site, "host-unreachable", cut.key)
    # The second text appears if the killed server-5 was the leader.
    assert "The session was last renewed" in words or "had received no renewal" in words
    # A paused machine looks unreachable until it resumes and reports the pause.
    explained(site, "host-unreachable", paused.key)
    paused.signal(signal.SIGCONT)
    assert "reported that it had been paused" in explained(site, "machine-paused", paused.key)
    explained(site, "machine-paused", "node", "db-15")
    for database in site.databases[2:]:
        database.die()


def test_a_lost_raft_leader_and_a_lost_quorum_are_explained(site):
    primary = next(database for database in site.databases[:2] if database.leads())
    held = primary.server.get_json("/v1/operator/explain/key/" + primary.key)["Spans"][-1]
    leader = site.wait_leader()
    leader.kill()
    wait_for(
        "its name",
        lambda: "the previous leader, %s," % leader.name
        in explained(site, "raft-leader-gone", primary.key),
        60,
    )
    away = [leader] + site.live()[:2]
    for server in away:
        server.kill()
    wait_for("the demotion", lambda: not primary.is_primary(), 120)
    assert "NO LEADER" in site.live()[0].cli("explain", primary.key).stderr
    for server in away:
        server.start()
    assert "could reach 2 of 5 servers" in explained(site, "no-majority", primary.key)
    assert (
        site.wait_leader().get_json("/v1/operator/explain/key/" + primary.key)["Spans"][-1]["From"]
        == held["From"]
    )
