"""Gives all recipes of docs/how-to/dns-forwarding.md the same faults, on one site with Patroni.

The programs run side by side on the application's host. Each has a client that keeps making new
attempts, and each proxy also has an idle session. The controls lack a part of their recipe, and
must fail."""
import contextlib
import re
import statistics
import time

import psycopg2
import pytest

from dns_recipes import (
    ATTEMPT_SECONDS,
    GUIDE,
    PAGE,
    PGBOUNCER_IS_1_18,
    PROXIES,
    RESOLVERS,
    Follower,
    Programs,
    Session,
    first_word,
    look_up,
    sees_the_serial,
    server_address,
)
from harness import BINARY
from harness.database import RECOMMENDED
from harness.patroni import require
from harness.topics.deployment import Deployment
from harness.topics.isolation import launch
from programs import MASTER

pytestmark = pytest.mark.deep

DELAY_SECONDS = int(re.search(r"reach the primary within (\d+) seconds", PAGE)[1])
# The clients are watched for longer than that, to find a recipe that fails only some attempts.
WATCH_SECONDS = DELAY_SECONDS + 10
# This exceeds HAProxy's default `hold` periods, and is no multiple of the usual retry after 5 s.
AGENT_DOWN_SECONDS = 41
SERVERS_DOWN_SECONDS = 60

# The first two controls are the recipes of version 1.1.0.
DNSMASQ_WITH_SERVERS = "control: dnsmasq with three servers"
HAPROXY_WITH_SERVERS = "control: HAProxy with three servers and only hold nx"
HAPROXY_WITH_AGENT = "control: HAProxy with only hold nx"
PGBOUNCER_WITH_RETRIES = "control: PgBouncer without RES_OPTIONS"
CONTROLS = (DNSMASQ_WITH_SERVERS, HAPROXY_WITH_SERVERS, HAPROXY_WITH_AGENT, PGBOUNCER_WITH_RETRIES)


def remove_holds(recipe):
    return re.sub(r" *hold (?!nx).*\n", "", recipe)


def occupy_pool(stack, port):
    """Opens sessions until PgBouncer has no idle connection, so that its next client needs DNS."""
    with contextlib.suppress(psycopg2.Error):
        while True:
            session = stack.enter_context(contextlib.closing(Session(port, ATTEMPT_SECONDS)))
            if not session.server_address():
                return


