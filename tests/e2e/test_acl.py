"""Tests the ACL behavior that the recorded scenarios do not cover: multiple servers, client agents,
restarts, backups, and the policies in the documentation."""
import concurrent.futures
import glob
import json
import os
import re
import shutil
import subprocess
import time

import dns.message
import dns.query
import dns.rcode
import pytest

from cluster import BINARY, DNS_PORT, PATIENT, ROOT, Cluster, blocks, wait_for
from patroni_site import Group

MASTER = "5f1d3c7e-0000-4000-8000-00000000000f"
POLICIES = blocks("how-to/security.md")


def settings(tokens=None, **more):
    return {"acl": {"enabled": True, "default_policy": "deny", "tokens": tokens or {}, **more}}


def put(server, path, body=None, token=None):
    status, _, text = server.request("PUT", path, json.dumps(body), token=token)
    assert status == 200, text
    return json.loads(text or "null")


def grant(server, rules, **more):
    """Creates a token with these rules and returns its secret."""
    policy = put(server, "/v1/acl/policy", {"Name": "p" + os.urandom(6).hex(), "Rules": rules})
    return put(server, "/v1/acl/token", {"Policies": [{"ID": policy["ID"]}], **more})["SecretID"]


def revoke(server, secret):
    accessor = json.loads(server.request("GET", "/v1/acl/token/self", token=secret)[2])[
        "AccessorID"
    ]
    assert server.request("DELETE", "/v1/acl/token/" + accessor)[0] == 200


def status(server, path, token, method="GET", body=None):
    return server.request(method, path, body, token=token)[0]


def lookup(server, name):
    return dns.rcode.to_text(
        dns.query.udp(
            dns.message.make_query(name, "A"), server.address, timeout=30, port=DNS_PORT
        ).rcode()
    )


def start_agent(cluster, tokens=None, **more):
    """Starts a client agent whose agent token has only its own node identity."""
    identity = {"NodeName": "agent-%d" % (100 + len(cluster.agents)), "Datacenter": "dc1"}
    own = put(cluster.servers[0], "/v1/acl/token", {"NodeIdentities": [identity]})["SecretID"]
    agent = cluster.start_agent(settings({"agent": own, **(tokens or {})}, **more))
    wait_for(
        "its node",
        lambda: ((agent.get_json("/v1/catalog/node/" + agent.name) or {}).get("Node") or {}).get(
            "Meta"
        ),
        60,
    )
    return agent


def closed(size, **more):
    return Cluster(
        size,
        {**settings({"initial_management": MASTER, "agent": MASTER}), "log_level": "trace", **more},
    )


@pytest.fixture(scope="module")
def cluster():
    with closed(3, **PATIENT, telemetry={"prometheus_retention_time": "1m"}) as three:
        three.wait_members()
        three.expiring = grant(three.servers[0], 'key "a" { policy = "write" }', ExpirationTTL="1m")
        assert status(three.servers[0], "/v1/kv/a", three.expiring, "PUT") == 200
        yield three


@pytest.fixture
def one():
    with closed(1) as alone:
        alone.wait_members()
        yield alone.servers[0]


# --- every endpoint ---

OPEN = r"/v1/(status/.*|(catalog|coordinate)/datacenters|acl/replication|.*connect/ca/roots)"
# These endpoints filter their results by the caller's permissions instead of denying the request.
FILTERED = (
    r"GET /v1/(catalog/(?!gateway).*|health/.*|session/.*|coordinate/nodes|event/list"
    r"|operator/(journal|patroni)|internal/ui/locks|agent/(members|services|checks)|query)"
    r"|POST /v1/internal/acl/authorize"
)
# These endpoints exist only on the server port, where test_tls.py and test_rpc.py test them.
FOR_AGENTS = (
    r"/v1/internal/(node/|service/|ties/|feed|catalog|note|probes|restarted|rights|heartbeat"
    r"|dump/.*|nothing|large-call|acl/(policies|roles)/|acl/\w+-batch|ca/.*|query/.*)"
)
BODIES = {
    "/v1/catalog/register": {"Node": "new", "Address": "10.0.0.1"},
    "/v1/catalog/deregister": {"Node": "hidden"},
    "/v1/agent/service/register": {"Name": "new"},
    "/v1/agent/check/register": {"Name": "new", "TTL": "1h"},
    "/v1/agent/check/update/": {"Status": "passing"},
    "/v1/coordinate/update": {"Node": "hidden", "Coord": {"Vec": [0] * 8}},
    "/v1/query": {"Name": "hidden", "Service": {"Service": "hidden"}},
    "/v1/query/": {"Name": "new", "Service": {"Service": "new"}},
    "/v1/txn": [{"KV": {"Verb": "delete", "Key": "hidden"}}],
    "/v1/operator/keyring": {"Key": "A" * 22 + "=="},
}


