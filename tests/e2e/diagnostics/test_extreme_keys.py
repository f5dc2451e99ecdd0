"""Tests that one cluster's keys, whatever they contain, leave the diagnostics of the site and the
other clusters intact."""
import base64
import json
import random
import urllib.parse

import pytest

from harness import Site, wait_for
from harness.topics.doctor import run_doctor
from harness.topics.patroni_records import LEADER, MIB, REPLICA, MemberRecords, clusters, healthy

CONFIG = {"telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True}}
NUMBERS = [
    0,
    1,
    -1,
    2**31,
    2**32,
    2**53 + 1,
    2**63 - 1,
    2**63,
    2**64 - 1,
    2**64,
    -(2**63),
    10**400,
]
TEXTS = [
    "",
    "*",
    "\0",
    "\ud800",
    "\xe4" * 700,
    "%s%n{Holder}",
    '"\n\x1b',
    "a," * 9000,
    "pg2",
    "1e99d",
]
OTHERS = [
    None,
    True,
    1e308,
    5e-324,
    float("inf"),
    [],
    {},
    {"\0": 1},
    json.loads("[" * 60 + "]" * 60),
]
NAMES = [b"\0", b"\xff\xfe", b'"\\\n', b"%s%n", b"\xc3\xa4" * 400, b"x" * 20000, b"a/members/b"]
RAW = [b"", b"\xff", b'{"role":"\xff\xc3","state":"\xed\xa0\x80"}', b"[" * 99999, b" " * 500000]

MEMBER = REPLICA | {
    "conn_url": "postgres://10.0.0.2:5432/postgres",
    "api_url": "http://10.0.0.2:8008/patroni",
    "role": "replica",
    "state": "running",
    "receive_lsn": 100 * MIB,
    "replay_lsn": 99 * MIB,
    "pending_restart": False,
    "pause": False,
    "checkpoint_after_promote": False,
    "tags": {"failover_priority": 1, "sync_priority": 1, "replicatefrom": "pg1"}
    | dict.fromkeys(("nofailover", "noloadbalance", "nostream", "nosync"), False),
}
PARAMETERS = {
    "synchronous_commit": "on",
    "synchronous_standby_names": "pg2",
    "wal_sender_timeout": "5s",
    "max_standby_streaming_delay": -1,
    "default_transaction_read_only": "off",
}
KEYS = {
    "members/pg1": MEMBER | {"role": "primary"},
    "members/pg2": MEMBER,
    "config": {
        "ttl": 30,
        "loop_wait": 1,
        "retry_timeout": 10,
        "maximum_lag_on_failover": MIB,
        "primary_race_backoff": 0,
        "synchronous_mode": True,
        "synchronous_node_count": 1,
        "standby_cluster": {"host": None, "port": None, "restore_command": None},
        "proconsul": {"max_replica_lag": "1s", "early_failover": 5},
        "postgresql": {"parameters": PARAMETERS, "recovery_conf": {"recovery_min_apply_delay": 0}},
    }
    | {"failsafe_mode": True}
    | dict.fromkeys(("pause", "check_timeline", "synchronous_mode_strict"), False),
    "status": {"optime": 100 * MIB, "slots": {"pg2": 100 * MIB}, "retain_slots": ["pg2"]},
    "sync": {"leader": "pg1", "sync_standby": "pg2", "quorum": 0},
    "failover": {"leader": "pg1", "member": "pg2", "scheduled_at": "2030-01-01T00:00:00+00:00"},
    "failsafe": {"pg1": "http://10.0.0.1:8008/patroni"},
    "fence": {"member": "pg1", "tenure": 8, "stamp": 9, "delay_ms": 5000, "early": True}
    | {"listed": ["pg2"], "silent": ["pg2"]},
    "fenced/pg1": {"tenure": 7, "reason": "lease", "time_ms": 1800000000000},
    "history": [[1, MIB, "no recovery target specified"]],
    "initialize": 7000000000000000001,
    "optime/leader": 100 * MIB,
}


def distort(generator, value, chance):
    """Replaces fields at any depth with extreme values. Most numbers remain numbers."""
    if generator.random() < (chance / 4 if isinstance(value, dict) else chance):
        if isinstance(value, int) and generator.random() < 0.8:
            return generator.choice((int, str))(generator.choice(NUMBERS))
        return generator.choice(NUMBERS + TEXTS + OTHERS)
    if isinstance(value, dict):
        return {name: distort(generator, field, chance) for name, field in value.items()}
    if isinstance(value, list):
        return [distort(generator, element, chance) for element in value]
    return value


def write_keys(generator, primary, replica):
    chance = generator.choice((0.05, 0.2, 0.5))
    sessions = {"members/pg1": primary.session, "members/pg2": replica.session}
    for key, value in KEYS.items():
        text = json.dumps(distort(generator, value, chance)).encode()
        if generator.random() < chance / 10:
            text = generator.choice(RAW)
        query = "?acquire=" + sessions[key] if key in sessions else ""
        assert primary.server.put(primary.prefix + "/" + key, text, query)


def add_member(member, name, value):
    """Adds a member of any name to the cluster of `member`, and returns its session."""
    server = member.server
    title = ("%s-" % member.scope).encode() + name[:900]
    session = server.create_session(
        Name=title.decode(errors="replace"),
        Node=member.node,
        Checks=[],
        Behavior="delete",
        LockDelay="0s",
    )
    key, text = (member.prefix + "/members/").encode() + name, json.dumps(value).encode()
    if name.isascii():  # A URL cannot have control characters, and JSON cannot have invalid UTF-8.
        lock = {"Key": key.decode(), "Value": base64.b64encode(text).decode(), "Session": session}
        server.call("PUT", "/v1/txn", [{"KV": {"Verb": "lock", **lock}}])
    else:
        assert server.put(urllib.parse.quote(key), text, "?acquire=" + session)
    return session


def change_holder(generator, primary):
    """Leaves a former primary with an extreme name behind."""
    name = generator.choice(NAMES)
    session = add_member(primary, name, KEYS["members/pg1"])
    primary.server.call("DELETE", "/v1/kv/%s/leader" % primary.prefix)
    assert primary.server.put(primary.prefix + "/leader", name, "?acquire=" + session)
    check_diagnostics(primary.server)
    primary.write("session/destroy/" + session)
    primary.lead()


def check_diagnostics(server):
    rows = {one["Name"]: one for one in server.get_json("/v1/operator/status")["Clusters"]}
    assert set(rows) == {"odd", "shop"} and rows["shop"]["Holder"] == "pg1"
    assert len(clusters(server)) == 2
    for words in ("status", "status odd", "status shop", "explain odd", "explain shop"):
        done = server.cli(*words.split(), "-format=json")
        assert json.loads(done.stdout), done.stderr


def check_other_cluster_is_followed(server, replica):
    """The replica of the cluster `shop` diverges. DNS, the metrics and doctor must all show it."""
    third = MemberRecords(server, "shop", 3)
    third.report("replica", **REPLICA)
    replica.report("replica", **LEADER | {"timeline": 1, "xlog_location": 200 * MIB})
    wait_for("DNS", lambda: server.addresses("replica.shop.service.consul") == [third.address], 60)
    path, series = "/v1/agent/metrics?format=prometheus", b'{scope="shop",member="pg2",reason='
    wait_for("the metrics", lambda: series in server.request("GET", path)[2], 60)
    result = run_doctor(server)
    assert result["Clusters"] == 2
    assert not [one for one in result["Findings"] if one["Code"] == "incomplete"]


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.deep) for n in (2, 3, 4))])
def test_extreme_values_in_every_field(seed):
    generator = random.Random(seed)
    with Site(1, CONFIG) as site:
        server = site.servers[0]
        primary, replica = healthy(server, "odd")
        other = healthy(server, "shop", proconsul={"max_replica_lag": "1s"})[1]
        for number in range(80):
            write_keys(generator, primary, replica)
            check_diagnostics(server)
            if number % 8 == 0:
                change_holder(generator, primary)
        replica.report("replica", **REPLICA | {"xlog_location": 1})
        primary.write("kv/%s/status" % primary.prefix, optime=2**64 - 1)
        check_diagnostics(server)
        check_other_cluster_is_followed(server, other)


