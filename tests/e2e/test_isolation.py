"""Tests that gossip is only a hint on a site from `proconsul site create`, and that hosts can still
come and go. The site simulator's fault `forge` covers forged messages."""
import json
import pathlib
import shutil

import pytest

from cluster import BINARY, PATIENT, Agent, Cluster, Server, wait_for
from test_identity import named, session
from test_site import site
from test_tls import KEY

pytestmark = pytest.mark.deep


class SiteHost(Server):
    def __init__(self, cluster, number):
        super().__init__(cluster, number)
        self.files = pathlib.Path(cluster.dir, "site", "hosts", self.name)
        self.extra = {}

    def config(self):
        return {
            "data_dir": self.data_dir,
            "bind_addr": self.address,
            "client_addr": self.address,
            "ports": {"serf_wan": -1},
            **PATIENT,
            **self.extra,
        }

    def command(self, path):
        return [BINARY, "agent", "-config-dir", self.files, "-config-file", path]


class SiteAgent(SiteHost, Agent):
    pass


def add_host(cluster, **extra):
    host = SiteAgent(cluster, 100 + len(cluster.agents))
    site(cluster.dir, "add", "-app", host.name).check_returncode()
    host.extra = extra
    cluster.agents.append(host)
    host.start()
    return host


@pytest.fixture(name="server", scope="module")
def start_site():
    cluster = Cluster(1, server_class=SiteHost)
    server, directory = cluster.servers[0], pathlib.Path(cluster.dir, "site")
    options = ["-config-dir", directory, "-data-dir", server.data_dir]
    site(
        cluster.dir, "create", "-server", "server-1=" + server.address, *options
    ).check_returncode()
    cluster.token = (directory / "management.token").read_text().strip()
    with cluster:
        yield server


@pytest.fixture(name="host")
def start_host(server):
    host = add_host(server.cluster)
    wait_for("the node", lambda: health(server, host) == "passing", 60)
    yield host
    host.kill()


def health(server, host):
    checks = server.get_json("/v1/health/node/" + host.name)
    return {check["CheckID"]: check["Status"] for check in checks}.get("serfHealth")


def node(server, host):
    return (server.get_json("/v1/catalog/node/" + host.name) or {}).get("Node", {})


def members(agent):
    return {one["Name"]: one["Status"] for one in agent.get_json("/v1/agent/members")}


def test_locks_and_names_do_not_depend_on_the_keyring(server, host):
    """Any member can change the keyring of any other."""
    saved = pathlib.Path(host.data_dir, "serf", "local.snapshot")
    wait_for("the saved servers", lambda: "# peer: " in saved.read_text(), 60)
    assert host.request("PUT", "/v1/agent/service/register", '{"Name": "db"}')[0] == 200
    host.kill()
    wait_for("the dead host to fail", lambda: health(server, host) == "critical", 60)
    saved.with_name("local.keyring").write_text(json.dumps([KEY]))
    host.start()
    wait_for("the name", lambda: named(host, "db") == {host.name}, 60)
    lock = session(host)
    assert host.put("lock", "held", "?acquire=" + lock)

    index = server.request("GET", "/v1/kv/lock")[1]["X-Consul-Index"]
    assert server.request("PUT", "/v1/agent/force-leave/" + host.name)[0] == 200
    wait_for("gossip to say that the host has left", lambda: members(server)[host.name] == 3, 60)
    assert server.get_json("/v1/kv/lock?wait=6s&index=" + index)[0]["Session"] == lock
    assert named(host, "db") == {host.name}


def test_a_host_is_replaced_moves_and_leaves(server, host):
    former = node(server, host)["ID"]
    host.kill()
    shutil.rmtree(host.data_dir)
    host.start()
    wait_for("the new ID", lambda: node(server, host)["ID"] != former, 25)
    wait_for("the new node to pass", lambda: health(server, host) == "passing", 25)

    host.kill()
    host.address = server.cluster.network + "200"
    host.start()
    wait_for("the new address", lambda: node(server, host)["Address"] == host.address, 25)

    assert host.request("PUT", "/v1/agent/leave")[0] == 200
    wait_for("the node's removal", lambda: not node(server, host), 25)


def test_a_member_without_a_token_gets_no_node_and_hides_no_server(server, host):
    intruder = add_host(
        server.cluster,
        advertise_addr=server.address,
        node_name="intruder",
        retry_join=[host.address],
        retry_interval="1s",
    )
    wait_for("the intruder to join", lambda: "intruder" in members(host), 60)
    assert members(host)[server.name] == 1
    intruder.kill()

    intruder = add_host(server.cluster, node_name="stranger")
    wait_for("the stranger to join", lambda: "stranger" in members(server), 60)
    later = add_host(server.cluster)
    wait_for("a later host's node", lambda: health(server, later) == "passing", 60)
    assert server.get_json("/v1/catalog/node/stranger") is None


def test_all_servers_change_their_addresses_at_once():
    """Only gossip knows the new addresses, so the hint must still be followed."""
    acl = {"enabled": True, "tokens": {"initial_management": "root", "agent": "root"}}
    with Cluster(3, {"acl": acl}) as cluster:
        agent = cluster.start_agent()
        agent.store("key", "before")
        for one in cluster.servers:
            one.kill()
            one.address += "0"
        cluster.start()
        agent.store("key", "after")
        peers = {one.address + ":8300" for one in cluster.servers}
        wait_for("the new peers", lambda: set(agent.get_json("/v1/status/peers")) == peers, 60)
