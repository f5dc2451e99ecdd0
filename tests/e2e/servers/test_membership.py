"""Tests membership changes under load: servers join, leave, die and are replaced, and leadership is
transferred. Also tests recovery with peers.json after three of five servers are lost. No
acknowledged write may be lost, and reads must stay linearizable."""
import concurrent.futures
import json
import os
import shutil
import signal
import threading

import pytest

from harness import PATIENT, SERVER_PORT, Site, wait_for
from harness.topics.raft import raft_stat
from harness.waiting import timed
from linearizable import check
from workloads import (
    GROWING,
    Client,
    Writer,
    acknowledged,
    check_acknowledged,
    configuration,
    histories_of,
    stop_all,
    wait_voters,
    writes_never_fail,
)


def assert_linearizable(clients):
    histories = histories_of(clients)
    assert sum(len(operations) for operations in histories.values()) > 100
    for key, operations in histories.items():
        assert check(operations) is not False, "%s: %r" % (key, operations)


def test_servers_come_and_go_under_load():
    with Site(3, GROWING) as cluster:
        ending = threading.Event()
        clients = [Client(cluster, number, ending) for number in range(3)]
        writers = [Writer(cluster, "w%d" % number) for number in range(2)]
        for thread in clients + writers:
            thread.start()
        for _ in range(2):
            cluster.add_server().start()
        wait_voters(cluster, cluster.servers)

        leader = cluster.wait_leader()
        left = cluster.others(leader)[0]
        left.leave()
        staying = cluster.others(left)
        wait_voters(cluster, staying)

        lost = next(server for server in staying if server is not leader)
        old_id = lost.node_id()
        lost.replace()
        wait_for("the new one's id", lambda: lost.node_id() not in ("", old_id), 60)
        new_id = lost.node_id()
        wait_voters(cluster, staying)
        wait_for(
            "only the new id",
            lambda: {one["ID"] for one in configuration(cluster).values()}
            == {server.node_id() for server in staying},
        )
        assert new_id in {one["ID"] for one in configuration(cluster).values()}

        leader = cluster.wait_leader()
        leader.leave()
        staying.remove(leader)
        cluster.wait_leader()
        wait_voters(cluster, staying)

        left.start()  # It rejoins with its old data.
        wait_voters(cluster, staying + [left])
        stop_all(clients + writers)
        cluster.wait_leader()
        assert_linearizable(clients)
        for server in cluster.live():
            check_acknowledged(server, writers)
        cluster.wait_equal()


def test_a_dead_server_is_removed_and_causes_no_disruption_when_it_returns():
    with Site(4, GROWING | PATIENT) as cluster:
        leader = cluster.wait_leader()
        dead = cluster.others(leader)[0]
        others = cluster.others(dead)
        dead.kill()
        wait_voters(cluster, others)
        wait_for(
            "its node out of the catalog",
            lambda: leader.get_json("/v1/catalog/node/" + dead.name) is None,
        )
        term = raft_stat(leader, "term")
        dead.start()
        wait_voters(cluster, cluster.servers)
        cluster.wait_members()
        assert cluster.wait_leader() is leader
        assert raft_stat(leader, "term") == term
        wait_for(
            "a healthy state", lambda: leader.get_json("/v1/operator/autopilot/state")["Healthy"]
        )
        wait_for("health", lambda: leader.get_json("/v1/operator/autopilot/health")["Healthy"], 60)


def test_leadership_is_handed_over_under_load():
    with Site(3, GROWING | PATIENT) as cluster:
        with writes_never_fail(cluster.servers) as wait_writes:
            for iteration in range(6):
                leader = cluster.wait_leader()
                others = cluster.others(leader)
                target = others[iteration % 2]
                contacted = cluster.servers[iteration % 3]
                status, _, body = contacted.request(
                    "POST", "/v1/operator/raft/transfer-leader?id=" + target.node_id()
                )
                assert (status, body.strip()) == (200, b'{"Success":true}')
                assert cluster.wait_leader() is target
                wait_writes(10)
        status, _, body = cluster.servers[0].request(
            "PUT", "/v1/operator/raft/transfer-leader?id=nobody"
        )
        assert (status, body) == (500, b'id "nobody" was not found in the Raft configuration')