def routes():
    """Returns the path of every endpoint."""
    paths = set()
    for source in glob.glob(os.path.join(ROOT, "server", "api", "v1", "*.c")):
        with open(source, encoding="utf-8") as file:
            for table in re.findall(
                r"struct http_route v1_routes_\w+\[\] = \{(.*?)\n\};", file.read(), re.S
            ):
                paths.update(re.findall(r'"(/[^"]*)"', table))
    assert len(paths) > 120
    return sorted(paths)


def test_only_the_listed_routes_are_open_without_a_token(one):
    put(one, "/v1/kv/hidden", "hidden")
    put(
        one,
        "/v1/catalog/register",
        {
            "Node": "hidden",
            "Address": "10.0.0.2",
            "Service": {"Service": "hidden"},
            "Check": {"Name": "hidden"},
        },
    )
    put(
        one,
        "/v1/agent/service/register",
        {"Name": "hidden", "Check": {"CheckID": "hidden", "TTL": "1h"}},
    )
    put(one, "/v1/event/fire/hidden")
    session = put(one, "/v1/session/create", {"Node": "hidden", "Checks": []})["ID"]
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
    put(
        one,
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
    put(one, "/v1/catalog/register", node)
    writer = grant(one, 'node "unchanged" { policy = "write" }')
    before = int(last_index())
    for body in [node, {**node, "SkipNodeUpdate": True}] * 10:
        assert status(one, "/v1/catalog/register", "", "PUT", json.dumps(body)) == 403
    assert int(last_index()) < before + 10
    assert status(one, "/v1/catalog/register", writer, "PUT", json.dumps(node)) == 200


def test_reads_in_a_transaction_follow_the_rules_for_keys():
    with Cluster(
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
    with Cluster(1, {"http_config": {"allow_write_http_from": ["10.0.0.0/8"]}}) as cluster:
        for member in (cluster.servers[0], cluster.start_agent()):
            wait_for(
                "a read", lambda member=member: member.request("GET", "/v1/kv/a")[0] == 404, 60
            )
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
    one.cluster.wait_leader()
    assert [status(one, "/v1/kv/a", token) for token in (old, new)] == [403, 404]
    for step in (
        "operator raft list-peers",
        "snapshot restore backup.snap",
        "kv delete service/patroni/leader",
    ):
        done = one.cli(*step.split(), token=backup)
        assert (done.returncode, done.stderr) == (0, ""), step
    assert [status(one, "/v1/kv/a", token) for token in (old, new)] == [404, 403]


def test_a_rebuilt_cluster_gets_its_tokens_as_the_guides_say(one):
    """Follows "Rebuild the cluster from a backup" in docs/how-to/recovery.md."""
    guide = blocks("how-to/servers.md")
    put(one, "/v1/acl/policy", {"Name": "dns", "Rules": POLICIES["dns.hcl"]})
    put(
        one,
        "/v1/catalog/register",
        {"Node": "n", "Address": "10.9.0.1", "Service": {"Service": "s"}},
    )
    assert one.cli("snapshot", "save", "backup.snap").returncode == 0
    one.kill()
    shutil.rmtree(one.data_dir)
    one.cluster.extra = settings()
    one.start()
    wait_for("a leader", lambda: "ACL not found" in one.cli("kv", "put", "a").stderr, 60)
    assert "acl bootstrap" in one.cli("snapshot", "restore", "backup.snap").stderr
    temporary = wait_for(
        "a token", lambda: re.findall(r"SecretID: +(\S+)", one.cli("acl", "bootstrap").stdout), 60
    )[0]
    done = one.cli("snapshot", "restore", "backup.snap", token=temporary)
    assert done.returncode == 0 and "The snapshot's tokens apply" in done.stderr
    assert lookup(one, "s.service.consul") == "NXDOMAIN"
    own, for_dns = (
        re.search(r"SecretID: +(\S+)", one.cli(*line.split()[1:]).stdout)[1]
        for line in guide["new-tokens"].replace("server-3", one.name).splitlines()
    )
    one.cluster.extra = settings(
        json.loads(
            guide["tokens.json"].replace("AGENT_SECRET", own).replace("DNS_SECRET", for_dns)
        )["acl"]["tokens"]
    )
    assert one.reload()[0] == 200
    wait_for("the name", lambda: lookup(one, "s.service.consul") == "NOERROR", 30)


def test_a_bootstrap_reset_needs_access_to_the_data_directory():
    with Cluster(1, settings()) as cluster:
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
    agent = start_agent(one.cluster, enable_token_persistence=True)
    put(one, "/v1/agent/token/default", {"Token": MASTER})
    assert [status(member, "/v1/kv/a", "") for member in (one, agent)] == [404, 403]
    assert agent.cli("acl", "set-agent-token", "default", "-", input=MASTER + "\n").returncode == 0
    agent.kill()
    agent.start()
    wait_for("the kept token", lambda: status(agent, "/v1/kv/a", "") == 404, 60)
    assert os.stat(os.path.join(agent.data_dir, "acl-tokens.json")).st_mode & 0o777 == 0o600


def test_an_agent_that_cannot_read_its_services_does_not_keep_writing_them(one):
    """Each write caused a comparison, which missed the service and wrote it again, twice a
    second."""
    agent = start_agent(one.cluster, {"agent": grant(one, 'node_prefix "" { policy = "write" }')})
    put(agent, "/v1/agent/service/register", {"Name": "web"})

    def rests():
        before = agent.log().count("Synced service")
        time.sleep(1.5)  # Nothing must happen, so wait for three rounds.
        return 0 < before == agent.log().count("Synced service")

    wait_for("the writes to end", rests, 20)


def test_dns_on_an_agent_follows_its_permissions(one):
    agent = start_agent(one.cluster)
    put(
        one,
        "/v1/catalog/register",
        {"Node": "n", "Address": "10.9.0.1", "Service": {"Service": "s"}},
    )
    names = ("s.service.consul", "n.node.consul")
    assert {lookup(agent, name) for name in names} == {"NXDOMAIN"}
    token = grant(one, POLICIES["dns.hcl"])
    put(agent, "/v1/agent/token/default", {"Token": token})
    wait_for("names", lambda: {lookup(agent, name) for name in names} == {"NOERROR"}, 30)
    revoke(one, token)
    wait_for("no names", lambda: {lookup(agent, name) for name in names} == {"NXDOMAIN"}, 30)


def test_an_agent_enforces_acls_without_servers(one):
    known, revoked = (grant(one, 'agent_prefix "" { policy = "read" }') for _ in range(2))
    agents = [
        start_agent(one.cluster, {"agent_recovery": "rescue"}, down_policy=policy, token_ttl="1ms")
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
    group = Group(cluster, agents)
    try:
        for node in group.nodes:
            node.consul_settings["token"] = token
            node.start_patroni()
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
        for node in group.nodes:
            node.consul_settings["token"] = new_token
            node.reload_patroni()
        wait_for(
            "new registrations",
            lambda: all(
                "Register service"
                in node.log("patroni").partition("Reloading PostgreSQL configuration")[2]
                for node in group.nodes
            ),
            60,
        )
        revoke(server, token)
        assert server.get_json("/v1/kv/service/patroni/leader")[0]["Session"] == lock

        first.started["patroni"].terminate()
        second = group.wait_primary(120, other_than=first)
        wait_for("the new name", lambda: group.resolve(server=agents[0]) == [second.address], 60)
        logs = [agent.log() for agent in agents] + [node.log("patroni") for node in group.nodes]
        assert not any(re.search("blocked by ACLs|Permission denied", log) for log in logs)
    finally:
        group.close()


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
    put(server, "/v1/agent/service/register", {"Name": "told", "Check": {"TTL": "1h"}})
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
    with subprocess.Popen(
        [
            BINARY,
            "watch",
            "-http-addr",
            server.address + ":8500",
            "-token",
            MASTER,
            "-type=key",
            "-key=a",
            "echo",
        ],
        stdout=subprocess.PIPE,
    ) as watch:
        line = watch.stdout.readline()
        arguments = subprocess.check_output(
            ["ps", "-ww", "-o", "args=", "-p", str(watch.pid)], text=True
        )
        watch.kill()
    assert line == b"\n" and "-token xxx" in arguments


def test_a_token_expires(cluster):
    wait_for(
        "the token to expire",
        lambda: cluster.servers[0].request("GET", "/v1/kv/a", token=cluster.expiring)[2]
        == b"ACL not found",
        90,
    )
