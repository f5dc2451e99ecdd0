"""Tests the ACL behavior that the recorded scenarios do not cover: multiple servers, client agents,
restarts, backups, and the policies in the documentation."""
import concurrent.futures
import json
import os
import re
import shutil
import subprocess
import time

import pytest

from harness import BINARY, PATIENT, Site, blocks, wait_for
from harness.acl import MASTER, grant, revoke, settings, status
from harness.patroni import PatroniCluster
from secured import BODIES, POLICIES, closed, routes, start_agent


@pytest.fixture(scope="module")
def cluster():
    with closed(3, **PATIENT, telemetry={"prometheus_retention_time": "1m"}) as three:
        three.expiring = grant(three.servers[0], 'key "a" { policy = "write" }', ExpirationTTL="1m")
        assert status(three.servers[0], "/v1/kv/a", three.expiring, "PUT") == 200
        yield three


@pytest.fixture
def one():
    with closed(1) as alone:
        yield alone.servers[0]


# --- every endpoint ---

OPEN = r"/v1/(status/.*|(catalog|coordinate)/datacenters|acl/replication|.*connect/ca/roots)"
# The paths of Consul Enterprise give status 404 to everybody, which test_newer_api.py tests.
OPEN += r"|/v1/(acl/oidc|namespace|partition|operator/(area|audit|license|segment|utilization)).*"
# These endpoints filter their results by the caller's permissions instead of denying the request.
FILTERED = (
    r"GET /v1/(catalog/(?!gateway).*|health/.*|session/.*|coordinate/nodes|event/list"
    r"|operator/(journal|patroni)|internal/ui/locks|agent/(members|services|checks)|query)"
    r"|POST /v1/internal/(acl/authorize|ui/names)"
)
# These endpoints exist only on the server port, where test_tls.py and test_rpc.py test them.
FOR_AGENTS = (
    r"/v1/internal/(node/|service/|ties/|feed|catalog|note|restarted|rights|heartbeat"
    r"|patroni-members/|dump/.*|nothing|large-call|acl/(policies|roles)/|acl/\w+-batch|ca/.*"
    r"|query/.*)"
)


def test_only_the_listed_routes_are_open_without_a_token(one):
    one.call("PUT", "/v1/kv/hidden", "hidden")
    one.call(
        "PUT",
        "/v1/catalog/register",
        {
            "Node": "hidden",
            "Address": "10.0.0.2",
            "Service": {"Service": "hidden"},
            "Check": {"Name": "hidden"},
        },
    )
    one.call(
        "PUT",
        "/v1/agent/service/register",
        {"Name": "hidden", "Check": {"CheckID": "hidden", "TTL": "1h"}},
    )
    one.call("PUT", "/v1/event/fire/hidden")
    session = one.call("PUT", "/v1/session/create", {"Node": "hidden", "Checks": []})["ID"]
    query = json.loads(one.request("POST", "/v1/query", json.dumps(BODIES["/v1/query"]))[2])["ID"]
    for path in (path for path in routes() if not re.fullmatch(OPEN, path)):
        name = (
            session
            if re.search("session/(?!node)", path)
            else query
            if path == "/v1/query/"
            else "any"
            if "/state/" in path
            else "hidden"
        )
        target = path + (name if path.endswith("/") else "") + "?enable=true"
        target += "&key=hidden/leader&member=hidden" if path.endswith("/dismiss") else ""
        allowed = one.request("OPTIONS", target)[1]["Allow"]
        if re.fullmatch(FOR_AGENTS, path):
            assert allowed is None and status(one, target, MASTER) == 404
            continue
        for method in allowed.split(",")[1:]:
            for token in ("", "unknown"):
                code, _, text = one.request(
                    method,
                    target,
                    None if method == "GET" else json.dumps(BODIES.get(path, {})),
                    token=token,
                )
                if not token and re.fullmatch(FILTERED, method + " " + path):
                    assert text in (b"[]", b"{}", b"null", b'{"Node":null,"Services":null}'), (
                        method,
                        path,
                    )
                else:
                    assert code == 403 or (
                        code in (409, 500) and re.search(b"denied|ACL not found", text)
                    ), (method, path, token, text)


