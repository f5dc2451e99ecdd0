"""A site that is laid out like a real one, for a function that isolation.launch() calls.

Each host has a network namespace and an agent, which runs as the user nobody and serves 127.0.0.1.
The agent's data_dir is in the host's directory `volume`, on which a test can mount a file system.
"""
import contextlib
import glob
import os
import pwd
import shutil
import socket
import tempfile
import threading
import time
from collections.abc import Callable
from typing import Any

from harness.agent import DNS_PORT, Agent, Config, Sockets
from harness.database import EXPECTED, PASSWORD
from harness.host import Host, run_as_owner
from harness.network import run
from harness.patroni import Member, PatroniCluster, require
from harness.site import Site
from harness.sources import is_proconsul
from harness.topics.isolation import Job
from harness.waiting import Value

PROGRAMS = ("agent", "fence", "patroni", "postgres", "dnsmasq", "haproxy", "pgbouncer")
PREFIX = "/v1/kv/service/db/"
TIMING = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}  # Patroni's defaults

REGISTERED = "primary.db.service.consul"  # Patroni registers this service.
DECLARED = "master.patroni.service.consul"  # declare_service() defines this one.


def spawn_thread(function: Callable[..., object], *arguments: Any) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


def poll(
    condition: Callable[[], Value | None], seconds: float, interval: float = 0.25
) -> Value | None:
    """Returns the first true result of `condition`, or None after the given time."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with contextlib.suppress(*EXPECTED):
            if found := condition():
                return found
        time.sleep(interval)
    return None


def dns_query(name: str, number: int = 0) -> bytes:
    """Costs less CPU time than dnspython, which matters when many sites share a machine."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    return number.to_bytes(2, "big") + b"\1\0\0\1\0\0\0\0\0\0" + labels + b"\0\0\1\0\1"


def volume(host: Host) -> str:
    return host.directory + "/volume"


def image(host: Host) -> str:
    """Returns the file that contains the volume, if that is mounted."""
    return host.directory + "/device/image"


def format_volume(host: Host) -> None:
    options = "lazy_journal_init=1,root_owner=%d:0" % pwd.getpwnam("nobody").pw_uid
    run("mkfs.ext4", "-qF", "-m0", "-N1024", "-E", options, image(host), "2g")


def mount_volume(host: Host) -> None:
    run("mount", "-t", "ext4", "-o", "loop,noinit_itable", image(host), volume(host))


def database_pids(host: Host, postgres: bool) -> set[int]:
    """Returns the processes of PostgreSQL, even if their postmaster has died, or else the other
    descendants of Patroni, such as pg_rewind."""
    found, user = set(), pwd.getpwnam("postgres").pw_uid
    namespace = os.stat("/run/netns/" + host.namespace).st_ino
    for path in glob.glob("/proc/[0-9]*"):
        with contextlib.suppress(OSError):
            if os.stat(path + "/ns/net").st_ino == namespace and os.stat(path).st_uid == user:
                if os.readlink(path + "/exe").endswith("/postgres") == postgres:
                    found.add(int(os.path.basename(path)))
    return found - {process.pid for process in list(host.programs.values())}


def declare_service(member: Member) -> None:
    """If the REST API listens on all addresses, the check has the form that GitLab's files have."""
    url = "http://%s:8008/primary" % member.address
    if member.api_listens_everywhere:
        url = "http://0.0.0.0:8008/master"
    member.agent.extra["service"] = {
        "name": "patroni",
        "port": 5432,
        "tags": ["master"],
        "meta": {"patroni-leader-key": "service/db/leader", "patroni-member": member.name},
        "check": {"http": url, "interval": "5s"},
    }


