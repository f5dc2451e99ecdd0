"""Tests enabling gossip encryption and rotating the key in a running cluster. No member may be
marked as failed in the process."""
import json
import os
import pathlib
import re
import socket

import pytest

from harness import Site, wait_for
from harness.topics.federation import Federation
from harness.topics.shims import preload_disk, set_disk

OLD = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="
NEW = "N" * 42 + "A="
STEPS = (
    {"encrypt": OLD, "encrypt_verify_incoming": False, "encrypt_verify_outgoing": False},
    {"encrypt": OLD, "encrypt_verify_incoming": False},
    {"encrypt": OLD},
)


def keys(server):
    """Returns {key in base64: "members that have the key/all members"}."""
    return dict(re.findall(r"^  (\S+) \[(\d+/\d+)\]$", server.cli("keyring", "-list").stdout, re.M))


def wait_all_alive(cluster):
    """Waits until every member reports all members as alive."""
    members = cluster.servers + cluster.agents
    names = {member.name for member in members}

    def agreed():
        return all(
            {member["Name"]: member["Status"] for member in one.get_json("/v1/agent/members")}
            == {name: 1 for name in names}
            for one in members
        )

    wait_for("all alive everywhere", agreed, 60)


def test_a_running_cluster_is_encrypted_and_gets_another_key():
    with Site(3) as cluster:
        agent = cluster.start_agent()
        members = [*cluster.servers, agent]
        wait_all_alive(cluster)
        assert "not enabled" in agent.cli("keyring", "-list").stderr
        for step in STEPS:
            cluster.extra = step
            agent.extra = step
            for member in members:
                member.stop()
                member.start()
                wait_for(member.name + " serves", lambda: member.leader(), 60)
                wait_all_alive(cluster)
        assert keys(agent) == {OLD: "4/4"}

        new = agent.cli("keygen", check=True).stdout.strip()
        with open(os.path.join(cluster.dir, "new.key"), "w", encoding="utf-8-sig") as file:
            file.write(new + "\r\n")
        assert "stdin is empty" in agent.cli("keyring", "-install", "-", input="\n").stderr
        agent.cli("keyring", "-install", "@new.key", check=True)
        agent.cli("keyring", "-use", "-", input=new + "\n", check=True)
        agent.cli("keyring", "-remove=" + OLD, check=True)
        assert keys(cluster.servers[0]) == {new: "4/4"}
        assert (
            "Removing the primary key is not allowed"
            in agent.cli("keyring", "-remove=" + new).stderr
        )
        wait_all_alive(cluster)

        # After a restart, the saved keyring takes precedence over the configured key.
        agent.stop()
        agent.start()
        wait_all_alive(cluster)
        for member in members:
            assert "EventMemberFailed" not in member.log(), member.name
            with open(
                os.path.join(member.data_dir, "serf", "local.keyring"), encoding="utf-8"
            ) as file:
                assert file.read() == '["%s"]' % new


def test_a_lone_server_takes_a_corrected_key_but_keeps_a_rotated_one():
    corrected, rotated = ("%s=" % (letter * 42 + "A") for letter in "BC")
    with Site(
        1, {"encrypt": OLD, "ports": {"serf_wan": 8302}, "retry_join_wan": ["127.0.0.1:1"]}
    ) as cluster:
        server = cluster.servers[0]

        def restart_with(key):
            """Returns the keys that the server uses after the restart."""
            server.stop()
            cluster.extra["encrypt"] = key
            server.start()
            cluster.wait_leader()
            return list(keys(server))

        cluster.wait_leader()
        assert restart_with(corrected) == [corrected]
        # The WAN pool follows the LAN pool.
        assert not os.path.exists(os.path.join(server.data_dir, "serf", "remote.keyring"))
        assert restart_with("") == [corrected]
        for option in ("-install=" + rotated, "-use=" + rotated, "-remove=" + corrected):
            assert server.cli("keyring", option).returncode == 0
        assert restart_with(rotated) == [rotated]
        assert "ignoring `encrypt`" not in server.log()
        assert restart_with(corrected) == [rotated]
        assert "ignoring `encrypt`" in server.log()


def saved_keys(member, name="local.keyring"):
    return json.loads(pathlib.Path(member.data_dir, "serf", name).read_text())


