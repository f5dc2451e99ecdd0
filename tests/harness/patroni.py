"""Real Patroni and PostgreSQL on the hosts of a site."""
import base64
import contextlib
import http.client
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, final

import psycopg2

from . import database
from .agent import DNS_PORT, Agent, Config
from .database import CREATE_TABLE, EXPECTED, PASSWORD, Commit, Inserter
from .fence import Fence
from .host import Host, run_as_owner
from .process import Process
from .waiting import Value, wait_for

if TYPE_CHECKING:
    from .site import Site

SCOPE = "patroni"
MASTER_NAME = "master.%s.service.consul" % SCOPE
API_LOGIN = {"username": "patroni", "password": PASSWORD}


def require(what: str, condition: Callable[[], Value | None], seconds: float = 180) -> Value:
    """Like wait_for(), for a condition that fails while a database is down."""
    return wait_for(what, condition, seconds, EXPECTED, interval=0.5)


def free_port(addresses: Iterable[str]) -> int:
    """Returns a port that is free on all of the loopback addresses."""
    for port in range(15432, 16432):
        with contextlib.suppress(OSError):
            for address in addresses:
                with socket.socket() as probe:
                    probe.bind((address, port))
            return port
    raise AssertionError("no free port")


@final
class Member:
    """A Patroni member that uses `agent`. It runs on `host`, or else beside the agent. A test may
    change the attributes at any time, and the next start() or reload() uses them."""

    def __init__(self, name: str, agent: Agent, host: Host | None = None) -> None:
        self.name, self.agent, self.host = name, agent, host or agent.host
        self.address, self.port, self.scope = self.host.address, 5432, SCOPE
        self.api_port = 8008
        self.directory: str = os.path.join(agent.site.dir, name)
        os.makedirs(self.directory, exist_ok=True)
        os.chmod(self.directory, 0o700)  # PostgreSQL's Unix socket needs no password.
        self.owner: Config = run_as_owner(self.directory)
        self.host.descendants["postgres"] = self._postgres_pids
        agent.site.cleanup.callback(self._remove_shared_memory)
        self.fence = Fence(self)
        self.extra: Config = {}  # overrides sections of the configuration; None removes one
        self.tags: Config = {}
        self.api_listens_everywhere = False  # This needs a host with its own network namespace.
        self.api_settings: Config = {"authentication": API_LOGIN}
        self.connect_options: Config = {}  # overrides arguments of database.connect()
        self.consul_settings: Config = {
            "host": "%s:%d" % agent.endpoint(),
            "register_service": True,
            "service_check_interval": "2s",
        }
        self.dcs_settings: Config = {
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
        self.postgresql_settings: Config = {
            "authentication": {
                role: {"username": user, "password": PASSWORD} for role, user in users.items()
            },
            "pg_hba": ["local all all trust", "host all,replication all all md5"],
        }

    @property
    def process(self) -> Process:
        """The current process of Patroni, or the last one."""
        return self.host.programs["patroni"]

    def use_https(self, ca_file: str | os.PathLike[str]) -> None:
        """Makes Patroni use its agent's HTTPS port, and verify it with the CAs in this file."""
        address = "%s:8501" % self.agent.address
        self.consul_settings.update(host=address, scheme="https", verify=True, cacert=str(ca_file))

    # --- the processes ---

    def config(self) -> Config:
        host = "[%s]" % self.address if ":" in self.address else self.address
        rest_api, listen = "%s:%d" % (host, self.api_port), "%s:%d" % (host, self.port)
        api_listen = "0.0.0.0:%d" % self.api_port if self.api_listens_everywhere else rest_api
        config: Config = {
            "scope": self.scope,
            "name": self.name,
            "tags": self.tags,
            "consul": self.consul_settings,
            "restapi": {"listen": api_listen, "connect_address": rest_api, **self.api_settings},
            "bootstrap": {
                "dcs": self.dcs_settings,
                "initdb": [{"encoding": "UTF8"}, "data-checksums", "no-sync"],
            },
            "postgresql": {
                "listen": listen,
                "connect_address": listen,
                "data_dir": self.directory + "/pg",
                "bin_dir": database.pg_bin(),
                "pgpass": self.directory + "/pgpass",
                "use_pg_rewind": True,
                "basebackup": {"checkpoint": "fast"},
                "parameters": {"unix_socket_directories": self.directory, "shared_buffers": "16MB"},
                **self.postgresql_settings,
            },
            **self.extra,
        }
        if hook := self.fence.hook():
            config["postgresql"] = config["postgresql"] | {"pre_promote": hook}
        return {key: value for key, value in config.items() if value is not None}

    def write_config(self) -> str:
        path = self.directory + "/patroni.yml"
        with open(path, "w", encoding="utf-8") as file:
            text = json.dumps(self.config())  # JSON is valid YAML.
            file.write(re.sub(r"/etc/patroni/([\w.-]+)", self._install_generated, text))
        return path

    def _install_generated(self, path: re.Match[str]) -> str:
        """Copies a file that a generated configuration names, and returns the path of the copy."""
        copy = shutil.copy(os.path.join(self.agent.config_dir or "", path[1]), self.directory)
        if self.owner:
            shutil.chown(copy, self.owner["user"])
        return str(copy)

    def start(self) -> None:
        command = [sys.executable, "-m", "patroni", self.write_config()]
        self.fence.start_after_boot()
        path = self.fence.install_program() + ":/usr/sbin:/usr/bin:/bin"
        env = {"PATH": path, "HOME": self.directory, "LC_ALL": "C.UTF-8"}
        self.host.start("patroni", *command, env=env, cwd=self.directory, **self.owner)

    def stop(self) -> None:
        self.process.stop(120)

    def die(self) -> None:
        """Kills Patroni and PostgreSQL, but not the agent or the fence."""
        self.host.kill("patroni", "postgres")
        self.process.wait()

    def reload(self) -> None:
        self.write_config()
        self.process.send_signal(signal.SIGHUP)

    def set_tags(self, **tags: Any) -> None:
        self.tags = tags
        self.reload()

    def log(self) -> str:
        return self.process.log()

    def postmaster(self) -> int | None:
        """Returns the postmaster's pid, or None if it is not running. The pid file may be stale and
        its pid reused, so the process's working directory is checked too."""
        data = os.path.realpath(self.directory + "/pg")
        with contextlib.suppress(OSError, ValueError):
            with open(os.path.join(data, "postmaster.pid"), encoding="utf-8") as file:
                pid = int(file.readline())
            if os.readlink("/proc/%d/cwd" % pid) == data:
                return pid
        return None

    def _postgres_pids(self) -> set[int]:
        if postmaster := self.postmaster():
            children = subprocess.getoutput("ps -o pid= --ppid %d" % postmaster)
            return {postmaster, *map(int, children.split())}
        return set()

    def _remove_shared_memory(self) -> None:
        """A killed PostgreSQL leaves the System V segment that its pid file names."""
        with contextlib.suppress(OSError, IndexError):
            with open(self.directory + "/pg/postmaster.pid", encoding="utf-8") as file:
                segment = file.readlines()[6].split()[1]
            subprocess.run(["ipcrm", "-m", segment], stderr=subprocess.DEVNULL, check=False)

    # --- clients ---

    def request(self, method: str, path: str, body: Any = None, timeout: float = 5) -> Any:
        """Calls the REST API, and returns the decoded response. Raises OSError unless the status is
        200."""
        connection = http.client.HTTPConnection(self.address, self.api_port, timeout=timeout)
        login = base64.b64encode("{username}:{password}".format(**API_LOGIN).encode())
        headers = {"Authorization": "Basic " + login.decode()}
        with self.host.inside(), contextlib.closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status != 200:
            raise OSError("%s %s: status %d: %s" % (method, path, response.status, text))
        if "json" in response.getheader("Content-Type", ""):
            return json.loads(text)
        return text

    def connect(self, **options: Any) -> Any:
        """Connects from the member's own host. By default it uses TCP, on which a new database
        accepts no login until Patroni has set it up."""
        defaults: Config = {"address": self.address, "port": self.port, "connect_timeout": 30}
        return database.connect(self.host, **(defaults | self.connect_options | options))

    def sql(self, statement: str, **options: Any) -> Any:
        with contextlib.closing(self.connect(**options)) as connection:
            cursor = connection.cursor()
            cursor.execute(statement)
            return cursor.description and cursor.fetchall()

    def is_primary(self, seconds: int = 2) -> bool:
        with contextlib.suppress(psycopg2.Error):
            return not self.sql("SELECT pg_is_in_recovery()", connect_timeout=seconds)[0][0]
        return False

    def timeline(self) -> int:
        return int(self.sql("SELECT timeline_id FROM pg_control_checkpoint()")[0][0])

    def streaming(self) -> list[str]:
        """Returns the sorted sync_state of the replicas that stream from this member."""
        rows = self.sql("SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming'")
        return sorted(state for (state,) in rows)

    def lacks(self, commits: Iterable[Commit]) -> list[Commit]:
        """Returns the commits whose rows this database does not have."""
        commits = list(commits)  # A writer may still be running.
        rows = set(self.sql("SELECT n FROM t"))
        return [commit for commit in commits if (commit.number,) not in rows]


class PatroniCluster:
    """One member for each of the given agents, and a host `app` with dnsmasq and PgBouncer.

    On a site with namespaces, each member runs on its agent's host, and shares its faults.
    PgBouncer can query a name server only on port 53, which needs root. Without `pgbouncer`,
    dnsmasq uses another port, and clients resolve the primary's name themselves."""

    def __init__(
        self,
        site: "Site",
        agents: list[Agent],
        name_servers: list[Agent] | None = None,
        pgbouncer: bool = True,
        app: Host | None = None,
    ) -> None:
        self.site, self.pgbouncer = site, pgbouncer
        self.name_servers = name_servers or site.servers
        self.server: Agent | None = None  # for key(); the default is the site's first server
        self.app = app or site.add_host("app", 64)
        self.dns_port = 53 if pgbouncer else 8053
        self.members = []
        for number, agent in enumerate(agents, 1):
            name, host = "pg%d" % number, agent.host
            if not site.namespace:
                host = site.add_host(name, 100 + number)
            self.members.append(Member(name, agent, host))
        self.port = 5432
        if not site.namespace:  # A PostgreSQL of this machine may listen on all addresses.
            self.port = free_port([member.address for member in self.members])
        for member in self.members:
            member.port = self.port

    def start(self) -> None:
        for member in self.members:
            member.start()
        lines = ["no-resolv", "no-hosts", "all-servers", "bind-interfaces", "user=root"]
        lines += ["listen-address=" + self.app.address, "port=%d" % self.dns_port]
        lines += ["server=/consul/%s#%d" % (one.address, DNS_PORT) for one in self.name_servers]
        database.start_dnsmasq(self.app, "\n".join(lines))
        if self.pgbouncer:
            resolver = "nameserver %s\noptions timeout:1 attempts:2\n" % self.app.address
            settings = {
                "listen_addr": self.app.address,
                "resolv_conf": self.app.write("resolv.conf", resolver),
                "dns_max_ttl": 2,
                "dns_nxdomain_ttl": 1,
                "server_fast_close": 1,
                "server_login_retry": 1,
                "server_connect_timeout": 3,
                "query_timeout": 10,
                "query_wait_timeout": 10,
            }
            database.start_pgbouncer(self.app, MASTER_NAME, self.port, settings)

    def wait_ready(self) -> Member:
        """Waits for a new cluster, creates the writer's table, and returns the primary."""
        primary = self.wait_primary()
        self.wait_dns(primary)
        self.wait_replicas(len(self.members) - 1)
        primary.sql(CREATE_TABLE)
        return primary

    def primaries(self, seconds: int = 3) -> list[Member]:
        """Returns the members that accept a connection in time, and are not in recovery."""
        return [member for member in self.members if member.is_primary(seconds)]

    def wait_primary(self, seconds: float = 180, other_than: Member | None = None) -> Member:
        """Waits until exactly one member is a primary, and returns it."""

        def only_primary() -> Member | None:
            found = self.primaries()
            if len(found) == 1 and found[0] is not other_than:
                return found[0]
            return None

        return require("one primary", only_primary, seconds)

    def wait_replicas(self, count: int, seconds: float = 180) -> None:
        """Waits until `count` replicas are streaming, one of them synchronously. Patroni records
        that standby one cycle after PostgreSQL starts using it, and promotes only a recorded one.
        """

        def streaming() -> bool:
            primary = self.primaries()[0]
            states = primary.streaming()
            members = primary.request("GET", "/cluster", timeout=10)["members"]
            roles = [member["role"] for member in members]
            return len(states) >= count and "sync" in states and "sync_standby" in roles

        require("%d replicas" % count, streaming, seconds)

    # --- Patroni's keys, as `server` reports them ---

    def key(self, name: str) -> str:
        """Returns the value of a key, or "" if it does not exist."""
        path = "/v1/kv/service/%s/%s" % (self.members[0].scope, name)
        entries = (self.server or self.site.servers[0]).get_json(path, timeout=5) or [{}]
        return base64.b64decode(entries[0].get("Value") or "").decode()

    def holder(self) -> Member | None:
        name = self.key("leader")
        return next((member for member in self.members if member.name == name), None)

    def standbys(self) -> list[str]:
        names = json.loads(self.key("sync") or "{}").get("sync_standby") or ""
        return [name for name in names.split(",") if name]

    def services_pass(self) -> bool:
        registered = sum(member.consul_settings["register_service"] for member in self.members)
        path = "/v1/health/service/%s?passing" % self.members[0].scope
        return len(self.site.servers[0].get_json(path, timeout=5)) == registered

    def healthy(self) -> Member | None:
        """Returns the primary if all replicas stream from it, and its standbys have been chosen."""
        primary, replicas = self.holder(), len(self.members) - 1
        mode = self.members[0].dcs_settings["synchronous_mode"]
        if (
            primary
            and self.services_pass()
            and len(self.standbys()) == {False: 0, True: 1, "quorum": replicas}[mode]
            and len(primary.streaming()) == replicas
        ):
            return primary
        return None

    def configure(self, **change: Any) -> None:
        """Changes the dynamic configuration."""
        require("a holder of the lock", self.holder).request("PATCH", "/config", change)

    # --- the fences ---

    def use_fences(self, delay: int | None = None) -> None:
        """Gives each member of a cluster that has not started a fence. `delay` is the setting
        proconsul.early_failover."""
        for member in self.members:
            member.fence.enabled = True
            member.dcs_settings = member.dcs_settings | {"failsafe_mode": True}
            if delay is not None:
                member.dcs_settings["proconsul"] = {"early_failover": delay}

    def record(self) -> Config:
        """Returns the fences' record, or {} if there is none."""
        return dict(json.loads(self.key("fence") or "{}"))

    def report(self, member: Member) -> Config:
        """Returns the last report of a member's fence, or {} if there is none."""
        return dict(json.loads(self.key("fenced/" + member.name) or "{}"))

    def fenced(self, listed: Iterable[Member] | None = None, **fields: Any) -> Member | None:
        """Returns the holder of the lock if it owns the record, and gets promises from exactly the
        members `listed`, by default all others. The record must also have the `fields`."""
        holder, record = self.holder(), self.record()
        if holder is None or record.get("member") != holder.name or record.get("silent"):
            return None
        names = {one.name for one in (self.members if listed is None else listed)} - {holder.name}
        matches = all(record.get(key) == value for key, value in fields.items())
        return holder if matches and set(record.get("listed", [])) == names else None

    def wait_fenced(self, listed: Iterable[Member] | None = None, **fields: Any) -> Member:
        """Waits for fenced(), and returns the primary."""
        members = None if listed is None else list(listed)
        return wait_for("a fenced cluster", lambda: self.fenced(members, **fields), 180, EXPECTED)

    # --- clients ---

    def resolve(self, name: str = MASTER_NAME, server: Agent | None = None) -> list[str]:
        """Resolves a name through dnsmasq, or directly on `server`, and returns the addresses.

        dnsmasq runs with --all-servers. Otherwise it would keep using a dead server, because dig
        sends each retry from a new port."""
        address, port = self.app.address, self.dns_port
        if server:
            address, port = server.endpoint("dns")
        command = ["dig", "+short", "+time=1", "+tries=3", "@" + address, "-p", str(port), name]
        response = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        return [line for line in response.split() if re.fullmatch(r"[0-9.]+", line)]

    def wait_dns(self, member: Member, seconds: float = 120) -> None:
        wait_for("DNS to name " + member.name, lambda: self.resolve() == [member.address], seconds)

    def connect(self) -> Any:
        """Connects to the primary as an application does, by its name."""
        if self.pgbouncer:
            return database.connect(self.app, self.app.address, port=6432, connect_timeout=5)
        return database.connect(self.app, self.resolve()[0], port=self.port, **database.TIMEOUTS)

    def writer(self) -> Inserter:
        return Inserter(self.members, self.connect)
