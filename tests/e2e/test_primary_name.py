"""Tests that the primary's name follows Patroni's leader lock, on servers and on a client agent.
The tests write what Patroni writes; tests/unit/dns/resolver/test_dns_primary.c has the other
cases."""
import base64
import concurrent.futures
import contextlib
import http.client
import json
import os

import dns.exception
import dns.message
import dns.query
import pytest

from cluster import DNS_PORT, HTTP_PORT, PATIENT, Cluster, wait_for
from wire import Caller

pytestmark = pytest.mark.default

MASTER = "a3f1c9d2-5b7e-4c60-9d18-2e4f6a8b0c1d"
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"agent": MASTER}}
READ_CATALOG = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }'
SESSIONS = 'session_prefix "" { policy = "write" }'


def put(server, path, body=None, token=None):
    status, _, text = server.request(
        "PUT", path, body if isinstance(body, (str, bytes)) else json.dumps(body), token=token
    )
    assert status == 200, text
    return json.loads(text or "null")


def grant(server, rules):
    """Creates a token with these rules and returns its secret and its policy's ID."""
    policy = put(server, "/v1/acl/policy", {"Name": "p" + os.urandom(6).hex(), "Rules": rules})[
        "ID"
    ]
    return put(server, "/v1/acl/token", {"Policies": [{"ID": policy}]})["SecretID"], policy


def gauges(server):
    lines = server.request("GET", "/v1/agent/metrics?format=prometheus")[2].decode().splitlines()
    return {
        name: float(value)
        for name, _, value in (
            line.rpartition(" ") for line in lines if line.startswith("consul_primary_")
        )
    }


def wait_rule(cluster, on):
    for server in cluster.servers:
        wait_for(
            "the rule to be on or off",
            lambda: gauges(server).get("consul_primary_follows_lock") == on,
            60,
        )


@pytest.fixture(name="cluster", scope="module")
def start_cluster():
    settings = {
        **PATIENT,
        "session_ttl_min": "1s",
        "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True},
        "acl": {**ACL, "tokens": {"agent": MASTER, "initial_management": MASTER}},
    }
    with Cluster(3, settings) as cluster:
        server = cluster.servers[0]
        wait_for(
            "the management token", lambda: server.request("GET", "/v1/acl/tokens")[0] == 200, 60
        )
        # DNS uses the anonymous token, which may not read any key.
        put(
            server,
            "/v1/acl/token/00000000-0000-0000-0000-000000000002",
            {"Policies": [{"ID": grant(server, READ_CATALOG)[1]}]},
        )
        cluster.start_agent({"acl": ACL})
        wait_rule(cluster, 1)
        yield cluster