def is_alive(member, observer):
    members = observer.get_json("/v1/agent/members")
    return (member.name, 1) in [(one["Name"], one["Status"]) for one in members]


def apply_stage(members, stage):
    for member in members:
        member.site.extra.update(encrypt=NEW, encrypt_rotation=stage)
        assert member.reload()[0] == 200


def test_a_rotation_through_the_configuration_shuts_out_a_removed_host():
    with Site(3, {"encrypt": OLD}) as cluster:
        agent = cluster.start_agent()
        *servers, removed = cluster.servers
        members = [*servers, agent]
        wait_all_alive(cluster)
        # The removed host fills all keyrings with keys of its own.
        for letter in "abcdefghijklmno":
            wait_for(
                "another key",
                lambda key=letter * 42 + "A=": not removed.cli(
                    "keyring", "-install", key
                ).returncode,
            )
        apply_stage(members, "install")
        agent.stop()
        agent.start()
        wait_all_alive(cluster)
        refusal = wait_for(
            "a refusal",
            lambda: re.search(
                "(?s).*encrypt_rotation is set.*", removed.cli("keyring", "-list").stderr
            ),
        )
        assert NEW not in refusal[0]
        for stage in ("use", "finish", ""):
            apply_stage(members, stage)
        wait_for("one key", lambda: keys(servers[0]) == {NEW: "3/3"}, 90)
        assert NEW not in saved_keys(removed)
        wait_for("a refused join", lambda: removed.cli("join", agent.address).returncode, 90)
        for member in members:
            assert saved_keys(member) == [NEW]
            assert "after a restart" not in member.log()
            for other in servers:
                assert "EventMemberFailed: " + other.name not in member.log()


def test_the_removal_of_a_key_disconnects_agents_that_lack_the_new_one_and_have_no_session():
    def lists_servers(agent):
        return agent.request("GET", "/v1/status/peers")[0] == 200

    with Site(1, {"encrypt": OLD}) as cluster:
        staying = cluster.start_agent()
        removed = cluster.start_agent({"performance": {"rpc_hold_timeout": "100ms"}})
        holder = cluster.start_agent()
        for agent in cluster.agents:
            wait_for("a list of the servers", lambda: lists_servers(agent))
        wait_for("the node", lambda: staying.get_json("/v1/catalog/node/" + holder.name))
        session = holder.create_session(Checks=[])
        for stage in ("install", "use", "finish"):
            apply_stage([*cluster.servers, staying], stage)

        def is_shut_out():
            assert staying.put("key", "value")
            return not lists_servers(removed)

        wait_for("the end of the connection", is_shut_out)
        assert staying.put("key", "value")
        # This host has also missed the change, but it could be a healthy primary.
        assert holder.put("lock", "value", "?acquire=" + session)


def change_keys(server, *options):
    for option in options:
        wait_for(option, lambda: server.cli("keyring", option).returncode == 0, 60)


@pytest.mark.disk
def test_an_acknowledged_key_change_survives_a_crash():
    wan = {"ports": {"serf_wan": 8302}, "retry_join_wan": ["127.0.0.1:1"]}
    with Site(1, {"encrypt": OLD, **wan}, prepare=preload_disk) as cluster:
        server = cluster.servers[0]
        set_disk(server, "keys")
        change_keys(server, "-install=" + NEW, "-use=" + NEW, "-remove=" + OLD)
        server.kill()
        cluster.start()
        assert wait_for("the keys", lambda: keys(server), 60) == {NEW: "1/1"}


@pytest.mark.parametrize("name", ["local.keyring", "remote.keyring"])
def test_a_key_change_that_cannot_be_saved_fails_and_can_be_repeated(name):
    with Federation(extra={"encrypt": OLD}, links=False) as sites:
        server = sites["dc1"].servers[0]
        path = os.path.join(server.data_dir, "serf", name)
        change_keys(server, "-install=" + OLD)
        for option in ("-install=" + NEW, "-use=" + NEW, "-remove=" + OLD):
            os.remove(path)
            os.mkdir(path)  # Not even root can replace a directory with a file.
            done = server.cli("keyring", option)
            assert done.returncode != 0 and "cannot save the keyring" in done.stderr, done
            os.rmdir(path)
            change_keys(server, option)
        assert saved_keys(server, name) == [NEW]


