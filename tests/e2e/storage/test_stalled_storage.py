"""Tests that reads, renewals and DNS continue while every write to the file system blocks.

The file system is a real ext4 on a loop device. It is either frozen, or its device stalls because
the device's image is on a frozen file system."""
import contextlib
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import PATIENT, Process, Site, wait_for
from harness.topics.raft import leader_besides, store_mib
from harness.topics.storage import frozen, mounted, slow_syncs

STALL_S = 3
# Logs a line for almost every read, without refusing it.
VERBOSE = {
    "log_level": "debug",
    "limits": {"request_limits": {"mode": "permissive", "read_rate": 0.001}},
}


class Counter(threading.Thread):
    """Writes increasing numbers to a key. `acknowledged` is the last one that succeeded."""

    def __init__(self, server):
        super().__init__(daemon=True)
        self.server, self.acknowledged, self.stopping = server, 0, False

    def run(self):
        while not self.stopping:
            try:
                self.server.put("counter", str(self.acknowledged + 1))
                self.acknowledged += 1
            except (OSError, ValueError):
                time.sleep(0.1)


def serves(node, session, counter):
    acknowledged = counter.acknowledged
    status, _, body = node.request("GET", "/v1/kv/counter?raw")
    assert status == 200 and int(body) >= acknowledged, body
    assert node.request("PUT", "/v1/session/renew/" + session)[0] == 200
    return node.addresses("server-1.node.consul", 30)


@pytest.mark.parametrize("stalled", ["file system", "device"])
def test_a_stall_during_writes_stops_no_read_or_renewal(tmp_path, stalled):
    """The logs are on the same file system, and every read adds a line to them."""
    with contextlib.ExitStack() as stack:
        volume = outer = stack.enter_context(mounted(str(tmp_path)))
        if stalled == "device":
            volume = stack.enter_context(mounted(outer))
        cluster = stack.enter_context(
            Site(size=1, parent_dir=volume, extra={"log_file": volume + "/", **VERBOSE})
        )
        server, agent = cluster.servers[0], cluster.start_agent()
        agent.store("counter", "0")
        session = server.create_session(TTL="60s")
        counter = Counter(server)
        counter.start()
        try:
            wait_for("DNS on the agent", lambda: serves(agent, session, counter), 60)
            with frozen(outer):
                # Writing back the dirty pages makes later writes wait for the device.
                sync = stack.enter_context(Process("sync", ["sync", "-f", volume], os.devnull))
                end = time.monotonic() + STALL_S
                while time.monotonic() < end:
                    assert serves(server, session, counter) and serves(agent, session, counter)
                    time.sleep(0.1)
            sync.wait_exit(0)
            assert server.log().count("exceeded allowed rate limit") > 1
            before = counter.acknowledged
            wait_for("more writes", lambda: counter.acknowledged > before + 1, 60)
        finally:
            counter.stopping = True
        counter.join()
        server.kill()
        server.start()
        cluster.wait_leader()
        assert int(server.request("GET", "/v1/kv/counter?raw")[2]) >= counter.acknowledged


def test_a_frozen_follower_with_a_large_state_keeps_up_with_the_others(tmp_path):
    """The event loop applies the registration, and a worker thread applies the large delete."""
    cluster = Site(size=3)
    follower = cluster.servers[0]
    with mounted(str(tmp_path)) as volume:
        follower.data_dir = volume + "/data"
        with cluster:
            leader = leader_besides(cluster, follower)
            for number in range(80):
                assert leader.put("large/%d" % number, "v" * 500_000)
            for batch in range(200):
                operations = [
                    {"KV": {"Verb": "set", "Key": "tree/%d/%d" % (batch, number)}}
                    for number in range(64)
                ]
                leader.call("PUT", "/v1/txn", operations)
            assert follower.request("GET", "/v1/kv/tree/199/63")[0] == 200
            with frozen(volume):
                assert leader.request("DELETE", "/v1/kv/tree/?recurse")[0] == 200
                assert follower.request("GET", "/v1/kv/tree/199/63")[0] == 404
                leader.call("PUT", "/v1/catalog/register", {"Node": "new", "Address": "192.0.2.1"})
                assert follower.request("GET", "/v1/kv/large/79?raw")[2] == b"v" * 500_000
                assert follower.addresses("new.node.consul", 30)
            follower.kill()
            follower.start()
            wait_for("the node", lambda: follower.get_json("/v1/catalog/node/new?stale"), 60)


