"""Tests that /v1/agent/metrics has the metrics that monitoring expects, with Consul's names and
correct values.

tests/conformance/metrics.tsv lists Consul's metrics. To record it again (the last column is kept):
    PYTHONPATH=tests PROCONSUL_BINARY=CONSUL /usr/bin/python3 tests/e2e/daemon/test_metrics.py"""
import fnmatch
import json
import os
import pathlib
import random
import re
import socket
import struct
import threading

from harness import DNS_PORT, ROOT, Site, wait_for

TABLE = os.path.join(ROOT, "tests", "conformance", "metrics.tsv")
TELEMETRY = {"telemetry": {"prometheus_retention_time": "10m", "disable_hostname": True}}
# These settings make sessions expire and snapshots happen within seconds.
QUICK = {
    "session_ttl_min": "1s",
    "raft_snapshot_threshold": 100,
    "raft_snapshot_interval": "1s",
    "raft_trailing_logs": 100,
    **TELEMETRY,
}
KINDS = {"Gauges": "gauge", "Counters": "counter", "Samples": "sample"}

# One request of each kind. "SELF" stands for the server's address, and "SESSION" for a session id.
REQUESTS = (
    ("PUT", "/v1/kv/a", "x"),
    ("GET", "/v1/kv/a", None),
    ("GET", "/v1/kv/a?consistent", None),
    ("PUT", "/v1/kv/a?cas=1", "x"),
    ("PUT", "/v1/kv/lock?acquire=SESSION", "x"),
    ("PUT", "/v1/kv/lock?release=SESSION", "x"),
    ("DELETE", "/v1/kv/a", None),
    ("DELETE", "/v1/kv/a?cas=1", None),
    ("DELETE", "/v1/kv/a?recurse", None),
    ("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": "t", "Value": "eA=="}}]),
    ("PUT", "/v1/txn", [{"KV": {"Verb": "get", "Key": "t"}}]),
    ("PUT", "/v1/session/renew/SESSION", None),
    ("GET", "/v1/session/info/SESSION", None),
    ("GET", "/v1/session/list", None),
    ("GET", "/v1/session/node/ext", None),
    ("PUT", "/v1/session/destroy/SESSION", None),
    ("PUT", "/v1/session/create", {"TTL": "1s"}),
    (
        "PUT",
        "/v1/catalog/register",
        {"Node": "ext", "Address": "127.0.0.9", "Service": {"Service": "pg", "Tags": ["master"]}},
    ),
    ("GET", "/v1/catalog/nodes", None),
    ("GET", "/v1/catalog/services", None),
    ("GET", "/v1/catalog/datacenters", None),
    ("GET", "/v1/catalog/service/pg?tag=master", None),
    ("GET", "/v1/catalog/service/web", None),
    ("GET", "/v1/catalog/connect/web", None),
    ("GET", "/v1/catalog/node/ext", None),
    ("GET", "/v1/catalog/node-services/ext", None),
    ("GET", "/v1/health/node/ext", None),
    ("GET", "/v1/health/checks/web", None),
    ("GET", "/v1/health/state/any", None),
    ("GET", "/v1/health/service/pg?tag=master", None),
    ("GET", "/v1/health/service/nosuch", None),
    ("GET", "/v1/health/connect/web", None),
    (
        "PUT",
        "/v1/agent/service/register",
        {
            "Name": "web",
            "Checks": [
                {"TTL": "5s", "CheckID": "ttl"},
                {"HTTP": "http://SELF:8500/v1/status/leader", "Interval": "1s"},
            ],
        },
    ),
    ("PUT", "/v1/agent/check/pass/ttl", None),
    ("PUT", "/v1/agent/check/warn/ttl", None),
    ("PUT", "/v1/agent/check/fail/ttl", None),
    ("PUT", "/v1/agent/check/update/ttl", {"Status": "passing"}),
    ("PUT", "/v1/agent/check/register", {"Name": "c", "TTL": "5s"}),
    ("PUT", "/v1/agent/check/deregister/c", None),
    ("GET", "/v1/agent/services", None),
    ("GET", "/v1/agent/checks", None),
    ("GET", "/v1/agent/self", None),
    ("GET", "/v1/agent/members", None),
    ("GET", "/v1/agent/host", None),
    ("GET", "/v1/agent/service/web", None),
    ("GET", "/v1/agent/health/service/id/web", None),
    ("GET", "/v1/agent/health/service/name/web", None),
    ("PUT", "/v1/agent/service/maintenance/web?enable=false", None),
    ("PUT", "/v1/agent/maintenance?enable=false", None),
    ("PUT", "/v1/agent/service/deregister/web", None),
    ("PUT", "/v1/event/fire/deploy", "x"),
    ("GET", "/v1/event/list", None),
    (
        "PUT",
        "/v1/coordinate/update",
        {"Node": "ext", "Coord": {"Vec": [0] * 8, "Error": 1, "Adjustment": 0, "Height": 0}},
    ),
    ("GET", "/v1/coordinate/nodes", None),
    ("GET", "/v1/coordinate/datacenters", None),
    ("GET", "/v1/coordinate/node/ext", None),
    ("GET", "/v1/status/leader", None),
    ("GET", "/v1/status/peers", None),
    ("GET", "/v1/operator/raft/configuration", None),
    ("GET", "/v1/operator/autopilot/configuration", None),
    ("PUT", "/v1/operator/autopilot/configuration", {"MaxTrailingLogs": 250}),
    ("GET", "/v1/operator/autopilot/health", None),
    ("POST", "/v1/query", {"Service": {"Service": "pg"}}),
    ("GET", "/v1/query", None),
    ("GET", "/v1/query/nosuch/execute", None),
    ("GET", "/v1/internal/ui/nodes", None),
    ("GET", "/v1/internal/ui/services", None),
    ("GET", "/v1/acl/list", None),
    ("GET", "/v1/connect/ca/roots", None),
    ("PUT", "/v1/catalog/deregister", {"Node": "ext"}),
    ("GET", "/v1/agent/metrics", None),
)


