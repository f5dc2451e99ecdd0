"""Tests restarts of an agent with socket activation. The service manager holds the sockets, so
clients wait during a restart instead of being refused."""
import http.client
import json
import socket
import threading
import time

import dns.message
import dns.rcode
import pytest

from cluster import DNS_PORT, HTTP_PORT, Cluster, Sockets, wait_for

RESTARTS = 20


class Asker(threading.Thread):
    """Sends requests continuously, and records the longest response time and every failure."""

    def __init__(self, agent, ask):
        super().__init__(daemon=True)
        self.agent, self.ask = agent, ask
        self.ending = threading.Event()
        self.answered, self.longest, self.failures = 0, 0, []

    def run(self):
        while not self.ending.is_set():
            start = time.monotonic()
            try:
                self.ask(self.agent)
                self.answered += 1
            except Exception as error:  # noqa: BLE001 - any error is visible to a client
                self.failures.append("%s: %r" % (self.ask.__name__, error))
            self.longest = max(self.longest, time.monotonic() - start)
            time.sleep(0.001)

    def end(self):
        self.ending.set()
        self.join(60)
        assert not self.is_alive()


def ask_agent(agent):
    """Sends a request that the agent handles locally."""
    status, _, body = agent.request("GET", "/v1/agent/services", timeout=20)
    assert (status, "db" in json.loads(body)) == (200, True)


def ask_server(agent):
    """Sends reads and writes, which the agent forwards, on one connection. A stopping agent must
    announce the close in a response."""
    connection = http.client.HTTPConnection(agent.address, HTTP_PORT, timeout=20)
    for method in ("PUT", "GET") * 5:
        connection.request(method, "/v1/kv/asked", "x" if method == "PUT" else None)
        answer = connection.getresponse()
        answer.read()
        assert answer.status == 200
        if answer.will_close:
            break
    connection.close()


def ask_dns(agent):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asked:
        asked.settimeout(20)
        asked.connect((agent.address, DNS_PORT))
        asked.send(dns.message.make_query("db.service.consul", "A").to_wire())
        answer = dns.message.from_wire(asked.recv(4096))
        assert answer.rcode() == dns.rcode.NOERROR, dns.rcode.to_text(answer.rcode())


@pytest.fixture(name="agent")
def client_agent():
    """A socket-activated client agent with one service that has a passing TTL check."""
    with Cluster(size=1) as cluster:
        cluster.wait_members()
        agent = cluster.start_agent()
        wait_for("the agent", lambda: agent.request("GET", "/v1/agent/services")[0] == 200, 60)
        agent.stop()
        agent.sockets = Sockets(agent.address)
        agent.start()
        agent.request("PUT", "/v1/agent/service/register", json.dumps({"Name": "db", "Check": {"TTL": "1h"}}))
        agent.request("PUT", "/v1/agent/check/pass/service:db")
        wait_for("the service in DNS", lambda: ask_dns(agent) is None, 60)
        yield agent
        agent.sockets.close()


def restart(agent, askers, end):
    """Repeatedly stops the agent with `end` and restarts it, waiting each time until every client
    has had several responses. Returns the clients' failures."""
    for asker in askers:
        asker.start()
    for _ in range(RESTARTS):
        before = [asker.answered for asker in askers]
        end()
        agent.start()
        wait_for("answers to all", lambda: all(a.answered > b + 5 for a, b in zip(askers, before)), 60)
    for asker in askers:
        asker.end()
        print("%s: %d answers, longest wait %.3f s" % (asker.ask.__name__, asker.answered, asker.longest))
    return [failure for asker in askers for failure in asker.failures]


def test_no_request_fails_while_an_agent_is_upgraded(agent):
    askers = [Asker(agent, ask) for ask in (ask_agent, ask_server, ask_dns)]
    assert restart(agent, askers, agent.stop) == []


def test_no_connection_is_refused_when_an_agent_is_killed(agent):
    """Requests that the agent had already accepted may be lost. All others must wait for the
    restart."""
    askers = [Asker(agent, ask) for ask in (ask_agent, ask_server)]
    failures = restart(agent, askers, agent.kill)
    # Errors on an established connection.
    ends = ("RemoteDisconnected", "ConnectionReset", "BrokenPipe")
    lost = [failure for failure in failures if any(end in failure for end in ends)]
    assert failures == lost and len(lost) <= 2 * RESTARTS
    ask_dns(agent)
