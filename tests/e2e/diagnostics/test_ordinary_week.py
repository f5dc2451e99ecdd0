"""Takes a generated site with real Patroni through the work of an ordinary week, and checks what
`status`, `doctor` and the alerts report meanwhile.

The site has five servers, so it can lose one more during each restart. Nothing may be critical. A
warning must be listed for the event during which it appears, may blame only the hosts that this
affects, and must end within a minute of it. The next event begins only after all warnings have
ended, so that no event excuses those of another.

The week takes about five minutes, so it cannot show what the alerts with a longer delay would do.
Their conditions count as warnings instead.
"""
import collections
import contextlib
import itertools
import json
import os
import signal
import threading
import time
from typing import NamedTuple

import pytest
import yaml

from harness import Site, StallMeter, blocks, database, run_program, setting_up, wait_for
from harness.agent import Sockets
from harness.patroni import MASTER_NAME, SCOPE, Member, PatroniCluster, require
from harness.process import Process
from harness.topics import site_files
from harness.topics.monitoring import DOCS, run_prometheus

pytestmark = pytest.mark.deep

LINGER_S = 60
BUSY_S = 30
STALLED_S = 2.5  # A machine that has stalled for longer was busy, whatever the event was.
# With the heartbeat interval of 50 ms, this delay reaches autopilot's last_contact_threshold.
UNHEALTHY_S = 0.15
HEALTH = "/v1/operator/autopilot/health"

# An expected warning is a finding's code, a cluster's status with its reason, or the name of an
# alert that may be pending. An alert that fires counts as critical.
REPLICA_STARTS = {
    "check-critical",  # The check of /replica fails.
    "unknown",  # The replica has not yet reported that it follows the primary.
}
REPLICA_DOWN = REPLICA_STARTS | {"patroni-degraded/not-replicating", "ProconsulPatroniDegraded"}
STANDBY_DOWN = REPLICA_DOWN | {
    "patroni-no-replica/replica-down",
    "patroni-no-replica/not-synchronous",
    "patroni-no-commits/standby-lost",
    "patroni-degraded/standby-unreachable",
    "ProconsulPatroniNoReplica",
}
SERVER_DOWN = {
    "server-down",
    "server-link",
    "host-silent",  # It has stopped after doctor listed the hosts.
    "no-leader",  # The leader is transferring its leadership.
    "ProconsulNoLeaderMetrics",  # The scrapes have missed both the old and the new leader.
    "ProconsulDown",
    "ProconsulServerUnhealthy",
    "ProconsulMemberFailed",
    "no-result",  # The server that was to respond has stopped.
    "unknown",  # It has only just started, and says that its data is not current.
}
OVERLOAD = {
    "host-starved",
    "server-unfit",
    "unknown",  # The server that responds says that its data is not current.
    "ProconsulDown",
    "ProconsulServerUnhealthy",
}
THROTTLED = OVERLOAD | {
    "server-down",
    "server-link",
    "host-silent",
    "no-result",
    "no-leader",  # The throttled server has lost its leader. An outage would be critical.
    "incomplete",  # That server has no current data, or is too slow to receive the reports.
    "ProconsulMemberFailed",
    # The busy CPU can delay a second follower beyond autopilot's last_contact_threshold.
    "ProconsulNoServerToSpare",
}
EXPECTED = {
    "a quiet day": set(),
    "a bulk load": set(),
    "an index build": set(),
    "a new replica": REPLICA_STARTS,
    "a restart of a replica": REPLICA_DOWN,
    "a restart of the synchronous standby": STANDBY_DOWN,
    "a restart of an agent": set(),
    "a restart of a fence": set(),
    "a restart of a server": SERVER_DOWN,
    # A new leader counts a follower as healthy only once it has caught up in the new term.
    "a restart of the leader": SERVER_DOWN | {"ProconsulNoServerToSpare"},
    "a switchover": STANDBY_DOWN
    | {
        "patroni-no-commits/primary-down",
        "patroni-no-commits/promoting",
        "patroni-no-primary",
        "patroni-not-in-dns",
        "patroni-not-in-dns/primary-down",
        "patroni-stale-claim",
        "ProconsulPatroniNameMismatch",
        "ProconsulPatroniPrimaryDown",
        "ProconsulPatroniNoPrimary",
    },
    "a backup": set(),
    "a busy CPU": THROTTLED,
}


class Alarm(NamedTuple):
    name: str
    is_critical: bool = False
    hosts: tuple = ()  # those that it blames
    text: str = ""


class Sample(NamedTuple):
    source: str
    began: float
    ended: float
    alarms: list


