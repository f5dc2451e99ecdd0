"""Tests the agents that get only the changed part of a watched response. No client may notice that.
test_server_http_shared.c covers the server's limit on the bodies that it keeps."""
import base64
import contextlib
import http.client
import json
import random
import select
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import Site, acl, wait_for
from harness.topics import watchers
from harness.topics.watchers import Watcher, sent_bytes

HEADER = "X-Proconsul-Delta"
VARYING = {"date", "content-length", "content-encoding", "transfer-encoding"}
VARYING |= {"x-consul-lastcontact", "x-consul-knownleader"}
FOLDERS, KEYS, HOSTS = "abc", 40, 30
PATHS = (
    "/v1/kv/t/?recurse",
    "/v1/kv/t/?recurse&pretty",
    "/v1/kv/t/a/?recurse",
    "/v1/health/service/web?passing",
    "/v1/health/state/any?",
    "/v1/catalog/service/web?tag=prod",
)


def outcome(client):
    body = client.receive()
    headers = [(name.lower(), value) for name, value in client.response.getheaders()]
    assert client.response.status == 200, body
    return client.index, sorted(one for one in headers if one[0] not in VARYING), body


def expect_plain(client, found):
    """Compares an outcome with that of a query without ?index, which always gets the whole response
    from the server. The agents also write by themselves, so the indexes may differ at first."""
    while True:
        client.send()
        expected = outcome(client)
        if found[0] == expected[0]:
            break
        client.send("&index=1")
        found = outcome(client)
    assert found == expected, client.path


def random_rules(dice):
    """Every token may read the records that `change` always writes."""
    rules = [acl.READ_CATALOG, 'key_prefix "t/" { policy = "read" }']
    for folder in dice.sample(FOLDERS, dice.randrange(3)):
        rules.append('key_prefix "t/%s/%d" { policy = "deny" }' % (folder, dice.randrange(1, 4)))
    for number in dice.sample(range(1, HOSTS), dice.randrange(3)):
        rules.append('node "%s" { policy = "deny" }' % watchers.host_name(number))
    return "\n".join(rules)


class Crowd:
    """Watchers with random tokens and queries, on client agents."""

    def __init__(self, site, agents, seed):
        self.site, self.dice = site, random.Random(seed)
        server, dice = site.servers[0], self.dice
        watchers.register_hosts(server, HOSTS, {"web": HOSTS})
        keys = ("t/%s/%d" % (folder, number) for folder in FOLDERS for number in range(KEYS))
        watchers.transact(server, [self.set_key(key) for key in keys])
        self.policies = [acl.create_policy(server, random_rules(dice)) for _ in range(4)]
        bodies = [{"Policies": [{"ID": policy}]} for policy in self.policies * 2]
        tokens = [server.call("PUT", "/v1/acl/token", body)["SecretID"] for body in bodies]
        self.clients = []
        for path in PATHS * 4:
            agent = dice.choice(agents)
            client = Watcher(agent, path, dice.choice(tokens))
            client.headers["Accept-Encoding"] = dice.choice(("gzip", "identity"))
            if dice.random() < 0.2:
                client.headers[HEADER] = "1"  # The agent's own header must take precedence.
            with agent.as_client():
                client.connection.connect()
            self.clients.append(client)
        site.settle()

    def set_key(self, key):
        value = base64.b64encode(self.dice.randbytes(self.dice.randrange(1, 200))).decode()
        return {"KV": {"Verb": "set", "Key": key, "Value": value}}

    def change(self, server, count):
        """Makes `count` random changes in one write, which wakes every query."""
        dice = self.dice
        check = watchers.service_check(0, "web") | {"Output": str(dice.random())}
        operations = [self.set_key("t/a/0"), {"Check": {"Verb": "set", "Check": check}}]
        operations += list(watchers.host_operations(0, ["web"]))[2:3]
        operations[-1]["Service"]["Service"]["Port"] = dice.randrange(1, 65536)
        for _ in range(count):
            key = "t/%s/%d" % (dice.choice(FOLDERS), dice.randrange(1, KEYS))
            status = dice.choice(("passing", "critical"))
            check = watchers.service_check(dice.randrange(1, HOSTS), "web", status)
            choices = {"KV": {"Verb": "delete", "Key": key}}, {
                "Check": {"Verb": "set", "Check": check}
            }
            operations.append(dice.choice((self.set_key(key), *choices)))
        watchers.transact(server, operations)

    def round(self, count, meanwhile=lambda: None):
        """Compares each response to a change with the plain one. Returns the bytes that the servers
        have sent for the former, as a fraction of those for the latter."""
        for client in self.clients:
            client.get()
        # The others fall behind, so that their next base is an older version.
        clients = self.dice.sample(self.clients, len(self.clients) * 3 // 4)
        for client in clients:
            client.watch()
        meanwhile()
        server, began = self.site.wait_leader(), sent_bytes(*self.site.servers)
        self.change(server, count)
        found = list(map(outcome, clients))
        watched = sent_bytes(*self.site.servers) - began
        for client, one in zip(clients, found):
            expect_plain(client, one)
        return watched / max(sent_bytes(*self.site.servers) - began - watched, 1)

    def run(self, rounds):
        for _ in range(rounds):
            if self.dice.random() < 0.3:
                policy = self.dice.choice(self.policies)
                body = {"Name": policy, "Rules": random_rules(self.dice)}
                self.site.servers[0].call("PUT", "/v1/acl/policy/" + policy, body)
                self.site.wait_applied()
            self.round(self.dice.choice((0, 0, 1, 1, 2, 20)))

    def least_fraction(self):
        return min(self.round(0) for _ in range(5))

    def close(self):
        for client in self.clients:
            client.close()


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(2, 6))]
)
def test_a_rebuilt_response_equals_the_plain_one(seed):
    """With an odd seed the agents are on other hosts, so that whole bodies arrive compressed."""
    extra = {"client_addr": "0.0.0.0"} if seed % 2 else {}
    with Site(1, extra, acl=True, namespaces=seed % 2 == 1) as site:
        own = {"http_config": {"response_headers": {"X-Agent": "1", "Vary": "Origin"}}}
        agents = [site.start_agent(), site.start_agent(own)]
        for agent in agents if seed % 2 else ():
            agent.client_address = "127.0.0.1"
        with contextlib.closing(Crowd(site, agents, seed)) as crowd:
            crowd.run(20)
            assert crowd.least_fraction() < 0.3


