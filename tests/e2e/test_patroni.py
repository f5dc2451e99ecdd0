"""Tests the main use case, Patroni on five servers. A failover must work, and the loss of a
minority of the servers must not cause one."""
import logging
import time

import pytest
from patroni.dcs import get_dcs
from patroni.dcs.consul import ConsulError

from cluster import HTTP_PORT, Cluster, wait_for
from patroni_host import CREATE_TABLE, Inserter
from patroni_site import SCOPE, Group

pytestmark = pytest.mark.default


@pytest.mark.parametrize("route", ["direct", pytest.param("pgbouncer", marks=pytest.mark.system)])
def test_patroni_fails_over_and_survives_the_loss_of_servers(route):
    with Cluster() as cluster:
        raft_leader = cluster.wait_leader()
        cluster.wait_members()
        # The Patroni nodes use three servers, none of which is the Raft leader.
        hosts = [server for server in cluster.servers if server is not raft_leader][:3]
        group = Group(cluster, hosts, pgbouncer=route == "pgbouncer")
        with group:
            group.start()
            drill(cluster, group, hosts)


def test_patroni_takes_the_shortest_ttl_when_its_own_is_refused(caplog):
    with Cluster(size=1) as cluster:
        server = cluster.wait_leader()
        cluster.wait_members()
        # Patroni requests half of its 15 s ttl, which is below the session_ttl_min of 10 s.
        dcs = get_dcs(
            {
                "consul": {"host": "%s:%d" % (server.address, HTTP_PORT)},
                "scope": SCOPE,
                "namespace": "/service/",
                "name": "pg1",
                "ttl": 15,
                "loop_wait": 5,
                "retry_timeout": 10,
                "patronictl": True,
            }
        )
        with caplog.at_level(logging.WARNING):
            with pytest.raises(ConsulError):
                dcs.refresh_session()
            assert "Changing Session TTL from 7.5 to 10.0" in caplog.text
            dcs.refresh_session()
        assert [session["TTL"] for session in server.get_json("/v1/session/list")] == ["10.0s"]
        # As in Consul, the Config object does not contain SessionTTLMin.
        assert "SessionTTLMin" not in server.get_json("/v1/agent/self")["Config"]


def drill(cluster, group, hosts):
    primary = group.wait_primary(180)
    group.wait_dns(primary, 120)
    group.wait_replicas(2, 180)
    primary.sql(CREATE_TABLE)
    inserter = Inserter(group.nodes, group.connect)
    inserter.start()
    inserter.wait_progress(120)
    report = {}

    # 1. The primary's host dies. A replica is promoted, DNS follows, and inserts resume.
    start = time.monotonic()
    old = primary
    old.die()
    primary = group.wait_primary(120, other_than=old)
    report["promoted after"] = time.monotonic() - start
    group.wait_dns(primary, 120)
    report["DNS names it after"] = time.monotonic() - start
    # The dead member is still tagged as the primary, so the real keys must have tied it to the
    # lock.
    omitted = [
        entry
        for entry in primary.server.get_json("/v1/operator/journal")
        if entry["Kind"] == "primary-omitted"
    ]
    assert [(entry["Status"], entry["Detail"]) for entry in omitted] == [(old.name, primary.name)]
    inserter.wait_progress(120)
    report["inserts acknowledged after"] = time.monotonic() - start
    inserter.check(primary)
    old.start_patroni()
    group.wait_replicas(2, 180)

    # 2. The Raft leader dies. Patroni must be unaffected.
    timeline = primary.timeline()
    victim = move_leader_away(cluster, hosts)
    start = time.monotonic()
    victim.kill()
    cluster.wait_leader()
    report["new Raft leader known after"] = time.monotonic() - start
    watch_steady(group, inserter, primary, timeline, 15)

    # 3. Two of five servers are down. Everything still works.
    second = next(server for server in cluster.live() if server not in hosts)
    second.kill()
    cluster.wait_leader()
    hosts[0].store("still", "works")
    watch_steady(group, inserter, primary, timeline, 10)

    # 4. Three servers are down. Without a quorum, the primary demotes itself.
    replica_host = next(node.server for node in group.nodes if node is not primary)
    before = primary.server.get_json("/v1/kv/service/%s/?recurse&stale" % SCOPE)
    replica_host.kill()
    start = time.monotonic()
    wait_for("the primary's demotion", lambda: not group.primaries(), 120)
    report["demoted without quorum after"] = time.monotonic() - start

    # 5. The servers return. Patroni recovers, and no data is lost.
    start = time.monotonic()
    for server in (victim, second, replica_host):
        server.start()
    cluster.wait_leader()
    primary = group.wait_primary(180)
    report["primary again after"] = time.monotonic() - start
    group.wait_dns(primary, 120)
    inserter.wait_progress(120)
    after = {
        entry["Key"]: entry
        for entry in wait_for(
            "Patroni's keys",
            lambda: primary.server.get_json("/v1/kv/service/%s/?recurse" % SCOPE),
            60,
        )
    }
    for entry in before:
        name = entry["Key"].rpartition("/")[2]
        if name in ("initialize", "config"):
            assert after[entry["Key"]]["Value"] == entry["Value"]
    inserter.stop()
    group.wait_replicas(2, 180)
    inserter.check(primary)
    cluster.wait_equal()
    for what, seconds in report.items():
        print("%s: %.2f s" % (what, seconds))


def move_leader_away(cluster, hosts):
    """Returns a Raft leader that no Patroni node uses, transferring leadership if necessary."""
    other = next(server for server in cluster.servers if server not in hosts)
    path = (
        "/v1/operator/raft/transfer-leader?id="
        + other.get_json("/v1/agent/self")["Config"]["NodeID"]
    )

    def away():
        leader = cluster.wait_leader()
        if leader in hosts:
            leader.request("PUT", path)
            return None
        return leader

    return wait_for("a leader away from Patroni's nodes", away, 60)


def watch_steady(group, inserter, primary, timeline, seconds):
    """Asserts for `seconds` that the primary and its timeline stay the same and that inserts keep
    succeeding."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        # The long timeout allows for a busy machine. It cannot hide a failover, which would change
        # the timeline.
        assert group.primaries(30) == [primary]
        inserter.wait_progress(60)
        time.sleep(0.5)
    assert primary.timeline() == timeline
    for server in group.cluster.live():
        wait_for(
            "DNS of " + server.name,
            lambda one=server: group.resolve(server=one) == [primary.address],
            60,
        )
    group.wait_dns(primary, 120)
