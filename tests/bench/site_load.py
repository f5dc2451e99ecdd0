"""The steady work of a site: Patroni's requests, HTTP health checks and DNS lookups.

Patroni itself does not run. Its requests are replayed as Patroni 3 sends them with its default
settings to a database that is being written to."""
import http.client
import http.server
import json
import random
import threading
import time

import loads
from harness import HTTP_PORT, wait_for

SCOPES = ("main", "ci", "registry")
MEMBERS = 3
PATRONI_HOSTS = len(SCOPES) * MEMBERS
# Dozens of Consul agents that start together can overload a small machine beyond recovery.
START_BATCH = 4
LOOP_WAIT_S = 10
CHECK_INTERVAL = "2s"
LOOKUP_INTERVAL_S = 2  # PgBouncer's dns_max_ttl


def wal_position():
    return time.time_ns() // 1000


class CheckTarget(http.server.BaseHTTPRequestHandler):
    """Responds to the health checks. As with Patroni, a member's response is never the same
    twice."""

    def do_GET(self):
        body = (
            b"ok"
            if self.path == "/health"
            else json.dumps(
                {
                    "state": "running",
                    "role": self.path[1:],
                    "server_version": 150004,
                    "timeline": 1,
                    "xlog": {"location": wal_position()},
                    "patroni": {"version": "3.0.2"},
                }
            ).encode()
        )
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class CheckServer(http.server.HTTPServer):
    request_queue_size = 1024


class Patroni:
    """One member of a Patroni cluster. It keeps one connection to its agent."""

    def __init__(self, agent, scope, leader):
        self.agent, self.leader = agent, leader
        self.keys = "/v1/kv/service/%s/" % scope
        self.connection = http.client.HTTPConnection(agent.address, HTTP_PORT, timeout=60)
        self.session = agent.create_session(
            Name="%s-%s" % (scope, agent.name), TTL="15.0s", LockDelay="0.001s", Behavior="delete"
        )
        if leader:
            self.call("PUT", self.keys + "initialize?cas=0", "7290000000000000000")
            self.call(
                "PUT",
                self.keys + "config",
                json.dumps({"ttl": 30, "loop_wait": LOOP_WAIT_S, "retry_timeout": 10}),
            )
            self.call("PUT", self.keys + "leader?acquire=" + self.session, agent.name)

    def call(self, method, path, body=None):
        self.connection.request(method, path, body)
        response = self.connection.getresponse()
        text = response.read()
        if response.status != 200 or text.strip() == b"false":
            raise loads.LoadError(
                "%s %s on %s: %d %r" % (method, path, self.agent.name, response.status, text[:200])
            )
        return text

    def cycle(self):
        """Runs one iteration of Patroni's loop. A replica then waits for the leader key to
        change."""
        began = time.monotonic()
        keys = json.loads(self.call("GET", self.keys + "?recurse=1"))
        self.call("PUT", "/v1/session/renew/" + self.session)
        if self.leader:
            self.call("PUT", self.keys + "status", json.dumps({"optime": wal_position()}))
        self.call(
            "PUT",
            "%smembers/%s?acquire=%s" % (self.keys, self.agent.name, self.session),
            json.dumps(
                {
                    "conn_url": "postgres://%s:5432/postgres" % self.agent.address,
                    "api_url": "http://%s:8008/patroni" % self.agent.address,
                    "state": "running",
                    "role": "master" if self.leader else "replica",
                    "version": "3.0.2",
                    "xlog_location": wal_position(),
                    "timeline": 1,
                }
            ),
        )
        if not self.leader:
            index = max(
                (key["ModifyIndex"] for key in keys if key["Key"].endswith("/leader")), default=0
            )
            self.call(
                "GET",
                "%sleader?index=%d&wait=%.3fs"
                % (self.keys, index, max(began + LOOP_WAIT_S - time.monotonic(), 1)),
            )


class SiteLoad:
    """Adds client agents to `site` and keeps them at work until the `with` block ends."""

    def __init__(self, site):
        self.site = site
        self.over = threading.Event()
        self.failures = []
        self.web = CheckServer((site.servers[0].address, 0), CheckTarget)

    def __enter__(self):
        threading.Thread(target=self.web.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.over.set()
        self.web.shutdown()
        self.web.server_close()

    def repeat(self, work, interval_s):
        """Calls `work` once per interval in a new thread. The phase is random, as between hosts."""

        def loop():
            due = time.monotonic() + random.uniform(0, interval_s)
            while not self.over.wait(due - time.monotonic()):
                due = time.monotonic() + interval_s
                try:
                    work()
                except (loads.LoadError, OSError, http.client.HTTPException) as error:
                    self.failures.append(error)

        threading.Thread(target=loop, daemon=True).start()

    def register(self, agent, name, tags, path):
        url = "http://%s:%d/%s" % (*self.web.server_address, path)
        service = {"Name": name, "ID": "%s/%s" % (name, agent.name), "Tags": tags, "Port": 5432}
        service["Check"] = {"HTTP": url, "Interval": CHECK_INTERVAL}
        agent.call("PUT", "/v1/agent/service/register", service)

    def grow(self, count):
        """Starts agents until there are `count`. The first PATRONI_HOSTS of them serve Patroni."""
        first = len(self.site.agents)
        while len(self.site.agents) < count:
            loads.start_agents(self.site, min(START_BATCH, count - len(self.site.agents)))
        agents = list(enumerate(self.site.agents))[first:]
        for number, agent in agents:
            if number < PATRONI_HOSTS:
                scope, leader = SCOPES[number // MEMBERS], number % MEMBERS == 0
                role = "master" if leader else "replica"
                self.register(agent, scope, [role], role)
                self.repeat(Patroni(agent, scope, leader).cycle, LOOP_WAIT_S)
            else:
                self.register(agent, "web", [], "health")
        wait_for("all checks to pass", self.healthy, 120)
        for number, agent in agents:
            self.start_lookups(agent, SCOPES[number % len(SCOPES)])

    def start_lookups(self, agent, scope):
        def look_up():
            for tag, query_type, expected in (
                ("master", loads.TYPE_A, 1),
                ("replica", loads.TYPE_SRV, MEMBERS - 1),
            ):
                count = loads.dns_responses(
                    agent, "%s.%s.service.consul" % (tag, scope), query_type
                )
                if count != expected:
                    raise loads.LoadError(
                        "%s returned %s records for %s.%s" % (agent.name, count, tag, scope)
                    )

        self.repeat(look_up, LOOKUP_INTERVAL_S)

    def healthy(self):
        checks = self.site.servers[0].get_json("/v1/health/state/passing?stale")
        return sum(1 for check in checks if check["ServiceID"]) == len(self.site.agents)

    def verify(self):
        """Raises LoadError if any request has failed: a broken site would be cheap to run."""
        if self.failures:
            raise loads.LoadError(
                "%d requests failed; the first: %r" % (len(self.failures), self.failures[0])
            )
