"""Tests servers that are paused with SIGSTOP. A pause must not cause stale reads or end
sessions."""
import base64
import itertools
import json
import os
import socket
import time

import pytest

from harness import BINARY, HTTP_PORT, PATIENT, Agent, Site, run_program


def query_while_stopped(server, request):
    """Sends a request that stays queued in the paused server's socket. Returns the connection."""
    connection = socket.create_connection((server.address, HTTP_PORT), timeout=60)
    connection.sendall(
        (
            "%s HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n\r\n" % request
        ).encode()
    )
    return connection


def response_of(connection):
    with connection, connection.makefile("rb") as file:
        data = file.read()
    head, _, body = data.partition(b"\r\n\r\n")
    return int(head.split()[1]), body


def value_of(body):
    return base64.b64decode(json.loads(body)[0]["Value"]).decode()


@pytest.mark.parametrize("cut_off", [True, False])
def test_a_paused_leader_never_returns_an_old_value(cut_off):
    """A leader that is also cut off cannot learn of its successor, so only its lease stops it."""
    settings = {"performance": {"raft_multiplier": 1, "rpc_hold_timeout": "1s"}}
    with Site(3, settings, namespaces=True) as cluster:
        cluster.servers[0].store("k", "old")
        cluster.wait_equal()
        leader = cluster.wait_leader()
        others = cluster.others(leader)
        leader.pause()
        if cut_off:
            leader.host.filter(*("ip saddr %s drop" % other.address for other in others))
        others[0].store("k", "new")
        waiting = [
            query_while_stopped(leader, "GET /v1/kv/k" + query)
            for query in ["", "?consistent"] * 10
        ]
        leader.resume()
        for connection in waiting:
            status, body = response_of(connection)
            assert status in (200, 500), body
            assert status == 500 or value_of(body) == "new"
        leader.host.filter()


def test_a_renewal_that_waits_in_a_stopped_server_saves_its_session():
    with Site(size=1) as cluster:
        server = cluster.servers[0]
        session = server.create_session(TTL="10s", Checks=[])
        server.pause()
        time.sleep(22)  # More than twice the TTL.
        waiting = query_while_stopped(server, "PUT /v1/session/renew/" + session)
        server.resume()
        status, body = response_of(waiting)
        assert status == 200, body
        assert server.get_json("/v1/session/info/" + session)


def test_sessions_that_are_renewed_elsewhere_outlive_a_stopped_leader():
    # Let a renewal wait until a new leader is elected.
    with Site(
        size=3, extra={"performance": {"raft_multiplier": 1, "rpc_hold_timeout": "25s"}}
    ) as cluster:
        leader = cluster.wait_leader()
        session = leader.create_session(TTL="10s", Checks=[])
        other = cluster.others(leader)[0]
        leader.pause()
        end = time.monotonic() + 25  # More than twice the TTL.
        while time.monotonic() < end:
            status, _, body = other.request("PUT", "/v1/session/renew/" + session)
            assert status == 200, body
            time.sleep(5)
        leader.resume()
        for _ in range(5):
            assert other.get_json("/v1/session/info/" + session)
            time.sleep(1)


def test_a_busy_leader_continues_without_any_two_followers():
    """The leader replicates eagerly only to the two fastest followers. If any two followers are
    paused, the others must take over without missing an entry."""
    with Site(5, PATIENT) as cluster:
        leader = cluster.wait_leader()
        program = os.path.join(os.path.dirname(BINARY), "tests", "bench_clients")
        clients = [program, leader.address, str(HTTP_PORT), "16", "200", "100"]
        for pair in itertools.combinations(cluster.others(leader), 2):
            for change in (Agent.pause, Agent.resume):
                for server in pair:
                    change(server)
                run_program(clients, timeout=60, check=True)
                assert leader.get_json("/v1/kv/bench/put/0-1?consistent")
        cluster.wait_equal()
