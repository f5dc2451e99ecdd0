"""Tests servers whose disk fails, stalls or fills up, followers that hang, and suspended machines.

The preloaded library disk_shim.c simulates failing or hanging syncs and a suspended clock. A full
disk is a small tmpfs that the test mounts and unmounts."""
import concurrent.futures
import contextlib
import json
import os
import re
import subprocess
import threading

import dns.message
import dns.query
import pytest

from cluster import DNS_PORT, PATIENT, Cluster, Server, wait_for
from wire import Caller, Refused

HERE = os.path.dirname(os.path.abspath(__file__))
# Long Raft timeouts ensure that only the disk causes leader changes, not a busy machine. Unlike
# PATIENT, this keeps the default time that requests wait for a leader or for space.
STEADY = {"performance": {"raft_multiplier": 5}}


@pytest.fixture(name="shim", scope="module")
def build_shim(tmp_path_factory):
    path = str(tmp_path_factory.mktemp("shim") / "disk_shim.so")
    subprocess.run(
        ["cc", "-shared", "-fPIC", "-O1", "-o", path, os.path.join(HERE, "disk_shim.c"), "-ldl"],
        check=True,
    )
    return path


class ShimmedServer(Server):
    """A server whose disk behavior is selected with disk(). The test sets `shim` to the library's
    path."""

    shim = None

    def mode_path(self):
        return os.path.join(self.cluster.dir, self.name + ".disk")

    def disk(self, mode):
        if mode is None:
            os.unlink(self.mode_path())
            return
        with open(self.mode_path() + ".new", "w", encoding="utf-8") as file:
            file.write(mode)
        os.rename(self.mode_path() + ".new", self.mode_path())

    def command(self, path):
        # AddressSanitizer normally insists that its runtime is the first library loaded.
        return [
            "env",
            "LD_PRELOAD=" + self.shim,
            "DISK_SHIM_FILE=" + self.mode_path(),
            "ASAN_OPTIONS=verify_asan_link_order=0",
        ] + super().command(path)


def shimmed(shim, size, **extra):
    kind = type("Shimmed", (ShimmedServer,), {"shim": shim})
    return Cluster(size=size, server_class=kind, extra=extra)


def others_of(cluster, server):
    return [other for other in cluster.servers if other is not server]


def test_a_leaving_server_completes_the_writes_that_it_has_forwarded(shim):
    """The leader tells a removed server nothing more, so such a write failed after it had been
    committed."""
    with shimmed(shim, 3, **PATIENT) as cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        cluster.wait_members()
        leader = cluster.wait_leader()
        follower = others_of(cluster, leader)[0]
        wait_for("the follower's node", lambda: "Synced node info" in follower.log(), 60)
        for server in cluster.servers:
            server.disk("crawl")
        entry = {"Key": "a", "Value": "1"}
        write = pool.submit(Caller(follower), "KVS.Apply", Op="set", DirEnt=entry)
        assert not concurrent.futures.wait([write], 0.5).done
        leave = pool.submit(follower.cli, "leave")
        write.result()
        for server in cluster.servers:
            server.disk(None)
        assert leave.result().returncode == 0
        assert "failed to remove this server" not in follower.log()
        assert len(leader.get_json("/v1/status/peers")) == 2


def test_a_server_whose_sync_fails_stops_and_recovers(shim):
    with shimmed(shim, 3) as cluster:
        leader = cluster.wait_leader()
        leader.store("before", "1")
        leader.disk("fail")
        others = others_of(cluster, leader)
        wait_for(
            "the server's end",
            lambda: leader.process.poll() is not None
            or others[0].put("touch", "it", timeout=9) is None,
            60,
        )
        assert leader.process.wait(60) != 0
        leader.process = None
        text = leader.log()
        assert "sync failed at offset" in text
        assert "the process must stop" in text
        wait_for("a write through the others", lambda: others[0].put("after", "2", timeout=9), 60)
        leader.disk(None)
        leader.start()
        wait_for(
            "the server to catch up", lambda: leader.get_json("/v1/kv/after?stale") is not None, 60
        )
        assert leader.get_json("/v1/kv/before?stale") is not None
        cluster.wait_equal(60)


