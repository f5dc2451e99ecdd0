"""Tests that a change of the ACLs reaches every holder of the affected permissions, and that the
change of an ordinary token disturbs no other.

A command notes the accessor ID of an ordinary token in STORE_TOPIC_ACL. Any other change of the
ACLs notes the empty key, which concerns all tokens. An unknown or expired token is concerned by
every change. The holders of permissions react as follows:
- A server drops the token from its cache. It resolves its DNS and agent tokens after every change.
- A poll of the feed, or another blocking query of an agent, ends.
- A mirror's query for a prepared query also ends for the stored token. If the token that filters
  its result can expire, any change ends it.
- A long listing that still waits for a snapshot is authorized and read again.
- A subscription of a Consul agent is reset if the permissions differ.

An agent's queries do not carry the tokens of its services. For 15 minutes after a denied write to
the catalog, any change therefore ends the queries on that agent's connection. That outlasts the
longest interval between two full syncs, each of which repeats the write. An agent also repeats it
after a change of servers, because the new server has no note of it.
"""
import contextlib
import hmac
import random
import re
import time
import uuid

import pytest

from harness import PATIENT, Site, wait_for
from harness.acl import READ_CATALOG, create_policy, grant, settings, token_of
from harness.topics import catalog, shims
from harness.topics.store_site import AgentLink, Subscription
from harness.topics.streaming import Peer, messages

pytestmark = pytest.mark.system

NODES = frozenset("host-%d" % number for number in range(3))
ANONYMOUS_ID = "00000000-0000-0000-0000-000000000002"
METRICS = {"telemetry": {"prometheus_retention_time": "10m", "disable_hostname": True}}


def metric(server, name):
    text = server.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
    return float(re.search(r"(?m)^consul_%s (\S+)" % name, text)[1])


def nodes_in(body):
    return {node for node in NODES if node.encode() in body}


def site_accessor(key, nonce=None):
    """Returns the accessor ID of a site key, or with `nonce` that of one of its tokens."""
    head = b"\x51\x7e\0\0" + hmac.digest(key.encode(), b"key", "sha256")[:4]
    if nonce is None:
        return str(uuid.UUID(bytes=head + bytes(8)))
    checksum = hmac.digest(key.encode(), head + nonce, "sha256")[:2]
    return str(uuid.UUID(bytes=head + nonce + checksum))


def site_secret(key, accessor):
    text = "site:monitoring:::%s:" % accessor
    return text + hmac.digest(key.encode(), text.encode(), "sha256")[:16].hex()