class Patroni:
    """A cluster whose member N runs on node SCOPE-nN at 10.0.0.N. Every member claims to be the
    primary."""

    def __init__(self, cluster, scope, declared=False, ttl="600s"):
        self.cluster, self.server, self.scope = cluster, cluster.servers[0], scope
        self.key = "service/%s/leader" % scope
        self.token = grant(
            self.server,
            '%s key_prefix "service/%s/" { policy = "write" } service "%s" { policy = "write" }'
            % (SESSIONS, scope, scope),
        )[0]
        self.sessions = {}
        for member in (1, 2):
            meta = (
                {"patroni-leader-key": self.key, "patroni-member": "m%d" % member}
                if declared
                else {}
            )
            self.register(
                member,
                Service={
                    "Service": scope,
                    "ID": "leader" if declared else "%s/m%d" % (scope, member),
                    "Meta": meta,
                    "Address": "10.0.0.%d" % member,
                    "Port": 5432,
                    "Tags": ["primary", "master"],
                },
            )
            self.sessions[member] = self.join(
                member, "service", self.token, ttl if member == 1 else "600s"
            )

    def register(self, member, **what):
        put(
            self.server,
            "/v1/catalog/register",
            {"Node": "%s-n%d" % (self.scope, member), "Address": "10.0.0.%d" % member, **what},
        )

    def session(self, member, token, ttl="600s"):
        return put(
            self.server,
            "/v1/session/create",
            {
                "Name": "%s-m%d" % (self.scope, member),
                "Node": "%s-n%d" % (self.scope, member),
                "TTL": ttl,
                "Checks": [],
                "Behavior": "delete",
                "LockDelay": "0s",
            },
            token,
        )["ID"]

    def join(self, member, namespace, token, ttl="600s"):
        session = self.session(member, token, ttl)
        assert put(
            self.server,
            "/v1/kv/%s/%s/members/m%d?acquire=%s" % (namespace, self.scope, member, session),
            {
                "conn_url": "postgres://10.0.0.%d:5432/postgres" % member,
                "state": "running",
                "role": "primary",
            },
            token,
        )
        return session

    def lead(self, member):
        assert put(
            self.server,
            "/v1/kv/%s?acquire=%s" % (self.key, self.sessions[member]),
            "m%d" % member,
            self.token,
        )

    def expire(self, member):
        put(self.server, "/v1/session/destroy/" + self.sessions[member])

    def resolve(self, agent, tag):
        try:
            response = dns.query.udp(
                dns.message.make_query("%s%s.service.consul" % (tag, self.scope), "A"),
                agent.address,
                2,
                DNS_PORT,
            )
        except dns.exception.Timeout:
            return None
        return sorted(
            int(item.address.rpartition(".")[2]) for records in response.answer for item in records
        )

    def listed(self, agent, path):
        entries = agent.get_json(path % self.scope)
        return sorted(
            int((entry["Node"]["Node"] if "Checks" in entry else entry["Node"])[-1])
            for entry in entries
        )

    def expect(self, members, tag="master.", meanwhile=lambda: None):
        """Waits until every server and agent names exactly these members, in DNS and over HTTP."""
        path = "/v1/health/service/%s?passing" + ("&tag=" + tag[:-1] if tag else "")

        def names(agent):
            meanwhile()
            return self.resolve(agent, tag) == members == self.listed(agent, path)

        for agent in self.cluster.servers + self.cluster.agents:
            wait_for("%s to name %s" % (agent.name, members), lambda: names(agent), 60)


def test_a_former_primary_is_omitted_and_the_reason_is_recorded(cluster):
    pg, agent = Patroni(cluster, "failover"), cluster.agents[0]
    pg.expect([1, 2])
    pg.lead(1)
    pg.expect([1])
    pg.expire(1)
    pg.expect([1, 2])
    paths = ["/v1/%s/service/failover?tag=primary" % kind for kind in ("health", "catalog")]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        waiting = [
            pool.submit(
                agent.get_json,
                "%s&wait=5m&index=%s" % (path, agent.request("GET", path)[1]["X-Consul-Index"]),
                60,
            )
            for path in paths
        ]
        assert not concurrent.futures.wait(waiting, 0.3).done
        pg.lead(2)
        health, catalog = (one.result() for one in waiting)
    assert (
        [entry["Service"]["ID"] for entry in health]
        == [entry["ServiceID"] for entry in catalog]
        == ["failover/m2"]
    )
    pg.expect([2])
    pg.expect([1, 2], tag="")
    # as a Consul agent asks
    found = Caller(pg.server)(
        "Health.ServiceNodes", ServiceName="failover", TagFilter=True, ServiceTags=["master"]
    )
    assert [entry["Service"]["ID"] for entry in found["Nodes"]] == ["failover/m2"]

    for server in cluster.servers:
        assert (
            'holds the lock: node=failover-n1 service_id="failover/m1" '
            'key="service/failover/leader" holder="m2"' in server.log()
        )
        assert gauges(server)['consul_primary_not_holder{member="failover-n1/failover/m1"}'] == 1

    def omissions(token):
        entries = json.loads(
            agent.request("GET", "/v1/operator/journal?service=failover", token=token)[2]
        )
        return [
            (entry["Check"], entry.get("Key"), entry.get("Detail"))
            for entry in entries
            if entry["Kind"] == "primary-omitted"
        ]

    assert omissions(MASTER) == [("failover/m2", pg.key, "m1"), ("failover/m1", pg.key, "m2")]
    assert omissions("") == [("failover/m2", None, None), ("failover/m1", None, None)]