def test_a_leader_whose_disk_hangs_hands_over_only_before_writes_would_stop(shim):
    # Use long Raft timeouts, so that only the disk causes a leader change, not a busy machine.
    with shimmed(
        shim, 3, performance={**PATIENT["performance"], "disk_stall_timeout": "1s"}
    ) as cluster:
        leader = cluster.wait_leader()
        wait_final_level(cluster)
        assert leader.put("k", "1")
        leader.disk("stall")
        others = others_of(cluster, leader)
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
        leader.disk(None)
        cluster.wait_leader(60)
        cluster.wait_equal(60)
        wait_for(
            "the recovery message in the log",
            lambda: "disk of the Raft log is responding again" in leader.log(),
            60,
        )


def test_consul_agents_are_refused_only_by_a_server_that_has_fallen_behind(shim):
    """A Consul agent changes servers only after an error. A stale blocking query gave it none, so
    its DNS stayed with a server that applied nothing. A server with a stalled disk stops applying
    entries once the leader's window of unacknowledged messages is full."""
    with shimmed(
        shim, 3, performance={"raft_multiplier": 5, "disk_stall_timeout": "0s"}
    ) as cluster:
        leader = cluster.wait_leader()
        stuck, other = others_of(cluster, leader)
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
        stuck.disk("stall")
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
        stuck.disk(None)
        leader.start()
        wait_for("the recovery message", lambda: "can serve requests again" in stuck.log(), 60)


def test_writes_are_refused_when_the_disk_hangs_and_nobody_can_take_over(shim):
    with shimmed(shim, 1) as cluster:
        server = cluster.servers[0]
        wait_for("a leader", lambda: server.put("k", "1"), 60)
        server.disk("stall")
        stuck = threading.Thread(
            target=lambda: server.request("PUT", "/v1/kv/k", "2", timeout=120), daemon=True
        )
        stuck.start()

        def refused():
            status, _, body = server.request("PUT", "/v1/kv/k", "3")
            return status == 500 and b"check the disk of data_dir" in body

        wait_for("a refusal that says why", refused, 60)
        assert server.get_json("/v1/kv/k?stale") is not None
        server.disk(None)
        stuck.join(60)
        wait_for("writes again", lambda: server.put("k", "4"), 60)


def wait_final_level(cluster):
    for server in cluster.servers:
        wait_for(
            "the feature level",
            lambda one=server: (gauge_of(one, "server.feature_level") or 0) >= 5,
            60,
        )


def term_of(server):
    return int(server.get_json("/v1/agent/self")["Stats"]["raft"]["term"])


def new_session(server):
    status, _, body = server.request("PUT", "/v1/session/create", '{"TTL": "60s", "Checks": []}')
    assert status == 200, body
    return json.loads(body)["ID"]


def test_a_follower_whose_disk_hangs_serves_requests_and_survives_a_crash(shim):
    """The follower applies entries that only the others have stored. After the crash, its log
    lacks them."""
    with shimmed(shim, 3, **PATIENT) as cluster:
        leader = cluster.wait_leader()
        stuck = others_of(cluster, leader)[0]
        wait_final_level(cluster)
        stuck.disk("stall")
        for number in range(100):  # More than the 64 requests that may be unacknowledged.
            assert leader.put("k", str(number))
        assert stuck.request("GET", "/v1/kv/k?raw")[::2] == (200, b"99")
        assert stuck.request("PUT", "/v1/session/renew/" + new_session(stuck))[0] == 200
        stuck.kill()
        stuck.disk(None)
        stuck.start()
        wait_for(
            "the rebuilt state",
            lambda: stuck.request("GET", "/v1/kv/k?raw")[::2] == (200, b"99"),
            60,
        )
        assert "rebuilding the state" in stuck.log()
        cluster.wait_equal(60)


def test_the_leader_stays_and_refuses_only_writes_while_most_disks_hang(shim):
    """Regression test: the leader handed over to a server that nobody could elect."""
    with shimmed(
        shim, 3, performance={**PATIENT["performance"], "disk_stall_timeout": "1s"}
    ) as cluster:
        leader = cluster.wait_leader()
        stuck, healthy = others_of(cluster, leader)
        wait_final_level(cluster)
        leader.store("k", "1")
        session, term = new_session(leader), term_of(leader)
        leader.disk("stall")
        stuck.disk("stall")
        status, _, body = healthy.request("PUT", "/v1/kv/k", "2")
        assert status == 500 and b"the outcome is unknown" in body, body
        wait_for("the log message", lambda: "so writes are refused" in leader.log(), 60)
        for server in cluster.servers:
            status, _, body = server.request("PUT", "/v1/kv/k", "3")
            assert status == 500 and b"check the disk of data_dir" in body, body
            assert server.request("GET", "/v1/kv/k?raw&consistent")[::2] == (200, b"1")
            assert server.request("PUT", "/v1/session/renew/" + session)[0] == 200
        assert term_of(healthy) == term
        leader.disk(None)
        stuck.disk(None)
        healthy.store("k", "4")