def test_a_service_cannot_take_over_the_check_of_another(one):
    one.call(
        "PUT",
        "/v1/agent/service/register",
        {"Name": "db", "Check": {"CheckID": "primary", "TTL": "1h"}},
    )
    web = grant(one, 'service "web" { policy = "write" }')
    assert (
        status(
            one,
            "/v1/agent/service/register",
            web,
            "PUT",
            '{"Name": "web", "Check": {"CheckID": "primary", "TTL": "1h"}}',
        )
        == 403
    )
    for check in ("primary", "serfHealth"):
        body = {
            "Node": one.name,
            "SkipNodeUpdate": True,
            "Service": {"ID": "web", "Service": "web"},
            "Check": {"CheckID": check, "ServiceID": "web"},
        }
        assert status(one, "/v1/catalog/register", web, "PUT", json.dumps(body)) == 403


def test_a_caller_without_write_permission_adds_nothing_to_the_log(one):
    def last_index():
        return one.get_json("/v1/agent/self")["Stats"]["raft"]["last_log_index"]

    node = {"Node": "unchanged", "Address": "10.0.0.3"}
    one.call("PUT", "/v1/catalog/register", node)
    writer = grant(one, 'node "unchanged" { policy = "write" }')
    before = int(last_index())
    for body in [node, {**node, "SkipNodeUpdate": True}] * 10:
        assert status(one, "/v1/catalog/register", "", "PUT", json.dumps(body)) == 403
    assert int(last_index()) < before + 10
    assert status(one, "/v1/catalog/register", writer, "PUT", json.dumps(node)) == 200


def test_reads_in_a_transaction_follow_the_rules_for_keys():
    with Site(
        1,
        {
            "acl": {
                "enabled": True,
                "default_policy": "deny",
                "enable_key_list_policy": True,
                "tokens": {"initial_management": MASTER},
            }
        },
    ) as cluster:
        server = cluster.servers[0]
        for key in ("listed/a", "read/a", "secret"):
            wait_for(
                "a write",
                lambda key=key: status(server, "/v1/kv/" + key, MASTER, "PUT", "1") == 200,
                60,
            )
        policy = server.request(
            "PUT",
            "/v1/acl/policy",
            json.dumps(
                {
                    "Name": "p",
                    "Rules": """key "own" { policy = "write" }
            key_prefix "listed/" { policy = "list" } key_prefix "read/" { policy = "read" }""",
                }
            ),
            token=MASTER,
        )[2]
        token = json.loads(
            server.request(
                "PUT",
                "/v1/acl/token",
                json.dumps({"Policies": [{"ID": json.loads(policy)["ID"]}]}),
                token=MASTER,
            )[2]
        )["SecretID"]
        for more in ([], [{"KV": {"Verb": "delete", "Key": "own"}}]):
            for verb, key, expected in (
                ("get-tree", "listed/", (200, 1)),
                ("get-tree", "read/", (409, 0)),
                ("get", "read/a", (200, 1)),
                ("get", "read/absent", (409, 0)),
                ("get", "secret", (200, 0)),
                ("get", "absent", (200, 0)),
            ):
                code, _, text = server.request(
                    "PUT",
                    "/v1/txn",
                    json.dumps([{"KV": {"Verb": verb, "Key": key}}, *more]),
                    token=token,
                )
                assert (code, len(json.loads(text)["Results"] or [])) == expected, (verb, key)


def test_writes_are_accepted_only_from_the_configured_networks():
    with Site(1, {"http_config": {"allow_write_http_from": ["10.0.0.0/8"]}}) as cluster:
        for member in (cluster.servers[0], cluster.start_agent()):
            assert member.request("GET", "/v1/kv/a")[0] == 404
            assert member.request("PUT", "/v1/kv/a", "x")[::2] == (403, b"Access is restricted")


# --- several servers ---


def test_a_follower_checks_with_the_leader_before_it_rejects_a_token(cluster):
    leader = cluster.wait_leader()
    follower = next(server for server in cluster.servers if server is not leader)
    for path, method in [
        ("/v1/agent/self", "GET"),
        ("/v1/kv/a", "PUT"),
        ("/v1/kv/a?stale", "GET"),
    ] * 10:
        follower.pause()
        try:
            token = grant(
                leader, 'agent_prefix "" { policy = "read" } key "a" { policy = "write" }'
            )
        finally:
            follower.resume()
        assert status(follower, path, token, method) == 200