class Deployment:
    """Three database hosts, an application host, and dedicated servers. With `servers` = 0, the
    database hosts are the servers. `job` comes from launch(), and names the `binary`. `settings`
    is Patroni's dynamic configuration.

    The agents have minimal settings, unless a function of site_config.py secures them. Their Raft
    timing is the one that Consul recommends for production. Start the agents, and then the
    databases."""

    cluster_class = PatroniCluster

    def __init__(self, job: Job, settings: Config, servers: int = 3) -> None:
        self.directory, self.template = job["directory"], job["template"]
        self.settings = TIMING | {"synchronous_mode": False} | settings
        self.socket_activation = False
        extra: Config = dict.fromkeys(("client_addr", "ports", "autopilot"))  # as by default
        binary = self.install(job["binary"])
        self.site = Site(0, extra, binary, self.directory, namespaces=True, subnet="10.77.0.")
        self.site.size, self.site.log_dir = servers or 3, job["logs"]
        job["cleanup"].callback(self.site.close)
        self.hosts, self.servers = self.site.hosts, self.site.servers
        self.agents: dict[Host, Agent] = {}
        self.members: dict[Host, Member] = {}
        for number in range(1, servers + 1):
            self._add_agent("s%d" % number, 10 + number, is_server=True)
        agents = [self._add_agent("pg%d" % n, 20 + n, is_server=not servers) for n in (1, 2, 3)]
        self.app = self._add_agent("app", 31)
        self.cluster = self.cluster_class(self.site, agents, app=self.app.host)
        self.databases = self.cluster.members
        for member in self.databases:
            self._add_member(member, "db", self.settings | {"loop_wait": 2})  # shortens the setup
        self.second: Member | None = None  # the only member of a second cluster
        resolv_conf = self.app.host.write("resolv.conf", "nameserver 127.0.0.1\n")
        run("mount", "--bind", resolv_conf, "/etc/resolv.conf")

    def _add_agent(self, name: str, number: int, is_server: bool = False) -> Agent:
        add = self.site.add_server if is_server else self.site.add_agent
        agent = add(name=name, number=number)
        host = agent.host
        self.agents[host] = agent
        agent.client_address, agent.data_dir = "127.0.0.1", volume(host) + "/data"
        agent.log_path = "%s/%s-agent.log" % (self.site.log_dir, name)
        agent.options = run_as_owner(host.directory, "nobody")
        agent.options["cwd"] = host.directory
        # Without segmentation offload, filters see packets of the size that a wire carries.
        host.run("ip", "link", "set", "eth0", "gso_max_segs", "1")
        for directory in ("volume", "device", "conf"):
            os.mkdir(os.path.join(host.directory, directory))
            shutil.chown(os.path.join(host.directory, directory), "nobody")
        return agent

    def _add_member(self, member: Member, scope: str, settings: Config) -> None:
        host, user = member.host, {"username": "postgres", "password": PASSWORD}
        self.members[host] = member
        member.scope, member.dcs_settings = scope, settings
        if is_proconsul(self.site.binary):
            member.fence.binary = self.site.binary
        member.consul_settings = {"host": "127.0.0.1:8500", "register_service": True, "checks": []}
        member.postgresql_settings = {
            "authentication": {"superuser": user, "replication": user},
            "pg_hba": ["local all all trust", "host all,replication all all trust"],
        }
        # No network fault affects the Unix socket.
        member.connect_options = {"address": member.directory, "connect_timeout": 2}
        host.descendants["postgres"] = lambda: database_pids(host, postgres=True)
        host.descendants["patroni"] = lambda: database_pids(host, postgres=False)
        run("cp", "-a", self.template + "/pg", member.directory)

    def add_second_cluster(self) -> None:
        self.second = Member("second", self._add_agent("second", 41))
        self._add_member(self.second, "second", {name: self.settings[name] for name in TIMING})

    def install(self, binary: str) -> str:
        """Returns a path at which the user nobody can run the program."""
        directory = tempfile.mkdtemp(dir=self.directory)
        os.chmod(directory, 0o755)
        os.mknod(directory + "/agent")
        run("mount", "--bind", binary, directory + "/agent")
        return directory + "/agent"

    # --- programs ---

    def start_agent(self, agent: Agent) -> None:
        if self.socket_activation and not agent.sockets and is_proconsul(agent.binary):
            with agent.host.inside():
                agent.sockets = Sockets("127.0.0.1")
        agent.start()
        if not is_proconsul(agent.binary):
            # On a busy machine, Consul exits because it allows its DNS server only a second.
            agent.process.expect_exit(1)

    def start_agents(self, agents: list[Agent] | None = None) -> None:
        """Starts the agents that are not running, and waits until they know a leader."""

        def ready(group: list[Agent]) -> bool:
            for agent in group:
                if not agent.alive():
                    self.start_agent(agent)
            return all(agent.leader() for agent in group)

        require("the servers", lambda: ready(self.servers))
        require("the agents", lambda: ready(agents or list(self.agents.values())))

    def start_databases(self, primary: Member, replica_tags: Config | None = None) -> None:
        primary.start()
        require("a primary", lambda: self.cluster.holder() and primary.is_primary())
        for member in self.databases:
            if member is not primary:
                member.tags = replica_tags or {}
                member.start()
        require("two replicas", self.cluster.healthy)
        self.cluster.configure(loop_wait=self.settings["loop_wait"])

    def start_again(self, host: Host, program: str) -> None:
        """Waits for the program's last process to end, and starts it in the same way."""
        host.programs[program].wait(300)  # A frozen volume delays even the effect of SIGKILL.
        if program == "agent":
            self.start_agent(self.agents[host])
        elif program == "fence":
            self.members[host].fence.start()
        elif program == "patroni":
            self.members[host].start()
        else:
            owner = run_as_owner(host.directory) if program == "pgbouncer" else {}
            host.start(program, *host.programs[program].command, **owner)

    def close_sockets(self, host: Host) -> None:
        agent = self.agents[host]
        if agent.sockets:
            agent.sockets.close()
            agent.sockets = None

    def power_off(self, host: Host) -> None:
        host.cut()
        host.kill(*PROGRAMS)
        self.close_sockets(host)

    def boot(self, host: Host) -> None:
        host.lose_memory()
        host.reconnect()
        for program in PROGRAMS:
            if program in host.programs:
                self.start_again(host, program)

    # --- the state of the site ---

    def raft_leader(self) -> Agent:
        servers = {server.address + ":8300": server for server in self.servers}
        return require("a Raft leader", lambda: servers[self.app.leader()])

    def servers_are_healthy(self, host: Host) -> bool:
        return bool(self.agents[host].get_json("/v1/operator/autopilot/health", 5))

    def resolve(self, name: str = REGISTERED, host: Host | None = None) -> list[Host]:
        """Returns the hosts that the agent on `host`, or else the application's, gives for a name.
        Raises OSError unless it responds within a second."""
        with (host or self.app.host).inside(), socket.socket(type=socket.SOCK_DGRAM) as sock:
            sock.settimeout(1)
            sock.sendto(dns_query(name), ("127.0.0.1", DNS_PORT))
            return self.hosts_in(sock.recv(4096))

    def hosts_in(self, response: bytes) -> list[Host]:
        """Returns the hosts whose A record is in a DNS response."""
        return [one for one in self.hosts if b"\0\4" + socket.inet_aton(one.address) in response]
