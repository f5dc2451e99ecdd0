"""Sends valid and malformed DNS messages to a server with a small catalog. Every response must be
readable by an independent decoder (dnspython) and fit the client's size limit."""
import os
import random
import socket
import struct

import dns.edns
import dns.exception
import dns.flags
import dns.message
import dns.opcode
import dns.rcode
import dns.rdatatype
import pytest

from harness import DNS_PORT, ROOT, Site
from programs import register

CORPUS = os.path.join(ROOT, "tests", "fuzz", "corpus", "dns")
SEED, MUTANTS = 20, 2500
SENTINEL = dns.message.make_query("n1.node.consul", "A", id=0xFFFE).to_wire()


@pytest.fixture(scope="module")
def server():
    with Site(
        size=1, extra={"alt_domain": "alt.example", "dns_config": {"enable_truncate": True}}
    ) as cluster:
        one = cluster.servers[0]
        register(
            one,
            "n1",
            "10.7.0.1",
            "web",
            ["a.b", "Master"],
            Meta={"x": "y"},
            TaggedAddresses={"lan_ipv6": {"Address": "2001:db8::1", "Port": 80}},
        )
        register(one, "six", "2001:db8::6", "web", Address="www.example.org")
        register(one, "alias", "web.service.consul", "inside")
        register(one, "Odd_node.with.dots", "10.7.0.2", "web")
        register(one, "n" * 64, "10.7.0.3", "web")
        for i in range(1, 61):
            register(one, "m%d" % i, "10.7.1.%d" % i, "many", port=6000 + i)
        yield one


def whole_questions(draw):
    """Yields well-formed queries for names and types that exist or nearly exist."""
    labels = [
        "consul",
        "alt",
        "example",
        "service",
        "node",
        "addr",
        "query",
        "connect",
        "dc1",
        "dc",
        "n1",
        "web",
        "many",
        "_web",
        "_tcp",
        "_Master",
        "a",
        "b",
        "six",
        "alias",
        "inside",
        "0a070001",
        "arpa",
        "in-addr",
        "10",
        "7",
        "0",
        "1",
        "x" * 63,
    ]
    kinds = [
        "A",
        "AAAA",
        "SRV",
        "TXT",
        "ANY",
        "SOA",
        "NS",
        "PTR",
        "MX",
        "CNAME",
        "TYPE65280",
        "AXFR",
    ]
    for _ in range(MUTANTS):
        name = ".".join(draw.choice(labels) for _ in range(draw.randint(1, 6))) + draw.choice(
            ["", ".service.consul", ".node.consul", ".consul", ".alt.example"]
        )
        options = {}
        if draw.random() < 0.6:
            options = {
                "use_edns": draw.choice([0, 0, 1]),
                "payload": draw.choice([0, 512, 600, 1232, 4096, 65535]),
            }
            if draw.random() < 0.4:
                options["options"] = [dns.edns.ECSOption("192.0.2.77", draw.randint(0, 32))]
        try:
            yield dns.message.make_query(name, draw.choice(kinds), **options).to_wire()
        except dns.exception.DNSException:
            continue  # the name is too long


def mutants(draw, messages):
    for _ in range(MUTANTS):
        message = bytearray(draw.choice(messages))
        for _ in range(draw.randint(1, 4)):
            if not message:
                break
            at = draw.randrange(len(message))
            kind = draw.randrange(4)
            if kind == 0:
                message[at] = draw.randrange(256)
            elif kind == 1:
                del message[at : at + draw.randint(1, 8)]
            elif kind == 2:
                message[at:at] = bytes(draw.randrange(256) for _ in range(draw.randint(1, 8)))
            else:
                other = draw.choice(messages)
                message[at:] = other[draw.randrange(len(other) + 1) :]
        yield bytes(message[:4000])


def messages():
    draw = random.Random(SEED)
    corpus = []
    for name in sorted(os.listdir(CORPUS)):
        with open(os.path.join(CORPUS, name), "rb") as file:
            # The fuzz target uses the first byte to select settings.
            corpus.append(file.read()[1:4001])
    good = list(whole_questions(draw))
    return corpus + good + list(mutants(draw, corpus + good))


def check(question, response, limit):
    """Checks the properties that every response must have, and returns the decoded response."""
    assert len(response) <= limit
    assert response[:2] == question[:2] and response[2] & 0x80
    if response[2] >> 3 & 0xF not in (dns.opcode.QUERY, dns.opcode.NOTIFY):
        # dnspython cannot decode every opcode, so check by hand for a bare NOTIMP header.
        assert len(response) == 12 and response[3] & 0xF == dns.rcode.NOTIMP
        assert response[4:] == bytes(8)
        return dns.message.Message()
    decoded = dns.message.from_wire(response)  # also fails on trailing bytes
    assert decoded.rcode() < 6
    again = dns.message.from_wire(decoded.to_wire(max_size=65535))
    assert again == decoded
    for section in (decoded.answer, decoded.authority, decoded.additional):
        for records in section:
            assert records.rdtype != dns.rdatatype.OPT
    return decoded


def largest(question):
    """Returns the largest UDP response that the sender of this query accepts."""
    try:
        decoded = dns.message.from_wire(question, ignore_trailing=True)
    except (dns.exception.DNSException, ValueError):
        # The limit is unknown, because Proconsul may accept a query that dnspython rejects.
        return 65535
    return max(512, decoded.payload) if decoded.edns >= 0 else 512


def test_every_response_decodes_and_fits_its_size_limit(server):
    responded = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.settimeout(30)
        udp.connect((server.address, DNS_PORT))
        for message in messages():
            if message[:2] == SENTINEL[:2]:
                continue
            # One thread responds in order, unless a query waits for the list of datacenters. A
            # message that is not a query must get no response before the sentinel's.
            udp.send(message)
            udp.send(SENTINEL)
            if len(message) < 12 or message[2] & 0x80:
                assert udp.recv(65535)[:2] == SENTINEL[:2], message
                continue
            (reply,) = [
                response
                for response in (udp.recv(65535), udp.recv(65535))
                if response[:2] != SENTINEL[:2]
            ]
            responded.append((message, check(message, reply, largest(message))))
    assert len(responded) > MUTANTS
    rcodes = {decoded.rcode() for _, decoded in responded}
    assert rcodes == {0, 1, 2, 3, 4, 5}
    over_tcp(server, responded)


def over_tcp(server, responded):
    """Pipelines the same queries over TCP. The responses must have the same codes, and must not be
    truncated. They may come in any order (RFC 7766, section 7)."""
    with socket.create_connection((server.address, DNS_PORT), 30) as tcp:
        stream = tcp.makefile("rb")
        for at in range(0, len(responded), 50):
            some = [
                (struct.pack("!H", number) + message[2:], other)
                for number, (message, other) in enumerate(responded[at : at + 50])
            ]
            tcp.sendall(b"".join(struct.pack("!H", len(message)) + message for message, _ in some))
            responses = sorted(stream.read(*struct.unpack("!H", stream.read(2))) for _ in some)
            for (message, other), response in zip(some, responses):
                decoded = check(message, response, 65535)
                assert decoded.rcode() == other.rcode()
                assert not decoded.flags & dns.flags.TC
                assert len(decoded.answer) >= len(other.answer)
