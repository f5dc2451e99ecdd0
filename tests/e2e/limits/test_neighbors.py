"""Tests that Patroni does not suffer when another client exhausts a limit of its agent."""
import concurrent.futures
import contextlib
import http.client
import itertools
import resource
import socket
import threading

import pytest

from harness import Site, wait_for
from harness.patroni import MASTER_NAME, SCOPE
from harness.topics.doctor import finds

PATRONI = {"User-Agent": "Patroni/4.0.7 Python/3.13.5 Linux"}
FEW_CONNECTIONS = {"limits": {"http_max_conns_per_client": 10}}
NUMBERS = itertools.count()


def near_limits(server):
    """Returns the summaries of doctor's warnings about limits, as one text."""
    findings = server.get_json("/v1/operator/doctor?settle=0s", timeout=60)["Findings"] or []
    return " ".join(finding["Summary"] for finding in findings if finding["Code"] == "limit-near")


def register_until_refused(agent, checks):
    """Registers dead instances until the agent refuses one."""

    def register():
        while True:
            service = {"Name": "web", "ID": "web/%d" % next(NUMBERS), "Checks": checks}
            status, _, text = agent.request("PUT", "/v1/agent/service/register", service, 120)
            if status != 200:
                assert b"too many" in text
                return

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        for future in [pool.submit(register) for _ in range(8)]:
            future.result()


def exhaust_services(agent, _):
    register_until_refused(agent, [])


def exhaust_checks(agent, _):
    register_until_refused(agent, [{"TTL": "1h"}] * 64)


def exhaust_connections(agent, stack):
    """Leaks connections that have written a key, which no other connection may displace."""
    while True:
        connection = http.client.HTTPConnection(*agent.endpoint(), timeout=30)
        stack.callback(connection.close)
        connection.request("PUT", "/v1/kv/leak", headers={"X-Consul-Token": agent.site.token or ""})
        if b"too many concurrent connections" in connection.getresponse().read():
            return


def exhaust_watches(agent, stack):
    """Fills the share of blocking queries, and then the general one."""
    watch = "/v1/catalog/nodes?index=999999999&wait="
    head = "GET %s10m HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: %s\r\n\r\n"
    while agent.request("GET", watch + "1ms")[0] == 200:
        connection = stack.enter_context(socket.create_connection(agent.endpoint()))
        connection.sendall((head % (watch, agent.site.token or "")).encode())
    exhaust_connections(agent, stack)


def exhaust_rates(agent, stack):
    """Reads and writes as fast as possible until the test ends."""
    refused, ending = threading.Event(), threading.Event()

    def flood():
        connection = http.client.HTTPConnection(*agent.endpoint(), timeout=30)
        with contextlib.closing(connection):
            for method in itertools.cycle(("GET", "PUT")):
                connection.request(method, "/v1/kv/flood")
                if b"rate is too high" in connection.getresponse().read():
                    refused.set()
                if ending.wait(0.001):
                    return

    thread = threading.Thread(target=flood)
    thread.start()
    stack.callback(thread.join)
    stack.callback(ending.set)
    assert refused.wait(60)


AGENT_RATE = {"limits": {"rpc_rate": 20, "rpc_max_burst": 50}}
SERVER_RATES = {"limits": {"request_limits": dict(mode="enforcing", read_rate=20, write_rate=10)}}
LIMITS = {
    "services": ("services", {}, exhaust_services),
    "checks": ("checks", {}, exhaust_checks),
    "connections": ("connections", FEW_CONNECTIONS, exhaust_connections),
    "watches": ("connections", FEW_CONNECTIONS, exhaust_watches),
    "rpc_rate": ("request rates", AGENT_RATE, exhaust_rates),
    "request_limits": ("request rates", SERVER_RATES, exhaust_rates),
}


@pytest.mark.deep
@pytest.mark.unsanitized  # Under ASan, thousands of registrations exceed the time for saving one.
@pytest.mark.parametrize("limit", LIMITS)
def test_a_cluster_keeps_its_lock_and_its_name_and_fails_over(limit):
    warning, settings, exhaust = LIMITS[limit]
    with Site(1, settings) as site, contextlib.ExitStack() as stack:
        server = site.servers[0]
        cluster = site.start_patroni(2)
        old = cluster.wait_primary()

        def lock():
            return server.call("GET", "/v1/kv/service/%s/leader" % SCOPE, headers=PATRONI)

        def is_named(member, name=MASTER_NAME):
            return all(one.addresses(name) == [member.address] for one in (server, *site.agents))

        before = lock()
        exhaust(old.agent, stack)
        wait_for("the warning", lambda: warning in near_limits(server))
        # Patroni needs new connections and a new registration after this.
        (replica,) = [member for member in cluster.members if member is not old]
        replica.stop()
        # Patroni does this itself, unless its client library is too old.
        replica.agent.request("PUT", "/v1/agent/service/deregister/%s/%s" % (SCOPE, replica.name))
        exhaust(replica.agent, stack)
        replica.start()
        cluster.wait_replicas(1)
        wait_for("the replica", lambda: is_named(replica, "replica.%s.service.consul" % SCOPE))
        assert is_named(old)
        assert lock() == before

        old.stop()
        assert cluster.wait_primary(other_than=old) is replica
        wait_for("the new primary's name", lambda: is_named(replica))


