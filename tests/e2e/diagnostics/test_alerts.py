"""Triggers each alert in docs/how-to/alerts.yml on a cluster that a real Prometheus monitors."""
import contextlib
import json
import pathlib
import re
import shutil
import subprocess

import pytest
import yaml

from harness import ROOT, Site, blocks, wait_for
from harness.patroni import SCOPE, PatroniCluster, require
from harness.tls import CertificateAuthority
from harness.topics.doctor import remove
from harness.topics.monitoring import DOCS, prometheus
from harness.topics.patroni_records import (
    EARLY_FAILOVER,
    LEADER,
    MIB,
    REPLICA,
    MemberRecords,
    healthy,
)
from harness.topics.shims import days_ago, preload_disk, set_disk
from harness.topics.storage import TEXT, SmallDisk, flip, flip_in_memory


def test_each_alert_fires_when_it_is_caused_and_each_panel_has_data(tmp_path):
    subprocess.run(["promtool", "check", "rules", DOCS / "alerts.yml"], check=True)
    left = set(re.findall(r"alert: Proconsul(\w+)", (DOCS / "alerts.yml").read_text()))
    # test_acl_replication.py triggers these.
    left -= {"AclReplicationStopped", "AclReplicationFailing"}
    # These need a day, or live members, so the next test gives Prometheus their series.
    left -= {"PatroniPaused", "PatroniSharedSystemId"}
    ca = CertificateAuthority(tmp_path)
    with days_ago(360):
        ca.run("proconsul tls cert create -server")
    extra = json.loads(blocks("how-to/monitoring.md")["telemetry.json"]) | ca.files("server")
    extra.update(
        raft_snapshot_interval="2s", limits={"state_max_size": 100 << 20}, ports={"serf_wan": 8302}
    )
    cluster = Site(3, extra, prepare=preload_disk)
    one, two, three = cluster.servers

    def firing():
        return {
            alert["metric"]["alertname"].removeprefix("Proconsul")
            for alert in send_query('ALERTS{alertstate="firing"}')
        }

    def fire(names, meanwhile=lambda: None):
        wait_for(names, lambda: [meanwhile()] and set(names.split()) <= firing(), 120)
        left.difference_update(names.split())

    with SmallDisk(one, ".", 900) as disk, cluster, prometheus(cluster, tmp_path) as send_query:
        one.store("a", "b")
        old, new = MemberRecords(one, "pg", 1, "primary"), MemberRecords(one, "pg", 2)
        old.lead()
        wait_for("several scrapes", lambda: send_query("count_over_time(up[1m]) > 3"), 60)
        wait_for("the Patroni cluster", lambda: send_query("consul_patroni_clusters == 1"), 60)
        wait_for("no firing alerts", lambda: not firing(), 120)

        old.expire()
        fire("PatroniNoPrimary")
        new.lead()
        new.register("primary")
        unprotected = MemberRecords(one, "bare", 1, register=False)
        unprotected.lead()
        unfenced = healthy(one, "unfenced", **EARLY_FAILOVER)
        fire("PatroniFormerPrimary PatroniNameMismatch PatroniNoReplica PatroniUnprotected")
        fire("PatroniFailover")
        for panel in json.loads((DOCS / "dashboard.json").read_text())["panels"]:
            if panel["type"] == "row":
                continue
            wait_for(
                panel["title"],
                lambda: send_query(panel["targets"][0]["expr"].replace("$__rate_interval", "1m")),
                60,
            )
        primary, replica = healthy(one, "risky")
        primary.report("promoted", **LEADER)
        primary.report("primary", **LEADER)
        fire("PatroniRestart")
        primary.register("primary", "connect: connection refused")
        fire("PatroniPrimaryDown")
        (group,) = yaml.safe_load((DOCS / "alerts.yml").read_text())["groups"]
        names = {alert["metric"]["alertname"] for alert in send_query('ALERTS{scope="risky"}')}
        pages = {rule["annotations"]["page"] for rule in group["rules"] if rule["alert"] in names}
        assert "docs/runbooks/no-commits.md" in pages and "docs/runbooks/wrong-name.md" not in pages
        primary.register("primary")
        replica.register("primary", ID="by-hand")
        fire("PatroniWrongName")
        replica.write("catalog/deregister", Node=replica.node, ServiceID="by-hand")
        primary.write("kv/service/risky/sync", leader="pg1", sync_standby="pg2")
        local = {"parameters": {"synchronous_commit": "local"}}
        primary.write("kv/service/risky/config", synchronous_mode=True, postgresql=local)
        fire("PatroniLossyFailover")
        primary.write("kv/service/risky/config", synchronous_mode=True)
        replica.report("replica", **LEADER)  # The synchronous standby has stopped streaming.
        fire("PatroniDegraded PatroniNoCommits")
        for number in 3, 4, 3, 4:
            replica.expire()
            replica.address = "10.0.0.%d" % number
            replica.start("replica")
        fire("PatroniDuplicateMember")
        fire("PatroniUnfenced")
        remove(*unfenced)
        for member in primary, replica:
            member.write("catalog/deregister", Node=member.node)
        one.request("DELETE", "/v1/kv/service/risky/?recurse")
        unprotected.register("primary")
        old.start("replica")
        old.register("replica")
        with Site(
            1, {"datacenter": "dc2", "ports": {"serf_wan": 8302}, "retry_join_wan": [one.address]}
        ):
            wait_for(
                "the second datacenter",
                lambda: "dc2" in one.get_json("/v1/catalog/datacenters"),
                60,
            )
        fire("DatacenterUnreachable")
        set_disk(two, "delay 500")
        fire("SlowDisk", lambda: one.put("a", "b"))
        set_disk(two, None)
        cluster.extra.update(
            ca.files("server", 1), backup={"directory": "/dev/null/backups", "interval": "1s"}
        )
        assert two.reload()[0] == 200
        fire("Certificate BackupOverdue")
        critical = (
            'ALERTS{alertname="ProconsulCertificate",alertstate="firing",severity="critical"}'
        )
        wait_for("the critical alert", lambda: send_query(critical), 120)
        two.store("marked", TEXT)
        cluster.wait_equal(60)
        flip_in_memory(two)
        flip(next(pathlib.Path(three.data_dir).glob("raft/*.wal")))
        fire("StateMismatch Damage")
        for number in range(104):
            one.store("large/%d" % number, "v" * 512000)
        fire("StateLarge")

        def keep_disk_full():
            """The alert fires below an eighth of this volume. A snapshot can free space again."""
            if shutil.disk_usage(disk.path).free > 100 << 20:
                disk.fill(80 * 1024)

        fire("DiskFilling", keep_disk_full)
        disk.clear()

        def hand_over():
            cluster.wait_leader().request("POST", "/v1/operator/raft/transfer-leader")
            return send_query("changes(consul_raft_term[15m]) > 5")

        def freeze_leader():
            leader = cluster.wait_leader()
            leader.pause()
            other = two if leader is one else one
            wait_for(
                "an election", lambda: other.leader() not in ("", leader.address + ":8300"), 60
            )
            leader.resume()

        wait_for("several handovers", hand_over, 120)
        assert "Elections" not in firing()
        fire("Elections", freeze_leader)
        three.kill()
        fire("Down NoServerToSpare ServerUnhealthy MemberFailed")
        two.kill()
        fire("NoLeader NoLeaderMetrics StaleDNS")
        line = wait_for(
            "the log message about the lost quorum",
            lambda: re.search(
                r"a majority of the voters is unreachable: "
                r"since=20\S+ .*missing=(.*) see=(docs/\S+)",
                one.log(),
            ),
            60,
        )
        assert two.name in line[1] and three.name in line[1]
        assert "the voters is unreachable" in pathlib.Path(ROOT, line[2]).read_text()

        one.kill()
        fire("AllServersDown")
        assert not left

        cluster.start()
        wait_for(
            "the alerts to clear",
            lambda: not firing()
            & {
                "Down",
                "AllServersDown",
                "NoLeaderMetrics",
                "NoServerToSpare",
                "ServerUnhealthy",
                "MemberFailed",
                "StaleDNS",
                "DiskFilling",
                "PatroniNoPrimary",
                "PatroniNameMismatch",
                "PatroniFormerPrimary",
                "PatroniNoReplica",
                "PatroniUnprotected",
            },
            120,
        )


