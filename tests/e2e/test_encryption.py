"""Tests enabling gossip encryption and rotating the key in a running cluster. No member may be
marked as failed in the process."""
import os
import re
import subprocess

from cluster import BINARY, Cluster, wait_for

OLD = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="
STEPS = (
    {"encrypt": OLD, "encrypt_verify_incoming": False, "encrypt_verify_outgoing": False},
    {"encrypt": OLD, "encrypt_verify_incoming": False},
    {"encrypt": OLD},
)


def consul(server, *command):
    return subprocess.run(
        [BINARY, command[0], "-http-addr", server.address + ":8500", *command[1:]],
        capture_output=True,
        text=True,
        check=False,
    )


def keys(server):
    """Returns {key in base64: "members that have the key/all members"}."""
    return dict(
        re.findall(r"^  (\S+) \[(\d+/\d+)\]$", consul(server, "keyring", "-list").stdout, re.M)
    )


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
    with Cluster(3) as cluster:
        agent = cluster.start_agent()
        members = [*cluster.servers, agent]
        wait_all_alive(cluster)
        assert "not enabled" in consul(agent, "keyring", "-list").stderr
        for step in STEPS:
            cluster.extra = step
            agent.extra = step
            for member in members:
                member.stop()
                member.start()
                wait_for(member.name + " serves", lambda: member.leader(), 60)
                wait_all_alive(cluster)
        assert keys(agent) == {OLD: "4/4"}

        new = subprocess.run(
            [BINARY, "keygen"], capture_output=True, text=True, check=True
        ).stdout.strip()
        for action in ("install", "use", "remove"):
            response = consul(
                agent, "keyring", "-%s=%s" % (action, OLD if action == "remove" else new)
            )
            assert response.returncode == 0, response.stderr
        assert keys(cluster.servers[0]) == {new: "4/4"}
        assert (
            "Removing the primary key is not allowed"
            in consul(agent, "keyring", "-remove=" + new).stderr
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
    with Cluster(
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
            assert consul(server, "keyring", option).returncode == 0
        assert restart_with(rotated) == [rotated]
        assert "ignoring `encrypt`" not in server.log()
        assert restart_with(corrected) == [rotated]
        assert "ignoring `encrypt`" in server.log()
