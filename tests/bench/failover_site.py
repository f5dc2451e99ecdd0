"""A site with real Patroni for early-failover and application-pause, and clients that observe it.

The site has three servers, three database hosts with an agent each, and an application host. It
must be created in private network, mount and PID namespaces. It never cleans up, because its
processes and files disappear with those namespaces."""
import base64
import collections
import concurrent.futures
import contextlib
import glob
import http.client
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time

import psycopg2

import machine  # adds tests/e2e to sys.path
import network
from network import run
from recent_patroni import recent_patroni

PG_BIN = max(glob.glob("/usr/lib/postgresql/*/bin"), default="")
PREFIX = "/v1/kv/service/db/"
SERVERS = ["10.77.0.11", "10.77.0.12", "10.77.0.13"]
DELAY = 5  # seconds
DEFAULTS = {
    "ttl": 30,
    "loop_wait": 10,
    "retry_timeout": 10,
    "synchronous_mode": True,
    "proconsul": {"early_failover": DELAY},
}
QUERY = b"id\1\0\0\1\0\0\0\0\0\0\7primary\2db\7service\6consul\0\0\1\0\1"
EXPECTED = (OSError, LookupError, ValueError, http.client.HTTPException, psycopg2.Error)

Commit = collections.namedtuple("Commit", "time writer number host")


