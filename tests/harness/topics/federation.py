"""Runs several federated datacenters, with links between them that can be cut and delayed.

    with Federation({"dc1": 1, "dc2": 3}, extra={...}, each={"dc2": {...}}) as sites:
        sites["dc2"].servers[0].get_json("/v1/catalog/datacenters")
        sites.delay(0.1)            # round-trip time between all datacenters
        sites.cut("dc1", "dc2")     # drops every packet; without names, on all links
        sites.heal()

Each datacenter is a Site, so node names repeat between datacenters. The federation has a
network namespace of its own, which needs root. The calling thread stays in it until the federation
is closed, and the threads and processes that it starts inherit it. With `links=False` there is no
namespace, and links cannot be cut or delayed.

A link carries the packets whose source and destination are addresses of two datacenters. Agents
bind their source address. Other programs send from 127.0.0.1, so the test's own requests are never
affected."""
import collections
import contextlib
import ctypes
import fcntl
import itertools
import os
import select
import struct
import threading
import time
from collections.abc import Collection
from typing import Any

from harness import network
from harness.agent import Agent, Config
from harness.site import Site
from harness.sources import BINARY
from harness.waiting import setting_up, wait_for

WAN_PORT = 8302
ALIVE, LEFT, FAILED = 1, 3, 4  # statuses of gossip members
# With these settings, gossip reports a server as failed about four seconds after a cut.
QUICK_GOSSIP = {
    "probe_interval": "1s",
    "probe_timeout": "500ms",
    "gossip_interval": "100ms",
    "suspicion_mult": 3,
}


def wan_members(server: Agent) -> dict[str, int]:
    """Returns {"node.dc": status}."""
    return {one["Name"]: one["Status"] for one in server.get_json("/v1/agent/members?wan=1")}


def enable_wan(agent: Agent) -> None:
    if agent.is_server:
        agent.ports["serf_wan"] = WAN_PORT
        defaults = {"gossip_wan": QUICK_GOSSIP, "retry_interval_wan": "1s"}
        agent.extra |= {key: defaults[key] for key in defaults.keys() - agent.site.extra}


