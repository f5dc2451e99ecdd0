"""Configures, starts and queries one server or client agent of Proconsul or Consul."""
import contextlib
import http.client
import json
import os
import pathlib
import shutil
import socket
import subprocess
import time
from typing import TYPE_CHECKING, Any, final

import dns.message
import dns.query
import dns.rcode

from .host import Host
from .process import Process, run_program
from .sources import BINARY, is_proconsul
from .waiting import wait_for

if TYPE_CHECKING:
    from .site import Site

HTTP_PORT, DNS_PORT, SERVER_PORT, SERF_PORT = 8500, 8600, 8300, 8301

Config = dict[str, Any]
Response = tuple[int, http.client.HTTPMessage, bytes]

# Extra configuration for tests in which no request may fail. The long Raft timeouts keep a busy
# machine from causing elections, and requests wait for a leader longer than an election takes.
PATIENT: Config = {"performance": {"raft_multiplier": 5, "rpc_hold_timeout": "25s"}}


class Sockets:
    """Holds listening sockets as systemd's socket activation does, so that they survive a restart
    of the agent."""

    def __init__(self, address: str) -> None:
        kinds = (socket.SOCK_STREAM, socket.SOCK_STREAM, socket.SOCK_DGRAM)
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        self.sockets = [socket.socket(family, kind) for kind in kinds]
        for one, port in zip(self.sockets, (HTTP_PORT, DNS_PORT, DNS_PORT)):
            one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            one.bind((address, port))
            if one.type == socket.SOCK_STREAM:
                one.listen(1024)

    def descriptors(self) -> list[int]:
        return [one.fileno() for one in self.sockets]

    def wrapper(self) -> list[str]:
        """Returns a command that passes the sockets on as file descriptors 3 and up."""
        count, first = len(self.sockets), 3
        # Move the descriptors through unused numbers, because one socket's current number may be
        # another's target.
        moves = ["%d<&%d" % (200 + i, number) for i, number in enumerate(self.descriptors())]
        moves += ["%d<&%d %d<&-" % (first + i, 200 + i, 200 + i) for i in range(count)]
        moves += ["%d<&-" % number for number in self.descriptors() if number >= first + count]
        script = 'exec %s; LISTEN_PID=$$ LISTEN_FDS=%d exec "$0" "$@"' % (" ".join(moves), count)
        return ["bash", "-c", script]

    def close(self) -> None:
        for one in self.sockets:
            one.close()


