"""What surrounds the site: a recursor, and an HTTP server for checks and watches."""
import asyncio
import contextlib

import dns.flags
import dns.message
import dns.rcode
import dns.rrset

from .request import BROKEN


async def serve(respond, address, port):
    """Starts a TCP server that calls `respond` for each connection, and then closes it."""

    async def handle(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(*BROKEN, asyncio.CancelledError):
            await respond(reader, writer)

    return await asyncio.start_server(handle, address, port)


class Outside(asyncio.DatagramProtocol):
    """A recursor, and a target of checks and watches. Both are unreliable during the storm."""

    def __init__(self, swarm):
        self.swarm, self.dice = swarm, swarm.dice.fork()

    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, sender):
        send = self.transport.sendto, self.resolve(data), sender
        asyncio.get_running_loop().call_later(self.dice.one(0, 0.01, 0.3, 1), *send)

    async def resolve_over_tcp(self, reader, writer):
        size = int.from_bytes(await reader.readexactly(2))
        response = self.resolve(await reader.readexactly(size))
        await self.dice.pause(2)
        writer.write(len(response).to_bytes(2) + response[: self.dice.one(5, None, None)])

    def resolve(self, query):
        response = dns.message.make_response(dns.message.from_wire(query))
        name = response.question[0].name
        response.answer.append(dns.rrset.from_text(name, 0, "IN", "A", self.swarm.outside))
        response.flags |= self.dice.one(0, 0, 0, dns.flags.TC, dns.rcode.SERVFAIL)
        return response.to_wire()

    async def respond(self, reader, writer):
        await reader.read(65536)
        head = b"200 OK"
        if self.swarm.storming:
            await self.dice.pause(6)
            head = self.dice.one(
                head, b"429 X", b"302 X\r\nLocation: ../b", b"200 X\r\nContent-Length: 9"
            )
        writer.write(b"HTTP/1.1 %s\r\n\r\n%s" % (head, b"x" * self.dice.one(1, 9000)))
