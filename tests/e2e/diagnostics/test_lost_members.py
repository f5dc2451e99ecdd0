"""Tests that a replica which has vanished keeps its cluster degraded."""
import datetime
import time

import pytest

from harness import Site, wait_for
from harness.acl import grant
from harness.topics.patroni_records import REPLICA, MemberRecords, clusters, healthy, wait_ties
from harness.topics.shims import preload_clock, set_clock

MINUTE = 1 / 1440  # in days
DISMISS = "/v1/operator/patroni/dismiss?key=%s/leader&lost-member=%s"


def losses(server):
    """Maps the prefix of each cluster with a missing member to whether that is a problem."""
    found = {}
    for key, cluster in clusters(server).items():
        if cluster["LostMembers"]:
            warns = "member-lost" in [one.get("Reason") for one in cluster["Problems"]]
            assert ("DownReplicas" in cluster) != warns, cluster
            found[key.removesuffix("/leader")] = warns
    return found


def expect(server, expected):
    def agrees():
        if (found := losses(server)) != expected:
            raise ValueError(sorted(found.items() ^ expected.items()))
        return True

    wait_for("the lost members", agrees, 90)


def deregister(member):
    member.write("catalog/deregister", Node=member.node, ServiceID=member.scope + "/" + member.name)


def third_member(server, scope):
    healthy(server, scope)
    return MemberRecords(server, scope, 3)


def take_step(dice, member, state):
    """Does something to a member, and returns its new state."""
    action = dice.choice(["dismiss", "crashed", "stopped"])
    if action == "dismiss":
        missing = state in ("crashed", "stopped")
        status = member.server.request("PUT", DISMISS % (member.prefix, member.name))[0]
        assert status == (200 if missing else 404)
        return "dismissed" if missing else state
    if state != "running":
        member.start("replica")
        member.register("replica")
        return "running"
    if action == "stopped":
        if dice.random() < 0.5:  # Some clients cannot, and a service in a file stays anyway.
            deregister(member)
        member.report("replica", "stopped")
    member.expire()
    deregister(member)  # The agent removes an instance whose check stays critical.
    return action


@pytest.fixture(name="server")
def start_server():
    with Site(1) as site:
        wait_ties(site.servers[0])
        yield site.servers[0]


def test_a_loss_lasts_until_the_member_returns_or_is_dismissed_or_a_day_has_passed(dice):
    states = {}
    with Site(1, prepare=preload_clock) as site:
        server = site.servers[0]
        wait_ties(server)
        # More clusters would reach the journal's limit on the writes of one client.
        for number in range(14):
            member, state = third_member(server, "c%d" % number), "running"
            for _ in range(dice.randint(1, 7)):
                state = take_step(dice, member, state)
            if state in ("crashed", "stopped"):
                states[member.prefix] = state
        at_first = {prefix: state == "crashed" for prefix, state in states.items()}
        expect(server, at_first)
        set_clock(server, 10 * MINUTE)
        server.kill()
        server.start()
        expect(server, at_first)
        set_clock(server, 16 * MINUTE)
        expect(server, dict.fromkeys(states, True))
        backup = server.request("GET", "/v1/snapshot")[2]
        set_clock(server, 1 + MINUTE)
        expect(server, {})
    with Site(1) as site:
        server = site.servers[0]
        assert not clusters(server)
        assert server.request("PUT", "/v1/snapshot", backup)[0] == 200
        expect(server, at_first)


def test_a_member_that_had_failed_before_it_stopped_counts_at_once(server):
    failed, restarted = third_member(server, "failed"), third_member(server, "members")
    failed.report("replica", "start failed")
    # With another system ID, Patroni writes a new key and exits.
    server.request("DELETE", "/v1/kv/%s/members/pg3" % restarted.prefix)
    for member in failed, restarted:
        deregister(member)
        member.report("replica", "stopped")
        member.expire()
    expect(server, {failed.prefix: True, restarted.prefix: True})
    server.kill()
    server.start()
    expect(server, {failed.prefix: True, restarted.prefix: True})


def test_a_stop_that_the_journal_lacks_gets_the_delay_too(server):
    """The journal records no stop for a write without `acquire`. This server has just restarted,
    and the idle member has not written since."""
    stopped, failed = third_member(server, "stopped"), third_member(server, "failed")
    failed.report("replica", "start failed")
    server.stop()
    server.start()
    wait_for("the failed member", lambda: "DownReplicas" in str(clusters(server)))
    for member in stopped, failed:
        member.write("kv/%s/members/pg3" % member.prefix, role="replica", state="stopped")
        member.expire()
    expect(server, {stopped.prefix: False, failed.prefix: True})


