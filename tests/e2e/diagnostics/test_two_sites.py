"""Tests that doctor reports an agent whose retry_join leads to two sites.

Somebody sets up two servers "for redundancy", each with `bootstrap_expect = 1`, and lists both in
the agents' `retry_join` (patroni #1821). Each agent binds to either server, so Patroni splits into
two clusters. The servers never meet, so only the agents can know that."""
import time

import pytest

from harness import Site, wait_for
from harness.topics.doctor import findings, finds

REFUSAL = "belongs to another cluster"


@pytest.fixture(name="split")
def start_split():
    """Yields an agent that doctor reports, the server of its site, and the other server."""
    with Site(1) as first, Site(1) as second:
        own, other = first.servers[0], second.servers[0]
        agent = first.add_agent({"retry_join": [own.address, other.address]})
        agent.start()
        agent.store("joined", "yes")
        if own.request("GET", "/v1/kv/joined")[0] != 200:
            own, other = other, own
        finding = finds(agent, "second-cluster", exactly=False)["second-cluster"]
        assert finding["Severity"] == "critical" and finding["Nodes"] == [agent.name]
        assert finding["Summary"].startswith(other.address + ":")
        yield agent, own, other


def test_the_finding_ends_with_a_corrected_retry_join_and_a_move_does_not_raise_it(split):
    agent, own, other = split
    for server in (own, other):
        agent.stop()
        agent.extra["retry_join"] = [server.address]
        agent.start()
        agent.store("moved", server.address)
        assert server.request("GET", "/v1/kv/moved?raw")[2].decode() == server.address
        wait_for("the agent's report", lambda one=server: "host-silent" not in findings(one))
        assert "second-cluster" not in findings(server)


@pytest.mark.deep
def test_the_finding_lasts_as_long_as_the_second_site(split):
    agent, own, other = split
    until = time.monotonic() + 25  # longer than two scans
    while time.monotonic() < until:
        assert "second-cluster" in findings(own)
        time.sleep(1)
    other.kill()
    wait_for("its end", lambda: "second-cluster" not in findings(agent), 60)


def test_a_foreign_member_and_a_refused_join_do_not_raise_it():
    with Site(1) as first, Site(1) as second:
        agent, foreign = first.start_agent(), second.start_agent()
        assert foreign.cli("join", agent.address).returncode != 0
        assert REFUSAL in agent.cli("join", second.servers[0].address).stderr
        assert "second-cluster" not in findings(agent)
        assert "second-cluster" not in findings(foreign)
