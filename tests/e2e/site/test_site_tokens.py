"""Tests that a site token is limited to what it names, and that its revocation is final."""
import contextlib
import http.client
import json
import pathlib
import re
import shutil
import socket
import ssl
import uuid

import pytest

from generated import generated_site
from harness import BINARY, HTTP_PORT, setting_up, wait_for
from harness.acl import known
from harness.patroni import SCOPE, PatroniCluster
from harness.topics import releases

pytestmark = pytest.mark.default

CONNECTIONS_MAX = 6
LIMITED = b"Permission denied: the token is limited to another host or cluster"


@pytest.fixture(name="site")
def start_site():
    with generated_site() as site:
        yield site


def test_a_token_writes_services_only_on_its_own_node(site):
    for name, node, own, other in (
        ("web", "app1", site.secret("app1"), site.secret("app2")),
        ("pg", "db1", site.secret("db1", "pg"), site.secret("db2", "pg")),
    ):
        service = {"ID": name, "Service": name}
        check = {"Node": node, "CheckID": "c", "Name": "c", "ServiceID": name}
        where = {"Node": node, "Address": "10.0.0.1", "SkipNodeUpdate": True}
        assert site.register(None, node) == 200
        for path, body in (
            ("catalog/register", {**where, "Service": service}),
            ("catalog/register", {**where, "Check": check}),
            ("txn", [{"Check": {"Verb": "set", "Check": check}}]),
            ("catalog/deregister", {"Node": node, "CheckID": "c"}),
            ("txn", [{"Service": {"Verb": "delete", "Node": node, "Service": service}}]),
            ("txn", [{"Service": {"Verb": "set", "Node": node, "Service": service}}]),
            ("catalog/deregister", {"Node": node, "ServiceID": name}),
        ):
            status, _, text = site.server.request("PUT", "/v1/" + path, body, token=other)
            assert status == (409 if path == "txn" else 403) and LIMITED in text, body
            assert site.put(own, path, body) == 200, body
        result = site.server.request("PUT", "/v1/agent/service/register", {"Name": name}, token=own)
        assert result[0] == 403 and LIMITED in result[2]


@pytest.mark.parametrize("origin", ["site token", "ordinary token"])
def test_a_token_changes_only_the_sessions_of_its_scope(origin):
    with generated_site() as site:
        own, other = site.secret("db1", "pg-b"), site.secret("db1", "pg")
        sessions = [site.lead(None if origin == "ordinary token" else own, "pg-b")]
        if origin == "site token":
            sessions.append(site.session(own, "pg-db1"))
        site.restart()
        site.replace_tokens("db1")
        for session in sessions:
            lock = {"Verb": "lock", "Key": "service/pg/key", "Session": session}
            assert site.put(other, "kv/service/pg/key?acquire=" + session) == 403
            assert site.put(other, "txn", [{"KV": lock}]) == 409
            for verb in ("renew", "renew", "destroy"):
                path = "session/%s/%s" % (verb, session)
                assert site.put(other, path) == 403
                assert site.put(site.secret("db1", "pg-b"), path) == 200


def test_a_foreign_service_does_not_change_a_clusters_status(site):
    def report():
        return [
            site.server.get_json("/v1/" + path)
            for path in ("operator/patroni", "health/service/pg?tag=primary&passing")
        ]

    own = site.secret("db1", "pg")
    site.lead(own, "pg")
    for tag, status in (("primary", "ok"), ("replica", "not-in-dns")):
        instance = {"ID": "pg/db1", "Service": "pg", "Port": 5432, "Tags": [tag]}
        assert site.register(own, "db1", Service=instance) == 200
        wait_for(status, lambda: [cluster["Status"] for cluster in report()[0]] == [status], 30)
        before = report()
        forged = {**instance, "Service": "web", "Tags": ["primary"]}
        assert site.register(site.secret("app1"), "app1", Service=forged) == 200
        for scope, member in (("pg", "app1"), ("invented", "app1"), ("pg", "db1")):
            meta = {"patroni-leader-key": "service/%s/leader" % scope, "patroni-member": member}
            for token, node, name, code in (
                (site.secret("app1"), "app1", "web", 200),
                (site.secret("db1", "pg-b"), "db1", "pg-b", 403),
            ):
                assert site.register(token, node, Service={"Service": name, "Meta": meta}) == code
            assert report() == before


def test_a_former_primarys_declared_service_still_counts(site):
    def problems():
        return json.dumps(site.server.get_json("/v1/operator/patroni")[0]["Problems"])

    def declare(node):
        meta = {"patroni-leader-key": "service/pg/leader", "patroni-member": node}
        assert site.register(None, node, Service={"Service": "db", "Meta": meta}) == 200

    session = site.lead(None, "pg")
    declare("db1")
    assert site.put(None, "session/destroy/" + session) == 200
    site.lead(None, "pg", "db2")
    # Its member key has confirmed the tie, so DNS omits it before the holder has an instance.
    wait_for("the stale claim", lambda: "stale-claim" in problems(), 30)
    assert "wrong-name" not in problems()
    declare("db2")
    assert "stale-claim" in problems() and "wrong-name" not in problems()


