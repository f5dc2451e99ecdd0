"""Tests that web pages of other sites cannot use the API, and that other clients still can."""
import re

import pytest

from harness import Site


@pytest.fixture(scope="module", params=["server", "agent"])
def member(request, cluster):
    return cluster.servers[0] if request.param == "server" else cluster.agents[0]


@pytest.fixture(scope="module")
def cluster():
    with Site(
        1,
        {
            "alt_domain": "db.example.",
            "http_config": {
                "allowed_hosts": ["proxy.example.com", "*.ops.example.com"],
                "response_headers": {"Access-Control-Allow-Origin": "https://invited.example"},
            },
        },
    ) as one:
        one.start_agent().store("a", "v")
        yield one


def send(member, method, path, headers):
    return member.request(method, path, token="", headers=headers)[0]


def test_a_dns_rebinding_host_name_is_refused(member):
    with open("/etc/hosts", encoding="utf-8") as file:
        local = " ".join(re.findall(r"(?m)^127\.\S+\s+([^#\n]*)", file.read())).split()
    for host in (
        "127.0.0.1:8500",
        "10.0.0.1",
        "[::1]:8500",
        "[::ffff:127.0.0.1]",
        "localhost:8500",
        "localhost.",
        "consul",
        "ui.localhost",
        "",
        "consul.service.consul:8500",
        "a.node.db.example",
        "PROXY.example.com:443",
        "proxy.example.com.",
        "a.ops.example.com",
        *local,
    ):
        assert send(member, "GET", "/v1/kv/a", {"Host": host}) == 200, host
    for host in (
        "other.example",
        "other.example.:8500",
        "127.0.0.1.other.example",
        "localhost.other.example",
        "xproxy.example.com",
        "xops.example.com",
        "other.example:1:2",
    ):
        for method, path in (("GET", "/v1/kv/a"), ("GET", "/v1/agent/self"), ("PUT", "/v1/kv/a")):
            assert send(member, method, path, {"Host": host}) == 403, host


def test_a_write_for_another_site_is_refused(member):
    def write(origin, site, method="PUT", path="/v1/kv/b"):
        headers = {"Host": "localhost:8500", "Origin": origin, "Sec-Fetch-Site": site}
        return send(member, method, path, {name: value for name, value in headers.items() if value})

    for case in (
        (None, None),
        ("http://localhost:8500", None),
        (None, "none"),
        ("https://front.example", "same-origin"),
        ("https://proxy.example.com", None),
        ("https://a.ops.example.com:8443", "same-site"),
        ("https://invited.example", "cross-site"),
    ):
        assert write(*case) == 200, case
    for case in (
        ("https://other.example", None),
        ("null", None),
        (None, "cross-site"),
        ("http://localhost:3000", None),
        ("http://localhost:3000", "same-site"),
        ("http://web.service.consul", None),
        ("https://localhost:8500", "cross-site"),
    ):
        for target in (
            ("PUT", "/v1/kv/c"),
            ("DELETE", "/v1/kv/a"),
            ("POST", "/v1/operator/keyring"),
            ("PUT", "/v1/agent/leave"),
        ):
            assert write(*case, *target) == 403, (case, target)
    assert write("https://other.example", "cross-site", "GET", "/v1/kv/a") == 200
    assert member.get_json("/v1/kv/c") is None
