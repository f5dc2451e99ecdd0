"""Runs the programs in docs/how-to/dns-forwarding.md, with the code blocks of that page.

The configurations add a listen address, and an unreachable forwarder for all other names. DNSSEC
validation is enabled in the programs that normally validate."""
import contextlib
import functools
import itertools
import json
import os
import pathlib
import re
import select
import socket
import subprocess
import tempfile
import threading
import time
from typing import NamedTuple

import dns.exception
import dns.message
import dns.query
import dns.rcode
import psycopg2
import psycopg2.extensions

from harness import DNS_PORT, ROOT, run_program, wait_for
from programs import MASTER, daemon, free_port, need_mounts, run, running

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
        "--bind-interfaces --listen-address=%(address)s --log-facility=- --pid-file=",
        {"conf": "%(one)s"},
    ),
    "unbound": (
        "unbound -d -c %(directory)s/conf",
        {
            "conf": """server:
  interface: %(address)s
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
DNSStubListenerExtra=%(address)s
"""
        },
    ),
    "BIND": (
        "named -g -c %(directory)s/conf",
        {
            "conf": """controls { };
trust-anchors { . static-ds """
            + ROOT_KEY % ('"', '"')
            + """; };
options {
    directory "%(directory)s";
    pid-file none;
    session-keyfile none;
    listen-on port 53 { %(address)s; };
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
            "recursor.conf": """local-address=%(address)s
socket-dir=%(directory)s
lua-config-file=%(directory)s/recursor.lua
dnssec=validate
forward-zones=.=%(nobody)s
hint-file=no
security-poll-suffix=
threads=1
%(one)s""",
        },
    ),
    "Knot Resolver": (
        "kresd -n -a %(address)s@53 -c %(directory)s/conf %(directory)s",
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
            "conf": """setLocal('%(address)s:53')
setSecurityPollSuffix('')
%(one)s"""
        },
    ),
}
# PowerDNS Recursor 5 reads YAML, which is the third block on the page.
POWERDNS_5_FILES = {
    "recursor.d/consul.yml": "%(three)s",
    "recursor.yml": """
incoming: {listen: ["%(address)s:53"]}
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
defaults  # as in Debian's file
    mode http
    timeout connect 5s
    timeout client 50s
    timeout server 50s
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
num_init_children = 8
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
PGBOUNCER_IS_1_18 = run("pgbouncer", "--version").startswith("PgBouncer 1.18.")
LOCAL_AGENT = r"127\.0\.0\.1(?=([#@:]| port )8600)"
ATTEMPT_SECONDS = 3  # A lookup or a connection fails if it takes longer.
NUMBERS = itertools.count(50)  # of the resolvers' addresses and of the logs


def sees_the_serial(behind):
    """Returns what the page says about the installed PgBouncer behind a resolver."""
    pattern = r"see the change through (.*?)\. Only 1\.18 sees it through (.*?)\. "
    for_all, for_1_18 = re.search(pattern, " ".join(PAGE.split())).groups()
    assert behind in for_all or behind in for_1_18, behind
    return behind in for_all or PGBOUNCER_IS_1_18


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


def await_listener(process, port):
    """Waits until the program listens, so that its startup does not count as a delay, and its port
    is not chosen for the next program."""

    def listens():
        assert process.alive(), process.log()
        with socket.create_connection(("127.0.0.1", port), 30):
            return True

    wait_for("%s to listen" % process.name, listens, 60)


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


class Programs:
    """Starts programs that query the agent at the address `agent`. They run until `stack` is
    closed. The resolvers listen on port 53 of addresses that begin with `network`."""

    def __init__(self, stack, site, agent, network, database_port=5432):
        self.stack, self.site, self.agent = stack, site, agent
        self.network, self.database_port = network, database_port
        self.resolver = functools.cache(self.start_resolver)  # starts each resolver only once

    def blocks(self, heading):
        """Returns the code blocks under a heading, with this site's agent and database port."""
        section = PAGE.split("\n### %s\n" % heading)[1].split("\n#")[0]
        section = re.sub(LOCAL_AGENT, self.agent, section)
        section = section.replace("5432", str(self.database_port))
        return re.findall(r"^```\w*\n(.*?)^```", section, re.S | re.M)

    def write(self, files, **values):
        """Writes the files to a new directory, with the values filled in, and returns its path."""
        directory = self.stack.enter_context(tempfile.TemporaryDirectory())
        os.chmod(directory, 0o755)
        for name, text in files.items():
            path = pathlib.Path(directory, name)
            path.parent.mkdir(exist_ok=True)
            path.write_text(text % {"directory": directory, **values}, encoding="utf-8")
        return directory

    def write_client(self, files, behind="dnsmasq", **values):
        """Like write(), and adds a resolv.conf for the resolver `behind`. If that is None, the file
        names the agent."""
        name_server = "%s:%d" % (self.agent, DNS_PORT)
        if behind:
            name_server = self.resolver(behind)
        return self.write({"resolv.conf": "nameserver %s\n" % name_server, **files}, **values)

    def log_path(self, name):
        return "%s/%s-%d.log" % (self.site.log_dir, name.replace(" ", "-"), next(NUMBERS))

    def start(self, name, command, **options):
        return self.stack.enter_context(running(command, self.log_path(name), **options))

    def start_resolver(self, name, edit=str):
        """Returns the resolver's address. The function `edit` can change the code blocks."""
        command, files = RESOLVERS[name]
        if name == "PowerDNS Recursor":
            if not run("dpkg-query", "-Wf", "${Version}", "pdns-recursor").startswith("4."):
                files = POWERDNS_5_FILES
        address = self.network + str(next(NUMBERS))
        values = {"address": address, "nobody": self.network + "9", "two": "", "three": ""}
        values.update(zip(("one", "two", "three"), map(edit, self.blocks(name))))
        directory = self.write(files, **values)
        if name == "systemd-resolved":
            need_mounts()
            add_resolved_user(directory)
        if name == "BIND":  # It listens only on addresses that an interface has.
            run("ip", "address", "add", address + "/32", "dev", "lo")
            self.stack.callback(run, "ip", "address", "del", address + "/32", "dev", "lo")
        values.update(directory=directory, script=RESOLVED_SCRIPT)
        command = [word % values for word in command.split()]
        self.stack.enter_context(daemon(command, address, 53, self.log_path(name)))
        return address

    def start_proxy(self, name, edit=str):
        """Returns the process, and its ports for the primary and for the replicas."""
        command, text = PROXIES[name]
        ports = {"5000": free_port(), "5001": free_port()}
        recipe = edit(self.blocks(name)[0])
        recipe = re.sub(r"(?<=:)500[01]\b", lambda match: str(ports[match[0]]), recipe)
        directory = self.write({"conf": text}, one=recipe)
        process = self.start(name, (command % {"directory": directory}).split())
        await_listener(process, ports["5000"])
        return process, ports["5000"], ports["5001"]

    def start_pgbouncer(self, behind, edit_unit=True, **settings):
        """Returns the process and its port. `settings` replace values of the recipe. Without
        `edit_unit`, it lacks the variable that the page adds to its unit."""
        (recipe, unit), port = self.blocks("PgBouncer"), free_port()
        command = ["env"]
        if edit_unit and PGBOUNCER_IS_1_18:
            command += re.findall(r"(?m)^Environment=(.*)", unit)
        for key, value in settings.items():
            recipe, count = re.subn(r"(?m)^%s = .*" % key, "%s = %s" % (key, value), recipe)
            assert count == 1, key
        files = {"ini": PGBOUNCER, "users": '"postgres" ""\n'}
        directory = self.write_client(files, behind, one=recipe, port=port)
        user = {"user": "postgres", "group": "postgres", "extra_groups": []}
        process = self.start("PgBouncer", [*command, "pgbouncer", directory + "/ini"], **user)
        await_listener(process, port)
        return process, port

    def start_pgpool(self):
        """Returns its port."""
        recipe, port = self.blocks("Pgpool-II")[0], free_port()
        directory = self.write_client({"conf": PGPOOL, "pcp.conf": ""}, one=recipe, port=port)
        command = ["pgpool", "-n", "-f", directory + "/conf", "-F", directory + "/pcp.conf"]
        await_listener(self.start("Pgpool-II", with_resolv_conf(directory, *command)), port)
        return port

    def start_nscd(self):
        """Returns a command that looks the primary up through nscd."""
        directory = self.write_client({"conf": NSCD}, one=self.blocks("nscd")[0])
        command = [UNPACKED + "/usr/sbin/nscd", "-F", "-f", directory + "/conf"]
        pid = self.start("nscd", with_resolv_conf(directory, *command)).pid
        path = "/proc/%d/root/run/nscd/socket" % pid
        wait_for("the socket of nscd", lambda: os.path.exists(path), 30)
        return ["nsenter", "--target", str(pid), "--mount", "getent", "ahostsv4", MASTER]


class Session:
    """A connection to a port of 127.0.0.1. It is asynchronous, because a proxy can leave a query
    waiting for minutes. Each step raises psycopg2.Error if it takes more than `seconds`."""

    def __init__(self, port, seconds=30):
        self.seconds = seconds
        options = {"user": "postgres", "sslmode": "disable", "gssencmode": "disable"}
        self.connection = psycopg2.connect(host="127.0.0.1", port=port, async_=True, **options)
        self.wait()

    def wait(self):
        while (state := self.connection.poll()) != psycopg2.extensions.POLL_OK:
            poller = select.poll()
            if state == psycopg2.extensions.POLL_READ:
                poller.register(self.connection, select.POLLIN)
            else:
                poller.register(self.connection, select.POLLOUT)
            if not poller.poll(self.seconds * 1000):
                self.close()
                raise psycopg2.OperationalError("no response")

    def server_address(self):
        """Returns the address of the session's server, or None if the session has ended."""
        with contextlib.suppress(psycopg2.Error):
            cursor = self.connection.cursor()
            cursor.execute("SELECT host(inet_server_addr())")
            self.wait()
            return cursor.fetchone()[0]
        return None

    def close(self):
        self.connection.close()


# These functions are probes. Each returns the address that a program now takes for the primary's,
# or None if the program finds no primary.


def server_address(port):
    with contextlib.suppress(psycopg2.Error):
        with contextlib.closing(Session(port, ATTEMPT_SECONDS)) as session:
            return session.server_address()
    return None


def look_up(resolver):
    response = dns.query.udp(dns.message.make_query(MASTER, "A"), resolver, ATTEMPT_SECONDS)
    if response.rcode() == dns.rcode.NXDOMAIN:
        return None
    # The resolver's own clients must not cache the record for more than a second.
    assert len(response.answer) == 1 and response.answer[0].ttl <= 1, response
    return " ".join(record.address for record in response.answer[0])


def first_word(command):
    return (run_program(command).stdout.split() or [None])[0]


class Attempt(NamedTuple):
    began: float
    result: str | None  # the probe's result, or the text of its error


class Follower:
    """Calls a probe continually, as a busy client would, so that negative responses reach every
    cache."""

    ERRORS = (AssertionError, OSError, dns.exception.DNSException, subprocess.TimeoutExpired)

    def __init__(self, probe, *arguments):
        self.probe = functools.partial(probe, *arguments)
        self.attempts = [Attempt(0, "no result yet")]
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.watch)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.thread.join()

    @property
    def latest(self):
        return self.attempts[-1].result

    def watch(self):
        while not self.stopped.wait(0.4):
            began = time.monotonic()
            try:
                result = self.probe()
            except self.ERRORS as error:
                result = repr(error)
            self.attempts.append(Attempt(began, result))
