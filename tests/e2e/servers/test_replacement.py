"""Tests that a server with leave_on_terminate leaves exactly if it is surplus, and the readiness
check for replacements (docs/how-to/cloud.md)."""
import os
import pathlib
import random
import signal

import pytest
import yaml

from harness import BINARY, ROOT, Site, blocks, run_program, wait_for
from harness.topics.raft import voters
from harness.topics.releases import recent_log
from harness.topics.replacement import (
    REPLACEABLE,
    launch,
    make_leader,
    terminate,
    wait_exact_voters,
)
from workloads import Writer, check_acknowledged, stop_all

NO_SIZE = {"bootstrap_expect": None}


def set_min_quorum(server, count):
    command = ["operator", "autopilot", "set-config", "-min-quorum=%d" % count]
    wait_for("MinQuorum", lambda: server.cli(*command).returncode == 0)


@pytest.mark.parametrize(
    "size, pause", [(3, 0), (1, 0), pytest.param(3, 2, marks=pytest.mark.deep)]
)
def test_a_new_group_keeps_the_site(size, pause):
    with Site(size, REPLACEABLE) as site:
        old = list(site.servers)
        old[0].store("key", "value")
        new = launch(site, size)
        terminate(old, pause)
        wait_exact_voters(new)
        new[0].store("later", "value")
        assert new[0].get_json("/v1/kv/key")


def test_simultaneous_signals_do_not_pass_the_limit():
    """The two new servers keep a majority only if exactly two old ones leave."""
    with Site(3, REPLACEABLE) as site:
        old = list(site.servers)
        new = launch(site, 2)
        terminate(old)
        new[0].store("key", "value")
        assert len(voters(new[0])) == 3


def test_the_intended_size_must_be_known_and_three_voters_remain():
    with Site(0, REPLACEABLE | NO_SIZE) as site:
        (first,) = launch(site, 1, {"bootstrap": True})
        second, third, fourth = launch(site, 3)
        for min_quorum, reason in ((0, "-min-quorum=N"), (4, "no surplus voter")):
            set_min_quorum(first, min_quorum)
            terminate([fourth])
            assert reason in recent_log(fourth)
            assert len(wait_for("the voters", lambda: voters(first))) == 4
            fourth.start()
            fourth.store("key", "value")
        set_min_quorum(first, 1)
        terminate([fourth])
        terminate([third])
        wait_exact_voters([third, second, first])


@pytest.mark.deep
@pytest.mark.parametrize(
    "size, frozen_count, stops_leader", [(1, 1, True), (3, 2, True), (3, 2, False)]
)
def test_a_server_stays_if_the_others_have_just_frozen(size, frozen_count, stops_leader):
    """The leader has not noticed the fault yet, and the frozen servers have its whole log."""
    with Site(size, REPLACEABLE | {"performance": {"raft_multiplier": 5}}) as site:
        launch(site, 1)
        site.settle()
        stopping = site.wait_leader()
        followers = site.others(stopping)
        if not stops_leader:
            stopping = followers.pop()
        for server in followers[:frozen_count]:
            server.pause()
        terminate([stopping])
        assert "stopping without a confirmed removal" in stopping.log()
        for server in followers[:frozen_count]:
            server.resume()
        stopping.start()
        stopping.store("key", "value")
        assert not any("removing a surplus voter" in server.log() for server in site.servers)


@pytest.mark.deep
def test_a_server_that_has_just_restarted_waits_for_the_leader():
    with Site(1, REPLACEABLE | {"performance": {"raft_multiplier": 5}}) as site:
        launch(site, 3)
        *staying, surplus = site.servers
        make_leader(staying[0])
        surplus.kill()
        surplus.start()
        terminate([surplus])
        wait_exact_voters(staying)


@pytest.mark.deep
def test_servers_leave_although_the_leader_dies_at_their_signal():
    with Site(3, REPLACEABLE) as site:
        dead, *stopping = site.servers
        new = launch(site, 3)
        make_leader(dead)
        dead.kill()
        terminate(stopping)
        wait_exact_voters([dead, *new])


