"""Injects network and process faults while clients use registers and a lock.

Links are cut fully, partly or in one direction, or made lossy or slow. Servers are killed or
paused, and some entries are slow to apply. Responses must stay linearizable, a failed write
through an agent must not undo a later one, the lock must never have two holders, and all stores
must be equal after the faults end. NETWORK_SECONDS (default 60) sets how long the faults last."""
import os
import random
import threading
import time

import pytest

from harness import Site, wait_for
from linearizable import check
from workloads import Client, Locker, SlowClient, assert_never_held_twice, histories_of, stop_all

SECONDS = int(os.environ.get("NETWORK_SECONDS", "60"))
CLIENTS = 5


def degrade(host, kind, on):
    """Turns a fault of the host's link on or off. "lossy" drops one packet in five in both
    directions. "slow" limits outgoing traffic. Raises OSError if the kernel lacks support."""
    if kind == "lossy":
        rules = ["numgen random mod 5 == 0 drop"] if on else []
        for hook in ("input", "output"):
            host.filter(*rules, table="loss_" + hook, hook=hook)
    elif on:
        host.run(*"tc qdisc add dev eth0 root tbf rate 256kbit burst 16kb latency 1s".split())
    else:
        host.run(*"tc qdisc del dev eth0 root".split())


def inject(cluster, counts, unsupported):
    """Injects one random fault for a few seconds, then repairs it."""
    servers = random.sample(cluster.servers, 3)
    kind = random.choice(
        (
            "cut",
            "cut leader",
            "one way",
            "partly",
            "kill",
            "pause",
            "pause leader",
            "lossy",
            "lossy leader",
            "slow",
            "slow leader",
        )
    )
    victim = servers[0]
    if kind.endswith("leader"):
        try:
            victim = cluster.wait_leader(5)
        except AssertionError:
            pass
    if kind.startswith("cut"):
        victim.host.unplug()
    elif kind == "one way":
        for other in servers[1:]:
            victim.host.block(other.host)
    elif kind == "partly":
        servers[1].host.block(servers[2].host)
        servers[2].host.block(servers[1].host)
    elif kind == "kill":
        victim.kill()
    elif kind.startswith(("lossy", "slow")):
        try:
            degrade(victim.host, kind.split()[0], True)
        except OSError:
            unsupported.add(kind.split()[0])
            return
    else:
        victim.pause()
    counts[kind] = counts.get(kind, 0) + 1
    time.sleep(random.uniform(0.5, 4))
    if kind == "kill":
        victim.start()
    elif kind.startswith("pause"):
        victim.resume()
    elif kind.startswith(("lossy", "slow")):
        degrade(victim.host, kind.split()[0], False)
    cluster.heal()
    time.sleep(random.uniform(0.2, 2))


def progress(cluster):
    """Returns the seconds until a write has succeeded through every server."""
    start = time.monotonic()
    for server in cluster.servers:
        wait_for("a write through " + server.name, lambda: server.put("healed", "yes", timeout=3))
    return time.monotonic() - start


def test_responses_stay_linearizable_under_link_faults_kills_and_pauses():
    with Site(namespaces=True) as cluster:
        ending, counts, unsupported = threading.Event(), {}, set()
        agent = cluster.start_agent()
        clients = [Client(cluster, number, ending, agent) for number in range(CLIENTS)]
        clients.append(SlowClient(cluster, CLIENTS, ending))
        lockers = [Locker(cluster, "locker-%d" % number, ending) for number in range(2)]
        for thread in clients + lockers:
            thread.start()
        deadline = time.monotonic() + SECONDS
        # On a busy machine, run longer to collect enough responses.
        while time.monotonic() < deadline or (
            time.monotonic() < deadline + 2 * SECONDS
            and sum(client.responded for client in clients) <= 10 * SECONDS
        ):
            inject(cluster, counts, unsupported)
        healed = progress(cluster)
        stop_all(clients + lockers)
        cluster.wait_equal()
        histories = histories_of(clients)
        undecided = 0
        for key, operations in sorted(histories.items()):
            result = check(operations)
            undecided += result is None
            assert result is not False, "not linearizable: %s\n%s" % (
                key,
                "\n".join(map(repr, sorted(operations, key=lambda one: one.start))),
            )
        responded = sum(client.responded for client in clients)
        assert responded > 10 * SECONDS
        assert undecided <= len(histories) // 10
        assert_never_held_twice(lockers)
        print(
            "faults: %s; answered: %d; registers: %d, undecided: %d; progress after healing: %.2f s"
            % (counts, responded, len(histories), undecided, healed)
        )
        if unsupported:
            pytest.skip(
                "because the kernel cannot make a link %s; the other faults passed"
                % " or ".join(sorted(unsupported))
            )
