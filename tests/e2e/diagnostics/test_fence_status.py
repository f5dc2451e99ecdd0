"""Tests what status, doctor, explain, the metrics and the web UI say about a cluster's fence. The
tests write the fence's keys themselves. test_patroni_status.c has each state and its timing."""
import datetime
import json
import time

import pytest

from harness import Site, wait_for
from harness.acl import grant
from harness.topics.browser import Browser
from harness.topics.doctor import findings, finds, remove
from harness.topics.patroni_records import (
    EARLY_FAILOVER,
    LEADER,
    REPLICA,
    clusters,
    healthy,
    incidents,
    wait_ties,
)

pytestmark = pytest.mark.default

CONFIG = {"ui": True, "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True}}
READABLE = ("key", "node", "service", "session")
MARKUP = "<img src=x onerror=alert(1)>{Holder}%s"


@pytest.fixture(name="server", scope="module")
def start_server():
    with Site(1, CONFIG) as site:
        wait_ties(site.servers[0])
        yield site.servers[0]


def cluster_of(member, token=None):
    return clusters(member.server, token)[member.prefix + "/leader"]


def status(server, scope):
    done = server.cli("status", scope)
    return done.returncode, " ".join(done.stdout.split())


def synchronous(server, scope):
    primary, replica = healthy(server, scope, **EARLY_FAILOVER)
    primary.write("kv/%s/sync" % primary.prefix, leader="pg1", sync_standby="pg2")
    return primary, replica


def test_only_doctor_warns_of_a_cluster_that_never_asked_for_a_fence(server):
    primary, replica = healthy(server, "plain", failsafe_mode=True)
    assert cluster_of(primary)["Status"] == "ok"
    assert "Fence: no-record. No fence on pg1 has" in status(server, "plain")[1]
    finding = finds(server, "patroni-unfenced", exactly=False)["patroni-unfenced"]
    assert finding["Severity"] == "warning" and "`proconsul fence install`" in finding["Advice"]
    page = server.cli("runbook", "fence").stdout
    assert finding["Runbook"] == "docs/runbooks/fence.md" and "is not fully fenced" in page

    for more in {"pause": True}, {"standby_cluster": {"port": 1}}:
        primary.write("kv/service/plain/config", failsafe_mode=True, **more)
        assert "patroni-unfenced" not in findings(server, ())
    primary.write("kv/service/plain/config", failsafe_mode=True)
    primary.own_fence(["pg2"], delay_ms=37000, early=False)
    assert "patroni-unfenced" not in findings(server, ())
    assert "has a current record. The delay is 37 s." in status(server, "plain")[1]
    assert "would end the lock" not in status(server, "plain")[1]

    primary.write("kv/service/plain/config", **EARLY_FAILOVER)
    primary.own_fence(["pg2"])
    assert "early-failover-not-armed" not in finds(server, "early-failover-armed", exactly=False)
    primary.write(
        "kv/service/plain/config", **EARLY_FAILOVER | {"proconsul": {"early_failover": 1}}
    )
    found = finds(server, "early-failover-not-armed", exactly=False)
    assert "invalid-delay" in found["early-failover-not-armed"]["Summary"]
    assert "early-failover-armed" not in found
    remove(primary, replica)


@pytest.mark.system  # The default tests install no browser.
def test_lasting_faults_are_warnings_everywhere(server):
    scopes = ("fenced", "no-record", "other-owner", "partial", "silent")
    members = {scope: synchronous(server, scope) for scope in scopes}
    plain = healthy(server, "plain", failsafe_mode=True)
    members["fenced"][0].own_fence(["pg2"])
    members["other-owner"][0].own_fence([], member=MARKUP)
    members["partial"][0].own_fence([])
    members["silent"][0].own_fence(["pg2"], silent=["pg2"])
    assert {one["Status"] for one in clusters(server).values()} == {"ok"}
    assert cluster_of(members["partial"][0])["Fence"]["Unlisted"] == ["pg2"]
    assert cluster_of(members["silent"][0])["Fence"]["Silent"] == ["pg2"]
    assert "the fence would end the lock after 18 s" in status(server, "fenced")[1]
    assert "would end the lock" not in status(server, "silent")[1]
    healthy_code = status(server, "fenced")[0]

    for scope in scopes[1:]:
        (problem,) = wait_for(scope, lambda: cluster_of(members[scope][0])["Problems"], 60)
        assert (problem["Status"], problem["Reason"]) == ("unfenced", scope)
        code, text = status(server, scope)
        assert code == 1 and "proconsul runbook fence" in text
        assert ("waits for ttl" in text) == (scope in ("no-record", "other-owner"))
    assert status(server, "plain")[0] == healthy_code == 0
    found = json.loads(server.cli("doctor", "-format=json", "-settle=0s").stdout)["Findings"]
    assert len([one for one in found if one["Code"] == "patroni-unfenced"]) == 5

    path = "/v1/agent/metrics?format=prometheus"
    series = ['consul_patroni_fence{scope="%s",state="%s"} 1' % (s, s) for s in scopes]
    series.append('consul_patroni_status{scope="silent",status="unfenced",severity="warning"} 1')
    wait_for(
        "metrics", lambda: set(series) <= set(server.request("GET", path)[2].decode().split("\n"))
    )
    with Browser(server) as page:
        page.sees("Patroni cluster silent is not fully fenced.")
        page.open_cluster("other-owner")
        page.sees("other-owner The fence's record belongs to %s, and not to pg1." % MARKUP)
    for pair in (*members.values(), plain):
        remove(*pair)


def test_garbage_is_no_fence_and_confirms_no_stop(server):
    old, new = synchronous(server, "garbage")
    record = {"member": "pg1", "tenure": 1, "delay_ms": 3000}
    for value in (
        b"",
        b"\xff\0",
        b"[" * 99999,
        json.dumps(record | {"delay_ms": 2**64}),
        json.dumps(record | {"listed": ["pg2"] * 60000}),
    ):
        assert server.put("service/garbage/fence", value)
        assert cluster_of(old)["Fence"]["State"] == "malformed"
    old.own_fence([1, None, {}, "\ud800", "x" * 30000], delay_ms=2**32 - 1, silent="pg2")
    assert cluster_of(old)["Fence"]["State"] == "partial"
    old.own_fence([], member="\xe4" * 9000)
    assert "other-owner" in status(server, "garbage")[1]

    old.expire()
    new.lead()
    new.report("promoted", **REPLICA)
    assert "It can wait 18 s for the former primary's fence" in status(server, "garbage")[1]
    for value in b"", b"\xff", b"[" * 99999, b'{"tenure":-7,"reason":"lease"}':
        assert server.put("service/garbage/fenced/pg1", value)
        assert cluster_of(old)["Status"] == "former-primary"
    remove(old, new)


def test_a_token_that_may_not_read_the_record_learns_nothing_about_it():
    with Site(1, acl=True) as site:
        server = site.servers[0]
        primary, _ = synchronous(server, "secret")
        primary.own_fence(["pg2"])
        rules = "".join('%s_prefix "" { policy = "read" }\n' % r for r in READABLE)
        token = grant(server, rules + 'key "service/secret/fence" { policy = "deny" }')
        assert cluster_of(primary)["Fence"]["State"] == "fenced"
        seen = cluster_of(primary, token)
        assert seen["Fence"]["State"] == "unknown" and "18 s" not in json.dumps(seen)


def test_a_confirmed_stop_ends_the_warning_at_level_10():
    with Site(1, {"feature_level_max": 10}) as site:
        old, new = synchronous(site.servers[0], "shop")
        old.end_fence("lease", tenure=3)
        old.expire()
        new.lead()
        new.report("primary", **LEADER)
        assert cluster_of(old)["Status"] == "former-primary"
        for reason, more in ("withdrawn", {}), ("off", {}), ("lease", {"time_ms": 1}):
            old.end_fence(reason, **more)
            assert cluster_of(old)["Status"] == "former-primary", reason
        old.end_fence("succeeded")
        assert cluster_of(old)["FormerPrimaries"] == []
        old.start("primary")
        assert cluster_of(old)["Status"] == "former-primary"


def end_lock_as_a_fence(member):
    """Sends the transaction with which a replica's fence ends the lock."""

    def operation(verb, name):
        (entry,) = member.server.get_json("/v1/kv/%s/%s" % (member.prefix, name))
        return {"KV": {"Verb": verb, "Key": entry["Key"], "Index": entry["ModifyIndex"]}}

    checks = [operation("check-index", name) for name in ("fence", "config")]
    member.server.call("PUT", "/v1/txn", [*checks, operation("delete-cas", "leader")])


def test_explain_names_an_early_failover_and_says_when_and_why_the_fence_stopped(server):
    old, new = synchronous(server, "cut")
    old.own_fence(["pg2"])
    end_lock_as_a_fence(old)
    new.lead()
    new.own_fence([], tenure=8)
    new.report("primary", **LEADER)
    old.expire()
    assert cluster_of(old)["Status"] == "former-primary"
    stopped_s = int(time.time()) - 40
    old.end_fence("lease", time_ms=1000 * stopped_s)
    assert cluster_of(old)["FormerPrimaries"] == []

    failover, stop = incidents(server, "cut")
    assert failover["Cause"] == "early-failover"
    path = "/v1/operator/journal?kind=lock-lost&key=%s/leader" % old.prefix
    (end,) = server.get_json(path)
    silent, ended = (datetime.datetime.fromisoformat(end[name]) for name in ("Since", "Time"))
    assert (ended - silent).total_seconds() >= 18  # the delay in the fence's record
    assert (stop["Kind"], stop["Cause"]) == ("fence-stop", "fence-lease")
    assert stop["Time"].startswith(time.strftime("%FT%T", time.gmtime(stopped_s)))
    text = " ".join(server.cli("explain", "cut", "-verbose").stdout.split())
    assert "The fence of pg1 stopped PostgreSQL Cause: its lease had ended" in text
    assert "Another member's fence ended the lock" in text and "the stop was 4" in text

    # A member's clock can be wrong.
    for tenure, (reason, ms) in enumerate([("succeeded", 2**60), ("abandoned", 1)], 20):
        old.end_fence(reason, tenure=tenure, time_ms=ms)
        stop = incidents(server, "cut")[-1]
        assert stop["Cause"] == "fence-" + reason and stop["Time"] >= failover["Time"]
    remove(old, new)


def test_a_regained_lock_is_a_restart_after_a_stop(server):
    primary, replica = synchronous(server, "back")
    primary.own_fence(["pg2"])
    primary.expire()
    primary.end_fence("abandoned")
    primary.start("primary")
    primary.lead()
    assert [one["Kind"] for one in incidents(server, "back")] == ["restart", "fence-stop"]
    remove(primary, replica)
