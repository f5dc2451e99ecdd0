"""Builds real Patroni clusters in random states, and compares their status with what they do.

    PYTHONPATH=tests /usr/bin/python3 tests/e2e/diagnostics/patroni_states.py FIRST LAST [PARALLEL]

prints a record of the state of each seed, and reports each wrong prediction or severity. Two of
five states are healthy, and one of ten loses its quorum. It runs the installed Patroni, or the one
in PYTHONPATH. test_prediction.py replays the records in patroni_states.jsonl, which cannot include
states that are busy, lose their quorum or pause a replay. SCENES has states that no seed gives.
SCENES_5 and the seeds from FIRST_SEED_5 on use features of Patroni 5."""
import base64
import concurrent.futures
import contextlib
import json
import pathlib
import random
import re
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time

import psycopg2

from harness import Site, sandbox, wait_for
from harness.database import EXPECTED, PASSWORD, pg_bin
from harness.host import run_as_owner, send_signal
from harness.patroni import Member
from harness.topics.patroni_records import incidents

PREFIX, PORT = "service/pg/", 15432
QUIET_S = 10  # longer than any period for which the servers wait with a loop_wait of 2
COMMIT_S = 8  # A commit that takes longer counts as waiting.
CRITICAL_S = 40  # An outage is critical after 15 s, and takes some seconds to show.
RACES = 4  # A member that has lost this many leader races in a row counts as unable to win.
FIRST_SEED_5 = 2001
# These fields take much space in a record, and the prediction does not use them.
OMITTED = re.compile(
    r'"(postmaster_start_time|replayed_timestamp|dcs_last_seen|database_system_identifier|api_url'
    r'|server_version|usename|client_addr)":[^,]*, ?|"pending_restart".*?}}, ?'
)

MODES = {
    "asynchronous": {},
    "synchronous": {"synchronous_mode": True},
    "strict": {"synchronous_mode": True, "synchronous_mode_strict": True},
    "quorum": {"synchronous_mode": "quorum"},
    "strict-quorum": {"synchronous_mode": "quorum", "synchronous_mode_strict": True},
}
TAGS = [
    {"nofailover": True},
    {"nofailover": "false"},
    {"failover_priority": 0},
    {"failover_priority": 2},
    {"nosync": True},
    {"noloadbalance": True},
]
FAULTS = "stopped killed patroni-killed frozen host-dead stalled refused password diverged".split()
FAULTS += ["replay-paused", "replay-paused"]
NEVER_STREAMING = ("password", "diverged")
# The member works, but its REST API never responds at the advertised address, or is not there.
API_FAULTS = ("api-silent", "api-refused")


def scene(mode, choices=(), **replicas):
    """Returns a plan as draw() does. `replicas` has the choices for each replica."""
    return {"config": MODES[mode], "parameters": {}, "replicas": replicas} | dict(choices)


SILENT, REFUSING = {"fault": "api-silent"}, {"fault": "api-refused"}
CASCADING = {"tags": {"replicatefrom": "pg2"}}
SCENES = {
    "silent-replica": scene("asynchronous", pg2=SILENT),
    "silent-standby": scene("strict", pg2=SILENT),
    "silent-voters": scene("quorum", pg2=SILENT, pg3=SILENT),
    "silent-primary": scene("synchronous", {"primary": "api-silent"}, pg2={}),
    "refused-api": scene("asynchronous", pg2=REFUSING),
    "refused-voters": scene("quorum", {"busy": True}, pg2=REFUSING, pg3=REFUSING),
    "shared-agent": scene("synchronous", {"shared": True, "healthy": True}, pg2={}, pg3={}),
    "shared-agent-killed": scene("asynchronous", {"shared": True}, pg2={"fault": "killed"}, pg3={}),
    "cascade": scene("strict", {"healthy": True}, pg2={}, pg3=CASCADING),
    "cascade-killed": scene(
        "asynchronous", {"lag": True, "culprit": "pg2"}, pg2={"fault": "killed"}, pg3=CASCADING
    ),
    "cascade-refused": scene(
        "strict", {"lag": True, "culprit": "pg2"}, pg2={"fault": "refused"}, pg3=CASCADING
    ),
    "demoted": scene("asynchronous", {"change": "demote"}, pg2={}),
    "demoted-in-a-pause": scene("asynchronous", {"change": "demote", "pause": True}, pg2={}),
    "promoted": scene("synchronous", {"change": "promote", "standby": "connected"}, pg2={}),
}
NEAR, FAR = {"site": "near"}, {"site": "far"}
FIRST = {"tags": {"failover_priority": 2}}


