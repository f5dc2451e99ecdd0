"""Starts and stops the agents of all conformance tools. The binary may be Proconsul or Consul."""
import http.client
import json
import os
import random
import shutil
import socket
import subprocess
import tempfile
import time

NODE = "kit-node"
START_SECONDS = 30
STOP_SECONDS = 4

_ports_given = set()


def free_port():
    """Returns a port of 127.0.0.1 that is free for TCP and UDP, and that this process has not
    returned before. It is below the ephemeral range, so that no client socket can take it first."""
    for _ in range(500):
        port = random.randint(20000, 31900)
        if port not in _ports_given and _is_free("127.0.0.1", port):
            _ports_given.add(port)
            return port
    raise RuntimeError("no free port")


def free_address():
    """Returns a loopback address on which the default ports are free."""
    for _ in range(100):
        address = "127.%d.%d.1" % (random.randint(100, 250), random.randint(1, 250))
        if all(_is_free(address, port) for port in (8300, 8500)):
            return address
    raise RuntimeError("no free loopback address")


def _is_free(address, port):
    try:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with socket.socket(socket.AF_INET, kind) as probe:
                probe.bind((address, port))
    except OSError:
        return False
    return True


def merge(config, changes):
    """Applies `changes` to `config`, section by section. None removes a key."""
    for key, value in changes.items():
        if value is None:
            config.pop(key, None)
        elif isinstance(value, dict) and isinstance(config.get(key), dict):
            merge(config[key], value)
        else:
            config[key] = value


class Agent:
    """An agent process with a temporary directory for its configuration, log and data.

    `config` must have node_name, client_addr and ports.http. It may be changed at any time, and
    start() and reconfigure() write it. The caller must call close()."""

    def __init__(self, binary, config):
        self.binary = binary
        self.directory = tempfile.mkdtemp(prefix="conformance-")
        self.config_path = os.path.join(self.directory, "agent.json")
        self.log_path = os.path.join(self.directory, "log")
        self.config = {
            "data_dir": os.path.join(self.directory, "data"),
            "disable_update_check": True,
            "performance": {"raft_multiplier": 1},
        }
        merge(self.config, config)
        self.process = None

    @property
    def http_address(self):
        return self.config["client_addr"], self.config["ports"]["http"]

    def reconfigure(self, changes):
        """Merges `changes` into the configuration and writes it. A running agent needs a reload to
        apply it."""
        merge(self.config, changes)
        with open(self.config_path, "w", encoding="utf-8") as file:
            json.dump(self.config, file)

    def start(self):
        """Starts the process without waiting for it. Returns the agent."""
        self.reconfigure({})
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(
                [self.binary, "agent", "-config-file", self.config_path],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        return self

    def running(self):
        return self.process is not None and self.process.poll() is None

    def request(self, method, target, body=None, headers=None, timeout=15):
        """Sends one request on a new connection. Returns (status, headers, body)."""
        connection = http.client.HTTPConnection(*self.http_address, timeout=timeout)
        try:
            connection.request(method, target, body, headers or {})
            response = connection.getresponse()
            return response.status, response.headers, response.read()
        finally:
            connection.close()

    def wait_until(self, condition):
        """Polls `condition`. Raises RuntimeError with the end of the log if the agent exits or
        takes too long."""
        deadline = time.monotonic() + START_SECONDS
        while self.running() and time.monotonic() < deadline:
            try:
                if condition():
                    return
            except (OSError, http.client.HTTPException):
                pass
            time.sleep(0.1)
        raise RuntimeError("the agent did not become ready: " + " | ".join(self.log_lines()[-5:]))

    def wait_ready(self):
        """Waits until the agent's node is healthy in the catalog, and has the metadata that arrives
        a moment later."""
        acl, node = self.config.get("acl", {}), self.config["node_name"]
        tokens = acl.get("tokens", {})

        def shows(path, text):
            status, _, body = self.request(
                "GET", path, headers={"X-Consul-Token": tokens.get("master", "")}
            )
            return status == 200 and text in body

        self.wait_until(lambda: shows("/v1/health/node/" + node, b'"passing"'))
        # An agent without a token may not write its metadata.
        if acl.get("default_policy") != "deny" or "agent" in tokens:
            self.wait_until(lambda: shows("/v1/catalog/node/" + node, b"consul-network-segment"))

    def log_lines(self):
        with open(self.log_path, encoding="utf-8", errors="replace") as log:
            return log.read().splitlines()

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def close(self):
        """Stops the agent and removes its files. SIGTERM comes first, so that the agent ends its
        child processes, and a coverage build writes its counters."""
        if self.running():
            self.process.terminate()
            try:
                self.process.wait(STOP_SECONDS)
            except subprocess.TimeoutExpired:
                self.kill()
        shutil.rmtree(self.directory, ignore_errors=True)


def single_server(binary, changes):
    """Returns a server on free ports of 127.0.0.1 that forms a cluster by itself. It is not started
    yet."""
    ports = {name: free_port() for name in ("http", "dns", "server", "serf_lan", "serf_wan")}
    agent = Agent(
        binary,
        {
            "server": True,
            "bootstrap": True,
            "node_name": NODE,
            "datacenter": "dc1",
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            "ports": {**ports, "grpc": -1, "https": -1},
        },
    )
    merge(agent.config, changes)
    return agent
