"""Tests that packet loss between all hosts delays requests only briefly, and that operators can
see it."""
import re
import time

import pytest

from harness import StallMeter, wait_for
from harness.topics import lossy

WARNING = "packets from a peer are being lost"


@pytest.fixture(scope="module", name="site")
def fixture_site():
    extra = {
        "encrypt": "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=",
        "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True},
    }
    with lossy.running_site(2, extra=extra) as site:
        yield site


def losses(host):
    text = host.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
    return {
        peer: float(value)
        for peer, value in re.findall(r'^consul_net_packet_loss\{peer="(.*)"\} (.*)$', text, re.M)
    }


def test_loss_causes_no_election_and_is_reported(site):
    agent, term = site.agents[0], lossy.term(site)
    assert not any(WARNING in host.log() for host in site.servers + site.agents)
    with StallMeter() as stalls, lossy.cycling(site) as cyclers:
        lossy.drop(site, 30)
        value = bytes(range(256)) * 400
        assert agent.put("large", value, timeout=lossy.RETRY_TIMEOUT)
        assert (
            site.agents[1].request("GET", "/v1/kv/large?raw", timeout=lossy.RETRY_TIMEOUT)[2]
            == value
        )
        wait_for("twenty cycles", lambda: len(lossy.durations(cyclers)) >= 20, 60)
        wait_for("a warning", lambda: WARNING in agent.log(), 30)
        wait_for(
            "the metric",
            lambda: any(
                0.1 < losses(server).get(agent.address, 0) < 0.6 for server in site.servers
            ),
            30,
        )
        wait_for(
            "a journal entry",
            lambda: any(
                entry["Kind"] == "server-unreachable"
                and entry["Node"] == agent.name
                and entry["Status"].endswith("%")
                for entry in agent.get_json("/v1/operator/journal")
            ),
            30,
        )
    lossy.drop(site, 0)
    assert lossy.durations(cyclers)[-1] < lossy.RETRY_TIMEOUT / 2 + stalls.seconds
    assert lossy.term(site) == term
    assert not any(cycler.sessions_lost for cycler in cyclers)
    assert agent.log().count(WARNING) == 1


def test_a_request_resumes_without_waiting_for_tcp(site):
    """TCP stays blocked, so only repair datagrams can carry the request and the replication."""
    agent = site.agents[0]
    lossy.drop(site, 100, only="ip protocol tcp")
    try:
        start = time.monotonic()
        with StallMeter() as stalls:
            assert agent.put("detour", "x" * 20000)
        assert time.monotonic() - start < lossy.RETRY_TIMEOUT / 2 + stalls.seconds
    finally:
        lossy.drop(site, 0)
    assert site.agents[1].request("GET", "/v1/kv/detour?raw")[2] == b"x" * 20000
