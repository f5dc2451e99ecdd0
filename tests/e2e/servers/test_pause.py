"""Tests servers that are paused with SIGSTOP. A pause must not cause stale reads, end sessions,
fail checks or count against the disk."""
import base64
import itertools
import json
import os
import random
import socket
import threading
import time

import pytest

from harness import BINARY, HTTP_PORT, PATIENT, Agent, Site, run_program, wait_for
from harness.topics import shims
from harness.topics.pauses import StandIn, paused, retrying

HANDS_OVER = "transferring leadership because this server is paused again and again"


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


@pytest.mark.deep
def test_a_client_that_stutters_with_the_leader_keeps_its_session():
    """The session would usually end after 20 s, but its client has hardly run. Others renew."""
    dice = random.Random(1)
    with Site(1) as site:
        server = site.servers[0]
        slow, quick = (server.create_session(TTL="10s", Checks=[]) for _ in range(2))
        for _ in range(20):
            with paused(server):
                time.sleep(dice.uniform(1.1, 3))
            server.call("PUT", "/v1/session/renew/" + quick)
        server.call("PUT", "/v1/session/renew/" + slow)


@pytest.mark.deep
def stutter(*servers):
    with paused(*servers):
        time.sleep(1.1)
    time.sleep(0.1)


def test_a_stuttering_leader_hands_over_and_an_abandoned_lock_expires():
    """Each pause is too short for an election, and extends all sessions. Regression test: the lock
    of a dead primary lasted for as long as the pauses, although the other servers were idle."""
    with Site(3, PATIENT) as site:
        leader = site.wait_leader()
        other = site.others(leader)[0]
        session = other.create_session(TTL="10s", Checks=[], Behavior="delete")
        assert other.put("service/shop/leader", "db-1", "?acquire=" + session)

        def has_expired():
            stutter(leader)
            return other.request("GET", "/v1/kv/service/shop/leader?stale")[0] == 404

        wait_for("the end of the lock", has_expired, 90)
        assert HANDS_OVER in leader.log()


@pytest.mark.deep
def test_a_stuttering_leader_stays_if_its_followers_are_starved_alike():
    with Site(3, PATIENT) as site:
        leader = site.wait_leader()
        session = leader.create_session(TTL="10s", Checks=[])
        for _ in range(20):
            stutter(*site.servers)
        assert site.wait_leader() is leader and HANDS_OVER not in leader.log()
        assert leader.request("PUT", "/v1/session/renew/" + session)[0] == 200


def test_results_that_arrive_during_a_pause_fail_no_check(tmp_path):
    with Site(1, {"enable_script_checks": True}) as site:
        agent = site.start_agent()
        primary = StandIn(agent, "primary")
        primary.wait_named(agent)
        script = "cd %s; touch begun; until [ -e paused ]; do sleep 0.1; done" % tmp_path
        for check in (
            {"Name": "script", "Args": ["sh", "-c", script], "Interval": "1s", "Timeout": "10s"},
            {"Name": "updated", "TTL": "10s"},
            {"Name": "abandoned", "TTL": "10s"},
        ):
            agent.call("PUT", "/v1/agent/check/register", check | {"Status": "passing"})
        asked, stopped = threading.Event(), threading.Event()
        primary.on_request = lambda: (asked.set(), stopped.wait(10))
        wait_for("the checks to run", lambda: asked.is_set() and (tmp_path / "begun").exists())
        with paused(agent):
            stopped.set()
            (tmp_path / "paused").touch()
            update = query_while_stopped(agent, "PUT /v1/agent/check/pass/updated")
            time.sleep(11)
        assert response_of(update)[0] == 200
        wait_for("the expiry", lambda: "now critical: check=abandoned" in agent.log())
        assert agent.log().count("now critical") == 1


@pytest.mark.deep
@pytest.mark.parametrize("pause_s, run_s", [(0.195, 0.005), (0.7, 0.05)])
def test_a_throttled_server_blames_its_disk_only_if_that_stalls(pause_s, run_s):
    def throttle():
        with paused(server):
            time.sleep(pause_s)

    with Site(1, prepare=shims.preload_disk) as site:
        server = site.servers[0]
        shims.set_disk(server, "delay 10")
        with retrying(lambda: server.put("key", "value"), 0.01), retrying(throttle, run_s):
            time.sleep(20)
            assert "the disk of the Raft log" not in server.log()
            shims.set_disk(server, "stall")
            wait_for("the report", lambda: "Raft log has not responded" in server.log(), 30)
            shims.set_disk(server, "delay 0")
