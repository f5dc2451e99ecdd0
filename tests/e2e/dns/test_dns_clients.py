"""Tests common DNS clients. Each must find registered services, follow a failover and receive large
responses in full. test_dns_recipes.py covers forwarding resolvers and proxies."""
import contextlib
import json
import os
import re
import shutil
import tempfile

import dns.edns
import dns.flags
import dns.message
import dns.query
import dns.rcode
import pytest

from harness import DNS_PORT, HTTP_PORT, SERF_PORT, SERVER_PORT, Site, wait_for
from programs import (
    MASTER,
    WIDE,
    addresses,
    daemon,
    free_port,
    need_mounts,
    query,
    register,
    run,
    set_master,
)

# With these settings, requests wait only briefly for a leader.
QUICK = {"performance": {"raft_multiplier": 5, "rpc_hold_timeout": "4s"}}
CARES_PROGRAM = r"""
#include <ares.h>
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
#include <sys/select.h>
static void done(void *arg, int status, int timeouts, unsigned char *answer, int size)
{
    struct ares_srv_reply *list, *one;
    (void)arg; (void)timeouts;
    if (status != ARES_SUCCESS || ares_parse_srv_reply(answer, size, &list) != ARES_SUCCESS) {
        printf("failed %s\n", ares_strerror(status));
        return;
    }
    for (one = list; one != NULL; one = one->next) printf("%s %u\n", one->host, one->port);
    ares_free_data(list);
}
int main(int argc, char **argv)
{
    ares_channel channel;
    struct ares_options no_edns = {.flags = 0}; /* Newer versions use EDNS by default. */
    if (argc != 3 || ares_library_init(ARES_LIB_INIT_ALL) != 0 ||
        ares_init_options(&channel, &no_edns, ARES_OPT_FLAGS) != 0 ||
        ares_set_servers_ports_csv(channel, argv[1]) != 0) return 2;
    ares_query(channel, argv[2], 1, 33, done, NULL);
    for (;;) {
        fd_set in, out;
        struct timeval most = {10, 0}, wait, *w;
        FD_ZERO(&in); FD_ZERO(&out);
        int count = ares_fds(channel, &in, &out);
        if (count == 0) break;
        w = ares_timeout(channel, &most, &wait);
        select(count, &in, &out, NULL, w);
        ares_process(channel, &in, &out);
    }
    ares_destroy(channel);
    return 0;
}
"""

# Resolves a name with getaddrinfo(), as PostgreSQL and other programs do, and prints each address
# once. Built with musl, it behaves like a program on Alpine.
ADDRESSES_PROGRAM = r"""
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
int main(int argc, char **argv)
{
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *list, *one;
    int rc = argc == 2 ? getaddrinfo(argv[1], "5432", &hints, &list) : EAI_FAIL;
    if (rc != 0) {
        printf("%s\n", gai_strerror(rc));
        return 1;
    }
    for (one = list; one != NULL; one = one->ai_next) {
        char text[64];
        getnameinfo(one->ai_addr, one->ai_addrlen, text, sizeof(text), NULL, 0, NI_NUMERICHOST);
        puts(text);
    }
    freeaddrinfo(list);
    return 0;
}
"""


@pytest.fixture(scope="module")
def server():
    with Site(size=1, extra={"dns_config": {"service_ttl": {"kept": "30s"}}}) as cluster:
        one = cluster.servers[0]
        for i in range(1, WIDE + 1):
            register(one, "n%d" % i, "10.7.0.%d" % i, "wide", port=6000 + i)
        register(one, "n1", "10.7.0.1", "kept")
        yield one


@contextlib.contextmanager
def dnsmasq(server, address="127.0.0.1", port=None):
    port = port or free_port(address)
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "log")
        command = [
            "dnsmasq",
            "--no-daemon",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
            "--user=root",
            "--bind-interfaces",
            "--listen-address=" + address,
            "--port=%d" % port,
            "--server=/consul/%s#%d" % (server.address, DNS_PORT),
            "--log-queries",
            "--log-facility=-",
            "--pid-file=",
        ]
        with daemon(command, address, port, path):
            yield port, lambda: open(path, encoding="utf-8").read()


