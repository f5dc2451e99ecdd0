"""Tests that neither a misconfigured server nor a restore weakens a cluster's ACLs, and that
withdrawn permissions end."""
import contextlib
import http.client
import json
import os
import pathlib
import random
import re
import shutil

import pytest

from harness import HTTP_PORT, PATIENT, Site, wait_for
from harness.acl import MASTER, grant, revoke, settings, status
from harness.topics import releases
from harness.topics.storage import SmallDisk
from secured import POLICIES, closed, start_agent

STRICT = settings(
    {"initial_management": MASTER, "agent": MASTER, "dns": MASTER}, enable_key_list_policy=True
)


def restart(server, acl):
    server.stop()
    server.extra["acl"] = acl
    server.start()
    wait_for("its HTTP port", lambda: status(server, "/v1/status/leader", "") == 200, 60)


def warnings(server, about):
    return set(
        re.findall(
            r"\[WARN\].*weaker than the cluster's.*server=%s keys=(\S+)" % about.name, server.log()
        )
    )


def test_a_weaker_server_enforces_the_settings_of_the_cluster():
    with Site(3, STRICT) as cluster:
        leader = cluster.wait_leader()
        weak, other = (server for server in cluster.servers if server is not leader)
        leader.store("dir/secret", "v")
        reader = grant(leader, 'key_prefix "dir/" { policy = "read" }')
        wait_for("the token", lambda: status(weak, "/v1/kv/dir/secret?stale", reader) == 200, 30)

        def is_closed(server):
            return [
                status(server, "/v1/kv/dir/" + path, token)
                for path, token in (
                    ("secret?stale", ""),
                    ("?keys&stale", reader),
                    ("secret?stale", reader),
                )
            ] == [403, 403, 200]

        for acl, keys in (
            ({**STRICT["acl"], "default_policy": "allow"}, "acl.default_policy"),
            ({**STRICT["acl"], "enable_key_list_policy": False}, "acl.enable_key_list_policy"),
            (None, "acl.enabled,acl.default_policy,acl.enable_key_list_policy,acl.down_policy"),
        ):
            restart(weak, acl)
            assert status(weak, "/v1/kv/dir/secret?stale", "") == 403
            wait_for(
                "both warnings",
                lambda keys=keys: keys
                in warnings(weak, weak) & warnings(cluster.wait_leader(), weak),
                30,
            )
            assert is_closed(weak)
        # While it relays, the server denies the name, as a client agent without a token does.
        assert weak.rcode("consul.service.consul") in ("NXDOMAIN", "SERVFAIL")
        wait_for("its own data", lambda: weak.rcode("consul.service.consul") == "SERVFAIL", 30)

        # The server stays closed when it starts alone, and when it leads.
        leader.kill()
        other.kill()
        restart(weak, None)
        assert status(weak, "/v1/agent/self", "") == 403
        leader.start()
        other.start()

        def leads():
            if cluster.wait_leader() is weak:
                return True
            peers = weak.get_json("/v1/operator/raft/configuration")["Servers"]
            weak.request(
                "POST",
                "/v1/operator/raft/transfer-leader?id="
                + next(peer["ID"] for peer in peers if peer["Node"] == weak.name),
            )
            return False

        wait_for("the weaker server to lead", leads, 60)
        weak.store("dir/secret", "w")
        assert all(is_closed(server) for server in cluster.servers)

        # The cluster opens only with the last server, and then without another restart.
        restart(leader, None)
        assert status(leader, "/v1/kv/dir/secret", "") == 403
        restart(other, None)
        wait_for(
            "an open cluster",
            lambda: {status(server, "/v1/kv/dir/secret", "") for server in cluster.servers}
            == {200},
            60,
        )
        wait_for("open DNS", lambda: weak.rcode("consul.service.consul") == "NOERROR", 30)

        # A stricter follower does not lock out the clients of the other servers.
        leader = cluster.wait_leader()
        follower = next(server for server in cluster.servers if server is not leader)
        # A server that still relays looks open before it has heard the leader's decision.
        saved = [pathlib.Path(one.data_dir, "raft", "acl-policy") for one in cluster.servers]
        wait_for("the open policy", lambda: {path.read_bytes() for path in saved} == {b"\0"}, 30)
        restart(follower, STRICT["acl"])
        wait_for("the end of relaying", lambda: status(follower, "/v1/kv/a", "") == 403, 60)
        assert [status(server, "/v1/kv/dir/secret", "") for server in cluster.servers] == [
            403 if server is follower else 200 for server in cluster.servers
        ]