def test_a_declared_instance_without_the_lock_shows_a_critical_check(cluster):
    pg = Patroni(cluster, "files", declared=True)
    pg.lead(2)
    pg.expect([2])
    pg.expect([2], tag="")
    assert pg.listed(pg.server, "/v1/catalog/service/%s?tag=master") == [2]
    checks = [
        [(check["CheckID"], check["Status"]) for check in entry["Checks"]]
        for entry in pg.server.get_json("/v1/health/service/files?tag=master")
    ]
    assert checks == [[("_patroni_leader_lock:leader", "critical")], []]
    pg.expire(2)
    pg.expect([1, 2], tag="")


def test_a_failed_holder_is_named_only_while_it_renews(cluster):
    pg = Patroni(cluster, "gossip", ttl="5s")

    def renew():
        put(pg.server, "/v1/session/renew/" + pg.sessions[1])

    pg.lead(1)
    renew()
    pg.register(1, Check={"CheckID": "serfHealth", "Name": "serf", "Status": "critical"})
    pg.expect([])  # The last renewal came before the failure.
    assert pg.server.get_json("/v1/kv/" + pg.key)
    pg.expect([1], meanwhile=renew)
    assert [check["Status"] for check in pg.server.get_json("/v1/health/node/gossip-n1")] == [
        "critical"
    ]
    # The session lasts for twice its TTL, but the name only for the TTL.
    wait_for("the name to end", lambda: pg.resolve(pg.server, "master.") == [], 60)
    assert pg.server.get_json("/v1/kv/" + pg.key)


@pytest.mark.parametrize("way", ["kv", "txn"])
def test_a_token_for_other_keys_cannot_hide_an_instance(cluster, way):
    """In failsafe mode the primary has no member key, so a forged one would be the only match."""
    pg = Patroni(cluster, "victim" + way)
    pg.expire(1)
    token = grant(pg.server, SESSIONS + ' key_prefix "mine/" { policy = "write" }')[0]
    if way == "kv":
        pg.join(1, "mine", token)
    else:
        value = base64.b64encode(b'{"conn_url": "postgres://10.0.0.1:5432/postgres"}').decode()
        put(
            pg.server,
            "/v1/txn",
            [
                {
                    "KV": {
                        "Verb": "lock",
                        "Key": "mine/%s/members/m1" % pg.scope,
                        "Value": value,
                        "Session": pg.session(1, token),
                    }
                }
            ],
            token,
        )
    assert put(
        pg.server,
        "/v1/kv/mine/%s/leader?acquire=%s" % (pg.scope, pg.session(2, token)),
        "m2",
        token,
    )
    pg.expect([1, 2])
    pg.lead(2)  # The real tie is still there.
    pg.expect([2])


def test_an_instance_with_the_same_id_gives_no_permission_on_other_nodes(cluster):
    pg = Patroni(cluster, "twin")
    pg.expire(1)
    token = grant(
        pg.server,
        SESSIONS + ' key_prefix "mine/" { policy = "write" } service "mine" { policy = "write" }',
    )[0]
    put(
        pg.server,
        "/v1/catalog/register",
        {"Node": "twin-n3", "Address": "10.0.0.3", "Service": {"Service": "mine", "ID": "twin/m1"}},
    )
    session = put(
        pg.server, "/v1/session/create", {"Name": "twin-m1", "Node": "twin-n3", "Checks": []}, token
    )["ID"]
    assert put(
        pg.server,
        "/v1/kv/mine/twin/members/m1?acquire=" + session,
        {"conn_url": "postgres://10.0.0.1:5432/postgres"},
        token,
    )
    pg.lead(2)  # The real tie is still there.
    pg.expect([2])


