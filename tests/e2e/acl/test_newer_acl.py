"""Tests the ACL features and commands that Consul gained after 1.8
(docs/reference/compatibility.md)."""
import json
import uuid

import pytest

from harness import Site, wait_for
from harness.acl import grant, settings, status
from harness.topics.wire import Caller, Refused

MASTER = "5f1d3c7e-0000-4000-8000-0000000000b5"
MISSING = "00000000-1111-4000-8000-000000000001"
FILTERED = "X-Consul-Results-Filtered-By-ACLs"
WEB = {"TemplateName": "builtin/service", "TemplateVariables": {"name": "web"}}


@pytest.fixture(scope="module", name="server")
def bootstrapped(tmp_path_factory):
    with Site(1, settings({"agent": MASTER})) as cluster:
        server = cluster.servers[0]
        # A rejected request must not use up the bootstrap.
        for body, code in (({"BootstrapSecret": "short"}, 500), ({"BootstrapSecrit": MASTER}, 400)):
            assert status(server, "/v1/acl/bootstrap", "", "PUT", json.dumps(body)) == code
        secret = tmp_path_factory.mktemp("acl") / "secret"
        secret.write_text(MASTER + "\n")
        assert (
            json.loads(server.cli("acl", "bootstrap", "-format=json", str(secret)).stdout)[
                "SecretID"
            ]
            == MASTER
        )
        cluster.token = MASTER
        cluster.settle()
        yield server


def may(server, token, resource, name, access):
    body = json.dumps([{"Resource": resource, "Segment": name, "Access": access}])
    return json.loads(server.request("POST", "/v1/internal/acl/authorize", body, token=token)[2])[
        0
    ]["Allow"]


def acl(server, *arguments):
    done = server.cli("acl", *arguments, "-format=json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.parametrize(
    "template, allowed, denied",
    [
        (WEB, ("service", "web", "write"), ("service", "db", "write")),
        (
            {"TemplateName": "builtin/node", "TemplateVariables": {"Name": "n1"}},
            ("node", "n1", "write"),
            ("node", "n2", "read"),
        ),
        ({"TemplateName": "builtin/dns"}, ("query", "q", "read"), ("key", "k", "read")),
        ({"TemplateName": "builtin/nomad-client"}, ("key", "k", "read"), ("acl", "", "read")),
        ({"TemplateName": "builtin/nomad-server"}, ("acl", "", "write"), ("key", "k", "read")),
        (
            {**WEB, "TemplateName": "builtin/api-gateway"},
            ("service", "web", "write"),
            ("service", "web-sidecar-proxy", "write"),
        ),
    ],
)
def test_a_template_grants_what_its_preview_shows(server, template, allowed, denied):
    role = server.call(
        "PUT", "/v1/acl/role", {"Name": uuid.uuid4().hex, "TemplatedPolicies": [template]}
    )
    preview = server.request(
        "POST",
        "/v1/acl/templated-policy/preview/" + template["TemplateName"],
        json.dumps(template.get("TemplateVariables", {})),
    )[2]
    for token in (
        server.call("PUT", "/v1/acl/token", {"TemplatedPolicies": [template]})["SecretID"],
        server.call("PUT", "/v1/acl/token", {"Roles": [{"ID": role["ID"]}]})["SecretID"],
        grant(server, json.loads(preview)["Rules"]),
    ):
        assert may(server, token, *allowed) and not may(server, token, *denied)
    elsewhere = server.call(
        "PUT", "/v1/acl/token", {"TemplatedPolicies": [{**template, "Datacenters": ["dc2"]}]}
    )
    assert not may(server, elsewhere["SecretID"], *allowed)
    assert (
        server.get_json("/v1/acl/templated-policy/name/" + template["TemplateName"])
        == server.get_json("/v1/acl/templated-policies")[template["TemplateName"]]
    )


@pytest.mark.parametrize(
    "template",
    [
        {},
        {"TemplateName": "builtin/nosuch"},
        {"TemplateName": "builtin/service"},
        {**WEB, "TemplateVariables": {"name": 'a" {'}},
    ],
)
def test_an_invalid_templated_policy_is_rejected(server, template):
    assert (
        status(
            server, "/v1/acl/token", MASTER, "PUT", json.dumps({"TemplatedPolicies": [template]})
        )
        == 500
    )