class Acls:
    """Changes the ACLs at random, and knows which instances of `web` each secret may read. Each
    change returns the secrets that it concerns, or None if it may concern all."""

    def __init__(self, server, chance):
        self.server, self.chance, self.days = server, chance, 0
        self.secrets = [self.draw_id() for _ in range(4)]
        self.accessors = [self.draw_id() for _ in range(5)]
        self.tokens = {"anonymous": {"AccessorID": ANONYMOUS_ID}}  # by secret, as last written
        self.expired = set()
        self.policies, self.roles = {}, {}  # the nodes of a policy, and the policies of a role
        self.keys = {self.draw_id(): "new" for _ in range(2)}
        self.site_tokens = {}  # the key and the accessor ID by secret, until it is revoked
        for key in 2 * list(self.keys):
            accessor = site_accessor(key, chance.randbytes(6))
            self.site_tokens[site_secret(key, accessor)] = key, accessor
        self.all_secrets = [*self.secrets, "anonymous", *self.site_tokens]

    def draw_id(self):
        return str(uuid.UUID(bytes=self.chance.randbytes(16), version=4))

    def some(self, items):
        return [item for item in sorted(items) if self.chance.random() < 0.6]

    def any_case(self, accessor):
        return self.chance.choice([accessor, accessor.upper()])

    def visible(self, secret):
        """Returns the nodes that the secret may read, or None if it is unknown."""
        if secret in self.site_tokens and self.keys[self.site_tokens[secret][0]] == "stored":
            return NODES
        if secret not in self.tokens or secret in self.expired:
            return None
        token = self.tokens[secret]
        policies = [link["ID"] for link in token.get("Policies", [])]
        for link in token.get("Roles", []):
            policies += self.roles.get(link["ID"], [])
        return {node for policy in policies for node in self.policies.get(policy, ())}

    def expires(self, secret):
        return "ExpirationTTL" in self.tokens.get(secret, {})

    def pick(self, records):
        """Draws by position, because the server chooses the IDs."""
        return [{"ID": one} for one in records if self.chance.random() < 0.5]

    def links(self):
        return {"Policies": self.pick(self.policies), "Roles": self.pick(self.roles)}

    def change_token(self):
        """Secrets and accessor IDs return in new combinations."""
        secret = self.chance.choice([*self.secrets, "anonymous"])
        if secret not in self.tokens:
            used = {token["AccessorID"].lower() for token in self.tokens.values()}
            accessor = self.chance.choice([one for one in self.accessors if one not in used])
            token = {"AccessorID": self.any_case(accessor), "SecretID": secret, **self.links()}
            if self.chance.random() < 0.3:
                token["ExpirationTTL"] = "12h"
            self.server.call("PUT", "/v1/acl/token", token)
            self.tokens[secret] = token
            return {secret}
        path = "/v1/acl/token/" + self.any_case(self.tokens[secret]["AccessorID"])
        if secret in self.expired:  # The leader may have deleted it.
            assert self.server.request("DELETE", path)[0] in (200, 404)
            self.expired.remove(secret)
            del self.tokens[secret]
        elif secret != "anonymous" and self.chance.random() < 0.4:
            self.server.call("DELETE", path)
            del self.tokens[secret]
        else:
            links = self.links()
            self.server.call("PUT", path, links)
            self.tokens[secret].update(links)
        return {secret}

    def change_unused_token(self):
        path = "/v1/acl/token/" + self.server.call("PUT", "/v1/acl/token", {})["AccessorID"]
        self.server.call("PUT", path, self.links())
        self.server.call("PUT", path + "/clone", {})
        self.server.call("DELETE", path)
        return set()

    def expire(self):
        """A parked query notices an expiry at the next change of any token."""
        self.days += 1
        shims.set_clock(self.server, self.days)
        self.expired |= {secret for secret in self.tokens if self.expires(secret)}
        self.change_unused_token()
        return set(self.expired)

    def change_record(self, kind, records, content, body):
        path, body = "/v1/acl/" + kind, {"Name": self.draw_id(), **body}
        if len(records) < 3:
            records[self.server.call("PUT", path, body)["ID"]] = content
            return
        chosen = self.chance.choice(list(records))
        if self.chance.random() < 0.3:
            self.server.call("DELETE", path + "/" + chosen)
            del records[chosen]
        else:
            self.server.call("PUT", path + "/" + chosen, body)
            records[chosen] = content

    def change_policy(self):
        nodes = self.some(NODES)
        rules = ['service "web" { policy = "read" }']
        rules += ['node "%s" { policy = "read" }' % node for node in nodes]
        self.change_record("policy", self.policies, nodes, {"Rules": "\n".join(rules)})

    def change_role(self):
        links = self.pick(self.policies)
        self.change_record("role", self.roles, [one["ID"] for one in links], {"Policies": links})

    def change_site_token(self):
        """Stores a key, revokes one of its tokens, or revokes the key while it has one left."""
        key = self.chance.choice(list(self.keys))
        secrets = [secret for secret, (signer, _) in self.site_tokens.items() if signer == key]
        if self.keys[key] == "new":
            token = {"AccessorID": site_accessor(key), "SecretID": key}
            self.server.call("PUT", "/v1/acl/token", token)
            self.keys[key] = "stored"
        elif len(secrets) > 1:
            self.server.call("DELETE", "/v1/acl/token/" + self.site_tokens.pop(secrets[0])[1])
        else:
            self.server.call("DELETE", "/v1/acl/token/" + site_accessor(key))
            self.keys[key] = "revoked"

    def draw_change(self):
        weights = {
            self.change_token: 12,
            self.change_unused_token: 2,
            self.expire: 1,
            self.change_policy: 3,
            self.change_role: 2,
            self.change_site_token: 2,
        }
        return self.chance.choices(list(weights), list(weights.values()))[0]


class Query:
    """Repeats a blocking query as an agent does. The result depends on the token `secret`, and can
    show the nodes `scope`."""

    def __init__(self, link, path, secret, sent=None, scope=NODES):
        self.link, self.path, self.secret, self.scope = link, path, secret, scope
        self.sent = sent or secret
        self.nodes, self.responses = None, 0
        self.send("level=9")

    def __repr__(self):
        return "%s for %s" % (self.path, self.secret)

    def send(self, parameters):
        self.channel = self.link.send("GET", self.path + "?" + parameters, token=self.sent)

    def advance(self):
        """Handles the response if there is one, and returns whether there was."""
        if self.channel not in self.link.ended:
            return False
        self.responses += 1
        self.take(self.link.response(self.channel))
        return True

    def take(self, reply):
        assert reply.status == 200, self
        self.nodes = nodes_in(reply.read())
        self.send("level=9&wait=10m&index=" + reply.headers["X-Consul-Index"])


