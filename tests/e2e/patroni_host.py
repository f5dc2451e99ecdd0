"""Configures, starts, stops and queries Patroni, PostgreSQL, dnsmasq and PgBouncer on one host, and
writes to the database. patroni_site.py arranges such hosts into sites."""
import collections
import contextlib
import http.client
import itertools
import json
import os
import pwd
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time

import dns.message
import dns.rcode
import psycopg2
import psycopg2.errors

from cluster import DNS_PORT, wait_for

PROGRAMS = ("agent", "patroni", "postgres", "dnsmasq", "haproxy", "pgbouncer")
EXPECTED = (OSError, LookupError, ValueError, http.client.HTTPException, psycopg2.Error)
PASSWORD = "secret"
CREATE_TABLE = "CREATE TABLE t (writer text, n int)"
INSERT = """INSERT INTO t VALUES (%s, %s)
RETURNING current_setting('listen_addresses'), current_setting('synchronous_standby_names')"""

# These are the settings of `proconsul site create`. Consul and older releases need them too.
DNSMASQ = "listen-address=127.0.0.1\nbind-interfaces\nserver=/consul/127.0.0.1#8600\n"
PGBOUNCER = {
    "dns_max_ttl": 0,
    "dns_nxdomain_ttl": 0,
    "dns_zone_check_period": 0.1,
    "server_lifetime": 60,
    "server_login_retry": 0.1,
    "server_connect_timeout": 2,
    "tcp_user_timeout": 5000,
    "tcp_keepidle": 1,
    "tcp_keepintvl": 1,
}
RECOMMENDED = {  # docs/how-to/patroni-settings.md
    "loop_wait": 3,
    "postgresql": {"parameters": {"wal_sender_timeout": "5s"}},
}
TIMEOUTS = {  # docs/how-to/applications.md
    "connect_timeout": 2,
    "tcp_user_timeout": 5000,
    "keepalives_idle": 1,
    "keepalives_interval": 1,
    "keepalives_count": 4,
}


# `standbys` is synchronous_standby_names, and `waited` says whether a standby has confirmed.
Commit = collections.namedtuple("Commit", "time writer number host standbys waited")


def pg_bin():
    base = "/usr/lib/postgresql"
    if not os.path.isdir(base):  # Only Debian keeps the server's programs out of the PATH.
        return subprocess.check_output(["pg_config", "--bindir"], text=True).strip()
    return os.path.join(base, sorted(os.listdir(base), key=float)[-1], "bin")


def run_as_owner(directory, user="postgres"):
    """Returns the arguments of Popen for a program that writes to `directory`. PostgreSQL and
    PgBouncer refuse to run as root, so root gives the directory to `user`."""
    if os.geteuid() != 0:
        return {}
    group = pwd.getpwnam(user).pw_gid
    shutil.chown(directory, user, group)
    return {"user": user, "group": group, "extra_groups": []}


def send_signal(pids, number):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def lookup(address, name, seconds):
    """Returns the addresses that an agent gives, "SERVFAIL", or None if it does not respond."""
    with socket.socket(type=socket.SOCK_DGRAM) as client, contextlib.suppress(OSError):
        client.settimeout(seconds)
        client.connect((address, DNS_PORT))
        client.send(dns.message.make_query(name, "A").to_wire())
        response = dns.message.from_wire(client.recv(4096))
        if response.rcode() == dns.rcode.SERVFAIL:
            return "SERVFAIL"
        return [item.address for records in response.answer for item in records]
    return None


