"""Tests that the status, `doctor` and `explain` name the real cause of an incident."""
import http.client
import json
import pathlib

import pytest
import yaml

from harness import HTTP_PORT, Site, wait_for
from harness.topics.doctor import acl, findings, finds, pair
from harness.topics.patroni_records import MemberRecords, wait_ties
from harness.topics.site_files import succeed

MIB = 1 << 20


@pytest.fixture(name="server")
def start_server():
    with Site(1, acl()) as cluster:
        wait_ties(cluster.servers[0])
        yield cluster.servers[0]


def test_the_status_says_whether_patroni_could_promote_a_replica(server):
    primary, replica = pair(server, "pg")
    primary.write("kv/service/pg/sync", leader="pg1", sync_standby=None)
    streaming = {"replication_state": "streaming"}
    # The configuration, the replica's report, its lag, whether it reports last, and the obstacle.
    cases = [
        ({}, {}, MIB, True, None),
        ({"maximum_lag_on_failover": 4 * MIB}, {}, 3 * MIB, True, None),
        ({}, streaming, 90 * MIB, False, None),
        ({}, streaming, 2 * MIB, True, "further behind"),
        ({}, {"version": "3.0.2"}, 90 * MIB, False, None),
        ({}, {"version": "4.0.6"}, MIB + 1, False, "further behind"),
        ({}, {"tags": {"failover_priority": 0}}, 0, True, "nofailover"),
        ({"synchronous_mode": True}, streaming, 0, True, "not a synchronous standby"),
    ]

    def status():
        return server.get_json("/v1/operator/patroni")[0]["Status"]

    for number, (config, report, lag, reports_last, obstacle) in enumerate(cases, 1):
        position = number * 100 * MIB
        primary.write("kv/service/pg/config", **config)
        if not reports_last:
            replica.report("replica", xlog_location=position - lag, **report)
        primary.write("kv/service/pg/status", optime=position)
        if reports_last:
            replica.report("replica", xlog_location=position - lag, **report)
        # The status is unknown while a new replica may still be connecting.
        wait_for("a status", lambda: status() != "unknown", 60)
        assert status() == ("no-replica" if obstacle else "ok"), number
        if obstacle:
            assert obstacle in findings(server)["patroni-no-replica"]["Advice"]

    def gauges():
        return server.get_json("/v1/agent/metrics")["Gauges"]

    wait_for(
        "the metric", lambda: any("no_replica" in g["Name"] and g["Value"] for g in gauges()), 60
    )


def test_doctor_names_the_recommended_settings_that_a_synchronous_cluster_lacks(server, tmp_path):
    code, both = "patroni-slow-standby-detection", "loop_wait and wal_sender_timeout."
    primary, _ = pair(server, "pg")
    primary.write("kv/service/pg/sync", leader="pg1", sync_standby="pg2")

    def lacking(mode=True, **config):
        primary.write("kv/service/pg/config", synchronous_mode=mode, **config)
        return findings(server).get(code, {}).get("Summary", "").partition("recommended ")[2]

    def timeout(value):
        return {"parameters": {"WAL_sender_timeout": value}}

    assert lacking() == both
    found = finds(server, "patroni-slow-standby-detection", exactly=False)
    assert found[code]["Severity"] == "info"
    assert "recommended" not in server.cli("status").stdout
    assert lacking(False) == ""
    succeed(tmp_path, "create -server s=10.0.0.1")
    assert lacking(**yaml.safe_load((tmp_path / "site/recommended-dcs.yml").read_text())) == ""
    assert lacking(loop_wait=4, postgresql=timeout("5s")) == "loop_wait."
    for value in (5000, "4000", "5000ms", "2.5 s", "0.05min", "5000000us"):
        assert lacking(loop_wait="2", postgresql=timeout(value)) == "", value
    for value in (0, "0s", "1us", -1, 5001, "5.5s", "1min", "1h", "1d", "5S", "nan", [], None):
        assert lacking(loop_wait=3, postgresql=timeout(value)) == "wal_sender_timeout.", value

    assert lacking("quorum") == both
    MemberRecords(server, "pg", 3)
    assert lacking("quorum") == ""
    assert lacking("quorum", synchronous_node_count=2) == both


