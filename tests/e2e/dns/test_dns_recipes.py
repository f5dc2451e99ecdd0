"""Runs each program in docs/how-to/dns-forwarding.md in front of three Proconsul servers, with the
configuration from that page.

The tests read the page's code blocks and replace the addresses and ports. They add a listen
address, and an unreachable forwarder for all other names. DNSSEC validation is enabled in the
programs that normally validate.

All programs go through one shared failover, side by side; see the fixture `failover`."""
import asyncio
import concurrent.futures
import contextlib
import functools
import json
import os
import pathlib
import re
import signal
import socket
import socketserver
import subprocess
import tempfile
import threading
import time

import aiodns
import dns.exception
import dns.message
import dns.query
import dns.rcode
import psycopg2
import pytest

from harness import DNS_PORT, ROOT, Site, run_program, wait_for
from harness.database import EXPECTED, pg_bin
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
    running,
    set_master,
)

PAGE = pathlib.Path(ROOT, "docs", "how-to", "dns-forwarding.md").read_text(encoding="utf-8")
ROOT_KEY = "20326 8 2 %sE06D44B80B8F1D39A95C0B0D7C65D08458E880409BBC683457104237C7F8EC8D%s"
# unpack_resolvers.sh puts systemd-resolved and nscd here, because installing them would change how
# the machine resolves names.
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
    "dnsmasq": (
        "dnsmasq --no-daemon --conf-file=%(directory)s/conf --no-resolv --no-hosts --user=root "
        "--bind-interfaces --listen-address=127.0.0.1 --port=%(port)d --log-facility=- --pid-file=",
        {"conf": "%(one)s"},
    ),
    "unbound": (
        "unbound -d -c %(directory)s/conf",
        {
            "conf": """server:
  interface: 127.0.0.1
  port: %(port)d
  username: ""
  chroot: ""
  directory: "%(directory)s"
  pidfile: ""
  use-syslog: no
  do-daemonize: no
  trust-anchor: ". DS """
            + ROOT_KEY % ("", "")
            + """"
%(one)s
forward-zone:
  name: "."
  forward-addr: %(nobody)s
"""
        },
    ),
    "systemd-resolved": (
        "unshare -m sh -c %(script)s sh %(directory)s "
        + UNPACKED
        + "/lib/systemd/systemd-resolved "
        + UNPACKED
        + "/usr/lib/x86_64-linux-gnu/systemd",
        {
            "resolved.conf": """%(one)s
FallbackDNS=
LLMNR=no
MulticastDNS=no
ReadEtcHosts=no
DNSStubListener=no
DNSStubListenerExtra=127.0.0.1:%(port)d
"""
        },
    ),
    "BIND": (
        "named -g -p %(port)d -c %(directory)s/conf",
        {
            "conf": """controls { };
trust-anchors { . static-ds """
            + ROOT_KEY % ('"', '"')
            + """; };
options {
    directory "%(directory)s";
    pid-file none;
    session-keyfile none;
    listen-on { 127.0.0.1; };
    listen-on-v6 { none; };
    dnssec-validation yes;
    forward only;
    forwarders { %(nobody)s; };
    %(one)s
};
%(two)s"""
        },
    ),
    "PowerDNS Recursor": (
        "pdns_recursor --config-dir=%(directory)s --daemon=no",
        {
            "recursor.lua": "%(two)s",
            "recursor.conf": """%(one)s
local-address=127.0.0.1
local-port=%(port)d
socket-dir=%(directory)s
lua-config-file=%(directory)s/recursor.lua
dnssec=validate
forward-zones=.=%(nobody)s
hint-file=no
security-poll-suffix=
threads=1
""",
        },
    ),
    "Knot Resolver": (
        "kresd -n -a 127.0.0.1@%(port)d -c %(directory)s/conf %(directory)s",
        {
            "conf": """cache.size = 10 * MB
log_target('stderr')
%(one)s
policy.add(policy.all(policy.FORWARD('%(nobody)s')))
"""
        },
    ),
    "dnsdist": (
        "dnsdist --supervised -C %(directory)s/conf",
        {
            "conf": """setLocal('127.0.0.1:%(port)d')
setSecurityPollSuffix('')
%(one)s"""
        },
    ),
}
# PowerDNS Recursor 5 reads YAML, which is the third block on the page.
POWERDNS_5_FILES = {
    "recursor.d/consul.yml": "%(three)s",
    "recursor.yml": """
incoming: {listen: ["127.0.0.1:%(port)d"]}
dnssec: {validation: validate}
recursor:
  include_dir: %(directory)s/recursor.d
  socket_dir: %(directory)s
  forward_zones: [{zone: ".", forwarders: ["%(nobody)s"]}]
  hint_file: "no"
  security_poll_suffix: ""
  threads: 1
""",
}
PROXIES = {
    "HAProxy": (
        "haproxy -db -f %(directory)s/conf",
        """global
    maxconn 100
defaults
    mode http  # as in Debian's file
    timeout connect 3s
    timeout client 60s
    timeout server 60s
%(one)s""",
    ),
    "nginx": (
        "nginx -c %(directory)s/conf -e stderr",
        """load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off;
pid %(directory)s/pid;
events { }
%(one)s""",
    ),
}
PGBOUNCER = """%(one)s
listen_addr = 127.0.0.1
listen_port = %(port)d
unix_socket_dir =
auth_type = trust
auth_file = %(directory)s/users
resolv_conf = %(directory)s/resolv.conf
"""
PGPOOL = """%(one)s
listen_addresses = '127.0.0.1'
port = %(port)d
pcp_listen_addresses = ''
num_init_children = 2
pool_passwd = ''
pid_file_name = '%(directory)s/pid'
logdir = '%(directory)s'
"""
# The first lines are those of Debian's nscd.conf.
NSCD = """enable-cache hosts yes
positive-time-to-live hosts 3600
negative-time-to-live hosts 20
%(one)s"""
# Runs a command with its own /run and with the resolv.conf in $1. /etc/resolv.conf may link into
# /run.
PRIVATE_SCRIPT = """mount -t tmpfs tmpfs /run && mkdir /run/nscd /run/postgresql &&
file=$(readlink -m /etc/resolv.conf) &&
{ [ -e "$file" ] || install -D /dev/null "$file"; } &&
mount --bind "$1" "$file" && shift && exec "$@"
"""
# The dns_config that the page recommends.
GUIDE = json.loads(re.search(r"^```json\n(.*?)^```", PAGE, re.S | re.M)[1])["dns_config"]


