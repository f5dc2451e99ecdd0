"""Runs a cluster with each server in its own network namespace, for tests of network faults.

The namespaces share a bridge in one more namespace, where the test's clients run. `ip link` cuts
links and blackhole routes cut single directions, which works on every kernel. If the kernel
supports them, nftables drops random packets and a token bucket slows links down."""
import contextlib
import ctypes
import random
import subprocess

import cluster

CLONE_NEWNET = 0x40000000
SUBNET = "10.213.77."  # used only inside the test's namespaces


def run(*arguments):
    done = subprocess.run(arguments, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise OSError("%s: %s" % (" ".join(arguments), done.stderr.strip()))


def ip(*commands):
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def enter(namespace):
    """Moves the calling thread into a network namespace, given as an open file. Sockets that the
    thread creates afterwards belong to that namespace."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.setns(namespace.fileno(), CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "setns")


@contextlib.contextmanager
def inside(name):
    """Runs the `with` block in the named network namespace. Sockets and processes created in the
    block stay in that namespace."""
    with open("/proc/thread-self/ns/net", "rb") as before, open(
        "/run/netns/" + name, "rb"
    ) as namespace:
        enter(namespace)
        try:
            yield
        finally:
            enter(before)


def add_host(namespace, link, address):
    """Creates a namespace, and connects it through `link` to the bridge br0 of the current one."""
    ip(
        "netns add " + namespace,
        "link add name %s type veth peer name eth0 netns %s" % (link, namespace),
        "link set dev %s master br0 up" % link,
    )
    with inside(namespace):
        ip("link set lo up", "addr add %s/24 dev eth0" % address, "link set eth0 up")


class NetworkServer(cluster.Server):
    def __init__(self, owner, number):
        super().__init__(owner, number)
        self.address = SUBNET + str(number)
        self.namespace = "%s-%d" % (owner.prefix, number)

    def command(self, path):
        return ["ip", "netns", "exec", self.namespace] + super().command(path)


class NetworkCluster(cluster.Cluster):
    def __init__(self, size=5, server_class=NetworkServer):
        self.prefix = "pc%d" % random.randint(10000, 99999)
        self.hub = self.prefix + "-hub"
        super().__init__(size, server_class=server_class)
        self.blocked = set()
        # worsen() removes the faults that this kernel does not support
        self.faults = {"lossy", "slow"}
        self.home = open("/proc/thread-self/ns/net", "rb")
        self.inside = None

    def enter(self):
        """Moves the calling thread into the clients' namespace."""
        enter(self.inside)

    def link(self, server):
        return "v" + server.namespace[2:]

    def hosts(self):
        return self.servers + self.agents

    def build(self):
        run("ip", "netns", "add", self.hub)
        with inside(self.hub):
            ip("link set lo up", "link add br0 up type bridge", f"addr add {SUBNET}254/24 dev br0")
            for server in self.hosts():
                add_host(server.namespace, self.link(server), server.address)

    def start(self):
        self.build()
        self.inside = open("/run/netns/" + self.hub, "rb")
        self.enter()
        super().start()

    def close(self, failed=False):
        try:
            super().close(failed)
        finally:
            enter(self.home)
            for name in [server.namespace for server in self.hosts()] + [self.hub]:
                subprocess.run(["ip", "netns", "del", name], capture_output=True, check=False)

    # --- faults ---

    def cut(self, server):
        run("ip", "-n", self.hub, "link", "set", self.link(server), "down")

    def block(self, source, target):
        """Drops all packets from `source` to `target`. The other direction stays open."""
        if (source, target) not in self.blocked:
            run("ip", "-n", source.namespace, "route", "add", "blackhole", target.address + "/32")
            self.blocked.add((source, target))

    def worsen(self, kind, server):
        """Degrades the server's link. "lossy" drops one packet in five in both directions. "slow"
        limits outgoing traffic to 256 kbit/s with a one-second queue. Returns False if the kernel
        lacks support."""
        loss = (
            "table inet loss { chain %s { type filter hook %s priority 0; "
            "numgen random mod 5 == 0 drop; }; }"
        )
        commands = {
            "lossy": [["nft", loss % (hook, hook)] for hook in ("input", "output")],
            "slow": [
                [
                    "tc",
                    "qdisc",
                    "replace",
                    "dev",
                    "eth0",
                    "root",
                    "tbf",
                    "rate",
                    "256kbit",
                    "burst",
                    "16kb",
                    "latency",
                    "1s",
                ]
            ],
        }[kind]
        try:
            for command in commands:
                run("ip", "netns", "exec", server.namespace, *command)
        except OSError:
            self.faults.discard(kind)
            return False
        return True

    def mend(self, server):
        for command in (
            ["nft", "delete", "table", "inet", "loss"],
            ["tc", "qdisc", "del", "dev", "eth0", "root"],
        ):
            subprocess.run(
                ["ip", "netns", "exec", server.namespace] + command,
                capture_output=True,
                check=False,
            )

    def heal(self):
        for server in self.hosts():
            run("ip", "-n", self.hub, "link", "set", self.link(server), "up")
        for source, target in self.blocked:
            run("ip", "-n", source.namespace, "route", "del", "blackhole", target.address + "/32")
        self.blocked.clear()