def test_two_of_five_servers_recover_with_peers_json():
    with Site(5, GROWING) as cluster:
        writers = [Writer(cluster, "w%d" % number) for number in range(2)]
        for writer in writers:
            writer.start()
        wait_for("writes", lambda: acknowledged(writers) > 50, 60)
        lost, left = cluster.servers[:3], cluster.servers[3:]
        stop_all(writers)
        # Let all servers catch up, because entries that only the lost servers have cannot be
        # recovered.
        cluster.wait_equal()
        for server in lost:
            server.kill()
            shutil.rmtree(server.data_dir)
        for server in left:
            server.kill()
        peers = [
            {
                "id": server.node_id(),
                "address": "%s:%d" % (server.address, SERVER_PORT),
                "non_voter": False,
            }
            for server in left
        ]
        for server in left:
            with open(
                os.path.join(server.data_dir, "raft", "peers.json"), "w", encoding="utf-8"
            ) as file:
                json.dump(peers, file)
            server.start()
        cluster.wait_leader()
        wait_voters(cluster, left)
        for server in left:
            assert not os.path.exists(os.path.join(server.data_dir, "raft", "peers.json"))
            check_acknowledged(server, writers)
        left[0].store("after", "1")
        # The recovered configuration is now in the log. It survives a restart, and other servers
        # can join again.
        for server in left:
            server.kill()
            server.start()
        cluster.wait_leader()
        lost[0].start()
        wait_voters(cluster, left + [lost[0]])
        cluster.wait_equal()


def test_an_invalid_peers_json_is_refused():
    with Site(1, GROWING) as cluster:
        server = cluster.servers[0]
        assert server.put("k", "v") is True
        path = os.path.join(server.data_dir, "raft", "peers.json")
        address = "%s:%d" % (server.address, SERVER_PORT)
        for peers, text in (
            ("[]", "list of 1 to"),
            ("{", "peers.json"),
            ('["%s"]' % address, '"id" of a server'),
            ('[{"id": "x", "address": "%s"}]' % address, '"id" of a server'),
            (
                '[{"id": "11111111-1111-1111-1111-111111111111", "address": "%s"}]' % address,
                "does not list this server's own id",
            ),
        ):
            server.kill()
            with open(path, "w", encoding="utf-8") as file:
                file.write(peers)
            server.start()
            server.process.wait_exit(1)
            assert text in server.log().rpartition("---- started")[2]
            assert os.path.exists(path)
        os.remove(path)
        server.start()
        cluster.wait_leader()
        assert server.get_json("/v1/kv/k")[0]["Value"] == "dg=="


@pytest.mark.deep
def test_a_server_that_is_reverted_to_an_older_disk_catches_up(tmp_path):
    """The leader stays, and so remembers that this server has stored more."""
    with Site(3, GROWING | PATIENT) as cluster:
        leader = cluster.wait_leader()
        reverted, other = cluster.others(leader)
        wait_voters(cluster, cluster.servers)
        reverted.kill()
        shutil.copytree(reverted.data_dir, tmp_path / "disk")
        reverted.start()
        for number in range(20):
            leader.store("key/%d" % number, "v")
        cluster.wait_equal()
        reverted.kill()
        shutil.rmtree(reverted.data_dir)
        shutil.copytree(tmp_path / "disk", reverted.data_dir)
        reverted.start()
        wait_for(
            "its own data",
            lambda: "the state is rebuilt" in reverted.log().rpartition("---- started")[2],
        )
        wait_voters(cluster, cluster.servers)
        other.kill()
        leader.store("key/last", "v")
        assert len(reverted.get_json("/v1/kv/key/?keys")) == 21


@pytest.mark.deep
def test_a_running_server_is_added_back_after_its_removal():
    with Site(3, GROWING | PATIENT) as cluster:
        leader = cluster.wait_leader()
        running = cluster.others(leader)[0]
        for command in (
            ["operator", "raft", "remove-peer", "-id", running.node_id()],
            ["force-leave", running.name],
        ):
            wait_voters(cluster, cluster.servers)
            assert leader.cli(*command).returncode == 0
            wait_voters(cluster, cluster.servers)
            cluster.wait_members()