def blocks(name, cluster):
    """Returns the code blocks under the program's heading, with the cluster's addresses filled
    in."""
    part = PAGE.split("\n### %s\n" % name)[1].split("\n#")[0]
    found = re.findall(r"^```\w*\n(.*?)^```", part, re.S | re.M)
    assert found and ("10.0.0.1" in "".join(found) or name not in {**RESOLVERS, **PROXIES}), name
    return [text.replace("10.0.0.", cluster.network) for text in found]


def write_files(directory, files, values):
    os.chmod(directory, 0o755)
    for name, text in files.items():
        os.makedirs(os.path.dirname(os.path.join(directory, name)), exist_ok=True)
        with open(os.path.join(directory, name), "w", encoding="utf-8") as file:
            file.write(text % values)


@contextlib.contextmanager
def resolver(name, cluster, domain="consul"):
    """Runs the named resolver for `domain`, and yields its port on 127.0.0.1."""
    command, files = RESOLVERS[name]
    if name == "PowerDNS Recursor" and not run(
        "dpkg-query", "-Wf", "${Version}", "pdns-recursor"
    ).startswith("4."):
        files = POWERDNS_5_FILES
    texts = [text.replace('"consul"', '"%s"' % domain) for text in blocks(name, cluster)]
    one, two, three = (texts + ["", ""])[:3]
    with tempfile.TemporaryDirectory() as directory:
        values = {
            "directory": directory,
            "port": free_port(),
            "nobody": cluster.network + "9",
            "one": one,
            "two": two,
            "three": three,
        }
        write_files(directory, files, values)
        if name == "systemd-resolved":
            need_mounts()
            add_resolved_user(directory)
        command = [word % {**values, "script": RESOLVED_SCRIPT} for word in command.split()]
        with daemon(command, "127.0.0.1", values["port"], os.path.join(directory, "log")):
            yield values["port"]


