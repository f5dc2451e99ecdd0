"""Tests ACLs in secondary datacenters. The tests share one federation with a round-trip time of 100
ms, and run in order.

dc1 is the primary. dc2 has three servers and replicates tokens, dc3 replicates only policies and
roles, and dc4 has no replication token. The caches keep their default lifetime of 30 s, so nothing
here passes because a cache has expired."""
import datetime
import json
import shutil
import socket
import struct
import time
import uuid

import pytest

from harness import HTTP_PORT, PATIENT, blocks, wait_for
from harness.acl import MASTER, grant, revoke, settings, status
from harness.topics.doctor import finds
from harness.topics.federation import Federation
from harness.topics.monitoring import prometheus
from harness.topics.wire import Caller, Refused, archive
from harness.waiting import timed

REPLICATION = "5f1d3c7e-0000-4000-8000-0000000000e1"
LISTING = "5f1d3c7e-0000-4000-8000-0000000000e2"
RESCUE = "5f1d3c7e-0000-4000-8000-0000000000e3"
ANONYMOUS = "00000000-0000-0000-0000-000000000002"
SECONDARIES = ("dc2", "dc3", "dc4")
PATRONI = """key_prefix "service/" { policy = "write" }  session_prefix "" { policy = "write" }
    service "pg" { policy = "write" }  node_prefix "" { policy = "read" }"""
PROMPTLY = 15  # seconds; far more than is needed, and less than acl.token_ttl


def create_replication_tokens(primary):
    grant(primary, blocks("how-to/acl-replication.md")["replication.hcl"], SecretID=REPLICATION)
    grant(primary, 'acl = "read"', SecretID=LISTING)
    policy = primary.call(
        "PUT",
        "/v1/acl/policy",
        {
            "Name": "anonymous",
            "Rules": """agent_prefix "" { policy = "read" }
        node_prefix "" { policy = "read" }  service_prefix "" { policy = "read" }""",
        },
    )
    primary.call("PUT", "/v1/acl/token/" + ANONYMOUS, {"Policies": [{"ID": policy["ID"]}]})


@pytest.fixture(scope="module")
def sites():
    each = {
        "dc1": settings({"initial_management": MASTER, "agent": MASTER}),
        "dc2": {
            **settings(
                {"agent": MASTER, "replication": REPLICATION}, enable_token_replication=True
            ),
            **json.loads(blocks("how-to/monitoring.md")["telemetry.json"]),
            **PATIENT,
        },
        "dc3": settings({"agent": MASTER}),
        "dc4": settings({"agent": MASTER, "initial_management": RESCUE}),
    }
    federation = Federation(
        {"dc1": 1, "dc2": 3, "dc3": 1, "dc4": 1}, {"primary_datacenter": "dc1"}, each
    )
    for site in federation.datacenters.values():
        site.token = MASTER
    with federation:
        federation.primary = federation["dc1"].servers[0]
        federation["dc1"].wait_members()
        create_replication_tokens(federation.primary)
        federation["dc3"].extra["acl"]["tokens"]["replication"] = LISTING
        wait_for("a reload", lambda: federation["dc3"].servers[0].reload()[0] == 200, 60)
        federation.agents = [
            federation[name].start_agent(settings({"agent": MASTER})) for name in SECONDARIES
        ]
        for agent in federation.agents:
            wait_for(
                "the agent's node",
                lambda agent=agent: (
                    (agent.get_json("/v1/catalog/node/" + agent.name) or {}).get("Node") or {}
                ).get("Meta"),
                60,
            )
        federation.delay(0.1)
        yield federation


def writes(member, token, key="service/a"):
    return status(member, "/v1/kv/" + key, token, "PUT", "x")


def report(member):
    return member.get_json("/v1/acl/replication")


def everywhere(sites, token, expected, key="service/a"):
    wait_for(
        "status %d in all secondaries" % expected,
        lambda: all(writes(agent, token, key) == expected for agent in sites.agents),
        PROMPTLY,
    )