def spawn_thread(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def poll(condition, seconds):
    """Returns the first true result of `condition`, or None after the given time."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with contextlib.suppress(*EXPECTED):
            if found := condition():
                return found
        time.sleep(0.25)
    return None


def require(what, condition):
    if not (found := poll(condition, 180)):
        raise TimeoutError("timed out waiting for " + what)
    return found


def create_template(directory):
    """Runs initdb once for all sites. pg_rewind needs the checksums."""
    shutil.chown(directory, "nobody")
    subprocess.run(
        [
            PG_BIN + "/initdb",
            "--no-sync",
            "--data-checksums",
            "--username=postgres",
            "--auth=trust",
            "--wal-segsize=1",
            "pg",
        ],
        cwd=directory,
        user="nobody",
        stdout=subprocess.DEVNULL,
        check=True,
    )


def launch(job, template, logs):
    """Returns the job's results, of which some are missing if it failed."""
    with tempfile.TemporaryDirectory() as directory:
        job = job | {
            "template": template,
            "directory": directory,
            "logs": "%s/%s-%s" % (logs or directory, job["name"], os.path.basename(directory)),
        }
        # The shell is process 1. It reaps killed PostgreSQL processes, whose IDs would block a
        # restart.
        done = subprocess.run(
            [
                "unshare",
                "--net",
                "--ipc",
                "--pid",
                "--mount-proc",
                "--kill-child",
                "sh",
                "-c",
                '"$@"; exit $?',
                "sh",
                sys.executable,
                sys.argv[0],
                "--inside",
                json.dumps(job),
            ],
            stdout=subprocess.PIPE,
            check=False,
        )
    return [json.loads(line) for line in done.stdout.splitlines()]


def launch_all(jobs, options):
    """Runs the calling script with --inside for each job, in new namespaces. Returns a list for
    each job, with the JSON values that it has printed."""
    if os.geteuid() != 0:
        raise machine.CannotMeasure("namespaces need root: run the script as root")
    with recent_patroni(), tempfile.TemporaryDirectory() as template:
        code = "from patroni.version import __version__; print(__version__)"
        version = machine.first_line([sys.executable, "-c", code])
        if not version[0].isdigit() or not PG_BIN:
            raise machine.CannotMeasure("install the packages patroni and postgresql")
        machine.progress("Patroni " + version)
        create_template(template)
        with concurrent.futures.ThreadPoolExecutor(options.parallel) as pool:
            return list(pool.map(lambda job: launch(job, template, options.logs), jobs))


class Host:
    def __init__(self, site, name, address):
        self.site, self.name, self.address = site, name, address
        self.directory = os.path.join(site.directory, name)
        self.agent = self.patroni = None
        # These are added to the agent's configuration, and to Patroni's section "postgresql".
        self.agent_settings, self.postgresql_settings = {}, {}
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "link", "set", name, "master", "br0", "up")
        run("ip", "-n", name, "link", "set", "lo", "up")
        run("ip", "-n", name, "addr", "add", address + "/24", "dev", "eth0")
        run("ip", "-n", name, "link", "set", "eth0", "up")
        run("install", "-d", "-o", "nobody", self.directory)

    def inside(self):
        return network.inside(self.name)

    def write(self, name, text):
        path = os.path.join(self.directory, name)
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)
        return path

    def spawn(self, kind, config, *command):
        return self.start(kind, *command, self.write(kind + ".json", json.dumps(config)))

    def start(self, kind, *command, user="nobody"):
        with self.inside(), open("%s/%s-%s.log" % (self.site.logs, self.name, kind), "ab") as log:
            return subprocess.Popen(
                command,
                stdout=log,
                stderr=log,
                user=user,
                group="nogroup",
                cwd=self.directory,
                start_new_session=True,
            )

    def start_agent(self):
        config = {
            "node_name": self.name,
            "bind_addr": self.address,
            "data_dir": self.directory + "/agent",
            "disable_update_check": True,
            "retry_join": SERVERS,
            "retry_interval": "1s",
            **self.agent_settings,
        }
        if self.address in SERVERS:
            config.update(
                server=True, bootstrap_expect=len(SERVERS), performance={"raft_multiplier": 1}
            )
        self.agent = self.spawn(
            "agent", config, self.site.directory + "/agent", "agent", "-config-file"
        )

    def agent_ready(self):
        """Returns whether the agent knows a leader, and starts it if necessary. On a busy machine,
        Consul may exit at start because it allows its DNS server only a second."""
        if self.agent is None or self.agent.poll() is not None:
            self.start_agent()
        return self.request("/v1/status/leader")

    def start_patroni(self, tags=None):
        user = {"username": "postgres"}
        self.patroni = self.spawn(
            "patroni",
            {
                "scope": "db",
                "name": self.name,
                "tags": tags or {},
                "consul": {"host": "127.0.0.1:8500", "register_service": True, "checks": []},
                "restapi": {
                    "listen": self.address + ":8008",
                    "connect_address": self.address + ":8008",
                },
                "bootstrap": {"dcs": self.site.settings | {"loop_wait": 2}},  # shortens the setup
                "postgresql": {
                    "listen": self.address + ":5432",
                    "connect_address": self.address + ":5432",
                    "data_dir": self.directory + "/pg",
                    "bin_dir": PG_BIN,
                    "pgpass": self.directory + "/pgpass",
                    **self.postgresql_settings,
                    "use_pg_rewind": True,
                    "authentication": {"superuser": user, "replication": user},
                    "pg_hba": [
                        "local all all trust",
                        "host all all samenet trust",
                        "host replication all samenet trust",
                    ],
                    "parameters": {
                        "unix_socket_directories": self.directory,
                        "shared_buffers": "16MB",
                    },
                },
            },
            sys.executable,
            "-m",
            "patroni",
        )

    def set_tags(self, **tags):
        with open(self.directory + "/patroni.json", encoding="utf-8") as file:
            config = json.load(file)
        self.write("patroni.json", json.dumps(config | {"tags": tags}))
        self.patroni.send_signal(signal.SIGHUP)

    def processes(self, kinds):
        namespace = os.stat("/run/netns/" + self.name).st_ino
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            with contextlib.suppress(OSError):
                if pid != os.getpid() and os.stat("/proc/%d/ns/net" % pid).st_ino == namespace:
                    program = os.path.basename(os.readlink("/proc/%d/exe" % pid))
                    if (program if program in ("agent", "postgres") else "patroni") in kinds:
                        yield pid

    def kill(self, *kinds):
        """Kills the processes of these kinds: "agent", "patroni" or "postgres". All are stopped
        first, so that none can react to the death of another."""
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for pid in list(self.processes(kinds)):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)

    def cut(self):
        """Silently drops all of the host's packets."""
        run("bridge", "link", "set", "dev", self.name, "state", "0")

    def reconnect(self):
        run("bridge", "link", "set", "dev", self.name, "state", "3")

    def die(self):
        self.cut()
        self.kill("agent", "patroni", "postgres")

    def boot(self):
        self.reconnect()
        self.agent.wait()
        self.start_agent()
        self.start_patroni()

    def filter(self, *rules):
        """Replaces the nftables rules for incoming packets."""
        chain = "".join(rule + "; " for rule in rules)
        with self.inside():
            run(
                "nft",
                "flush ruleset; table ip t { chain c { type filter hook input priority 0; %s }; }"
                % chain,
            )

    def request(self, path, method="GET", body=None, address="127.0.0.1:8500"):
        with self.inside(), contextlib.closing(
            http.client.HTTPConnection(address, timeout=5)
        ) as connection:
            connection.request(method, path, body and json.dumps(body))
            response = connection.getresponse()
            if response.status not in (200, 404):
                raise OSError("%s %s: status %d" % (method, path, response.status))
            return json.loads(response.read() or "[]")

    def connect(self, address=None, **options):
        """Connects from this host to `address`, or to its own PostgreSQL."""
        with self.inside():
            connection = psycopg2.connect(
                host=address or self.directory, user="postgres", connect_timeout=2, **options
            )
        connection.autocommit = True
        return connection

    def sql(self, statement):
        with contextlib.closing(self.connect()) as connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return cursor.description and cursor.fetchall()