def test_a_cached_query_sees_every_write_that_was_acknowledged_before():
    dice, path = random.Random(0), "/v1/health/service/web?passing"
    with Site(3) as site:
        agent, fractions = site.start_agent(), []
        watchers.register_hosts(site.servers[0], HOSTS, {"web": HOSTS})
        with contextlib.closing(Watcher(agent, path)) as client:
            for _ in range(100):
                if dice.random() < 0.6:
                    status = dice.choice(("passing", "passing", "critical"))
                    watchers.set_check(
                        dice.choice(site.servers), dice.randrange(HOSTS), "web", status
                    )
                before = sent_bytes(*site.servers) if len(fractions) < 10 else None
                body = client.get("&cached")
                if before is not None:
                    fractions.append((sent_bytes(*site.servers) - before) / len(body))
                assert body == client.get()
        assert min(fractions) < 0.3


def test_a_query_that_moves_to_another_server_gets_the_right_response():
    with Site(3, acl=True) as site:
        with contextlib.closing(Crowd(site, [site.start_agent()], 0)) as crowd:
            for server in site.servers:
                crowd.round(0)
                crowd.round(1, server.stop)
                server.start()
                site.settle()
            crowd.run(3)


def test_a_body_that_others_have_displaced_is_sent_again():
    """The server treats each tag as another query, although keys have no tags."""
    size = 500_000
    with Site(1) as site:
        server, agent = site.servers[0], site.start_agent()
        server.put("t/large", random.Random(0).randbytes(size))
        with contextlib.closing(Watcher(agent, "/v1/kv/t/?recurse")) as client:

            def is_sent_whole(tag):
                server.put("t/small", str(tag))
                before = sent_bytes(server)
                body = client.get("&index=1&tag=%d" % tag)
                sent = sent_bytes(server) - before
                assert body == client.get()
                return sent > size / 2

            assert [is_sent_whole(0) for _ in range(3)] == [True, False, False]
            assert all(is_sent_whole(tag) for tag in range(1, 30))
            assert [is_sent_whole(tag) for tag in (29, 0, 0)] == [False, True, False]


def test_a_client_that_leaves_during_a_response_does_not_spoil_the_next():
    with Site(1) as site:
        server, agent = site.servers[0], site.start_agent()
        server.put("t/large", random.Random(0).randbytes(500_000))
        request = b"GET /v1/kv/t/?recurse&index=1 HTTP/1.1\r\nHost: consul\r\n\r\n"
        with contextlib.closing(Watcher(agent, "/v1/kv/t/?recurse")) as client:
            for number in range(20):
                server.put("t/large" if number % 2 else "t/small", b"%d" % number * 200_000)
                with socket.create_connection(agent.endpoint()) as leaving:
                    leaving.sendall(request)
                    assert leaving.recv(100)
                assert client.get("&index=1") == client.get()


def test_rebuilt_responses_wait_for_memory():
    """Each client is at another version, and reads nothing until the agent's memory is used up."""
    request = b"GET /v1/kv/t/?recurse&index=1 HTTP/1.1\r\nHost: consul\r\n\r\n"
    with Site(1) as site, contextlib.ExitStack() as stack:
        server, agent, links = site.servers[0], site.start_agent(), []
        for key in "t/a", "t/b":
            server.put(key, bytes(350_000))
        agent.call("GET", "/v1/kv/t/?recurse&index=1")
        for number in range(150):
            server.put("t/c", "", "?flags=%d" % number)
            links.append(stack.enter_context(socket.socket()))
            links[-1].setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 500)
            links[-1].setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16384)
            links[-1].settimeout(120)
            links[-1].connect(agent.endpoint())
            links[-1].sendall(request)
            select.select(links[-1:], [], [], 0.02)
        wait_for("a delayed response", lambda: "delaying responses" in agent.log())

        def read_flags(link):
            with http.client.HTTPResponse(link) as response:
                response.begin()
                return json.load(response)[-1]["Flags"]

        with ThreadPoolExecutor(len(links)) as pool:
            assert all(flags >= n for n, flags in enumerate(pool.map(read_flags, links)))
