"""A test fleet that resembles a production deployment.

There are three servers and six hosts with a client agent. Each has its own network namespace on a
shared bridge, and programs reach their local agent at 127.0.0.1. Three hosts run Patroni,
PostgreSQL and dnsmasq. On another host, a client inserts fifty rows per second into the database
that DNS returns. The DNS response on each host is recorded ten times per second.

`binary` can be Proconsul or Consul, so that both are measured in the same way."""
import contextlib
import http.client
import select
import shutil
import socket
import subprocess
import threading
import time

import dns.exception
import dns.message
import dns.rcode
import dns.rdatatype
import psycopg2

import network
import patroni_nodes
from cluster import BINARY, DNS_PORT, HTTP_PORT, Sockets, wait_for

SERVERS, DATABASES, APPLICATIONS = 3, 3, 3
PRIMARY = "master.patroni.service.consul"
POSTGRES_PORT = 5432


class Host(network.NetworkServer):
    """The agent on one host. The lowest-numbered hosts are servers, and the rest are client
    agents."""

    def __init__(self, owner, number):
        super().__init__(owner, number)
        self.is_server = number <= owner.size
        if not self.is_server:
            self.name = "host-%d" % number

    def inside(self):
        return network.inside(self.namespace)

    def start(self):
        if self.cluster.activated and self.sockets is None:
            with self.inside():
                self.sockets = Sockets("127.0.0.1")
        super().start()

    def wipe(self):
        shutil.rmtree(self.data_dir)

    def config(self):
        config = super().config()
        config.update(
            {
                "client_addr": "127.0.0.1",
                "retry_join": [server.address for server in self.cluster.servers],
            }
        )
        if not self.is_server:
            for key in ("bootstrap_expect", "performance", "autopilot"):
                del config[key]
            config["server"] = False
        return config

    def request(self, method, path, body=None, timeout=30):
        connection = http.client.HTTPConnection("127.0.0.1", HTTP_PORT, timeout=timeout)
        with self.inside():
            connection.connect()
        try:
            connection.request(method, path, body=body)
            response = connection.getresponse()
            return response.status, response.headers, response.read()
        finally:
            connection.close()


class Database(patroni_nodes.Node):
    """Patroni and PostgreSQL on one host. Patroni talks only to that host's agent."""

    def __init__(self, group, number, host):
        super().__init__(group, number, host)
        self.address = host.address

    def config(self):
        config, group = super().config(), self.group
        config["consul"]["host"] = "127.0.0.1:%d" % HTTP_PORT
        config["postgresql"]["listen"] = "0.0.0.0:%d" % POSTGRES_PORT
        config["bootstrap"]["pg_hba"] = [
            "host all all 0.0.0.0/0 md5",
            "host replication all 0.0.0.0/0 md5",
        ]
        config["consul"]["service_check_interval"] = group.check_interval
        config["bootstrap"]["dcs"].update(group.timing)
        return config

    def start(self):
        with self.server.inside():
            super().start()

    def connect(self, seconds=3):
        with self.server.inside():
            return super().connect(seconds)

    def has_synchronous_standby(self):
        with self.server.inside():
            return super().has_synchronous_standby()


class Fleet(network.NetworkCluster):
    # Patroni's timing. The leader lock's session lives for at least half of ttl, so a host that is
    # cut off for ten seconds keeps its lock.
    timing = {"ttl": 30, "loop_wait": 2, "retry_timeout": 14}

    check_interval = "2s"

    def __init__(self, binary=BINARY, activated=True):
        """`activated` enables socket activation for the agents. Set it only if the binary supports
        that."""
        super().__init__(SERVERS, server_class=Host)
        self.binary = binary
        self.activated = activated
        self.agents = [
            Host(self, SERVERS + 1 + number) for number in range(DATABASES + APPLICATIONS)
        ]
        self.port = POSTGRES_PORT
        self.databases = [
            Database(self, number + 1, host) for number, host in enumerate(self.agents[:DATABASES])
        ]
        self.applications = self.agents[DATABASES:]
        self.helpers = []
        self.names = Names(self)
        self.inserts = Inserts(self, self.applications[0])

    # --- starting and stopping ---

    def start(self):
        super().start()
        for host in self.agents:
            host.start()
        for host in self.agents:
            wait_for("the agent of %s to know a leader" % host.name, host.leader, 60)
        for database in self.databases:
            self.start_dnsmasq(database.server)
            database.start()
        self.names.start()
        primary = self.wait_primary(180)
        self.wait_replicas(DATABASES - 1, 180)
        with primary.connect(30) as connection, connection.cursor() as cursor:
            cursor.execute("CREATE TABLE acknowledged (number int PRIMARY KEY)")
        self.names.wait(primary, 60)
        self.inserts.start()
        self.inserts.wait_progress(60)

    def start_dnsmasq(self, host):
        with host.inside():
            self.helpers.append(
                subprocess.Popen(
                    [
                        "/usr/sbin/dnsmasq",
                        "--keep-in-foreground",
                        "--conf-file=/dev/null",
                        "--no-resolv",
                        "--no-hosts",
                        "--port=53",
                        "--listen-address=127.0.0.1",
                        "--bind-interfaces",
                        "--user=root",
                        "--pid-file=",
                        "--log-facility=/dev/null",
                        "--server=/consul/127.0.0.1#%d" % DNS_PORT,
                    ]
                )
            )

    def close(self, failed=False):
        try:
            self.inserts.stop()
            self.names.stop()
            for database in self.databases:
                database.kill()
            for process in self.helpers:
                process.kill()
                process.wait(60)
            if failed:
                for database in self.databases:
                    with contextlib.suppress(OSError):
                        print(
                            "==== %s\n%s"
                            % (database.name, "\n".join(database.log().splitlines()[-40:]))
                        )
        finally:
            super().close(failed)

    # --- inspection, as in patroni_nodes.Group ---

    def primaries(self, seconds=3):
        return [
            one for one in self.databases if one.process is not None and one.is_primary(seconds)
        ]

    def wait_primary(self, seconds, other_than=None):
        def one():
            found = self.primaries()
            return found[0] if len(found) == 1 and found[0] is not other_than else None

        return wait_for("one primary", one, seconds)

    wait_replicas = patroni_nodes.Group.wait_replicas

    # --- faults ---

    def cut(self, server):
        """Silently drops the host's packets. The link stays up but is detached from the bridge."""
        network.run("ip", "-n", self.hub, "link", "set", self.link(server), "nomaster")

    def part(self, *servers, apart=True):
        """Isolates these hosts from each other, or reconnects them if `apart` is false. All other
        hosts can still reach them."""
        for server in servers:
            network.run(
                "ip",
                "netns",
                "exec",
                self.hub,
                "bridge",
                "link",
                "set",
                "dev",
                self.link(server),
                "isolated",
                "on" if apart else "off",
            )

    def mend(self, server):
        network.run("ip", "-n", self.hub, "link", "set", self.link(server), "master", "br0")


