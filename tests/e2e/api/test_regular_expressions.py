"""Tests that a regular expression which backtracks too much fails its request, and never counts as
one that does not match."""
import urllib.parse

import pytest

from harness import Site, wait_for

HARD = "a" * 40 + "-b"
PATTERN = "a(a+)+$"


@pytest.fixture(scope="module", name="server")
def one_server():
    with Site(size=1) as site:
        server = site.wait_leader()
        service = {"Name": HARD, "Check": {"TTL": "1h"}}
        server.call("PUT", "/v1/agent/service/register", service)
        wait_for("the check", lambda: server.get_json("/v1/health/checks/" + HARD))
        yield server


def expect_failure(server, path):
    status, _, text = server.request("GET", path)
    assert status == 500 and b"too much backtracking" in text, (status, text)


@pytest.mark.parametrize("operator", ["matches", "not matches"])
@pytest.mark.parametrize(
    "path, selector",
    [
        ("agent/services", "Service"),
        ("agent/checks", "ServiceName"),
        ("catalog/services", "ServiceName"),
        ("catalog/service/" + HARD, "ServiceName"),
        ("catalog/node/{node}", "Service"),
        ("health/service/" + HARD, "Service.Service"),
        ("health/state/any", "ServiceName"),
    ],
)
def test_a_filter_fails(server, path, selector, operator):
    start = "/v1/%s?filter=" % path.format(node=server.name)
    expect_failure(server, start + urllib.parse.quote(f"{selector} {operator} `{PATTERN}`"))
    assert HARD in str(server.get_json(start + urllib.parse.quote(f"{selector} matches `.+-b`")))


def test_a_filter_fails_in_a_later_chunk_of_a_listing(server):
    for first in range(0, 1280, 64):
        nodes = [{"Node": "n%d" % (first + i), "Address": "192.0.2.1"} for i in range(64)]
        server.call("PUT", "/v1/txn", [{"Node": {"Verb": "set", "Node": node}} for node in nodes])
    server.call("PUT", "/v1/catalog/register", {"Node": "z" + HARD, "Address": "192.0.2.1"})
    expression = urllib.parse.quote(f"Node matches `{PATTERN}`")
    expect_failure(server, "/v1/catalog/nodes?filter=" + expression)


def test_a_query_template_resolves_a_name_on_which_a_filter_fails(server):
    template = {"Type": "name_prefix_match", "Regexp": PATTERN}
    query = {"Name": "a", "Template": template, "Service": {"Service": "s-${match(1)}"}}
    server.call("POST", "/v1/query", query)
    assert server.get_json("/v1/query/aaa/execute")["Service"] == "s-aa"
    assert server.get_json("/v1/query/%s/execute" % HARD)["Service"] == "s-"
    assert server.get_json("/v1/query/%saa/execute" % HARD)["Service"] == "s-a"


def test_a_query_template_fails(server):
    template = {"Type": "name_prefix_match", "Regexp": "(?:a*){300}$"}
    query = {"Name": "b", "Template": template, "Service": {"Service": "s"}}
    server.call("POST", "/v1/query", query)
    expect_failure(server, "/v1/query/b%s/execute" % HARD)
    assert server.resolve("b%s.query.consul" % HARD) == "SERVFAIL"