class Links(threading.Thread):
    """Carries the packets of disturbed links through a TUN device, because not every kernel has
    netem. The packets of other links stay on the loopback device."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        # {(source prefix, target prefix): seconds in that direction, or None if cut}
        self.delays: dict[tuple[str, ...], float | None] = {}
        self.packets = 0  # how many have entered the device
        self.closed = False
        self.device = os.open("/dev/net/tun", os.O_RDWR)
        tunsetiff, tun_without_header = 0x400454CA, 0x1001
        fcntl.ioctl(self.device, tunsetiff, struct.pack("16sH22x", b"wan", tun_without_header))
        # The packets leave and return with loopback addresses.
        for setting in (
            "wan/route_localnet=1",
            "wan/accept_local=1",
            "wan/rp_filter=0",
            "all/rp_filter=0",
        ):
            name, value = setting.split("=")
            with open("/proc/sys/net/ipv4/conf/" + name, "w", encoding="ascii") as file:
                file.write(value)
        for command in (
            "link set lo mtu 16384 up",
            "link set wan mtu 16384 txqueuelen 10000 up",
            "route add default dev wan table 100",
            "rule add pref 1000 lookup local",
            "rule del pref 0",
        ):
            network.run("ip", *command.split())
        self.start()

    def set(self, source: str, target: str, seconds: float | None) -> None:
        """Delays the packets from one address prefix to another. 0 restores the link, and None cuts
        it."""
        was_disturbed = self.delays.get((source, target), 0) != 0
        self.delays[source, target] = seconds
        if was_disturbed != (seconds != 0):
            rule = "pref 100 from %s0/24 to %s0/24 iif lo lookup 100" % (source, target)
            network.run("ip", "rule", "del" if was_disturbed else "add", *rule.split())

    def run(self) -> None:
        queues: dict[Any, Any] = collections.defaultdict(collections.deque)
        while not self.closed:
            now = time.monotonic()
            for queue in queues.values():
                while queue and queue[0][0] <= now:
                    os.write(self.device, queue.popleft()[1])
            due = min((queue[0][0] for queue in queues.values() if queue), default=now + 0.2)
            if select.select([self.device], [], [], due - now)[0]:
                packet = os.read(self.device, 65536)
                link = tuple("%d.%d.%d." % tuple(packet[at : at + 3]) for at in (12, 16))
                if packet[0] >> 4 == 4:
                    self.packets += 1
                    if (seconds := self.delays.get(link)) is not None:
                        queues[link].append((time.monotonic() + seconds, packet))

    def close(self) -> None:
        self.closed = True
        self.join()
        os.close(self.device)


class Federation:
    def __init__(
        self,
        sizes: dict[str, int] | None = None,
        extra: Config | None = None,
        each: dict[str, Config] | None = None,
        binaries: dict[str, str] | None = None,
        join: bool = True,
        links: bool = True,
    ) -> None:
        """`sizes` maps the datacenters' names to their numbers of servers. `extra` overrides keys
        of every agent's configuration, and `each` maps a name to further keys for that datacenter.
        `binaries` maps a name to another program. If `join` is set, the other datacenters have the
        first one's servers in retry_join_wan."""
        self.cleanup = contextlib.ExitStack()
        if links:
            home = self.cleanup.enter_context(open("/proc/thread-self/ns/net", "rb"))
            if ctypes.CDLL(None, use_errno=True).unshare(network.CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), "cannot create a network namespace; run as root")
            self.cleanup.callback(network.enter, home)
            self.links = Links()
            self.cleanup.callback(self.links.close)
        self.datacenters: dict[str, Site] = {}
        for name, size in (sizes or {"dc1": 1, "dc2": 1}).items():
            settings = (extra or {}) | (each or {}).get(name, {}) | {"datacenter": name}
            site = Site(size, settings, (binaries or {}).get(name, BINARY), prepare=enable_wan)
            self.cleanup.push(site)
            self.datacenters[name] = site
        self.joins = join
        self.round_trips: dict[tuple[str, str], float] = {}
        first, *others = self.datacenters
        for name in others if join else ():
            self.join_wan(name, [server.address for server in self[first].servers])

    def __getitem__(self, name: str) -> Site:
        return self.datacenters[name]

    def __enter__(self) -> "Federation":
        with self.cleanup, setting_up():
            self.start()
            self.cleanup = self.cleanup.pop_all()
        return self

    def __exit__(self, *error: Any) -> None:
        self.cleanup.__exit__(*error)

    def join_wan(self, name: str, addresses: list[str]) -> None:
        """Sets retry_join_wan on the servers of a datacenter, unless the test has set it."""
        if "retry_join_wan" not in self[name].extra:
            for server in self[name].servers:
                server.extra["retry_join_wan"] = addresses

    def servers(self) -> list[Agent]:
        return [server for datacenter in self.datacenters.values() for server in datacenter.servers]

    def start(self) -> None:
        for server in self.servers():
            server.start()
        for datacenter in self.datacenters.values():
            datacenter.wait_leader()
        if self.joins:
            self.wait_federated()
        for datacenter in self.datacenters.values():
            # With ACLs, a datacenter may depend on tokens that the test has yet to provide.
            if "acl" not in datacenter.extra:
                datacenter.settle()

    def wait_federated(self, seconds: float = 60) -> None:
        """Waits until every running server sees all the others alive in the WAN pool."""
        live = [server for server in self.servers() if server.alive()]
        names = ["%s.%s" % (server.name, server.site.extra["datacenter"]) for server in live]

        def complete(server: Agent) -> bool:
            # With ACLs, a server may be unable to list members until it has the tokens of another
            # datacenter.
            if server.site.extra.get("acl"):
                return set(server.get_json("/v1/catalog/datacenters")) >= {
                    other.site.extra["datacenter"] for other in live
                }
            members = wan_members(server)
            return all(members.get(name) == ALIVE for name in names)

        wait_for("all servers in the WAN pool", lambda: all(map(complete, live)), seconds)

    # --- faults ---
    # Each takes no names for all links, one for the links of that datacenter, or two for one link.

    def pairs(self, names: Collection[str]) -> list[tuple[str, str]]:
        return [
            (self[a].network, self[b].network)
            for a, b in itertools.permutations(self.datacenters, 2)
            if set(names) <= {a, b}
        ]

    def delay(self, round_trip_seconds: float, *names: str) -> None:
        for pair in self.pairs(names):
            self.round_trips[pair] = round_trip_seconds
            self.links.set(*pair, round_trip_seconds / 2)

    def cut(self, *names: str) -> None:
        """Drops all packets silently."""
        for pair in self.pairs(names):
            self.links.set(*pair, None)

    def heal(self, *names: str) -> None:
        """Ends a cut. An earlier delay applies again."""
        for pair in self.pairs(names):
            self.links.set(*pair, self.round_trips.get(pair, 0) / 2)
