"""Tests that a server does not blame other hosts for its own pauses."""
import concurrent.futures
import contextlib
import http.client
import json
import random
import re
import time

import pytest

from harness import SERVER_PORT, Site, wait_for
from harness.topics.doctor import run_doctor
from harness.topics.pauses import paused

STATUS = "/v1/operator/status?stale"


@pytest.fixture(name="running_doctor")
def start_doctor():
    """Yields a server, a paused agent, and the future result of a run that waits for that agent."""
    settings = {"gossip_lan": {"suspicion_mult": 100}}  # The agent must not count as failed.
    with concurrent.futures.ThreadPoolExecutor() as pool, Site(1, settings) as site:
        server, agent = site.servers[0], site.start_agent()
        wait_for("both reports", lambda: run_doctor(server)["Hosts"] == 2)
        with paused(agent):
            run = pool.submit(run_doctor, server, "settle=3s")
            time.sleep(random.uniform(1, 3))
            yield server, agent, run


def nodes_by_code(run):
    return {one["Code"]: one.get("Nodes") for one in run.result()["Findings"]}


def pause_repeatedly(server, count):
    for _ in range(count):
        with paused(server):
            time.sleep(random.uniform(1.1, 1.4))
        server.get_json("/v1/agent/self")


def test_a_pause_does_not_use_up_the_time_for_a_report(running_doctor):
    server, agent, run = running_doctor
    with paused(server):
        time.sleep(16)
    agent.resume()
    assert "host-silent" not in nodes_by_code(run)
    assert run.result()["Hosts"] == 2


def test_a_few_pauses_do_not_hide_a_silent_host(running_doctor):
    server, agent, run = running_doctor
    pause_repeatedly(server, random.randint(1, 4))
    assert nodes_by_code(run)["host-silent"] == [agent.name]


def test_a_starved_server_says_that_its_result_is_incomplete(running_doctor):
    server, _, run = running_doctor
    pause_repeatedly(server, 14)
    assert "host-silent" not in nodes_by_code(run)
    assert nodes_by_code(run)["incomplete"] == [server.name]


def test_a_resumed_server_does_not_report_the_other_servers_as_down():
    """The request arrives during the pause, before the next messages of the other servers."""
    with Site(3) as site:
        leader = site.wait_leader()
        for server in site.others(leader)[0], leader:
            wait_for("all servers", lambda: "1 may fail" in server.get_json(STATUS)["Servers"])
            link = http.client.HTTPConnection(*server.endpoint(), timeout=30)
            with contextlib.closing(link):
                link.request("GET", STATUS)  # The server has to accept the connection first.
                link.getresponse().read()
                with paused(server):
                    link.request("GET", STATUS)
                    time.sleep(random.uniform(5.5, 8))
                status = json.load(link.getresponse())
            assert status["Servers"].startswith("3 of 3 up"), status
            assert status["Status"] != "critical", status


def seconds_without_leader(server):
    """Returns the counter on which the critical alert ProconsulNoLeader depends."""
    text = server.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
    return float(re.search(r"^consul_raft_time_without_leader (\S+)", text, re.M)[1]) / 1000


def seconds_counted_for_pauses(server, pauses_s):
    """Returns by how much the counter grows, less the time for which the server is running."""
    began, before_s = time.monotonic(), seconds_without_leader(server)
    for pause_s in pauses_s:
        with paused(server):
            time.sleep(pause_s)
        server.get_json("/v1/agent/self")
    counted_s = seconds_without_leader(server) - before_s
    return counted_s - (time.monotonic() - began - sum(pauses_s))


def test_a_follower_without_a_leader_considers_what_the_majority_reports():
    with Site(5, {"telemetry": {"prometheus_retention_time": "1h"}}, namespaces=True) as site:
        leader = site.wait_leader()
        follower, *others = site.others(leader)

        def severity():
            problems = follower.get_json(STATUS)["Problems"]
            return {one["Code"]: one["Severity"] for one in problems}.get("no-leader")

        # A starved follower is too slow to relay requests. Blocking new connections imitates that.
        follower.host.filter(
            "ip saddr %s drop" % leader.address, "tcp sport %d tcp flags syn drop" % SERVER_PORT
        )
        wait_for("the loss of the leader", severity)
        time.sleep(3)  # A shorter loss is a warning in any case.
        wait_for("a warning", lambda: severity() == "warning")
        assert seconds_counted_for_pauses(follower, [random.uniform(0.7, 1.5)] * 10) < 3
        with paused(leader, *others[:2]):
            wait_for("a critical problem", lambda: severity() == "critical")
            # The pauses count now, but each only for a moment.
            before_s = seconds_without_leader(follower)
            assert seconds_counted_for_pauses(follower, [random.uniform(3, 4)] * 3) < 3
            assert seconds_without_leader(follower) > before_s + 1
        follower.host.filter()
