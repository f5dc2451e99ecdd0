"""Runs the sites of early-failover and incidents, and records what follows one fault."""
import collections
import concurrent.futures
import contextlib
import itertools
import os
import sys
import threading
import time

import psycopg2

import machine
from harness.database import EXPECTED, Inserter, connect
from harness.patroni import require
from harness.topics.deployment import PREFIX, Deployment, spawn_thread
from harness.topics.isolation import database_template, launch
from harness.topics.recent_patroni import recent_patroni

DEFAULTS = {"synchronous_mode": True, "proconsul": {"early_failover": 5}}


def launch_all(function, jobs, options):
    """Returns the result of isolation.launch() for each job."""
    if os.geteuid() != 0:
        raise machine.CannotMeasure("namespaces need root: run the script as root")
    with recent_patroni():
        code = "from patroni.version import __version__; print(__version__)"
        version = machine.first_line([sys.executable, "-c", code])
        if not version[0].isdigit() or not os.path.isdir("/usr/lib/postgresql"):
            raise machine.CannotMeasure("install the packages patroni and postgresql")
        machine.progress("Patroni " + version)

        def launch_one(number, job):
            logs = options.logs and "%s/%s-%d" % (options.logs, job["name"], number)
            return launch(function, job, template, logs)

        with database_template() as template:
            with concurrent.futures.ThreadPoolExecutor(options.parallel) as pool:
                return list(pool.map(launch_one, itertools.count(1), jobs))


class CancellingInserter(Inserter):
    """Cancels a commit after a second. PostgreSQL then acknowledges it without the standby."""

    def insert(self):
        # connection.cancel() would block all threads until PostgreSQL responds, including one that
        # has stopped PostgreSQL in order to kill it.
        def cancel(pid):
            with contextlib.suppress(*EXPECTED), contextlib.closing(self.connect()) as other:
                other.cursor().execute("SELECT pg_cancel_backend(%s)", [pid])

        timer = threading.Timer(1, cancel, [self.cursor.connection.get_backend_pid()])
        timer.start()
        try:
            super().insert()
        finally:
            timer.cancel()


class ObservedSite(Deployment):
    """`old` is the first primary, `standby` its synchronous standby, and `other` the third
    member."""

    def __init__(self, job, settings, servers=3):
        super().__init__(job, DEFAULTS | settings, servers)
        self.primary_times = {member: [] for member in self.databases}
        self.events, self.commits = [], []
        self.fault_time = self.last_old_read = 0
        self.old, self.standby, self.other = self.databases

    def start(self, replica_tags=None):
        self.start_agents()
        self.start_databases(self.old, replica_tags)
        replicas = [member for member in self.databases if member is not self.old]
        self.standby, self.other = sorted(
            replicas, key=lambda one: one.name not in self.cluster.standbys()
        )

    def start_application(self):
        """Starts a writer that uses the primary's name, and records the keys and that name."""
        self.write("app", self.connect_by_name, interval=0.05, backoff=0.05)
        self.watch_cluster()
        require("the application's inserts", self.writing)

    def watch_cluster(self):
        self.watch("lock", lambda: self.cluster.key("leader") or "free")
        self.watch("sync", lambda: "+".join(self.cluster.standbys()) or "nobody")
        self.watch("dns", lambda: "+".join(host.name for host in self.resolve()) or "nobody")

    def observe_old_primary(self):
        """Starts three writers on the first primary's host, and records the state of its session
        and of each database."""
        self.write("plain", self.old.connect)
        self.write("cancel", self.old.connect, CancellingInserter)
        self.write("local", lambda: self.old.connect(options="-c synchronous_commit=local"))
        server = self.servers[0]
        path = "/v1/session/info/" + server.get_json(PREFIX + "leader")[0]["Session"]
        self.watch("session", lambda: "held" if server.get_json(path, 5) else "ended")
        for member in self.databases:
            self.watch_role(member)

    # --- the timeline ---

    def begin_fault(self):
        self.fault_time = time.monotonic()

    def sleep_until(self, seconds):
        """Sleeps until the given time after the beginning of the fault."""
        time.sleep(max(0, self.fault_time + seconds - time.monotonic()))

    def watch(self, subject, sample):
        def record():
            last = None
            while True:
                with contextlib.suppress(*EXPECTED):
                    if (value := sample()) != last:
                        self.events.append((time.monotonic(), subject, value))
                        last = value
                time.sleep(0.2)

        spawn_thread(record)

    def watch_role(self, member):
        connection = None

        def role():
            nonlocal connection
            try:
                connection = connection or member.connect()
                cursor = connection.cursor()
                cursor.execute("SELECT pg_is_in_recovery()")
                if cursor.fetchone()[0]:
                    return "standby"
            except psycopg2.Error:
                connection = None
                return "down"
            if member is self.old:
                self.last_old_read = time.monotonic()
            self.primary_times[member].append(time.monotonic())
            return "primary"

        self.watch(member.name, role)

    def timeline(self):
        """Returns (seconds after the fault, subject, value) for each change since the fault."""
        return [
            (when - self.fault_time, subject, value)
            for when, subject, value in self.events
            if when >= self.fault_time
        ]

    def seconds_with_two_primaries(self):
        """A member counts only while it answers queries, so a frozen one does not."""
        spans = [
            [(start, end) for start, end in itertools.pairwise(times) if end - start < 1]
            for times in self.primary_times.values()
        ]
        return sum(
            max(0, min(one[1], other[1]) - max(one[0], other[0]))
            for pair in itertools.combinations(spans, 2)
            for one, other in itertools.product(*pair)
        )

    def session_ended(self):
        return next(
            (seconds for seconds, *event in self.timeline() if event == ["session", "ended"]), None
        )

    # --- writers ---

    def connect_by_name(self):
        timeouts = {"tcp_user_timeout": 1000, "keepalives_idle": 1, "keepalives_interval": 1}
        return connect(self.app.host, self.resolve()[0].address, **timeouts)

    def write(self, label, connect, kind=Inserter, interval=0.1, backoff=0.4):
        kind(self.databases, connect, label, lambda: interval, backoff, self.commits).start()

    def app_commits(self, since):
        return [
            commit for commit in self.commits if commit.writer == "app" and commit.time >= since
        ]

    def writing(self):
        return len(self.app_commits(time.monotonic() - 2)) > 10

    def first_commit_elsewhere(self, member):
        return next(
            (commit for commit in self.app_commits(self.fault_time) if commit.member is not member),
            None,
        )

    def pause(self, gap=0.7):
        """Returns the total of the application's stalls since the fault, in seconds."""
        times = (
            [self.fault_time]
            + [commit.time for commit in self.app_commits(self.fault_time)]
            + [time.monotonic()]
        )
        return sum(end - start for start, end in zip(times, times[1:]) if end - start > gap)

    def lost_rows(self, primary):
        """Returns the number of acknowledged rows that `primary` lacks, for each writer."""
        (lost,) = require("the primary's rows", lambda: [primary.lacks(self.commits)])
        return dict(collections.Counter(commit.writer for commit in lost))
