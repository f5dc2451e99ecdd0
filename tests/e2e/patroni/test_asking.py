"""Tests that an agent in doubt asks Patroni (rule E in docs/reference/primary-name.md). The members
are stand-ins that give any response. test_asking_patroni.py has the real program."""
import http.server
import json
import ssl
import subprocess
import threading
import time

import pytest
from harness import Site, wait_for
from harness.acl import grant
from harness.doctor import findings, finds
from harness.simulated_members import large_cluster

LEADS = {"status": 200, "role": "primary"}
REPLICA = {"status": 503, "role": "replica"}


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        member = self.server.member
        if self.path == "/leader":
            member.requests.append(time.monotonic())
        member.headers |= set(self.headers)
        member.paths.add(self.path)
        if (response := member.response) is not None:
            identity = {"scope": member.scope, "name": member.name}
            body = {"state": "running", "timeline": 1, "patroni": identity} | response
            self.send_response(body.pop("status"))
            self.send_header("Location", "/elsewhere")
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_):
        pass


class FakeMember:
    """The records and the REST API of a member. `tag` is its role in the catalog, and `response`
    overrides the fields of the API's response. With None, the API closes each connection."""

    def __init__(self, site, scope, number, tag, response, **options):
        self.server, self.scope, self.name = site.servers[0], scope, "pg%d" % number
        self.node = options.get("node", "%s-%d" % (scope, number))
        self.address, self.id = site.address_of(100 + number), "%s/%s" % (scope, self.name)
        self.response, self.requests, self.headers, self.paths = response, [], set(), set()
        host = options.get("api_host", self.address)
        self.api = http.server.ThreadingHTTPServer((host, 0), Handler)
        self.api.member = self
        if tls := options.get("tls"):
            self.api.socket = tls.wrap_socket(self.api.socket, server_side=True)
        threading.Thread(target=self.api.serve_forever, args=[3600], daemon=True).start()
        self.url = "%s://%s:%d" % ("https" if tls else "http", host, self.api.server_port)
        service = {"ID": self.id, "Address": self.address, "Port": 5432, "Tags": [tag]}
        if options.get("declared"):
            self.id = service["ID"] = "lead"
            key = "service/%s/leader" % scope
            service["Meta"] = {"patroni-leader-key": key, "patroni-member": self.name}
        if agent := options.get("agent"):
            self.node = agent.name
            agent.call("PUT", "/v1/agent/service/register", service | {"Name": scope})
        else:
            self.register(Address=self.address, Service=service | {"Service": scope})
        session = {"Name": "%s-%s" % (scope, self.name), "Node": self.node, "Checks": []}
        session |= {"Behavior": "delete", "LockDelay": "0s"}
        self.session = self.write("session/create", session)["ID"]
        value = {
            "conn_url": "postgres://%s:5432/postgres" % self.address,
            "api_url": self.url.replace("//", "//user:secret@") + "/patroni",
        }
        key = "kv/service/%s/members/%s?acquire=%s" % (scope, self.name, self.session)
        assert self.write(key, value)

    def write(self, path, body=None):
        return self.server.call("PUT", "/v1/" + path, body)

    def register(self, **records):
        self.write("catalog/register", {"Node": self.node, "SkipNodeUpdate": True} | records)

    def fail(self, check, of_node=False, **fields):
        service = "" if of_node else self.id
        self.register(Check={"Name": check, "ServiceID": service, "Status": "critical"} | fields)
        return self

    def lead(self):
        key = "service/%s/leader" % self.scope
        assert self.server.put(key, self.name, "?acquire=" + self.session)

    def wait_requests(self, count):
        wanted = len(self.requests) + count
        wait_for("%d requests" % count, lambda: len(self.requests) >= wanted)


def pair(site, scope, first, second, **options):
    """Returns two members that give these responses. The catalog has the first as the primary."""
    tag = "master" if options.get("declared") else "replica"
    return (
        FakeMember(site, scope, 1, "master", first, declared=options.get("declared")),
        FakeMember(site, scope, 2, tag, second, **options),
    )


def named(agent, name):
    """Returns the numbers of the members in the agent's answer."""
    addresses = agent.addresses(name + ".service.consul")
    return [int(address.rpartition(".")[2]) - 100 for address in addresses]


def expect(agents, name, numbers):
    for agent in agents:
        what = "%s to answer %s with %s" % (agent.name, name, numbers)
        wait_for(what, lambda agent=agent: named(agent, name) == numbers)


