"""Tests that a deleted token stays deleted in a restore and a restart, and when a site gets the
ACLs of a backup."""
import pathlib
import re
import shutil

import pytest

from harness import Site, wait_for
from harness.acl import MASTER, grant, known, revoke

pytestmark = pytest.mark.default

KEPT = "The site keeps its present tokens, policies and roles"
REPLACED = "The snapshot's tokens, policies and roles replace the site's"


def restore(server, *options, name="backup.snap"):
    """Returns what the restore says about the ACLs, which its dry run must have predicted."""
    said = []
    for more in (["-dry-run"], []):
        done = server.cli("snapshot", "restore", *options, *more, name, check=True)
        said += [text for text in (KEPT, REPLACED) if text in done.stdout]
    predicted, reported = said
    assert predicted == reported
    return reported


def plain_token(server):
    return server.call("PUT", "/v1/acl/token", {})["SecretID"]


def management_token(server):
    body = {"Policies": [{"Name": "global-management"}]}
    return server.call("PUT", "/v1/acl/token", body)["SecretID"]


def rebuild(server):
    server.kill()
    shutil.rmtree(server.data_dir)
    server.start()
    wait_for("the initial token", lambda: known(server, MASTER), 60)


@pytest.fixture(name="server")
def start_server():
    with Site(1, acl=True) as site:
        yield site.servers[0]


@pytest.mark.parametrize("options", [[], ["-format=consul"]])
def test_a_running_site_keeps_its_tokens_unless_the_operator_asks(server, options):
    leaked = grant(server, 'key "a" { policy = "write" }')
    server.cli("snapshot", "save", *options, "backup.snap", check=True)
    revoke(server, leaked)
    newer = grant(server, 'key "a" { policy = "write" }')

    assert restore(server) == KEPT
    assert not known(server, leaked)
    assert server.request("PUT", "/v1/kv/a", "1", token=newer)[0] == 200
    assert restore(server, "-replace-acls") == REPLACED
    assert known(server, leaked) and not known(server, newer)


def test_a_site_is_not_new_again_after_the_deletion_of_its_only_token(server):
    leaked = plain_token(server)
    server.cli("snapshot", "save", "backup.snap", check=True)
    revoke(server, leaked)
    assert restore(server) == KEPT and not known(server, leaked)


def test_a_rebuilt_site_needs_the_option_only_after_a_wrong_backup(server):
    first = plain_token(server)
    server.cli("snapshot", "save", "wrong.snap", check=True)
    second = plain_token(server)
    server.cli("snapshot", "save", "backup.snap", check=True)
    rebuild(server)
    assert restore(server, name="wrong.snap") == REPLACED and known(server, first)
    assert restore(server) == KEPT and not known(server, second)
    assert restore(server, "-replace-acls") == REPLACED and known(server, second)


def test_a_deleted_initial_management_token_never_returns():
    with Site(1, acl=True) as site:
        server = site.servers[0]
        manager = management_token(server)
        server.cli("snapshot", "save", "backup.snap", check=True)
        site.token = manager
        revoke(server, MASTER)
        server.kill()
        initialized = server.log().count("initializing acls")
        server.start()
        wait_for("the leader", lambda: server.log().count("initializing acls") > initialized, 60)
        assert not known(server, MASTER)
        assert restore(server, "-replace-acls") == REPLACED and not known(server, MASTER)

        # The steps of "A lost management token" in docs/how-to/security.md.
        index = re.search(r"reset index: (\d+)", server.cli("acl", "bootstrap").stderr)[1]
        pathlib.Path(server.data_dir, "acl-bootstrap-reset").write_text(index)
        created = server.call("PUT", "/v1/acl/bootstrap")["SecretID"]
        assert server.request("PUT", "/v1/kv/a", "1", token=created)[0] == 200


def test_a_site_that_keeps_its_tokens_gets_the_backups_revocations(server):
    site = server.site
    former = site.token = management_token(server)
    revoke(server, MASTER)
    server.cli("snapshot", "save", "backup.snap", check=True)
    site.token = MASTER
    rebuild(server)
    site.token = management_token(server)
    assert restore(server) == KEPT
    assert not known(server, MASTER) and not known(server, former)
