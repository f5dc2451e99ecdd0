"""A site whose network loses packets, and a client that runs Patroni's cycle on it. Both work with
Proconsul and with Consul."""
import contextlib
import http.client
import json
import threading
import time

import network
from cluster import BINARY, HTTP_PORT, wait_for

SERVERS = 3
# Patroni's default retry_timeout. It demotes the primary if a cycle takes longer, and gives each
# request a third of that time.
RETRY_TIMEOUT = 10


def drop(site, percent, between_servers=True, only=""):
    """Drops `percent` of the IP packets on the site's bridge, in each direction. `only` is an
    nftables condition that limits the loss to some packets. Replaces the previous rule."""
    servers = "{ %s }" % ", ".join(server.address for server in site.servers)
    spare = "" if between_servers else "ip saddr %s ip daddr %s accept;" % (servers, servers)
    chance = "" if percent == 100 else "numgen random mod 100 < %d" % percent
    rule = "ether type ip %s %s drop;" % (only, chance) if percent else ""
    network.run(
        "ip",
        "netns",
        "exec",
        site.hub,
        "nft",
        "flush ruleset; table bridge loss { chain forward { "
        "type filter hook forward priority 0; %s %s }; }" % (spare, rule),
    )


def start_hosts(site):
    """Starts all agents and waits until they know a leader. On a busy machine, Consul may exit at
    start because it allows its DNS server only a second."""

    def started():
        for host in site.hosts():
            if not host.alive():
                host.kill()
                host.start()
        return all(host.leader() for host in site.hosts())

    site.build()
    site.inside = open("/run/netns/" + site.hub, "rb")
    site.enter()
    for host in site.hosts():
        # Linux 6.5 and later repeat a SYN more often. Use the behavior of older kernels, which do
        # not have this setting.
        with host.inside(), contextlib.suppress(FileNotFoundError):
            with open("/proc/sys/net/ipv4/tcp_syn_linear_timeouts", "r+", encoding="ascii") as file:
                file.write("0")
    wait_for("every agent to know a leader", started, 120)


def term(site):
    """Returns the highest Raft term of the servers."""
    return max(
        int(server.get_json("/v1/agent/self")["Stats"]["raft"]["term"]) for server in site.servers
    )


class Host(network.NetworkServer):
    """The agent on one host. The lowest-numbered hosts are servers, and the rest are client
    agents."""

    def __init__(self, owner, number):
        super().__init__(owner, number)
        self.is_server = number <= owner.size
        if not self.is_server:
            self.name = "host-%d" % number

    def inside(self):
        return network.inside(self.namespace)

    def config(self):
        config = super().config()
        config.update(
            {
                "client_addr": "127.0.0.1",
                "retry_join": [server.address for server in self.cluster.servers],
            }
        )
        if not self.is_server:
            for key in ("bootstrap_expect", "performance", "autopilot"):
                del config[key]
            config["server"] = False
        return config

    def request(self, method, path, body=None, timeout=30):
        connection = http.client.HTTPConnection("127.0.0.1", HTTP_PORT, timeout=timeout)
        with self.inside():
            connection.connect()
        try:
            connection.request(method, path, body=body)
            response = connection.getresponse()
            return response.status, response.headers, response.read()
        finally:
            connection.close()


class Site(network.NetworkCluster):
    """Three servers with the default Raft timing, and some client agents."""

    def __init__(self, agents, binary=BINARY, extra=None):
        super().__init__(SERVERS, server_class=Host)
        self.binary = binary
        self.extra = {"performance": {}, **(extra or {})}
        self.agents = [Host(self, SERVERS + 1 + number) for number in range(agents)]

    def start(self):
        start_hosts(self)
        for host in self.hosts():
            host.store(host.name + "/config", "x" * 2000)


class Cycler(threading.Thread):
    """Once a second, reads a host's keys, renews a session and writes a key. Each request is
    repeated until it succeeds. The session depends on the node's serfHealth check."""

    def __init__(self, host):
        super().__init__(daemon=True)
        self.host = host
        self.session = json.loads(host.request("PUT", "/v1/session/create", '{"TTL": "600s"}')[2])[
            "ID"
        ]
        self.cycles = []  # (start, end)
        self.sessions_lost = 0
        self.end = float("inf")  # set it to stop the thread

    def call(self, method, path, body=None):
        """Returns the response's status and body, or gives up 15 s after the end of the run."""
        while time.monotonic() < self.end + 15:
            with contextlib.suppress(OSError, http.client.HTTPException):
                status, _, response = self.host.request(
                    method, "/v1" + path, body, timeout=RETRY_TIMEOUT / 3
                )
                if status in (200, 404):
                    return status, response
            time.sleep(0.1)
        return 0, b""

    def run(self):
        while (start := time.monotonic()) < self.end:
            self.call("GET", "/kv/%s/?recurse" % self.host.name)
            if self.call("PUT", "/session/renew/" + self.session)[0] == 404:
                self.sessions_lost += 1
                # The node may still be critical, so the next session depends on no check.
                status, response = self.call(
                    "PUT", "/session/create", '{"TTL": "600s", "Checks": []}'
                )
                self.session = json.loads(response)["ID"] if status == 200 else self.session
            self.call("PUT", "/kv/%s/status" % self.host.name, str(start))
            self.cycles.append((start, time.monotonic()))
            time.sleep(1)


@contextlib.contextmanager
def cycling(site):
    """Runs a Cycler on each client agent during the `with` block, and yields the Cyclers."""
    cyclers = [Cycler(host) for host in site.agents]
    for cycler in cyclers:
        cycler.start()
    try:
        yield cyclers
    finally:
        for cycler in cyclers:
            cycler.end = time.monotonic()
        for cycler in cyclers:
            cycler.join()


def durations(cyclers):
    return sorted(end - start for cycler in cyclers for start, end in cycler.cycles)


def recoveries(cyclers, healed):
    """Returns how long after each of the times in `healed` the interrupted cycles finished."""
    return sorted(
        max(0, end - at)
        for at in healed
        for cycler in cyclers
        for start, end in cycler.cycles
        if start < at - 0.5 < end
    )