class Host:
    """An address with its programs. Their files are in a new directory under `parent`, and their
    logs are in `logs`."""

    user, scope, port = "nobody", "db", 5432
    login = "trust"  # the authentication method for TCP connections
    environment = None
    connect_timeout = 2

    def __init__(self, name, address, parent, logs):
        self.name, self.address, self.logs = name, address, logs
        self.directory = os.path.join(parent, name)
        os.makedirs(self.directory, exist_ok=True)
        self.owner = run_as_owner(self.directory, self.user)
        self.started = {}  # the last process of each program
        # These are sections of Patroni's configuration.
        self.consul_settings, self.dcs_settings, self.postgresql_settings = {}, {}, {}
        self.tags = {}

    def inside(self):
        """Returns a context in which new sockets and processes belong to this host."""
        return contextlib.nullcontext()

    def write(self, name, text):
        path = os.path.join(self.directory, name)
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)
        return path

    def log_path(self, program):
        return "%s/%s-%s.log" % (self.logs, self.name, program)

    # --- programs ---

    def start(self, program, *command, descriptors=(), privileged=False):
        with self.inside(), open(self.log_path(program), "ab") as log:
            self.started[program] = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self.environment,
                cwd=self.directory,
                start_new_session=True,
                pass_fds=descriptors,
                **({} if privileged else self.owner),
            )
        return self.started[program]

    def log(self, program):
        with open(self.log_path(program), encoding="utf-8", errors="replace") as file:
            return file.read()

    def runs(self, program):
        return program in self.started and self.started[program].poll() is None

    def stop(self, program):
        self.started[program].terminate()
        self.started[program].wait(120)

    def processes(self, programs):
        return {self.started[program].pid for program in programs if self.runs(program)}

    def kill(self, *programs):
        """All processes are stopped first, so that none can react to the death of another."""
        for number in (signal.SIGSTOP, signal.SIGKILL):
            send_signal(self.processes(programs), number)

    def patroni_config(self):
        user, rest_api = {"username": "postgres", "password": PASSWORD}, self.address + ":8008"
        listen = "%s:%d" % (self.address, self.port)
        return {
            "scope": self.scope,
            "name": self.name,
            "tags": self.tags,
            "consul": self.consul_settings,
            "restapi": {"listen": rest_api, "connect_address": rest_api},
            "bootstrap": {
                "dcs": self.dcs_settings,
                "initdb": [{"encoding": "UTF8"}, "data-checksums", "no-sync"],
            },
            "postgresql": {
                "listen": listen,
                "connect_address": listen,
                "data_dir": self.directory + "/pg",
                "bin_dir": pg_bin(),
                "pgpass": self.directory + "/pgpass",
                "use_pg_rewind": True,
                "basebackup": {"checkpoint": "fast"},
                "authentication": {"superuser": user, "replication": user},
                "pg_hba": ["local all all trust", "host all,replication all all " + self.login],
                "parameters": {"unix_socket_directories": self.directory, "shared_buffers": "16MB"},
                **self.postgresql_settings,
            },
        }

    def write_patroni_config(self):
        return self.write("patroni.yml", json.dumps(self.patroni_config()))  # JSON is valid YAML.

    def start_patroni(self):
        self.start("patroni", sys.executable, "-m", "patroni", self.write_patroni_config())

    def reload_patroni(self):
        self.write_patroni_config()
        self.started["patroni"].send_signal(signal.SIGHUP)

    def set_tags(self, **tags):
        self.tags = tags
        self.reload_patroni()

    def start_dnsmasq(self, config=DNSMASQ, privileged=False):
        options = ["-kC", self.write("dnsmasq.conf", config), "--pid-file=", "--log-facility=-"]
        self.start("dnsmasq", "dnsmasq", *options, privileged=privileged)

    def start_pgbouncer(self, name, settings, port=6432, program="pgbouncer"):
        """Starts a pool for the DNS name `name`."""
        settings = {
            "listen_addr": "127.0.0.1",
            "listen_port": port,
            "unix_socket_dir": "",
            "auth_type": "any",
            "pool_mode": "transaction",
        } | settings
        target = "host=%s port=%d user=postgres password=%s" % (name, self.port, PASSWORD)
        text = "[databases]\npostgres = %s\n[pgbouncer]\n" % target
        text += "".join("%s = %s\n" % setting for setting in settings.items())
        binary = os.environ.get("PGBOUNCER", "pgbouncer")
        self.start(program, binary, self.write(program + ".ini", text))

    # --- clients ---

    def headers(self):
        return {}

    def request(self, path, method="GET", body=None, address="127.0.0.1:8500", timeout=5):
        """Returns the decoded response. Raises OSError unless the status is 200 or 404."""
        connection = http.client.HTTPConnection(address, timeout=timeout)
        with self.inside(), contextlib.closing(connection):
            body = None if body is None else json.dumps(body)
            connection.request(method, path, body, self.headers())
            response = connection.getresponse()
            text = response.read().decode()
        if response.status not in (200, 404):
            raise OSError("%s %s: status %d: %s" % (method, path, response.status, text))
        if "json" in response.getheader("Content-Type", ""):
            return json.loads(text or "[]")
        return text

    def request_patroni(self, method, path, body=None, timeout=5):
        return self.request(path, method, body, self.address + ":8008", timeout)

    def connect(self, address=None, **options):
        """Connects from this host to `address`, or to its own PostgreSQL."""
        options = {"port": self.port, "connect_timeout": self.connect_timeout} | options
        with self.inside():
            connection = psycopg2.connect(
                host=address or self.directory,
                user="postgres",
                password=PASSWORD,
                gssencmode="disable",
                **options,
            )
        connection.autocommit = True
        return connection

    def sql(self, statement, **options):
        with contextlib.closing(self.connect(**options)) as connection:
            cursor = connection.cursor()
            cursor.execute(statement)
            return cursor.description and cursor.fetchall()

    def is_primary(self, seconds=2):
        with contextlib.suppress(psycopg2.Error):
            return self.sql("SELECT pg_is_in_recovery()", connect_timeout=seconds) == [(False,)]
        return False

    def timeline(self):
        return self.sql("SELECT timeline_id FROM pg_control_checkpoint()")[0][0]

    def streaming(self):
        """Returns the sorted sync_state of the replicas that stream from this host."""
        rows = self.sql("SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming'")
        return sorted(state for (state,) in rows)

    def lacks(self, commits):
        """Returns the commits whose rows this database does not have."""
        commits = list(commits)  # A writer may still be running.
        rows = set(self.sql("SELECT n FROM t"))
        return [commit for commit in commits if (commit.number,) not in rows]


