"""Tests what wrong clocks and the passing of years do to a generated site. A preloaded library
moves the wall clock of each agent."""
import json
import re
import time

import pytest
import yaml

from harness import PATIENT, Site, setting_up, wait_for
from harness.patroni import MASTER_NAME, SCOPE, PatroniCluster, require
from harness.topics import site_files
from harness.topics.doctor import findings, finds
from harness.topics.patroni_records import LEADER, MIB, MemberRecords, healthy, incidents
from harness.topics.renewal import days_left, renewals, restart, set_clocks
from harness.topics.shims import preload_clock, set_clock
from harness.topics.years import fail_over, failover_time, generated_servers, wait_for_alert


def status(server):
    return json.loads(server.cli("status", "-format=json").stdout)


def severities(problems, code):
    return {one["Severity"] for one in problems if one.get("Code") == code}


def test_a_wrong_time_affects_only_its_own_entries():
    """Regression test: after one entry from the future, no failover raised the alert."""
    with generated_servers() as site:
        server = site.servers[0]
        set_clock(server, 365)
        fail_over(server, "ahead")
        wait_for_alert(site, "ahead")
        set_clock(server, 0)
        wait_for("the time from the future to go", lambda: not failover_time(site, "ahead"))

        fail_over(server, "after")
        assert wait_for_alert(site, "after") <= time.time()
        assert not failover_time(site, "ahead")
        changes = {one["Name"]: one["LastChange"] for one in status(server)["Clusters"]}
        assert changes["after"]["Kind"] == "failover" and changes["after"]["To"] == "pg2"


@pytest.mark.deep
def test_a_lock_from_the_future_does_not_keep_a_problem_out_of_the_history():
    with generated_servers() as site:
        server = site.servers[0]
        set_clock(server, 365)
        primary, _ = healthy(server, "shop")
        set_clock(server, 0)
        primary.write("catalog/deregister", Node=primary.node, ServiceID="shop/pg1")
        wait_for("the incident", lambda: incidents(server, "shop"), 120)


@pytest.mark.deep
def test_a_replica_is_not_omitted_since_a_time_in_the_future():
    def omitted_time():
        text = server.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
        found = re.search(r"consul_patroni_replica_omitted_time_seconds{.*} (\S+)", text)
        return found and float(found[1])

    with generated_servers() as site:
        server = site.servers[0]
        set_clock(server, 365)
        healthy(server, "shop", proconsul={"max_replica_lag": "1s"})
        diverged = LEADER | {"timeline": 1, "xlog_location": 200 * MIB}
        MemberRecords(server, "shop", 3).report("replica", **diverged)
        assert wait_for("the metric", omitted_time, 120) > time.time()
        set_clock(server, 0)
        wait_for("a time that has come", lambda: omitted_time() <= time.time())


def test_the_status_announces_the_expiry_of_the_ca():
    """Regression test: the status was ok until the CA had expired."""
    with generated_servers() as site:
        server = site.servers[0]
        for days, expected in ((7269, set()), (7271, {"warning"}), (7293, {"critical"})):
            set_clock(server, days)
            # Both ports have this CA.
            gauges = (2 * len(expected), 2 * ("critical" in expected))
            wait_for(
                "the gauges",
                lambda: (server.gauge("tls.faults"), server.gauge("tls.critical")) == gauges,
            )
            wait_for(
                "the status",
                lambda: severities(status(server)["Problems"], "certificate-expiring") == expected,
            )
        assert server.cli("status").returncode == 2
        finding = finds(server, "certificate-expiring", exactly=False)["certificate-expiring"]
        assert finding["Severity"] == "critical" and "CA certificate" in finding["Advice"]


def wait_no_alarm(site, ignored=()):
    def alarms():
        found = [*findings(site.servers[0]).values(), *status(site.servers[0])["Problems"]]
        found = [
            one for one in found if one["Severity"] != "info" and one.get("Code") not in ignored
        ]
        found += [host.name for host in site.servers + site.agents if host.gauge("tls.faults")]
        print(found)
        return found

    wait_for("no alarm", lambda: not alarms(), 180)


@pytest.mark.deep
def test_a_site_runs_for_ten_years_without_an_operator():
    """A jump of the clocks outdates the agents' certificates and the backups at once, so each one
    is followed by a wait. Restarts show that new connections still work."""

    def jump(days):
        counts = {agent: renewals(agent) for agent in site.agents}
        set_clocks(site, days)
        wait_for("the servers", lambda: all(days_left(one) > 180 for one in site.servers))
        wait_for("the agents", lambda: all(renewals(one) > counts[one] for one in site.agents))

    def active_ca():
        return site.servers[0].get_json("/v1/connect/ca/roots")["ActiveRootID"]

    site = Site(3, PATIENT, prepare=preload_clock)
    agents = [site.add_agent(PATIENT, "db%d" % number, 10 + number) for number in (1, 2)]
    site_files.create(site, f"-database {site_files.listed(agents)} -scope {SCOPE}")
    with site:
        cluster = PatroniCluster(site, agents, pgbouncer=False)
        with setting_up():
            for member in cluster.members:
                restart(member.agent)
                written = yaml.safe_load(
                    (member.agent.config_dir / "patroni-patroni.yml").read_text()
                )
                member.consul_settings = written["consul"] | {
                    "host": member.consul_settings["host"]
                }
                member.dcs_settings |= {"ttl": 60, "retry_timeout": 25, "failsafe_mode": True}
                member.start()
            primary = require("a healthy cluster", cluster.healthy)
        leader_key = "/v1/kv/service/%s/leader" % SCOPE
        lock, first_ca = site.servers[0].get_json(leader_key), active_ca()
        hosts = site.servers + site.agents

        # The agents' CA stops signing on day 3620, and its successor is due a month earlier.
        for step, days in enumerate((*range(360, 3601, 360), 3630, 3660)):
            jump(days)
            # A server looks at that CA every hour and at its start, and a jump skips the hours.
            for host in site.servers if days == 3600 else [hosts[step % len(hosts)]]:
                restart(host)
                wait_no_alarm(site, ["backup-overdue"])  # Backups are at least a minute apart.
            assert site.servers[0].get_json(leader_key) == lock
            for agent in agents:
                wait_for("the name", lambda: agent.addresses(MASTER_NAME) == [primary.address])
        wait_no_alarm(site)
        assert active_ca() != first_ca
        assert "demot" not in primary.log().lower()
