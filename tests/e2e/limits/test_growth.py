"""Runs past the bounds in "Growth over time" of docs/reference/limits.md, with their default
settings. libfaketime speeds up the agents' clocks. The figures are printed (pytest -s)."""
import base64
import concurrent.futures
import contextlib
import glob
import pathlib
import time

import dns.exception
import pytest

from harness import Site, acl, wait_for
from harness.topics.patroni_records import MemberRecords

pytestmark = pytest.mark.deep

MIB = 1 << 20
SPEED = 10
CLIENTS = 24
JOURNAL_MIB, SEGMENT_MIB, LOG_MIB, LOG_ENTRIES = 24, 12, 320, 26624
SNAPSHOT_INTERVAL = 30 / SPEED
FORGET_SECONDS = 17 * 60 / SPEED
CLUSTERS = 300
HEAP_SLACK_BYTES = 448 * 1024  # The allocator's caches and the index of the Raft log vary.


def speed_up(agent):
    libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    assert libraries, "this test needs the package libfaketime"
    agent.preload(libraries[0], FAKETIME="+0 x%d" % SPEED, FAKETIME_DISABLE_SHM="1")


def call(agent, method, path, body=None):
    """Repeats a request until it succeeds. The fast clocks make timeouts likely."""
    return wait_for(path, lambda: [agent.call(method, "/v1/" + path, body)], 600)[0]


def in_parallel(function, items):
    with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(function, items))


def disk_mib(agent):
    blocks = 0
    for path in pathlib.Path(agent.data_dir).rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            blocks += path.stat().st_blocks
    return blocks * 512 / MIB


@pytest.mark.parametrize(
    "value_bytes, mib_per_interval, total_mib",
    [(4096, 8, 240), (500 * 1024, 48, 960)],
    ids=["many writes", "large writes"],
)
def test_the_data_dir_levels_off(value_bytes, mib_per_interval, total_mib):
    """The small writes stay below LOG_MIB, and the large ones below LOG_ENTRIES, so that each case
    depends on one of the two rules."""
    value = b"v" * value_bytes
    numbers = range(mib_per_interval * MIB // value_bytes)
    log_mib = min(LOG_ENTRIES * value_bytes / MIB, LOG_MIB)
    bound_mib = log_mib + 3 * SEGMENT_MIB + 2 * mib_per_interval
    assert total_mib > 1.5 * bound_mib
    with Site(1, prepare=speed_up) as site:
        server, sizes = site.servers[0], []
        for _ in range(total_mib // mib_per_interval):
            end = time.monotonic() + SNAPSHOT_INTERVAL
            in_parallel(lambda _: call(server, "PUT", "kv/key", value), numbers)
            sizes.append(disk_mib(server))
            time.sleep(max(0, end - time.monotonic()))  # The bound depends on the rate.
        print("data_dir in MiB:", *map(round, sizes), "bound:", bound_mib)
        assert max(sizes) <= bound_mib
        assert server.log().count("snapshot taken") > 2
        assert len(list(pathlib.Path(server.data_dir, "snapshots").iterdir())) <= 3


def test_the_journal_levels_off():
    """Records more incidents than the journal holds. Only incidents reach all of its parts."""
    with Site(1) as site:
        server = site.servers[0]
        member = MemberRecords(server, "s" * 80, 1, "primary", register=False)
        lock = {"Key": member.prefix + "/leader", "Session": member.session}
        lock["Value"] = base64.b64encode(member.name.encode()).decode()
        operations = [{"KV": lock | {"Verb": verb}} for verb in ("lock", "unlock")] * 32
        count = JOURNAL_MIB * MIB // (320 * len(operations))  # An entry has about 400 bytes.
        in_parallel(lambda _: call(server, "PUT", "txn", operations), range(count))
        state_mib = server.gauge("state.bytes") / MIB
        print("state and journal: %.1f MiB" % state_mib)
        assert JOURNAL_MIB / 3 < state_mib <= JOURNAL_MIB


def start_member(agent, scope, number, role):
    """Sends Patroni's requests, and returns the member's session."""
    name, port = "pg%d" % number, 5431 + number
    session = {"Name": "%s-%s" % (scope, name), "TTL": "5m", "LockDelay": "0s"}
    session = call(agent, "PUT", "session/create", session | {"Behavior": "delete", "Checks": []})
    api_url = "http://%s:%d/patroni" % (agent.address, 8007 + number)
    report = {"role": role, "state": "running", "version": "4.0.7", "api_url": api_url}
    report["conn_url"] = "postgres://%s:%d/postgres" % (agent.address, port)
    call(agent, "PUT", f"kv/service/{scope}/members/{name}?acquire={session['ID']}", report)
    service = {"Name": scope, "ID": f"{scope}/{name}", "Address": agent.address, "Port": port}
    service |= {"Tags": ["primary"], "Check": {"TTL": "5m", "Status": "passing"}}
    call(agent, "PUT", "agent/service/register", service)
    return session["ID"]


def run_cluster(agent, scope):
    """Creates a cluster, looks it up, fails it over, and removes it."""
    keys = "kv/service/%s/" % scope
    call(agent, "PUT", keys + "initialize", "1")
    config = {"synchronous_mode": True, "proconsul": {"early_failover": 5}}
    call(agent, "PUT", keys + "config", config)
    sessions = [start_member(agent, scope, 1, "primary"), start_member(agent, scope, 2, "replica")]
    for number, session in enumerate(sessions, 1):
        call(agent, "PUT", keys + "leader?acquire=" + session, "pg%d" % number)
        with contextlib.suppress(dns.exception.Timeout):
            agent.query("primary.%s.service.consul" % scope, seconds=2)
        call(agent, "PUT", "session/destroy/" + session)
    call(agent, "GET", "operator/patroni")
    for name in ("pg1", "pg2"):
        path = "/v1/agent/service/deregister/%s/%s" % (scope, name)
        wait_for(path, lambda path=path: agent.request("PUT", path)[0] in (200, 404), 600)
    call(agent, "DELETE", keys + "?recurse")


def heap_bytes(agent):
    """Returns the least of several samples, because a snapshot or a request needs memory too."""
    samples = []
    for _ in range(5):
        samples.append(agent.gauge("runtime.alloc_bytes"))
        time.sleep(1)
    return min(samples)


def test_removed_clusters_leave_nothing_but_their_journal_entries():
    with Site(1, acl=True, prepare=speed_up) as site:
        server = site.servers[0]
        agent = site.start_agent(acl.settings({"agent": acl.MASTER, "dns": acl.MASTER}))
        state_bytes = server.gauge("state.logical_bytes") + 4096
        heaps = []
        # The first round brings tables and buffers to their working size.
        for name in ("first", "second"):
            scopes = ["%s-%d" % (name, number) for number in range(CLUSTERS)]
            in_parallel(lambda scope: run_cluster(agent, scope), scopes)
            assert server.gauge("state.logical_bytes") > state_bytes
            time.sleep(FORGET_SECONDS)
            wait_for("the former size", lambda: server.gauge("state.logical_bytes") <= state_bytes)
            heaps.append([heap_bytes(server), heap_bytes(agent)])
            print("heap of server and agent:", heaps[-1], "journal:", server.gauge("state.bytes"))
        assert "blocked by ACLs" not in agent.log()
        assert disk_mib(agent) < 1
        assert max(second - first for first, second in zip(*heaps)) <= HEAP_SLACK_BYTES