def test_equally_slow_disks_cause_no_handover_and_still_allow_an_election(shim):
    with shimmed(shim, 3) as cluster:
        leader = cluster.wait_leader()
        wait_final_level(cluster)
        for server in cluster.servers:
            server.disk("crawl")
        leader.store("k", "1")
        leader.store("k", "2")
        assert not any("transferring leadership" in server.log() for server in cluster.servers)
        leader.kill()
        other = others_of(cluster, leader)[0]
        wait_for("a read under a new leader", lambda: other.get_json("/v1/kv/k"), 60)
        for server in cluster.servers:
            server.disk(None)


def stop_with_a_hung_disk(server):
    """Hangs the server's disk and starts a shutdown, which then blocks on closing the Raft log."""
    wait_for("a leader", lambda: server.put("k", "1"), 60)
    server.disk("stall")

    def stuck():
        try:
            server.put("k", "2", timeout=1)
        except (OSError, ValueError):
            pass  # The client gives up, but the write is still queued for the disk.
        return "has not responded for" in server.log()

    wait_for("a write that the disk does not take", stuck, 60)
    server.process.terminate()
    wait_for("the stop", lambda: "Requesting shutdown" in server.log(), 60)


def test_a_hung_disk_does_not_block_shutdown(shim):
    """Regression test: shutdown waited for the log's thread forever, and only SIGKILL ended the
    process."""
    with shimmed(shim, 1) as cluster:
        server = cluster.servers[0]
        stop_with_a_hung_disk(server)
        assert server.process.wait(60) == 1
        server.process = None
        assert "shutdown did not finish in" in server.log()
        server.disk(None)
        server.start()
        wait_for("the acknowledged write", lambda: server.get_json("/v1/kv/k") is not None, 60)


def test_a_second_signal_ends_a_stop_that_hangs(shim):
    with shimmed(shim, 1) as cluster:
        server = cluster.servers[0]
        stop_with_a_hung_disk(server)

        def ended():
            if server.process.poll() is None:
                # Repeat the signal, because it may arrive before the shutdown guard is active.
                server.process.terminate()
            return server.process.poll() is not None

        wait_for("the process to exit", ended, 60)
        assert server.process.wait() == 1
        server.process = None
        assert "second signal, exiting immediately" in server.log()


def test_a_slow_disk_is_logged_and_measured(shim):
    with shimmed(shim, 1) as cluster:
        server = cluster.servers[0]
        wait_for("a leader", lambda: server.put("k", "1"), 60)
        server.disk("slow")

        def logged(text):
            for _ in range(16):
                server.put("k", "2")
            return text in server.log()

        wait_for("a warning", lambda: logged("the disk of the Raft log is slow"), 60)
        wait_for(
            "the metric to change",
            lambda: server.put("k", "2") and (gauge_of(server, "wal.fsync_max") or 0) >= 60,
            60,
        )
        server.disk(None)
        wait_for("the recovery message in the log", lambda: logged("is fast enough again"), 60)


def test_a_leader_whose_machine_slept_does_not_trust_its_lease(shim):
    """CLOCK_MONOTONIC does not advance during a suspend. After it, the leader must confirm its
    leadership before it serves reads, and must not expire sessions. It may then stay leader or be
    replaced."""
    with shimmed(shim, 3, **PATIENT) as cluster:
        leader = cluster.wait_leader()
        cluster.wait_members()
        status, _, body = leader.request(
            "PUT", "/v1/session/create", '{"TTL": "15s", "Checks": []}'
        )
        assert status == 200, body
        session = json.loads(body)["ID"]
        leader.disk("suspend")
        # Look for the simulated pause, because a busy machine causes shorter pauses too.
        wait_for(
            "the server to detect the pause",
            lambda: any(
                int(pause) >= 39000
                for pause in re.findall(
                    r"this server was paused, extending sessions.*pause=(\d+)ms", leader.log()
                )
            ),
            60,
        )
        wait_for("a write", lambda: others_of(cluster, leader)[0].put("k", "v"), 60)
        assert leader.request("PUT", "/v1/session/renew/" + session)[0] == 200
        cluster.wait_equal(60)