class Inserter(threading.Thread):
    """Inserts rows through `connect()`, which leads to one of `databases`, and reconnects after an
    error. It appends each acknowledged row to `commits`, which writers can share. It sleeps for
    `pause()` seconds before each attempt, and for `backoff` seconds more after an error."""

    numbers = itertools.count()  # unique among all writers

    def __init__(
        self, databases, connect, label="app", pause=lambda: 0.02, backoff=0.08, commits=None
    ):
        super().__init__(daemon=True)
        self.databases = {host.address: host for host in databases}
        self.connect, self.label, self.pause, self.backoff = connect, label, pause, backoff
        self.commits = [] if commits is None else commits
        self.errors = self.refusals = 0
        self.cursor, self.ending = None, threading.Event()

    def run(self):
        while not self.ending.wait(self.pause()):
            try:
                self.cursor = self.cursor or self.connect().cursor()
                self.insert()
            except EXPECTED as error:
                self.errors += 1
                if isinstance(error, psycopg2.errors.ReadOnlySqlTransaction):
                    self.refused()
                else:
                    self.cursor = None
                time.sleep(self.backoff)
        self.cursor = None

    def insert(self):
        number, notices = next(self.numbers), self.cursor.connection.notices
        self.cursor.execute(INSERT, (str(self.label), number))
        address, standbys = self.cursor.fetchone()
        # PostgreSQL warns if it acknowledges a commit without the standby's confirmation.
        host, waited = self.databases[address], bool(standbys) and not notices
        notices.clear()
        self.commits.append(Commit(time.monotonic(), self.label, number, host, standbys, waited))

    def refused(self):
        """Handles an insert that has reached a read-only server."""
        self.refusals += 1
        self.cursor = None

    def stop(self):
        self.ending.set()
        self.join(30)

    def wait_progress(self, seconds=180):
        """Waits until an insert that starts after this call is acknowledged."""
        before = len(self.commits)
        wait_for("an acknowledged insert", lambda: len(self.commits) > before + 1, seconds)

    def check(self, primary):
        lost = [commit.number for commit in primary.lacks(self.commits)]
        assert not lost, "acknowledged inserts are lost: %r" % lost[:10]
        print("%d inserts acknowledged, %d failed, none lost" % (len(self.commits), self.errors))

    def longest_gap(self, since):
        """Returns the longest time without an acknowledged insert, in seconds."""
        times = [commit.time for commit in self.commits if commit.time >= since]
        return max(b - a for a, b in itertools.pairwise([since, *times, time.monotonic()]))
