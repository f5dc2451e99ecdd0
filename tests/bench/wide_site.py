"""Runs one program of the benchmark `wide`: its three servers, its client agent and its commands.

Consul has its fastest settings: the log store `wal`, a raft_multiplier of 1, and
dns_config.use_cache. etcd uses the hosts of a Site whose agents never start."""
import contextlib
import os
import pathlib
import time

import loads
import machine
from harness import HTTP_PORT, Site, wait_for
from harness.sources import is_proconsul
from harness.tls import CertificateAuthority
from wide_consul import ConsulClient
from wide_etcd import EtcdClient, fields

HTTPS_PORT, ETCD_PORT, ETCD_PEER_PORT = 8501, 2379, 2380
SMALL = b"v" * 100
SETTINGS = {
    "log_level": "warn",
    "limits": {"http_max_conns_per_client": 4000},
    "dns_config": {"use_cache": True},
}


def until(what, condition, interval=0.01):
    return wait_for(what, condition, 120, (OSError, ValueError, KeyError), interval)


def is_etcd(program):
    return "etcd" in os.path.basename(program)


def is_peer(program):
    return is_etcd(program) or not is_proconsul(program)


class Product:
    """`leader` and `follower` are servers. `agent` is the client agent, or a follower of etcd."""

    def __init__(self, program, directory, recursor, secure):
        self.program, self.secure = program, secure
        self.etcd, self.ours = is_etcd(program), not is_peer(program)
        guarded = secure and not self.etcd
        settings = SETTINGS | {"recursors": ["%s:%d" % recursor]}
        self.site = Site(3, settings, program, directory, acl=guarded, tls=guarded)
        self.dir = pathlib.Path(self.site.dir)
        self.output = self.dir / "output"  # of the last command
        self.leader = self.follower = self.agent = self.tls = None
        self.members = {}  # etcd's ID of each server
        self.start_ms = 0
        self.idle_ms_per_s = 0
        self._commands_ms = 0
        self._processes_ms = {}  # by process ID, including those that have ended
        if secure:
            self.authority = self.site.ca or CertificateAuthority(self.dir)
            self.tls = self.authority.context(self.authority.files("client"))
            self.tls.set_alpn_protocols(["h2"] if self.etcd else [])

    def open(self, restarts):
        """Starts the site. If its servers will be killed, Consul keeps its default log store."""
        ports = {"https": HTTPS_PORT} if self.secure else {}
        for server in self.site.servers:
            server.ports |= ports
            if not self.etcd and not restarts:
                machine.use_fast_log_store(server)
        began = time.perf_counter()
        for server in self.site.servers:
            self.start(server)
        self.wait_write(self.site.servers[0], "first")
        self.start_ms = (time.perf_counter() - began) * 1e3
        if not self.etcd:
            self.site.settle()
            self.agent = self.site.add_agent()
            self.agent.ports |= ports
            self.agent.start()
            self.site.settle()
        self.find_leader()

    def close(self):
        for agent in self.site.agents + self.site.servers:
            agent.kill()
        self.site.close()

    # --- servers ---

    def url(self, server, port):
        scheme = "https" if self.secure and port != ETCD_PEER_PORT else "http"
        return f"{scheme}://{server.address}:{port}"

    def _etcd_options(self, server, state):
        peers = (f"{one.name}={self.url(one, ETCD_PEER_PORT)}" for one in self.site.servers)
        options = {
            "name": server.name,
            "data-dir": server.data_dir,
            "logger": "zap",
            "log-level": "error",
            "initial-cluster": ",".join(peers),
            "initial-cluster-state": state,
            "listen-peer-urls": self.url(server, ETCD_PEER_PORT),
            "initial-advertise-peer-urls": self.url(server, ETCD_PEER_PORT),
            "listen-client-urls": self.url(server, ETCD_PORT),
            "advertise-client-urls": self.url(server, ETCD_PORT),
        }
        if self.secure:
            files = self.authority.files("server")
            options |= {
                "cert-file": files["cert_file"],
                "key-file": files["key_file"],
                "trusted-ca-file": files["ca_file"],
                "client-cert-auth": "true",
            }
        return [f"--{name}={value}" for name, value in options.items()]

    def start(self, server, state="new"):
        if self.etcd:
            server.host.start("agent", self.program, *self._etcd_options(server, state))
        else:
            server.start()

    def _etcd_leader(self):
        leaders = []
        for server in self.site.servers:
            with self.client(server) as client:
                status = fields(client("Maintenance/Status"))
            self.members[server] = fields(status[1])[2]
            if status.get(4) == self.members[server]:
                leaders.append(server)
        return leaders[0] if leaders else None

    def find_leader(self):
        self.leader = until("a leader", self._etcd_leader) if self.etcd else self.site.wait_leader()
        self.follower = self.site.others(self.leader)[0]
        if self.etcd:
            self.agent = self.follower

    def cpu_ms(self):
        """Returns the CPU time of the site and its commands so far."""
        for agent in self.site.servers + self.site.agents:
            if agent.alive():
                with contextlib.suppress(OSError):
                    self._processes_ms[agent.process.pid] = loads.cpu_seconds([agent]) * 1e3
        return sum(self._processes_ms.values()) + self._commands_ms

    # --- clients ---

    def client(self, target=None, session=None, token=None):
        """Connects to the leader, or to `target`. `session` is a TLS session to resume."""
        address = (target or self.leader).address
        if self.etcd:
            return EtcdClient((address, ETCD_PORT), self.tls, session)
        port = HTTPS_PORT if self.secure else HTTP_PORT
        return ConsulClient((address, port), self.tls, session, token or self.site.token)

    def read(self, name, target=None):
        """Returns the value of a key, or None."""
        with self.client(target) as client:
            return client.entries(client.get(name)).get(name)

    def read_tree(self, prefix):
        with self.client() as client:
            return client.entries(client.list(prefix))

    def get_json(self, path, target=None):
        with self.client(target) as client:
            return client.json("GET", path)

    def write(self, name, value=SMALL, target=None):
        with self.client(target) as client:
            client.put(name, value)

    def wait_write(self, server, name, interval=0.01):
        until("a write", lambda: self.write(name, target=server) is None, interval)

    def applied_index(self, server):
        if self.etcd:
            return 0
        return int(self.get_json("/agent/self", server)["Stats"]["raft"]["applied_index"])

    def wait_state(self, server, name, index):
        """Waits until a server itself has a key, which was written at `index`. A server of
        Proconsul that is behind relays reads, so only its own index shows its progress."""

        def has_state():
            with self.client(server) as client:
                client.sock.settimeout(1)
                if self.applied_index(server) < index:
                    return False
                return client.entries(client.get(name, "stale")) == {name: SMALL}

        until("the state", has_state)

    # --- commands ---

    def _environment(self):
        # As in all benchmarks, the system's openssl.cnf must not choose a costly key exchange.
        variables = {"PATH": os.environ["PATH"], "SHELL": "/bin/sh", "OPENSSL_CONF": os.devnull}
        if self.etcd:
            prefix, names = "ETCDCTL_", ("CACERT", "CERT", "KEY")
            own = {"ENDPOINTS": self.url(self.leader, ETCD_PORT), "COMMAND_TIMEOUT": "60s"}
            secure = {"INSECURE_SKIP_TLS_VERIFY": "true"}  # The certificate lacks the address.
        else:
            prefix, names = "CONSUL_", ("CACERT", "CLIENT_CERT", "CLIENT_KEY")
            address = self.url(self.agent, HTTPS_PORT if self.secure else HTTP_PORT)
            own = {"HTTP_ADDR": address, "HTTP_TOKEN": self.site.token or ""}
            secure = {"TLS_SERVER_NAME": "localhost"}
        if self.secure:
            own |= secure | dict(zip(names, self.authority.files("client").values()))
        return variables | {prefix + name: value for name, value in own.items()}

    def spawn(self, *arguments, stdout=None):
        """Starts a command, and returns its process ID for reap(). The subprocess module would take
        longer than some commands."""
        program = self.program + "ctl" if self.etcd else self.program
        with open(self.output, "wb") as file:
            actions = [
                (os.POSIX_SPAWN_DUP2, stdout or file.fileno(), 1),
                (os.POSIX_SPAWN_DUP2, file.fileno(), 2),
            ]
            command = [program, *arguments]
            return os.posix_spawn(program, command, self._environment(), file_actions=actions)

    def reap(self, pid):
        """Waits for a command, and returns its exit status."""
        _, status, usage = os.wait4(pid, 0)
        self._commands_ms += (usage.ru_utime + usage.ru_stime) * 1e3
        return os.waitstatus_to_exitcode(status)
