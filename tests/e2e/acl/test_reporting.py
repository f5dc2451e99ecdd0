"""Tests that what an agent has accepted reaches the catalog, and only with a token that may write
it."""
import json
import socket

import pytest

from harness import wait_for
from harness.acl import grant, revoke, status
from secured import closed, start_agent


@pytest.fixture(scope="module")
def cluster():
    with closed(1, log_level="info") as one:
        start_agent(one)
        yield one


def writer(server, name, more=""):
    return grant(server, 'service "%s" { policy = "write" }\n%s' % (name, more))


def listed(server, service):
    return {
        check["CheckID"]: check["Status"]
        for check in server.get_json("/v1/health/checks/" + service)
    }


def unreported(agent):
    return next(
        gauge["Value"]
        for gauge in agent.get_json("/v1/agent/metrics")["Gauges"]
        if gauge["Name"].endswith("checks.unreported")
    )


def test_changes_reach_the_catalog_after_a_token_is_replaced(cluster):
    server = cluster.servers[0]
    for agent in (cluster.agents[0], server):
        old, new = writer(server, "ttl"), writer(server, "ttl")
        agent.call(
            "PUT",
            "/v1/agent/service/register",
            {"Name": "ttl", "Check": {"TTL": "1h", "Status": "passing"}},
            token=old,
        )
        revoke(server, old)
        for verb, expected in (("fail", "critical"), ("pass", "passing")):
            agent.call("PUT", "/v1/agent/check/%s/service:ttl" % verb, token=new)
            wait_for(expected, lambda: listed(server, "ttl") == {"service:ttl": expected}, 30)
        agent.call("PUT", "/v1/agent/service/deregister/ttl", token=new)
        wait_for("the removal", lambda: not listed(server, "ttl"), 30)


def test_the_agents_token_reports_a_check_whose_token_is_deleted(cluster):
    server, agent = cluster.servers[0], cluster.agents[0]
    secret = writer(server, "tcp")
    with socket.create_server((agent.address, 0)) as listener:
        agent.call(
            "PUT",
            "/v1/agent/service/register",
            {"Name": "tcp", "Check": {"TCP": "%s:%d" % listener.getsockname(), "Interval": "1s"}},
            token=secret,
        )
        wait_for(
            "the first result", lambda: listed(server, "tcp") == {"service:tcp": "passing"}, 30
        )
        revoke(server, secret)
    wait_for("the failure", lambda: listed(server, "tcp") == {"service:tcp": "critical"}, 30)


def test_a_check_is_reported_with_its_own_token_and_counted_on_failure(cluster):
    server, agent = cluster.servers[0], cluster.servers[0]
    checks = [
        {"id": name, "name": name, "service_id": "own", "ttl": "1h", "token": token}
        for name, token in (("allowed", writer(server, "own")), ("denied", writer(server, "other")))
    ]
    assert unreported(agent) == 0
    cluster.extra.update(services=[{"name": "own", "token": writer(server, "own")}], checks=checks)
    try:
        assert agent.reload()[0] == 200
        wait_for("the warning", lambda: "failed to report a critical check" in agent.log(), 30)
        wait_for("the other check", lambda: listed(server, "own") == {"allowed": "critical"}, 30)
        assert unreported(agent) == 1
    finally:
        del cluster.extra["services"], cluster.extra["checks"]
        agent.reload()
    assert unreported(agent) == 0


def test_an_agent_refuses_reserved_ids_and_ids_of_other_services(cluster):
    server, agent = cluster.servers[0], cluster.agents[0]
    web = writer(server, "web")
    agent.call(
        "PUT",
        "/v1/agent/service/register",
        {"Name": "db", "Check": {"CheckID": "primary", "TTL": "1h"}},
    )
    for code, body in (
        (400, {"Name": "web", "ID": "Consul"}),
        (400, {"Name": "web", "Check": {"CheckID": "serfHealth", "TTL": "1h"}}),
        (400, {"Name": "web", "Tags": ["x" * 600000]}),
        (403, {"Name": "web", "ID": "DB"}),
        (403, {"Name": "web", "Check": {"CheckID": "PRIMARY", "TTL": "1h"}}),
    ):
        assert status(agent, "/v1/agent/service/register", web, "PUT", json.dumps(body)) == code
    assert (
        status(
            agent, "/v1/agent/check/register", None, "PUT", '{"Name": "SERFHEALTH", "TTL": "1h"}'
        )
        == 400
    )
    assert "web" not in agent.get_json("/v1/agent/services")


def test_a_name_in_another_case_cannot_join_a_service(cluster):
    server = cluster.servers[0]
    server.call(
        "PUT",
        "/v1/catalog/register",
        {"Node": "ext", "Address": "10.0.0.1", "Service": {"Service": "pg"}},
    )

    def register(name, token):
        body = {
            "Node": "ext",
            "SkipNodeUpdate": True,
            "Service": {"ID": "new-" + name, "Service": name},
        }
        return status(server, "/v1/catalog/register", token, "PUT", json.dumps(body))

    broad = grant(
        server, 'service_prefix "" { policy = "write" }\nservice "absent" { policy = "read" }'
    )
    assert register("PG", writer(server, "PG")) == 403
    assert register("Absent", broad) == 403
    assert register("PG", broad) == 200


def test_a_local_alias_shows_only_what_its_token_may_read(cluster):
    server, agent = cluster.servers[0], cluster.agents[0]
    agent.call("PUT", "/v1/agent/service/register", {"Name": "hidden", "Check": {"TTL": "1h"}})
    agent.call("PUT", "/v1/agent/check/warn/service:hidden?note=confidential")
    node = 'node_prefix "" { policy = "read" }\n'
    for rules, expected in (
        (node, "could not be found"),
        (node + 'service "hidden" { policy = "read" }', "confidential"),
    ):
        agent.call(
            "PUT",
            "/v1/agent/service/register",
            {"Name": "alias", "Check": {"AliasService": "hidden"}},
            token=writer(server, "alias", rules),
        )
        wait_for(
            expected,
            lambda: expected in agent.get_json("/v1/agent/checks")["service:alias"]["Output"],
            30,
        )


def test_an_agent_syncs_a_node_that_is_larger_than_a_response(cluster):
    server, agent = cluster.servers[0], cluster.agents[0]
    # The catalog copies the tags into each check. The checks sort after the records that are added
    # below.
    agent.call(
        "PUT",
        "/v1/agent/service/register",
        {"Name": "zz", "Tags": ["x" * 400000], "Checks": [{"TTL": "1h", "Status": "passing"}] * 3},
    )
    wait_for("its checks", lambda: len(listed(server, "zz")) == 3, 30)
    agent.kill()
    for number in range(36):
        server.call(
            "PUT",
            "/v1/catalog/register",
            {
                "Node": agent.name,
                "SkipNodeUpdate": True,
                "Service": {"ID": "s %d" % number, "Service": "large", "Tags": ["x" * 250000]},
                "Check": {"Name": "c&%d" % number, "Notes": "x" * 250000},
            },
        )
    agent.start()
    wait_for(
        "the agent", lambda: agent.request("PUT", "/v1/agent/check/fail/service:zz:3")[0] == 200, 60
    )
    wait_for("the failure", lambda: listed(server, "zz")["service:zz:3"] == "critical", 60)
    wait_for(
        "the other records to be removed",
        lambda: not any(
            check["CheckID"].startswith("c&")
            for check in server.get_json("/v1/health/node/" + agent.name)
        ),
        60,
    )
