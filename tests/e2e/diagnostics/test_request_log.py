"""Tests the lines that the level debug logs for HTTP requests and DNS queries."""
import random
import re
import uuid

import dns.message
import dns.query
import pytest

from harness import Site, wait_for

pytestmark = pytest.mark.default


@pytest.fixture(name="site", scope="module")
def start_site():
    with Site(1, {"log_level": "debug"}) as site:
        site.start_agent().store("ready", "")
        yield site


def logs(host, pattern):
    wait_for(pattern, lambda: re.search(pattern, host.log()), 60)


def test_each_request_and_query_is_logged_without_its_body(site):
    for host in site.servers[0], site.agents[0]:
        assert host.put(host.name, "the-body", "?cas=0")
        line = r"method=PUT url=/v1/kv/%s\?cas=0 from=127\S+ latency=[\d.]+ms status=200 agent=%s"
        for witness in host, site.servers[0]:
            logs(witness, line % (host.name, host.name))
        host.request("GET", "/v1/kv/ready?index=99999&wait=10ms")
        logs(host, r"url=/v1/kv/ready\?index=99999&wait=10ms .* status=200")
        host.request("GET", "/nothing")
        logs(host, "url=/nothing .* status=404")
        wait_for("an answer", lambda: host.addresses("consul.service.consul"), 60)
        logs(host, r"name=consul.service.consul. type=A .* client=127.*udp rcode=NOERROR answers=1")
        query = dns.message.make_query(r"a\010\027\032b.node.consul", "TYPE999")
        dns.query.tcp(query, host.address, 60, 8600)
        logs(host, r"name=a%0A%1B%20b.node.consul. type=999 .* client_network=tcp")
        assert "the-body" not in host.log()


def test_no_token_and_no_session_id_reaches_the_log(site):
    dice = random.Random(1)
    for_any_text = (
        "/v1/acl/info/%s //v1/acl/destroy/%s /v1/acl/token/%s/clone /v1/session/renew/%s "
        "/v1/session/info/%s /v1/session/destroy/%s /v1/kv/a?token=%s /v1/kv/a?x;%%74oken=%s "
        "/v1/kv/a?acquire=%s /v1/kv/a?release=%s /v1/kv/a%%3Ftoken=%s /v1/kv/a?token%%3D%s "
        "/v1/operator/journal?session=%s /v1/catalog/nodes?filter=ID==%s"
    ).split()
    for_known_forms = "/v1/kv/semaphore/%s /v1/kv/a?%s /v1/health/service/a?tag=%s /%s".split()
    secret = str(uuid.UUID(int=dice.getrandbits(128)))
    forms = [secret, secret.upper(), "site:host:a::" + secret[:8]]
    cases = [(path, form) for path in for_any_text + for_known_forms for form in forms]
    cases += [(path, secret[:8]) for path in for_any_text]
    for host in site.agents[0], site.servers[0]:
        for path, form in cases:
            text = "".join(dice.choice([c, c, c, "%%%02x" % ord(c)]) for c in form)
            for method in "GET", "PUT":
                host.request(method, path % text, token=secret)
        host.request("POST", "/v1/query", {"Session": secret, "Service": {"Service": "a"}})
        host.resolve(secret + ".query.consul")
        host.request("GET", "/v1/kv/%s%%0a%%1b%%00%%20end" % host.name)
        logs(host, "name=<hidden>.query.consul")
        logs(host, "url=/v1/kv/%s%%0A%%1B%%00%%20end " % host.name)
        assert "url=/v1/session/renew/<hidden> " in host.log()
        assert not re.findall("(?im)^.*%s.*" % secret[:8], host.log())


def test_a_reload_enables_the_lines():
    with Site(1, {"log_level": "info"}) as site:
        server = site.servers[0]
        for name in "unlogged", "noted":
            server.store(name, "")
            server.resolve(name + ".service.consul")
            site.extra["log_level"] = "debug"
            assert server.reload()[0] == 200
        logs(server, "(?s)url=/v1/kv/noted.*name=noted")
        assert "unlogged" not in server.log()
