"""Compares what the API shows, and what each token may do, before and after a migration in each
direction. The command must report each loss, or the guide must list it as harmless."""
import json
import pathlib
import re

from consul_site import GUIDE, ConsulSite
from harness import ROOT, acl, wait_for
from harness.acl import MASTER
from harness.topics.peers import needs_consul

pytestmark = needs_consul

GUIDE_TEXT = pathlib.Path(ROOT, "docs", "how-to", "migration.md").read_text(encoding="utf-8")
HARMLESS = GUIDE_TEXT.partition("### Harmless losses")[2].partition("\n## ")[0]
# Both programs get these settings, which are all that the command compares and a test can change.
SETTINGS = {
    "alt_domain": "Example.",
    "dns_config": {"only_passing": True},
    "enable_script_checks": True,
    "http_config": {"block_endpoints": ["/v1/event"], "allow_write_http_from": ["127.0.0.1/8"]},
    "limits": {
        "kv_max_value_size": 600000,
        "txn_max_req_len": 600000,
        "rpc_max_conns_per_client": 150,
        "http_max_conns_per_client": 250,
    },
    "recursors": ["192.0.2.53"],
    "serf_lan_allowed_cidrs": ["127.0.0.1/8"],
    "session_ttl_min": "5000ms",
    "translate_wan_addrs": True,
}
RULES = """
    key_prefix "app/" { policy = "write" }
    key "app/secret" { policy = "deny" }
    service "web" { policy = "read" }
    node_prefix "ext" { policy = "read" }
    session_prefix "" { policy = "read" }
    query_prefix "near" { policy = "read" }
    operator = "read"
"""
# What a Nomad server needs if its workloads use ordinary tokens.
NOMAD_RULES = """
    agent_prefix "" { policy = "read" }
    node_prefix "" { policy = "read" }
    service_prefix "" { policy = "write" }
    acl = "write"
    mesh = "write"
"""
# Each list of the API, and the members that identify its records.
LISTS = {
    "kv/?recurse": ["Key"],
    "session/list": ["ID"],
    "catalog/nodes": ["Node"],
    "catalog/service/web": ["Node", "ServiceID"],
    "catalog/service/db": ["Node", "ServiceID"],
    "health/state/any": ["Node", "CheckID"],
    "query": ["ID"],
    "acl/tokens": ["AccessorID"],
    "acl/policies": ["ID"],
    "acl/roles": ["ID"],
}
PROBES = [
    ("GET", "kv/app/flags", None),
    ("GET", "kv/app/secret", None),
    ("GET", "kv/other", None),
    ("GET", "kv/?keys", None),
    ("PUT", "kv/app/flags?cas=1", "never stored"),
    ("PUT", "kv/other?cas=1", "never stored"),
    ("GET", "catalog/service/web", None),
    ("GET", "catalog/service/db", None),
    ("GET", "health/node/external", None),
    ("GET", "session/node/external", None),
    ("GET", "query", None),
    ("GET", "query/nearest/execute", None),
    ("GET", "operator/autopilot/configuration", None),
    ("GET", "acl/roles", None),
    ("PUT", "catalog/deregister", {"Node": "external", "CheckID": "missing"}),
]


def add_if_known(server, method, path, body):
    """Writes a record, unless the server's release rejects one of its fields."""
    status, _, text = server.request(method, path, json.dumps(body))
    assert status == 200 or b"unknown field" in text, text


