"""Tests that the status lists one cause as one problem, before its effects."""
import json
import random
import re

import pytest

from harness import Site, wait_for
from harness.topics.patroni_records import (
    LEADER,
    MIB,
    REPLICA,
    MemberRecords,
    healthy,
    wait_ties,
    write_check,
)

FAILURE = 'HTTP GET http://10.0.0.1:8008/replica: 503 Service Unavailable Output: {"state": "%s"}'
SEVERITIES = ["critical", "warning", "info"]


@pytest.fixture(name="server", scope="module")
def start_server():
    with Site(1) as site:
        wait_ties(site.servers[0])
        yield site.servers[0]


def groups_of(status):
    """Returns each cause with its effects, after checking what holds for every status."""
    groups = []
    for problem in status["Problems"]:
        assert problem["Runbook"]
        if problem.get("Effect"):
            assert problem["Status"] not in ("former-primary", "duplicate-member")
            groups[-1].append(problem)
        else:
            groups.append([problem])
    worst = [min(SEVERITIES.index(one["Severity"]) for one in group) for group in groups]
    assert [group[0]["GroupSeverity"] for group in groups] == [SEVERITIES[i] for i in sorted(worst)]
    if worst and min(worst) < SEVERITIES.index("info"):
        assert status["Status"] == groups[0][0]["GroupSeverity"]
        assert not status["Summary"].startswith("Every cluster")
    if status["Status"] == "ok":
        assert re.match("Every cluster has a primary|No cluster is known", status["Summary"])
        assert "last state" not in status["Summary"]
    elif status["Status"] == "unknown":
        assert status["Summary"] != "Every cluster has a primary."
    listed = {one["Advice"] for one in status["Problems"]}
    assert all(one["Advice"] in listed for each in status["Clusters"] for one in each["Problems"])
    return groups


def pages(server, scope):
    groups = groups_of(server.get_json("/v1/operator/status?cluster=" + scope))
    return sorted(re.search(r"([\w-]+)\.md", group[0]["Runbook"])[1] for group in groups)


def reasons(server, scope):
    groups = groups_of(server.get_json("/v1/operator/status?cluster=" + scope))
    return [[one["Reason"] for one in group] for group in groups]


def crash_loop(primary):
    primary.report("replica", "starting", **LEADER)
    primary.register("replica", FAILURE % "starting")


def recovered_as_standby(primary):
    primary.report("replica", **LEADER)
    primary.register("replica")


def crashed_promotion(primary):
    primary.register("replica", FAILURE % "unknown")
    primary.report("promoted", version="3.0.2")


def killed_patroni(member):
    write_check(member, "connect: connection refused", "critical")


def maintenance(primary):
    write_check(primary, "", "critical", "_node_maintenance")


def diverged(replica):
    replica.report("replica", **LEADER | {"timeline": 1, "xlog_location": 106 * MIB})


def blocked_replication(replica):
    replica.report("replica", **LEADER | {"xlog_location": 50 * MIB})


def failed_start(replica):
    replica.report("replica", "start failed")


def nofailover(replica):
    replica.report("replica", **REPLICA, tags={"nofailover": True})


PRIMARY_FAULTS = {
    crash_loop: "no-commits",
    recovered_as_standby: "no-commits",
    crashed_promotion: "no-commits",
    killed_patroni: "no-commits",
    maintenance: "name-missing",
}
REPLICA_FAULTS = {
    diverged: "replica-down",
    blocked_replication: "replica-down",
    failed_start: "replica-down",
    killed_patroni: "replica-down",
    MemberRecords.expire: "replica-down",
    nofailover: "no-replica",
}


