"""Tests prepared queries in one datacenter: on a client agent, with ACLs, through RPC and in
snapshots. tests/conformance/http-query and dns-query compare a server's responses with Consul's."""
import json

import dns.edns
import dns.message
import dns.query
import pytest

from harness import DNS_PORT, PATIENT, Site, wait_for
from harness.acl import MASTER, READ_CATALOG, create_policy
from harness.topics.catalog import create, register, wait_serving
from harness.topics.primary_name import ACL, Patroni
from harness.topics.wire import Caller, Refused, archive

pytestmark = pytest.mark.default


@pytest.fixture(name="cluster", scope="module")
def start_cluster():
    """DNS uses the anonymous token, which may read the nodes and all services but "secret"."""
    settings = {
        **PATIENT,
        "session_ttl_min": "1s",
        "acl": {**ACL, "tokens": {"agent": MASTER, "initial_management": MASTER}},
    }
    with Site(1, settings) as cluster:
        server = cluster.servers[0]
        wait_for(
            "the management token", lambda: server.request("GET", "/v1/acl/tokens")[0] == 200, 60
        )
        policy = create_policy(server, READ_CATALOG + ' service "secret" { policy = "deny" }')
        server.call(
            "PUT",
            "/v1/acl/token/00000000-0000-0000-0000-000000000002",
            {"Policies": [{"ID": policy}]},
        )
        # It must not freeze results.
        cluster.start_agent({"acl": ACL, "dns_config": {"use_cache": True}})
        yield cluster


def expect(cluster, name, wanted):
    """Waits for less time than a mirror's blocking query lasts, so a change must wake that
    query."""
    for agent in cluster.servers + cluster.agents:
        wait_for(
            "%s to be %s on %s" % (name, wanted, agent.name),
            lambda: agent.resolve(name + ".query.consul") == wanted,
            20,
        )


def nodes(agent, name):
    return sorted(
        entry["Node"]["Node"] for entry in agent.get_json("/v1/query/%s/execute" % name)["Nodes"]
    )


def test_an_agent_follows_the_catalog_and_the_definition(cluster):
    server, agent = cluster.servers[0], cluster.agents[0]
    register(server, "f1", "10.1.0.1", "first", ["replica"])
    register(server, "f2", "10.1.0.2", "second", ["replica"])
    expect(cluster, "follow", "NXDOMAIN")
    query = create(agent, "Follow", "First", Tags=["replica"])
    expect(cluster, "follow", ["10.1.0.1"])
    register(server, "f1", "10.1.0.1", "first", ["replica"], "critical")
    expect(cluster, "follow", "NXDOMAIN")
    agent.call("PUT", "/v1/query/" + query, {"Name": "follow", "Service": {"Service": "second"}})
    expect(cluster, "follow", ["10.1.0.2"])
    register(server, "f3", "10.1.0.3", "second")
    expect(cluster, "follow", ["10.1.0.2", "10.1.0.3"])
    assert agent.resolve("follow.query.consul", "SRV") == [
        "1 1 5432 f2.node.dc1.consul.",
        "1 1 5432 f3.node.dc1.consul.",
    ]
    assert agent.request("DELETE", "/v1/query/" + query)[0] == 200
    expect(cluster, "follow", "NXDOMAIN")


def test_a_query_for_the_primary_follows_the_lock(cluster):
    pg = Patroni(cluster, "locked")
    create(
        pg.server,
        "lock-",
        "locked",
        {"Template": {"Type": "name_prefix_match"}},
        Tags=["${name.suffix}"],
    )
    expect(cluster, "lock-primary", ["10.0.0.1", "10.0.0.2"])
    for member in (1, 2):
        pg.lead(member)
        expect(cluster, "lock-primary", ["10.0.0.%d" % member])
        assert nodes(cluster.agents[0], "lock-Master") == ["locked-n%d" % member]
        pg.expire(member)


def test_ignoring_checks_does_not_bring_back_a_former_primary(cluster):
    pg = Patroni(cluster, "declared", declared=True)
    pg.lead(2)
    create(pg.server, "declared", "declared", IgnoreCheckIDs=["_patroni_leader_lock:leader"])
    expect(cluster, "declared", ["10.0.0.2"])


def test_the_stored_token_applies_on_an_agent_until_it_is_deleted(cluster):
    server = cluster.servers[0]
    register(server, "s1", "10.2.0.1", "secret")
    token = server.call(
        "PUT", "/v1/acl/token", {"Policies": [{"ID": create_policy(server, READ_CATALOG)}]}
    )
    create(server, "with", "secret", {"Token": token["SecretID"]})
    create(server, "without", "secret")
    expect(cluster, "with", ["10.2.0.1"])
    expect(cluster, "without", "NXDOMAIN")
    assert server.request("DELETE", "/v1/acl/token/" + token["AccessorID"])[0] == 200
    expect(cluster, "with", "SERVFAIL")
    assert server.request("GET", "/v1/query/with/execute")[::2] == (403, b"ACL not found")


