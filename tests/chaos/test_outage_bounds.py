"""Gives recorded and random journals to the real `explain`, and checks the outages' bounds.

recorded_outages.json has runs of tests/bench/incidents and of the chaos test, in the format of
outage_bounds.py. Their journals lack the entries and fields that no incident uses. `widest` is the
largest difference between two bounds that each run may have."""
import datetime
import json
import pathlib
import random

import pytest

from harness.topics import outage_bounds

pytestmark = pytest.mark.default

RECORDED = json.loads(pathlib.Path(__file__).with_name("recorded_outages.json").read_bytes())
BEGAN, TTL, DELAY = 1800000000, 40, 19


def explained(recording):
    return recording | {"incidents": outage_bounds.replay(recording["journal"])}


@pytest.mark.parametrize("name", RECORDED)
def test_a_recorded_outage_lies_within_narrow_bounds(name):
    recording = explained(RECORDED[name])
    assert not list(outage_bounds.violations(recording))
    changes = [one for one in recording["incidents"] if "From" in one]
    assert max(one["MaxSeconds"] - one["MinSeconds"] for one in changes) <= recording["widest"]


@pytest.mark.parametrize(
    "mistake, complaint",
    [
        ({"MinSeconds": 1, "MaxSeconds": 3}, "commits stopped for 13.9 s"),
        ({"MinSeconds": 40, "MaxSeconds": 44}, "commits stopped for 13.9 s"),
        ({"Cause": "stepped-down"}, "the wrong cause stepped-down"),
        (None, "explain reports 0.0 to 0.0 s"),
    ],
)
def test_the_check_finds_a_wrong_or_missing_incident(mistake, complaint):
    recording = explained(RECORDED["reboot-10"])
    recording["incidents"] = [one | mistake for one in recording["incidents"] if mistake]
    (found,) = outage_bounds.violations(recording)
    assert complaint in found


class Story:
    """A cluster whose faults follow each other. Each method of FAULTS begins at `now`, and returns
    the kind of its incident."""

    def __init__(self, seed):
        self.dice = random.Random(seed)
        self.loop_wait = self.dice.choice([3, 10])
        self.now, self.primary, self.renewed = 0, "pg1", 0
        self.recording = {"began": BEGAN, "gaps": [], "changes": [], "faults": [], "journal": []}
        self.lock("acquired")

    def wait(self, least, most):
        self.now += self.dice.uniform(least, most)

    def add(self, kind, **fields):
        def text(time):
            return datetime.datetime.fromtimestamp(BEGAN + time, datetime.timezone.utc).isoformat()

        if "Since" in fields:
            fields["Since"] = text(fields["Since"])
        entry = {"Kind": kind, "Time": text(self.now), "Node": self.primary}
        self.recording["journal"].append(entry | fields)

    def add_for_key(self, kind, **fields):
        self.add(kind, Key=outage_bounds.LEADER_KEY, SessionName="db-" + self.primary, **fields)

    def lock(self, event, **fields):
        self.add_for_key("lock-" + event, Session="id", TTL="%ds" % (TTL / 2), **fields)

    def serve(self, since):
        """Ends the writers' gap, which has begun at `since`."""
        self.wait(0.1, 5)
        self.recording["gaps"].append((min(since, self.now), self.now))
        self.recording["changes"].append(self.now)
        self.wait(0, 3)
        self.add_for_key("primary-reported", Status="running", Detail="primary")

    def fail_over(self, since):
        self.wait(0, self.loop_wait)
        self.primary = self.dice.choice(sorted({"pg1", "pg2", "pg3"} - {self.primary}))
        self.lock("acquired")
        self.serve(since)
        return "failover"

    def fall_silent(self):
        start = self.now
        self.wait(4, 8)
        self.add("member-failed")
        return start

    def host_dies_in_fenced_cluster(self):
        start = self.fall_silent()
        self.now = start + DELAY
        self.lock("lost", Cause="early-failover", Since=start)
        return self.fail_over(start)

    def host_dies(self, postgres_too=True):
        start = self.fall_silent()
        self.now = self.renewed + TTL
        self.lock("lost", Cause="ttl-expired", Since=self.renewed)
        return self.fail_over(start if postgres_too else float("inf"))

    def agent_and_patroni_die(self):
        return self.host_dies(postgres_too=False)

    def host_reboots(self):
        start = self.now
        if self.dice.random() < 0.8:  # Gossip can miss a short absence.
            self.fall_silent()
        self.now = start + self.dice.uniform(8, 30)
        self.add("member-alive", Detail="restarted")
        self.patroni_restarts()
        self.add_for_key("primary-reported", Status="starting", Detail="replica")
        self.serve(start)
        return "restart"

    def patroni_restarts(self):
        self.lock("released", Cause="stepped-down", Since=self.renewed)
        self.wait(0.01, 0.1)
        self.lock("acquired")
        return "lock-regained"

    def postgres_crashes(self):
        start, self.now = self.now, self.renewed + self.loop_wait
        self.add_for_key("primary-stopped", Status="crashed", Detail="primary", Since=self.renewed)
        self.add("service-registered", Service="db", Detail="replica")
        self.serve(start)
        return "postgres-restart"

    def switchover(self):
        self.add_for_key("switchover-requested")
        self.wait(0, 2)
        start = self.now
        self.wait(0.1, 2)
        self.lock("released", Cause="switchover", Since=self.renewed)
        self.fail_over(start)
        return "switchover"

    def disturb_harmlessly(self):
        kind, fields = self.dice.choice(
            [
                ("check-changed", {"Service": "db", "Status": "critical", "Detail": "i/o timeout"}),
                ("member-failed", {}),
                ("agent-stopped", {}),
                ("leader-elected", {"Since": self.now - 2, "Node": "server"}),
            ]
        )
        self.add(kind, **fields)
        self.add("member-alive", Detail="restarted")
        if kind == "check-changed":
            self.add(kind, Service="db", Status="passing")


FAULTS = {
    Story.host_dies: "host",
    Story.host_dies_in_fenced_cluster: "host",
    Story.host_reboots: "host",
    Story.agent_and_patroni_die: "agent",
    Story.patroni_restarts: "patroni",
    Story.postgres_crashes: "postgres",
    Story.switchover: "switchover",
}


def test_each_fault_in_a_random_sequence_gets_its_own_bounds_and_cause():
    for seed in range(25):
        story, expected = Story(seed), []
        for fault in story.dice.choices(list(FAULTS), k=12):
            story.wait(5, 100)
            story.disturb_harmlessly()
            story.wait(2 * story.loop_wait, 100)
            start, node = story.now, story.primary
            story.renewed = start - story.dice.uniform(0, story.loop_wait)
            expected.append((fault(story), story.now - start + story.loop_wait))
            story.recording["faults"].append((start, start, FAULTS[fault], [node]))
        recording = explained(story.recording)
        assert not list(outage_bounds.violations(recording)), seed
        assert [one["Kind"] for one in recording["incidents"]] == [one[0] for one in expected], seed
        for incident, (kind, longest) in zip(recording["incidents"], expected):
            assert kind == "lock-regained" or incident["MaxSeconds"] <= longest + 0.1, seed
