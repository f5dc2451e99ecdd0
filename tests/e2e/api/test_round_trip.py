"""Tests with random records that what the API lists is a valid request, which changes nothing, and
that an empty field counts as an absent one. A request omits the fields that Consul 1.16.4 has only
in its responses."""
import base64
import random
import urllib.parse

import pytest

from harness import BINARY, Site, wait_for
from harness.topics.releases import each_release, restart

# Each field has its empty value first, and then an example. None stands for "only null".
SERVICE = {
    "Tags": ([], ["a", "b"]),
    "Address": ("", "10.0.0.7"),
    "Port": (0, 5432),
    "Meta": ({}, {"zone": "a", "empty": ""}),
    "TaggedAddresses": ({}, {"wan": {"Address": "10.1.0.7", "Port": 1}}),
    "Weights": (None, {"Passing": 3, "Warning": 0}),
    "EnableTagOverride": (False, True),
    "Locality": ({"Zone": ""}, {"Region": "north"}),
    "Kind": ("",),
    "Connect": ({"Native": False},),
    "Proxy": ({"DestinationServiceName": "", "Upstreams": None},),
}
CHECK = {
    "Notes": ("", "a note"),
    "Timeout": (0, "1.5s"),
    "DeregisterCriticalServiceAfter": ("0s", "90m"),
    "Method": ("", "POST"),
    "Header": (None, {"A": ["b"]}),
    "TLSSkipVerify": (False, True),
    "disable_redirects": (False,),
}
PROBES = [
    {"TTL": "1h"},
    {"TCP": "127.0.0.1:1", "Interval": "1h"},
    {"HTTP": "http://127.0.0.1:1/", "Interval": "90m"},
    {"AliasService": "none"},
]
NODE = {"TaggedAddresses": ({}, {"wan": "10.1.0.1"}), "NodeMeta": ({}, {"rack": "1"}), "ID": ("",)}
LINKS = {
    "Description": ("", "a text"),
    "Policies": ([], [{"Name": "global-management", "ID": ""}]),
    "ServiceIdentities": ([], [{"ServiceName": "web", "Datacenters": None}]),
    "NodeIdentities": ([], [{"NodeName": "db", "Datacenter": "dc1"}]),
}
ACL_RECORDS = {
    "policy": {"Rules": ("", 'acl = "read"'), "Datacenters": ([], ["dc1"]), "ID": ("",)},
    "role": LINKS | {"ID": ("",)},
    "token": LINKS | {"Local": (False, True), "ExpirationTTL": (0, "1h"), "SecretID": ("",)},
}
SESSION = {"Name": ("", "a"), "TTL": ("", "1h"), "Behavior": ("", "delete"), "LockDelay": (0, "2s")}
QUERY = {
    "Tags": ([], ["a", "!b"]),
    "OnlyPassing": (False, True),
    "Near": ("", "_agent"),
    "NodeMeta": ({}, {"rack": "1"}),
    "Failover": ({}, {"NearestN": 2, "Datacenters": ["dc2"]}),
}
AUTOPILOT = {"MinQuorum": (0, 1), "LastContactThreshold": (None, "1.5s"), "MaxTrailingLogs": (9,)}


@pytest.fixture(scope="module", name="server")
def one_server():
    with Site(1, acl=True) as site:
        yield site.servers[0]


def rounds(kind):
    """Yields a new name and a generator of random numbers for each record."""
    for seed in range(30):
        yield "%s-%d" % (kind, seed), random.Random(seed)


def draw(dice, fields):
    """Returns a record in which each field is absent, null, empty or set."""
    present = [name for name in fields if dice.random() < 0.8]
    return {name: dice.choice((None, *fields[name])) for name in present}


def without(record, *names):
    return {name: value for name, value in record.items() if name not in names}


def contents(value):
    """Removes the indexes, which a write may advance, and the fields that are empty."""
    if isinstance(value, list):
        return [contents(item) for item in value]
    if isinstance(value, dict):
        return {key: contents(item) for key, item in value.items() if item and "Index" not in key}
    return value


def listed_checks(agent):
    fields = ("Name", "Notes", "ServiceID", "Interval", "Timeout")
    checks = agent.get_json("/v1/agent/checks")
    return {
        name: {field: check.get(field, "") for field in fields} for name, check in checks.items()
    }


