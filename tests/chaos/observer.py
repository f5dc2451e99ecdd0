"""The writers and observers of a site. They fill a history, whose format history.py describes.

Each one is a thread with a lasting connection, because their CPU time limits the number of sites
that can run at once."""
import base64
import collections
import contextlib
import http.client
import itertools
import json
import os
import re
import socket
import subprocess
import time

import psycopg2

import schedules
from harness import run_program
from harness.database import EXPECTED, INSERT, TIMEOUTS, Inserter, connect
from harness.patroni import require
from harness.topics import etcd_site
from harness.topics.deployment import PREFIX, dns_query, poll, spawn_thread
from history import DNS_PERIOD, LISTS, RECONNECTING_WRITER, STATUS_PERIOD, WRITE_PERIOD
from identities import OWN

REPLICA_NAME = "replica.db.service.consul"
SECOND_NAME = "primary.second.service.consul"
BULK_WRITE = "SELECT pg_logical_emit_message(true, 'load', repeat('x', 256 * 1024))"
# Patroni sets cluster_name to its scope. A copy has a setting of its own in its data directory.
ROLE_AND_IDENTITY = """SELECT pg_is_in_recovery(),
coalesce(current_setting('chaos.origin', true), current_setting('cluster_name'))"""
FENCE_ACTION = r"stopping PostgreSQL.*?reason=(\w+)|ending the lock"


def until_next(period):
    """All threads wake up together, which costs less than separate wake-ups."""
    return period - time.monotonic() % period


def sleep_to_next(period):
    time.sleep(until_next(period))


class RecordingInserter(Inserter):
    def __init__(self, observer, label, connect):
        super().__init__(
            observer.site.databases, connect, label, lambda: until_next(WRITE_PERIOD), backoff=0
        )
        self.observer = observer

    def insert(self):
        # Hosts can exchange their addresses.
        self.members = {member.address: member for member in self.observer.site.databases}
        super().insert()
        observer, commit = self.observer, self.commits[-1]
        observer.standby_names = commit.standbys
        observer.record("commits", self.label, commit.number, commit.member.name, commit.waited)
        if self.label == "direct":
            observer.last_commit = observer.now()
        if self.label == RECONNECTING_WRITER:
            self.cursor.connection.close()
            self.cursor = None

    def refused(self):
        self.observer.record("refusals", self.label)
        if self.label != "defaults":  # An ordinary application keeps an open connection.
            super().refused()


