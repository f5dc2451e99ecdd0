"""Sites with real Patroni, for Proconsul or Consul. Their hosts come from patroni_host.py.

A Group adds Patroni to the agents of an existing cluster.Cluster. It uses loopback addresses, and
needs no privileges. A Site has its own agents, and each of its hosts is a network namespace.

launch() calls a function in private network, mount and PID namespaces, where it creates one Site.
A Site never cleans up, because its processes and files disappear with those namespaces. All files
are in memory, so that sites do not compete for the machine's disk."""
import base64
import contextlib
import glob
import json
import os
import pwd
import re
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

import network
from cluster import DNS_PORT, HTTP_PORT, Sockets, wait_for
from network import ip, run
from patroni_host import CREATE_TABLE, EXPECTED, PASSWORD, PROGRAMS, Host, pg_bin

SCOPE = "patroni"  # of a Group
MASTER_NAME = "master.%s.service.consul" % SCOPE

PREFIX = "/v1/kv/service/db/"
SERVERS = ["10.77.0.11", "10.77.0.12", "10.77.0.13"]  # in the default layout
TIMING = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}  # Patroni's defaults
NOBODY = pwd.getpwnam("nobody").pw_uid

REGISTERED = "primary.db.service.consul"  # Patroni registers this service.
DECLARED = "master.patroni.service.consul"  # SiteHost.declare_service() defines this one.

