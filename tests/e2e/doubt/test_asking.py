"""Tests that an agent in doubt asks Patroni (rule E in docs/internals/primary-name.md). The members
are stand-ins that give any response. test_asking_patroni.py has the real program."""
import http.server
import itertools
import json
import pathlib
import ssl
import subprocess
import threading
import time

import pytest
from harness import Site, wait_for
from harness.acl import grant
from harness.topics.doctor import findings, finds
from harness.topics.simulated_members import large_cluster
from harness.topics.two_clusters import add_billing_member, listener, two_clusters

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
            time.sleep(member.delay)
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
    overrides the fields of the API's response. With None, the API closes each connection. It
    takes `delay` seconds to respond."""

    delay = 0

    def __init__(self, site, scope, number, tag, response, **options):
        self.server, self.scope, self.name = site.servers[0], scope, "pg%d" % number
        self.node = options.get("node", "%s-%d" % (scope, number))
        self.address = options.get("address", site.address_of(100 + number))
        self.id = "%s/%s" % (scope, self.name)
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
        self.publish()

    def publish(self, **fields):
        """Writes the member key, with these further fields."""
        value = {
            "conn_url": "postgres://%s:5432/postgres" % self.address,
            "api_url": self.url.replace("//", "//user:secret@") + "/patroni",
        }
        key = "kv/service/%s/members/%s?acquire=%s" % (self.scope, self.name, self.session)
        assert self.write(key, value | fields)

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
    """Returns two members that give these responses. The catalog has the first as the primary,
    and with `listed` also the second."""
    tag = "master" if options.get("declared") or options.get("listed") else "replica"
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
    """Creates clusters whose lock is free. Returns their members, and the answers of an agent
    that has no contact."""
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
    case("newer", LEADS, newer, [2], listed=True)
    case("equal", LEADS, LEADS, [1, 2], listed=True)
    case("older", REPLICA | {"timeline": 2}, LEADS, [])
    case("scope", None, newer | {"patroni": {"scope": "other", "name": "pg2"}}, [1])
    case("name", None, newer | {"patroni": {"scope": "name", "name": "pg3"}}, [1])
    case("reused", newer | {"patroni": {"scope": "other"}}, None, [])
    renamed = newer | {"patroni": {"scope": "renamed", "name": "pg3"}}
    case("renamed", renamed, REPLICA, [1], declared=True)
    case("exchanged", REPLICA | {"patroni": {"scope": "exchanged", "name": "pg2"}}, None, [])
    case("redirect", None, newer | {"status": 307}, [1])
    case("foreign", None, newer, [1], api_host=site.address_of(99))
    case("trusted", None, newer, [2], tls=trusted, listed=True)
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
        for agent in (server, app):
            agent.call("PUT", "/v1/agent/token/dns", {"Token": token})
        members, expected = cases(site, trusted, untrusted)

        def lookups(agent, names=expected):
            return {name: named(agent, name) for name in names}

        # In contact, only the listed members are asked. They decide these cases.
        scopes = "replica demoted late stopped silent newer equal reused renamed exchanged".split()
        decided = {"master." + scope: expected["master." + scope] for scope in scopes}
        decided |= {"master.promoted": [1], "standby-leader.standby": [], "files": []}
        # The server goes first, because a busy machine cannot make it lose contact with itself.
        wait_for("every name", lambda: lookups(server)["promoted"] == [1, 2])
        wait_for("the server's answers", lambda: lookups(server, decided) == decided)
        members[0].wait_requests(4)
        asked = {member.scope for member in members[1::2] if member.requests}
        assert asked == {"newer", "equal", "renamed"}
        wait_for("every name", lambda: lookups(app)["promoted"] == [1, 2])
        wait_for("the agent's answers", lambda: lookups(app, decided) == decided)
        expect([app], "master.trusted", [2])
        expect([server], "master.trusted", [1, 2])  # The server does not know that CA.
        # The catalog is as it was.
        listed = app.get_json("/v1/health/service/replica?tag=master&passing")
        assert [one["Service"]["ID"] for one in listed] == ["replica/pg1"]

        server.kill()
        wait_for("the agent's answers", lambda: lookups(app) == expected, 90)
        unreachable = ("foreign", "untrusted", "hidden")
        others = [member for member in members[1::2] if member.scope not in unreachable]
        # Any wrong correction has been made after these.
        wait_for("two requests each", lambda: all(len(one.requests) >= 2 for one in others))
        wait_for("the same answers", lambda: lookups(app) == expected)

        assert set().union(*(member.paths for member in members)) == {"/leader"}
        sent = {name.lower() for member in members for name in member.headers}
        assert not sent & {"authorization", "cookie", "x-consul-token"}
        assert not next(m for m in members if m.id == "foreign/pg2").requests


def test_a_doubt_begins_and_ends():
    """Without ACLs, and with a real agent on the primary's host."""
    with Site(1, {"telemetry": {"prometheus_retention_time": "1h"}}) as site:
        server, app, database = site.servers[0], site.start_agent(), site.start_agent()
        off = site.start_agent({"primary_asks_patroni": False})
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
        old.wait_requests(4)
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