@pytest.mark.deep
def test_a_removed_server_may_return_and_is_otherwise_cleaned_up():
    with Site(3, REPLACEABLE | {"autopilot": None}) as site:
        staying = list(site.servers)
        (surplus,) = launch(site, 1)
        site.settle()
        session = surplus.create_session(Checks=[])
        for number, count in ((signal.SIGINT, 4), (signal.SIGTERM, 3)):
            surplus.process.expect_exit(1)
            surplus.process.send_signal(number)
            surplus.process.wait_exit(1)
            assert len(voters(staying[0])) == count
            surplus.start()
            wait_exact_voters(site.servers)
            assert surplus.get_json("/v1/session/info/" + session)
        terminate([surplus])
        wait_for("the cleanup", lambda: len(staying[0].get_json("/v1/catalog/nodes")) == 3, 120)
        assert surplus.name in staying[0].cli("members", "-status=left").stdout
        assert not any("belongs to another cluster" in server.log() for server in staying)


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(3))
def test_random_replacements_and_a_shutdown_keep_the_intended_voters(seed):
    chance = random.Random(seed)
    size = (3, 3, 5)[seed]
    with Site(size, REPLACEABLE) as site:
        writer = Writer(site, "writer")
        writer.start()
        for _ in range(4):
            count = chance.randint(1, 3)
            launch(site, count)
            terminate(chance.sample(site.live(), count), chance.choice((0, 0.01, 0.1, 0.3)))
            wait_exact_voters(site.live())
        stop_all([writer])

        launch(site, 2)
        servers = chance.sample(site.live(), size + 2)
        terminate(servers, chance.choice((0, 0.3)))
        logs = "".join(server.log() for server in servers)
        kept = [one for one in servers if "that is stopping: name=%s " % one.name not in logs]
        assert len(kept) >= size
        for server in kept:
            server.start()
        wait_exact_voters(kept)
        check_acknowledged(kept[0], [writer])


@pytest.mark.deep
@pytest.mark.parametrize("size", [1, 3])
def test_no_primary_moves(size):
    """Replaces all servers one by one, as a group at once, and as a group two seconds apart."""
    with Site(size, REPLACEABLE | {"performance": None}) as site:
        cluster = site.start_patroni(2)
        primary = cluster.wait_primary()
        timeline = primary.timeline()
        with cluster.writer() as writer:
            for count, pause in [(1, 0)] * size + [(size, 0), (size, 2)]:
                old = site.live()[:count]
                launch(site, count)
                terminate(old, pause)
                wait_exact_voters(site.live())
                cycles = primary.log().count("the leader with the lock")
                wait_for(
                    "Patroni", lambda: primary.log().count("the leader with the lock") > cycles
                )
                writer.wait_progress()
        writer.check(primary)
        assert cluster.primaries() == [primary] and primary.timeline() == timeline
        assert "demot" not in primary.log().lower()


def test_the_readiness_check_passes_only_for_a_voter():
    check = blocks("how-to/cloud.md")["ready"].strip()
    compose = pathlib.Path(ROOT, "server/package/compose-site/compose.yaml").read_text()
    assert "pro" + yaml.safe_load(compose)["x-server"]["healthcheck"]["test"] == check

    def is_ready(server, token, data_dir=None):
        script = check.replace("proconsul", BINARY).replace(
            "/consul/data", data_dir or server.data_dir
        )
        env = {"CONSUL_HTTP_ADDR": "%s:%d" % server.endpoint(), "CONSUL_HTTP_TOKEN": token}
        return run_program(["sh", "-c", script], env=os.environ | env).returncode == 0

    with Site(1, {"autopilot": {"server_stabilization_time": "1h"}}, acl=True) as site:
        old, new = site.servers[0], site.add_server()
        old.call("PUT", "/v1/acl/policy", {"Name": "ready", "Rules": 'operator = "read"'})
        token = old.call("PUT", "/v1/acl/token", {"Policies": [{"Name": "ready"}]})["SecretID"]
        identity = {"NodeIdentities": [{"NodeName": old.name, "Datacenter": "dc1"}]}
        assert is_ready(old, token)
        assert not is_ready(old, old.call("PUT", "/v1/acl/token", identity)["SecretID"])
        assert not is_ready(old, token, "/missing")

        new.start()
        wait_for(
            "a non-voter", lambda: new.name in new.cli("operator", "raft", "list-peers").stdout
        )
        assert not is_ready(new, token)
        old.cli("operator", "autopilot", "set-config", "-server-stabilization-time=1s", check=True)
        wait_for("the vote", lambda: is_ready(new, token))
