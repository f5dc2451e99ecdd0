"""Tests that an agent in doubt asks Patroni, with Patroni 3.0.2 and with Patroni 4."""
import contextlib

import pytest
from harness import Site, wait_for
from harness.patroni import MASTER_NAME, require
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
from harness.topics.recent_patroni import recent_patroni

pytestmark = pytest.mark.deep


@pytest.fixture(scope="module", params=["installed", "recent"])
def cluster(request):
    with contextlib.ExitStack() as stack:
        if request.param == "recent":
            stack.enter_context(recent_patroni())
        yield stack.enter_context(Site(1, namespaces=True)).start_patroni(2)


@pytest.fixture(scope="module")
def app(cluster):
    agent = cluster.site.start_agent()
    cluster.site.wait_members()
    return agent


@pytest.fixture
def primary(cluster, app):
    """The primary of the healthy cluster, which the application's agent names."""
    cluster.wait_replicas(1)
    member = require("a healthy cluster", cluster.healthy)
    expect(app, member)
    wait_for("no correction", lambda: not app.get_json("/v1/agent/corrections"))
    return member


def expect(app, *members):
    addresses = [member.address for member in members]
    wait_for("the answer %s" % addresses, lambda: app.addresses(MASTER_NAME) == addresses)


def test_an_agent_without_servers_follows_a_switchover(cluster, app, primary):
    successor = next(member for member in cluster.members if member is not primary)
    app.host.filter("ip saddr %s drop" % cluster.site.servers[0].address)
    switchover = {"leader": primary.name, "candidate": successor.name}
    primary.request("POST", "/switchover", switchover, timeout=60)
    expect(app, successor)
    app.host.filter()


def test_a_holder_that_has_demoted_itself_is_omitted(cluster, app, primary):
    server = cluster.site.servers[0]
    cluster.configure(ttl=120)
    wait_for(
        "sessions with the longer TTL",
        lambda: [one["TTL"] for one in server.get_json("/v1/session/list")] == ["60.0s"] * 2,
    )
    primary = require("a healthy cluster", cluster.healthy)
    expect(app, primary)
    server.host.filter("ip saddr %s th dport 8300 drop" % primary.address)
    expect(app)
    assert cluster.holder() is primary and not primary.is_primary()
    expect(server)
    server.host.filter()
    require("a healthy cluster", cluster.healthy).request("PATCH", "/config", {"ttl": 20})


def test_a_primary_in_failsafe_mode_keeps_its_name_without_its_agent(cluster, app, primary):
    cluster.configure(failsafe_mode=True)
    wait_for("the list of members", lambda: cluster.key("failsafe").count("http") == 2)
    primary.agent.kill()
    wait_for("the lock to expire", lambda: cluster.holder() is None, 180)
    expect(app, primary)
    assert primary.is_primary() and app.get_json("/v1/agent/corrections")[0]["Named"]
    primary.agent.start()


def test_a_server_that_starts_later_omits_a_holder_that_has_demoted_itself():
    """That server has never received a heartbeat from the holder's agent. Gossip still works, so
    the holder's node does not fail."""
    with Site(3, namespaces=True) as site:
        cluster = site.start_patroni(2)
        cluster.configure(ttl=240)
        wait_for(
            "sessions with the longer TTL",
            lambda: [one["TTL"] for one in site.servers[0].get_json("/v1/session/list")]
            == ["120.0s"] * 2,
        )
        primary = require("a healthy cluster", cluster.healthy)
        primary.agent.host.filter("th sport 8300 drop", "th dport 8300 drop")
        for server in site.servers:
            expect(server)
        restarted, replaced = site.others(site.wait_leader())
        restarted.stop()
        restarted.start()
        replaced.replace()
        site.wait_equal()
        for server in (restarted, replaced):
            expect(server)
        assert cluster.holder() is primary and not primary.is_primary()


def informed_agent(cluster):
    """Starts an application's agent, which names the primary and knows the members' api_url."""
    agent = cluster.site.start_agent({"telemetry": {"prometheus_retention_time": "1h"}})
    cluster.site.wait_members()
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
        wait_for("five rounds of requests", lambda: polls(app) >= before + 10)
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
        expect(server)
        server.stop()
        server.start()
        cluster.site.wait_leader()
        # The server also asks Patroni until it has caught up, so only a later correction counts.
        seen = record(15, lambda: named(cluster, server))
        assert seen[-1][1] == [], seen
        assert cluster.holder() is old and not old.is_primary()
        server.host.filter()
