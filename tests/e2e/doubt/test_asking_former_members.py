"""Tests that asking real Patroni brings no former member or former primary back into the name."""
import pytest
from harness import wait_for
from harness.patroni import require
from harness.topics.doctor import findings
from harness.topics.names import (
    lose_servers,
    named,
    real_cluster,
    record,
    start_other_site,
    wait_named,
)
from harness.topics.primary_name import gauges

pytestmark = pytest.mark.deep


def informed_agent(cluster):
    """Starts an application's agent, which names the primary and knows the members' api_url."""
    agent = cluster.site.start_agent({"telemetry": {"prometheus_retention_time": "1h"}})
    wait_named(agent, cluster.holder())
    wait_for("doctor's requests", lambda: findings(agent) is not None and polls(agent) >= 2)
    return agent


def polls(agent):
    return gauges(agent).get("consul_primary_polls", 0)


def test_a_copy_at_a_dead_members_address_does_not_take_the_name():
    """The replica's host returns with the same address and patroni.yml, but uses another site.
    Patroni promotes it there, so it is on a later timeline than the real primary."""
    with real_cluster(2, synchronous_mode=False) as cluster:
        primary, copy = cluster.members
        app = informed_agent(cluster)
        copy.host.die()
        wait_for("the member key to expire", lambda: not cluster.key("members/" + copy.name))
        start_other_site(copy.host)
        copy.consul_settings["host"] = "127.0.0.1:8500"
        copy.start()
        require("the promotion of the copy", copy.is_primary)

        before = polls(app)
        lose_servers(app)
        # The copy is asked only while the primary's REST API is silent.
        primary.host.filter("ip saddr %s th dport 8008 drop" % app.address)
        wait_for("several rounds of the search", lambda: polls(app) >= before + 16, 90)
        assert named(cluster, app) == [primary.name]
        cluster.site.heal()


@pytest.mark.parametrize("recent", [False, True])
def test_a_pause_does_not_bring_a_superseded_primary_back(recent):
    """The former primary's Patroni is killed, and its PostgreSQL keeps accepting writes."""
    with real_cluster(2, recent, synchronous_mode=False) as cluster:
        old, new = cluster.members
        app = informed_agent(cluster)
        lose_servers(app)
        old.process.kill()
        require("the failover", new.is_primary)
        wait_named(app, new)

        cluster.configure(pause=True)
        wait_for("the pause", lambda: named(cluster, app) != [new.name])
        assert [names for _, names in record(5, lambda: named(cluster, app))] == [[]]
        assert old.is_primary()


def test_servers_that_have_all_restarted_omit_a_holder_that_has_demoted_itself():
    """The holder's agent has lost only the server port, so its node does not fail."""
    with real_cluster(2, synchronous_mode=False, ttl=120) as cluster:
        old, server = cluster.members[0], cluster.site.servers[0]
        wait_named(server, old)
        server.host.filter("ip saddr %s th dport 8300 drop" % old.address)
        wait_for("no name", lambda: named(cluster, server) == [])
        server.stop()
        server.start()
        cluster.site.wait_leader()
        # The server also asks Patroni until it has caught up, so only a later correction counts.
        seen = record(15, lambda: named(cluster, server))
        assert seen[-1][1] == [], seen
        assert cluster.holder() is old and not old.is_primary()
        server.host.filter()