def add_resolved_user(directory):
    """Writes copies of /etc/passwd and /etc/group that include the systemd-resolve user."""
    for file, line in (
        ("passwd", "systemd-resolve:x:996:996::/:/usr/sbin/nologin\n"),
        ("group", "systemd-resolve:x:996:\n"),
    ):
        with open("/etc/" + file, encoding="utf-8") as old, open(
            os.path.join(directory, file), "w", encoding="utf-8"
        ) as new:
            new.write(
                line
                + "".join(
                    one
                    for one in old
                    if ":996:" not in one and not one.startswith("systemd-resolve:")
                )
            )
        os.chmod(os.path.join(directory, file), 0o644)


@pytest.fixture(name="cluster", scope="module")
def three_servers():
    # Long Raft timeouts make elections less likely while a test pauses a server.
    with Site(
        size=3,
        extra={
            "dns_config": GUIDE,
            "performance": {"raft_multiplier": 5},
            "alt_domain": "db.example",
        },
    ) as cluster:
        leader = cluster.wait_leader()
        for i in range(1, WIDE + 1):
            register(leader, "n%d" % i, "10.7.0.%d" % i, "wide", port=6000 + i)
        yield cluster


@pytest.fixture(name="port_of", scope="module")
def running_resolvers(cluster):
    """Yields a function that returns a resolver's port on 127.0.0.1. Each resolver starts on first
    use and runs until the module's tests end."""
    with contextlib.ExitStack() as stack:
        yield resolvers_on_demand(stack, cluster)


def resolvers_on_demand(stack, cluster):
    return functools.cache(lambda name: stack.enter_context(resolver(name, cluster)))


def await_listener(process, port):
    """Waits until the program listens, so that its startup does not count as a delay, and its port
    is not chosen for the next program."""

    def listens():
        assert process.alive(), process.log()
        with socket.create_connection(("127.0.0.1", port), 30):
            return True

    wait_for("%s to listen" % process.name, listens, 60)


@contextlib.contextmanager
def proxy(name, cluster, backend_port):
    """Runs the named proxy, and yields its process and its ports for the primary and for the
    replicas."""
    command, text = PROXIES[name]
    ports = {"5432": backend_port, "5000": free_port(), "5001": free_port()}
    one = re.sub(
        r"\b(5432|500[01])\b", lambda match: str(ports[match[0]]), blocks(name, cluster)[0]
    )
    one = re.sub(r"hard-stop-after \w+", "hard-stop-after 1s", one)  # saves time
    with tempfile.TemporaryDirectory() as directory:
        values = {"directory": directory, "one": one}
        write_files(directory, {"conf": text}, values)
        with running((command % values).split(), os.path.join(directory, "log")) as process:
            await_listener(process, ports["5000"])
            yield process, ports["5000"], ports["5001"]


@contextlib.contextmanager
def postgresql(directory, listen, port, standby=False):
    """Runs one PostgreSQL server that listens on all addresses in `listen`."""
    data = os.path.join(directory, "data")
    os.chmod(directory, 0o755)
    run("install", "-d", "-o", "postgres", data)
    as_postgres = {"user": "postgres", "group": "postgres", "extra_groups": [], "cwd": data}
    run(os.path.join(pg_bin(), "initdb"), "-N", "-A", "trust", "-D", data, **as_postgres)
    if standby:
        run("touch", "standby.signal", **as_postgres)
    settings = {
        "listen_addresses": ",".join(listen),
        "port": port,
        "unix_socket_directories": "",
        "fsync": "off",
    }
    command = [os.path.join(pg_bin(), "postgres"), "-D", data]
    for item in settings.items():
        command += ["-c", "%s=%s" % item]
    with running(command, os.path.join(directory, "log"), **as_postgres):
        yield


class Relay(socketserver.BaseRequestHandler):
    """Passes a datagram to a resolver, and its response back, both unchanged."""

    def handle(self):
        query, listener = self.request
        with socket.socket(type=socket.SOCK_DGRAM) as upstream, contextlib.suppress(OSError):
            upstream.settimeout(5)
            upstream.sendto(query, ("127.0.0.1", self.server.resolver_port))
            listener.sendto(upstream.recv(65535), self.client_address)


