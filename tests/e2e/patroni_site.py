"""A site with real Patroni, for Proconsul or Consul, in which each host is a network namespace.

launch() calls a function in private network, mount and PID namespaces, where it creates one Site.
A site never cleans up, because its processes and files disappear with those namespaces. All files
are in memory, so that sites do not compete for the machine's disk."""
import base64
import contextlib
import glob
import http.client
import json
import os
import pwd
import runpy
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import traceback

import psycopg2

import network
from cluster import Sockets
from network import run
from patroni_nodes import pg_bin

PREFIX = "/v1/kv/service/db/"
SERVERS = ["10.77.0.11", "10.77.0.12", "10.77.0.13"]  # in the default layout
TIMING = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}  # Patroni's defaults
PROGRAMS = ("agent", "patroni", "postgres", "dnsmasq", "pgbouncer")
EXPECTED = (OSError, LookupError, ValueError, http.client.HTTPException, psycopg2.Error)
NOBODY = pwd.getpwnam("nobody").pw_uid

REGISTERED = "primary.db.service.consul"  # Patroni registers this service.
DECLARED = "master.patroni.service.consul"  # Host.declare_service() defines this one.
# These are the settings of `proconsul site create`. Consul and older releases need them too.
DNSMASQ = "listen-address=127.0.0.1\nbind-interfaces\nserver=/consul/127.0.0.1#8600\n"
PGBOUNCER = {
    "dns_max_ttl": 0,
    "dns_nxdomain_ttl": 0,
    "dns_zone_check_period": 0.1,
    "server_lifetime": 60,
    "server_login_retry": 0.1,
    "server_connect_timeout": 2,
    "tcp_user_timeout": 3000,
}
TIMEOUTS = {  # docs/how-to/applications.md
    "connect_timeout": 2,
    "tcp_user_timeout": 3000,
    "keepalives_idle": 3,
    "keepalives_interval": 1,
    "keepalives_count": 3,
}

# pg_rewind needs the checksums. Each copy is a third smaller without template0.
INITDB = """
"$0/initdb" --no-sync --data-checksums --username=postgres --auth=trust --wal-segsize=1 pg
"$0/postgres" --single -F -D pg -c exit_on_error=on -c log_checkpoints=off postgres <<END
CREATE TABLE t (writer text, n int)
UPDATE pg_database SET datistemplate = false WHERE datname = 'template0'
DROP DATABASE template0
END
"""
# This shell is process 1. It reaps killed PostgreSQL processes, whose IDs would block a restart.
# It also thaws all volumes, because a process that waits for a frozen one cannot be killed.
INIT = """
trap : INT TERM HUP
"$@"
for volume in "$0"/*/device "$0"/*/volume; do
    mountpoint -q "$volume" && fsfreeze --unfreeze "$volume" 2>/dev/null
done
"""


