"""Tests that a client agent responds as a server does, including while servers fail."""
import contextlib
import json
import os
import pathlib
import select
import socket
import threading
import time

import pytest

from harness import HTTP_PORT, PATIENT, SERF_PORT, Site, wait_for


@pytest.fixture(scope="module")
def cluster():
    with Site(size=3, extra=PATIENT) as started:
        for _ in range(2):
            started.start_agent()
        yield started


@pytest.fixture
def agent(cluster):
    yield cluster.agents[0]
    for server in cluster.servers + cluster.agents:
        if not server.alive():
            server.start()
    cluster.wait_leader()


def in_use(cluster, agent):
    """Returns the server to which the agent currently forwards requests."""
    name = json.loads(agent.request("GET", "/v1/agent/self")[2])["Stats"]["consul"]["server_in_use"]
    return next(server for server in cluster.servers if server.name == name)


def test_responses_equal_those_of_a_server(cluster, agent):
    server = cluster.servers[0]
    for first in (agent, server):
        other = server if first is agent else agent
        assert first.put("a/b%20c", "x" * 100000)
        for path in (
            "/v1/kv/a/b%20c",
            "/v1/kv/?recurse",
            "/v1/kv/?keys",
            "/v1/catalog/nodes",
            "/v1/status/leader",
            "/v1/kv/absent",
            "/v1/health/state/any",
            "/v1/session/list",
        ):
            one, another = (member.request("GET", path) for member in (first, other))
            assert one[0] == another[0] and one[2] == another[2], path
            assert one[1]["X-Consul-Index"] == another[1]["X-Consul-Index"], path
    status, _, body = agent.request(
        "PUT", "/v1/kv/x?acquire=11111111-2222-3333-4444-555555555555", "v"
    )
    assert status == 500 and body.startswith(
        b"invalid session"
    ), "Patroni looks at how errors begin"


def test_sessions_belong_to_the_agents_node(cluster, agent):
    session = agent.call("PUT", "/v1/session/create", {"TTL": "60s", "Checks": []})["ID"]
    assert agent.get_json("/v1/session/info/" + session)[0]["Node"] == agent.name
    assert agent.put("lock", "1", "?acquire=" + session)
    other = cluster.agents[1].call("PUT", "/v1/session/create", {"TTL": "60s"})["ID"]
    assert not cluster.agents[1].put("lock", "2", "?acquire=" + other)
    agent.call("PUT", "/v1/session/renew/" + session)
    agent.call("PUT", "/v1/session/destroy/" + session)
    assert "Session" not in agent.get_json("/v1/kv/lock")[0]


def test_services_are_registered_with_the_agents_node(cluster, agent):
    server = cluster.servers[0]
    agent.call(
        "PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80, "Check": {"TTL": "1h"}}
    )
    (entry,) = server.get_json("/v1/health/service/web")
    assert (entry["Node"]["Node"], entry["Node"]["Address"]) == (agent.name, agent.address)
    assert {check["CheckID"]: check["Status"] for check in entry["Checks"]} == {
        "serfHealth": "passing",
        "service:web": "critical",
    }
    agent.call("PUT", "/v1/agent/check/pass/service:web")
    assert len(server.get_json("/v1/health/service/web?passing")) == 1
    agent.call("PUT", "/v1/agent/service/deregister/web")
    assert server.get_json("/v1/catalog/service/web") == []


def offer(agent, role):
    agent.call(
        "PUT",
        "/v1/agent/service/register",
        {"Name": "pg", "Tags": [role], "EnableTagOverride": True},
    )


def roles(server):
    return {
        entry["Node"]: entry["ServiceTags"] for entry in server.get_json("/v1/catalog/service/pg")
    }


def test_the_newest_registration_wins_over_a_restore(cluster, agent):
    """A server's own agent reads the catalog differently, so one of each kind takes part."""
    server = cluster.servers[0]
    offer(agent, "primary")
    offer(server, "replica")
    wait_for(
        "the old roles",
        lambda: roles(server) == {agent.name: ["primary"], server.name: ["replica"]},
        30,
    )
    snapshot = server.request("GET", "/v1/snapshot")[2]
    offer(agent, "replica")
    offer(server, "primary")
    swapped = {agent.name: ["replica"], server.name: ["primary"]}
    wait_for("the new roles", lambda: roles(server) == swapped, 30)
    assert server.request("PUT", "/v1/snapshot", snapshot)[0] == 200
    wait_for("the new roles after the restore", lambda: roles(server) == swapped, 30)

    server.call(
        "PUT",
        "/v1/catalog/register",
        {
            "Node": agent.name,
            "SkipNodeUpdate": True,
            "Service": {"Service": "pg", "Tags": ["primary"], "EnableTagOverride": True},
        },
    )
    wait_for(
        "tags that were set later",
        lambda: agent.get_json("/v1/agent/services")["pg"]["Tags"] == ["primary"],
        30,
    )
    for host in (agent, server):
        host.call("PUT", "/v1/agent/service/deregister/pg")


