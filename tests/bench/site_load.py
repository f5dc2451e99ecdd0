"""The steady work of a site: Patroni's requests, HTTP health checks and DNS lookups.

Patroni itself does not run. Its requests are replayed as Patroni 4 sends them with its default
timing. A cluster is *busy* if its WAL positions change in every loop, and otherwise *idle*."""
import base64
import collections
import contextlib
import http.client
import json
import pathlib
import random
import re
import selectors
import socket
import threading
import time
import urllib.parse
import zlib

import loads
import machine
from harness import HTTP_PORT, Site, acl, run_program, wait_for
from harness.sources import is_proconsul

SERVERS = 5
MEMBERS = 3
# Dozens of agents that start together can overload a small machine.
START_BATCH = 5
LOOP_WAIT_S = 10
CHECK_INTERVAL = "2s"  # as in the generated settings for Patroni
LOOKUP_INTERVAL_S = 2  # PgBouncer's dns_max_ttl
FENCE_WATCH_S, FENCE_STATUS_S, FENCE_REFRESH_S = 4, 10, 60  # as in server/fence
POSTGRES_PORT, API_PORT = 5432, 18008  # of the first cluster on a host


class SimulatedMember:
    """One member of a Patroni cluster. It keeps one connection to its agent. Like Patroni, it
    writes a key only if the value has changed."""

    def __init__(self, load, agent, cluster, primary):
        self.load, self.agent, self.primary = load, agent, primary
        self.scope = "pg%d" % cluster
        self.role = "primary" if primary else "replica"
        self.port = POSTGRES_PORT + cluster // load.host_groups
        self.api_port = API_PORT + cluster // load.host_groups
        self.replicas = [host.name for host in load.hosts_of(cluster)[1:]]
        self.keys = "/v1/kv/service/%s/" % self.scope
        self.headers = {"X-Consul-Token": load.patroni_token(agent, self.scope)}
        self.connection = http.client.HTTPConnection(agent.address, HTTP_PORT, timeout=60)
        self.session = None
        self.written = {}

    def call(self, method, path, body=None):
        if isinstance(body, dict):
            body = json.dumps(body)
        self.connection.request(method, path, body, self.headers)
        response = self.connection.getresponse()
        text = response.read()
        if response.status != 200 or text.strip() == b"false":
            raise loads.LoadError(
                "%s %s on %s: %d %r" % (method, path, self.agent.name, response.status, text[:200])
            )
        return text

    def write(self, key, value):
        if self.written.get(key) != value:
            self.call("PUT", self.keys + key, value)
            self.written[key] = value

    def start(self):
        """Creates the session, the keys and the service."""
        name = self.agent.name
        session = {"Name": "%s-%s" % (self.scope, name), "TTL": "15.0s", "Checks": []}
        session |= {"LockDelay": "0.001s", "Behavior": "delete"}
        self.session = json.loads(self.call("PUT", "/v1/session/create", session))["ID"]
        if self.primary:
            self.write("initialize?cas=0", "729%016d" % zlib.crc32(self.scope.encode()))
            self.write("config", {"ttl": 30, "loop_wait": LOOP_WAIT_S, "retry_timeout": 10})
            self.write("leader?acquire=" + self.session, name)
        self.write_positions()
        url = "http://%s:%d/%s" % (self.agent.address, self.api_port, self.role)
        service = {
            "Name": self.scope,
            "ID": "%s/%s" % (self.scope, name),
            "Address": self.agent.address,
            "Port": self.port,
            "Tags": ["primary", "master"] if self.primary else ["replica"],
            "Check": {"HTTP": url, "Interval": CHECK_INTERVAL},
        }
        self.call("PUT", "/v1/agent/service/register", service)

    def write_positions(self):
        position = self.load.wal_position()
        record = {
            "conn_url": "postgres://%s:%d/postgres" % (self.agent.address, self.port),
            "api_url": "http://%s:%d/patroni" % (self.agent.address, self.api_port),
            "state": "running",
            "role": self.role,
            "version": "4.0.7",
            "xlog_location": position,
            "timeline": 1,
        }
        if self.primary:
            self.write("status", {"optime": position})
        else:
            record["replication_state"] = "streaming"
        self.write("members/%s?acquire=%s" % (self.agent.name, self.session), record)

    def cycle(self):
        """Runs one iteration of Patroni's loop. A replica then waits for the leader key to
        change."""
        began = time.monotonic()
        keys = json.loads(self.call("GET", self.keys + "?recurse=1"))
        self.call("PUT", "/v1/session/renew/" + self.session)
        self.write_positions()
        if not self.primary:
            index = max(
                (key["ModifyIndex"] for key in keys if key["Key"].endswith("/leader")), default=0
            )
            wait_s = max(began + LOOP_WAIT_S - time.monotonic(), 1)
            self.call("GET", "%sleader?index=%d&wait=%.3fs" % (self.keys, index, wait_s))

    def api_response(self):
        """Returns the response to a health check. As with Patroni, it changes over time."""
        position = self.load.wal_position()
        body = {"state": "running", "role": self.role, "server_version": 150004, "timeline": 1}
        if self.primary:
            body["xlog"] = {"location": position}
            body["replication"] = [
                {"application_name": name, "state": "streaming", "sync_state": "async"}
                for name in self.replicas
            ]
        else:
            body["xlog"] = {"received_location": position, "replayed_location": position}
            body["replication_state"] = "streaming"
        body["dcs_last_seen"] = int(time.time())
        body["patroni"] = {"version": "4.0.7", "scope": self.scope, "name": self.agent.name}
        return b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps(body).encode()