def test_each_fault_gives_one_problem_with_its_own_page(server):
    seed = random.randrange(1 << 32)
    print("seed", seed)
    dice, expected = random.Random(seed), {}
    pairs = [(fault, None) for fault in PRIMARY_FAULTS]
    pairs += [(None, fault) for fault in REPLICA_FAULTS] * 3
    pairs += [(maintenance, fault) for fault in REPLICA_FAULTS]
    for fault in PRIMARY_FAULTS:
        pairs += [(fault, dice.choice([failed_start, MemberRecords.expire, nofailover]))]
    for number, faults in enumerate(pairs):
        scope = "c%d" % number
        settings = "synchronous_mode", "synchronous_mode_strict", "check_timeline", "failsafe_mode"
        config = {name: dice.random() < 0.5 for name in settings}
        members = healthy(server, scope, proconsul={"max_replica_lag": "1s"}, **config)
        members[0].write("kv/service/%s/sync" % scope, leader="pg1", sync_standby="pg2")
        steps = [one for one in zip(faults, members, (PRIMARY_FAULTS, REPLICA_FAULTS)) if one[0]]
        for fault, member, _ in dice.sample(steps, len(steps)):
            fault(member)
        expected[scope] = sorted(table[fault] for fault, _, table in steps)

    def check():
        for (scope, wanted), faults in zip(expected.items(), pairs):
            if pages(server, scope) != wanted:
                raise ValueError("%s: %s" % (faults, server.cli("status", scope).stdout))
        return True

    # Effects appear one after another, and none may become a problem of its own.
    wait_for("the pages", check, 90)
    last = "/v1/operator/status?cluster=" + scope
    wait_for("a lasting outage", lambda: server.get_json(last)["Status"] == "critical", 90)
    check()
    groups_of(server.get_json("/v1/operator/status"))


def test_a_crashed_primary_is_no_problem_of_dns(server):
    primary, _ = healthy(server, "full")
    crash_loop(primary)
    text = " ".join(server.cli("status", "full").stdout.split())
    assert re.search("cannot commit.* Runbook: .*no-commits.* Effect: .* DNS may name none", text)
    assert text.count("Runbook:") == 1
    crashed_promotion(primary)
    assert (
        "PostgreSQL log"
        in server.get_json("/v1/operator/status?cluster=full")["Problems"][0]["Advice"]
    )


def test_a_diverged_member_is_one_problem_and_has_no_lag(server):
    primary, _ = healthy(server, "shop", proconsul={"max_replica_lag": "1s"})
    diverged(MemberRecords(server, "shop", 3))

    wait_for(
        "the effects",
        lambda: reasons(server, "shop") == [["not-replicating", "diverged", "replica-omitted"]],
        90,
    )
    (cluster,) = server.get_json("/v1/operator/status?cluster=shop")["Clusters"]
    shown = [(one["Streaming"], one.get("LagBytes")) for one in cluster["Members"][1:]]
    assert shown == [(True, 0), (False, None)]
    assert cluster["Row"]["Replicas"] == ["pg2 0 B", "pg3 not streaming"]
    primary.expire()
    (cluster,) = server.get_json("/v1/operator/status?cluster=shop")["Clusters"]
    assert [one.get("LagBytes") for one in cluster["Members"]] == [0, None]


def test_waiting_commits_are_not_blamed_on_another_member(server):
    primary, standby = healthy(server, "two", synchronous_mode=True)
    primary.write("kv/service/two/sync", leader="pg1", sync_standby="pg2")
    MemberRecords(server, "two", 3).expire()
    standby.report("replica", **LEADER)
    expected = [["not-replicating", "standby-lost"], ["member-lost"]]
    wait_for("two causes", lambda: reasons(server, "two") == expected, 90)


def test_a_dead_host_comes_first_until_its_member_is_a_former_primary():
    with Site(1) as site:
        server, agent = site.servers[0], site.start_agent()
        wait_ties(server)
        old, new = healthy(server, "shop")
        old.write("catalog/deregister", Node=old.node)
        old.node, old.ttl = agent.name, "300s"
        old.start("primary")
        old.lead()
        agent.kill()
        old.register("primary")

        def status():
            return json.loads(server.cli("status", "-format=json").stdout)

        def codes():
            groups = groups_of(status())
            return [[one.get("Code") or one["Status"] for one in group] for group in groups]

        wait_for("the host", lambda: codes() == [["member-failed", "not-in-dns"]], 90)
        summary = status()["Summary"]
        assert re.match(agent.name + " has been unreachable.* lock expires in", summary), summary
        old.expire()
        new.lead()
        new.report("primary", **LEADER)
        new.register("primary")
        expected = [["former-primary", "no-replica", "degraded"], ["member-failed"]]
        wait_for("the former primary", lambda: codes() == expected, 90)
        assert status()["Problems"][0]["Advice"].endswith("service/shop/leader pg1`.")
