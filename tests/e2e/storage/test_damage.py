"""Tests that a running server finds and repairs damage to its files and to its state."""
import os
import pathlib
import time

import pytest

from harness import PATIENT, Site, wait_for
from harness.topics.raft import SNAPSHOTS, take_snapshot
from harness.topics.shims import preload_clock, set_clock
from harness.topics.storage import TEXT, flip, flip_in_memory


def doctor_finds(server, code):
    return code.encode() in server.request("GET", "/v1/operator/doctor", timeout=60)[2]


@pytest.mark.parametrize("pattern", ["snapshots/*.snapshot", "raft/*.wal"])
@pytest.mark.parametrize("damage", [flip, os.unlink])
def test_a_damaged_file_is_reported_and_replaced(pattern, damage):
    with Site(1, SNAPSHOTS) as cluster:
        server = cluster.wait_leader()
        server.store("early", TEXT)
        take_snapshot(server)
        server.store("late", "1")
        (path,) = pathlib.Path(server.data_dir).glob(pattern)
        damage(path)
        wait_for(
            "the repair", lambda: server.log().count("snapshot taken") == 2 and not path.exists()
        )
        assert path.name in server.log() and doctor_finds(server, "disk-damage")
        wait_for("the metric", lambda: server.gauge("state.damage") == 1, 60)
        server.kill()
        server.start()
        cluster.wait_leader()
        assert server.request("GET", "/v1/kv/early?raw")[2] == TEXT
        assert server.get_json("/v1/kv/late")


def test_a_changed_bit_in_memory_is_repaired_also_in_the_snapshot():
    with Site(3, {**PATIENT, **SNAPSHOTS}) as cluster:
        server = cluster.wait_leader()
        other = cluster.others(server)[0]
        server.store("key", TEXT)
        assert server.request("GET", "/v1/kv/key?raw")[2] == TEXT
        flip_in_memory(server)
        for _ in range(SNAPSHOTS["raft_snapshot_threshold"]):
            other.store("k", "v")
        wait_for("the repair", lambda: "snapshot installed" in server.log(), 60)
        assert server.request("GET", "/v1/kv/key?raw&stale")[2] == TEXT
        wait_for("the finding", lambda: doctor_finds(other, "state-mismatch"), 60)
        wait_for("the metric", lambda: server.gauge("state.mismatch") == 1, 60)
        assert other.gauge("state.mismatch") == other.gauge("state.damage") == 0
        server.kill()
        server.start()
        cluster.wait_equal(60)


def test_an_agent_reports_a_record_that_it_cannot_store():
    with Site(1, prepare=preload_clock) as cluster:
        server, agent = cluster.wait_leader(), cluster.start_agent()
        agent.store("ready", "1")
        body = '{"Node": "db", "Address": "192.0.2.1", "Service": {"ID": "a", "Service": "Marked"}}'
        assert server.request("PUT", "/v1/catalog/register", body)[0] == 200
        flip_in_memory(server, b"Marked")
        set_clock(agent, 1)
        assert not agent.addresses("marked.service.consul", 30)
        wait_for("the finding", lambda: doctor_finds(server, "dns-dropped"), 60)
        wait_for("the metric", lambda: agent.gauge("dns.mirror_failure_time"), 60)
        # The alert must not last until a wrong time has come.
        set_clock(agent, 0)
        assert agent.gauge("dns.mirror_failure_time") <= time.time()
