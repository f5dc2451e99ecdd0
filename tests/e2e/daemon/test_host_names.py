"""Tests that each part of the program resolves host names, and that a silent name server harms no
other part. tests/unit/server/net/test_server_resolve.c tests the rules of a lookup."""
import concurrent.futures
import json
import pathlib
import socket

import dns.message
import dns.query
import dns.rcode
import pytest

from harness import BINARY, DNS_PORT, HTTP_PORT, Site, run_program, wait_for
from harness.topics.name_server import name_server, use_resolv_conf, with_resolv_conf
from harness.topics.patroni_records import MemberRecords, clusters


@pytest.fixture(name="site", scope="module")
def build_site():
    """Yields two servers that know each other only by name, the zone, and a statsd receiver."""
    cluster = Site(2, prepare=use_resolv_conf)
    zone = {server.name + ".site.example": server.address for server in cluster.servers}
    zone.update(
        {
            "statsd.site.example": "127.0.0.1",
            "recursor.site.example": cluster.network + "53",
            "www.example": "192.0.2.1",
        }
    )
    with name_server(cluster, zone), socket.socket(type=socket.SOCK_DGRAM) as statsd:
        statsd.bind(("127.0.0.1", 0))
        statsd.settimeout(60)
        cluster.extra = {
            "retry_join": [server.name for server in cluster.servers],
            "recursors": ["recursor"],
            "telemetry": {"statsd_address": "statsd:%d" % statsd.getsockname()[1]},
        }
        with cluster:
            yield cluster, zone, statsd


def test_a_join_resolves_its_address(site):
    first, second = site[0].servers
    assert first.request("PUT", "/v1/agent/join/" + second.name)[0] == 200
    status, _, body = first.request("PUT", "/v1/agent/join/missing")
    assert status == 500 and b"Failed to resolve missing: lookup missing: no such host" in body


def test_a_check_follows_the_record_of_its_target(site):
    cluster, zone, _ = site
    server = cluster.servers[0]

    def wait_for_output(text):
        wait_for(text, lambda: text in server.get_json("/v1/agent/checks")["db"]["Output"], 30)

    check = {"Name": "db", "TCP": "db:%d" % HTTP_PORT, "Interval": "1s"}
    assert server.request("PUT", "/v1/agent/check/register", json.dumps(check))[0] == 200
    wait_for_output("dial tcp: lookup db: no such host")
    zone["db.site.example"] = server.address
    wait_for_output("Success")
    zone["db.site.example"] = cluster.network + "99"
    wait_for_output("dial tcp %s99:%d: connect: connection refused" % (cluster.network, HTTP_PORT))


def test_a_recursor_is_resolved(site):
    def response():
        return dns.query.udp(
            dns.message.make_query("www.example", "A"), site[0].servers[0].address, 30, DNS_PORT
        ).answer

    assert wait_for("an answer", response, 30)[0][0].address == "192.0.2.1"


def test_the_statsd_receiver_is_resolved(site):
    assert b"consul." in site[2].recv(65536)


def test_commands_resolve_their_addresses(site):
    def run(*arguments):
        done = run_program([*with_resolv_conf(site[0]), BINARY, *arguments])
        return done.stdout + done.stderr

    assert "server-2" in run("members", "-http-addr=server-1:%d" % HTTP_PORT)
    assert "dial tcp: lookup missing: no such host" in run(
        "members", "-http-addr=missing:%d" % HTTP_PORT
    )
    assert "invalid port" in run("members", "-http-addr=server-1:65536")
    assert "Port %d on server-1 is open" % HTTP_PORT in run(
        "troubleshoot", "ports", "-host=server-1", "-ports=%d" % HTTP_PORT
    )


def test_a_silent_name_server_delays_neither_other_lookups_nor_a_shutdown():
    names = [
        "%s.example" % name
        for name in (
            "join1",
            "join2",
            "join3",
            "recursor1",
            "recursor2",
            "statsd",
            "check",
            "request",
        )
    ]
    cluster = Site(
        1,
        {
            "recursors": names[3:5],
            "telemetry": {"statsd_address": names[5]},
        },
        prepare=use_resolv_conf,
    )
    server = cluster.servers[0]
    with name_server(
        cluster, None
    ) as queries, concurrent.futures.ThreadPoolExecutor() as pool, cluster:
        # An empty server would not bootstrap while its join addresses are silent.
        server.stop()
        cluster.extra["retry_join"] = names[:3]
        cluster.start()
        for name, host in (("far", "check.example"), ("near", "localhost")):
            check = {"Name": name, "TCP": "%s:1" % host, "Interval": "1s", "Timeout": "1h"}
            assert server.request("PUT", "/v1/agent/check/register", json.dumps(check))[0] == 200
        wait_for(
            "the local check",
            lambda: "refused" in server.get_json("/v1/agent/checks")["near"]["Output"],
            30,
        )
        wait_for(
            "the time limit",
            lambda: "did not respond" in server.get_json("/v1/agent/checks")["far"]["Output"],
            60,
        )
        # Retried joins do not pile up. A lookup may have one socket for A and one for AAAA.
        remote = "%s:0035" % socket.inet_aton(cluster.network + "53")[::-1].hex().upper()
        sockets = [
            line.split()[2]
            for line in pathlib.Path("/proc/net/udp").read_text(encoding="utf-8").splitlines()
        ]
        assert sockets.count(remote) <= 2 * len(names)
        assert server.reload()[0] == 200
        pool.submit(server.request, "PUT", "/v1/agent/join/request.example")
        wait_for("a query for each name", lambda: queries >= set(names), 60)
        server.stop()
        assert (
            server.log().count("shutdown complete") == 2
            and "the event loop was not empty" not in server.log()
        )


