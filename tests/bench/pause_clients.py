"""The clients of tests/bench/application-pause. They use all paths to the primary at once."""
import collections
import itertools
import random
import time

import psycopg2
import psycopg2.errorcodes

from failover_timeline import Commit
from patroni_site import DECLARED, PGBOUNCER, REGISTERED, TIMEOUTS, spawn_thread

CLIENTS = 4  # on each path
PERIOD = 0.2  # seconds between the inserts of one client
FLOOR = "floor"  # the writers on the database hosts themselves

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
        site.app.start_dnsmasq()
        for host in site.databases:
            spawn_thread(self.write_locally, host)
        for port, path in enumerate(paths, 6432):
            name, settings = PATHS[path]
            if path.startswith("pgbouncer"):
                site.app.start_pgbouncer(name, settings, port, path)
                name, settings = "127.0.0.1", {"port": port}
            phase = random.random()
            for client in range(CLIENTS):
                offset = phase + client * PERIOD / CLIENTS
                spawn_thread(self.write, (path, client), offset, {"host": name, **settings})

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
