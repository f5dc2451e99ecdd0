"""Runs each program in docs/how-to/dns-forwarding.md in front of three Proconsul servers, with the
configuration from that page.

The tests read the page's code blocks and replace the addresses and ports. They add a listen
address, and an unreachable forwarder for all other names. DNSSEC validation is enabled in the
programs that normally validate."""
import concurrent.futures
import contextlib
import functools
import json
import os
import re
import socket
import socketserver
import tempfile
import threading
import time

import dns.exception
import dns.message
import dns.query
import dns.rcode
import psycopg2
import pytest

from cluster import ROOT, Cluster, wait_for
from patroni_nodes import pg_bin
from test_dns_clients import (MASTER, WIDE, addresses, ask, daemon, dnsmasq, free_port, need_mounts, register, run,
                              running, set_master)

ROOT_KEY = "20326 8 2 %sE06D44B80B8F1D39A95C0B0D7C65D08458E880409BBC683457104237C7F8EC8D%s"
# tests/run.sh only unpacks systemd-resolved here, because installing it would take over
# /etc/resolv.conf.
UNPACKED = os.path.join(ROOT, "build", "unpacked")
# Runs systemd-resolved with its own user, configuration and /run, so that it does not wait for
# D-Bus.
RESOLVED_SCRIPT = r"""
cd "$1" && mount -t tmpfs tmpfs /run && mkdir -p /run/systemd/resolve /etc/systemd &&
chown 996:996 /run/systemd/resolve && mount --bind passwd /etc/passwd &&
mount --bind group /etc/group && mount -t tmpfs tmpfs /etc/systemd &&
cp resolved.conf /etc/systemd/ && chmod 644 /etc/systemd/resolved.conf &&
LD_LIBRARY_PATH=$3 exec "$2"
"""
# Heading on the page -> (command, configuration files). `one` and `two` stand for the page's code
# blocks.
RESOLVERS = {
    "dnsmasq": ("dnsmasq --no-daemon --conf-file=%(folder)s/conf --no-resolv --no-hosts --user=root --bind-interfaces"
                " --listen-address=127.0.0.1 --port=%(port)d --log-facility=- --pid-file=", {"conf": "%(one)s"}),
    "unbound": ("unbound -d -c %(folder)s/conf", {"conf": """server:
  interface: 127.0.0.1
  port: %(port)d
  username: ""
  chroot: ""
  directory: "%(folder)s"
  pidfile: ""
  use-syslog: no
  do-daemonize: no
  trust-anchor: ". DS """ + ROOT_KEY % ("", "") + """"
%(one)s
forward-zone:
  name: "."
  forward-addr: %(nobody)s
"""}),
    "systemd-resolved": ("unshare -m sh -c %(script)s sh %(folder)s " + UNPACKED + "/lib/systemd/systemd-resolved " +
                         UNPACKED + "/usr/lib/x86_64-linux-gnu/systemd", {"resolved.conf": """%(one)s
FallbackDNS=
LLMNR=no
MulticastDNS=no
ReadEtcHosts=no
DNSStubListener=no
DNSStubListenerExtra=127.0.0.1:%(port)d
"""}),
    "BIND": ("named -g -p %(port)d -c %(folder)s/conf", {"conf": """controls { };
trust-anchors { . static-ds """ + ROOT_KEY % ('"', '"') + """; };
options {
    directory "%(folder)s";
    pid-file none;
    session-keyfile none;
    listen-on { 127.0.0.1; };
    listen-on-v6 { none; };
    dnssec-validation yes;
    forward only;
    forwarders { %(nobody)s; };
    %(one)s
};
%(two)s"""}),
    "PowerDNS Recursor": ("pdns_recursor --config-dir=%(folder)s --daemon=no", {"recursor.lua": "%(two)s", "recursor.conf": """%(one)s
local-address=127.0.0.1
local-port=%(port)d
socket-dir=%(folder)s
lua-config-file=%(folder)s/recursor.lua
dnssec=validate
forward-zones=.=%(nobody)s
hint-file=no
security-poll-suffix=
threads=1
"""}),
    "Knot Resolver": ("kresd -n -a 127.0.0.1@%(port)d -c %(folder)s/conf %(folder)s", {"conf": """cache.size = 10 * MB
log_target('stderr')
%(one)s
policy.add(policy.all(policy.FORWARD('%(nobody)s')))
"""}),
    "dnsdist": ("dnsdist --supervised -C %(folder)s/conf", {"conf": """setLocal('127.0.0.1:%(port)d')
setSecurityPollSuffix('')
%(one)s"""}),
}
# PowerDNS Recursor 5 reads YAML, which is the third block on the page.
POWERDNS_5_FILES = {"recursor.d/consul.yml": "%(three)s", "recursor.yml": """
incoming: {listen: ["127.0.0.1:%(port)d"]}
dnssec: {validation: validate}
recursor:
  include_dir: %(folder)s/recursor.d
  socket_dir: %(folder)s
  forward_zones: [{zone: ".", forwarders: ["%(nobody)s"]}]
  hint_file: "no"
  security_poll_suffix: ""
  threads: 1
"""}
PROXIES = {
    "HAProxy": ("haproxy -db -f %(folder)s/conf", """global
    maxconn 100
defaults
    mode tcp
    timeout connect 3s
    timeout client 60s
    timeout server 60s
%(one)s"""),
    "nginx": ("nginx -c %(folder)s/conf -e stderr", """load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off;
pid %(folder)s/pid;
events { }
%(one)s"""),
}
PGBOUNCER = """%(one)s
listen_addr = 127.0.0.1
listen_port = %(port)d
unix_socket_dir =
auth_type = trust
auth_file = %(folder)s/users
resolv_conf = %(folder)s/resolv.conf
"""


