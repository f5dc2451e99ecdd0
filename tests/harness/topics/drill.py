"""The main use case: a Patroni cluster fails over, and outlasts the loss of servers."""
import time
from typing import Any

from harness.agent import Agent
from harness.database import Inserter
from harness.patroni import SCOPE, Member, PatroniCluster
from harness.site import Site
from harness.waiting import wait_for


def drill(cluster: Site, group: PatroniCluster, hosts: list[Agent]) -> None:
    """`cluster` has five servers. `group` has been started, and uses the three in `hosts`."""
    primary = group.wait_ready()
    inserter = group.writer()
    inserter.start()
    cluster.cleanup.callback(inserter.stop)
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
    journal = primary.agent.get_json("/v1/operator/journal")
    omitted = [entry for entry in journal if entry["Kind"] == "primary-omitted"]
    assert [(entry["Status"], entry["Detail"]) for entry in omitted] == [(old.name, primary.name)]
    inserter.wait_progress(120)
    report["inserts acknowledged after"] = time.monotonic() - start
    inserter.check(primary)
    old.start()
    group.wait_replicas(2, 180)

    # 2. The Raft leader dies. Patroni must be unaffected.
    timeline, session = primary.timeline(), lock_session(primary)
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
    # Patroni can take a lost lock again before a replica notices, so the timeline is no proof.
    assert lock_session(primary) == session, "the primary has lost its session"

    # 4. Three servers are down. Without a quorum, the primary demotes itself.
    replica_host = next(member.agent for member in group.members if member is not primary)
    keys = "/v1/kv/service/%s/?recurse" % SCOPE
    before = primary.agent.get_json(keys + "&stale")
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
    entries: list[Any] = wait_for("Patroni's keys", lambda: primary.agent.get_json(keys))
    after = {entry["Key"]: entry for entry in entries}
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


def lock_session(member: Member) -> str:
    path = "/v1/kv/service/%s/leader" % SCOPE
    entries: list[Any] = wait_for("the leader key", lambda: member.agent.get_json(path))
    return str(entries[0]["Session"])


def move_leader_away(cluster: Site, hosts: list[Agent]) -> Agent:
    """Returns a Raft leader that no Patroni member uses, transferring leadership if necessary."""
    other = next(server for server in cluster.servers if server not in hosts)
    # A server that runs in another root directory has its files elsewhere.
    node_id = other.get_json("/v1/agent/self")["Config"]["NodeID"]
    path = "/v1/operator/raft/transfer-leader?id=" + node_id

    def away() -> Agent | None:
        leader = cluster.wait_leader()
        if leader in hosts:
            leader.request("PUT", path)
            return None
        return leader

    return wait_for("a leader away from Patroni's members", away, 60)


def watch_steady(
    group: PatroniCluster, inserter: Inserter, primary: Member, timeline: int, seconds: float
) -> None:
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
    for server in group.site.live():
        wait_for("DNS of " + server.name, lambda: group.resolve(server=server) == [primary.address])
    group.wait_dns(primary, 120)
