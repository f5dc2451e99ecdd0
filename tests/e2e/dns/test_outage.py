"""Tests that an outage of the servers, or of one name server, leaves other lookups alone."""
import pathlib
import re
import socket
import time

import dns.exception
import dns.message
import dns.query
import pytest

from harness import DNS_PORT, Site, database, wait_for
from harness.topics.catalog import create, register, wait_serving
from harness.topics.name_server import name_server, use_resolv_conf
from harness.waiting import timed

KNOWN, ADDRESS = "master.patroni.service.consul", "10.3.0.1"
REVERSE = "1.2.0.192.in-addr.arpa"
# A query that waits at all then outlasts the test's timeout, so that no test has to measure it.
HOLDS = {"performance": {"rpc_hold_timeout": "120s"}}
STRICT = {"dns_config": {"allow_stale": False}}


def start_dnsmasq(agent, *more):
    """Starts dnsmasq on the agent's address, with the README's line for the domain."""
    config = ["no-resolv", "no-hosts", "bind-interfaces", "user=root", "local=/test/"]
    config += ["listen-address=" + agent.address]
    config += ["server=/consul/%s#%d" % (agent.address, DNS_PORT), *more]
    database.start_dnsmasq(agent.host, "\n".join(config))
    wait_for("dnsmasq", lambda: "started" in agent.host.programs["dnsmasq"].log())


def wait_prompt(agent, name, expected):
    """Waits until the agent gives this response without holding the query."""
    errors = (dns.exception.Timeout,)
    wait_for(name, lambda: agent.resolve(name, seconds=0.8) == expected, errors=errors)


def restart(agent):
    agent.stop()
    agent.start()
    wait_serving(agent)


def test_no_query_waits_during_an_outage():
    with Site(2) as site:
        survivor, lost = site.servers
        agent, strict = site.start_agent(HOLDS), site.start_agent(HOLDS | STRICT)
        bounded = site.start_agent(HOLDS | {"dns_config": {"max_stale": "1s"}})
        register(survivor, "db1", ADDRESS)
        create(survivor, "primary", "patroni")
        site.wait_applied()
        survivor.extra |= STRICT
        assert survivor.reload()[0] == 200
        lost.kill()
        for one in strict, bounded, survivor:
            wait_prompt(one, KNOWN, "SERVFAIL")
            assert one.resolve("typo.node.consul") == "SERVFAIL"
        for kind in "node", "service", "query":
            assert agent.resolve("typo.%s.consul" % kind) == "NXDOMAIN"
        assert agent.resolve(KNOWN) == agent.resolve("primary.query.consul") == [ADDRESS]

        survivor.kill()
        for name in "db1.node.consul", "other.query.consul", "db1.node.dc2.consul":
            wait_prompt(agent, name, "SERVFAIL")
        assert agent.resolve(REVERSE, "PTR") == "SERVFAIL"
        assert agent.resolve(KNOWN) == [ADDRESS]

        survivor.start()
        lost.start()
        for one in agent, strict, bounded, survivor:
            wait_prompt(one, "db1.node.consul", [ADDRESS])
            wait_for("NXDOMAIN", lambda: one.resolve(REVERSE, "PTR") == "NXDOMAIN")


@pytest.mark.deep
@pytest.mark.parametrize("erased", [False, True], ids=["rebuilding", "empty"])
def test_neither_a_server_without_data_nor_the_saved_mirror_denies_a_name(erased):
    with Site(2) as site:
        agent, server = site.start_agent(HOLDS), site.servers[0]
        register(server, "db1", ADDRESS)
        site.wait_applied()
        site.servers[1].kill()
        wait_for("the loss of the leader", lambda: not server.leader())
        assert agent.resolve("typo.node.consul") == agent.resolve("typo.query.consul") == "NXDOMAIN"
        assert agent.resolve(KNOWN) == [ADDRESS]
        if erased:
            server.replace()
        else:
            restart(server)
        restart(agent)
        assert agent.resolve(KNOWN) == [ADDRESS]
        for name in "typo.node.consul", "typo.query.consul", "db1.node.consul":
            assert agent.resolve(name, seconds=60) == "SERVFAIL"