def exposed(server):
    """Returns {name: type} from the Prometheus endpoint, and checks that no name is declared
    twice."""
    status, _, page = server.request("GET", "/v1/agent/metrics?format=prometheus")
    assert status == 200
    types = re.findall(r"^# TYPE (\S+) (\S+)$", page.decode(), re.M)
    assert len(types) == len(dict(types))
    return dict(types)


def test_the_header_accept_selects_the_format():
    """Prometheus names its formats there, so a scrape job needs no parameter."""
    text = ["application/openmetrics-text", "text/plain;version=0.0.4", "text/plain;version=0.4.0"]
    other = ["*/*", "application/json", "text/plain", "text/html;q=0.9", "application/openmetrics"]
    dice = random.Random(1)
    with Site(1, TELEMETRY) as site:
        for _ in range(100):
            wanted = dice.sample(text, dice.randrange(2))
            ranges = wanted + dice.sample(other, dice.randrange(3))
            dice.shuffle(ranges)
            accept = ",".join(one + dice.choice(["", ";q=0.5"]) for one in ranges)
            accept = re.sub("[,;]", lambda mark: mark[0] + dice.choice(["", " "]), accept)
            headers = {"Accept": dice.choice([accept, accept.upper()])}
            status, _, body = site.servers[0].request("GET", "/v1/agent/metrics", headers=headers)
            assert status == 200 and body.startswith(b"#" if wanted else b"{"), headers


def gauges(server):
    return {
        gauge["Name"]: gauge["Value"] for gauge in server.get_json("/v1/agent/metrics")["Gauges"]
    }


