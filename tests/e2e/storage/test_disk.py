"""Tests servers whose disk fails, stalls or fills up, followers that hang, and suspended machines.

The preloaded library disk_shim.c simulates failing or hanging syncs and a suspended clock. A full
disk is a small tmpfs that the test mounts and unmounts."""
import concurrent.futures
import contextlib
import os
import re
import signal
import threading

import pytest

from harness import PATIENT, Site, sandbox, wait_for
from harness.topics.doctor import findings, finds
from harness.topics.raft import another_leads, leader_besides, raft_stat
from harness.topics.releases import NEW_LEVEL
from harness.topics.shims import preload_disk, set_disk
from harness.topics.storage import STEADY, SmallDisk, write_until_refused
from harness.topics.wire import Caller, Refused

# With long Raft timeouts, only the disk causes a leader change, not a busy machine.
QUICK_STALL = {"performance": {**PATIENT["performance"], "disk_stall_timeout": "1s"}}
SHORT_LOG = {
    "raft_snapshot_threshold": 20,
    "raft_snapshot_interval": "100ms",
    "raft_trailing_logs": 5,
}


def test_a_leaving_server_completes_the_writes_that_it_has_forwarded():
    """The leader tells a removed server nothing more, so such a write failed after it had been
    committed."""
    with Site(
        3, PATIENT, prepare=preload_disk
    ) as cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        leader = cluster.wait_leader()
        follower = cluster.others(leader)[0]
        wait_for("the follower's node", lambda: "Synced node info" in follower.log(), 60)
        for server in cluster.servers:
            set_disk(server, "crawl")
        entry = {"Key": "a", "Value": "1"}
        write = pool.submit(Caller(follower), "KVS.Apply", Op="set", DirEnt=entry)
        assert not concurrent.futures.wait([write], 0.5).done
        leave = pool.submit(follower.cli, "leave")
        write.result()
        for server in cluster.servers:
            set_disk(server, None)
        assert leave.result().returncode == 0
        follower.process.wait_exit(0)
        assert "failed to remove this server" not in follower.log()
        assert len(leader.get_json("/v1/status/peers")) == 2


def test_a_server_whose_sync_fails_stops_and_recovers():
    with Site(3, prepare=preload_disk) as cluster:
        leader = cluster.wait_leader()
        leader.store("before", "1")
        set_disk(leader, "fail")
        others = cluster.others(leader)
        wait_for(
            "the server's end",
            lambda: not leader.alive() or others[0].put("touch", "it", timeout=9) is None,
        )
        leader.process.wait_exit(1)
        text = leader.log()
        assert "sync failed at offset" in text
        assert "the process must stop" in text
        wait_for("a write through the others", lambda: others[0].put("after", "2", timeout=9), 60)
        set_disk(leader, None)
        leader.start()
        wait_for(
            "the server to catch up", lambda: leader.get_json("/v1/kv/after?stale") is not None
        )
        assert leader.get_json("/v1/kv/before?stale") is not None
        cluster.wait_equal(60)


def test_a_leader_whose_disk_hangs_hands_over_only_before_writes_would_stop():
    with Site(3, QUICK_STALL, prepare=preload_disk) as cluster:
        leader = cluster.wait_leader()
        wait_final_level(cluster)
        assert leader.put("k", "1")
        set_disk(leader, "stall")
        others = cluster.others(leader)
        wait_for("a write through another server", lambda: others[0].put("k", "2"), 60)
        wait_for("the report of the stall", lambda: "has not responded for" in leader.log(), 60)
        for number in range(20):
            assert others[0].put("k", str(number))
        assert "transferring leadership" not in leader.log()

        def another_is_named():
            for _ in range(8):
                others[0].put("k", "3" * 500_000)
            reported = others[0].leader()
            return reported and leader.address not in reported

        wait_for("another leader", another_is_named, 60)
        assert "transferring leadership because the disk" in leader.log()
        assert leader.alive()
        wait_for("a read through the former leader", lambda: leader.get_json("/v1/kv/k"), 60)
        set_disk(leader, None)
        cluster.wait_leader(60)
        cluster.wait_equal(60)
        wait_for(
            "the recovery message in the log",
            lambda: "disk of the Raft log is responding again" in leader.log(),
        )