class Site:
    """`old` is the first primary, `standby` its synchronous standby, and `other` the third
    member."""

    def __init__(self, binary, directory, logs, settings):
        self.directory, self.logs, self.settings = directory, logs, DEFAULTS | settings
        self.events, self.commits = [], []
        self.fault_time = self.last_old_read = 0
        self.standby = self.other = None
        os.makedirs("/run/netns", exist_ok=True)
        for path in ("/run/netns", directory):
            run("mount", "-t", "tmpfs", "-o", "mode=755", "none", path)
        os.makedirs(logs, exist_ok=True)
        shutil.copy(binary, directory + "/agent")
        run("ip", "link", "add", "br0", "up", "type", "bridge")
        self.servers = [
            Host(self, "s%d" % number, address) for number, address in enumerate(SERVERS, 1)
        ]
        self.databases = [
            Host(self, "pg%d" % number, "10.77.0.2%d" % number) for number in (1, 2, 3)
        ]
        self.app = Host(self, "app", "10.77.0.31")
        self.old, self.request = self.databases[0], self.servers[0].request

    def start(self, template, replica_tags=None):
        hosts = self.servers + self.databases + [self.app]
        for host in hosts:
            host.start_agent()
        require("the agents", lambda: all([host.agent_ready() for host in hosts]))
        for host in self.databases:
            run("cp", "-a", template + "/pg", host.directory)
        self.old.start_patroni()
        require(
            "a primary",
            lambda: self.holder()
            and self.old.sql(
                "SET synchronous_commit = local; "
                "CREATE TABLE IF NOT EXISTS t (writer text, n int); SELECT 1"
            ),
        )
        for host in self.databases[1:]:
            host.start_patroni(replica_tags)
        require("two replicas", self.healthy)
        self.configure(loop_wait=self.settings["loop_wait"])
        self.standby, self.other = sorted(
            self.databases[1:], key=lambda host: host.name not in self.standbys()
        )

    def start_application(self):
        """Starts a writer that uses the primary's name, and records the keys and that name."""
        spawn_thread(self.write, "app", self.connect_by_name, 0.05)
        self.watch("lock", lambda: self.key("leader") or "free")
        self.watch("sync", lambda: "+".join(self.standbys()) or "nobody")
        self.watch("dns", lambda: "+".join(host.name for host in self.resolve()) or "nobody")
        require("the application's inserts", self.writing)

    def observe_old_primary(self):
        """Starts three writers on the first primary's host, and records the state of its session
        and of each database."""
        spawn_thread(self.write, "plain", lambda: (self.old, self.old.connect()), 0.1)
        spawn_thread(self.write, "cancel", lambda: (self.old, self.old.connect()), 0.1)
        spawn_thread(
            self.write,
            "local",
            lambda: (self.old, self.old.connect(options="-c synchronous_commit=local")),
            0.1,
        )
        session = self.request(PREFIX + "leader")[0]["Session"]
        self.watch(
            "session", lambda: "held" if self.request("/v1/session/info/" + session) else "ended"
        )
        for host in self.databases:
            self.watch_role(host)

    # --- the cluster's state ---

    def key(self, name):
        entries = self.request(PREFIX + name)
        return base64.b64decode(entries[0]["Value"] or "").decode() if entries else ""

    def holder(self):
        name = self.key("leader")
        return next((host for host in self.databases if host.name == name), None)

    def standbys(self):
        names = json.loads(self.key("sync") or "{}").get("sync_standby") or ""
        return [name for name in names.split(",") if name]

    def healthy(self):
        """Returns the primary if both replicas stream from it, and its standbys have been
        chosen."""
        primary = self.holder()
        wanted = {False: 0, True: 1, "quorum": 2}[self.settings["synchronous_mode"]]
        if (
            primary
            and len(self.request("/v1/health/service/db?passing")) == 3
            and len(self.standbys()) == wanted
            and len(primary.sql("SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'")) == 2
        ):
            return primary
        return None

    def configure(self, **change):
        self.old.request("/config", "PATCH", change, self.old.address + ":8008")

    def resolve(self):
        with self.app.inside(), socket.socket(type=socket.SOCK_DGRAM) as sock:
            sock.settimeout(1)
            sock.sendto(QUERY, ("127.0.0.1", 8600))
            response = sock.recv(4096)
        return [
            host for host in self.databases if b"\0\4" + socket.inet_aton(host.address) in response
        ]

    # --- the timeline ---

    def begin_fault(self):
        self.fault_time = time.monotonic()

    def sleep_until(self, seconds):
        """Sleeps until the given time after the beginning of the fault."""
        time.sleep(max(0, self.fault_time + seconds - time.monotonic()))

    def watch(self, subject, sample):
        def record():
            last = None
            while True:
                with contextlib.suppress(*EXPECTED):
                    if (value := sample()) != last:
                        self.events.append((time.monotonic(), subject, value))
                        last = value
                time.sleep(0.2)

        spawn_thread(record)

    def watch_role(self, host):
        connection = None

        def role():
            nonlocal connection
            try:
                connection = connection or host.connect()
                cursor = connection.cursor()
                cursor.execute("SELECT pg_is_in_recovery()")
                if cursor.fetchone()[0]:
                    return "standby"
            except psycopg2.Error:
                connection = None
                return "down"
            if host is self.old:
                self.last_old_read = time.monotonic()
            return "primary"

        self.watch(host.name, role)

    def timeline(self):
        """Returns (seconds after the fault, subject, value) for each change since the fault."""
        return [
            (when - self.fault_time, subject, value)
            for when, subject, value in self.events
            if when >= self.fault_time
        ]

    def session_ended(self):
        return next(
            (seconds for seconds, *event in self.timeline() if event == ["session", "ended"]), None
        )

    # --- writers ---

    def connect_by_name(self):
        host = self.resolve()[0]
        return host, self.app.connect(
            host.address, tcp_user_timeout=1000, keepalives_idle=1, keepalives_interval=1
        )

    def write(self, writer, connect, interval):
        """Inserts rows and records those that were acknowledged. The writer "cancel" cancels a
        commit after a second, and PostgreSQL then acknowledges it without the standby."""

        def cancel(connection):
            with contextlib.suppress(psycopg2.Error):
                connection.cancel()

        connection = None
        for number in itertools.count():
            time.sleep(interval)
            try:
                if connection is None:
                    host, connection = connect()
                timer = threading.Timer(1, cancel, [connection])
                if writer == "cancel":
                    timer.start()
                try:
                    connection.cursor().execute("INSERT INTO t VALUES (%s, %s)", (writer, number))
                finally:
                    timer.cancel()
                self.commits.append(Commit(time.monotonic(), writer, number, host))
            except EXPECTED:
                connection = None
                time.sleep(interval if writer == "app" else 0.4)

    def app_commits(self, since):
        return [
            commit for commit in self.commits if commit.writer == "app" and commit.time >= since
        ]

    def writing(self):
        return len(self.app_commits(time.monotonic() - 2)) > 10

    def first_commit_elsewhere(self, host):
        return next(
            (commit for commit in self.app_commits(self.fault_time) if commit.host is not host),
            None,
        )

    def pause(self):
        """Returns the total of the application's stalls since the fault, in seconds."""
        times = (
            [self.fault_time]
            + [commit.time for commit in self.app_commits(self.fault_time)]
            + [time.monotonic()]
        )
        return sum(end - start for start, end in zip(times, times[1:]) if end - start > 0.7)

    def lost_rows(self, primary):
        """Returns the number of acknowledged rows that `primary` lacks, for each writer."""
        commits = list(self.commits)
        rows = set(require("the primary's rows", lambda: primary.sql("TABLE t")))
        return dict(
            collections.Counter(
                commit.writer for commit in commits if (commit.writer, commit.number) not in rows
            )
        )
