"""Tests many blocking queries at once. Equal ones share a response, which no client may notice, and
Patroni does not wait behind them. test_server_http_shared.c covers the order of events exactly."""
import contextlib
import itertools
import json
import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import ROOT, Site, acl, run_program, wait_for
from harness.sandbox import online
from harness.topics import watchers
from harness.topics.monitoring import run_prometheus
from harness.topics.watchers import Watcher, cpu_ms, host_name, set_check, wait_idle

WEB = "/v1/health/service/web?stale&passing"
HOSTS = 12
KEYS = ("a", "a/1", "a/2", "a/b/1", "A/1", "b")
NAMES = {
    "node": ("", "", "host-000", "host-0001", "host-0010", "server"),
    "service": ("", "", "w", "web", "Web", "app-", "app-0"),
    "key": ("", "", "a/", *KEYS),
    "session": ("", "host-0001", "host-000"),
}
SELECTIONS = ("", "tag=zone-1", "node-meta=rack:r1", "near=_agent", "near=host-0003", "dc=dc1")
QUERIES = {
    "health/service/web": (*SELECTIONS, "passing", "filter=Node.Node!=`host-0002`", "pretty"),
    "health/checks/web": ("", "filter=Status==passing", "filter=Status==critical"),
    "health/state/any": SELECTIONS,
    "health/node/host-0001": ("",),
    "catalog/service/web": SELECTIONS,
    "catalog/services": ("", "filter=Node==`host-0010`"),
    "catalog/nodes": ("", "near=_agent"),
    "catalog/node/host-0001": ("",),
    "coordinate/nodes": ("",),
    "session/list": ("",),
    "kv/a": ("recurse", "keys", "keys&separator=/"),
    "kv/a/1": ("raw", ""),
    "kv/a/": ("recurse", "keys"),
}


@contextlib.contextmanager
def site_with_hosts(count, **settings):
    """Yields a server and two client agents, with ACLs and `count` instances of web."""
    site = Site(1, watchers.MANY_CONNECTIONS, acl=True)
    site.extra["acl"] |= settings
    with site:
        agents = [site.start_agent() for _ in range(2)]
        watchers.register_hosts(site.servers[0], count, {"web": count})
        yield site.servers[0], *agents


# --- sharing is invisible ---


def random_rules(dice):
    rules = {(kind + "_prefix", ""): "read" for kind in NAMES if dice.random() < 0.8}
    for kind in dice.choices(list(NAMES), k=dice.randrange(5)):
        rule = kind + dice.choice(("", "_prefix")), dice.choice(NAMES[kind])
        rules[rule] = dice.choice(("read", "write", "deny", "deny"))
    return "\n".join('%s "%s" { policy = "%s" }' % (*rule, rules[rule]) for rule in rules)


def write_randomly(server, dice):
    number = dice.randrange(HOSTS)
    set_check(server, number, "web", dice.choice(("passing", "warning", "critical")))
    server.call(dice.choice(("PUT", "PUT", "DELETE")), "/v1/kv/" + dice.choice(KEYS), str(number))
    if dice.random() < 0.3:
        server.create_session(Node=host_name(number), Checks=[], NodeChecks=[])
        watchers.transact(server, list(watchers.host_operations(number, ["Web"])))


def wake_all(server, dice):
    """Changes the keys and the catalog in one write."""
    operations = list(watchers.host_operations(1, ["web"]))
    operations[0]["Node"]["Node"]["Meta"]["number"] = str(dice.random())
    operations[2]["Service"]["Service"]["Port"] = dice.randrange(1, 65536)
    operations[3]["Check"]["Check"]["Output"] = str(dice.random())
    for key in "a", "a/1":
        operations.append({"KV": {"Verb": "set", "Key": key, "Flags": dice.randrange(10**9)}})
    watchers.transact(server, operations)


def outcome(client):
    body = client.receive()
    hidden = client.response.getheader("X-Consul-Results-Filtered-By-Acls")
    return client.response.status, client.index, hidden, body


def unshared_outcomes(clients):
    for client in clients:
        client.send()
    return list(map(outcome, clients))


def applied_index(server):
    return int(server.get_json("/v1/agent/self")["Stats"]["raft"]["applied_index"])