def test_consul_agents_are_refused_only_by_a_server_that_has_fallen_behind():
    """A Consul agent changes servers only after an error. A stale blocking query gave it none, so
    its DNS stayed with a server that applied nothing. A server with a stalled disk stops applying
    entries once the leader's window of unacknowledged messages is full."""
    extra = {"performance": {"raft_multiplier": 5, "disk_stall_timeout": "0s"}}
    with Site(3, extra, prepare=preload_disk) as cluster:
        leader = cluster.wait_leader()
        stuck, other = cluster.others(leader)
        stuck.store("k", "1")

        def refusal(server=stuck):
            try:
                Caller(server)("KVS.Get", Key="k", AllowStale=True)
                return None
            except Refused as error:
                return str(error)

        wait_for("the server to serve", lambda: refusal() is None, 60)
        waiting = Caller(stuck)
        waiting.begin("KVS.Get", Key="k", AllowStale=True, MinQueryIndex=10**9)
        set_disk(stuck, "stall")
        wait_for("a full window", lambda: leader.put("filler", "x" * 500000) and refusal(), 60)
        leader.store("k", "2")
        assert waiting.reply()["Entries"][0]["Value"] == "1"
        assert refusal() == "No cluster leader"

        def relays(server):
            return server.log().rfind("so it relays") > server.log().rfind("its own data again")

        wait_for("only one server to relay", lambda: relays(stuck) and not relays(other), 60)
        warnings = other.log().count("cannot serve requests")
        leader.kill()
        wait_for("no fit server", lambda: other.log().count("cannot serve requests") > warnings, 60)
        wait_for("stale reads while no server is fit", lambda: refusal(other) is None, 60)
        assert refusal() == "No cluster leader"  # It would go back to the older value.
        set_disk(stuck, None)
        leader.start()
        wait_for("the recovery message", lambda: "can serve requests again" in stuck.log(), 60)


def test_writes_are_refused_when_the_disk_hangs_and_nobody_can_take_over():
    with Site(1, prepare=preload_disk) as cluster:
        server = cluster.servers[0]
        wait_for("a leader", lambda: server.put("k", "1"), 60)
        set_disk(server, "stall")
        stuck = threading.Thread(
            target=lambda: server.request("PUT", "/v1/kv/k", "2", timeout=120), daemon=True
        )
        stuck.start()

        def refused():
            status, _, body = server.request("PUT", "/v1/kv/k", "3")
            return status == 500 and b"check the disk of data_dir" in body

        wait_for("a refusal that says why", refused, 60)
        assert server.get_json("/v1/kv/k?stale") is not None
        set_disk(server, None)
        stuck.join(60)
        wait_for("writes again", lambda: server.put("k", "4"), 60)


def wait_final_level(cluster):
    for server in cluster.servers:
        wait_for(
            "the feature level", lambda one=server: one.gauge("server.feature_level") == NEW_LEVEL
        )


def test_a_follower_whose_disk_hangs_serves_requests_and_survives_a_crash():
    """The follower applies entries that only the others have stored. After the crash, its log
    lacks them."""
    with Site(3, PATIENT, prepare=preload_disk) as cluster:
        leader = cluster.wait_leader()
        stuck = cluster.others(leader)[0]
        wait_final_level(cluster)
        set_disk(stuck, "stall")
        for number in range(100):  # More than the 64 requests that may be unacknowledged.
            assert leader.put("k", str(number))
        assert stuck.request("GET", "/v1/kv/k?raw")[::2] == (200, b"99")
        stuck.call("PUT", "/v1/session/renew/" + stuck.create_session(TTL="60s", Checks=[]))
        stuck.kill()
        set_disk(stuck, None)
        stuck.start()
        wait_for(
            "the rebuilt state", lambda: stuck.request("GET", "/v1/kv/k?raw")[::2] == (200, b"99")
        )
        assert "rebuilding the state" in stuck.log()
        cluster.wait_equal(60)


