"""Tests that one token's writes cannot affect the records of another."""
import contextlib
import http.client
import json
import uuid

import pytest

from harness import HTTP_PORT, wait_for
from harness.acl import MASTER, grant, status
from secured import BODIES, instance, routes, server_with_two_teams

pytestmark = pytest.mark.default

one = pytest.fixture(server_with_two_teams, scope="module", name="one")


def last_index(server):
    return int(server.get_json("/v1/agent/self")["Stats"]["raft"]["last_log_index"])


def at_once(server, *writes):
    """Sends each (token, path, body) while the server is paused, so that it authorizes all of them
    before it applies one. Returns the statuses."""
    with contextlib.ExitStack() as stack:
        connections = [
            stack.enter_context(
                contextlib.closing(
                    http.client.HTTPConnection(server.address, HTTP_PORT, timeout=60)
                )
            )
            for _ in writes
        ]
        for connection in connections:
            connection.request("GET", "/v1/status/leader")
            connection.getresponse().read()
        server.pause()
        try:
            for connection, (token, path, body) in zip(connections, writes):
                connection.request("PUT", path, json.dumps(body), {"X-Consul-Token": token})
        finally:
            server.resume()
        return [connection.getresponse().status for connection in connections]


def test_only_one_of_two_services_gets_an_id(one):
    for number in range(5):
        name = "shared%d" % number
        assert sorted(
            at_once(
                one,
                *(
                    (token, "/v1/catalog/register", instance(service, name))
                    for token, service in ((one.web, "web"), (one.db, "db"))
                )
            )
        ) == [200, 403]
        statuses = at_once(
            one,
            *(
                (
                    token,
                    "/v1/txn",
                    [
                        {
                            "Service": {
                                "Verb": "set",
                                "Node": "n",
                                "Service": {"ID": "t" + name, "Service": service},
                            }
                        }
                    ],
                )
                for token, service in ((one.web, "web"), (one.db, "db"))
            )
        )
        assert statuses.count(200) == 1 and set(statuses) <= {200, 403, 409}


def test_a_conflict_between_permitted_writes_is_retried(one):
    before = last_index(one)
    for number in range(5):
        assert (
            at_once(
                one, *[(one.web, "/v1/catalog/register", instance("web", "own%d" % number))] * 4
            )
            == [200] * 4
        )
    assert last_index(one) - before > 5 * 4


def test_a_write_that_was_authorized_is_applied_although_its_token_changes(one):
    def overtakes():
        token = grant(one, 'service "web" { policy = "write" }')
        accessor = json.loads(one.request("GET", "/v1/acl/token/self", token=token)[2])[
            "AccessorID"
        ]
        statuses = at_once(
            one,
            (MASTER, "/v1/acl/token/" + accessor, {}),
            (token, "/v1/catalog/register", instance("web", "late")),
        )
        assert (
            status(one, "/v1/catalog/register", token, "PUT", json.dumps(instance("web", "later")))
            == 403
        )
        return statuses == [200, 200]

    wait_for("a write to be authorized before the change", overtakes, 60)


def test_a_service_token_cannot_name_another_service_as_its_destination(one):
    for destination, expected in (("db", 403), ("web", 200)):
        service = {"ID": "proxy", "Proxy": {"DestinationServiceName": destination}}
        assert (
            status(
                one,
                "/v1/agent/service/register",
                one.web,
                "PUT",
                json.dumps({**service, "Name": "web"}),
            )
            == expected
        )
        assert (
            status(
                one,
                "/v1/catalog/register",
                one.web,
                "PUT",
                json.dumps(instance("web", "", Service={**service, "Service": "web"})),
            )
            == expected
        )


