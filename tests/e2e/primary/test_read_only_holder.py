"""Tests with real Patroni that the primary's name does not lead to a holder of the lock while its
PostgreSQL is a standby. Applications that reconnect just then would stay on that server."""
import concurrent.futures
import contextlib
import time

import psycopg2
import pytest
from harness import Site, wait_for
from harness.patroni import PatroniCluster, require

pytestmark = pytest.mark.deep

LOOP_WAIT = 4


def start_clusters(site, count, **settings):
    """Returns the primaries of clusters with one member each."""
    agents = [site.start_agent() for _ in range(count)]
    members = PatroniCluster(site, agents, pgbouncer=False).members
    for member in members:
        member.scope = member.name
        member.dcs_settings |= {"ttl": 60, "loop_wait": LOOP_WAIT, "retry_timeout": 10}
        member.dcs_settings |= {"synchronous_mode": False} | settings
        member.start()
    for member in members:
        require("a primary", member.is_primary)
    return members


def lookups(member, by_dns, by_http=()):
    """Returns functions that each tell whether one way to ask gives the member, once all do."""
    name = "master.%s.service.consul" % member.scope
    path = "/v1/health/service/%s?passing&tag=master" % member.scope
    ways = [lambda agent=agent: agent.addresses(name) for agent in by_dns]
    ways += [lambda agent=agent: agent.get_json(path) for agent in by_http]
    wait_for("the name", lambda: all(way() for way in ways))
    return ways


def is_standby(member):
    with contextlib.suppress(psycopg2.Error):
        return member.sql("SELECT pg_is_in_recovery()")[0][0]
    return False


def reconnect(member, ways, until):
    """Looks the name up and connects at once, again and again. The member must be no standby both
    before and after a lookup that gives it, so a slow client cannot fail the test."""

    def attempt():
        before = is_standby(member)
        named = [bool(way()) for way in ways]
        assert not (before and any(named) and is_standby(member)), named
        return until()

    wait_for("the end of the read-only phase", attempt, 120, interval=0.02)


def for_seconds(seconds, condition):
    """Returns a function that is true once `condition` has been for that long."""
    times = []

    def lasts():
        if condition():
            times.append(time.monotonic())
        return times and times[-1] - times[0] >= seconds

    return lasts


def cut_off(member):
    member.agent.host.filter("th sport 8300 drop", "th dport 8300 drop")


@pytest.mark.parametrize("fault", ["agent", "port", "servers"])
def test_a_primary_that_has_demoted_itself_is_not_named(fault):
    """Each cluster loses the servers at another phase of Patroni's cycle."""
    with Site(1, namespaces=True) as site:
        server, app = site.servers[0], site.start_agent()
        members = start_clusters(site, 3)

        def lose_servers(member, ways):
            if fault != "servers":
                seen = member.request("GET", "/patroni")["dcs_last_seen"]
                time.sleep((seen - time.time()) % LOOP_WAIT + members.index(member) * LOOP_WAIT / 3)
                (cut_off if fault == "port" else lambda one: one.agent.kill())(member)
            reconnect(member, ways, for_seconds(2, lambda: is_standby(member)))

        both = [app, server]
        asked = ([app], []) if fault == "servers" else (both, both)
        ways = [lookups(member, *asked) for member in members]
        time.sleep(2)  # The agent begins to follow a name within a second of its first lookup.
        if fault == "servers":
            server.kill()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(lose_servers, members, ways))
            if fault == "servers":
                # The application's agent reaches the server before it has learned of the demotions.
                for member in members:
                    cut_off(member)
                server.start()
                reconnect(members[0], ways[0], for_seconds(10, lambda: True))
            for member in members:
                member.agent.host.filter()
                if fault == "agent":
                    member.agent.start()
            list(pool.map(lambda one, way: reconnect(one, way, one.is_primary), members, ways))
        for member in members:
            lookups(member, both, both)


@pytest.mark.parametrize("setting", ["pause", "failsafe_mode"])
def test_a_primary_that_keeps_running_keeps_its_name(setting):
    with Site(1, namespaces=True) as site:
        server, app = site.servers[0], site.start_agent()
        (member,) = start_clusters(site, 1)
        ways = lookups(member, [app, server], [app, server])
        member.request("PATCH", "/config", {setting: True})
        if setting == "pause":
            wait_for("the pause", lambda: member.request("GET", "/patroni").get("pause"))
        else:
            path = "/v1/kv/service/%s/failsafe" % member.scope
            wait_for("the list of members", lambda: server.get_json(path))
        cut_off(member)

        def isolation():
            assert all(way() for way in ways)
            return time.time() - member.request("GET", "/patroni")["dcs_last_seen"] > LOOP_WAIT + 15

        wait_for("the time of a demotion to pass", isolation, 90)
        assert member.is_primary(10)


@pytest.mark.parametrize("fault", ["patroni", "host"])
def test_a_restarted_holder_is_named_once_it_is_promoted(fault):
    """Patroni still holds the lock, so /primary passes while PostgreSQL starts as a standby."""
    with Site(1, namespaces=True) as site:
        (member,) = start_clusters(site, 1, loop_wait=10)
        ways = lookups(member, site.servers, site.servers)
        member.die()
        if fault == "host":
            member.agent.kill()  # The catalog keeps the passing check.
            member.agent.start()
        else:
            wait_for("the name to go away", lambda: not any(way() for way in ways))
        # An archive that takes a second to respond makes the recovery outlast a check's interval.
        member.postgresql_settings["recovery_conf"] = {"restore_command": "sleep 1; false"}
        member.start()
        reconnect(member, ways, member.is_primary)
        lookups(member, site.servers, site.servers)