def spawn_thread(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def poll(condition, seconds, interval=0.25):
    """Returns the first true result of `condition`, or None after the given time."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with contextlib.suppress(*EXPECTED):
            if found := condition():
                return found
        time.sleep(interval)
    return None


def require(what, condition):
    if not (found := poll(condition, 180, 0.5)):
        raise TimeoutError("timed out waiting for " + what)
    return found


def dns_query(name, number=0):
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    return number.to_bytes(2, "big") + b"\1\0\0\1\0\0\0\0\0\0" + labels + b"\0\0\1\0\1"


@contextlib.contextmanager
def database_template():
    """Runs initdb once for all sites, and yields the directory to pass to launch()."""
    with tempfile.TemporaryDirectory() as directory:
        shutil.chown(directory, "nobody")
        command = ["sh", "-ec", INITDB, pg_bin()]
        subprocess.run(command, cwd=directory, user="nobody", stdout=subprocess.DEVNULL, check=True)
        yield directory


def launch(function, job, template=None, logs=None):
    """Calls `function(job)` in a new process and new namespaces. The job and the result travel as
    JSON. Returns None if any thread has raised an exception. The programs' logs are kept in the
    directory `logs`."""
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        template = template or stack.enter_context(database_template())
        job = job | {"template": template, "directory": directory, "logs": str(logs or directory)}
        call = [sys.path, function.__code__.co_filename, function.__name__, job]
        command = ["unshare", "--net", "--ipc", "--pid", "--mount-proc", "--kill-child"]
        command += ["sh", "-c", INIT, directory, sys.executable, __file__, json.dumps(call)]
        # Unlike subprocess.run(), this does not kill process 1 after an interrupt.
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            return json.loads(process.stdout.read() or "null")


def run_launched(search_path, file, function, job):
    """The other end of launch(). It does not wait for threads, which may be blocked in libpq."""

    def abort(_, error, *__):
        traceback.print_exception(error)
        os._exit(1)

    sys.excepthook, threading.excepthook = abort, lambda failure: abort(*failure)
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    sys.path[:], sys.stdout = search_path, sys.stderr
    result = runpy.run_path(file)[function](job)
    print(json.dumps(result), file=sys.__stdout__, flush=True)
    os._exit(0)


def ip(*commands):
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def send_signal(pids, number):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


class Host:
    def __init__(self, site, name, address):
        self.site, self.name, self.address = site, name, address
        self.directory = os.path.join(site.directory, name)
        self.volume = self.directory + "/volume"  # It contains the agent's data_dir.
        self.device = self.directory + "/device"
        self.image = self.device + "/image"  # of the volume, if it is mounted
        self.binary = site.binary
        self.started = {}  # the last process of each program
        self.sockets = None
        # These are added to the agent's configuration, and to two sections of Patroni's.
        self.agent_settings, self.postgresql_settings = {}, {}
        self.consul_settings = {"host": "127.0.0.1:8500", "register_service": True, "checks": []}
        ip(
            "netns add " + name,
            "link add name %s type veth peer name eth0 netns %s" % (name, name),
            "link set dev %s master br0 up" % name,
        )
        with self.inside():
            # Without segmentation offload, filters see packets of the size that a wire carries.
            ip(
                "link set lo up",
                f"addr add {address}/24 dev eth0",
                "link set eth0 gso_max_segs 1 up",
            )
        self.sysctl("ip_unprivileged_port_start", 0)
        for path in (self.directory, self.volume, self.device, self.directory + "/conf"):
            os.mkdir(path)
            shutil.chown(path, "nobody")

    def inside(self):
        return network.inside(self.name)

    def run(self, *command):
        with self.inside():
            run(*command)

    def sysctl(self, name, value):
        with self.inside(), open("/proc/sys/net/ipv4/" + name, "r+", encoding="ascii") as file:
            file.write(str(value))

    def write(self, name, text):
        path = os.path.join(self.directory, name)
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)
        return path

    def log_path(self, program):
        return "%s/%s-%s.log" % (self.site.logs, self.name, program)

    # --- the agent's volume, for hosts that need a real file system ---

    def format_volume(self):
        options = "lazy_journal_init=1,root_owner=%d:0" % NOBODY
        run("mkfs.ext4", "-qF", "-m0", "-N1024", "-E", options, self.image, "2g")

    def mount_volume(self):
        run("mount", "-t", "ext4", "-o", "loop,noinit_itable", self.image, self.volume)

    # --- programs ---

    def start(self, program, *command, descriptors=()):
        with self.inside(), open(self.log_path(program), "ab") as log:
            self.started[program] = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                user="nobody",
                group="nogroup",
                cwd=self.directory,
                start_new_session=True,
                pass_fds=descriptors,
            )
        return self.started[program]

    def log(self, program):
        with open(self.log_path(program), encoding="utf-8", errors="replace") as file:
            return file.read()

    def runs(self, program):
        return program in self.started and self.started[program].poll() is None

    def start_again(self, program):
        """Waits for the program's last process to end, and starts it in the same way."""
        self.started[program].wait()
        if program == "agent":
            self.start_agent()
        else:
            self.start(program, *self.started[program].args)

    def start_agent(self):
        self.write("conf/test.json", json.dumps(self.agent_settings))
        command = [self.binary, "agent", "-config-dir", self.directory + "/conf"]
        if not self.site.socket_activation:
            self.start("agent", *command)
            return
        with self.inside():
            self.sockets = self.sockets or Sockets("127.0.0.1")
        self.start("agent", *self.sockets.command(command), descriptors=self.sockets.descriptors())

    def close_sockets(self):
        if self.sockets:
            self.sockets.close()
            self.sockets = None

    def declare_service(self):
        self.agent_settings["service"] = {
            "name": "patroni",
            "port": 5432,
            "tags": ["master"],
            "meta": {"patroni-leader-key": "service/db/leader", "patroni-member": self.name},
            "check": {"http": "http://%s:8008/primary" % self.address, "interval": "5s"},
        }

    def start_patroni(self, tags=None):
        user, rest_api = {"username": "postgres"}, self.address + ":8008"
        config = {
            "scope": "db",
            "name": self.name,
            "tags": tags or {},
            "consul": self.consul_settings,
            "restapi": {"listen": rest_api, "connect_address": rest_api},
            "bootstrap": {"dcs": self.site.settings | {"loop_wait": 2}},  # shortens the setup
            "postgresql": {
                "listen": self.address + ":5432",
                "connect_address": self.address + ":5432",
                "data_dir": self.directory + "/pg",
                "bin_dir": pg_bin(),
                "pgpass": self.directory + "/pgpass",
                "use_pg_rewind": True,
                "basebackup": {"checkpoint": "fast"},
                "authentication": {"superuser": user, "replication": user},
                "pg_hba": [
                    "local all all trust",
                    "host all all 10.77.0.0/24 trust",
                    "host replication all 10.77.0.0/24 trust",
                ],
                "parameters": {"unix_socket_directories": self.directory, "shared_buffers": "16MB"},
                **self.postgresql_settings,
            },
        }
        path = self.write("patroni.json", json.dumps(config))
        self.start("patroni", sys.executable, "-m", "patroni", path)

    def set_tags(self, **tags):
        with open(self.directory + "/patroni.json", encoding="utf-8") as file:
            config = json.load(file)
        self.write("patroni.json", json.dumps(config | {"tags": tags}))
        self.started["patroni"].send_signal(signal.SIGHUP)

    def start_dnsmasq(self):
        path = self.write("dnsmasq.conf", DNSMASQ)
        self.start("dnsmasq", "dnsmasq", "-kC", path, "--pid-file=", "--log-facility=-")

    def start_pgbouncer(self, name, settings, port=6432, program="pgbouncer"):
        """Starts a pool for the DNS name `name`."""
        settings = settings | {
            "listen_addr": "127.0.0.1",
            "listen_port": port,
            "unix_socket_dir": "",
            "auth_type": "any",
            "pool_mode": "transaction",
        }
        text = "[databases]\npostgres = host=%s user=postgres\n[pgbouncer]\n" % name
        text += "".join("%s = %s\n" % setting for setting in settings.items())
        binary = os.environ.get("PGBOUNCER", "pgbouncer")
        self.start(program, binary, self.write(program + ".ini", text))

    # --- faults ---

    def processes(self, programs):
        """Returns the process IDs of some of PROGRAMS. Tools such as pg_rewind count as Patroni."""
        found = {self.started[program].pid for program in programs if self.runs(program)}
        namespace = os.stat("/run/netns/" + self.name).st_ino
        for path in glob.glob("/proc/[0-9]*"):
            with contextlib.suppress(OSError):
                if os.stat(path + "/ns/net").st_ino == namespace and os.stat(path).st_uid == NOBODY:
                    program = os.path.basename(os.readlink(path + "/exe"))
                    if (program if program in PROGRAMS else "patroni") in programs:
                        found.add(int(os.path.basename(path)))
        return found

    def kill(self, *programs):
        """All processes are stopped first, so that none can react to the death of another."""
        for number in (signal.SIGSTOP, signal.SIGKILL):
            send_signal(self.processes(programs), number)

    def cut(self):
        """Silently drops all of the host's packets."""
        run("bridge", "link", "set", "dev", self.name, "state", "0")

    def reconnect(self):
        run("bridge", "link", "set", "dev", self.name, "state", "3")

    def die(self):
        self.cut()
        self.kill(*PROGRAMS)
        self.close_sockets()

    def boot(self):
        self.reconnect()
        for program in PROGRAMS:
            if program in self.started:
                self.start_again(program)

    def filter(self, *rules, table="t"):
        """Replaces the nftables rules for incoming packets in one table."""
        chain = "type filter hook input priority 0; " + "".join(rule + "; " for rule in rules)
        table = "table ip " + table
        self.run("nft", "add %s; delete %s; %s { chain c { %s }; }" % (table, table, table, chain))

    # --- clients ---

    def request(self, path, method="GET", body=None, address="127.0.0.1:8500", timeout=5):
        """Returns the decoded response. Raises OSError unless the status is 200 or 404."""
        connection = http.client.HTTPConnection(address, timeout=timeout)
        with self.inside(), contextlib.closing(connection):
            headers = {"X-Consul-Token": self.site.token}
            connection.request(method, path, None if body is None else json.dumps(body), headers)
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
        options = {"connect_timeout": 2, "gssencmode": "disable"} | options
        with self.inside():
            connection = psycopg2.connect(
                host=address or self.directory, user="postgres", **options
            )
        connection.autocommit = True
        return connection

    def sql(self, statement):
        with contextlib.closing(self.connect()) as connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return cursor.description and cursor.fetchall()

    def is_primary(self):
        with contextlib.suppress(psycopg2.Error):
            return self.sql("SELECT pg_is_in_recovery()") == [(False,)]
        return False

    def resolve(self, name=REGISTERED):
        """Returns the database hosts that this host's agent gives for a name."""
        with self.inside(), socket.socket(type=socket.SOCK_DGRAM) as sock:
            sock.settimeout(1)
            sock.sendto(dns_query(name), ("127.0.0.1", 8600))
            return self.site.hosts_in(sock.recv(4096))


class Site:
    """Three database hosts, an application host, and dedicated servers. With `servers` = 0, the
    database hosts are the servers. `job` comes from launch(), and names the `binary`. `settings`
    is Patroni's dynamic configuration.

    Configure the agents with a function of site_config.py, and then start them and the databases.
    """

    def __init__(self, job, settings, servers=3):
        self.directory, self.logs, self.template = job["directory"], job["logs"], job["template"]
        self.settings = TIMING | {"synchronous_mode": False} | settings
        self.token = ""  # for the test's own requests
        self.socket_activation = False
        os.umask(0o022)
        os.makedirs("/run/netns", exist_ok=True)
        for path in ("/run/netns", self.directory):
            run("mount", "-t", "tmpfs", "-o", "mode=755", "none", path)
        os.makedirs(self.logs, exist_ok=True)
        self.binary = self.install(job["binary"])
        run("mount", "-t", "tmpfs", "none", "/dev/shm")  # A killed PostgreSQL leaves files there.
        ip("link add br0 up type bridge")
        dedicated = [Host(self, "s%d" % n, "10.77.0.1%d" % n) for n in range(1, servers + 1)]
        self.databases = [Host(self, "pg%d" % n, "10.77.0.2%d" % n) for n in (1, 2, 3)]
        self.servers = dedicated or self.databases
        self.app = Host(self, "app", "10.77.0.31")
        self.hosts = dedicated + self.databases + [self.app]
        self.request = self.servers[0].request
        resolv_conf = self.app.write("resolv.conf", "nameserver 127.0.0.1\n")
        run("mount", "--bind", resolv_conf, "/etc/resolv.conf")

    def install(self, binary):
        """Returns a path at which the user nobody can run the program."""
        directory = tempfile.mkdtemp(dir=self.directory)
        os.chmod(directory, 0o755)
        os.mknod(directory + "/agent")
        run("mount", "--bind", binary, directory + "/agent")
        return directory + "/agent"

    def start_agents(self, hosts=None):
        """Starts the agents that are not running, and waits until they know a leader. On a busy
        machine, Consul may exit at start because it allows its DNS server only a second."""

        def ready(group):
            for host in group:
                if not host.runs("agent"):
                    host.start_agent()
            return all(host.request("/v1/status/leader") for host in group)

        require("the servers", lambda: ready(self.servers))
        require("the agents", lambda: ready(hosts or self.hosts))

    def start_databases(self, primary, replica_tags=None):
        for host in self.databases:
            run("cp", "-a", self.template + "/pg", host.directory)
        primary.start_patroni()
        require("a primary", lambda: self.holder() and primary.is_primary())
        for host in self.databases:
            if host is not primary:
                host.start_patroni(replica_tags)
        require("two replicas", self.healthy)
        self.configure(loop_wait=self.settings["loop_wait"])

    def configure(self, **change):
        self.holder().request_patroni("PATCH", "/config", change)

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

    def raft_leader(self):
        servers = {host.address + ":8300": host for host in self.servers}
        return require("a Raft leader", lambda: servers[self.app.request("/v1/status/leader")])

    def raft_term(self):
        stats = [server.request("/v1/agent/self")["Stats"] for server in self.servers]
        return max(int(one["raft"]["term"]) for one in stats)

    def healthy(self):
        """Returns the primary if both replicas stream from it, and its standbys have been
        chosen."""
        primary = self.holder()
        wanted = {False: 0, True: 1, "quorum": 2}[self.settings["synchronous_mode"]]
        registered = sum(host.consul_settings["register_service"] for host in self.databases)
        if (
            primary
            and len(self.request("/v1/health/service/db?passing")) == registered
            and len(self.standbys()) == wanted
            and len(primary.sql("SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'")) == 2
        ):
            return primary
        return None

    def hosts_in(self, response):
        """Returns the database hosts whose A record is in a DNS response."""
        return [
            one for one in self.databases if b"\0\4" + socket.inet_aton(one.address) in response
        ]


if __name__ == "__main__":
    run_launched(*json.loads(sys.argv[1]))
