"""Starts, kills and queries a test cluster that runs on its own loopback addresses.

The program under test is PROCONSUL_BINARY, by default build/release/proconsul. The variable can
also name a Consul binary, for comparison. Every wait has a timeout."""
import http.client
import json
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
BINARY = os.environ.get("PROCONSUL_BINARY", os.path.join(ROOT, "build", "release", "proconsul"))

HTTP_PORT, DNS_PORT, SERVER_PORT, SERF_PORT = 8500, 8600, 8300, 8301

# Extra configuration for tests in which no request may fail. The long Raft timeouts keep a busy
# machine from causing elections, and requests wait for a leader longer than an election takes.
PATIENT = {"performance": {"raft_multiplier": 5, "rpc_hold_timeout": "25s"}}


def wait_for(what, condition, seconds):
    """Polls `condition` until it returns a true value, and returns that value. Fails after
    `seconds`."""
    deadline = time.monotonic() + seconds
    last = None
    while time.monotonic() < deadline:
        try:
            value = condition()
            if value:
                return value
        except (OSError, http.client.HTTPException, ValueError) as error:
            last = error
        time.sleep(0.1)
    raise AssertionError(
        "timed out after %s s waiting for: %s (last error: %r)" % (seconds, what, last)
    )


def blocks(page):
    """Returns {name: text} for the named code blocks of a page in docs/, such as "```hcl
    patroni.hcl"."""
    with open(os.path.join(ROOT, "docs", page), encoding="utf-8") as file:
        found = re.findall(r"^( *)```\w+ (\S+)\n(.*?)^\1```", file.read(), re.M | re.S)
    return {name: re.sub("(?m)^" + indent, "", text) for indent, name, text in found}


def free_network():
    """Finds a 127.x.y. prefix on which the cluster's ports are free.

    Returns the prefix and a socket that reserves it. The socket keeps other tests from taking the
    prefix even while no server of this cluster is running."""
    for _ in range(100):
        prefix = "127.%d.%d." % (random.randint(1, 250), random.randint(1, 250))
        claim = socket.socket()
        try:
            claim.bind((prefix + "255", HTTP_PORT))
            for port in (HTTP_PORT, SERVER_PORT):
                with socket.socket() as probe:
                    probe.bind((prefix + "1", port))
            return prefix, claim
        except OSError:
            claim.close()
    raise AssertionError("no free loopback network found")


class Sockets:
    """Holds listening sockets as systemd's socket activation does, so that they survive a restart
    of the agent."""

    def __init__(self, address):
        self.sockets = [
            socket.socket(socket.AF_INET, kind)
            for kind in (socket.SOCK_STREAM, socket.SOCK_STREAM, socket.SOCK_DGRAM)
        ]
        for one, port in zip(self.sockets, (HTTP_PORT, DNS_PORT, DNS_PORT)):
            one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            one.bind((address, port))
            if one.type == socket.SOCK_STREAM:
                one.listen(1024)

    def descriptors(self):
        return [one.fileno() for one in self.sockets]

    def command(self, command):
        """Wraps `command` so that it receives the sockets as file descriptors 3 and up."""
        count, first = len(self.sockets), 3
        # Move the descriptors through unused numbers, because one socket's current number may be
        # another's target.
        moves = ["%d<&%d" % (200 + i, number) for i, number in enumerate(self.descriptors())]
        moves += ["%d<&%d %d<&-" % (first + i, 200 + i, 200 + i) for i in range(count)]
        moves += ["%d<&-" % number for number in self.descriptors() if number >= first + count]
        return [
            "bash",
            "-c",
            'exec %s; LISTEN_PID=$$ LISTEN_FDS=%d exec "$0" "$@"' % (" ".join(moves), count),
        ] + command

    def close(self):
        for one in self.sockets:
            one.close()