def add_records(server, name):
    """Uses every kind of record, with the fields of later releases if the server accepts them."""
    service = {
        "ID": "web-1",
        "Service": "web",
        "Tags": ["a", "b"],
        "Address": "192.0.2.2",
        "Port": 80,
        "Meta": {"version": "1"},
        "TaggedAddresses": {"wan": {"Address": "198.51.100.2", "Port": 8080}},
        "Weights": {"Passing": 5, "Warning": 2},
        "EnableTagOverride": True,
    }
    definition = {"HTTP": "http://192.0.2.2/", "Header": {"A": ["b"]}, "Interval": "10s"}
    checks = [
        {"CheckID": "disk", "Name": "Disk", "Status": "passing", "Notes": "n", "Output": "o"},
        {"CheckID": "http", "Status": "passing", "ServiceID": "web-1", "Definition": definition},
    ]
    node = {"Node": name, "Address": "192.0.2.1", "NodeMeta": {"rack": "1"}}
    node["TaggedAddresses"] = {"wan": "198.51.100.1"}
    server.call("PUT", "/v1/catalog/register", {**node, "Service": service, "Checks": checks})
    for number, more in enumerate(({}, {"SocketPath": "/run/db"}, {"Locality": {"Region": "r"}})):
        body = {**node, "Service": {"ID": "db-%d" % number, "Service": "db", **more}}
        add_if_known(server, "PUT", "/v1/catalog/register", body)

    regional = {"Node": name + "-regional", "Address": "192.0.2.3", "Locality": {"Region": "r"}}
    add_if_known(server, "PUT", "/v1/catalog/register", regional)

    session = {"Name": "job", "Node": name, "NodeChecks": ["disk"], "TTL": "3600s"}
    session |= {"ServiceChecks": [{"ID": "http"}], "Behavior": "delete", "LockDelay": "3s"}
    session = server.call("PUT", "/v1/session/create", session)["ID"]
    assert server.put("app/lock-" + name, "holder", "?acquire=" + session)
    assert server.put("app/flags", b"\0\xff", "?flags=%d" % (2**64 - 1))
    assert server.put("app/secret", "") and server.put("other", "x" * 550000)

    wanted = {"Service": "web", "Tags": ["a", "!c"], "OnlyPassing": True, "Near": "_agent"}
    wanted |= {"NodeMeta": {"rack": "1"}, "ServiceMeta": {"version": "1"}, "IgnoreCheckIDs": ["x"]}
    template = {"Type": "name_prefix_match", "Regexp": "^(.*)$", "RemoveEmptyTags": True}
    for query in (
        {"Session": session, "Token": MASTER, "Service": wanted, "DNS": {"TTL": "5s"}},
        {"Name": "t-" + name, "Template": template, "Service": {"Service": "${match(1)}"}},
        {"Name": "n-" + name, "Service": {"Service": "db", "Failover": {"NearestN": 2}}},
        {"Name": "d-" + name, "Service": {"Service": "db", "Failover": {"Datacenters": ["dc2"]}}},
    ):
        server.call("POST", "/v1/query", query)
    query = {"Service": "db", "Failover": {"Targets": [{"Datacenter": "dc2"}]}}
    add_if_known(server, "POST", "/v1/query", {"Name": "g-" + name, "Service": query})
    autopilot = server.get_json("/v1/operator/autopilot/configuration")
    server.call("PUT", "/v1/operator/autopilot/configuration", autopilot | {"MaxTrailingLogs": 99})


def add_tokens(server, name):
    """Returns {description: secret} for a new token of each kind."""
    policy = {"ID": acl.create_policy(server, RULES)}
    far = {"Name": "far-" + name, "Rules": RULES, "Datacenters": ["dc9"], "Description": "d"}
    services = [{"ServiceName": "db", "Datacenters": ["dc1"]}]
    role = {"Name": name, "Description": "d", "Policies": [policy], "ServiceIdentities": services}
    kinds = {
        "policy": {"Policies": [policy]},
        "other datacenter": {"Policies": [{"ID": server.call("PUT", "/v1/acl/policy", far)["ID"]}]},
        "role": {"Roles": [{"ID": server.call("PUT", "/v1/acl/role", role)["ID"]}]},
        "service": {"ServiceIdentities": services},
        "node": {"NodeIdentities": [{"NodeName": "external", "Datacenter": "dc1"}]},
        "local": {"Policies": [policy], "Local": True},
        "nomad": {"Policies": [{"ID": acl.create_policy(server, NOMAD_RULES)}]},
        "expiring": {"Policies": [policy], "ExpirationTTL": "1h"},
    }
    return {
        "%s %s" % (name, kind): server.call("PUT", "/v1/acl/token", {"Description": kind, **body})
        for kind, body in kinds.items()
    }


def leaves(value, path=()):
    """Yields (path, value) for each number, text and flag that is set."""
    if isinstance(value, (dict, list)):
        for name, inner in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(inner, (*path, name))
    elif value and re.fullmatch(r"\d{4}-..-..T.*Z", str(value)):
        yield path, value[:19]  # Proconsul stores milliseconds.
    elif value:
        yield path, value