def test_dig_and_drill_find_the_master_and_follow_it(server):
    for address in ("10.8.0.1", "10.8.0.2"):
        set_master(server, address)
        at = "@" + server.address
        for more in (
            ["+notcp"],
            ["+tcp"],
            ["+noedns"],
            ["+bufsize=512"],
            ["+subnet=192.0.2.0/24"],
            ["+norecurse"],
            ["+cookie"],
            ["+dnssec"],
        ):
            assert run("dig", at, "-p", str(DNS_PORT), "+short", MASTER, *more).split() == [address]
        text = run("drill", "-p", str(DNS_PORT), MASTER, at)
        assert "rcode: NOERROR" in text and address in text


def test_dig_prints_no_warnings(server):
    set_master(server, "10.8.0.3")
    for name, kind in (
        (MASTER, "A"),
        ("pg.service.consul", "SRV"),
        ("consul", "SOA"),
        ("none.service.consul", "A"),
        ("n1.node.consul", "ANY"),
    ):
        text = run("dig", "@" + server.address, "-p", str(DNS_PORT), name, kind, "+norecurse")
        assert "WARNING" not in text and "malformed" not in text and "Got bad" not in text, text


def test_srv_over_tcp_has_all_instances(server):
    found = {
        (record.port, str(record.target))
        for record in query(server.address, DNS_PORT, "wide.service.consul", "SRV", tcp=True)
    }
    assert found == {(6000 + i, "n%d.node.dc1.consul." % i) for i in range(1, WIDE + 1)}
    lines = run(
        "dig",
        "@" + server.address,
        "-p",
        str(DNS_PORT),
        "+tcp",
        "+short",
        "wide.service.consul",
        "SRV",
    ).split("\n")
    assert len([line for line in lines if line]) == WIDE
    text = run(
        "drill", "-t", "-p", str(DNS_PORT), "wide.service.consul", "@" + server.address, "SRV"
    )
    assert len(re.findall(r"^wide\.service\.consul\.\s+0\s+IN\s+SRV", text, re.M)) == WIDE


def srv_by_c_ares(server):
    with tempfile.TemporaryDirectory() as directory:
        source, program = os.path.join(directory, "a.c"), os.path.join(directory, "a")
        with open(source, "w", encoding="ascii") as file:
            file.write(CARES_PROGRAM)
        run("cc", "-w", "-o", program, source, "-lcares")
        text = run(program, "%s:%d" % (server.address, DNS_PORT), "wide.service.consul")
    return [line for line in text.split("\n") if line]


def test_c_ares_as_a_stub_reads_srv(server):
    hosts = srv_by_c_ares(server)
    assert len(hosts) == 3  # the limit for UDP without EDNS
    assert all(re.fullmatch(r"n\d+\.node\.dc1\.consul \d+", line) for line in hosts), hosts


def test_dnsmasq_caches_only_responses_with_a_ttl():
    """Some dnsmasq releases cache only responses that have the RA flag. With advertise_ra, all of
    them cache."""
    config = {"dns_config": {"service_ttl": {"kept": "30s"}, "advertise_ra": True}}
    with Site(size=1, extra=config) as cluster:
        one = cluster.servers[0]
        register(one, "n1", "10.7.0.1", "kept")
        response = dns.query.udp(
            dns.message.make_query("kept.service.consul", "A"),
            one.address,
            timeout=30,
            port=DNS_PORT,
        )
        assert response.flags & dns.flags.RA
        with dnsmasq(one) as (port, log):
            for _ in range(3):
                assert addresses("127.0.0.1", port, "kept.service.consul") == ["10.7.0.1"]
            wait_for(
                "the cache hit in dnsmasq's log",
                lambda: "cached kept.service.consul is 10.7.0.1" in log(),
                60,
            )
            # Records with a TTL of 0 are never cached, so a failover is visible immediately.
            for address in ("10.8.1.1", "10.8.1.2"):
                set_master(one, address)
                assert addresses("127.0.0.1", port) == [address]


def test_c_ares_gets_all_instances_when_responses_are_marked_truncated():
    with Site(size=1, extra={"dns_config": {"enable_truncate": True}}) as cluster:
        one = cluster.servers[0]
        for i in range(1, WIDE + 1):
            register(one, "n%d" % i, "10.7.0.%d" % i, "wide", port=6000 + i)
        assert len(srv_by_c_ares(one)) == WIDE