class Server:
    def __init__(self, cluster, number):
        self.cluster = cluster
        self.number = number
        self.name = "server-%d" % number
        self.address = "%s%d" % (cluster.network, number)
        if number > 254:  # free_network never chooses a second byte above 250.
            self.address = "127.%d.%s.%d" % (
                250 + number // 254,
                cluster.network.split(".")[2],
                1 + number % 254,
            )
        self.data_dir = os.path.join(cluster.dir, self.name)
        self.log_path = os.path.join(cluster.dir, self.name + ".log")
        self.process = None
        self.sockets = None  # a Sockets object if the server uses socket activation

    def config(self):
        config = {
            "server": True,
            "datacenter": "dc1",
            "node_name": self.name,
            "data_dir": self.data_dir,
            "bind_addr": self.address,
            "client_addr": self.address,
            "bootstrap_expect": self.cluster.size,
            "retry_join": [server.address for server in self.cluster.servers],
            "retry_interval": "1s",
            "performance": {"raft_multiplier": 1},
            # On a busy machine, a test may run so long that autopilot would remove a server that
            # the test killed.
            "autopilot": {"cleanup_dead_servers": False},
            "ports": {
                "http": HTTP_PORT,
                "dns": DNS_PORT,
                "server": SERVER_PORT,
                "serf_lan": SERF_PORT,
                "serf_wan": -1,
            },
            "disable_update_check": True,  # needed when the binary is Consul
        }
        config.update(self.cluster.extra)
        return config

    def command(self, path):
        command = [self.cluster.binary, "agent", "-config-file", path]
        return command if self.sockets is None else self.sockets.command(command)

    def write_config(self):
        path = os.path.join(self.cluster.dir, self.name + ".json")
        with open(path, "w", encoding="utf-8") as file:
            json.dump(self.config(), file)
        return path

    def reload(self):
        """Rewrites the configuration file and reloads it. Returns (status, body)."""
        self.write_config()
        return self.request("PUT", "/v1/agent/reload")[::2]

    def cli(self, *arguments, token=None, **more):
        """Runs a proconsul command against this agent."""
        env = {
            **os.environ,
            "CONSUL_HTTP_ADDR": "%s:%d" % (self.address, HTTP_PORT),
            "CONSUL_HTTP_TOKEN": token or self.cluster.token or "",
        }
        return subprocess.run(
            [BINARY, *arguments],
            env=env,
            cwd=self.cluster.dir,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
            **more
        )

    def start(self):
        assert self.process is None, self.name + " runs already"
        os.makedirs(self.data_dir, exist_ok=True)
        path = self.write_config()
        with open(self.log_path, "a", encoding="utf-8") as log:
            log.write("---- started\n")
            log.flush()
            sockets = {} if self.sockets is None else {"pass_fds": self.sockets.descriptors()}
            self.process = subprocess.Popen(
                self.command(path), stdin=subprocess.DEVNULL, stdout=log, stderr=log, **sockets
            )

    def alive(self):
        process = self.process  # Read it once: another thread may kill the server meanwhile.
        return process is not None and process.poll() is None

    def kill(self):
        """Sends SIGKILL and waits for the process to exit."""
        if self.process is not None:
            self.process.send_signal(signal.SIGKILL)
            self.process.wait(60)
            self.process = None

    def stop(self, seconds=60):
        """Sends SIGTERM and returns the exit status."""
        self.process.terminate()
        status = self.process.wait(seconds)
        self.process = None
        return status

    def pause(self):
        """Sends SIGSTOP and waits until all threads have stopped. The kernel delivers the signal to
        one thread, and the others keep running until that thread is scheduled."""
        self.process.send_signal(signal.SIGSTOP)
        assert (
            os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT).si_code
            == os.CLD_STOPPED
        )

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def is_logging(self):
        """Returns whether the thread that writes the log is running or waiting for a CPU."""
        threads = pathlib.Path("/proc/%d/task" % self.process.pid).glob("*/stat")
        try:
            return any("(proconsul-log) R" in path.read_text() for path in threads)
        except OSError:  # The process has ended.
            return False

    def log(self):
        """Returns the log. On a busy machine, its lines can lag behind the agent's responses."""
        deadline = time.monotonic() + 2
        while self.process is not None and self.is_logging() and time.monotonic() < deadline:
            time.sleep(0.005)
        with open(self.log_path, encoding="utf-8", errors="replace") as file:
            return file.read()

    def memory_mib(self):
        """Returns the resident memory that is not file-backed."""
        with open("/proc/%d/status" % self.process.pid, encoding="ascii") as file:
            for line in file:
                if line.startswith("RssAnon:"):
                    return int(line.split()[1]) / 1024
        raise AssertionError("no RssAnon")

    # --- HTTP ---

    def request(self, method, path, body=None, timeout=30, token=None):
        """Sends a request and returns (status, headers, body). `token` defaults to the cluster's
        management token, if there is one. Pass "" to send no token."""
        token = self.cluster.token if token is None else token
        connection = http.client.HTTPConnection(self.address, HTTP_PORT, timeout=timeout)
        try:
            connection.request(
                method, path, body=body, headers={"X-Consul-Token": token} if token else {}
            )
            response = connection.getresponse()
            return response.status, response.headers, response.read()
        finally:
            connection.close()

    def get_json(self, path, timeout=30):
        status, _, body = self.request("GET", path, timeout=timeout)
        if status == 404:
            return None
        if status != 200:
            raise ValueError("GET %s: %d %r" % (path, status, body[:200]))
        return json.loads(body)

    def put(self, key, value, query="", timeout=30):
        """Writes a key and returns the response, True or False. Raises ValueError unless the status
        is 200."""
        status, _, body = self.request("PUT", "/v1/kv/" + key + query, value, timeout)
        if status != 200:
            raise ValueError("PUT %s: %d %r" % (key, status, body[:200]))
        return json.loads(body)

    def store(self, key, value, seconds=60):
        """Retries a write until it is acknowledged. Use it where an election on a busy machine
        should not fail the test."""
        wait_for("a write of " + key, lambda: self.put(key, value), seconds)

    def leader(self):
        return self.get_json("/v1/status/leader", timeout=10)