def at_sites(mode, choices=(), **config):
    """Returns the choices for a scene whose primary is at the site `near`."""
    return NEAR | {"config": MODES[mode] | config} | dict(choices)


SCENES_5 = {
    "placeholder": scene("strict", pg2={"tags": {"nosync": True}}),
    "diverged-ahead": scene(
        "asynchronous", {"config": {"check_timeline": True}}, pg2={}, pg3={"fault": "diverged"}
    ),
    "near-wins": scene("asynchronous", NEAR | {"winner": "pg3"}, pg2=FAR | FIRST, pg3=NEAR),
    "first-standby-wins": scene(
        "synchronous",
        at_sites("synchronous", {"winner": "pg3"}, synchronous_node_count=2),
        pg2=FAR,
        pg3=FAR | FIRST,
    ),
    "no-remote-standby": scene(
        "strict", at_sites("strict", synchronous_cross_site="remote_only"), pg2=NEAR
    ),
    "own-parameters": scene(
        "synchronous",
        {"parameters": {"default_transaction_read_only": "on"}, "section": "parameters_primary"},
        pg2={},
    ),
}

# Creates the data directories "current" on timeline 2, and "diverged" with more WAL on timeline 1.
TEMPLATES = """
run() {
    pg_ctl -sD $1 -l log -o "-F -h '' -k $PWD" start
    psql -Xqh $PWD -U postgres -c "$2"
    pg_ctl -sD $1 stop
}
initdb -N -A trust -U postgres --wal-segsize 1 --no-locale current
run current "CREATE TABLE t (n int); $ROLES"
cp -a current diverged
run diverged 'CREATE TABLE lost AS SELECT generate_series(1, 150000)'
touch current/standby.signal
run current 'SELECT pg_promote()'
"""


@contextlib.contextmanager
def templates():
    """Yields the directory of the data directories that the members copy."""
    role = "CREATE USER pg%d REPLICATION PASSWORD '%s';"
    environment = {
        "PATH": pg_bin() + ":/usr/bin:/bin",
        "ROLES": "".join(role % (number, PASSWORD) for number in range(1, 5)),
    }
    with tempfile.TemporaryDirectory(dir=sandbox.storage_dir) as directory:
        owner = run_as_owner(directory)
        subprocess.check_output(["sh", "-ec", TEMPLATES], cwd=directory, env=environment, **owner)
        yield directory


def eventually(what, condition, seconds=180):
    def attempt():
        with contextlib.suppress(*EXPECTED):
            if value := condition():
                return value
        return time.sleep(0.9)  # Most conditions start a PostgreSQL backend.

    return wait_for(what, attempt, seconds)


def add_member(site, name, agent=None):
    """Returns a member with a replication user of its own. It runs beside a new client agent, or
    uses `agent` from another host."""
    if agent:
        member = Member(name, agent, site.add_host(name, 100 + int(name[-1])))
    else:
        member = Member(name, site.start_agent())
    member.scope, member.port, member.extra["watchdog"] = "pg", PORT, {"mode": "off"}
    member.consul_settings["checks"] = []
    rules = ["local all,replication all trust", "host all all all trust"]
    rules.append("host replication all all password")
    member.postgresql_settings.update(use_pg_rewind=False, pg_hba=rules)
    member.postgresql_settings["authentication"]["replication"]["username"] = name
    return member


def copy(template, member, standby=True):
    subprocess.run(["cp", "-a", template, member.directory + "/pg"], check=True)
    if standby:
        subprocess.run(["touch", member.directory + "/pg/standby.signal"], **member.owner)


def commits(member, statement):
    """Returns whether the statement is acknowledged within COMMIT_S."""
    connection = psycopg2.connect(host=member.address, port=PORT, user="postgres", async_=True)
    with contextlib.closing(connection):
        wait_for("a connection", lambda: not connection.poll(), 60)
        cursor = connection.cursor()
        cursor.execute(statement)
        with contextlib.suppress(psycopg2.errors.ReadOnlySqlTransaction):
            while connection.poll():
                if not select.select([connection], [], [], COMMIT_S)[0]:
                    return False
            return True
    return False


