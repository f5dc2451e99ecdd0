"""Checks what docs/how-to/dns-forwarding.md says about caches, long responses and a former primary
that keeps running. test_dns_faults.py gives the same recipes the faults of a real site.

All programs go through one shared failover, side by side; see the fixture `failover`."""
import asyncio
import contextlib
import json
import os
import re
import signal
import socket
import socketserver
import tempfile
import threading
import time

import aiodns
import dns.message
import dns.query
import dns.rcode
import psycopg2
import pytest

from dns_recipes import (
    GUIDE,
    PGBOUNCER_IS_1_18,
    PROXIES,
    RESOLVERS,
    Follower,
    Programs,
    first_word,
    look_up,
    sees_the_serial,
    server_address,
    with_resolv_conf,
)
from harness import Site, wait_for
from harness.database import EXPECTED, pg_bin
from programs import MASTER, WIDE, free_port, query, register, run, set_master


@contextlib.contextmanager
def one_server(dns_config, database_port=None, **options):
    """Yields the Programs of a new site. They query its only server."""
    extra = {"dns_config": dns_config, "alt_domain": "db.example"}
    with Site(size=1, extra=extra, **options) as site, contextlib.ExitStack() as stack:
        port = database_port or free_port(site.network + "221")
        yield Programs(stack, site, site.wait_leader().address, site.network, port)


@pytest.fixture(name="shared", scope="module")
def shared_programs():
    with one_server(GUIDE) as programs:
        yield programs


@pytest.fixture(name="programs")
def own_programs():
    with one_server(GUIDE) as programs:
        yield programs


def server_of(programs):
    return programs.site.servers[0]


def set_primary(programs, address):
    if address:
        set_master(server_of(programs), address, programs.database_port)
    else:
        body = json.dumps({"Node": "pg"})
        assert server_of(programs).request("PUT", "/v1/catalog/deregister", body)[0] == 200


def start_database(programs, numbers, standby=False):
    """Starts one PostgreSQL with an address for each number, and returns the addresses."""
    found = [programs.network + str(number) for number in numbers]
    directory = programs.stack.enter_context(tempfile.TemporaryDirectory())
    data = os.path.join(directory, "data")
    os.chmod(directory, 0o755)
    run("install", "-d", "-o", "postgres", data)
    as_postgres = {"user": "postgres", "group": "postgres", "extra_groups": [], "cwd": data}
    run(os.path.join(pg_bin(), "initdb"), "-N", "-A", "trust", "-D", data, **as_postgres)
    if standby:
        run("touch", "standby.signal", **as_postgres)
    settings = {
        "listen_addresses": ",".join(found),
        "port": programs.database_port,
        "unix_socket_directories": "",
        "fsync": "off",
    }
    command = [os.path.join(pg_bin(), "postgres"), "-D", data]
    for item in settings.items():
        command += ["-c", "%s=%s" % item]
    programs.start("PostgreSQL", command, **as_postgres)
    open_session(programs, programs.database_port, found[0])
    return found


def open_session(programs, port, host="127.0.0.1"):
    def attempt():
        return psycopg2.connect(host=host, port=port, user="postgres")

    connection = wait_for("a connection", attempt, 60, EXPECTED)
    programs.stack.callback(connection.close)  # PostgreSQL would wait for it when it stops.
    connection.autocommit = True
    return connection.cursor()


def session_address(cursor):
    """Returns the address of the session's server, or None if the session has been closed."""
    with contextlib.suppress(psycopg2.Error):
        cursor.execute("SELECT host(inet_server_addr())")
        return cursor.fetchone()[0]
    return None


def move_name(programs, members, primary):
    """One transaction changes all tags, so that the name moves without a gap."""
    operations = []
    for number, address in enumerate(members):
        node, tag = "pg%d" % number, "master" if address == primary else "replica"
        service = {"ID": "pg", "Service": "pg", "Tags": [tag], "Port": programs.database_port}
        operations.append({"Node": {"Verb": "set", "Node": {"Node": node, "Address": address}}})
        operations.append({"Service": {"Verb": "set", "Node": node, "Service": service}})
    server_of(programs).call("PUT", "/v1/txn", operations)


# Each follow_* function starts a program, and returns its Follower.


def follow_resolver(programs, name):
    return Follower(look_up, programs.resolver(name))


def follow_proxy(programs, name):
    return Follower(server_address, programs.start_proxy(name)[1])


def follow_pgbouncer(programs, behind, lifetime=3600, **settings):
    _, port = programs.start_pgbouncer(behind, server_lifetime=lifetime, **settings)
    return Follower(server_address, port)


