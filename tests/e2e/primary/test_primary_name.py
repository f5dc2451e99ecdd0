"""Tests that the primary's name follows Patroni's leader lock, on servers and on a client agent.
The tests write what Patroni writes; tests/unit/dns/resolver/test_dns_primary.c has the other
cases."""
import base64
import concurrent.futures
import contextlib
import http.client
import json

import pytest

from harness import PATIENT, Site, setting_up, wait_for
from harness.acl import MASTER, grant
from harness.topics.patroni_records import clusters
from harness.topics.primary_name import (
    ACL,
    SESSIONS,
    Patroni,
    gauges,
    let_anyone_read_the_catalog,
    wait_rule,
)
from harness.topics.wire import Caller

pytestmark = pytest.mark.default


@pytest.fixture(name="cluster", scope="module")
def start_cluster():
    settings = {
        **PATIENT,
        "session_ttl_min": "1s",
        "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True},
    }
    with Site(3, settings, acl=True) as cluster:
        server = cluster.servers[0]
        with setting_up():
            let_anyone_read_the_catalog(server)
            cluster.start_agent({"acl": ACL})
            wait_rule(cluster, 1)
        yield cluster


def wait_without_tag(agent, path, index):
    """Follows a listing as a watch does. A missed wake-up ends in the request's timeout."""
    while True:
        _, headers, body = agent.request("GET", "%s&wait=5m&index=%s" % (path, index), timeout=60)
        if b'"master"' not in body:
            return
        index = headers["X-Consul-Index"]


def test_a_former_primary_is_omitted_and_the_reason_is_recorded(cluster):
    pg, agent = Patroni(cluster, "failover"), cluster.agents[0]
    pg.expect([1, 2])
    pg.lead(1)
    pg.expect([1])
    pg.expire(1)
    pg.expect([1])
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
    assert pg.listed(agent, '/v1/health/service/%s?filter="master"+in+Service.Tags') == [2]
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
        assert gauges(server)["consul_primary_omitted"] >= 1

    def omissions(token):
        entries = agent.get_json("/v1/operator/journal?service=failover", token=token)
        return [
            (entry["Check"], entry.get("Key"), entry.get("Detail"))
            for entry in entries
            if entry["Kind"] == "primary-omitted"
        ]

    assert omissions(MASTER) == [("failover/m2", pg.key, "m1"), ("failover/m1", pg.key, "m2")]
    assert omissions("") == [("failover/m2", None, None), ("failover/m1", None, None)]


@pytest.mark.parametrize("declared", [False, True])
def test_a_superseded_member_stays_omitted_until_it_holds_the_lock(cluster, declared):
    """m1 cannot report its demotion, and nobody can ask its REST API."""
    pg = Patroni(cluster, "free%d" % declared, declared)
    pg.lead(1)
    pg.expire(1)
    pg.lead(2)
    pg.server.call("DELETE", "/v1/kv/" + pg.key)  # m2 begins a switchover.
    pg.expect([2])
    report = clusters(pg.server, MASTER)[pg.key]
    assert [one["Omitted"] for one in report["Instances"]] == [True, False]
    assert "  holds" not in json.dumps(report) and "because  " not in json.dumps(report)
    entries = pg.server.get_json("/v1/operator/journal?kind=primary-admitted&service=" + pg.scope)
    assert [entry["Node"] for entry in entries] == [pg.scope + "-n2"]

    pg.sessions[1] = pg.join(1, "service", pg.token)
    pg.expect([2])
    pg.lead(1)
    pg.expect([1])