def blocks(name, cluster):
    """Returns the code blocks under the program's heading, with the cluster's addresses filled
    in."""
    with open(os.path.join(ROOT, "docs", "how-to", "dns-forwarding.md"), encoding="utf-8") as file:
        part = file.read().split("\n### %s\n" % name)[1].split("\n#")[0]
    found = re.findall(r"^```\w*\n(.*?)^```", part, re.S | re.M)
    assert found and "10.0.0.1" in "".join(found) or name == "PgBouncer", name
    return [text.replace("10.0.0.", cluster.network) for text in found]


def write_files(folder, files, values):
    os.chmod(folder, 0o755)
    for name, text in files.items():
        os.makedirs(os.path.dirname(os.path.join(folder, name)), exist_ok=True)
        with open(os.path.join(folder, name), "w", encoding="utf-8") as file:
            file.write(text % values)


@contextlib.contextmanager
def resolver(name, cluster):
    """Runs the named resolver and yields its port on 127.0.0.1."""
    command, files = RESOLVERS[name]
    if name == "PowerDNS Recursor" and not run("dpkg-query", "-Wf", "${Version}", "pdns-recursor").startswith("4."):
        files = POWERDNS_5_FILES
    one, two, three = (blocks(name, cluster) + ["", ""])[:3]
    with tempfile.TemporaryDirectory() as folder:
        values = {"folder": folder, "port": free_port(), "nobody": cluster.network + "9", "one": one, "two": two, "three": three}
        write_files(folder, files, values)
        if name == "systemd-resolved":
            need_mounts()
            add_resolved_user(folder)
        command = [word % {**values, "script": RESOLVED_SCRIPT} for word in command.split()]
        with daemon(command, "127.0.0.1", values["port"], os.path.join(folder, "log")):
            yield values["port"]


def add_resolved_user(folder):
    """Writes copies of /etc/passwd and /etc/group that include the systemd-resolve user."""
    for file, line in (("passwd", "systemd-resolve:x:996:996::/:/usr/sbin/nologin\n"),
                       ("group", "systemd-resolve:x:996:\n")):
        with open("/etc/" + file, encoding="utf-8") as old, \
                open(os.path.join(folder, file), "w", encoding="utf-8") as new:
            new.write(line + "".join(one for one in old if ":996:" not in one
                                     and not one.startswith("systemd-resolve:")))
        os.chmod(os.path.join(folder, file), 0o644)


@pytest.fixture(name="cluster", scope="module")
def three_servers():
    # Long Raft timeouts make elections less likely while a test pauses a server.
    with Cluster(size=3, extra={"dns_config": {"enable_truncate": True}, "performance": {"raft_multiplier": 5}}) as cluster:
        leader = cluster.wait_leader()
        for i in range(1, WIDE + 1):
            register(leader, "n%d" % i, "10.7.0.%d" % i, "wide", port=6000 + i)
        yield cluster


def remove_master(server):
    assert server.request("PUT", "/v1/catalog/deregister", json.dumps({"Node": "pg"}))[0] == 200


@pytest.fixture(name="port_of", scope="module")
def running_resolvers(cluster):
    """Yields a function that returns a resolver's port on 127.0.0.1. Each resolver starts on first
    use and runs until the module's tests end."""
    with contextlib.ExitStack() as stack:
        yield functools.cache(lambda name: stack.enter_context(resolver(name, cluster)))