def follow_pgpool(programs):
    return Follower(server_address, programs.start_pgpool())


def follow_nscd(programs):
    return Follower(first_word, programs.start_nscd())


def follow_libpq_reader(programs):
    """The site has no replica, so the reader must fall back to the primary."""
    target = programs.blocks("Read-only connections")[0] + " user=postgres sslmode=disable"
    psql = [os.path.join(pg_bin(), "psql"), "-XAtc", "SELECT host(inet_server_addr())", target]
    return Follower(first_word, with_resolv_conf(programs.write_client({}), *psql))


def follow_aiodns(programs, name=MASTER):
    """aiodns uses c-ares, whose cache lives as long as the resolver object."""
    loop = programs.stack.enter_context(contextlib.closing(asyncio.new_event_loop()))
    client = aiodns.DNSResolver([programs.resolver("dnsmasq")], loop, timeout=2, tries=1)

    def probe():
        with contextlib.suppress(aiodns.error.DNSError):
            return loop.run_until_complete(client.query(name, "A"))[0].host
        return None

    return Follower(probe)


def list_followers():
    """Returns {"site: program": (function, its arguments)}. The site "guide" has the page's
    dns_config, "caching" adds TTLs to it, and "defaults" has none, and a dot in its node name."""
    found = {
        "caching: aiodns behind dnsmasq": (follow_aiodns, {}),
        "caching: PgBouncer behind dnsmasq": (follow_pgbouncer, {"behind": "dnsmasq"}),
        "guide: nscd": (follow_nscd, {}),
        "guide: Pgpool-II": (follow_pgpool, {}),
        "guide: libpq": (follow_libpq_reader, {}),
    }
    for site in ("defaults", "guide"):
        if not PGBOUNCER_IS_1_18:
            found[site + ": PgBouncer without dnsmasq"] = (follow_pgbouncer, {"behind": None})
        for name in PROXIES:
            found["%s: %s" % (site, name)] = (follow_proxy, {"name": name})
        for name in RESOLVERS:
            found["%s: %s" % (site, name)] = (follow_resolver, {"name": name})
            # Where the serial gets through, it must suffice. Elsewhere the lifetime is shortened to
            # save time.
            arguments = {"behind": name}
            if not sees_the_serial(name):
                arguments["lifetime"] = 2
            found["%s: PgBouncer behind %s" % (site, name)] = (follow_pgbouncer, arguments)
    return found


FOLLOWERS = list_followers()
# This PgBouncer has neither of the settings that make it leave a former primary.
CONTROL = "guide: PgBouncer without the settings"
GAP_SECONDS = 3  # how long there is no primary, at least
# less than the programs' default waits after a failed lookup, which start at 15 s
FOLLOW_SECONDS = 14


def await_followers(followers, failures, step, primary):
    """Waits until each follower has reported `primary`, and adds those that do not to
    `failures`."""
    began = time.monotonic()
    waiting = set(followers) - set(failures)
    if primary is None:  # A pool may use the former primary while there is none.
        waiting = {name for name in waiting if "PgBouncer" not in name}
    while waiting and time.monotonic() < began + FOLLOW_SECONDS:
        time.sleep(0.1)
        waiting = {name for name in waiting if followers[name].latest != primary}
    for name in waiting:
        failures[name] = "%s: expected %s, got %s" % (step, primary, followers[name].latest)
    if primary is None:
        time.sleep(max(0, began + GAP_SECONDS - time.monotonic()))


def use_dotted_name(server):
    """NS records cannot name this server, because its node name is not a single label."""
    server.extra["node_name"] = server.name + ".example.org"


@pytest.fixture(name="failover", scope="module")
def shared_failover(request):
    """Takes the programs of the selected tests through a switchover and a failover. Former
    primaries keep accepting connections. Returns the failures by the name of the follower."""
    selected = [
        item.callspec.params["follower"]
        for item in request.session.items
        if "follower" in item.fixturenames
    ]
    caching = {**GUIDE, "advertise_ra": True, "node_ttl": "1h", "service_ttl": {"pg": "1s"}}
    control = (follow_pgbouncer, {"behind": "dnsmasq", "dns_zone_check_period": 0})
    followers, failures = {}, {}
    with contextlib.ExitStack() as stack:
        guide = stack.enter_context(one_server(GUIDE))
        port = guide.database_port
        sites = {
            "guide": guide,
            "caching": stack.enter_context(one_server(caching, port)),
            "defaults": stack.enter_context(one_server({}, port, prepare=use_dotted_name)),
        }
        primaries = start_database(guide, (221, 222, 223))
        for name in selected:
            follow, arguments = {**FOLLOWERS, CONTROL: control}[name]
            followers[name] = follow(sites[name.split(":")[0]], **arguments)
        for one in followers.values():
            stack.enter_context(one)
        for step, primary in (
            ("no primary yet", None),
            ("first primary", primaries[0]),
            ("switchover", primaries[1]),
            ("primary lost", None),
            ("failover", primaries[2]),
        ):
            for programs in sites.values():
                set_primary(programs, primary)
            await_followers(followers, failures, step, primary)
    return failures


