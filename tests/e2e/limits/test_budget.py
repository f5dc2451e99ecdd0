"""Tests that one peer can take neither unlimited memory nor all the time of a server."""
import contextlib
import json
import pathlib
import socket
import struct
import threading

import pytest

from budgets import HEAP_FACTOR, PEER_MIB, REFUSAL, TOTAL_MIB, peak_mib
from harness import SERVER_PORT, Site, wait_for
from harness.topics import wire
from harness.topics.server_port import as_server, crc32c

HELLO = b"A\x01\x03dc1\x05flood"


def channel(number, data):
    return struct.pack(">BBHII", 0, 0, 1, 2 * number + 1, len(data)) + data


def request(line, length=0):
    return b"\x04\x7f\0\0\1" + line + b" HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % length


class Peer:
    """A connection to the server port from the address 127.0.200.`host`. It reads everything, but
    never opens a channel's window."""

    def __init__(self, server, first, host=1):
        self.socket = socket.create_connection(
            (server.address, SERVER_PORT), 60, ("127.0.200.%d" % host, 0)
        )
        self.socket.sendall(first)
        self.responded, self.ponged = 0, threading.Event()
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self):
        with contextlib.suppress(OSError):
            while data := self.socket.recv(1 << 20):
                self.responded += data.count(b"HTTP/1.1 200 OK")
                if struct.pack(">BBHII", 0, 2, 2, 0, 77) in data:
                    self.ponged.set()
        self.ponged.set()

    def send(self, count, data):
        """Sends `data` on each of `count` channels, and waits until the server has read it."""
        for number in range(count):
            self.socket.sendall(channel(number, data))
        wait_for(
            "the reply to a ping",
            lambda: self.socket.sendall(struct.pack(">BBHII", 0, 2, 1, 0, 77))
            or self.ponged.wait(1),
            60,
        )

    def close(self):
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)
        self.reader.join()
        self.socket.close()


CALL = wire.rpc.encode(
    {"Seq": 1, "ServiceMethod": "KVS.Apply"}, {"DirEnt": {"Value": "x" * 500_000}}
)
FLOODS = {
    "bodies": (HELLO, request(b"PUT /v1/kv/a", 500_000) + bytes(250_000), 300),
    "calls": (b"\4", CALL[:250_000], 300),
    "responses": (HELLO, request(b"GET /v1/kv/large?raw"), 200),
    # These requests are tiny until their filters are compiled.
    "filters": (
        HELLO,
        request(
            b"GET /v1/health/service/a?index=99999&filter=" + b"+or+".join([b"Node.ID==a"] * 128)
        ),
        700,
    ),
    "pipelined": (HELLO, request(b"GET /v1/kv/large?index=99999") + bytes(250_000), 300),
}


@pytest.mark.parametrize(
    "kind, hosts", [*((kind, (1, 1, 1, 1)) for kind in FLOODS), ("bodies", (1, 2, 3, 4, 5, 6))]
)
def test_a_flood_holds_bounded_memory_and_locks_nobody_out(kind, hosts):
    first, data, count = FLOODS[kind]
    with Site(1) as cluster, contextlib.ExitStack() as stack:
        server, agent = cluster.servers[0], cluster.start_agent()
        agent.store("large", "x" * 500_000)
        before = peak_mib(server)
        for host in hosts:
            stack.enter_context(contextlib.closing(Peer(server, first, host))).send(count, data)
        wait_for("the refusal", lambda: REFUSAL in server.log(), 60)
        # Another address can still write a large value, and the flooding address a small one.
        assert agent.request("PUT", "/v1/kv/other", "x" * 500_000)[0] == 200
        small = stack.enter_context(contextlib.closing(Peer(server, HELLO)))
        small.send(1, request(b"PUT /v1/kv/small"))
        wait_for("the small write", lambda: small.responded, 60)
        budget_mib = TOTAL_MIB
        if len(set(hosts)) == 1:
            budget_mib = PEER_MIB
        assert peak_mib(server) - before < HEAP_FACTOR * budget_mib


def test_the_copies_for_stream_repair_count_against_the_limit():
    offer = b"\1\1\1" + bytes(40)
    flood = HELLO + struct.pack(">BBHII", 0, 0, 0, 0, len(offer)) + offer
    flood += b"".join(channel(number, request(b"GET /v1/kv/large?raw")) for number in range(10))
    with Site(1) as cluster, contextlib.ExitStack() as stack:
        server = cluster.servers[0]
        server.store("large", "x" * 200_000)
        # The responses fit in the kernel's buffers, so the server itself keeps only the copies.
        for _ in range(90):
            link = stack.enter_context(
                socket.create_connection((server.address, SERVER_PORT), 60, ("127.0.200.1", 0))
            )
            link.sendall(flood)
            assert server.request("GET", "/v1/kv/large")[0] == 200
        wait_for("the refusal", lambda: REFUSAL in server.log(), 10)


