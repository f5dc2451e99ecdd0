"""Tests which reads get Patroni's priority on a server. Any client can send Patroni's User-Agent,
so with ACLs the token must also be allowed to write the path. Most tests compare the order of
responses, which does not depend on the machine's speed."""
import contextlib
import http.client
import select
import statistics
import time

import pytest

from harness import PATIENT, Site, acl, blocks
from harness.topics.access import generated_site, repeating, store_keys
from harness.topics.watchers import PATRONI_HEADERS, cpu_ms, transact, wait_idle

# A server queues no request in its first 5 ms, so the crowd's listings must take much longer.
CROWD = 180
# A new site denies an imitator without a token before the request reaches a queue.
ADMITS_ANONYMOUS = {"http_config": {"authenticate_first": False}}
# A server reads the first of these listings in one step, and needs a stream for the second.
SHORT, LONG = "/v1/kv/vault/logical/00000?keys&separator=0", "/v1/kv/vault/?keys&separator=/"
CLUSTER = "/v1/kv/service/shop/?recurse=1"
LEADER = "/v1/kv/service/shop/leader"
MAY_WRITE, MAY_READ = (
    'key_prefix "service/shop/" { policy = "%s" }' % access for access in ("write", "read")
)
# A crowd that may read its listings does not finish in the order of its requests.
MAY_WRITE_NODES = '\nkey "" { policy = "write" }\nnode_prefix "" { policy = "write" }'


def get(path, token="", headers=None):
    """Returns a request for `send`, by default with Patroni's headers."""
    if headers is None:
        headers = PATRONI_HEADERS
    return "GET", path, headers | {"X-Consul-Token": token}


def connect(stack, agent, count):
    """Returns connections that the agent has accepted."""
    links = [http.client.HTTPConnection(*agent.endpoint(), timeout=60) for _ in range(count)]
    for link in links:
        stack.callback(link.close)
        link.request("GET", "/v1/status/leader")
        link.getresponse().read()
    return links


def send(stack, links, requests):
    """Sends one request on each connection. Returns an epoll object, which lists the connections in
    the order in which their responses arrive."""
    arrivals = stack.enter_context(select.epoll())
    for link, (method, path, headers) in zip(links, requests):
        arrivals.register(link.sock, select.EPOLLIN | select.EPOLLONESHOT)
        link.request(method, path, headers=headers)
    return arrivals


def rank_of(link, links, arrivals):
    """Returns the share of the responses that arrive before the one on `link`."""
    order = []
    while len(order) < len(links):
        events = arrivals.poll(60)
        assert events
        order += [descriptor for descriptor, _ in events]
    rank = order.index(link.sock.fileno()) / len(links)
    assert link.getresponse().status in (200, 404)
    return rank


def overtakes(agent, request, other):
    """Returns True if `request` is served before most of the `other` requests that were sent before
    it. The server receives all of them at once."""
    server = agent.site.servers[0]
    with contextlib.ExitStack() as stack:
        links = connect(stack, agent, CROWD + 1)
        server.pause()
        try:
            arrivals = send(stack, links, [other] * CROWD + [request])
            wait_idle(agent, seconds=0.05)
        finally:
            server.resume()
        return rank_of(links[-1], links, arrivals) < 0.6


def watch_overtakes(agent, token, meanwhile=lambda: None):
    """Returns True if a watch of the leader key is served before most of the other watches."""
    server = agent.site.servers[0]
    server.store("service/shop/leader", "old")
    path = LEADER + "?index=%d" % server.call("GET", LEADER)[0]["ModifyIndex"]
    others = [get(path, agent.site.token, {})] * CROWD
    with contextlib.ExitStack() as stack:
        links = connect(stack, agent, CROWD + 1)
        arrivals = send(stack, links, others + [get(path, token)])
        wait_idle(server, agent)
        meanwhile()
        server.store("service/shop/leader", "new")
        return rank_of(links[-1], links, arrivals) < 0.5


@pytest.fixture(scope="module", name="shop")
def shop_fixture():
    with generated_site(ADMITS_ANONYMOUS) as site:
        store_keys(site.server, 6000)
        # SHORT then reads 2000 keys, which is almost the most for one step.
        keys = ["vault/logical/%08dx" % number for number in range(1000)]
        transact(site.server, [{"KV": {"Verb": "set", "Key": key}} for key in keys])
        site.server.store("service/shop/config", "{}")
        yield site


def test_patroni_has_priority_with_the_generated_token_and_the_guides_policy(shop):
    rules = blocks("how-to/security.md")["patroni.hcl"].replace("/patroni/", "/shop/")
    for token in shop.secret("db1", "shop"), acl.grant(shop.server, rules):
        # With Citus, Patroni reads its group's keys and those of all groups.
        for path in CLUSTER, CLUSTER + "&consistent=1", "/v1/kv/service/shop/1/?recurse=1":
            assert overtakes(shop.db, get(path, token), get(SHORT, token)), path
        assert watch_overtakes(shop.db, token)


