"""Tests that every regular expression has a result, even on a text for which a backtracking matcher
would need exponential time."""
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


def get_filtered(server, path, expression):
    return server.get_json("/v1/%s?filter=%s" % (path, urllib.parse.quote(expression)))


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
def test_a_filter_has_a_result(server, path, selector):
    path = path.format(node=server.name)
    assert HARD not in str(get_filtered(server, path, f"{selector} matches `{PATTERN}`"))
    assert HARD in str(get_filtered(server, path, f"{selector} not matches `{PATTERN}`"))
    assert HARD in str(get_filtered(server, path, f"{selector} matches `{PATTERN}|-b`"))


def test_a_long_host_name_does_not_fail_a_filter(server):
    """The pattern is a common way to describe a host name. The second node does not match, and its
    first label can be divided among the repetitions in millions of ways. As in Consul, the filter
    omits that node. It must not stop working because somebody has added a host."""
    nodes = ["db-01.example.internal", "prodpostgresqlclusternode01.corp.example.com"]
    for node in nodes:
        server.call("PUT", "/v1/catalog/register", {"Node": node, "Address": "192.0.2.1"})
    found = get_filtered(server, "catalog/nodes", "Node matches `^([a-z0-9]+[-.]?)+internal$`")
    assert [one["Node"] for one in found] == nodes[:1]


def test_an_event_filter_has_a_result(server):
    for name, pattern in (("other", PATTERN), ("meant", PATTERN + "|-b")):
        server.call("PUT", "/v1/event/fire/%s?service=%s" % (name, urllib.parse.quote(pattern)))
    events = wait_for("an event", lambda: server.get_json("/v1/event/list"))
    assert [event["Name"] for event in events] == ["meant"]


def test_a_query_template_has_a_result(server):
    for name, pattern in (("a", PATTERN), ("b", "(?:a*){300}(.)$")):
        template = {"Type": "name_prefix_match", "Regexp": pattern}
        query = {"Name": name, "Template": template, "Service": {"Service": "s-${match(1)}"}}
        server.call("POST", "/v1/query", query)
    for name, service in (("aaa", "s-aa"), (HARD, "s-"), (HARD + "aa", "s-a"), ("b" + HARD, "s-b")):
        assert server.get_json("/v1/query/%s/execute" % name)["Service"] == service
    assert server.resolve("b%s.query.consul" % HARD) == "NXDOMAIN"