def test_an_agent_without_servers_spares_the_rest_api():
    """failsafe_mode needs the replicas' REST API during an outage of the servers, and Patroni gives
    that API few threads."""
    with Site(1) as site:
        server, app = site.servers[0], site.start_agent()
        newer = LEADS | {"timeline": 2}
        steady, replica = pair(site, "steady", LEADS, REPLICA)
        slow, _ = pair(site, "slow", REPLICA, None)
        slow.delay = 3
        mute, heir = pair(site, "mute", None, newer)
        first, second = pair(site, "twice", REPLICA, newer)
        third = FakeMember(site, "twice", 3, "replica", REPLICA)
        for holder in (steady, slow, mute, first):
            holder.lead()
            expect([app], "master." + holder.scope, [1])
        killed = time.monotonic()
        server.kill()

        # A denial starts a search, which ends with the new leader. So does that leader's denial.
        expect([app], "master.twice", [2])
        second.wait_requests(1)
        searched = len(third.requests)
        second.wait_requests(3)
        assert len(third.requests) == searched, "a replica is still being asked"
        second.response, third.response = REPLICA, LEADS | {"timeline": 3}
        expect([app], "master.twice", [3])

        # A slow member has one request at a time, and its late responses do not count.
        wait_for("three slow requests", lambda: len(slow.requests) >= 3)
        assert min(b - a for a, b in itertools.pairwise(slow.requests)) >= slow.delay
        assert named(app, "master.slow") == [1]

        # A silent member is asked less often, and the others only after 15 s.
        wait_for("the search", lambda: named(app, "master.mute") == [2], 90)
        assert heir.requests[0] - killed >= 15
        assert len(mute.requests) <= 4 + (time.monotonic() - killed) / 2.5

        steady.wait_requests(2)
        assert named(app, "master.steady") == [1] and not replica.requests


def test_a_member_that_refuses_connections_is_asked_at_the_full_rate():
    """It may be a former primary that is about to restart as a replica."""
    with Site(1, {"telemetry": {"prometheus_retention_time": "1h"}}) as site:
        server = site.servers[0]
        refusing = FakeMember(site, "pg", 1, "master", LEADS)
        refusing.publish(api_url="http://%s:1/patroni" % refusing.address)
        clock = FakeMember(site, "pg", 2, "master", LEADS | {"status": 503})
        expect([server], "master.pg", [1, 2])
        clock.wait_requests(8)
        # Each round has two requests. With pauses, these rounds would have four fewer.
        rounds = len(clock.requests)
        assert counter(server, "primary_polls") >= 2 * rounds - 2


