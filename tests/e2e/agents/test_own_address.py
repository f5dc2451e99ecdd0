"""Tests which addresses an agent uses and publishes."""
import pathlib
import re

import pytest

from harness import BINARY, Site, network, run_program, wait_for

BACKUP = "172.20.0.11"  # on a larger network than the site's, so GetPrivateIP prefers it


def ip(agent, *commands):
    with agent.host.inside():
        network.ip(*commands)


def add_backup_network(agent):
    ip(agent, "link add backup0 up type bridge", "addr add %s/16 dev backup0" % BACKUP)


def route_to_backup_network(agent):
    """Lets the server reach the agent's second address."""
    ip(agent.site.servers[0], "route add %s via %s" % (BACKUP, agent.address))


def start(agent):
    """Starts the agent, and returns the address that it has chosen."""
    agent.start()
    itself = wait_for("the agent", lambda: agent.get_json("/v1/agent/self"))
    assert itself["DebugConfig"]["BindAddr"] == itself["Member"]["Addr"]
    return itself["Member"]["Addr"]


def snapshot_of(agent):
    return pathlib.Path(agent.data_dir, "serf", "local.snapshot")


def join_and_stop(agent, address):
    wait_for(
        "the saved address", lambda: "# self: %s\n" % address in snapshot_of(agent).read_text()
    )
    wait_for("the node", lambda: agent.addresses("db1.node.consul") == [address])
    agent.stop()


def run_as_version_0_7(agent, address):
    """Runs the agent with the plain template, and leaves the data_dir without a saved address."""
    agent.extra["bind_addr"] = "{{ GetPrivateIP }}"
    assert start(agent) == address
    join_and_stop(agent, address)
    del agent.extra["bind_addr"]
    snapshot_of(agent).write_text(re.sub("# self: .*\n", "", snapshot_of(agent).read_text()))


def generate(site, server_address):
    """Returns a new client agent, whose generated files have no address for it."""
    files = pathlib.Path(site.dir, "site")
    words = f"create -server server-1={server_address} -database db1 -scope pg"
    words += f" -config-dir {files} -data-dir {site.dir}/data"
    run_program([BINARY, "site", *words.split()], cwd=site.dir, check=True)
    site.token = (files / "management.token").read_text().strip()
    agent = site.add_agent(name="db1")
    agent.client_address = "127.0.0.1"
    for one in (*site.servers, agent):
        one.config_dir = files / "hosts" / one.name
    return agent


@pytest.fixture(name="agent")
def agent_of_a_running_site():
    site = Site(1, namespaces=True)
    agent = generate(site, site.servers[0].address)
    with site:
        yield agent


@pytest.fixture(name="lonely")
def site_without_servers():
    site = Site(0, namespaces=True)
    yield site
    site.close()


def start_alone(agent):
    """Like start(), for an agent that has no server to check a token."""
    agent.start()
    wait_for("the start", lambda: "Consul agent running" in agent.log().rpartition("----")[2])
    return re.findall(r"Cluster Addr: (\S+)", agent.log())[-1]


def test_an_agent_takes_the_address_on_the_route_and_keeps_it(agent):
    add_backup_network(agent)
    assert start(agent) == agent.address
    join_and_stop(agent, agent.address)

    server = agent.site.servers[0]
    server.stop()
    ip(agent, "route add %s dev backup0" % server.address)
    assert start_alone(agent) == agent.address


def test_an_agent_moves_when_its_address_is_gone(agent):
    assert start(agent) == agent.address
    join_and_stop(agent, agent.address)
    new = agent.site.address_of(77)
    ip(agent, "addr flush dev eth0", "addr add %s/24 dev eth0" % new)
    assert start(agent) == new
    join_and_stop(agent, new)


def test_an_agent_returns_to_an_address_that_comes_late(agent):
    assert start(agent) == agent.address
    join_and_stop(agent, agent.address)
    ip(agent, "addr flush dev eth0")
    add_backup_network(agent)
    assert start_alone(agent) == BACKUP
    assert "its address is a guess" in agent.log()

    agent.process.expect_exit(1)
    ip(agent, "addr add %s/24 dev eth0" % agent.address)
    agent.process.wait_exit(1)
    assert start(agent) == agent.address