# pg_rewind needs the checksums. Each copy is a third smaller without template0.
INITDB = f"""
"$0/initdb" --no-sync --data-checksums --username=postgres --auth=trust --wal-segsize=1 pg
"$0/postgres" --single -F -D pg -c exit_on_error=on -c log_checkpoints=off postgres <<END
{CREATE_TABLE}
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


def require(what, condition, seconds=180):
    if not (found := poll(condition, seconds, 0.5)):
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


class SiteHost(Host):
    def __init__(self, site, name, address):
        super().__init__(name, address, site.directory, site.logs)
        self.site = site
        self.volume = self.directory + "/volume"  # It contains the agent's data_dir.
        self.device = self.directory + "/device"
        self.image = self.device + "/image"  # of the volume, if it is mounted
        self.binary = site.binary
        self.sockets = None
        self.agent_settings = {}  # These are added to the agent's configuration.
        self.dcs_settings = site.settings | {"loop_wait": 2}  # shortens the setup
        self.consul_settings = {"host": "127.0.0.1:8500", "register_service": True, "checks": []}
        network.add_host(name, name, address)
        # Without segmentation offload, filters see packets of the size that a wire carries.
        self.run("ip", "link", "set", "eth0", "gso_max_segs", "1")
        self.sysctl("ip_unprivileged_port_start", 0)
        for path in (self.volume, self.device, self.directory + "/conf"):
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

    # --- the agent's volume, for hosts that need a real file system ---

    def format_volume(self):
        options = "lazy_journal_init=1,root_owner=%d:0" % NOBODY
        run("mkfs.ext4", "-qF", "-m0", "-N1024", "-E", options, self.image, "2g")

    def mount_volume(self):
        run("mount", "-t", "ext4", "-o", "loop,noinit_itable", self.image, self.volume)

    # --- programs ---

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

    # --- faults ---

    def processes(self, programs):
        """Returns the process IDs of some of PROGRAMS. Tools such as pg_rewind count as Patroni."""
        found = super().processes(programs)
        namespace = os.stat("/run/netns/" + self.name).st_ino
        for path in glob.glob("/proc/[0-9]*"):
            with contextlib.suppress(OSError):
                if os.stat(path + "/ns/net").st_ino == namespace and os.stat(path).st_uid == NOBODY:
                    program = os.path.basename(os.readlink(path + "/exe"))
                    if (program if program in PROGRAMS else "patroni") in programs:
                        found.add(int(os.path.basename(path)))
        return found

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

    def headers(self):
        return {"X-Consul-Token": self.site.token}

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

    host_class = SiteHost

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
        self.hosts = []
        dedicated = [self.add_host("s%d" % n, "10.77.0.1%d" % n) for n in range(1, servers + 1)]
        self.databases = [self.add_host("pg%d" % n, "10.77.0.2%d" % n) for n in (1, 2, 3)]
        self.servers = dedicated or self.databases
        self.app = self.add_host("app", "10.77.0.31")
        self.second = None  # the only member of a second cluster
        self.request = self.servers[0].request
        resolv_conf = self.app.write("resolv.conf", "nameserver 127.0.0.1\n")
        run("mount", "--bind", resolv_conf, "/etc/resolv.conf")

    def add_host(self, name, address):
        self.hosts.append(self.host_class(self, name, address))
        return self.hosts[-1]

    def add_second_cluster(self):
        self.second = self.add_host("second", "10.77.0.41")
        self.second.scope = "second"
        self.second.dcs_settings = {name: self.settings[name] for name in TIMING}
        run("cp", "-a", self.template + "/pg", self.second.directory)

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
                host.tags = replica_tags or {}
                host.start_patroni()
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

    def servers_are_healthy(self, host):
        return host.request("/v1/operator/autopilot/health")

    def services_pass(self):
        registered = sum(host.consul_settings["register_service"] for host in self.databases)
        return len(self.request("/v1/health/service/db?passing")) == registered

    def healthy(self):
        """Returns the primary if both replicas stream from it, and its standbys have been
        chosen."""
        primary = self.holder()
        wanted = {False: 0, True: 1, "quorum": 2}[self.settings["synchronous_mode"]]
        if (
            primary
            and self.services_pass()
            and len(self.standbys()) == wanted
            and len(primary.streaming()) == 2
        ):
            return primary
        return None

    def hosts_in(self, response):
        """Returns the hosts whose A record is in a DNS response."""
        return [one for one in self.hosts if b"\0\4" + socket.inet_aton(one.address) in response]


def free_port(addresses):
    """Returns a port that is free on all of the addresses."""
    for port in range(15432, 16432):
        with contextlib.suppress(OSError):
            for address in addresses:
                with socket.socket() as probe:
                    probe.bind((address, port))
            return port
    raise AssertionError("no free port")


class Node(Host):
    """A host that shares the machine with other tests. Patroni uses the agent `server`."""

    user, scope, login, connect_timeout = "postgres", SCOPE, "md5", 30

    def __init__(self, name, address, server, group=None):
        super().__init__(name, address, server.cluster.dir, server.cluster.dir)
        os.chmod(self.directory, 0o700)  # PostgreSQL's Unix socket needs no password.
        self.server, self.group = server, group
        self.environment = {
            "PATH": "/usr/sbin:/usr/bin:/bin",
            "HOME": self.directory,
            "LC_ALL": "C.UTF-8",
            "PYTHONPATH": os.environ.get("PYTHONPATH", ""),  # set by recent_patroni
        }
        self.consul_settings = {
            "host": "%s:%d" % (server.address, HTTP_PORT),
            "register_service": True,
            "service_check_interval": "2s",
        }
        self.dcs_settings = {
            "ttl": 20,
            "loop_wait": 2,
            "retry_timeout": 9,
            "synchronous_mode": True,
            # Without mmap, a killed server would leave files in /dev/shm.
            "postgresql": {
                "parameters": {"max_connections": 50, "dynamic_shared_memory_type": "mmap"}
            },
        }
        users = {"superuser": "postgres", "replication": "replicator", "rewind": "rewinder"}
        self.postgresql_settings["authentication"] = {
            role: {"username": user, "password": PASSWORD} for role, user in users.items()
        }

    def postmaster(self):
        """Returns the postmaster's pid, or None if it is not running. The pid file may be stale and
        its pid reused, so the process's working directory is checked too."""
        data = os.path.realpath(self.directory + "/pg")
        try:
            with open(os.path.join(data, "postmaster.pid"), encoding="utf-8") as file:
                pid = int(file.readline())
            return pid if os.readlink("/proc/%d/cwd" % pid) == data else None
        except (OSError, ValueError):
            return None

    def processes(self, programs):
        found = super().processes(programs)
        if "postgres" in programs and (postmaster := self.postmaster()):
            children = subprocess.getoutput("ps -o pid= --ppid %d" % postmaster)
            found.update([postmaster], map(int, children.split()))
        return found

    def die(self):
        self.kill("postgres", *self.started)
        for process in self.started.values():
            process.wait(60)

    def connect(self, address=None, **options):
        """Uses TCP, on which a new database accepts no login until Patroni has set it up."""
        return super().connect(address or self.address, **options)


