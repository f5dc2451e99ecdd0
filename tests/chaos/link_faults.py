"""Drops, refuses or delays the packets from some hosts to others. The faults can overlap."""
import collections
import contextlib
import fcntl
import itertools
import select
import socket
import struct
import threading
import time

from harness.network import ip
from harness.topics.etcd_site import CLIENT_PORT, PEER_PORT

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
HTTPS_PORT = 8501
DROPS = {
    "all": "",
    "5%": "numgen random mod 100 < 5",
    "20%": "numgen random mod 100 < 20",
    "30%": "numgen random mod 100 < 30",
    "large": "ip length > 1450",  # as a tunnel with a wrong MTU does
    "syn": "tcp flags == syn",  # as a full table of tracked connections does
}
REFUSE = "tcp flags & rst == 0 reject with tcp reset"  # This also breaks open connections.
NUMBERS = itertools.count(1000)


def port_matches(port):
    """Port 8300 stands for all traffic of the servers, for which etcd uses two ports. A load
    balancer uses their HTTPS port."""
    if not port:
        return [""]
    ports = [PEER_PORT, CLIENT_PORT, HTTPS_PORT] if port == 8300 else [port]
    return ["%s %d" % (side, one) for side in ("sport", "dport") for one in ports]


@contextlib.contextmanager
def filtered(sources, target, port, action):
    """`action` is the end of an nftables rule."""
    table = "fault%d" % next(NUMBERS)
    addresses = ", ".join(host.address for host in sources)
    matches = [match and "th " + match for match in port_matches(port)]
    rules = ["ip saddr { %s } %s %s" % (addresses, match, action) for match in matches]
    target.filter(*rules, table=table)
    yield
    target.filter(table=table)


def forward_late(device, sender, seconds, ending):
    queue = collections.deque()
    while queue or not ending.is_set():
        timeout = max(0, queue[0][0] - time.monotonic()) if queue else 0.5
        if select.select([device], [], [], timeout)[0]:
            packet = device.read(65536)
            if packet[0] >> 4 == 4:  # The kernel also looks for IPv6 routers on a new device.
                queue.append((time.monotonic() + seconds, packet))
        while queue and queue[0][0] <= time.monotonic():
            packet = queue.popleft()[1]
            with contextlib.suppress(OSError):  # Another fault can make the target unreachable.
                sender.sendto(packet, socket.MSG_DONTWAIT, (socket.inet_ntoa(packet[16:20]), 0))
    device.close()
    sender.close()


@contextlib.contextmanager
def delayed(source, targets, port, seconds):
    """Routes the packets through a TUN device and a thread, because not every kernel has netem.
    If several delays apply to one packet, only the latest has an effect."""
    number, ending = next(NUMBERS), threading.Event()
    name = "delay%d" % number
    ports = port_matches(port)
    rules = ["to %s %s table %d" % (host.address, one, number) for host in targets for one in ports]
    for interface in ("all", "eth0"):
        source.sysctl("conf/%s/rp_filter" % interface, 0)
    with source.inside():
        device = open("/dev/net/tun", "r+b", buffering=0)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
        sender = socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_RAW)
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
        ip(
            "link set %s up" % name,
            "route add default dev %s src %s table %d" % (name, source.address, number),
            *("rule add " + rule for rule in rules),
        )
    threading.Thread(target=forward_late, args=(device, sender, seconds, ending)).start()
    yield
    with source.inside():
        ip(*("rule del " + rule for rule in rules))
    ending.set()