def lookup(agent, name, kind="A", send=dns.query.udp):
    """Returns the response code and the data of the answer section."""
    response = send(dns.message.make_query(name, kind), agent.address, 30, DNS_PORT)
    data = [str(record) for records in response.answer for record in records]
    return " ".join([dns.rcode.to_text(response.rcode()), *data])


def test_dns_gives_the_address_of_a_primary_that_has_a_host_name():
    cluster, name = Site(1, prepare=use_resolv_conf), "primary.pg.service.consul"
    cluster.extra["dns_config"] = {"resolve_host_names": False}
    zone = {"db1.site.example": "192.0.2.1", "www.example": "192.0.2.9"}
    with name_server(cluster, zone) as queries, cluster:
        server = cluster.servers[0]
        member = MemberRecords(server, "pg", 1, register=False)

        def move(address):
            member.address = address
            member.report("primary")
            member.register("primary")

        def problems():
            return {one["Status"] for one in clusters(server)["service/pg/leader"]["Problems"]}

        move("db1")
        member.lead()
        assert lookup(server, name) == "NOERROR db1." and not queries
        assert "bare-cname" in problems()

        del cluster.extra["dns_config"]
        assert server.reload()[0] == 200 and "bare-cname" not in problems()
        client = cluster.start_agent()
        for agent in (server, client):
            assert lookup(agent, name) == "NOERROR db1. 192.0.2.1"
            assert lookup(agent, name, send=dns.query.tcp) == "NOERROR db1. 192.0.2.1"
            assert lookup(agent, name, "AAAA") == "NOERROR db1."
            assert lookup(agent, "www.example") == "REFUSED"
        zone["db1.site.example"] = "192.0.2.2"
        wait_for("the new address", lambda: lookup(server, name) == "NOERROR db1. 192.0.2.2", 30)

        move("missing")
        assert lookup(server, name) == "NOERROR missing."
        wait_for("a warning", lambda: "name=missing" in server.log(), 30)
        move("missing.node.consul")
        assert lookup(server, name) == "NOERROR missing.node.consul." and "bare-cname" in problems()
        move("pg-1.node.consul")
        assert lookup(server, name).endswith(" 10.0.0.1") and "bare-cname" not in problems()
        move("x" * 64)
        assert lookup(server, name) == "NOERROR" and "not-in-dns" in problems()
        assert not [query for query in queries if "www" in query or "consul" in query]


@pytest.fixture(name="resolving", params=["host", "recursor"])
def start_resolving_server(request):
    """Yields a server that resolves host names in one of the two ways, and its name server's zone.
    No query that waits for a lookup gives up during a test."""
    cluster = Site(1, prepare=use_resolv_conf)
    cluster.extra["dns_config"] = {"recursor_timeout": "10m"}
    if request.param == "recursor":
        cluster.extra["recursors"] = [cluster.network + "53"]
    zone = {}
    with name_server(cluster, zone), cluster:
        yield cluster.servers[0], zone


def register_host(server, service, host):
    """Registers a service whose address is `host`, and returns its DNS name."""
    MemberRecords(server, service, 1, register=False).register("primary", Address=host)
    return service + ".service.consul"


def test_each_family_is_served_without_the_other(resolving):
    server, zone = resolving
    zone["six.example"] = "2001:db8::6"
    zone["many.example"] = " ".join("192.0.2.%d" % n for n in range(1, 10)) + " 2001:db8::1"
    zone["db.no-aaaa.example"] = "192.0.2.4"
    six = register_host(server, "six", "six.example")
    assert lookup(server, six) == "NOERROR six.example."
    for kind in ("AAAA", "ANY"):
        assert lookup(server, six, kind) == "NOERROR six.example. 2001:db8::6"
    many = register_host(server, "many", "many.example")
    assert lookup(server, many, "AAAA") == "NOERROR many.example. 2001:db8::1"

    # One socket reaches one DNS thread, which would answer in order if both had to wait.
    four = register_host(server, "four", "db.no-aaaa.example")
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(30)
        for kind in ("AAAA", "A"):
            client.sendto(dns.message.make_query(four, kind).to_wire(), server.endpoint("dns"))
        assert "192.0.2.4" in dns.message.from_wire(client.recv(4096)).to_text()


