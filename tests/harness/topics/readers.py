"""A real Patroni cluster with a writer and a reader, for the tests and the benchmark about readers.

The age of a read is the time since the first acknowledged commit that the read does not see. A
replica of an idle primary therefore has the age 0."""
import bisect
import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import dns.exception
import dns.message
import dns.query

from harness import database
from harness.agent import Config
from harness.patroni import MASTER_NAME, Member, PatroniCluster, require
from harness.site import Site
from harness.waiting import setting_up, wait_for

REPLICAS = "replica.patroni.service.consul"
DB_REPLICA = "db-replica.service.consul"
QUICK = {"ttl": 20, "loop_wait": 2, "retry_timeout": 9}
DEFAULTS = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}
WRITE = "INSERT INTO t SELECT 'w', %s FROM pg_logical_emit_message(true, 'w', repeat('x', %s))"
# Each step writes about 25 kB of WAL, and then sleeps.
LOAD = """INSERT INTO bulk
SELECT repeat('x', 500) || pg_sleep(CASE WHEN g % 50 = 0 THEN 0.05 ELSE 0 END)
FROM generate_series(1, 1000000) g"""
READ_AGE_MAX_S = 3  # A member that has not responded for this long counts as failing.

Services = Callable[[str], list[Config]]


def file_service(
    name: str, address: str, path: str, port: int = 5432, interval: str = "5s", mode: str = ""
) -> Config:
    """Returns the definition of a service whose check calls Patroni's REST API. `mode` is the value
    of patroni-readers."""
    check = {"http": "http://%s:8008%s" % (address, path), "interval": interval}
    service = {"name": name, "id": "%s-%d" % (name, port), "port": port, "check": check}
    if mode:
        service["meta"] = {"patroni-readers": mode}
    return service