@final
class Agent:
    """Site.add_server() and Site.add_agent() create an agent. A test may change the attributes at
    any time, and the next start() uses them."""

    def __init__(self, site: "Site", host: Host, number: int, is_server: bool) -> None:
        self.site, self.host, self.number, self.is_server = site, host, number, is_server
        self.name = host.name
        self.data_dir = os.path.join(site.dir, self.name)
        self.log_path = self.data_dir + ".log"
        self.client_address = ""  # of HTTP and DNS, if that is not the host's address
        self.ports = dict(
            http=HTTP_PORT, dns=DNS_PORT, server=SERVER_PORT, serf_lan=SERF_PORT, serf_wan=-1
        )
        self.extra: Config = {}  # overrides keys of the configuration; None removes a key
        # The files that `proconsul site` has generated replace most of the configuration.
        self.config_dir: str | os.PathLike[str] | None = None
        self.binary = site.binary
        self.arguments: list[str] = []  # follow the command
        self.wrapper: list[str] = []  # precedes the command, and must execute it in its own process
        self.options: dict[str, Any] = {}  # for Host.start(), such as `user` and `env`
        self.sockets: Sockets | None = None  # for socket activation

    @property
    def address(self) -> str:
        return self.host.address

    @property
    def process(self) -> Process:
        """The current process, or the last one."""
        return self.host.programs["agent"]

    # --- the process ---

    def config(self) -> Config:
        config: Config = {
            "data_dir": self.data_dir,
            "client_addr": self.client_address or self.address,
            "ports": dict(self.ports),
        }
        if self.config_dir is None:
            config |= {
                "server": self.is_server,
                "datacenter": "dc1",
                "node_name": self.name,
                "bind_addr": self.address,
                "bootstrap_expect": self.site.size,
                "retry_join": [server.address for server in self.site.servers],
                "retry_interval": "1s",
                "performance": {"raft_multiplier": 1},
                # On a busy machine, a test may run so long that autopilot would remove a server
                # that the test killed.
                "autopilot": {"cleanup_dead_servers": False},
                "disable_update_check": True,  # needed when the binary is Consul
            }
            if self.site.ca:
                config |= self.site.ca.settings(self.is_server)
        config |= self.site.extra
        if not self.is_server:
            config |= dict.fromkeys(("bootstrap", "bootstrap_expect", "performance", "autopilot"))
        return {key: value for key, value in (config | self.extra).items() if value is not None}

    def node_name(self) -> str:
        return str(self.config().get("node_name", self.name))

    def denies_by_default(self) -> bool:
        if self.config_dir is not None:  # Generated files always do.
            return True
        acl = self.config().get("acl", {})
        return bool(acl.get("enabled")) and acl.get("default_policy") == "deny"

    def may_sync(self) -> bool:
        """Returns False if ACLs keep the agent from writing its node, because it has no token."""
        if self.config_dir is not None or not self.denies_by_default():
            return True
        tokens = self.config().get("acl", {}).get("tokens", {})
        return "agent" in tokens or "default" in tokens

    def write_config(self) -> str:
        path = pathlib.Path(self.site.dir, self.host.name + ".json")
        path.write_text(json.dumps(self.config()), encoding="utf-8")
        return str(path)

    def command(self) -> list[str]:
        """Writes the configuration file, and returns the command that starts the agent."""
        command = [*self.wrapper, self.binary, "agent"]
        if self.config_dir is not None:
            command += ["-config-dir", str(self.config_dir)]
        return [*command, "-config-file", self.write_config(), *self.arguments]

    def _stop_statuses(self) -> list[int]:
        """docs/reference/configuration.md says that the exit status after SIGTERM is 0 if the agent
        leaves the site, and otherwise 1. Consul's shutdown is not under test."""
        if not is_proconsul(self.binary):
            return []
        config = self.config()
        if config.get("leave_on_terminate") and not config.get("server", self.is_server):
            return [0]
        return [1]

    def start(self) -> None:
        """Starts the process, and does not wait until it is ready."""
        if "user" not in self.options:  # Another user could not write to the directory.
            os.makedirs(self.data_dir, exist_ok=True)
        command = self.command()
        options: Config = {"log_path": self.log_path, "stop_statuses": self._stop_statuses()}
        options |= self.options
        command = self.host.uptime_wrapper(options) + command
        if self.sockets:
            command = self.sockets.wrapper() + command
            options["pass_fds"] = self.sockets.descriptors()
        with open(self.log_path, "a", encoding="utf-8") as log:
            log.write("---- started\n")
        self.host.start("agent", *command, **options)

    def preload(self, library: str, **variables: str) -> None:
        """Loads a shared library into the next process, and passes it environment variables."""
        settings = ["%s=%s" % item for item in variables.items()]
        self.wrapper += ["env", "LD_PRELOAD=" + library, *settings]

    def alive(self) -> bool:
        return self.host.runs("agent")

    def kill(self) -> None:
        if "agent" in self.host.programs:
            self.process.kill()

    def stop(self, seconds: float = 60) -> int:
        return self.process.stop(seconds)

    def pause(self) -> None:
        self.process.pause()

    def resume(self) -> None:
        self.process.resume()

    def leave(self) -> None:
        self.call("PUT", "/v1/agent/leave")
        self.process.wait_exit(0)

    def replace(self) -> None:
        """Kills the agent, and starts it again with an empty data_dir."""
        self.kill()
        shutil.rmtree(self.data_dir)
        self.start()

    def reload(self) -> tuple[int, bytes]:
        """Rewrites the configuration file and reloads it. Returns (status, body)."""
        self.write_config()
        status, _, body = self.request("PUT", "/v1/agent/reload")
        return status, body

    def _is_logging(self) -> bool:
        """Returns whether the thread that writes the log is running or waiting for a CPU."""
        threads = pathlib.Path("/proc/%d/task" % self.process.pid).glob("*/stat")
        try:
            return any("(proconsul-log) R" in path.read_text() for path in threads)
        except OSError:  # The process has ended.
            return False

    def log(self) -> str:
        """Returns the log. On a busy machine, its lines can lag behind the agent's responses."""
        deadline = time.monotonic() + 2
        while self.alive() and self._is_logging() and time.monotonic() < deadline:
            time.sleep(0.005)
        return pathlib.Path(self.log_path).read_text(encoding="utf-8", errors="replace")

    def memory_mib(self, field: str = "RssAnon") -> float:
        """Returns a field of /proc/PID/status, by default the resident memory without files."""
        return int(self.process.status(field)) / 1024

    def node_id(self) -> str:
        return pathlib.Path(self.data_dir, "node-id").read_text(encoding="utf-8").strip()

    # --- clients ---

    def as_client(self) -> contextlib.AbstractContextManager[None]:
        """Returns a context in which new sockets and processes can reach HTTP and DNS."""
        if self.client_address:
            return self.host.inside()
        return contextlib.nullcontext()

    def endpoint(self, port: str = "http") -> tuple[str, int]:
        return self.client_address or self.address, self.ports[port]

    def cli(
        self, *arguments: str | os.PathLike[str], token: str | None = None, **options: Any
    ) -> "subprocess.CompletedProcess[str]":
        """Runs a proconsul command against this agent. The `options` are those of run_program."""
        env = os.environ | {
            "CONSUL_HTTP_ADDR": "%s:%d" % self.endpoint(),
            "CONSUL_HTTP_TOKEN": token or self.site.token or "",
        }
        with self.as_client():
            return run_program([BINARY, *arguments], env=env, cwd=self.site.dir, **options)

    def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        timeout: float = 30,
        token: str | None = None,
        headers: dict[str, Any] | None = None,
    ) -> Response:
        """Sends a request, and returns (status, headers, body). A dict or a list is sent as JSON.
        `token` defaults to the site's management token. Pass "" to send no token."""
        if isinstance(body, (dict, list)):
            body = json.dumps(body)
        headers = dict(headers or {})
        if token is None:
            token = self.site.token
        if token:
            headers.setdefault("X-Consul-Token", token)
        connection = http.client.HTTPConnection(*self.endpoint(), timeout=timeout)
        with self.as_client(), contextlib.closing(connection):
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response.status, response.headers, response.read()

    def call(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """Like request(), but returns the decoded JSON. Raises ValueError unless the status is 200,
        so that wait_for() tries again."""
        status, _, text = self.request(method, path, body, **options)
        if status != 200:
            raise ValueError("%s %s on %s: %d %r" % (method, path, self.name, status, text[:300]))
        return json.loads(text or "null")

    def get_json(self, path: str, timeout: float = 30, token: str | None = None) -> Any:
        """Like call(), but returns None for the status 404."""
        status, _, text = self.request("GET", path, timeout=timeout, token=token)
        if status == 404:
            return None
        if status != 200:
            raise ValueError("GET %s on %s: %d %r" % (path, self.name, status, text[:300]))
        return json.loads(text)

    def put(self, key: str, value: str | bytes, query: str = "", timeout: float = 30) -> bool:
        """Writes a key, and returns whether the write has taken effect."""
        return bool(self.call("PUT", "/v1/kv/" + key + query, value, timeout=timeout))

    def store(self, key: str, value: str | bytes, seconds: float = 60) -> None:
        """Retries a write until it is acknowledged. Use it where an election on a busy machine
        should not fail the test."""
        wait_for("a write of " + key, lambda: self.put(key, value), seconds)

    def create_session(self, token: str | None = None, **fields: Any) -> str:
        """Creates a session with these fields of the API, and returns its ID."""
        return str(self.call("PUT", "/v1/session/create", fields, token=token)["ID"])

    def leader(self) -> str:
        return str(self.get_json("/v1/status/leader", timeout=10))

    def gauge(self, name: str) -> float | None:
        """Returns the value of the gauge whose name ends in `name`, if it has been reported."""
        for gauge in self.get_json("/v1/agent/metrics")["Gauges"]:
            if gauge["Name"].endswith(name):
                return float(gauge["Value"])
        return None

    def query(self, name: str, kind: str = "A", seconds: float = 15) -> dns.message.Message:
        """Sends a DNS query over UDP. Raises dns.exception.Timeout if there is no response."""
        address, port = self.endpoint("dns")
        with self.as_client():
            return dns.query.udp(dns.message.make_query(name, kind), address, seconds, port)

    def resolve(self, name: str, kind: str = "A", seconds: float = 15) -> list[str] | str:
        """Returns the sorted data of the answer section, or the name of the response code if the
        section is empty."""
        response = self.query(name, kind, seconds)
        data = sorted(item.to_text() for records in response.answer for item in records)
        return data or dns.rcode.to_text(response.rcode())

    def addresses(self, name: str, seconds: float = 15) -> list[str]:
        """Like resolve(), for A records. An empty answer section gives an empty list."""
        response = self.query(name, "A", seconds)
        return sorted(item.to_text() for records in response.answer for item in records)

    def rcode(self, name: str) -> str:
        return dns.rcode.to_text(self.query(name).rcode())