def counter(agent, name):
    text = agent.request("GET", "/v1/agent/metrics?format=prometheus")[-1].decode()
    lines = [line.split() for line in text.splitlines() if not line.startswith("#")]
    return sum(float(line[1]) for line in lines if name in line[0])


def certificate(directory, name, address):
    """Returns a server's TLS context with a self-signed certificate, which is the file `name`."""
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=%s -keyout key -out %s -addext"
    command = (command % (name, name)).split() + ["subjectAltName=IP:" + address]
    subprocess.run(command, cwd=directory, capture_output=True, check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / name, directory / "key")
    return context


def cases(site, trusted, untrusted):
    """Creates clusters whose lock is free. Returns their members, and the expected answers."""
    members, expected = [], {}

    def case(scope, first, second, numbers, **options):
        members.extend(pair(site, scope, first, second, **options))
        expected["master." + scope] = numbers
        return members[-1]

    newer = LEADS | {"timeline": 2}
    case("replica", REPLICA | {"status": 200}, REPLICA, [])
    case("demoted", {"status": 503, "role": "demoted", "state": "stopped"}, None, [])
    case("late", LEADS | {"status": 503}, REPLICA, [1])
    case("stopped", {"status": 503, "role": "primary", "state": "stopped"}, None, [1])
    case("silent", None, None, [1])
    case("promoted", None, newer, [2])
    expected |= {"primary.promoted": [2], "replica.promoted": [2], "promoted": [1, 2]}
    case("three", None, {"status": 200, "role": "master", "patroni": {"scope": "three"}}, [2])
    case("lockless", None, newer | {"status": 503}, [1])
    case("starting", None, newer | {"state": "starting"}, [1])
    case("paused", None, newer | {"pause": True}, [1])
    case("newer", LEADS, newer, [2])
    case("equal", LEADS, LEADS, [1])
    case("older", REPLICA | {"timeline": 2}, LEADS, [])
    case("scope", None, newer | {"patroni": {"scope": "other", "name": "pg2"}}, [1])
    case("name", None, newer | {"patroni": {"scope": "name", "name": "pg3"}}, [1])
    case("redirect", None, newer | {"status": 307}, [1])
    case("foreign", None, newer, [1], api_host=site.address_of(99))
    case("trusted", None, newer, [2], tls=trusted)
    case("untrusted", None, newer, [1], tls=untrusted)
    case("own", None, newer, [2]).fail("service:own/pg2")
    case("other", None, newer, []).fail("disk")
    case("script", None, newer, []).fail("service:script/pg2", Type="script")
    case("maintenance", None, newer, []).fail("_node_maintenance", of_node=True)
    case("hidden", REPLICA, newer, [], node="secret")
    member = case("files", REPLICA, newer, [2], declared=True)
    member.fail("http", Type="http", Output='Get "%s/master": EOF' % member.url)
    expected["files"] = [2]
    member = case("proxy", REPLICA, newer, [], declared=True)
    member.fail("http", Type="http", Output='Get "http://%s:1/": EOF' % member.address)
    members.append(FakeMember(site, "standby", 1, "standby-leader", REPLICA))
    members.append(FakeMember(site, "standby", 2, "replica", LEADS | {"role": "standby_leader"}))
    expected |= {"standby-leader.standby": [2], "master.standby": []}
    return members, expected


def test_each_response_has_its_effect_while_the_lock_is_free(tmp_path):
    with Site(1, acl=True) as site:
        server = site.servers[0]
        trusted = certificate(tmp_path, "ca", site.address_of(102))
        untrusted = certificate(tmp_path, "stranger", site.address_of(102))
        rules = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
        token = grant(server, rules + ' node "secret" { policy = "deny" }')
        tls = {"enable_agent_tls_for_checks": True, "ca_file": str(tmp_path / "ca")}
        app = site.start_agent(tls)
        site.wait_members()
        for agent in (server, app):
            agent.call("PUT", "/v1/agent/token/dns", {"Token": token})
        members, expected = cases(site, trusted, untrusted)

        def lookups(agent):
            return {name: named(agent, name) for name in expected}

        wait_for("the agent's answers", lambda: lookups(app) == expected)
        members[0].wait_requests(2)  # Any wrong correction has now been made.
        wait_for("the same answers", lambda: lookups(app) == expected)
        expected["master.trusted"] = [1]  # The server does not know that CA.
        wait_for("the server's answers", lambda: lookups(server) == expected)

        assert set().union(*(member.paths for member in members)) == {"/leader"}
        sent = {name.lower() for member in members for name in member.headers}
        assert not sent & {"authorization", "cookie", "x-consul-token"}
        assert not next(m for m in members if m.id == "foreign/pg2").requests
        # The catalog is as it was.
        listed = app.get_json("/v1/health/service/promoted?tag=master&passing")
        assert [one["Service"]["ID"] for one in listed] == ["promoted/pg1"]


