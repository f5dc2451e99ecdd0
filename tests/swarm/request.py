"""HTTP requests, and as much of a client as the operations need to control every byte."""
import asyncio
import contextlib
import dataclasses
import gzip
import json
import re
import socket
import struct
import urllib.parse

import h2.exceptions

from .names import REMOTE_ADDRESS

BROKEN = (OSError, EOFError, h2.exceptions.ProtocolError)  # An agent may stop at any time.


@dataclasses.dataclass
class Request:
    method: str
    path: str  # relative to /v1/, unless it begins with a slash
    body: object = b""
    query: dict = dataclasses.field(default_factory=dict)
    keep: str = ""  # the pool that receives the ID in the response
    endless: bool = False  # The response is a stream.
    headers: dict = dataclasses.field(default_factory=dict)
    refusal: bytes = b""  # If set, the request must fail. The proper error contains this text.

    def target(self):
        path = self.path if self.path.startswith("/") else "/v1/" + self.path
        return path + ("?" + urllib.parse.urlencode(self.query) if self.query else "")

    def payload(self):
        return self.body if isinstance(self.body, bytes) else json.dumps(self.body).encode()

    def wire(self, chunked=False):
        body = self.payload()
        framing = {"content-length": len(body)}
        if chunked and body:
            framing = {"transfer-encoding": "chunked", "expect": "100-continue"}
            body = b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)
        lines = ["%s %s HTTP/1.1" % (self.method, self.target()), "host: localhost"]
        lines += ["%s: %s" % item for item in (self.headers | framing).items()]
        return "\r\n".join([*lines, "", ""]).encode() + body


def get(path, **query):
    return Request("GET", path, query=query)


def put(path, body=b"", keep="", **query):
    return Request("PUT", path, body, query, keep)


def delete(path, **query):
    return Request("DELETE", path, query=query)


def post(path, body=b"", keep="", **query):
    return Request("POST", path, body, query, keep)


@contextlib.asynccontextmanager
async def connection(endpoint, context=None, reset=False, window=0, remote=False):
    """Connects to an (address, port) or to the path of a Unix socket, and yields a reader and a
    writer. `context` enables TLS, `reset` ends the connection with RST, and `window` limits the
    receive buffer, in bytes. With `remote`, the agent sees a client on another host."""
    with socket.socket(socket.AF_UNIX if isinstance(endpoint, str) else socket.AF_INET) as link:
        link.setblocking(False)
        link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", reset, 0))
        if window:
            link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, window)
        if remote:
            link.bind((REMOTE_ADDRESS, 0))
        await asyncio.get_running_loop().sock_connect(link, endpoint)
        tls = {"ssl": context, "server_hostname": ""} if context else {}
        reader, writer = await asyncio.open_connection(sock=link.dup(), **tls)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()


def plain_body(headers, body):
    return gzip.decompress(body) if headers.get("content-encoding") == "gzip" else body


async def read_response(reader):
    """Returns the status, the headers and the body of the next final response."""
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    status = int(re.fullmatch(r"HTTP/1\.1 (\d+) .*", first)[1])
    if status == 100:
        return await read_response(reader)
    headers = {name.lower(): rest.strip() for name, rest in (x.split(":", 1) for x in lines)}
    parts = [await reader.readexactly(int(headers.get("content-length", 0)))]
    size = "transfer-encoding" in headers
    while size:
        size = int(await reader.readuntil(b"\r\n"), 16)
        parts.append((await reader.readexactly(size + 2))[:-2])
    return status, headers, b"".join(parts)