@contextlib.contextmanager
def resolv_conf(address):
    """Yields a function that runs a command with `address` as its only name server."""
    with tempfile.NamedTemporaryFile("w", suffix=".conf") as conf:
        os.chmod(conf.name, 0o644)
        conf.write("nameserver %s\n" % address)
        conf.flush()
        yield lambda *command: run(
            "unshare",
            "-m",
            "sh",
            "-c",
            'mount --bind "$1" /etc/resolv.conf && shift && exec "$@"',
            "sh",
            conf.name,
            *command
        )


def wide_addresses_through_dnsmasq():
    """How many addresses of the service "wide" a client without EDNS gets. Proconsul sends such a
    client three. Since version 2.91 dnsmasq adds EDNS to the query, truncates the response itself,
    and the client retries over TCP."""
    version = re.search(r"version (\d+)\.(\d+)", run("dnsmasq", "--version")).groups()
    return WIDE if tuple(map(int, version)) >= (2, 91) else 3


def test_glibc_through_dnsmasq_follows_the_master(server):
    need_mounts()
    address = server.address.rpartition(".")[0] + ".53"
    with dnsmasq(server, address, 53), resolv_conf(address) as run_here:
        for master in ("10.8.3.1", "10.8.3.2"):
            set_master(server, master)
            text = run_here("getent", "ahostsv4", MASTER)
            assert {line.split()[0] for line in text.splitlines()} == {master}
        text = run_here("getent", "ahostsv4", "wide.service.consul")
        assert (
            len({line.split()[0] for line in text.splitlines()}) == wide_addresses_through_dnsmasq()
        )


@pytest.fixture(name="musl", scope="module")
def musl_program():
    with tempfile.TemporaryDirectory() as directory:
        source, program = os.path.join(directory, "a.c"), os.path.join(directory, "a")
        with open(source, "w", encoding="ascii") as file:
            file.write(ADDRESSES_PROGRAM)
        run("musl-gcc", "-static", "-o", program, source)
        yield program


def test_musl_through_dnsmasq_follows_the_master(server, musl):
    need_mounts()
    address = server.address.rpartition(".")[0] + ".54"
    with dnsmasq(server, address, 53), resolv_conf(address) as run_here:
        for master in ("10.8.3.3", "10.8.3.4"):
            set_master(server, master)
            assert run_here(musl, MASTER).split() == [master]
        # musl returns at most 48 addresses.
        assert len(set(run_here(musl, "wide.service.consul").split())) == min(
            wide_addresses_through_dnsmasq(), 48
        )


def test_libc_resolvers_can_query_the_agent_directly(musl):
    """musl and glibc query A and AAAA together. An empty response to one must not hide the records
    of the other."""
    need_mounts()
    ports = {
        "http": HTTP_PORT,
        "dns": 53,
        "server": SERVER_PORT,
        "serf_lan": SERF_PORT,
        "serf_wan": -1,
    }
    recursor = free_port()
    extra = {"ports": ports, "recursors": ["127.0.0.1:%d" % recursor]}
    with Site(size=1, extra=extra) as cluster:
        one = cluster.servers[0]
        register(one, "n6", "fd00::6", "six")
        register(one, "out", "db.example.org", "out")
        with resolv_conf(one.address) as run_here, recursor_with(
            recursor, "--host-record=db.example.org,192.0.2.7"
        ):
            for master in ("10.8.3.5", "10.8.3.6"):
                set_master(one, master)
                assert run_here(musl, MASTER).split() == [master]
                assert run_here("getent", "ahosts", MASTER).split()[0] == master
            assert run_here(musl, "six.service.consul").split() == ["fd00::6"]
            assert run_here("getent", "ahostsv6", "six.service.consul").split()[0] == "fd00::6"
            # Resolve an external name, and a service whose address is an external name.
            for name in ("db.example.org", "out.service.consul"):
                assert run_here(musl, name).split() == ["192.0.2.7"]
                assert run_here("getent", "ahostsv4", name).split()[0] == "192.0.2.7"
            for command in ((musl,), ("getent", "ahosts")):
                with pytest.raises(AssertionError):
                    run_here(*command, "none.service.consul")


@contextlib.contextmanager
def recursor_with(port, *records):
    """Runs dnsmasq as a recursor that knows only the given `records` in example.org."""
    with tempfile.TemporaryDirectory() as directory:
        command = [
            "dnsmasq",
            "--no-daemon",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
            "--user=root",
            "--bind-interfaces",
            "--listen-address=127.0.0.1",
            "--port=%d" % port,
            "--log-facility=-",
            "--pid-file=",
            "--local=/example.org/",
            *records,
        ]
        with daemon(command, "127.0.0.1", port, os.path.join(directory, "log")):
            yield


