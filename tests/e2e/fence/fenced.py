"""A fenced cluster with real Patroni and short timeouts, and the checks that its tests share."""
import contextlib
import functools
import glob
import os
import re
import time

from harness import PATIENT, Site, StallMeter, setting_up, wait_for
from harness.acl import grant
from harness.database import CREATE_TABLE, EXPECTED, Inserter
from harness.patroni import PatroniCluster

TTL, DELAY = 20, 6
TIMING = {"ttl": TTL, "loop_wait": 1, "retry_timeout": 9}
LONG_DELAY = TTL - TIMING["loop_wait"]
SLACK = 5  # for Patroni's cycle and PostgreSQL's promotion; less than one more delay
POLICY = """
session_prefix "" { policy = "write" }
service_prefix "" { policy = "write" }
key_prefix "service/" { policy = "%s" }
"""


def until(what, condition, seconds=120):
    return wait_for(what, condition, seconds, EXPECTED, interval=0.2)


@contextlib.contextmanager
def logs(program, text, count=1):
    """Waits after the block until the program has logged the text `count` more times."""
    before = program.log().count(text)
    yield
    until(text, lambda: program.log().count(text) >= before + count)


def power_off(member):
    member.host.cut()
    member.host.die()


def timeline_files(member):
    return glob.glob(member.directory + "/pg/pg_wal/*.history")


def wait_promotion(member):
    """Returns the time of the promotion on the wall clock. PostgreSQL writes the new timeline's
    history before it accepts a write, so a late poll does not change the result."""
    until("the promotion of " + member.name, member.is_primary)
    return os.stat(max(timeline_files(member))).st_mtime


class LocalWriter(Inserter):
    """Commits on a member's own host without waiting for a standby, and reconnects to that member.
    `begun` is the time on the wall clock at which it sent its last acknowledged insert."""

    def __init__(self, member):
        self.begun = 0
        connect = functools.partial(member.connect, options="-c synchronous_commit=local")
        super().__init__([member], connect, "local", lambda: 0.05, backoff=0.3)

    def insert(self):
        begun = time.time()
        self.cursor.execute("INSERT INTO t VALUES ('local', %s)", [next(self.numbers)])
        self.begun = begun
        self.commits.append(begun)


class Failover:
    """Its `with` block causes a fault. It then waits for the promotion of `new`, and checks that
    `old` has confirmed no later commit, and that `new` has every synchronous one."""

    def __init__(self, old, new):
        self.old, self.new = old, new
        self.local = LocalWriter(old)
        self.waiting = Inserter([old], old.connect, pause=lambda: 0.2, backoff=0.5)
        self.waiting.members["0.0.0.0"] = old  # as in a generated listen_addresses
        self.stalls = StallMeter()
        self._stack = contextlib.ExitStack()

    def __enter__(self):
        self._logs = {one: len(one.fence.log()) for one in (self.old, self.new)}
        self._stops = len(self.old.fence.stops())
        for context in (self.stalls, self.local, self.waiting):
            self._stack.enter_context(context)
        self.begin()
        return self

    def begin(self):
        """Starts the measurement of `seconds`, or starts it again."""
        self._began, self._stalled = time.time(), self.stalls.seconds

    def __exit__(self, kind, *_):
        with self._stack:
            if kind:
                return
            promoted = wait_promotion(self.new)
            self.seconds = promoted - self._began - (self.stalls.seconds - self._stalled)
            errors = self.local.errors
            until("a refused insert", lambda: self.local.errors > errors or self._is_late(promoted))
        print("promoted after %.1f s" % self.seconds)
        assert not self._is_late(promoted), "two primaries for %.2f s" % (
            self.local.begun - promoted
        )
        assert not self.old.is_primary()
        assert not self.new.lacks(commit for commit in self.waiting.commits if commit.waited)

    def _is_late(self, promoted):
        return self.local.begun > promoted

    def stops(self):
        """Returns the reasons for which the former primary's fence has stopped it meanwhile."""
        return self.old.fence.stops()[self._stops :]

    def ended_early(self):
        return "ending the lock" in self.new.fence.log()[self._logs[self.new] :]

    def held_seconds(self):
        """Returns for how long the new primary's fence has held the promotion."""
        log = self.new.fence.log()[self._logs[self.new] :]
        return int(re.search(r"held the promotion: ms=(\d+)", log)[1]) / 1000


class Scene:
    """One server with ACLs, and a cluster whose members have client agents. The tests of a file
    share it, so each begins with restore()."""

    def __init__(self, size=2, extra=None, **settings):
        self.site = Site(1, PATIENT | (extra or {}), acl=True, namespaces=True)
        self.server = self.site.servers[0]
        agents = [self.site.add_agent() for _ in range(size)]
        self.cluster = PatroniCluster(self.site, agents, pgbouncer=False)
        self.members = self.cluster.members
        for member in self.members:
            member.dcs_settings |= TIMING | settings
        self.cluster.use_fences(DELAY)
        self.synchronous = self.members[0].dcs_settings["synchronous_mode"]
        self.primary = self.standby = None

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            stack.enter_context(self.site)
            self.start()
            stack.pop_all()
        return self

    def __exit__(self, *exception):
        self.site.__exit__(*exception)

    def new_token(self, keys="write"):
        return grant(self.server, POLICY % keys)

    def start(self):
        with setting_up():
            for agent in self.site.agents:
                agent.start()
            self.site.settle()
            token = self.new_token()
            for member in self.members:
                member.consul_settings["token"] = token
                member.start()
            until("a healthy cluster", self.cluster.healthy, 180).sql(CREATE_TABLE)
        self.restore()

    def restore(self):
        """Ends all faults, and starts whatever is down. Patroni and the fences must do the rest:
        all replicas stream, and the cluster is fenced."""
        self.site.heal()
        for host in self.site.hosts:
            for process in host.programs.values():
                process.resume()
        for agent in self.site.servers + self.site.agents:
            if not agent.alive():
                agent.start()
        for member in self.members:
            if not member.fence.alive():
                member.fence.start()
            if not member.host.runs("patroni"):
                member.start()
        until("a healthy and fenced cluster", self._find_roles, 240)
        return self

    def _find_roles(self):
        self.primary = self.cluster.fenced(early=self.synchronous)
        if not self.primary or self.cluster.healthy() is not self.primary:
            return False
        self.replicas = [member for member in self.members if member is not self.primary]
        self.standby = self.replicas[0]
        if self.synchronous:
            self.standby = {one.name: one for one in self.replicas}[self.cluster.standbys()[0]]
            return "sync" in self.primary.streaming()
        return True

    def failover(self):
        return Failover(self.primary, self.standby)

    def switch_over(self):
        body = {"leader": self.primary.name, "candidate": self.standby.name}
        with contextlib.suppress(OSError):  # Patroni gives up waiting after a few cycles.
            self.primary.request("POST", "/switchover", body, timeout=60)

    @contextlib.contextmanager
    def undisturbed(self):
        """Checks that no fence stops anything in the block, and that the primary keeps its role
        and a connection. Yields the primary, after a restore() at the end."""
        primary = self.primary
        stops = [member.fence.stops() for member in self.members]
        with contextlib.closing(primary.connect()) as connection:
            yield primary
            assert self.restore().primary is primary
            connection.cursor().execute("INSERT INTO t VALUES ('undisturbed', 0)")
        assert [member.fence.stops() for member in self.members] == stops


def outlast_the_lease():
    """A fence that wrongly relies on its last lease has acted after this time."""
    time.sleep(DELAY + 1)
