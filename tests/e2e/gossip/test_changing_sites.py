"""Tests when a client agent follows new servers. An empty site would grant a lock that is held, so
the agent of a Patroni member waits for a restore or for the operator. The site simulator's faults
`empty` and `move` cover the same rules."""
import json
import pathlib

import pytest

from harness import Site, setting_up, wait_for
from harness.patroni import require
from harness.topics import releases
from harness.topics.primary_name import Patroni
from harness.topics.replacement import write_program

KEY = "service/shop/leader"
MASTER = "master.shop.service.consul"
WAITS = "does not move to the new site"
MOVED = "has moved to another cluster"


def initialize(agent, scope):
    for name, value in ("initialize", "7000000000000000001"), ("config", "{}"), ("status", "{}"):
        agent.store("service/%s/%s" % (scope, name), value)


def start_member(agent, scope="shop"):
    """Writes a member's key as Patroni does. Returns its session."""
    name = "%s-%s" % (scope, agent.name)
    session = agent.create_session(Name=name, TTL="600s", Checks=[], Behavior="delete")
    value = json.dumps({"conn_url": "postgres://%s:5432/postgres" % agent.address})
    assert agent.put("service/%s/members/%s" % (scope, agent.name), value, "?acquire=" + session)
    return session


def saved(agent):
    path = pathlib.Path(agent.data_dir, "serf", "local.snapshot")
    return path.read_text() if path.exists() else ""


def wait_saved(agent, line):
    wait_for(line, lambda: line in saved(agent))


def back_up(server, path):
    server.cli("snapshot", "save", path).check_returncode()
    return path


def restore(server, path):
    server.cli("snapshot", "restore", path).check_returncode()


def empty(site):
    site.servers[0].replace()
    site.wait_leader()


def check_waits(agent):
    """Restarts the agent, so that its verdict is about the site's present data."""
    agent.stop()
    count = agent.log().count(WAITS)
    agent.start()
    wait_for("a verdict", lambda: agent.log().count(WAITS) > count or MOVED in agent.log(), 60)
    assert MOVED not in agent.log()


def test_a_member_follows_only_a_restore_of_all_its_clusters(tmp_path):
    with Site(1) as site:
        server, agent, plain = site.servers[0], site.start_agent(), site.start_agent()
        initialize(agent, "shop")
        partial = back_up(server, tmp_path / "partial.snap")
        initialize(agent, "crm")
        whole = back_up(server, tmp_path / "whole.snap")
        for scope in "shop", "crm":  # Patroni is stopped for the rebuild.
            agent.call("PUT", "/v1/session/destroy/" + start_member(agent, scope))
        assert plain.put("pool/members/a", "1", "?acquire=" + plain.create_session())

        empty(site)
        plain.store("followed", "1")
        wait_for("the reason", lambda: WAITS in agent.log(), 60)
        assert 'clusters="service/shop service/crm"' in agent.log()
        for command in "doctor", "status":
            result = agent.cli(command)
            assert result.returncode != 0 and "proconsul join" in result.stderr

        restore(server, partial)
        initialize(server, "crm")  # Another Patroni has found the site empty.
        restore(server, whole)
        check_waits(agent)

        server.call("DELETE", "/v1/kv/service/crm/?recurse")
        restore(server, whole)
        server.store("service/crm/config", '{"ttl": 40}')
        server.store("service/crm/status", '{"optime": 1}')
        agent.store("followed", "2")


def test_an_application_keeps_the_primary_until_the_new_site_has_one():
    with Site(1) as site:
        agent = site.start_agent()
        Patroni(site, "shop").lead(1)
        wait_for("the name", lambda: agent.resolve(MASTER) == ["10.0.0.1"])
        empty(site)
        cluster = Patroni(site, "shop")
        wait_for("the reason", lambda: WAITS in agent.log(), 60)
        check_waits(agent)
        assert agent.resolve(MASTER) == ["10.0.0.1"]
        cluster.lead(2)
        wait_for("the new primary", lambda: agent.resolve(MASTER) == ["10.0.0.2"], 60)


def test_an_idle_member_is_known_although_the_servers_do_not_list_it():
    """They list nothing without the rule for the primary's name, or for a weak agent token."""
    with Site(1, {"primary_follows_lock": False}) as site:
        agent = site.start_agent({"leave_on_terminate": False})
        initialize(agent, "shop")
        session = start_member(agent)
        agent.stop()
        pathlib.Path(agent.data_dir, "serf", "local.snapshot").unlink()
        agent.start()
        agent.store("connected", "1")

        headers = {"User-Agent": "Patroni/4.0.6"}
        for method, path in (
            ("GET", "kv/service/crm/?recurse=1"),  # This is patronictl, which has no session.
            ("PUT", "session/renew/" + session),
            ("GET", "kv/service/shop/?recurse=1"),
        ):
            agent.request(method, "/v1/" + path, headers=headers)
        empty(site)
        wait_for("a verdict", lambda: WAITS in agent.log() or MOVED in agent.log(), 60)
        assert 'clusters="service/shop"' in agent.log()


