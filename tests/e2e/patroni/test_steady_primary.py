"""Tests the events that must not move a real Patroni primary, according to "When the primary moves"
in docs/reference/cluster.md. Each one lasts for longer than the lock's TTL."""
import signal
import time

import pytest

from harness import SERF_PORT, Site, wait_for
from harness.host import send_signal
from harness.patroni import require
from harness.topics.drill import lock_session

pytestmark = pytest.mark.deep

DROPS = {
    "a fifth": ["numgen random mod 100 < 20 drop"],
    "large packets": ["ip length > 1450 drop"],
    "gossip": ["th dport %d drop" % SERF_PORT, "th sport %d drop" % SERF_PORT],
    "new connections": ["tcp flags == syn drop"],
}


@pytest.fixture(scope="module")
def cluster():
    with Site(3, namespaces=True) as site:
        yield site.start_patroni(2)


@pytest.fixture
def primary(cluster):
    """Fails the test unless the primary keeps its session, and is never demoted."""
    member = require("a healthy cluster", cluster.healthy)
    session, logged = lock_session(member), len(member.log())
    yield member
    assert require("a healthy cluster", cluster.healthy) is member
    assert lock_session(member) == session
    assert "demot" not in member.log()[logged:].lower()


def outlast_ttl(member):
    time.sleep(member.dcs_settings["ttl"] + member.dcs_settings["loop_wait"])


@pytest.mark.parametrize("rules", DROPS.values(), ids=DROPS)
def test_the_primarys_host_drops_packets(primary, rules):
    primary.host.filter(*("iifname eth0 " + rule for rule in rules), table="incoming")
    primary.host.filter(*("oifname eth0 " + rule for rule in rules), hook="output")
    outlast_ttl(primary)
    primary.host.filter(table="incoming")
    primary.host.filter(hook="output")


@pytest.mark.parametrize("number", range(3))
def test_the_link_to_one_server_breaks(cluster, primary, number):
    """One of the servers is the Raft leader, and one is that of the primary's agent."""
    primary.host.filter("ip saddr %s drop" % cluster.site.servers[number].address)
    outlast_ttl(primary)
    primary.host.filter()


def test_the_replica_is_cut_off(cluster, primary):
    next(member for member in cluster.members if member is not primary).host.cut()
    outlast_ttl(primary)
    cluster.site.heal()


def test_postgresql_crashes(primary):
    before = primary.postmaster()
    send_signal(primary.host.pids("postgres"), signal.SIGKILL)
    wait_for("a new process", lambda: primary.postmaster() not in (None, before))
    require("the promotion", primary.is_primary)
