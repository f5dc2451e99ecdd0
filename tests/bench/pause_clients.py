"""The clients of tests/bench/application-pause. They use all paths to the primary at once."""
import collections
import itertools
import os
import random
import time

import psycopg2
import psycopg2.errorcodes

from failover_site import Commit, spawn_thread
from network import run

CLIENTS = 4  # on each path
PERIOD = 0.2  # seconds between the inserts of one client
FLOOR = "floor"  # the writers on the database hosts themselves

REGISTERED = "primary.db.service.consul"  # Patroni registers this service.
DECLARED = "master.patroni.service.consul"  # This one is defined in the agents' configuration.
PGBOUNCER = {  # docs/tutorial/patroni.md
    "dns_max_ttl": 0,
    "dns_nxdomain_ttl": 0,
    "dns_zone_check_period": 0.1,
    "server_lifetime": 60,
    "server_login_retry": 0.1,
    "server_connect_timeout": 2,
    "tcp_user_timeout": 3000,
}
TIMEOUTS = {  # docs/how-to/applications.md
    "connect_timeout": 2,
    "tcp_user_timeout": 3000,
    "keepalives_idle": 3,
    "keepalives_interval": 1,
    "keepalives_count": 3,
}
PATHS = {
    "pgbouncer-fast": (REGISTERED, PGBOUNCER),
    "pgbouncer-defaults": (REGISTERED, {}),
    "libpq-guide": (REGISTERED, TIMEOUTS | {"target_session_attrs": "read-write"}),
    "libpq-declared": (DECLARED, TIMEOUTS),  # This client does not reject a read-only server.
    "libpq-defaults": (REGISTERED, {}),
}


def longest_gap(start, times, end):
    return max(b - a for a, b in itertools.pairwise([start, *sorted(times), end]))


class Clients:
    """The writer of each commit is a pair of a path and the number of a client."""

    def __init__(self, site, paths):
        self.site, self.paths = site, paths
        self.commits, self.numbers = [], itertools.count()
        self.read_only = collections.Counter()
        self.hosts = {host.address: host for host in site.databases}
        resolv_conf = site.app.write("resolv.conf", "nameserver 127.0.0.1\n")
        run("mount", "--bind", resolv_conf, "/etc/resolv.conf")
        dnsmasq = site.app.write("dnsmasq.conf", "no-resolv\nserver=/consul/127.0.0.1#8600\n")
        site.app.start("dnsmasq", "dnsmasq", "-dC", dnsmasq, user="root")
        for host in site.databases:
            spawn_thread(self.write_locally, host)
        for port, path in enumerate(paths, 6432):
            name, settings = PATHS[path]
            if path.startswith("pgbouncer"):
                self.start_pgbouncer(path, port)
                name, settings = "127.0.0.1", {"port": port}
            phase = random.random()
            for client in range(CLIENTS):
                offset = phase + client * PERIOD / CLIENTS
                spawn_thread(self.write, (path, client), offset, {"host": name, **settings})

    def start_pgbouncer(self, path, port):
        name, settings = PATHS[path]
        settings = settings | {
            "listen_addr": "127.0.0.1",
            "listen_port": port,
            "unix_socket_dir": "",
            "auth_type": "any",
            "pool_mode": "transaction",
        }
        text = "[databases]\npostgres = host=%s user=postgres\n[pgbouncer]\n" % name
        text += "".join("%s = %s\n" % setting for setting in settings.items())
        program = os.environ.get("PGBOUNCER", "pgbouncer")
        self.site.app.start(path, program, self.site.app.write(path + ".ini", text))

    def write_locally(self, host):
        cursor = None
        while True:
            time.sleep(0.03)
            try:
                cursor = cursor or host.connect().cursor()
                cursor.execute("SELECT pg_is_in_recovery()")
                if not cursor.fetchone()[0]:
                    cursor.execute("INSERT INTO t VALUES (%s, -1)", [FLOOR])
                    self.commits.append(Commit(time.monotonic(), (FLOOR, 0), -1, host))
            except psycopg2.Error:
                cursor = None

    def write(self, writer, phase, settings):
        cursor = None
        while True:
            time.sleep(PERIOD - (time.monotonic() - phase) % PERIOD)
            try:
                if cursor is None:
                    with self.site.app.inside():
                        connection = psycopg2.connect(
                            user="postgres", sslmode="disable", gssencmode="disable", **settings
                        )
                    connection.autocommit = True
                    cursor = connection.cursor()
                cursor.execute(
                    "INSERT INTO t VALUES (%s, %s) RETURNING n, host(inet_server_addr())",
                    [writer[0], next(self.numbers)],
                )
                number, address = cursor.fetchone()
                self.commits.append(Commit(time.monotonic(), writer, number, self.hosts[address]))
            except psycopg2.Error as error:
                if error.pgcode == psycopg2.errorcodes.READ_ONLY_SQL_TRANSACTION:
                    self.read_only[writer[0]] += 1
                cursor = None

    def commits_of(self, path, since):
        return [one for one in self.commits if one.time > since and one.writer[0] == path]

    def all_write_on(self, host, since):
        writers = {one.writer for one in self.commits if one.time > since and one.host is host}
        return len(writers - {(FLOOR, 0)}) == CLIENTS * len(self.paths)

    def results(self, primary):
        """Returns the figures of each path since the fault. `primary` is the last one."""
        start, end = self.site.fault_time - 0.5, time.monotonic()
        commits = {path: self.commits_of(path, start) for path in [FLOOR, *self.paths]}
        promoted = min(one.time for one in commits[FLOOR] if one.host is primary)
        rows = set(primary.sql("TABLE t"))

        def pause(path):
            """A commit on the former primary after the promotion does not end a pause."""
            valid = (one for one in commits[path] if one.host is primary or one.time < promoted)
            return longest_gap(start, (one.time for one in valid), end)

        return {
            path: {
                "floor": round(pause(FLOOR), 2),
                "above": round(pause(path) - pause(FLOOR), 2),
                "read-only": self.read_only[path],
                "lost": sum((path, one.number) not in rows for one in commits[path]),
            }
            for path in self.paths
        }
