"""Causes the findings of `proconsul doctor` that take long, and checks a large site. The others are
in tests/e2e/diagnostics/test_doctor.py."""
import concurrent.futures
import contextlib
import http.client
import json
import pathlib
import re
import time

from harness import BINARY, CONSUL, HTTP_PORT, Site, run_program, wait_for
from harness.tls import CertificateAuthority
from harness.topics import lossy
from harness.topics.doctor import findings, finds, pair, run_doctor
from harness.topics.patroni_records import wait_ties
from harness.topics.peers import needs_consul
from harness.topics.releases import FORMER, former
from harness.topics.shims import preload_disk, set_disk
from harness.topics.storage import STEADY, SmallDisk


def start_agent_of(cluster, binary):
    agent = cluster.add_agent()
    agent.binary = binary
    agent.start()
    return agent


def test_slow_stalled_and_full_disks():
    cluster = Site(3, STEADY, prepare=preload_disk)
    small = cluster.servers[2]
    disk = SmallDisk(small, ".", 256)
    with cluster:
        wait_for(
            "another leader",
            lambda: cluster.wait_leader() is not small
            or not small.request("POST", "/v1/operator/raft/transfer-leader"),
            60,
        )
        leader = cluster.wait_leader()
        other = next(server for server in cluster.others(leader) if server is not small)
        finds(leader, "")
        set_disk(other, "delay 500")
        slow = wait_for(
            "a slow disk", lambda: leader.put("a", "b") and findings(leader).get("disk-slow"), 60
        )
        assert slow["Nodes"] == [other.name]
        set_disk(other, "stall")
        leader.store("a", "c")
        assert finds(leader, "disk-stalled no-tolerance", exactly=False)["disk-stalled"][
            "Nodes"
        ] == [other.name]
        set_disk(other, None)
        disk.fill()

        def write(_):
            connection = http.client.HTTPConnection(leader.address, HTTP_PORT, timeout=60)
            for _ in range(500):
                connection.request("PUT", "/v1/kv/counter", "x" * 400)
                connection.getresponse().read()

        def behind():
            list(pool.map(write, range(32)))
            return "server-behind" in findings(leader, query="quick")

        with concurrent.futures.ThreadPoolExecutor(32) as pool:
            wait_for("a lag of 100,000 entries", behind, 800)
        found = finds(leader, "disk-space server-unfit server-behind", exactly=False)
        assert all(
            found[code]["Nodes"] == [small.name]
            for code in ("disk-space", "server-unfit", "server-behind")
        )


def test_hosts_that_hang_fail_or_are_removed():
    cluster = Site(3, {"autopilot": {"cleanup_dead_servers": True}, "ports": {"serf_wan": 8302}})
    first = cluster.servers[0]
    with contextlib.closing(cluster):
        first.start()
        finds(first, "no-cluster incomplete")
        for server in cluster.servers[1:]:
            server.start()
        agent = cluster.start_agent()
        wait_for("the agent's report", lambda: run_doctor(first)["Hosts"] == 4, 60)
        agent.pause()
        assert finds(first, "host-silent", exactly=False)["host-silent"]["Nodes"] == [agent.name]
        finds(first, "member-failed")
        agent.resume()
        with Site(
            1, {"datacenter": "dc2", "ports": {"serf_wan": 8302}, "retry_join_wan": [first.address]}
        ):
            wait_for(
                "a run in the other datacenter",
                lambda: "Audited 1 host " in agent.cli("doctor", "-datacenter=dc2").stdout,
                120,
            )
        finds(first, "datacenter-unreachable", 120)
        cluster.servers[2].kill()
        # Autopilot keeps the third voter, so the operator has to remove it.
        finds(first, "server-down no-tolerance datacenter-unreachable", 180)
        assert first.cli("force-leave", cluster.servers[2].name).returncode == 0
        finds(first, "servers-missing no-tolerance datacenter-unreachable", 180)


def test_an_agent_that_has_lost_the_servers_serves_old_data(tmp_path):
    with Site(1) as cluster:
        server, agent = cluster.servers[0], cluster.start_agent()
        wait_ties(server)
        primary, _ = pair(server, "main")
        wait_for(
            "the name",
            lambda: agent.addresses("master.main.service.consul") == [primary.address],
            60,
        )
        agent.extra.update(ca_file=CertificateAuthority(tmp_path).ca, verify_outgoing=True)
        assert agent.reload()[0] == 200
        finds(server, "host-cannot-connect no-server dns-stale")


def test_an_overdue_backup(tmp_path):
    with Site(
        1, {"backup": {"directory": str(tmp_path / "missing" / "backups"), "interval": "1s"}}
    ) as cluster:
        assert (
            "Last backup: none."
            in finds(cluster.servers[0], "backup-overdue", 180)["backup-overdue"]["Advice"]
        )
        (tmp_path / "missing").mkdir()
        finds(cluster.servers[0], "", 180)


def test_packet_loss():
    with lossy.running_site(1) as site, lossy.cycling(site):
        assert "packet-loss" not in findings(site.servers[0], omitted=())
        lossy.drop(site, 30)
        wait_for(
            "a warning", lambda: "packets from a peer are being lost" in site.agents[0].log(), 120
        )
        lossy.drop(site, 0)
        finds(site.servers[0], "packet-loss", exactly=False)


def test_other_versions(tmp_path):
    later = tmp_path / "proconsul"
    version = re.search(r"Proconsul v([\d.]+)", run_program([BINARY, "version"]).stdout)[1].encode()
    later.write_bytes(
        pathlib.Path(BINARY)
        .read_bytes()
        .replace(version + b"\0", re.sub(rb"\d", b"9", version) + b"\0")
    )
    later.chmod(0o755)
    with Site(3, STEADY) as cluster:
        agent = start_agent_of(cluster, str(later))
        assert finds(cluster.servers[0], "agent-versions")["agent-versions"]["Nodes"] == [
            agent.name
        ]
    # Until the next release, this program has the version number of the last one.
    cluster = Site(3, {**STEADY, "feature_level_max": FORMER.level}, str(later))
    new, old = cluster.servers[0], cluster.servers[2]
    old.binary = former()
    with contextlib.closing(cluster):
        for server in cluster.servers:
            server.start()
        agent = start_agent_of(cluster, former())
        wait_for("the old agent", agent.leader, 60)
        finds(new, "server-versions agent-versions")


@needs_consul
def test_a_consul_agent_is_only_noted():
    with Site(1) as cluster:
        agent = start_agent_of(cluster, CONSUL)
        assert finds(cluster.servers[0], "not-audited")["not-audited"]["Nodes"] == [agent.name]
        assert cluster.servers[0].cli("doctor").returncode == 0
        assert agent.cli("doctor").returncode == 3


def test_a_large_site(agents=100, clusters=1000):
    """Doctor must cover every host and name."""
    with Site(1, {"performance": {"raft_multiplier": 10}}) as cluster:
        server = cluster.servers[0]
        wait_ties(server)
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda number: pair(server, "pg%d" % number), range(clusters)))
        for _ in range(agents):
            cluster.start_agent()
        wait_for("all reports", lambda: run_doctor(server)["Hosts"] == agents + 1, 300)
        start = time.monotonic()
        result = run_doctor(server, "")
        print("The run took %.1f s." % (time.monotonic() - start))
        assert (result["Findings"], result["Hosts"], result["Clusters"]) == (
            [],
            agents + 1,
            clusters,
        ), json.dumps(result)[:2000]
        server.stop()
        assert "shutdown complete" in server.log()