class Event(NamedTuple):
    name: str
    hosts: list  # those that it affects
    began: float
    ended: float
    calmed: float  # when all sources had stopped warning
    stalled_s: float  # for how long the machine denied the CPU to the test

    def explains(self, alarm):
        if self.stalled_s > STALLED_S and alarm.name in OVERLOAD:
            return True
        if self.stalled_s > UNHEALTHY_S and alarm.name == "ProconsulServerUnhealthy":
            return True
        # Unlike the status, doctor gives a cluster's reason only as text.
        expected = EXPECTED[self.name] | {name.partition("/")[0] for name in EXPECTED[self.name]}
        return alarm.name in expected and set(alarm.hosts) <= set(self.hosts)


def alarms_in(problems):
    for problem in problems:
        name = problem.get("Code") or "patroni-" + problem["Status"]
        if problem.get("Reason"):
            name += "/" + problem["Reason"]
        if problem["Severity"] != "info":
            is_critical = problem["Severity"] == "critical"
            text = problem["Summary"] + " " + problem["Advice"]
            yield Alarm(name, is_critical, tuple(problem.get("Nodes", ())), text)
        yield from alarms_in(problem.get("Related", []))


@contextlib.contextmanager
def throttled(agent):
    """Lets the agent run for only 50 ms in 750 ms, as an overloaded host or a CPU limit does."""
    ending = threading.Event()

    def throttle():
        while not ending.is_set():
            agent.process.send_signal(signal.SIGSTOP)
            ending.wait(0.7)
            agent.process.send_signal(signal.SIGCONT)
            time.sleep(0.05)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        ending.set()
        thread.join()