def test_recursor_responses_are_passed_on_unchanged():
    """The first recursor is down. A response that is too large has the TC flag over UDP and is
    complete over TCP."""
    ports = [free_port(), free_port()]
    records = [
        "--host-record=www.example.org,192.0.2.10,2001:db8::10",
        "--srv-host=_db._tcp.example.org,www.example.org,5432,1,2",
        "--dns-rr=odd.example.org,65280,00ff41c00c",
        *("--txt-record=wide.example.org,%03d%s" % (i, "x" * 200) for i in range(30)),
    ]
    extra = {"recursors": ["127.0.0.1:%d" % port for port in ports]}
    with Site(size=1, extra=extra) as cluster, recursor_with(ports[1], *records):
        address = cluster.servers[0].address
        for name, kind in (
            ("www", "A"),
            ("wWw", "AAAA"),
            ("_db._tcp", "SRV"),
            ("odd", "TYPE65280"),
            ("wide", "TXT"),
            ("www", "MX"),
            ("none", "A"),
        ):
            for options in ({}, {"use_edns": 0, "payload": 1232}, {"use_edns": 0, "payload": 4096}):
                question = dns.message.make_query(name + ".example.org", kind, **options)
                for query_agent in (dns.query.udp, dns.query.tcp):
                    ours = query_agent(question, address, timeout=30, port=DNS_PORT)
                    theirs = query_agent(question, "127.0.0.1", timeout=30, port=ports[1])
                    assert ours == theirs and ours.flags == theirs.flags, (ours, theirs)
                    if name == "wide":
                        cut = query_agent is dns.query.udp
                        assert bool(ours.flags & dns.flags.TC) is cut
                        assert cut or len(ours.answer[0]) == 30
        text = run("dig", "@" + address, "-p", str(DNS_PORT), "+short", "wide.example.org", "TXT")
        assert len(text.splitlines()) == 30  # dig retries over TCP by itself


def test_a_recursor_may_be_a_host_name():
    """The host name is resolved in the background, and the recursor is ignored until then. A reload
    must not lose the resolved address."""
    port = free_port()
    extra = {"recursors": ["localhost:%d" % port]}
    with Site(size=1, extra=extra) as cluster, recursor_with(
        port, "--host-record=www.example.org,192.0.2.10"
    ):
        server = cluster.servers[0]
        question = dns.message.make_query("www.example.org", "A")

        def response():
            return dns.query.udp(question, server.address, timeout=30, port=DNS_PORT)

        wait_for("the recursor's address", lambda: response().rcode() != dns.rcode.REFUSED, 60)
        for _ in range(3):
            assert [str(item) for item in response().answer[0]] == ["192.0.2.10"]
            assert server.request("PUT", "/v1/agent/reload")[0] == 200


def test_a_reload_changes_settings_but_not_domains():
    """As in Consul, changing the domains or the datacenter requires a restart."""
    with Site(size=1, extra={"domain": "one.example"}) as cluster:
        one = cluster.servers[0]
        node = one.name + ".node."
        path = os.path.join(cluster.dir, one.name + ".json")

        def response(name):
            return dns.query.udp(dns.message.make_query(name, "A"), one.address, 30, DNS_PORT)

        wait_for("the server's own name", lambda: response(node + "dc1.one.example").answer, 60)
        with open(path, encoding="utf-8") as file:
            config = json.load(file)
        config.update(
            domain="two.example",
            alt_domain="three.example",
            datacenter="dc2",
            dns_config={"node_ttl": "77s"},
        )
        with open(path, "w", encoding="utf-8") as file:
            json.dump(config, file)
        assert one.request("PUT", "/v1/agent/reload")[0] == 200
        assert response(node + "dc1.one.example").answer[0].ttl == 77
        assert response(node + "dc2.one.example").rcode() == dns.rcode.NXDOMAIN
        for domain in ("two.example", "three.example"):
            assert response(node + domain).rcode() == dns.rcode.REFUSED


