"""Tests that gossip is only a hint on a site from `proconsul site create`, and that hosts can still
come and go. The site simulator's fault `forge` covers forged messages."""
import json
import pathlib

import pytest

from harness import PATIENT, Site, setting_up, wait_for
from harness.tls import GOSSIP_KEY
from harness.topics.catalog import named
from harness.topics.site_files import create, site

pytestmark = pytest.mark.deep


def prepare(agent):
    agent.config_dir = pathlib.Path(agent.site.dir, "site", "hosts", agent.name)
    agent.extra = {"bind_addr": agent.address, **PATIENT}


def add_host(cluster, **extra):
    host = cluster.add_agent(extra)
    site(cluster.dir, "add", "-app", host.name).check_returncode()
    host.start()
    return host


@pytest.fixture(name="server", scope="module")
def start_site():
    cluster = Site(1, prepare=prepare)
    create(cluster)
    with cluster:
        yield cluster.servers[0]


@pytest.fixture(name="host")
def start_host(server):
    host = add_host(server.site)
    with setting_up():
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
    saved.with_name("local.keyring").write_text(json.dumps([GOSSIP_KEY]))
    host.start()
    wait_for("the name", lambda: named(host, "db") == {host.name}, 60)
    lock = host.create_session()
    assert host.put("lock", "held", "?acquire=" + lock)

    index = server.request("GET", "/v1/kv/lock")[1]["X-Consul-Index"]
    assert server.request("PUT", "/v1/agent/force-leave/" + host.name)[0] == 200
    wait_for("gossip to say that the host has left", lambda: members(server)[host.name] == 3, 60)
    assert server.get_json("/v1/kv/lock?wait=6s&index=" + index)[0]["Session"] == lock
    assert named(host, "db") == {host.name}


def test_a_host_is_replaced_moves_and_leaves(server, host):
    former = node(server, host)["ID"]
    host.replace()
    wait_for("the new ID", lambda: node(server, host)["ID"] != former, 25)
    wait_for("the new node to pass", lambda: health(server, host) == "passing", 25)

    host.kill()
    host.host.address = host.extra["bind_addr"] = server.site.network + "200"
    host.start()
    wait_for("the new address", lambda: node(server, host)["Address"] == host.address, 25)

    host.leave()
    wait_for("the node's removal", lambda: not node(server, host), 25)


def test_a_member_without_a_token_gets_no_node_and_hides_no_server(server, host):
    intruder = add_host(
        server.site,
        advertise_addr=server.address,
        node_name="intruder",
        retry_join=[host.address],
        retry_interval="1s",
    )
    wait_for("the intruder to join", lambda: "intruder" in members(host), 60)
    assert members(host)[server.name] == 1
    intruder.kill()

    intruder = add_host(server.site, node_name="stranger")
    wait_for("the stranger to join", lambda: "stranger" in members(server), 60)
    later = add_host(server.site)
    wait_for("a later host's node", lambda: health(server, later) == "passing", 60)
    assert server.get_json("/v1/catalog/node/stranger") is None


def test_all_servers_change_their_addresses_at_once():
    """Only gossip knows the new addresses, so the hint must still be followed."""
    acl = {"enabled": True, "tokens": {"initial_management": "root", "agent": "root"}}
    with Site(3, {"acl": acl}) as cluster:
        agent = cluster.start_agent()
        agent.store("key", "before")
        for one in cluster.servers:
            one.kill()
            one.host.address += "0"
        cluster.start()
        agent.store("key", "after")
        peers = {one.address + ":8300" for one in cluster.servers}
        wait_for("the new peers", lambda: set(agent.get_json("/v1/status/peers")) == peers, 60)