def test_doctor_quotes_the_failing_check_without_waiting_for_a_switchover(server):
    primary, _ = pair(server, "pg")
    primary.register("primary", "certificate has expired")
    # During a switchover, doctor would take 30 s.
    assert "certificate has expired" in json.dumps(server.get_json("/v1/operator/doctor", 25))


def test_doctor_reports_a_failed_reload_and_a_patroni_that_is_denied(server):
    agent = server.site.start_agent()
    agent.store("key", "value")
    pathlib.Path(agent.write_config()).write_text("{")
    assert agent.cli("reload").returncode == 1
    assert finds(server, "reload-failed")["reload-failed"]["Nodes"] == [agent.name]
    assert agent.reload()[0] == 200
    assert agent.request("PUT", "/v1/session/create", token="")[0] == 403
    finds(server, "")
    connection = http.client.HTTPConnection(agent.address, HTTP_PORT, timeout=30)
    connection.request("PUT", "/v1/session/create", headers={"User-Agent": "Patroni/4.0.6 Python"})
    assert connection.getresponse().status == 403
    assert agent.name in finds(server, "patroni-denied")["patroni-denied"]["Summary"]


@pytest.mark.deep
@pytest.mark.parametrize("role", ["agent", "server"])
def test_doctor_reports_a_changed_address(role):
    with Site(3, {"client_addr": "0.0.0.0"}, namespaces=True) as cluster:
        agent = cluster.start_agent()
        agent.store("key", "value")
        host = (agent if role == "agent" else cluster.servers[2]).host
        old, host.address = host.address, cluster.network + "101"
        host.run("ip", "addr", "flush", "dev", "eth0")
        host.run("ip", "addr", "add", host.address + "/24", "dev", "eth0")
        found = finds(cluster.servers[0], "address-changed", exactly=False)["address-changed"]
        assert "%s has changed from %s to %s" % (host.name, old, host.address) in found["Summary"]


def lock(server, key, source, **session):
    """Takes a lock as a client with the address `source`."""
    connection = http.client.HTTPConnection(server.address, HTTP_PORT, 30, (source, 0))
    connection.request("PUT", "/v1/session/create", json.dumps(session))
    session_id = json.load(connection.getresponse())["ID"]
    connection.request("PUT", "/v1/kv/%s?acquire=%s" % (key, session_id))
    assert json.load(connection.getresponse())


def causes(server, key):
    """Waits until the lock is lost, and returns {kind: cause} for the last events."""

    def read():
        events = server.get_json("/v1/operator/explain/key/" + key)["Events"]
        found = {event["Entry"]["Kind"]: event["Cause"] for event in events}
        return "lock-lost" in found and found

    return wait_for("the loss of " + key, read, 120)


@pytest.mark.deep
def test_explain_tells_a_dead_host_from_a_remote_server_and_from_a_dead_site():
    with Site(3) as cluster:
        victim = cluster.wait_leader()
        sources = {"local": "127.0.0.1", "own": victim.address, "remote": cluster.network + "77"}
        for key, source in sources.items():
            lock(victim, key, source, TTL="10s", Checks=[])
        victim.kill()
        server = cluster.wait_leader()
        assert [causes(server, key)["lock-lost"] for key in sources] == [
            "host-unreachable",
            "host-unreachable",
            "server-gone",
        ]
        assert causes(server, "local")["leader-elected"] == "raft-leader-gone"

        lock(server, "site", "127.0.0.1", TTL="10s", Checks=[])
        for one in cluster.servers:
            one.kill()
        cluster.start()
        found = causes(server, "site")
        assert found["leader-elected"] == found["lock-lost"] == "site-down"