def test_an_agent_sorts_for_itself_and_for_each_client(cluster):
    server, agent = cluster.servers[0], cluster.agents[0]
    for number in (1, 2, 3):
        register(server, "near%d" % number, "10.3.0.%d" % number, "near")
    agent.call("PUT", "/v1/agent/service/register", {"Name": "near", "Address": "10.3.0.9"})
    create(server, "by-ip", "near", Near="_ip")
    create(server, "by-agent", "near", Near="_agent")

    def first(name, subnet):
        question = dns.message.make_query(
            name + ".query.consul", "A", use_edns=0, options=[dns.edns.ECSOption(subnet, 32)]
        )
        return {
            dns.query.udp(question, agent.address, 15, DNS_PORT, one_rr_per_rrset=True)
            .answer[0][0]
            .address
            for _ in range(12)
        }

    wait_for("the agent's own instance", lambda: first("by-agent", "10.3.0.1") == {"10.3.0.9"}, 30)
    assert (
        agent.get_json("/v1/query/by-agent/execute?limit=1")["Nodes"][0]["Node"]["Node"]
        == agent.name
    )
    for subnet in ("10.3.0.1", "10.3.0.3"):
        assert first("by-ip", subnet) == {subnet}
    assert len(first("by-ip", "10.9.9.9")) > 1


def test_a_query_ends_with_a_session_that_a_check_ends(cluster):
    server = cluster.servers[0]
    register(server, "owner", "10.4.0.1", "owned")
    session = server.call(
        "PUT",
        "/v1/session/create",
        {"Node": "owner", "NodeChecks": [], "ServiceChecks": [{"ID": "pg"}]},
    )["ID"]
    query = create(server, "", "owned", {"Session": session}, IgnoreCheckIDs=["pg"])
    expect(cluster, query, ["10.4.0.1"])
    register(server, "owner", "10.4.0.1", "owned", status="critical")
    expect(cluster, query, "NXDOMAIN")
    assert server.request("GET", "/v1/query/" + query)[0] == 404


def test_query_calls_of_consul_agents_and_servers_work(cluster):
    server = cluster.servers[0]
    call = Caller(server)
    for number in (1, 2):
        register(server, "r%d" % number, "10.5.0.%d" % number, "rpc")
    query = {
        "Name": "rpc",
        "Service": {"Service": "rpc", "Near": "_ip", "Tags": []},
        "DNS": {"TTL": "3s"},
    }
    query["ID"] = call("PreparedQuery.Apply", Op="create", Query=query, Token=MASTER)
    assert call("PreparedQuery.Apply", Op="update", Query=query, Token=MASTER) == query["ID"]
    stored = call("PreparedQuery.Get", QueryID=query["ID"], Token=MASTER)["Queries"][0]
    assert (stored["Service"]["Tags"], stored["Service"]["NodeMeta"]) == ([], None)
    assert stored in call("PreparedQuery.List", Token=MASTER)["Queries"]
    assert call("PreparedQuery.Explain", QueryIDOrName="RPC", Token=MASTER)["Query"] == stored
    for number in (1, 2):
        found = call(
            "PreparedQuery.Execute",
            QueryIDOrName="rpc",
            Limit=1,
            Connect=False,
            Source={"Ip": "10.5.0.%d" % number},
        )
        assert ([entry["Node"]["Node"] for entry in found["Nodes"]], found["DNS"]) == (
            ["r%d" % number],
            {"TTL": "3s"},
        )
    found = call("PreparedQuery.ExecuteRemote", Query=stored, Limit=-1)
    assert (len(found["Nodes"]), found["Datacenter"]) == (2, "dc1")
    with pytest.raises(Refused, match="ACL not found"):
        call("PreparedQuery.ExecuteRemote", Query={**stored, "Token": "unknown"})
    with pytest.raises(Refused, match="Permission denied"):
        call("PreparedQuery.Apply", Op="delete", Query={"ID": query["ID"]})
    call("PreparedQuery.Apply", Op="delete", Query={"ID": query["ID"]}, Token=MASTER)
    for method, body in (("Get", {"QueryID": query["ID"]}), ("Execute", {"QueryIDOrName": "rpc"})):
        with pytest.raises(Refused, match="^Query not found$"):
            call("PreparedQuery." + method, **body)