class Group:
    """One Patroni node for each of the given servers, with dnsmasq and PgBouncer in front.

    PgBouncer can query a name server only on port 53, which needs root. Without `pgbouncer`,
    dnsmasq uses another port, and clients resolve the primary's name themselves."""

    def __init__(self, cluster, servers, name_servers=None, pgbouncer=True, node_class=Node):
        self.cluster, self.pgbouncer = cluster, pgbouncer
        self.name_servers = name_servers or cluster.servers
        self.dns_address, self.dns_port = cluster.network + "53", 53 if pgbouncer else 8053
        self.app = Node("app", cluster.network + "64", self.name_servers[0])
        self.nodes = [
            node_class("pg%d" % number, cluster.network + str(100 + number), server, self)
            for number, server in enumerate(servers, 1)
        ]
        self.app.port = free_port([node.address for node in self.nodes])
        for node in self.nodes:
            node.port = self.app.port

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        self.close(kind is not None)

    def start(self):
        for node in self.nodes:
            node.start_patroni()
        lines = ["no-resolv", "no-hosts", "all-servers", "bind-interfaces", "user=root"]
        lines += ["listen-address=" + self.dns_address, "port=%d" % self.dns_port]
        lines += ["server=/consul/%s#%d" % (one.address, DNS_PORT) for one in self.name_servers]
        self.app.start_dnsmasq("\n".join(lines), privileged=True)
        if self.pgbouncer:
            resolver = "nameserver %s\noptions timeout:1 attempts:2\n" % self.dns_address
            settings = {
                "listen_addr": self.app.address,
                "resolv_conf": self.app.write("resolv.conf", resolver),
                "dns_max_ttl": 2,
                "dns_nxdomain_ttl": 1,
                "server_login_retry": 1,
                "server_connect_timeout": 3,
                "query_timeout": 10,
                "query_wait_timeout": 10,
            }
            self.app.start_pgbouncer(MASTER_NAME, settings)

    def close(self, failed=False):
        for host in self.nodes + [self.app]:
            host.die()
            for program in host.started if failed else ():
                print("==== %s on %s" % (program, host.name))
                print("\n".join(host.log(program).splitlines()[-40:]))

    def primaries(self, seconds=3):
        """Returns the nodes that accept a connection within `seconds` and are not in recovery."""
        return [node for node in self.nodes if node.is_primary(seconds)]

    def wait_primary(self, seconds, other_than=None):
        def one():
            found = self.primaries()
            return found[0] if len(found) == 1 and found[0] is not other_than else None

        return wait_for("one primary", one, seconds)

    def wait_replicas(self, count, seconds):
        """Waits until `count` replicas are streaming, one of them synchronously. Patroni records
        that standby one cycle after PostgreSQL starts using it, and promotes only a recorded one.
        """

        def streaming():
            primary = self.primaries()[0]
            states = primary.streaming()
            members = primary.request_patroni("GET", "/cluster", timeout=10)["members"]
            roles = [member["role"] for member in members]
            return len(states) >= count and "sync" in states and "sync_standby" in roles

        require("%d replicas" % count, streaming, seconds)

    def resolve(self, name=MASTER_NAME, server=None):
        """Resolves a name through dnsmasq, or directly on `server`, and returns the addresses.

        dnsmasq runs with --all-servers. Otherwise it would keep using a dead server, because dig
        sends each retry from a new port."""
        at = (
            ["@" + self.dns_address, "-p", str(self.dns_port)]
            if server is None
            else ["@" + server.address, "-p", str(DNS_PORT)]
        )
        response = subprocess.run(
            ["dig", "+short", "+time=1", "+tries=3", *at, name],
            capture_output=True,
            text=True,
            check=False,
        ).stdout
        return [line for line in response.split() if re.fullmatch(r"[0-9.]+", line)]

    def wait_dns(self, node, seconds):
        wait_for("DNS to name %s" % node.address, lambda: self.resolve() == [node.address], seconds)

    def connect(self):
        """Connects to the primary as an application does, by its name."""
        if self.pgbouncer:
            return self.app.connect(port=6432, connect_timeout=5)
        return self.app.connect(self.resolve()[0], connect_timeout=5)


if __name__ == "__main__":
    run_launched(*json.loads(sys.argv[1]))
