"""Tests the prediction of what Patroni will do, without running Patroni."""
import contextlib
import http.server
import json
import pathlib
import threading
import time

import pytest

from harness import ROOT, Site, wait_for
from harness.acl import grant
from harness.topics.doctor import acl, finds, run_doctor
from harness.topics.patroni_records import (
    LEADER,
    MIB,
    REPLICA,
    MemberRecords,
    healthy,
    response,
    wait_ties,
    write_check,
)
from harness.waiting import Timeout
from patroni_states import PORT, QUIET_S, misses

pytestmark = pytest.mark.default

STRICT = {"synchronous_mode": True, "synchronous_mode_strict": True}
# After these faults, a renewal would be false evidence that Patroni runs.
NO_RENEWALS = ("killed", "patroni-killed", "frozen", "host-dead")


def parameters(**values):
    return {"postgresql": {"parameters": values}}


def replica_response(received, replayed, **more):
    xlog = {"received_location": received, "replayed_location": replayed}
    return json.dumps({"state": "running", "role": "replica", "xlog": xlog} | more)


@pytest.fixture(name="server", scope="module")
def start_server():
    with Site(1, acl()) as cluster:
        wait_ties(cluster.servers[0])
        yield cluster.servers[0]


def status_of(member, query="", **options):
    path = "/v1/operator/patroni?filter=LeaderKey==%%22%s/leader%%22&%s" % (member.prefix, query)
    _, headers, text = member.server.request("GET", path, **options)
    return json.loads(text)[0] | {"Index": headers["X-Consul-Index"]}


def problems(member):
    """Omits a lost member, which counts only after a delay."""
    names = [one.get("Reason", one["Status"]) for one in status_of(member)["Problems"]]
    return " ".join(name for name in names if name != "member-lost")


def predicted(member, **options):
    return " ".join(one["Answer"] for one in status_of(member, **options)["Prediction"].values())


def replay(server, state):
    """Writes a state's keys and checks in their original order, and returns its members."""
    scope, records = "seed%d" % state["seed"], dict(state["records"])
    role = json.loads(records["members/pg1"])["role"].replace("master", "primary")
    members = {"pg1": MemberRecords(server, scope, 1, role, register=False, ttl="1h")}
    members["pg1"].lead()
    for name in state["plan"]["replicas"]:
        members[name] = MemberRecords(server, scope, int(name[-1]), register=False, ttl="1h")
    for name, member in members.items():
        if "passing/" + name in records or "critical/" + name in records:
            member.register(role.replace("_", "-") if name == "pg1" else "replica")
        if "members/" + name not in records:
            member.expire()
    for key, value in state["records"]:
        kind, _, name = key.partition("/")
        if kind == "failed":
            write_check(members[name], value, "critical", "serfHealth")
        elif kind in ("passing", "critical"):
            output = value.replace('"scope": "pg"', '"scope": "%s"' % scope)
            write_check(members[name], output, kind)
        else:
            lock = "?acquire=" + members[name].session if kind == "members" else ""
            assert server.put(
                "service/%s/%s" % (scope, key), value.replace(":%d/" % PORT, ":5432/"), lock
            )
    return members


def test_the_prediction_agrees_with_the_recorded_outcomes_of_real_patroni():
    lines = pathlib.Path(__file__).with_name("patroni_states.jsonl").read_text().splitlines()
    with Site(1) as cluster:
        wait_ties(cluster.servers[0])
        states = [(state, replay(cluster.servers[0], state)) for state in map(json.loads, lines)]
        # A member's first write starts the longest period for which the server waits.
        _, last = healthy(cluster.servers[0], "last")
        last.report("replica", **LEADER)
        wait_for("the periods to end", lambda: problems(last) == "not-replicating", 6 * QUIET_S)
        statuses, pending = set(), list(states)

        def all_agree():
            """An old position is evidence only once its writer has renewed its session."""
            for state, members in list(pending):
                status = status_of(members["pg1"])
                if not misses(state, status):
                    pending.remove((state, members))
                    statuses.add(status["Status"])
                    continue
                for name, member in members.items():
                    if state["plan"]["replicas"].get(name, {}).get("fault") not in NO_RENEWALS:
                        member.server.request("PUT", "/v1/session/renew/" + member.session)
            return not pending

        with contextlib.suppress(Timeout):
            wait_for("the right predictions", all_agree, 30, interval=0.5)
        assert not {one["seed"]: misses(one, status_of(members["pg1"])) for one, members in pending}
        # A problem with the name would hide a wrong "ok".
        assert statuses == {"ok", "no-commits", "no-replica", "lossy-failover", "degraded"}