def test_clients_without_a_token_cannot_lock_patroni_out():
    def flood(stack, text):
        for number in range(CONNECTIONS_MAX * 25):
            link = socket.create_connection(
                (agent.address, HTTP_PORT), 30, ("127.0.0.%d" % (1 + number % 2), 0)
            )
            stack.enter_context(link).sendall(text)

    def write(connection):
        connection.request("PUT", key, "", {"X-Consul-Token": token})
        return connection.getresponse().read().strip() == b"true"

    with generated_site(extra={"limits": {"http_max_conns_per_client": CONNECTIONS_MAX}}) as site:
        agent, token, key = site.agents[0], site.secret("db1", "pg"), "/v1/kv/service/pg/status"
        agent.start()
        wait_for("the agent", lambda: known(agent, token), 60)
        with contextlib.closing(http.client.HTTPConnection(agent.address, HTTP_PORT)) as lasting:
            assert write(lasting)
            for text in (
                b"",
                b"GET /v1/catalog/nodes?index=999999 HTTP/1.1\r\nHost: localhost\r\n\r\n",
                b"PUT /v1/kv/a?token=x HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n",
            ):
                with contextlib.ExitStack() as stack:
                    flood(stack, text)
                    flood(stack, b"")
                    assert agent.request("GET", key + "?index=1&wait=1s", token=token)[0] == 200
                    assert write(lasting)


def test_http_2_connections_cannot_lock_patroni_out():
    limits = {"http_max_conns_per_client": CONNECTIONS_MAX}
    with generated_site(extra={"limits": limits}) as site, contextlib.ExitStack() as stack:
        address = site.server.address
        context = ssl.create_default_context(cafile=site.path / "ca.pem")
        context.set_alpn_protocols(["h2"])
        for _ in range(CONNECTIONS_MAX):
            link = context.wrap_socket(
                socket.create_connection((address, 8501), 30), server_hostname=address
            )
            assert stack.enter_context(link).recv(1)
        assert site.put("", "kv/service/pg/status") == 500
        assert site.put(site.secret("db1", "pg"), "kv/service/pg/status") == 200


def test_revoking_what_a_primary_uses_needs_force(site):
    old, host = site.secret("db1", "pg"), site.secret("db1")
    session = site.lead(old, "pg")
    for command in (
        "acl token delete -id " + site.accessor(old),
        "acl token delete -id " + site.accessor(site.key()),
        "site remove db1",
    ):
        assert re.search("service/pg.*-force", site.run(command, 1))
    assert all(known(site.server, token) for token in (old, host, site.secret("db1", "pg-b")))
    assert "revoked_tokens" not in site.read("server.hcl")

    site.replace_tokens("db1")
    new = site.secret("db1", "pg")
    assert "service/pg" in site.run("site revoke db1", 1)
    assert site.put(new, "session/renew/" + session) == 200
    site.server.store("after-the-renewal", "")
    site.run("site revoke db1")
    assert not known(site.server, old) and not known(site.server, host)
    site.run("acl token delete -id " + site.accessor(new), 1)
    site.run("acl token delete -force -id " + site.accessor(new))
    assert not known(site.server, new)

    ordinary = json.loads(site.run("acl token create -policy-name global-management -format json"))
    site.lead(ordinary["SecretID"], "other")
    assert "service/other" in site.run("acl token delete -id " + ordinary["AccessorID"], 1)
    assert site.server.request("DELETE", "/v1/acl/token/" + ordinary["AccessorID"])[0] == 200


@pytest.mark.parametrize("form", ["", "-format=consul"])
def test_a_removal_outlasts_a_restore_and_a_rebuild(site, form):
    def check():
        assert not any(known(site.server, token) for token in revoked)
        assert all(known(site.server, site.read(name)) for name in files)

    files = ("operator.token", "monitoring.token")
    revoked = [site.secret("db2"), site.secret("db2", "pg"), *map(site.read, files)]
    site.replace_tokens("db2")
    revoked.append(site.secret("db2", "pg-b"))
    assert site.register(None, "db2") == 200
    site.run("snapshot save %s old.snap" % form)
    for command in ("remove db2", "reissue operator", "reissue monitoring"):
        assert "site:" not in site.run("site " + command)
    assert not list(site.path.rglob("db2")) and "db2" not in site.run("catalog nodes").split()
    check()
    site.run("snapshot restore old.snap")
    check()
    site.run("snapshot save %s new.snap" % form)
    revoked.append(site.secret("app1"))
    site.run("site remove -offline app1")
    site.restart(erase=True)
    check()
    for name in ("old.snap", "new.snap"):
        site.run("snapshot restore " + name)
        check()


