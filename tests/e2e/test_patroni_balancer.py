"""Tests real Patroni behind HAProxy, which spreads its requests over the servers. There are no
client agents."""
import os
import signal
import subprocess

from cluster import HTTP_PORT, PATIENT, Cluster, wait_for
from patroni_nodes import SCOPE, Group, Node

HAPROXY = """global
    maxconn 100
defaults
    mode http
    timeout connect 1s
    timeout client 60s
    timeout server 60s
    retries 3
    option redispatch 1
listen consul
    bind %s:%d
    balance roundrobin
    option http-server-close
"""


class BalancedNode(Node):
    def config(self):
        config = super().config()
        config["consul"]["host"] = "%s:%d" % (self.group.balancer_address, HTTP_PORT)
        config["postgresql"]["connect_address"] = self.address  # Patroni then registers port 0.
        config["bootstrap"]["dcs"].update(loop_wait=1, synchronous_mode=False)
        return config


class BalancedGroup(Group):
    def __init__(self, cluster):
        super().__init__(cluster, [])
        self.port = 5432
        self.balancer_address = cluster.network + "80"
        self.nodes = [BalancedNode(self, number, cluster.servers[0]) for number in (1, 2)]

    def start(self):
        path = os.path.join(self.dir, "haproxy.cfg")
        with open(path, "w", encoding="utf-8") as file:
            file.write(HAPROXY % (self.balancer_address, HTTP_PORT))
            for server in self.cluster.servers:
                file.write(
                    "    server %s %s:%d check inter 500ms\n"
                    % (server.name, server.address, HTTP_PORT)
                )
        self.helpers.append(subprocess.Popen(["/usr/sbin/haproxy", "-db", "-f", path]))
        for node in self.nodes:
            node.start()

    def wait_name(self, tag, node):
        name = "%s.%s.service.consul" % (tag, SCOPE)
        for server in self.cluster.live():
            wait_for(
                "%s to resolve %s" % (server.name, name),
                lambda: self.resolve(name, server) == [node.address],
                180,
            )


def primary_nodes(server):
    """Returns the catalog's nodes that have an instance with the primary's tag."""
    return {
        entry["Node"]
        for entry in server.get_json("/v1/catalog/service/" + SCOPE)
        if "master" in entry["ServiceTags"]
    }


def test_the_name_survives_its_server_and_follows_the_lock():
    with Cluster(3, PATIENT) as cluster:
        cluster.wait_members()
        group = BalancedGroup(cluster)
        failed = True
        try:
            group.start()
            drill(cluster, group)
            failed = False
        finally:
            group.close(failed)


def drill(cluster, group):
    primary = group.wait_primary(180)
    replica = next(node for node in group.nodes if node is not primary)
    group.wait_name("master", primary)
    group.wait_name("replica", replica)

    # The server with the primary's registration dies and is removed. An election is not part of the
    # test.
    victim = next(server for server in cluster.servers if server.name in primary_nodes(server))
    other = next(server for server in cluster.servers if server is not victim)
    transfer = (
        "/v1/operator/raft/transfer-leader?id="
        + other.get_json("/v1/agent/self")["Config"]["NodeID"]
    )
    wait_for(
        "another leader",
        lambda: cluster.wait_leader() is not victim or not victim.request("PUT", transfer),
        60,
    )
    victim.kill()
    wait_for(
        "the failure",
        lambda: any(
            check["Node"] == victim.name
            for check in other.get_json("/v1/health/state/critical")
            if check["CheckID"] == "serfHealth"
        ),
        120,
    )
    assert other.request("PUT", "/v1/agent/force-leave/" + victim.name)[0] == 200
    wait_for("the move", lambda: victim.name + "-removed" in primary_nodes(other), 120)
    group.wait_name("master", primary)
    group.wait_name("replica", replica)
    assert primary.timeline() == 1

    # The primary's Patroni freezes, and its session ends. Its PostgreSQL stays writable.
    primary.process.send_signal(signal.SIGSTOP)
    session = other.get_json("/v1/kv/service/%s/leader" % SCOPE)[0]["Session"]
    assert other.request("PUT", "/v1/session/destroy/" + session)[0] == 200
    group.wait_name("master", replica)
    assert primary.is_primary(30)
    omitted = [
        entry
        for entry in other.get_json("/v1/operator/journal")
        if entry["Kind"] == "primary-omitted"
    ]
    assert {(entry["Status"], entry["Detail"]) for entry in omitted} == {
        (primary.name, replica.name)
    }
