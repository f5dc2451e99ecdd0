"""Tests the upgrade and downgrade paths in docs/how-to/upgrade.md, with this version and an earlier
release in one cluster. The tests that take `release` show what docs/reference/stability.md promises
for every release in tests/stability/releases. Those that need a program with a lower level use
former()."""
import functools
import json
import pathlib
import re
import shutil
import time
import uuid

import dns.exception
import pytest

from harness import BINARY, SERVER_PORT, Site, wait_for
from harness.acl import grant, status
from harness.database import CREATE_TABLE
from harness.patroni import PatroniCluster
from harness.topics.patroni_api import Port
from harness.topics.patroni_records import MemberRecords, clusters, healthy
from harness.topics.raft import take_snapshot
from harness.topics.releases import (
    FORMER,
    NEW_LEVEL,
    OLD_LEVEL,
    STORED_LEVEL_MIN,
    data_format,
    each_release,
    former,
    program_of,
    recent_log,
    refusal,
    restart,
    wait_identical,
)
from harness.topics.storage import TEXT, flip_in_memory, store_encrypted

pytestmark = pytest.mark.deep

CALM = {"performance": {"raft_multiplier": 3, "rpc_hold_timeout": "25s"}}
# Autopilot takes a server for unhealthy if the heartbeats are as rare as with CALM.
AUTOPILOT = {"autopilot": {"cleanup_dead_servers": True, "server_stabilization_time": "1s"}}
STARTED = "SELECT pg_postmaster_start_time()"
SHORT_LOG = {
    "raft_snapshot_threshold": 20,
    "raft_snapshot_interval": "100ms",
    "raft_trailing_logs": 5,
}


def erase(server):
    """Deletes the log and the state of a stopped server. It keeps its node ID."""
    for name in ("raft", "snapshots", "state"):
        shutil.rmtree(pathlib.Path(server.data_dir, name), ignore_errors=True)


def level(server):
    return server.gauge("server.feature_level")


def move_leadership_from(cluster, server):
    wait_for(
        "another leader",
        lambda: cluster.wait_leader() is not server
        or server.request("POST", "/v1/operator/raft/transfer-leader") is None,
    )


def hand_over_to(cluster, server):
    """Returns whether `server` leads, and otherwise requests a transfer to it."""
    if cluster.wait_leader() is server:
        return True
    server.request("POST", "/v1/operator/raft/transfer-leader?id=" + server.node_id())
    return False


def wait_held(cluster, reason, held=FORMER.level):
    """Waits until the leader's latest reason for keeping the level `held` starts with `reason`."""
    prefix = "the cluster stays at feature level %d: " % held
    wait_for(
        reason,
        lambda: recent_log(cluster.wait_leader()).rpartition(prefix)[2].startswith(reason),
        90,
    )
    assert {data_format(server) for server in cluster.servers} == {held}


def wait_raised(servers):
    wait_for(
        "the new level",
        lambda: all(data_format(server) == level(server) == NEW_LEVEL for server in servers),
    )


def voters(server):
    return {
        each["Node"]
        for each in server.get_json("/v1/operator/raft/configuration")["Servers"]
        if each["Voter"]
    }


def accepts_unusual_writes(server):
    """Tries writes with optional fields, which both versions must be able to apply."""
    node = {"Node": "n", "Address": "192.0.2.1"}
    writes = (
        ("PUT", "txn", [{"KV": {"Verb": "set", "Key": "large"}}] * 65),
        ("POST", "query", {"Name": "q" + uuid.uuid4().hex, "Service": {"Service": "pg"}}),
        ("PUT", "catalog/register", {**node, "Locality": {"Zone": "a"}}),
        (
            "PUT",
            "catalog/register",
            {**node, "Check": {"Name": "c", "Type": "session", "Definition": {"SessionName": "s"}}},
        ),
    )
    return all(
        server.request(method, "/v1/" + path, body)[0] == 200 for method, path, body in writes
    )