class Mirror(Query):
    """Follows `web` in the change feed."""

    def __init__(self, link, secret):
        super().__init__(link, "/v1/internal/feed", secret)

    def send(self, parameters):
        if self.nodes is None:
            parameters += "&subscription=0&position=0"
            parameters += Subscription(self.link, (Subscription.SERVICE, "web")).edits
        super().send(parameters)

    def take(self, reply):
        if reply.status == 410:
            self.nodes = None
            self.send("level=9")
            return
        assert reply.status == 200, self
        body = reply.read()
        if self.nodes is None:
            self.nodes = nodes_in(body)
        head = Subscription.HEAD.unpack_from(body)
        self.send("level=9&wait=10m&index=1&subscription=%d&position=%d" % head[:2])


class Stream:
    """A subscription of a Consul agent. `nodes` is None if its token is unknown."""

    def __init__(self, peer, secret):
        self.peer, self.secret = peer, secret
        self.id = peer.subscribe("web", token=secret)
        wait_for("the snapshot", lambda: self.has_ended() or self.has_snapshot())
        self.nodes = nodes_in(peer.bodies[self.id]) if self.has_snapshot() else None

    def has_snapshot(self):
        return any(event.End for event in messages(self.peer.bodies.get(self.id, b"")))

    def has_ended(self):
        return self.id in self.peer.ping().statuses


def start_queries(server, link, acls):
    bystander = grant(server, "")
    catalog.create(server, "open", "web")
    queries = []
    for number, secret in enumerate(acls.all_secrets):
        catalog.create(server, "stored-%d" % number, "web", {"Token": secret})
        queries += [
            Query(link, "/v1/internal/node/host-0", secret, scope={"host-0"}),
            Query(link, "/v1/internal/ties/host-0", secret, scope=set()),
            Query(link, "/v1/internal/service/web", secret),
            Query(link, "/v1/internal/query/name/open", secret),
            Query(link, "/v1/internal/query/name/stored-%d" % number, secret, bystander),
            Mirror(link, secret),
        ]
    return queries


def wait_parked(server, link, queries):
    """Handles responses until every query waits. A query that a change has missed waits too."""

    def all_parked():
        assert link.request("GET", "/v1/internal/nothing")[0] == 200
        if any([query.advance() for query in queries]):
            return False
        return metric(server, "rpc_queries_blocking") == len(queries)

    wait_for("the queries to wait", all_parked, interval=0.02)


def check_queries(acls, queries, concerned):
    for query in queries:
        visible = acls.visible(query.secret)
        assert query.nodes == (visible or set()) & query.scope, query
        if concerned is None or query.secret in concerned or visible is None:
            continue
        if not ("/query/" in query.path and acls.expires(query.secret)):
            assert query.responses == 0, "an unrelated token has ended %r" % query


def check_stream(acls, stream, concerned):
    """Returns the stream, or its successor."""
    visible = acls.visible(stream.secret)
    if visible != stream.nodes:
        wait_for("the end of the stream of " + stream.secret, stream.has_ended, 30)
    elif concerned is not None and stream.secret not in concerned:
        assert visible is None or not stream.has_ended(), stream.secret
        return stream
    elif not stream.has_ended():  # Other rules of the token may have changed.
        stream.peer.session.reset_stream(stream.id)
    successor = Stream(stream.peer, stream.secret)
    assert successor.nodes == visible, stream.secret
    return successor


def check_cache(server, secret, visible):
    status, _, body = server.request("GET", "/v1/catalog/service/web", token=secret)
    assert (status, nodes_in(body)) == (403 if visible is None else 200, visible or set()), secret


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(n, marks=pytest.mark.deep) for n in range(2, 9))]
)
def test_a_change_reaches_exactly_the_holders_that_it_concerns(seed):
    with Site(1, PATIENT | METRICS, acl=True, prepare=shims.preload_clock) as site:
        server = site.servers[0]
        for node in NODES:
            body = {"Node": node, "Address": "10.0.0.1", "Service": {"Service": "web"}}
            server.call("PUT", "/v1/catalog/register", body)
        acls, link = Acls(server, random.Random(seed)), AgentLink(server)
        with contextlib.closing(link.socket), Peer(server) as peer:
            queries = start_queries(server, link, acls)
            wait_parked(server, link, queries)
            streams = [Stream(peer, secret) for secret in acls.all_secrets]
            for step in range(200):
                for query in queries:
                    query.responses = 0
                change = acls.draw_change()
                concerned = change()
                print(step, change.__name__, concerned)
                for secret in acls.all_secrets:
                    check_cache(server, secret, acls.visible(secret))
                wait_parked(server, link, queries)
                check_queries(acls, queries, concerned)
                streams = [check_stream(acls, stream, concerned) for stream in streams]