@pytest.mark.deep
def test_a_name_is_fetched_from_the_only_server_that_has_data():
    with Site(4, namespaces=True) as site:
        agent = site.start_agent(HOLDS)
        survivor, restarted = site.servers[:2]
        register(survivor, "db1", ADDRESS)
        site.wait_applied()
        for server in site.servers[1:]:
            server.kill()
        wait_for("the loss of the leader", lambda: not survivor.leader())
        agent.host.block(survivor.host)
        restarted.start()
        restart(agent)
        wait_prompt(agent, KNOWN, "SERVFAIL")
        used = r"using server: name=(\S+)"
        wait_for("the other server", lambda: re.findall(used, agent.log())[-1] == restarted.name)
        site.heal()
        wait_prompt(agent, KNOWN, [ADDRESS])


@pytest.mark.deep
def test_an_election_and_a_restart_fail_no_lookup():
    with Site(3) as site:
        agents = site.start_agent(), site.start_agent(STRICT)
        for number in range(40):
            register(site.servers[0], "db%d" % number, ADDRESS)
        site.wait_applied()
        time.sleep(10)  # The time without a leader must not count from the agents' start.
        site.wait_leader().kill()
        for number in range(40):
            agent = agents[number % 2]
            if number in (20, 21):
                restart(agent)
            assert agent.resolve("db%d.node.consul" % number) == [ADDRESS]


@pytest.mark.deep
@pytest.mark.parametrize("fault", ["leaderless", "dead", "frozen"])
def test_unknown_names_do_not_make_dnsmasq_refuse_the_primary(fault):
    """dnsmasq refuses all queries for a domain while 150 of them are waiting."""
    with Site(2, namespaces=True) as site, socket.socket(type=socket.SOCK_DGRAM) as sender:
        agent = site.start_agent()
        start_dnsmasq(agent)
        register(site.servers[0], "db1", ADDRESS)
        assert agent.resolve(KNOWN) == [ADDRESS]
        site.servers[0].kill()
        if fault == "dead":
            site.servers[1].kill()
        elif fault == "frozen":
            site.servers[1].pause()
        time.sleep(15)  # This is no election any longer.
        for step in range(32):
            for number in range(10):
                query = dns.message.make_query("host-%d-%d.node.consul" % (step, number), "A")
                sender.sendto(query.to_wire(), (agent.address, 53))
            assert dns.query.udp(dns.message.make_query(KNOWN, "A"), agent.address, 5).answer
            time.sleep(0.25)
        print("an unknown name: %s after %.3f s" % timed(agent.resolve, "typo.node.consul"))
        site.servers[1].kill()


@pytest.mark.deep
def test_an_agent_joins_by_a_short_name_with_its_own_domain_in_the_search_list():
    """The first query for the server's name reaches the agent itself, which cannot answer it."""
    with Site(1, namespaces=True) as site:
        agent = site.add_agent({"retry_join": ["first"]})
        start_dnsmasq(agent, "host-record=first.example.test," + site.servers[0].address)
        text = "nameserver %s\nsearch node.consul example.test\n" % agent.address
        pathlib.Path(site.dir, "resolv.conf").write_text(text, encoding="utf-8")
        use_resolv_conf(agent)
        agent.start()
        wait_for("the join", lambda: len(agent.get_json("/v1/agent/members")) == 2)


def test_the_next_recursor_gives_the_address_of_a_host_name():
    """The first recursor is the server, which refuses names outside its domain."""
    with Site(1) as site, name_server(site, {"pg1.test": "192.0.2.1"}):
        server = site.servers[0]
        recursors = ["%s:%d" % server.endpoint("dns"), site.network + "53"]
        agent = site.start_agent({"recursors": recursors})
        register(server, "db1", "pg1.test")
        assert agent.resolve(KNOWN) == ["192.0.2.1", "pg1.test."]