class Trial:
    """The site, the programs and their clients. `report` has the results of each fault."""

    def __init__(self, job):
        self.site = Deployment(job, RECOMMENDED)
        self.app = self.site.app
        self.primary = self.site.databases[0]
        self.followers, self.ports, self.sessions, self.report = {}, {}, {}, {}
        self.pgbouncer = None  # the process of the one behind dnsmasq

    def start_site(self):
        for agent in self.site.agents.values():
            agent.extra["dns_config"] = GUIDE
        for server in self.site.servers:
            server.extra["addresses"] = {"dns": "0.0.0.0"}  # for the controls
        for member in self.site.databases:
            member.scope = "pg"
        self.site.start_agents()
        self.site.start_databases(self.primary)
        require("the failsafe key", lambda: self.site.cluster.key("failsafe"))
        self.await_name()

    def start_programs(self, stack):
        programs = Programs(stack, self.site.site, "127.0.0.1", "127.0.1.")
        for name in RESOLVERS:
            self.followers[name] = Follower(look_up, programs.resolver(name))
            settings = {}
            if not sees_the_serial(name):
                settings["server_lifetime"] = 10
            process, port = programs.start_pgbouncer(name, **settings)
            self.ports["PgBouncer behind " + name] = port
            if name == "dnsmasq":
                self.pgbouncer = process
        self.followers["nscd"] = Follower(first_word, programs.start_nscd())
        for name in PROXIES:
            self.ports[name] = programs.start_proxy(name)[1]
        self.ports["Pgpool-II"] = programs.start_pgpool()
        self.start_controls(programs)
        for name, port in self.ports.items():
            self.followers[name] = Follower(server_address, port)
        for follower in self.followers.values():
            stack.enter_context(follower)
        stack.callback(self.close_sessions)  # Pgpool-II would wait for them when it stops.

    def start_controls(self, programs):
        servers = [server.address for server in self.site.servers]

        def dnsmasq_with_servers(_):
            return "".join("server=/consul/%s#8600\n" % one for one in servers) + "all-servers\n"

        def haproxy_with_servers(recipe):
            lines = "".join("    nameserver %s %s:8600\n" % (one, one) for one in servers)
            return re.sub(r" *nameserver .*\n", lines, remove_holds(recipe))

        dnsmasq = programs.start_resolver("dnsmasq", dnsmasq_with_servers)
        self.followers[DNSMASQ_WITH_SERVERS] = Follower(look_up, dnsmasq)
        self.ports[HAPROXY_WITH_SERVERS] = programs.start_proxy("HAProxy", haproxy_with_servers)[1]
        self.ports[HAPROXY_WITH_AGENT] = programs.start_proxy("HAProxy", remove_holds)[1]
        # Behind dnsmasq, this control fails only in some runs.
        self.ports[PGBOUNCER_WITH_RETRIES] = programs.start_pgbouncer("dnsdist", edit_unit=False)[1]

    # --- observations ---

    def await_name(self):
        """Waits until the local agent names the primary, and returns the time."""
        require("the primary's name", lambda: self.site.resolve(MASTER) == [self.primary.host], 30)
        return time.monotonic()

    def await_promotion(self):
        others = [member for member in self.site.databases if member is not self.primary]
        (self.primary,) = require("a promotion", lambda: [m for m in others if m.is_primary()])
        promoted = time.monotonic()
        named = self.await_name()
        print("the agent names the new primary after %.1f s" % (named - promoted))
        return named

    def working(self):
        """Returns the programs whose last attempt has reached the primary."""
        return [name for name, one in self.followers.items() if one.latest == self.primary.address]

    def close_sessions(self):
        while self.sessions:
            self.sessions.popitem()[1].close()

    def prepare(self):
        """Waits until the site and all programs have recovered, and opens new sessions."""
        self.close_sessions()
        require("healthy servers", lambda: self.site.servers_are_healthy(self.app.host))
        require("a healthy cluster", lambda: self.site.cluster.healthy() is self.primary)
        require("all programs", lambda: len(self.working()) == len(self.followers))
        for name, port in self.ports.items():
            self.sessions[name] = Session(port)
            assert self.sessions[name].server_address() == self.primary.address, name

    def delay(self, follower, since):
        """Returns how long after `since` the attempts began to reach the primary without
        exception."""
        settled = time.monotonic()
        for attempt in reversed(list(follower.attempts)):
            if attempt.result != self.primary.address:
                break
            settled = attempt.began
        return round(max(0, settled - since), 1)

    def watch(self, fault, since, primary_stays=True):
        """Watches the clients, and records each program's delay and the closed sessions."""
        time.sleep(WATCH_SECONDS)
        delays = {name: self.delay(one, since) for name, one in self.followers.items()}
        closed = []
        if primary_stays:
            assert self.primary.is_primary(30), "the primary has been demoted"
            closed = [name for name, one in self.sessions.items() if not one.server_address()]
        self.report[fault] = {"delays": delays, "closed": closed}
        print(fault, {name: delay for name, delay in delays.items() if delay}, "closed:", closed)

    def agents_server(self):
        """Returns the server that the application's agent uses."""

        def connected():
            sockets = self.app.host.run("ss", "-Htn", "state", "established")
            (server,) = [one for one in self.site.servers if one.address + ":8300" in sockets]
            return server

        return require("a connection to only one server", connected)

    # --- faults ---

    def switch_over(self, fault="switchover"):
        candidate = next(member for member in self.site.databases if member is not self.primary)
        body = {"leader": self.primary.name, "candidate": candidate.name}
        # The response can come long after the promotion, from which the delay counts.
        with contextlib.suppress(TimeoutError):
            self.primary.request("POST", "/switchover", body, timeout=2)
        self.watch(fault, self.await_promotion(), primary_stays=False)

    def kill_primary(self):
        host = self.primary.host
        self.site.power_off(host)
        self.watch("dead primary", self.await_promotion(), primary_stays=False)
        self.site.boot(host)

    def stop_server(self):
        host = self.agents_server().host
        self.site.power_off(host)
        self.watch("stopped server", time.monotonic())
        self.site.boot(host)

    def isolate_server(self):
        """The server reaches only the application's host. A switchover then outdates its data."""
        host = self.agents_server().host
        host.filter("ip saddr != { 127.0.0.1, %s } drop" % self.app.address)
        host.filter(
            "ip daddr != { 127.0.0.1, %s } drop" % self.app.address, table="out", hook="output"
        )
        self.watch("isolated server", time.monotonic())
        self.switch_over("switchover with an isolated server")
        # The server still responds. A resolver on its own host would pass this answer on.
        assert self.site.resolve(MASTER, host) != [self.primary.host]
        host.filter()
        host.filter(table="out", hook="output")

    def restart_agent(self):
        self.app.stop()
        end = time.monotonic() + AGENT_DOWN_SECONDS
        with contextlib.ExitStack() as stack:
            for name, port in self.ports.items():
                if "PgBouncer" in name:
                    occupy_pool(stack, port)
            time.sleep(max(0, end - time.monotonic()))
            working = self.working()
            self.site.start_agent(self.app)
            self.watch("restarted agent", self.await_name())
        self.report["restarted agent"]["working without it"] = working

    def stop_all_servers(self):
        since = time.monotonic()
        for server in self.site.servers:
            server.kill()
        time.sleep(SERVERS_DOWN_SECONDS)
        self.site.start_agents()
        self.watch("no servers", since)