def test_an_agent_in_doubt_does_not_forget_what_it_knew():
    with Site(1) as site:
        server, app = site.servers[0], site.start_agent()
        # The third member of one cluster dies, and a copy of it responds at its address.
        holder, _ = pair(site, "copied", None, REPLICA)
        copy = FakeMember(site, "copied", 3, "replica", LEADS | {"timeline": 2})
        holder.lead()
        # In another, a former primary resumes while the holder is silent.
        silent, resumed = pair(site, "resumed", None, LEADS)
        silent.publish(timeline=2)
        silent.lead()
        old, new = pair(site, "paused", LEADS, REPLICA)
        old.lead()
        for scope in ("copied", "resumed", "paused"):
            expect([app], "master." + scope, [1])
        wait_for("doctor's request", lambda: findings(app) is not None and copy.requests)
        copy.write("session/destroy/" + copy.session)
        copy.register(Service={"Service": "copied", "ID": "marker", "Tags": ["marker"]})
        expect([app], "marker.copied", [3])

        server.kill()
        old.response, new.response = None, LEADS | {"timeline": 2}
        wait_for("the search", lambda: named(app, "master.paused") == [2], 90)
        new.response |= {"pause": True}
        expect([app], "master.paused", [])
        new.response = None
        new.wait_requests(4)
        assert named(app, "master.paused") == []
        wait_for("more requests", lambda: min(len(copy.requests), len(resumed.requests)) >= 4)
        assert named(app, "master.copied") == named(app, "master.resumed") == [1]

        old.response = LEADS | {"timeline": 3}
        expect([app], "master.paused", [1])


def test_an_address_at_which_another_cluster_responds_is_omitted_until_its_member_returns():
    with Site(1) as site:
        server, app = site.servers[0], site.start_agent()
        holder, _ = pair(site, "pg", LEADS, REPLICA)
        holder.lead()
        expect([app], "master.pg", [1])
        server.kill()
        holder.wait_requests(1)

        holder.response = LEADS | {"patroni": {"scope": "staging", "name": "pg1"}}
        expect([app], "master.pg", [])
        holder.response = None
        holder.wait_requests(4)
        assert named(app, "master.pg") == []
        holder.response = LEADS
        expect([app], "master.pg", [1])


def test_no_other_member_is_named_while_the_holder_has_no_declared_instance():
    """The holder's agent has left, and a copy has the address of a member that has just died."""
    with Site(1) as site:
        server, app = site.servers[0], site.start_agent()
        holder, copy = pair(site, "pg", LEADS, LEADS | {"timeline": 2}, declared=True)
        copy.fail("serfHealth", of_node=True)
        holder.lead()
        expect([server, app], "master.pg", [1])

        holder.write("catalog/deregister", {"Node": holder.node, "ServiceID": holder.id})
        expect([server, app], "master.pg", [])
        # Only doctor asks such a member. Its response must not name it either.
        for agent in (server, app):
            before = len(copy.requests)
            wait_for("a request", lambda: findings(agent) is not None and copy.requests[before:])
            for _ in range(10):
                assert named(agent, "master.pg") == []
                time.sleep(0.1)


def test_a_doubt_does_not_cost_a_member_with_a_typing_error_its_name():
    with Site(1) as site:
        server = site.servers[0]
        old, new = pair(site, "pg", LEADS, REPLICA, declared=True)
        meta = {"patroni-leader-key": "service/pg/leader", "patroni-member": "gp2"}
        service = {"Service": "pg", "ID": new.id, "Address": new.address, "Tags": ["master"]}
        new.register(Service=service | {"Meta": meta})
        new.fail("http")
        old.lead()
        expect([server], "master.pg", [1])

        # The holder's agent dies first, so the doubt finds a leader.
        old.fail("serfHealth", of_node=True)
        old.wait_requests(2)
        expect([server], "master.pg", [1])
        old.response = None
        old.write("session/destroy/" + old.session)
        new.lead()
        new.fail("http", Status="passing")
        expect([server], "master.pg", [2])