def test_links_hold_bounded_memory():
    head = struct.pack("<IBBHI", 60 << 20, 1, 16, 0, 0)
    with Site(1) as cluster, contextlib.ExitStack() as stack:
        server = cluster.servers[0]
        before = peak_mib(server)
        for number in range(6):
            peer = stack.enter_context(
                contextlib.closing(
                    Peer(server, as_server("00000000-0000-4000-8000-00000000000%d" % (number + 1)))
                )
            )
            with contextlib.suppress(OSError):
                peer.socket.sendall(head + struct.pack("<I", crc32c(head)) + bytes(50 << 20))
        assert REFUSAL in server.log() and peak_mib(server) - before < HEAP_FACTOR * PEER_MIB


def test_a_call_is_no_larger_than_its_method_needs():
    with Site(1) as cluster:
        call = wire.Caller(cluster.servers[0])
        for method, size in (
            ("KVS.Get", 200_000),
            ("KVS.Apply", 700_000),
            ("Catalog.Register", 1_200_000),
        ):
            with pytest.raises(wire.Refused, match="too large"):
                call(method, Key="a", Padding="x" * size)
        with pytest.raises(wire.Refused, match="more than 128 members"):
            call("KVS.Get", Key="a", **{"Padding%d" % number: 0 for number in range(200)})
        assert call("KVS.Get", Key="a")["Entries"] is None


def starved_s(server):
    """Returns for how long the event loop has been ready to run, but has had no CPU."""
    return int(pathlib.Path("/proc/%d/schedstat" % server.process.pid).read_text().split()[1]) / 1e9


def test_a_peer_with_many_costly_requests_does_not_delay_another():
    body = json.dumps([{"KV": {"Verb": "get", "Key": "a", "Namespace": [[]] * 10_000}}]).encode()
    with Site(1) as cluster, contextlib.closing(Peer(cluster.servers[0], HELLO)) as peer:
        server, count = cluster.servers[0], 1000
        server.store("a", "1")
        # All requests become complete at the same moment.
        peer.send(count, request(b"PUT /v1/txn", len(body)) + body[:-1])
        peer.socket.sendall(
            b"".join(
                struct.pack(">BBHII", 0, 0, 0, 2 * number + 1, 1) + b"]" for number in range(count)
            )
        )
        wait_for("the first response", lambda: peer.responded, 120)
        assert server.request("GET", "/v1/kv/a")[0] == 200
        overtaken = peer.responded
        # The server drops the requests that it has not read after 30 s (HTTP_BODY_TIMEOUT_MS).
        # That is excused only if the machine has denied it the CPU for most of that time.
        wait_for("all responses", lambda: peer.responded == count or starved_s(server) > 20, 120)
        assert overtaken < count / 2


def test_a_large_tree_in_a_transaction_is_streamed_or_not_proposed():
    def txn(*operations):
        body = [{"KV": {"Verb": verb, "Key": key}} for verb, key in operations]
        code, headers, text = server.request("PUT", "/v1/txn", body)
        return code, headers, json.loads(text)

    with Site(1) as cluster:
        server = cluster.servers[0]
        keys = ["large/%02d" % number for number in range(20)]
        for key in keys:
            server.store(key, "x" * 500_000)
        code, headers, body = txn(
            ("get", keys[3]),
            ("get-tree", "large/"),
            ("check-not-exists", "a"),
            ("get-tree", "none/"),
            ("get-tree", "large/1"),
        )
        assert (code, headers["Transfer-Encoding"]) == (200, "chunked")
        assert (body["Errors"], body["KnownLeader"]) == (None, True)
        assert [result["KV"]["Key"] for result in body["Results"]] == [keys[3], *keys, *keys[10:]]
        code, _, body = txn(("get-tree", "large/"), ("get", "a"))
        assert (code, body["Results"], body["Errors"][0]["OpIndex"]) == (409, None, 1)
        code, _, body = txn(("set", "a"), ("get-tree", "large/"))
        assert (code, body["Errors"]) == (
            409,
            [{"OpIndex": 1, "What": "Result too large: use a longer prefix"}],
        )
        assert (
            server.get_json("/v1/kv/a") is None
            and txn(("set", "a"), ("get-tree", "large/1"))[0] == 200
        )


def test_a_few_large_writes_do_not_fill_the_disk():
    def segments():
        return {path.name for path in pathlib.Path(server.data_dir).glob("raft/*.wal")}

    with Site(
        1, {"raft_snapshot_interval": "5s", "limits": {"kv_max_value_size": 4 << 20}}
    ) as cluster:
        server = cluster.servers[0]
        server.store("a", "1")
        first = min(wait_for("a segment", segments, 60))
        for number in range(80):
            server.store("a", "%d" % (number % 10) * (4 << 20))
        wait_for(
            "the log to be trimmed",
            lambda: "snapshot taken" in server.log() and first not in segments(),
            60,
        )
        server.kill()
        server.start()
        cluster.wait_leader()
        assert server.request("GET", "/v1/kv/a?raw")[2] == b"9" * (4 << 20)