def test_an_agent_that_leaves_does_not_keep_a_wrong_guess(agent):
    ip(agent, "addr flush dev eth0")
    add_backup_network(agent)
    agent.extra["leave_on_terminate"] = True
    assert start_alone(agent) == BACKUP
    agent.stop()
    ip(agent, "addr add %s/24 dev eth0" % agent.address)
    assert start_alone(agent) == agent.address


def test_an_upgrade_keeps_the_address_although_the_host_has_a_new_network(agent):
    run_as_version_0_7(agent, agent.address)
    add_backup_network(agent)
    assert start(agent) == agent.address


@pytest.mark.parametrize("server_runs", [True, False])
def test_an_upgrade_keeps_an_address_that_is_not_on_the_route(agent, server_runs):
    add_backup_network(agent)
    route_to_backup_network(agent)
    run_as_version_0_7(agent, BACKUP)
    if not server_runs:
        agent.site.servers[0].host.cut()
    assert start_alone(agent) == BACKUP
    assert ("no server has reported" in agent.log()) != server_runs


def test_a_host_needs_no_private_address(lonely):
    agent = generate(lonely, "8.8.4.1")
    ip(agent, "addr flush dev eth0", "addr add 8.8.4.11/24 dev eth0")
    run_program([BINARY, "validate", agent.config_dir], check=True)
    assert start_alone(agent) == "8.8.4.11"


def test_a_new_agent_avoids_temporary_and_floating_addresses(lonely):
    agent = generate(lonely, "fd00::1")
    agent.host.run("sysctl", "net.ipv6.conf.eth0.use_tempaddr=2", "net.ipv6.conf.eth0.accept_dad=0")
    ip(agent, "addr add fd00::11/64 dev eth0 nodad mngtmpaddr")
    route = ("ip", "route", "get", "fd00::1")
    wait_for("a temporary address", lambda: "src fd00::11 " not in agent.host.run(*route))
    assert start_alone(agent) == "fd00::11"
    assert "may be temporary" not in agent.log()
    agent.stop()

    ip(agent, "addr flush dev eth0", "addr add fd00::11/64 dev eth0 nodad")
    ip(agent, "addr add fd00::2/128 dev eth0 nodad")
    assert "src fd00::2 " in agent.host.run(*route)
    assert start_alone(agent) == "fd00::11"
    agent.stop()

    ip(agent, "addr flush dev eth0", "addr add fd00::12/64 dev eth0 nodad preferred_lft 0")
    assert start_alone(agent) == "fd00::12"
    assert "the address fd00::12 may be temporary" in agent.log()


@pytest.mark.parametrize("sets_advertise_addr", [True, False])
def test_a_node_publishes_both_families(sets_advertise_addr):
    with Site(1) as site:
        server = site.servers[0]
        agent = site.add_agent({"services": [{"name": "pg"}]})
        agent.extra |= {"advertise_addr_ipv6": "fd00::11", "advertise_addr_wan_ipv6": "fd01::11"}
        if sets_advertise_addr:
            agent.extra["advertise_addr"] = agent.address
        agent.start()
        wait_for("AAAA", lambda: server.resolve("pg.service.consul", "AAAA") == ["fd00::11"])
        assert server.resolve("pg.service.consul") == [agent.address]
        node = server.get_json("/v1/catalog/node/" + agent.name)["Node"]
        assert node["TaggedAddresses"] == {
            **dict.fromkeys(("lan", "lan_ipv4", "wan", "wan_ipv4"), agent.address),
            "lan_ipv6": "fd00::11",
            "wan_ipv6": "fd01::11",
        }


def test_an_address_without_effect_gives_a_warning():
    wan = {"serf_wan": "127.0.0.1", "retry_join_wan": ["127.0.0.1"]}
    with Site(1, {"rpc_allowed_cidrs": ["127.0.0.0/8"]}) as site:
        agent = site.start_agent({"addresses": {"https": "127.0.0.1"}, **wan})
        warned = set(re.findall(r"(\S+) has no effect", agent.log()))
        assert warned == {"addresses.https", "rpc_allowed_cidrs", *wan}
        assert "has no effect" not in site.servers[0].log()
