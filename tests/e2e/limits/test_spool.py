"""Tests the unlinked temporary files that hold snapshot archives during a transfer. A transfer must
use little memory, and must leave nothing behind if the client, the disk or the server fails."""
import base64
import http.client
import os
import pathlib
import select
import shutil
import socket
import threading

from harness import HTTP_PORT, Site, wait_for
from harness.topics.storage import SmallDisk

VALUE_BYTES = 500 * 1024
READER_BYTES = 64 * 1024  # socket receive buffer of each reader
# Allowance for the allocator. Each archive is about eight times this size, and up to four exist at
# once.
GROWTH_MIB_MAX = 8
CHUNK_BYTES = 1 << 20


def fill(server, mib, first=0):
    """Writes about `mib` MiB of incompressible values."""
    for number in range(first, first + mib * 2):
        assert server.put("k/%d" % number, os.urandom(VALUE_BYTES), timeout=60) is True


def state_of(server):
    entries = server.get_json("/v1/kv/k/?recurse", timeout=60)
    return {entry["Key"]: base64.b64decode(entry["Value"]) for entry in entries}


def spooled(server):
    """Returns the server's temporary archive files: named ones in data_dir, and unlinked ones that
    it still has open."""
    found = [name for name in os.listdir(server.data_dir) if name.startswith("archive-")]
    directory = "/proc/%d/fd" % server.process.pid
    for name in os.listdir(directory):
        try:
            target = os.readlink(os.path.join(directory, name))
        except OSError:  # The descriptor was closed meanwhile.
            continue
        if target.startswith(server.data_dir) and target.endswith(" (deleted)"):
            found.append(target)
    return found


class Connection:
    def __init__(self, server):
        self.socket = socket.socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, READER_BYTES)
        self.socket.settimeout(60)
        self.socket.connect((server.address, HTTP_PORT))

    def close(self):
        self.socket.close()


class Reader(Connection):
    """Requests a snapshot but only peeks at the start of the response."""

    def __init__(self, server):
        super().__init__(server)
        self.socket.sendall(b"GET /v1/snapshot HTTP/1.1\r\nHost: x\r\n\r\n")

    def begun(self):
        return self.socket.recv(1, socket.MSG_PEEK) == b"H"

    def begun_by_now(self):
        return bool(select.select([self.socket], [], [], 0)[0]) and self.begun()


class Sender(Connection):
    """Starts a restore request of the given size. The test sends the body with send()."""

    def __init__(self, server, size):
        super().__init__(server)
        self.socket.sendall(
            b"PUT /v1/snapshot HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % size
        )

    def send(self, data):
        self.socket.sendall(data)

    def read_response(self):
        response = http.client.HTTPResponse(self.socket)
        response.begin()
        return response.status, response.read()


class Peak:
    """Measures the peak growth of the server's anonymous memory during a `with` block."""

    def __init__(self, server):
        self.server = server
        self.before = self.most = server.memory_mib()
        self.ended = threading.Event()
        self.thread = threading.Thread(target=self.watch)

    def look(self):
        self.most = max(self.most, self.server.memory_mib())

    def watch(self):
        while not self.ended.wait(0.02):
            self.look()

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, kind, value, trace):
        self.ended.set()
        self.thread.join()
        self.look()

    def growth_mib(self):
        return self.most - self.before


def test_snapshot_transfers_use_bounded_memory():
    """Measures memory with 60 MiB archives: four stalled downloads, a complete one, two stalled
    uploads, and an upload that is damaged at its end. A successful restore is not measured, because
    the Raft log and one large transaction dominate its memory."""
    with Site(1, {"raft_snapshot_interval": "1h"}) as cluster:
        server = cluster.wait_leader()
        fill(server, 60)
        saved = state_of(server)
        with Peak(server) as peak:
            readers = [Reader(server) for _ in range(4)]
            for reader in readers:
                wait_for("the response to start", reader.begun, 60)
            for reader in readers:
                reader.close()
            wait_for("the temporary files to be closed", lambda: not spooled(server), 60)
            status, headers, data = server.request("GET", "/v1/snapshot", timeout=60)
        assert (
            status == 200 and len(data) > 50 << 20 and int(headers["Content-Length"]) == len(data)
        )
        # One save at a time encodes the state in memory.
        assert peak.growth_mib() < 1.5 * 60

        with Peak(server) as peak:
            senders = [Sender(server, len(data)) for _ in range(2)]
            for at in range(0, len(data) - CHUNK_BYTES, CHUNK_BYTES):
                for sender in senders:
                    sender.send(data[at : at + CHUNK_BYTES])
            peak.look()
            wait_for("both files", lambda: len(spooled(server)) == 2, 60)
            for sender in senders:
                sender.close()
            wait_for("the temporary files to be closed", lambda: not spooled(server), 60)
            status, _, text = server.request("PUT", "/v1/snapshot", data[:-8], timeout=60)
        assert status == 500 and b"unexpected EOF" in text, text
        assert peak.growth_mib() < GROWTH_MIB_MAX

        assert server.request("DELETE", "/v1/kv/k/?recurse")[0] == 200
        assert server.request("PUT", "/v1/snapshot", data, timeout=120)[0] == 200
        assert state_of(server) == saved
        wait_for("the temporary file to be closed", lambda: not spooled(server), 60)


