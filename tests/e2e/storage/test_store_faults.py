"""A failed read of the store never looks like an answer.

Each test fails every store operation of its requests in turn. The result must be the healthy one,
or an error: status 500, a response that breaks off, or SERVFAIL. The next request must work."""
import functools
import gzip
import http.client
import io
import json
import socket
import tarfile

import dns.message
import pytest

from harness import Site, wait_for
from harness.acl import MASTER
from harness.topics import store_routes, streaming
from harness.topics.patroni_records import clusters
from harness.topics.store_faults import FAILED, Case, Sweep, preload_store
from harness.topics.store_site import (
    NODE_ID,
    SETTINGS,
    AgentLink,
    Records,
    Subscription,
    over_dns,
    over_http,
    without,
)
from harness.topics.wire import Caller, Refused

INDEXES = r"\w*Index"
UNKNOWN_TOKEN = "99999999-0000-4000-8000-000000000000"


@pytest.fixture(name="records", scope="module")
def populated_site():
    with Site(1, SETTINGS, acl=True, prepare=preload_store) as site:
        yield Records(site.servers[0])


@pytest.fixture(name="link")
def agent_link(records):
    link = AgentLink(records.server)
    with link.socket:
        yield link


def request(records, method, path, body=None, token=MASTER, varying=INDEXES):
    return functools.partial(over_http, records.server, method, "/v1/" + path, body, token, varying)


# --- reading; the first tests read the journal, which the others fill ---


def test_every_route_has_a_request():
    assert not store_routes.uncovered_routes()


def test_reports(records):
    Sweep(records.server).check(store_routes.diagnostic_cases(records))


@pytest.mark.deep
def test_doctor(records):
    """The doctor pauses between its runs."""
    Sweep(records.server).check([store_routes.doctor_case(records)])


def test_snapshot(records):
    def download(target):
        result = over_http(records.server, "GET", "/v1/" + target)
        if result == FAILED or result[0] != 200:
            return result
        with tarfile.open(fileobj=io.BytesIO(gzip.decompress(result[1]))) as archive:
            return archive.extractfile("state.bin").read()

    cases = [
        Case("GET " + target, functools.partial(download, target), drifts=True, samples=60)
        for target in ("snapshot", "snapshot?format=consul")
    ]
    Sweep(records.server).check(cases)


def test_reading_routes(records, link):
    cases = store_routes.reading_cases(records, link)
    operations = [
        {"KV": {"Verb": "get", "Key": "app/a"}},
        {"KV": {"Verb": "get-tree", "Key": "app/b"}},
        {"KV": {"Verb": "get-or-empty", "Key": "app/secret"}},
        {"KV": {"Verb": "check-session", "Key": "app/lock", "Session": records.session}},
        {"Node": {"Verb": "get", "Node": {"Node": "web-1"}}},
        {"Service": {"Verb": "get", "Node": "web-1", "Service": {"ID": "web"}}},
        {"Check": {"Verb": "get", "Check": {"Node": "web-1", "CheckID": "http"}}},
    ]
    cases.append(Case("txn that reads", request(records, "PUT", "txn", operations)))
    exists = [{"KV": {"Verb": "check-not-exists", "Key": "app/a"}}]
    cases.append(Case("txn that fails", request(records, "PUT", "txn", exists)))
    review = request(records, "POST", "internal/ui/review/service/shop/config", {"pause": True})
    cases.append(Case("POST internal/ui/review", review))
    for query in (
        "keys?key=service/shop/sync",
        "keys?key=service/shop/sync&undo",
        "keys?key=service/&recurse",
        "services",
    ):
        harm = request(records, "POST", "internal/ui/harm/" + query, {})
        cases.append(Case("POST internal/ui/harm/" + query, harm))
    for path, body in (
        ("acl/policy-batch", {"PolicyIDs": [records.policy]}),
        ("acl/token-batch", {"AccessorIDs": [records.accessor]}),
        ("query/remote", {"Service": {"Service": "shop", "Tags": ["primary"]}}),
    ):
        send = functools.partial(link.request, "POST", "/v1/internal/" + path, body)
        cases.append(Case("POST internal/" + path, send))
    Sweep(records.server).check(cases)