class Clients:
    """A cluster and the programs in front of it, which run until `stack` is closed."""

    def __init__(self, stack, cluster, database_port, port_of=None):
        self.stack = stack
        self.cluster = cluster
        self.database_port = database_port
        self.port_of = port_of or resolvers_on_demand(stack, cluster)
        self.name_server = functools.cache(self.start_relay)

    def start_relay(self, name):
        """Returns an address at whose port 53 the resolver responds. The C library and PgBouncer
        1.18 need that port, and BIND cannot listen on an address that no interface has."""
        address = self.cluster.network + str(50 + list(RESOLVERS).index(name))
        relay = self.stack.enter_context(socketserver.ThreadingUDPServer((address, 53), Relay))
        relay.resolver_port = self.port_of(name)
        threading.Thread(target=relay.serve_forever, args=(0.1,), daemon=True).start()
        self.stack.callback(relay.shutdown)
        return address

    def recipe(self, name):
        return blocks(name, self.cluster)[0].replace("5432", str(self.database_port))

    def directory(self, files, behind="dnsmasq", **values):
        """Writes the files and a resolv.conf to a new directory, and returns its path. `behind`
        names the resolver to use, or is None for a Proconsul server."""
        directory = self.stack.enter_context(tempfile.TemporaryDirectory())
        name_server = (
            self.name_server(behind)
            if behind
            else "%s:%d" % (self.cluster.servers[0].address, DNS_PORT)
        )
        write_files(
            directory,
            {"resolv.conf": "nameserver %s\n" % name_server, **files},
            {"directory": directory, **values},
        )
        return directory

    def start(self, command, directory, **more):
        return self.stack.enter_context(running(command, os.path.join(directory, "log"), **more))

    def set_primary(self, address):
        leader = self.cluster.wait_leader()
        if address:
            set_master(leader, address, self.database_port or 5432)
        else:
            assert (
                leader.request("PUT", "/v1/catalog/deregister", json.dumps({"Node": "pg"}))[0]
                == 200
            )


def with_resolv_conf(directory, *command):
    need_mounts()
    return [
        "unshare",
        "--mount",
        "--ipc",
        "sh",
        "-c",
        PRIVATE_SCRIPT,
        "sh",
        directory + "/resolv.conf",
        *command,
    ]


def server_address(port):
    """Returns the address at which the program on `port` reaches PostgreSQL, or None."""
    try:
        with contextlib.closing(
            psycopg2.connect(
                host="127.0.0.1",
                port=port,
                user="postgres",
                dbname="postgres",
                connect_timeout=2,
                sslmode="disable",
                gssencmode="disable",
            )
        ) as connection:
            # PgBouncer closes a server connection that is left in a transaction.
            connection.autocommit = True
            cursor = connection.cursor()
            cursor.execute("SELECT host(inet_server_addr())")
            return cursor.fetchone()[0]
    except psycopg2.Error:
        return None


def first_word(command):
    """Returns the first word that the command prints, or None."""
    return (run_program(command).stdout.split() or [None])[0]


# Each start_* function starts a program at a site. It returns a probe: a function that returns the
# address that the program now takes for the primary's, or None if it finds no primary.


def start_resolver(site, name):
    port = site.port_of(name)

    def probe():
        response = dns.query.udp(dns.message.make_query(MASTER, "A"), "127.0.0.1", 2, port)
        if response.rcode() == dns.rcode.NXDOMAIN:
            return None
        # The resolver's own clients must not cache the record for more than a second.
        assert len(response.answer) == 1 and response.answer[0].ttl <= 1, response
        return " ".join(record.address for record in response.answer[0])

    return probe


def start_proxy(site, name):
    _, port, _ = site.stack.enter_context(proxy(name, site.cluster, site.database_port))
    return lambda: server_address(port)


def run_pgbouncer(site, behind, **settings):
    """Returns its port. `settings` replace values of the recipe."""
    recipe, port = site.recipe("PgBouncer"), free_port()
    for key, value in settings.items():
        recipe, count = re.subn(r"(?m)^%s = .*" % key, "%s = %s" % (key, value), recipe)
        assert count == 1, key
    directory = site.directory(
        {"ini": PGBOUNCER, "users": '"postgres" ""\n'}, behind, one=recipe, port=port
    )
    process = site.start(
        ["pgbouncer", directory + "/ini"],
        directory,
        user="postgres",
        group="postgres",
        extra_groups=[],
    )
    await_listener(process, port)
    return port


