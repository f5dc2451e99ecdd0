"""Tests the catalog features of later Consul releases: checks that follow a session, the locality
of a node, the interval of a check, and the catalog overview (docs/reference/compatibility.md)."""
import json
import urllib.parse

import pytest

from harness import Site, wait_for
from harness.topics.wire import Caller

LOCALITY = {"Region": "north", "Zone": "a"}


@pytest.fixture(scope="module", name="server")
def one_server():
    with Site(size=1) as cluster:
        yield cluster.wait_leader()


def register(server, node, **more):
    server.call("PUT", "/v1/catalog/register", {"Node": node, "Address": "192.0.2.1", **more})


def checks(server, node):
    return {check["CheckID"]: check for check in server.get_json("/v1/health/node/" + node)}


def follower(name):
    return {"CheckID": name, "Name": name, "Type": "session", "Definition": {"SessionName": name}}


def create(server, node, name, *depends):
    return server.call(
        "PUT",
        "/v1/session/create",
        {"Node": node, "Name": name, "NodeChecks": depends, "LockDelay": "1ms"},
    )["ID"]


def statuses(server, node):
    return {name: check["Status"] for name, check in checks(server, node).items()}


def test_a_check_follows_the_session_that_it_names(server):
    register(
        server,
        "one",
        Service={"Service": "leader"},
        Checks=[{**follower("a"), "ServiceID": "leader"}, {**follower("b"), "Type": "ttl"}],
    )
    register(server, "other", Check=follower("a"))
    session = create(server, "one", "a", "a")
    create(server, "one", "b")
    assert (statuses(server, "one"), statuses(server, "other")) == (
        {"a": "passing", "b": "critical"},
        {"a": "critical"},
    )
    assert checks(server, "one")["a"]["Output"] == "Session '%s' in force" % session
    assert (
        b"critical state"
        in server.request(
            "PUT", "/v1/session/create", json.dumps({"Node": "one", "NodeChecks": ["b"]})
        )[2]
    )
    index = int(server.request("GET", "/v1/health/service/leader")[1]["X-Consul-Index"])
    server.call("PUT", "/v1/session/destroy/" + session)
    assert checks(server, "one")["a"]["Status"] == "critical"
    assert int(server.request("GET", "/v1/health/service/leader")[1]["X-Consul-Index"]) > index


def test_the_end_of_a_session_cascades_unless_its_transaction_fails(server):
    names = ["s%02d" % number for number in range(30)]
    register(server, "chain", Checks=[{"Name": "root", "Status": "passing"}, *map(follower, names)])
    sessions = [
        create(server, "chain", name, before) for name, before in zip(names, ["root", *names])
    ]
    assert server.put("chain", "", "?acquire=" + sessions[-1])
    fail = {
        "Check": {
            "Verb": "set",
            "Check": {"Node": "chain", "CheckID": "root", "Name": "root", "Status": "critical"},
        }
    }
    assert (
        server.request(
            "PUT", "/v1/txn", json.dumps([fail, {"KV": {"Verb": "get", "Key": "missing"}}])
        )[0]
        == 409
    )
    assert set(statuses(server, "chain").values()) == {"passing"}
    server.call("PUT", "/v1/txn", [fail])
    assert set(statuses(server, "chain").values()) == {"critical"}
    assert (
        server.get_json("/v1/session/node/chain") == []
        and "Session" not in server.get_json("/v1/kv/chain")[0]
    )
    create(server, "chain", names[0])
    server.call("PUT", "/v1/catalog/deregister", {"Node": "chain"})
    assert checks(server, "chain") == {}


def test_a_node_keeps_its_locality(server):
    def locality():
        return server.get_json("/v1/catalog/node/placed")["Node"].get("Locality")

    register(server, "placed", Locality=LOCALITY, Service={"Service": "placed"})
    register(server, "placed", SkipNodeUpdate=True)
    assert server.get_json("/v1/health/service/placed")[0]["Node"]["Locality"] == LOCALITY
    assert (
        Caller(server)("Catalog.NodeServices", Node="placed")["NodeServices"]["Node"]["Locality"]
        == LOCALITY
    )
    snapshot = server.request("GET", "/v1/snapshot")[2]
    server.call(
        "PUT",
        "/v1/txn",
        [
            {
                "Node": {
                    "Verb": "set",
                    "Node": {"Node": "placed", "Address": "192.0.2.1", "Locality": {"Zone": "b"}},
                }
            }
        ],
    )
    assert locality() == {"Region": "", "Zone": "b"}
    register(server, "placed")
    assert locality() is None
    assert (
        server.request(
            "PUT",
            "/v1/catalog/register",
            json.dumps({"Node": "placed", "Address": "a", "Locality": {"Zone": 1}}),
        )[0]
        == 400
    )
    assert server.request("PUT", "/v1/snapshot", snapshot)[0] == 200
    assert locality() == LOCALITY


def test_the_tls_server_name_of_an_agents_check_stays_out_of_listings(server):
    """The catalog stores it beside the interval, for the agents that ask Patroni."""
    check = {"HTTP": "https://127.0.0.1:1/", "Interval": "90s", "TLSServerName": "db.example"}
    server.call("PUT", "/v1/agent/check/register", {"Name": "named", **check})
    listed = wait_for("the check", lambda: checks(server, server.name).get("named"))
    assert (listed["Interval"], listed["Timeout"], listed["Definition"]) == ("1m30s", "", {})