def caught_up(sites, name):
    index = int(sites.primary.request("GET", "/v1/acl/policies")[1]["X-Consul-Index"])
    wait_for(
        "replication to " + name,
        lambda: all(report(server)["ReplicatedIndex"] >= index for server in sites[name].live()),
        60,
    )


def finish_a_round(sites):
    """Waits for the end of a round in each secondary, without changing a replicated record."""
    began = time.time()
    sites.primary.call("PUT", "/v1/acl/token", {"Local": True})

    def has_finished(agent):
        return datetime.datetime.fromisoformat(report(agent)["LastSuccess"]).timestamp() > began

    wait_for("a round in all secondaries", lambda: all(map(has_finished, sites.agents)), 90)


def test_every_server_reports_the_status(sites):
    for name, kind in (("dc2", "tokens"), ("dc3", "policies")):
        caught_up(sites, name)
        for server in sites[name].servers:
            reported = report(server)
            assert (
                reported["Enabled"],
                reported["Running"],
                reported["SourceDatacenter"],
                reported["ReplicationType"],
            ) == (True, True, "dc1", kind)
            assert (reported["ReplicatedTokenIndex"] > 0) == (kind == "tokens") and reported[
                "LastSuccess"
            ] > "2"
    assert not report(sites.primary)["Enabled"]
    assert "running" in sites.agents[0].cli("acl", "replication", "status").stdout
    assert "token replication is off" in sites["dc4"].servers[0].log()
    assert all("token replication is off" not in server.log() for server in sites["dc2"].servers)


def test_a_secondary_creates_no_management_token(sites):
    server = sites["dc4"].servers[0]
    assert status(server, "/v1/acl/bootstrap", "", "PUT") == 401
    assert writes(server, RESCUE) == 403
    assert b"dc4 is not the primary" in server.request("GET", "/v1/acl/token/self?primary")[2]


def test_a_new_token_works_at_once(sites):
    for agent in sites.agents:
        for maker in (agent, sites.primary):
            token = grant(maker, PATRONI)
            assert [writes(member, token) for member in [agent, *agent.site.servers]] == [200] * (
                1 + agent.site.size
            )
            assert writes(agent, token, "other") == 403
        assert agent.request("PUT", "/v1/kv/service/a", token=str(uuid.uuid4()))[::2] == (
            403,
            b"ACL not found",
        )


def test_a_change_through_a_secondary_applies_there_at_once(sites):
    for agent in sites.agents:
        name = "own-" + agent.site.extra["datacenter"]
        policy = agent.call("PUT", "/v1/acl/policy", {"Name": name, "Rules": PATRONI})
        role = agent.call("PUT", "/v1/acl/role", {"Name": name, "Policies": [{"Name": name}]})
        token = agent.call("PUT", "/v1/acl/token", {"Roles": [{"Name": name}]})
        clone = agent.call("PUT", "/v1/acl/token/%s/clone" % token["AccessorID"], {})
        assert (
            sites.primary.get_json("/v1/acl/role/" + role["ID"])["Name"]
            == agent.get_json("/v1/acl/policy/name/" + name)["Name"]
        )
        agent.call(
            "PUT",
            "/v1/acl/policy/" + policy["ID"],
            {"Name": name, "Rules": 'key "other" { policy = "write" }'},
        )
        assert [writes(agent, token["SecretID"], key) for key in ("service/a", "other")] == [
            403,
            200,
        ]
        assert status(agent, "/v1/acl/token/" + token["AccessorID"], MASTER, "DELETE") == 200
        assert [writes(agent, one["SecretID"], "other") for one in (token, clone)] == [403, 200]
        assert (
            agent.request("PUT", "/v1/acl/policy", json.dumps({"Name": name}))[::2]
            == sites.primary.request("PUT", "/v1/acl/policy", json.dumps({"Name": name}))[::2]
        )
        assert (
            status(agent, "/v1/acl/policy", clone["SecretID"], "PUT", '{"Name": "denied"}') == 403
        )
        assert (
            len(agent.get_json("/v1/acl/tokens"))
            >= len(sites.primary.get_json("/v1/acl/tokens")) - 1
        )