def test_a_removed_host_cannot_rejoin_the_catalog(site):
    def is_member():
        members = site.server.get_json("/v1/agent/members")
        return any(member["Name"] == "db2" and member["Status"] == 1 for member in members)

    other, removed = site.agents
    removed.start()
    wait_for("the node", lambda: "db2" in site.run("catalog nodes"), 60)
    removed.stop()
    files = shutil.copytree(site.path / "hosts/db2", pathlib.Path(site.cluster.dir, "kept"))
    site.run("site remove db2")
    files.rename(site.path / "hosts/db2")
    removed.start()
    wait_for("the host in gossip", is_member, 60)
    wait_for("the refusal", lambda: "ACL not found" in removed.log(), 60)
    # The leader has handled the removed host once it has handled a later one.
    other.start()
    wait_for("a later node's health", lambda: site.server.get_json("/v1/health/node/db1"), 60)
    assert "db2" not in site.run("catalog nodes").split()


def test_old_files_do_not_bring_back_a_key_or_a_management_token(site):
    old_file, old_host = site.read("server.hcl"), site.secret("app1")
    secrets = {old: str(uuid.uuid4()) for old in (site.key(), site.cluster.token)}
    accessors = list(map(site.accessor, secrets))
    site.run("snapshot save old.snap")
    for old, new in secrets.items():
        site.substitute(old, new)
    site.cluster.token = secrets[site.cluster.token]
    site.restart()
    site.replace_tokens("app1")
    for accessor in accessors * 2:
        assert site.server.request("DELETE", "/v1/acl/token/" + accessor)[0] == 200
    site.run("site revoke app1")
    site.run("snapshot restore old.snap")
    assert known(site.server, site.secret("app1"))
    wait_for("the management token", lambda: known(site.server, site.cluster.token), 60)
    (site.path / "hosts/server-1/server.hcl").write_text(old_file)
    site.restart()
    wait_for(
        "the leader's ACLs",
        lambda: "initializing acls" in site.server.log().rpartition("---- started")[2],
        60,
    )
    for token in (*secrets, old_host):
        assert site.server.request("GET", "/v1/acl/token/self", token=token)[2] == b"ACL not found"


def test_remove_checks_its_argument_and_lists_the_secrets_of_a_server(site):
    site.run("site add -server s2=10.0.0.2")
    for words in ("", "missing", "..", "../hosts/s2", "-dir missing s2", "-token wrong s2"):
        site.run("site remove " + words, 1)
    site.run("site revoke s2", 1)
    site.run("site revoke %s" % uuid.uuid4(), 1)
    assert "revoked_tokens" not in site.read("server.hcl") and known(site.server, site.secret("s2"))
    output = site.run("site remove s2")
    assert all(name in output for name in ("CA's key", "gossip key", "site key", "management"))
    assert site.key() not in output and site.cluster.token not in output


def wait_cycles(member, count):
    text = "the leader with the lock"
    target = member.log().count(text) + count
    wait_for("Patroni's cycles", lambda: member.log().count(text) >= target, 90)


@pytest.mark.deep
def test_a_primary_survives_an_upgrade_a_downgrade_and_new_tokens():
    def holder():
        return site.server.get_json("/v1/kv/service/patroni/leader")[0]["Session"]

    def restart(host, binary=BINARY):
        host.stop()
        host.binary = binary
        host.start()
        host.store("restarted", host.name)

    def use_tokens():
        for member in group.members:
            member.consul_settings["token"] = site.secret(member.agent.name, SCOPE)

    trial = {"feature_level_max": releases.FORMER.level}
    with generated_site(3, SCOPE, extra=trial, binary=releases.former()) as site:
        group = PatroniCluster(site.cluster, site.agents, pgbouncer=False)
        use_tokens()
        for member in group.members:
            member.dcs_settings.update(ttl=30, loop_wait=10, retry_timeout=10)  # the defaults
        with setting_up():
            for agent in site.agents:
                agent.start()
                agent.store("started", agent.name)
            group.start()
            primary = group.wait_primary()
            group.wait_replicas(1)
        session, name = holder(), primary.agent.name

        for binary in (BINARY, releases.former(), BINARY):
            for host in site.servers + site.agents:
                restart(host, binary)
            wait_cycles(primary, 2)
            group.wait_dns(primary, 60)

        site.run("site generate")
        site.replace_tokens(name)
        assert "still uses the token" in site.run("site revoke " + name, 1)
        assert primary.agent.reload()[0] == 200
        assert "service/patroni" in site.run("site revoke " + name, 1)
        use_tokens()
        primary.reload()
        wait_for(
            "the revocation", lambda: site.server.cli("site", "revoke", name).returncode == 0, 60
        )
        wait_cycles(primary, 1)
        for agent in site.agents:
            restart(agent)
        wait_cycles(primary, 2)
        group.wait_dns(primary, 60)
        assert holder() == session
        assert not re.search("demot|Permission denied|ACL not found", primary.log())

        site.run("site remove " + name, 1)
        site.run("site remove -force " + name)
        group.wait_dns(group.wait_primary(120, other_than=primary), 60)