class SimulatedFence:
    """Replays the requests of the fence beside `member`. Each kind has its own connection."""

    def __init__(self, member):
        self.member, self.index = member, 0
        self.headers = member.headers | {"User-Agent": "Patroni/fence"}
        self.prefix = "service/" + member.scope
        self.connections = collections.defaultdict(
            lambda: http.client.HTTPConnection(member.agent.address, HTTP_PORT, timeout=60)
        )

    def call(self, kind, path, body=None):
        """Returns the response's index."""
        connection = self.connections[kind]
        connection.request("PUT" if body else "GET", path, body, self.headers)
        response = connection.getresponse()
        text = response.read()
        if response.status != 200:
            raise loads.LoadError("a fence's %s: %d %r" % (kind, response.status, text[:200]))
        return int(response.getheader("X-Consul-Index", 0))

    def watch(self):
        wait = "&index=%d&wait=%ds" % (self.index, FENCE_WATCH_S)
        self.index = self.call("watch", self.member.keys + "?recurse&consistent" + wait)

    def ask_permission(self):
        query = {"limit": 1, "filter": 'LeaderKey == "%s/leader"' % self.prefix}
        query["after"] = self.prefix
        self.call("status", "/v1/operator/patroni?" + urllib.parse.urlencode(query))

    def refresh_record(self):
        record = {"member": self.member.agent.name, "tenure": 1, "stamp": int(time.time() * 1000)}
        record |= {"delay_ms": 19000, "early": True, "listed": self.member.replicas, "silent": []}
        value = base64.b64encode(json.dumps(record).encode()).decode()
        operation = {"Verb": "set", "Key": self.prefix + "/fence", "Value": value}
        self.call("record", "/v1/txn", json.dumps([{"KV": operation}]))


