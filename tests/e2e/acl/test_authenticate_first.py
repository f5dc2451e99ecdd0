"""Tests http_config.authenticate_first: a request whose token grants nothing is denied directly
after its headers, and a passing error never becomes a denial."""
import concurrent.futures
import contextlib
import http.client
import os
import pathlib
import re
import socket
import ssl
import uuid

import h2.connection
import h2.events
import pytest

from harness import PATIENT, ROOT, Site, wait_for
from harness.acl import MASTER, READ_CATALOG, create_policy, grant, known, settings, status
from harness.topics import site_files
from harness.topics.access import generated_site
from harness.topics.federation import Federation
from harness.topics.raft import DELEGATES, RETURNS
from harness.topics.shims import preload_disk, set_disk
from harness.topics.storage import STEADY
from secured import routes

pytestmark = pytest.mark.default

ON = {"http_config": {"authenticate_first": True}}
UNKNOWN = "0b5c2a34-0000-4000-8000-000000000001"
ANONYMOUS = "/v1/acl/token/00000000-0000-0000-0000-000000000002"
WRITE_KEYS = 'key_prefix "" { policy = "write" }'
# Each of these parameters gets another status than 403 from the code that parses it.
MALFORMED = "?filter=((&index=x&wait=x&cas=x&flags=x&ns=x"


@pytest.fixture(name="generated", scope="module")
def start_generated_site():
    with generated_site({"ui_config": {"enabled": True}}) as generated:
        yield generated


def status_without_body(agent, method, target, token="", headers="Content-Length: 10\r\n"):
    """Sends only the head of a request. Returns the first status, which may be an interim one."""
    with socket.create_connection(agent.endpoint(), 60) as link, link.makefile("rb") as file:
        head = f"{method} {target} HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {token}\r\n"
        link.sendall((head + headers + "\r\n").encode())
        return int(file.readline().split()[1])


def test_only_the_documented_routes_are_public(generated):
    page = pathlib.Path(ROOT, "docs", "how-to", "security.md").read_text(encoding="utf-8")
    table = page.split("These paths stay public:\n\n")[1].split("\n\n")[0]
    server, public, walked = generated.server, set(), set()
    for path in routes() + ["/ui/"]:
        target = path + "x" * path.endswith("/")
        # The HTTP port hides the routes for agents, which therefore allow no method.
        for one in server.request("OPTIONS", target)[1].get("Allow", "").split(",")[1:]:
            walked.add((path, one))
            code, _, text = server.request(one, target + MALFORMED, "{", token="")
            if (code, text) != (403, b"Permission denied"):
                public.add(path)
                continue
            for token in ("", UNKNOWN):
                assert status_without_body(server, one, target, token) == 403, (one, path)
    assert len(walked) > 140
    assert public == set(re.findall(r"`(/[^`]*)`", table))


def test_the_public_routes_and_the_sites_tokens_work(generated):
    for agent in (generated.server, generated.db):
        for path in ("/v1/status/leader", "/v1/status/peers", "/v1/agent/connect/ca/roots"):
            assert status(agent, path, "") == 200
        assert agent.cli("status", token=generated.secret(agent.name)).stdout
        patroni = generated.secret("db1", "shop")
        assert status(agent, "/v1/kv/service/shop/config", patroni, "PUT", "{}") == 200
        assert agent.resolve("consul.service.consul")
    monitoring = (generated.path / "monitoring.token").read_text().strip()
    assert status(generated.server, "/v1/agent/metrics?format=prometheus", monitoring) == 200
    assert status(generated.server, "/ui/", "") == 200