@pytest.mark.parametrize("name", RESOLVERS)
def test_resolver_follows_the_primary(cluster, port_of, name):
    leader = cluster.wait_leader()
    set_master(leader, "10.8.1.1")
    cluster.wait_equal()
    port = port_of(name)
    wait_for("the first primary", lambda: addresses("127.0.0.1", port) == ["10.8.1.1"], 30)
    assert len(ask("127.0.0.1", port, "wide.service.consul", "SRV", tcp=True)) == WIDE
    set_master(leader, "10.8.1.2")
    wait_for("the second primary", lambda: addresses("127.0.0.1", port) == ["10.8.1.2"], 30)
    # The resolver's own clients must not cache the record for more than a second.
    assert ask("127.0.0.1", port, MASTER, "A").rrset.ttl <= 1

    remove_master(leader)
    question = dns.message.make_query(MASTER, "A")
    wait_for("no primary", lambda: dns.query.udp(question, "127.0.0.1", 30, port).rcode() == dns.rcode.NXDOMAIN, 30)
    set_master(leader, "10.8.1.3")
    wait_for("a primary again", lambda: dns.query.udp(question, "127.0.0.1", 30, port).answer, 30)
    assert addresses("127.0.0.1", port) == ["10.8.1.3"]


def ask_through_all(port_of, function):
    """Calls function(name, port) for all resolvers at once."""
    ports = {name: port_of(name) for name in RESOLVERS}
    with concurrent.futures.ThreadPoolExecutor(len(ports)) as pool:
        list(pool.map(function, ports, ports.values()))


@contextlib.contextmanager
def silent(servers):
    """Pauses the servers, so that they neither respond nor refuse connections, as if their hosts
    were cut off."""
    for server in servers:
        server.pause()
    try:
        yield
    finally:
        for server in servers:
            server.resume()


def test_one_silent_server_costs_no_answers(cluster, port_of):
    """Like any real client, the test's client retries a query that gets no response."""
    for index, server in enumerate(cluster.servers):
        def ask_new_names(name, port, first=10 * index + 1):
            for number in range(first, first + 10):
                assert addresses("127.0.0.1", port, "n%d.node.consul" % number) == ["10.7.0.%d" % number], name
        ask_through_all(port_of, lambda name, port: ask("127.0.0.1", port, "n99.node.consul", "A"))
        with silent([server]):
            ask_through_all(port_of, ask_new_names)


def test_answers_come_back_with_the_servers(cluster, port_of):
    question = dns.message.make_query("n50.node.consul", "A")

    def fails(name, port):
        with contextlib.suppress(dns.exception.Timeout):
            assert not dns.query.udp(question, "127.0.0.1", 6, port).answer, name

    def answers(name, port):
        def answer():
            with contextlib.suppress(dns.exception.Timeout):
                return dns.query.udp(question, "127.0.0.1", 2, port).answer
        wait_for("an answer through " + name, answer, 30)

    for name in RESOLVERS:
        port_of(name)  # Start each resolver now, because its readiness check needs the servers.
    with silent(cluster.servers):
        ask_through_all(port_of, fails)
    ask_through_all(port_of, answers)


class Backend(socketserver.BaseRequestHandler):
    """A stand-in for PostgreSQL that sends the address on which it accepted the connection."""

    def handle(self):
        with contextlib.suppress(OSError):  # a proxy's health check disconnects at once
            self.request.sendall(self.request.getsockname()[0].encode())


@pytest.fixture(name="backends", scope="module")
def many_backends(cluster):
    """Starts the backends and yields their addresses and their common port."""
    found = [cluster.network + str(number) for number in range(201, 213)]
    port = free_port(found[0])
    with contextlib.ExitStack() as stack:
        for address in found:
            server = stack.enter_context(socketserver.ThreadingTCPServer((address, port), Backend))
            threading.Thread(target=server.serve_forever, daemon=True).start()
            stack.callback(server.shutdown)
        yield found, port


def reached(port):
    """Returns the address of the backend that the proxy connects to, or "" if there is none."""
    try:
        with socket.create_connection(("127.0.0.1", port), 30) as connection:
            return connection.makefile().read()
    except OSError:
        return ""


@contextlib.contextmanager
def proxy(name, cluster, backend_port):
    """Runs the named proxy and yields its ports for the primary and for the replicas."""
    command, text = PROXIES[name]
    ports = {"5432": backend_port, "5000": free_port(), "5001": free_port()}
    one = re.sub(r"\b(5432|500[01])\b", lambda match: str(ports[match[0]]), blocks(name, cluster)[0])
    with tempfile.TemporaryDirectory() as folder:
        values = {"folder": folder, "one": one}
        write_files(folder, {"conf": text}, values)
        with running((command % values).split(), os.path.join(folder, "log")):
            yield ports["5000"], ports["5001"]


