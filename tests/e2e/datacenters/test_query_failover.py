"""Tests that prepared queries fail over to other datacenters, over HTTP and DNS, and how they
behave when links fail."""
import json
import time
import uuid

import pytest

from harness import PATIENT, wait_for
from harness.acl import MASTER, READ_CATALOG, create_policy, grant
from harness.topics.catalog import create, register
from harness.topics.federation import Federation
from harness.topics.primary_name import ACL
from harness.topics.wire import Caller, Refused
from harness.waiting import timed

# Consul waits for a silent datacenter until gossip has failed it. The default timings keep that
# from happening here.
SETTINGS = {**PATIENT, "gossip_wan": {}}


@pytest.fixture(name="sites", scope="module")
def start_sites():
    """The service "pg" has a replica in dc2 and in dc3, and none in dc1."""
    with Federation({"dc1": 1, "dc2": 1, "dc3": 1}, SETTINGS) as sites:
        sites["dc1"].start_agent()
        sites.strict = sites["dc1"].start_agent({"dns_config": {"max_stale": "1s"}})
        for number in (2, 3):
            register(
                sites["dc%d" % number].servers[0],
                "r%d" % number,
                "10.%d.0.1" % number,
                "pg",
                ["replica"],
            )
        yield sites


def clients(sites):
    return sites["dc1"].servers + sites["dc1"].agents[:1]


def execute(agent, name, parameters=""):
    status, _, text = agent.request("GET", "/v1/query/%s/execute%s" % (name, parameters))
    if status != 200:
        return status
    found = json.loads(text)
    return (
        found["Datacenter"],
        found["Failovers"],
        sorted(entry["Node"]["Address"] for entry in found["Nodes"]),
    )


def expect(sites, name, wanted):
    for agent in clients(sites):
        wait_for(
            "%s to be %s on %s" % (name, wanted, agent.name),
            lambda: agent.resolve(name + ".consul") == wanted,
            30,
        )


def test_targets_are_a_list_of_datacenters(sites):
    server, targets = sites["dc1"].servers[0], [
        {"Peer": "", "Datacenter": name} for name in ("unknown", "dc3", "dc2")
    ]
    query = create(server, "targets", "pg", Failover={"Targets": targets})
    assert server.get_json("/v1/query/" + query)[0]["Service"]["Failover"] == {
        "NearestN": 0,
        "Datacenters": None,
        "Targets": targets,
    }
    expect(sites, "targets.query", ["10.3.0.1"])
    assert execute(server, "targets") == ("dc3", 1, ["10.3.0.1"])


def test_failover_goes_down_the_list_and_back(sites):
    servers = sites.servers()
    create(
        servers[0],
        "down",
        "down",
        Tags=["!master"],
        Failover={"Datacenters": ["unknown", "dc1", "dc2", "dc3"]},
    )
    for number, server in enumerate(servers, 1):
        register(server, "d", "10.%d.1.1" % number, "down", [])
        register(server, "m", "10.%d.1.2" % number, "down")
    for changed, status, number in (
        (1, "warning", 1),
        (1, "critical", 2),
        (2, "critical", 3),
        (2, "passing", 2),
        (1, "passing", 1),
    ):
        register(servers[changed - 1], "d", "10.%d.1.1" % changed, "down", [], status)
        expect(sites, "down.query", ["10.%d.1.1" % number])
        for agent in clients(sites):
            assert execute(agent, "down") == ("dc%d" % number, number - 1, ["10.%d.1.1" % number])
            assert agent.resolve("down.query.consul", "SRV") == [
                "1 1 5432 d.node.dc%d.consul." % number
            ]


def test_a_changed_definition_applies_to_the_other_datacenter(sites):
    server = sites["dc1"].servers[0]
    query = create(server, "changed", "pg", Failover={"Datacenters": ["dc2"]})
    expect(sites, "changed.query", ["10.2.0.1"])
    server.call(
        "PUT",
        "/v1/query/" + query,
        {
            "Name": "changed",
            "Service": {"Service": "pg", "Tags": ["none"], "Failover": {"NearestN": 9}},
        },
    )
    expect(sites, "changed.query", "NXDOMAIN")
    assert execute(server, "changed")[1:] == (2, [])
    # The entry of the old definition now fails, which must not make dc2 count as unreachable.
    register(sites["dc2"].servers[0], "r2", "10.2.0.1", "pg", ["replica", "woken"])
    time.sleep(0.5)
    assert [agent.resolve("changed.query.consul") for agent in clients(sites)] == ["NXDOMAIN"] * 2