def register_checks_twice(agent):
    """Merges what the agent lists into each definition, as Ansible's consul_agent_check does."""
    for name, dice in rounds("check"):
        check = draw(dice, CHECK) | dice.choice(PROBES) | {"Name": name}
        agent.call("PUT", "/v1/agent/check/register", check)
        listed = listed_checks(agent)[name]
        agent.call("PUT", "/v1/agent/check/register", check | listed)
        assert listed_checks(agent)[name] == listed
        agent.call("PUT", "/v1/agent/service/register", {"Name": name, "Check": check | listed})
        assert listed_checks(agent)["service:" + name] == listed | {"ServiceID": name}


def register_services_twice(agent):
    for name, dice in rounds("service"):
        empty_check = draw(dice, {field: values[:1] for field, values in CHECK.items()})
        service = draw(dice, SERVICE) | {"Name": name, "Check": empty_check}
        agent.call("PUT", "/v1/agent/service/register", service)
        assert "service:" + name not in listed_checks(agent)
        listed = without(agent.get_json("/v1/agent/service/" + name), "ContentHash")
        again = without(listed, "Service", "Datacenter") | {"Name": name}
        agent.call("PUT", "/v1/agent/service/register", again)
        assert without(agent.get_json("/v1/agent/service/" + name), "ContentHash") == listed


def test_an_agents_checks(server):
    register_checks_twice(server)


def test_an_agents_services(server):
    register_services_twice(server)


def test_an_incomplete_check_is_still_rejected(server):
    """Without its check, the service would count as healthy."""
    for check in ({"TCP": "127.0.0.1:1", "Interval": ""}, {"TTL": ""}, {"Name": "a"}, {"Tll": 0}):
        body = {"Name": "incomplete", "Check": check}
        assert server.request("PUT", "/v1/agent/service/register", body)[0] == 400


@pytest.mark.deep
@each_release
def test_an_earlier_release_loads_the_saved_definitions(release):
    with Site(1) as site:
        agent = site.start_agent()
        register_checks_twice(agent)
        register_services_twice(agent)
        expected = listed_checks(agent), set(agent.get_json("/v1/agent/services"))
        for binary in (release.program(), BINARY):
            restart(agent, binary)
            assert (listed_checks(agent), set(agent.get_json("/v1/agent/services"))) == expected


def test_the_catalog(server):
    def read(name):
        (entry,) = server.get_json("/v1/health/service/" + name)
        return entry

    for name, dice in rounds("node"):
        record = draw(dice, NODE) | {"Node": name, "Address": "10.0.0.1"}
        record["Service"] = draw(dice, SERVICE) | {"Service": name}
        record["Check"] = {"Name": name, "Definition": draw(dice, CHECK) | dice.choice(PROBES[1:3])}
        server.call("PUT", "/v1/catalog/register", record)
        listed = read(name)
        assert listed["Service"]["Connect"] == {}
        node = without(listed["Node"], "Meta") | {"NodeMeta": listed["Node"]["Meta"]}
        server.call("PUT", "/v1/catalog/register", listed | node)
        assert contents(read(name)) == contents(listed)
        check = without(listed["Checks"][0], "Interval", "Timeout")
        operations = [
            {"Node": {"Verb": "set", "Node": listed["Node"] | {"Partition": "", "PeerName": None}}},
            {"Service": {"Verb": "set", "Node": name, "Service": listed["Service"]}},
            {"Check": {"Verb": "set", "Check": check}},
        ]
        server.call("PUT", "/v1/txn", operations)
        del listed["Checks"][0]["Type"]  # A transaction does not store it (differences.md).
        assert contents(read(name)) == contents(listed)


def test_a_deregistration_for_a_peer_keeps_the_local_node(server):
    server.call("PUT", "/v1/catalog/register", {"Node": "local", "Address": "10.0.0.1"})
    for peer, status, remains in (("other", 400, True), ("", 200, False)):
        body = {"Node": "local", "PeerName": peer}
        assert server.request("PUT", "/v1/catalog/deregister", body)[0] == status
        assert bool(server.get_json("/v1/catalog/node/local")) == remains


def test_a_transaction_takes_an_agents_service(server):
    server.call("PUT", "/v1/catalog/register", {"Node": "copy", "Address": "10.0.0.1"})
    for name, dice in rounds("copy"):
        server.call("PUT", "/v1/agent/service/register", draw(dice, SERVICE) | {"Name": name})
        listed = server.get_json("/v1/agent/service/" + name)
        operation = {"Service": {"Verb": "set", "Node": "copy", "Service": listed}}
        (result,) = server.call("PUT", "/v1/txn", [operation])["Results"]
        assert result["Service"]["ID"] == name


