"""Tests that a server whose store is old does not name a former primary in HTTP lookups, prepared
queries or DNS. The site simulator tests the timing, and many more ways of falling behind."""
import base64
import concurrent.futures
import contextlib
import json
import os
import socket

import pytest

from harness import DNS_PORT, Site, wait_for
from harness.acl import READ_CATALOG, grant
from harness.topics.primary_name import Patroni, wait_rule
from harness.topics.raft import DELEGATES, RETURNS
from harness.topics.shims import preload_disk, set_disk
from harness.topics.storage import STEADY

STALE_PATHS = [
    "/v1/health/service/%s?stale&tag=master",
    "/v1/catalog/service/%s?max_stale=1h&tag=master",
]


@pytest.fixture(name="cluster", scope="module")
def start_cluster():
    extra = {
        "encrypt": base64.b64encode(os.urandom(32)).decode(),
        "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True},
    }
    with Site(3, STEADY | extra, acl=True, prepare=preload_disk) as cluster:
        server = cluster.servers[0]
        token = grant(server, READ_CATALOG + ' query_prefix "" { policy = "read" }')
        cluster.extra["acl"]["tokens"]["dns"] = token
        for server in cluster.servers:
            server.call("PUT", "/v1/agent/token/dns", {"Token": token})
        wait_rule(cluster, 1)
        yield cluster


def start_patroni(cluster, scope):
    """Returns a Patroni cluster whose member 1 leads, and a follower that its writes do not use."""
    pg = Patroni(cluster, scope)
    pg.server = cluster.wait_leader()
    pg.lead(1)
    query = {"Name": scope, "Service": {"Service": scope, "Tags": ["master"]}}
    pg.server.call("POST", "/v1/query", query)
    pg.expect([1])
    cluster.wait_equal()
    return pg, cluster.others(pg.server)[0]


def records(server, name, kind):
    response = server.query(name, kind, 10)
    return [item.to_text() for section in response.answer for item in section]


def accepts(address, port):
    with socket.socket() as connection:
        return connection.connect_ex((address, port)) == 0


def assert_names_member_2(pg, server):
    for path in STALE_PATHS:
        assert pg.listed(server, path) == [2]
    assert [
        entry["Node"]["Node"]
        for entry in server.get_json("/v1/query/%s/execute?stale" % pg.scope)["Nodes"]
    ] == [pg.scope + "-n2"]
    assert records(server, "%s.query.consul" % pg.scope, "A") == ["10.0.0.2"]
    name = "master.%s.service.consul" % pg.scope
    assert records(server, name, "A") == ["10.0.0.2"]
    assert records(server, name, "SRV") == records(pg.server, name, "SRV")


def relays(server):
    log = server.log()
    return log.rfind(DELEGATES) > log.rfind(RETURNS)


@contextlib.contextmanager
def behind(follower, leader):
    """Stalls the disk of the follower, and enters the block when it relays requests."""
    wait_for("the follower to catch up", lambda: not relays(follower), 60)
    set_disk(follower, "stall")
    try:
        # The follower applies many writes without its disk. If a short delay made it relay
        # before that, it would catch up again.
        for _ in range(160):
            leader.store("bulk", os.urandom(100 * 1024))
        wait_for("the follower to fall behind", lambda: relays(follower), 60)
        yield
    finally:
        set_disk(follower, None)


def test_a_follower_whose_disk_hangs_uses_another_server(cluster):
    pg, follower = start_patroni(cluster, "hang")
    path = STALE_PATHS[0] % pg.scope
    wait_for("the follower to catch up", lambda: not relays(follower), 60)

    def start_blocking_query():
        index = pg.server.request("GET", path)[1]["X-Consul-Index"]
        query = pool.submit(follower.get_json, "%s&wait=5m&index=%s" % (path, index), 60)
        assert not concurrent.futures.wait([query], 0.3).done
        return query

    with concurrent.futures.ThreadPoolExecutor() as pool:
        parked = start_blocking_query()
        with behind(follower, pg.server):
            parked.result()  # It would never see the next change.
            pg.expire(1)
            pg.lead(2)
            # The other server may be a follower too, which applies the write a moment later.
            lock = "/v1/kv/%s?stale&raw" % pg.key
            wait_for("the new holder", lambda: follower.request("GET", lock)[2] == b"m2", 10)
            assert_names_member_2(pg, follower)
            # The client's token applies.
            assert json.loads(follower.request("GET", path, token="")[2]) == []
            relayed = start_blocking_query()
        wait_for("the follower to catch up", lambda: not relays(follower), 60)
        assert [entry["Service"]["ID"] for entry in relayed.result()] == ["hang/m2"]
    assert_names_member_2(pg, follower)


def test_a_restarted_server_does_not_use_its_old_store(cluster):
    pg, follower = start_patroni(cluster, "restart")
    follower.kill()
    pg.expire(1)
    pg.lead(2)
    follower.start()
    assert wait_for("the first response", lambda: pg.listed(follower, STALE_PATHS[0]), 60) == [2]
    assert_names_member_2(pg, follower)


def test_a_relaying_server_that_loses_its_source_does_not_return_to_its_old_store(cluster):
    pg, follower = start_patroni(cluster, "lost")
    others = cluster.others(follower)
    with behind(follower, pg.server):
        pg.expire(1)
        pg.lead(2)
        wait_for("the new primary", lambda: pg.listed(follower, STALE_PATHS[0]) == [2], 10)
        # The mirror receives changes in order, so it has the new primary once it has this node.
        pg.register(3)
        wait_for("the mirror", lambda: records(follower, "lost-n3.node.consul", "A"), 60)
        for server in others:
            server.kill()
        # Nobody has queried these names, and only those of Patroni clusters are prefetched.
        assert records(follower, "lost-n1.node.consul", "A") == []
        assert records(follower, "master.lost.service.consul", "A") == ["10.0.0.2"]
        assert follower.request("GET", STALE_PATHS[0] % pg.scope, timeout=60)[0] == 500
        assert records(follower, "consul", "SOA")  # PgBouncer polls this record.
    for server in others:
        server.start()
    name = "lost-n1.node.consul"
    wait_for("the name", lambda: records(follower, name, "A"), 60)
    wait_for("the DNS port", lambda: accepts(pg.server.address, DNS_PORT), 60)
    wait_for("the name on the former leader", lambda: records(pg.server, name, "A"), 60)
    assert_names_member_2(pg, follower)
