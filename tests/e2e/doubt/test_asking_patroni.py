"""Tests that an agent in doubt asks Patroni, with Patroni 3.0.2 and with Patroni 4."""
import contextlib
import http.client
import json
import os
import ssl

import pytest
from harness import Site, run_program, wait_for
from harness.patroni import MASTER_NAME, PatroniCluster, require
from harness.topics.recent_patroni import recent_patroni

pytestmark = pytest.mark.deep


@pytest.fixture(scope="module", params=["installed", "recent"])
def cluster(request):
    with contextlib.ExitStack() as stack:
        if request.param == "recent":
            stack.enter_context(recent_patroni())
        yield stack.enter_context(Site(1, namespaces=True)).start_patroni(2)


@pytest.fixture(scope="module")
def app(cluster):
    agent = cluster.site.start_agent()
    return agent


@pytest.fixture
def primary(cluster, app):
    """The primary of the healthy cluster, which the application's agent names."""
    cluster.wait_replicas(1)
    member = require("a healthy cluster", cluster.healthy)
    expect(app, member)
    wait_for("no correction", lambda: not app.get_json("/v1/agent/corrections"))
    return member


def expect(app, *members):
    addresses = [member.address for member in members]
    wait_for("the answer %s" % addresses, lambda: app.addresses(MASTER_NAME) == addresses)


def enable_failsafe_mode(cluster):
    cluster.configure(failsafe_mode=True)
    wait_for("the list of members", lambda: cluster.key("failsafe").count("http") == 2)


def test_an_agent_without_servers_follows_a_switchover(cluster, app, primary):
    successor = next(member for member in cluster.members if member is not primary)
    app.host.filter("ip saddr %s drop" % cluster.site.servers[0].address)
    switchover = {"leader": primary.name, "candidate": successor.name}
    primary.request("POST", "/switchover", switchover, timeout=60)
    expect(app, successor)
    app.host.filter()


def test_a_holder_that_has_demoted_itself_is_omitted(cluster, app, primary):
    """In failsafe_mode, nobody can foresee the demotion, so only Patroni's response shows it."""
    server = cluster.site.servers[0]
    enable_failsafe_mode(cluster)
    cluster.configure(ttl=120)
    wait_for(
        "sessions with the longer TTL",
        lambda: [one["TTL"] for one in server.get_json("/v1/session/list")] == ["60.0s"] * 2,
    )
    primary = require("a healthy cluster", cluster.healthy)
    replica = next(member for member in cluster.members if member is not primary)
    expect(app, primary)
    replica.host.filter("ip saddr %s tcp dport 8008 drop" % primary.address)
    server.host.filter("ip saddr %s th dport 8300 drop" % primary.address)
    wait_for("the demotion", lambda: not primary.is_primary())
    expect(app)
    assert cluster.holder() is primary
    expect(server)
    replica.host.filter()
    server.host.filter()
    require("a healthy cluster", cluster.healthy).request("PATCH", "/config", {"ttl": 20})


def test_a_primary_in_failsafe_mode_keeps_its_name_without_its_agent(cluster, app, primary):
    enable_failsafe_mode(cluster)
    primary.agent.kill()
    wait_for("the lock to expire", lambda: cluster.holder() is None, 180)
    expect(app, primary)
    assert primary.is_primary() and app.get_json("/v1/agent/corrections")[0]["Named"]
    primary.agent.start()


def test_a_server_that_starts_later_omits_a_holder_that_has_demoted_itself():
    """That server has never received a heartbeat from the holder's agent. Gossip still works, so
    the holder's node does not fail."""
    with Site(3, namespaces=True) as site:
        cluster = site.start_patroni(2)
        cluster.configure(ttl=240)
        wait_for(
            "sessions with the longer TTL",
            lambda: [one["TTL"] for one in site.servers[0].get_json("/v1/session/list")]
            == ["120.0s"] * 2,
        )
        primary = require("a healthy cluster", cluster.healthy)
        primary.agent.host.filter("th sport 8300 drop", "th dport 8300 drop")
        wait_for("the demotion", lambda: not primary.is_primary())
        for server in site.servers:
            expect(server)
        restarted, replaced = site.others(site.wait_leader())
        restarted.stop()
        restarted.start()
        replaced.replace()
        site.wait_equal()
        for server in (restarted, replaced):
            expect(server)
        assert cluster.holder() is primary and not primary.is_primary()


def test_an_agent_uses_the_tls_server_name_of_the_members_check():
    """The certificate has only a host name, while `connect_address` is an IP address. Patroni's
    `service_check_tls_server_name` makes the checks pass, and must also serve an agent in doubt."""
    name = "patroni.site.example"
    with Site(1, namespaces=True) as site:
        command = "openssl req -x509 -newkey rsa:2048 -nodes -keyout api.key -out api.pem"
        command += " -subj /CN=api -addext subjectAltName=DNS:" + name
        run_program(command.split(), cwd=site.dir, check=True)
        files = {"certfile": site.dir + "/api.pem", "keyfile": site.dir + "/api.key"}
        os.chmod(files["keyfile"], 0o644)
        site.prepare = lambda agent: agent.host.environment.update(SSL_CERT_FILE=files["certfile"])
        pair = PatroniCluster(site, [site.start_agent() for _ in range(2)], pgbouncer=False)
        agent = site.start_agent()
        for member in pair.members:
            api = dict.fromkeys(("listen", "connect_address"), member.address + ":8008")
            member.extra = {"restapi": api | files | {"cafile": files["certfile"]}}
            member.dcs_settings["synchronous_mode"] = False
            member.consul_settings["service_check_tls_server_name"] = name
            member.start()
        leader = require("a healthy cluster", pair.healthy, 90)
        successor = next(member for member in pair.members if member is not leader)
        server = site.servers[0]
        wait_for("ok", lambda: server.get_json("/v1/operator/patroni")[0]["Status"] == "ok")
        expect(agent, leader)

        agent.host.filter("ip saddr %s drop" % server.address)
        context = ssl.create_default_context(cafile=files["certfile"])
        context.check_hostname = False
        connection = http.client.HTTPSConnection(leader.address, 8008, timeout=60, context=context)
        with contextlib.closing(connection):
            switchover = {"leader": leader.name, "candidate": successor.name}
            connection.request("POST", "/switchover", json.dumps(switchover))
            assert connection.getresponse().status == 200
        expect(agent, successor)
        agent.host.filter()