@pytest.mark.parametrize(
    "name, config, report, expected, problem",
    [
        ("plain", {}, {}, "yes yes maybe", ""),
        ("paused", {"pause": True}, {}, "yes no no", ""),
        ("typo", {"ttl": "20s"}, {}, "unknown unknown unknown", "unclear-setting"),
        ("new-state", {}, {"state": "dozing"}, "unknown unknown unknown", "unclear-member"),
        ("promoting", {}, {"role": "promoted"}, "no yes maybe", "promoting"),
        (
            "read-only",
            parameters(default_transaction_read_only="on"),
            {},
            "no yes maybe",
            "read-only",
        ),
        ("starting", {}, {"state": "starting"}, "no yes maybe", "primary-down"),
        (
            "slots",
            {"slots": {"a": {}}},
            {"tags": {"nofailover": 1}},
            "yes yes maybe",
            "slots-dropped",
        ),
        ("source", {"standby_cluster": {"host": "a"}}, {}, "no yes maybe", "source-lost"),
        ("archive", {"standby_cluster": {"restore_command": "a"}}, {}, "no yes maybe", ""),
        ("nulls", {"standby_cluster": {"host": None, "port": None}}, {}, "yes yes maybe", ""),
        ("old-sync", STRICT | {"standby_cluster": {"host": "a"}}, REPLICA, "no yes maybe", ""),
    ],
)
def test_the_state_of_the_leader(server, name, config, report, expected, problem):
    primary, _ = healthy(server, name, **config)
    primary.write("kv/%s/sync" % primary.prefix, leader="gone", sync_standby="pg1")
    primary.report(**{"role": "primary"} | LEADER | report)
    assert (predicted(primary), problems(primary)) == (expected, problem)


def test_a_holder_that_runs_as_a_replica_cannot_commit(server):
    primary, _ = healthy(server, "recovering")
    write_check(primary, '{"state": "unknown", "role": "promoted"}')
    primary.report("replica", **LEADER)
    assert problems(primary) == "promoting"


def test_waiting_commits_cannot_be_dismissed(server):
    old, new = healthy(server, "strict", **STRICT)
    old.expire()
    new.lead()
    new.report("primary", **LEADER)
    new.register("primary")
    server.cli("operator", "patroni", "dismiss", "-no-replica", new.prefix + "/leader")
    assert problems(new) == "former-primary stale-claim strict-mode"
    finding = finds(server, "patroni-no-commits", exactly=False)["patroni-no-commits"]
    assert finding["LeaderKey"] == new.prefix + "/leader"
    write_check(new, response("pg_receivewal"))
    assert predicted(new) == "yes no no"
    write_check(new, '{"state": "unknown", "role": "primary"}')
    assert "primary-down" in problems(new)


def test_only_some_failed_checks_mean_that_a_replica_is_down(server):
    _, replica = healthy(server, "checks")
    for output, expected in [
        ("x509: certificate has expired", ""),
        ('503 Output: {"state": "running", "role": "replica"}', ""),
        ('503 Output: {"state": "unknown", "role": "replica"}', "replica-down"),
        ("connect: connection refused", "replica-down"),
    ]:
        write_check(replica, output, "critical")
        assert problems(replica) == expected, output
    # A later key shows that Patroni runs, but only a restart may have opened its port.
    replica.report("replica", **REPLICA, pending_restart=True)
    wait_for("the doubt", lambda: problems(replica) == "api-silent", 60)
    replica.expire()
    replica.start("replica")
    replica.report("replica", **REPLICA)
    assert problems(replica) == ""


def test_the_missing_candidate_is_blamed_instead_of_a_nofailover_replica(server):
    _, candidate = healthy(server, "blame")
    MemberRecords(server, "blame", 3).report("replica", **REPLICA, tags={"nofailover": True})

    def cause():
        fails_over = status_of(candidate)["Prediction"]["FailsOver"]
        assert "Remove" not in fails_over["Advice"]
        return fails_over["Reason"], "pg2" in fails_over["Summary"]

    candidate.report("replica", "stopped")
    assert cause() == ("replica-down", True)
    candidate.expire()
    assert cause() == ("replica-down", True)
    candidate.write("catalog/deregister", Node=candidate.node)
    assert cause() == ("nofailover", False)


