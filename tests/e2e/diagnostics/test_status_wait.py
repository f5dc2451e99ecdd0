"""Tests `proconsul status -wait`."""
import concurrent.futures
import json

import pytest

from harness import Site, wait_for
from harness.topics.doctor import acl
from harness.topics.patroni_records import LEADER, REPLICA, MemberRecords, healthy, wait_ties


@pytest.fixture(name="server", scope="module")
def start_server():
    with Site(1, acl()) as site:
        wait_ties(site.servers[0])
        yield site.servers[0]


def holding(server, scope, conditions):
    """Returns those of the conditions that hold now."""
    found = []
    for condition in conditions.split():
        done = server.cli("status", "-timeout=0s", "-until=" + condition, scope)
        assert (done.returncode != 0) == ('condition "%s"' % condition in done.stderr), done.stderr
        found += [condition] * (done.returncode == 0)
    return " ".join(found)


def test_each_condition_follows_the_cluster(server):
    every = "ok primary primary=pg1 primary!=pg1 primary=pg2 member=pg2 replica=pg1 replica=pg2"

    def expect(conditions):
        wait_for(conditions, lambda: holding(server, "shop", every) == conditions, 120)

    expect("")
    primary, replica = healthy(server, "shop")
    expect("ok primary primary=pg1 member=pg2 replica=pg2")
    replica.report("replica", "starting")
    expect("primary primary=pg1 member=pg2")
    replica.report("replica", **REPLICA)
    primary.register(
        "primary", 'Get "http://10.0.0.1:8008/primary": read: connection reset by peer'
    )
    assert not holding(server, "shop", "ok primary primary=pg1")
    primary.expire()
    expect("member=pg2")
    replica.lead()
    expect("member=pg2")
    replica.report("primary", **LEADER)
    replica.register("primary")
    expect("primary primary!=pg1 primary=pg2 member=pg2")


def test_a_cluster_is_fenced_once_its_record_lists_all_members(server):
    primary, _ = healthy(server, "guarded", failsafe_mode=True)
    primary.own_fence([])
    assert not holding(server, "guarded", "fenced")
    primary.own_fence(["pg2"])
    assert server.cli("status", "-until=fenced", "guarded").returncode == 0


def test_every_group_of_a_citus_scope_needs_a_primary(server):
    groups = [MemberRecords(server, "citus", n + 1, "primary", group=n) for n in (0, 1)]
    for member in groups:
        member.register("primary", Service="citus-" + member.name)
    groups[0].lead()
    wait_for("one primary", lambda: holding(server, "citus", "primary=pg1"))
    groups[1].lead()
    wait_for("both primaries", lambda: holding(server, "citus", "primary"))
    groups[1].report("primary", "stopped")
    wait_for("one", lambda: holding(server, "citus", "primary primary=pg1") == "primary=pg1")


def test_the_feature_level_is_shown_and_awaited(server):
    done = server.cli("status", "-until=level=11", "-format=json", check=True)
    level = json.loads(done.stdout)["FeatureLevel"]
    assert "Feature level %d." % level in server.cli("status", "-until=level=%d" % level).stdout
    assert not holding(server, "", "level=%d" % (level + 1))


@pytest.mark.parametrize(
    "option, message",
    [
        ("-until=", "unknown condition"),
        ("-until=okay", "unknown condition"),
        ("-until=level=x", "unknown condition"),
        ("-until=member=", "unknown condition"),
        ("-until=primary", "needs a CLUSTER"),
        ("-timeout=-1s", "negative"),
        ("-timeout=5", "timeout"),
    ],
)
def test_an_invalid_option_is_refused(server, option, message):
    done = server.cli("status", "-wait", option)
    assert done.returncode == 3 and message in done.stderr.splitlines()[0]


def test_a_rejected_token_ends_the_wait(server):
    done = server.cli("status", "-timeout=1h", "-token=unknown", timeout=300)
    assert done.returncode == 3 and "403" in done.stderr


def test_it_outlasts_a_dead_agent_and_a_lost_majority():
    with Site(3) as site, concurrent.futures.ThreadPoolExecutor() as pool:
        asked, second, third = site.servers
        for one in site.servers:
            one.kill()
        assert asked.cli("status", "-timeout=1s").returncode == 3
        leader, servers = [
            pool.submit(asked.cli, "status", "-until=" + condition, timeout=360)
            for condition in ("leader", "servers")
        ]
        asked.start()
        assert asked.cli("status", "-timeout=2s", "-until=leader").returncode != 0
        assert not leader.done()
        second.start()
        assert leader.result().returncode == 0
        assert asked.cli("status", "-timeout=2s", "-until=servers").returncode != 0
        third.start()
        assert servers.result().returncode == 0
