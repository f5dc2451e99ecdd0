"""Runs docs/how-to/point-in-time.md with real Patroni and pgBackRest, on a generated site with the
fence. The guide's blocks run as written, apart from the time and PostgreSQL's version."""
import concurrent.futures
import contextlib
import os
import pathlib
import re
import shutil
import threading
import uuid

import pytest

from harness import blocks, database, wait_for
from harness.topics.guides import lookup
from harness.topics.runbook_site import DATABASES, PATRONICTL, RunbookSite, ids_in

pytestmark = pytest.mark.deep

GUIDE = blocks("how-to/point-in-time.md")
NAMES = ("master.shop", "replica.shop", "db-replica", "shop")
RESTORED, REBUILT, STRAY = DATABASES
PRICES = 100  # The operator's mistake deletes these rows.


class Clients:
    """Looks every name up, reads from each address, and writes through PgBouncer and at the
    primary's first address. The test says what they must not find at present."""

    def __init__(self, site):
        self.app = site.hosts["app-21"]
        self.members = {site.hosts[name].address: name for name in DATABASES}
        self.remembered = site.hosts[RESTORED].address
        self.unnamed = set()  # No name may lead to these members.
        self.closed = False  # No client may reach the primary.
        self.recovered = False  # No name may lead to the result of the mistake.
        self.written, self.wrong, self.rounds = [], [], {}
        self.done = threading.Event()

    def named(self, name):
        with self.app.inside():
            found = lookup("127.0.0.1", name + ".service.consul", 1)
        return sorted(self.members[one] for one in found) if isinstance(found, list) else []

    def query(self, statement, address, **options):
        """Returns the first row, or None after an error."""
        options |= {"password": "PASSWORD", "connect_timeout": 2}
        with contextlib.suppress(*database.EXPECTED):
            with contextlib.closing(database.connect(self.app, address, **options)) as connection:
                cursor = connection.cursor()
                cursor.execute(statement)
                return cursor.fetchone()
        return None

    def look(self):
        for name in NAMES:
            # A member counts if it was forbidden both before and after the lookup.
            if found := self.unnamed & set(self.named(name)) & self.unnamed:
                self.wrong.append("%s leads to %s" % (name, found))

    def read(self):
        recovered = self.recovered
        named = {member for name in NAMES for member in self.named(name)}
        for address, member in self.members.items():
            if member in named and self.query("SELECT count(*) FROM prices", address) == (0,):
                if recovered:
                    self.wrong.append("a reader has seen the abandoned data on " + member)

    def _write(self, address, **options):
        closed, order = self.closed, str(uuid.uuid4())
        if closed and self.query("SELECT 1", address, **options) and self.closed:
            self.wrong.append("a client has reached the primary through " + address)
        if self.query("INSERT INTO orders VALUES ('%s') RETURNING id" % order, address, **options):
            self.written.append(order)

    def write_pooled(self):
        self._write("127.0.0.1", port=6432, dbname="shop")

    def write_directly(self):
        self._write(self.remembered)

    def _repeat(self, step, pause):
        while not self.done.wait(pause):
            step()
            self.rounds[step] += 1

    def wait_rounds(self):
        """Waits until each client has begun and ended a further attempt."""
        before = dict(self.rounds)
        wait_for("the clients", lambda: all(self.rounds[s] > n + 1 for s, n in before.items()), 120)
        assert not self.wrong

    @contextlib.contextmanager
    def running(self):
        pauses = {self.look: 0.05, self.read: 1, self.write_pooled: 1, self.write_directly: 1}
        self.rounds = dict.fromkeys(pauses, 0)
        with concurrent.futures.ThreadPoolExecutor(len(pauses)) as pool:
            futures = [pool.submit(self._repeat, *item) for item in pauses.items()]
            try:
                yield self
            finally:
                self.done.set()
                for future in futures:
                    future.result()
        assert not self.wrong


def follow(site, host, block, target=None):
    script = GUIDE["variables"].replace("/usr/lib/postgresql/15/bin", database.pg_bin())
    script += GUIDE[block]
    if target:
        script = re.sub("--target='.*?'", "--target='%s'" % target, script)
    return site.run(host, script)


def set_up_pgbackrest(site):
    assert shutil.which("pgbackrest"), "this test needs the package pgbackrest"
    repository = pathlib.Path(site.site.dir, "repository")
    repository.mkdir()
    shutil.chown(repository, "postgres", "postgres")
    for host in DATABASES:
        site.run(host, "cat >/etc/pgbackrest.conf", stdin=GUIDE["pgbackrest.conf"])
        site.run(
            host, "mkdir /var/lib/pgbackrest; mount --bind %s /var/lib/pgbackrest" % repository
        )
    follow(site, RESTORED, "archive")
    site.wait_output(RESTORED, PATRONICTL + "list -f json", r"(?s)(Pending restart\": \"\*.*){3}")
    follow(site, RESTORED, "restart")
    site.wait_healthy()
    follow(site, RESTORED, "backup")


@pytest.fixture(name="site")
def start_site():
    site, failed = RunbookSite(os.environ.get("PATRONI_PATH", ""), fenced=True), True
    try:
        site.start()
        site.sql(RESTORED, "CREATE TABLE prices AS SELECT generate_series(1, %d)" % PRICES)
        set_up_pgbackrest(site)
        yield site
        failed = False
    finally:
        site.close(failed)