def test_a_server_that_lacks_the_new_session_still_ties_its_member(cluster):
    """A load balancer sends the creation of the session and the write of the member key to
    different servers."""
    pg = Patroni(cluster, "spread")
    pg.server = cluster.wait_leader()
    follower = next(server for server in cluster.servers if server is not pg.server)
    pg.register(
        3,
        Service={
            "Service": "spread",
            "ID": "spread/m3",
            "Address": "10.0.0.3",
            "Port": 5432,
            "Tags": ["primary", "master"],
        },
    )
    pg.expect([1, 2, 3])
    with contextlib.closing(
        http.client.HTTPConnection(follower.address, HTTP_PORT, timeout=60)
    ) as connection:
        connection.request("GET", "/v1/status/leader")
        connection.getresponse().read()
        follower.pause()
        try:
            connection.request(
                "PUT",
                "/v1/kv/service/spread/members/m3?acquire=" + pg.session(3, pg.token),
                json.dumps({"conn_url": "postgres://10.0.0.3:5432/postgres"}),
                {"X-Consul-Token": pg.token},
            )
        finally:
            follower.resume()
        assert json.load(connection.getresponse()) is True
    pg.lead(2)
    pg.expect([2])


def test_declared_ties_are_limited_for_each_service_and_leader_key(cluster):
    def crowd(scope, **nodes):
        meta = {"patroni-leader-key": "service/%s/leader" % scope, "patroni-member": "other"}
        for name, node in nodes.items():
            put(cluster.servers[0], "/v1/catalog/register", {"Node": node, "Address": "10.0.0.9"})
            for first in (0, 64):
                put(
                    cluster.servers[0],
                    "/v1/txn",
                    [
                        {
                            "Service": {
                                "Verb": "set",
                                "Node": node,
                                "Service": {
                                    "ID": "%s-%s-%d" % (scope, name, first + number),
                                    "Service": name,
                                    "Meta": meta,
                                },
                            }
                        }
                        for number in range(64)
                    ],
                )
        pg = Patroni(cluster, scope, declared=True)
        pg.lead(2)
        return pg

    crowd("roomy", one="crowd").expect([2])
    crowd("onehost", one="crowd", two="crowd").expect([2])
    crowd("crowded", one="crowd", two="throng").expect([1, 2])
    for node in ("crowd", "throng"):
        put(cluster.servers[0], "/v1/catalog/deregister", {"Node": node})


def test_ties_survive_a_restore_and_a_restart(cluster):
    pg = Patroni(cluster, "durable")
    pg.expire(1)
    pg.lead(2)
    backup = pg.server.request("GET", "/v1/snapshot")[2]
    put(pg.server, "/v1/catalog/deregister", {"Node": "durable-n1"})
    put(pg.server, "/v1/catalog/deregister", {"Node": "durable-n2"})
    pg.expect([])
    put(pg.server, "/v1/snapshot", backup)
    pg.expect([2])
    follower = next(server for server in cluster.servers if server is not cluster.wait_leader())
    for agent in (follower, cluster.agents[0]):
        agent.kill()
        agent.start()
    pg.expect([2])
    pg.expect([1, 2], tag="")


def test_one_server_disables_the_rule_and_existing_clusters_follow_it_again(cluster):
    follower = next(server for server in cluster.servers if server is not cluster.wait_leader())

    def restart(wanted):
        follower.stop()
        cluster.extra["primary_follows_lock"] = wanted
        follower.start()
        wait_rule(cluster, int(wanted))

    restart(False)
    pg = Patroni(cluster, "earlier")
    pg.lead(2)
    pg.expect([1, 2])
    restart(True)
    pg.expect([2])


def test_the_rule_applies_to_a_cluster_that_comes_from_consul(cluster):
    """A migration restores a snapshot in Consul's format, which has no ties."""
    pg = Patroni(cluster, "migrated")
    pg.lead(2)
    status, _, backup = pg.server.request("GET", "/v1/snapshot?format=consul")
    assert status == 200
    for member in (1, 2):
        put(pg.server, "/v1/catalog/deregister", {"Node": "migrated-n%d" % member})
    pg.expect([])
    assert pg.server.request("PUT", "/v1/snapshot", backup)[0] == 200
    pg.expect([1, 2], tag="")
    pg.expect([2])
