"""Tests the limits on the stored records that a request visits. test_state_cost.c counts the work
of the commands themselves."""
import base64
import concurrent.futures
import random

import pytest

from harness import PATIENT, Site, acl
from harness.topics.access import generated_site
from harness.topics.watchers import PATRONI_HEADERS, transact

NODE_SERVICES_MAX = 10000
NODE = {"Node": "external", "Address": "192.0.2.1"}
CATALOG, TXN, AGENT = "/v1/catalog/register", "/v1/txn", "/v1/agent/service/register"


def instances(node, count):
    services = ({"ID": "web-%d" % number, "Service": "web"} for number in range(count))
    return [{"Service": {"Verb": "set", "Node": node, "Service": one}} for one in services]


def test_an_applications_transactions_do_not_stop_patronis_renewals():
    """Each transaction changes a check of a node with 4,000 services 128 times. If each change
    visited those services, the renewals would fail for lack of a leader."""
    with generated_site() as site:
        application, patroni = site.secret("app1"), site.secret("db1", "shop")
        session = site.db.create_session(patroni, Name="shop-db1", TTL="60s", Checks=[])
        # The node's agent would remove the services, because it does not know them.
        site.app.kill()
        transact(site.server, instances("app1", 4000))
        check = {"Node": "app1", "CheckID": "load", "Status": "passing"}
        checks = [check | {"Output": str(number)} for number in range(128)]
        operations = [{"Check": {"Verb": "set", "Check": one}} for one in checks]
        renew = "/v1/session/renew/" + session
        with concurrent.futures.ThreadPoolExecutor(180) as pool:
            writes = [
                pool.submit(site.server.request, "PUT", "/v1/txn", operations, 120, application)
                for _ in range(180)
            ]
            for _ in concurrent.futures.as_completed(writes):
                site.db.call("PUT", renew, token=patroni, headers=PATRONI_HEADERS)
        assert 200 in [write.result()[0] for write in writes]


@pytest.fixture(name="site", scope="module")
def start_site():
    with Site(1, PATIENT) as site:
        yield site


def test_a_full_node_refuses_only_further_services(site):
    server, node = site.servers[0], NODE | {"Node": "full"}
    server.call("PUT", CATALOG, node)
    operations = instances("full", NODE_SERVICES_MAX + 1)
    transact(server, operations[:-1])
    registration = node | {"Service": operations[-1]["Service"]["Service"]}
    for path, body in ((TXN, operations[-1:]), (CATALOG, registration)):
        status, _, text = server.request("PUT", path, body)
        assert status == 400 and b'too many services on the node "full" (limit: 10000)' in text
    server.call("PUT", TXN, operations[:1])
    server.call("PUT", "/v1/catalog/deregister", {"Node": "full", "ServiceID": "web-0"})
    server.call("PUT", CATALOG, registration)


def writes_of(fields):
    """Returns the path and the body of each kind of write that registers a service."""
    service = {"Service": "web", **fields}
    return [
        (CATALOG, NODE | {"Service": service}),
        (TXN, [{"Service": {"Verb": "set", "Node": "external", "Service": service}}]),
        (AGENT, {"Name": "web", **fields}),
    ]


def tags(count):
    return writes_of({"Tags": ["t"] * count})


def service_addresses(count):
    address = {"Address": "192.0.2.1", "Port": 1}
    return writes_of({"TaggedAddresses": {"a%d" % n: address for n in range(count)}})


def node_addresses(count):
    return [(CATALOG, NODE | {"TaggedAddresses": {"a%d" % n: "192.0.2.1" for n in range(count)}})]


def copies_of_tags(count):
    check = {"Node": "external", "CheckID": "c", "ServiceID": "tagged"}
    return [(TXN, [{"Check": {"Verb": "set", "Check": check}}] * count)]


@pytest.mark.parametrize(
    "writes, limit, message",
    [
        (tags, 8192, b"too many tags in one service or check (limit: 8192)"),
        (service_addresses, 256, b"too many tagged addresses in one service or check (limit: 256)"),
        (node_addresses, 256, b"too many tagged addresses"),
        (copies_of_tags, 69, b"tags (limit: 4194304 bytes)"),
    ],
)
def test_a_write_is_accepted_exactly_up_to_its_limit(site, writes, limit, message):
    server, tagged = site.servers[0], {"Service": "tagged", "Tags": ["t" * 60_000]}
    server.call("PUT", CATALOG, NODE | {"Service": tagged})
    for count, expected in ((limit, 200), (limit + 1, 400)):
        for path, body in writes(count):
            status, _, text = server.request("PUT", path, body)
            assert (status, message in text) == (expected, count > limit), path


def test_large_results_of_a_write_arrive_whole(site):
    """Results of over 256 KiB are converted in steps."""
    dice = random.Random(1)
    values = {"k%d" % n: dice.randbytes(dice.choice([1, 9000, 300_000])) for n in range(8)}
    server, agent = site.servers[0], site.start_agent()
    for key, value in values.items():
        server.store(key, value)
    for _ in range(10):
        keys = dice.choices(list(values), k=dice.randrange(1, 30))
        operations = [{"KV": {"Verb": "get", "Key": key}} for key in keys]
        operations.append({"KV": {"Verb": "delete", "Key": "absent"}})
        path = "/v1/txn" + dice.choice(["", "?pretty"])
        response = dice.choice([server, agent]).call("PUT", path, operations)
        found = [base64.b64decode(one["KV"]["Value"]) for one in response["Results"]]
        assert response["Errors"] is None and found == [values[key] for key in keys]


def store_many_tags(server):
    for number in range(38):
        service = {"Service": "s%d" % number, "Tags": ["%x" % tag for tag in range(8000)]}
        server.call("PUT", CATALOG, NODE | {"Service": service})
    return None


def store_many_rules(server):
    rules = "".join('key "%d%s" { policy = "read" }\n' % (n, "x" * 10000) for n in range(45))
    policies = [{"ID": acl.create_policy(server, rules)} for _ in range(20)]
    return server.call("PUT", "/v1/acl/token", {"Policies": policies})["SecretID"]


@pytest.mark.parametrize(
    "store, message",
    [
        (store_many_tags, b"too large to sort (limit: 64 MiB)"),
        (store_many_rules, b"too many ACL rules (limit: 8 MiB)"),
    ],
)
def test_a_limit_that_stored_data_exceeds_is_named(store, message):
    with Site(1, PATIENT, acl=True) as site:
        server = site.servers[0]
        status, _, text = server.request("GET", "/v1/catalog/services", token=store(server))
        assert status == 500 and message in text, text[:200]
