"""Tests that a client's filters and regular expressions have a budget, run in steps, and keep no
renewal waiting. The tests compare the order of responses, and not their times."""
import contextlib
import http.client
import json
import random
import select
import socket
import struct
import urllib.parse

import pytest

from harness import Site, wait_for
from harness.topics.patroni_records import MemberRecords

CHECKS = 40
COSTLY = ' matches "(.?){300}#"'
TOO_MUCH = b"The filter needs too much work for one record"
LARGE, MEDIUM = "x" * 120_000, "x" * 3000
# Each endpoint, with a selector whose field is large in the service `large`.
ENDPOINTS = [
    ("agent/checks", "Notes"),
    ("agent/services", "Meta.a"),
    ("health/state/any", "Notes"),
    ("health/checks/large", "Notes"),
    ("health/service/large", "Checks.Notes"),
    ("catalog/services", "ServiceMeta.a"),
]


def filtered(path, expression):
    return "/v1/%s?filter=%s" % (path, urllib.parse.quote(expression))


def register(agent, name, notes):
    checks = [{"TTL": "1h", "Notes": notes}] * 4
    for number in range(CHECKS // 4):
        service = {"Name": name, "ID": "%s%d" % (name, number), "Checks": checks}
        agent.call("PUT", "/v1/agent/service/register", service | {"Meta": {"a": notes[:512]}})


@pytest.fixture(name="site", scope="module")
def start_site():
    with Site(1, acl=True) as site:
        site.agent, server = site.start_agent(), site.servers[0]
        register(site.agent, "large", LARGE)
        wait_for("the sync", lambda: len(server.get_json("/v1/health/checks/large")) == CHECKS)
        site.session = server.create_session(TTL="600s", Checks=[])
        yield site


@pytest.mark.parametrize("path, selector", [one for one in ENDPOINTS if "Notes" in one[1]])
def test_only_the_costly_filter_fails_on_a_large_record(site, path, selector):
    status, _, text = site.agent.request("GET", filtered(path, selector + COSTLY))
    assert status == 500 and text.startswith(TOO_MUCH)
    for ordinary in (' matches "^x+$"', ' not matches "(?i)lag [0-9]+"', ' contains "x"'):
        found = site.agent.get_json(filtered(path, selector + ordinary))
        assert len(found) >= (CHECKS // 4 if "service" in path else CHECKS)


def count_overtakers(site, target, path, count=100):
    """Returns how many of `count` requests for `path` end before a renewal that follows them."""
    with contextlib.ExitStack() as stack:
        links = [http.client.HTTPConnection(*target.endpoint(), timeout=120) for _ in range(count)]
        for link in links:
            stack.enter_context(contextlib.closing(link)).connect()
            # A reset cancels the request, so the next test finds the agent idle.
            link.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        target.pause()  # All requests arrive at the same moment.
        for link in links:
            link.request("GET", path, headers={"X-Consul-Token": site.token})
        target.resume()
        assert target.request("PUT", "/v1/session/renew/" + site.session, timeout=120)[0] == 200
        return len(select.select([link.sock for link in links], [], [], 0)[0])


@pytest.mark.parametrize("path, selector", ENDPOINTS)
def test_a_renewal_overtakes_a_crowd_of_costly_filters(site, path, selector):
    target = site.agent if path.startswith("agent/") else site.servers[0]
    assert count_overtakers(site, target, filtered(path, selector + COSTLY)) < 50


def test_a_renewal_overtakes_costly_filters_on_clusters(site):
    server = site.servers[0]
    for number in range(10):
        MemberRecords(server, "x" * 200 + str(number), 1)
    path = filtered("operator/patroni", "LeaderKey" + COSTLY)
    assert server.get_json(path) == []
    assert count_overtakers(site, server, path) < 50


def test_an_agents_listing_is_complete_while_its_checks_change():
    """Each step of the filter ends after one check, and others come and go in between."""
    generator = random.Random(1)
    with Site(1) as site:
        agent = site.servers[0]
        stable = {generator.choice("aBcD") + str(number) for number in range(CHECKS)}
        for name in stable:
            agent.call("PUT", "/v1/agent/check/register", dict(Name=name, TTL="1h", Notes=MEDIUM))
        with contextlib.closing(http.client.HTTPConnection(*agent.endpoint(), timeout=120)) as link:
            link.request("GET", filtered("agent/checks", "Notes not" + COSTLY))
            while not select.select([link.sock], [], [], 0)[0]:
                name = generator.choice("AbCd") + "-%d" % generator.randrange(5)
                if agent.request("PUT", "/v1/agent/check/deregister/" + name)[0] != 200:
                    agent.call("PUT", "/v1/agent/check/register", {"Name": name, "TTL": "1h"})
            pairs = json.loads(link.getresponse().read(), object_pairs_hook=list)
        listed = [name for name, _ in pairs]
        assert stable <= set(listed) and len(listed) == len(set(listed))


def test_an_ordinary_filter_lists_thousands_of_an_agents_checks():
    with Site(1) as site:
        agent = site.servers[0]
        for number in range(40):
            service = {"Name": "web%d" % number, "Checks": [{"TTL": "1h"}] * 200}
            agent.call("PUT", "/v1/agent/service/register", service)
        assert len(agent.get_json(filtered("agent/checks", 'Status == "critical"'))) == 8000


def test_an_agent_ignores_only_the_event_with_costly_filters():
    with Site(1) as site:
        agent = site.servers[0]
        agent.call("PUT", "/v1/agent/service/register", {"Name": "web", "Tags": [LARGE, "last"]})
        for name, tag in (("costly", "(.?){300}#|last"), ("ordinary", "^last$")):
            query = urllib.parse.urlencode({"service": "web", "tag": tag})
            agent.call("PUT", "/v1/event/fire/%s?%s" % (name, query))
        events = wait_for("an event", lambda: agent.get_json("/v1/event/list"))
        assert [event["Name"] for event in events] == ["ordinary"]
        wait_for("the warning", lambda: "its filters need too much work" in agent.log())


def test_a_costly_template_fails_only_for_a_long_name(site):
    template = {"Type": "name_prefix_match", "Regexp": "^q-(?:.?){400}#?"}
    query = {"Name": "q-", "Template": template, "Service": {"Service": "small"}}
    site.agent.call("POST", "/v1/query", query)
    assert site.agent.get_json("/v1/query/q-%s/execute" % ("x" * 60))["Service"] == "small"
    for verb in ("execute", "explain"):
        status, _, text = site.agent.request("GET", "/v1/query/q-%s/%s" % ("x" * 1000, verb))
        assert status == 500 and b"Regexp needs too much work" in text