def start_pgbouncer(site, behind, **settings):
    port = run_pgbouncer(site, behind, **settings)
    return lambda: server_address(port)


def start_pgpool(site):
    port = free_port()
    directory = site.directory(
        {"conf": PGPOOL, "pcp.conf": ""}, one=site.recipe("Pgpool-II"), port=port
    )
    process = site.start(
        with_resolv_conf(
            directory, "pgpool", "-n", "-f", directory + "/conf", "-F", directory + "/pcp.conf"
        ),
        directory,
    )
    await_listener(process, port)
    return lambda: server_address(port)


def start_nscd(site):
    directory = site.directory({"conf": NSCD}, one=site.recipe("nscd"))
    pid = site.start(
        with_resolv_conf(directory, UNPACKED + "/usr/sbin/nscd", "-F", "-f", directory + "/conf"),
        directory,
    ).pid
    wait_for(
        "the socket of nscd", lambda: os.path.exists("/proc/%d/root/run/nscd/socket" % pid), 30
    )
    return lambda: first_word(
        ["nsenter", "--target", str(pid), "--mount", "getent", "ahostsv4", MASTER]
    )


def start_libpq_reader(site):
    """The site has no replica, so the reader must fall back to the primary."""
    command = with_resolv_conf(
        site.directory({}),
        os.path.join(pg_bin(), "psql"),
        "-XAtc",
        "SELECT host(inet_server_addr())",
        site.recipe("Read-only connections") + " user=postgres sslmode=disable",
    )
    return lambda: first_word(command)


def start_aiodns(site, name=MASTER):
    """aiodns uses c-ares, whose cache lives as long as the resolver object."""
    port = site.port_of("dnsmasq")
    loop = site.stack.enter_context(contextlib.closing(asyncio.new_event_loop()))
    client = aiodns.DNSResolver(
        ["127.0.0.1"], loop, udp_port=port, tcp_port=port, timeout=2, tries=1
    )

    def probe():
        with contextlib.suppress(aiodns.error.DNSError):
            return loop.run_until_complete(client.query(name, "A"))[0].host
        return None

    return probe


def sees_the_serial(behind, settings_on):
    """Returns what the page's table says about the installed PgBouncer behind a resolver."""
    cells = re.search(r"(?m)^\| %s \| (.*) \|$" % behind, PAGE.split("\n### PgBouncer\n")[1])[
        1
    ].split(" | ")
    return cells[settings_on] == "Yes" or (cells[settings_on] == "Only 1.18" and PGBOUNCER_IS_1_18)


def list_followers():
    """Returns {"site: program": (start function, its arguments)}. The site "guide" has the page's
    dns_config, "caching" adds TTLs to it, and "defaults" has none and only DottedServers."""
    found = {
        "caching: aiodns behind dnsmasq": (start_aiodns, {}),
        "caching: PgBouncer behind dnsmasq": (
            start_pgbouncer,
            {"behind": "dnsmasq", "server_lifetime": 3600},
        ),
        "guide: nscd": (start_nscd, {}),
        "guide: Pgpool-II": (start_pgpool, {}),
        "guide: libpq": (start_libpq_reader, {}),
    }
    for site in ("defaults", "guide"):
        if not PGBOUNCER_IS_1_18:
            found[site + ": PgBouncer without dnsmasq"] = (
                start_pgbouncer,
                {"behind": None, "server_lifetime": 3600},
            )
        for name in PROXIES:
            found["%s: %s" % (site, name)] = (start_proxy, {"name": name})
        for name in RESOLVERS:
            found["%s: %s" % (site, name)] = (start_resolver, {"name": name})
            # Where the serial gets through, it must suffice. Elsewhere the lifetime is shortened to
            # save time.
            lifetime = 3600 if sees_the_serial(name, site == "guide") else 2
            found["%s: PgBouncer behind %s" % (site, name)] = (
                start_pgbouncer,
                {"behind": name, "server_lifetime": lifetime},
            )
    return found


PGBOUNCER_IS_1_18 = run("pgbouncer", "--version").startswith("PgBouncer 1.18.")
FOLLOWERS = list_followers()
# This PgBouncer has neither of the settings that make it leave a former primary.
CONTROL = "guide: PgBouncer without the settings"
GAP_SECONDS = 3  # how long there is no primary, at least
# less than the programs' default waits after a failed lookup, which start at 15 s
FOLLOW_SECONDS = 14


