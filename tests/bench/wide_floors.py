"""Measures the floors of the benchmark `wide`: what the kernel, the disk and the client would take
for a row if the product itself took no time.

A bare responder in another process sends a prepared copy of the row's response to the row's client.
The round trips between the agents, and the syncs that Consul's API needs, are added to that."""
import collections
import contextlib
import gzip
import hashlib
import multiprocessing
import os
import socket
import ssl
import statistics
import tempfile
import time

from wide_consul import ConsulClient, connect

# `client` names a function in CLIENTS, which runs `requests` times. `hops` counts the round trips
# between agents, and `syncs` the writes to disk, that must follow each other. `sent` is the size of
# a request's body and of a write to disk. `pause_s` is how long the row is idle before it begins.
Floor = collections.namedtuple(
    "Floor", "client requests hops syncs sent pause_s", defaults=("http", 1, 0, 0, 0, 0)
)
SAMPLES, SAMPLING_S = 50, 0.05
LOOPBACK = ("127.0.0.1", 0)


def restart(hops=1, syncs=0, **more):
    """A process starts, reaches another one, and responds on a new connection."""
    return Floor("command", hops=hops, syncs=syncs, **more)


def writes(count=1, hops=0, **more):
    """Each write needs a round trip to a follower, and a sync there."""
    return Floor(**{"requests": count} | more, hops=count + hops, syncs=count)


def median_ms(work, pause_s=0):
    times, deadline = [], time.perf_counter() + SAMPLING_S
    while len(times) < 5 or (len(times) < SAMPLES and time.perf_counter() < deadline):
        if pause_s:
            time.sleep(pause_s)
        began = time.perf_counter()
        work()
        times.append(time.perf_counter() - began)
    return statistics.median(times) * 1e3


# --- responders ---


def respond_on_streams(listener, response, request_size, tls):
    buffer = bytearray(1 << 20)
    while True:
        sock, _ = listener.accept()
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(OSError):
            sock, received = tls.wrap_socket(sock, server_side=True) if tls else sock, 0
            while size := sock.recv_into(buffer):
                received += size
                if received > request_size:
                    sock.sendall(response)
                    received = 0
        sock.close()


def respond_to_datagrams(sock, response):
    while True:
        sock.sendto(response, sock.recvfrom(4096)[1])


@contextlib.contextmanager
def responder(sock, function, *arguments):
    """Runs function(sock, ...) in another process, and yields the socket's address."""
    process = multiprocessing.get_context("fork").Process(target=function, args=(sock, *arguments))
    with sock:
        process.start()
        try:
            yield sock.getsockname()
        finally:
            process.kill()
            process.join()


def stream_responder(response, request_size=0, tls=None):
    listener = socket.create_server(LOOPBACK)
    return responder(listener, respond_on_streams, response, request_size, tls)


def http_responder(product, body, sent=0, headers="", tickets=0):
    tls = None
    if product.secure:
        files = product.authority.files("server")
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=files["ca_file"])
        tls.load_cert_chain(files["cert_file"], files["key_file"])
        tls.verify_mode, tls.num_tickets = ssl.CERT_REQUIRED, tickets
    head = f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n{headers}\r\n"
    return stream_responder(head.encode() + body, sent, tls)


# --- clients ---


def http(product, response, sent, headers=""):
    body = bytes(sent)
    with http_responder(product, response, sent, headers) as address:
        with ConsulClient(address, product.tls) as client:
            return median_ms(lambda: client("PUT", "/", body))


def http_gzip(product, response, sent):
    return http(product, gzip.compress(response, 1), sent, "Content-Encoding: gzip\r\n")


def http_new_connection(product, response, sent, resumes=False):
    def work():
        with ConsulClient(address, product.tls, session) as client:
            client("GET", "/", body)
            return client.sock.session if resumes else None

    body, session = bytes(sent), None
    with http_responder(product, response, sent, tickets=int(resumes)) as address:
        session = work()
        return median_ms(work)


def udp(_product, response, _sent):
    def work():
        sock.sendto(b"?", address)
        sock.recv(4096)

    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(LOOPBACK)
    with responder(server, respond_to_datagrams, response) as address:
        with socket.socket(type=socket.SOCK_DGRAM) as sock:
            return median_ms(work)


def exchange(sock, size):
    sock.sendall(b"?")
    while size > 0:
        size -= len(sock.recv(size))


def tcp_new_connection(_product, response, _sent):
    def work():
        with connect(address) as sock:
            exchange(sock, len(response))

    with stream_responder(response) as address:
        return median_ms(work)


def run_true():
    return os.waitpid(os.posix_spawn("/bin/true", ["true"], {}), 0)[1]


def command(product, response, sent):
    return median_ms(run_true) + http_new_connection(product, response, sent)


def checksum(_product, _response, sent):
    """A command computes the SHA-256 that Consul's snapshots have."""
    data = bytes(sent)
    return median_ms(run_true) + median_ms(lambda: hashlib.sha256(data))


CLIENTS = {
    "http": http,
    "gzip": http_gzip,
    "connection": http_new_connection,
    "resumption": lambda *row: http_new_connection(*row, resumes=True),
    "udp": udp,
    "tcp": tcp_new_connection,
    "process": lambda *_: median_ms(run_true),
    "command": command,
    "checksum": checksum,
}


def between_agents_ms(floor, directory):
    """Times the round trips and syncs in one sequence, because only the first steps after a pause
    find the processors and the disk asleep. A sync overwrites allocated blocks, which is the
    cheapest durable write."""

    def work():
        for _ in range(floor.hops):
            exchange(sock, 1)
        for _ in range(floor.syncs):
            os.pwrite(file.fileno(), data, 0)
            os.fdatasync(file.fileno())

    data = os.urandom(max(floor.sent, 128))
    with stream_responder(b"!") as address, connect(address) as sock:
        with tempfile.TemporaryFile(dir=directory) as file:
            return median_ms(work, floor.pause_s)


def measure(floor, product, response):
    """Returns the floor in ms. `response` is the product's last one in that row."""
    response = response if isinstance(response, bytes) else b""
    total = floor.requests * CLIENTS[floor.client](product, response, floor.sent)
    if floor.hops or floor.syncs:
        total += between_agents_ms(floor, product.dir)
    return total