@contextlib.contextmanager
def databases(template, members, config, servers=1, shared=False):
    with Site(servers) as site:
        yield Databases(site, template, members, config, site.start_agent() if shared else None)


class Databases:
    """A Patroni cluster with the members pg1, pg2 and so on. Each has a client agent of its own,
    unless all use `agent`."""

    def __init__(self, site, template, members, config, agent=None):
        self.site, self.template, self.server, self.source = site, template, site.servers[0], None
        self.nodes = [add_member(site, "pg%d" % (number + 1), agent) for number in range(members)]
        self.primary, *self.replicas = self.nodes
        self.busy = False
        self.parameters = {"fsync": "off", "autovacuum": "off", "max_connections": 30}
        self.parameters["dynamic_shared_memory_type"] = "mmap"
        self.config = config | {"postgresql": {"parameters": self.parameters}}

    def start_source(self):
        """Starts a PostgreSQL without Patroni, which the cluster follows as a standby cluster."""
        self.source = source = add_member(self.site, "source")
        copy(self.template + "/current", source, standby=False)
        rules = "\n".join(source.postgresql_settings["pg_hba"])
        pathlib.Path(source.directory, "pg/pg_hba.conf").write_text(rules)
        options = "-D pg -F -B 200 --wal-keep-size=64 --max-connections=30 --autovacuum=off -k ."
        options += " --dynamic-shared-memory-type=mmap -h %s -p %d" % (source.address, PORT)
        command = [pg_bin() + "/postgres", *options.split()]
        source.host.start("postgres", *command, cwd=source.directory, **source.owner)
        self.config["standby_cluster"] = {"host": source.address, "port": PORT}

    def start_members(self, faults=None):
        faults = faults or {}
        self.configure()
        for node in self.nodes:
            name = "/diverged" if faults.get(node.name) == "diverged" else "/current"
            copy(self.template + name, node, node is not self.primary or self.source)
            eventually(
                "its node", lambda: node.agent.get_json("/v1/catalog/node/" + node.agent.name)
            )
            node.start()
            eventually("a leader", lambda: self.key("status") and self.holder() is self.primary)
        count = sum(faults.get(node.name) not in NEVER_STREAMING for node in self.replicas)
        eventually("the instances", lambda: len(self.status()["Instances"]) == len(self.nodes))
        eventually(
            "replication", lambda: sum(len(node.streaming()) for node in self.nodes) == count
        )

    def misadvertise(self, node, fault):
        """Makes a member that has not started advertise another port than that of its REST API."""
        listen, advertised = node.address + ":8008", node.address + ":8009"
        node.extra["restapi"] = {"listen": listen, "connect_address": advertised}
        if fault == "api-silent":
            self.site.cleanup.enter_context(socket.create_server((node.address, 8009)))

    def demote(self):
        """Makes it a standby cluster with an empty archive, as patronictl demote-cluster does."""
        self.configure(standby_cluster={"restore_command": "false"})
        if self.config["pause"]:
            return

        def standby_leader():
            holder = self.holder()
            return (
                holder and holder.request("GET", "/patroni")["role"] == "standby_leader" and holder
            )

        self.primary = eventually("a standby leader", standby_leader)
        self.replicas = [node for node in self.nodes if node is not self.primary]
        eventually("replication", lambda: len(self.primary.streaming()) == len(self.replicas))

    def promote(self):
        """Ends a standby cluster, as patronictl promote-cluster does."""
        self.configure(standby_cluster=None)
        eventually("the promotion", self.primary.is_primary)
        self.source = None

    def configure(self, **change):
        self.config.update(change)
        self.server.store(PREFIX + "config", json.dumps(self.config))

    def key(self, name):
        return (self.server.get_json("/v1/kv/" + PREFIX + name) or [{}])[0]

    def holder(self):
        name = base64.b64decode(self.key("leader").get("Value", "")).decode()
        return next((node for node in self.nodes if node.name == name), None)

    def expire(self, node):
        """Ends the member's session, as its TTL would."""
        session = self.key("members/" + node.name)["Session"]
        assert self.server.request("PUT", "/v1/session/destroy/" + session)[0] == 200

    def status(self):
        return self.server.get_json("/v1/operator/patroni")[0]

    def verdict(self):
        """Returns the response on which `proconsul status` is based."""
        return self.server.get_json("/v1/operator/status?stale")

    @contextlib.contextmanager
    def writing(self):
        """Writes about 500 kB of WAL per second, without waiting for any standby."""
        statement = "SELECT pg_logical_emit_message(false, '', repeat('x', 100000))"
        done, self.busy = threading.Event(), True

        def write():
            with contextlib.closing((self.source or self.primary).connect()) as connection:
                cursor = connection.cursor()
                with contextlib.suppress(*EXPECTED):  # The state ends with the writer's death.
                    while not done.wait(0.2):
                        cursor.execute("SET synchronous_commit = off; " + statement)
                        cursor.execute("SELECT txid_current()")  # A commit flushes the message.

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def records(self):
        """Returns the keys and checks in the order of their last writes."""
        found = []
        for entry in self.server.get_json("/v1/kv/" + PREFIX + "?recurse"):
            name = entry["Key"].removeprefix(PREFIX)
            if name not in ("history", "initialize", "leader"):
                found.append(
                    (entry["ModifyIndex"], name, base64.b64decode(entry["Value"]).decode())
                )
        for instance in self.server.get_json("/v1/health/service/pg"):
            member = instance["Service"]["ID"].removeprefix("pg/")
            for check in instance["Checks"]:
                if check["ServiceID"] or check["Status"] != "passing":
                    kind = check["Status"] if check["ServiceID"] else "failed"
                    found.append((check["ModifyIndex"], kind + "/" + member, check["Output"]))
        text = json.dumps([record[1:] for record in sorted(found)])
        for node in self.nodes:
            text = text.replace(node.address, "10.0.0." + node.name[-1])
        return [(name, OMITTED.sub("", value)) for name, value in json.loads(text)]

    def settle(self, seconds=QUIET_S):
        """Waits until no record has changed for `seconds`, or no answer if the cluster is busy.
        Returns the status and the records."""
        last, since = None, 0
        for _ in range(300):
            status, records = self.status(), self.records()
            current = status["Prediction"] if self.busy else records
            if current != last:
                last, since = current, time.monotonic()
            elif time.monotonic() - since >= seconds:
                return status, records
            time.sleep(1)
        raise AssertionError("the cluster does not settle")


