"""A Deployment with the observers that the scenarios of outages.py need.

On the application host, a client inserts fifty rows per second into the database that DNS returns.
The DNS response on each host is recorded ten times per second."""
import select
import socket
import time
from collections.abc import Container, Iterator
from typing import Any

import dns.exception
import dns.message
import dns.rcode
import dns.rdatatype

from harness import database
from harness.agent import DNS_PORT, Config
from harness.host import Host
from harness.patroni import Member
from harness.topics.deployment import REGISTERED, Deployment, dns_query, spawn_thread
from harness.topics.isolation import Job
from harness.waiting import wait_for


class Fleet(Deployment):
    def __init__(self, job: Job, timing: Config) -> None:
        super().__init__(job, {"synchronous_mode": True} | timing)
        self.site.extra["autopilot"] = {"cleanup_dead_servers": False}
        self.socket_activation = job["product"] == "proconsul"
        self.names, self.inserts = Names(self), database.Inserter(self.databases, self.connect)

    def connect(self) -> Any:
        return database.connect(self.app.host, self.resolve()[0].address, **database.TIMEOUTS)

    def start(self) -> None:
        self.start_agents()
        for member in self.databases:
            database.start_dnsmasq(member.host)
        self.start_databases(self.databases[0])
        spawn_thread(self.names.run)
        self.inserts.start()

    def hosts_except(self, *omitted: Host) -> list[Host]:
        return [host for host in self.hosts if host not in omitted]


class Names:
    """Records how each host resolves the primary's name over time. Queries go through dnsmasq on
    the hosts that run it, and directly to the agent elsewhere."""

    INTERVAL = 0.1
    SILENCE = 5.0  # seconds; the default timeout of resolvers

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        # Each entry has a time, and the result from that time on.
        self.log: dict[Host, list[tuple[float, str]]] = {host: [] for host in fleet.hosts}

    def run(self) -> None:
        pending = {}
        for host in self.fleet.hosts:
            with host.inside():
                sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
                sock.connect(("127.0.0.1", 53 if host.runs("dnsmasq") else DNS_PORT))
                sock.setblocking(False)
            pending[sock] = host
        number, last = 0, {host: time.monotonic() for host in pending.values()}
        while True:
            number = (number + 1) % 65536
            wire, start = dns_query(REGISTERED, number), time.monotonic()
            for sock, host in pending.items():
                try:
                    sock.send(wire)
                except OSError:  # The previous query was refused (ICMP port unreachable).
                    self.note(host, start, "refused")
                    last[host] = start
            while (left := start + self.INTERVAL - time.monotonic()) > 0:
                for sock in select.select(list(pending), [], [], left)[0]:
                    host = pending[sock]
                    last[host] = time.monotonic()
                    self.note(host, start, self.receive(sock))
            for host, heard in last.items():
                if start - heard > self.SILENCE:
                    self.note(host, heard, "silent")

    @staticmethod
    def receive(sock: socket.socket) -> str:
        try:
            response = dns.message.from_wire(sock.recv(4096))
        except OSError:
            return "refused"
        except dns.exception.DNSException as error:
            return "unreadable: %s" % error
        rrsets = [rrset for rrset in response.answer if rrset.rdtype == dns.rdatatype.A]
        if rrsets:
            return " ".join(sorted(record.address for rrset in rrsets for record in rrset))
        if response.rcode() in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
            return "nobody"
        return dns.rcode.to_text(response.rcode())

    def note(self, host: Host, when: float, what: str) -> None:
        log = self.log[host]
        if not log or log[-1][1] != what:
            log.append((when, what))

    # --- inspection ---

    def wait(self, member: Member, seconds: float) -> None:
        """Waits until DNS returns only this member on every host whose agent is running."""

        def agreed() -> bool:
            logs = [log for host, log in self.log.items() if host.runs("agent")]
            return all(log and log[-1][1] == member.address for log in logs)

        wait_for("DNS to name %s everywhere" % member.address, agreed, seconds)

    def spans(self, host: Host, since: float) -> Iterator[tuple[float, float, str]]:
        """Yields (seconds after `since`, duration, result) for each period with a constant DNS
        result."""
        until = time.monotonic()
        log = self.log[host] + [(until, "")]
        for (start, what), (end, _) in zip(log, log[1:]):
            start, end = max(start, since), min(end, until)
            if start < end:
                yield start - since, end - start, what

    def reported(self, since: float, hosts: list[Host] | None = None) -> set[str]:
        """Returns the set of DNS results that the hosts have seen since the given time."""
        return {
            what for host in hosts or self.fleet.hosts for _, _, what in self.spans(host, since)
        }

    def since(self, address: str, hosts: list[Host]) -> float:
        """Returns the time at which the last of `hosts` switched to `address`. All must be
        returning it now."""
        return max(self.log[host][-1][0] for host in hosts if self.log[host][-1][1] == address)

    def other_than(
        self, addresses: Container[str], since: float, hosts: list[Host] | None
    ) -> tuple[float, str, str]:
        """Finds the host whose DNS result was outside `addresses` for the longest total time.

        Returns (seconds, host name, description of the results)."""
        worst = (0.0, "", "")
        for host in hosts or self.fleet.hosts:
            spans = [span for span in self.spans(host, since) if span[2] not in addresses]
            total = sum(duration for _, duration, _ in spans)
            if total > worst[0]:
                texts = ("%.1f s at %.1f: %s" % (span[1], span[0], span[2]) for span in spans)
                worst = (total, host.name, ", ".join(texts))
        return worst
