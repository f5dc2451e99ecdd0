"""Makes a gossip pool large without running its members."""
import contextlib
import socket
import struct
import threading
import uuid
from collections.abc import Iterator
from typing import Any

from harness.agent import SERF_PORT, Agent
from harness.site import Site
from harness.sources import BINARY
from harness.waiting import setting_up, wait_for

ACK, PUSH_PULL = 2, 6


def pack(value: Any) -> bytes:
    """Encodes a value in the MessagePack of memberlist, which has no type for binary data."""
    if isinstance(value, dict):
        return bytes([0x80 | len(value)]) + b"".join(
            pack(key) + pack(item) for key, item in value.items()
        )
    if isinstance(value, bool):
        return b"\xc3" if value else b"\xc2"
    if isinstance(value, int):
        return b"\xce" + struct.pack(">I", value)
    raw = value.encode() if isinstance(value, str) else value
    return (
        bytes([0xA0 | len(raw)]) if len(raw) < 32 else b"\xda" + struct.pack(">H", len(raw))
    ) + raw


class SimulatedMembers:
    """`count` client agents that acknowledge pings until the `with` block ends, and do nothing
    else."""

    def __init__(self, count: int) -> None:
        self.udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.udp.bind(("0.0.0.0", 0))
        self.udp.settimeout(0.2)
        self.over = threading.Event()
        self.thread = threading.Thread(target=self.acknowledge)
        self.message = bytes([PUSH_PULL]) + pack({"Join": False, "Nodes": count, "UserStateLen": 0})
        self.message += b"".join(map(self.describe, range(count)))

    def describe(self, number: int) -> bytes:
        tags = {"role": "node", "dc": "dc1", "segment": "", "id": str(uuid.uuid4()), "acls": "0"}
        versions = {"vsn": "2", "vsn_min": "2", "vsn_max": "3", "build": "1.21.4:"}
        member = {
            "Addr": bytes([127, 0, 1 + number // 250, 1 + number % 250]),
            "Port": self.udp.getsockname()[1],
            "Incarnation": 1,
            "Name": "simulated-%d" % number,
            "State": 0,
            "Vsn": bytes([1, 5, 2, 2, 5, 4]),
            "Meta": b"\xff" + pack(tags | versions),
        }
        return pack(member)

    def __enter__(self) -> "SimulatedMembers":
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.over.set()
        self.thread.join()
        self.udp.close()

    def acknowledge(self) -> None:
        while not self.over.is_set():
            try:
                datagram, sender = self.udp.recvfrom(65536)
            except TimeoutError:
                continue
            at = datagram.find(pack("SeqNo") + b"\xce")
            if at > 0 and pack("SourceAddr") in datagram:
                self.udp.sendto(bytes([ACK, 0x81]) + datagram[at : at + 11], sender)

    def introduce(self, servers: list[Agent]) -> None:
        """Adds the members to servers that have not met yet, and then joins those servers. A server
        that is alone does not broadcast what it learns, so the pool is quiet afterwards."""
        for server in servers:
            with socket.create_connection((server.address, SERF_PORT), timeout=60) as connection:
                connection.sendall(self.message)
                while connection.recv(65536):
                    pass
        # Gossip would rarely reach the other servers, because the simulated members do not pass it
        # on.
        for server in servers:
            for other in servers:
                server.call("PUT", "/v1/agent/join/" + other.address)


@contextlib.contextmanager
def large_cluster(count: int, binary: str = BINARY) -> Iterator[Site]:
    """Yields three servers whose pool has `count` simulated members."""
    cluster = Site(3, {"retry_join": []}, binary)
    with SimulatedMembers(count) as members, contextlib.closing(cluster):
        with setting_up():
            for server in cluster.servers:
                server.start()
                wait_for("the server", lambda: server.get_json("/v1/agent/members"))
            members.introduce(cluster.servers)
            cluster.wait_leader()
        yield cluster