def draw(seed):
    """Returns the plan of a state. It omits the choices that have their default."""
    rng = random.Random(seed)

    def sometimes(**choices):
        return {
            name: rng.choice(values)
            for name, (probability, *values) in choices.items()
            if rng.random() < probability
        }

    names = ["pg2", "pg3", "pg4"][: rng.choice([1, 1, 1, 2, 2, 2, 2, 2, 3])]
    mode = rng.choice(["asynchronous", "asynchronous", *MODES])
    if seed % 5 < 2 or seed % 10 == 2:
        plan = sometimes(busy=(0.5, True), lag=(0.3, True))
        plan["quorum-lost" if seed % 10 == 2 else "healthy"] = True
        plan["config"] = MODES[mode] | sometimes(
            check_timeline=(0.25, True), failsafe_mode=(0.5, True)
        )
        plan["parameters"] = sometimes(synchronous_commit=(0.4, "remote_apply"))
        tags = [{"nosync": True}, {"noloadbalance": True}, {"failover_priority": 2}]
        plan["replicas"] = {name: sometimes(tags=(0.5 * (name != "pg2"), *tags)) for name in names}
        return plan
    plan = sometimes(
        busy=(0.3, True),
        switchover=(0.3, None, "gone", *names, *names),
        standby=(0.06, "connected", "lost"),
        lag=(0.6, True),
        expire=(0.5, True),
        pause=(0.06, True),
        leader_nofailover=(0.04, True),
    )
    plan["config"] = MODES[mode] | sometimes(
        check_timeline=(0.25, True),
        maximum_lag_on_failover=(0.15, -1, 1 << 30),
        synchronous_node_count=(0.15, 2),
        failsafe_mode=(0.1, True),
    )
    plan["parameters"] = sometimes(
        synchronous_commit=(0.4, "local", "remote_apply", "remote_apply", "remote_apply"),
        default_transaction_read_only=(0.05, "on"),
        synchronous_standby_names=(
            0.3 * (mode == "asynchronous"),
            *["pg2", '"PG2", pg3', "ANY 2 (pg2, pg3)", "*"],
        ),
    )
    plan["replicas"] = {
        name: sometimes(tags=(0.25, *TAGS), watchdog=(0.1, True), fault=(0.5, *FAULTS, "diverged"))
        for name in names
    }
    if seed >= FIRST_SEED_5:
        plan |= sometimes(site=(0.8, "near"), section=(0.5, "parameters_primary"))
        plan["config"] |= sometimes(
            synchronous_cross_site=(0.7, "local_only", "remote_only", "prefer_remote", "balanced")
        )
        for replica in plan["replicas"].values():
            replica |= sometimes(site=(0.8, "near", "far"))
    return plan