def test_queries_that_wake_together_are_authorized_separately(one):
    tokens = [grant(one, 'key "w/%s" { policy = "read" }' % name) for name in "aba"]
    for name in "ab":
        one.put("w/" + name, "1")
    path = "/v1/kv/w/?keys&index=" + one.request("GET", "/v1/kv/w/?keys")[1]["X-Consul-Index"]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        responses = [pool.submit(one.request, "GET", path, token=token) for token in tokens]
        wait_for(
            "three blocking queries",
            lambda: any(
                gauge["Name"].endswith("queries_blocking") and gauge["Value"] == 3
                for gauge in one.get_json("/v1/agent/metrics")["Gauges"]
            ),
            25,
        )
        revoke(one, tokens[2])
        one.put("w/a", "2")
        assert [response.result()[2] for response in responses] == [
            b'["w/a"]',
            b'["w/b"]',
            b"ACL not found",
        ]


def test_tokens_survive_a_crash_and_a_restore(one):
    backup = grant(one, POLICIES["backup.hcl"])
    old = grant(one, 'key "a" { policy = "write" }')
    assert one.cli("snapshot", "save", "backup.snap", token=backup).returncode == 0
    revoke(one, old)
    new = grant(one, 'key "a" { policy = "write" }')
    one.kill()
    one.start()
    one.site.wait_leader()
    assert [status(one, "/v1/kv/a", token) for token in (old, new)] == [403, 404]
    for step in (
        "operator raft list-peers",
        "snapshot restore backup.snap",
        "kv delete service/patroni/leader",
    ):
        done = one.cli(*step.split(), token=backup)
        assert (done.returncode, done.stderr) == (0, ""), step
    assert [status(one, "/v1/kv/a", token) for token in (old, new)] == [403, 404]
    one.cli("snapshot", "restore", "-replace-acls", "backup.snap", token=backup, check=True)
    assert [status(one, "/v1/kv/a", token) for token in (old, new)] == [404, 403]


def test_a_rebuilt_cluster_gets_its_tokens_as_the_guides_say(one):
    """Follows "Rebuild the cluster from a backup" in docs/how-to/recovery.md."""
    guide = blocks("how-to/by-hand.md")
    one.call("PUT", "/v1/acl/policy", {"Name": "dns", "Rules": POLICIES["dns.hcl"]})
    one.call(
        "PUT",
        "/v1/catalog/register",
        {"Node": "n", "Address": "10.9.0.1", "Service": {"Service": "s"}},
    )
    assert one.cli("snapshot", "save", "backup.snap").returncode == 0
    one.kill()
    shutil.rmtree(one.data_dir)
    one.site.extra = settings()
    one.start()
    wait_for("a leader", lambda: "ACL not found" in one.cli("kv", "put", "a").stderr, 60)
    assert "acl bootstrap" in one.cli("snapshot", "restore", "backup.snap").stderr
    temporary = wait_for(
        "a token", lambda: re.findall(r"SecretID: +(\S+)", one.cli("acl", "bootstrap").stdout), 60
    )[0]
    done = one.cli("snapshot", "restore", "backup.snap", token=temporary)
    assert done.returncode == 0 and "The snapshot's tokens apply" in done.stderr
    assert one.rcode("s.service.consul") == "NXDOMAIN"
    own, for_dns = (
        re.search(r"SecretID: +(\S+)", one.cli(*line.split()[1:]).stdout)[1]
        for line in guide["new-tokens"].replace("server-3", one.name).splitlines()
    )
    one.site.extra = settings(
        json.loads(
            guide["tokens.json"].replace("AGENT_SECRET", own).replace("DNS_SECRET", for_dns)
        )["acl"]["tokens"]
    )
    assert one.reload()[0] == 200
    wait_for("the name", lambda: one.rcode("s.service.consul") == "NOERROR", 30)