def test_keys(server):
    for name, dice in rounds("key"):
        value = base64.b64encode(dice.randbytes(5)).decode()
        fields = draw(dice, {"Value": ("", value), "Flags": (0, 2**64 - 1), "Session": ("",)})
        server.call("PUT", "/v1/txn", [{"KV": fields | {"Verb": "set", "Key": name}}])
        listed = server.get_json("/v1/kv/" + name)
        again = without(listed[0], "CreateIndex", "ModifyIndex", "LockIndex")
        server.call("PUT", "/v1/txn", [{"KV": again | {"Verb": "set", "Partition": ""}}])
        assert contents(server.get_json("/v1/kv/" + name)) == contents(listed)


# Each of these can be in a name in a request's body, but means something else in a path.
ODD = [*"\x01\t\n\x7f\u00a0\u00ad\u200b\ufeff\ue000 %?#+;\\é", "/", "//", "/./", "/../", "%2F", "."]


@pytest.mark.parametrize("role", ["server", "client"])
def test_whatever_a_body_creates_can_be_removed_through_a_path(server, role):
    agent = server if role == "server" else server.site.start_agent()
    for name, dice in rounds("odd"):
        name += "".join(dice.choices(ODD, k=dice.randint(1, 4))) + dice.choice(["", "x"])
        quoted = urllib.parse.quote(name, safe=dice.choice(["", "/"]))
        agent.call("PUT", "/v1/agent/service/register", {"ID": name, "Name": "odd"})
        agent.call("PUT", "/v1/agent/check/register", {"Name": name, "TTL": "1h"})
        for path in ("check/pass/", "check/deregister/", "service/deregister/"):
            agent.call("PUT", "/v1/agent/" + path + quoted)
        assert name not in agent.get_json("/v1/agent/services") | agent.get_json("/v1/agent/checks")

        for key, query in ((name, ""), (name + "below", "?recurse")):
            agent.call("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": key}}])
            agent.call("DELETE", "/v1/kv/" + quoted + query)
            assert agent.request("GET", "/v1/kv/odd-?keys")[0] == 404
    assert agent.request("PUT", "/v1/kv/odd-%01", "v")[0] == 400


def test_sessions(server):
    def create(fields):
        (listed,) = server.get_json("/v1/session/info/" + server.create_session(**fields))
        return without(listed, "ID")

    for _, dice in rounds("session"):
        listed = create(draw(dice, SESSION))
        assert contents(create(listed)) == contents(listed)


def assert_is_accepted_back(server, path):
    listed = server.call("GET", path)
    server.call("PUT", path, listed[0] if isinstance(listed, list) else listed)
    assert contents(server.call("GET", path)) == contents(listed)


@pytest.mark.parametrize("kind", ACL_RECORDS)
def test_acl_records(server, kind):
    for name, dice in rounds(kind):
        record = draw(dice, ACL_RECORDS[kind])
        if kind == "token":
            identifier = server.call("PUT", "/v1/acl/token", record)["AccessorID"]
        else:
            identifier = server.call("PUT", "/v1/acl/" + kind, record | {"Name": name})["ID"]
        assert_is_accepted_back(server, "/v1/acl/%s/%s" % (kind, identifier))


def test_prepared_queries(server):
    fields = {"Template": ({}, {"Type": "name_prefix_match"}), "DNS": ({"TTL": ""}, {"TTL": "5s"})}
    for name, dice in rounds("query"):
        query = draw(dice, fields) | {"Name": name, "Service": draw(dice, QUERY) | {"Service": "a"}}
        identifier = server.call("POST", "/v1/query", query)["ID"]
        assert_is_accepted_back(server, "/v1/query/" + identifier)


def test_the_configuration_of_autopilot(server):
    path = "/v1/operator/autopilot/configuration"
    for _, dice in rounds("autopilot"):
        server.call("PUT", path, draw(dice, AUTOPILOT))
        assert_is_accepted_back(server, path)


def test_coordinates(server):
    for name, dice in rounds("point"):
        server.call("PUT", "/v1/catalog/register", {"Node": name, "Address": "10.0.0.1"})
        position = draw(dice, {"Error": (0, 1.5), "Height": (0, 1e-5), "Adjustment": (0, -0.1)})
        position["Vec"] = [dice.uniform(-1, 1) for _ in range(8)]
        server.call("PUT", "/v1/coordinate/update", {"Node": name, "Coord": position})
    for name, _ in rounds("point"):
        (listed,) = wait_for(name, lambda name=name: server.get_json("/v1/coordinate/node/" + name))
        server.call("PUT", "/v1/coordinate/update", listed)