def test_leader_metrics_end_with_leadership():
    """Regression test: a former leader kept its last autopilot gauges. If another server had been
    down at that time, it reported "not healthy" forever."""
    with Site(size=3, extra=TELEMETRY) as cluster:
        leader = cluster.wait_leader()
        down, heir = [server for server in cluster.servers if server is not leader]
        down.kill()
        wait_for(
            "the leader to see it", lambda: gauges(leader)["consul.autopilot.healthy"] == 0, 60
        )
        wait_for(
            "another leader",
            lambda: leader.request("PUT", "/v1/operator/raft/transfer-leader")[0] == 200
            and cluster.wait_leader() is heir,
            60,
        )
        down.start()
        cluster.wait_leader()
        wait_for(
            "the new leader to see it well",
            lambda: gauges(heir).get("consul.autopilot.healthy") == 1,
            60,
        )
        # The former leader must have the same gauges as a server that has never led.
        wait_for("equal gauges", lambda: set(gauges(leader)) == set(gauges(down)), 60)
        # The Patroni gauges appear only after the new leader's first scan.
        wait_for("the gauge of DNS", lambda: "consul.dns.staleness" in gauges(leader), 60)
        assert {
            name for name in set(gauges(heir)) - set(gauges(leader)) if ".patroni." not in name
        } == {
            "consul.autopilot.failure_tolerance",
            "consul.autopilot.healthy",
            "consul.raft.commitNumLogs",
            "consul.raft.leader.dispatchNumLogs",
        }
        assert "consul_autopilot_healthy" not in exposed(leader)

        # The last server must report the loss of the quorum, because nobody else can.
        down.kill()
        heir.kill()
        wait_for("bad health", lambda: gauges(leader).get("consul.autopilot.healthy") == 0, 60)
        status, _, body = leader.request("GET", "/v1/operator/autopilot/health?stale")
        assert status == 429
        flags = [(one["Healthy"], one["Leader"]) for one in json.loads(body)["Servers"]]
        assert flags == [(False, False)] * 3


def test_the_standard_process_metrics_are_exported():
    with Site(size=1, extra=TELEMETRY) as cluster:
        server = cluster.wait_leader()
        page = server.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
        values = dict(re.findall(r"^(process_\w+) (\S+)$", page, re.M))
        assert exposed(server)["process_cpu_seconds_total"] == "counter"
        assert set(values) == {
            "process_cpu_seconds_total",
            "process_max_fds",
            "process_open_fds",
            "process_resident_memory_bytes",
            "process_start_time_seconds",
            "process_virtual_memory_bytes",
            "process_virtual_memory_max_bytes",
        }
        with open("/proc/%d/limits" % server.process.pid, encoding="ascii") as file:
            limit = next(line for line in file if line.startswith("Max open files")).split()[3]
        assert float(values["process_max_fds"]) == float(limit)
        assert 0 < float(values["process_open_fds"]) < float(limit)
        assert float(values["process_resident_memory_bytes"]) < float(
            values["process_virtual_memory_bytes"]
        )


def test_each_sync_of_the_log_counts_once():
    with Site(size=1, extra=TELEMETRY) as cluster:
        server = cluster.wait_leader()

        def syncs():
            page = server.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
            return int(re.search(r"^consul_wal_fsync_count (\d+)$", page, re.M)[1])

        before = syncs()
        for number in range(100):  # The writes are sequential, so each needs its own sync.
            server.store("k", str(number))
        assert 100 <= syncs() - before < 150


def client_counters(agent):
    page = agent.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
    values = dict(re.findall(r"^consul_client_(\w+) (\d+)$", page, re.M))
    return {name: int(values[name]) for name in ("rpc", "rpc_failed")}


def test_a_request_counts_once_on_the_agent_of_its_client():
    dice = random.Random(1)
    with Site(size=1, extra=TELEMETRY) as site:
        agents = [site.servers[0], site.start_agent()]
        requests = [
            ("GET", "/v1/kv/none", 404),
            ("PUT", "/v1/kv/a", 200),
            ("PUT", "/v1/session/renew/" + agents[0].create_session(TTL="1h"), 200),
            ("GET", "/v1/health/state/any?consistent", 200),
            ("GET", "/v1/kv/a?dc=none", 500),
        ]
        expected = {agent: client_counters(agent) for agent in agents}
        for _ in range(200):
            agent = dice.choice(agents)
            method, path, status = dice.choice(requests)
            assert agent.request(method, path)[0] == status
            expected[agent]["rpc"] += 1
            expected[agent]["rpc_failed"] += status == 500
        assert {agent: client_counters(agent) for agent in agents} == expected