def test_no_command_removes_a_server_that_the_majority_needs():
    """The third server has only just frozen, so gossip and autopilot still take it for healthy.
    `site_sim --fault removal` tests other faults."""
    with Site(3, PATIENT) as site, concurrent.futures.ThreadPoolExecutor() as pool:
        wait_voters(site, site.servers)
        leader = site.wait_leader()
        follower, frozen = site.others(leader)
        remove = ["operator", "raft", "remove-peer"]
        frozen.pause()
        for running in [
            pool.submit(leader.cli, "leave"),
            pool.submit(follower.cli, "leave"),
            pool.submit(leader.cli, *remove, "-address=%s:%d" % (follower.address, SERVER_PORT)),
            pool.submit(follower.cli, *remove, "-id=" + leader.node_id()),
        ]:
            done = running.result()
            assert done.returncode == 1 and "no healthy majority" in done.stderr
            assert frozen.name in done.stderr
        assert follower.put("k", "v") and leader.put("k", "v")
        assert len(leader.get_json("/v1/status/peers")) == 3

        follower.cli(*remove, "-id=" + frozen.node_id(), check=True)
        frozen.kill()
        leader.leave()
        follower.store("k", "alone")
        follower.leave()


@pytest.mark.deep
def test_all_servers_can_leave_at_once():
    with Site(3, PATIENT) as site, concurrent.futures.ThreadPoolExecutor() as pool:
        wait_voters(site, site.servers)
        list(pool.map(lambda server: server.leave(), site.servers))


@pytest.mark.deep
def test_a_server_without_a_leader_leaves_only_if_the_others_have_one():
    with Site(3, {"performance": {"raft_multiplier": 2}}) as site:
        wait_voters(site, site.servers)
        leader = site.wait_leader()
        follower, removed = site.others(leader)
        leader.cli("operator", "raft", "remove-peer", "-id=" + removed.node_id(), check=True)
        removed.leave()

        leader.kill()
        assert "has not left the site" in follower.cli("leave").stderr
        leader.start()
        follower.store("k", "v")


LEAVING = {"leave_on_terminate": True, "skip_leave_on_interrupt": False}


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_two_servers_are_enough_after_a_shutdown(number):
    """Regression test: all servers got the signal at once, and left until one voter remained."""
    with Site(3, LEAVING | {"autopilot": {"cleanup_dead_servers": False}}) as site:
        for server in site.servers:
            assert "skip_leave_on_interrupt = false has no effect on a server" in server.log()
            server.process.expect_exit(1)
            server.process.send_signal(number)
        for server in site.servers:
            server.process.wait_exit(1)
            assert "Gracefully shutting down" not in server.log()
        for absent in site.servers:
            others = site.others(absent)
            for server in others:
                server.start()
            wait_for("a leader without " + absent.name, lambda: others[0].put("key", "x"), 60)
            wait_voters(site, site.servers)
            for server in others:
                server.kill()


def test_an_only_server_does_not_wait_because_retry_join_lists_a_client_agent():
    """The wait for other servers would take 6 s in every start. A busy machine can delay a start
    too, so one fast start is enough."""
    with Site(1, {"performance": {"raft_multiplier": 5}}) as site:
        server = site.servers[0]
        server.extra = {"retry_join": [server.address, site.start_agent().address]}

        def restart_and_write():
            server.start()
            server.store("key", "value")

        def starts_without_the_wait():
            server.stop()
            return timed(restart_and_write)[1] < 6

        wait_for("a start without the wait", starts_without_the_wait, 90)


def test_peers_json_is_refused_by_a_server_without_a_log():
    with Site(1) as cluster:
        server = cluster.servers[0]
        server.kill()
        for name in ("raft", "snapshots"):
            shutil.rmtree(os.path.join(server.data_dir, name), ignore_errors=True)
        os.mkdir(os.path.join(server.data_dir, "raft"))
        peer = {"id": server.node_id(), "address": "%s:%d" % (server.address, SERVER_PORT)}
        with open(os.path.join(server.data_dir, "raft/peers.json"), "w", encoding="utf-8") as file:
            json.dump([peer], file)
        server.start()
        server.process.wait_exit(1)
        assert "peers.json" in server.log().rpartition("---- started")[2]
