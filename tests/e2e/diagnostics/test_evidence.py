"""Tests that `status`, `doctor` and `explain` use all that the servers know, and claim no more.
test_evidence_patroni.py has the tests with real Patroni."""
import json
import time

import pytest

from harness import Site, wait_for
from harness.acl import grant
from harness.tls import CertificateAuthority
from harness.topics import shims
from harness.topics.doctor import acl, findings, finds
from harness.topics.patroni_records import (
    LEADER,
    MIB,
    REPLICA,
    MemberRecords,
    clusters,
    healthy,
    incidents,
    response,
    wait_ties,
    write_check,
)


@pytest.fixture(name="server", scope="module")
def start_server():
    with Site(1, acl()) as site:
        wait_ties(site.servers[0])
        yield site.servers[0]


def status_of(member, server=None):
    return clusters(server or member.server)[member.prefix + "/leader"]


def problems(member):
    return " ".join(one.get("Reason", one["Status"]) for one in status_of(member)["Problems"])


def kinds(member):
    return [one["Kind"] for one in incidents(member.server, member.scope)]


def restart(member, role, token=None, **session):
    """Gives the member a new session with these fields."""
    member.expire()
    session |= {"Name": "%s-%s" % (member.scope, member.name), "Node": member.node, "Checks": []}
    member.session = member.server.create_session(
        token, Behavior="delete", LockDelay="0s", **session
    )
    member.report(role, **REPLICA)


@pytest.mark.default
def test_a_loopback_api_address_is_a_warning_only_on_a_node_with_another_address(server):
    _, replica = healthy(server, "loopback")
    for host in "127.0.0.1", "127.0.1.1", "[::1]", "localhost":
        replica.report("replica", **REPLICA, api_url="http://%s:8008/patroni" % host)
        assert problems(replica) == "api-on-loopback", host
    replica.write("catalog/register", Node=replica.node, Address="127.0.0.2")
    assert problems(replica) == ""
    single = MemberRecords(server, "single", 1, "primary")
    single.lead()
    single.report("primary", **LEADER, api_url="http://127.0.0.1:8008/patroni")
    assert problems(single) == ""


@pytest.mark.default
def test_removal_is_advised_only_if_no_running_member_has_data(server):
    def advises_removal():
        return "patronictl remove" in status_of(empty)["Problems"][0]["Advice"]

    empty = MemberRecords(server, "empty", 1, "uninitialized", register=False)
    server.store("service/empty/initialize", "")
    assert not advises_removal(), "a member is bootstrapping the cluster"
    server.store("service/empty/initialize", "7301")
    assert advises_removal()
    MemberRecords(server, "empty", 2, register=False).report("replica", "stopped")
    assert not advises_removal()


@pytest.mark.default
def test_postgresql_is_a_possible_cause_of_a_check_without_a_response(server):
    primary, _ = healthy(server, "hung")
    write_check(primary, "context deadline exceeded", "critical")
    status = status_of(primary)
    assert "PostgreSQL" in status["Prediction"]["Commits"]["Summary"]
    assert "PostgreSQL" in status["Problems"][0]["Advice"]


def outcomes_of(member):
    return " ".join(one["Answer"] for one in status_of(member)["Prediction"].values())


def explained(member):
    return " ".join(member.server.cli("explain", member.scope).stdout.split())


@pytest.mark.default
def test_a_streaming_replica_with_a_silent_api_may_take_over(server):
    """A member needs no REST API of its own to win the leader race. Patroni would promote this
    asynchronous replica, so the status must not promise that no commit can be lost."""
    primary, replica = healthy(server, "silent")
    write_check(primary, response("pg2"))
    write_check(
        replica, 'Get "http://10.0.0.2:8008/replica": context deadline exceeded', "critical"
    )
    assert (outcomes_of(replica), problems(replica)) == ("yes maybe maybe", "api-silent")
    replica.report("replica", **REPLICA, pending_restart=True)
    assert outcomes_of(replica) == "yes maybe maybe"
    replica.expire()
    assert outcomes_of(replica) == "yes no no"


@pytest.mark.default
def test_a_free_lock_does_not_show_that_commits_have_stopped(server):
    primary, _ = healthy(server, "free")
    primary.expire()
    assert status_of(primary)["Prediction"]["Commits"]["Answer"] == "maybe"
    primary.start("primary")
    primary.lead()
    assert "The effect on commits is unknown" in explained(primary)


