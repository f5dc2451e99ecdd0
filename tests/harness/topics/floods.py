"""Valid but expensive requests for each listener of a server, for test_flood.py and
tests/bench/longest-step.

Each function in FLOODS opens a connection, sends one round of requests and waits for the
responses."""
import contextlib
import json
import socket
import struct
import threading
import uuid
from collections.abc import Callable, Iterator
from ssl import SSLContext, SSLSocket
from typing import IO, Any

import msgpack

from harness.agent import DNS_PORT, HTTP_PORT, SERF_PORT, SERVER_PORT, Agent
from harness.site import Site
from harness.topics import wire

SOURCE = "127.0.200.1"
HTTPS_PORT = 8501
PATHS = (
    b"/v1/query/web/execute?near=_ip",
    b"/v1/health/service/web?filter=Node.Meta.rack==a",
    b"/v1/session/list",
    b"/v1/kv/bulk/?recurse",
)
CALLS: list[tuple[str, dict[str, str]]] = [
    ("PreparedQuery.Execute", {"QueryIDOrName": "web"}),
    ("Health.ServiceNodes", {"ServiceName": "web"}),
    ("Session.List", {}),
    ("KVS.List", {"Key": "bulk/"}),
]
# The body is cheap to send, and takes 50 times its size once it is parsed.
TXN = json.dumps([{"KV": {"Verb": "get", "Key": "bulk/0", "Namespace": [{}] * 2000}}]).encode()


Records = list[tuple[int, dict[str, Any]]]


def records(count: int) -> Records:
    """Returns the records of a Consul snapshot with `count` nodes. Each has an instance of the
    service and prepared query "web", a check, a session and a key."""
    found: Records = [(7, {"ID": str(uuid.uuid4()), "Name": "web", "Service": {"Service": "web"}})]
    for number in range(count):
        name = {"Node": "n%d" % number}
        node = {**name, "Address": "10.0.%d.%d" % divmod(number, 256)}
        check = {"CheckID": "alive", "Status": "passing", "ServiceID": "web", "ServiceName": "web"}
        session = {"ID": str(uuid.UUID(int=number + 1)), "Name": 'a "name" <%d>\\' % number}
        found += [
            (0, node),
            (0, {**node, "Service": {"ID": "web", "Service": "web", "Port": 80}}),
            (0, {**node, "Check": name | check}),
            (3, name | session),
            (2, {"Key": "bulk/%d" % number, "Value": "%d" % number * 100}),
        ]
    return found


def connect(server: Agent, port: int) -> socket.socket:
    return socket.create_connection((server.address, port), 120, (SOURCE, 0))


def read_exactly(file: IO[bytes], size: int) -> bytes:
    data = file.read(size)
    if len(data) < size:
        raise ConnectionResetError("the server has closed the connection")
    return data


def http_requests() -> list[bytes]:
    return [b"GET %s HTTP/1.1\r\nHost: x\r\n\r\n" % path for path in PATHS] + [
        b"PUT /v1/txn HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s" % (len(TXN), TXN)
    ]


def flood_http(server: Agent, _: SSLContext) -> None:
    with connect(server, HTTP_PORT) as link:
        requests = [b"GET /v1/agent/metrics HTTP/1.1\r\nHost: x\r\n\r\n"] * 100 + http_requests()
        link.sendall(b"".join(requests))
        link.shutdown(socket.SHUT_WR)
        assert link.makefile("rb").read().count(b"HTTP/1.1 200 OK") == len(requests)


def flood_agents(server: Agent, _: SSLContext) -> None:
    with connect(server, SERVER_PORT) as link, link.makefile("rb") as file:
        link.sendall(b"A\x01\x03dc1\x05flood")
        for number, request in enumerate(http_requests()):
            link.sendall(
                struct.pack(">BBHII", 0, 1, 1, 2 * number + 1, 1 << 30)
                + struct.pack(">BBHII", 0, 0, 0, 2 * number + 1, 5 + len(request))
                + b"\4\x7f\0\0\1"
                + request
            )
        good, ended = 0, 0
        while ended < len(http_requests()):
            _, kind, flags, channel, size = struct.unpack(">BBHII", read_exactly(file, 12))
            good += kind == 0 and read_exactly(file, size).startswith(b"HTTP/1.1 200 OK")
            ended += channel > 0 and flags & 4 != 0
            if kind == 2 and flags & 1:
                link.sendall(struct.pack(">BBHII", 0, 2, 2, 0, size))
        assert good == ended


def flood_rpc(server: Agent, _: SSLContext) -> None:
    with connect(server, SERVER_PORT) as link, link.makefile("rb", buffering=0) as file:
        replies = msgpack.Unpacker(file, raw=False, read_size=1 << 16)
        link.sendall(b"\0")
        for method, body in CALLS:
            link.sendall(
                wire.rpc.encode({"Seq": 1, "ServiceMethod": method}, {"Datacenter": "dc1", **body})
            )
            assert not replies.unpack()["Error"]
            replies.skip()


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return (
        len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload
    )


def preface(window: int) -> bytes:
    """Returns the start of an HTTP/2 connection whose streams may receive `window` bytes."""
    return (
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        + frame(4, 0, 0, struct.pack(">HI", 4, window))
        + frame(8, 0, 0, struct.pack(">I", 1 << 30))
    )


def field(name: bytes, value: bytes) -> bytes:
    return b"\0" + bytes([len(name)]) + name + bytes([len(value)]) + value


def head(method: bytes, path: bytes) -> bytes:
    return field(b":method", method) + b"\x87" + field(b":authority", b"x") + field(b":path", path)


