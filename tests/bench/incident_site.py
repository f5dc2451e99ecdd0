"""Runs the sites of the scripts incidents and fence, and records what follows a fault."""
import concurrent.futures
import contextlib
import functools
import itertools
import os
import sys
import threading
import time

import psycopg2

import machine
from harness.database import EXPECTED, Inserter
from harness.patroni import require
from harness.sources import is_proconsul
from harness.topics import outage_bounds, site_config
from harness.topics.deployment import Deployment, poll, spawn_thread
from harness.topics.etcd_site import EtcdDeployment
from harness.topics.isolation import database_template, launch
from harness.topics.recent_patroni import recent_patroni
from incident_writer import NameFollower

LAYOUTS = {"tutorial": 0, "gitlab": 5}  # the number of dedicated servers
START_INTERVAL_S = 3  # A site needs the most CPU time while it starts.
GAP_S = 0.5  # A longer time between two commits is a pause.
NO_WAIT = "no-wait"  # the writer with synchronous_commit = local


def launch_all(function, jobs, options, finished=lambda job, result: None):
    """Returns the result of isolation.launch() for each job, and passes each one to `finished` as
    soon as it is known."""
    if os.geteuid() != 0:
        raise machine.CannotMeasure("namespaces need root: run the script as root")
    with recent_patroni():
        code = "from patroni.version import __version__; print(__version__)"
        version = machine.first_line([sys.executable, "-c", code])
        if not version[0].isdigit() or not os.path.isdir("/usr/lib/postgresql"):
            raise machine.CannotMeasure("install the packages patroni and postgresql")
        machine.progress("Patroni " + version)
        starting = threading.Lock()

        def launch_one(number, job):
            logs = options.logs and "%s/%s-%d" % (options.logs, job["name"], number)
            with starting:
                time.sleep(START_INTERVAL_S if number > 1 else 0)
            result = launch(function, job, template, logs)
            finished(job, result)
            return result

        with database_template() as template:
            with concurrent.futures.ThreadPoolExecutor(options.parallel) as pool:
                return list(pool.map(launch_one, itertools.count(1), jobs))