def test_overload_is_never_reported_as_a_name_without_an_address(resolving):
    """A resolver takes a CNAME alone as final. No lookup ends here, so each response is a refusal,
    and the 100 queries of an ordinary burst get none."""
    server, _ = resolving
    name = register_host(server, "pg", "db.silent.example")
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(30)
        client.connect(server.endpoint("dns"))

        def refusal():
            """Sends a query for the name, and returns its response unless it has to wait."""
            marker = dns.message.make_query("consul.service.consul", "A")
            client.send(dns.message.make_query(name, "A").to_wire())
            client.send(marker.to_wire())
            response = dns.message.from_wire(client.recv(4096))
            return None if marker.is_response(response) else response

        assert not any(refusal() for _ in range(100))
        response = next(filter(None, (refusal() for _ in range(100))))
        assert response.rcode() == dns.rcode.SERVFAIL and not response.answer


def test_a_query_whose_lookup_could_not_start_gets_servfail():
    """The SRV query takes the service's whole share of the host's lookups."""
    cluster = Site(1, prepare=use_resolv_conf)
    with name_server(cluster, {}), cluster:
        server = cluster.servers[0]
        members = MemberRecords(server, "pg", 1, register=False)
        for number in range(20):
            members.register("replica", ID="m%d" % number, Address="m%d.silent.example" % number)
        members.register("primary", Address="db.silent.example")

        def refused():
            assert lookup(server, "replica.pg.service.consul", "SRV", dns.query.tcp) != "SERVFAIL"
            return lookup(server, "primary.pg.service.consul") == "SERVFAIL"

        wait_for("a refusal", refused, 60)


@pytest.mark.parametrize("resolver", ["host", "recursor"])
@pytest.mark.parametrize("kinds", ["SRV", "A AAAA ANY"])
def test_one_services_slow_host_names_leave_another_its_address(resolver, kinds):
    """The queries for billing could use up the lookups, the sockets for recursors, or the slots for
    waiting queries. One socket sends all queries, so that one DNS thread gets them in order."""
    cluster = Site(1, prepare=use_resolv_conf)
    cluster.extra["dns_config"] = {"recursor_timeout": "5s"}
    if resolver == "recursor":
        cluster.extra["recursors"] = [cluster.network + "53"]
    zone = {"db1.example": "192.0.2.1"}
    with name_server(cluster, zone), cluster, socket.socket(type=socket.SOCK_DGRAM) as client:
        server = cluster.servers[0]
        MemberRecords(server, "shop", 1, register=False).register("primary", Address="db1.example")
        billing = MemberRecords(server, "billing", 2, register=False)
        for number in range(80):
            billing.register("primary", ID="m%d" % number, Address="m%d.silent.example" % number)
        client.connect(server.endpoint("dns"))
        client.settimeout(30)

        def send(name, kind):
            query = dns.message.make_query(name + ".service.consul", kind, payload=4096)
            client.send(query.to_wire())
            return query

        def records_of(query):
            while not query.is_response(response := dns.message.from_wire(client.recv(65536))):
                pass
            return [str(record) for records in response.answer for record in records]

        for _ in range(64):
            for kind in kinds.split():
                send("master.billing", kind)
                send("primary.billing", kind)
            records_of(send("consul", "A"))  # The socket's buffer must not overflow.
        assert "192.0.2.1" in records_of(send("master.shop", "A"))


@pytest.mark.deep
def test_a_host_name_does_not_loop_through_a_name_server_that_forwards_to_the_agent():
    """With the search domain, the lookup of "db" is a query for the service itself."""
    cluster = Site(1, prepare=use_resolv_conf)
    server, forwarder = cluster.servers[0], cluster.network + "53"
    pathlib.Path(cluster.dir, "resolv.conf").write_text(
        "nameserver %s\nsearch service.consul\n" % forwarder, encoding="utf-8"
    )
    with cluster:
        options = "-k -q -8 - -C /dev/null --pid-file= -R -h -z -a %s --server=%s#%d"
        options %= (forwarder, server.address, DNS_PORT)
        server.host.start("dnsmasq", "/usr/sbin/dnsmasq", *options.split())
        MemberRecords(server, "db", 1, register=False).register("primary", Address="db")
        wait_for("dnsmasq", lambda: forwarder + ":53 " in run_program(["ss", "-lnu"]).stdout, 30)
        assert lookup(server, "db.service.consul") == "NOERROR db."

        wait_for("the end of the lookup", lambda: "name=db" in server.log(), 30)
        forwarded = server.host.programs["dnsmasq"].log().count("forwarded db")
        assert 0 < forwarded < 30


def test_a_host_name_with_a_loopback_address_stands_for_the_agents_own(tmp_path):
    """Debian's /etc/hosts gives the host's own name the address 127.0.1.1."""

    def use_hosts_file(agent):
        script = 'mount --bind "$0" /etc/hosts; exec "$@"'
        agent.wrapper = ["unshare", "--mount", "sh", "-ec", script, str(tmp_path / "hosts")]

    (tmp_path / "hosts").write_text("127.0.1.1 db1\n")
    with Site(1, prepare=use_hosts_file, namespaces=True) as cluster:
        server = cluster.servers[0]
        for host, address in ("db1", server.address), ("localhost", "127.0.0.1"):
            MemberRecords(server, host, 1, register=False).register("primary", Address=host)
            assert set(server.resolve(host + ".service.consul")) == {host + ".", address}