class Follower:
    """Calls a probe continually, as a busy client would, so that negative responses reach every
    cache."""

    def __init__(self, probe, keeps_connections):
        self.probe = probe
        # It may use the former primary while there is none.
        self.keeps_connections = keeps_connections
        self.latest = "no result yet"
        self.failure = None
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.watch)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.thread.join()

    def watch(self):
        while not self.stopped.wait(0.4):
            try:
                self.latest = self.probe()
            except (
                AssertionError,
                OSError,
                dns.exception.DNSException,
                subprocess.TimeoutExpired,
            ) as error:
                self.latest = repr(error)


def await_followers(followers, step, primary):
    """Waits until each follower has reported `primary`, and records a failure in those that do
    not."""
    began = time.monotonic()
    waiting = {
        name: one
        for name, one in followers.items()
        if not one.failure and (primary or not one.keeps_connections)
    }
    while waiting and time.monotonic() < began + FOLLOW_SECONDS:
        time.sleep(0.1)
        for name in [name for name, one in waiting.items() if one.latest == primary]:
            print("%s: %s after %.1f s" % (name, step, time.monotonic() - began))
            del waiting[name]
    for one in waiting.values():
        one.failure = "%s: expected %s within %d s, got %s" % (
            step,
            primary,
            FOLLOW_SECONDS,
            one.latest,
        )
    if primary is None:
        time.sleep(max(0, began + GAP_SECONDS - time.monotonic()))


def use_dotted_name(server):
    """NS records cannot name this server, because its node name is not a single label."""
    server.extra["node_name"] = server.name + ".example.org"


@pytest.fixture(name="failover", scope="module")
def shared_failover(request, cluster, port_of):
    """Takes the programs of the selected tests through a switchover and a failover. Former
    primaries keep accepting connections. Returns the followers by name, and the first primary's
    address."""
    selected = [
        item.callspec.params["follower"]
        for item in request.session.items
        if "follower" in item.fixturenames
    ]
    primaries = [cluster.network + str(number) for number in (221, 222, 223)]
    port = free_port(primaries[0])
    caching = {**GUIDE, "advertise_ra": True, "node_ttl": "1h", "service_ttl": {"*": "1s"}}
    with contextlib.ExitStack() as stack:

        def other_site(dns_config, **more):
            extra = {**cluster.extra, "dns_config": dns_config}
            return Clients(stack, stack.enter_context(Site(size=3, extra=extra, **more)), port)

        stack.enter_context(
            postgresql(stack.enter_context(tempfile.TemporaryDirectory()), primaries, port)
        )
        sites = {
            "guide": Clients(stack, cluster, port, port_of),
            "caching": other_site(caching),
            "defaults": other_site({}, prepare=use_dotted_name),
        }
        wait_for(
            "PostgreSQL",
            lambda: socket.create_connection((primaries[0], port), 30).close() is None,
            60,
        )
        programs = {
            **FOLLOWERS,
            CONTROL: (
                start_pgbouncer,
                {"behind": "dnsmasq", "server_lifetime": 3600, "dns_zone_check_period": 0},
            ),
        }
        followers = {}
        for name in selected:
            start, arguments = programs[name]
            followers[name] = Follower(
                start(sites[name.split(":")[0]], **arguments), start is start_pgbouncer
            )
        for one in followers.values():
            stack.enter_context(one)
        for step, primary in (
            ("no primary yet", None),
            ("first primary", primaries[0]),
            ("switchover", primaries[1]),
            ("primary lost", None),
            ("failover", primaries[2]),
        ):
            for site in sites.values():
                site.set_primary(primary)
            await_followers(
                {
                    name: one
                    for name, one in followers.items()
                    if name != CONTROL or primary == primaries[0]
                },
                step,
                primary,
            )
    return followers, primaries[0]


@pytest.mark.parametrize("follower", FOLLOWERS)
def test_program_follows_a_failover(failover, follower):
    assert failover[0][follower].failure is None


@pytest.mark.parametrize("follower", [CONTROL])
def test_pgbouncer_stays_on_the_former_primary_without_the_settings(failover, follower):
    """PgBouncer does not resolve a name again while it has a connection, whatever dns_max_ttl
    says."""
    followers, first_primary = failover
    assert followers[follower].latest == first_primary