def test_the_leader_stays_and_refuses_only_writes_while_most_disks_hang():
    """Regression test: the leader handed over to a server that nobody could elect."""
    with Site(3, QUICK_STALL, prepare=preload_disk) as cluster:
        leader = cluster.wait_leader()
        stuck, healthy = cluster.others(leader)
        wait_final_level(cluster)
        leader.store("k", "1")
        session, term = leader.create_session(TTL="60s", Checks=[]), raft_stat(leader, "term")
        set_disk(leader, "stall")
        set_disk(stuck, "stall")
        status, _, body = healthy.request("PUT", "/v1/kv/k", "2")
        assert status == 500 and b"the outcome is unknown" in body, body
        wait_for("the log message", lambda: "so writes are refused" in leader.log(), 60)
        for server in cluster.servers:
            status, _, body = server.request("PUT", "/v1/kv/k", "3")
            assert status == 500 and b"check the disk of data_dir" in body, body
            assert server.request("GET", "/v1/kv/k?raw&consistent")[::2] == (200, b"1")
            assert server.request("PUT", "/v1/session/renew/" + session)[0] == 200
        assert raft_stat(healthy, "term") == term
        set_disk(leader, None)
        set_disk(stuck, None)
        healthy.store("k", "4")


def test_equally_slow_disks_cause_no_handover_and_still_allow_an_election():
    with Site(3, prepare=preload_disk) as cluster:
        leader = cluster.wait_leader()
        wait_final_level(cluster)
        for server in cluster.servers:
            set_disk(server, "crawl")
        leader.store("k", "1")
        leader.store("k", "2")
        assert not any("transferring leadership" in server.log() for server in cluster.servers)
        leader.kill()
        other = cluster.others(leader)[0]
        wait_for("a read under a new leader", lambda: other.get_json("/v1/kv/k"), 60)
        for server in cluster.servers:
            set_disk(server, None)


def stop_with_a_hung_disk(server):
    """Hangs the server's disk and starts a shutdown, which then blocks on closing the Raft log."""
    wait_for("a leader", lambda: server.put("k", "1"), 60)
    set_disk(server, "stall")

    def stuck():
        try:
            server.put("k", "2", timeout=1)
        except (OSError, ValueError):
            pass  # The client gives up, but the write is still queued for the disk.
        return "has not responded for" in server.log()

    wait_for("a write that the disk does not take", stuck, 60)
    server.process.may_stall = True
    server.process.terminate()
    wait_for("the stop", lambda: "Requesting shutdown" in server.log(), 60)


def test_a_hung_disk_does_not_block_shutdown():
    """Regression test: shutdown waited for the log's thread forever, and only SIGKILL ended the
    process."""
    with Site(1, prepare=preload_disk) as cluster:
        server = cluster.servers[0]
        stop_with_a_hung_disk(server)
        server.process.wait_exit(1)
        assert "shutdown did not finish in" in server.log()
        set_disk(server, None)
        server.start()
        wait_for("the acknowledged write", lambda: server.get_json("/v1/kv/k") is not None, 60)


def test_a_second_signal_ends_a_stop_that_hangs():
    with Site(1, prepare=preload_disk) as cluster:
        server = cluster.servers[0]
        stop_with_a_hung_disk(server)

        def ended():
            # Repeat the signal, because it may arrive before the shutdown guard is active.
            server.process.send_signal(signal.SIGTERM)
            return not server.alive()

        wait_for("the process to exit", ended, 60)
        server.process.wait_exit(1)
        assert "second signal, exiting immediately" in server.log()