def test_a_snapshot_during_a_stall_does_not_grow_the_store(tmp_path):
    """Regression test: the snapshot's transaction stayed open, so LMDB could reuse no page."""
    snapshots = {"raft_snapshot_threshold": 50, "raft_snapshot_interval": "100ms"}
    cluster = Site(size=3, extra={**PATIENT, **snapshots})
    follower = cluster.servers[0]
    with mounted(str(tmp_path)) as volume:
        follower.data_dir = volume + "/data"
        with cluster:
            leader_besides(cluster, follower)
            with frozen(volume):
                for number in range(500):
                    assert follower.put("k", str(number))
                    assert follower.get_json("/v1/kv/k?stale")
                assert store_mib(follower) < 4


def test_a_registration_is_acknowledged_only_when_it_is_on_disk(tmp_path):
    def register(name):
        return server.request("PUT", "/v1/agent/service/register", {"Name": name}, timeout=60)

    cluster = Site(size=1)
    server = cluster.servers[0]
    with mounted(str(tmp_path)) as volume:
        server.data_dir = volume + "/data"
        with cluster:
            with frozen(volume):
                for name in ("first", "second"):
                    status, _, body = register(name)
                    assert status == 500 and b"is not responding" in body
                    assert name in server.get_json("/v1/agent/services")
            wait_for("the disk", lambda: register("second")[0] == 200, 60)
            # Together, these writes take longer than the 2 s after which a single one has stalled.
            names = ["queued-%d" % number for number in range(20)]
            with slow_syncs(server.process.pid, 0.1), ThreadPoolExecutor(len(names)) as pool:
                assert {response[0] for response in pool.map(register, names)} == {200}
            server.kill()
            server.start()
            services = wait_for("the restart", lambda: server.get_json("/v1/agent/services"), 60)
            assert set(services) == {"first", "second", *names}


@contextlib.contextmanager
def cut_off(server, resets):
    if resets:
        for hook, field in ("input", "saddr"), ("output", "daddr"):
            rule = "ip %s != %s tcp flags & rst == 0 reject with tcp reset" % (
                field,
                server.address,
            )
            server.host.filter(rule, table=hook, hook=hook)
    else:
        server.host.cut()
    yield
    server.host.reconnect()
    for hook in "input", "output":
        server.host.filter(table=hook, hook=hook)


@pytest.mark.deep
@pytest.mark.parametrize("resets", [False, True])
def test_renewals_resume_with_the_network_while_all_disks_are_stalled(tmp_path, resets):
    """No other server can have been elected. The last cut outlasts the session and the links."""

    def prepare(agent):
        if agent.is_server:
            agent.data_dir = os.path.join(volume, agent.name)

    def renews():
        with contextlib.suppress(OSError):
            return agent.request("PUT", "/v1/session/renew/" + session, timeout=3.3)[0] == 200

    with contextlib.ExitStack() as stack:
        volume = stack.enter_context(mounted(str(tmp_path), size="4g"))
        site = stack.enter_context(Site(3, {"performance": None}, namespaces=True, prepare=prepare))
        agent, leader = site.start_agent(), site.wait_leader()
        session = agent.create_session(TTL="10s", Checks=[])
        delays = []
        with frozen(volume):
            with contextlib.suppress(OSError):
                agent.put("status", "1", timeout=2)  # Patroni writes in every cycle.
            for seconds in 4, 8, 13, 23:
                with cut_off(leader, resets):
                    end = time.monotonic() + seconds
                    time.sleep(0.5)
                    while time.monotonic() + 3.3 < end:
                        assert not renews()
                    time.sleep(max(0, end - time.monotonic()))
                start = time.monotonic()
                wait_for("a renewal", renews, 15)
                delays.append(round(time.monotonic() - start, 2))
                time.sleep(2)  # The other follower reconnects too.
        print("seconds until a renewal:", delays)
        assert max(delays) < 2
        agent.store("status", "2")
        assert renews()