@pytest.mark.default
def test_the_advice_for_a_cascade_names_the_member_at_fault(server):
    def advice():
        found = status_of(primary)["Problems"]
        return " ".join(one["Advice"] for one in found if one.get("Reason") == "not-replicating")

    primary, upstream = healthy(server, "cascade")
    last = MemberRecords(server, "cascade", 3)
    last.report("replica", **LEADER, tags={"replicatefrom": "pg2"})
    assert "logs of pg3." in wait_for("the warning", advice, 60)
    upstream.report("replica", "stopped")
    assert "logs of pg2. pg3 gets its WAL through pg2." in advice()
    upstream.expire()  # Patroni now makes pg3 follow the leader.
    assert "pg2" not in advice() and "logs of pg3." in advice()


@pytest.mark.default
def test_a_demoted_cluster_has_not_failed_over(server):
    """After `patronictl demote-cluster`, the primary stops, and a replica takes the lock as the
    standby leader. No member takes writes from then on."""

    def hand_over(old, new, role):
        old.register(role, failure="503")
        server.call("DELETE", "/v1/kv/service/demoted/leader")
        new.lead()
        new.report("standby_leader", **REPLICA)
        new.register("standby-leader")
        old.report("replica", **REPLICA)
        old.register("replica")

    first, second = healthy(server, "demoted")
    first.write("kv/service/demoted/config", loop_wait=1, standby_cluster={"host": "other-site"})
    first.report("demoted", "stopped")
    hand_over(first, second, "primary")
    assert kinds(first) == ["demotion"]
    assert "pg1 -> pg2: the cluster has become a standby cluster" in explained(first)
    assert "as the primary" not in explained(first)
    assert "Standby leader: pg2" in server.cli("status", "demoted").stdout
    wait_for("the change", lambda: "demoted to standby" in server.cli("status", "demoted").stdout)
    hand_over(second, first, "standby-leader")
    assert kinds(first) == ["demotion", "failover"]
    assert "without a standby leader" in incidents(server, "demoted")[1]["Summary"]


@pytest.mark.default
def test_a_demotion_is_explained_although_the_lock_keeps_its_holder(server):
    primary, _ = healthy(server, "archived")
    primary.write(
        "kv/service/archived/config", standby_cluster={"restore_command": "a"}, pause=True
    )
    assert outcomes_of(primary).startswith("yes") and not kinds(primary)
    primary.write("kv/service/archived/config", standby_cluster={"restore_command": "a"})
    primary.report("standby_leader", **LEADER)
    assert kinds(primary) == ["demotion"] and "has become a standby cluster" in explained(primary)


@pytest.mark.default
def test_a_standby_leader_that_steps_down_soon_after_its_demotion_has_failed_over(server):
    old, new = healthy(server, "soon")
    old.write("kv/service/soon/config", standby_cluster={"restore_command": "a"})
    old.register("standby-leader")  # Patroni updates its service before its key.
    old.report("standby_leader", **LEADER)
    server.call("DELETE", "/v1/kv/service/soon/leader")
    new.lead()
    assert kinds(old) == ["demotion", "failover"]


@pytest.mark.default
def test_a_standby_cluster_is_not_said_to_lack_a_primary(server):
    def said():
        found = status_of(old)["Problems"][0]
        return found["Summary"] + " " + found["Advice"]

    server.store("service/copy/config", json.dumps({"standby_cluster": {"host": "other-site"}}))
    old, new = (MemberRecords(server, "copy", number) for number in (1, 2))
    old.lead()
    old.report("standby_leader", **REPLICA)
    assert "has no standby leader in DNS" in said() and "primary" not in said()
    old.expire()
    assert "The last standby leader may" in said() and "primary" not in said()
    assert "without a leader so far" in explained(old)
    new.lead()
    assert "without a leader" in explained(old) and "without a primary" not in explained(old)


@pytest.mark.default
def test_members_that_share_an_agent_are_not_mistaken_for_its_node(server):
    """Many Compose files give all members one agent in a container of its own."""
    old, new = (MemberRecords(server, "compose", number, register=False) for number in (1, 2))
    for member in old, new:
        member.expire()
        member.node = server.name
        member.start("replica")
        member.register("replica")
    old.lead()
    new.register("replica", failure="connection refused")
    key = "/v1/kv/service/compose/leader"
    server.call("DELETE", "%s?cas=%d" % (key, server.call("GET", key)[0]["ModifyIndex"]))
    new.lead()
    text = explained(old)
    assert "Patroni log of pg1" in text and "on " + server.name not in text
    assert "pg1 failed its health check" not in text