def test_requests_that_wait_on_a_new_server_without_acls_are_not_served():
    with Site(1, STRICT) as cluster, contextlib.ExitStack() as stack:
        leader, weak = cluster.servers[0], cluster.add_server()
        leader.store("secret", "v")
        weak.extra = {"acl": None, "bootstrap_expect": 0, "retry_join": [], **PATIENT}
        weak.start()
        wait_for("its HTTP port", lambda: status(weak, "/v1/status/leader", "") == 200, 60)
        waiting, archive = {}, leader.request("GET", "/v1/snapshot")[2]
        for line in (
            "GET /v1/kv/secret",
            "GET /v1/kv/secret?stale&index=1",
            "GET /v1/snapshot",
            "PUT /v1/kv/planted",
            "GET /v1/operator/autopilot/health",
            "PUT /v1/snapshot?without-acls",
        ):
            waiting[line] = stack.enter_context(
                contextlib.closing(http.client.HTTPConnection(weak.address, HTTP_PORT, timeout=60))
            )
            waiting[line].request(*line.split(), archive if line.startswith("PUT") else None)
        assert status(weak, "/v1/agent/join/" + leader.address, "", "PUT") == 200
        assert [
            line for line, one in waiting.items() if one.getresponse().status not in (403, 500)
        ] == []
        wait_for(
            "the new server to follow", lambda: status(weak, "/v1/kv/secret", MASTER) == 200, 60
        )
        assert leader.get_json("/v1/kv/planted") is None


def test_an_empty_server_without_acls_does_not_reveal_the_gossip_key():
    key = "A" * 22 + "=="
    with Site(1, {**STRICT, "encrypt": key}) as cluster:
        weak = cluster.add_server()
        weak.extra = {"acl": None, "bootstrap_expect": 0, "retry_join": []}
        weak.start()
        wait_for("its HTTP port", lambda: status(weak, "/v1/status/leader", "") == 200, 60)
        for method, query in (("GET", ""), ("GET", "?local-only=true&stale"), ("POST", "")):
            assert weak.request(
                method, "/v1/operator/keyring" + query, json.dumps({"Key": key}), token=""
            )[::2] == (500, b"No cluster leader")
        weak.call("PUT", "/v1/agent/service/register", {"Name": "early"}, token="")
        assert status(weak, "/v1/agent/join/" + cluster.servers[0].address, "", "PUT") == 200
        wait_for(
            "the key", lambda: key.encode() in weak.request("GET", "/v1/operator/keyring")[2], 60
        )
        for token, revealed in (("", False), (grant(weak, 'keyring = "read"'), True)):
            assert (
                key.encode() in weak.request("GET", "/v1/operator/keyring", token=token)[2]
            ) == revealed
        assert "early" in weak.get_json("/v1/agent/services")


@pytest.fixture(scope="module")
def one():
    with closed(1) as cluster:
        yield cluster.servers[0]


def test_a_restore_weakens_acls_only_on_request(one):
    def restore(server, archive, query="", token=None):
        return server.request("PUT", "/v1/snapshot" + query, archive, token=token)[::2]

    protected = one.request("GET", "/v1/snapshot")[2]
    with Site(1) as plain, Site(
        1, settings({"initial_management": MASTER}, default_policy="allow")
    ) as allowing:
        unprotected = plain.servers[0].request("GET", "/v1/snapshot")[2]
        for cluster, why in (
            (plain, b"ACLs are disabled here"),
            (allowing, b"stricter ACL settings"),
        ):
            server = cluster.servers[0]
            server.store("own", "v")
            for query in ("", "?without-acls=false"):
                code, text = restore(server, protected, query)
                assert code == 500 and why in text and status(server, "/v1/kv/own", None) == 200
            assert restore(server, protected, "?without-acls")[0] == 200
    with Site(1, settings()) as cluster:
        server = cluster.servers[0]
        first = server.call("PUT", "/v1/acl/bootstrap")["SecretID"]
        code, text = restore(server, unprotected, token=first)
        assert code == 500 and b"no ACL tokens" in text
        assert restore(server, unprotected, "?without-acls", first)[0] == 200
        assert status(server, "/v1/kv/a", first) == 403
        code, _, text = server.request("PUT", "/v1/acl/bootstrap")
        assert code == 403 and b"reset index" in text


