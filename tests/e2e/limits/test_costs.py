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


def test_a_full_node_refuses_only_further_services():
    with Site(1, PATIENT) as site:
        server, node = site.servers[0], {"Node": "external", "Address": "192.0.2.1"}
        server.call("PUT", "/v1/catalog/register", node)
        operations = instances("external", NODE_SERVICES_MAX + 1)
        transact(server, operations[:-1])
        registration = node | {"Service": operations[-1]["Service"]["Service"]}
        for path, body in (("/v1/txn", operations[-1:]), ("/v1/catalog/register", registration)):
            status, _, text = server.request("PUT", path, body)
            assert status == 400
            assert b'too many services on the node "external" (limit: 10000)' in text
        server.call("PUT", "/v1/txn", operations[:1])
        server.call("PUT", "/v1/catalog/deregister", {"Node": "external", "ServiceID": "web-0"})
        server.call("PUT", "/v1/catalog/register", registration)
        addresses = {"TaggedAddresses": {"a%d" % number: "192.0.2.1" for number in range(257)}}
        status, _, text = server.request("PUT", "/v1/catalog/register", node | addresses)
        assert status == 400 and b"too many tagged addresses" in text


def test_the_lists_of_a_service_are_limited_in_every_kind_of_write():
    address = {"Address": "192.0.2.1", "Port": 1}
    lists = {
        "tags": (8192, lambda count: {"Tags": ["t"] * count}),
        "tagged addresses": (
            256,
            lambda count: {"TaggedAddresses": {"a%d" % n: address for n in range(count)}},
        ),
    }
    with Site(1, PATIENT) as site:
        server, node = site.servers[0], {"Node": "external", "Address": "192.0.2.1"}
        for what, (limit, fields) in lists.items():
            for count, expected in ((limit, 200), (limit + 1, 400)):
                service = {"Service": "web", **fields(count)}
                operation = {"Verb": "set", "Node": "external", "Service": service}
                for path, body in (
                    ("/v1/catalog/register", node | {"Service": service}),
                    ("/v1/txn", [{"Service": operation}]),
                    ("/v1/agent/service/register", {"Name": "web", **fields(count)}),
                ):
                    status, _, text = server.request("PUT", path, body)
                    message = "too many %s in one service or check (limit: %d)" % (what, limit)
                    assert (status, message.encode() in text) == (expected, count > limit), path


def test_a_transaction_copies_no_more_tags_than_a_registration():
    with Site(1, PATIENT) as site:
        server, node = site.servers[0], {"Node": "external", "Address": "192.0.2.1"}
        service = {"Service": "web", "Tags": ["t" * 60_000]}
        server.call("PUT", "/v1/catalog/register", node | {"Service": service})
        check = {"Node": "external", "CheckID": "c", "ServiceID": "web"}
        operation = {"Check": {"Verb": "set", "Check": check}}
        server.call("PUT", "/v1/txn", [operation] * 69)
        status, _, text = server.request("PUT", "/v1/txn", [operation] * 70)
        assert status == 400 and b"tags (limit: 4194304 bytes)" in text


def test_large_results_of_a_write_arrive_whole():
    """Results of over 256 KiB are converted in steps."""
    dice = random.Random(1)
    values = {"k%d" % n: dice.randbytes(dice.choice([1, 9000, 300_000])) for n in range(8)}
    with Site(1, PATIENT) as site:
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
        body = {"Node": "external", "Address": "192.0.2.1", "Service": service}
        server.call("PUT", "/v1/catalog/register", body)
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