def test_an_agent_that_cannot_sync_reports_it_in_gossip(cluster, agent):
    """The agent still hears gossip, as it does when its whole rack is cut off."""

    def unsynced():
        members = cluster.agents[1].get_json("/v1/agent/members")
        return "unsynced" in next(
            member["Tags"] for member in members if member["Name"] == agent.name
        )

    wait_for("a synced agent", lambda: not unsynced(), 30)
    for server in cluster.servers[1:]:
        server.pause()
    try:
        offer(agent, "replica")
        wait_for("the tag", unsynced, 30)
    finally:
        for server in cluster.servers[1:]:
            server.resume()
    wait_for("the end of the tag", lambda: not unsynced(), 30)
    assert roles(cluster.wait_leader()) == {agent.name: ["replica"]}
    agent.call("PUT", "/v1/agent/service/deregister/pg")


def test_no_read_fails_when_a_server_dies(cluster, agent):
    """Sends sequential requests while first the agent's server and then the leader is killed. No
    read may fail. Only a write that was in flight on the killed server may have an unknown
    outcome."""
    failures, unknown, done, stop = [], [], [0], threading.Event()

    def first():
        while not stop.is_set():
            status, _, body = agent.request("PUT", "/v1/kv/counter", str(done[0]), 60)
            if status != 200:
                unknown.append(body)
            try:
                assert agent.get_json("/v1/kv/counter?consistent", 60)
                done[0] += 1
            except Exception as error:  # pylint: disable=broad-except
                failures.append(repr(error))
                return

    thread = threading.Thread(target=first)
    thread.start()
    try:
        for victim in (lambda: in_use(cluster, agent), cluster.wait_leader):
            wait_for("some requests", lambda before=done[0]: done[0] > before + 20 or failures, 60)
            killed = victim()
            killed.kill()
            wait_for("more requests", lambda before=done[0]: done[0] > before + 20 or failures, 60)
            killed.start()
            cluster.wait_leader()
    finally:
        stop.set()
        thread.join()
    assert not failures
    assert len(unknown) <= 2
    assert set(unknown) <= {b"rpc error making call: EOF", b"leadership lost while committing log"}


def test_a_blocking_query_moves_on_to_another_server(cluster, agent):
    agent.store("watched", "1")
    index = agent.request("GET", "/v1/kv/watched")[1]["X-Consul-Index"]
    seen = []
    thread = threading.Thread(
        target=lambda: seen.append(
            agent.request("GET", "/v1/kv/watched?wait=60s&index=" + index, timeout=90)
        )
    )
    thread.start()
    # Let the query start blocking. If this is too short, the test is weaker but still passes.
    time.sleep(0.5)
    in_use(cluster, agent).kill()
    cluster.agents[1].store("watched", "2")
    thread.join()
    assert seen[0][0] == 200 and json.loads(seen[0][2])[0]["Value"] == "Mg=="


def test_an_agent_recovers_after_all_servers_restart(cluster, agent):
    agent.call("PUT", "/v1/agent/service/register", {"Name": "before"})
    for server in cluster.servers:
        server.kill()
    status, _, body = agent.request("GET", "/v1/kv/lock", timeout=90)
    assert status == 500 and body.startswith(
        (b"rpc error getting client: ", b"No known Consul servers")
    )
    agent.call("PUT", "/v1/agent/service/register", {"Name": "meanwhile"})
    agent.call("PUT", "/v1/agent/service/deregister/before")
    assert set(agent.get_json("/v1/agent/services")) == {"meanwhile"}
    for server in cluster.servers:
        server.start()
    cluster.wait_leader()
    wait_for(
        "the catalog has what was registered meanwhile",
        lambda: len(cluster.servers[0].get_json("/v1/catalog/service/meanwhile")) == 1
        and cluster.servers[0].get_json("/v1/catalog/service/before") == [],
        60,
    )
    agent.call("PUT", "/v1/agent/service/deregister/meanwhile")


