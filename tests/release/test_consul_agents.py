"""Tests real Consul agents and Consul's command line against Proconsul's servers. The agents
answer DNS from their cache. From Consul 1.10 on, such an agent subscribes over gRPC."""
import json
import os
import re

import pytest

from harness import BINARY, CONSUL, PATIENT, Site, acl, run_program, wait_for
from harness.tls import GOSSIP_KEY
from harness.topics.patroni_records import wait_ties
from harness.topics.peers import needs_consul
from harness.topics.primary_name import Patroni, wait_rule

pytestmark = needs_consul
NAME = "primary.pg.service.consul"


def promote(server, address):
    body = {"Node": "db", "Address": address, "Service": {"Service": "pg", "Tags": ["primary"]}}
    wait_for("the write", lambda: server.call("PUT", "/v1/catalog/register", body, timeout=3))


def is_at_least(*release):
    version = re.search(r"v(\d+)\.(\d+)", run_program([CONSUL, "version"]).stdout)
    return tuple(map(int, version.groups())) >= release


def start_consul_agent(site):
    agent = site.add_agent({"dns_config": {"use_cache": True}, "consul_agent_cidrs": None})
    if site.token:
        agent.extra |= acl.settings({"agent": site.token})
    agent.binary = CONSUL
    agent.start()
    site.wait_members()
    # Consul 1.8 starts in its legacy ACL mode, in which the servers resolve no token for it.
    wait_for("the agent to accept the token", lambda: agent.get_json("/v1/agent/self"))
    return agent


def run(agent, *command):
    """Runs a command that uses the agent."""
    env = {
        "CONSUL_HTTP_ADDR": "%s:%d" % agent.endpoint(),
        "CONSUL_HTTP_TOKEN": agent.site.token or "",
    }
    return run_program(command, env=os.environ | env, cwd=agent.site.dir)


def consul(agent, line):
    """Runs a command of Consul, which must succeed. Returns its output."""
    done = run(agent, CONSUL, *line.split())
    assert done.returncode == 0, (line, done.stdout, done.stderr)
    return done.stdout


@pytest.fixture(name="agent", scope="module")
def start_site():
    settings = PATIENT | {"encrypt": GOSSIP_KEY, "consul_agent_cidrs": ["127.0.0.0/8"]}
    with Site(3, settings, acl=True) as site:
        yield start_consul_agent(site)


def test_an_agent_uses_keys_transactions_and_sessions(agent):
    session = agent.create_session(TTL="60s")
    consul(agent, "kv put -acquire -session %s app/lock held" % session)
    assert agent.call("PUT", "/v1/session/renew/" + session)[0]["ID"] == session
    operations = [
        {"KV": {"Verb": "check-session", "Key": "app/lock", "Session": session}},
        {"KV": {"Verb": "set", "Key": "app/value", "Value": "MQ=="}},
    ]
    assert len(agent.call("PUT", "/v1/txn", operations)["Results"]) == 2
    agent.call("PUT", "/v1/session/destroy/" + session)
    assert agent.request("PUT", "/v1/txn", operations)[0] == 409
    assert consul(agent, "kv get -recurse app/").split() == ["app/lock:held", "app/value:1"]


def test_an_agent_uses_the_catalog_health_coordinates_and_queries(agent):
    consul(agent, "services register -name web -port 80")
    wait_for("the service", lambda: agent.get_json("/v1/health/service/web?passing"))
    assert "web" in consul(agent, "catalog services")
    assert agent.name in consul(agent, "catalog nodes -service web")
    query = {"Name": "www", "Token": agent.site.token, "Service": {"Service": "web"}}
    agent.call("POST", "/v1/query", query)
    assert agent.addresses("www.query.consul") == [agent.address]
    server = agent.site.servers[0]
    wait_for(
        "both coordinates",
        lambda: "rtt:" in run(agent, CONSUL, "rtt", server.name, agent.name).stdout,
        120,
    )


def test_events_pass_between_consuls_agents_and_the_servers(agent):
    server = agent.site.servers[0]
    for sender, receiver in ((agent, server), (server, agent)):
        consul(sender, "event -name %s" % sender.name)
        wait_for("the event", lambda: receiver.get_json("/v1/event/list?name=" + sender.name))


def test_an_agent_manages_tokens_policies_and_roles(agent):
    def create(line):
        return json.loads(consul(agent, "acl %s -format json" % line))

    policy = create('policy create -name reader -rules operator="read"')
    role = create("role create -name readers -policy-name reader")
    token = create("token create -role-name readers")
    path = "/v1/operator/raft/configuration"
    assert agent.request("GET", path, token=token["SecretID"])[0] == 200
    consul(agent, 'acl policy update -id %s -rules operator="deny"' % policy["ID"])
    assert agent.request("GET", path, token=token["SecretID"])[0] == 403
    for kind, name in (
        ("token", token["AccessorID"]),
        ("role", role["ID"]),
        ("policy", policy["ID"]),
    ):
        assert name in consul(agent, "acl %s read -id %s" % (kind, name))
        assert name in consul(agent, "acl %s list" % kind)
        consul(agent, "acl %s delete -id %s" % (kind, name))
        assert name not in consul(agent, "acl %s list" % kind)