@pytest.mark.deep
def test_the_advice_for_an_expired_lock_does_not_name_the_shared_agent(server):
    MemberRecords(server, "expired", 2, register=False)
    member = MemberRecords(server, "expired", 1, "primary", register=False, ttl="10s")
    member.lead()
    wait_for("the lock's end", lambda: kinds(member), 120)
    advice = explained(member).partition("To do:")[2].partition("Lock holder")[0]
    assert "log of pg1" in advice and member.node not in advice


@pytest.mark.deep
def test_an_old_report_of_a_disconnection_blames_no_standby_after_an_election():
    with Site(3) as site:
        leader = site.wait_leader()
        wait_ties(leader)
        primary, standby = healthy(leader, "shop", synchronous_mode=True)
        restart(standby, "replica", TTL="300s")
        primary.write("kv/service/shop/sync", leader="pg1", sync_standby="pg2")
        standby.report("replica", **LEADER)

        def blamed(renews):
            if renews:
                standby.write("session/renew/" + standby.session)
            return "standby-lost" in problems(standby)

        wait_for("the warning", lambda: blamed(renews=True), 60, interval=1)
        leader.stop()
        standby.server = site.wait_leader()
        wait_for("the doubt", lambda: problems(standby) == "connecting", 60)
        wait_for("the warning", lambda: blamed(renews=True), 60, interval=1)


@pytest.mark.default
def test_a_token_is_reported_in_the_last_tenth_of_its_life_and_at_most_30_days_ahead():
    with Site(1, acl(), prepare=shims.preload_clock) as site:
        server = site.servers[0]
        wait_ties(server)
        _, replica = healthy(server, "token")
        policies = [{"Name": "global-management"}]
        for days, early, late in (1, 0.85, 0.95), (1000, 965, 975):
            start = shims.clock_days(server)
            token = replica.write("acl/token", Policies=policies, ExpirationTTL="%dh" % (24 * days))
            restart(replica, "replica", token["SecretID"])
            replica.write("agent/token/dns", Token=token["SecretID"])
            for age, warns in (early, False), (late, True):
                shims.set_clock(server, start + age)
                replica.report("replica", **REPLICA, age=age)
                assert ("token-expiring" in problems(replica)) == warns, (days, age)
                if warns:
                    finds(server, "token-expiring", exactly=False)
                else:
                    assert "token-expiring" not in findings(server)


@pytest.mark.system
def test_no_server_may_fail_while_the_certificate_of_one_has_expired(tmp_path):
    settings = CertificateAuthority(tmp_path).settings(True)
    with Site(3, settings | acl(), prepare=shims.preload_clock) as site:
        leader = site.wait_leader()
        expired = site.others(leader)[0]
        token = grant(leader, 'operator = "read"')

        def shows(status, text):
            done = leader.cli("status", token=token)
            return done.returncode == status and text in " ".join(done.stdout.split())

        wait_for("a healthy site", lambda: shows(0, "1 may fail"), 60)
        shims.set_clock(expired, 400)
        wait_for("the expiry", lambda: shows(2, "A certificate on %s cannot" % expired.name), 60)
        assert shows(2, "No further server may fail")
        shims.set_clock(expired, 0)
        wait_for("a healthy site", lambda: shows(0, "1 may fail"), 60)


@pytest.mark.default
def test_a_former_primary_is_in_the_history_until_it_reports(server):
    old, new = healthy(server, "former")
    old.expire()
    new.lead()
    new.report("primary", **LEADER)
    new.register("primary")
    wait_for("the period", lambda: kinds(old) == ["failover", "former-primary"], 60)
    old.start("replica")
    wait_for("its end", lambda: "OutageSeconds" in incidents(server, "former")[-1], 60)
    text = " ".join(server.cli("explain", "former").stdout.split())
    assert "Possibly two primaries for about" in text and "pg1 has not reported" in text