# --- flow control ---


def test_writes_beyond_the_queue_are_refused_at_once():
    """Without a leader, up to 64 MiB of writes can wait. Further writes are rejected with
    Retry-After. The status is 500, because Patroni does not retry a 503."""
    with Cluster(size=3, extra={"performance": {"rpc_hold_timeout": "30s"}}) as cluster:
        server = cluster.wait_leader()
        for other in others_of(cluster, server):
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


def test_a_stuck_follower_uses_bounded_memory_and_delays_no_write():
    """The connection to the paused follower eventually fills up. The quorum continues without the
    follower, which catches up later."""
    with Cluster(size=3, extra=PATIENT) as cluster:
        leader = cluster.wait_leader()
        stuck = others_of(cluster, leader)[0]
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


class SmallDisk:
    """Mounts a tmpfs on a subdirectory of a server's data_dir until the `with` block ends. Create
    it before the server starts."""

    def __init__(self, server, directory, mib):
        self.path = os.path.join(server.data_dir, directory)
        os.makedirs(self.path, mode=0o700, exist_ok=True)
        subprocess.run(
            ["mount", "-t", "tmpfs", "-o", "size=%dm,mode=0700" % mib, "none", self.path],
            check=True,
        )

    def __enter__(self):
        return self

    def __exit__(self, kind, value, trace):
        subprocess.run(["umount", "--lazy", self.path], check=True)

    def resize(self, mib):
        subprocess.run(["mount", "-o", "remount,size=%dm" % mib, self.path], check=True)

    def filler(self):
        return os.path.join(self.path, "filler")

    def fill(self, left_kib=0):
        """Fills the disk until only `left_kib` KiB are free."""

        def taken():  # Retried, because the server may take space between the two calls.
            with open(self.filler(), "wb") as file:
                free = os.statvfs(self.path)
                os.posix_fallocate(
                    file.fileno(), 0, free.f_bavail * free.f_frsize - left_kib * 1024
                )
            return True

        wait_for("a full disk", taken, 60)

    def clear(self):
        os.unlink(self.filler())


def write_until_refused(server, text, value, writes, keys=None):
    """Writes until the server responds with 500 and `text`. Returns the number of accepted
    writes. `keys` limits the number of different keys."""
    for number in range(writes):
        path = "/v1/kv/fill/%d" % (number % (keys or writes))
        status, _, body = server.request("PUT", path, value, timeout=60)
        if status != 200:
            assert status == 500, body
            assert text in body, body
            return number
    raise AssertionError("%d writes were taken" % writes)


@pytest.fixture(name="three")
def three_stopped():
    """A three-server cluster that is not started yet, so that the test can mount its disks
    first."""
    cluster = Cluster(size=3, extra=STEADY)
    try:
        yield cluster
    finally:
        cluster.close(True)  # Always print the logs; pytest shows them only if the test failed.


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


def another_leads(cluster, server):
    """Waits until a server other than `server` reports itself as leader, and returns it."""
    found = []

    def leads():
        for other in others_of(cluster, server):
            state = other.get_json("/v1/agent/self?stale")
            if state and state["Stats"]["raft"]["state"] == "Leader":
                found.append(other)
        return found

    wait_for("another leader", leads, 60)
    return found[0]


def leader_besides(cluster, server):
    """Returns a leader other than `server`, transferring leadership if necessary."""
    leader = cluster.wait_leader()
    if leader is server:
        # Retry, because the transfer can time out on a busy machine.
        wait_for(
            "a hand-over",
            lambda: server.request("PUT", "/v1/operator/raft/transfer-leader")[0] == 200,
            60,
        )
        leader = another_leads(cluster, server)
    return leader


def create_session(server):
    status, _, body = server.request("PUT", "/v1/session/create", b'{"TTL": "600s"}', timeout=60)
    assert status == 200, body
    return json.loads(body)["ID"]