def test_aiodns_behind_dnsmasq_follows_a_failover_from_ipv6_to_ipv4(cluster, port_of):
    """The empty response to the first A query must not stay in the cache of c-ares."""
    leader = cluster.wait_leader()
    with contextlib.ExitStack() as stack:
        register(leader, "moving", "2001:db8::1", "moving")
        cluster.wait_equal()
        probe = start_aiodns(Clients(stack, cluster, None, port_of), "moving.service.consul")
        assert probe() is None
        register(leader, "moving", "10.8.1.1", "moving")
        wait_for("the IPv4 address", lambda: probe() == "10.8.1.1", 30)


def test_aiodns_follows_a_failover_while_dnsmasq_caches_the_srv_record():
    """While dnsmasq caches another type of the name, it turns NXDOMAIN into an empty response."""
    dns_config = {**GUIDE, "advertise_ra": True, "service_ttl": {"*": "1h"}}
    with Site(size=1, extra={"dns_config": dns_config}) as cluster, contextlib.ExitStack() as stack:
        site = Clients(stack, cluster, None)
        site.set_primary("10.8.1.1")
        port, probe = site.port_of("dnsmasq"), start_aiodns(site)
        query("127.0.0.1", port, MASTER, "SRV")
        site.set_primary(None)
        response = dns.query.udp(dns.message.make_query(MASTER, "A"), "127.0.0.1", 30, port)
        assert response.rcode() == dns.rcode.NOERROR and not response.answer
        assert probe() is None
        site.set_primary("10.8.1.2")
        wait_for("the new primary", lambda: probe() == "10.8.1.2", 30)


@pytest.mark.parametrize("name", RESOLVERS)
def test_resolver_passes_on_a_large_response(port_of, name):
    assert len(query("127.0.0.1", port_of(name), "wide.service.consul", "SRV", tcp=True)) == WIDE


def query_through_all(port_of, function):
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


def test_queries_succeed_with_one_silent_server(cluster, port_of):
    """Like any real client, the test's client retries a query that gets no response."""
    for index, server in enumerate(cluster.servers):

        def query_new_names(name, port, first=10 * index + 1):
            for number in range(first, first + 10):
                assert addresses("127.0.0.1", port, "n%d.node.consul" % number) == [
                    "10.7.0.%d" % number
                ], name

        query_through_all(
            port_of, lambda name, port: query("127.0.0.1", port, "n99.node.consul", "A")
        )
        with silent([server]):
            query_through_all(port_of, query_new_names)
        # A server that has been paused responds with SERVFAIL until its event loop has run again.
        question = dns.message.make_query("n99.node.consul", "A")
        wait_for(
            "the resumed server",
            lambda at=server.address: dns.query.udp(question, at, 30, DNS_PORT).answer,
            30,
        )


def test_queries_succeed_again_when_the_servers_return(cluster, port_of):
    question = dns.message.make_query("n50.node.consul", "A")

    def fails(name, port):
        with contextlib.suppress(dns.exception.Timeout):
            assert not dns.query.udp(question, "127.0.0.1", 6, port).answer, name

    def responses(name, port):
        def response():
            with contextlib.suppress(dns.exception.Timeout):
                return dns.query.udp(question, "127.0.0.1", 2, port).answer

        wait_for("an answer through " + name, response, 30)

    for name in RESOLVERS:
        port_of(name)  # Start each resolver now, because its readiness check needs the servers.
    with silent(cluster.servers):
        query_through_all(port_of, fails)
    query_through_all(port_of, responses)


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


def test_haproxy_finds_all_replicas(cluster, backends):
    found, backend_port = backends
    for index, address in enumerate(found):
        register(
            cluster.wait_leader(),
            "replica-%d" % index,
            address,
            "pg",
            ["replica"],
            port=backend_port,
        )
    with proxy("HAProxy", cluster, backend_port) as (_, _, port):
        wait_for("all replicas", lambda: {reached(port) for _ in found} == set(found), 30)