def test_a_killed_agent_reloads_its_services(cluster, agent):
    agent.call("PUT", "/v1/agent/service/register", {"Name": "kept", "Check": {"TTL": "1h"}})
    agent.call("PUT", "/v1/agent/check/pass/service:kept")
    session = agent.call("PUT", "/v1/session/create", {"TTL": "60s", "Checks": []})["ID"]
    agent.kill()
    # Simulate files that a machine crash left half-written.
    for directory in ("services", "checks"):
        with open(os.path.join(agent.data_dir, directory, "torn"), "w", encoding="utf-8") as file:
            file.write('{"Name": "to')
    agent.start()
    wait_for("the agent", lambda: "kept" in agent.get_json("/v1/agent/services"), 60)
    assert agent.get_json("/v1/agent/checks")["service:kept"]["Status"] == "passing"
    assert len(agent.get_json("/v1/health/service/kept?passing")) == 1
    assert agent.get_json("/v1/session/info/" + session), "the session lives by its TTL"
    agent.call("PUT", "/v1/agent/service/deregister/kept")


@pytest.mark.unsanitized  # A build with ASan needs about as long as the limit.
def test_an_agent_starts_quickly(cluster, agent):
    """Startup must be fast, because local clients have no DNS or locks until it finishes. Time
    spent waiting for a CPU is subtracted."""
    best = 60
    for _ in range(5):
        agent.kill()
        began = time.monotonic()
        agent.start()
        while time.monotonic() < began + 60:
            try:
                agent.get_json("/v1/agent/services")
                break
            except OSError:
                time.sleep(0.002)
        took = time.monotonic() - began
        # The main thread waits for the one that writes the log, so the delays of both count.
        for thread in pathlib.Path("/proc/%d/task" % agent.process.pid).iterdir():
            with contextlib.suppress(OSError):  # A short-lived thread has ended.
                if (thread / "comm").read_text() in ("proconsul\n", "proconsul-log\n"):
                    took -= int((thread / "schedstat").read_text().split()[1]) / 1e9
        best = min(best, took)
    assert best < 0.1


@pytest.mark.parametrize("kind", ["agent", "server"])
def test_blocking_queries_do_not_delay_a_stop(cluster, agent, kind):
    """Regression test: a query without ?wait, or one that the agent serves itself, held the stop
    for 5 s and then lost its connection."""
    node = (
        agent
        if kind == "agent"
        else next(one for one in cluster.servers if one.address not in one.leader())
    )
    node.call("PUT", "/v1/agent/service/register", {"Name": "held"})
    node.store("held", "1")
    paths = [
        "/v1/kv/held?consistent=&index=999999999",
        "/v1/health/service/held?index=999999999",
        "/v1/event/list?index=" + node.request("GET", "/v1/event/list")[1]["X-Consul-Index"],
        "/v1/agent/service/held?hash=" + node.get_json("/v1/agent/service/held")["ContentHash"],
    ]
    with contextlib.ExitStack() as stack:
        clients = [
            stack.enter_context(socket.create_connection((node.address, HTTP_PORT), 60))
            for _ in paths
        ]
        for client, path in zip(clients, paths):
            client.sendall(b"GET %s HTTP/1.1\r\nHost: a\r\n\r\n" % path.encode())
        node.store("unrelated", "1")  # By now the node has read the queries.
        assert not select.select(clients, [], [], 0)[0]
        node.process.terminate()
        assert [client.recv(12) for client in clients] == [b"HTTP/1.1 200"] * len(paths)
    node.process.wait(60)


def test_an_agent_leaves_the_cluster_only_on_request(cluster):
    server = cluster.servers[0]
    agent = cluster.start_agent()

    def status():
        members = {
            member["Name"]: member["Status"] for member in server.get_json("/v1/agent/members")
        }
        return members.get(agent.name)

    wait_for("the agent is a member", lambda: status() == 1, 60)
    assert agent.stop() == 1, "SIGTERM does not make it leave"
    assert status() in (1, 4)
    agent.start()
    wait_for(
        "the agent is back",
        lambda: agent.get_json("/v1/kv/?keys") is not None and status() == 1,
        60,
    )
    agent.leave()
    wait_for("the agent has left", lambda: status() in (3, None), 60)
    wait_for(
        "its node is gone",
        lambda: (server.get_json("/v1/catalog/node/" + agent.name) or {}).get("Node") is None,
        60,
    )
    assert (
        agent.log().count("Synced node info") <= 3
    ), "it must not come back as long as the agent runs"