def test_a_follower_keeps_serving_when_another_program_fills_its_disk(three):
    """Regression test: reads and session renewals on such a follower waited 7 s and failed, so
    Patroni primaries that used it were demoted."""
    follower = three.servers[0]
    with SmallDisk(follower, ".", 300) as disk:
        three.start()
        leader = leader_besides(three, follower)
        session = create_session(follower)
        disk.fill()
        for number in range(400):
            assert leader.put("new/%d" % number, "v" * 1000)
        assert len(follower.get_json("/v1/kv/new/?keys")) == 400
        assert follower.request("PUT", "/v1/session/renew/" + session)[0] == 200
        assert follower.request("PUT", "/v1/kv/leader?acquire=" + session, b"me")[2] == b"true"
        follower.kill()  # Stop it before its disk is unmounted.


@contextlib.contextmanager
def logs_that_fill_their_disks(cluster):
    """Gives each server's log a small disk, and yields the disks by server. No snapshot fits on the
    disk for snapshots, because a server would otherwise trim its log in time."""
    with contextlib.ExitStack() as stack:
        for server in cluster.servers:
            stack.enter_context(SmallDisk(server, "snapshots", 1))
        yield {
            server: stack.enter_context(SmallDisk(server, "raft", 64)) for server in cluster.servers
        }


def test_a_leader_with_a_full_log_disk_hands_over(three):
    """The leader cannot allocate its spare log segment while the followers have space. It transfers
    leadership, and then passes its own clients' writes to the new leader."""
    value = os.urandom(500 * 1024)
    with logs_that_fill_their_disks(three) as disks:
        three.start()
        leader = three.wait_leader()
        for server in others_of(three, leader):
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


def test_the_leader_stays_if_every_log_disk_is_full(three):
    value = os.urandom(500 * 1024)
    with logs_that_fill_their_disks(three):
        three.start()
        leader = three.wait_leader()
        # The first write that does not fit may time out while the log waits for a trim.
        assert write_until_refused(leader, b"", value, 200, keys=4) > 50
        write_until_refused(leader, b"no space left on the Raft log's disk", value, 1)
        for server in three.servers:
            wait_for("the log message", lambda: "disk of the Raft log is full" in server.log(), 60)
        wait_for(
            "the leader's log message",
            lambda: "no other server has enough space" in leader.log(),
            60,
        )
        assert "transferring leadership" not in leader.log()
        assert leader.get_json("/v1/kv/fill/0") is not None
        for server in three.servers:
            wait_for("fitness", lambda: is_full_but_fit(server), 60)
            query = dns.message.make_query(leader.name + ".node.consul", "A")
            assert dns.query.udp(query, server.address, 30, DNS_PORT).answer


def is_full_but_fit(server):
    return gauge_of(server, "wal.full") == gauge_of(server, "server.fit") == 1


def test_a_member_takes_the_lock_through_a_follower_with_a_full_log(three):
    """The first write uses the follower's reserve, and the last ones come long after its end."""
    follower = three.servers[0]
    with SmallDisk(follower, ".", 64) as disk:
        three.start()
        leader = leader_besides(three, follower)
        disk.fill()
        wait_for(
            "a full log",
            lambda: leader.put("bulk", os.urandom(100 * 1024))
            and "disk of the Raft log is full" in follower.log(),
            60,
        )
        wait_for("fitness", lambda: is_full_but_fit(follower), 60)
        for number in range(10):
            assert follower.put("leader/%d" % number, "me", "?acquire=" + create_session(follower))
            assert leader.put("bulk", os.urandom(400 * 1024))
        # The leader sends only a few MiB of entries that the follower cannot store.
        relays = follower.log().count("so it relays")
        wait_for(
            "the follower to fall behind",
            lambda: leader.put("bulk", os.urandom(400 * 1024))
            and follower.log().count("so it relays") > relays,
            60,
        )
        assert follower.put("leader/last", "me", "?acquire=" + create_session(follower))
        follower.kill()  # Stop it before its disk is unmounted.


def gauge_of(server, name):
    """Returns the value of one of the server's gauges, or None if it has not been reported yet."""
    for gauge in server.get_json("/v1/agent/metrics")["Gauges"]:
        if gauge["Name"].endswith("." + name):
            return gauge["Value"]
    return None


class LimitedServer(Server):
    state_max_mib = 1024

    def config(self):
        config = super().config()
        config["limits"] = {"state_max_size": self.state_max_mib * 1024 * 1024}
        return config