def test_dns_keeps_working_without_a_leader():
    with Site(size=3) as cluster:
        one = cluster.wait_leader()
        register(one, "pg", "10.8.4.1", "pg", ["master"])
        cluster.wait_equal()
        last = cluster.servers[0]
        # A new server may relay for a moment, and would not return to its store without a leader.
        wait_for("the state", lambda: "the state is rebuilt" in last.log(), 60)
        wait_for(
            "the end of relaying",
            lambda: last.log().count("so it relays") == last.log().count("own data again"),
            60,
        )
        for other in cluster.servers[1:]:
            other.kill()
        wait_for("no leader", lambda: last.request("GET", "/v1/kv/x", timeout=15)[0] == 500, 60)
        for _ in range(20):
            assert addresses(last.address, DNS_PORT) == ["10.8.4.1"]


def test_without_allow_stale_every_server_returns_the_latest_write():
    """After a write is acknowledged, the next query to any server reflects it. Without a leader,
    queries get SERVFAIL before the client times out."""
    with Site(size=3, extra={**QUICK, "dns_config": {"allow_stale": False}}) as cluster:
        leader = cluster.wait_leader()
        others = [one for one in cluster.servers if one is not leader]
        for i in range(100):
            set_master(leader, "10.8.6.%d" % i)
            for one in others:
                assert addresses(one.address, DNS_PORT) == ["10.8.6.%d" % i]
        for other in cluster.servers[1:]:
            other.kill()
        query = dns.message.make_query(MASTER, "A")

        def fails():
            response = dns.query.udp(query, cluster.servers[0].address, timeout=30, port=DNS_PORT)
            return response.rcode() == dns.rcode.SERVFAIL

        wait_for("no answer without a leader", fails, 60)


def test_only_responses_older_than_max_stale_are_withheld():
    with Site(size=3, extra={**QUICK, "dns_config": {"max_stale": "2s"}}) as cluster:
        set_master(cluster.wait_leader(), "10.8.7.1")
        cluster.wait_equal()
        last = cluster.servers[0]
        assert addresses(last.address, DNS_PORT) == ["10.8.7.1"]
        for other in cluster.servers[1:]:
            other.kill()
        query = dns.message.make_query(MASTER, "A")
        seen = []

        def fails():
            response = dns.query.udp(query, last.address, timeout=30, port=DNS_PORT)
            seen.append(response.rcode())
            return response.rcode() == dns.rcode.SERVFAIL

        wait_for("an end of stale answers", fails, 60)
        assert set(seen[:-1]) <= {dns.rcode.NOERROR}
        # Once the quorum is back, the data is current again.
        cluster.servers[1].start()
        wait_for("answers again", lambda: not fails(), 60)


def test_dnspython_decodes_and_reencodes_responses_unchanged(server):
    """For many kinds of queries, dnspython must be able to decode the response and re-encode it
    without change."""
    set_master(server, "10.8.5.1")
    names = [
        MASTER,
        "wide.service.consul",
        "n1.node.consul",
        "consul",
        "x.consul",
        "none.consul",
        "0a070001.addr.consul",
        "1.0.7.10.in-addr.arpa",
        "_wide._tcp.service.consul",
        "MaStEr.pG.SeRvIcE.cOnSuL",
        "server-1.node.dc1.consul",
        "www.example.org",
        ".",
        "a" * 63 + ".service.consul",
        "\\000\\255.node.consul",
    ]
    for name in names:
        for kind in (
            "A",
            "AAAA",
            "SRV",
            "TXT",
            "ANY",
            "SOA",
            "NS",
            "PTR",
            "MX",
            "TYPE65280",
            "HTTPS",
        ):
            for options in (
                {},
                {"use_edns": 0, "payload": 512},
                {"use_edns": 0, "payload": 1232},
                {"use_edns": 0, "payload": 4096, "options": [dns.edns.ECSOption("192.0.2.77", 20)]},
            ):
                question = dns.message.make_query(name, kind, **options)
                response = dns.query.udp(
                    question, server.address, timeout=30, port=DNS_PORT, raise_on_truncation=False
                )
                assert dns.message.from_wire(response.to_wire(max_size=65535)) == response
                size = len(question.to_wire())
                limit = max(512, options.get("payload", 0))
                assert len(response.to_wire(max_size=65535)) <= max(limit, size)
                whole = dns.query.tcp(question, server.address, timeout=30, port=DNS_PORT)
                assert whole.rcode() == response.rcode()
                assert whole.flags & ~dns.flags.TC == response.flags & ~dns.flags.TC


assert shutil.which("dig"), "tests/run.sh installs what these tests need"