def test_a_bootstrap_reset_needs_access_to_the_data_directory():
    with Site(1, settings()) as cluster:
        one = cluster.servers[0]
        first = json.loads(one.cli("acl", "bootstrap", "-format=json").stdout)
        index = re.search(r"reset index: (\d+)", one.cli("acl", "bootstrap").stderr)[1]
        path = os.path.join(one.data_dir, "acl-bootstrap-reset")
        for number, expected in (("99999", 500), (index, 200)):
            with open(path, "w", encoding="ascii") as file:
                file.write(number + "\n")
            assert status(one, "/v1/acl/bootstrap", "", "PUT") == expected
        assert not os.path.exists(path) and status(one, "/v1/acl/bootstrap", "", "PUT") == 403
        assert status(one, "/v1/acl/tokens", first["SecretID"]) == 200


# --- client agents ---


def test_each_agent_has_its_own_default_token_and_persists_it(one):
    agent = start_agent(one.site)
    one.call("PUT", "/v1/agent/token/default", {"Token": MASTER})
    assert [status(member, "/v1/kv/a", "") for member in (one, agent)] == [404, 403]
    assert agent.cli("acl", "set-agent-token", "default", "-", input=MASTER + "\n").returncode == 0
    agent.kill()
    agent.start()
    wait_for("the kept token", lambda: status(agent, "/v1/kv/a", "") == 404, 60)
    assert os.stat(os.path.join(agent.data_dir, "acl-tokens.json")).st_mode & 0o777 == 0o600


def test_an_agent_that_cannot_read_its_services_does_not_keep_writing_them(one):
    """Each write caused a comparison, which missed the service and wrote it again, twice a
    second."""
    agent = start_agent(one.site, {"agent": grant(one, 'node_prefix "" { policy = "write" }')})
    agent.call("PUT", "/v1/agent/service/register", {"Name": "web"})

    def rests():
        before = agent.log().count("Synced service")
        time.sleep(1.5)  # Nothing must happen, so wait for three rounds.
        return 0 < before == agent.log().count("Synced service")

    wait_for("the writes to end", rests, 20)


def test_dns_on_an_agent_follows_its_permissions(one):
    agent = start_agent(one.site)
    one.call(
        "PUT",
        "/v1/catalog/register",
        {"Node": "n", "Address": "10.9.0.1", "Service": {"Service": "s"}},
    )
    names = ("s.service.consul", "n.node.consul")
    assert {agent.rcode(name) for name in names} == {"NXDOMAIN"}
    token = grant(one, POLICIES["dns.hcl"])
    agent.call("PUT", "/v1/agent/token/default", {"Token": token})
    wait_for("names", lambda: {agent.rcode(name) for name in names} == {"NOERROR"}, 30)
    revoke(one, token)
    wait_for("no names", lambda: {agent.rcode(name) for name in names} == {"NXDOMAIN"}, 30)


def test_an_agent_enforces_acls_without_servers(one):
    known, revoked = (grant(one, 'agent_prefix "" { policy = "read" }') for _ in range(2))
    agents = [
        start_agent(one.site, {"agent_recovery": "rescue"}, down_policy=policy, token_ttl="1ms")
        for policy in ("extend-cache", "deny", "allow")
    ]
    assert {
        status(agent, "/v1/agent/self", token) for agent in agents for token in (known, revoked)
    } == {200}
    revoke(one, revoked)
    wait_for(
        "the revoked token to be rejected",
        lambda: {status(agent, "/v1/agent/self", revoked) for agent in agents} == {403},
        30,
    )
    one.kill()
    with concurrent.futures.ThreadPoolExecutor(9) as pool:
        requested = [
            [
                pool.submit(status, agent, "/v1/agent/self", token)
                for token in (known, revoked, "rescue")
            ]
            for agent in agents
        ]
    assert [[response.result() for response in row] for row in requested] == [
        [200, 403, 200],
        [403, 403, 200],
        [200, 200, 200],
    ]


# --- the policies in docs/how-to/security.md, each used without further permissions ---