def compare(server, clients, dice, woken):
    """Compares the responses to blocking queries with unshared ones. The queries arrive after the
    last write, or are `woken` by it. Returns how many are known to have been shared."""
    index, wait = applied_index(server), "1s" if woken else "20ms"
    earlier = unshared_outcomes(clients) if woken else [None] * len(clients)
    for client in clients:
        mode = dice.choice(("", "&stale", "&consistent"))
        if mode != "&consistent" and not woken and dice.random() < 0.3:
            client.send(mode + "&cached")
        else:
            client.send("%s&wait=%s&index=%d" % (mode, wait, client.index or 1))
    if woken:
        wake_all(server, dice)
        index += 1
    found = list(map(outcome, clients))
    shared = sum(one.compressed for one in clients if one.connection.host != server.address)
    expected = unshared_outcomes(clients)
    if applied_index(server) != index:  # The agents also write by themselves.
        return 0
    # A wait may have ended before the write.
    for client, one, *allowed in zip(clients, found, expected, earlier):
        assert one in allowed, "a shared response differs: " + client.path
    return shared


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, 4))]
)
def test_a_shared_response_equals_the_unshared_one(seed):
    """Crowds of queries with random tokens and parameters follow writes, changes of policies and
    restores. A query without ?index never shares, and gives the expected response."""
    dice, shared = random.Random(seed), {False: 0, True: 0}
    settings = {"enable_key_list_policy": seed == 1}
    if seed == 2:
        settings["default_policy"] = "allow"
    with site_with_hosts(HOSTS, **settings) as agents:
        server = agents[0]
        policies = [acl.create_policy(server, random_rules(dice)) for _ in range(6)]
        bodies = [{"Policies": [{"ID": policy}]} for policy in policies * 2]
        tokens = [server.call("PUT", "/v1/acl/token", body)["SecretID"] for body in bodies]
        server.call("PUT", "/v1/acl/token/00000000-0000-0000-0000-000000000002", bodies[0])
        for key in KEYS:
            server.put(key, "first")
        backup = server.request("GET", "/v1/snapshot")[2]
        for path, choices in QUERIES.items():
            targets = ["/v1/%s?%s" % (path, one) for one in dice.choices(choices, k=2)]
            clients = [
                Watcher(dice.choice(agents), dice.choice(targets), token)
                for token in [*tokens, "", None] * 2
            ]
            for woken in False, False, True:
                write_randomly(server, dice)
                if dice.random() < 0.4:
                    policy = dice.choice(policies)
                    body = {"Name": policy, "Rules": random_rules(dice)}
                    server.call("PUT", "/v1/acl/policy/" + policy, body)
                if dice.random() < 0.08:
                    server.call("PUT", "/v1/snapshot", backup)
                shared[woken] += compare(server, clients, dice, woken)
            for client in clients:
                client.close()
    print("shared responses: %d late, %d woken" % (shared[False], shared[True]))
    assert any(shared.values())


def test_a_crowd_sees_every_write_that_was_acknowledged_before():
    """Reads overlap with writes, and the listing is long enough to be read in several steps."""
    with site_with_hosts(0) as agents:
        server, written = agents[0], 0
        for number in range(4):
            server.put("a/large/%d" % number, bytes(250_000))
        server.put("a/", "")
        limited = acl.grant(server, 'key "a/" { policy = "read" }')

        def follow(number):
            token, count = ((None, 5), (limited, 1))[number % 2]
            with contextlib.closing(Watcher(agents[number % 3], "/v1/kv/a/?recurse", token)) as one:
                seen = 0
                while seen < 30:
                    least = written
                    entries = json.loads(one.get("&index=%d" % (one.index if number < 8 else 1)))
                    seen = entries[0]["Flags"]
                    assert seen >= least, "a shared response is outdated"
                    assert len(entries) == count

        with ThreadPoolExecutor(12) as pool:
            results = pool.map(follow, range(12))
            for number in range(1, 31):
                server.put("a/", "", "?flags=%d" % number)
                written = number
            list(results)


def test_only_a_shared_response_is_compressed_for_an_agents_local_client():
    with Site(1, namespaces=True) as site:
        agent = site.start_agent({"client_addr": "0.0.0.0"})
        agent.put("a/1", os.urandom(512 * 1024))

        def is_compressed(query):
            with agent.as_client(), contextlib.closing(Watcher(agent, "/v1/kv/a/")) as client:
                assert json.loads(client.get(query))[0]["Key"] == "a/1"
                return client.compressed

        assert is_compressed("1") and is_compressed("?recurse")
        agent.client_address = "127.0.0.1"
        for query in ("1", "?recurse", "?recurse&index=1&unknown") * 2:
            assert not is_compressed(query)
        # The agent has no earlier body for a query that it sees for the first time.
        queries = map("?recurse&index=1&max_stale={}s".format, itertools.count(1))
        wait_for("a shared response", lambda: is_compressed(next(queries)))
        is_compressed("?recurse&index=1")
        assert not is_compressed("?recurse&index=1"), "the agent has compressed what it rebuilt"


@pytest.mark.deep
def test_near_agent_means_each_clients_own_agent():
    with site_with_hosts(0) as agents:
        for agent in agents:
            path = "/v1/coordinate/node/" + agent.name
            wait_for("a coordinate", lambda: agents[0].get_json(path), 120)
        for agent in agents * 3:
            assert agent.get_json("/v1/catalog/nodes?near=_agent&index=1")[0]["Node"] == agent.name


@pytest.fixture
def complete_prometheus(monkeypatch):
    """Selects conda-forge's Prometheus, because that of Debian 12 lacks consul_sd_configs."""
    directory = ROOT + "/build/prometheus"
    command = ["sh", "tests/tools/get_conda.sh", directory, directory, "prometheus=2.34"]
    with online():
        run_program(command, cwd=ROOT, check=True, timeout=900)
    monkeypatch.setenv("PATH", directory + "/bin", prepend=":")