def test_an_aborted_snapshot_transfer_leaves_nothing_behind():
    with Site(size=1) as cluster:
        server = cluster.wait_leader()
        fill(server, 8)
        data = server.request("GET", "/v1/snapshot", timeout=60)[2]
        for _ in range(8):  # More rounds than transfer slots, to detect a leaked slot.
            reader = Reader(server)
            wait_for("the response to start", reader.begun, 60)
            wait_for("the temporary file", lambda: spooled(server), 60)
            sender = Sender(server, len(data))
            sender.send(data[: 4 << 20])
            wait_for("the temporary file", lambda: len(spooled(server)) == 2, 60)
            reader.close()
            sender.close()
            wait_for("the temporary files to be closed", lambda: not spooled(server), 60)
        # Also disconnect while the snapshot is still being created.
        for _ in range(8):
            reader = Reader(server)
            wait_for("the archive file to appear", lambda: spooled(server), 60)
            reader.close()
            wait_for("the temporary file to be closed", lambda: not spooled(server), 60)
        assert server.request("PUT", "/v1/snapshot", data, timeout=60)[0] == 200


def being_made(server):
    """Returns a Reader whose snapshot is still being written to a named file. Retries, because that
    phase is short and a busy machine may miss it."""
    for _ in range(100):
        reader = Reader(server)
        while not reader.begun_by_now():
            if any(name.startswith("archive-") for name in os.listdir(server.data_dir)):
                return reader
        reader.close()
    raise AssertionError("no snapshot is ever seen to be made")


def test_a_server_killed_during_snapshot_transfers_leaves_no_files():
    with Site(size=1) as cluster:
        server = cluster.wait_leader()
        fill(server, 8)
        before = sorted(os.listdir(server.data_dir))
        data = server.request("GET", "/v1/snapshot", timeout=60)[2]
        for amid_making in (True, False):
            sender = Sender(server, len(data))
            sender.send(data[: 4 << 20])
            wait_for("the temporary file", lambda: spooled(server), 60)
            reader = being_made(server) if amid_making else Reader(server)
            if not amid_making:
                wait_for("the response to start", reader.begun, 60)
                wait_for("both files", lambda: len(spooled(server)) == 2, 60)
            server.kill()
            reader.close()
            sender.close()
            server.start()
            cluster.wait_leader()
            wait_for(
                "the temporary files to be removed",
                lambda: sorted(os.listdir(server.data_dir)) == before,
                60,
            )
            assert not spooled(server)


def chunked(server, data):
    """Uploads a snapshot with chunked encoding and returns (status, body). The server may respond
    and close the connection before the upload ends."""
    sender = Connection(server)
    sender.socket.sendall(
        b"PUT /v1/snapshot HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    )
    try:
        for at in range(0, len(data), CHUNK_BYTES):
            chunk = data[at : at + CHUNK_BYTES]
            sender.socket.sendall(b"%x\r\n%s\r\n" % (len(chunk), chunk))
        sender.socket.sendall(b"0\r\n\r\n")
    except (BrokenPipeError, ConnectionResetError):
        pass
    response = http.client.HTTPResponse(sender.socket)
    response.begin()
    text = response.read()
    sender.close()
    return response.status, text


def wait_released(server):
    """Waits until unlinked files take no space on the server's disk. The kernel frees their blocks
    some time after they are closed, and the server may create a log segment meanwhile."""

    def released():
        files = pathlib.Path(server.data_dir).rglob("*")
        linked_bytes = sum(path.stat().st_blocks * 512 for path in files)
        return shutil.disk_usage(server.data_dir).used - linked_bytes < 256 << 10

    wait_for("the disk space to be released", released, 60)


def test_a_full_disk_refuses_snapshots_with_a_reason_and_changes_nothing():
    cluster = Site(1)
    server = cluster.servers[0]
    disk = cluster.cleanup.enter_context(SmallDisk(server, "", 600))
    with cluster:
        fill(server, 20)
        saved = state_of(server)
        status, _, data = server.request("GET", "/v1/snapshot", timeout=60)
        assert status == 200
        wait_for("the temporary file to be closed", lambda: not spooled(server), 60)
        wait_released(server)
        hint = (
            "no space left for the snapshot: free disk space in %s (" % server.data_dir
        ).encode()
        # 12 MiB holds only part of the state. 30 MiB holds the state but not also its archive.
        for left_mib in (12, 30):
            disk.fill(left_mib << 10)
            status, _, text = server.request("GET", "/v1/snapshot", timeout=60)
            assert status == 500 and text.startswith(hint), text
            wait_for("the temporary file to be closed", lambda: not spooled(server), 60)
            # An upload may use only a quarter of the free space, because the Raft log needs space
            # too.
            sender = Sender(server, len(data))
            sender.send(data[:CHUNK_BYTES])
            status, text = sender.read_response()
            assert status == 500 and text.startswith(hint), text
            sender.close()
            status, text = chunked(server, data)
            assert status == 500 and text.startswith(hint), text
            wait_for("the temporary file to be closed", lambda: not spooled(server), 60)
            wait_released(server)
            assert state_of(server) == saved
            disk.clear()
        assert server.request("PUT", "/v1/snapshot", data, timeout=60)[0] == 200
        assert state_of(server) == saved