def test_a_state_at_its_size_limit_refuses_growing_writes():
    """The leader's limit applies to all servers, and a follower with a lower one keeps up."""
    value = os.urandom(500 * 1024)
    with Cluster(size=3, server_class=LimitedServer, extra=PATIENT) as cluster:
        leader = cluster.wait_leader()
        small = others_of(cluster, leader)[0]
        small.stop()
        small.state_max_mib = 8
        small.start()
        cluster.wait_leader()
        for number in range(20):
            assert leader.put("k/%d" % number, value)
        wait_for(
            "the follower to keep up",
            lambda: small.get_json("/v1/kv/k/19?keys&stale") is not None,
            60,
        )

        path = (
            "/v1/operator/raft/transfer-leader?id="
            + small.get_json("/v1/agent/self")["Config"]["NodeID"]
        )
        # Retry, because on a busy machine the target may not catch up before the transfer times
        # out.
        wait_for(
            "a hand-over",
            lambda: cluster.wait_leader() is small or leader.request("PUT", path)[0] == 200,
            60,
        )
        wait_for(
            "the new limit",
            lambda: all("close to its size limit" in server.log() for server in cluster.servers),
            60,
        )
        write_until_refused(leader, b"raise limits.state_max_size", value, 1)
        assert leader.put("k/0", value[::-1])
        assert cluster.wait_leader() is small
        assert leader.request("DELETE", "/v1/kv/k/?recurse")[0] == 200
        assert leader.put("k/0", value)


def test_a_full_snapshot_disk_stops_no_writes():
    """Failed snapshots are retried, and the log keeps the entries that they would have replaced."""
    with_snapshots = {
        "raft_snapshot_threshold": 20,
        "raft_snapshot_interval": "100ms",
        "raft_trailing_logs": 5,
    }
    cluster = Cluster(size=1, extra=with_snapshots)
    server = cluster.servers[0]
    failed = True
    try:
        with SmallDisk(server, "snapshots", 1) as disk:
            disk.fill()
            cluster.start()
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
                60,
            )
            assert server.put("k", "w")
        failed = False
    finally:
        cluster.close(failed)


def test_a_follower_without_space_for_a_snapshot_gets_it_later():
    with_snapshots = {
        "raft_snapshot_threshold": 20,
        "raft_snapshot_interval": "100ms",
        "raft_trailing_logs": 5,
    }
    cluster = Cluster(size=3, extra={**PATIENT, **with_snapshots})
    failed = True
    try:
        cluster.start()
        leader = cluster.wait_leader()
        follower = others_of(cluster, leader)[0]
        follower.stop()
        with SmallDisk(follower, "snapshots", 1) as disk:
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
                60,
            )
            follower.start()
            wait_for("the log message", lambda: "no space" in follower.log().lower(), 60)
            assert leader.put("k", "v")
            assert follower.alive()
            disk.clear()
            disk.resize(100)
            cluster.wait_equal(60)
            follower.kill()
        failed = False
    finally:
        cluster.close(failed)


@pytest.mark.parametrize("left_kib", [0, 8, 64, 1024])
def test_a_server_reports_a_full_disk_at_startup(left_kib):
    """The error must be clear regardless of which file does not fit: the node id or
    a log segment."""
    cluster = Cluster(size=1)
    server = cluster.servers[0]
    failed = True
    try:
        with SmallDisk(server, ".", 200) as disk:
            disk.fill(left_kib)
            server.start()
            assert server.process.wait(60) != 0
            server.process = None
            assert "No space left on device" in server.log(), server.log()
            assert server.data_dir in server.log()
            disk.clear()
            server.start()
            cluster.wait_leader(60)
            assert server.put("k", "v")
            server.kill()
        failed = False
    finally:
        cluster.close(failed)


def test_a_server_restarts_on_a_full_disk():
    """The start must not need a new block."""
    cluster = Cluster(size=1)
    server = cluster.servers[0]
    failed = True
    try:
        with SmallDisk(server, ".", 64) as disk:
            cluster.start()
            assert server.put("k", "v")
            server.stop()
            disk.fill()
            server.start()
            wait_for("the key", lambda: server.request("GET", "/v1/kv/k?raw")[2] == b"v", 60)
            server.kill()
        failed = False
    finally:
        cluster.close(failed)


def test_a_client_agent_keeps_serving_with_a_full_disk():
    """The agent must even start on a full disk, because local programs depend on it."""
    with Cluster(size=1) as cluster:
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