def test_connections_to_the_server_port_leave_from_bind_addr():
    """The servers accept only the members' addresses. Without an explicit bind, the kernel would
    choose 127.0.0.1 as the source."""
    cluster = Site(size=3, extra=dict(PATIENT))
    cluster.extra["rpc_allowed_cidrs"] = [cluster.network + "0/24"]
    with cluster:
        cluster.start_agent().store("a", "1")


def test_gossip_connections_leave_from_bind_addr(cluster, agent):
    with socket.create_server((cluster.network + "200", SERF_PORT)) as listener:
        listener.settimeout(60)
        join = threading.Thread(
            target=agent.request, args=("PUT", "/v1/agent/join/" + listener.getsockname()[0])
        )
        join.start()
        connection, (source, _) = listener.accept()
        connection.close()
        join.join()
    assert source == agent.address


@pytest.mark.deep
def test_events_and_registrations_need_no_leader():
    with Site(2, {"performance": {"rpc_hold_timeout": "1s"}}) as site:
        server, other = site.servers
        client = site.start_agent()
        other.kill()
        wait_for("no leader", lambda: not server.leader())
        for sender, receiver in ((client, server), (server, client)):
            sender.call("PUT", "/v1/event/fire/" + sender.name)
            wait_for("the event", lambda: receiver.get_json("/v1/event/list?name=" + sender.name))
            sender.call("PUT", "/v1/agent/service/register", {"Name": "late"})
        other.start()
        wait_for("the catalog", lambda: len(server.get_json("/v1/catalog/service/late")) == 2)


@pytest.mark.deep
def test_only_a_ttl_check_keeps_its_status_if_its_node_has_failed_meanwhile():
    """The listener never responds, so the HTTP check gets no result."""
    with Site(1) as site, socket.create_server(("127.0.0.1", 0)) as listener:
        server, client = site.servers[0], site.start_agent()
        url = "http://%s:%d/" % listener.getsockname()
        checks = {"ttl": {"TTL": "1h"}, "http": {"HTTP": url, "Interval": "1h", "Timeout": "1h"}}
        for name, check in checks.items():
            service = {"Name": name, "Check": check | {"Status": "passing"}}
            client.call("PUT", "/v1/agent/service/register", service)
        client.call("PUT", "/v1/agent/check/pass/service:ttl")

        def named():
            return {name for name in checks if server.addresses(name + ".service.consul")}

        wait_for("both names", lambda: named() == {"ttl", "http"})
        client.stop()
        wait_for("the failure", lambda: not named(), 120)
        client.start()
        site.wait_members()
        assert named() == {"ttl"}


def test_start_join_is_repeated_until_it_succeeds():
    with Site(1) as site:
        server = site.servers[0]
        server.stop()
        client = site.start_agent(
            {"retry_join": None, "start_join": [server.address]}, settled=False
        )
        wait_for("the failure", lambda: "cannot join" in client.log())
        server.start()
        client.store("joined", "1")


@pytest.mark.deep
def test_another_host_gets_the_name_of_one_that_is_down():
    with Site(1) as site:
        server, old = site.servers[0], site.start_agent()
        old.kill()
        new = site.start_agent({"node_name": old.name}, settled=False)
        wait_for("the refusal", lambda: "its name is taken" in server.log())
        name = old.name + ".node.consul"
        wait_for("the new address", lambda: server.addresses(name) == [new.address], 180)
        new.store("joined", "1")


@pytest.mark.deep
def test_an_agent_moves_to_another_site_with_its_retry_join():
    with Site(1) as first, Site(1) as second:
        client = first.start_agent()
        client.store("site", "first")
        saved = pathlib.Path(client.data_dir, "serf", "local.snapshot")
        wait_for("the saved cluster ID", lambda: "# cluster:" in saved.read_text())
        client.stop()
        second.servers[0].store("site", "second")
        client.extra["retry_join"] = [second.servers[0].address]
        client.start()
        wait_for("the move", lambda: "this agent has moved to another cluster" in client.log())
        wait_for("a read", lambda: client.request("GET", "/v1/kv/site?raw")[2] == b"second")
        for site in (first, second):
            members = site.servers[0].get_json("/v1/agent/members")
            assert len(members) == 2