@pytest.mark.parametrize("follower", FOLLOWERS)
def test_program_follows_a_failover(failover, follower):
    assert failover.get(follower) is None


@pytest.mark.parametrize("follower", [CONTROL])
def test_pgbouncer_stays_on_the_former_primary_without_the_settings(failover, follower):
    """PgBouncer does not resolve a name again while it has a connection, whatever dns_max_ttl
    says."""
    assert re.fullmatch(r"switchover: expected .*\.222, got .*\.221", failover[follower])


def test_aiodns_behind_dnsmasq_follows_a_failover_from_ipv6_to_ipv4(shared):
    """The empty response to the first A query must not stay in the cache of c-ares."""
    register(server_of(shared), "moving", "2001:db8::1", "moving")
    probe = follow_aiodns(shared, "moving.service.consul").probe
    assert probe() is None
    register(server_of(shared), "moving", "10.8.1.1", "moving")
    wait_for("the IPv4 address", lambda: probe() == "10.8.1.1", 30)


def test_aiodns_follows_a_failover_while_dnsmasq_caches_the_srv_record():
    """While dnsmasq caches another type of the name, it turns NXDOMAIN into an empty response."""
    with one_server({**GUIDE, "advertise_ra": True, "service_ttl": {"pg": "1h"}}) as programs:
        set_primary(programs, "10.8.1.1")
        dnsmasq, probe = programs.resolver("dnsmasq"), follow_aiodns(programs).probe
        query(dnsmasq, 53, MASTER, "SRV")
        set_primary(programs, None)
        response = dns.query.udp(dns.message.make_query(MASTER, "A"), dnsmasq, 30)
        assert response.rcode() == dns.rcode.NOERROR and not response.answer
        assert probe() is None
        set_primary(programs, "10.8.1.2")
        wait_for("the new primary", lambda: probe() == "10.8.1.2", 30)


@pytest.fixture(name="wide", scope="module")
def wide_service(shared):
    for i in range(1, WIDE + 1):
        register(server_of(shared), "n%d" % i, "10.7.0.%d" % i, "wide", port=6000 + i)
    return "wide.service.consul"


@pytest.mark.parametrize("name", RESOLVERS)
def test_resolver_passes_on_a_large_response(shared, wide, name):
    assert len(query(shared.resolver(name), 53, wide, "SRV", tcp=True)) == WIDE


class Backend(socketserver.BaseRequestHandler):
    """A stand-in for PostgreSQL that sends the address on which it accepted the connection."""

    def handle(self):
        with contextlib.suppress(OSError):  # a proxy's health check disconnects at once
            self.request.sendall(self.request.getsockname()[0].encode())


def reached(port):
    """Returns the address of the backend that the proxy connects to, or "" if there is none."""
    try:
        with socket.create_connection(("127.0.0.1", port), 30) as connection:
            return connection.makefile().read()
    except OSError:
        return ""


def test_haproxy_finds_all_replicas(programs):
    found = [programs.network + str(number) for number in range(201, 213)]
    for index, address in enumerate(found):
        backend = socketserver.ThreadingTCPServer((address, programs.database_port), Backend)
        programs.stack.enter_context(backend)
        threading.Thread(target=backend.serve_forever, args=(0.1,), daemon=True).start()
        programs.stack.callback(backend.shutdown)
        node = "replica-%d" % index
        register(server_of(programs), node, address, "pg", ["replica"], programs.database_port)
    _, _, port = programs.start_proxy("HAProxy")
    wait_for("all replicas", lambda: {reached(port) for _ in found} == set(found), 30)


