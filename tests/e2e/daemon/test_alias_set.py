"""Tests `proconsul alias set`."""
import http.server
import threading

import pytest

from harness import Site
from harness.acl import grant
from harness.topics.doctor import acl, pair
from harness.topics.patroni_records import MemberRecords, wait_ties

BLUE = "master.blue.service.consul"
ALIASES = {"Node": "aliases", "Address": "127.0.0.1"}


@pytest.fixture(name="server", scope="module")
def start_server():
    with Site(1, acl()) as site:
        wait_ties(site.servers[0])
        pair(site.servers[0], "blue")
        stopped = MemberRecords(site.servers[0], "moved", 1, "primary", False, "elsewhere")
        stopped.lead()
        assert site.servers[0].put("elsewhere/moved/initialize", "7726620482528350318")
        stopped.expire()
        yield site.servers[0]


def set_alias(server, *arguments, token=None):
    done = server.cli("alias", "set", *arguments, token=token)
    return done.returncode, done.stdout + done.stderr


def instances(server, name):
    return server.call("GET", "/v1/catalog/service/" + name)


def test_an_alias_is_created_and_moved_and_keeps_its_other_fields(server):
    MemberRecords(server, "New_Site", 7, "primary", namespace="other").lead()
    assert set_alias(server, "orders", "blue") == (
        0,
        "master.orders.service.consul leads to %s.\n" % BLUE,
    )
    assert server.addresses("master.orders.service.consul") == ["10.0.0.1", BLUE + "."]
    service = {"Service": "orders", "Tags": ["master", "rw"], "Address": BLUE, "Port": 5432}
    server.call("PUT", "/v1/catalog/register", ALIASES | {"Service": service})
    status, output = set_alias(server, "Orders", "New_Site")
    assert status == 0 and "master.new-site.service.consul instead of " + BLUE in output
    assert server.addresses("rw.orders.service.consul")[0] == "10.0.0.7"
    assert [one["ServicePort"] for one in instances(server, "orders")] == [5432]


def test_only_force_accepts_a_target_without_one_primary(server):
    MemberRecords(server, "leaderless", 1)
    MemberRecords(server, "unlocked", 1, "primary")
    failing = MemberRecords(server, "failing", 1, "primary")
    failing.lead()
    failing.register("primary", "connection refused")
    for group in (0, 1):
        MemberRecords(server, "citus", 1 + group, "primary", group=group).lead()
    for target in ("missing", "leaderless", "unlocked", "failing", "citus"):
        assert set_alias(server, "reports", "blue")[0] == 0
        before = instances(server, "reports")
        status, output = set_alias(server, "reports", target)
        assert status == 1 and "-force" in output and instances(server, "reports") == before
        assert set_alias(server, "reports", target, "-force")[0] == 0
        assert instances(server, "reports")[0]["ServiceAddress"].split(".")[1] == target


@pytest.mark.parametrize(
    "key, name",
    [
        ("service/stopped/initialize", "stopped"),
        ("service/Old_DB/config", "old-db"),
        ("service/sharded/1/history", "SHARDED"),
        ("service/15/config", "15"),
        ("", "moved"),
        ("", "blue"),
        ("", "consul"),
        ("", "Consul"),
        ("", "not.a.label"),
    ],
)
def test_an_alias_never_takes_another_name(server, key, name):
    if key:
        assert server.put(key, "7726620482528350317")
    before = instances(server, name)
    for target in ("blue", "missing"):
        assert set_alias(server, "-force", name, target)[0] == 1
    assert instances(server, name) == before


@pytest.mark.parametrize(
    "hidden, name",
    [
        ('node "blue-1"', "web"),
        ('key_prefix "service/hidden/"', "hidden"),
    ],
)
def test_a_token_cannot_take_a_name_that_is_hidden_from_it(server, hidden, name):
    rules = "".join(
        '%s_prefix "" { policy = "write" }\n' % kind for kind in ("agent", "node", "service", "key")
    )
    rules += 'session_prefix "" { policy = "read" }\n'
    assert set_alias(server, "visible", "blue", token=grant(server, rules))[0] == 0
    web = {"Node": "blue-1", "SkipNodeUpdate": True, "Service": {"Service": "web"}}
    server.call("PUT", "/v1/catalog/register", web)
    assert server.put("service/hidden/config", "{}")
    token = grant(server, rules + hidden + ' { policy = "deny" }')
    assert set_alias(server, "-force", name, "missing", token=token)[0] == 1
    assert "aliases" not in [one["Node"] for one in instances(server, name)]


@pytest.mark.parametrize("name, exists", [("raced-new", False), ("raced-old", True)])
def test_a_change_by_another_client_is_not_overwritten(server, name, exists):
    """A proxy lets the other client write just before the command's transaction."""
    other = {"Service": name, "Tags": ["master"], "Address": "master.other.service.consul"}

    class Proxy(http.server.BaseHTTPRequestHandler):
        def relay(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if self.path.startswith("/v1/txn"):
                server.call("PUT", "/v1/catalog/register", ALIASES | {"Service": other})
            status, _, response = server.request(self.command, self.path, body or None)
            self.send_response(status)
            self.send_header("X-Consul-Index", "1")
            self.end_headers()
            self.wfile.write(response)

        do_GET = do_PUT = relay

    if exists:
        assert set_alias(server, name, "blue")[0] == 0
    with http.server.HTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        status, output = set_alias(server, name, "blue", "-http-addr=%s:%d" % proxy.server_address)
        proxy.shutdown()
    assert status == 1 and "another client" in output
    assert [one["ServiceAddress"] for one in instances(server, name)] == [other["Address"]]