def test_a_revocation_in_the_primary_arrives_promptly(sites):
    policy = sites.primary.call("PUT", "/v1/acl/policy", {"Name": "revoked", "Rules": PATRONI})
    role = sites.primary.call(
        "PUT", "/v1/acl/role", {"Name": "revoked", "Policies": [{"Name": "revoked"}]}
    )
    direct, by_role = (
        sites.primary.call("PUT", "/v1/acl/token", {key: [{"Name": "revoked"}]})
        for key in ("Policies", "Roles")
    )
    for token in (direct, by_role):
        everywhere(sites, token["SecretID"], 200)
    sites.primary.call(
        "PUT",
        "/v1/acl/policy/" + policy["ID"],
        {"Name": "renamed", "Rules": PATRONI + ' key "service/b" { policy = "deny" }'},
    )
    everywhere(sites, by_role["SecretID"], 403, "service/b")
    assert status(sites.primary, "/v1/acl/role/" + role["ID"], MASTER, "DELETE") == 200
    everywhere(sites, by_role["SecretID"], 403)
    # The token comes back with the same accessor ID, but the old secret must not.
    assert status(sites.primary, "/v1/acl/token/" + direct["AccessorID"], MASTER, "DELETE") == 200
    again = sites.primary.call(
        "PUT",
        "/v1/acl/token",
        {"AccessorID": direct["AccessorID"], "Policies": [{"ID": policy["ID"]}]},
    )
    everywhere(sites, direct["SecretID"], 403)
    everywhere(sites, again["SecretID"], 200)


def test_the_token_of_a_prepared_query_is_looked_up(sites):
    agent = sites.agents[2]
    token = grant(
        sites.primary, 'node_prefix "" { policy = "read" }  service "consul" { policy = "read" }'
    )
    assert (
        status(
            agent,
            "/v1/query",
            MASTER,
            "POST",
            json.dumps({"Name": "servers", "Token": token, "Service": {"Service": "consul"}}),
        )
        == 200
    )
    wait_for("the query", lambda: agent.get_json("/v1/query/servers/execute")["Nodes"], PROMPTLY)