class Observer:
    def __init__(self, site, name):
        self.site, self.name = site, name
        self.history = {key: [] for key in LISTS}
        self.origin = time.monotonic()
        self.by_address = {server.address: server for server in site.servers}
        direct = {"address": name, "target_session_attrs": "read-write", **TIMEOUTS}
        self.paths = {
            "pgbouncer": {"address": "127.0.0.1", "port": 6432},
            "direct": direct,
            RECONNECTING_WRITER: direct,
            "defaults": {"address": name, "connect_timeout": None},
        }
        # The latest observations, from which the injector finds the hosts for its roles.
        self.lock_index, self.last_holder, self.standby_names = 0, site.cluster.holder().name, ""
        self.leaders, self.last_leader = {}, site.raft_leader()
        self.last_commit, self.roles = 0, {}

    def now(self):
        return round(time.monotonic() - self.origin, 3)

    def record(self, key, *values):
        if "began" in self.history:
            self.history[key].append([self.now(), *values])

    def start(self):
        # The history begins once the writers commit, so their first connection is not a pause.
        for path in self.paths:
            writer = RecordingInserter(self, path, lambda path=path: self.connect(path))
            writer.start()
            require("the writer " + path, lambda writer=writer: writer.commits)
        self.origin, self.history["began"] = time.monotonic(), time.time()
        self.last_commit = 0
        spawn_thread(self.watch_names, "names", self.name)
        if schedules.has_changes(self.history["schedule"]):
            spawn_thread(self.watch_names, "replica_names", REPLICA_NAME)
        spawn_thread(self.watch_scheduler)
        for server in self.site.servers:
            spawn_thread(self.watch_lock, server)
        for member in self.site.databases:
            spawn_thread(self.watch_role, member)
            RecordingInserter(self, "local", lambda one=member: self.connect_locally(one)).start()
            if self.history["fenced"]:
                spawn_thread(self.watch_fence, member)
        if self.history["schedule"]["settings"]["busy"]:
            spawn_thread(self.keep_primary_busy)
        if self.site.second:
            spawn_thread(self.watch_second_cluster)
            spawn_thread(self.watch_role, self.site.second)

    # --- writers ---

    def connect(self, path):
        return connect(self.site.app.host, **self.paths[path])

    def connect_locally(self, member):
        """This client needs neither a name nor the network, so it commits whenever anyone can."""
        if self.roles.get(member) != "primary":
            raise LookupError("the host is not a primary")
        return member.connect(target_session_attrs="read-write")

    def keep_primary_busy(self):
        """A replica that stops for two seconds then exceeds maximum_lag_on_failover."""
        while True:
            with contextlib.suppress(*EXPECTED), contextlib.closing(self.connect("direct")) as one:
                while True:
                    one.cursor().execute(BULK_WRITE)
                    sleep_to_next(WRITE_PERIOD)
            sleep_to_next(WRITE_PERIOD)

    def watch_second_cluster(self):
        member, cursor = self.site.second, None

        def has_name():
            return self.site.resolve(SECOND_NAME, member.host) == [member.host]

        while True:
            try:
                cursor = cursor or member.connect().cursor()
                cursor.execute(INSERT, ("second", 0))
                state = "ok"
            except psycopg2.Error:
                cursor, state = None, "cannot write"
            if state == "ok" and not poll(has_name, 2):
                state = "has no name"
            self.record("second", state)
            sleep_to_next(1)

    def failing_paths(self):
        """Returns the paths on which a new connection cannot write within three seconds."""
        failing = set(self.paths)

        def attempt(path):
            with contextlib.suppress(*EXPECTED), contextlib.closing(self.connect(path)) as client:
                client.cursor().execute(INSERT, ("new", -1))
                failing.remove(path)

        for path in self.paths:
            spawn_thread(attempt, path)
        deadline = time.monotonic() + 3
        while failing and time.monotonic() < deadline:
            time.sleep(0.1)
        return sorted(failing)

    # --- observers ---

    def watch_names(self, key, name):
        """The ID of a query is the number of its round, so a late response is recorded too."""
        sockets, rounds = {}, self.history[key]
        resolvers = [(host.name, host, 8600) for host in self.site.agents]
        for label, host, port in [*resolvers, ("dnsmasq", self.site.app.host, 53)]:
            with host.inside():
                sockets[label, port] = socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        while True:
            query = dns_query(name, len(rounds))
            self.record(key, {})
            for (label, port), sock in sockets.items():
                with contextlib.suppress(BlockingIOError):
                    while response := sock.recv(4096):
                        _, responses = rounds[int.from_bytes(response[:2], "big")]
                        responses[label] = [one.name for one in self.site.hosts_in(response)]
                sock.sendto(query, ("127.0.0.1", port))
            sleep_to_next(DNS_PERIOD)

    def watch_lock(self, server):
        connection, index = http.client.HTTPConnection("127.0.0.1:8500", timeout=4), 0

        def get(path):
            connection.request("GET", path, headers={"X-Consul-Token": self.site.site.token})
            response = connection.getresponse()
            if response.status not in (200, 404):
                raise OSError("status %d" % response.status)
            return json.loads(response.read() or "[]"), int(response.getheader("X-Consul-Index", 0))

        with server.as_client():
            while True:
                try:
                    entries, index = get(PREFIX + "leader?stale&wait=3s&index=%d" % index)
                    value = entries[0]["Value"] if entries and entries[0].get("Session") else ""
                    self.note_lock(index, base64.b64decode(value).decode())
                    self.leaders[server] = get("/v1/status/leader?stale")[0].split(":")[0]
                    self.record("leaders", self.raft_leader().name)
                except EXPECTED:
                    connection.close()
                    self.leaders[server], index = "", 0
                    time.sleep(0.5)

    def watch_sync(self):
        index = 0
        while True:
            with contextlib.suppress(*EXPECTED):
                path = PREFIX + "sync?stale&wait=4s&index=%d" % index
                (entry,) = self.site.app.call("GET", path, timeout=5)
                index, value = entry["ModifyIndex"], base64.b64decode(entry["Value"])
                self.record("sync", json.loads(value).get("sync_standby"))
            sleep_to_next(WRITE_PERIOD)

    def note_lock(self, index, holder):
        if index > self.lock_index:  # A server that is behind reports a lower index.
            self.lock_index, self.last_holder = index, holder or self.last_holder
            self.record("lock", holder or None)

    def raft_leader(self):
        """Returns the last server that a majority has named as the leader."""
        for address, count in collections.Counter(list(self.leaders.values())).items():
            if address and count > len(self.site.servers) / 2:
                self.last_leader = self.by_address[address]
        return self.last_leader

    def watch_role(self, member):
        cursor = last_identity = None
        while True:
            role, identity = "down", None
            try:
                cursor = cursor or member.connect().cursor()
                cursor.execute(ROLE_AND_IDENTITY)
                in_recovery, identity = cursor.fetchone()
            except psycopg2.Error:
                cursor = None
            if identity == OWN:
                role = "standby" if in_recovery else "primary"
            if identity != last_identity:
                self.record("identities", member.name, identity)
                last_identity = identity
            if role != self.roles.get(member):
                self.record("roles", member.name, role)
                self.roles[member] = role
            sleep_to_next(WRITE_PERIOD)

    def watch_fence(self, member):
        """Follows the log, whose own times would be wrong after a step of the host's clock."""
        with open(member.fence.process.log_path, encoding="utf-8", errors="replace") as log:
            while True:
                for reason in re.findall(FENCE_ACTION, log.read()):
                    self.record("fences", member.name, reason or "ended")
                sleep_to_next(WRITE_PERIOD)

    def watch_scheduler(self):
        """Records for how long an agent or a fence was runnable without getting a CPU. A process
        that the schedule has stopped is not runnable, so only the test machine can cause this."""
        before = {}
        while True:
            sleep_to_next(2)
            waited, pairs = {}, itertools.product(self.site.hosts, ("agent", "fence"))
            for pid in (host.programs[name].pid for host, name in pairs if name in host.programs):
                with contextlib.suppress(OSError), open("/proc/%d/schedstat" % pid, "rb") as file:
                    waited[pid] = int(file.read().split()[1]) / 1e9
            longest = max((waited[pid] - before.get(pid, waited[pid]) for pid in waited), default=0)
            self.record("cpu_waits", round(longest, 3))
            before = waited

    def run_command(self, *arguments):
        """Runs a command of Proconsul on the application's host, and returns its JSON."""
        command = [self.site.app.binary, *arguments, "-format=json"]
        env = os.environ | {"CONSUL_HTTP_TOKEN": self.site.site.token}
        try:
            with self.site.app.as_client():
                return json.loads(run_program(command, env=env, timeout=30).stdout)
        except (subprocess.TimeoutExpired, ValueError) as error:
            return {"Status": "unknown", "Error": str(error)}

    def run_doctor(self):
        start = self.now()
        result = self.run_command("doctor", "-settle=0s")
        self.record("audits", start, result)
        return result

    def sample_status(self):
        start = self.now()
        result = self.run_command("status")
        severities = {one["LeaderKey"]: one["Severity"] for one in result.get("Clusters", [])}
        cluster = severities.get("service/db/leader", "unknown")
        problems = result.get("Problems", [])
        critical = [one["Summary"] for one in problems if one["Severity"] == "critical"]
        self.record("statuses", start, result["Status"], cluster, " ".join(critical))

    def watch_status(self):
        """Each sample has a thread, because the command can take several seconds during a fault."""
        while True:
            sleep_to_next(STATUS_PERIOD)
            spawn_thread(self.sample_status)

    def watch_outages(self):
        """Runs the doctor when an operator would, that is, while the application cannot write."""
        while True:
            sleep_to_next(8)
            if self.now() - self.last_commit > 8:
                self.run_doctor()


class EtcdObserver(Observer):
    term = 0

    def watch_names(self, key, name):
        """HAProxy's choice takes the place of the application's DNS."""
        while True:
            responses = {}
            with contextlib.suppress(OSError):
                responses["app"] = self.site.routed()
            self.record(key, responses)
            sleep_to_next(DNS_PERIOD)

    def watch_lock(self, server):
        """Only the Raft leader is read often, to save CPU time."""
        while True:
            with contextlib.suppress(*EXPECTED):
                if (term := etcd_site.leading_term(server)) > self.term:
                    self.term, self.last_leader = term, server
                    self.record("leaders", server.name)
                while server is self.last_leader:
                    self.note_lock(*etcd_site.read(server, "leader", serializable=True))
                    sleep_to_next(WRITE_PERIOD)
            sleep_to_next(2)
