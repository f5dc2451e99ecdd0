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

from harness import DNS_PORT, HTTP_PORT, Site, Sockets, wait_for

pytestmark = pytest.mark.default

RESTARTS = 20


class RequestLoop(threading.Thread):
    """Sends requests continuously, and records the longest response time and every failure."""

    def __init__(self, agent, send):
        super().__init__(daemon=True)
        self.agent, self.send = agent, send
        self.ending = threading.Event()
        self.responded, self.longest, self.failures = 0, 0, []

    def run(self):
        while not self.ending.is_set():
            start = time.monotonic()
            try:
                self.send(self.agent)
                self.responded += 1
            except Exception as error:  # noqa: BLE001 - any error is visible to a client
                self.failures.append("%s: %r" % (self.send.__name__, error))
            self.longest = max(self.longest, time.monotonic() - start)
            time.sleep(0.001)

    def end(self):
        self.ending.set()
        self.join(60)
        assert not self.is_alive()


def request_agent(agent):
    """Sends a request that the agent handles locally."""
    status, _, body = agent.request("GET", "/v1/agent/services", timeout=20)
    assert (status, "db" in json.loads(body)) == (200, True)


def request_server(agent):
    """Sends reads and writes, which the agent forwards, on one connection. A stopping agent must
    announce the close in a response."""
    connection = http.client.HTTPConnection(agent.address, HTTP_PORT, timeout=20)
    for method in ("PUT", "GET") * 5:
        connection.request(method, "/v1/kv/asked", "x" if method == "PUT" else None)
        response = connection.getresponse()
        response.read()
        assert response.status == 200
        if response.will_close:
            break
    connection.close()


def query_dns(agent):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(20)
        sock.connect((agent.address, DNS_PORT))
        sock.send(dns.message.make_query("db.service.consul", "A").to_wire())
        response = dns.message.from_wire(sock.recv(4096))
        assert response.rcode() == dns.rcode.NOERROR, dns.rcode.to_text(response.rcode())


@pytest.fixture(name="agent")
def client_agent():
    """A socket-activated client agent with one service that has a passing TTL check."""
    with Site(size=1) as cluster:
        agent = cluster.start_agent()
        agent.stop()
        agent.sockets = Sockets(agent.address)
        agent.start()
        agent.request(
            "PUT", "/v1/agent/service/register", json.dumps({"Name": "db", "Check": {"TTL": "1h"}})
        )
        agent.request("PUT", "/v1/agent/check/pass/service:db")
        wait_for("the service in DNS", lambda: agent.addresses("db.service.consul", 60), 60)
        yield agent
        agent.sockets.close()


def restart(agent, clients, end):
    """Repeatedly stops the agent with `end` and restarts it, waiting each time until every client
    has had several responses. Returns the clients' failures."""
    for client in clients:
        client.start()
    for _ in range(RESTARTS):
        before = [client.responded for client in clients]
        end()
        agent.start()
        wait_for(
            "answers to all", lambda: all(a.responded > b + 5 for a, b in zip(clients, before)), 60
        )
    for client in clients:
        client.end()
        print(
            "%s: %d answers, longest wait %.3f s"
            % (client.send.__name__, client.responded, client.longest)
        )
    return [failure for client in clients for failure in client.failures]


def test_no_request_fails_while_an_agent_is_upgraded(agent):
    # Known bug (patroni/patroni#879, #1588): clients get connection errors while their agent
    # restarts.
    clients = [RequestLoop(agent, send) for send in (request_agent, request_server, query_dns)]
    assert restart(agent, clients, agent.stop) == []


def test_no_connection_is_refused_when_an_agent_is_killed(agent):
    """Requests that the agent had already accepted may be lost. All others must wait for the
    restart."""
    clients = [RequestLoop(agent, send) for send in (request_agent, request_server)]
    failures = restart(agent, clients, agent.kill)
    # Errors on an established connection.
    ends = ("RemoteDisconnected", "ConnectionReset", "BrokenPipe")
    lost = [failure for failure in failures if any(end in failure for end in ends)]
    assert failures == lost and len(lost) <= 2 * RESTARTS
    query_dns(agent)
