"""Tests that this version and version 0.9.0 understand each other's records of tied instances:
in the change feed, between datacenters, and in a saved mirror (docs/internals/formats.md)."""
import contextlib
import http.server
import json
import threading

import pytest

from harness import BINARY, Site, wait_for
from harness.topics.federation import Federation
from harness.topics.primary_name import Patroni, wait_rule
from harness.topics.releases import OLD_LEVEL, former
from harness.topics.streaming import Subscriber

pytestmark = pytest.mark.deep

SETTINGS = {
    "leave_on_terminate": False,
    "performance": {"rpc_hold_timeout": "2s"},
    "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True},
}
SCOPES = ("tagged", "declared", "kept")


class Clusters:
    """Three clusters whose members all claim to be the primary. In "kept", both nodes have failed.
    Lookups of "declared" need no tag."""

    def __init__(self, site):
        wait_rule(site, 1)
        self.all = {scope: Patroni(site, scope, declared=scope == "declared") for scope in SCOPES}
        for member in (1, 2):
            failure = {"CheckID": "serfHealth", "Name": "serf", "Status": "critical"}
            self.all["kept"].register(member, Check=failure)
        self.holder = 2
        self.switch()

    def switch(self):
        self.holder = 3 - self.holder
        for pg in self.all.values():
            pg.server.call("DELETE", "/v1/kv/" + pg.key)
            pg.lead(self.holder)

    def renew(self):
        kept = self.all["kept"]
        kept.server.request("PUT", "/v1/session/renew/" + kept.sessions[self.holder])

    def expect(self, agents, scopes=SCOPES, name="%s.service", renews=True):
        """Waits until the agents name only the holders."""

        def names_holder(agent, scope):
            if renews:
                self.renew()
            return agent.resolve(full_name(scope, name)) == ["10.0.0.%d" % self.holder]

        for agent in agents:
            for scope in scopes:
                wait_for("%s to name %s" % (agent.name, scope), lambda: names_holder(agent, scope))


def full_name(scope, name="%s.service"):
    tagged = scope != "declared" and "service" in name
    return ("master." if tagged else "") + name % scope + ".consul"


def restart(agent, binary):
    if agent.alive():
        agent.stop()
    agent.binary = binary
    agent.start()
    wait_for("the start", lambda: agent.request("GET", "/v1/agent/self")[0] == 200)


def restart_server(site, binary):
    server = site.servers[0]
    server.extra = {"feature_level_max": OLD_LEVEL}
    restart(server, binary)
    server.store("started", "")


@contextlib.contextmanager
def demoted_member(site):
    """Adds the cluster "asked". Its holder has a REST API, which says that it is a replica."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(503)
            self.end_headers()
            identity = {"scope": "asked", "name": "m1"}
            body = {"state": "running", "role": "replica", "timeline": 1, "patroni": identity}
            self.wfile.write(json.dumps(body).encode())

        def log_message(self, *_):
            pass

    pg, address = Patroni(site, "asked"), site.address_of(101)
    with http.server.ThreadingHTTPServer((address, 0), Handler) as api:
        threading.Thread(target=api.serve_forever, daemon=True).start()
        value = {
            "conn_url": "postgres://10.0.0.1:5432/postgres",
            "api_url": "http://%s:%d/patroni" % (address, api.server_port),
        }
        pg.register(1, Address=address)
        pg.server.call("PUT", "/v1/kv/service/asked/members/m1?acquire=" + pg.sessions[1], value)
        pg.lead(1)
        try:
            yield
        finally:
            api.shutdown()


def expect_asked(agents, response):
    for agent in agents:
        wait_for(
            "%s to respond with %s" % (agent.name, response),
            lambda: agent.resolve(full_name("asked")) == response,
        )


def test_agents_of_both_versions_follow_servers_of_both_versions():
    with Site(1, SETTINGS, binary=former()) as site, demoted_member(site):
        agents = [site.start_agent(), site.start_agent()]
        restart(agents[1], BINARY)
        clusters = Clusters(site)
        for binary in (BINARY, former(), None):
            clusters.expect(agents)
            clusters.switch()
            clusters.expect(agents)
            # An agent without a server needs the tie's facts to ask the holder.
            expect_asked(agents, ["10.0.0.1"])
            site.servers[0].stop()
            expect_asked(agents, "NXDOMAIN")
            if binary:
                restart_server(site, binary)


def test_a_saved_mirror_survives_an_upgrade_and_gives_no_wrong_name_after_a_downgrade():
    with Site(1, SETTINGS, binary=former()) as site, demoted_member(site):
        server, agent = site.servers[0], site.start_agent()
        clusters = Clusters(site)

        def restart_alone(binary):
            agent.stop()
            server.stop()
            restart(agent, binary)

        clusters.expect([agent])
        expect_asked([agent], ["10.0.0.1"])
        for _ in range(2):  # The second start loads what this version has saved.
            restart_alone(BINARY)
            clusters.expect([agent], renews=False)
            expect_asked([agent], "NXDOMAIN")
            restart_server(site, BINARY)
            clusters.switch()
            clusters.expect([agent])

        restart_alone(former())
        assert agent.resolve(full_name("tagged")) == "SERVFAIL"

        # The old version updates one service, and leaves the records of the others behind.
        restart_server(site, former())
        clusters.switch()
        clusters.expect([agent], ["tagged"])
        restart_alone(BINARY)
        clusters.expect([agent], ["tagged"], renews=False)
        assert agent.resolve(full_name("declared")) == "SERVFAIL"


@pytest.mark.parametrize("old", ["dc1", "dc2", None])
def test_a_datacenter_follows_the_locks_of_another_version(old):
    with Federation(extra=SETTINGS, binaries={old: former()}, links=False) as sites:
        server = sites["dc1"].servers[0]
        agents = [server, sites["dc1"].start_agent(), sites["dc1"].start_agent()]
        restart(agents[2], BINARY if old == "dc1" else former())
        clusters = Clusters(sites["dc2"])
        for scope in SCOPES:
            tags = [] if scope == "declared" else ["master"]
            service = {"Service": scope, "Tags": tags, "Failover": {"Datacenters": ["dc2"]}}
            server.call("POST", "/v1/query", {"Name": scope, "Service": service})
        with Subscriber(server) as subscriber:
            stream = subscriber.subscribe(Key="tagged", Datacenter="dc2").snapshot()
            for _ in range(2):
                clusters.switch()
                clusters.expect(agents, name="%s.service.dc2")
                clusters.expect(agents, name="%s.query")
                while stream.primaries() != [clusters.holder]:
                    stream.next()

        # The old encoding removes the tag of a former primary, which then passes for a replica.
        service = {"Service": "tagged", "Tags": ["!master"], "Failover": {"Datacenters": ["dc2"]}}
        server.call("POST", "/v1/query", {"Name": "others", "Service": service})
        others = ["10.0.0.%d" % (3 - clusters.holder)] if old else "NXDOMAIN"
        wait_for("the query", lambda: server.resolve("others.query.consul") == others)
