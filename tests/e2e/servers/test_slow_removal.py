"""Tests how long a server with leave_on_terminate waits for its removal, and that it serves its
local clients meanwhile (docs/how-to/cloud.md)."""
import contextlib
import http.client
import signal
import time

import pytest

from harness import Site, setting_up, wait_for
from harness.patroni import PatroniCluster
from harness.topics.raft import voters
from harness.topics.replacement import (
    REPLACEABLE,
    launch,
    local_client,
    make_leader,
    terminate,
    wait_exact_voters,
)
from harness.topics.shims import preload_disk, set_disk

GROUP = REPLACEABLE | {"performance": None}  # the default Raft timing
LIMIT_S = 60
REMOVED = "the leader has removed this server"
WAITING = "this server waits for its removal"


@contextlib.contextmanager
def site_with_a_surplus_server():
    """Yields four servers and a fifth, surplus one."""
    with Site(4, GROUP, prepare=preload_disk) as site:
        with setting_up():
            staying = list(site.servers)
            (surplus,) = launch(site, 1)
            site.settle()
            make_leader(staying[0])
        yield staying, surplus


@contextlib.contextmanager
def removal_delayed(staying):
    """Stalls the disks of two followers. The site then commits writes only with the surplus
    server's vote, so the leader cannot remove that server."""
    for server in staying[2:]:
        set_disk(server, "stall")
    try:
        staying[0].store("key", "value")
        yield
    finally:
        for server in staying[2:]:
            set_disk(server, None)


def seconds_to_terminate(servers):
    start = time.monotonic()
    terminate(servers)
    return time.monotonic() - start


def test_a_surplus_server_keeps_asking_and_serves_its_clients():
    """The last write is completed only when the server has been removed, and receives no more
    entries."""
    with site_with_a_surplus_server() as (staying, surplus):
        last = http.client.HTTPConnection(*surplus.endpoint(), timeout=30)
        with local_client(surplus) as rounds, contextlib.closing(last):
            with removal_delayed(staying):
                surplus.process.terminate()
                late = time.monotonic() + 7
                wait_for("a late write", lambda: rounds[-1] > late, 30, errors=(IndexError,))
                assert surplus.node_id() in voters(staying[0])
                last.request("PUT", "/v1/kv/last", headers={"Content-Length": "5"})
            wait_for("the removal", lambda: REMOVED in surplus.log())
            last.send(b"value")
            assert last.getresponse().read().strip() == b"true"
            surplus.process.wait_exit(1)
        wait_exact_voters(staying)


def test_a_second_signal_ends_the_wait():
    with site_with_a_surplus_server() as (staying, surplus), removal_delayed(staying):
        surplus.process.terminate()
        wait_for("the wait", lambda: WAITING in surplus.log())
        surplus.process.send_signal(signal.SIGTERM)
        surplus.process.wait_exit(1, LIMIT_S / 4)
        assert "caught a second signal" in surplus.log()


@pytest.mark.deep
def test_the_wait_has_a_limit():
    with site_with_a_surplus_server() as (staying, surplus), removal_delayed(staying):
        start = time.monotonic()
        surplus.process.terminate()
        surplus.process.wait_exit(1, 90)
        assert time.monotonic() - start > LIMIT_S - 1
        assert "no leader has confirmed the removal in time" in surplus.log()


@pytest.mark.deep
def test_a_shutdown_of_all_servers_ends_the_wait():
    with site_with_a_surplus_server() as (staying, surplus):
        with removal_delayed(staying):
            surplus.process.terminate()
            wait_for("the wait", lambda: WAITING in surplus.log())
            for server in staying[2:]:
                server.kill()  # A stalled disk would delay the exit.
            assert seconds_to_terminate([*staying[:2], surplus]) < LIMIT_S / 3


@pytest.mark.deep
@pytest.mark.parametrize("surplus_count", [0, 3])
def test_a_site_that_is_shut_down_as_a_whole_does_not_wait(surplus_count):
    with Site(3, GROUP) as site:
        launch(site, surplus_count)
        assert seconds_to_terminate(site.servers) < LIMIT_S / 6


@pytest.mark.deep
def test_a_server_that_may_stay_does_not_wait_long_for_a_frozen_leader():
    with Site(3, REPLACEABLE | {"performance": {"raft_multiplier": 10}}) as site:
        leader = site.wait_leader()
        leader.pause()
        assert seconds_to_terminate(site.others(leader)[:1]) < LIMIT_S / 6
        leader.resume()


@pytest.mark.deep
def test_a_new_group_keeps_the_site_on_slow_disks():
    """The handover, the leader's probe and each removal need syncs, which take 1.2 s each. Three
    old servers that stopped as voters would leave the new ones without a majority."""
    with Site(3, GROUP, prepare=preload_disk) as site:
        with setting_up():
            old = list(site.servers)
            new = launch(site, 3)
            site.settle()
            make_leader(old[0])
        with local_client(new[0]), local_client(old[0]), local_client(old[1]) as rounds:
            for server in site.servers:
                set_disk(server, "delay 1200")
            new[0].store("key", "value")
            start = time.monotonic()
            terminate(old)
            for server in new:
                set_disk(server, None)
        assert rounds[-1] > start
        assert all(REMOVED in server.log() for server in old)
        wait_exact_voters(new)
        new[0].store("later", "value")


@pytest.mark.deep
def test_a_new_group_keeps_the_site_after_a_slow_election():
    """The old leader's host fails at the signal, and the election alone takes about 5 s."""
    with Site(3, REPLACEABLE | {"performance": {"raft_multiplier": 5}}) as site:
        with setting_up():
            dead, *stopping = site.servers
            new = launch(site, 3)
            site.settle()
            make_leader(dead)
        dead.pause()  # Like a host without power, it closes no connections.
        terminate(stopping)
        dead.kill()
        wait_exact_voters([dead, *new])
        new[0].store("later", "value")


@pytest.mark.deep
def test_a_primary_keeps_its_lock_while_its_server_waits():
    """The wait is longer than Patroni's ttl of 20 s."""
    with site_with_a_surplus_server() as (staying, surplus):
        with setting_up():
            cluster = PatroniCluster(surplus.site, [surplus], staying[:2], pgbouncer=False)
            cluster.start()
            primary = cluster.wait_primary()

        def cycles():
            return primary.log().count("the leader with the lock")

        wait_for("the first cycle", cycles)
        with removal_delayed(staying):
            known, enough = len(primary.log()), cycles() + 13
            surplus.process.terminate()
            wait_for("Patroni's cycles", lambda: cycles() >= enough, 50)
            assert "ERROR" not in primary.log()[known:]
            assert "demot" not in primary.log().lower()
            assert primary.is_primary()
            assert cluster.resolve(server=surplus) == [primary.address]
        surplus.process.wait_exit(1)
        wait_exact_voters(staying)
