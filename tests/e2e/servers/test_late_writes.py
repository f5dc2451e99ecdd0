"""Tests requests that outlive their client's interest in them. A write that has failed must not
undo a later one, and a read must end."""
import concurrent.futures
import re
import socket
import time

import pytest

from harness import PATIENT, Site, setting_up, wait_for
from harness.topics.federation import Federation
from harness.topics.pauses import paused
from harness.topics.raft import leader_besides
from harness.waiting import TRANSIENT_ERRORS

PAUSE_S = 2.5  # An agent notices a pause of this length, whenever it begins.


def used_follower(agent):
    """Returns the server that a client agent uses, after making sure that it is not the leader."""

    def used():
        agent.store("warm", "up")
        name = re.findall(r"using server: name=(\S+)", agent.log())[-1]
        return next(server for server in agent.site.servers if server.name == name)

    def follower():
        leader_besides(agent.site, used())
        server = used()
        return server if agent.site.wait_leader() is not server else None

    return wait_for("a follower that the agent uses", follower)


def drain(agent):
    """Returns once the writes that were waiting in the agent's sockets have had their turn."""
    for number in range(3):
        agent.store("drain", str(number))


@pytest.mark.parametrize("ending", ["client-gives-up", "agent-gives-up", "agent-restarts"])
def test_a_failed_write_does_not_undo_a_later_one(ending):
    """The first write waits in a paused server's socket."""
    with Site(3, PATIENT) as site:
        with setting_up():
            agent = site.start_agent()
            session = agent.create_session(TTL="600s", Checks=[], LockDelay="0s")
            server = used_follower(agent)

        with paused(server):
            with pytest.raises(TRANSIENT_ERRORS):
                timeout = 30 if ending == "agent-gives-up" else 0.5
                agent.put("lock", "failed", "?acquire=" + session, timeout=timeout)
            if ending == "agent-restarts":
                agent.kill()
                agent.start()
            wait_for("another server", lambda: agent.get_json("/v1/kv/warm"))
            agent.store("lock", "later")
        drain(server)
        assert agent.request("GET", "/v1/kv/lock?raw")[2] == b"later", "the later write is undone"
        assert "Session" not in agent.get_json("/v1/kv/lock")[0]


def test_a_failed_write_does_not_undo_a_later_one_in_another_datacenter():
    with Federation({"dc1": 1, "dc2": 3}, {"gossip_wan": {}}, links=False) as sites:
        with setting_up():
            agent, router = sites["dc1"].start_agent(), sites["dc1"].servers[0]
            wait_for("the other datacenter", lambda: agent.put("key", "first", "?dc=dc2"))
            name = re.findall(r"agent.router: using server: name=(\S+)\.dc2", router.log())[-1]
            server = next(server for server in sites["dc2"].servers if server.name == name)
            leader_besides(sites["dc2"], server)

        with paused(server):
            with pytest.raises(TRANSIENT_ERRORS):
                agent.put("key", "failed", "?dc=dc2", timeout=0.5)
            wait_for("another server", lambda: agent.get_json("/v1/kv/key?dc=dc2"))
            wait_for("the later write", lambda: agent.put("key", "later", "?dc=dc2"))
        wait_for("the end of the first write", lambda: "the write was cancelled" in server.log())
        assert agent.request("GET", "/v1/kv/key?raw&dc=dc2")[2] == b"later"


def test_an_abandoned_restore_does_not_undo_a_later_write():
    with Site(3, PATIENT) as site:
        with setting_up():
            agent = site.start_agent()
            agent.store("key", "saved")
            snapshot = agent.request("GET", "/v1/snapshot")[2]
            server = used_follower(agent)

        with paused(server):
            with pytest.raises(TRANSIENT_ERRORS):
                agent.request("PUT", "/v1/snapshot", snapshot, timeout=0.5)
            wait_for("another server", lambda: agent.get_json("/v1/kv/warm"))
            agent.store("key", "later")
        wait_for("the end of the restore", lambda: "the write was cancelled" in server.log())
        assert agent.request("GET", "/v1/kv/key?raw")[2] == b"later"


def send_write(connection, key, size=1):
    head = "PUT /v1/kv/%s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % (key, size)
    connection.sendall(head.encode() + b"v" * size)


def status_of(connection):
    with connection, connection.makefile("rb") as file:
        return int(file.readline().split()[1])


@pytest.mark.parametrize("role", ["server", "client"])
def test_a_paused_agent_drops_only_the_writes_whose_connections_were_closed(role, tmp_path):
    def listen(agent):
        addresses = "%s unix://%s" % (agent.endpoint()[0], tmp_path / agent.name)
        agent.extra["addresses"] = {"http": addresses}

    with Site(1, prepare=listen) as site:
        agent = site.start_agent() if role == "client" else site.servers[0]
        agent.store("first", "v")

        def connect(unix=False):
            connection = socket.socket(socket.AF_UNIX if unix else socket.AF_INET)
            connection.settimeout(30)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)
            connection.connect(str(tmp_path / agent.name) if unix else agent.endpoint())
            return connection

        established = connect()
        with paused(agent):
            for connection, key, size in (
                (established, "established", 1),
                (connect(), "new", 1),
                (connect(), "large", 150_000),
                (connect(unix=True), "unix", 1),
            ):
                with connection:
                    send_write(connection, "closed/" + key, size)
            waiting = connect()
            send_write(waiting, "waiting")
            time.sleep(PAUSE_S)
        assert status_of(waiting) == 200
        drain(agent)
        for unix in (False, True):
            ordinary = connect(unix)
            send_write(ordinary, "half-closed")
            ordinary.shutdown(socket.SHUT_WR)
            assert status_of(ordinary) == 200
        assert agent.request("GET", "/v1/kv/closed/?keys")[::2] == (404, b"")


@pytest.mark.parametrize("query", ["", "?index=1000000&wait=10m"], ids=["plain", "blocking"])
def test_a_read_ends_while_the_last_server_keeps_restarting(query):
    """Each restart breaks an attempt before the server's own rpc_hold_timeout of 7 s has passed."""
    with Site(3) as site:
        with setting_up():
            agent = site.start_agent()
            agent.store("key", "value")
        last, *others = site.servers
        for server in others:
            server.kill()
        wait_for("the loss of the leader", lambda: not last.leader())

        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            reading = pool.submit(agent.request, "GET", "/v1/kv/key" + query, timeout=40)
            while not concurrent.futures.wait([reading], 3).done:
                last.kill()
                last.start()
        assert reading.result()[0] == 500