def inject(cluster, node, fault, expire):
    if fault == "stopped":
        node.stop()
    elif fault == "stalled":
        send_signal(node.sql("SELECT pid FROM pg_stat_wal_receiver")[0], signal.SIGSTOP)
    elif fault == "replay-paused":
        node.sql("SELECT pg_wal_replay_pause()")
    elif fault == "refused":
        cluster.primary.postgresql_settings["pg_hba"].insert(
            0, "host replication %s all reject" % node.name
        )
        cluster.primary.reload()
        end = "SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE usename = '%s'"
        eventually(
            "a refusal",
            lambda: not cluster.primary.sql(end % node.name) and "rejects" in node.log(),
        )
    elif fault in ("killed", "patroni-killed", "frozen", "host-dead"):
        programs = ["patroni"] if fault == "patroni-killed" else ["patroni", "postgres"]
        # Like a dead host, a suspended process does not close its connections.
        send_signal(node.host.pids(*programs), signal.SIGSTOP)
        if fault.endswith("killed"):
            node.host.kill(*programs)
        if fault == "host-dead":
            node.agent.kill()
        record = ("failed/" if fault == "host-dead" else "critical/") + node.name
        eventually("a failed check", lambda: record in dict(cluster.records()))
        if expire:
            cluster.expire(node)


def build(cluster, plan):
    """Brings the cluster into the planned state. Returns the rows that it has acknowledged."""
    faults = {name: replica.get("fault") for name, replica in plan["replicas"].items()}
    # No timeout may change the state between the prediction and the failure.
    cluster.parameters["wal_sender_timeout"] = 0
    sections = cluster.config["postgresql"]
    sections.setdefault(plan.get("section", "parameters"), {}).update(plan["parameters"])
    for node, choices in zip(cluster.nodes, [plan, *plan["replicas"].values()]):
        node.extra["site"] = choices.get("site")
    if "standby" in plan:
        cluster.start_source()
    for node in cluster.replicas:
        node.tags = plan["replicas"][node.name].get("tags", {})
        if "watchdog" in plan["replicas"][node.name]:
            node.extra["watchdog"] = {"mode": "required", "device": node.directory + "/missing"}
        if faults[node.name] == "password":
            node.postgresql_settings["authentication"]["replication"]["password"] = "wrong"
        if faults[node.name] in API_FAULTS:
            cluster.misadvertise(node, faults[node.name])
    if "primary" in plan:
        cluster.misadvertise(cluster.primary, plan["primary"])
    cluster.start_members(faults)
    cluster.settle(5)
    cluster.configure(**plan["config"], pause="pause" in plan)
    if "leader_nofailover" in plan:
        cluster.configure(slots={"backup": {"type": "physical"}})
        cluster.primary.set_tags(nofailover=True)
    if "switchover" in plan:
        request = {"leader": "pg1", "member": plan["switchover"]}
        request["scheduled_at"] = "2099-01-01T00:00:00+00:00"
        cluster.server.store(PREFIX + "failover", json.dumps(request))
    for node in cluster.replicas:
        inject(cluster, node, faults[node.name], "expire" in plan)
    writer = cluster.source or cluster.primary
    if "lag" in plan:
        writer.sql("SELECT pg_logical_emit_message(false, '', repeat('x', 3000000))")
    rows = {1} if commits(writer, "INSERT INTO t VALUES (1)") else set()
    if plan.get("standby") == "lost":
        cluster.settle(3)
        cluster.source.host.kill("postgres")
    if "change" in plan:
        cluster.settle(3)
        getattr(cluster, plan["change"])()
    return rows


