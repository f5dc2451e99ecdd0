"""Tests the prediction against real Patroni.

Each state is built, predicted, and then loses its leader. "maybe" is accepted only where the
servers cannot see what decides the outcome. Add a new situation to SCENES in patroni_states.py. To
test another release of Patroni, set PATRONI_PATH to the directory that contains its package.
"""
import collections
import concurrent.futures
import contextlib
import itertools
import json
import re
import runpy
import time

import pytest
import yaml

import patroni_states
from harness.database import EXPECTED
from harness.topics.monitoring import DOCS
from harness.topics.recent_patroni import recent_patroni
from patroni_states import MODES, databases, eventually, templates

pytestmark = pytest.mark.deep

HEALTHY_S = 600
REPORT_S = 12  # Patroni reports a change within one loop_wait, and the samples are a second apart.
# These problems are true for a moment during a switchover or the restart of a replica.
BRIEF = set(
    "no-primary not-in-dns stale-claim former-primary promoting primary-down strict-mode "
    "standby-lost replication-lost replica-down not-synchronous no-quorum not-replicating "
    "lagging".split()
)


@pytest.mark.release
def test_random_states_with_patroni_4():
    with recent_patroni():
        assert patroni_states.main(1, 126, 8) == 0


@pytest.mark.release
def test_random_states_with_the_installed_patroni():
    assert patroni_states.main(1001, 1040) == 0


def test_the_scenes_with_the_installed_patroni():
    assert patroni_states.judge(patroni_states.SCENES, 7) == 0


@pytest.mark.release
def test_the_scenes_with_patroni_4():
    """With Patroni 5 in PATRONI_PATH, it adds the states that need that release."""
    names, first = [*patroni_states.SCENES], patroni_states.FIRST_SEED_5
    with recent_patroni() as path:
        if int(runpy.run_path(path + "/patroni/version.py")["__version__"].split(".")[0]) >= 5:
            names += [*patroni_states.SCENES_5, *range(first, first + 30)]
        assert patroni_states.judge(names, 7) == 0


def test_two_replicas_with_one_name_are_critical():
    with templates() as template, databases(template, 3, {"loop_wait": 2}) as cluster:
        cluster.start_members()
        twin = cluster.nodes[2]
        twin.stop()
        twin.name = "pg2"
        # Later versions refuse to start while a member of the same name responds.
        cluster.nodes[1].process.pause()
        twin.start()
        eventually("the second Patroni", lambda: twin.request("GET", "/patroni"))
        cluster.nodes[1].process.resume()
        eventually("the status", lambda: cluster.status()["Status"] == "duplicate-member")


def is_intact(cluster, busy):
    """Returns whether both replicas stream and one may take over. Also writes WAL if `busy`."""
    with contextlib.suppress(*EXPECTED):
        if (primary := cluster.holder()) is None:
            return False
        if busy:
            primary.sql(
                "SET synchronous_commit = local;"
                "SELECT pg_logical_emit_message(true, '', repeat('x', 400000))"
            )
        sync = cluster.server.get_json("/v1/kv/service/pg/sync?raw")
        return len(primary.streaming()) == 2 and (sync is None or sync["sync_standby"])
    return False


def maintain(cluster, end):
    """Restarts each replica and then switches over, until the time `end`."""
    for step in itertools.cycle((0, 1, None)):
        time.sleep(40)
        if time.monotonic() > end - 20:
            return
        primary = eventually("a primary", cluster.holder)
        if step is None:
            with contextlib.suppress(OSError):  # Patroni may not wait for the result.
                primary.request("POST", "/switchover", {"leader": primary.name}, 60)
            eventually("a switchover", lambda: cluster.holder() not in (None, primary))
        else:
            replica = [node for node in cluster.nodes if node is not primary][step]
            replica.request("POST", "/restart", {}, 120)


class Alerts:
    """Applies the rules for consul_patroni_status in alerts.yml to a cluster's problems."""

    def __init__(self):
        (group,) = yaml.safe_load((DOCS / "alerts.yml").read_text())["groups"]
        self.rules = [rule for rule in group["rules"] if "consul_patroni_status" in rule["expr"]]
        self.since, self.fired = {}, set()
        assert self.rules

    def sample(self, problems):
        now = time.monotonic()
        for rule in self.rules:
            name, labels = rule["alert"], re.findall(r'(\w+)=~?"([^"]*)"', rule["expr"])
            if not any(
                all(re.fullmatch(value, problem[label.title()]) for label, value in labels)
                for problem in problems
            ):
                self.since.pop(name, None)
                continue
            wait = rule.get("for", "0s")
            seconds = int(wait[:-1]) * {"s": 1, "m": 60}[wait[-1]]
            if now - self.since.setdefault(name, now) >= seconds:
                self.fired.add(name)


def watch(template, mode, busy):
    """Returns, for each problem, the longest time by which it has outlasted a real disturbance.
    Fails if one of the alerts would fire."""
    delays, alerts = collections.defaultdict(float), Alerts()
    with databases(template, 3, MODES[mode]) as cluster:
        for node in cluster.nodes:
            del node.consul_settings["service_check_interval"]
        cluster.start_members()
        eventually("health", lambda: cluster.status()["Status"] == "ok")
        disturbed = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            maintenance = pool.submit(maintain, cluster, disturbed + HEALTHY_S)
            events = None
            while not maintenance.done():
                problems = cluster.status()["Problems"]
                alerts.sample(problems)
                # A restart can fall between two samples.
                logs = "".join(node.log() for node in cluster.nodes)
                before, events = events, logs.count("started streaming") + logs.count(
                    "shutting down"
                )
                if not is_intact(cluster, busy) or events != before:
                    disturbed = time.monotonic()
                for problem in problems:
                    if problem["Severity"] != "info":
                        name = problem.get("Reason", problem["Status"])
                        delays[name] = max(delays[name], round(time.monotonic() - disturbed, 1))
                time.sleep(1)
            maintenance.result()
    print(mode, "busy" if busy else "idle", json.dumps(delays), sorted(alerts.fired))
    assert not alerts.fired, (mode, busy)
    return delays


@pytest.mark.release
def test_healthy_clusters_have_problems_only_during_maintenance():
    cases = list(itertools.product(("asynchronous", "synchronous", "strict", "quorum"), (0, 1)))
    with recent_patroni(), templates() as template:
        with concurrent.futures.ThreadPoolExecutor(len(cases)) as pool:
            results = list(pool.map(lambda case: watch(template, *case), cases))
    for case, delays in zip(cases, results):
        assert set(delays) <= BRIEF and max(delays.values(), default=0) <= REPORT_S, case