def lock(server, key="leader"):
    session = server.create_session(Name="pg-a", TTL="600s", Checks=[])
    assert server.put(key, "me", "?acquire=" + session)
    return session


@each_release
def test_every_server_can_return_to_an_earlier_release_with_its_data(release):
    settings = dict(CALM)
    if release.level < NEW_LEVEL:  # A release with the same level needs no trial.
        settings["feature_level_max"] = release.level
    with Site(3, settings, binary=release.program()) as cluster:
        one, two, three = cluster.servers
        session = lock(one)

        def install(binary):
            for server in cluster.servers:
                if server is two:
                    server.kill()
                restart(server, binary, **(SHORT_LOG if server is one else {}))
                for each in cluster.servers:
                    wait_for("all kinds of write", lambda: accepts_unusual_writes(each), 60)
                    assert each.request("PUT", "/v1/session/renew/" + session)[0] == 200
                cluster.wait_equal()

        install(BINARY)
        assert store_encrypted(one, 1)  # A backup stores such data without compression.
        take_snapshot(one)
        backup = one.request("GET", "/v1/snapshot")[2]
        install(release.program())
        assert "loading the state" in recent_log(one)
        assert not any("differ" in server.log() for server in cluster.servers)
        assert three.request("PUT", "/v1/snapshot", backup)[0] == 200
        assert three.get_json("/v1/kv/leader")[0]["Session"] == session


def test_a_trial_period_allows_every_server_to_be_downgraded_with_its_data():
    with Site(3, CALM, binary=former()) as cluster:
        one, two, three = cluster.servers
        session = lock(one)

        def switch(server, binary, **settings):
            restart(server, binary, **settings)
            for each in cluster.servers:
                wait_for(
                    "the lock", lambda: each.get_json("/v1/kv/leader")[0]["Session"] == session
                )
                wait_for(
                    "a renewal",
                    lambda: each.request("PUT", "/v1/session/renew/" + session)[0] == 200,
                )
                wait_for("all kinds of write", lambda: accepts_unusual_writes(each), 60)

        switch(one, BINARY, feature_level_max=FORMER.level)
        switch(two, BINARY)
        switch(three, BINARY)
        wait_held(cluster, "server server-1 has feature_level_max set")
        backup = one.request("GET", "/v1/snapshot")[2]
        for server in reversed(cluster.servers):
            switch(server, former())
        cluster.wait_equal()

        for server in cluster.servers:
            switch(server, BINARY)
        wait_raised(cluster.servers)
        cluster.wait_equal()

        # The level never falls, and the older release now refuses the directory.
        switch(one, BINARY, feature_level_max=FORMER.level)
        assert level(one) == NEW_LEVEL and "which never falls" in recent_log(one)
        one.stop()
        assert "written by a later version" in refusal(one, former())
    with Site(1, binary=former()) as cluster:
        wait_for(
            "a restore", lambda: cluster.servers[0].request("PUT", "/v1/snapshot", backup)[0] == 200
        )
        assert cluster.servers[0].get_json("/v1/kv/leader")[0]["Session"] == session


@each_release
def test_a_rolling_upgrade_with_leader_changes_in_each_mixed_state_loses_no_write(release):
    """In each mixed state, every server is killed while it leads, and then all are restarted."""
    with Site(3, binary=release.program()) as cluster:
        session = lock(cluster.servers[0])
        written = set()

        def write():
            for server in cluster.live():
                key = "written/%d" % len(written)
                server.store(key, "value")
                written.add(key)

        def check():
            write()
            state = cluster.wait_equal()["/v1/kv/?recurse&stale"]
            assert written <= {entry["Key"] for entry in state}
            assert [entry["Session"] for entry in state if entry["Key"] == "leader"] == [session]

        for upgraded in cluster.servers[:2]:
            restart(upgraded, BINARY)
            for server in cluster.servers:
                wait_for("its leadership", functools.partial(hand_over_to, cluster, server))
                write()
                server.kill()
                write()
                server.start()
                check()
            for server in cluster.servers:
                server.kill()
            for server in cluster.servers:
                server.start()
            check()
        restart(cluster.servers[2], BINARY)
        wait_raised(cluster.servers)
        check()
        assert not any(re.search("rejected an|contradicts", one.log()) for one in cluster.servers)


