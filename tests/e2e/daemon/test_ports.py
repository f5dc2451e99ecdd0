"""Tests that no other user can share an agent's ports, and that doctor reports one who came first.

systemd sets SO_REUSEADDR on each socket that it opens. For UDP, Linux then lets every user bind the
same address, and delivers the queries to the newest socket. The agent clears that option."""
import contextlib
import pwd
import select
import socket

import dns.message
import pytest

from harness import DNS_PORT, Site, Sockets, wait_for
from harness.topics.access import REUSE_ADDRESS, bind_as_nobody, open_ports, ways_to_bind
from harness.topics.doctor import findings

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
V6_ONLY = (socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)


def add_server(site, ip, inherits):
    """Returns a server that has not started, and whose clients use `ip`."""
    server = site.add_server({"client_addr": ip, "bootstrap_expect": 1})
    server.client_address = "127.0.0.1"
    if inherits:
        with server.host.inside():
            server.sockets = site.cleanup.enter_context(contextlib.closing(Sockets(ip)))
    return server


def start(server):
    server.start()
    server.site.wait_leader()
    wait_for("the name", lambda: server.addresses("consul.service.consul") == [server.address])


@pytest.mark.parametrize("inherits", [True, False], ids=["inherited", "own"])
@pytest.mark.parametrize("ip", ["127.0.0.1", "0.0.0.0", "::"])
def test_another_user_cannot_bind_any_port_of_an_agent(ip, inherits):
    with Site(0, namespaces=True, tls=True) as site:
        server = add_server(site, ip, inherits)
        server.ports |= {"serf_wan": 8302, "https": 8501}
        start(server)
        assert ("Serving dns on the service manager's socket" in server.log()) == inherits
        with server.host.inside():
            ports = open_ports()
            assert {(kind, port) for kind, _, port in ports} == {
                *((TCP, port) for port in (8300, 8301, 8302, 8500, 8501, 8600)),
                *((UDP, port) for port in (8301, 8302, 8600)),
            }
            for kind, address, port in ports:
                assert not ways_to_bind(kind, address, port), (kind, address, port)
            if ip == "::":  # Such a socket also serves IPv4.
                assert not ways_to_bind(UDP, "0.0.0.0", DNS_PORT)
        assert "port-shared" not in findings(server)
        if inherits:
            options = [one.getsockopt(*REUSE_ADDRESS[:2]) for one in server.sockets.sockets]
            assert options == [1, 1, 0]  # TCP needs the option after a restart.


# The address and the options of another socket, and the agent's addresses that it competes with.
OTHERS = [
    ("127.0.0.1", [], "127.0.0.1 0.0.0.0 ::"),
    ("127.0.0.53", [], "0.0.0.0 ::"),
    ("0.0.0.0", [], "127.0.0.1 0.0.0.0 ::"),
    ("::ffff:127.0.0.1", [], "127.0.0.1 0.0.0.0 ::"),
    ("::ffff:127.0.0.53", [], "0.0.0.0 ::"),
    ("::ffff:0.0.0.0", [], "127.0.0.1 0.0.0.0 ::"),
    ("::", [], "127.0.0.1 0.0.0.0 ::"),
    ("::", [V6_ONLY], "::"),
    ("::1", [], "::"),
]


@pytest.mark.parametrize("ip", ["127.0.0.1", "0.0.0.0", "::"])
def test_doctor_reports_exactly_the_sockets_that_compete_for_the_dns_port(ip):
    with Site(0, namespaces=True) as site:
        server = add_server(site, ip, inherits=True)
        start(server)
        for address, options, rivals in OTHERS:
            # This restores the socket as it was before the agent started.
            server.sockets.sockets[-1].setsockopt(*REUSE_ADDRESS)
            with server.host.inside():
                with bind_as_nobody(UDP, address, DNS_PORT, [REUSE_ADDRESS, *options]):
                    reported = "port-shared" in findings(server)
            assert reported == (ip in rivals.split()), (address, options)
        with server.host.inside(), bind_as_nobody(UDP, ip, DNS_PORT + 1, []):
            assert "port-shared" not in findings(server)


def test_doctor_does_not_report_the_sockets_that_the_agent_opens_beside_an_inherited_one():
    with Site(0, namespaces=True) as site:
        server = add_server(site, "127.0.0.1", inherits=True)
        server.extra["addresses"] = {"dns": "127.0.0.1 127.0.0.2 ::"}
        start(server)
        with server.host.inside():
            assert {(UDP, "127.0.0.2", DNS_PORT), (UDP, "::", DNS_PORT)} <= open_ports()
        assert "port-shared" not in findings(server)


def test_a_program_that_came_first_gets_the_queries_until_it_is_stopped():
    text = "A program of user %d has also bound 127.0.0.1 port 8600" % pwd.getpwnam("nobody").pw_uid
    query = dns.message.make_query("consul.service.consul", "A").to_wire()
    with Site(0, namespaces=True) as site, contextlib.ExitStack() as stack:
        server = add_server(site, "127.0.0.1", inherits=True)
        with server.host.inside():
            other = stack.enter_context(bind_as_nobody(UDP, "127.0.0.1", DNS_PORT, [REUSE_ADDRESS]))
            # The kernel needs several messages to list these.
            for number in range(2, 250):
                stack.enter_context(bind_as_nobody(UDP, "127.0.0.%d" % number, DNS_PORT, []))
            client = stack.enter_context(socket.socket(socket.AF_INET, UDP))
        server.start()
        site.wait_leader()
        wait_for("the error", lambda: text in server.log())
        finding = findings(server)["port-shared"]
        assert finding["Severity"] == "critical" and text in finding["Advice"]
        client.sendto(query, ("127.0.0.1", DNS_PORT))
        assert select.select([other], [], [], 30)[0] and other.recv(512) == query
        other.close()
        assert "port-shared" not in findings(server)
        wait_for("the name", lambda: server.addresses("consul.service.consul") == [server.address])
        with server.host.inside():
            assert not ways_to_bind(UDP, "127.0.0.1", DNS_PORT)
