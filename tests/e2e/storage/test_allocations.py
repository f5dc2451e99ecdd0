"""Tests that a server whose allocation fails reaches the same state as the others.

tests/sim/allocations/replay.c tries every allocation. These tests show the retry in a running
site."""
import socket

from harness import PATIENT, Site, wait_for
from harness.acl import MASTER, create_policy, known, status
from harness.topics.shims import preload_allocator

NODE = {"Node": "app", "Address": "192.0.2.1"}


def read_everywhere(site, path):
    """Returns the first element of each server's response to a consistent read."""
    return [
        wait_for("a read", lambda server=server: server.get_json(path + "?consistent"), 60)[0]
        for server in site.servers
    ]


def test_an_unchanged_service_keeps_its_index():
    """Regression test: a record that could not be encoded counted as changed."""
    service = {"Service": "shop", "Tags": ["marked"], "Meta": {"a": "x" * 400, "b": "y" * 400}}
    body = NODE | {"Service": service}
    site = Site(3)
    triggers = {server: preload_allocator(server, "marked") for server in site.servers}
    with site:
        leader = site.wait_leader()
        follower = site.others(leader)[0]
        wait_for("the service", lambda: leader.call("PUT", "/v1/catalog/register", body))
        site.wait_equal()

        triggers[follower].touch()
        wait_for("the repetition", lambda: leader.call("PUT", "/v1/catalog/register", body))
        wait_for("the failure", lambda: not triggers[follower].exists())
        for instance in read_everywhere(site, "/v1/catalog/service/shop"):
            assert instance["ModifyIndex"] == instance["CreateIndex"]


def test_a_lock_that_depends_on_a_session_check_is_released():
    """Regression test: a definition that could not be parsed counted as naming no session, and one
    server kept the lock."""
    check = {"Name": "gate", "Type": "session", "Definition": {"SessionName": "gatekeeper"}}
    site = Site(3, PATIENT)
    triggers = {server: preload_allocator(server, '"gatekeeper"') for server in site.servers}
    with site:
        leader = site.wait_leader()
        follower = site.others(leader)[0]
        wait_for(
            "the node", lambda: leader.call("PUT", "/v1/catalog/register", NODE | {"Check": check})
        )
        keeper = leader.create_session(Node="app", Name="gatekeeper", NodeChecks=[])
        session = leader.create_session(Node="app", Name="db-1", NodeChecks=["gate"])
        assert leader.put("lock", "db-1", "?acquire=" + session)
        site.wait_equal()

        triggers[follower].touch()
        leader.call("PUT", "/v1/session/destroy/" + keeper)
        assert not any("Session" in entry for entry in read_everywhere(site, "/v1/kv/lock"))


def test_a_token_that_cannot_be_read_is_not_denied():
    """Regression test: such a token counted as unknown, and Patroni demotes on a denial."""
    site = Site(1, PATIENT, acl=True)
    server = site.servers[0]
    trigger = preload_allocator(server, "marked")
    with site:
        wait_for("the management token", lambda: known(server, MASTER))
        rules = ['key "%s" { policy = "write" }' % key for key in ("marked", "k" * 2000, "a")]
        policies = [{"ID": create_policy(server, text)} for text in rules]
        secret = server.call("PUT", "/v1/acl/token", {"Policies": policies})["SecretID"]
        head = f"PUT /v1/kv/a?token={secret} HTTP/1.1\r\nHost: localhost\r\n"
        with socket.create_connection(server.endpoint(), 60) as link, link.makefile("rb") as file:
            link.sendall(head.encode() + b"Content-Length: 1\r\nExpect: 100-continue\r\n\r\n")
            assert file.readline() + file.readline() == b"HTTP/1.1 100 Continue\r\n\r\n"
            create_policy(server, "")  # The server must now read the token again.
            trigger.touch()
            link.sendall(b"1")
            assert file.readline().split()[1] == b"500"
        assert status(server, "/v1/kv/a", secret, "PUT", "1") == 200