def test_a_leader_of_this_version_raises_a_site_that_is_held_below_its_lowest_level():
    """Until then, the upgraded servers follow the old rules. One of them replays the whole log. No
    release after 1.3.0 can hold a site at that level."""
    held = {**CALM, "feature_level_max": STORED_LEVEL_MIN}
    with Site(3, held, binary=program_of("1.3.0")) as cluster:
        old = cluster.wait_leader()
        replaying, empty = cluster.others(old)
        write_history(old, "early")
        session = lock(old)
        empty.stop()
        erase(empty)
        for server in (empty, replaying):
            restart(server, BINARY)
            assert "feature_level_max = 8 counts as 10" in recent_log(server)
            write_history(server, "after-" + server.name)
            wait_identical(cluster.servers)
            backup = old.request("GET", "/v1/snapshot")[2]
            wait_for("a restore", lambda: server.request("PUT", "/v1/snapshot", backup)[0] == 200)
            wait_identical(cluster.servers)
        assert cluster.wait_leader() is old
        assert {level(one) for one in cluster.servers} == {STORED_LEVEL_MIN}

        wait_for("its leadership", lambda: hand_over_to(cluster, replaying))
        wait_for("the rise", lambda: {data_format(one) for one in cluster.servers} == {OLD_LEVEL})
        write_history(old, "late")
        restart(replaying, program_of("1.3.0"))
        wait_identical(cluster.servers)
        assert empty.get_json("/v1/kv/leader?stale")[0]["Session"] == session


@pytest.mark.parametrize("held", [8, 9])
def test_a_held_site_of_1_3_0_upgrades_and_goes_back_without_a_failover(held):
    with Site(3, {**CALM, "feature_level_max": held}, program_of("1.3.0"), namespaces=True) as site:
        cluster = PatroniCluster(site, [site.start_agent() for _ in range(2)], pgbouncer=False)
        for member in cluster.members:
            member.dcs_settings |= {"ttl": 30, "loop_wait": 2, "retry_timeout": 10}
            member.start()
        primary = wait_for("a healthy cluster", cluster.healthy, 180)
        primary.sql(CREATE_TABLE)
        assert {data_format(server) for server in site.servers} == {held}

        def tenure():
            """Changes if the lock moves, or if PostgreSQL restarts for a demotion."""
            (key,) = site.servers[0].get_json("/v1/kv/service/patroni/leader")
            return key["Session"], key["CreateIndex"], primary.sql(STARTED)

        before = tenure()
        for binary in (BINARY, program_of("1.3.0")):
            leader = site.wait_leader()
            for agent in [*site.others(leader), leader, *site.agents]:
                restart(agent, binary)
            wait_for("level 10", lambda: {data_format(one) for one in site.servers} == {10})
            assert wait_for("a healthy cluster", cluster.healthy, 60) is primary
            assert tenure() == before
            wait_identical(site.servers)


def test_all_writes_are_accepted_while_a_server_is_down():
    with Site(3, {**CALM, "primary_follows_lock": False}) as cluster:
        cluster.wait_leader().kill()
        cluster.wait_leader()
        for server in cluster.live():
            wait_for("all kinds of write", lambda: accepts_unusual_writes(server), 30)


def write_history(server, scope):
    """Leaves a former primary whose successor has come and gone. Only the rules of level 8 and
    later forget it."""
    old, new = MemberRecords(server, scope, 1, "primary"), MemberRecords(server, scope, 2)
    old.lead()
    old.expire()
    new.lead()
    old.name = "pg9"
    old.start("replica")
    old.expire()
    assert accepts_unusual_writes(server)