@pytest.mark.parametrize("name", PROXIES)
def test_proxy_follows_the_primary(cluster, backends, name):
    leader = cluster.wait_leader()
    (first, second, *_), backend_port = backends
    set_master(leader, first)
    cluster.wait_equal()
    with proxy(name, cluster, backend_port) as (port, _):
        wait_for("the first primary", lambda: reached(port) == first, 30)
        set_master(leader, second)
        wait_for("the second primary", lambda: reached(port) == second, 20)
        remove_master(leader)
        wait_for("no primary", lambda: reached(port) == "", 20)
        set_master(leader, first)
        wait_for("a primary again", lambda: reached(port) == first, 20)


def test_haproxy_finds_all_replicas(cluster, backends):
    found, backend_port = backends
    for index, address in enumerate(found):
        register(cluster.wait_leader(), "replica-%d" % index, address, "pg", ["replica"], port=backend_port)
    with proxy("HAProxy", cluster, backend_port) as (_, port):
        wait_for("all replicas", lambda: {reached(port) for _ in found} == set(found), 30)


@contextlib.contextmanager
def postgresql(folder, listen, port):
    """Runs one PostgreSQL server that listens on all addresses in `listen`."""
    data = os.path.join(folder, "data")
    os.chmod(folder, 0o755)
    run("install", "-d", "-o", "postgres", data)
    as_postgres = {"user": "postgres", "group": "postgres", "extra_groups": [], "cwd": data}
    run(os.path.join(pg_bin(), "initdb"), "-N", "-A", "trust", "-D", data, **as_postgres)
    settings = {"listen_addresses": ",".join(listen), "port": port, "unix_socket_directories": "", "fsync": "off"}
    command = [os.path.join(pg_bin(), "postgres"), "-D", data]
    for item in settings.items():
        command += ["-c", "%s=%s" % item]
    with running(command, os.path.join(folder, "log"), **as_postgres):
        yield


@contextlib.contextmanager
def pgbouncer(text, name_server):
    """Runs PgBouncer. Yields a function that returns the address at which PgBouncer reaches
    PostgreSQL, or None."""
    with tempfile.TemporaryDirectory() as folder:
        port = free_port()
        write_files(folder, {"ini": PGBOUNCER, "users": '"postgres" ""\n', "resolv.conf": "nameserver %(dns)s\n"},
                    {"folder": folder, "port": port, "one": text, "dns": name_server})

        def server_address():
            try:
                with contextlib.closing(psycopg2.connect(host="127.0.0.1", port=port, user="postgres", dbname="postgres",
                                                         connect_timeout=2)) as connection:
                    # PgBouncer closes a server connection that is left in a transaction.
                    connection.autocommit = True
                    cursor = connection.cursor()
                    cursor.execute("SELECT host(inet_server_addr())")
                    return cursor.fetchone()[0]
            except psycopg2.OperationalError:
                return None
        with running(["pgbouncer", folder + "/ini"], os.path.join(folder, "log"), user="postgres", group="postgres",
                     extra_groups=[]):
            yield server_address


def test_pgbouncer_follows_a_primary_whose_predecessor_still_accepts(cluster):
    """The documented settings are needed. With only dns_max_ttl, PgBouncer keeps its connections
    and does not resolve the name again while it has one."""
    need_mounts()
    leader = cluster.wait_leader()
    old, new = cluster.network + "221", cluster.network + "222"
    name_server, port = cluster.network + "53", free_port(old)
    recipe = blocks("PgBouncer", cluster)[0].replace("5432", str(port))
    alone = recipe[:recipe.index("dns_")] + "dns_max_ttl = 1\n"
    remove_master(leader)
    with tempfile.TemporaryDirectory() as folder, postgresql(folder, (old, new), port), \
            dnsmasq(leader, name_server, 53) as (_, log), pgbouncer(recipe, name_server) as follower, \
            pgbouncer(alone, name_server) as keeper:
        wait_for("a failed lookup", lambda: follower() is None and MASTER + " is NXDOMAIN" in log(), 30)
        set_master(leader, old)
        # Without the documented settings, this takes at least 15 s.
        wait_for("the first primary", lambda: follower() == old, 10)
        wait_for("the first primary without the settings", lambda: keeper() == old, 60)
        set_master(leader, new)
        wait_for("the next primary", lambda: follower() == new, 30)
        end = time.monotonic() + 3
        while time.monotonic() < end:
            assert keeper() == old
