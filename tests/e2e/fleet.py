"""A site (patroni_site.py) with the observers that the scenarios of outages.py need.

On the application host, a client inserts fifty rows per second into the database that DNS returns.
The DNS response on each host is recorded ten times per second."""
import select
import socket
import time

import dns.exception
import dns.message
import dns.rcode
import dns.rdatatype

import site_config
from cluster import DNS_PORT, wait_for
from patroni_host import TIMEOUTS, Inserter
from patroni_site import REGISTERED, Site, dns_query, require, spawn_thread


class Fleet(Site):
    def __init__(self, job, timing):
        super().__init__(job, {"synchronous_mode": True} | timing)
        site_config.unsecured(self)
        for server in self.servers:
            server.agent_settings["autopilot"] = {"cleanup_dead_servers": False}
        self.socket_activation = job["product"] == "proconsul"
        self.agents = self.databases + [self.app]
        self.names, self.inserts = Names(self), Inserter(self.databases, self.connect)

    def connect(self):
        return self.app.connect(self.app.resolve()[0].address, **TIMEOUTS)

    def start(self):
        self.start_agents()
        for host in self.databases:
            host.start_dnsmasq()
        self.start_databases(self.databases[0])
        spawn_thread(self.names.run)
        self.inserts.start()

    def wait_primary(self):
        """Waits until exactly one database is writable, and returns its host."""

        def only_primary():
            found = [host for host in self.databases if host.is_primary()]
            return len(found) == 1 and found[0]

        return require("one primary", only_primary)


class Names:
    """Records how each host resolves the primary's name over time. Queries go through dnsmasq on
    the hosts that run it, and directly to the agent elsewhere."""

    INTERVAL = 0.1
    SILENCE = 5.0  # seconds; the default timeout of resolvers

    def __init__(self, fleet):
        self.fleet = fleet
        self.log = {host: [] for host in fleet.hosts}  # [(time, result from that time on)]

    def run(self):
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
    def receive(sock):
        try:
            response = dns.message.from_wire(sock.recv(4096))
        except OSError:
            return "refused"
        except dns.exception.DNSException as error:
            return "unreadable: %s" % error
        found = sorted(
            record.address
            for rrset in response.answer
            if rrset.rdtype == dns.rdatatype.A
            for record in rrset
        )
        return " ".join(found) or (
            "nobody"
            if response.rcode() in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN)
            else dns.rcode.to_text(response.rcode())
        )

    def note(self, host, when, what):
        log = self.log[host]
        if not log or log[-1][1] != what:
            log.append((when, what))

    # --- inspection ---

    def now(self):
        return {host: log[-1][1] if log else None for host, log in self.log.items()}

    def wait(self, database, seconds, hosts=None):
        """Waits until DNS returns only this database on every host whose agent is running."""

        def agreed():
            now = self.now()
            return all(
                now.get(host) == database.address
                for host in hosts or self.fleet.hosts
                if host.runs("agent")
            )

        wait_for("DNS to name %s everywhere" % database.address, agreed, seconds)

    def spans(self, host, since, until=None):
        """Yields (seconds after `since`, duration, result) for each period with a constant DNS
        result."""
        until = until or time.monotonic()
        log = self.log[host] + [(until, None)]
        for (start, what), (end, _) in zip(log, log[1:]):
            start, end = max(start, since), min(end, until)
            if start < end:
                yield start - since, end - start, what

    def reported(self, since, hosts=None):
        """Returns the set of DNS results that the hosts have seen since the given time."""
        return {
            what for host in hosts or self.fleet.hosts for _, _, what in self.spans(host, since)
        }

    def since(self, address, hosts):
        """Returns the time at which the last of `hosts` switched to `address`. All must be
        returning it now."""
        return max(self.log[host][-1][0] for host in hosts if self.log[host][-1][1] == address)

    def other_than(self, addresses, since, until=None, hosts=None):
        """Finds the host whose DNS result was outside `addresses` for the longest total time.

        Returns (seconds, host name, description of the results)."""
        worst = (0, None, "")
        for host in hosts or self.fleet.hosts:
            spans = [span for span in self.spans(host, since, until) if span[2] not in addresses]
            total = sum(duration for _, duration, _ in spans)
            if total > worst[0]:
                worst = (
                    total,
                    host.name,
                    ", ".join("%.1f s at %.1f: %s" % (span[1], span[0], span[2]) for span in spans),
                )
        return worst