def test_patroni_fails_over_and_dns_follows(cluster):
    server = cluster.servers[0]
    token = grant(server, POLICIES["patroni.hcl"].replace('"db"', '"agent-"'))
    agents = [start_agent(cluster, {"dns": grant(server, POLICIES["dns.hcl"])}) for _ in range(2)]
    group = PatroniCluster(cluster, agents)
    for node in group.members:
        node.consul_settings["token"] = token
        node.start()
    first = group.wait_primary(120)
    group.wait_replicas(1, 120)
    wait_for("its name", lambda: group.resolve(server=agents[0]) == [first.address], 60)
    wait_for(
        "a successor",
        lambda: b'"sync_standby":"pg'
        in server.request("GET", "/v1/kv/service/patroni/sync?raw")[2],
        60,
    )

    # A reload is enough for a new token. The old one is then no longer used for anything.
    lock = server.get_json("/v1/kv/service/patroni/leader")[0]["Session"]
    new_token = grant(server, POLICIES["patroni.hcl"].replace('"db"', '"agent-"'))
    for node in group.members:
        node.consul_settings["token"] = new_token
        node.reload()
    wait_for(
        "new registrations",
        lambda: all(
            "Register service" in node.log().partition("Reloading PostgreSQL configuration")[2]
            for node in group.members
        ),
        60,
    )
    revoke(server, token)
    assert server.get_json("/v1/kv/service/patroni/leader")[0]["Session"] == lock

    first.process.terminate()
    second = group.wait_primary(120, other_than=first)
    wait_for("the new name", lambda: group.resolve(server=agents[0]) == [second.address], 60)
    logs = [agent.log() for agent in agents] + [node.log() for node in group.members]
    assert not any(re.search("blocked by ACLs|Permission denied", log) for log in logs)


def test_the_prometheus_and_operator_policies_are_sufficient(cluster):
    server = cluster.servers[0]
    token = grant(server, POLICIES["prometheus.hcl"])
    assert [
        status(server, path, token)
        for path in ("/v1/agent/metrics?format=prometheus", "/v1/agent/self", "/v1/kv/a")
    ] == [200, 200, 403]
    assert len(json.loads(server.request("GET", "/v1/health/service/consul", token=token)[2])) == 3
    token = grant(server, POLICIES["operator.hcl"])
    for command in (
        "members",
        "info",
        "reload",
        "maint -enable",
        "maint -disable",
        "kv put service/x 1",
        "kv get -recurse service/",
        "session list",
        "catalog services",
        "operator raft list-peers",
        "operator autopilot set-config -min-quorum=3",
    ):
        done = server.cli(*command.split(), token=token)
        assert done.returncode == 0 and done.stdout, (command, done.stderr)
    assert "Permission denied" in server.cli("acl", "token", "list", token=token).stderr
    done = server.cli("members", token="anonymous")
    assert (done.returncode, done.stdout) == (2, "") and "node:read" in done.stderr


def test_acl_commands_manage_policies_roles_and_tokens(one):
    def acl(line):
        done = one.cli("acl", *line.split(), input='key "a" { policy = "read" }')
        assert done.returncode == 0, done.stderr
        return done.stdout

    assert acl("policy create -name p -rules -").endswith('Rules:\nkey "a" { policy = "read" }\n')
    assert 'key "a"' in acl("policy update -name p -description kept")
    assert "   web (Datacenters: dc1, dc2)\n" in acl(
        "role create -name r -policy-name p -service-identity web:dc1,dc2"
    )
    token = json.loads(acl("token create -role-name r -expires-ttl 1h -format=json"))
    assert status(one, "/v1/kv/a", token["SecretID"]) == 404
    short = " -id " + token["AccessorID"][:8]
    assert " - r\nNode Identities:\n   n (Datacenter: dc1)\n" in acl(
        "token update -merge-roles -node-identity n:dc1" + short
    )
    acl("role delete -name r")
    assert "Roles" not in acl("token clone" + short)
    acl("token delete" + short)
    assert token["AccessorID"] not in acl("token list")


# --- secrets ---


def test_secrets_are_never_disclosed(cluster):
    server = cluster.servers[0]
    for path in ("/v1/kv/a?token=x" + MASTER, "/v1/acl/token/" + MASTER, "/v1/acl/info/" + MASTER):
        assert status(server, path, "") == 403
    assert server.request("PUT", "/v1/kv/a?cas=1&acquire=1&token=" + MASTER)[0] == 400
    server.call("PUT", "/v1/agent/service/register", {"Name": "told", "Check": {"TTL": "1h"}})
    assert (
        'Request error: method=GET url=/v1/kv/a from=127.0.0.1 error="ACL not found"'
        in server.log()
    )
    reported = [
        server.request("GET", "/v1/agent/" + path)[2].decode()
        for path in ("self", "metrics?format=prometheus", "services", "checks", "host")
    ]
    assert not any(
        MASTER in text
        for text in reported + [member.log() for member in cluster.servers + cluster.agents]
    )
    with open("/proc/%d/limits" % server.process.pid, encoding="ascii") as file:
        assert re.search(r"Max core file size +0 +0 ", file.read())
    assert not subprocess.check_output(["find", server.data_dir, "-type", "f", "-perm", "/077"])
    command = [BINARY, "watch", "-http-addr", server.address + ":8500", "-token", MASTER]
    watch = server.host.start("watch", *command, "-type=key", "-key=a", "echo")
    line = wait_for("the handler", watch.log)
    arguments = subprocess.check_output(["ps", "-ww", "-o", "args=", str(watch.pid)], text=True)
    watch.kill()
    assert line == "\n" and "-token xxx" in arguments