def test_an_agent_takes_part_in_a_rotation_of_the_gossip_key(agent):
    """A client agent of Consul 1.8.7 refuses these requests itself."""
    host = agent if is_at_least(1, 16) else agent.site.servers[0]
    new = consul(host, "keygen").strip()
    for option in ("-install=" + new, "-use=" + new, "-remove=" + GOSSIP_KEY):
        wait_for(option, lambda: run(host, CONSUL, "keyring", option).returncode == 0)
    assert set(re.findall(r"(\S+) \[4/4\]", consul(host, "keyring -list"))) == {new}


def test_an_agent_saves_and_restores_a_snapshot(agent):
    consul(agent, "kv put saved before")
    consul(agent, "snapshot save backup.snap")
    consul(agent, "kv put saved after")
    consul(agent, "snapshot restore backup.snap")
    assert consul(agent, "kv get saved") == "before\n"


def test_a_restore_through_an_agent_says_that_the_site_keeps_its_tokens(agent):
    """The agent passes on neither the options of a restore nor the servers' report."""
    consul(agent, "snapshot save tokens.snap")
    newer = acl.grant(agent.site.servers[0], 'key "a" { policy = "write" }')
    done = run(agent, BINARY, "snapshot", "restore", "tokens.snap")
    assert done.returncode == 0 and "keeps its present tokens" in done.stdout
    done = run(agent, BINARY, "snapshot", "restore", "-replace-acls", "tokens.snap")
    assert done.returncode == 1 and "does not pass on -replace-acls" in done.stderr
    assert acl.known(agent.site.servers[0], newer)


def test_an_agent_gets_errors_or_empty_lists_for_unsupported_features(agent):
    for line in (
        "intention create a b",
        "acl auth-method read -name a",
        "config read -kind service-defaults -name a",
    ):
        assert run(agent, CONSUL, *line.split()).returncode != 0, line
    assert agent.get_json("/v1/connect/intentions") == agent.get_json("/v1/acl/auth-methods") == []


@pytest.mark.parametrize(
    "programs", [(CONSUL, BINARY), (BINARY, CONSUL)], ids=["consul", "proconsul"]
)
@pytest.mark.parametrize("holders", [1, 2])
def test_both_lock_commands_respect_each_others_locks(agent, programs, holders):
    """Each command runs the next one while it holds the lock. The last one is one too many."""
    holder, contender = programs
    lock = ["lock", "-shell=false", "-timeout=1s", "-n=%d" % holders, "job-%d" % holders]
    for depth, output in ((holders - 1, "ran\n"), (holders, "")):
        done = run(agent, *[holder, *lock] * depth, contender, *lock, "echo", "ran")
        assert done.stdout == output, done.stderr
    assert "timeout during lock acquisition" in done.stderr


def test_an_agent_uses_the_raft_and_autopilot_operations():
    with Site(5, PATIENT, acl=True) as site:
        agent, leader = start_consul_agent(site), site.wait_leader()
        peers = consul(agent, "operator raft list-peers")
        assert re.search(leader.name + " .* leader ", peers) and peers.count(" follower ") == 4
        consul(agent, "operator autopilot set-config -max-trailing-logs=777")
        assert "MaxTrailingLogs = 777" in consul(agent, "operator autopilot get-config")
        wait_for("health", lambda: agent.get_json("/v1/operator/autopilot/health")["Healthy"])
        first, second = site.others(leader)[:2]
        for dead, option in (
            (first, "-id=" + first.node_id()),
            (second, "-address=%s:8300" % second.address),
        ):
            dead.kill()
            wait_for(
                "the failure", lambda: re.search(dead.name + " .* failed", consul(agent, "members"))
            )
            consul(agent, "operator raft remove-peer " + option)
            assert dead.name not in consul(agent, "operator raft list-peers")


def cut_off_each_server(site):
    """Yields a server of the majority while each server in turn is cut off from the others. The
    agent's own server is therefore among them."""
    for alone in site.servers:
        for server in site.others(alone):
            alone.host.block(server.host)
            server.host.block(alone.host)
        yield site.others(alone)[0]
        site.heal()
        site.wait_equal()


def test_an_agent_that_is_refused_writes_through_another_server():
    with Site(3, namespaces=True) as site:
        agent = start_consul_agent(site)
        for _ in cut_off_each_server(site):
            agent.store("written", "1", 120)


def test_a_subscriber_leaves_a_server_that_has_lost_the_leader():
    def is_named(address):
        found = agent.addresses(NAME, 60)
        assert found, "the agent has dropped its data"
        return found == [address]

    if not is_at_least(1, 10):
        pytest.skip("because only Consul 1.10 and later subscribe")
    with Site(3, namespaces=True) as site:
        agent = start_consul_agent(site)
        promote(site.servers[0], "192.0.2.9")
        site.wait_equal()
        wait_for("the name", lambda: agent.addresses(NAME, 60))
        for number, server in enumerate(cut_off_each_server(site)):
            address = "192.0.2.%d" % (10 + number)
            promote(server, address)
            wait_for("the new primary", lambda: is_named(address), 120)


