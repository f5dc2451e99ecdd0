"""Tests that `site remove` is complete, and that `site revoke` spares tokens that are in use."""
import json
import shutil
import signal

import pytest

from generated import generated_site
from harness import wait_for
from harness.acl import known
from harness.topics.doctor import finds
from harness.topics.site_files import succeed

pytestmark = pytest.mark.default

ALIVE, FAILED = 1, 4


def peers(site):
    servers = site.server.get_json("/v1/operator/raft/configuration")["Servers"]
    return {server["Node"]: server for server in servers}


def healthy(site):
    status, _, body = site.server.request("GET", "/v1/operator/autopilot/health")[:3]
    servers = json.loads(body)["Servers"] if status in (200, 429) else []
    return sum(server["Healthy"] and server["Voter"] for server in servers)


def findings(site, host):
    found = site.server.get_json("/v1/operator/doctor?settle=0s")["Findings"]
    return [finding["Code"] for finding in found if host.name in finding["Nodes"]]


def gossip_status(site, host):
    members = site.server.get_json("/v1/agent/members")
    return {member["Name"]: member["Status"] for member in members}.get(host.name)


def wait_joined(site, host):
    wait_for("the node", lambda: site.server.get_json("/v1/health/node/" + host.name), 60)


def wait_called_removed(site, host):
    finds(site.server, "host-removed", exactly=False)
    wait_for("no other finding", lambda: findings(site, host) == ["host-removed"], 60)
    assert host.name not in peers(site) and host.name not in site.run("catalog nodes").split()


def test_a_running_leader_is_removed_and_returns_only_with_new_files():
    with generated_site(3) as site:
        wait_for("three healthy voters", lambda: healthy(site) == 3, 60)
        servers = peers(site)
        other, _, leader = sorted(site.servers, key=lambda host: servers[host.name]["Leader"])
        session = site.lead(site.secret("db1", "pg"), "pg")
        files = site.path / "hosts" / leader.name
        kept = shutil.copytree(files, site.path.parent / "kept")
        site.server = other
        site.run("site remove -dry-run " + leader.name)
        assert "cannot remove itself" in leader.cli("site", "remove", leader.name).stderr
        assert len(peers(site)) == 3 and known(other, site.secret(leader.name))
        site.run("site remove " + leader.name)
        wait_called_removed(site, leader)

        # An empty data_dir gives the server a new node ID.
        leader.stop()
        shutil.rmtree(leader.data_dir)
        wait_for("the leave", lambda: gossip_status(site, leader) not in (ALIVE, FAILED), 60)
        kept.rename(files)
        leader.start()
        refusal = "refusing to add a server that was removed from the site"
        wait_for("the refusal", lambda: any(refusal in host.log() for host in site.servers), 90)
        wait_called_removed(site, leader)

        site.run(f"site add -overwrite -server {leader.name}={leader.address}")
        # Without a connection, the host cannot check the token of a request to reload.
        leader.write_config()
        leader.process.send_signal(signal.SIGHUP)
        wait_for("the server", lambda: leader.name in peers(site), 60)
        assert other.get_json("/v1/kv/service/pg/leader")[0]["Session"] == session


def test_a_client_agent_can_remove_the_server_that_it_uses():
    with generated_site(3) as site:
        agent = site.agents[0]
        agent.start()
        wait_joined(site, agent)
        wait_for("three healthy voters", lambda: healthy(site) == 3, 60)
        in_use = agent.get_json("/v1/agent/self")["Stats"]["consul"]["server_in_use"]
        (used,) = [
            host for host in site.servers if in_use.split(":")[0] in (host.name, host.address)
        ]
        site.server = agent
        site.run("site remove " + used.name)
        wait_called_removed(site, used)


def lists_servers(host):
    return host.request("GET", "/v1/status/peers")[0] == 200


def test_a_removed_host_is_disconnected_until_it_has_new_files():
    with generated_site() as site:
        staying, removed = site.agents
        removed.extra["performance"] = {"rpc_hold_timeout": "100ms"}
        for agent in site.agents:
            agent.start()
            wait_joined(site, agent)
            wait_for("a list of the servers", lambda: lists_servers(agent))
        wait_for("a name", lambda: removed.addresses("consul.service.consul"))
        site.run("site remove " + removed.name)
        wait_for("the refusal", lambda: "this host was removed from the site" in removed.log())
        assert not lists_servers(removed) and lists_servers(staying)
        # The agent has learned of its revoked token first, so it keeps no name that could go stale.
        assert not removed.addresses("consul.service.consul")

        removed.stop()
        site.run(f"site add -overwrite -app {removed.name}={removed.address}")
        removed.start()
        wait_joined(site, removed)