def padding(stream: int) -> bytes:
    """Returns header fields that take 120 KB when decoded. Stream 1 puts a field of 4000 bytes into
    the HPACK table, and the other streams refer to it with one byte."""
    return (b"\x40\x01x\x7f\xa1\x1e" + b"y" * 4000 if stream == 1 else b"\xbe") + b"\xbe" * 29


def read_frame(file: IO[bytes]) -> tuple[int, int, int, bytes]:
    start = read_exactly(file, 9)
    payload = read_exactly(file, int.from_bytes(start[:3], "big"))
    return start[3], start[4], int.from_bytes(start[5:], "big"), payload


def wait_for_streams(link: socket.socket, count: int, is_last: Callable[[bytes], bool]) -> None:
    with link.makefile("rb") as file:
        while count > 0:
            kind, flags, _, payload = read_frame(file)
            assert kind != 7, payload
            count -= (
                (kind in (0, 1) and flags & 1 != 0) or kind == 3 or (kind == 0 and is_last(payload))
            )


def connect_h2(server: Agent, context: SSLContext) -> SSLSocket:
    context.set_alpn_protocols(["h2"])
    return context.wrap_socket(connect(server, HTTPS_PORT))


def flood_https(server: Agent, context: SSLContext) -> None:
    paths = PATHS + (b"/v1/status/leader",) * 50
    with connect_h2(server, context) as link:
        link.sendall(
            preface(1 << 30)
            + b"".join(
                frame(1, 5, 2 * number + 1, head(b"GET", path) + padding(2 * number + 1))
                for number, path in enumerate(paths)
            )
        )
        wait_for_streams(link, len(paths), lambda _: False)


def flood_grpc(server: Agent, _: SSLContext) -> None:
    subscribe = head(b"POST", b"/subscribe.StateChangeSubscription/Subscribe")
    with connect(server, SERVER_PORT) as link:
        link.sendall(b"\x08" + preface(1 << 30))
        for stream in range(1, 100, 2):
            request = b"\x08\x01\x12\x03" + (b"web" if stream < 8 else b"%03d" % stream)
            link.sendall(
                frame(1, 4, stream, subscribe + padding(stream))
                + frame(0, 1, stream, len(request).to_bytes(5, "big") + request)
            )
        wait_for_streams(link, 50, lambda payload: payload.endswith(b"\x10\x01"))  # EndOfSnapshot


def flood_dns(server: Agent, _: SSLContext) -> None:
    queries = [
        struct.pack(">6H", 1, 0, 1, 0, 0, 0) + b"\3web" + kind + b"\6consul\0\0\x21\0\1"
        for kind in (b"\7service", b"\5query")
    ]
    with connect(server, DNS_PORT) as link, link.makefile("rb") as file, socket.socket(
        type=socket.SOCK_DGRAM
    ) as datagrams:
        datagrams.bind((SOURCE, 0))
        for query in queries:
            datagrams.sendto(query, (server.address, DNS_PORT))
            link.sendall(struct.pack(">H", len(query)) + query)
        for query in queries:
            assert read_exactly(file, int.from_bytes(read_exactly(file, 2), "big"))[3] & 15 == 0


def flood_gossip(server: Agent, _: SSLContext) -> None:
    with connect(server, SERF_PORT) as link:
        # a state exchange
        link.sendall(b"\6" + msgpack.packb({"Nodes": 0, "UserStateLen": 0, "Join": False}))
        assert link.makefile("rb").read()


FLOODS = {
    "http": flood_http,
    "https": flood_https,
    "agents": flood_agents,
    "rpc": flood_rpc,
    "grpc": flood_grpc,
    "dns": flood_dns,
    "gossip": flood_gossip,
}


@contextlib.contextmanager
def flood(
    kind: str, server: Agent, context: SSLContext, connections: int
) -> Iterator[threading.Event]:
    """Repeats the rounds of `kind` on several connections. `context` is a TLS client context.
    Yields an event that is set when a round has been completed, and raises the error of a failed
    round."""
    over, served, errors = threading.Event(), threading.Event(), []

    def run() -> None:
        try:
            while not over.is_set():
                FLOODS[kind](server, context)
                served.set()
        except Exception as error:  # The main thread raises it.
            errors.append(error)
            served.set()

    threads = [threading.Thread(target=run) for _ in range(connections)]
    for thread in threads:
        thread.start()
    try:
        yield served
    finally:
        over.set()
        for thread in threads:
            thread.join()
    if errors:
        raise errors[0]


def patroni_cycle(server: Agent, session: str) -> None:
    """Makes the requests of one cycle of a Patroni primary, and checks their responses."""
    for method, path, body in (
        ("GET", "/v1/kv/service/pg/?recurse", None),
        ("PUT", "/v1/session/renew/" + session, None),
        ("PUT", "/v1/kv/service/pg/leader?acquire=" + session, "db1"),
        ("PUT", "/v1/kv/service/pg/members/db1?acquire=" + session, '{"role":"primary"}'),
    ):
        assert server.call(method, path, body, timeout=120) is not False, path


def load(cluster: Site, found: Records) -> str:
    """Restores the records, and returns the ID of a session that holds a Patroni leader key."""
    server = cluster.servers[0]
    status, _, text = server.request("PUT", "/v1/snapshot", wire.archive(found), timeout=300)
    assert status == 200, text
    cluster.wait_members()
    session = server.create_session(TTL="3600s", Checks=[])
    assert server.put("service/pg/leader", "db1", "?acquire=" + session)
    return session