def test_every_token_that_grants_nothing_is_denied(generated):
    server = generated.server
    empty = server.call("PUT", "/v1/acl/token", {})["SecretID"]
    denying = grant(server, 'key_prefix "" { policy = "deny" }')
    deleted = server.call("PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "a"}]})
    server.call("DELETE", "/v1/acl/token/" + deleted["AccessorID"])
    for token in ("", "anonymous", UNKNOWN, "x" * 5000, empty, denying, deleted["SecretID"]):
        assert status_without_body(server, "PUT", "/v1/txn", token) == 403
        assert status(generated.db, "/v1/txn", token, "PUT", "{") == 403
        assert status(generated.db, "/v1/catalog/nodes?filter=((", token) == 403
    assert status(server, "/v1/txn", grant(server, READ_CATALOG), "PUT", "{") == 400


@pytest.mark.parametrize(
    "headers",
    [
        "Content-Length: 10\r\nExpect: 100-continue\r\n",
        "Content-Length: 100000000\r\n",
        "Transfer-Encoding: chunked\r\n",
    ],
)
def test_the_denial_does_not_wait_for_the_body(generated, headers):
    assert status_without_body(generated.server, "PUT", "/v1/txn", headers=headers) == 403


def test_a_connection_serves_the_next_request_after_a_denial(generated):
    for agent in (generated.server, generated.db):
        with contextlib.closing(http.client.HTTPConnection(*agent.endpoint(), 60)) as link:
            for token, expected in [("", 403), (generated.site.token, 200)] * 2:
                link.request("PUT", "/v1/kv/a", b"x" * 200000, {"X-Consul-Token": token})
                with link.getresponse() as response:
                    assert response.status == expected, response.read()
                    response.read()


def test_a_stream_of_http2_is_denied_without_its_body(generated):
    context = ssl.create_default_context(cafile=generated.path / "ca.pem")
    context.set_alpn_protocols(["h2"])
    address, client = generated.server.address, h2.connection.H2Connection()
    client.initiate_connection()
    head = {":method": "PUT", ":scheme": "https", ":authority": address, ":path": "/v1/txn"}
    client.send_headers(1, list(head.items()))
    plain = socket.create_connection((address, 8501), 60)
    with context.wrap_socket(plain, server_hostname=address) as link:
        link.sendall(client.data_to_send())
        while data := link.recv(65536):
            for event in client.receive_data(data):
                if isinstance(event, h2.events.ResponseReceived):
                    assert dict(event.headers)[b":status"] == b"403"
                    return
    pytest.fail("The connection has ended without a response.")


def test_an_anonymous_token_that_grants_something_is_served(generated):
    server = generated.server
    server.call("PUT", ANONYMOUS, {"Policies": [{"ID": create_policy(server, READ_CATALOG)}]})
    try:
        assert server.get_json("/v1/catalog/nodes", token="")
        assert status(generated.db, "/v1/txn", "", "PUT", "{") == 400
    finally:
        server.call("PUT", ANONYMOUS, {"Policies": []})


def test_a_denial_of_patroni_is_logged_and_reported(generated):
    headers = {"User-Agent": "Patroni/4.0.4"}
    path = "/v1/kv/service/shop/leader"

    def is_logged():
        """The other tests may have used up the rate of log lines."""
        code, _, text = generated.db.request("PUT", path, "db1", token=UNKNOWN, headers=headers)
        assert (code, text) == (403, b"ACL not found")
        return re.search(path + ' .*"ACL not found" agent=db1', generated.server.log())

    wait_for("the log line", is_logged)
    wait_for("the finding", lambda: "patroni-denied" in generated.server.cli("doctor").stdout)


def test_only_site_create_enables_the_setting(tmp_path):
    def hosts_with_setting():
        files = site_files.tree(tmp_path / "site" / "hosts").items()
        return {name[:2] for name, text in files if "authenticate_first = true" in (text or "")}

    description = tmp_path / "site" / "description.hcl"
    description.parent.mkdir()
    text = 'host "a1" {}\nhost "s1" {\n  address = "10.0.0.1"\n  server = true\n}\n# no newline'
    description.write_text(text)
    site_files.succeed(tmp_path, "create")
    site_files.succeed(tmp_path, "generate")
    assert hosts_with_setting() == {"s1"}

    description.write_text(text + "\n")
    report = site_files.succeed(tmp_path, "generate")
    assert "reload the agent" in report and "restart" not in report
    site_files.succeed(tmp_path, "add -app a2")
    assert not hosts_with_setting()


def test_a_server_that_is_behind_or_has_no_leader_denies_no_valid_token():
    site = Site(3, STEADY | ON, acl=True, prepare=preload_disk)
    with site, concurrent.futures.ThreadPoolExecutor(8) as pool:
        leader = site.wait_leader()
        follower, other = site.others(leader)
        wait_for("the management token", lambda: known(follower, MASTER))
        policy = {"Policies": [{"ID": create_policy(leader, WRITE_KEYS)}]}

        # The follower is paused, so it finds each request before it has applied the token.
        for size, chunked in ((0, False), (10, False), (10, True), (300000, False), (300000, True)):
            secret, value = str(uuid.uuid4()), os.urandom(size)
            link = http.client.HTTPConnection(*follower.endpoint(), 60)
            link.request("GET", "/v1/status/leader")
            link.getresponse().read()
            follower.pause()
            try:
                wait_for(
                    "the token",
                    lambda: leader.call("PUT", "/v1/acl/token", policy | {"SecretID": secret}),
                )
                body = iter([value]) if chunked else value
                sent = pool.submit(
                    link.request, "PUT", "/v1/kv/a", body, {"X-Consul-Token": secret}
                )
                concurrent.futures.wait([sent], 0.1)
            finally:
                follower.resume()
            sent.result()
            with contextlib.closing(link), link.getresponse() as response:
                assert response.status == 200, response.read()
            assert leader.request("GET", "/v1/kv/a?raw&consistent")[2] == value

        set_disk(follower, "stall")
        try:
            for _ in range(160):
                leader.store("bulk", os.urandom(100 * 1024))
            wait_for(
                "relaying",
                lambda: follower.log().rfind(DELEGATES) > follower.log().rfind(RETURNS),
                60,
            )
            secret = grant(leader, WRITE_KEYS + 'agent_prefix "" { policy = "read" }')
            assert status(follower, "/v1/kv/a", secret, "PUT", "1") == 200
            wait_for("the new token", lambda: status(follower, "/v1/agent/self", secret) == 200)
            assert status(follower, "/v1/txn", "", "PUT", "{") == 403
            assert status_without_body(follower, "PUT", "/v1/agent/check/register") == 403
        finally:
            set_disk(follower, None)

        for server in site.servers:
            server.kill()
        other.start()  # It cannot rebuild its store alone.
        wait_for("the HTTP port", lambda: status(other, "/v1/status/peers", "") == 200)
        requests = [
            ("PUT", "/v1/kv/a", secret),
            ("PUT", "/v1/txn", UNKNOWN),
            ("PUT", "/v1/session/create", ""),
            ("GET", "/v1/kv/service/?recurse", ""),
            ("GET", "/v1/catalog/nodes?stale", ""),
            ("PUT", "/v1/agent/check/register", ""),
        ]
        codes = pool.map(lambda one: status(other, one[1], one[2], one[0], "{}"), requests)
        assert list(codes) == [500] * len(requests)


def test_a_client_agent_with_the_setting_admits_its_recovery_token_without_servers():
    with Site(1, PATIENT, acl=True) as site:
        tokens = {"agent": MASTER, "agent_recovery": "rescue"}
        agent = site.start_agent(
            ON | settings(tokens) | {"performance": {"rpc_hold_timeout": "1s"}}
        )
        register = "/v1/agent/service/register"
        assert status_without_body(agent, "PUT", register) == 403
        secret = grant(site.servers[0], 'service "web" { policy = "write" }')
        assert status(agent, register, secret, "PUT", {"Name": "web"}) == 200
        site.servers[0].kill()
        assert status(agent, "/v1/agent/self", "rescue") == 200
        assert status_without_body(agent, "PUT", register, UNKNOWN) == 500


def test_the_datacenter_that_serves_a_request_authenticates_it():
    shared = PATIENT | {"primary_datacenter": "dc1"}
    each = {
        "dc1": settings({"initial_management": MASTER, "agent": MASTER}),
        "dc2": settings({"replication": MASTER, "agent": MASTER}),
    }
    with Federation({"dc1": 1, "dc2": 1}, shared, each, links=False) as sites:
        primary, secondary = (sites[name].servers[0] for name in each)
        wait_for("the management token", lambda: known(secondary, MASTER))
        for server in (primary, secondary):
            server.extra |= ON
            server.site.token = MASTER
            assert server.reload()[0] == 200
        # The secondary finds a token only by looking it up.
        secret = grant(primary, WRITE_KEYS)
        assert status(secondary, "/v1/kv/a", secret, "PUT", "x" * 200000) == 200
        assert status(primary, "/v1/kv/a?dc=dc2", secret) == 200
        assert status(primary, "/v1/txn?dc=dc2", "", "PUT", "{") == 403
        assert status_without_body(secondary, "PUT", "/v1/txn", UNKNOWN) == 403
        # A token may be valid only in a datacenter that this server has not found yet.
        assert status(primary, "/v1/kv/a?dc=dc3", UNKNOWN) == 500
