"""Tests what tests/e2e/acl/attacks.md says that an attacker can do, so that the page stays
true."""
import contextlib
import gzip
import json
import pathlib

import pytest

from harness import HTTP_PORT, Site, wait_for
from harness.acl import MASTER, grant, revoke, status
from harness.patroni import PatroniCluster, require
from secured import POLICIES, instance, server_with_two_teams

pytestmark = pytest.mark.default

one = pytest.fixture(server_with_two_teams, scope="module", name="one")


def test_an_outsider_reads_the_status_and_dns_without_encryption(one):
    assert one.address.encode() in one.request("GET", "/v1/status/peers", token="")[2]
    one.call("PUT", "/v1/agent/token/dns", {"Token": grant(one, POLICIES["dns.hcl"])})
    wait_for("the name", lambda: one.rcode("n.node.consul") == "NOERROR", 30)


def test_write_access_to_a_key_session_service_or_node_frees_a_lock(one):
    for number, (rule, method, path, body) in enumerate(
        (
            ('key_prefix "lock"', "DELETE", "kv/lock0", None),
            ('session "n"', "PUT", "session/destroy/%s", None),
            ('service "db"', "PUT", "catalog/deregister", {"Node": "n", "ServiceID": "pg"}),
            ('node "n"', "PUT", "catalog/deregister", {"Node": "n", "CheckID": "pg"}),
        )
    ):
        one.call(
            "PUT",
            "/v1/catalog/register",
            instance("db", "pg", Check={"CheckID": "pg", "ServiceID": "pg", "Status": "passing"}),
        )
        session = one.call(
            "PUT",
            "/v1/session/create",
            {"Node": "n", "NodeChecks": [], "ServiceChecks": [{"ID": "pg"}], "Behavior": "delete"},
        )["ID"]
        assert one.call("PUT", "/v1/kv/lock%d?acquire=%s" % (number, session))
        assert (
            status(
                one,
                "/v1/" + path.replace("%s", session),
                grant(one, rule + ' { policy = "write" }'),
                method,
                json.dumps(body),
            )
            == 200
        )
        assert one.get_json("/v1/kv/lock%d" % number) is None


def test_write_access_to_acls_is_full_access(one):
    made = one.call(
        "PUT",
        "/v1/acl/token",
        {"Policies": [{"Name": "global-management"}]},
        token=grant(one, 'acl = "write"'),
    )["SecretID"]
    assert status(one, "/v1/kv/any", made, "PUT") == 200


def test_a_service_token_makes_the_agent_connect_anywhere(one):
    one.call(
        "PUT",
        "/v1/agent/service/register",
        {
            "Name": "web",
            "Check": {
                "CheckID": "any",
                "TCP": "%s:%d" % (one.address, HTTP_PORT),
                "Interval": "1s",
            },
        },
        token=one.web,
    )
    wait_for(
        "the connection", lambda: one.get_json("/v1/agent/checks")["any"]["Status"] == "passing", 30
    )


def test_a_transaction_reveals_whether_a_node_exists(one):
    assert [
        status(
            one,
            "/v1/txn",
            "",
            "PUT",
            json.dumps([{"Node": {"Verb": "get", "Node": {"Node": name}}}]),
        )
        for name in ("n", "absent")
    ] == [200, 409]


def test_a_snapshot_and_the_disk_hold_secrets_unencrypted(one):
    one.call("PUT", "/v1/kv/secret", "hunter2")
    snapshot = gzip.decompress(one.request("GET", "/v1/snapshot")[2])
    log = b"".join(
        path.read_bytes()[: 1 << 20]
        for path in pathlib.Path(one.data_dir, "raft").iterdir()
        if path.is_file()
    )
    assert all(
        secret in stored for secret in (b"hunter2", MASTER.encode()) for stored in (snapshot, log)
    )


@contextlib.contextmanager
def real_primary():
    """Yields the only member of a Patroni cluster, which has a token of its own."""
    with Site(1, acl=True) as site:
        cluster = PatroniCluster(site, site.servers, pgbouncer=False)
        (member,) = cluster.members
        rules = ['%s_prefix "" { policy = "write" }' % kind for kind in ("key", "session")]
        member.consul_settings.update(
            register_service=False, token=grant(member.agent, " ".join(rules))
        )
        member.start()
        require("the configuration", lambda: cluster.key("config") and cluster.holder())
        yield member


@pytest.mark.deep
def test_write_access_to_patronis_configuration_runs_commands():
    with real_primary() as member:
        key, proof = "service/%s/config" % member.scope, pathlib.Path(member.directory, "proof")
        config = member.agent.get_json("/v1/kv/%s?raw" % key)
        config["postgresql"]["callbacks"] = {"on_reload": "touch %s --" % proof}
        config["postgresql"]["parameters"]["work_mem"] = "5MB"  # This causes a reload.
        token = grant(member.agent, 'key "%s" { policy = "write" }' % key)
        assert member.agent.call("PUT", "/v1/kv/" + key, config, token=token)
        wait_for("the command", proof.exists)
        assert proof.owner() == pathlib.Path(member.directory, "pg").owner()


@pytest.mark.deep
def test_patroni_demotes_its_primary_when_its_token_is_denied():
    with real_primary() as member:
        require("the primary", member.is_primary)
        revoke(member.agent, member.consul_settings["token"])
        require("the demotion", lambda: member.sql("SELECT pg_is_in_recovery()")[0][0])