@pytest.mark.parametrize("way", ["join", "retry_join", "file"])
def test_an_operator_moves_a_member_without_a_backup(way):
    with Site(1) as site:
        server, agent = site.servers[0], site.start_agent()
        start_member(agent)
        empty(site)
        wait_for("the reason", lambda: WAITS in agent.log(), 60)
        if way == "join":
            agent.cli("join", server.address).check_returncode()
        else:
            agent.stop()
            if way == "file":
                pathlib.Path(agent.data_dir, "serf", "local.snapshot").unlink()
            else:
                agent.extra["retry_join"] = [server.address, site.address_of(50)]
            agent.start()
        agent.store("followed", "1")


def test_a_changed_retry_join_counts_until_it_leads_to_a_site():
    with Site(1) as site:
        server, agent = site.servers[0], site.start_agent({"leave_on_terminate": False})
        start_member(agent)
        agent.stop()
        agent.extra["retry_join"] = [site.address_of(50)]
        agent.start()
        agent.store("through", "the saved members")

        before = next(line for line in saved(agent).splitlines() if line.startswith("# cluster"))
        agent.stop()
        agent.extra["retry_join"] = [site.address_of(50), server.address]
        agent.start()
        wait_for("the end of the change", lambda: before not in saved(agent))
        empty(site)
        check_waits(agent)


@pytest.mark.deep
def test_a_removed_cluster_does_not_hold_its_agent():
    with Site(1) as site:
        agent = site.start_agent()
        for scope in "shop", "crm":
            initialize(agent, scope)
            agent.call("PUT", "/v1/session/destroy/" + start_member(agent, scope))
        wait_saved(agent, "service/crm")
        agent.call("DELETE", "/v1/kv/service/crm/?recurse")
        wait_for("the agent to forget it", lambda: "service/crm" not in saved(agent), 90)
        assert "# patroni: service/shop" in saved(agent)


@pytest.mark.deep
@pytest.mark.parametrize("early", [True, False], ids=["before_the_loss", "after_the_loss"])
def test_an_upgraded_agent_knows_its_member(tmp_path, early):
    """Version 1.2.0 has saved no list of the clusters whose members the agent serves."""
    with Site(0, {"bootstrap_expect": 1}, namespaces=True) as site:
        server, agent = site.add_server(), site.add_agent()
        releases.unpack("agent-of-a-member", site.dir)
        server.start()
        server.store("started", "1")
        backup = back_up(server, tmp_path / "backup.snap")
        if early:
            agent.start()
            wait_saved(agent, "# patroni: service/shop")
        empty(site)
        if not early:
            agent.start()
        check_waits(agent)
        if not early:  # This is all that Patroni does while it has no servers.
            headers = {"User-Agent": "Patroni/4.0.6"}
            agent.request("GET", "/v1/kv/service/shop/?recurse=1", headers=headers)
        restore(server, backup)
        agent.store("followed", "1")


@pytest.mark.deep
def test_the_lock_is_not_granted_again_while_the_old_servers_are_stopped(tmp_path):
    """A cloud lists only the running hosts, so its new servers found a second site."""

    def list_running(servers):
        return write_program(tmp_path, "list", "echo " + " ".join(one.address for one in servers))

    site = Site(3)
    old = list(site.servers)
    site.extra["retry_join"] = ["exec=%s" % list_running(old)]
    with site:
        with setting_up():
            primary, replica = site.start_agent(), site.start_agent()
            initialize(primary, "shop")
            holder = start_member(primary)
            assert primary.put(KEY, primary.name, "?acquire=" + holder)
            start_member(replica)

        primary.pause()
        for server in old:
            server.stop()
        new = [site.add_server() for _ in old]
        list_running(new)
        for server in new:
            server.start()
        wait_for("a verdict", lambda: WAITS in replica.log() or MOVED in replica.log(), 120)
        primary.resume()
        assert replica.request("GET", "/v1/kv/" + KEY)[0] == 500

        for server in old:
            server.start()
        entries = wait_for("the old site", lambda: replica.get_json("/v1/kv/" + KEY), 90)
        assert entries[0]["Session"] == holder


@pytest.mark.deep
def test_no_synchronous_commit_is_lost_on_emptied_servers():
    """Only the asynchronous replica reaches the new servers."""
    with Site(3, namespaces=True) as site:
        cluster = site.start_patroni()
        with setting_up():
            primary = require("a healthy cluster", cluster.healthy)
            named = [primary.name, *cluster.standbys()]
            (late,) = (member for member in cluster.members if member.name not in named)
            current = [member for member in cluster.members if member is not late]

        for member in current:
            member.host.block(late.host)
            late.host.block(member.host)
        for server in site.servers:
            server.kill()
            for member in current:
                member.host.block(server.host)
        for server in site.servers:
            server.replace()

        refusal = "lacks a Patroni cluster that this host uses"
        require("a verdict", lambda: refusal in late.log() or late.is_primary(), 120)
        assert not late.is_primary()
        assert site.servers[0].get_json("/v1/kv/service/?keys") is None