@pytest.mark.deep
@pytest.mark.usefixtures("complete_prometheus")
def test_the_discovery_of_prometheus_follows(tmp_path):
    """Each job has its own token, and so its own blocking queries. The last may see one node."""
    with site_with_hosts(HOSTS) as (server, agent, _):
        rules = 'service "web" { policy = "read" } node "host-0001" { policy = "read" }'
        tokens = [*watchers.service_tokens(server, 5), acl.grant(server, rules)]
        source = {"server": "%s:%d" % agent.endpoint(), "refresh_interval": "1s"}
        source["datacenter"] = "dc1"  # The tokens may not ask the agent for it.
        labels = [
            {"source_labels": ["__meta_consul_service"], "regex": "web", "action": "keep"},
            {"source_labels": ["__meta_consul_health"], "regex": "passing", "action": "keep"},
            {"source_labels": ["__meta_consul_node"], "target_label": "instance"},
            {"target_label": "__address__", "replacement": "127.0.0.1:1"},
        ]
        jobs = [
            {
                "job_name": str(number),
                "scrape_interval": "1s",
                "consul_sd_configs": [source | {"token": token}],
                "relabel_configs": labels,
            }
            for number, token in enumerate(tokens)
        ]
        (tmp_path / "prometheus.yml").write_text(json.dumps({"scrape_configs": jobs}))
        with run_prometheus(tmp_path, server.site.network + "90") as query:

            def targets():
                return {(one["metric"]["job"], one["metric"]["instance"]) for one in query("up")}

            def wait_targets(numbers):
                expected = {(str(job), host_name(n)) for job in range(5) for n in numbers}
                wait_for("the targets", lambda: targets() == expected | {("5", "host-0001")}, 120)

            wait_targets(range(HOSTS))
            set_check(server, 0, "web", "critical")
            watchers.transact(server, list(watchers.host_operations(HOSTS, ["web"])))
            wait_targets(range(1, HOSTS + 1))
            set_check(server, 0, "web", "passing")
            server.call("PUT", "/v1/catalog/deregister", {"Node": host_name(HOSTS)})
            wait_targets(range(HOSTS))


# --- the cost, in the server's CPU time, which a busy machine does not lengthen much ---


def park(clients, agents):
    clients[0].get()
    for client in clients:
        client.index = clients[0].index
        client.watch()
    wait_idle(*agents, seconds=1)


@contextlib.contextmanager
def unrelated_writes(server):
    ending = threading.Event()

    def write():
        while not ending.wait(0.02):
            server.put("unrelated", os.urandom(8))

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield
        finally:
            ending.set()
        writing.result()


@pytest.mark.deep
def test_watchers_that_may_read_the_same_cost_a_few_listings():
    """200 applications with tokens of their own watch a service of 300 instances."""
    with site_with_hosts(300) as (server, agent, _):
        clients = [Watcher(agent, WEB, token) for token in watchers.service_tokens(server, 200)]
        before, costs = cpu_ms(server), []
        for _ in range(10):
            server.call("GET", WEB)
        listing_ms = (cpu_ms(server) - before) / 10
        for failed in 1, 2:  # The lower figure counts, because a snapshot can fall into a round.
            park(clients, [server, agent])
            before = cpu_ms(server)
            with unrelated_writes(server):
                set_check(server, failed, "web", "critical")
                bodies = {client.receive() for client in clients}
            costs.append(cpu_ms(server) - before)
            assert [len(json.loads(body)) for body in bodies] == [300 - failed]
        assert min(costs) < 40 * listing_ms


@pytest.mark.deep
def test_patroni_does_not_wait_behind_listings_that_cannot_be_shared():
    """One check fails for 1,000 watchers with different filters, and then the leader key changes.
    Patroni uses the same agent as they do, and the watcher of the primary's service another."""
    with site_with_hosts(300) as (server, agent, other):
        query = WEB + "&filter=Node.Meta.rack==r0+and+Service.Port!=%d"
        crowd = [Watcher(agent, query % number) for number in range(1000)]
        leader = Watcher(agent, "/v1/kv/service/shop/leader?raw")
        leader.headers |= watchers.PATRONI_HEADERS
        primary = Watcher(other, "/v1/health/service/app-1?passing")
        server.put("service/shop/leader", "db-1")
        session = agent.create_session(TTL="600s", Checks=[], NodeChecks=[])
        for clients in crowd, [leader], [primary]:
            park(clients, [server, agent, other])

        before = cpu_ms(server)
        set_check(server, 0, "web", "critical")
        set_check(server, 10, "app-1", "critical")
        agent.call("PUT", "/v1/kv/service/shop/leader", "db-2", headers=leader.headers)
        assert leader.receive() == b"db-2"
        assert len(json.loads(primary.receive())) == 9
        agent.call("GET", "/v1/kv/service/shop/?recurse", headers=leader.headers)
        agent.call("PUT", "/v1/session/renew/" + session, headers=leader.headers)
        waited_ms = cpu_ms(server) - before
        assert {len(json.loads(client.receive())) for client in crowd} == {39}
        print("Patroni waited for %.0f of %.0f ms" % (waited_ms, cpu_ms(server) - before))
        assert waited_ms < (cpu_ms(server) - before) / 2