class Readers:
    """`services(address)` returns the services that each database host defines in its file. The
    `settings` are added to Patroni's dynamic configuration."""

    def __init__(
        self, site: Site, replicas: int, services: Services, check_interval: str, settings: Config
    ) -> None:
        self.site, self.server = site, site.servers[0]
        agents = [site.add_agent() for _ in range(replicas + 1)]
        for agent in agents:
            agent.extra["services"] = services(agent.address)
            agent.start()
        self.app = site.start_agent()
        site.settle()
        self.cluster = PatroniCluster(site, agents, pgbouncer=False, app=self.app.host)
        self.members = self.cluster.members
        self.names = {member.address: member.name for member in self.members}
        for member in self.members:
            member.consul_settings["service_check_interval"] = check_interval
            member.dcs_settings |= {"synchronous_mode": False, "failsafe_mode": True} | settings
            # A primary may publish the WAL that diverge() loses, which would prevent the failover.
            member.dcs_settings["maximum_lag_on_failover"] = 1 << 30
            member.dcs_settings["postgresql"]["parameters"] |= {
                "max_standby_streaming_delay": -1,
                "fsync": "off",
            }
            member.postgresql_settings |= {
                "use_pg_rewind": False,
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
            }
        # The bytes of WAL that each of four commits a second adds. None stops the writer.
        self.padding: int | None = 0
        self.commit_pause_s = 0.0  # an additional pause after each commit
        self.numbers: list[int] = []  # of the acknowledged commits
        self.times: list[float] = []
        self.reads: dict[str, tuple[float, int, bool]] = {}  # the last read on each member
        self.ending = threading.Event()

    def start(self) -> None:
        first, *others = self.members
        first.start()
        require("a primary", lambda: first.is_primary() and self.cluster.holder())
        first.sql(database.CREATE_TABLE + "; CREATE TABLE locked (n int)")
        for member in others:
            member.start()
        self.repeat(self._writer())
        for member in self.members:
            self.repeat(self._reader(member))
        require("the replicas", lambda: len(self.named()) == len(others) and self.cluster.healthy())
        require("the first commits", lambda: self.numbers)

    def repeat(self, steps: Iterator[None], seconds: float = 0.25) -> None:
        """Advances `steps` in a thread until the site ends."""

        def run() -> None:
            while not self.ending.wait(seconds):
                next(steps)

        threading.Thread(target=run, daemon=True).start()

    def _connect(self, address: str) -> Any:
        return database.connect(self.app.host, address, **database.TIMEOUTS).cursor()

    def _writer(self) -> Iterator[None]:
        cursor, number = None, 0
        while True:
            number += 1
            try:
                if self.padding is not None:
                    cursor = cursor or self._connect(self.app.addresses(MASTER_NAME)[0])
                    cursor.execute(WRITE, (number, self.padding))
                    self.times.append(time.monotonic())
                    self.numbers.append(number)
                    time.sleep(self.commit_pause_s)
            except (*database.EXPECTED, IndexError, dns.exception.DNSException):
                cursor = None
            yield

    def _reader(self, member: Member) -> Iterator[None]:
        cursor = None
        while True:
            try:
                cursor = cursor or self._connect(member.address)
                cursor.execute("SELECT coalesce(max(n), 0), pg_is_in_recovery() FROM t")
                number, is_replica = cursor.fetchone()
                self.reads[member.name] = time.monotonic(), number, is_replica
            except database.EXPECTED:
                cursor = None
                self.reads.pop(member.name, None)
            yield

    def read(self, name: str) -> tuple[float, bool] | None:
        """Returns the age of a read on a member in seconds, and whether the member is a replica.
        Returns None if reads on it fail."""
        when, number, is_replica = self.reads.get(name, (0, 0, False))
        if time.monotonic() - when > READ_AGE_MAX_S:
            return None
        missing = bisect.bisect_right(self.numbers, number)
        if missing == len(self.numbers):
            return 0, is_replica
        return max(0, round(when - self.times[missing], 1)), is_replica

    def named(self, name: str = REPLICAS) -> list[str]:
        """Returns the members that the application's agent gives for a name."""
        address, port = self.app.endpoint("dns")
        # A response over UDP has at most three addresses.
        with self.app.as_client():
            response = dns.query.tcp(dns.message.make_query(name, "A"), address, 3, port)
        return sorted({self.names[one.to_text()] for found in response.answer for one in found})

    def wait_named(self, members: Iterable[Member], *names: str) -> None:
        """Waits until each of the names leads to exactly these members."""
        wanted = sorted(member.name for member in members)
        wait_for(
            "%s under %s" % (wanted, names),
            lambda: all(self.named(name) == wanted for name in names),
            120,
            (dns.exception.Timeout,),
            interval=0.5,
        )

    def roles(self) -> list[Member]:
        """Returns the primary, and then the replicas."""
        primary = require("a holder of the lock", self.cluster.holder)
        return [primary, *(member for member in self.members if member is not primary)]

    @contextlib.contextmanager
    def bulk_load(self) -> Iterator[None]:
        """Runs one long INSERT, which writes about 500 kB of WAL a second. The primary then flushes
        only whole pages, except at a commit. The writer therefore commits only every 2 s."""
        primary = self.roles()[0]
        primary.sql("CREATE TABLE IF NOT EXISTS bulk (pad text)")
        connection = primary.connect()

        def run() -> None:
            with contextlib.suppress(*database.EXPECTED), contextlib.closing(connection):
                connection.cursor().execute(LOAD)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        self.commit_pause_s = 1.75
        try:
            yield
        finally:
            self.commit_pause_s = 0
            if thread.is_alive():
                connection.cancel()
            thread.join(10)

    # --- faults ---

    def refuse_replication(self, replica: Member) -> None:
        replica.host.filter(
            "tcp dport 5432 ip daddr != %s reject with tcp reset" % replica.address,
            table="replication",
            hook="output",
        )
        self.roles()[0].sql(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_replication "
            "WHERE application_name = '%s'" % replica.name
        )

    @staticmethod
    def drop_replication(replica: Member) -> None:
        """Silently drops the WAL on its way to the replica."""
        rule = "tcp sport 5432 ip saddr != %s drop" % replica.address
        replica.host.filter(rule, table="incoming")

    @staticmethod
    def restore_replication(replica: Member) -> None:
        replica.host.filter(table="replication", hook="output")
        replica.host.filter(table="incoming")

    @contextlib.contextmanager
    def blocked_replay(self, replica: Member) -> Iterator[None]:
        """A long query on the replica holds a lock that the replay needs."""
        with contextlib.closing(replica.connect()) as connection:
            connection.cursor().execute("BEGIN; SELECT * FROM locked")
            self.roles()[0].sql("TRUNCATE locked")
            yield

    @staticmethod
    @contextlib.contextmanager
    def delayed_replay(replicas: list[Member], delay: str) -> Iterator[None]:
        for replica in replicas:
            replica.postgresql_settings["recovery_conf"] = {"recovery_min_apply_delay": delay}
            replica.reload()
        yield
        for replica in replicas:
            del replica.postgresql_settings["recovery_conf"]
            replica.reload()

    @staticmethod
    def cut_agent(member: Member, cut: bool = True) -> None:
        """The member's agent loses the servers' port. Gossip still works."""
        rules = ["th dport 8300 drop"] * cut
        member.host.filter(*rules, table="agent", hook="output")

    def diverge(self, megabytes: int) -> Member:
        """The primary writes WAL that no replica receives, and then its host dies."""
        old, *replicas = self.roles()
        for replica in replicas:
            self.drop_replication(replica)
        old.sql("SELECT pg_logical_emit_message(true, 'w', repeat('x', %d << 20))" % megabytes)
        old.host.cut()
        old.host.die()
        for replica in replicas:
            self.restore_replication(replica)
        return old

    @staticmethod
    def revive(member: Member) -> None:
        member.host.reconnect()
        if not member.agent.alive():
            member.agent.start()
        member.start()


@contextlib.contextmanager
def readers(
    settings: Config,
    services: Services = lambda address: [],
    check_interval: str = "2s",
    servers: int = 1,
    replicas: int = 2,
) -> Iterator[Readers]:
    """Yields a running Readers on a new site. It needs root."""
    with Site(servers, namespaces=True) as site:
        with setting_up():
            scene = Readers(site, replicas, services, check_interval, settings)
            site.cleanup.callback(scene.ending.set)
            scene.start()
        try:
            yield scene
        finally:
            scene.ending.set()