@pytest.fixture(scope="module")
def agent(one):
    return start_agent(one.site, token_ttl="1s", enable_token_persistence=True)


def test_a_stream_ends_with_its_token(one, agent):
    tokens = [grant(one, 'agent_prefix "" { policy = "read" }') for _ in range(2)]

    def follow(member, path, token):
        connection = http.client.HTTPConnection(member.address, HTTP_PORT, timeout=30)
        connection.request("GET", "/v1/agent/" + path, headers={"X-Consul-Token": token})
        response = connection.getresponse()
        assert response.status == 200
        return response

    ended = [
        follow(member, path, tokens[0])
        for member in (one, agent)
        for path in ("monitor?loglevel=error", "metrics/stream")
    ]
    continued = {member: follow(member, "monitor", tokens[1]) for member in (one, agent)}
    revoke(one, tokens[0])
    for response in ended:
        assert any(not response.readline() for _ in range(5))
    for member, response in continued.items():
        assert member.reload()[0] == 200
        assert any(b"Reloading configuration" in line for line in response)
        response.close()


def test_an_insufficient_dns_token_is_logged_and_can_be_replaced(one, agent):
    one.call(
        "PUT",
        "/v1/catalog/register",
        {"Node": "n", "Address": "10.9.0.1", "Service": {"Service": "s"}},
    )
    without_nodes, complete = grant(one, 'service_prefix "" { policy = "read" }'), grant(
        one, POLICIES["dns.hcl"]
    )
    for member in (one, agent):
        assert member.cli("acl", "set-agent-token", "dns", without_nodes).returncode == 0
        assert member.rcode("s.service.consul") == "NXDOMAIN"
        wait_for(
            "a warning",
            lambda member=member: re.search(
                r"\[WARN\].*DNS lookup blocked by ACLs.*token=dns", member.log()
            ),
            30,
        )
        assert member.cli("acl", "set-agent-token", "dns", complete).returncode == 0
        wait_for(
            "the name", lambda member=member: member.rcode("s.service.consul") == "NOERROR", 30
        )


def test_the_tokens_of_later_consul_versions_are_loaded_and_replaced(one, agent):
    one.call("PUT", "/v1/catalog/register", {"Node": "m", "Address": "10.9.0.2"})
    agent.kill()
    with open(os.path.join(agent.data_dir, "acl-tokens.json"), "w", encoding="ascii") as file:
        json.dump(
            {"agent_recovery": "old", "dns": MASTER, "config_file_service_registration": MASTER},
            file,
        )
    agent.extra["service"] = {"name": "from-file"}
    agent.start()
    wait_for("the service", lambda: one.get_json("/v1/catalog/service/from-file"), 60)
    assert agent.rcode("m.node.consul") == "NOERROR"
    agent.call("PUT", "/v1/agent/token/agent_recovery", {"Token": "new"}, token="old")
    assert (
        agent.cli(
            "acl", "set-agent-token", "config_file_service_registration", MASTER, token="new"
        ).returncode
        == 0
    )
    agent.kill()
    agent.start()
    wait_for(
        "the new token alone",
        lambda: [status(agent, "/v1/agent/self", token) for token in ("old", "new")] == [403, 200],
        60,
    )


def test_a_dns_token_from_the_api_outlasts_a_restart(one):
    """Without it, the agent would say that the primary's name does not exist."""
    one.call("PUT", "/v1/catalog/register", {"Node": "db", "Address": "10.9.0.3"})
    agent = start_agent(one.site)
    agent.cli("acl", "set-agent-token", "dns", grant(one, POLICIES["dns.hcl"]), check=True)
    agent.stop()
    agent.start()
    agent.store("back", "yes")
    wait_for("the name", lambda: agent.resolve("db.node.consul") == ["10.9.0.3"], 60)