class Agent(Server):
    """A client agent, which forwards requests to the servers."""

    def __init__(self, cluster, number):
        super().__init__(cluster, number)
        self.name = "agent-%d" % number
        self.data_dir = os.path.join(cluster.dir, self.name)
        self.log_path = os.path.join(cluster.dir, self.name + ".log")
        self.extra = {}

    def config(self):
        config = super().config()
        for key in ("bootstrap", "bootstrap_expect", "performance", "autopilot"):
            config.pop(key, None)
        config.update({"server": False, **self.extra})
        return config


class Cluster:
    def __init__(self, size=5, extra=None, binary=BINARY, parent_dir=None, server_class=Server):
        """`extra` overrides keys of the servers' configuration. Their files are created under
        `parent_dir`."""
        self.size = size
        self.extra = extra or {}
        self.token = self.extra.get("acl", {}).get("tokens", {}).get("initial_management")
        self.binary = binary
        self.network, self.claim = free_network()
        self.dir = tempfile.mkdtemp(prefix="proconsul-e2e-", dir=parent_dir)
        os.chmod(self.dir, 0o755)
        self.servers = []
        for number in range(1, size + 1):
            self.servers.append(server_class(self, number))
        self.agents = []

    def __enter__(self):
        try:
            self.start()
        # Includes KeyboardInterrupt: nothing else would stop the servers that have started.
        except BaseException:
            self.close(True)
            raise
        return self

    def __exit__(self, kind, value, trace):
        self.close(kind is not None)

    def start(self):
        for server in self.servers:
            server.start()
        self.wait_leader()

    def start_agent(self, extra=None):
        """Starts another client agent without waiting for it. `extra` overrides keys of its
        configuration."""
        agent = Agent(self, 100 + len(self.agents))
        agent.extra = extra or {}
        self.agents.append(agent)
        agent.start()
        return agent

    def close(self, failed=False):
        """Kills all processes and removes their files. If `failed` is set, first prints the end of
        each log."""
        for server in self.agents + self.servers:
            server.kill()
        self.claim.close()
        if failed:
            for server in self.servers + self.agents:
                if os.path.exists(server.log_path):
                    print("==== %s\n%s" % (server.name, "\n".join(server.log().splitlines()[-40:])))
        shutil.rmtree(self.dir, ignore_errors=True)

    def live(self):
        return [server for server in self.servers if server.alive()]

    def wait_leader(self, seconds=60):
        """Waits until all live servers report the same live leader, and returns it."""

        def agreed():
            reported = {server.leader() for server in self.live()}
            if len(reported) != 1:
                return None
            address = reported.pop().rpartition(":")[0]
            for server in self.live():
                if server.address == address:
                    return server
            return None

        return wait_for("a leader that all know", agreed, seconds)

    def wait_members(self, seconds=60):
        """Waits until all servers are in the catalog with a passing serfHealth check."""

        def all_passing():
            checks = self.live()[0].get_json("/v1/health/state/passing?stale") or []
            nodes = {check["Node"] for check in checks if check["CheckID"] == "serfHealth"}
            return {server.name for server in self.servers} <= nodes

        return wait_for("all servers in the catalog", all_passing, seconds)

    def wait_equal(self, seconds=60):
        """Waits until stale reads on all live servers return the same keys, sessions and catalog.
        Returns {path: response}."""
        paths = (
            "/v1/kv/?recurse&stale",
            "/v1/session/list?stale",
            "/v1/catalog/nodes?stale",
            "/v1/health/state/any?stale",
        )
        state = {}

        def applied():
            selves = [server.get_json("/v1/agent/self") for server in self.live()]
            return [int(one["Stats"]["raft"]["applied_index"]) for one in selves]

        # A server that is behind relays even stale reads, so they cannot show its own progress.
        index = max(wait_for("the applied indexes", applied, seconds))
        wait_for("all servers to catch up", lambda: min(applied()) >= index, seconds)

        def equal():
            for path in paths:
                seen = [server.get_json(path) for server in self.live()]
                if any(one != seen[0] for one in seen[1:]):
                    return False
                state[path] = seen[0]
            return True

        wait_for("equal stores", equal, seconds)
        return state