def test_a_doubt_begins_and_ends():
    """Without ACLs, and with a real agent on the primary's host."""
    with Site(1, {"telemetry": {"prometheus_retention_time": "1h"}}) as site:
        server, app, database = site.servers[0], site.start_agent(), site.start_agent()
        off = site.start_agent({"primary_asks_patroni": False})
        site.wait_members()
        # Nobody sends heartbeats for the nodes of this cluster, as with Consul's agents.
        calm = pair(site, "calm", LEADS, REPLICA)
        calm[0].lead()
        old = FakeMember(site, "pg", 1, "master", LEADS, agent=database)
        new = FakeMember(site, "pg", 2, "replica", REPLICA)
        old.lead()
        asking = [server, app]
        expect([*asking, off], "master.pg", [1])
        expect(asking, "master.calm", [1])

        # The holder's agent is silent, and its node fails. The holder keeps its name.
        database.kill()
        expect([off], "master.pg", [])
        expect(asking, "master.pg", [1])
        text = "DNS is corrected: It names pg/pg1 on " + database.name
        wait_for("the correction", lambda: text in app.cli("status").stdout)
        assert "adding an instance to the primary's name" in app.log()
        assert counter(app, "primary_corrections") >= 1 and counter(off, "primary_polls") == 0
        assert not calm[0].requests and not calm[1].requests

        # Nobody but the holder is named.
        old.response, new.response = REPLICA, LEADS | {"timeline": 5}
        expect(asking, "master.pg", [])
        new.wait_requests(3)
        assert named(app, "master.pg") == named(server, "master.pg") == []

        # The session expires with its member key, and the agents still know the REST API.
        old.response, new.response = LEADS | {"timeline": 6}, REPLICA
        old.write("session/destroy/" + old.session)
        old.wait_requests(3)
        expect(asking, "master.pg", [1])

        # A new holder ends the doubt.
        new.lead()
        expect(asking, "master.pg", [])
        assert "DNS is corrected" not in app.cli("status").stdout

        # The agent loses the servers. It has forgotten the timelines, which a restore can lower.
        old.response, new.response = None, LEADS | {"timeline": 2}
        server.kill()
        expect([app], "master.pg", [2])
        wait_for("the correction", lambda: "It names pg/pg2" in app.cli("status").stdout)
        assert named(off, "master.pg") == []


def test_doctor_says_when_a_host_cannot_ask():
    with Site(1, acl=True) as site:
        server = site.servers[0]
        rules = 'operator = "read" service_prefix "" { policy = "read" } '
        rules += 'node_prefix "" { policy = "read" } '
        monitor = grant(server, rules)
        server.call("PUT", "/v1/agent/token/dns", {"Token": monitor})
        primary, replica = pair(site, "pg", LEADS, REPLICA)
        primary.lead()
        expect([server], "master.pg", [1])
        wait_for("doctor's request", lambda: findings(server) is not None and replica.requests)
        wait_for("no finding", lambda: "dns-cannot-ask-patroni" not in findings(server))
        replica.response = None
        finding = finds(server, "dns-cannot-ask-patroni", exactly=False)["dns-cannot-ask-patroni"]
        assert finding["Severity"] == "info" and replica.url in finding["Summary"]

        # The finding has the member's address, so it needs access to the member's node.
        restricted = grant(server, rules + 'node "%s" { policy = "deny" }' % replica.node)
        assert "dns-cannot-ask-patroni" in findings(server, token=monitor)
        assert replica.url not in json.dumps(findings(server, token=restricted))


@pytest.mark.deep
def test_an_agent_of_a_large_site_asks_less_often():
    with large_cluster(300) as site:
        old, _ = pair(site, "pg", REPLICA, None)
        expect(site.servers[:1], "master.pg", [])
        deadline = time.monotonic() + 120
        while len(old.requests) < 3:  # The name must not flap between two responses.
            assert time.monotonic() < deadline
            assert named(site.servers[0], "master.pg") == []
            time.sleep(0.1)
        assert old.requests[2] - old.requests[0] > 2 * 300 / 20 - 5
