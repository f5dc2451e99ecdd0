"""Tests that only fresh and authentic datagrams delay a failover or extend a lease."""
import socket
import struct

import pytest
from fenced import DELAY, SLACK, Scene

from harness.topics.pauses import retrying

pytestmark = pytest.mark.deep


def capture(member, count=4):
    """Returns the next datagrams that arrive at the member's fence."""
    found = []
    with member.host.inside(), socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_UDP) as raw:
        raw.settimeout(30)
        while len(found) < count:
            packet = raw.recv(65536)
            datagram = packet[(packet[0] & 15) * 4 :]
            if struct.unpack_from("!H", datagram, 2) == (member.api_port,):
                found.append(datagram[8:])
    return found


def damaged(datagram, dice):
    """Yields the datagram with a change in each byte in turn, and with other lengths."""
    for index, byte in enumerate(datagram):
        yield datagram[:index] + bytes([byte ^ dice.randint(1, 255)]) + datagram[index + 1 :]
    yield from (b"", datagram[:-1], datagram + b"\0", dice.randbytes(9000))


def test_forged_and_repeated_datagrams_delay_nothing(dice):
    with Scene() as scene:
        genuine = [datagram for member in scene.members for datagram in capture(member)]

        def send():
            for member in scene.members:
                with member.host.inside(), socket.socket(type=socket.SOCK_DGRAM) as sender:
                    for datagram in (*genuine, *damaged(dice.choice(genuine), dice)):
                        sender.sendto(datagram, (member.address, member.api_port))

        with retrying(send, 0.2):
            with scene.undisturbed():
                genuine += capture(scene.standby, 1)
            with scene.failover() as failover:
                scene.primary.host.cut()
        assert failover.stops() == ["lease"] and failover.ended_early()
        assert failover.seconds < DELAY + SLACK
