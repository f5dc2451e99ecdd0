"""Tests what a site does after a server's disk has been reverted to a snapshot."""
import base64
import json
import os
import pathlib
import re
import shutil
import struct

import pytest

from harness import BINARY, SERVER_PORT, Site, setting_up, wait_for
from harness.process import run_program
from harness.sources import ROOT
from harness.topics.doctor import findings, finds
from harness.topics.raft import leads, raft_stat, voters
from harness.topics.reverts import (
    TERM_SKIP_MAX,
    acquire,
    copy_disk,
    elect_without,
    grant_and_revert,
    holder,
    lead_in_a_late_term,
    revert_disk,
    start_other_history,
    start_together,
    wait_holder,
)

QUICK_PROMOTION = {"autopilot": {"cleanup_dead_servers": False, "server_stabilization_time": "1s"}}
# A busy machine must not use up the time for which a starting server prefers a better log.
LONG_WAIT = {"performance": {"raft_multiplier": 3}}


def status(server):
    return server.cli("status").stdout


def write_peers(server, voting):
    peers = [
        {"id": one.node_id(), "address": "%s:%d" % (one.address, SERVER_PORT)} for one in voting
    ]
    pathlib.Path(server.data_dir, "raft", "peers.json").write_text(json.dumps(peers))


def compare_old_keys(server, directory):
    """Follows the manual's steps for finding the lost writes, and returns their output."""
    for name in ("raft", "snapshots"):
        shutil.copytree(pathlib.Path(server.data_dir, name, "damaged"), directory / name)
    for name in ("format", "node-id"):
        shutil.copy(pathlib.Path(server.data_dir, name), directory)
    (directory / "proconsul").symlink_to(BINARY)
    script = pathlib.Path(ROOT, "docs/how-to/lost-keys.sh").read_text()
    script = script.replace("runuser -u consul -- ", "")  # This machine has no such user.
    env = {
        "PATH": "%s:%s" % (directory, os.environ["PATH"]),
        "CONSUL_HTTP_ADDR": "%s:%d" % server.endpoint(),
    }
    return run_program(["sh", "-c", script], cwd=directory, env=env).stdout


@pytest.mark.deep
def test_the_lock_survives_while_the_intact_server_is_reachable():
    """The reverted server starts together with one that missed the lock. These two are a majority,
    but give way to the server that has it."""
    with Site(3, LONG_WAIT) as site:
        behind = site.others(site.wait_leader())[0]
        _, intact = grant_and_revert(site, behind)

        start_together(site, intact)

        assert wait_holder(behind) == "db-1"


@pytest.mark.deep
@pytest.mark.parametrize("writes", [0, 300])
def test_a_server_that_has_lost_writes_keeps_its_files_and_follows_the_majority(writes, tmp_path):
    """The only server with the lock is cut off, so the others elect a leader without it. They would
    use the same term again, and with many writes their log is also the shorter one."""
    with Site(3, QUICK_PROMOTION, namespaces=True) as site:
        behind = site.wait_leader()
        _, intact = grant_and_revert(site, behind, writes)
        term = raft_stat(intact, "term")
        leader = elect_without(site, intact)
        assert raft_stat(leader, "term") != term
        assert acquire(leader, "db-2")

        site.heal()

        def replaced():
            assert holder(intact) == "db-2"
            return "replaced the contradicted files" in intact.log()

        wait_for("the new files", replaced)
        wait_for("its vote", lambda: intact.leader() and len(voters(leader)) == 3)
        site.wait_equal()
        assert {wait_holder(server) for server in site.servers} == {"db-2"}
        for server in site.servers:
            found = finds(server, "writes-lost", exactly=False)
            assert intact.name in found["writes-lost"]["Summary"]
            assert "disk-damage" not in found
        assert "Acknowledged writes were lost" in status(leader)

        assert "at least up to index" in pathlib.Path(intact.data_dir, "lost-writes").read_text()
        lost = base64.b64encode(b"db-1").decode()
        assert re.search('^<.*"%s"' % lost, compare_old_keys(intact, tmp_path), re.M)
        intact.stop()
        intact.start()
        finds(intact, "writes-lost", exactly=False)