@pytest.mark.parametrize("acl", [False, True])
def test_patroni_has_spare_connections_but_only_a_few(acl):
    with Site(1, FEW_CONNECTIONS, acl=acl) as site, contextlib.ExitStack() as stack:
        server = site.servers[0]
        server.store("leader", "pg1")
        exhaust_watches(server, stack)
        assert server.request("PUT", "/v1/kv/leader", "pg2", headers=PATRONI)[0] == 200
        watch = "/v1/kv/leader?index=999999999&wait=10ms"
        assert server.request("GET", watch, headers=PATRONI)[0] == 200

        def connect(_):
            connection = http.client.HTTPConnection(*server.endpoint(), timeout=30)
            stack.callback(connection.close)
            headers = PATRONI | {"X-Consul-Token": site.token or ""}
            connection.request("PUT", "/v1/kv/leader", headers=headers)
            return connection.getresponse().status

        with concurrent.futures.ThreadPoolExecutor(35) as pool:
            assert 60 <= list(pool.map(connect, range(70))).count(200) <= 64


def test_patroni_has_a_request_rate_of_its_own():
    with Site(1) as site:
        server = site.servers[0]
        server.store("leader", "pg1")
        server.extra = {"limits": {"rpc_rate": 0.001, "rpc_max_burst": 3}}
        assert server.reload()[0] == 200
        for headers in ({}, PATRONI):
            statuses = [
                server.request("GET", "/v1/kv/leader", headers=headers)[0] for _ in range(4)
            ]
            assert statuses == [200, 200, 200, 500]


def test_an_agent_registers_a_primary_although_the_servers_rates_are_used_up():
    with Site(1) as site:
        server, agent = site.servers[0], site.start_agent()
        rates = {"mode": "enforcing", "read_rate": 0.001, "write_rate": 0.001}
        server.extra = {"limits": {"request_limits": rates}}
        assert server.reload()[0] == 200
        for method in ("GET", "PUT"):
            wait_for("a refusal", lambda: agent.request(method, "/v1/kv/flood")[0] == 500)

        agent.call("PUT", "/v1/agent/service/register", {"Name": SCOPE, "Tags": ["master"]})
        for host in (server, agent):
            wait_for("the name", lambda: host.addresses(MASTER_NAME) == [agent.address], 20)


def test_doctor_warns_before_a_limit_is_reached():
    with Site(1) as site, contextlib.ExitStack() as stack:
        server = site.servers[0]
        limits = {"http_max_conns_per_client": 50, "rpc_rate": 0.001, "rpc_max_burst": 100}
        agent = site.start_agent({"limits": limits})
        assert near_limits(server) == ""

        for _ in range(80):
            assert agent.request("GET", "/v1/kv/absent")[0] == 404
        for _ in range(40):
            stack.enter_context(socket.create_connection(agent.endpoint()))
        assert agent.request("GET", "/v1/kv/absent")[0] == 404
        finds(server, "limit-near", exactly=False)
        resource.prlimit(agent.process.pid, resource.RLIMIT_NOFILE, (90, 90))
        warnings = ("request rates", "connections", "open files")
        wait_for("the warnings", lambda: all(map(near_limits(server).count, warnings)))


def test_critical_checks_do_not_displace_the_findings_of_hosts():
    with Site(1) as site:
        server = site.servers[0]
        agent = site.start_agent({"limits": {"rpc_rate": 0.001, "rpc_max_burst": 1}})
        agent.request("GET", "/v1/kv/absent")
        for node in range(33):  # A run holds 8192 findings.
            checks = [{"Name": "dead-%d" % number, "Status": "critical"} for number in range(250)]
            registration = {"Node": "app-%d" % node, "Address": "192.0.2.1", "Checks": checks}
            server.call("PUT", "/v1/catalog/register", registration)
        wait_for("the warning", lambda: "request rates" in near_limits(server))


@pytest.mark.deep
def test_a_cluster_fails_over_after_a_client_has_filled_the_state():
    with Site(1, {"limits": {"state_max_size": 4 << 20}}) as site:
        server, cluster = site.servers[0], site.start_patroni(2)
        old, number = cluster.wait_primary(), 0
        for size in (100_000, 1000, 10):
            while server.request("PUT", "/v1/kv/fill/%d" % number, "x" * size)[0] == 200:
                number += 1
        assert cluster.holder() is old
        old.stop()
        cluster.wait_dns(cluster.wait_primary(other_than=old))
        old.start()
        cluster.wait_replicas(1)
        assert server.request("PUT", "/v1/kv/fill/more", "x" * 100_000)[0] == 500