class ObservedSite(Deployment):
    """A site with TLS and ACLs. `old` is the first primary, `standby` its synchronous standby, and
    `other` the third member. The `job` names the `layout`, says whether the cluster is `fenced`,
    and for Consul has its configuration in `consul`."""

    def __init__(self, job, settings):
        super().__init__(job, settings, LAYOUTS[job["layout"]])
        self.fenced = job["fenced"]
        self.primary_times = {member: [] for member in self.databases}
        self.events, self.commits, self.floor_commits = [], [], []
        self.fault_time = 0
        self.old, self.standby, self.other = self.databases
        self.secure(job)
        for member in self.databases:
            member.fence.enabled = self.fenced

    def secure(self, job):
        if is_proconsul(job["binary"]):
            site_config.secured_proconsul(self)
        else:
            site_config.secured_consul(self, job["consul"])
            for agent in self.site.agents:
                agent.extra["leave_on_terminate"] = True  # Consul's default for client agents

    def start(self, on_leader=False):
        """With `on_leader`, the primary's host is the Raft leader, if it is a server."""
        self.start_agents()
        leader = self.raft_leader()
        self.old = min(self.databases, key=lambda one: (one.agent is leader) != on_leader)
        self.start_databases(self.old)
        replicas = [member for member in self.databases if member is not self.old]
        self.standby, self.other = sorted(
            replicas, key=lambda one: one.name not in self.cluster.standbys()
        )
        self.cluster.server = self.app  # No incident stops this agent for good.
        if self.fenced:
            self.cluster.wait_fenced(**self.expected_record())

    def expected_record(self):
        delay = self.settings.get("proconsul", {}).get("early_failover")
        if delay and self.settings["synchronous_mode"]:
            return {"early": True, "delay_ms": 1000 * delay}
        return {}

    def primary_addresses(self):
        """Returns the addresses to which the application may connect now."""
        return [host.address for host in self.resolve()]

    def watch_route(self):
        self.watch("dns", lambda: "+".join(host.name for host in self.resolve()) or "nobody")

    def router(self):
        """Returns the process that leads the application to the primary."""
        return self.app.process

    def start_application(self):
        """Starts the writer that uses the primary's name, and records that name, the keys and the
        role of each database."""
        NameFollower(self).start()
        self.watch("lock", lambda: self.cluster.key("leader") or "free")
        self.watch("sync", lambda: "+".join(self.cluster.standbys()) or "nobody")
        self.watch_route()
        for member in self.databases:
            self.watch_role(member)
        require("the application's inserts", self.writing)

    def start_local_writers(self):
        """These keep their connections on the first primary's host, which no cut affects."""

        def without_standby():
            return self.old.connect(options="-c synchronous_commit=local")

        self.write("local", self.old.connect, 0.5)
        self.write(NO_WAIT, without_standby, 0.1)

    def start_floor_writers(self):
        """One of these commits whenever any member can. Call it after start_application()."""

        def connect(member):
            if time.monotonic() - max(self.primary_times[member][-1:], default=0) > GAP_S:
                raise LookupError("the host is not a primary")
            return member.connect()

        for member in self.databases:
            connect_here = functools.partial(connect, member)
            Inserter(
                self.databases, connect_here, "floor", lambda: 0.2, 0, self.floor_commits
            ).start()
        require("the local inserts", lambda: self.floor_commits)

    def wait_for_phase(self, phase, cycles=3):
        """Waits for the primary's next cycles, which have the final settings, and then for a part
        of loop_wait."""

        def count():
            return self.old.log().count("the leader with the lock")

        before = count()
        if not poll(lambda: count() >= before + cycles, 60, 0.05):
            raise TimeoutError("the primary runs no cycles")
        time.sleep(phase * self.settings["loop_wait"])

    def end(self):
        """An orderly end would only take time."""
        for host in self.hosts:
            host.kill(*host.programs, "postgres")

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
            self.primary_times[member].append(time.monotonic())
            return "primary"

        self.watch(member.name, role)

    def timeline(self):
        """Returns a text with each change since the fault, and its time in seconds."""
        return ", ".join(
            "%.1f %s %s" % (when - self.fault_time, subject, value)
            for when, subject, value in self.events
            if when >= self.fault_time
        )

    def recording(self, parts):
        """Returns the run in the format of outage_bounds.py. The fault has disturbed `parts`."""
        end = time.monotonic() - self.fault_time
        began = time.time() - end
        times = [commit.time - self.fault_time for commit in list(self.floor_commits)]
        names = {member.name for member in self.databases}
        roles = [(one[0] - self.fault_time, *one[1:]) for one in self.events if one[1] in names]

        def read(path):
            return require(path, lambda: [self.app.call("GET", "/v1/operator/%s?stale" % path)])[0]

        events = read("explain/key/" + outage_bounds.LEADER_KEY)["Events"]
        return {
            "began": began,
            "gaps": outage_bounds.find_gaps(times, end),
            "changes": outage_bounds.find_changes(roles),
            "strict": self.settings.get("synchronous_mode_strict", False),
            "faults": [(0, end, part, [self.old.name]) for part in parts],
            "journal": read("journal"),
            "incidents": [event["Incident"] for event in events if "Incident" in event],
        }

    def seconds_with_two_primaries(self):
        times = {member: list(found) for member, found in self.primary_times.items()}
        for commit in list(self.commits):
            if commit.writer == NO_WAIT:
                times[commit.member].append(commit.time)
        return overlap(times.values())

    def stops(self):
        """Returns the reason for each time that a fence has stopped PostgreSQL."""
        return [reason for one in self.databases if self.fenced for reason in one.fence.stops()]

    # --- writers ---

    def write(self, label, connect, interval):
        Inserter(self.databases, connect, label, lambda: interval, 0.4, self.commits).start()

    def app_commits(self, since):
        return [
            commit for commit in self.commits if commit.writer == "app" and commit.time >= since
        ]

    def writing(self):
        return len(self.app_commits(time.monotonic() - 2)) > 10

    def pause(self):
        """Returns the total of the application's stalls since the fault, in seconds."""
        times = [commit.time for commit in self.app_commits(self.fault_time)]
        pairs = itertools.pairwise([self.fault_time, *times, time.monotonic()])
        return sum(end - start for start, end in pairs if end - start > GAP_S)


class ObservedEtcdSite(ObservedSite, EtcdDeployment):
    """The same with etcd, and with HAProxy in place of the primary's name."""

    def secure(self, job):
        """etcd runs without TLS and users, which could only slow it down."""

    def start(self, on_leader=False):
        super().start(on_leader)
        # The keys must be read from a server that outlives the primary and its standby.
        self.cluster.server = self.other.agent if self.other.agent.is_server else self.servers[0]
        self.start_proxy()

    def primary_addresses(self):
        return ["127.0.0.1"]

    def watch_route(self):
        self.watch("haproxy", lambda: "+".join(self.routed()) or "nobody")

    def router(self):
        return self.app.host.programs["haproxy"]


def overlap(observations):
    """Returns for how many seconds two members were primaries, given the times at which each has
    acted as one. A member counts only while it responds, so a frozen one does not. A single
    observation counts as 0.1 s, because a machine that resumes may be a primary for less."""

    def periods(times):
        for time_s, following in itertools.pairwise([*sorted(times), float("inf")]):
            yield time_s, following if following - time_s < 1 else time_s + 0.1

    spans = [list(periods(times)) for times in observations]
    return sum(
        max(0, min(one[1], other[1]) - max(one[0], other[0]))
        for pair in itertools.combinations(spans, 2)
        for one, other in itertools.product(*pair)
    )