@pytest.mark.parametrize("declared", [False, True])
def test_no_listing_shows_the_tags_of_a_superseded_member(cluster, declared):
    pg, agent = Patroni(cluster, "tags%d" % declared, declared), cluster.agents[0]
    node, service = pg.scope + "-n1", "leader" if declared else pg.scope + "/m1"
    pg.register(1, Check={"Name": "own", "ServiceID": service, "Status": "warning"})
    query = {"Name": pg.scope, "Service": {"Service": pg.scope}}
    pg.server.call("POST", "/v1/query", query)
    pg.lead(1)
    paths = [
        "health/service/%s?filter=Node.Node==%%22{}%%22" % pg.scope,
        "health/checks/%s?" % pg.scope,
        "health/node/{}?",
        "health/state/warning?filter=Node==%22{}%22",
        "health/state/any?filter=Node==%22{}%22",
        "catalog/service/%s?filter=Node==%%22{}%%22" % pg.scope,
        "catalog/services?filter=Node==%22{}%22",
        "catalog/node/{}?",
        "catalog/node-services/{}?",
    ]
    pg.expire(1)
    with concurrent.futures.ThreadPoolExecutor(len(paths)) as pool:
        watches = {}
        for path in paths:
            path = "/v1/" + path.format(node)
            _, headers, body = agent.request("GET", path + "&consistent")
            assert b'"master"' in body, path
            watches[path] = pool.submit(wait_without_tag, agent, path, headers["X-Consul-Index"])
        assert not concurrent.futures.wait(watches.values(), 0.3).done
        pg.lead(2)
        for watch in watches.values():
            watch.result()

    found = agent.get_json("/v1/query/%s/execute" % pg.scope)["Nodes"]
    assert [one["Node"]["Node"] for one in found if "master" in json.dumps(one)] == [
        pg.scope + "-n2"
    ]
    call = Caller(pg.server)
    for method in ("Catalog.NodeServices", "Catalog.NodeServiceList", "Health.NodeChecks"):
        assert "master" not in str(call(method, Node=node, AllowStale=True))
        # as a Consul agent compares its registrations
        assert "master" in str(
            call(method, Node=node, AllowStale=True, MaxStaleDuration=2 * 10**9)
        )
    assert "master" not in str(call("Internal.NodeInfo", Node=node))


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
    pg.expect([2], tag="")


def test_a_reader_of_the_services_own_check_sees_one_primary(cluster):
    """A former primary whose agent cannot reach the servers keeps its passing check. Some watch
    handlers read only that check."""
    pg = Patroni(cluster, "watched", declared=True)
    for member in (1, 2):
        pg.register(member, Check={"Name": "own", "ServiceID": "leader", "Status": "passing"})

    def statuses(instances):
        return [one["Status"] for each in instances for one in each if one["CheckID"] == "own"]

    def listed():
        return statuses(one["Checks"] for one in pg.server.get_json("/v1/health/service/watched"))

    assert listed() == ["passing", "passing"]
    pg.lead(2)
    assert listed() == ["critical", "passing"]
    assert statuses([pg.server.get_json("/v1/health/checks/watched")]) == ["passing", "passing"]
    pg.expect([2], tag="")
    pg.expire(2)
    assert listed() == ["critical", "passing"]


def test_a_failed_holder_is_named_only_while_it_renews(cluster):
    pg = Patroni(cluster, "gossip", ttl="5s")

    def renew():
        assert pg.server.request("PUT", "/v1/session/renew/" + pg.sessions[1])[0] == 200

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
    assert pg.server.get_json("/v1/operator/journal?service=gossip&kind=primary-kept")


@pytest.mark.parametrize("way", ["kv", "txn"])
def test_a_token_for_other_keys_cannot_hide_an_instance(cluster, way):
    """In failsafe mode the primary has no member key, so a forged one would be the only match."""
    pg = Patroni(cluster, "victim" + way)
    pg.expire(1)
    token = grant(pg.server, SESSIONS + ' key_prefix "mine/" { policy = "write" }')
    if way == "kv":
        pg.join(1, "mine", token)
    else:
        value = base64.b64encode(b'{"conn_url": "postgres://10.0.0.1:5432/postgres"}').decode()
        key, session = "mine/%s/members/m1" % pg.scope, pg.session(1, token)
        lock = {"Verb": "lock", "Key": key, "Value": value, "Session": session}
        pg.server.call("PUT", "/v1/txn", [{"KV": lock}], token=token)
    path = "/v1/kv/mine/%s/leader?acquire=%s" % (pg.scope, pg.session(2, token))
    assert pg.server.call("PUT", path, "m2", token=token)
    pg.expect([1, 2])
    pg.lead(2)  # The real tie is still there.
    pg.expect([2])