def test_tokens_are_listed_by_service_and_with_secrets_for_writers(server):
    wanted = {
        server.call("PUT", "/v1/acl/token", body)["SecretID"]
        for body in (
            {"ServiceIdentities": [{"ServiceName": "listed"}]},
            {"TemplatedPolicies": [{**WEB, "TemplateVariables": {"name": "listed"}}]},
        )
    }
    assert {
        one["SecretID"] for one in server.get_json("/v1/acl/tokens?servicename=listed")
    } == wanted
    text = server.request("GET", "/v1/acl/tokens", token=grant(server, 'acl = "read"'))[2]
    assert {one["SecretID"] for one in json.loads(text)} == {"<hidden>"}


def test_the_read_only_policy_is_built_in(server):
    policy = wait_for(
        "the policy", lambda: server.get_json("/v1/acl/policy/name/builtin/global-read-only"), 60
    )
    token = server.call(
        "PUT", "/v1/acl/token", {"Policies": [{"ID": policy["ID"]}], "ExpirationTTL": "720h"}
    )["SecretID"]
    assert may(server, token, "key", "k", "read") and not may(server, token, "key", "k", "write")
    path = "/v1/acl/policy/" + policy["ID"]
    assert status(server, path, MASTER, "DELETE") == 500
    assert (
        status(server, path, MASTER, "PUT", json.dumps({**policy, "Rules": 'acl = "write"'})) == 500
    )
    server.call("PUT", path, {**policy, "Description": "changed"})
    server.call("PUT", "/v1/acl/policy", {"Name": "team/one"})
    assert status(server, "/v1/acl/policy", MASTER, "PUT", '{"Name": "builtin/mine"}') == 500


def test_a_missing_record_differs_from_an_unknown_caller(server):
    for kind in ("token", "policy", "role"):
        assert server.request("DELETE", "/v1/acl/%s/%s" % (kind, MISSING))[::2] == (
            404,
            b"Cannot find %s to delete" % kind.encode(),
        )
        assert server.request("GET", "/v1/acl/%s/%s" % (kind, MISSING), token="unknown")[::2] == (
            403,
            b"ACL not found",
        )
    assert Caller(server)("ACL.PolicyRead", PolicyID=MISSING, Token=MASTER)["Policy"] is None


def test_a_result_says_that_acls_filtered_it(server):
    server.put("filtered/a", "1")
    server.put("filtered/b", "1")
    server.call("PUT", "/v1/agent/service/register", {"Name": "filtered", "Check": {"TTL": "1h"}})
    server.call("PUT", "/v1/session/create", {})
    token = grant(server, 'key "filtered/a" { policy = "read" }')
    for path in (
        "kv/filtered?recurse",
        "kv/filtered?keys",
        "catalog/nodes",
        "catalog/services",
        "catalog/node/" + server.name,
        "health/service/consul",
        "health/state/any?filter=Node==nosuch",
        "session/list",
        "agent/members",
        "agent/services",
        "agent/checks",
    ):
        seen = [
            server.request("GET", "/v1/" + path, token=one)[1].get_all(FILTERED)
            for one in (token, MASTER, "")
        ]
        assert seen == [["true"], None, None], path
    assert FILTERED not in server.request("GET", "/v1/kv/filtered/a?recurse", token=token)[1]
    assert Caller(server)("Catalog.ListNodes", Token=token)["ResultsFilteredByACLs"] is True


def test_the_log_names_the_permission_that_was_denied(server):
    token = server.call("PUT", "/v1/acl/token", {})
    assert server.request("PUT", "/v1/kv/denied/key", "x", token=token["SecretID"])[::2] == (
        403,
        b'Permission denied: the token lacks key:write on "denied/key"',
    )
    line = 'accessorID=%s permission=key:write resource="denied/key"' % token["AccessorID"]
    wait_for("the log line", lambda: line in server.log(), 60)