def test_the_priority_needs_the_header_the_route_and_the_permission(shop):
    token = shop.secret("db1", "shop")
    for request in (
        get(CLUSTER),
        get(CLUSTER, acl.grant(shop.server, MAY_READ)),
        get(CLUSTER, token, {}),
        get("/v1/kv/service/shop?recurse=1", token),  # This includes the scope shop2.
        get("/v1/catalog/nodes", acl.grant(shop.server, MAY_WRITE + MAY_WRITE_NODES)),
    ):
        # The first request of any token passes the others, so the crowd has the same token.
        crowd = get(SHORT, request[2]["X-Consul-Token"], {})
        assert not overtakes(shop.db, request, crowd), request


def test_a_token_that_loses_its_permission_while_it_waits_loses_the_priority(shop):
    token = acl.grant(shop.server, MAY_WRITE)
    (policy,) = acl.token_of(shop.server, token)["Policies"]

    def restrict():
        shop.server.call("PUT", "/v1/acl/policy/" + policy["ID"], policy | {"Rules": MAY_READ})

    assert not watch_overtakes(shop.db, token, restrict)


def test_a_renewal_does_not_wait_behind_an_imitator(shop):
    token = shop.secret("db1", "shop")
    session = shop.db.create_session(token, Name="shop-db1", TTL="600s", Checks=[], NodeChecks=[])
    renewal = "PUT", "/v1/session/renew/" + session, PATRONI_HEADERS | {"X-Consul-Token": token}
    for secret in "", acl.grant(shop.server, 'key_prefix "vault/" { policy = "write" }'):
        assert overtakes(shop.db, renewal, get(SHORT, secret))


def test_patroni_does_not_wait_for_the_long_listings_of_an_imitator(shop):
    read = get(CLUSTER, shop.secret("db1", "shop"))
    assert overtakes(shop.db, read, get(LONG))
    # The token has priority for its own keys, but must not scan them ahead of Patroni.
    vault = acl.grant(shop.server, 'key_prefix "vault/" { policy = "write" }')
    assert overtakes(shop.db, read, get(LONG, vault))


def test_a_default_token_gives_priority_and_the_default_policy_does_not():
    with Site(
        1, PATIENT | acl.settings({"initial_management": acl.MASTER}, default_policy="allow")
    ) as site:
        server = site.servers[0]
        agent = site.start_agent(
            acl.settings({"default": acl.grant(server, MAY_WRITE)}, default_policy="allow")
        )
        assert watch_overtakes(agent, "")
        assert not watch_overtakes(server, "")


def test_without_acls_patronis_read_overtakes_other_listings():
    with Site(1, PATIENT) as site:
        agent = site.start_agent()
        store_keys(site.servers[0], 1000)
        assert overtakes(agent, get(CLUSTER), get(SHORT, headers={}))


def test_spare_connections_and_request_rates_need_only_the_header():
    def statuses(server):
        both = ({}, PATRONI_HEADERS)
        return [server.request("GET", CLUSTER, token="", headers=one)[0] for one in both]

    with Site(1, {"limits": {"http_max_conns_per_client": 10}}, acl=True) as site:
        server = site.servers[0]
        with contextlib.ExitStack() as stack:
            connect(stack, server, 10)
            assert statuses(server) == [500, 404]
        server.extra = {"limits": {"rpc_rate": 0.001, "rpc_max_burst": 1}}
        assert server.reload()[0] == 200
        server.request("GET", CLUSTER)
        assert statuses(server) == [500, 404]


def cost_of_waiting_ms(agent, token, imitation):
    """Returns the CPU time that the server uses while Patroni reads, beside 1,000 connections that
    repeat a request with Patroni's User-Agent."""
    server = agent.site.servers[0]
    request = "GET %s&wait=1s HTTP/1.1\r\nHost: localhost\r\nUser-Agent: Patroni/4.0.7\r\n\r\n"
    costs = []
    wait_idle(server, agent)
    with contextlib.ExitStack() as stack:
        (link,) = connect(stack, agent, 1)
        stack.enter_context(repeating(agent, (request % imitation).encode(), 1000))
        for _ in range(5):
            before = cpu_ms(server)
            link.request("GET", CLUSTER, headers=get(CLUSTER, token)[2])
            assert b"service/shop/config" in link.getresponse().read()
            costs.append(cpu_ms(server) - before)
            time.sleep(0.1)
    return statistics.mean(costs)


@pytest.mark.deep
def test_a_thousand_listings_without_a_token_delay_patroni_by_a_few_listings():
    with generated_site(ADMITS_ANONYMOUS) as site:
        store_keys(site.server, 50_000)
        site.server.store("service/shop/config", "{}")
        before = cpu_ms(site.server)
        site.server.request("GET", "/v1/kv/?recurse", token="")
        listing_ms = cpu_ms(site.server) - before
        waited_ms = cost_of_waiting_ms(site.db, site.secret("db1", "shop"), "/v1/kv/?recurse")
        print("Patroni waited for %.0f ms; a listing takes %.0f ms" % (waited_ms, listing_ms))
        assert waited_ms < 20 * listing_ms
