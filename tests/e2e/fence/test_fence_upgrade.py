"""Follows the release notes from 1.3.0 and back, with a cluster that uses early failover. That
needs Patroni 4 in 1.3.0. Each test continues from the state that the previous one has left."""
import pytest
from fenced import DELAY, LONG_DELAY, TIMING, Failover, until

from harness import BINARY, PATIENT, Site
from harness.database import CREATE_TABLE
from harness.patroni import PatroniCluster
from harness.topics.fence_install import install, remove, switch_over
from harness.topics.recent_patroni import recent_patroni
from harness.topics.releases import data_format, program_of, restart

pytestmark = pytest.mark.deep


@pytest.fixture(name="cluster", scope="module")
def start_cluster():
    with recent_patroni(), Site(3, PATIENT, program_of("1.3.0"), namespaces=True) as site:
        cluster = PatroniCluster(site, [site.start_agent() for _ in range(2)], pgbouncer=False)
        for member in cluster.members:
            member.dcs_settings |= TIMING
            member.dcs_settings |= {"failsafe_mode": True, "proconsul": {"early_failover": DELAY}}
            member.start()
        until("a healthy cluster", cluster.healthy, 180).sql(CREATE_TABLE)
        yield cluster


def wait_state(cluster, state):
    """Returns the primary and the standby."""

    def primary():
        (status,) = cluster.site.servers[0].get_json("/v1/operator/patroni")
        return status["EarlyFailover"]["State"] == state and cluster.healthy()

    found = until("the state " + state, primary, 240)
    return found, next(member for member in cluster.members if member is not found)


def cut_off(old, new):
    """Patroni is frozen too, so that only the fence can stop the primary."""
    with Failover(old, new) as failover:
        old.process.pause()
        old.host.cut()
    old.host.reconnect()
    old.process.resume()
    assert failover.stops() == ["lease"]
    return failover


def change_program(site, binary, **settings):
    for server in site.servers:
        restart(server, binary, **settings)
    for agent in site.agents:
        restart(agent, binary)


def test_the_fence_is_installed_beside_the_rule_of_the_old_servers(cluster):
    primary, standby = wait_state(cluster, "armed")
    install(primary)
    install(standby, primary)
    cluster.wait_fenced(early=True, delay_ms=DELAY * 1000)
    assert wait_state(cluster, "armed") == (primary, standby)
    assert cut_off(primary, standby).seconds < LONG_DELAY


def test_the_hook_holds_a_promotion_after_the_old_servers_have_ended_the_session(cluster):
    primary, standby = wait_state(cluster, "armed")
    cluster.wait_fenced(early=True)
    standby.fence.kill()  # It would end the lock first.
    failover = cut_off(primary, standby)
    assert (
        "early failover" in cluster.site.servers[0].cli("explain", "service/patroni/leader").stdout
    )
    assert not failover.ended_early()
    standby.fence.start()


def test_the_fence_keeps_the_short_delay_while_the_level_is_held(cluster):
    primary, standby = wait_state(cluster, "armed")
    cluster.wait_fenced(early=True)
    stops = primary.fence.stops()
    change_program(cluster.site, BINARY, feature_level_max=10)
    assert wait_state(cluster, "armed") == (primary, standby) and primary.fence.stops() == stops
    cluster.wait_fenced(early=True, delay_ms=DELAY * 1000)
    failover = cut_off(primary, standby)
    assert failover.ended_early() and failover.seconds < LONG_DELAY
    assert {data_format(server) for server in cluster.site.servers} == {10}


def test_promotions_work_after_the_way_back(cluster):
    primary, standby = wait_state(cluster, "armed")
    for member in primary, standby:
        remove(member)
        member.fence.binary = program_of("1.3.0")
        member.fence.install_program()
    wait_state(cluster, "not-fenced")
    change_program(cluster.site, program_of("1.3.0"))
    assert wait_state(cluster, "armed") == (primary, standby)
    switch_over(cluster, primary, standby)
