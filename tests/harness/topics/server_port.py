"""Speaks Proconsul's own protocols on the server port, as an intruder would."""
import socket
import ssl
import struct
import uuid

from harness.agent import SERVER_PORT, Agent


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def frame(kind: int, payload: bytes) -> bytes:
    head = struct.pack("<IBBHI", len(payload), 1, kind, 0, crc32c(payload))
    return head + struct.pack("<I", crc32c(head)) + payload


def as_server(node_id: str, kind: int | None = None) -> bytes:
    """Returns a hello that claims to be the server `node_id`, optionally followed by a frame of
    type `kind`."""
    texts = b"".join(
        struct.pack("<I", len(text)) + text for text in (b"stranger", b"dc1", b"127.0.0.99")
    )
    any_cluster, any_feature_level = bytes(16), b"\xff"
    sender = uuid.UUID(node_id).bytes + texts + struct.pack("<HH", 8301, 8300)
    hello = frame(1, struct.pack("<H", 1) + sender + any_cluster + any_feature_level)
    return b"P" + hello + (frame(kind, bytes(32)) if kind else b"")


def as_agent(line: bytes) -> bytes:
    request = b"\x04\x7f\0\0\1" + line + b" HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n"
    return b"A\x01\x03dc1\x08stranger" + struct.pack(">BBHII", 0, 0, 1, 1, len(request)) + request


def knock(
    server: Agent,
    context: ssl.SSLContext | None,
    sent: bytes,
    first: bytes = b"\x03",
    until: bytes = b"",
) -> bytes:
    """Sends `sent` to the server port, over TLS if `context` is given. Returns the response, which
    is empty if the server closes the connection."""
    client, heard = socket.create_connection((server.address, SERVER_PORT), 30), b""
    try:
        if context:
            client.sendall(first)
            client = context.wrap_socket(client)
        client.sendall(sent)
        while (not heard or until not in heard) and (more := client.recv(65536)):
            heard += more
    except (ssl.SSLError, ConnectionError):
        pass
    finally:
        client.close()
    return heard