def test_the_command_line_appends_to_a_token_and_expands_it(server):
    for name in ("first", "second"):
        server.call(
            "PUT", "/v1/acl/policy", {"Name": name, "Rules": 'key "%s" { policy = "read" }' % name}
        )
    server.call(
        "PUT", "/v1/acl/role", {"Name": "both", "Policies": [{"Name": "first"}, {"Name": "second"}]}
    )
    token = acl(
        server,
        "token",
        "create",
        "-policy-name=first",
        "-role-name=both",
        "-templated-policy=builtin/service",
        "-var=name:web",
    )
    which = "-accessor-id=" + token["AccessorID"]
    token = acl(server, "token", "update", which, "-append-policy-name=second")
    assert [one["Name"] for one in token["Policies"] + token["Roles"]] == [
        "first",
        "second",
        "both",
    ]
    assert token["TemplatedPolicies"] == [WEB]
    expanded = acl(server, "token", "read", which, "-expanded")
    assert sorted(one["Name"][:9] for one in expanded["ExpandedPolicies"]) == [
        "first",
        "second",
        "synthetic",
    ]
    assert (
        expanded["ExpandedRoles"][0]["Name"] == "both"
        and expanded["AgentACLDefaultPolicy"] == "deny"
    )
    assert 'service "web"' in server.cli("acl", "token", "read", which, "-expanded").stdout
    reply = Caller(server)(
        "ACL.TokenRead",
        TokenID=token["AccessorID"],
        TokenIDType="accessor",
        Expanded=True,
        Token=MASTER,
    )
    assert len(reply["ExpandedPolicies"]) == 3
    assert reply["Token"]["TemplatedPolicies"][0]["TemplateVariables"] == {"Name": "web"}
    assert [
        one["Name"]
        for one in acl(server, "token", "update", which, "-policy-name=second")["Policies"]
    ] == ["second"]


def test_a_call_for_a_peer_is_refused(server):
    with pytest.raises(Refused, match="peering is not supported"):
        Caller(server)("Health.ServiceNodes", ServiceName="consul", PeerName="other", Token=MASTER)


def test_templated_policies_survive_snapshots_in_both_formats(server, tmp_path):
    token = server.call("PUT", "/v1/acl/token", {"TemplatedPolicies": [WEB]})
    for query in ("", "?format=consul"):
        snapshot = server.request("GET", "/v1/snapshot" + query)[2]
        assert status(server, "/v1/acl/token/" + token["AccessorID"], MASTER, "DELETE") == 200
        assert status(server, "/v1/snapshot?replace-acls", MASTER, "PUT", snapshot) == 200
        assert may(server, token["SecretID"], "service", "web", "write")
        (tmp_path / "snap").write_bytes(snapshot)
        records = [
            json.loads(line)
            for line in server.cli("snapshot", "decode", str(tmp_path / "snap")).stdout.splitlines()
        ]
        assert records[0]["Type"] == "SnapshotHeader"
        assert [
            one["Type"] for one in records if one["Data"].get("AccessorID") == token["AccessorID"]
        ] == ["ACLToken"]


@pytest.mark.parametrize("zone", ["+02:00", "-03:30", "Z"])
def test_an_expiration_time_keeps_its_zone(server, zone):
    """Terraform replaces a token whose expiration time comes back in another spelling."""
    sent = "2099-01-01T00:30:00.000" + zone
    created = server.call("PUT", "/v1/acl/token", {"ExpirationTime": sent})
    path = "/v1/acl/token/" + created["AccessorID"]
    (listed,) = (
        token
        for token in server.get_json("/v1/acl/tokens")
        if token["AccessorID"] == created["AccessorID"]
    )
    tokens = [
        created,
        listed,
        server.call("PUT", path, {"Description": "changed"}),
        server.call("PUT", path + "/clone", {}),
        server.get_json(path),
    ]
    assert {token["ExpirationTime"] for token in tokens} == {sent}


def test_a_token_keeps_the_spelling_of_its_ids(server):
    """Regression test: an accessor ID in upper case, as from uuidgen on macOS, came back in lower
    case."""
    ids = {"AccessorID": str(uuid.uuid4()).upper(), "SecretID": str(uuid.uuid4()).upper()}
    path = "/v1/acl/token/" + ids["AccessorID"].lower()
    responses = [
        server.call("PUT", "/v1/acl/token", ids),
        server.call("PUT", path, {"Description": "changed"}),
        server.get_json(path),
        server.get_json("/v1/acl/token/self", token=ids["SecretID"]),
    ]
    assert all(ids.items() <= response.items() for response in responses)
    duplicate = json.dumps({"AccessorID": ids["AccessorID"].lower()})
    assert status(server, "/v1/acl/token", MASTER, "PUT", duplicate) == 500
    server.call("DELETE", path)
    assert status(server, "/v1/acl/token/self", ids["SecretID"]) == 403
