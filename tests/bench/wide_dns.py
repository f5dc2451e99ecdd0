"""The part `dns` of the benchmark `wide`: lookups on the client agent. This script is the agent's
recursor. etcd has no DNS."""
import socket
import struct

import dns.message
import dns.rcode

from growth_records import address_of
from wide_bench import ROUNDS, Job, serial
from wide_consul import connect
from wide_data import Catalog
from wide_floors import Floor

NUMBER = "00000000"  # In a name, each query replaces this by a new number.
RECURSIVE_ADDRESS = "10.0.0.1"


def ask_over_tcp(address, query):
    with connect(address) as sock:
        sock.sendall(struct.pack(">H", len(query)) + query)
        data = b""
        while len(data) < 2 + int.from_bytes(data[:2], "big"):
            if not (part := sock.recv(65536)):
                raise ValueError("the agent has closed the connection")
            data += part
    return data[2:]


def respond_as_recursor(recursor, size):
    """Responds to the next query, whose header and question have `size` bytes."""
    query, sender = recursor.recvfrom(4096)
    header = query[:2] + struct.pack(">5H", 0x8180, 1, 1, 0, 0)
    record = b"\xc0\x0c" + struct.pack(">HHIH", 1, 1, 0, 4) + socket.inet_aton(RECURSIVE_ADDRESS)
    recursor.sendto(header + query[12:size] + record, sender)


def lookup_job(agent, name, kind, expected, least=None, tcp=False, recursor=None):
    """The response must have `least` of the `expected` records, or else all of them."""

    def work():
        query = wire.replace(NUMBER.encode(), b"%08d" % next(serial))
        if tcp:
            return ask_over_tcp(address, query)
        sock.sendto(query, address)
        if recursor:
            respond_as_recursor(recursor, len(query))
        return sock.recv(4096)

    def is_right(data):
        response = dns.message.from_wire(data)
        found = {item.to_text() for records in response.answer for item in records}
        code = dns.rcode.NOERROR if expected else dns.rcode.NXDOMAIN
        is_enough = len(found) >= min(least or len(expected), len(expected))
        return response.rcode() == code and found <= expected and is_enough

    address, wire = agent.endpoint("dns"), dns.message.make_query(name, kind).to_wire()
    sock = socket.socket(type=socket.SOCK_DGRAM)
    sock.settimeout(10)
    return Job(work, is_right)


def addresses(numbers):
    return {address_of(number) for number in numbers}


def targets(numbers):
    return {f"1 1 8080 host-{number}.node.dc1.consul." for number in numbers}


def first_lookups_job(product, services):
    """Asks for another service each time."""

    def work():
        job = jobs.pop()
        return job, job.work()

    jobs = [
        lookup_job(
            product.agent, f"app-{n}.service.consul", "A", addresses(range(3 * n, 3 * n + 3))
        )
        for n in services
    ]
    return Job(work, lambda result: result[0].is_right(result[1]))


def measure(bench):
    def row(name, *question, target="agent", most=200, hops=0, **options):
        bench.row(
            "dns_" + name,
            lambda product: lookup_job(getattr(product, target), *question, **options),
            etcd=False,
            most=most,
            floor=Floor("tcp" if options.get("tcp") else "udp", hops=hops),
        )

    catalog = Catalog(bench)
    app, web, three = "app-1.service.consul", "web.service.consul", addresses(catalog.app_1)
    row("a", app, "A", three)
    row("a_on_server", app, "A", three, target="follower")
    row("srv", app, "SRV", targets(catalog.app_1), least=2)
    row("tag", "prod." + app, "A", three)
    row("node", "host-7.node.consul", "A", addresses([7]))
    row("reverse", "8.0.1.10.in-addr.arpa", "PTR", {"host-7.node.dc1.consul."})
    row("query", "prepared.query.consul", "A", three)
    row("a_of_300", web, "A", addresses(catalog.web), least=3)
    row("tcp", app, "A", three, tcp=True)
    row("tcp_srv_300", web, "SRV", targets(catalog.web), least=300, tcp=True)
    row("missing", "none.service.consul", "A", set())
    row("missing_new_name", f"n{NUMBER}.service.consul", "A", set(), most=20, hops=1)
    row("recursion", f"n{NUMBER}.example", "A", {RECURSIVE_ADDRESS}, recursor=bench.recursor)
    unused = range(10, min(130, len(catalog.hosts) // 3))
    bench.row(
        "dns_first_lookup",
        lambda product: first_lookups_job(product, unused),
        etcd=False,
        most=len(unused) // (ROUNDS + 1),
        floor=Floor("udp", hops=1),
    )