def test_a_query_of_another_datacenter_fails_over_from_there(sites):
    create(
        sites["dc2"].servers[0],
        "theirs-",
        "${name.suffix}",
        {"Template": {"Type": "name_prefix_match"}},
        Failover={"NearestN": 2},
    )
    register(sites["dc1"].servers[0], "h1", "10.1.2.1", "here")
    register(sites["dc3"].servers[0], "t3", "10.3.2.1", "third")
    for name, number, address in (
        ("pg", 2, "10.2.0.1"),
        ("here", 1, "10.1.2.1"),
        ("third", 3, "10.3.2.1"),
    ):
        expect(sites, "theirs-%s.query.dc2" % name, [address])
        for agent in clients(sites):
            assert execute(agent, "theirs-" + name, "?dc=dc2")[::2] == ("dc%d" % number, [address])
            assert agent.resolve("theirs-%s.query.dc2.consul" % name, "SRV")[0].endswith(
                ".node.dc%d.consul." % number
            )
    expect(sites, "theirs-pg.query", "NXDOMAIN")
    expect(sites, "theirs-pg.query.dc9", "NXDOMAIN")


def test_dns_needs_no_round_trip_after_the_first_request(sites):
    create(sites["dc1"].servers[0], "mirrored", "pg", Failover={"Datacenters": ["dc2"]})
    expect(sites, "mirrored.query", ["10.2.0.1"])
    sites.delay(0.3)
    try:
        for agent in clients(sites):
            assert (
                min(
                    timed(lambda: agent.resolve("mirrored.query.consul", "AAAA"))[1]
                    for _ in range(10)
                )
                < 0.15
            )
    finally:
        sites.delay(0)


def test_an_unreachable_datacenter_is_skipped_or_cached_but_never_empty(sites):
    server, agent = clients(sites)
    for name, datacenters in (
        ("used", ["dc2", "dc3"]),
        ("new", ["dc2", "dc3"]),
        ("known", ["dc2"]),
        ("unknown", ["dc2"]),
    ):
        create(server, name, "pg", Failover={"Datacenters": datacenters})
    for name in ("used", "known"):
        expect(sites, name + ".query", ["10.2.0.1"])
    assert sites.strict.resolve("known.query.consul") == ["10.2.0.1"]
    sites.cut("dc1", "dc2")
    try:
        # It takes six seconds to find the link dead, and these requests must not wait for that.
        found, seconds = timed(lambda: execute(agent, "new"))
        assert found == ("dc3", 2, ["10.3.0.1"]) and seconds < 4
        found, seconds = timed(lambda: agent.resolve("new.query.consul"))
        assert found == ["10.3.0.1"] and seconds < 4
        assert execute(agent, "known") == 500
        expect(sites, "used.query", ["10.3.0.1"])
        for client in (server, agent):
            assert client.resolve("known.query.consul") == ["10.2.0.1"]
            assert client.resolve("unknown.query.consul") == "SERVFAIL"
            assert min(timed(lambda: execute(client, "used"))[1] for _ in range(5)) < 0.9
        wait_for(
            "max_stale to apply",
            lambda: sites.strict.resolve("known.query.consul") == "SERVFAIL",
            30,
        )
        with pytest.raises(Refused, match="failover to datacenter 'dc2' failed"):
            Caller(server)("PreparedQuery.Execute", QueryIDOrName="known")
    finally:
        sites.heal()
    for name in ("used", "unknown"):
        expect(sites, name + ".query", ["10.2.0.1"])