class Week:
    def __init__(self, stack):
        self.samples, self.events = [], []
        self.stopped = []  # the processes of client agents that the test has restarted
        self.site = site = Site(5, namespaces=True)
        databases = [site.add_agent(name="db%d" % n, number=10 + n) for n in (1, 2, 3)]
        self.app = site.add_agent(name="app1", number=21)
        options = "-database %s -app app1 -scope %s -service db-replica"
        self.files = site_files.create(site, options % (site_files.listed(databases), SCOPE))
        for agent in site.servers + site.agents:
            agent.client_address, agent.data_dir = "127.0.0.1", agent.host.directory + "/data"
            with agent.host.inside():
                agent.sockets = stack.enter_context(contextlib.closing(Sockets("127.0.0.1")))
        for server in site.servers:
            server.extra["backup"] = {"directory": server.host.directory + "/backups"}
        self.cluster = PatroniCluster(site, [], pgbouncer=False, app=self.app.host)
        *self.cluster.members, self.spare = [self.create_member(agent) for agent in databases]
        self.running = [*site.servers, *databases[:2], self.app]
        stack.enter_context(site)
        with setting_up():
            self.start()
        members = [*self.cluster.members, self.spare]
        self.writer = database.Inserter(members, self.connect, pause=lambda: 0.2)
        stack.enter_context(self.writer)
        self.send_query = stack.enter_context(self.prometheus())
        wait_for("all targets", lambda: self.send_query("sum(up) == 5"))

    def create_member(self, agent):
        """Uses the generated and the recommended settings, and the guide's service for readers."""
        service = blocks("how-to/applications.md")["db-replica.hcl"].replace("https:", "http:")
        (agent.config_dir / "db-replica.hcl").write_text(service)
        member = Member(agent.name, agent, agent.host)
        member.extra = yaml.safe_load((agent.config_dir / "patroni-patroni.yml").read_text())
        member.api_settings |= member.extra.pop("restapi")
        member.api_listens_everywhere = True
        recommended = yaml.safe_load((self.files / "recommended-dcs.yml").read_text())
        parameters = member.dcs_settings["postgresql"]["parameters"]
        parameters |= recommended.pop("postgresql")["parameters"]
        member.dcs_settings |= recommended | {"proconsul": {"early_failover": 19}}
        member.fence.enabled = True
        return member

    def start(self):
        for agent in self.running:
            if not agent.is_server:
                agent.start()
        self.site.settle()
        for member in self.cluster.members:
            member.start()
        require("a healthy cluster", self.cluster.healthy).sql(database.CREATE_TABLE)

    def prometheus(self):
        """Uses the generated configuration and the unchanged alerts, but looks more often."""
        rules = (DOCS / "alerts.yml").read_text()
        (self.files / "alerts.yml").write_text(rules.replace("interval: 15s", "interval: 1s"))
        path = self.files / "prometheus.yml"
        config = yaml.safe_load(path.read_text())
        config["scrape_configs"][0]["scrape_interval"] = "2s"
        path.write_text(json.dumps(config | {"global": {"evaluation_interval": "1s"}}))
        return run_prometheus(self.files, self.site.address_of(254))

    def connect(self):
        (address,) = self.app.addresses(MASTER_NAME, 60)
        return database.connect(self.app.host, address, connect_timeout=30)

    # --- the samples ---

    def run_command(self, command, agent):
        """Returns the alarms of `status` or `doctor` on one host."""
        token = (self.files / "monitoring.token").read_text().strip()
        process = agent.process
        done = agent.cli(command, "-format=json", token=token)
        result = json.loads(done.stdout)
        if "Error" in result and process in self.stopped:
            return []  # The test has stopped this host's agent in the middle of the command.
        if "Error" in result:
            return [Alarm("no-result", text="%s: %s" % (agent.name, result["Error"]))]
        alarms = list(alarms_in(result["Problems" if command == "status" else "Findings"]))
        if result["Status"] == "unknown":
            alarms.append(Alarm("unknown", text=result["Summary"]))
        assert bool(alarms) == (done.returncode != 0), done.stdout
        return alarms

    def read_alerts(self):
        alarms = []
        for alert in (one["metric"] for one in self.send_query("ALERTS")):
            is_firing = alert["alertstate"] == "firing"
            alarms.append(Alarm(alert["alertname"], is_firing, text=alert.get("instance", "")))
        return alarms

    def sample(self, source, agent):
        began = time.monotonic()
        if source == "alerts":
            alarms = self.read_alerts()
        else:
            alarms = self.run_command(source, agent)
        self.samples.append(Sample(source, began, time.monotonic(), alarms))

    @contextlib.contextmanager
    def sampling(self):
        """Runs the commands on one host after another, because each server has its own view."""
        ending = threading.Event()

        def sample(source, pause_s):
            for number in itertools.count():
                if ending.wait(pause_s):
                    return
                agent = self.running[number % len(self.running)]
                if agent.alive():
                    self.sample(source, agent)

        pauses = {"status": 0.1, "doctor": 0.5, "alerts": 1}
        threads = [threading.Thread(target=sample, args=item) for item in pauses.items()]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            ending.set()
            for thread in threads:
                thread.join()

    def is_calm(self, since):
        """Returns whether the latest samples have no alarm: those of `status` on all hosts, one of
        `doctor`, and enough of the alerts to cover a new scrape."""
        for source, count in {"status": len(self.running), "doctor": 1, "alerts": 4}.items():
            latest = [one for one in self.samples if one.source == source and one.began > since]
            if len(latest) < count or any(one.alarms for one in latest[-count:]):
                return False
        return True

    @contextlib.contextmanager
    def event(self, name, *hosts):
        """The block must last until the event's effects on the site have ended."""
        began = time.monotonic()
        with StallMeter() as stalls:
            yield
        ended = time.monotonic()
        self.writer.wait_progress()
        with contextlib.suppress(AssertionError):  # evaluate() says what has lasted.
            wait_for("the end of the warnings", lambda: self.is_calm(ended), LINGER_S + 10)
        self.events.append(
            Event(name, [one.name for one in hosts], began, ended, time.monotonic(), stalls.seconds)
        )

    def evaluate(self):
        """Returns {description: [seconds after the event's end]} for all alarms. A description
        begins with "expected", or else says which rule the alarm breaks."""
        found = collections.defaultdict(list)
        for sample in self.samples:
            begun = [one for one in self.events if one.began <= sample.ended]
            current = [one for one in begun if sample.began <= one.calmed]
            for alarm in sample.alarms if begun else []:
                causes = [one for one in current if one.explains(alarm)]
                event = (causes or begun)[-1]
                if alarm.is_critical:
                    result = "critical: " + alarm.text
                elif not causes:
                    result = "without a cause (%.2f s stalled): %s" % (event.stalled_s, alarm.text)
                elif sample.began > event.ended + LINGER_S:
                    result = "too long"
                else:
                    result = "expected"
                description = "%s: %s of %s in %s" % (result, alarm.name, sample.source, event.name)
                found[description].append(round(sample.began - event.ended, 1))
        return found

    # --- the events ---

    def wait_replicas(self):
        """Waits until all replicas have replayed what the primary has written by now."""
        primary = require("a healthy cluster", self.cluster.healthy)
        ((position,),) = primary.sql("SELECT pg_current_wal_lsn()")
        query = "SELECT count(*) FROM pg_stat_replication WHERE replay_lsn >= '%s'" % position
        require("the replay", lambda: primary.sql(query) == [(len(self.cluster.members) - 1,)])
        return primary

    def replicas(self):
        primary = self.wait_replicas()
        return [member for member in self.cluster.members if member is not primary]

    def load(self):
        primary, replicas = self.wait_replicas(), self.replicas()
        with self.event("a bulk load", *replicas):
            primary.sql("CREATE TABLE big AS SELECT n, md5(n::text) FROM generate_series(1, 2e6) n")
            self.wait_replicas()
        with self.event("an index build", *replicas):
            primary.sql("CREATE INDEX ON big (md5)")
            self.wait_replicas()

    def add_replica(self):
        with self.event("a new replica", self.spare):
            self.spare.agent.start()
            self.running.append(self.spare.agent)
            self.site.settle()
            self.spare.start()
            self.cluster.members.append(self.spare)
            self.wait_replicas()

    def restart_replicas(self):
        def restart_postgres(member):
            member.request("POST", "/restart", {}, timeout=120)

        def restart_patroni(member):
            member.stop()
            member.start()

        for restart in restart_postgres, restart_patroni:
            replicas, standbys = self.replicas(), self.cluster.standbys()
            for member in sorted(replicas, key=lambda one: one.name in standbys):
                name = "a restart of a replica"
                if member.name in self.cluster.standbys():
                    name = "a restart of the synchronous standby"
                with self.event(name, member):
                    restart(member)
                    self.wait_replicas()

    def restart_fences(self):
        for member in self.cluster.members:
            with self.event("a restart of a fence", member):
                member.fence.stop()
                self.sample("status", self.app)
                self.sample("doctor", self.app)
                member.fence.start()

    def restart_agents(self):
        for agent in self.site.agents:
            with self.event("a restart of an agent", agent):
                self.stopped.append(agent.process)
                agent.stop()
                agent.start()
                self.sample("status", agent)
                wait_for("a server", agent.leader)

    def restart_servers(self):
        """The first server stays down for as long as a reboot takes. The leader comes last."""

        def doctor_has_noticed():
            samples = [one for one in self.samples if one.source == "doctor"]
            return any(alarm.name == "server-down" for alarm in samples[-1].alarms)

        leader = self.site.wait_leader()
        for server, down_s in zip([*self.site.others(leader), leader], (15, 0, 0, 0, 0)):
            name = "a restart of a server"
            if server is leader:
                name = "a restart of the leader"
            with self.event(name, server):
                server.stop()
                if down_s:
                    time.sleep(down_s)
                    # A run of doctor that has listed the server can spend all that time on it.
                    wait_for("a report of doctor", doctor_has_noticed, 60)
                server.start()
                self.sample("status", server)
                wait_for(
                    "healthy servers", lambda: server.get_json(HEALTH)["FailureTolerance"] == 2
                )

    def switch_over(self):
        old = self.wait_replicas()
        with self.event("a switchover", *self.cluster.members):
            old.request("POST", "/switchover", {"leader": old.name}, timeout=120)
            self.cluster.wait_primary(other_than=old)
            self.wait_replicas()

    def back_up(self):
        primary = self.wait_replicas()
        with self.event("a backup"), self.app.host.inside():
            self.app.cli("snapshot", "save", "week.snap", check=True)
            command = [database.pg_bin() + "/pg_basebackup", "-h", primary.address, "-Ureplicator"]
            command += ["--checkpoint=fast", "--max-rate=50M", "-D", self.site.dir + "/backup"]
            run_program(command, env={"PGPASSWORD": database.PASSWORD}, check=True, timeout=300)

    def keep_busy(self):
        """Other programs compete for the CPUs. A follower and the primary's agent get the least."""
        starved = [self.site.others(self.site.wait_leader())[0], self.wait_replicas().agent]
        with self.event("a busy CPU", *starved), contextlib.ExitStack() as stack:
            for number in range(4 * len(os.sched_getaffinity(0))):
                command, log = ["sh", "-c", "while :; do :; done"], self.site.dir + "/busy.log"
                stack.enter_context(
                    Process("busy-%d" % number, command, log, start_new_session=True)
                )
            for agent in starved:
                stack.enter_context(throttled(agent))
                time.sleep(0.4)  # They run at different times, so each round trip is slow.
            time.sleep(BUSY_S)


def test_a_healthy_site_raises_no_alarm():
    with contextlib.ExitStack() as stack:
        week = Week(stack)
        with week.sampling():
            wait_for("a calm site", lambda: week.is_calm(0), 120)
            with week.event("a quiet day"):
                time.sleep(5)
            week.load()
            week.add_replica()
            week.restart_replicas()
            week.restart_agents()
            week.restart_fences()
            week.restart_servers()
            week.switch_over()
            week.back_up()
            week.keep_busy()
        alarms = week.evaluate()
        for description, times in alarms.items():
            print(
                "%s: %d samples from %+.1f s to %+.1f s"
                % (description, len(times), min(times), max(times))
            )
        assert not [description for description in alarms if not description.startswith("expected")]
        # A source that stayed silent about a stopped server would make the test worthless.
        for name in "server-down of status", "server-down of doctor", "ProconsulDown of alerts":
            assert "expected: %s in a restart of a server" % name in alarms
        week.writer.check(week.wait_replicas())
