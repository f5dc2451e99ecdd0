"""While every read of the store fails, the program concludes nothing from that."""
import functools
import time

import dns.message
import pytest

from harness import Site, wait_for
from harness.topics import catalog
from harness.topics.store_faults import ALL, FAILED, LOOKUPS, Store, preload_store
from harness.topics.store_site import SETTINGS, Records, over_dns, over_http
from harness.waiting import Timeout

# Most timers run once a second, and autopilot's every two.
OUTAGE_S = 5
# A DNS query waits this long for a name that the mirror lacks.
IMPATIENT = {"performance": {"rpc_hold_timeout": "100ms"}}
STATE = """
    kv/app/?recurse  kv/service/shop/?recurse  session/node/shop-1  session/node/web-1  query
    catalog/services  health/service/shop  health/service/web  health/service/local
    health/service/consul  health/node/agent-100  acl/tokens  acl/roles
    operator/autopilot/configuration  operator/patroni
""".split()
NAMES = [
    ("primary.shop.service.consul", "A"),
    ("replica.shop.service.consul", "SRV"),
    ("writer.query.consul", "A"),
    ("web-1.node.consul", "A"),
    ("2.0.1.10.in-addr.arpa", "PTR"),
]


def requests_to(agent, records):
    """Returns {name: function} for requests whose results do not change."""
    send = functools.partial(functools.partial, over_http, agent)
    requests = {path: send("GET", "/v1/" + path) for path in STATE}
    renewal = "/v1/session/renew/" + records.primary.session
    requests["renewal"] = send("PUT", renewal, token=records.patroni)
    requests["denied key"] = send("GET", "/v1/kv/app/secret", token=records.limited)
    for name, kind in NAMES:
        requests[name] = functools.partial(over_dns, agent, dns.message.make_query(name, kind))
    return {"%s on %s" % (name, agent.name): request for name, request in requests.items()}


def result_of(send):
    """Repeats a request until it does not fail."""
    return wait_for("a result", lambda: (result := send()) != FAILED and result)


@pytest.mark.parametrize("mode", [ALL, LOOKUPS], ids=["transactions", "lookups"])
def test_outage(mode):
    settings = SETTINGS | {"session_ttl_min": "1s"}
    with Site(1, settings, acl=True, prepare=preload_store) as site:
        server, agent = site.servers[0], site.start_agent(IMPATIENT)
        records = Records(server)
        agent.call("PUT", "/v1/agent/service/register", {"Name": "local"})
        wait_for("the agent's service", lambda: catalog.named(server, "local"))
        requests = requests_to(server, records) | requests_to(agent, records)
        healthy = {name: result_of(send) for name, send in requests.items()}
        # A wrong mirror would have no records for this service, which it fetches in the outage.
        query = dns.message.make_query("web.service.consul", "A")
        healthy["new name"] = over_dns(server, query)
        requests["new name"] = functools.partial(over_dns, agent, query)
        problems = {}

        def expect(what, condition):
            try:
                wait_for(what, condition, 30)
            except Timeout as error:
                problems[what] = error

        def compare(when):
            """Notes wrong results, and returns the names of the requests that have failed."""
            results = {name: send() for name, send in requests.items()}
            for name, result in results.items():
                if result not in (healthy[name], FAILED):
                    problems.setdefault("%s, %s" % (name, when), repr(result)[:200])
            return [name for name, result in results.items() if result == FAILED]

        def recovered(when):
            if failing := compare(when):
                raise ValueError(failing)
            return True

        def outage(victim, seconds):
            store = Store(victim)
            with store.failing(mode):
                # These writes outdate the caches, and wake the readers that follow the state.
                over_http(server, "PUT", "/v1/acl/policy", {"Name": victim.name + "-policy"})
                over_http(server, "PUT", "/v1/kv/service/other/leader", "x")
                end = time.monotonic() + seconds
                while time.monotonic() < end:
                    compare("while %s fails" % victim.name)
                    time.sleep(0.5)
            assert store.failures() > 0

        short = catalog.hold(server, "short", Node="shop-2", Checks=[], TTL="1s")
        newcomer = site.add_agent()
        newcomer.start()
        outage(server, OUTAGE_S)
        expect("the end of a session", lambda: not server.get_json("/v1/session/info/" + short))
        expect("the new agent's check", lambda: server.get_json("/v1/health/node/" + newcomer.name))
        expect("the server's recovery", lambda: recovered("after the server's outage"))
        outage(agent, 1)
        expect("the agent's recovery", lambda: recovered("after the agent's outage"))
        assert not problems, "\n".join("%s: %s" % problem for problem in problems.items())
