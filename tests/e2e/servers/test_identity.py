"""Tests servers that leave, are rebuilt or are restored from a backup. A member is identified by
its id and not its name, and the catalog must not keep services whose checks no agent runs."""
import json

from harness import PATIENT, Site, wait_for
from harness.topics.catalog import named
from workloads import wait_voters


def register(server, name):
    service = {"Name": name, "Port": 5432, "Check": {"TTL": "1h", "Status": "passing"}}
    server.call("PUT", "/v1/agent/service/register", service)


def test_a_rebuilt_server_keeps_its_node_and_services():
    """Regression test: half a minute after a server was rebuilt under the same name, the cleanup of
    its predecessor removed its node, sessions and locks. The dead predecessor also counted as a
    fourth voter."""
    autopilot = {"server_stabilization_time": "1s", "cleanup_dead_servers": True}
    with Site(3, {"autopilot": autopilot}) as cluster:
        leader = cluster.wait_leader()
        rebuilt = cluster.others(leader)[0]
        register(rebuilt, "former")
        wait_for("the service of before", lambda: named(leader, "former") == {rebuilt.name}, 30)
        rebuilt.replace()
        wait_for(
            "its node under its new id",
            lambda: {"Node": rebuilt.name, "ID": rebuilt.node_id()}.items()
            <= next(
                node
                for node in leader.get_json("/v1/catalog/nodes")
                if node["Node"] == rebuilt.name
            ).items(),
            30,
        )
        assert named(leader, "former") == set()
        lock = rebuilt.create_session(Name="app", LockDelay="0s")
        assert rebuilt.put("lock", "held", "?acquire=" + lock)
        register(rebuilt, "db")
        wait_for("the new service", lambda: named(leader, "db") == {rebuilt.name}, 30)
        wait_voters(cluster, cluster.servers)  # After this, the predecessor has been cleaned up.
        assert leader.get_json("/v1/kv/lock")[0]["Session"] == lock
        assert named(leader, "db") == {rebuilt.name}


def test_dns_omits_the_services_of_a_server_that_left():
    """Regression test: a database had registered through a server that then left. Its check no
    longer ran, so DNS kept returning it next to the new primary. Its session depends only on a TTL
    and must survive."""
    with Site(size=3, extra=PATIENT) as cluster:
        leader = cluster.wait_leader()
        gone = cluster.others(leader)[0]
        patroni = gone.create_session(Name="pg", Checks=[], TTL="60s", Behavior="delete")
        register(gone, "pg")
        assert gone.put("leader", "me", "?acquire=" + patroni)
        wait_for("the service", lambda: named(leader, "pg") == {gone.name}, 30)
        gone.leave()
        assert "Synced node info" not in gone.log().partition("Caught: signal")[2]
        wait_for("the service gone", lambda: not leader.get_json("/v1/catalog/service/pg"), 30)
        assert leader.get_json("/v1/kv/leader")[0]["Session"] == patroni


def test_a_backup_of_the_former_cluster_keeps_the_live_nodes():
    """Regression test: after a backup was restored into a rebuilt cluster with the same node names,
    all nodes and services were missing for up to 45 s."""
    with Site(size=3, extra=PATIENT) as cluster:
        register(cluster.servers[0], "old")
        status, _, backup = cluster.servers[0].request("GET", "/v1/snapshot")
        assert status == 200
        for server in cluster.servers:
            server.kill()
        for server in cluster.servers:
            server.replace()
        cluster.wait_members()
        register(cluster.servers[1], "db")
        status, _, body = cluster.servers[2].request("PUT", "/v1/snapshot", backup)
        assert status == 200, body

        def all_are_registered():
            nodes = {
                node["Node"]: node["ID"]
                for node in cluster.servers[0].get_json("/v1/catalog/nodes")
            }
            return (
                nodes == {server.name: server.node_id() for server in cluster.servers}
                and named(cluster.servers[0], "db") == {cluster.servers[1].name}
                and named(cluster.servers[0], "old") == set()
            )

        # The timeout is shorter than the one-minute periodic sync, so that sync cannot be what
        # passes the test.
        wait_for("everybody in the catalog again", all_are_registered, 20)


def test_an_agent_corrects_each_field_of_its_node():
    with Site(size=1) as cluster:
        server, agent = cluster.servers[0], cluster.start_agent()

        def node():
            return (server.get_json("/v1/catalog/node/" + agent.name) or {}).get("Node", {})

        wait_for("the node", lambda: node().get("Meta"), 60)
        for key, value, corrected in (
            ("node_meta", {"rack": "r2"}, lambda: node()["Meta"].get("rack") == "r2"),
            ("node_meta", {}, lambda: "rack" not in node()["Meta"]),
            ("advertise_addr_wan", "192.0.2.7", lambda: "192.0.2.7" in json.dumps(node())),
            ("bind_addr", cluster.network + "77", lambda: node()["Address"].endswith(".77")),
            ("node_name", agent.name.upper(), lambda: node()["Node"] == agent.name.upper()),
        ):
            agent.stop()
            agent.extra[key] = value
            agent.start()
            wait_for(key, corrected, 60)
        register(agent, "db")
        wait_for("the service", lambda: named(server, "db") == {agent.name.upper()}, 60)