# The series that Consul 1.16.4's monitoring guide and Grafana dashboard and Datadog's check use.
MONITORED = """acl.ResolveToken acl.apply agent.tls.cert.expiry api.http autopilot.healthy
catalog.deregister catalog.register client.rpc client.rpc.exceeded client.rpc.failed
dns.domain_query dns.ptr_query kvs.apply memberlist.degraded memberlist.gossip
memberlist.health.score memberlist.msg.alive memberlist.probeNode memberlist.pushPullNode
memberlist.tcp.sent memberlist.udp.sent mesh.active-root-ca.expiry mesh.active-signing-ca.expiry
raft.apply raft.boltdb.freelistBytes raft.boltdb.logsPerBatch raft.boltdb.storeLogs
raft.boltdb.writeCapacity raft.commitTime raft.fsm.lastRestoreDuration raft.leader.dispatchLog
raft.leader.lastContact raft.leader.oldestLogAge raft.replication.appendEntries.logs
raft.replication.appendEntries.rpc raft.replication.heartbeat raft.replication.installSnapshot
raft.rpc.installSnapshot raft.state.candidate raft.state.leader raft.thread.fsm.saturation
raft.thread.main.saturation runtime.alloc_bytes runtime.sys_bytes runtime.total_gc_pause_ns
serf.coordinate.adjustment-ms serf.events serf.member.failed serf.member.flap serf.member.join
serf.member.left serf.member.update serf.msgs.received serf.msgs.sent serf.queue.Event
serf.queue.Intent serf.queue.Query serf.snapshot.appendLine serf.snapshot.compact server.isLeader
system.licenseExpiration txn.apply""".split()


def test_monitored_series_exist_or_are_listed_as_missing():
    guide = pathlib.Path(ROOT, "docs", "how-to", "migration.md").read_text(encoding="utf-8")
    rows = re.findall(
        r"^\| (`.*?) \| (.*) \|$",
        guide.split("## Metrics that Proconsul lacks")[1].split("\n#")[0],
        re.M,
    )
    missing = re.findall("`(.*?)`", " ".join(row[0] for row in rows))
    wanted = [name for name in MONITORED if not any(fnmatch.fnmatch(name, one) for one in missing)]
    with Site(size=2, extra=TELEMETRY, acl=True, tls=True) as cluster:
        leader = cluster.wait_leader()
        leader.store("a", "b")
        names = exposed(leader)
        assert [name for name in wanted if "consul_" + flat(name) not in names] == []
        page = leader.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
        for line in (
            r'api_http_count{method="PUT",path="v1_kv_"} [1-9]',
            r"acl_ResolveToken_count [1-9]",
            r'state_kv_entries{datacenter="dc1"} 1$',
            r'raft_replication_appendEntries_logs{peer_id="%s"} [1-9]'
            % cluster.others(leader)[0].node_id(),
        ):
            assert re.search("^consul_" + line, page, re.M), line


# --- comparison with metrics.tsv ---


def query_dns(server, name, kind):
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(10)
        client.sendto(
            struct.pack(">6H", 1, 0x100, 1, 0, 0, 0) + labels + struct.pack(">B2H", 0, kind, 1),
            (server.address, DNS_PORT),
        )
        client.recv(4096)


