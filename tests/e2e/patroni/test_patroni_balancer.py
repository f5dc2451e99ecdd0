"""Tests real Patroni behind HAProxy, which spreads its requests over the servers. There are no
client agents."""
from harness import HTTP_PORT, PATIENT, Site, wait_for
from harness.patroni import SCOPE, PatroniCluster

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


class BalancedGroup(PatroniCluster):
    def start(self):
        config = HAPROXY % (self.app.address, HTTP_PORT)
        for one in self.site.servers:
            config += "    server %s %s:%d check inter 500ms\n" % (one.name, one.address, HTTP_PORT)
        self.app.start("haproxy", "haproxy", "-db", "-f", self.app.write("haproxy.cfg", config))
        for node in self.members:
            node.consul_settings["host"] = "%s:%d" % (self.app.address, HTTP_PORT)
            # Without a port in connect_address, Patroni registers port 0.
            node.port, node.postgresql_settings["connect_address"] = 5432, node.address
            node.dcs_settings.update(loop_wait=1, synchronous_mode=False)
            node.start()

    def wait_name(self, tag, node):
        name = "%s.%s.service.consul" % (tag, SCOPE)
        for server in self.site.live():
            wait_for(
                "%s to resolve %s" % (server.name, name),
                lambda: self.resolve(name, server) == [node.address],
                180,
            )


def primary_nodes(server):
    """Returns the catalog's nodes that have an instance with the primary's tag."""
    return {
        entry["Node"]
        for entry in server.get_json("/v1/catalog/service/%s?stored-tags" % SCOPE)
        if "master" in entry["ServiceTags"]
    }


def test_the_name_survives_its_server_and_follows_the_lock():
    with Site(3, PATIENT) as cluster:
        group = BalancedGroup(cluster, cluster.servers[:2])
        group.start()
        drill(cluster, group)


def drill(cluster, group):
    primary = group.wait_primary(180)
    replica = next(node for node in group.members if node is not primary)
    group.wait_name("master", primary)
    group.wait_name("replica", replica)

    # The server with the primary's registration dies and is removed. An election is not part of the
    # test.
    victim = next(server for server in cluster.servers if server.name in primary_nodes(server))
    other = cluster.others(victim)[0]
    transfer = "/v1/operator/raft/transfer-leader?id=" + other.node_id()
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
    other.call("PUT", "/v1/agent/force-leave/" + victim.name)
    wait_for("the move", lambda: victim.name + "-removed" in primary_nodes(other), 120)
    group.wait_name("master", primary)
    group.wait_name("replica", replica)
    assert primary.timeline() == 1

    # The primary's Patroni freezes, and its session ends. Its PostgreSQL stays writable.
    primary.process.pause()
    session = other.get_json("/v1/kv/service/%s/leader" % SCOPE)[0]["Session"]
    other.call("PUT", "/v1/session/destroy/" + session)
    group.wait_name("master", replica)
    assert primary.is_primary(30)
    journal = other.get_json("/v1/operator/journal")
    omitted = [entry for entry in journal if entry["Kind"] == "primary-omitted"]
    assert {(one["Status"], one["Detail"]) for one in omitted} == {(primary.name, replica.name)}