def has_former_primary(server, scope):
    return bool(clusters(server)["service/%s/leader" % scope]["FormerPrimaries"])


@pytest.mark.parametrize("first_level", [STORED_LEVEL_MIN, FORMER.level])
def test_all_servers_are_upgraded_at_once_and_an_earlier_backup_restores(first_level):
    with Site(3, {**CALM, "feature_level_max": first_level}, binary=former()) as cluster:
        one = cluster.servers[0]
        write_history(one, "early")
        session = lock(one)
        one.store("key", "saved")
        backup = one.request("GET", "/v1/snapshot")[2]
        cluster.extra = CALM
        for server in cluster.servers:
            server.kill()
        for server in cluster.servers:
            server.binary = BINARY
            server.start()
        wait_raised(cluster.servers)
        assert not has_former_primary(one, "early")

        one.store("key", "changed")
        assert one.request("PUT", "/v1/snapshot", backup)[0] == 200
        assert one.request("GET", "/v1/kv/key?raw")[2] == b"saved"
        assert one.get_json("/v1/kv/leader")[0]["Session"] == session
        wait_identical(cluster.servers)


@each_release
def test_a_backup_of_each_release_restores_on_empty_servers(release):
    paths = ("kv/app?recurse", "catalog/service/web", "query", "acl/policies", "acl/tokens")

    def contents(server):
        """Leaves out the indexes, which a restore adapts to the new log."""
        indexes = dict.fromkeys(("CreateIndex", "ModifyIndex", "RaftIndex"))
        return [[item | indexes for item in server.get_json("/v1/" + path)] for path in paths]

    with Site(1, acl=True, binary=release.program()) as cluster:
        server = cluster.servers[0]
        wait_for("the level", lambda: data_format(server) == release.level)
        primary, _ = healthy(server, "pg")
        server.store(primary.prefix + "/initialize", "7000000000000000001")
        assert accepts_unusual_writes(server)
        web = {"Node": "app", "Address": "192.0.2.2", "Service": {"Service": "web", "Port": 80}}
        server.call("PUT", "/v1/catalog/register", web)
        server.store("app/value", bytes(range(256)))
        session = lock(server, "app/lock")
        token = grant(server, 'key_prefix "app/" { policy = "read" }')
        saved, backup = contents(server), server.request("GET", "/v1/snapshot")[2]
        assert all(saved)

    with Site(3, CALM, acl=True) as cluster:
        wait_raised(cluster.servers)
        server = cluster.wait_leader()
        server.call("PUT", "/v1/snapshot", backup)
        assert contents(server) == saved
        assert server.get_json("/v1/session/info/" + session)
        assert status(server, "/v1/kv/app/value", token) == 200
        assert status(server, "/v1/kv/app/value", token, "PUT") == 403
        # A restored Patroni cluster keeps its settings, and waits for the operator.
        config = server.get_json("/v1/kv/%s/config?raw" % primary.prefix)
        assert config == {"loop_wait": 1, "pause": True}
        wait_identical(cluster.servers)


@pytest.mark.parametrize("old_count", [1, 2])
@each_release
def test_both_versions_found_a_site_together(release, old_count):
    cluster = Site(3, CALM)
    for server in cluster.servers[:old_count]:
        server.binary = release.program()
    with cluster:
        cluster.wait_members()
        wait_for("the level", lambda: {data_format(s) for s in cluster.servers} == {release.level})
        write_history(cluster.servers[-1], "pg")
        wait_identical(cluster.servers)


@each_release
def test_an_older_release_can_join_a_cluster_that_this_version_has_started(release):
    with Site(3, {**CALM, "feature_level_max": release.level}) as cluster:
        one, _, last = cluster.servers
        MemberRecords(one, "pg", 1, "primary").lead()
        assert accepts_unusual_writes(one)
        last.stop()
        erase(last)
        restart(last, release.program())
        cluster.wait_equal()


