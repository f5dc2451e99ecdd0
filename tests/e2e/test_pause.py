"""Tests servers that are paused with SIGSTOP. A pause must not cause stale reads or end
sessions."""
import base64
import itertools
import json
import os
import socket
import subprocess
import time

from cluster import BINARY, HTTP_PORT, PATIENT, Cluster, Server, wait_for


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
    data = b""
    with connection:
        while True:
            part = connection.recv(65536)
            if not part:
                break
            data += part
    head, _, body = data.partition(b"\r\n\r\n")
    return int(head.split()[1]), body


def value_of(body):
    return base64.b64decode(json.loads(body)[0]["Value"]).decode()


def create_session(server, ttl):
    status, _, body = server.request(
        "PUT", "/v1/session/create", json.dumps({"TTL": ttl, "Checks": []})
    )
    assert status == 200, body
    return json.loads(body)["ID"]


def test_a_paused_leader_never_returns_an_old_value():
    with Cluster(size=3) as cluster:
        for iteration in range(3):
            leader = cluster.wait_leader()
            leader.store("k", "old-%d" % iteration)
            leader.pause()
            others = [server for server in cluster.servers if server is not leader]
            wait_for(
                "a write through the others", lambda: others[0].put("k", "new-%d" % iteration), 60
            )
            time.sleep(3)
            waiting = [
                query_while_stopped(leader, "GET /v1/kv/k" + query)
                for query in ["", "?consistent"] * 10
            ]
            leader.resume()
            for connection in waiting:
                status, body = response_of(connection)
                assert status in (200, 500), body
                assert status == 500 or value_of(body) == "new-%d" % iteration


def test_a_renewal_that_waits_in_a_stopped_server_saves_its_session():
    with Cluster(size=1) as cluster:
        server = cluster.servers[0]
        cluster.wait_members()
        session = create_session(server, "10s")
        server.pause()
        time.sleep(22)  # More than twice the TTL.
        waiting = query_while_stopped(server, "PUT /v1/session/renew/" + session)
        server.resume()
        status, body = response_of(waiting)
        assert status == 200, body
        assert server.get_json("/v1/session/info/" + session)


def test_sessions_that_are_renewed_elsewhere_outlive_a_stopped_leader():
    # Let a renewal wait until a new leader is elected.
    with Cluster(
        size=3, extra={"performance": {"raft_multiplier": 1, "rpc_hold_timeout": "25s"}}
    ) as cluster:
        leader = cluster.wait_leader()
        cluster.wait_members()
        session = create_session(leader, "10s")
        other = [server for server in cluster.servers if server is not leader][0]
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
    with Cluster(5, PATIENT) as cluster:
        leader = cluster.wait_leader()
        clients = [
            os.path.join(os.path.dirname(BINARY), "tests", "bench_clients"),
            leader.address,
            str(HTTP_PORT),
            "16",
            "200",
            "put",
            "100",
            "1",
        ]
        for pair in itertools.combinations(
            [server for server in cluster.servers if server is not leader], 2
        ):
            for change in (Server.pause, Server.resume):
                for server in pair:
                    change(server)
                subprocess.run(clients, timeout=60, check=True)
                assert leader.get_json("/v1/kv/bench/put/0-1?consistent")
        cluster.wait_equal()