def test_a_token_expires(cluster):
    wait_for(
        "the token to expire",
        lambda: cluster.servers[0].request("GET", "/v1/kv/a", token=cluster.expiring)[2]
        == b"ACL not found",
        90,
    )


RULE = 'key_prefix "service/" {\n  policy = "write"\n}\n'


@pytest.mark.parametrize(
    "content, code, message",
    [
        (RULE.replace("\n", "\r\n").encode("utf-8-sig"), 0, ""),
        (b'mesh = "read"', 0, ""),
        (RULE.replace("service", "/service").encode(), 0, "remove the slash"),
        (RULE.replace("prefix", "prefx").encode(), 1, "most similar one is key_prefix"),
        (RULE.encode("utf-16"), 1, "rules.hcl:1:1: the text is UTF-16"),
    ],
    ids=["windows", "mesh", "slash", "misspelled", "utf-16"],
)
def test_a_rule_without_effect_is_rejected_or_named(cluster, tmp_path, content, code, message):
    """A lost `deny` would let a token do what it was meant not to do. Consul is silent."""
    server, name = cluster.servers[0], tmp_path.name
    (tmp_path / "rules.hcl").write_bytes(content)
    options = ["-token", MASTER, "-name", name, "-rules", f"@{tmp_path}/rules.hcl"]
    done = server.cli("acl", "policy", "create", *options)
    assert done.returncode == code and message in done.stderr and bool(done.stderr) == bool(message)
    if code == 0 and message:
        wait_for("the server's warning", lambda: "policy=" + name in server.log())


def test_a_policy_is_stored_without_its_byte_order_mark(cluster):
    """The servers of another datacenter could not compile it."""
    body = {"Name": "marked", "Rules": "\ufeff" + RULE}
    code, _, stored = cluster.servers[0].request("PUT", "/v1/acl/policy", body, token=MASTER)
    assert code == 200 and json.loads(stored)["Rules"] == RULE


def test_the_web_uis_policy_can_read_but_not_write(cluster):
    server = cluster.servers[0]
    token = grant(server, blocks("how-to/web-ui.md")["read-only.hcl"])
    server.store("shown", "1")
    for path in ("kv/shown", "operator/status", "operator/journal", "operator/doctor?quick"):
        code, headers, _ = server.request("GET", "/v1/" + path, token=token)
        assert code == 200 and "X-Consul-Results-Filtered-By-ACLs" not in headers, path
    for path in ("kv/shown", "session/create", "operator/autopilot/configuration"):
        assert status(server, "/v1/" + path, token, "PUT", "{}") == 403, path


@pytest.mark.deep
def test_a_server_that_is_cut_off_learns_of_a_revocation_when_it_returns():
    with Site(3, PATIENT, acl=True, namespaces=True) as site:
        leader = site.wait_leader()
        alone = site.others(leader)[0]
        token = grant(leader, 'key "a" { policy = "write" }')
        leader.store("a", "1")
        site.wait_equal()
        wait_for(
            "its own data",
            lambda: alone.log().count("so it relays") == alone.log().count("own data again"),
        )
        for server in site.others(alone):
            server.host.block(alone.host)
        revoke(leader, token)
        wait_for("the loss of the leader", lambda: not alone.leader())
        assert status(alone, "/v1/kv/a?stale", token) == 200
        assert status(alone, "/v1/kv/a", token, "PUT") == 500
        site.heal()
        wait_for("the revocation", lambda: status(alone, "/v1/kv/a?stale", token) == 403)