def ends_as_standby(plan):
    """Returns whether the planned cluster is a standby cluster, which is read-only by design."""
    if "change" in plan:
        return plan["change"] == "demote" and "pause" not in plan
    return "standby" in plan


def fail_over(cluster, plan):
    """Kills the leader. Returns its successor, or None if every member keeps losing the race."""
    racing = [
        node
        for node in cluster.replicas
        if plan["replicas"].get(node.name, {}).get("fault")
        in (None, "stalled", "refused", "replay-paused", *NEVER_STREAMING, *API_FAULTS)
    ]
    cluster.primary.die()
    cluster.expire(cluster.primary)
    offsets = {node: len(node.log()) for node in racing}

    def keeps_losing(node):
        log = node.log()[offsets[node] :]
        return log.count("following a different leader") + log.count("PAUSE: ") >= RACES

    def decided():
        if (holder := cluster.holder()) is None:
            return all(map(keeps_losing, racing)) and cluster.holder() is None and [None]
        offsets.update({node: len(node.log()) for node in racing})
        # A promotion waits for the WAL receiver, so the stall ends once the race is decided.
        send_signal(holder.host.pids("postgres"), signal.SIGCONT)
        role = holder.request("GET", "/patroni")["role"]
        return role in ("primary", "master", "standby_leader") and [holder]

    return eventually("the end of the leader race", decided)[0]


def wait_severity(cluster, outage):
    """Returns the cluster's status with its severity, after an outage has had time to count."""
    deadline = time.monotonic() + (CRITICAL_S if outage else 0)
    while True:
        (status,) = cluster.verdict()["Clusters"]
        if status["Severity"] == "critical" or time.monotonic() >= deadline:
            return status
        time.sleep(1)


def lose_quorum(cluster):
    """Kills two of three servers. Returns the site's status, and whether commits still work."""
    for server in cluster.site.servers[1:]:
        server.kill()
    decisions = "demoted self|demoting self|because failsafe mode is enabled"
    eventually("Patroni's decision", lambda: re.search(decisions, cluster.primary.log()))
    time.sleep(5)  # Patroni logs a demotion before it stops PostgreSQL.
    (committed,) = eventually(
        "a response", lambda: [commits(cluster.primary, "INSERT INTO t VALUES (3)")]
    )
    return {"site": cluster.verdict(), "commits": committed}


def run_state(template, seed):
    """Returns the record of a state, and what is wrong with the server's status for it. `seed` is a
    number, or the name of one of the SCENES."""
    plan = (SCENES | SCENES_5).get(seed) or draw(seed)
    config = plan["config"] | {"ttl": 900, "loop_wait": 2, "retry_timeout": 30}
    config.pop("maximum_lag_on_failover", None)  # A negative one would prevent the first election.
    size = 3 if "quorum-lost" in plan else 1
    with contextlib.ExitStack() as stack:
        members = 1 + len(plan["replicas"])
        cluster = stack.enter_context(databases(template, members, config, size, "shared" in plan))
        rows = build(cluster, plan)
        # A standby cluster that has lost its source has no server that could write.
        if "busy" in plan and plan.get("standby") != "lost":
            stack.enter_context(cluster.writing())
        status, records = cluster.settle()
        committed = commits(cluster.primary, "INSERT INTO t VALUES (2)")
        if committed:
            rows.add(2)
        cluster.settle(4)
        rated = wait_severity(cluster, not committed and not ends_as_standby(plan))
        history = [one["Kind"] for one in incidents(cluster.server, "pg")]
        state = {"seed": seed, "plan": plan, "severity": rated["Severity"], "records": records}
        if "quorum-lost" in plan:
            state["outcome"] = lose_quorum(cluster)
            return state, quorum_misses(state)
        successor = fail_over(cluster, plan)
        lost = rows - {n for (n,) in successor.sql("SELECT n FROM t")} if successor else set()
    state["outcome"] = {"commits": committed, "successor": successor and successor.name}
    state["outcome"].update(acknowledged=len(rows), lost=len(lost))
    # The lag in a busy cluster keeps changing, so only its last status counts.
    found = misses(state, rated if "busy" in plan else status) + severity_misses(state, rated)
    # Nothing but a demotion moves the lock before the primary is killed.
    moves = ("failover", "restart", "lock-regained", "ongoing", "demotion")
    changes = [kind for kind in history if kind in moves]
    if "change" in plan and changes != ["demotion"] * ends_as_standby(plan):
        found.append("History: %r" % history)
    return state, found


