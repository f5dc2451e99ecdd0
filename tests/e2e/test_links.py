"""Tests hosts whose network works only in part."""
import contextlib
import json
import os
import pathlib
import subprocess

import pytest

from cluster import BINARY, PATIENT, Agent, wait_for
from doctor import finds
from network import SUBNET, NetworkCluster, NetworkServer, run
from test_behind import DELEGATES, RETURNS
from test_pause import create_session
from test_primary_name import MASTER, grant
from test_rebuild import take_snapshot
from test_site import site


def test_a_server_without_a_link_to_the_leader_serves_its_clients_through_another():
    cluster = NetworkCluster(3)
    cluster.token = MASTER
    cluster.extra = {
        "performance": {"raft_multiplier": 5},
        "acl": {
            "enabled": True,
            "default_policy": "deny",
            "tokens": {"agent": MASTER, "initial_management": MASTER},
        },
    }
    with cluster:
        cluster.wait_members()
        cluster.wait_equal()
        leader = cluster.wait_leader()
        server = next(one for one in cluster.servers if one is not leader)
        session = create_session(server, "10m")
        cluster.block(server, leader)
        cluster.block(leader, server)

        # This renewal arrives before the server has noticed the fault.
        assert server.request("PUT", "/v1/session/renew/" + session)[0] == 200
        assert DELEGATES in server.log()
        assert server.put("lock", iter([b"chun", b"ked"]), "?acquire=" + session)
        assert server.request("GET", "/v1/kv/lock?raw&consistent")[2] == b"chunked"
        assert server.request("GET", "/v1/kv/lock", token="")[0] == 403
        assert server.request("GET", "/v1/internal/nothing")[0] == 404
        info = leader.get_json("/v1/session/info/" + create_session(server, "10m"))
        assert info[0]["Node"] == server.name
        assert server.get_json("/v1/agent/self")["Config"]["NodeName"] == server.name

        # The server's own store has neither this token nor the service.
        token = grant(leader, 'service "pg" { policy = "write" }')[0]
        service = json.dumps({"Name": "pg"})
        assert server.request("PUT", "/v1/agent/service/register", service, token=token)[0] == 200
        instances = wait_for("the service", lambda: leader.get_json("/v1/catalog/service/pg"), 60)
        assert instances[0]["Node"] == server.name

        for host in cluster.servers:
            found = finds(host, "server-link no-tolerance", exactly=False)
            assert server.name in found["server-link"]["Summary"]

        archive = server.request("GET", "/v1/snapshot")[2]
        assert server.request("PUT", "/v1/snapshot", archive)[0] == 200
        returns = server.log().count(RETURNS)
        cluster.heal()
        wait_for("the server to catch up", lambda: server.log().count(RETURNS) > returns, 60)
        assert server.request("PUT", "/v1/agent/service/deregister/pg")[0] == 200
        wait_for("the removal", lambda: not leader.get_json("/v1/catalog/service/pg"), 60)


class NetworkAgent(NetworkServer, Agent):
    pass


def test_an_agent_reconnects_from_a_new_address_over_a_path_that_drops_large_packets():
    cluster = NetworkCluster(1)
    cluster.extra = {**PATIENT, "client_addr": "0.0.0.0"}
    server, agent = cluster.servers[0], NetworkAgent(cluster, 100)
    cluster.agents.append(agent)
    with cluster:
        agent.start()
        wait_for("the agent", lambda: agent.put("key", "small"), 60)
        for host in cluster.hosts():
            run("ip", "-n", host.namespace, "link", "set", "eth0", "gso_max_segs", "1")
        # A bridge drops what does not fit, and sends no ICMP message.
        run("ip", "-n", cluster.hub, "link", "set", cluster.link(server), "mtu", "1280")
        run("ip", "-n", agent.namespace, "addr", "flush", "dev", "eth0")
        agent.address = SUBNET + "101"
        run("ip", "-n", agent.namespace, "addr", "add", agent.address + "/24", "dev", "eth0")
        wait_for("a new connection", lambda: agent.put("key", "x" * 400000), 90)
        assert len(agent.request("GET", "/v1/kv/key?raw")[2]) == 400000
        assert "bind_addr is no longer an address of this host" in agent.log()