def test_the_stored_token_and_wan_addresses_apply_in_a_failover():
    """The anonymous token may read nothing, so only the query's token can find the instance."""
    each = {
        "dc1": {"translate_wan_addrs": True},
        "dc2": {"acl": {**ACL, "tokens": {"agent": MASTER, "initial_management": MASTER}}},
    }
    with Federation({"dc1": 1, "dc2": 1}, PATIENT, each, links=False) as sites:
        here, there = sites.servers()
        sites["dc1"].start_agent()
        wait_for(
            "the management token", lambda: there.request("GET", "/v1/acl/tokens")[0] == 200, 60
        )
        there.call(
            "PUT",
            "/v1/catalog/register",
            {
                "Node": "r2",
                "Address": "10.2.0.1",
                "TaggedAddresses": {"wan": "192.0.2.1"},
                "Service": {"Service": "pg"},
            },
        )
        create(here, "with", "pg", {"Token": grant(there, READ_CATALOG)}, Failover={"NearestN": 1})
        create(here, "without", "pg", Failover={"NearestN": 1})
        expect(sites, "with.query", ["192.0.2.1"])
        expect(sites, "without.query", "NXDOMAIN")
        for agent in clients(sites):
            assert [execute(agent, name) for name in ("with", "without")] == [
                ("dc2", 1, ["192.0.2.1"]),
                ("dc2", 1, []),
            ]


def test_a_failover_follows_the_lock_of_the_other_datacenter():
    with Federation({"dc1": 1, "dc2": 1}, PATIENT, links=False) as sites:
        sites["dc1"].start_agent()
        there = sites["dc2"].servers[0]
        create(sites["dc1"].servers[0], "lock", "pg", Tags=["primary"], Failover={"NearestN": 1})
        sessions = {}
        for member in (1, 2):
            node = {"Node": "n%d" % member, "Address": "10.0.0.%d" % member}
            there.call(
                "PUT",
                "/v1/catalog/register",
                {
                    **node,
                    "Service": {
                        "Service": "pg",
                        "ID": "pg/m%d" % member,
                        "Address": node["Address"],
                        "Port": 5432,
                        "Tags": ["primary"],
                    },
                },
            )
            sessions[member] = there.call(
                "PUT",
                "/v1/session/create",
                {
                    "Name": "pg-m%d" % member,
                    "Node": node["Node"],
                    "TTL": "600s",
                    "Checks": [],
                    "Behavior": "delete",
                    "LockDelay": "0s",
                },
            )["ID"]
            there.call(
                "PUT",
                "/v1/kv/service/pg/members/m%d?acquire=%s" % (member, sessions[member]),
                {
                    "conn_url": "postgres://%s:5432/postgres" % node["Address"],
                    "state": "running",
                    "role": "primary",
                },
            )
        for member in (1, 2):
            assert there.call(
                "PUT", "/v1/kv/service/pg/leader?acquire=" + sessions[member], "m%d" % member
            )
            expect(sites, "lock.query", ["10.0.0.%d" % member])
            assert execute(sites["dc1"].agents[0], "lock") == ("dc2", 1, ["10.0.0.%d" % member])
            there.call("PUT", "/v1/session/destroy/" + sessions[member])


def test_a_secondary_without_token_replication_fetches_the_stored_token():
    """The tokens are created after the queries, so each is first missed when its query is
    executed."""
    each = {
        "dc1": {"acl": {**ACL, "tokens": {"agent": MASTER, "initial_management": MASTER}}},
        "dc2": {"acl": ACL},
    }
    federation = Federation(
        {"dc1": 1, "dc2": 1}, {**PATIENT, "primary_datacenter": "dc1"}, each, links=False
    )
    for site in federation.datacenters.values():
        site.token = MASTER
    with federation as sites:
        primary, server = sites.servers()
        agent = sites["dc2"].start_agent({"acl": ACL})
        wait_for("the management token", lambda: server.request("GET", "/v1/query")[0] == 200, 60)
        register(server, "r", "10.2.0.1", "pg")
        policy = create_policy(primary, READ_CATALOG)
        ways = {
            "server": lambda: server.resolve("server.query.consul") == ["10.2.0.1"],
            "agent": lambda: agent.resolve("agent.query.consul") == ["10.2.0.1"],
            "http": lambda: execute(agent, "http") == ("dc2", 0, ["10.2.0.1"]),
        }
        secrets = {name: str(uuid.uuid4()) for name in ways}
        for name, secret in secrets.items():
            create(server, name, "pg", {"Token": secret})
        for name, works in ways.items():
            primary.call(
                "PUT", "/v1/acl/token", {"SecretID": secrets[name], "Policies": [{"ID": policy}]}
            )
            wait_for("the query through " + name, works, 30)