def remove(cluster, server, remover):
    """Removes a dead server through a follower, unless autopilot does that."""
    follower = cluster.others(cluster.wait_leader())[0]
    if remover.startswith("force-leave"):
        wait_for("the failure", lambda: "failed" in follower.cli("members").stdout, 60)
        assert follower.cli(*remover.split(), server.name).returncode == 0
    elif remover == "remove-peer":
        address = "-address=%s:%d" % (server.address, SERVER_PORT)
        assert follower.cli("operator", "raft", "remove-peer", address).returncode == 0
    wait_for("the removal", lambda: server.name not in voters(follower), 90)


@pytest.mark.parametrize(
    "remover", ["autopilot", "force-leave", "force-leave -prune", "remove-peer"]
)
def test_a_removed_server_that_returns_after_the_rise_keeps_its_data_until_its_upgrade(remover):
    size, extra = (4, AUTOPILOT) if remover == "autopilot" else (3, {})
    with Site(size, extra, binary=former()) as cluster:
        *others, last = cluster.servers

        def has_its_entry():
            segments = pathlib.Path(last.data_dir, "raft").iterdir()
            return any(b"written before" in segment.read_bytes() for segment in segments)

        for server in others:
            restart(server, BINARY)
        last.store("key", "written before")
        wait_for("the entry", has_its_entry)
        last.kill()
        if remover != "autopilot":
            wait_held(cluster, "server %s has not reported" % last.name)
        remove(cluster, last, remover)
        wait_raised(others)

        last.start()
        advice = r"server %s is too old for the cluster .*; upgrade it to \d" % last.name
        wait_for("the refusal", lambda: re.search(advice, recent_log(last)))
        last.stop()
        assert data_format(last) == FORMER.level and has_its_entry()

        restart(last, BINARY)
        wait_for("its vote", lambda: last.name in voters(others[0]), 90)
        wait_raised(cluster.servers)
        wait_identical(cluster.servers)


@each_release
def test_a_client_agent_can_be_upgraded_before_or_after_the_servers(release):
    with Site(1, CALM, binary=release.program()) as cluster:
        server, early, late = cluster.servers[0], cluster.start_agent(), cluster.start_agent()
        for name, address in (("a", "10.0.0.1"), ("b", "10.0.0.2")):
            service = {"ID": "pg/" + name, "Service": "pg", "Port": 5432, "Tags": ["master"]}
            node = {
                "Node": name,
                "Address": address,
                "Locality": {"Zone": name},
                "Service": service,
            }
            server.call("PUT", "/v1/catalog/register", node)
            session = server.create_session(Name="pg-" + name, Node=name, Checks=[])
            assert server.put(
                "service/pg/members/" + name,
                '{"conn_url": "postgres://%s:5432/postgres"}' % address,
                "?acquire=" + session,
            )
        assert server.put("service/pg/leader", "b", "?acquire=" + session)

        def named(agent, name):
            try:
                return agent.addresses(name + ".service.consul", 2)
            except dns.exception.Timeout:
                return None

        def check_agents(step):
            """Each agent registers a new service, which the other one must resolve."""
            for agent, other in ((early, late), (late, early)):
                name = "%s-%s" % (step, agent.name)
                registration = "PUT", "/v1/agent/service/register", {"Name": name}
                wait_for("the agent", lambda: agent.request(*registration)[0] == 200)
                wait_for("the new service", lambda: named(other, name) == [agent.address], 60)
                wait_for("the holder alone", lambda: named(agent, "master.pg") == ["10.0.0.2"], 60)

        restart(early, BINARY)
        check_agents("before")
        restart(server, BINARY)
        wait_raised([server])
        restart(late, release.program())  # The mirror must now be read from the upgraded server.
        check_agents("after")

        # The upgraded agent keeps what the old one saved, so the session that depends on its check
        # survives.
        late.call("PUT", "/v1/agent/service/register", {"Name": "web", "Check": {"TTL": "10m"}})
        assert late.request("PUT", "/v1/agent/check/pass/service:web")[0] == 200
        wait_for("the passing service", lambda: server.get_json("/v1/health/service/web?passing"))
        session = late.create_session(Checks=["service:web"])
        restart(late, BINARY)
        assert late.get_json("/v1/agent/checks")["service:web"]["Status"] == "passing"
        check_agents("last")
        assert late.request("PUT", "/v1/session/renew/" + session)[0] == 200