def test_bind_accepts_the_responses_in_the_alternative_domain(cluster):
    """Regression test: BIND gave SERVFAIL for an SOA outside the forwarded zone, and for an address
    in response to an AAAA query. It could not resolve the SRV targets either."""
    register(cluster.wait_leader(), "alt", "10.7.1.1", "alt", Address="10.7.1.5")
    cluster.wait_equal()
    with resolver("BIND", cluster, "db.example") as port:

        def outcome(name, kind):
            response = dns.query.udp(dns.message.make_query(name, kind), "127.0.0.1", 30, port)
            records = [str(record) for group in response.answer for record in group]
            return dns.rcode.to_text(response.rcode()), records

        target = "0a070105.addr.dc1.db.example."
        assert outcome("alt.service.db.example", "SRV") == ("NOERROR", ["1 1 5432 " + target])
        assert outcome(target, "AAAA") == ("NOERROR", [])
        assert outcome(target, "A") == ("NOERROR", ["10.7.1.5"])
        assert outcome("alt.service.db.example", "AAAA") == ("NOERROR", [])
        assert outcome("none.service.db.example", "A") == ("NXDOMAIN", [])


@pytest.fixture(name="site")
def one_server():
    with Site(size=1, extra={"dns_config": GUIDE}) as cluster, contextlib.ExitStack() as stack:
        yield Clients(stack, cluster, free_port(cluster.network + "221"))


def start_database(site, numbers, **options):
    """Starts a PostgreSQL with an address for each number, and returns the addresses."""
    found = [site.cluster.network + str(number) for number in numbers]
    directory = site.stack.enter_context(tempfile.TemporaryDirectory())
    site.stack.enter_context(postgresql(directory, found, site.database_port, **options))
    return found


def open_session(site, port, host="127.0.0.1"):
    def attempt():
        return psycopg2.connect(host=host, port=port, user="postgres")

    connection = wait_for("a connection", attempt, 60, EXPECTED)
    site.stack.callback(connection.close)  # PostgreSQL would wait for it when it stops.
    connection.autocommit = True
    return connection.cursor()


def session_address(cursor):
    """Returns the address of the session's server, or None if the session has been closed."""
    with contextlib.suppress(psycopg2.Error):
        cursor.execute("SELECT host(inet_server_addr())")
        return cursor.fetchone()[0]
    return None


def move_name(site, members, primary):
    """One transaction changes all tags, so that the name moves without a gap."""
    operations = []
    for number, address in enumerate(members):
        node, tag = "pg%d" % number, "master" if address == primary else "replica"
        service = {"ID": "pg", "Service": "pg", "Tags": [tag], "Port": site.database_port}
        operations.append({"Node": {"Verb": "set", "Node": {"Node": node, "Address": address}}})
        operations.append({"Service": {"Verb": "set", "Node": node, "Service": service}})
    site.cluster.servers[0].call("PUT", "/v1/txn", operations)


def test_haproxy_closes_the_sessions_of_a_former_primary(site):
    members = start_database(site, (221, 222))
    move_name(site, members, members[0])
    with proxy("HAProxy", site.cluster, site.database_port) as (_, port, _):
        for old, new in (members, members[::-1]):
            session = open_session(site, port)
            assert session_address(session) == old
            move_name(site, members, new)
            wait_for("the new primary", lambda: server_address(port) == new, 30)
            wait_for("the end of the session", lambda: not session_address(session), 30)


def test_haproxy_closes_the_sessions_from_before_a_reload(site):
    members = start_database(site, (221,))
    move_name(site, members, members[0])
    with proxy("HAProxy", site.cluster, site.database_port) as (process, port, _):
        session = open_session(site, port)
        process.expect_exit(0)
        process.send_signal(signal.SIGUSR1)  # A reload sends this signal to the old process.
        wait_for("the end of the session", lambda: not session_address(session), 30)


def test_pgbouncer_refuses_a_promoted_primary_only_with_target_session_attrs(site):
    (address,) = start_database(site, (221,), standby=True)
    site.set_primary(address)
    direct = open_session(site, site.database_port, address)
    port = run_pgbouncer(site, "dnsmasq")
    open_session(site, port)  # The pool's first server is a standby.
    direct.execute("SELECT pg_promote()")
    with pytest.raises(psycopg2.OperationalError, match="read-only"):
        psycopg2.connect(
            host="127.0.0.1", port=port, user="postgres", target_session_attrs="read-write"
        )
    open_session(site, port).execute("SELECT txid_current()")