@pytest.mark.deep
def test_heartbeats_do_not_keep_a_lost_address_in_dns():
    cluster = NetworkCluster(1)
    cluster.extra = {**PATIENT, "client_addr": "0.0.0.0", "acl": {"enabled": True}}
    server, agent = cluster.servers[0], NetworkAgent(cluster, 100)
    cluster.agents.append(agent)
    path = "/v1/health/node/" + agent.name
    with cluster:
        agent.start()
        wait_for("the agent", lambda: agent.get_json(path), 60)
        # A join over TCP would make the member alive for a moment.
        run("ip", "-n", agent.namespace, "rule", "add", "dport", "8301", "prohibit")
        run("ip", "-n", agent.namespace, "addr", "flush", "dev", "eth0")
        agent.address = SUBNET + "101"
        run("ip", "-n", agent.namespace, "addr", "add", agent.address + "/24", "dev", "eth0")
        wait_for("the failure", lambda: agent.get_json(path)[0]["Status"] == "critical", 90)
        # Heartbeats would bring the node back within this time.
        index = server.request("GET", path)[1]["X-Consul-Index"]
        assert server.get_json(f"{path}?wait=16s&index={index}")[0]["Status"] == "critical"


@pytest.mark.parametrize("prefix", ["2a00:1::", "fd00:1::"])
def test_the_files_of_a_site_work_without_ipv4(tmp_path, prefix):
    options = ["-config-dir", tmp_path / "site", "-data-dir", tmp_path / "data"]
    assert site(tmp_path, "create", "-server", f"s={prefix}1", *options).returncode == 0
    assert site(tmp_path, "add", "-app", "a").returncode == 0
    script = f"""
        ip link set lo up
        ip link add eth0 type veth peer name eth1
        ip link set eth0 up
        ip link set eth1 up
        ip addr add {prefix}2/64 dev eth0 nodad
        ip addr add {prefix}1/64 dev eth1 nodad
        "$0" agent -config-dir site/hosts/s -data-dir server -http-port 8501 -dns-port -1 &
        "$0" agent -config-dir site/hosts/a -serf-lan-port 8311 -retry-join [{prefix}1]:8301 &
        export CONSUL_HTTP_TOKEN_FILE=site/management.token
        until "$0" catalog nodes | grep "^a .* {prefix}"; do sleep 1; done
    """
    command = ["unshare", "-np", "--mount-proc", "--kill-child", "sh", "-ec", script, BINARY]
    subprocess.run(command, cwd=tmp_path, timeout=90, check=True)


@contextlib.contextmanager
def slow_transfer():
    """Yields a leader, and a follower that has begun to fetch its snapshot over a slow link."""
    cluster = NetworkCluster(3)
    cluster.extra = {
        "raft_snapshot_threshold": 5,
        "raft_snapshot_interval": "200ms",
        "raft_trailing_logs": 1,
    }
    with cluster:
        cluster.wait_members()
        leader = cluster.wait_leader()
        far = next(one for one in cluster.servers if one is not leader)
        far.stop()
        for number in range(10):
            leader.store("large/%d" % number, os.urandom(60 * 1024))
        take_snapshot(leader)
        # A chunk of the largest size would take longer than the election timeout.
        limit = "root tbf rate 600kbit burst 16k latency 100ms"
        run("tc", "-n", cluster.hub, "qdisc", "add", "dev", cluster.link(far), *limit.split())
        far.start()
        wait_for("the transfer", lambda: "fetching a snapshot" in far.log(), 60)
        yield leader, far


def test_a_snapshot_transfer_outlasts_newer_snapshots():
    with slow_transfer() as (leader, far):
        wait_for("the end", lambda: take_snapshot(leader) or "snapshot installed" in far.log(), 60)
        leader.cluster.wait_equal()
        assert far.log().count("snapshot installed") == 1  # The log has supplied the rest.


@pytest.mark.deep
def test_a_stalled_snapshot_transfer_releases_its_file():
    with slow_transfer() as (leader, far):

        def holds_a_removed_file():
            descriptors = pathlib.Path("/proc/%d/fd" % leader.process.pid).iterdir()
            return any(os.readlink(one).endswith(".snapshot (deleted)") for one in descriptors)

        far.pause()
        wait_for("the pruning", lambda: take_snapshot(leader) or holds_a_removed_file(), 50)
        wait_for("the timeout", lambda: "the transfer has stalled" in leader.log(), 120)
        wait_for("the file to be closed", lambda: not holds_a_removed_file(), 60)
        far.resume()
        leader.cluster.wait_equal(120)
