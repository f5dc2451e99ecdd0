"""Tests the primary's name while servers, agents or Patroni's REST API do not run for a while."""
import time

import pytest

from harness import Site, setting_up, wait_for
from harness.topics import shims
from harness.topics.names import lose_servers, record
from harness.topics.pauses import NAME, StandIn, paused, retrying

pytestmark = pytest.mark.deep  # A busy machine can exceed the timeouts on which the results depend.


def start_cluster(site, replicas):
    """Returns the application's agent, the primary and the replicas."""
    with setting_up():
        members = [
            StandIn(site.start_agent(), role) for role in ["primary"] + ["replica"] * replicas
        ]
        app = site.start_agent()
        members[0].wait_named(app)
    time.sleep(3)  # An agent reads the members' api_url once a second.
    return app, *members


def test_a_pause_of_the_servers_does_not_take_the_name_of_a_kept_primary():
    """Only the renewals keep the primary in DNS, and the pause is longer than their TTL."""
    with Site(3) as site:
        with setting_up():
            app, leader = site.start_agent(), site.wait_leader()
            primary = StandIn(site.start_agent(), "primary", ttl="15s")
            with retrying(primary.renew, 1):
                primary.wait_named(app)
                primary.close_api()
                wait_for("rule C", lambda: "keeping the lock's holder" in leader.log())
                primary.wait_named(app)
        primary.renew()
        with paused(*site.servers):
            time.sleep(16)
        assert primary.stays_named(app, 5)


@pytest.mark.parametrize("seconds", [3, 8, 25])
def test_a_resumed_agent_waits_for_its_server_but_not_for_ever(seconds):
    with Site(1, namespaces=True) as site:
        app, old, new = start_cluster(site, 1)
        with paused(app):
            app.host.filter("drop")  # The kernel of a paused machine receives nothing either.
            old.hand_over(new)
            time.sleep(seconds)
            new.wait_named(site.servers[0])
            app.host.filter()
        assert new.stays_named(app, 3)
        with paused(app):
            lose_servers(app)
            time.sleep(3)
        start = time.monotonic()
        assert new.stays_named(app, 1) and time.monotonic() - start < 3
        app.host.filter()


def test_an_isolated_agent_keeps_a_silent_successor_until_it_finds_a_later_one():
    with Site(1, namespaces=True) as site:
        app, first, second, third = start_cluster(site, 2)
        lose_servers(app)
        first.hand_over(second)
        second.wait_named(app)
        second.on_request = lambda: time.sleep(2.2)
        assert second.stays_named(app, 20)
        second.hand_over(third)
        third.wait_named(app)
        third.close_api()
        third.hand_over(second)
        app.host.filter()
        second.wait_named(app)


def test_a_server_whose_machine_was_suspended_still_hears_its_agents():
    """If the holder's agent counted as silent, the other agents would ask Patroni."""
    with Site(1, prepare=shims.preload_disk) as site:
        app, primary = start_cluster(site, 0)
        shims.set_disk(site.servers[0], "suspend")  # CLOCK_BOOTTIME gains 40 s.
        assert primary.stays_named(app, 8)
        primary.paths.clear()
        assert primary.stays_named(app, 5)
        assert "/leader" not in primary.paths


@pytest.mark.parametrize("long_cut", [False, True])
def test_a_leader_that_resumes_on_stalled_disks_does_not_bring_back_a_demoted_holder(long_cut):
    def is_outdated(agent):
        return "state is unknown" in agent.cli("status").stdout

    with Site(3, {"performance": None}, namespaces=True, prepare=shims.preload_disk) as site:
        app, primary = start_cluster(site, 0)
        leader = site.wait_leader()
        for server in site.servers:
            shims.set_disk(server, "stall")
        leader.host.cut()
        wait_for("the loss of the quorum", lambda: "left leader state" in leader.log())
        primary.role = "replica"
        wait_for("the omission", lambda: not app.addresses(NAME))
        if long_cut:
            wait_for("outdated data", lambda: all(map(is_outdated, site.others(leader))))
        leader.host.reconnect()
        assert [found for _, found in record(10, lambda: app.addresses(NAME), 0.05)] == [[]]
        assert all(map(is_outdated, site.others(leader))) or not long_cut
        primary.renew()
        primary.role = "primary"
        primary.wait_named(app)
        for server in site.servers:
            shims.set_disk(server, None)

        def is_left_alone():
            primary.paths.clear()
            return primary.stays_named(app, 3) and "/leader" not in primary.paths

        wait_for("the end of the doubt", is_left_alone)
        assert not any(map(is_outdated, site.servers))
