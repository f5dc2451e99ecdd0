"""Tests that a running server finds and repairs damage to its files and to its state."""
import os
import pathlib

import dns.message
import dns.query
import pytest

from cluster import DNS_PORT, PATIENT, Cluster, wait_for
from test_disk import gauge_of
from test_rebuild import SNAPSHOTS, take_snapshot

TEXT = b"a value that is easy to find"


def flip(path, text=TEXT):
    """Changes one bit in each copy of `text` in a file."""
    with open(path, "r+b", buffering=0) as file:
        content, offset = file.read(), -1
        while (offset := content.find(text, offset + 1)) >= 0:
            os.pwrite(file.fileno(), bytes([text[0] ^ 1]), offset)


def flip_in_memory(server, text=TEXT):
    for path in pathlib.Path("/proc/%d/fd" % server.process.pid).iterdir():
        if "memfd:proconsul-store" in os.path.realpath(path):
            flip(path, text)


def doctor_finds(server, code):
    return code.encode() in server.request("GET", "/v1/operator/doctor", timeout=60)[2]


@pytest.mark.parametrize("pattern", ["snapshots/*.snapshot", "raft/*.wal"])
@pytest.mark.parametrize("damage", [flip, os.unlink])
def test_a_damaged_file_is_reported_and_replaced(pattern, damage):
    with Cluster(1, SNAPSHOTS) as cluster:
        server = cluster.wait_leader()
        server.store("early", TEXT)
        take_snapshot(server)
        server.store("late", "1")
        (path,) = pathlib.Path(server.data_dir).glob(pattern)
        damage(path)
        wait_for(
            "the repair",
            lambda: server.log().count("snapshot taken") == 2 and not path.exists(),
            60,
        )
        assert path.name in server.log() and doctor_finds(server, "disk-damage")
        wait_for("the metric", lambda: gauge_of(server, "state.damage") == 1, 60)
        server.kill()
        server.start()
        cluster.wait_leader()
        assert server.request("GET", "/v1/kv/early?raw")[2] == TEXT
        assert server.get_json("/v1/kv/late")


def test_a_changed_bit_in_memory_is_repaired_also_in_the_snapshot():
    with Cluster(3, {**PATIENT, **SNAPSHOTS}) as cluster:
        server = cluster.wait_leader()
        other = next(one for one in cluster.servers if one is not server)
        server.store("key", TEXT)
        assert server.request("GET", "/v1/kv/key?raw")[2] == TEXT
        flip_in_memory(server)
        for _ in range(SNAPSHOTS["raft_snapshot_threshold"]):
            other.store("k", "v")
        wait_for("the repair", lambda: "snapshot installed" in server.log(), 60)
        assert server.request("GET", "/v1/kv/key?raw&stale")[2] == TEXT
        wait_for("the finding", lambda: doctor_finds(other, "state-mismatch"), 60)
        wait_for("the metric", lambda: gauge_of(server, "state.mismatch") == 1, 60)
        assert gauge_of(other, "state.mismatch") == gauge_of(other, "state.damage") == 0
        server.kill()
        server.start()
        cluster.wait_equal(60)


def test_an_agent_reports_a_record_that_it_cannot_store():
    with Cluster(1) as cluster:
        server, agent = cluster.wait_leader(), cluster.start_agent()
        agent.store("ready", "1")
        body = '{"Node": "db", "Address": "192.0.2.1", "Service": {"ID": "a", "Service": "Marked"}}'
        assert server.request("PUT", "/v1/catalog/register", body)[0] == 200
        flip_in_memory(server, b"Marked")
        query = dns.message.make_query("marked.service.consul", "A")
        assert not dns.query.udp(query, agent.address, timeout=30, port=DNS_PORT).answer
        wait_for("the finding", lambda: doctor_finds(server, "dns-dropped"), 60)
        wait_for("the metric", lambda: gauge_of(agent, "dns.mirror_failure_time"), 60)