def test_a_replica_with_noloadbalance_gives_no_warning(server):
    _, replica = healthy(server, "withheld")

    def is_reported(**body):
        output = replica_response(1, 1, **body)
        write_check(replica, "HTTP GET http://a/replica: 503 Output: " + output, "critical")
        return replica.node in json.dumps(run_doctor(server)["Findings"])

    assert not is_reported(tags={"noloadbalance": True}) and problems(replica) == ""
    assert is_reported(tags={"noloadbalance": True}, state="starting") and is_reported()


def test_the_printed_command_dismisses_a_missing_service(server):
    member = MemberRecords(server, "haproxy", 1, "primary", register=False)
    path = "/v1/operator/patroni/dismiss?no-service&key=%s/leader" % member.prefix
    assert server.request("PUT", path)[0] == 404
    member.lead()
    reader = grant(server, 'key_prefix "" { policy = "read" }')
    assert server.request("PUT", path, token=reader)[0] == 403
    assert [server.request("PUT", path + more)[0] for more in ("x", "&no-replica")] == [400, 400]
    (problem,) = status_of(member)["Problems"]
    assert server.cli(*problem["Advice"].split("`")[1].split()[1:]).returncode == 0
    assert problems(member) == ""
    member.register("primary", Address="10.9.9.9")
    assert problems(member) == "address-mismatch"


def test_the_lag_of_replay_is_shown(server):
    _, replica = healthy(server, "replay")
    write_check(replica, replica_response(100 * MIB, 70 * MIB))
    assert "lag 0 B, replay lag 30 MB" in server.cli("status", "replay").stdout
    replica.report("replica", **REPLICA, receive_lsn=100 * MIB, replay_lsn=99 * MIB)
    assert status_of(replica)["Members"][1]["ReplayLagBytes"] == MIB and problems(replica) == ""


def test_missing_malformed_and_hidden_keys_give_no_prediction(server):
    primary, _ = healthy(server, "unknown")
    rules = 'key_prefix "" {policy="read"} node_prefix "" {policy="read"} '
    rules += 'service_prefix "" {policy="read"} key "service/unknown/%s" {policy="deny"}'
    assert predicted(primary, token=grant(server, rules % "other")) == "yes yes maybe"
    for key in ("config", "sync", "status", "failover", "members/pg2"):
        assert predicted(primary, token=grant(server, rules % key)) == "unknown unknown unknown"
    for key in ("config", "sync", "status", "failover", "members/pg2"):
        server.put("service/unknown/" + key, '{"a":')
        assert (predicted(primary), problems(primary)) == ("unknown unknown unknown", "malformed")
        server.request("DELETE", "/v1/kv/service/unknown/" + key)
        assert predicted(primary).startswith("unknown")


def test_a_member_that_moves_is_not_a_duplicate(server):
    _, replica = healthy(server, "twice")
    for number, duplicate in (3, False), (4, False), (3, False), (4, True):
        replica.expire()
        replica.address = "10.0.0.%d" % number
        replica.start("replica")
        assert (status_of(replica)["Status"] == "duplicate-member") == duplicate
    finds(server, "patroni-duplicate-member", exactly=False)


def test_doctor_reports_a_diverged_candidate(server):
    _, replica = healthy(server, "diverged")
    replica.report("replica", **REPLICA | {"timeline": 1, "xlog_location": 130 * MIB})
    finds(server, "patroni-lossy-failover patroni-degraded", exactly=False)
    wanted = ("yes yes yes", "not-replicating diverged replica-omitted")
    wait_for("its omission", lambda: (predicted(replica), problems(replica)) == wanted, 90)
    server.put("service/diverged/sync", "{")
    finds(server, "patroni-unknown", exactly=False)


def test_the_advice_for_a_diverged_member_saves_its_rows_before_reinit(server):
    """A former primary that cannot rewind has the only copy of its last commits."""
    healthy(server, "forked")
    former = MemberRecords(server, "forked", 3)
    former.report("replica", **LEADER | {"timeline": 1, "xlog_location": 106 * MIB})

    def find_advice():
        found = status_of(former)["Problems"]
        return [one["Advice"] for one in found if one.get("Reason") == "diverged"]

    (advice,) = wait_for("the advice to rebuild it", find_advice, 90)
    before, _, after = advice.partition("reinit")
    assert "save the rows that only it has" in before
    assert "deletes its data" in after and "docs/runbooks/replica-down.md" in after