def quorum_misses(state):
    """Returns what is wrong with the status of a site that has lost its quorum."""
    site, found = state["outcome"]["site"], []
    (status,) = site["Clusters"]
    outcomes = {one["Answer"] for one in status["Prediction"].values()}
    if (state["severity"], status["Severity"], outcomes) != ("ok", "unknown", {"unknown"}):
        found.append("Severity: %s, then %s %s" % (state["severity"], status["Severity"], outcomes))
    if "failsafe_mode: %d of 1" % state["outcome"]["commits"] not in site["Summary"]:
        found.append("Summary: " + site["Summary"])
    return found


def severity_misses(state, status):
    """Returns what is wrong with the severity, given the state's real outcome."""
    plan, outcome = state["plan"], state["outcome"]
    if not outcome["commits"] and not ends_as_standby(plan):
        # misses() judges whether the servers could have known more.
        certain = status["Prediction"]["Commits"]["Answer"] != "maybe"
        right = {"critical" if certain else "warning"}
    elif "change" in plan and "pause" in plan:
        right = {"warning", "critical"}  # Patroni fails the primary's check, so DNS omits it.
    elif "healthy" in plan:
        right = {"ok"}
    elif outcome["lost"] or not (outcome["successor"] or "pause" in plan):
        right = {"warning"}
    else:
        right = {"ok", "warning"}
    if status["Severity"] in right:
        return []
    return ["Severity: %s (%s)" % (status["Severity"], json.dumps(status["Problems"]))]


def misses(state, status):
    """Returns what is wrong with the status, given the state's real outcome."""
    plan, outcome, found = state["plan"], state["outcome"], []
    faults = {replica.get("fault") for replica in plan["replicas"].values()}
    real = {
        "Commits": outcome["commits"],
        "FailsOver": outcome["successor"] is not None,
        "LosesCommits": outcome["lost"] > 0,
    }
    # "maybe" is right only where the outcome depends on something that the servers cannot see.
    silent = faults & {"frozen", "host-dead", *API_FAULTS}
    uncertain = {
        "Commits": silent,
        "FailsOver": silent or plan["config"].get("maximum_lag_on_failover") == -1,
        "LosesCommits": True,
    }
    for question, predicted in status["Prediction"].items():
        right = {"yes" if real[question] else "no"}
        if uncertain[question]:
            right.add("maybe")
        if question == "Commits" and "primary" in plan:
            right.add("unknown")
        if question == "LosesCommits" and outcome["acknowledged"] == 0:
            right.add("yes")  # No row was at stake.
        if predicted["Answer"] not in right:
            found.append("%s: %s (%s)" % (question, predicted["Answer"], predicted["Reason"]))
    candidate = status["Prediction"]["FailsOver"]["Summary"].split()[0]
    if "winner" in plan and {candidate, outcome["successor"]} != {plan["winner"]}:
        found.append("Winner: %s, not %s" % (outcome["successor"], candidate))
    healthy = (
        (real["Commits"] or ends_as_standby(plan))
        and (real["FailsOver"] or "pause" in plan)
        and not real["LosesCommits"]
    )
    if not healthy and status["Status"] in ("ok", "unknown"):
        found.append("Status: " + status["Status"])
    for problem in status["Problems"]:
        if (
            "culprit" in plan
            and "pg3" in problem["Advice"]
            and plan["culprit"] not in problem["Advice"]
        ):
            found.append("Advice: " + problem["Advice"])
    return found


def judge(names, parallel=4):
    """Runs the states with these seeds or names. Returns 1 if a status was wrong, and else 0."""
    failed = False
    with templates() as template, concurrent.futures.ThreadPoolExecutor(parallel) as pool:
        seeds = {pool.submit(run_state, template, seed): seed for seed in names}
        for future in concurrent.futures.as_completed(seeds):
            wrong = future.exception() or future.result()[1]
            if not future.exception():
                print(json.dumps(future.result()[0], separators=(",", ":")), flush=True)
            print("seed %s: %r" % (seeds[future], wrong or "right"), file=sys.stderr, flush=True)
            failed = failed or bool(wrong)
    return int(failed)


def main(first, last, parallel=4):
    return judge(range(first, last + 1), parallel)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
