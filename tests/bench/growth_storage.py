"""The parts of the benchmark `growth` whose work grows with the store: snapshots and restarts.

Each row is one sequence with several figures. The benchmark `wide` measures how long other
clients wait meanwhile."""
import contextlib
import os
import random
import threading
import time

import machine
from growth_records import key, uuid_of
from growth_run import Client, Part, memory_mib
from harness import wait_for
from harness.topics.watchers import cpu_ms

POLL_S = 0.02
COMPACTION_S = 9  # The compaction after a restore falls into this time.


def write_values(run, prefix, count):
    lengths = random.Random(0)
    run.transact(
        key(prefix + uuid_of(number), os.urandom(lengths.randint(150, 1200)))
        for number in range(count * run.size)
    )


def fill_values(run):
    write_values(run, "vault/", 10000)


@contextlib.contextmanager
def polling(work):
    """Calls the function repeatedly during the block. The server may be down meanwhile."""
    over = threading.Event()

    def poll():
        while not over.wait(POLL_S):
            with contextlib.suppress(AssertionError, OSError, ValueError):
                work()

    thread = threading.Thread(target=poll)
    thread.start()
    try:
        yield
        time.sleep(5 * POLL_S)
    finally:
        over.set()
        thread.join()


def observe(run, name, work, server):
    """Returns the figures for a server's CPU time and peak memory during work()."""
    peaks, start = [], 0
    if server.alive():
        start = cpu_ms(server)
    run.take_step_ms()
    with polling(lambda: peaks.append(memory_mib(server))):
        work()
    return {
        name + "_cpu_ms": (cpu_ms(server) - start, run.take_step_ms()),
        name + "_peak_mib": (max(peaks), None),
    }


def applied_index(server):
    return int(server.get_json("/v1/agent/self")["Stats"]["raft"]["applied_index"])


def starter(run, server):
    """Returns work that starts the server, and waits until it has the present state."""
    Client(run.server)("PUT", "/kv/last", b"1")
    index = applied_index(run.server)

    def has_state():
        time.sleep(0.1)
        return applied_index(server) >= index and server.get_json("/v1/kv/last?stale")

    def work():
        server.start()
        wait_for("the state", has_state, 200)

    return work


def save_and_restore(run):
    archives = []

    def save():
        archives.append(Client(run.server)("GET", "/snapshot"))

    def restore():
        Client(run.server)("PUT", "/snapshot", archives[0])

    def delete_tree():
        Client(run.server)("DELETE", "/kv/old/?recurse")

    figures = {"filled_mib": (run.filled_mib, None)} | observe(run, "save", save, run.server)
    start = starter(run, run.server)
    run.server.kill()
    figures |= observe(run, "start", start, run.server)
    run.settle()
    figures["started_mib"] = memory_mib(run.server), None
    fill_values(run)  # Every value now differs from the snapshot's.
    run.settle()
    figures |= observe(run, "restore", restore, run.server)
    figures |= observe(run, "after_restore", lambda: time.sleep(COMPACTION_S), run.server)
    write_values(run, "old/", 5000)
    run.settle()
    yield figures | observe(run, "delete_tree", delete_tree, run.server)


def catch_up(run):
    new = run.site.add_server({"bootstrap_expect": 0})
    machine.use_fast_log_store(new)
    start = cpu_ms(run.server)
    figures = observe(run, "catch_up", starter(run, new), new)
    figures["catch_up_leader_cpu_ms"] = cpu_ms(run.server) - start, None
    new.leave()
    yield figures


PARTS = {
    "storage": Part(
        "10,000 random values of 150 to 1,200 bytes, as Vault writes them. The server saves a"
        " snapshot, restarts, restores the snapshot, and deletes a tree of 5,000 keys.",
        fill_values,
        {"save_and_restore": save_and_restore},
        restarts=True,
    ),
    "joining": Part("The same values. A new server joins.", fill_values, {"catch_up": catch_up}),
}