def switch_over(site):
    """Makes db-12 the primary. For that, it must be the synchronous standby."""
    site.run(
        STRAY, "echo 'tags: {nosync: true}' >>/etc/patroni/config.yml; systemctl reload patroni"
    )
    command = PATRONICTL + "switchover --force --candidate " + REBUILT
    site.wait_output(RESTORED, command, "Successfully switched over")
    site.wait_healthy()


def local(site, query):
    return site.run(RESTORED, "cd /; runuser -u postgres -- psql -XAtc '%s'" % query).strip()


def make_mistake(site, clients):
    """Returns the time before the mistake, the orders until then, and the time after it."""
    clients.wait_rounds()
    kept = set(clients.written)
    before = site.sql(RESTORED, "SELECT now()")
    site.sql(RESTORED, "DELETE FROM prices")
    site.wait_output(STRAY, "psql -h 127.0.0.1 -U postgres -Atc 'TABLE prices' | wc -l", "^0")
    after = site.sql(RESTORED, "SELECT now()")
    site.insert(RESTORED, 1)
    return before, kept, after


def restore(site, clients, target):
    follow(site, RESTORED, "restore", target)
    follow(site, RESTORED, "wait-target")
    clients.wait_rounds()
    return int(local(site, "SELECT count(*) FROM prices"))


def wait_passing_but_omitted(site, clients):
    """The status lists only a replica that a name would return without the rule."""
    reason = "db-13 has not been current since \\S+ it is on a timeline that a recovery"
    site.wait_output("app-21", "proconsul status shop", reason.replace(" ", r"\s+"))
    clients.wait_rounds()
    assert site.sql(STRAY, "SELECT count(*) FROM prices") == "0"
    assert [clients.named(name) for name in NAMES] == [[RESTORED], [], [], [RESTORED]]


@pytest.mark.parametrize("stray", ["away", "forgotten"])
def test_nobody_reaches_the_unchecked_primary_or_the_abandoned_timeline(site, stray):
    """The replica db-13 misses the recovery. If it is only forgotten, the cluster has also switched
    over since the mistake, and the first restore goes too far."""
    with Clients(site).running() as clients:
        target, kept, too_late = make_mistake(site, clients)
        primary, replica = RESTORED, REBUILT
        if stray == "away":
            site.hosts[STRAY].cut()
        else:
            primary, replica = replica, primary
            switch_over(site)
        # Without a path to the primary, Patroni cannot rewind the replica before DNS is examined.
        rule = "ip daddr %s tcp dport 5432 reject" % clients.remembered
        site.hosts[STRAY].filter(rule, table="rewind", hook="output")

        assert "full backup" in follow(site, primary, "check-archive")
        follow(site, primary, "pause")
        for host in (primary, replica):
            follow(site, host, "stop")
        clients.closed = True
        follow(site, "app-21", "wait-withdrawn")
        for host in (primary, replica):
            follow(site, host, "set-aside")
        wait_for("no name", lambda: RESTORED not in clients.named("shop"), 120)
        clients.unnamed = {RESTORED}
        if stray == "forgotten":
            assert restore(site, clients, too_late) == 0
            follow(site, RESTORED, "stop")
        assert restore(site, clients, target) == PRICES

        clients.unnamed = set()
        follow(site, RESTORED, "take-over")
        clients.unnamed, clients.recovered = {STRAY}, True
        clients.wait_rounds()
        clients.closed, clients.written = False, []
        follow(site, RESTORED, "open")
        wait_for("a write", lambda: site.try_write() == "", 120)
        site.hosts[STRAY].reconnect()
        wait_passing_but_omitted(site, clients)

        follow(site, REBUILT, "start-replica")
        wait_for("a replica", lambda: clients.named("db-replica") == [REBUILT], 180)
        follow(site, STRAY, "set-aside")
        clients.unnamed = set()
        site.hosts[STRAY].filter(table="rewind", hook="output")
        follow(site, STRAY, "start-replica")
        follow(site, RESTORED, "backup")
        follow(site, RESTORED, "check")
        site.wait_healthy()

        # The recovered cluster has its fence, and an ordinary change of primary abandons nothing.
        site.wait_output(RESTORED, "proconsul status shop", r"Fence: +fenced")
        switch_over(site)
        assert "abandoned" not in site.run("app-21", "proconsul status shop")
    (primary,) = site.primaries()
    assert kept and clients.written
    assert kept | set(clients.written) <= ids_in(site.sql(primary, "SELECT id FROM orders"))
    assert site.rows_missing_on(primary) == site.committed, "a later commit has survived"


def test_giving_up_returns_to_the_old_data(site):
    target = site.sql(RESTORED, "SELECT now()")
    site.insert(RESTORED, 10)
    follow(site, RESTORED, "check-archive")
    follow(site, RESTORED, "pause")
    for block in ("stop", "set-aside"):
        for host in DATABASES:
            follow(site, host, block)
    for block in ("restore", "wait-target", "stop"):
        follow(site, RESTORED, block, target)
    for host in DATABASES:
        follow(site, host, "put-back")
    with pytest.raises(AssertionError):
        follow(site, REBUILT, "give-up")
    follow(site, RESTORED, "give-up")
    for host in (REBUILT, STRAY):
        follow(site, host, "start-replica")
    site.wait_healthy()
    assert not site.harm()