@each_release
def test_each_version_installs_the_snapshots_of_the_other(release):
    """A server that is down during its upgrade, or during that of the others, may need a snapshot
    to catch up."""
    with Site(3, {**CALM, **SHORT_LOG}, binary=release.program()) as cluster:
        first, second, last = cluster.servers
        session = lock(first)

        def return_late(server, binary):
            server.stop()
            others = cluster.others(server)
            taken = {each: each.log().count("snapshot taken") for each in others}

            def log_is_trimmed():
                for _ in range(20):
                    others[0].store("filler", "x" * 1000)
                return all(each.log().count("snapshot taken") >= taken[each] + 3 for each in others)

            wait_for("snapshots on the other servers", log_is_trimmed, 60)
            others[0].store("missed", server.name)
            restart(server, binary)
            assert "snapshot installed" in recent_log(server)
            assert server.request("GET", "/v1/kv/missed?stale&raw")[2] == server.name.encode()
            assert server.get_json("/v1/kv/leader?stale")[0]["Session"] == session

        return_late(first, BINARY)
        restart(second, BINARY)
        return_late(last, release.program())


def test_servers_that_rebuild_in_different_ways_have_the_same_hash():
    """One server loads a snapshot of the former release, and two replay the whole log. The damage
    at the end is repaired only if the hashes of the first two servers are equal."""
    often = {"raft_snapshot_interval": "100ms"}
    with Site(3, {**CALM, **often}, binary=former()) as cluster:
        first, second, last = cluster.servers
        restart(first, former(), raft_snapshot_threshold=20)
        MemberRecords(first, "pg", 1, "primary").lead()
        assert accepts_unusual_writes(first)
        first.store("key", TEXT)
        take_snapshot(first)
        for server in cluster.servers:
            restart(server, BINARY)
        wait_raised(cluster.servers)
        assert "loading the state" in recent_log(first) and "loading the state" not in second.log()
        assert "differ" not in last.log()
        flip_in_memory(last)
        wait_for("the repair", lambda: "snapshot installed" in recent_log(last), 60)
        assert not re.search("differ|malformed", first.log() + second.log())