def test_long_listings(records):
    """The response has begun when most of these faults occur."""
    server = records.server
    for number in range(8):
        server.put("large/%d" % number, "x" * 100_000)
    for number in range(100):
        service = {"Service": "many", "ID": str(number), "Tags": ["t" * 3000]}
        body = {"Node": "crowded", "Address": "10.2.0.1", "Service": service}
        server.call("PUT", "/v1/catalog/register", body)
    targets = ["kv/large/?recurse", "health/service/many", "catalog/node/crowded"]
    targets += ["catalog/service/many?index=1", "health/service/many?near=web-1"]
    cases = [
        Case(target, request(records, "GET", target, varying=""), records.touch_keys, samples=12)
        for target in targets
    ]
    try:
        Sweep(server).check(cases)
    finally:
        server.call("PUT", "/v1/catalog/deregister", {"Node": "crowded"})
        server.call("DELETE", "/v1/kv/large/?recurse")


def test_blocking_queries(records):
    server = records.server

    def blocking(target, write):
        state = {}

        def prepare():
            write("old")
            state["index"] = server.request("GET", "/v1/" + target)[1]["X-Consul-Index"]

        def send():
            connection = http.client.HTTPConnection(*server.endpoint(), timeout=30)
            path = "/v1/%s&index=%s" % (target, state["index"])
            connection.request("GET", path, headers={"X-Consul-Token": MASTER})
            wait_for("the write", lambda: write("new"))  # The fault can hit the write instead.
            with connection.getresponse() as reply:
                text = reply.read()
            connection.close()
            if reply.status == 200:
                return without(INDEXES, json.loads(text))
            return FAILED if reply.status == 500 else reply.status

        return Case("blocking " + target, send, prepare)

    def write_check(output):
        check = {"Name": "http", "ServiceID": "web", "Status": "passing", "Output": output}
        body = {"Node": "web-1", "SkipNodeUpdate": True, "Check": check}
        return server.call("PUT", "/v1/catalog/register", body)

    write_key = functools.partial(server.put, "watched/key")
    Sweep(server).check(
        [
            blocking("kv/watched/key?wait=20s", write_key),
            blocking("kv/watched/?recurse", write_key),
            blocking("health/service/web?passing", write_check),
        ]
    )


# --- renewals, permissions and writes ---


def test_renewals_and_permissions(records):
    renew = "session/renew/" + records.primary.session
    questions = [{"Resource": "key", "Segment": "app/secret", "Access": "read"}]
    requests = {
        "renewal": ("PUT", renew, None, records.patroni),
        "renewal without permission": ("PUT", renew, None, records.limited),
        "renewal of no session": ("PUT", "session/renew/" + UNKNOWN_TOKEN, None, records.patroni),
        "Patroni's read": ("GET", "kv/service/shop/?recurse", None, records.patroni),
        "allowed key": ("GET", "kv/app/a", None, records.limited),
        "denied key": ("GET", "kv/app/secret", None, records.limited),
        "filtered keys": ("GET", "kv/app/?keys", None, records.limited),
        "unknown token": ("GET", "kv/app/a", None, UNKNOWN_TOKEN),
        "anonymous, allowed": ("GET", "catalog/service/web", None, ""),
        "anonymous, denied": ("GET", "kv/app/a", None, ""),
        "own token": ("GET", "acl/token/self", None, records.limited),
        "authorize": ("POST", "internal/acl/authorize", questions, records.limited),
    }
    cases = []
    for name, arguments in requests.items():
        send = request(records, *arguments)
        cases.append(Case(name + ", token not cached", send, records.forget_tokens))
        cases.append(Case(name, send, reads=False))
    Sweep(records.server).check(cases)


def member_lock(records, name, token):
    """The member's instance is tied to the leader key only if the token may write its service."""
    server, member = records.server, records.former
    key = "kv/service/shop/members/pg3"
    value = {"conn_url": "postgres://10.0.0.3:5432/postgres", "role": "primary", "state": "running"}

    def prepare():
        server.call("DELETE", "/v1/" + key)
        member.register("primary")
        records.forget_tokens()

    def effect():
        cluster = clusters(server)["service/shop/leader"]
        return cluster["Instances"], cluster["Members"]

    send = request(records, "PUT", key + "?acquire=" + member.session, value, token)
    return Case(name, send, prepare, effect)


