"""Tests clients that request large responses and read only a few bytes per second. The server must
disconnect them and release their memory."""
import base64
import os
import socket

from harness import HTTP_PORT, Site, wait_for

READER_BYTES = 64 * 1024  # socket receive buffer of each reader
SAVES_MAX = 4  # must match HTTP_SAVES_MAX
MEMORY_MIB_MAX = 48  # memory that the allocator may retain after the responses are freed


def sockets(server):
    directory = "/proc/%d/fd" % server.process.pid
    count = 0
    for name in os.listdir(directory):
        try:
            count += os.readlink(os.path.join(directory, name)).startswith("socket:")
        except OSError:  # The descriptor was closed meanwhile.
            pass
    return count


def fill(server):
    """Writes enough data that each listing and the archive far exceed the socket buffers."""
    for number in range(40):
        assert server.put("large/%d" % number, os.urandom(500 * 1024)) is True
    output = "o" * 4000
    for number in range(0, 4096, 31):
        operations = []
        for node in range(number, number + 31):
            name = {"Node": "n%d" % node}
            check = {**name, "CheckID": "c", "Name": "c", "Status": "passing", "Output": output}
            operations.append({"Node": {"Verb": "set", "Node": {**name, "Address": "10.0.0.1"}}})
            operations.append({"Check": {"Verb": "set", "Check": check}})
        server.call("PUT", "/v1/txn", operations)


class Trickler:
    def __init__(self, server, target):
        self.socket = socket.socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, READER_BYTES)
        self.socket.connect((server.address, HTTP_PORT))
        self.socket.sendall(("GET %s HTTP/1.1\r\nHost: x\r\n\r\n" % target).encode())

    def read(self):
        """Reads one byte. Buffered data can remain long after the server has closed, so this cannot
        detect the close."""
        try:
            self.socket.settimeout(0.01)
            self.socket.recv(1)
        except (socket.timeout, OSError):
            pass


def test_a_very_slow_reader_is_closed_and_its_memory_is_freed():
    with Site(size=1) as cluster:
        server = cluster.servers[0]
        idle = sockets(server)
        fill(server)
        before = server.memory_mib()
        # Either count may include a request that is still closing.
        idle = min(idle, sockets(server))
        clients = [Trickler(server, "/v1/snapshot") for _ in range(SAVES_MAX)]
        # Once these archives occupy all slots, another request must be told to retry.
        wait_for(
            "the archives",
            lambda: all(client.socket.recv(1, socket.MSG_PEEK) for client in clients),
            60,
        )
        clients.append(Trickler(server, "/v1/kv/large/?recurse"))
        clients.append(Trickler(server, "/v1/health/state/any"))
        status, headers, text = server.request("GET", "/v1/snapshot")
        assert status == 503 and int(headers["Retry-After"]) > 0, text
        assert text == b"4 snapshots are being saved, try again later"
        assert sockets(server) >= idle + len(clients)
        assert server.put("small", b"1") is True  # Other clients are still served.

        def closed():
            for client in clients:
                client.read()
            return sockets(server) <= idle

        wait_for("the connections to be closed", closed, 150)
        wait_for(
            "the memory to be released", lambda: server.memory_mib() <= before + MEMORY_MIB_MAX, 60
        )
        assert server.request("GET", "/v1/snapshot", timeout=60)[0] == 200
        assert base64.b64decode(server.get_json("/v1/kv/small")[0]["Value"]) == b"1"
        for client in clients:
            client.socket.close()