def test_early_failover_of_version_1_3_ends_under_a_later_leader_and_its_ban_holds():
    old_program = program_of("1.3.0")
    config = {"synchronous_mode": True, "proconsul": {"early_failover": 3}}
    rows = {"replication": [{"application_name": "b", "sync_state": "sync"}]}

    def expect(server, state):
        wait_for(state, lambda: clusters(server)[key]["EarlyFailover"]["State"] == state, 60)

    def lead(server):
        wait_for("the leadership", lambda: hand_over_to(cluster, server), 60)

    def probes_end():
        seen = postgres.connections + api.connections
        time.sleep(2)  # Each prober connects once a second.
        return postgres.connections + api.connections == seen

    with Site(3, CALM, binary=old_program) as cluster:
        new, old, other = cluster.servers
        agents, key = [cluster.start_agent(), cluster.start_agent()], "service/pg/leader"
        postgres, api = Port(agents[0].address), Port(agents[0].address, lambda _: (200, rows))
        for agent, name, role in zip(agents, "ab", ("primary", "replica")):
            session = agent.create_session(Name="pg-" + name, TTL="600s", Checks=[])
            service = {"Name": "pg", "ID": "pg/" + name, "Tags": [role], "Port": postgres.number}
            agent.call("PUT", "/v1/agent/service/register", service | {"Address": agent.address})
            member = {"role": role, "state": "running", "version": "4.0.6"}
            member["conn_url"] = "postgres://%s:%d/db" % (agent.address, postgres.number)
            member["api_url"] = "http://%s:%d/patroni" % (agent.address, api.number)
            assert agent.put(
                "service/pg/members/" + name, json.dumps(member), "?acquire=" + session
            )
            assert role == "replica" or agent.put(key, name, "?acquire=" + session)
        old.put("service/pg/sync", '{"leader":"a","sync_standby":"b"}')
        old.put("service/pg/config", json.dumps(config))
        expect(old, "armed")

        restart(new, BINARY, allow_early_failover=False)
        lead(old)
        expect(old, "forbidden")
        expect(new, "forbidden")
        restart(new, BINARY)
        expect(old, "armed")
        expect(new, "not-fenced")

        lead(new)
        wait_for("the probes to end", probes_end, 60)
        expect(new, "not-fenced")
        restart(other, old_program, allow_early_failover=False)
        expect(new, "forbidden")
        restart(other, old_program)
        expect(new, "not-fenced")

        # A leader of version 1.3 that returns has no evidence about a primary that has since died.
        postgres.close()
        api.close()
        lead(old)
        expect(old, "unreached")
        restart(new, old_program)
        assert old.get_json("/v1/kv/" + key)
        cluster.wait_equal()


def test_a_backup_with_ties_can_be_restored_beside_an_older_server():
    with Site(1) as cluster:
        server = cluster.servers[0]
        for name in "ab":
            meta = {"patroni-leader-key": "service/pg/leader", "patroni-member": name}
            service = {
                "Node": name,
                "Address": "10.0.0.1",
                "Service": {"Service": "pg", "Meta": meta},
            }
            wait_for("a registration", lambda: server.call("PUT", "/v1/catalog/register", service))
        session = server.create_session(Name="pg-b", Node="b", Checks=[])
        assert server.put("service/pg/leader", "b", "?acquire=" + session)
        wait_for(
            "an omitted instance",
            lambda: b"primary-omitted" in server.request("GET", "/v1/operator/journal")[2],
        )
        assert accepts_unusual_writes(server)
        backup = server.request("GET", "/v1/snapshot")[2]
    with Site(3, {**CALM, "primary_follows_lock": False}, binary=former()) as cluster:
        *upgraded, last = cluster.servers
        for server in upgraded:
            restart(server, BINARY)
        move_leadership_from(cluster, last)
        wait_held(cluster, "server server-3 runs an older version")
        wait_for("a restore", lambda: upgraded[0].request("PUT", "/v1/snapshot", backup)[0] == 200)
        for server in cluster.servers:
            wait_for(
                "the restored lock",
                lambda: server.request("GET", "/v1/kv/service/pg/leader?stale")[0] == 200,
            )
        cluster.wait_equal()


@pytest.mark.parametrize(
    "content, message",
    [
        ("99\n", "written by a later version"),
        ("7\n", "has not reached feature level 8: upgrade all servers to 0.9.0"),
        (None, "has not reached feature level 8"),
    ],
)
def test_the_data_dir_of_an_unsupported_version_is_refused_and_left_unchanged(content, message):
    with Site(1) as cluster:
        server = cluster.servers[0]
        wait_raised([server])
        server.stop()
        directory = pathlib.Path(server.data_dir)
        (directory / "format").unlink()
        if content is not None:
            (directory / "format").write_text(content)
        before = {
            path: path.stat().st_mtime_ns
            for path in [*directory.glob("*/*"), *directory.glob("format")]
        }
        assert message in refusal(server, BINARY)
        assert before == {
            path: path.stat().st_mtime_ns
            for path in [*directory.glob("*/*"), *directory.glob("format")]
        }
