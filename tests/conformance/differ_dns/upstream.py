"""A fake recursor that answers every query. A hash of the name selects the response."""
import socket
import threading
import zlib

import dns.exception
import dns.message
import dns.rcode
import dns.rrset

from harness.network import free_network

PORT = 5300
RECORDS = [
    [],
    [("A", "192.0.2.1")],
    [("A", "192.0.2.%d" % number) for number in range(1, 8)],
    [("CNAME", "alias.example."), ("A", "192.0.2.9")],
    [("CNAME", "alias.example."), ("AAAA", "2001:db8::9"), ("A", "192.0.2.8")],
    [("A", "192.0.2.1"), ("TXT", '"text"'), ("MX", "10 mx.example.")],
    [("TXT", '"text"'), ("AAAA", "2001:db8::1")],
]
RCODES = [dns.rcode.NOERROR] * 6 + [dns.rcode.NXDOMAIN, dns.rcode.SERVFAIL]


def respond(data):
    """Returns the response to a query, or None if the query is malformed."""
    try:
        question = dns.message.from_wire(data, ignore_trailing=True)
        response = dns.message.make_response(question, recursion_available=True)
    except (dns.exception.DNSException, ValueError):
        return None
    name = question.question[0].name if question.question else dns.name.root
    choice = zlib.crc32(name.to_text().lower().encode())
    response.set_rcode(RCODES[choice % len(RCODES)])
    for kind, text in (
        RECORDS[choice // 16 % len(RECORDS)] if response.rcode() == dns.rcode.NOERROR else []
    ):
        response.answer.append(dns.rrset.from_text(name, 30, "IN", kind, text))
        if kind == "CNAME":
            name = dns.name.from_text(text)
    return response.to_wire()


class Upstream:
    """Serves DNS over UDP and TCP until close() is called."""

    def __init__(self):
        prefix, self.claim = free_network()
        address = prefix + "1"
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((address, PORT))
        self.listener = socket.create_server((address, PORT))
        self.name = "%s:%d" % (address, PORT)
        for work in (self.datagrams, self.streams):
            threading.Thread(target=work, daemon=True).start()

    def close(self):
        self.socket.close()
        self.listener.close()
        self.claim.close()

    def datagrams(self):
        while True:
            try:
                data, client = self.socket.recvfrom(65535)
                reply = respond(data)
                if reply is not None:
                    self.socket.sendto(reply, client)
            except OSError:
                return

    def streams(self):
        while True:
            try:
                stream, _ = self.listener.accept()
            except OSError:
                return
            with stream:
                stream.settimeout(2)
                try:
                    size = int.from_bytes(stream.recv(2, socket.MSG_WAITALL), "big")
                    reply = respond(stream.recv(size, socket.MSG_WAITALL))
                    if reply is not None:
                        stream.sendall(len(reply).to_bytes(2, "big") + reply)
                except OSError:
                    pass
