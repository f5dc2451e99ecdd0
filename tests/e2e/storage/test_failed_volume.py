"""Tests that a server starts and serves its host although the volume of its Raft log has failed."""
import pathlib
import subprocess

import pytest

from harness import Site, wait_for
from harness.acl import MASTER, settings, status
from harness.topics.storage import RESUMED, UNUSABLE, fail_volume, on_own_volume, repair_volume

STRICT = settings({"initial_management": MASTER, "agent": MASTER})
SERVICE = {"Name": "db"}


def stop_on_failed_volume(server, volume):
    server.kill()
    # A cluster that never had ACLs has no such file, and the kernel may remember its absence.
    policy = pathlib.Path(volume, "acl-policy")
    if not policy.exists():
        policy.write_bytes(b"\0")
    subprocess.run(["sync", "--file-system", volume], check=True)
    fail_volume(volume)


def start(server):
    server.start()
    wait_for("its HTTP port", lambda: server.request("GET", "/v1/status/peers?stale"), 60)


def wait_saved(server, restrictions):
    path = pathlib.Path(server.data_dir, "raft", "acl-policy")
    wait_for("the saved policy", lambda: path.read_bytes() == bytes([restrictions]), 60)


def test_the_server_relays_until_the_volume_is_repaired():
    """Regression test: the server exited at every start, because of the small files in raft/."""
    site = Site(3)
    server, other, third = site.servers
    volume = on_own_volume(server, "raft")
    with site:
        server.store("key", "old")
        stop_on_failed_volume(server, volume)
        other.store("key", "new")

        start(server)
        wait_for("a read", lambda: server.request("GET", "/v1/kv/key?raw")[2] == b"new", 60)
        assert UNUSABLE in server.log()
        # Patroni needs a lock, and an endpoint that the server authorizes by itself.
        session = wait_for("a session", server.create_session, 60)
        assert wait_for("a response", lambda: [server.put("lock", "", "?acquire=" + session)])[0]
        wait_for(
            "a registration",
            lambda: server.call("PUT", "/v1/agent/service/register", SERVICE) is None,
            60,
        )
        wait_for("the name", lambda: server.addresses("db.service.consul"), 60)
        # Its strict assumption must not spread.
        assert [status(one, "/v1/kv/key", "") for one in (other, third)] == [200, 200]

        repair_volume(volume)
        wait_for("the files", lambda: RESUMED in server.log(), 60)
        other.kill()
        server.store("key", "last")


def test_a_server_with_weaker_settings_stays_closed():
    """Only the unreadable file says that the cluster has ACLs."""
    site = Site(3, STRICT)
    server, *others = site.servers
    volume = on_own_volume(server, "raft")
    with site:
        server.store("secret", "v")
        wait_saved(server, 11)
        for other in others:
            other.kill()
        stop_on_failed_volume(server, volume)
        server.extra = server.extra | {"acl": None}

        start(server)
        assert status(server, "/v1/agent/self", "") == 403
        for other in others:
            other.start()
        wait_for("relaying", lambda: status(server, "/v1/kv/secret", MASTER) == 200, 60)
        wait_for("the policy", lambda: "learned the cluster's ACL" in server.log(), 60)
        assert status(server, "/v1/kv/secret", "") == status(server, "/v1/agent/self", "") == 403
        wait_for("its own endpoints", lambda: status(server, "/v1/agent/self", MASTER) == 200, 60)


@pytest.mark.parametrize("config, expected", [({}, 200), (STRICT, 403)], ids=["open", "closed"])
def test_the_saved_policy_returns_with_the_volume(config, expected):
    """No other server is running, so only the file can end the strict assumption."""
    site = Site(2, config)
    server, other = site.servers
    volume = on_own_volume(server, "raft")
    with site:
        server.store("key", "v")
        if config:
            wait_saved(server, 11)
        other.kill()
        stop_on_failed_volume(server, volume)
        server.extra = server.extra | {"acl": None}

        start(server)
        assert status(server, "/v1/agent/self", "") == 403
        repair_volume(volume)
        wait_for("the files", lambda: RESUMED in server.log(), 60)
        assert status(server, "/v1/agent/self", "") == expected


def test_an_only_server_starts_although_its_small_files_are_unreadable():
    with Site(1) as site:
        (server,) = site.servers
        server.store("key", "v")
        server.stop()
        for name in ("acl-policy", "cluster-id"):
            path = pathlib.Path(server.data_dir, "raft", name)
            path.unlink(missing_ok=True)
            path.symlink_to(name)  # Opening a link to itself fails, even for root.
        start(server)
        wait_for("a read", lambda: server.request("GET", "/v1/kv/key?raw")[2] == b"v", 60)
        wait_saved(server, 0)