def test_the_dashboard_begins_with_each_clusters_primary_status_and_lag(tmp_path):
    query = json.loads((DOCS / "dashboard.json").read_text())["panels"][0]["targets"][0]["expr"]
    telemetry = json.loads(blocks("how-to/monitoring.md")["telemetry.json"])
    with Site(1, telemetry) as site, prometheus(site, tmp_path) as send_query:

        def rows():
            return sorted(
                "{scope} {member} {status} ".format(**row["metric"]) + row["value"][1]
                for row in send_query(query)
            )

        _, replica = healthy(site.servers[0], "shop", loop_wait=600, ttl=900)
        MemberRecords(site.servers[0], "idle", 1)
        for lag in 0, 4096:
            replica.report("replica", **REPLICA | {"xlog_location": 100 * MIB - lag})
            expected = ["idle none no-primary -1", "shop pg1 ok %d" % lag]
            wait_for("the rows %s" % expected, lambda: rows() == expected, 120)


@pytest.mark.parametrize("status", ["paused", "shared-system-id"])
def test_a_lasting_status_raises_an_alert_and_a_brief_wait_for_commits_none(tmp_path, status):
    alert = '{alertname="ProconsulPatroni%s"}' % status.title().replace("-", "")
    series = 'consul_patroni_status{scope="pg",status="%s",severity="warning"}'
    test = {
        "interval": "1m",
        "input_series": [{"series": series % s, "values": "1 1"} for s in (status, "no-commits")],
        "promql_expr_test": [
            {
                "expr": 'count by (alertname) (ALERTS{scope="pg",alertstate="firing"})',
                "eval_time": "1m",
                "exp_samples": [{"labels": alert, "value": 1}],
            }
        ],
    }
    path = tmp_path / "test.yml"
    path.write_text(json.dumps({"rule_files": [str(DOCS / "alerts.yml")], "tests": [test]}))
    subprocess.run(["promtool", "test", "rules", path], check=True)