def test_a_replica_that_does_not_stream_is_rebuilt_only_after_a_test_of_its_connection(server):
    """Behind a firewall, `reinit` deletes the replica's data, and cannot copy the primary's."""
    _, replica = healthy(server, "blocked")
    replica.report("replica", **LEADER | {"xlog_location": 94 * MIB})
    wait_for("the lag", lambda: problems(replica) == "not-replicating lagging", 90)
    for problem in status_of(replica)["Problems"]:
        page = pathlib.Path(ROOT, problem["Runbook"]).read_text()
        before, reinit, _ = page.partition("## Repair")[2].partition("reinit")
        assert not reinit or "connect" in before or "replica-down.md" in before, problem


def test_a_stall_wakes_a_blocking_query_and_lasts_until_the_replica_advances(server):
    primary, replica = healthy(server, "stall")
    primary.write("kv/service/stall/status", optime=200 * MIB)
    status, start = status_of(primary), time.monotonic()
    assert status["Status"] == "ok"
    while status["Status"] != "no-replica":
        assert time.monotonic() - start < 60
        status = status_of(primary, "index=" + status["Index"], timeout=60)
    for position in range(201, 240):
        primary.write("kv/service/stall/status", optime=position * MIB)
        assert problems(primary) == "not-replicating lagging"
    replica.report("replica", **REPLICA | {"xlog_location": 240 * MIB})
    assert problems(primary) == ""


def test_an_agent_sends_output_early_only_if_the_prediction_uses_the_change(server):
    class Api(http.server.BaseHTTPRequestHandler):
        body = response("a", "b")

        def do_GET(self):
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + self.body.encode())

    def sent():
        checks = server.get_json("/v1/health/node/" + server.name)
        return any(check["Output"].endswith(Api.body) for check in checks)

    with http.server.HTTPServer((server.address, 0), Api) as api:
        threading.Thread(target=api.serve_forever, daemon=True).start()
        check = {"Name": "api", "HTTP": "http://%s:%d/" % api.server_address, "Interval": "1s"}
        server.request("PUT", "/v1/agent/check/register", json.dumps(check))
        wait_for("the first output", sent, 60)
        for Api.body in response("b", "a", position=1), response("b", "a", position=2):
            local = "/v1/agent/checks"
            wait_for(
                "a run", lambda: server.get_json(local)["api"]["Output"].endswith(Api.body), 60
            )
        assert "%d" % (100 * MIB) in json.dumps(server.get_json("/v1/health/node/" + server.name))
        for Api.body in response("a"), response("a", watchdog_failed=True):
            wait_for("the output", sent, 60)
        # A large backlog, a confirmation that replay is blocked, and the end of that.
        for received, replayed in (8, 8), (16, 8), (16, 16):
            Api.body = replica_response(99 * MIB + received, replayed)
            wait_for("the output", sent, 60)
        api.shutdown()


@pytest.mark.parametrize("year, cause", [(2020, "switchover"), (2999, "stepped-down")])
def test_a_scheduled_switchover_is_a_cause_only_once_it_is_due(server, year, cause):
    primary, _ = healthy(server, "due%d" % year)
    key, due = primary.prefix + "/leader", "%d-01-01T00:00:00.123456+02:00" % year
    primary.expire()
    primary.node = server.name  # A member steps down through its own agent.
    primary.start("primary")
    primary.lead()
    primary.write("kv/%s/failover" % primary.prefix, leader="pg1", scheduled_at=due)
    index = server.get_json("/v1/kv/" + key)[0]["ModifyIndex"]
    assert server.request("DELETE", "/v1/kv/%s?cas=%d" % (key, index))[0] == 200
    events = json.loads(server.cli("explain", "-format=json", key).stdout)["Events"]
    assert {event.get("Cause") for event in events} & {"switchover", "stepped-down"} == {cause}


def test_the_advice_for_a_cluster_without_a_primary_has_no_empty_name(server):
    primary, replica = healthy(server, "leaderless", synchronous_mode=True)
    primary.write("kv/%s/sync" % primary.prefix, leader="pg1", sync_standby=None)
    primary.expire()
    wait_for("the advice", lambda: "streams from" in json.dumps(status_of(replica)), 60)
    assert "streams from the primary, and" in json.dumps(status_of(replica))