def test_a_session_check_does_not_reveal_the_id_of_its_session(one):
    check = {
        "CheckID": "spy",
        "ServiceID": "spy",
        "Type": "session",
        "Definition": {"SessionName": "patroni"},
    }
    one.call("PUT", "/v1/catalog/register", instance("web", "spy", Check=check), token=one.web)
    session = one.call("PUT", "/v1/session/create", {"Node": "n", "Name": "patroni", "Checks": []})[
        "ID"
    ]
    assert [
        found["Status"] for found in one.get_json("/v1/health/node/n") if found["CheckID"] == "spy"
    ] == ["passing"]
    one.call("PUT", "/v1/kv/leader?acquire=" + session)
    for _ in range(2):
        for path in (
            "health/node/n",
            "health/service/web",
            "health/state/any",
            "session/list",
            "session/info/" + session,
            "session/node/n",
            "query",
            "operator/journal",
            "operator/patroni",
            "internal/ui/locks",
        ):
            assert session.encode() not in one.request("GET", "/v1/" + path, token=one.web)[2], path
        one.call("PUT", "/v1/session/destroy/" + session)


def test_a_query_without_a_name_needs_write_access_to_its_session(one):
    owner = grant(one, 'session "n" { policy = "write" }')
    session = one.call("PUT", "/v1/session/create", {"Node": "n", "Checks": []}, token=owner)["ID"]
    absent = str(uuid.uuid4())

    def query(session_id):
        return json.dumps({"Session": session_id, "Service": {"Service": "web"}})

    policy = one.call(
        "PUT", "/v1/acl/policy", {"Name": "queries", "Rules": 'query_prefix "" { policy = "read" }'}
    )
    one.call(
        "PUT",
        "/v1/acl/token/00000000-0000-0000-0000-000000000002",
        {"Policies": [{"ID": policy["ID"]}]},
    )
    stored = (
        "/v1/query/"
        + json.loads(one.request("POST", "/v1/query", query(session), token=owner)[2])["ID"]
    )
    for method, path, body, expected in (
        ("POST", "/v1/query", query(absent), 500),
        ("POST", "/v1/query", query(session), 403),
        ("PUT", "/v1/query/" + absent, query(session), 500),
        ("DELETE", "/v1/query/" + absent, None, 500),
        ("PUT", stored, query(session), 403),
        ("DELETE", stored, None, 403),
    ):
        before = last_index(one)
        assert {status(one, path, "", method, body) for _ in range(20)} == {expected}
        assert last_index(one) < before + 10
    assert [status(one, stored, owner, method, query(session)) for method in ("PUT", "DELETE")] == [
        200,
        200,
    ]
    reader = one.call("PUT", "/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]
    assert [
        status(one, "/v1/query", token, "POST", query(session)) for token in (reader, one.web)
    ] == [200, 403]


def test_no_route_adds_to_the_log_without_write_permission(one):
    reader = grant(
        one,
        'acl = "read" operator = "read" '
        + " ".join(
            '%s_prefix "" { policy = "read" }' % kind
            for kind in ("agent", "key", "node", "query", "service", "session")
        ),
    )
    bodies = {
        **BODIES,
        "/v1/catalog/deregister": {"Node": "n", "ServiceID": "absent"},
        "/v1/query/": {"Session": str(uuid.uuid4()), "Service": {"Service": "web"}},
        "/v1/txn": [
            {"KV": {"Verb": "get", "Key": "a"}},
            {"Check": {"Verb": "unknown", "Check": {"Node": "n", "ServiceID": "absent"}}},
        ],
    }
    bodies["/v1/query"] = bodies["/v1/query/"]
    for path in routes():
        target = path + (str(uuid.uuid4()) if path.endswith("/") else "")
        for method in set((one.request("OPTIONS", target)[1]["Allow"] or "").split(",")) & {
            "PUT",
            "POST",
            "DELETE",
        }:

            def adds_nothing(method=method, path=path, target=target):
                before = last_index(one)
                for token in ("", reader):
                    status(one, target, token, method, json.dumps(bodies.get(path, {})))
                return last_index(one) == before

            # The server also writes by itself, but not during every attempt.
            assert any(adds_nothing() for _ in range(5)), (method, path)