def test_a_dead_server_is_removed_but_not_one_that_the_quorum_needs():
    with generated_site(3) as site:
        wait_for("three healthy voters", lambda: healthy(site) == 3, 60)
        _, needed, dead = site.servers
        dead.kill()
        wait_for("two healthy voters", lambda: healthy(site) == 2, 60)
        assert "no healthy majority" in site.run("site remove -force " + needed.name, 1)
        assert known(site.server, site.secret(needed.name))
        for _ in range(2):
            site.run("site remove " + dead.name)
        assert len(peers(site)) == 2 and dead.name not in site.run("catalog nodes").split()
        wait_for("the leave", lambda: gossip_status(site, dead) not in (ALIVE, FAILED), 60)


def test_a_removal_or_a_revocation_ends_an_instance_that_has_outlasted_its_agent():
    with generated_site(extra={"session_ttl_min": "1s"}) as site:
        sessions, renewed = {}, {}

        def nodes():
            """Returns the instances' nodes, after both members have tried to renew."""
            for name, (token, session) in sessions.items():
                renewed[name] = site.put(token, "session/renew/" + session) == 200
            return [one["Node"] for one in site.server.get_json("/v1/catalog/service/pg")]

        for agent in site.agents:
            agent.start()
            wait_joined(site, agent)
        for agent, ttl in zip(site.agents, ("600s", "10s")):
            name, token = agent.name, site.secret(agent.name, "pg")
            session = agent.create_session(
                token, Name="pg-" + name, Checks=[], TTL=ttl, Behavior="delete"
            )
            sessions[name] = token, session
            service = {"Name": "pg", "ID": "pg/" + name, "Port": 5432, "Tags": ["replica"]}
            agent.call("PUT", "/v1/agent/service/register", service, token=token)
            member = {"conn_url": "postgres://%s:5432/postgres" % agent.address}
            member |= {"role": "replica", "state": "running"}
            assert site.put(token, f"kv/service/pg/members/{name}?acquire={session}", member) == 200
            wait_for("the instance", lambda: name in nodes(), 60)
            agent.leave()
            wait_for("the move", lambda: name + "-removed" in nodes(), 60)

        site.run("site remove db1")
        wait_for("the first instance to go", lambda: nodes() == ["db2-removed"], 60)
        site.run("site rotate tokens db2")
        assert nodes() == ["db2-removed"] and renewed["db2"]
        site.run("site revoke -force db2")
        wait_for("the second instance to go", lambda: not nodes(), 60)


def test_a_token_in_use_blocks_a_revocation_but_not_a_removal():
    with generated_site() as site:
        for agent in site.agents:
            agent.start()
            wait_joined(site, agent)
        reached, missed = site.agents
        old, patroni = site.secret("db2"), site.secret("db1", "pg")
        session = reached.create_session(patroni, Checks=[], TTL="600s")
        assert site.put(patroni, "kv/service/pg/members/db1?acquire=" + session, {}) == 200
        site.run("site rotate tokens db1 db2")
        assert reached.reload()[0] == 200
        for what in ("db2", "-unused", site.accessor(old)):
            assert "db2 still uses" in site.run("site revoke " + what, 1)
        assert "members/db1" in site.run("site revoke db1", 1)
        assert site.put(site.secret("db1", "pg"), "session/renew/" + session) == 200
        site.server.store("after-the-renewal", "")
        denied = site.server.cli("site", "revoke", "db1", token="unknown")
        assert denied.returncode == 1 and "-token-file with management.token" in denied.stderr
        # A command without a token takes the management token from the directory.
        address = "-http-addr=https://%s:8501" % site.server.address
        with site.server.as_client():
            succeed(site.path.parent, "revoke db1 " + address)
        assert known(site.server, old) and not known(site.server, patroni)

        missed.pause()
        assert "db2 has not reported" in site.run("site revoke db2", 1)
        missed.resume()
        site.run("site remove db2")
        assert not known(site.server, old)
        wait_called_removed(site, missed)

        site.run("site remove -offline db1")
        assert site.server.reload()[0] == 200
        wait_for("the reload", lambda: "host-removed" in findings(site, reached), 60)
