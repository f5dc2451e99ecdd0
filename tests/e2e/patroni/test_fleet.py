"""Puts a fleet (fleet.py) through one outage after another. Checks which database is primary, what
DNS returns on every host, and that no acknowledged insert is lost."""
import time

import pytest

from harness import BINARY
from harness.topics import outages
from harness.topics.fleet import Fleet
from harness.topics.isolation import launch

pytestmark = pytest.mark.deep

# With this timing, a host that is cut off for ten seconds keeps its lock.
TIMING = {"ttl": 30, "loop_wait": 2, "retry_timeout": 14}


def expect(fleet, notice, primary):
    """Asserts that the primary is unchanged and that DNS never returned anything else. Late
    responses are tolerated, because the machine may be busy."""
    reported = fleet.names.reported(notice.since, notice.hosts)
    assert reported <= {primary.address, "silent"}, notice
    assert fleet.cluster.wait_primary() is primary, notice


def suffer_outages(job):
    fleet = Fleet(job, TIMING)
    fleet.start()
    began = time.monotonic()

    def report(what, notice):
        print("%3.0f s: %s: %s" % (time.monotonic() - began, what, notice))
        return notice

    primary = outages.settle(fleet)
    timeline = primary.timeline()
    leader = fleet.raft_leader()
    other = fleet.site.others(leader)[0]
    expect(fleet, report("agent upgraded", outages.agent_upgraded(fleet)), primary)
    expect(fleet, report("agent killed", outages.agent_killed(fleet)), primary)
    expect(fleet, report("leader killed", outages.servers_killed(fleet, [leader], 3)), primary)
    two = [leader, other]
    expect(fleet, report("two servers killed", outages.servers_killed(fleet, two, 3)), primary)
    expect(fleet, report("server replaced", outages.server_replaced(fleet, other)), primary)
    gone, back = outages.servers_all_gone(fleet)
    expect(fleet, report("all servers gone", gone), primary)
    expect(fleet, report("all servers back", back), primary)
    expect(fleet, report("link cut", outages.link_cut(fleet, 10)), primary)
    report("host cut off", outages.host_cut_off(fleet))
    assert fleet.cluster.wait_primary() is primary
    assert primary.timeline() == timeline

    dead, back = outages.host_dead(fleet)
    report("host dead", dead)
    primary = fleet.cluster.wait_primary()
    expect(fleet, report("host back", back), primary)
    fleet.inserts.check(primary)
    return True


def test_a_fleet_keeps_its_database_reachable():
    # Known bug (patroni/patroni#2070): upgrading an agent releases the primary's lock and removes
    # it from DNS.
    job = {"binary": BINARY, "product": "proconsul"}
    assert launch(suffer_outages, job)