def test_writes(records):
    server = records.server

    def write(name, send, listing, undo=lambda found: None, varying=INDEXES):
        """`undo` receives the listing, which shows the write's effect."""

        def prepare():
            undo(server.get_json("/v1/" + listing))
            records.forget_tokens()

        return Case(name, send, prepare, request(records, "GET", listing, varying=varying))

    def refused(name, listing, *arguments):
        return write(name, request(records, *arguments), listing)

    def creation(path, body, listing, method, removal, field="ID"):
        def undo(found):
            for one in found:
                if "new" in (one.get("Name"), one.get("Description")):
                    server.call(method, "/v1/%s/%s" % (removal, one[field]))

        varying = INDEXES + "|ID|AccessorID|SecretID|CreateTime|Hash"
        send = request(records, "POST" if path == "query" else "PUT", path, body, varying=varying)
        case = write("creation with " + path, send, listing, undo, varying)
        listed = case.effect
        case.effect = lambda: sorted(map(repr, listed()[1]))  # The IDs determine the order.
        return case

    limited, patroni = records.limited, records.patroni
    links = {"Policies": [{"Name": "spare"}]}
    token = {"Description": "new", "Roles": [{"Name": "careful"}], **links}
    session = {"Name": "new", "Node": "web-1", "Checks": [], "ServiceChecks": [{"ID": "http"}]}
    query = {"Name": "new", "Session": records.session, "Service": {"Service": "web"}}
    web, node = {"Node": "web-1", "ServiceID": "web"}, "catalog/node/web-1"
    takeover = {
        "Node": "web-1",
        "SkipNodeUpdate": True,
        "Service": {"ID": "web", "Service": "shop"},
    }
    secret = [{"KV": {"Verb": "delete", "Key": "app/secret"}}]
    destroy = "session/destroy/" + records.session
    cases = [
        refused("denied key", "kv/app/secret", "PUT", "kv/app/secret", "y", limited),
        refused("denied tree", "kv/app/?keys", "DELETE", "kv/app/?recurse", None, limited),
        refused("denied txn", "kv/app/secret", "PUT", "txn", secret, limited),
        refused("denied destroy", "session/list", "PUT", destroy, None, limited),
        refused("denied deregistration", node, "PUT", "catalog/deregister", web, patroni),
        refused("denied replacement", node, "PUT", "catalog/register", takeover, patroni),
        refused("denied query", "query", "DELETE", "query/" + records.query, None, limited),
        refused("second policy", "acl/roles", "PUT", "acl/policy", {"Name": "spare"}),
        refused("second bootstrap", "acl/tokens", "PUT", "acl/bootstrap"),
        creation("session/create", session, "session/node/web-1", "PUT", "session/destroy"),
        creation("query", query, "query", "DELETE", "query"),
        creation("acl/role", {"Name": "new", **links}, "acl/roles", "DELETE", "acl/role"),
        creation("acl/token", token, "acl/tokens", "DELETE", "acl/token", "AccessorID"),
        write(
            "allowed key",
            request(records, "PUT", "kv/app/new", "y", limited),
            "kv/app/new",
            lambda found: server.call("DELETE", "/v1/kv/app/new"),
        ),
        write(
            "deregistration",
            request(records, "PUT", "catalog/deregister", web),
            node,
            lambda found: records.touch_web(),
        ),
        write(
            "Patroni's lock",
            request(
                records,
                "PUT",
                "kv/service/shop/leader?acquire=" + records.primary.session,
                "pg1",
                patroni,
            ),
            "kv/service/shop/leader",
        ),
        member_lock(records, "lock of an untrusted member", records.keys_only),
        member_lock(records, "lock of a trusted member", patroni),
    ]
    try:
        Sweep(server).check(cases)
    finally:
        records.touch_web()
        records.former.report("primary")


# --- the change feed, and Consul's agents ---


def test_change_feed(records, link):
    names = (
        (Subscription.SERVICE, "shop"),
        (Subscription.NODE, "shop-3"),
        (Subscription.ADDRESSES, "all"),
    )

    def copy(level):
        return Subscription(link, *names).poll("&once" + level)

    def change(port):
        """Returns True, or raises ValueError if the fault has hit the write."""
        records.former.register("primary", Port=port, Address="10.0.%d.3" % (port - 5432))
        return True

    state = {}

    def subscribe():
        change(5433)
        state.update(subscription=Subscription(link, *names), changes=None)
        assert state["subscription"].poll("&level=9")[0] == 200

    def follow():
        """A poll that has failed must not lose the change. It may end the subscription."""
        wait_for("the write", lambda: change(5432))
        if state["changes"] is None:
            result = state["subscription"].poll("&level=9")
            if result == FAILED:
                return result
            if result[0] == 410:
                subscribe()
                return follow()
            state["changes"] = result
        return state["changes"]

    def outdate():
        change(5433)
        change(5432)

    Sweep(records.server).check(
        [
            Case("first copy", lambda: copy("&level=9"), outdate),
            Case("changes", follow, subscribe),
        ]
    )