def test_the_status_of_a_cluster_does_not_grow_with_its_keys():
    with Site(1, CONFIG) as site:
        server = site.servers[0]
        primary, _ = healthy(server, "odd")
        other = healthy(server, "shop", proconsul={"max_replica_lag": "1s"})[1]
        for number in range(100):
            add_member(primary, b"m%d" % number, MEMBER | {"tags": {"a": "x" * 60000}})
            add_member(primary, b"n%d" % number + b"x" * 60000, MEMBER)
        assert len(server.request("GET", "/v1/operator/patroni")[2]) < MIB
        check_diagnostics(server)
        check_other_cluster_is_followed(server, other)


def add_to_groups(server, name, session, groups, report):
    """Makes `name` a member of this many groups of the cluster `odd`."""
    value = base64.b64encode(json.dumps(report).encode()).decode()
    lock = {"Verb": "lock", "Value": value, "Session": session}
    keys = ["service/odd/%d/members/%s" % (group, name) for group in range(groups)]
    for at in range(0, len(keys), 60):
        server.call("PUT", "/v1/txn", [{"KV": lock | {"Key": key}} for key in keys[at:][:60]])


def test_clusters_below_a_clusters_prefix_displace_no_other():
    """The groups of `odd` are more than the servers can record."""
    with Site(1, CONFIG) as site:
        server = site.servers[0]
        primary, _ = healthy(server, "odd")
        for member in healthy(server, "stopped"):
            member.expire()
        add_to_groups(server, "pg1", primary.session, 9000, MEMBER)
        healthy(server, "young")
        found = clusters(server)
        assert 8000 < len(found) <= 8192
        assert {"service/%s/leader" % scope for scope in ("odd", "stopped", "young")} <= set(found)
        assert "Some clusters may be missing" in server.get_json("/v1/operator/status")["Summary"]


def test_status_and_doctor_say_that_a_full_table_may_lack_clusters():
    """Each primary takes a record, so that doctor has fewer clusters to examine."""
    with Site(1, CONFIG) as site:
        server = site.servers[0]
        healthy(server, "young")
        path = "/v1/operator/status?cluster="
        assert "may be missing" not in server.get_json(path)["Summary"]
        for name in ("pg%d" % number for number in range(19)):
            session = server.call("PUT", "/v1/session/create", {"Name": "odd-" + name})["ID"]
            add_to_groups(server, name, session, 400, {"role": "primary", "state": "running"})
        for name, may_omit in (("", True), ("odd", True), ("young", False)):
            summary = server.get_json(path + name)["Summary"]
            assert ("Some clusters may be missing" in summary) == may_omit
        assert server.get_json(path + "forgotten")["Status"] == "unknown"
        summaries = [one["Summary"] for one in run_doctor(server)["Findings"]]
        assert any("cannot keep track of so many clusters" in one for one in summaries)