def test_bind_accepts_the_responses_in_the_alternative_domain(shared):
    """Regression test: BIND gave SERVFAIL for an SOA outside the forwarded zone, and for an address
    in response to an AAAA query. It could not resolve the SRV targets either."""
    register(server_of(shared), "alt", "10.7.1.1", "alt", Address="10.7.1.5")
    bind = shared.start_resolver("BIND", lambda text: text.replace('"consul"', '"db.example"'))

    def outcome(name, kind):
        response = dns.query.udp(dns.message.make_query(name, kind), bind, 30)
        records = [str(record) for group in response.answer for record in group]
        return dns.rcode.to_text(response.rcode()), records

    target = "0a070105.addr.dc1.db.example."
    assert outcome("alt.service.db.example", "SRV") == ("NOERROR", ["1 1 5432 " + target])
    assert outcome(target, "AAAA") == ("NOERROR", [])
    assert outcome(target, "A") == ("NOERROR", ["10.7.1.5"])
    assert outcome("alt.service.db.example", "AAAA") == ("NOERROR", [])
    assert outcome("none.service.db.example", "A") == ("NXDOMAIN", [])


def as_stub(programs, name):
    """Starts a resolver that treats the agent as an authoritative server, and not as a resolver."""
    bind = 'zone "consul" { type static-stub; server-addresses { %s; }; forwarders { }; };\n'

    def edit(text):
        if text.startswith("validate-except"):
            return text + "port 8600;\n"  # A static stub has no port of its own.
        if text.startswith('zone "consul"'):
            return bind % programs.agent
        text = text.replace("forward-zone:", "stub-zone:").replace("forward-addr", "stub-addr")
        text = text.replace("forward-zones-recurse=", "forward-zones+=")
        return text.replace("forward_zones_recurse", "forward_zones")

    return programs.start_resolver(name, edit)


@pytest.mark.parametrize(
    "name, stub",
    [(name, False) for name in RESOLVERS]
    + [(name, True) for name in ("unbound", "BIND", "PowerDNS Recursor")],
)
def test_the_soa_and_ns_records_do_not_mislead_a_resolver(programs, name, stub):
    """An SOA record at each queried name could pass for a zone cut, and the NS record of a negative
    response for a delegation to ns.consul, which has no address."""
    wait_for("the NS records", lambda: server_of(programs).query("consul", "NS").answer, 60)
    resolver = as_stub(programs, name) if stub else programs.resolver(name)

    def ask(owner, kind):
        return dns.query.udp(dns.message.make_query(owner, kind), resolver, 30)

    for primary in ("10.8.1.1", None, "10.8.1.2", None, "10.8.1.3"):
        set_primary(programs, primary)
        wait_for("the answer %s" % primary, lambda: look_up(resolver) == primary, 30)
        for zone in ("consul", "service.consul", MASTER):
            ask(zone, "SOA")
        polled = ask("pg.service.consul", "SOA")  # as PgBouncer does
        if primary:  # Otherwise a resolver may have cached that the name does not exist.
            assert [str(one.name) for one in polled.answer] == ["pg.service.consul."], polled
        assert ask("none.service.consul", "A").rcode() == dns.rcode.NXDOMAIN
        assert not ask(MASTER, "AAAA").answer and look_up(resolver) == primary


def test_haproxy_closes_the_sessions_of_a_former_primary(programs):
    members = start_database(programs, (221, 222))
    move_name(programs, members, members[0])
    _, port, _ = programs.start_proxy("HAProxy")
    for old, new in (members, members[::-1]):
        session = open_session(programs, port)
        assert session_address(session) == old
        move_name(programs, members, new)
        wait_for("the new primary", lambda: server_address(port) == new, 30)
        wait_for("the end of the session", lambda: not session_address(session), 30)


def test_haproxy_closes_the_sessions_from_before_a_reload(programs):
    def stop_sooner(recipe):
        return re.sub(r"hard-stop-after \w+", "hard-stop-after 1s", recipe)

    members = start_database(programs, (221,))
    move_name(programs, members, members[0])
    process, port, _ = programs.start_proxy("HAProxy", stop_sooner)
    session = open_session(programs, port)
    process.expect_exit(0)
    process.send_signal(signal.SIGUSR1)  # A reload sends this signal to the old process.
    wait_for("the end of the session", lambda: not session_address(session), 30)


def test_pgbouncer_refuses_a_promoted_primary_only_with_target_session_attrs(programs):
    (address,) = start_database(programs, (221,), standby=True)
    set_primary(programs, address)
    direct = open_session(programs, programs.database_port, address)
    _, port = programs.start_pgbouncer("dnsmasq")
    open_session(programs, port)  # The pool's first server is a standby.
    direct.execute("SELECT pg_promote()")
    with pytest.raises(psycopg2.OperationalError, match="read-only"):
        psycopg2.connect(
            host="127.0.0.1", port=port, user="postgres", target_session_attrs="read-write"
        )
    open_session(programs, port).execute("SELECT txid_current()")
