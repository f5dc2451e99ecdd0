"""The clients of PostgreSQL: connections, dnsmasq, PgBouncer, and a writer that finds lost rows."""
import http.client
import itertools
import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, NamedTuple

import psycopg2
import psycopg2.errors

from .host import Host, run_as_owner
from .waiting import wait_for

if TYPE_CHECKING:
    from .patroni import Member

# These errors occur while a database or an agent is down.
EXPECTED = (OSError, LookupError, ValueError, http.client.HTTPException, psycopg2.Error)
PASSWORD = "secret"
CREATE_TABLE = "CREATE TABLE t (writer text, n int)"
INSERT = """INSERT INTO t VALUES (%s, %s)
RETURNING current_setting('listen_addresses'), current_setting('synchronous_standby_names')"""

# These are the settings of `proconsul site create`. Consul and older releases need them too.
DNSMASQ = "listen-address=127.0.0.1\nbind-interfaces\nserver=/consul/127.0.0.1#8600\n"
PGBOUNCER = {
    "dns_max_ttl": 0,
    "dns_nxdomain_ttl": 0,
    "dns_zone_check_period": 0.1,
    "server_fast_close": 1,
    "server_lifetime": 60,
    "server_login_retry": 0.1,
    "server_connect_timeout": 2,
    "tcp_user_timeout": 5000,
    "tcp_keepidle": 1,
    "tcp_keepintvl": 1,
}
RECOMMENDED = {  # docs/how-to/patroni-settings.md
    "failsafe_mode": True,
    "ttl": 40,
    "retry_timeout": 10,
    "loop_wait": 3,
    "postgresql": {"parameters": {"wal_sender_timeout": "5s"}},
}
GENERATED_DELAY = 19  # proconsul.early_failover in a new cluster
TIMEOUTS = {  # docs/how-to/applications.md
    "connect_timeout": 2,
    "tcp_user_timeout": 5000,
    "keepalives_idle": 1,
    "keepalives_interval": 1,
    "keepalives_count": 4,
}


class Commit(NamedTuple):
    time: float
    writer: Any
    number: int
    member: "Member"
    standbys: str  # synchronous_standby_names
    waited: bool  # whether a standby has confirmed


def pg_bin() -> str:
    base = "/usr/lib/postgresql"
    if not os.path.isdir(base):  # Only Debian keeps the server's programs out of the PATH.
        return subprocess.check_output(["pg_config", "--bindir"], text=True).strip()
    return os.path.join(base, sorted(os.listdir(base), key=float)[-1], "bin")


def connect(host: Host, address: str, **options: Any) -> Any:
    """Connects from `host` to the database at `address`. The `options` are those of libpq."""
    defaults = {"user": "postgres", "password": PASSWORD, "connect_timeout": 2}
    with host.inside():
        connection = psycopg2.connect(host=address, gssencmode="disable", **(defaults | options))
    connection.autocommit = True
    return connection


def start_dnsmasq(host: Host, config: str = DNSMASQ) -> None:
    options = ["-kC", host.write("dnsmasq.conf", config), "--pid-file=", "--log-facility=-"]
    host.start("dnsmasq", "/usr/sbin/dnsmasq", *options)


def start_pgbouncer(host: Host, name: str, port: int, settings: dict[str, Any]) -> None:
    """Starts a pool for the database with the DNS name `name` and this port."""
    defaults = {
        "listen_addr": "127.0.0.1",
        "listen_port": 6432,
        "unix_socket_dir": "",
        "auth_type": "any",
    }
    target = "host=%s port=%d user=postgres password=%s" % (name, port, PASSWORD)
    text = "[databases]\npostgres = %s\n[pgbouncer]\n" % target
    text += "".join("%s = %s\n" % setting for setting in (defaults | settings).items())
    command = [os.environ.get("PGBOUNCER", "pgbouncer"), host.write("pgbouncer.ini", text)]
    host.start("pgbouncer", *command, **run_as_owner(host.directory))


class Inserter(threading.Thread):
    """Inserts rows through `connect()`, which leads to one of `members`, and reconnects after an
    error. It appends each acknowledged row to `commits`, which writers can share. It sleeps for
    `pause()` seconds before each attempt, and for `backoff` seconds more after an error. A `with`
    block starts it, waits for its first rows, and stops it."""

    numbers = itertools.count()  # unique among all writers

    def __init__(
        self,
        members: Iterable["Member"],
        connect: Callable[[], Any],
        label: Any = "app",
        pause: Callable[[], float] = lambda: 0.02,
        backoff: float = 0.08,
        commits: list[Commit] | None = None,
    ) -> None:
        super().__init__(daemon=True)
        self.members = {member.address: member for member in members}
        self.connect, self.label, self.pause, self.backoff = connect, label, pause, backoff
        self.commits = [] if commits is None else commits
        self.errors = 0
        self.cursor: Any = None
        self.ending = threading.Event()

    def __enter__(self) -> "Inserter":
        self.start()
        self.wait_progress()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def run(self) -> None:
        while not self.ending.wait(self.pause()):
            try:
                self.cursor = self.cursor or self.connect().cursor()
                self.insert()
            except EXPECTED as error:
                self.errors += 1
                if isinstance(error, psycopg2.errors.ReadOnlySqlTransaction):
                    self.refused()
                else:
                    self.cursor = None
                time.sleep(self.backoff)
        self.cursor = None

    def insert(self) -> None:
        number, notices = next(self.numbers), self.cursor.connection.notices
        self.cursor.execute(INSERT, (str(self.label), number))
        address, standbys = self.cursor.fetchone()
        # PostgreSQL warns if it acknowledges a commit without the standby's confirmation.
        member, waited = self.members[address], bool(standbys) and not notices
        notices.clear()
        self.commits.append(Commit(time.monotonic(), self.label, number, member, standbys, waited))

    def refused(self) -> None:
        """Handles an insert that has reached a read-only server."""
        self.cursor = None

    def stop(self) -> None:
        self.ending.set()
        self.join(30)

    def wait_progress(self, seconds: float = 180) -> None:
        """Waits until an insert that starts after this call is acknowledged."""
        before = len(self.commits)
        wait_for("an acknowledged insert", lambda: len(self.commits) > before + 1, seconds)

    def check(self, primary: "Member") -> None:
        lost = [commit.number for commit in primary.lacks(self.commits)]
        assert not lost, "acknowledged inserts are lost: %r" % lost[:10]
        print("%d inserts acknowledged, %d failed, none lost" % (len(self.commits), self.errors))

    def longest_gap(self, since: float) -> float:
        """Returns the longest time without an acknowledged insert, in seconds."""
        times = [commit.time for commit in self.commits if commit.time >= since]
        return max(b - a for a, b in itertools.pairwise([since, *times, time.monotonic()]))