# --- real agents ---


@pytest.fixture(name="site")
def site_with_an_agent():
    """The agent has a token of its own for its node, and another for DNS."""
    with Site(1, PATIENT | METRICS, acl=True) as site:
        server = site.servers[0]
        site.agent_token = grant(server, READ_CATALOG + ' node "agent-100" { policy = "write" }')
        site.dns_token = grant(server, READ_CATALOG)
        site.start_agent(settings({"agent": site.agent_token, "dns": site.dns_token}))
        yield site


def wait_quiet(server):
    """Waits until the agent's queries are parked. Its longest pause between two is a second."""

    def is_quiet():
        before = metric(server, "rpc_query")
        time.sleep(1.5)
        return metric(server, "rpc_query") == before

    wait_for("the agent to rest", is_quiet)


def set_policies(server, secret, policies):
    """Returns the token's former policies."""
    token = token_of(server, secret)
    server.call("PUT", "/v1/acl/token/" + token["AccessorID"], {"Policies": policies})
    return token.get("Policies")


def check_unused_tokens_cause_no_reads(server):
    """The agent's periodic comparison with the catalog may cause a few."""
    wait_quiet(server)
    before = metric(server, "rpc_query")
    for _ in range(10):
        server.call("PUT", "/v1/acl/token", {})
        time.sleep(0.2)  # The reactions to two tokens would otherwise merge.
    assert metric(server, "rpc_query") - before < 5


def test_an_agents_dns_follows_only_its_own_tokens(site):
    """Vault creates a token for each lease. Its cost must not grow with the number of agents."""
    server, agent = site.servers[0], site.agents[0]
    stored = grant(server, READ_CATALOG)
    catalog.create(server, "open", "consul")
    catalog.create(server, "stored", "consul", {"Token": stored})
    names = {
        site.dns_token: ["consul.service.consul", "open.query.consul"],
        stored: ["stored.query.consul"],
    }
    for secret, its_names in names.items():
        wait_for("the names", lambda: all(map(agent.addresses, its_names)))
        wait_quiet(server)
        policies = set_policies(server, secret, [])
        wait_for("the loss", lambda: not any(map(agent.addresses, its_names)), 20)
        set_policies(server, secret, policies)
        wait_for("the repair", lambda: all(map(agent.addresses, its_names)), 20)
    check_unused_tokens_cause_no_reads(server)


@pytest.mark.parametrize("fault", ["no permission", "deleted"])
def test_an_agent_notices_the_repair_of_a_services_token(site, fault):
    """The agent's queries do not carry that token. Its next periodic attempt is a minute away."""
    server, agent = site.servers[0], site.agents[0]
    policies = [{"ID": create_policy(server, 'service "web" { policy = "write" }')}]
    token = server.call("PUT", "/v1/acl/token", {"Policies": policies})
    secret = token["SecretID"]
    agent.call("PUT", "/v1/agent/service/register", {"Name": "web"}, token=secret)
    wait_for("the service", lambda: server.get_json("/v1/catalog/service/web"))
    if fault == "deleted":
        server.call("DELETE", "/v1/acl/token/" + token["AccessorID"])
    else:
        set_policies(server, secret, [])
    server.call("PUT", "/v1/catalog/deregister", {"Node": "agent-100", "ServiceID": "web"})
    wait_for("the denial", lambda: "Service registration blocked by ACLs" in agent.log())
    wait_quiet(server)
    server.call("PUT", "/v1/acl/token", {})  # The agent must keep waiting after a futile attempt.
    wait_quiet(server)
    if fault == "deleted":
        server.call("PUT", "/v1/acl/token", {"SecretID": secret, "Policies": policies})
    else:
        set_policies(server, secret, policies)
    wait_for("the repair", lambda: server.get_json("/v1/catalog/service/web"), 15)


def test_an_agent_notices_the_repair_of_its_own_token(site):
    server, agent = site.servers[0], site.agents[0]
    token = token_of(server, site.agent_token)
    server.call("DELETE", "/v1/acl/token/" + token["AccessorID"])
    stray = {"Node": "agent-100", "SkipNodeUpdate": True, "Service": {"Service": "stray"}}
    server.call("PUT", "/v1/catalog/register", stray)
    wait_for("the denial", lambda: "blocked by ACLs" in agent.log())
    assert server.get_json("/v1/catalog/service/stray")
    body = {"SecretID": site.agent_token, "Policies": token["Policies"]}
    server.call("PUT", "/v1/acl/token", body)
    wait_for("the removal", lambda: not server.get_json("/v1/catalog/service/stray"), 15)