def test_a_key_request_does_not_outlast_a_rotation():
    """A lone server keeps its broadcasts until a member joins. That member has not seen the request
    before, like one that has restarted."""
    with Site(1, {"encrypt": OLD}) as cluster:
        assert cluster.servers[0].cli("keyring", "-install", OLD).returncode == 0
        for stage in ("install", "use", "finish", ""):
            apply_stage(cluster.servers, stage)
        cluster.start_agent()
        wait_all_alive(cluster)
        for _ in range(2):  # The first list may overtake the request.
            assert wait_for("the keys", lambda: keys(cluster.servers[0]), 60) == {NEW: "2/2"}


def test_a_rotation_through_the_configuration_includes_the_wan_pool():
    settings = {"encrypt": OLD, "ports": {"serf_wan": 8302}}
    with Site(1, settings) as first:
        settings.update(datacenter="dc2", retry_join_wan=[first.servers[0].address])
        with Site(1, settings) as second:
            servers = first.servers + second.servers
            wait_for(
                "a federation", lambda: all(saved_keys(one, "remote.keyring") for one in servers)
            )
            apply_stage(servers, "install")
            assert (
                "server-1.dc1: encrypt_rotation is set" in servers[0].cli("keyring", "-list").stderr
            )
            for stage in ("use", "finish", ""):
                apply_stage(servers, stage)
            pools = wait_for("the keys", lambda: servers[0].get_json("/v1/operator/keyring"), 60)
            assert [pool["Keys"] for pool in pools] == [{NEW: 2}, {NEW: 1}, {NEW: 1}]
            first.extra["encrypt_rotation"] = "remove"
            assert b"must be install, use or finish" in servers[0].reload()[1]


def test_hosts_that_missed_a_rotation_are_named_and_follow_encrypt():
    with Site(1, {"encrypt": OLD}) as cluster:
        server, early, late = cluster.servers[0], cluster.start_agent(), cluster.start_agent()
        wait_all_alive(cluster)
        for agent, option in ((early, "-install="), (late, "-use=")):
            wait_for("saved members", pathlib.Path(agent.data_dir, "serf/local.snapshot").exists)
            agent.stop()
            assert agent.name in server.cli("keyring", option + NEW).stderr
            wait_for("the failure", lambda agent=agent: not is_alive(agent, server), 60)
        done = server.cli("keyring", "-remove=" + OLD)
        assert done.returncode == 0 and early.name in done.stderr and late.name in done.stderr

        # The two hosts find each other with the old key, which must not satisfy them.
        early.start()
        late.extra["encrypt"] = NEW
        late.start()
        wait_for("the restarted host", lambda: is_alive(late, server), 60)
        assert saved_keys(early) == [OLD]
        early.extra["encrypt"] = NEW
        assert early.reload()[0] == 200
        wait_all_alive(cluster)
        assert keys(server) == {NEW: "3/3"}


def wait_refused_joins(member):
    """Waits for so many attempts that the member would have changed its key."""
    with socket.create_server((member.site.network + "200", 8301)) as listener:
        listener.settimeout(60)
        for _ in range(6):
            listener.accept()[0].close()


def test_another_host_cannot_bring_back_a_removed_key_or_force_a_premature_one():
    with Site(1, {"encrypt": OLD}) as cluster, Site(1, {"encrypt": OLD}) as removed:
        server, other = cluster.servers[0], removed.servers[0]
        for option in ("-install=" + NEW, "-use=" + NEW, "-remove=" + OLD):
            assert server.cli("keyring", option).returncode == 0
        cluster.extra["retry_join"] = [other.address, cluster.network + "200"]
        server.stop()
        server.start()
        wait_refused_joins(server)
        assert saved_keys(server) == [NEW]

        join = [other.address, server.address, removed.network + "200"]
        agent = removed.start_agent({"retry_join": join})
        wait_all_alive(removed)
        agent.extra["encrypt"] = NEW
        assert agent.reload()[0] == 200
        wait_refused_joins(agent)
        assert saved_keys(agent) == [OLD]