def test_a_lost_fence_raises_an_alert_and_one_that_was_never_installed_none(tmp_path):
    series = 'consul_patroni_fence{scope="%s",state="%s"}'
    values = {
        series % ("never", "no-record"): "1x20",
        series % ("lost", "fenced"): "1x2 stale",
        series % ("lost", "withdrawn"): "_ _ _ 1x17",
        series % ("restarted", "fenced"): "1x7 stale 1x11",
        series % ("restarted", "withdrawn"): "_x8 1 stale",
        series % ("paused", "fenced"): "1x2 stale",
        series % ("paused", "paused"): "_ _ _ 1x17",
        'consul_patroni_status{scope="partial",status="unfenced"}': "1x20",
    }
    alerts = 'ALERTS{alertname="ProconsulPatroniUnfenced",alertstate="firing"}'
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": text} for name, text in values.items()],
        "promql_expr_test": [
            {
                "expr": "count by (scope) (max_over_time(%s[20m]))" % alerts,
                "eval_time": "20m",
                "exp_samples": [
                    {"labels": '{scope="%s"}' % scope, "value": 1} for scope in ("lost", "partial")
                ],
            }
        ],
    }
    path = tmp_path / "test.yml"
    path.write_text(json.dumps({"rule_files": [str(DOCS / "alerts.yml")], "tests": [test]}))
    subprocess.run(["promtool", "test", "rules", path], check=True)


@pytest.mark.parametrize("scope, word", [("pg-1.a", "pg-1.a"), ("it's $a", r"it\'s\ \$a")])
def test_the_command_in_a_summary_can_be_pasted(tmp_path, scope, word):
    (group,) = yaml.safe_load((DOCS / "alerts.yml").read_text())["groups"]
    summaries = " ".join(rule["annotations"]["summary"] for rule in group["rules"])
    (argument,) = set(re.findall(r"proconsul [a-z ]+(\{\{.*?\}\})", summaries))
    rule = {"alert": "A", "expr": "up", "annotations": {"word": argument}}
    (tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "a", "rules": [rule]}]}))
    expected = {"exp_labels": {"scope": scope}, "exp_annotations": {"word": word}}
    test = {
        "interval": "1m",
        "input_series": [{"series": 'up{scope="%s"}' % scope, "values": "1"}],
        "alert_rule_test": [{"eval_time": "0m", "alertname": "A", "exp_alerts": [expected]}],
    }
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [test]}))
    subprocess.run(["promtool", "test", "rules", tmp_path / "test.yml"], check=True)