def be_busy(server):
    """Sends one request of each kind, including DNS queries and a snapshot restore."""
    session = json.loads(server.request("PUT", "/v1/session/create", '{"TTL": "60s"}')[2])["ID"]
    index = server.request("GET", "/v1/kv/wait?recurse")[1].get("X-Consul-Index", "1")
    waiting = threading.Thread(
        target=server.request, args=("GET", "/v1/kv/wait?recurse&wait=1s&index=" + index)
    )
    waiting.start()
    for method, path, body in REQUESTS:
        text = body if body is None or isinstance(body, str) else json.dumps(body)
        server.request(
            method, path.replace("SESSION", session), text and text.replace("SELF", server.address)
        )
    query_dns(server, "pg.service.consul", 1)
    query_dns(server, "9.0.0.127.in-addr.arpa", 12)
    assert server.request("PUT", "/v1/snapshot", server.request("GET", "/v1/snapshot")[2])[0] == 200
    waiting.join()


def common_name(name):
    """Replaces server ids and event names in a metric name with placeholders."""
    name = re.sub(r"[0-9a-f]{8}([-_][0-9a-f]{4}){3}[-_][0-9a-f]{12}", "<id>", name)
    return re.sub(r"(serf.events.).+", r"\1<name>", name)


def look(server, seen):
    """Adds the server's JSON and Prometheus metrics to `seen`, as name -> {(kind, labels)}."""
    shown = server.get_json("/v1/agent/metrics")
    for part, kind in KINDS.items():
        for metric in shown[part]:
            labels = ",".join(sorted(metric["Labels"])) or "-"
            seen.setdefault(common_name(metric["Name"]), set()).add((kind, labels))
    for name, kind in exposed(server).items():
        seen.setdefault(common_name(name), set()).add((kind, "-"))


def look_through(cluster, enough):
    """Exercises the servers and collects their metrics until `enough(seen)` is true. In a
    multi-server cluster, the first leader is killed and restarted along the way."""
    seen = {}

    def iteration():
        for server in cluster.live():
            be_busy(server)
            look(server, seen)
        return enough(seen)

    iteration()
    if cluster.size > 1:
        leader = cluster.wait_leader()
        leader.kill()
        heir = cluster.wait_leader()
        wait_for(
            "a failed member",
            lambda: any(member["Status"] == 4 for member in heir.get_json("/v1/agent/members")),
            60,
        )
        iteration()
        leader.start()
        cluster.wait_leader()
    wait_for("all metrics", iteration, 90)
    return seen


def table():
    with open(TABLE, encoding="utf-8") as file:
        return [line.rstrip("\n").split("\t") for line in file if line[0] != "#"]


def flat(name):
    return re.sub(r"[-. /]", "_", name)


def test_busy_servers_show_consuls_metrics():
    rows = [row[:3] for row in table() if row[3] == "ours"]
    assert len(rows) > 100

    def lacking(seen):
        lacks = [name for name, kind, labels in rows if (kind, labels) not in seen.get(name, ())]
        # Prometheus must have the same metrics under their flattened names.
        return lacks + [
            flat(name)
            for name, kind, _ in rows
            if "." in name
            and ({"sample": "summary"}.get(kind, kind), "-") not in seen.get(flat(name), ())
        ]

    seen = {}
    try:
        with Site(size=3, extra=QUICK) as cluster:
            look_through(cluster, lambda found: seen.update(found) or not lacking(found))
    except AssertionError as error:
        raise AssertionError("missing, or of another kind: %s" % lacking(seen)) from error


def record():
    """Rewrites metrics.tsv from the metrics of PROCONSUL_BINARY."""
    with open(TABLE, encoding="utf-8") as file:
        head = [line for line in file if line[0] == "#"]
    whose = {row[0]: row[3] for row in table()}
    found = {}
    for size in (1, 3):
        iterations = iter(range(20))
        with Site(size=size, extra=QUICK) as cluster:
            for name, forms in look_through(cluster, lambda seen: next(iterations) == 19).items():
                found.setdefault(name, set()).update(forms)
    flattened = {flat(name) for name in found if "." in name}
    with open(TABLE, "w", encoding="utf-8") as file:
        file.writelines(head)
        for name in sorted(set(found) - flattened):
            for kind, labels in sorted(found[name]):
                file.write("\t".join((name, kind, labels, whose.get(name, "?"))) + "\n")


if __name__ == "__main__":
    record()