class SiteLoad:
    """A site with TLS and ACLs, of which a `with` block starts only the servers. It can grow to
    `agents` client agents and `clusters` Patroni clusters.

    Up to nine tenths of the agents are on database hosts, which take further clusters once each has
    one. The other hosts look up names. Proconsul uses the files of `proconsul site`. Consul cannot
    read those, so it uses the harness's certificates and one token."""

    def __init__(self, binary, directory, agents, clusters):
        self.generated = is_proconsul(binary)
        if self.generated:
            self.site = Site(SERVERS, loads.PRODUCTION_TIMING, binary, directory)
        else:
            tokens = dict.fromkeys(("master", "agent", "default"), acl.MASTER)
            extra = loads.PRODUCTION_TIMING | acl.settings(tokens)
            self.site = Site(SERVERS, extra, binary, directory, acl=True, tls=True)
            for server in self.site.servers:
                machine.use_fast_log_store(server)
        self.hosts = [self.site.add_agent() for _ in range(agents)]
        self.host_groups = min(clusters, agents * 9 // 10 // MEMBERS)
        self.agents = []  # those that have started
        self.members = []
        self.busy = False
        self.position = 1 << 26
        self.failures = []
        self.over = threading.Event()
        self.listeners = selectors.DefaultSelector()
        self.stack = contextlib.ExitStack()
        if self.generated:
            self.generate(clusters)

    def __enter__(self):
        self.stack.enter_context(self.site)
        threading.Thread(target=self.serve_checks, daemon=True).start()
        return self

    def __exit__(self, *problem):
        self.over.set()
        return self.stack.__exit__(*problem)

    def hosts_of(self, cluster):
        """Returns the agents of a cluster's members. The primary's is first."""
        first = cluster % self.host_groups * MEMBERS
        return self.hosts[first : first + MEMBERS]

    def generate(self, clusters):
        path = pathlib.Path(self.site.dir, "site")
        lines = ['config_dir = "%s"' % path, 'data_dir = "%s-data"' % path]
        for agent in self.site.servers + self.hosts:
            lines += ['host "%s" {' % agent.name, 'address = "%s"' % agent.address]
            lines += ["server = " + json.dumps(agent.is_server), "}"]
            agent.config_dir = path / "hosts" / agent.name
        for cluster in range(clusters):
            names = [agent.name for agent in self.hosts_of(cluster)]
            lines += ['cluster "pg%d" {' % cluster, "hosts = " + json.dumps(names)]
            lines += ["port = %d" % (POSTGRES_PORT + cluster // self.host_groups), "}"]
        path.mkdir()
        (path / "description.hcl").write_text("\n".join(lines) + "\n")
        run_program([self.site.binary, "site", "create", "-dir", path], check=True)
        self.site.token = (path / "management.token").read_text().strip()

    def patroni_token(self, agent, scope):
        if not self.generated:
            return self.site.token
        settings = (agent.config_dir / ("patroni-%s.yml" % scope)).read_text()
        return re.search(r'token: "(.*)"', settings)[1]

    def wal_position(self):
        if self.busy:
            self.position = time.time_ns() // 1000
        return self.position

    def serve_checks(self):
        """Responds to the health checks of all members. http.server would use more CPU time than
        the site."""
        while not self.over.is_set():
            for key, _ in self.listeners.select(1):
                with contextlib.suppress(OSError), key.fileobj.accept()[0] as connection:
                    connection.settimeout(1)
                    connection.recv(4096)
                    connection.sendall(key.data.api_response())

    def repeat(self, work, interval_s, phase_s=0):
        """Calls `work` once per interval in a new thread. As between hosts, the first call comes at
        a random time within `phase_s`, or else within the interval."""

        def loop():
            due = time.monotonic() + random.uniform(0, phase_s or interval_s)
            while not self.over.wait(due - time.monotonic()):
                due = time.monotonic() + interval_s
                try:
                    work()
                except (loads.LoadError, OSError, http.client.HTTPException) as error:
                    self.failures.append(error)

        threading.Thread(target=loop, daemon=True).start()

    def grow_agents(self, count):
        """Starts agents until `count` are running."""
        while len(self.agents) < count:
            batch = self.hosts[len(self.agents) : count][:START_BATCH]
            for agent in batch:
                agent.start()
            for agent in batch:
                wait_for("a response through " + agent.name, agent.leader, 120)
            self.agents += batch
        self.site.wait_members(120)

    def grow_clusters(self, count):
        """Starts clusters until there are `count`. All agents must be running."""
        for cluster in range(len(self.members) // MEMBERS, count):
            for number, agent in enumerate(self.hosts_of(cluster)):
                member = SimulatedMember(self, agent, cluster, number == 0)
                listener = socket.create_server((agent.address, member.api_port))
                self.stack.enter_context(listener)
                # The check's request is then there when the connection is accepted.
                listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 10)
                self.listeners.register(listener, selectors.EVENT_READ, member)
                member.start()
                self.members.append(member)
                self.repeat(member.cycle, LOOP_WAIT_S)
        wait_for("all checks to pass", self.healthy, 120)

    def start_lookups(self):
        """Makes each host without a database look up a cluster's names, as PgBouncer does."""
        for number, agent in enumerate(self.hosts[self.host_groups * MEMBERS :]):
            scope = "pg%d" % (number % self.host_groups)
            # The agent's server may not have the last registrations yet.
            errors = (loads.LoadError, OSError)
            wait_for("the names", lambda: look_up(agent, scope) is None, errors=errors)
            self.repeat(lambda agent=agent, scope=scope: look_up(agent, scope), LOOKUP_INTERVAL_S)

    def start_fences(self):
        """Gives each member a fence. The load is steady after FENCE_WATCH_S."""
        for member in self.members:
            fence = SimulatedFence(member)
            self.repeat(fence.watch, 0, FENCE_WATCH_S)
            if member.primary:
                fence.refresh_record()
                self.repeat(fence.refresh_record, FENCE_REFRESH_S)
                self.repeat(fence.ask_permission, FENCE_STATUS_S)

    def healthy(self):
        checks = self.site.servers[0].get_json("/v1/health/state/passing?stale")
        return sum(1 for check in checks if check["ServiceID"]) == len(self.members)

    def verify(self):
        """Raises LoadError if any request has failed: a broken site would be cheap to run."""
        if self.failures:
            raise loads.LoadError(
                "%d requests failed; the first: %r" % (len(self.failures), self.failures[0])
            )

    def measure(self, seconds):
        """Returns the figures of the next `seconds`. CPU time and wake-ups are per second."""

        def totals():
            return {
                "servers_cpu_ms": 1000 * loads.cpu_seconds(self.site.servers),
                "servers_wake_ups": loads.wake_ups(self.site.servers),
                "agent_cpu_ms": 1000 * loads.cpu_seconds(self.agents) / len(self.agents),
                "agent_wake_ups": loads.wake_ups(self.agents) / len(self.agents),
            }

        began, before = time.monotonic(), totals()
        time.sleep(seconds)
        elapsed, after = time.monotonic() - began, totals()
        self.verify()
        figures = {name: (after[name] - before[name]) / elapsed for name in after}
        return figures | {
            "agent_resident_mib": loads.memory(self.agents)["resident_mib"] / len(self.agents),
            "servers_resident_mib": loads.memory(self.site.servers)["resident_mib"],
        }


def look_up(agent, scope):
    for tag, query_type, expected in (
        ("master", loads.TYPE_A, 1),
        ("replica", loads.TYPE_SRV, MEMBERS - 1),
    ):
        count = loads.dns_responses(agent, "%s.%s.service.consul" % (tag, scope), query_type)
        if count != expected:
            raise loads.LoadError(
                "%s returned %s records for %s.%s" % (agent.name, count, tag, scope)
            )
