"""Makes a gossip pool large without running its members."""
import contextlib
import socket
import struct
import threading
import uuid

from cluster import BINARY, SERF_PORT, Cluster, wait_for

ACK, PUSH_PULL = 2, 6


def pack(value):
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

    def __init__(self, count):
        self.udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.udp.bind(("0.0.0.0", 0))
        self.udp.settimeout(0.2)
        self.over = threading.Event()
        self.thread = threading.Thread(target=self.acknowledge)
        nodes = [
            pack(
                {
                    "Addr": bytes([127, 0, 1 + number // 250, 1 + number % 250]),
                    "Port": self.udp.getsockname()[1],
                    "Incarnation": 1,
                    "Name": "simulated-%d" % number,
                    "State": 0,
                    "Vsn": bytes([1, 5, 2, 2, 5, 4]),
                    "Meta": b"\xff"
                    + pack(
                        {
                            "role": "node",
                            "dc": "dc1",
                            "segment": "",
                            "id": str(uuid.uuid4()),
                            "vsn": "2",
                            "vsn_min": "2",
                            "vsn_max": "3",
                            "build": "1.21.4:",
                            "acls": "0",
                        }
                    ),
                }
            )
            for number in range(count)
        ]
        self.message = (
            bytes([PUSH_PULL])
            + pack({"Join": False, "Nodes": count, "UserStateLen": 0})
            + b"".join(nodes)
        )

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.over.set()
        self.thread.join()
        self.udp.close()

    def acknowledge(self):
        while not self.over.is_set():
            try:
                datagram, sender = self.udp.recvfrom(65536)
            except TimeoutError:
                continue
            at = datagram.find(pack("SeqNo") + b"\xce")
            if at > 0 and pack("SourceAddr") in datagram:
                self.udp.sendto(bytes([ACK, 0x81]) + datagram[at : at + 11], sender)

    def introduce(self, servers):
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
                assert server.request("PUT", "/v1/agent/join/" + other.address)[0] == 200


@contextlib.contextmanager
def large_cluster(count, binary=BINARY):
    """Yields three servers whose pool has `count` simulated members."""
    cluster = Cluster(3, {"retry_join": []}, binary)
    try:
        with SimulatedMembers(count) as members:
            for server in cluster.servers:
                server.start()
                wait_for(
                    "the server", lambda server=server: server.get_json("/v1/agent/members"), 60
                )
            members.introduce(cluster.servers)
            cluster.wait_leader()
            yield cluster
    finally:
        cluster.close()


def written_bytes(processes):
    """Returns what the processes have written to files and TCP connections."""
    total = 0
    for one in processes:
        with open("/proc/%d/io" % one.process.pid, encoding="ascii") as file:
            total += next(int(line.split()[1]) for line in file if line.startswith("wchar"))
    return total
