"""Tests hosts whose network works only in part."""
import contextlib
import os
import pathlib
import re

import pytest

from harness import BINARY, PATIENT, Site, run_program, wait_for
from harness.acl import grant
from harness.network import ip, run
from harness.topics.doctor import finds
from harness.topics.raft import DELEGATES, RETURNS, take_snapshot
from harness.topics.site_files import site


def test_a_server_without_a_link_to_the_leader_serves_its_clients_through_another():
    with Site(3, {"performance": {"raft_multiplier": 5}}, acl=True, namespaces=True) as cluster:
        cluster.wait_equal()
        leader = cluster.wait_leader()
        server = cluster.others(leader)[0]
        session = server.create_session(TTL="10m", Checks=[])
        server.host.block(leader.host)
        leader.host.block(server.host)

        # This renewal arrives before the server has noticed the fault.
        assert server.request("PUT", "/v1/session/renew/" + session)[0] == 200
        assert DELEGATES in server.log()
        assert server.put("lock", iter([b"chun", b"ked"]), "?acquire=" + session)
        assert server.request("GET", "/v1/kv/lock?raw&consistent")[2] == b"chunked"
        assert server.request("GET", "/v1/kv/lock", token="")[0] == 403
        assert server.request("GET", "/v1/internal/nothing")[0] == 404
        info = leader.get_json("/v1/session/info/" + server.create_session(TTL="10m", Checks=[]))
        assert info[0]["Node"] == server.name
        assert server.get_json("/v1/agent/self")["Config"]["NodeName"] == server.name

        # The server's own store has neither this token nor the service.
        token = grant(leader, 'service "pg" { policy = "write" }')
        service = {"Name": "pg"}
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


def change_address(host):
    host.address = host.site.address_of(101)
    with host.inside():
        ip("addr flush dev eth0", "addr add %s/24 dev eth0" % host.address)


def test_an_agent_reconnects_from_a_new_address_over_a_path_that_drops_large_packets():
    extra = {**PATIENT, "client_addr": "0.0.0.0"}
    with Site(1, extra, namespaces=True) as cluster:
        server, agent = cluster.servers[0], cluster.start_agent()
        wait_for("the agent", lambda: agent.put("key", "small"), 60)
        for host in cluster.hosts:
            host.run("ip", "link", "set", "eth0", "gso_max_segs", "1")
        # A bridge drops what does not fit, and sends no ICMP message.
        run("ip", "-n", cluster.namespace, "link", "set", server.host.link, "mtu", "1280")
        change_address(agent.host)
        wait_for("a new connection", lambda: agent.put("key", "x" * 400000), 90)
        assert len(agent.request("GET", "/v1/kv/key?raw")[2]) == 400000
        assert "bind_addr is no longer an address of this host" in agent.log()


@pytest.mark.deep
def test_heartbeats_do_not_keep_a_lost_address_in_dns():
    extra = {**PATIENT, "client_addr": "0.0.0.0", "acl": {"enabled": True}}
    with Site(1, extra, namespaces=True) as cluster:
        server, agent = cluster.servers[0], cluster.start_agent()
        path = "/v1/health/node/" + agent.name
        # A join over TCP would make the member alive for a moment.
        agent.host.run("ip", "rule", "add", "dport", "8301", "prohibit")
        change_address(agent.host)
        wait_for("the failure", lambda: agent.get_json(path)[0]["Status"] == "critical", 90)
        # Heartbeats would bring the node back within this time.
        index = server.request("GET", path)[1]["X-Consul-Index"]
        assert server.get_json(f"{path}?wait=16s&index={index}")[0]["Status"] == "critical"


@pytest.mark.parametrize("prefix", ["2a00:1::", "fd00:1::"])
def test_the_files_of_a_site_work_without_ipv4(tmp_path, prefix):
    options = ["-config-dir", tmp_path / "site", "-data-dir", tmp_path / "data"]
    assert site(tmp_path, "create", "-server", f"s={prefix}1", *options).returncode == 0
    assert site(tmp_path, "add", "-app", "a").returncode == 0

    def start(name, options):
        command = [BINARY, "agent", "-config-dir", "site/hosts/" + name, *options.split()]
        return host.start(name, *command, cwd=tmp_path, stop_statuses=[1])

    def is_registered():
        env = {**os.environ, "CONSUL_HTTP_TOKEN_FILE": "site/management.token"}
        nodes = run_program([BINARY, "catalog", "nodes"], cwd=tmp_path, env=env).stdout
        return re.search("(?m)^a .* " + prefix, nodes)

    with contextlib.closing(Site(0, namespaces=True)) as cluster:
        host = cluster.add_host("host", 1)
        with host.inside():
            ip("link del eth0", "link add eth0 type veth peer name eth1")
            for link, number in (("eth0", 2), ("eth1", 1)):
                ip(f"link set {link} up", f"addr add {prefix}{number}/64 dev {link} nodad")
            with start("s", "-data-dir server -http-port 8501 -dns-port -1"):
                with start("a", f"-serf-lan-port 8311 -retry-join [{prefix}1]:8301"):
                    wait_for("the node", is_registered, 90)


@contextlib.contextmanager
def slow_transfer():
    """Yields a leader, and a follower that has begun to fetch its snapshot over a slow link."""
    extra = {
        "raft_snapshot_threshold": 5,
        "raft_snapshot_interval": "200ms",
        "raft_trailing_logs": 1,
    }
    with Site(3, extra, namespaces=True) as cluster:
        leader = cluster.wait_leader()
        far = cluster.others(leader)[0]
        far.stop()
        for number in range(10):
            leader.store("large/%d" % number, os.urandom(60 * 1024))
        take_snapshot(leader)
        # A chunk of the largest size would take longer than the election timeout.
        limit = "root tbf rate 600kbit burst 16k latency 100ms"
        run("tc", "-n", cluster.namespace, "qdisc", "add", "dev", far.host.link, *limit.split())
        far.start()
        wait_for("the transfer", lambda: "fetching a snapshot" in far.log(), 60)
        yield leader, far


def test_a_snapshot_transfer_outlasts_newer_snapshots():
    with slow_transfer() as (leader, far):
        wait_for("the end", lambda: take_snapshot(leader) or "snapshot installed" in far.log(), 60)
        leader.site.wait_equal()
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
        leader.site.wait_equal(120)