def test_a_bad_replication_token_does_not_stop_revocations(sites):
    server = sites["dc3"].servers[0]
    token = server.call("PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})
    server.call("PUT", "/v1/agent/token/replication", {"Token": str(uuid.uuid4())})
    wait_for(
        "the error",
        lambda: "rejects acl.tokens.replication" in report(server).get("LastErrorMessage", ""),
        PROMPTLY,
    )
    assert status(server, "/v1/acl/token/self", token["SecretID"]) == 200
    assert status(sites.primary, "/v1/acl/token/" + token["AccessorID"], MASTER, "DELETE") == 200
    wait_for(
        "the revocation",
        lambda: status(server, "/v1/acl/token/self", token["SecretID"]) == 403,
        PROMPTLY,
    )
    server.call("PUT", "/v1/agent/token/replication", {"Token": LISTING})
    caught_up(sites, "dc3")


def test_local_tokens_stay_in_their_datacenter(sites):
    agent = sites.agents[0]
    sites.local = grant(agent, PATRONI, Local=True)
    assert (
        writes(agent, sites.local),
        writes(sites.primary, sites.local),
        writes(sites.agents[1], sites.local),
    ) == (200, 403, 403)
    of_primary = grant(sites.primary, PATRONI, Local=True)
    caught_up(sites, "dc2")
    assert [writes(member, of_primary) for member in sites.agents] == [403] * 3
    assert writes(agent, sites.local) == 200
    for other in sites.agents[1:]:
        assert other.request("PUT", "/v1/acl/token", '{"Local": true}')[::2] == (
            500,
            b"Local tokens are disabled",
        )
    # A local management token is not sent to the primary.
    manager = agent.call(
        "PUT", "/v1/acl/token", {"Local": True, "Policies": [{"Name": "global-management"}]}
    )["SecretID"]
    assert agent.request("PUT", "/v1/acl/policy", '{"Name": "abroad"}', token=manager)[::2] == (
        403,
        b"Permission denied",
    )


def test_tokens_work_at_once_after_a_migration_without_token_replication(sites):
    """The snapshot of such a Consul datacenter has policies, but not even the anonymous token."""
    server = sites["dc3"].servers[0]
    token = grant(sites.primary, PATRONI)
    code, _, text = server.request(
        "PUT",
        "/v1/snapshot",
        archive([(19, {"ID": str(uuid.uuid4()), "Name": "former", "Rules": ""})]),
    )
    assert code == 200, text
    assert status(server, "/v1/agent/self", "") == writes(server, token) == 200
    wait_for(
        "the removal", lambda: status(server, "/v1/acl/policy/name/former", MASTER) == 404, PROMPTLY
    )
    sites["dc3"].wait_members()


def test_a_consul_secondary_can_replicate(sites):
    call = Caller(sites.primary)
    listed = call("ACL.TokenList", Token=LISTING, IncludeGlobal=True, IncludeLocal=False)["Tokens"]
    everything = call("ACL.TokenList", Token=MASTER, IncludeGlobal=True, IncludeLocal=True)[
        "Tokens"
    ]
    assert (
        {token["AccessorID"] for token in listed}
        == {token["AccessorID"] for token in everything if not token["Local"]}
        != {token["AccessorID"] for token in everything}
    )
    ids = [token["AccessorID"] for token in everything] + [str(uuid.uuid4())]
    whole = call("ACL.TokenBatchRead", Token=REPLICATION, AccessorIDs=ids, AllowStale=True)[
        "Tokens"
    ]
    assert [token["Hash"] for token in whole] == [token["Hash"] for token in listed] and MASTER in [
        token["SecretID"] for token in whole
    ]
    with pytest.raises(Refused, match="Permission denied"):
        call("ACL.TokenBatchRead", Token=LISTING, AccessorIDs=ids)
    listed = call("ACL.PolicyList", Token=LISTING)["Policies"]
    ids = [policy["ID"] for policy in listed]
    whole = call("ACL.PolicyBatchRead", Token=LISTING, PolicyIDs=ids)["Policies"]
    assert [policy["Hash"] for policy in whole] == [policy["Hash"] for policy in listed] and all(
        policy["Rules"] for policy in whole
    )
    with pytest.raises(Refused, match="Permission denied"):
        call("ACL.PolicyBatchRead", PolicyIDs=ids)


def test_an_outage_does_not_affect_known_tokens_even_across_restarts(sites):
    token, unused, revoked = (grant(sites.primary, PATRONI) for _ in range(3))
    everywhere(sites, revoked, 200)
    sessions = {
        agent: agent.call("PUT", "/v1/session/create", {"TTL": "120s", "Checks": []}, token=token)[
            "ID"
        ]
        for agent in sites.agents
    }
    caught_up(sites, "dc2")

    def patroni_round(agent, tag):
        agent.call("PUT", "/v1/session/renew/" + sessions[agent], token=token)
        assert (
            agent.call("PUT", "/v1/kv/service/pg/leader?acquire=" + sessions[agent], token=token)
            is True
        )
        agent.call("PUT", "/v1/agent/service/register", {"Name": "pg", "Tags": [tag]}, token=token)
        return True

    sites.cut("dc1")
    accessor = json.loads(sites.primary.request("GET", "/v1/acl/token/self", token=revoked)[2])[
        "AccessorID"
    ]
    assert status(sites.primary, "/v1/acl/token/" + accessor, MASTER, "DELETE") == 200
    # The cut is not noticed for six seconds, so a request that used the link would take that long.
    for agent in sites.agents:
        assert timed(patroni_round, agent, "before")[1] < 2.5
    # Clients give up on requests that wait for the primary, and a server stops while others still
    # wait. The kernel can still deliver these requests after the cut, so they must change nothing.
    body = b'{"Policies": [{"Name": "missing"}]}'
    stopping = sites["dc4"].servers[0]
    clients = [socket.create_connection((stopping.address, HTTP_PORT)) for _ in range(4)]
    for client, secret in zip(clients, ("unknown", MASTER) * 2):
        client.sendall(
            b"PUT /v1/acl/token HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: %s\r\n"
            b"Content-Length: %d\r\n\r\n%s" % (secret.encode(), len(body), body)
        )
    assert writes(stopping, token) == 200
    for client in clients[:2]:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.close()
    stopping.process.terminate()
    assert writes(sites.agents[1], unused) == 403
    assert stopping.process.wait(60) == 1 and "shutdown complete" in stopping.log()
    for client in clients:
        client.close()
    members = [
        member for name in SECONDARIES for member in sites[name].servers + sites[name].agents
    ]
    for member in members:
        member.kill()
    for member in members:
        member.start()
    for agent in sites.agents:
        wait_for("a round of Patroni", lambda agent=agent: writes(agent, token) == 200, 60)
        patroni_round(agent, "after")
        wait_for(
            "the new tag in DNS",
            lambda agent=agent: agent.rcode("after.pg.service.consul") == "NOERROR",
            30,
        )
    # With token replication, everything works except changes of global records.
    agent = sites.agents[0]
    assert writes(agent, unused) == writes(agent, sites.local) == 200
    assert (
        agent.get_json("/v1/acl/tokens")
        and agent.call("PUT", "/v1/acl/token", {"Local": True})["Local"]
    )
    assert status(agent, "/v1/acl/policy", MASTER, "PUT", '{"Name": "late"}') == 500
    wait_for("the error", lambda: report(agent)["LastError"] > report(agent)["LastSuccess"], 30)
    assert report(agent)["Running"]
    sites.heal()
    wait_for(
        "the revocation", lambda: all(writes(agent, revoked) == 403 for agent in sites.agents), 60
    )


@pytest.mark.parametrize("replaces", [False, True], ids=["kept", "replaced by equal ones"])
def test_replication_continues_after_a_restore_that_changes_no_acls(sites, replaces):
    """The secondaries learn of the restore and of a revocation in the same round."""
    token = grant(sites.primary, PATRONI)
    everywhere(sites, token, 200)
    sites.primary.cli("snapshot", "save", "earlier.snap", check=True)
    sites.primary.call("PUT", "/v1/acl/token", {"Local": True})  # No secondary copies it.
    secondaries = [server for name in SECONDARIES for server in sites[name].live()]
    for server in secondaries:
        server.pause()
    if replaces:
        restored = sites.primary.cli("snapshot", "restore", "-replace-acls", "earlier.snap")
        revoke(sites.primary, token)
    else:
        revoke(sites.primary, token)
        restored = sites.primary.cli("snapshot", "restore", "earlier.snap")
    for server in secondaries:
        server.resume()
    assert restored.returncode == 0, restored.stderr
    wait_for("the revocation", lambda: all(writes(one, token) == 403 for one in sites.agents), 60)
    assert all(report(agent)["Running"] for agent in sites.agents)


def test_a_restored_primary_stops_replication_if_records_would_change(sites):
    def save_and_restore(between):
        assert sites.primary.cli("snapshot", "save", "earlier.snap").returncode == 0
        result = between()
        sites.primary.cli("snapshot", "restore", "-replace-acls", "earlier.snap", check=True)
        return result

    def new_token():
        token = grant(sites.primary, PATRONI)
        everywhere(sites, token, 200)
        return token

    def is_reported(agent):
        done = agent.cli("status")
        return done.returncode != 0 and "ACL replication has stopped" in done.stdout

    save_and_restore(lambda: None)
    for _ in range(2):  # The first round may have begun before the restore.
        finish_a_round(sites)
    assert all(report(agent)["Running"] for agent in sites.agents)

    token = save_and_restore(new_token)
    later = grant(sites.primary, PATRONI)
    for agent in sites.agents:
        wait_for("the stop", lambda agent=agent: not report(agent)["Running"], PROMPTLY)
        assert "gone back to an earlier state" in report(agent)["LastErrorMessage"]
        assert (writes(agent, token), writes(agent, later)) == (200, 403)
        wait_for("the warning", lambda agent=agent: is_reported(agent), 60)
    secondary = sites["dc3"].servers[0]
    finds(secondary, "acl-replication-stopped", 90, exactly=False)
    assert " remove 2 " in sites.agents[0].cli("acl", "replication", "resume", "-dry-run").stdout
    for agent in sites.agents:
        assert agent.cli("acl", "replication", "resume").returncode == 0
    everywhere(sites, token, 403)
    everywhere(sites, later, 200)
    for agent in sites.agents:
        wait_for("replication", lambda agent=agent: report(agent)["Running"], PROMPTLY)
        wait_for("the warning's end", lambda agent=agent: not is_reported(agent), 60)


def test_a_secondary_that_has_never_replicated_is_reported():
    each = {
        "dc1": settings({"initial_management": MASTER, "agent": MASTER}),
        "dc2": settings({"agent": MASTER, "replication": REPLICATION}),
    }
    federation = Federation({"dc1": 1, "dc2": 1}, {"primary_datacenter": "dc1"}, each)
    for site in federation.datacenters.values():
        site.token = MASTER
    with federation:
        server = federation["dc2"].servers[0]
        wait_for("the warning", lambda: "keeps failing" in server.cli("status").stdout, 120)
        finds(server, "acl-replication-failing", 120, exactly=False)
        create_replication_tokens(federation["dc1"].servers[0])

        def has_ended():
            output = server.cli("status").stdout
            return "Servers:" in output and "keeps failing" not in output

        wait_for("the warning's end", has_ended, 120)


def test_a_rebuilt_primary_stops_replication_until_it_is_resumed(sites, tmp_path):
    token = grant(sites.primary, PATRONI)
    everywhere(sites, token, 200)
    assert sites.primary.cli("snapshot", "save", "primary.snap").returncode == 0
    with prometheus(sites["dc2"], tmp_path) as send_query:
        sites.primary.kill()
        shutil.rmtree(sites.primary.data_dir)
        sites.join_wan("dc1", [sites["dc2"].servers[0].address])
        sites.primary.start()
        sites["dc1"].wait_members()
        create_replication_tokens(sites.primary)
        intruder = sites.primary.call(
            "PUT", "/v1/acl/token", {"Policies": [{"Name": "global-management"}]}
        )["SecretID"]
        for agent in sites.agents:
            wait_for("the stop", lambda agent=agent: not report(agent)["Running"], 90)
            assert (
                "cluster ID of the primary datacenter has changed"
                in report(agent)["LastErrorMessage"]
            )
            assert any(
                "ACL replication has stopped" in server.log() for server in agent.site.servers
            )
            assert (writes(agent, token), writes(agent, intruder)) == (200, 403)
            assert agent.cli("acl", "replication", "resume", token=intruder).returncode == 1
        assert writes(sites.agents[0], sites.local) == 200
        assert sites.agents[0].cli("acl", "replication", "status").returncode == 2
        alerts = {"ProconsulAclReplicationStopped", "ProconsulAclReplicationFailing"}
        wait_for(
            "the alerts",
            lambda: alerts
            <= {
                alert["metric"]["alertname"] for alert in send_query('ALERTS{alertstate="firing"}')
            },
            60,
        )

    assert (
        " remove 0 " not in sites.agents[0].cli("acl", "replication", "resume", "-dry-run").stdout
    )
    assert writes(sites.agents[0], token) == 200 and not report(sites.agents[0])["Running"]
    # A migration from Consul also gives the same records a new cluster ID.
    assert sites.primary.cli("snapshot", "restore", "-replace-acls", "primary.snap").returncode == 0
    for agent, secret in zip(sites.agents, (MASTER, MASTER, RESCUE)):
        done = agent.cli("acl", "replication", "resume", token=secret)
        assert "0 removed" in done.stdout, done.stderr
    for agent in sites.agents:
        wait_for("replication", lambda agent=agent: report(agent)["Running"], PROMPTLY)
    everywhere(sites, token, 200)
    everywhere(sites, grant(sites.primary, PATRONI), 200)
    assert status(sites.primary, "/v1/acl/replication/resume", MASTER, "PUT") == 400