def test_an_instance_with_the_same_id_gives_no_permission_on_other_nodes(cluster):
    pg = Patroni(cluster, "twin")
    pg.expire(1)
    token = grant(
        pg.server,
        SESSIONS + ' key_prefix "mine/" { policy = "write" } service "mine" { policy = "write" }',
    )
    pg.register(3, Service={"Service": "mine", "ID": "twin/m1"})
    session = pg.server.create_session(token, Name="twin-m1", Node="twin-n3", Checks=[])
    assert pg.server.call(
        "PUT",
        "/v1/kv/mine/twin/members/m1?acquire=" + session,
        {"conn_url": "postgres://10.0.0.1:5432/postgres"},
        token=token,
    )
    pg.lead(2)  # The real tie is still there.
    pg.expect([2])


def test_a_server_that_lacks_the_new_session_still_ties_its_member(cluster):
    """A load balancer sends the creation of the session and the write of the member key to
    different servers."""
    pg = Patroni(cluster, "spread")
    pg.server = cluster.wait_leader()
    follower = cluster.others(pg.server)[0]
    service = {"Service": "spread", "ID": "spread/m3", "Address": "10.0.0.3", "Port": 5432}
    pg.register(3, Service=service | {"Tags": ["primary", "master"]})
    pg.expect([1, 2, 3])
    connection = http.client.HTTPConnection(*follower.endpoint(), timeout=60)
    with contextlib.closing(connection):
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
            cluster.servers[0].call(
                "PUT", "/v1/catalog/register", {"Node": node, "Address": "10.0.0.9"}
            )
            for first in (0, 64):
                ids = ["%s-%s-%d" % (scope, name, first + number) for number in range(64)]
                services = [{"ID": one, "Service": name, "Meta": meta} for one in ids]
                txn = [{"Service": {"Verb": "set", "Node": node, "Service": s}} for s in services]
                cluster.servers[0].call("PUT", "/v1/txn", txn)
        pg = Patroni(cluster, scope, declared=True)
        pg.lead(2)
        return pg

    crowd("roomy", one="crowd").expect([2])
    crowd("onehost", one="crowd", two="crowd").expect([2])
    crowd("crowded", one="crowd", two="throng").expect([1, 2])
    for node in ("crowd", "throng"):
        cluster.servers[0].call("PUT", "/v1/catalog/deregister", {"Node": node})


def test_ties_survive_a_restore_and_a_restart(cluster):
    pg = Patroni(cluster, "durable")
    pg.expire(1)
    pg.lead(2)
    backup = pg.server.request("GET", "/v1/snapshot")[2]
    pg.server.call("DELETE", "/v1/kv/" + pg.key)  # Only the tie knows that m1 is superseded.
    assert pg.server.request("PUT", "/v1/snapshot", backup)[0] == 200
    pg.expect([2])
    follower = cluster.others(cluster.wait_leader())[0]
    for agent in (follower, cluster.agents[0]):
        agent.kill()
        agent.start()
    pg.expect([2])
    pg.expect([1, 2], tag="")


def test_one_server_disables_the_rule_and_existing_clusters_follow_it_again(cluster):
    follower = cluster.others(cluster.wait_leader())[0]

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
    with Site(1, {"telemetry": cluster.extra["telemetry"]}, acl=True) as new:
        wait_rule(new, 1)
        assert new.servers[0].request("PUT", "/v1/snapshot", backup)[0] == 200
        pg.site = new
        pg.expect([1, 2], tag="")
        pg.expect([2])