def test_an_agent_that_stops_normally_keeps_patronis_kind_of_session():
    with Site(1) as site:
        server, agent = site.servers[0], start_consul_agent(site)
        consul(agent, "services register -name web")
        wait_for("the name", lambda: server.addresses("web.service.consul"))
        kept = agent.create_session(TTL="600s", Checks=[])
        agent.create_session(TTL="600s")
        agent.stop()
        wait_for("the name to go", lambda: not server.addresses("web.service.consul"))
        wait_for(
            "one session",
            lambda: [one["ID"] for one in server.get_json("/v1/session/list")] == [kept],
        )


def test_every_connection_of_an_agent_is_encrypted():
    """The servers have verify_incoming, so they refuse and log any connection in plain text."""
    with Site(1, tls=True) as site:
        server, agent = site.servers[0], start_consul_agent(site)
        for address in ("192.0.2.1", "192.0.2.2"):
            promote(server, address)
            wait_for("the name", lambda: agent.addresses(NAME) == [address], 30)
        assert agent.get_json("/v1/health/service/pg?cached")[0]["Node"]["Address"] == address
        assert agent.put("a", "1") and agent.request("GET", "/v1/snapshot")[0] == 200
        assert "refused a connection" not in server.log()


def test_an_agent_transfers_the_leadership():
    if not is_at_least(1, 15):
        pytest.skip("because only Consul 1.15 and later have transfer-leader")
    with Site(3, acl=True) as site:
        agent, leader = start_consul_agent(site), site.wait_leader()
        path = "/v1/operator/raft/transfer-leader"
        assert agent.request("POST", path, token="")[0] == 403
        assert wait_for("the transfer", lambda: agent.call("POST", path)) == {"Success": True}
        assert site.wait_leader() is not leader


def test_an_agent_omits_a_former_primary():
    with Site(
        1, {"telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True}}
    ) as site:
        wait_rule(site, 1)
        agent, pg = start_consul_agent(site), Patroni(site, "pg")
        query = {"Name": "pg", "Service": {"Service": "pg", "Tags": ["master"]}}
        pg.server.call("POST", "/v1/query", query)
        pg.expect([1, 2])
        pg.lead(2)
        pg.expect([2])
        assert pg.listed(agent, "/v1/catalog/service/%s?tag=master") == [2]
        wait_for("the query", lambda: agent.addresses("pg.query.consul") == ["10.0.0.2"])
        assert pg.listed(agent, "/v1/health/service/%s?filter=master+in+Service.Tags") == [2]


def test_an_agent_does_not_adopt_the_hidden_tags_of_its_former_primary():
    """Patroni registers with EnableTagOverride, so the agent takes the tags that its sync reads."""
    with Site(1) as site:
        server, agent = site.servers[0], start_consul_agent(site)
        wait_ties(server)
        service = {"Name": "pg", "ID": "pg/m1", "Address": "10.0.0.1", "Port": 5432}
        service |= {"Tags": ["master"], "EnableTagOverride": True}
        agent.call("PUT", "/v1/agent/service/register", service)
        member = json.dumps({"conn_url": "postgres://10.0.0.1:5432/postgres"})
        for name, key, value in (("m1", "members/m1", member), ("m2", "leader", "m2")):
            session = agent.create_session(Name="pg-" + name, Checks=[])
            assert agent.put("service/pg/" + key, value, "?acquire=" + session)

        def services():
            return agent.get_json("/v1/catalog/node/" + agent.name)["Services"]

        wait_for("the omission", lambda: services()["pg/m1"]["Tags"] == [])
        foreign = {"Node": agent.name, "SkipNodeUpdate": True, "Service": {"Service": "foreign"}}
        server.call("PUT", "/v1/catalog/register", foreign)
        consul(agent, "reload")
        wait_for("a full sync", lambda: "foreign" not in services(), 150)
        assert agent.get_json("/v1/agent/services")["pg/m1"]["Tags"] == ["master"]


def test_stale_reads_leave_a_server_that_is_cut_off_from_the_others():
    with Site(3, namespaces=True) as site:
        agent = start_consul_agent(site)
        for number, server in enumerate(cut_off_each_server(site), 1):
            server.store("k", str(number))
            wait_for("the new value", lambda: agent.get_json("/v1/kv/k?stale&raw") == number, 120)


def test_consuls_servers_end_a_session_without_checks_when_its_agent_leaves():
    with Site(1, binary=CONSUL) as site:
        agent = start_consul_agent(site)
        path = "/v1/session/info/" + agent.create_session(Checks=[], TTL="1h")
        assert site.servers[0].get_json(path)
        agent.leave()
        wait_for("the end of the session", lambda: not site.servers[0].get_json(path))