@pytest.mark.deep
@pytest.mark.parametrize("multipliers", [(6, 6), (6, 6, 6), (1, 1, 10)], ids=str)
def test_a_majority_replaces_a_leader_that_contradicts_it(multipliers):
    """The intact servers have the latest term and the longest log, so one wins the first election
    after their return. The others once rejected its entries but accepted its heartbeats, and no
    write succeeded again. They also elected an intact server again after each such term."""
    count = 2 * len(multipliers) - 1
    with Site(count, QUICK_PROMOTION, namespaces=True) as site:
        with setting_up():
            wait_for("all voters", lambda: len(voters(site.wait_leader())) == count)
            servers = sorted(site.servers, key=leads)
            intact, majority = servers[: count // 2], servers[count // 2 :]
            reverted = majority[0]
            for server in servers:
                server.kill()
            copy = reverted.data_dir + ".copy"
            shutil.copytree(reverted.data_dir, copy)
            # A recovery skips more terms than the election after the revert can.
            for server in (reverted, *intact):
                write_peers(server, site.servers)
                server.start()
            wait_holder(intact[0])
            for number in range(200):
                intact[0].store("other", str(number))
            revert_disk(reverted, copy)
            for server in intact:
                server.host.cut()
            # Their longer timeouts let the intact servers campaign first, also after one has
            # stepped down.
            for server, multiplier in zip(majority, multipliers):
                server.extra |= {"performance": {"raft_multiplier": multiplier}}
                server.start()
            wait_holder(reverted)
            assert acquire(reverted, "db-2")

        site.heal()

        for server in intact:
            wait_for("the new files", lambda: "replaced the contradicted files" in server.log(), 90)
        assert {wait_holder(server) for server in site.servers} == {"db-2"}
        intact[0].store("written", "again")


def wait_given_way(site, server):
    """Waits until `server` has replaced its files, and every server reports the lost writes."""
    wait_for("the new files", lambda: "replaced the contradicted files" in server.log(), 90)
    for one in site.servers:
        assert server.name in finds(one, "writes-lost", exactly=False)["writes-lost"]["Summary"]


@pytest.mark.deep
@pytest.mark.parametrize("restarts", [False, True])
def test_a_majority_keeps_its_writes_when_a_former_leader_returns_in_a_later_term(restarts):
    """The leader is suspended, and the others start a second history after a revert. The leader's
    next heartbeat tells the reverted server that it has lost entries. That server once stopped
    voting permanently, although it then rejected the leader. A restart of all three let the former
    leader overwrite the majority's writes, and nothing reported that."""
    with Site(3, QUICK_PROMOTION) as site:
        intact, reverted, behind = site.servers
        copy = lead_in_a_late_term(site, intact, reverted, behind)
        wait_for("its saved commit", lambda: has_saved_term(intact))
        intact.pause()
        revert_disk(reverted, copy)
        start_other_history(reverted, behind)

        if restarts:
            wait_for("the saved commits", lambda: all(map(has_saved_term, (reverted, behind))))
            for server in site.servers:
                server.kill()
            for server in site.servers:
                server.start()
        else:
            intact.resume()

        wait_given_way(site, intact)
        behind.store("after", "the return")
        site.wait_equal()
        assert intact.request("GET", "/v1/kv/other?stale&raw")[2] == b"history"


def has_saved_term(server):
    """Returns whether the server has saved a committed entry of its current term."""
    saved = pathlib.Path(server.data_dir, "committed")
    return saved.exists() and struct.unpack("<QQ", saved.read_bytes())[1] == raft_stat(
        server, "term"
    )


@pytest.mark.deep
def test_lost_writes_are_reported_by_a_server_that_was_stopped_meanwhile():
    """The lost writes belong to a term that both histories have."""
    with Site(3, QUICK_PROMOTION) as site:
        behind = site.others(site.wait_leader())[0]
        reverted, intact = grant_and_revert(site, behind)
        intact.stop()
        start_other_history(reverted, behind)

        intact.start()

        wait_given_way(site, intact)


def grow_and_revert(site):
    """Adds two servers to a site of one and grants the lock. Then reverts the first server to the
    time when it was alone, and leaves it stopped."""
    with setting_up():
        founder = site.servers[0]
        copy = copy_disk(founder)
        for _ in range(2):
            site.add_server({"bootstrap_expect": None}).start()
        wait_for("three voters", lambda: len(voters(founder)) == 3)
        wait_for("the lock", lambda: acquire(founder, "db-1"))
        revert_disk(founder, copy)
        wait_for("a new leader", lambda: holder(site.servers[1]) == "db-1")
    return founder


@pytest.mark.deep
@pytest.mark.parametrize("through_an_agent", [False, True])
def test_a_reverted_founder_that_knows_of_other_servers_waits_and_catches_up(through_an_agent):
    with Site(1, QUICK_PROMOTION | LONG_WAIT) as site:
        founder = grow_and_revert(site)
        if through_an_agent:
            founder.extra = {"retry_join": [founder.address, site.start_agent().address]}

        founder.start()

        assert not acquire(founder, "db-2")
        site.wait_equal()
        assert "election won" not in founder.log().rpartition("---- started")[2]


@pytest.mark.deep
def test_a_reverted_founder_stops_serving_when_it_hears_of_its_sites_leader():
    """Nothing tells the server of the others before it has elected itself. No majority of its own
    voters can outvote it, so it keeps its files and rejects their leader."""
    with Site(1, QUICK_PROMOTION) as site:
        founder = grow_and_revert(site)
        founder.extra = {"retry_join": []}
        for server in site.others(founder):
            server.pause()
        founder.start()
        wait_for("its own election", lambda: leads(founder))

        for server in site.others(founder):
            server.resume()

        wait_for("the end of its leadership", lambda: not leads(founder))
        assert not acquire(founder, "db-2")
        assert wait_holder(founder) == "db-1"
        for server in site.others(founder):
            found = finds(server, "log-conflict no-tolerance", exactly=False)
            assert founder.name in found["log-conflict"]["Summary"]
            assert "No further server may fail" in status(server)
        assert not pathlib.Path(founder.data_dir, "raft", "damaged").exists()


@pytest.mark.parametrize("removed_first", [True, False])
def test_a_server_that_is_recovered_alone_keeps_leading_when_the_lost_servers_return(removed_first):
    """They elect a leader and change their configuration, which makes it look like a later one.
    While they still count the survivor, they must not learn its term."""
    with Site(3, QUICK_PROMOTION) as site:
        survivor, *lost = site.servers
        survivor.kill()
        for number in range(40):
            lost[0].store("written", str(number))
        path = "/v1/operator/raft/peer?id=" + survivor.node_id()

        def remove():
            wait_for("the removal", lambda: lost[0].request("DELETE", path)[0] == 200)

        if removed_first:
            remove()
        write_peers(survivor, [survivor])

        survivor.start()

        wait_for("its election", lambda: leads(survivor))
        wait_for("contact", lambda: "has a leader of its own" in survivor.log())
        if not removed_first:
            remove()
        assert acquire(survivor, "db-1")
        assert raft_stat(lost[0], "term") < raft_stat(survivor, "term") - TERM_SKIP_MAX
        assert leads(survivor)
        assert "writes-lost" not in findings(survivor)