def view(agent, tokens):
    """Returns {(record, path): value} for all that the API shows, apart from the servers' own
    nodes. A record is the name of its list, followed by its identifiers."""
    records = {
        (path, *(record[name] for name in names)): record
        for path, names in LISTS.items()
        for record in agent.get_json("/v1/" + path)
        if not record.get("Node", "").startswith("server-")
    }
    singles = {"acl/policies": "/v1/acl/policy/", "acl/tokens": "/v1/acl/token/"}
    for key in list(records):
        if key[0] in singles:  # The lists omit rules and secrets.
            records[key] = agent.get_json(singles[key[0]] + key[1])
    records["autopilot",] = agent.get_json("/v1/operator/autopilot/configuration")
    roots = agent.get_json("/v1/connect/ca/roots")
    records["ca",] = [roots["TrustDomain"], *(one for one in roots["Roots"] if one["Active"])]
    for name, token in tokens.items():
        for method, path, body in PROBES:
            status, _, text = agent.request(
                method, "/v1/" + path, body and json.dumps(body), token=token["SecretID"]
            )
            result = status == 200 and json.loads(text)
            count = len(result) if isinstance(result, list) else None
            records["permission", token["AccessorID"], name, method, path] = str((status, count))
    return {(key, path): one for key in records for path, one in leaves(records[key])}


def is_reported(record, path, output):
    """A report names the record, and the field or else the token whose permissions change."""
    return any(
        any(" %s " % name in line for name in record[1:])
        and (record[0] == "permission" or any(str(name) in line for name in path[:1]))
        for line in re.findall("(?:Accepted|Left out): .*", output)
    )


def is_harmless(record, path):
    """The guide lists some fields for certain records only."""
    names = {str(name) for name in path if "`%s`" % name in HARMLESS}
    if names & {"CreateIndex", "ModifyIndex"}:
        of_node = record[0] == "catalog/nodes" or record[-1] == "serfHealth"
        built_in = record[0] in ("autopilot", "ca") or record[1].startswith("00000000-0000-")
        return built_in or (of_node and record[1].startswith("agent-"))
    if names & {"ID", "Locality"}:
        return record[0].startswith("catalog/")
    if "Name" in names:
        return record[0] == "ca"
    return bool(names)


def assert_explained(before, after, output):
    losses = [
        "%r %r: %.80r became %.80r" % (*key, value, after.get(key))
        for key, value in before.items()
        if after.get(key) != value and not is_reported(*key, output) and not is_harmless(*key)
    ]
    assert not losses, "\n".join(losses)


def accepting(site, block):
    """Runs a block of the guide, and accepts the losses that it reports. Returns its output."""
    script = GUIDE[block].strip()
    done = site.shell(script, site.new[0])
    kinds = set(re.findall(r"-accept-loss=[\w.-]+", done.stdout))
    assert kinds <= {"-accept-loss=templated-policies", "-accept-loss=newer-fields"}, done.stdout
    if kinds:
        done = site.shell(" ".join([script, *kinds]), site.new[0])
    assert done.returncode == 0, done.stdout
    return done.stdout


def test_every_loss_is_reported_or_harmless_in_each_direction():
    site = ConsulSite(1, auto_encrypt=True)
    site.extra |= SETTINGS
    with site:
        (consul,), (agent,) = site.old, site.start_agents(1)
        add_records(consul, "external")
        consul.call("POST", "/v1/query", {"Name": "nearest", "Service": {"Service": "web"}})
        check = {"TCP": "192.0.2.2:80", "Interval": "9999h", "Timeout": "3s"}  # never runs
        agent.call("PUT", "/v1/agent/service/register", {"Name": "web", "Check": check})
        wait_for("the service", lambda: len(consul.get_json("/v1/catalog/service/web")) == 2)
        tokens = add_tokens(consul, "first")
        before = view(consul, tokens)
        site.start_new_servers()
        output = accepting(site, "switch")
        consul.process.wait_exit(0)
        (proconsul,) = site.new
        assert_explained(before, view(proconsul, tokens), output)

        add_records(proconsul, "external-2")
        tokens |= add_tokens(proconsul, "second")
        templated = {"TemplatedPolicies": [{"TemplateName": "builtin/dns"}]}
        tokens["templated"] = proconsul.call("PUT", "/v1/acl/token", templated)
        before = view(proconsul, tokens)
        consul.data_dir += ".new"
        consul.start()
        wait_for("the management token", lambda: acl.known(consul, MASTER), 120)
        output = accepting(site, "back")
        wait_for("the agent's node", lambda: "serfHealth" in str(view(consul, {})), 120)
        assert_explained(before, view(consul, tokens), output)