@pytest.mark.deep
def test_explain_shows_every_problem_that_status_has_called_critical(server):
    unnamed, _ = healthy(server, "unnamed")
    dead, successor = healthy(server, "dead")
    blocked, _ = healthy(server, "blocked")
    _, twin = healthy(server, "twin")
    wrong, _ = healthy(server, "wrong")
    shared, _ = healthy(server, "sha-red")
    leaderless = MemberRecords(server, "leaderless", 1)
    server.store("service/remote/config", json.dumps({"standby_cluster": {"host": "other-site"}}))
    remote = MemberRecords(server, "remote", 1, "standby_leader")
    remote.register("standby-leader", failure="connection refused")
    remote.lead()

    maintenance = {"CheckID": "_service_maintenance:unnamed/pg1", "ServiceID": "unnamed/pg1"}
    check = maintenance | {"Name": "Service Maintenance Mode", "Status": "critical"}
    unnamed.write("catalog/register", Node=unnamed.node, SkipNodeUpdate=True, Check=check)
    dead.register("primary", failure="connection refused")
    blocked.report("primary", "stopped")
    for number in 3, 4, 3, 4:
        twin.address = "10.0.0.%d" % number
        twin.report("replica", **REPLICA)
    service = {"Service": "wrong", "Tags": ["primary"]}
    wrong.write("catalog/register", Node="elsewhere", Address="10.0.0.9", Service=service)
    MemberRecords(server, "sha_red", 5, "primary").lead()
    expected = {
        unnamed: "not-in-dns",
        dead: "not-in-dns",
        blocked: "no-commits",
        twin: "duplicate-member",
        wrong: "wrong-name",
        shared: "shared-name",
        leaderless: "no-primary",
        remote: "not-in-dns",
    }

    def is_critical(member):
        found = status_of(member)["Problems"]
        return any(
            (one["Status"], one["Severity"]) == (expected[member], "critical") for one in found
        )

    # The period ends as soon as it is critical, and must be in the history nevertheless.
    wait_for("a critical status", lambda: is_critical(unnamed), 60)
    unnamed.write("catalog/deregister", Node=unnamed.node, CheckID=maintenance["CheckID"])
    for member, kind in expected.items():
        wait_for(kind, lambda: (member is unnamed or is_critical(member)) and kind in kinds(member))
    wait_for("the end", lambda: "OutageSeconds" in incidents(server, "unnamed")[0], 60)
    assert "No primary in DNS for about" in server.cli("explain", "unnamed").stdout
    assert "No leader in DNS for about" in explained(remote)

    # The failover of a dead primary includes the time in which it had no name.
    dead.expire()
    dead.start("replica")
    successor.lead()
    successor.report("primary", **LEADER)
    (failover,) = incidents(server, "dead")
    assert failover["Kind"] == "failover" and failover["OutageSeconds"] >= 15


@pytest.mark.deep
def test_every_server_needs_a_renewal_to_call_a_standby_stalled():
    with Site(3) as site:
        leader = site.wait_leader()
        wait_ties(leader)
        primary, standby = healthy(leader, "shop", synchronous_mode=True)
        restart(standby, "replica", TTL="300s")
        primary.write("kv/service/shop/sync", leader="pg1", sync_standby="pg2")

        def outcomes():
            found = (status_of(primary, one)["Prediction"]["Commits"] for one in site.live())
            return {one["Answer"] for one in found}

        def renewed_outcomes():
            standby.write("session/renew/" + standby.session)
            return outcomes()

        # Just after the first election, the servers cannot tell a renewal from a restarted timer.
        # They believe a report of a disconnection only when they have seen a renewal.
        standby.report("replica", **LEADER)
        wait_for("a known renewal", lambda: renewed_outcomes() == {"no"}, 60, interval=1)
        standby.report("replica", **REPLICA)
        primary.write("kv/service/shop/status", optime=200 * MIB)
        wait_for("the answer maybe", lambda: outcomes() == {"maybe"}, 60)
        # A new leader restarts the session's timer, which is no renewal.
        leader.stop()
        standby.server = site.wait_leader()
        end = time.monotonic() + 5
        while time.monotonic() < end:
            assert "no" not in outcomes()
            time.sleep(0.2)
        wait_for("the answer no", lambda: renewed_outcomes() == {"no"}, 60, interval=1)


@pytest.mark.default
@pytest.mark.parametrize("requested, kind", [(True, "switchover"), (False, "failover")])
def test_a_switchover_may_come_through_another_node(server, requested, kind):
    old, new = healthy(server, "through-" + kind)
    key = "/v1/kv/%s/leader" % old.prefix
    server.store(old.prefix + "/failover", json.dumps({"leader": "pg1"} if requested else {}))
    server.call("DELETE", "%s?cas=%d" % (key, server.call("GET", key)[0]["ModifyIndex"]))
    old.report("replica")
    new.lead()
    assert kinds(old) == [kind]