def run_faults(job):
    trial = Trial(job)
    trial.start_site()
    with trial.app.host.inside(), contextlib.ExitStack() as stack:
        trial.start_programs(stack)
        for fault in (
            trial.restart_agent,
            trial.switch_over,
            trial.isolate_server,
            trial.stop_all_servers,
            trial.stop_server,
            trial.kill_primary,
        ):
            trial.prepare()
            fault()
    return trial.report, trial.pgbouncer.log()


def test_every_recipe_under_every_fault():
    report, pgbouncer_log = launch(run_faults, {"binary": BINARY})
    late, closed = set(), set()
    for fault, results in report.items():
        late |= {(fault, name) for name, s in results["delays"].items() if s > DELAY_SECONDS}
        closed |= {(fault, name) for name in results["closed"]}
    assert not [(fault, name) for fault, name in late if name not in CONTROLS]
    assert not [(fault, name) for fault, name in closed if name not in CONTROLS]

    assert ("switchover with an isolated server", DNSMASQ_WITH_SERVERS) in late
    assert ("no servers", HAPROXY_WITH_SERVERS) in late & closed
    assert ("restarted agent", HAPROXY_WITH_AGENT) in closed
    if PGBOUNCER_IS_1_18:  # Debian 12 builds it with c-ares 1.18.
        assert ("restarted agent", PGBOUNCER_WITH_RETRIES) in late

    # Only HAProxy keeps its last answer.
    assert set(report["restarted agent"]["working without it"]) - set(CONTROLS) == {"HAProxy"}

    # The serial number is the time in seconds, so steps of 1 mean one line a second.
    serials = re.findall(r"serial changed: old=(\d+) new=(\d+)", pgbouncer_log)
    assert len(serials) > SERVERS_DOWN_SECONDS
    assert statistics.median(int(new) - int(old) for old, new in serials) == 1
