"""The clients of tests/bench/application-pause. They use all paths to the primary at once."""
import collections
import itertools
import random
import time

from harness.database import PGBOUNCER, TIMEOUTS, Inserter, connect, start_dnsmasq, start_pgbouncer
from harness.topics.deployment import DECLARED, REGISTERED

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


class FloorInserter(Inserter):
    """Stays connected to a standby, and writes as soon as it has been promoted."""

    def insert(self):
        self.cursor.execute("SELECT pg_is_in_recovery()")
        if not self.cursor.fetchone()[0]:
            super().insert()


class Clients:
    """The writer of each commit is a pair of a path and the number of a client."""

    def __init__(self, site, paths):
        self.site, self.paths = site, paths
        self.commits, self.writers = [], collections.defaultdict(list)
        start_dnsmasq(site.app.host)
        for member in site.databases:
            self.start(FloorInserter, (FLOOR, 0), member.connect, lambda: 0.03)
        for port, path in enumerate(paths, 6432):
            name, settings = PATHS[path]
            if path.startswith("pgbouncer"):
                start_pgbouncer(site.app.host, name, 5432, settings | {"listen_port": port}, path)
                name, settings = "127.0.0.1", {"port": port}
            phase = random.random()
            for client in range(CLIENTS):
                offset = phase + client * PERIOD / CLIENTS
                self.start_client((path, client), offset, name, settings)

    def start_client(self, label, phase, name, settings):
        settings = {"sslmode": "disable", "connect_timeout": None} | settings
        self.start(
            Inserter,
            label,
            lambda: connect(self.site.app.host, name, **settings),
            lambda: PERIOD - (time.monotonic() - phase) % PERIOD,
        )

    def start(self, kind, label, connect, pause):
        writer = kind(self.site.databases, connect, label, pause, backoff=0, commits=self.commits)
        self.writers[label[0]].append(writer)
        writer.start()

    def commits_of(self, path, since):
        return [one for one in self.commits if one.time > since and one.writer[0] == path]

    def all_write_on(self, member, since):
        writers = {one.writer for one in self.commits if one.time > since and one.member is member}
        return len(writers - {(FLOOR, 0)}) == CLIENTS * len(self.paths)

    def results(self, primary):
        """Returns the figures of each path since the fault. `primary` is the last one."""
        start, end = self.site.fault_time - 0.5, time.monotonic()
        commits = {path: self.commits_of(path, start) for path in [FLOOR, *self.paths]}
        promoted = min(one.time for one in commits[FLOOR] if one.member is primary)

        def pause(path):
            """A commit on the former primary after the promotion does not end a pause."""
            valid = (one for one in commits[path] if one.member is primary or one.time < promoted)
            return longest_gap(start, (one.time for one in valid), end)

        return {
            path: {
                "floor": round(pause(FLOOR), 2),
                "above": round(pause(path) - pause(FLOOR), 2),
                "read-only": sum(writer.refusals for writer in self.writers[path]),
                "lost": len(primary.lacks(commits[path])),
            }
            for path in self.paths
        }