class Recovery:
    """Changes an agent's recovery token, which shows its effect without any server."""

    SECRETS = ["one", "two", "three"]

    def __init__(self, agent):
        self.agent = agent

    def write(self, secret, **more):
        self.agent.extra |= settings({"agent_recovery": secret}, **more)

    def in_effect(self):
        path = "/v1/agent/self"
        return "".join(one for one in self.SECRETS if status(self.agent, path, one) == 200)

    def set(self, secret):
        return status(
            self.agent, "/v1/agent/token/agent_recovery", MASTER, "PUT", {"Token": secret}
        )

    def restart(self):
        self.agent.kill()
        self.agent.start()
        wait_for("the servers", lambda: status(self.agent, "/v1/agent/self", MASTER) == 200, 60)
        return self.in_effect()


def test_the_later_of_a_saved_and_a_configured_token_is_in_effect(one):
    chance, token = random.Random(1), Recovery(start_agent(one.site))
    configured, saved = "", ""
    for step in range(60):
        secret = chance.choice([*token.SECRETS, ""])
        if chance.random() < 0.4:
            assert token.set(secret) == 200 and token.in_effect() == secret
            saved = secret
        elif chance.random() < 0.7:
            token.write(secret)
            saved = saved if secret in ("", configured) else ""
            configured = secret
        if chance.random() < 0.2:
            token.restart()
        else:
            assert token.agent.reload()[0] == 200
        assert token.in_effect() == (saved or configured), step


def test_a_token_that_cannot_be_saved_takes_effect(one):
    token = Recovery(one.site.add_agent(settings()))
    disk = SmallDisk(token.agent, "", 1)
    token.agent.start()
    token.restart()
    disk.fill()
    assert token.set("one") == 500 and token.in_effect() == "one"
    assert token.agent.reload()[0] == 200 and token.in_effect() == "one"
    disk.resize(2)
    assert token.set("one") == 200 and token.restart() == "one"


def test_the_tokens_that_version_1_2_0_has_saved_keep_their_effect(one):
    token = Recovery(start_agent(one.site))

    def restart_with(name):
        token.agent.kill()
        fixture = releases.FIXTURES / "special-1.2.0" / name
        shutil.copy(fixture, pathlib.Path(token.agent.data_dir, "acl-tokens.json"))
        return token.restart()

    # The file lay unused without the setting, and an upgrade does not change that.
    token.write("one")
    assert restart_with("tokens-without-marks.json") == "one"
    assert "ignoring a token that an earlier program has left" in releases.recent_log(token.agent)

    # After one start with the setting, the agent no longer needs it.
    token.write("one", enable_token_persistence=True)
    assert token.restart() == "two"
    token.write("one")
    assert token.restart() == "two"

    # This token is newer than the configured one, although the marks describe an earlier secret.
    token.write("two", enable_token_persistence=True)
    assert restart_with("tokens-with-outdated-marks.json") == "three"
    token.write("one", enable_token_persistence=True)
    assert token.restart() == "one"


def test_the_log_quotes_no_query_parameter(one):
    for method, path in (
        ("GET", "/v1/kv/a?index=%s"),
        ("GET", "/v1/kv/a?index=1&wait=%s"),
        ("PUT", "/v1/kv/a?acquire=%s"),
        ("PUT", "/v1/kv/a?flags=%s"),
        ("GET", "/v1/catalog/nodes?filter=%s==1"),
        ("GET", "/v1/agent/monitor?loglevel=%s"),
    ):
        code, _, text = one.request(method, path % "hunter2")
        assert code >= 400, text
    assert "url=/v1/agent/monitor" in one.log() and "hunter2" not in one.log()


def test_an_agent_syncs_more_services_than_it_can_send_at_once_without_seeing_them():
    """Regression test: the agent sent the same few services for ever, and never the others."""

    def register(name):
        body = json.dumps({"Name": name})
        assert agent.request("PUT", "/v1/agent/service/register", body)[0] == 200

    with Site(1, STRICT) as cluster:
        server = cluster.servers[0]
        server.store("key", "value")
        token = grant(server, 'node_prefix "" { policy = "write" }')
        agent = cluster.start_agent(settings({"agent": token}))
        agent.store("key", "value")
        for number in range(60):
            register("service-%02d" % number)
            assert agent.reload()[0] == 200  # This starts a comparison with the catalog.
        wait_for("all services", lambda: len(server.get_json("/v1/catalog/services")) == 61, 30)