def site_without_real_disk(extra=None):
    """Returns a server whose syncs take only the time that the test adds."""
    return Site(1, extra, parent_dir=sandbox.fast_storage_dir(), prepare=preload_disk)


def slow_disk_reports(server):
    """Returns whether the finding, the alert's gauge and the log each say that the disk is slow."""
    log = server.log()
    return {
        "disk-slow" in findings(server, query="quick"),
        server.gauge("wal.fsync_mean") > 50,
        log.rfind("the Raft log is slow") > log.rfind("the Raft log no longer appears slow"),
    }


def test_a_slow_disk_is_reported_and_measured():
    with site_without_real_disk() as cluster:
        server = cluster.servers[0]
        server.store("k", "1")
        set_disk(server, "delay 200")
        wait_for("a warning", lambda: server.put("k", "2") and slow_disk_reports(server) == {True})
        assert finds(server, "disk-slow", exactly=False)["disk-slow"]["Nodes"] == [server.name]
        assert server.gauge("wal.fsync_max") >= 200
        set_disk(server, None)
        wait_for("its end", lambda: server.put("k", "3") and slow_disk_reports(server) == {False})


def test_one_slow_sync_causes_no_warning_but_a_hanging_one_does():
    """One sync takes 1.5 s, as during a snapshot of the virtual machine. The finding disk-slow used
    to stay until eight more syncs had happened, which takes hours on an idle site.
    test_server_consensus_disk.c tests the whole minute in virtual time."""
    extra = {"performance": {"disk_stall_timeout": "0s"}, "disable_coordinates": True}
    with site_without_real_disk(extra) as cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        server = cluster.servers[0]
        server.store("k", "1")
        wait_final_level(cluster)
        set_disk(server, "once")
        server.store("k", "2")
        assert server.gauge("wal.fsync_max") >= 1500
        assert slow_disk_reports(server) == {False}

        set_disk(server, "stall")
        write = pool.submit(server.request, "PUT", "/v1/kv/k", "3", timeout=60)
        wait_for("a warning", lambda: slow_disk_reports(server) == {True})
        # The first warning is about the hanging sync, although the slow one is seconds old by now.
        assert int(re.search(r"sync_time=(\d+)ms", server.log())[1]) >= 5000
        set_disk(server, None)
        write.result()


def test_a_leader_whose_machine_slept_does_not_trust_its_lease():
    """CLOCK_MONOTONIC does not advance during a suspend. After it, the leader must confirm its
    leadership before it serves reads, and must not expire sessions. It may then stay leader or be
    replaced."""
    with Site(3, PATIENT, prepare=preload_disk) as cluster:
        leader = cluster.wait_leader()
        session = leader.create_session(TTL="15s", Checks=[])
        set_disk(leader, "suspend")
        # Look for the simulated pause, because a busy machine causes shorter pauses too.
        wait_for(
            "the server to detect the pause",
            lambda: any(
                int(pause) >= 39000
                for pause in re.findall(
                    r"this server was paused, extending sessions.*pause=(\d+)ms", leader.log()
                )
            ),
        )
        wait_for("a write", lambda: cluster.others(leader)[0].put("k", "v"), 60)
        assert leader.request("PUT", "/v1/session/renew/" + session)[0] == 200
        cluster.wait_equal(60)


# --- flow control ---