class Names:
    """Records how each host resolves the primary's name over time. Queries go through dnsmasq on
    the hosts that run it, and directly to the agent elsewhere."""

    INTERVAL = 0.1
    SILENCE = 5.0  # seconds; the default timeout of resolvers

    def __init__(self, fleet):
        self.fleet = fleet
        self.log = {}  # host -> [(time, result from that time on)]
        self.ending = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def start(self):
        self.thread.start()

    def stop(self):
        self.ending.set()
        if self.thread.ident is not None:
            self.thread.join(30)

    def run(self):
        pending = {}
        for host in self.fleet.hosts():
            with host.inside():
                sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
                through_dnsmasq = any(database.server is host for database in self.fleet.databases)
                sock.connect(("127.0.0.1", 53 if through_dnsmasq else DNS_PORT))
                sock.setblocking(False)
            pending[sock] = host
            self.log[host] = []
        number, last = 0, {host: time.monotonic() for host in pending.values()}
        while not self.ending.is_set():
            number = (number + 1) % 65536
            question = dns.message.make_query(PRIMARY, "A")
            question.id = number
            wire, start = question.to_wire(), time.monotonic()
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
                for host in hosts or self.fleet.hosts()
                if host.alive()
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
            what for host in hosts or self.fleet.hosts() for _, _, what in self.spans(host, since)
        }

    def since(self, address, hosts):
        """Returns the time at which the last of `hosts` switched to `address`. All must be
        returning it now."""
        return max(self.log[host][-1][0] for host in hosts if self.log[host][-1][1] == address)

    def other_than(self, addresses, since, until=None, hosts=None):
        """Finds the host whose DNS result was outside `addresses` for the longest total time.

        Returns (seconds, host name, description of the results)."""
        worst = (0, None, "")
        for host in hosts or self.fleet.hosts():
            spans = [span for span in self.spans(host, since, until) if span[2] not in addresses]
            total = sum(duration for _, duration, _ in spans)
            if total > worst[0]:
                worst = (
                    total,
                    host.name,
                    ", ".join("%.1f s at %.1f: %s" % (span[1], span[0], span[2]) for span in spans),
                )
        return worst


class Inserts(patroni_nodes.Inserter):
    """Inserts rows into the primary, whose address it gets from the local agent's DNS. It resolves
    the name again whenever the connection breaks."""

    TIMEOUT_MS = 3000

    def __init__(self, fleet, host):
        super().__init__(fleet)
        self.host = host
        self.fleet = fleet

    def stop(self):
        self.ending.set()
        if self.thread.ident is not None:
            self.thread.join(30)

    def resolve(self):
        with self.host.inside(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.settimeout(1)
            sock.connect(("127.0.0.1", DNS_PORT))
            sock.send(dns.message.make_query(PRIMARY, "A").to_wire())
            return Names.receive(sock)

    def connect(self):
        address = self.resolve()
        if not address[0].isdigit():
            raise OSError("DNS names " + address)
        with self.host.inside():
            connection = psycopg2.connect(
                hostaddr=address.split()[0],
                port=POSTGRES_PORT,
                user=patroni_nodes.USER,
                password=patroni_nodes.PASSWORD,
                dbname="postgres",
                connect_timeout=2,
                tcp_user_timeout=self.TIMEOUT_MS,
                options="-c statement_timeout=%d" % self.TIMEOUT_MS,
            )
        connection.autocommit = True
        return connection

    def longest_gap(self, since, until=None):
        """Returns the longest time without an acknowledged insert, in seconds."""
        until = until or time.monotonic()
        times = [when for _, when in self.acknowledged if since <= when <= until]
        return max(end - start for start, end in zip([since] + times, times + [until]))