def test_checks_show_their_interval_and_timeout(server):
    def shown(check):
        return check.get("Interval"), check.get("Timeout"), check["Definition"]

    server.call(
        "PUT",
        "/v1/agent/check/register",
        {"Name": "timed", "TCP": "127.0.0.1:1", "Interval": "90s", "Timeout": "500us"},
    )
    assert shown(server.get_json("/v1/agent/checks")["timed"]) == ("1m30s", "500µs", {})
    wait_for(
        "the catalog",
        lambda: shown(checks(server, server.name)["timed"]) == ("1m30s", "500µs", {}),
        30,
    )
    Caller(server)(
        "Catalog.Register",
        Node="later",
        Address="192.0.2.1",
        Check={"CheckID": "c", "Name": "c", "Interval": "10s"},
    )
    assert Caller(server)("Health.NodeChecks", Node="later")["HealthChecks"][0]["Interval"] == "10s"
    definition = {"Interval": "1s", "UDP": "host:53", "TLSServerName": "host", "TCPUseTLS": True}
    register(
        server,
        "later",
        Checks=[{"Name": "udp", "Definition": definition}, {"Name": "odd", "Interval": 'a"'}],
    )
    listed = checks(server, "later")
    assert [shown(listed[name]) for name in ("c", "udp", "odd")] == [
        ("10s", "", {}),
        (None, None, definition),
        (None, None, {}),
    ]
    assert listed["udp"]["Type"] == "udp"


def test_the_overview_counts_by_name_and_status(server):
    def summary(kind):
        return {
            one.get("Name"): [one[member] for member in ("Total", "Passing", "Warning", "Critical")]
            for one in server.get_json("/v1/internal/ui/catalog-overview")[kind]
        }

    before = summary("Nodes")[None]
    # There are more checks than one chunk of a listing holds.
    for number, status in enumerate(["passing"] * 7 + ["warning"] * 2 + ["critical"]):
        register(
            server,
            "counted-%d" % number,
            Service={"Service": "counted"},
            Checks=[
                {"Name": "of-node", "Status": "critical" if number < 3 else "passing"},
                *(
                    {
                        "CheckID": "c%d" % one,
                        "Name": "of-service",
                        "ServiceID": "counted",
                        "Status": "passing" if one else status,
                    }
                    for one in range(250)
                ),
            ],
        )
    assert [now - was for now, was in zip(summary("Nodes")[None], before)] == [10, 7, 0, 3]
    assert summary("Services")["counted"] == [10, 7, 2, 1]
    assert (summary("Checks")["of-service"], summary("Checks")["of-node"]) == (
        [2500, 2497, 2, 1],
        [10, 7, 0, 3],
    )
    assert list(summary("Checks")) == sorted(summary("Checks"))
    assert (
        Caller(server)("Internal.CatalogOverview")["Services"]
        == server.get_json("/v1/internal/ui/catalog-overview")["Services"]
    )


@pytest.mark.parametrize("name", ["SidecarService", "sidecar_service", "SIDECAR_SERVICE"])
def test_a_sidecar_is_refused_in_every_spelling(server, tmp_path, name):
    """Regression test: with `sidecar_service`, the service was registered without its sidecar."""
    service = {"name": "web", "port": 80, "connect": {name: {}}}
    status, _, body = server.request("PUT", "/v1/agent/service/register", service)
    assert status == 400 and b"sidecars cannot be registered" in body
    path = tmp_path / "web.json"
    path.write_text(json.dumps({"service": service}))
    assert server.cli("services", "register", str(path)).returncode == 1
    assert "web" not in server.get_json("/v1/agent/services")


@pytest.mark.parametrize(
    "endpoint, selector, value",
    [
        ("health/service", "Node.Partition", ""),
        ("health/service", "Node.PeerName", ""),
        ("health/service", "Service.PeerName", ""),
        ("health/service", "Service.SocketPath", "/run/shop"),
        ("health/service", "Service.Proxy.Mode", ""),
        ("health/service", "Service.Proxy.TransparentProxy.OutboundListenerPort", "0"),
        ("health/service", "Checks.Interval", "10s"),
        ("health/service", "Checks.Timeout", "2s"),
        ("health/checks", "Interval", "10s"),
        ("health/checks", "ExposedPort", "0"),
        ("health/checks", "PeerName", ""),
        ("catalog/service", "PeerName", ""),
        ("catalog/service", "ServiceSocketPath", "/run/shop"),
    ],
)
def test_filters_have_the_selectors_of_later_releases(server, endpoint, selector, value):
    check = {"Name": "c", "ServiceID": "filtered", "Interval": "10s", "Timeout": "2s"}
    service = {"Service": "filtered", "SocketPath": "/run/shop"}
    register(server, "filtered", Service=service, Check=check)
    for wanted, count in ((value, 1), ("7", 0)):
        query = urllib.parse.quote('%s == "%s"' % (selector, wanted))
        assert len(server.get_json("/v1/%s/filtered?filter=%s" % (endpoint, query))) == count


@pytest.mark.parametrize("empty", [None, 0, False, "", [], {}, {"Inner": []}], ids=repr)
def test_an_unknown_empty_field_from_a_consul_agent_is_ignored(server, empty):
    later, node = {"Later": empty}, "later-" + repr(empty).encode().hex()
    service = {"Service": "later", "Weights": {"Passing": 2, **later}, **later}
    check = {"Node": node, "CheckID": "c", "Name": "c", "Definition": later, **later}
    body = {"Node": node, "Address": "192.0.2.1", "Service": service, "Check": check, **later}
    Caller(server)("Catalog.Register", **body)
    assert list(server.get_json("/v1/catalog/node/" + node)["Services"]) == ["later"]
    assert list(checks(server, node)) == ["c"]