def test_writes_beyond_the_queue_are_refused_at_once():
    """Without a leader, up to 64 MiB of writes can wait. Further writes are rejected with
    Retry-After. The status is 500, because Patroni does not retry a 503."""
    with Site(size=3, extra={"performance": {"rpc_hold_timeout": "30s"}}) as cluster:
        server = cluster.wait_leader()
        for other in cluster.others(server):
            other.kill()
        wait_for("the end of its leadership", lambda: server.leader() == "", 60)
        value = os.urandom(500 * 1024)
        responses = []

        def write(number):
            status, headers, body = server.request("PUT", "/v1/kv/k%d" % number, value, timeout=120)
            responses.append((status, headers.get("Retry-After"), body))

        threads = [
            threading.Thread(target=write, args=(number,), daemon=True) for number in range(160)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(120)
        assert len(responses) == 160
        busy = [response for response in responses if response[0] == 500 and response[1]]
        held = [response for response in responses if response[0] == 500 and not response[1]]
        assert len(busy) + len(held) == 160
        assert 160 - 134 <= len(busy) <= 160 - 120, len(busy)  # 131 writes fit into 64 MiB
        for _, retry_after, body in busy:
            assert retry_after == "1"
            assert body == b"too many writes are waiting, try again"
        assert all(body == b"No cluster leader" for _, _, body in held)
        assert responses[0] in busy  # The rejections came first, while the other writes waited.


@pytest.mark.unsanitized
def test_a_stuck_follower_uses_bounded_memory_and_delays_no_write():
    """The connection to the paused follower eventually fills up. The quorum continues without the
    follower, which catches up later."""
    with Site(size=3, extra=PATIENT) as cluster:
        leader = cluster.wait_leader()
        stuck = cluster.others(leader)[0]
        value = os.urandom(256 * 1024)
        for number in range(8):
            assert leader.put("warm%d" % number, value)
        before = leader.memory_mib()
        stuck.pause()
        try:
            for number in range(400):  # 100 MiB
                assert leader.put("k%d" % (number % 20), value)
            grown = leader.memory_mib() - before
        finally:
            stuck.resume()
        assert grown < 48, "the leader grew by %d MiB" % grown
        cluster.wait_equal(120)


# --- full disks ---


def write_until_handed_over(leader, value, writes):
    """Writes until the leader logs a leadership transfer. Returns the number of accepted writes;
    some may be rejected along the way."""
    taken = 0
    for number in range(writes):
        taken += leader.request("PUT", "/v1/kv/fill/%d" % (number % 4), value, timeout=60)[0] == 200
        if "transferring leadership to a server that has space" in leader.log():
            return taken
    wait_for("the leadership transfer", lambda: "transferring leadership to" in leader.log(), 60)
    return taken


def test_a_follower_keeps_serving_when_another_program_fills_its_disk():
    """Regression test: reads and session renewals on such a follower waited 7 s and failed, so
    Patroni primaries that used it were demoted."""
    three = Site(3, STEADY)
    follower = three.servers[0]
    disk = SmallDisk(follower, ".", 300)
    with three:
        leader = leader_besides(three, follower)
        session = follower.create_session(TTL="600s")
        disk.fill()
        for number in range(400):
            assert leader.put("new/%d" % number, "v" * 1000)
        assert len(follower.get_json("/v1/kv/new/?keys")) == 400
        assert follower.request("PUT", "/v1/session/renew/" + session)[0] == 200
        assert follower.request("PUT", "/v1/kv/leader?acquire=" + session, b"me")[2] == b"true"


def logs_that_fill_their_disks():
    """Returns three servers that have not started, and the small disks of their logs. No snapshot
    fits on the disk for snapshots, because a server would otherwise trim its log in time."""
    cluster = Site(3, STEADY)
    for server in cluster.servers:
        SmallDisk(server, "snapshots", 1)
    return cluster, {server: SmallDisk(server, "raft", 64) for server in cluster.servers}


def test_a_leader_with_a_full_log_disk_hands_over():
    """The leader cannot allocate its spare log segment while the followers have space. It transfers
    leadership, and then passes its own clients' writes to the new leader."""
    value = os.urandom(500 * 1024)
    three, disks = logs_that_fill_their_disks()
    with three:
        leader = three.wait_leader()
        for server in three.others(leader):
            disks[server].resize(500)
        assert write_until_handed_over(leader, value, 150) > 50
        assert "disk of the Raft log is full" in leader.log()
        follower = leader
        leader = another_leads(three, follower)
        assert leader.put("more", "1", timeout=60)
        wait_for("a forwarded write", lambda: follower.put("more", "2"), 60)
        assert follower.get_json("/v1/kv/fill/0?consistent") is not None
        disks[follower].resize(500)
        wait_for("its writes", lambda: follower.put("more", "3"), 60)
        three.wait_equal(60)


def test_the_leader_stays_if_every_log_disk_is_full():
    value = os.urandom(500 * 1024)
    three, _ = logs_that_fill_their_disks()
    with three:
        leader = three.wait_leader()
        # The first write that does not fit may time out while the log waits for a trim.
        assert write_until_refused(leader, b"", value, 200, keys=4) > 50
        write_until_refused(leader, b"no space left on the Raft log's disk", value, 1)
        for server in three.servers:
            wait_for("the log message", lambda: "disk of the Raft log is full" in server.log(), 60)
        wait_for(
            "the leader's log message", lambda: "no other server has enough space" in leader.log()
        )
        assert "transferring leadership" not in leader.log()
        assert leader.get_json("/v1/kv/fill/0") is not None
        for server in three.servers:
            wait_for("fitness", lambda: is_full_but_fit(server), 60)
            assert server.addresses(leader.name + ".node.consul", 30)


def is_full_but_fit(server):
    return server.gauge("wal.full") == server.gauge("server.fit") == 1


def test_a_member_takes_the_lock_through_a_follower_with_a_full_log():
    """The first write uses the follower's reserve, and the last ones come long after its end."""
    three = Site(3, STEADY)
    follower = three.servers[0]
    disk = SmallDisk(follower, ".", 64)
    with three:
        leader = leader_besides(three, follower)
        disk.fill()
        wait_for(
            "a full log",
            lambda: leader.put("bulk", os.urandom(100 * 1024))
            and "disk of the Raft log is full" in follower.log(),
        )
        wait_for("fitness", lambda: is_full_but_fit(follower), 60)
        for number in range(10):
            assert follower.put(
                "leader/%d" % number, "me", "?acquire=" + follower.create_session(TTL="600s")
            )
            assert leader.put("bulk", os.urandom(400 * 1024))
        # The leader sends only a few MiB of entries that the follower cannot store.
        relays = follower.log().count("so it relays")
        wait_for(
            "the follower to fall behind",
            lambda: leader.put("bulk", os.urandom(400 * 1024))
            and follower.log().count("so it relays") > relays,
        )
        assert follower.put("leader/last", "me", "?acquire=" + follower.create_session(TTL="600s"))


def test_a_state_at_its_size_limit_refuses_growing_writes():
    """The leader's limit applies to all servers, and a follower with a lower one keeps up."""
    value = os.urandom(500 * 1024)
    with Site(3, {**PATIENT, "limits": {"state_max_size": 1 << 30}}) as cluster:
        leader = cluster.wait_leader()
        small = cluster.others(leader)[0]
        small.stop()
        small.extra["limits"] = {"state_max_size": 8 << 20}
        small.start()
        cluster.wait_leader()
        for number in range(20):
            assert leader.put("k/%d" % number, value)
        wait_for(
            "the follower to keep up", lambda: small.get_json("/v1/kv/k/19?keys&stale") is not None
        )

        path = "/v1/operator/raft/transfer-leader?id=" + small.node_id()
        # Retry, because on a busy machine the target may not catch up before the transfer times
        # out.
        wait_for(
            "a hand-over",
            lambda: cluster.wait_leader() is small or leader.request("PUT", path)[0] == 200,
        )
        wait_for(
            "the new limit",
            lambda: all("close to its size limit" in server.log() for server in cluster.servers),
        )
        write_until_refused(leader, b"raise limits.state_max_size", value, 1)
        assert leader.put("k/0", value[::-1])
        assert cluster.wait_leader() is small
        assert leader.request("DELETE", "/v1/kv/k/?recurse")[0] == 200
        assert leader.put("k/0", value)


def test_a_full_snapshot_disk_stops_no_writes():
    """Failed snapshots are retried, and the log keeps the entries that they would have replaced."""
    cluster = Site(size=1, extra=SHORT_LOG)
    server = cluster.servers[0]
    disk = SmallDisk(server, "snapshots", 1)
    disk.fill()
    with cluster:
        value = os.urandom(100 * 1024)
        for number in range(60):
            assert server.put("k%d" % number, value)
        wait_for("the log message", lambda: "no space" in server.log().lower(), 60)
        assert server.put("k", "v")
        disk.clear()
        disk.resize(100)
        wait_for(
            "a snapshot",
            lambda: [name for name in os.listdir(disk.path) if not name.startswith(".")],
        )
        assert server.put("k", "w")


def test_a_follower_without_space_for_a_snapshot_gets_it_later():
    with Site(3, {**PATIENT, **SHORT_LOG}) as cluster:
        leader = cluster.wait_leader()
        follower = cluster.others(leader)[0]
        follower.stop()
        disk = SmallDisk(follower, "snapshots", 1)
        disk.fill()
        value = os.urandom(100 * 1024)
        for number in range(60):
            assert leader.put("k%d" % (number % 20), value)
        wait_for(
            "the leader's snapshot",
            lambda: [
                name
                for name in os.listdir(os.path.join(leader.data_dir, "snapshots"))
                if not name.startswith(".")
            ],
        )
        follower.start()
        wait_for("the log message", lambda: "no space" in follower.log().lower(), 60)
        assert leader.put("k", "v")
        assert follower.alive()
        disk.clear()
        disk.resize(100)
        cluster.wait_equal(60)


@pytest.mark.parametrize("left_kib", [0, 8, 64, 1024])
def test_a_server_reports_a_full_disk_at_startup(left_kib):
    """The error must be clear regardless of which file does not fit: the node id or
    a log segment."""
    with contextlib.closing(Site(size=1)) as cluster:
        server = cluster.servers[0]
        disk = SmallDisk(server, ".", 200)
        disk.fill(left_kib)
        server.start()
        server.process.wait_exit(1)
        assert "No space left on device" in server.log(), server.log()
        assert server.data_dir in server.log()
        disk.clear()
        server.start()
        cluster.wait_leader(60)
        assert server.put("k", "v")


def test_a_server_restarts_on_a_full_disk():
    """The start must not need a new block."""
    cluster = Site(size=1)
    server = cluster.servers[0]
    disk = SmallDisk(server, ".", 64)
    with cluster:
        assert server.put("k", "v")
        server.stop()
        disk.fill()
        server.start()
        wait_for("the key", lambda: server.request("GET", "/v1/kv/k?raw")[2] == b"v", 60)


def test_a_client_agent_keeps_serving_with_a_full_disk():
    """The agent must even start on a full disk, because local programs depend on it."""
    with Site(size=1) as cluster:
        agent = cluster.start_agent()
        wait_for("the agent", lambda: agent.put("a", "1"), 60)
        agent.kill()
        with SmallDisk(agent, "", 2) as disk:
            # The first start finds no files, not even a node id. The second may find some.
            for _ in range(2):
                disk.fill()
                agent.start()
                wait_for("the agent", lambda: agent.put("a", "2"), 60)
                registration = "PUT", "/v1/agent/service/register", '{"Name": "web"}'
                status, _, body = agent.request(*registration)
                assert status == 500 and b"No space left on device" in body
                wait_for("its service", lambda: agent.get_json("/v1/catalog/service/web"), 60)
                disk.clear()
                wait_for("the registration", lambda: agent.request(*registration)[0] == 200, 60)
                agent.kill()