@pytest.mark.deep
def test_a_holder_that_stays_silent_after_a_restart_of_all_servers_is_in_doubt():
    """Gossip still works, so the holder's node does not fail."""
    with Site(1, namespaces=True) as site:
        server, healthy, cut = site.servers[0], site.start_agent(), site.start_agent()

        def holder(scope, host, **options):
            with host.inside():
                member = FakeMember(
                    site, scope, 1, "master", LEADS, address=host.address, **options
                )
            member.lead()
            wait_for("the name", lambda: addresses(scope))
            return member

        def addresses(scope):
            return server.addresses("master.%s.service.consul" % scope)

        # Nobody sends heartbeats for the node of the first cluster, as with Consul's agents.
        calm = holder("calm", healthy.host)
        heard = holder("heard", healthy.host, agent=healthy)
        demoted = holder("pg", cut.host, agent=cut)
        saved = pathlib.Path(server.data_dir, "heartbeats")
        wait_for("two saved agents", lambda: saved.exists() and saved.stat().st_size == 16)
        server.stop()
        cut.host.filter("th sport 8300 drop")
        demoted.response = REPLICA
        server.start()
        site.wait_leader()
        wait_for("the healthy names", lambda: addresses("calm") and addresses("heard"))
        wait_for("the correction", lambda: not addresses("pg") and len(demoted.requests) >= 3)
        (status,) = server.get_json("/v1/operator/status?cluster=pg")["Clusters"]
        assert (status["Status"], status["Problems"][0]["Reason"]) == ("unknown", "contradicted")
        before = len(calm.requests), len(heard.requests)
        demoted.wait_requests(3)
        assert (len(calm.requests), len(heard.requests)) == before and not addresses("pg")
        cut.host.filter()


def test_one_clusters_token_cannot_multiply_or_spoil_the_requests_to_another():
    """billing's token registers members at the REST API of shop's leader, in several spellings and
    with both schemes. shop is in doubt too, and still gets its responses."""
    with two_clusters() as (site, app, token):
        server = site.servers[0]
        _, shop = pair(site, "shop", REPLICA, LEADS | {"timeline": 2}, listed=True)
        port = shop.api.server_port
        with listener(site.address_of(12)) as clock:
            add_billing_member(server, token, "a", shop.address, port, "https")
            for number in range(20):
                add_billing_member(server, token, "m%d" % number, shop.address, port)
                add_billing_member(server, token, "n%d" % number, "::ffff:" + shop.address, port)
            add_billing_member(server, token, "z", *clock.server_address)
            wait_for("billing's doubt", lambda: app.query("master.billing.service.consul").answer)
            wait_for("a request", lambda: clock.requests)
            expect([app], "master.shop", [2])
            rounds, requests = len(clock.requests), len(shop.requests)
            wait_for("three more rounds", lambda: len(clock.requests) >= rounds + 3)
            assert len(shop.requests) - requests <= len(clock.requests) - rounds + 2


def test_a_loopback_address_is_asked_only_by_the_agent_of_its_node():
    with Site(1, namespaces=True) as site:
        app = site.start_agent()
        members = []
        for address in ("127.0.0.1", "127.1.2.3", "localhost"):
            with app.host.inside():
                number = len(members) + 1
                members.append(FakeMember(site, "pg", number, "master", LEADS, address=address))
        with app.host.inside():
            own = FakeMember(site, "pg", 9, "master", LEADS, address="localhost", agent=app)
        wait_for("a request", lambda: app.query("master.pg.service.consul") and own.requests)
        own.wait_requests(2)
        assert not [member.address for member in members if member.requests]
        finding = finds(app, "dns-cannot-ask-patroni", exactly=False)["dns-cannot-ask-patroni"]
        assert "loopback address" in finding["Summary"]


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
