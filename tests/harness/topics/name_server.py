"""A name server for the host names that agents resolve."""
import concurrent.futures
import contextlib
import pathlib
import socket
import threading
from collections.abc import Iterator

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset

from harness.agent import Agent
from harness.site import Site


@contextlib.contextmanager
def name_server(cluster: Site, zone: dict[str, str] | None) -> Iterator[set[str]]:
    """Serves the dictionary `zone` to the cluster, or nothing if it is None. Each value lists a
    name's addresses. Names with the label "silent" get no response, and those with the label
    "no-aaaa" get none for AAAA. Yields the set of names queried so far."""
    address, done = cluster.network + "53", threading.Event()
    queries: set[str] = set()
    pathlib.Path(cluster.dir, "resolv.conf").write_text(
        "nameserver %s\nsearch site.example\n" % address, encoding="utf-8"
    )

    def serve() -> None:
        while not done.is_set():
            try:
                wire, client = server.recvfrom(4096)
            except TimeoutError:
                continue
            response = dns.message.make_response(dns.message.from_wire(wire))
            question = response.question[0]
            name = question.name.to_text(omit_final_dot=True)
            queries.add(name)
            if zone is None or "silent" in name.split("."):
                continue
            kind = dns.rdatatype.to_text(question.rdtype)
            if kind == "AAAA" and "no-aaaa" in name.split("."):
                continue
            found = [
                one for one in zone.get(name, "").split() if kind == ("AAAA" if ":" in one else "A")
            ]
            if name not in zone:
                response.set_rcode(dns.rcode.NXDOMAIN)
            elif found:
                response.answer.append(dns.rrset.from_text(question.name, 3600, "IN", kind, *found))
            server.sendto(response.to_wire(), client)

    with socket.socket(
        type=socket.SOCK_DGRAM
    ) as server, concurrent.futures.ThreadPoolExecutor() as pool:
        server.bind((address, 53))
        server.settimeout(0.2)
        serving = pool.submit(serve)
        try:
            yield queries
        finally:
            done.set()
            serving.result()


def with_resolv_conf(site: Site) -> list[str]:
    """Returns a wrapper that gives a command the resolv.conf in the site's directory."""
    script = 'mount --bind "$0" /etc/resolv.conf; exec "$@"'
    return ["unshare", "--mount", "sh", "-ec", script, site.dir + "/resolv.conf"]


def use_resolv_conf(agent: Agent) -> None:
    agent.wrapper = with_resolv_conf(agent.site)
