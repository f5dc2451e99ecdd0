"""Tests that `status` and `doctor` report an alias that leads to no address. An alias is a service
whose address is another name in the DNS domain."""
import pytest

from harness import Site
from harness.acl import grant
from harness.topics.catalog import create
from harness.topics.doctor import OF_LOAD, acl, findings, finds, pair
from harness.topics.patroni_records import wait_ties

BLUE = "master.blue.service.consul"


@pytest.fixture(name="server", scope="module")
def start_server():
    with Site(1, acl() | {"alt_domain": "example.test"}) as site:
        server = site.servers[0]
        wait_ties(server)
        pair(server, "blue")
        create(server, "lookup", "blue", Tags=["master"])
        yield server


def register(server, target, node_address="127.0.0.1"):
    service = {"Service": "shop", "Tags": ["master"], "Address": target}
    body = {"Node": "aliases", "Address": node_address, "Service": service}
    server.call("PUT", "/v1/catalog/register", body)


def problems(server, query="", token=None):
    status = server.call("GET", "/v1/operator/status" + query, token=token)
    return [one["Summary"] for one in status["Problems"] if one.get("Code") not in OF_LOAD]


@pytest.mark.parametrize(
    "target",
    [
        "master.green.service.consul",
        "Master.Green.service.dc1.CONSUL.",
        "master.green.service.example.test",
        "mastre.blue.service.consul",
        "master.blue.consul",
        "gone.node.consul",
    ],
)
def test_an_alias_without_an_address_is_reported(server, target):
    register(server, target)
    summary = "The alias shop leads to %s, which has no address." % target
    assert finds(server, "alias-unresolved")["alias-unresolved"]["Summary"] == summary
    assert problems(server) == [summary] and problems(server, "?cluster=blue") == []
    assert server.cli("status").returncode == 1


@pytest.mark.parametrize(
    "target",
    [BLUE, "lookup.query.consul", "master.green.service.dc2.consul", "db.example.com", "myconsul"],
)
def test_a_name_that_has_an_address_or_that_others_resolve_is_not_reported(server, target):
    register(server, target)
    assert "alias-unresolved" not in findings(server) and problems(server) == []


def test_the_address_of_the_node_can_be_the_target(server):
    register(server, "", node_address="master.green.service.consul")
    finds(server, "alias-unresolved")


def test_a_token_that_may_not_read_the_alias_learns_only_that_there_is_a_problem(server):
    register(server, "master.green.service.consul")
    token = grant(server, 'operator = "read" node_prefix "" { policy = "read" }')
    (summary,) = problems(server, token=token)
    assert "shop" not in summary and "green" not in summary


def test_an_alias_is_found_behind_many_other_services(server):
    server.call("PUT", "/v1/catalog/register", {"Node": "a", "Address": "10.0.0.9"})
    for batch in range(20):
        services = [{"ID": "%d-%d" % (batch, n), "Service": "web"} for n in range(60)]
        operations = [{"Service": {"Verb": "set", "Node": "a", "Service": s}} for s in services]
        server.call("PUT", "/v1/txn", operations)
    register(server, "master.green.service.consul")
    finds(server, "alias-unresolved")
    assert len(problems(server)) == 1
    register(server, "", node_address="master.red.service.consul")
    assert problems(server) == [
        "The alias shop leads to master.red.service.consul, which has no address."
    ]
    register(server, BLUE)
    finds(server, "")
    assert problems(server) == []