def test_a_replica_that_is_down_shows_at_once_with_the_time_of_its_warning(server):
    stopped, silent = third_member(server, "shop"), third_member(server, "stock")

    def down(member):
        cluster = clusters(server)[member.prefix + "/leader"]
        return cluster["Status"] == "ok" and cluster.get("DownReplicas")

    def seconds_until(notice):
        return datetime.datetime.fromisoformat(notice["WarningAt"]).timestamp() - time.time()

    stopped.report("replica", "stopped")
    (notice,) = wait_for("the stopped replica", lambda: down(stopped))
    assert notice["Runbook"] == "docs/runbooks/replica-down.md"
    assert 13 * 60 < seconds_until(notice) <= 15 * 60
    stopped.expire()
    server.kill()
    server.start()
    (after,) = wait_for("the notice after a restart", lambda: down(stopped), 60)
    assert after["WarningAt"] == notice["WarningAt"]
    for words in (), ("shop",):
        text = " ".join(server.cli("status", *words).stdout.split())
        assert "the replica pg3 is down" in text and "proconsul runbook replica-down" in text
        assert "a warning by %s UTC" % notice["WarningAt"][:19].replace("T", " ") in text

    silent.report("replica", **REPLICA)
    silent.register("replica", "connect: connection refused")
    (notice,) = wait_for("the silent replica", lambda: down(silent), 30)
    assert seconds_until(notice) <= 45
    status = server.get_json("/v1/operator/status?cluster=stock")
    assert status["Summary"].endswith("1 replica is down.")
    assert status["Clusters"][0]["Row"]["Replicas"] == ["pg2 0 B", "pg3 not responding"]
    assert "pg3 on stock-3: replica, not responding, timeline 2\n" in (
        server.cli("status", "stock").stdout
    )
    silent.register("replica")
    wait_for("its return", lambda: down(silent) is None)


def test_a_restarted_server_knows_that_patroni_has_outlived_its_postgresql(server):
    """Both members have deregistered their service. Only one has renewed its session since."""
    healthy(server, "failed")
    healthy(server, "stopped")
    failed = MemberRecords(server, "failed", 3, ttl="10s")
    stopped = MemberRecords(server, "stopped", 3, ttl="10s")
    for member in failed, stopped:
        deregister(member)
        member.report("replica", "stopped")
    time.sleep(7)  # This exceeds a cycle of Patroni, which is loop_wait plus 5 s.
    failed.write("session/renew/" + failed.session)
    expected = {failed.prefix: True, stopped.prefix: False}
    expect(server, expected)
    server.kill()
    server.start()
    expect(server, expected)


def test_without_the_journal_a_failed_instance_shows_the_loss():
    with Site(1, {"disable_journal": True}, acl=True) as site:
        server = site.servers[0]
        wait_ties(server)
        member = third_member(server, "shop")
        member.report("replica", **REPLICA)
        member.register("replica", "connect: connection refused")
        member.expire()
        expect(server, {member.prefix: True})
        rules = " ".join(
            '%s_prefix "" { policy = "read" }' % one for one in ("key", "node", "service")
        )
        reader = grant(server, rules)
        assert server.request("PUT", DISMISS % (member.prefix, "pg3"), token=reader)[0] == 403
        command = "operator", "patroni", "dismiss", "-lost-member", "shop"
        assert "No such warning" in server.cli(*command, "pg4").stderr
        assert server.cli(*command, "pg3").returncode == 0
        assert losses(server) == {}


@pytest.mark.deep
def test_a_killed_patroni_counts_at_once_and_a_stopped_one_does_not():
    with Site(1) as site:
        server, cluster = site.servers[0], site.start_patroni(3)
        spared = {cluster.holder().name, *cluster.standbys()}
        lost = next(member for member in cluster.members if member.name not in spared)
        lost.die()
        expect(server, {"service/patroni": True})
        done = server.cli("status")
        assert done.returncode == 1 and lost.name + " missing" in done.stdout
        assert "replica-down" in done.stdout
        server.call("PUT", DISMISS % ("service/patroni", lost.name))
        lost.start()
        wait_for("its return", cluster.healthy, 120)  # Patroni ignores the key of the dismissal.
        lost.stop()
        expect(server, {"service/patroni": False})
        server.kill()
        server.start()
        expect(server, {"service/patroni": False})