@pytest.mark.parametrize("quarter", range(4))
def test_a_short_loss_of_the_leader_raises_an_alert_in_each_quarter_of_a_minute(tmp_path, quarter):
    """The samples of one minute span only 45 s, so one evaluation a minute would miss the rest."""
    (group,) = yaml.safe_load((DOCS / "alerts.yml").read_text())["groups"]
    # Each scrape comes 5 s after a multiple of 15 s, because real ones never meet an evaluation.
    values = " ".join("_ %d _" % (14000 * (scrape >= 12 + quarter)) for scrape in range(32))
    fired = 'count(max_over_time(ALERTS{alertname="ProconsulNoLeader",alertstate="firing"}[10m]))'
    test = {
        "interval": "5s",
        "input_series": [{"series": "consul_raft_time_without_leader", "values": values}],
        "promql_expr_test": [
            {"expr": fired, "eval_time": "7m", "exp_samples": [{"labels": "{}", "value": 1}]}
        ],
    }
    plan = {"rule_files": [str(DOCS / "alerts.yml")], "tests": [test]}
    plan["evaluation_interval"] = group.get("interval", "1m")
    (tmp_path / "test.yml").write_text(json.dumps(plan))
    subprocess.run(["promtool", "test", "rules", tmp_path / "test.yml"], check=True)


def test_only_the_leader_says_that_no_server_is_to_spare(tmp_path):
    values = {
        'consul_autopilot_failure_tolerance{instance="cut-off"}': "0x3",
        'consul_server_isLeader{instance="cut-off"}': "0x3",
        'consul_autopilot_failure_tolerance{instance="leader"}': "0x3",
        'consul_server_isLeader{instance="leader"}': "1x3",
    }
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": text} for name, text in values.items()],
        "promql_expr_test": [
            {
                "expr": 'count by (instance) (ALERTS{alertname="ProconsulNoServerToSpare"})',
                "eval_time": "3m",
                "exp_samples": [{"labels": '{instance="leader"}', "value": 1}],
            }
        ],
    }
    path = tmp_path / "test.yml"
    path.write_text(json.dumps({"rule_files": [str(DOCS / "alerts.yml")], "tests": [test]}))
    subprocess.run(["promtool", "test", "rules", path], check=True)


@pytest.mark.deep
def test_a_real_failover_raises_one_alert_and_a_switchover_none(tmp_path):
    telemetry = json.loads(blocks("how-to/monitoring.md")["telemetry.json"])
    alert = 'ALERTS_FOR_STATE{alertname="ProconsulPatroniFailover",scope="%s"}' % SCOPE
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(Site(3, telemetry))
        group = PatroniCluster(cluster, cluster.servers[:2], pgbouncer=False)
        send_query = stack.enter_context(prometheus(cluster, tmp_path))

        def wait_scrapes(labels):
            query = "count_over_time(consul_patroni_change_time_seconds{%s}[5m]) > 5" % labels
            require(labels, lambda: send_query(query))

        group.start()
        first = group.wait_primary(300)
        group.wait_replicas(1, 300)
        first.request("POST", "/switchover", {"leader": first.name}, timeout=120)
        second = group.wait_primary(180, first)
        wait_scrapes('kind="switchover"')
        assert not send_query(alert)

        group.wait_replicas(1, 300)
        second.die()
        since = require("the alert", lambda: send_query(alert))[0]["value"][1]
        cluster.wait_leader().kill()
        wait_scrapes('kind="failover",instance="%s:8500"' % cluster.wait_leader().address)
        assert [one["value"][1] for one in send_query(alert)] == [since]
