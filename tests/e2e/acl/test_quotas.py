"""One token cannot put much work ahead of Patroni, however its requests multiply the records."""
import contextlib
import http.client
import json
import select

from harness import setting_up, wait_for
from harness.topics.access import generated_site

INSTANCES, TRANSACTIONS = 2048, 150


def register_instances(site):
    for first in range(0, INSTANCES, 128):
        services = [{"ID": "web-%d" % (first + n), "Service": "web"} for n in range(128)]
        operations = [{"Verb": "set", "Node": "app1", "Service": one} for one in services]
        site.server.call("PUT", "/v1/txn", [{"Service": one} for one in operations])


def send(stack, agent, token, path, body):
    connection = http.client.HTTPConnection(*agent.endpoint(), timeout=120)
    stack.enter_context(contextlib.closing(connection))
    connection.request("PUT", path, body, {"X-Consul-Token": token, "User-Agent": "Patroni/4.0.7"})
    return connection


def test_patronis_write_passes_the_costly_writes_of_an_application():
    """Each transaction removes the application's node and is rolled back. It imitates Patroni."""
    absent = {"Verb": "get", "Node": "app1", "Service": {"ID": "absent", "Service": "web"}}
    costly = json.dumps(
        [{"Node": {"Verb": "delete", "Node": {"Node": "app1"}}}, {"Service": absent}]
    )
    with generated_site() as site, contextlib.ExitStack() as stack:
        with setting_up():
            site.app.kill()  # It would remove the instances.
            register_instances(site)
        site.server.store("start", "")
        start = site.server.get_json("/v1/kv/start")[0]["ModifyIndex"]
        site.server.pause()
        application, patroni = site.secret("app1"), site.secret("db1", "shop")
        flood = [
            send(stack, site.server, application, "/v1/txn", costly).sock
            for _ in range(TRANSACTIONS)
        ]
        site.server.resume()
        wait_for("two responses", lambda: len(select.select(flood, [], [], 0)[0]) >= 2)
        site.server.pause()
        done = len(select.select(flood, [], [], 0)[0])
        write = send(stack, site.server, patroni, "/v1/kv/service/shop/status", "{}")
        site.server.resume()
        assert write.getresponse().read() == b"true"
        index = site.server.get_json("/v1/kv/service/shop/status")[0]["ModifyIndex"]
        assert index - start - done < TRANSACTIONS / 3, "the write waited for the flood"


def test_an_agent_limits_the_checks_of_a_registration_and_of_a_health_report():
    with generated_site() as site:
        body = {"Name": "web", "Checks": [{"TTL": "1h"}] * 1025}
        status, _, text = site.app.request("PUT", "/v1/agent/service/register", body)
        assert (status, b"limit: 1024" in text) == (400, True)
        assert site.app.get_json("/v1/agent/services") == {}

        # The report repeats the node's checks for each instance.
        path = "/v1/agent/health/service/name/web"
        for number in range(5):
            check = {"Name": "node-%d" % number, "TTL": "1h", "Notes": "x" * 250_000}
            site.app.call("PUT", "/v1/agent/check/register", check | {"Status": "passing"})
        for number in range(30):
            site.app.call("PUT", "/v1/agent/service/register", {"Name": "web", "ID": str(number)})
            if number == 1:
                assert [len(one["Checks"]) for one in site.app.get_json(path)] == [5, 5]
        status, _, body = site.app.request("GET", path)
        assert (status, b"exceed the limit" in body) == (500, True)