def test_consul_agents(records):
    caller = Caller(records.server)
    caller.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def call(method, body):
        try:
            return without(INDEXES + "|LastContact", caller(method, Token=records.patroni, **body))
        except Refused as error:
            # Consul's agents derive 403 and 404 from the text.
            return FAILED if "state store" in str(error) else str(error)

    def subscribe():
        with streaming.Peer(records.server) as peer:
            peer.link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            stream = peer.subscribe("shop")
            events = peer.wait_response(stream)
            while stream not in peer.statuses and not any(event.End for event in events):
                events = peer.ping().wait_response(stream)
            if any(event.End for event in events):
                return [str(one.Update) for event in events for one in (event, *event.Batch.Events)]
            status = peer.statuses[stream]
            return FAILED if status in (13, streaming.UNAVAILABLE) else status

    calls = {
        "KVS.Get": {"Key": "service/shop/leader"},
        "KVS.List": {"Key": "service/shop/"},
        "Session.Renew": {"SessionID": records.primary.session},
        "Health.ServiceNodes": {"ServiceName": "shop"},
        "PreparedQuery.Execute": {"QueryIDOrName": "writer"},
        "ACL.TokenRead": {"TokenID": records.limited, "TokenIDType": "secret"},
    }
    cases = [
        Case(method, functools.partial(call, method, body), records.forget_tokens)
        for method, body in calls.items()
    ]
    cases.append(Case("subscription", subscribe))
    with caller.socket:
        Sweep(records.server).check(cases)


# --- DNS ---

QUESTIONS = [
    ("web-1.node.consul", "A"),
    ("web-1.node.consul", "TXT"),
    ("web-1.node.consul", "ANY"),
    (NODE_ID + ".node.consul", "A"),
    ("none.node.consul", "A"),
    ("shop.service.consul", "A"),
    ("primary.shop.service.consul", "A"),
    ("replica.shop.service.dc1.consul", "ANY"),
    ("web.service.consul", "SRV"),
    ("web.service.consul", "AAAA"),
    ("_shop._primary.service.consul", "SRV"),
    ("_web._tcp.service.consul", "SRV"),
    ("none.service.consul", "A"),
    ("1.0.1.10.in-addr.arpa", "PTR"),
    ("2.0.1.10.in-addr.arpa", "PTR"),
    ("writer.query.consul", "A"),
    ("any-web.query.consul", "SRV"),
    ("consul", "SOA"),
    ("consul", "NS"),
    ("0a010002.addr.dc1.consul", "A"),
]


def dns_cases(agent, outdate, samples=0):
    """An answer is first computed, then cached, and then taken from the cache."""

    def prepare(send, earlier):
        outdate()
        for _ in range(earlier):
            send()

    cases = []
    for name, kind in QUESTIONS:
        query = dns.message.make_query(name, kind)
        send, over_tcp = (functools.partial(over_dns, agent, query, tcp) for tcp in (False, True))
        label = "%s %s" % (name, kind)
        cases.append(Case(label + " over TCP", over_tcp))
        cached = name in ("primary.shop.service.consul", "writer.query.consul") or kind == "PTR"
        for earlier in range(3 if cached else 1):
            title = "%s, query %d after a change" % (label, 1 + earlier)
            cases.append(
                Case(title, send, functools.partial(prepare, send, earlier), samples=samples)
            )
    return cases


def test_dns_on_a_server(records):
    def outdate():
        records.touch_web()
        records.touch_shop()

    Sweep(records.server).check(dns_cases(records.server, outdate))


@pytest.fixture(name="agent", scope="module")
def client_agent(records):
    """It starts late, because the faults could not tell its requests from those of the tests."""
    # A query waits this long if the agent cannot read whether the mirror has its name.
    agent = records.server.site.start_agent({"performance": {"rpc_hold_timeout": "300ms"}})
    for question in QUESTIONS:
        query = dns.message.make_query(*question)
        wait_for("the mirror", lambda: over_dns(agent, query) != FAILED)
    return agent


def test_dns_on_a_client_agent(records, agent):
    def outdate():
        records.touch_web()
        records.touch_shop()
        # The mirror applies changes in order, so this one shows that it has the others.
        address = "10.3.0.%d" % (1 + records.changes % 251)
        records.server.call("PUT", "/v1/catalog/register", {"Node": "mark", "Address": address})
        wait_for("the mirror", lambda: agent.resolve("mark.node.consul") == [address])

    # The feed delays each change, and a server runs the same code to fill its cache.
    Sweep(agent).check(dns_cases(agent, outdate, samples=5))