def test_a_template_has_escapes_and_blanks_as_in_consul(cluster):
    server = cluster.servers[0]
    create(
        server,
        "escape",
        "s",
        {"Template": {"Type": "name_prefix_match", "Regexp": "(e)"}},
        Tags=["a$$b", "$${x}", "a$", "$$${name.full}", "${ match( 1 ) }"],
    )
    assert server.get_json("/v1/query/escaped/explain")["Query"]["Service"]["Tags"] == [
        "a$b",
        "${x}",
        "a$",
        "$escaped",
        "e",
    ]


@pytest.mark.parametrize(
    "body, error",
    [
        ({"Name": "x" * 1025}, "too large"),
        ({"Service": {"Service": "s", "Tags": ["t"] * 257}}, "too large"),
        (
            {"Service": {"Service": "s", "Failover": {"Targets": [{"Peer": "p"}]}}},
            "Failover.Targets with a Peer, Partition or Namespace is not supported",
        ),
        (
            {
                "Service": {
                    "Service": "s",
                    "Failover": {"Targets": [{"Datacenter": "dc2", "Partition": "p"}]},
                }
            },
            "is not supported",
        ),
        (
            {"Template": {"Type": "name_prefix_match"}, "Service": {"Service": "${match(1) + 1}"}},
            "Bad evaluation",
        ),
        ({"Session": "short"}, "invalid session"),
    ],
)
def test_a_definition_that_cannot_be_honoured_changes_nothing(cluster, body, error):
    server = cluster.servers[0]
    before = server.get_json("/v1/query")
    status, _, text = server.request(
        "POST", "/v1/query", json.dumps({"Name": "bad", "Service": {"Service": "s"}, **body})
    )
    assert status == 500 and error in text.decode()
    assert server.get_json("/v1/query") == before


def test_an_agent_outlasts_an_outage_and_a_restart_during_it(cluster):
    server, agent = cluster.servers[0], cluster.agents[0]
    register(server, "o1", "10.6.0.1", "outage")
    create(server, "outage", "outage")
    expect(cluster, "outage", ["10.6.0.1"])
    server.kill()
    assert agent.resolve("outage.query.consul") == ["10.6.0.1"]
    agent.stop()
    agent.start()
    wait_serving(agent)
    assert agent.resolve("outage.query.consul") == ["10.6.0.1"]
    server.start()
    wait_for("the server", lambda: server.request("GET", "/v1/query")[0] == 200, 60)
    register(server, "o1", "10.6.0.2", "outage")
    expect(cluster, "outage", ["10.6.0.2"])


def test_snapshots_replace_the_queries_in_both_formats():
    with Site(1, PATIENT) as cluster:
        server = cluster.servers[0]
        register(server, "db", "10.7.0.1", "pg")
        session = server.call("PUT", "/v1/session/create", {"Node": "db", "Checks": []})["ID"]
        create(server, "bound", "pg", {"Session": session}, Tags=[], NodeMeta={})
        create(
            server,
            "",
            "${name.full}",
            {"Template": {"Type": "name_prefix_match", "Regexp": "(.*?)"}, "Token": "t"},
        )

        def definitions():
            return [{**query, "ModifyIndex": 0} for query in server.get_json("/v1/query")]

        before = definitions()
        for data in [
            server.request("GET", "/v1/snapshot" + query)[2] for query in ("", "?format=consul")
        ]:
            create(server, "later", "pg")
            server.call(
                "DELETE", "/v1/query/" + next(one["ID"] for one in before if one["Session"])
            )
            index = int(server.request("GET", "/v1/query")[1]["X-Consul-Index"])
            status, _, report = server.request("PUT", "/v1/snapshot", data)
            assert status == 200 and b"Left out" not in report
            assert (
                definitions() == before
                and int(server.request("GET", "/v1/query")[1]["X-Consul-Index"]) > index
            )
            assert [nodes(server, name) for name in ("bound", "pg", "later")] == [
                ["db"],
                ["db"],
                [],
            ]
        assert b"From Consul: 2 prepared queries" in report
        foreign = {
            "ID": session,
            "Name": "hil",
            "Template": {"Type": "name_prefix_match"},
            "Service": {"Service": "${1 + 1}"},
        }
        assert (
            b"Left out: 1 prepared queries"
            in server.request("PUT", "/v1/snapshot", archive([(7, foreign)]))[2]
        )
        assert server.get_json("/v1/query") == []


@pytest.mark.parametrize(
    "failover",
    [
        {"Targets": [{"Datacenter": "dc2"}], "NearestN": 1},
        {"Targets": [{"Datacenter": "dc2"}], "Datacenters": ["dc3"]},
        {"Targets": ["dc2"]},
        {"Targets": [{"Datacenter": 2}]},
    ],
)
def test_malformed_failover_targets_are_refused(cluster, failover):
    assert (
        cluster.servers[0].request(
            "POST", "/v1/query", json.dumps({"Service": {"Service": "s", "Failover": failover}})
        )[0]
        == 400
    )
