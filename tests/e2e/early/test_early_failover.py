"""Tests early failover on three servers and three client agents. The tests write what Patroni
writes, and listen on its ports. tests/unit/server/state/early/test_patroni_early.c has the
conditions in the keys, and test_server_early_decision.c the rules for the probes."""
import concurrent.futures
import json
import ssl
import subprocess
import time

import pytest

from harness import PATIENT, Site, setting_up, wait_for
from harness.acl import grant
from harness.topics.browser import Browser
from harness.topics.doctor import finds
from harness.topics.patroni_api import Port
from harness.topics.primary_name import ACL, let_anyone_read_the_catalog, wait_rule
from harness.topics.raft import leads, raft_stat
from harness.topics.shims import preload_disk, set_disk

pytestmark = pytest.mark.default

DELAY = 3
ON = {"synchronous_mode": True, "proconsul": {"early_failover": DELAY}}


class Patroni:
    """A cluster with the primary m0, the synchronous standby m1 and the replica m2, each with its
    own agent."""

    def __init__(self, cluster, scope, config=None, agents=None, api_works=True, tls=None):
        self.agents, self.server = agents or cluster.agents[:3], cluster.servers[0]
        self.scope, self.prefix = scope, "service/%s/" % scope
        self.sync_state = "sync"
        with self.agents[0].host.inside():
            self.postgres = Port(self.agents[0].address)
            self.api = Port(self.agents[0].address, self.respond, tls)
        if not api_works:
            self.api.close()
        self.sessions = [
            self.join(number, "replica" if number else "primary")
            for number in range(len(self.agents))
        ]
        self.lead(0)
        self.server.put(self.prefix + "sync", json.dumps({"leader": "m0", "sync_standby": "m1"}))
        self.configure(config or ON)

    def respond(self, _path):
        return 200, {"replication": [{"application_name": "m1", "sync_state": self.sync_state}]}

    def join(self, number, role):
        agent = self.agents[number]
        scheme = "https" if self.api.tls else "http"
        name = "%s-m%d" % (self.scope, number)
        session = agent.create_session(
            Name=name, TTL="600s", Checks=[], Behavior="delete", LockDelay="0s"
        )
        address, port = agent.address, self.postgres.number
        service = {"Name": self.scope, "ID": "%s/m%d" % (self.scope, number), "Tags": [role]}
        service.update(Address=address, Port=port)
        agent.call("PUT", "/v1/agent/service/register", service)
        member = {
            "conn_url": "postgres://%s:%d/postgres" % (address, port),
            "role": role,
            "state": "running",
            "api_url": "%s://%s:%d/patroni" % (scheme, address, self.api.number),
            "version": "4.0.6",
        }
        key = "%smembers/m%d" % (self.prefix, number)
        agent.call("DELETE", "/v1/kv/" + key)  # A former session may hold it.
        assert agent.put(key, json.dumps(member), "?acquire=" + session)
        return session

    def lead(self, number):
        assert self.server.put(
            self.prefix + "leader", "m%d" % number, "?acquire=" + self.sessions[number]
        )

    def configure(self, config):
        self.server.put(self.prefix + "config", json.dumps(config))

    def status(self):
        [cluster] = [
            one
            for one in self.server.get_json("/v1/operator/patroni")
            if one["LeaderKey"] == self.prefix + "leader"
        ]
        return cluster["EarlyFailover"]

    def state(self):
        """Returns "armed", or the reason why the rule is not."""
        return self.status()["State"]

    def expect(self, state="armed"):
        try:
            wait_for("%s to be %s" % (self.scope, state), lambda: self.state() == state, 60)
        finally:
            print(self.scope, self.status())
        return self

    def die(self):
        self.postgres.close()
        self.api.close()

    def is_locked(self):
        return self.server.get_json("/v1/kv/%sleader" % self.prefix) is not None

    def wait_end(self, meanwhile=lambda: None):
        wait_for(
            "the lock of %s to end" % self.scope, lambda: meanwhile() or not self.is_locked(), 60
        )


@pytest.fixture(name="site", scope="module")
def start_cluster():
    settings = {
        **PATIENT,
        "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True},
    }
    with Site(3, settings, acl=True) as cluster:
        server = cluster.servers[0]
        with setting_up():
            for number in range(3):  # An agent's token needs no access to keys or sessions.
                token = grant(server, 'node "agent-%d" { policy = "write" }' % (100 + number))
                cluster.start_agent({"acl": {**ACL, "tokens": {"agent": token}}})
            wait_rule(cluster, 1)
            wait_for("all nodes", lambda: len(server.get_json("/v1/catalog/nodes")) == 6)
        yield cluster


@pytest.fixture(name="cluster")
def use_cluster(site):
    """Ends a test's probes afterwards, because the next test may get the same port numbers."""
    yield site
    assert site.servers[0].request("DELETE", "/v1/kv/service/?recurse")[0] == 200


def test_only_the_lock_of_a_fenced_primary_that_is_out_of_service_ends_early(cluster):
    off = Patroni(cluster, "off", {"synchronous_mode": True})
    asynchronous = Patroni(cluster, "async", {**ON, "synchronous_mode": False})
    scopes = "dead patroni-runs postgres-runs renews writes restarted unfenced".split()
    armed = [Patroni(cluster, scope) for scope in scopes]
    # This comes last, so that no other primary gets the number of its closed port.
    firewalled = Patroni(cluster, "firewalled", api_works=False)
    dead, patroni_runs, postgres_runs, renews, writes, restarted, unfenced = (
        one.expect() for one in armed
    )
    assert (off.state(), asynchronous.state(), dead.status()["DelayMillis"]) == (
        "off",
        "asynchronous",
        3000,
    )
    unfenced.sync_state = "async"
    unfenced.expect("not-fenced")
    firewalled.expect("unreached")
    assert off.postgres.connections == off.api.connections == asynchronous.postgres.connections == 0
    finds(dead.server, "early-failover-armed early-failover-not-armed", exactly=False)
    dead.api.paths.clear()  # Doctor asks the REST APIs too.
    sync = dead.server.get_json("/v1/kv/service/dead/sync")[0]

    # Only a session on the primary's own node shows that its Patroni has restarted.
    dead.agents[2].create_session(Name="dead-m0", Checks=[])
    restarted.die()
    restarted.agents[0].create_session(Name="restarted-m0", Checks=[])
    patroni_runs.postgres.close()
    postgres_runs.api.close()
    for one in (off, asynchronous, firewalled, renews, writes, unfenced):
        one.die()

    def renew():
        assert renews.agents[0].request("PUT", "/v1/session/renew/" + renews.sessions[0])[0] == 200
        writes.agents[0].put("service/writes/status", json.dumps({"optime": time.time_ns()}))

    # The other primaries fail a second earlier, so their locks would end first.
    seen = len(dead.api.paths)
    wait_for("more probes", lambda: renew() or len(dead.api.paths) >= seen + 2, 60)
    died = time.monotonic()
    dead.die()
    dead.wait_end(renew)
    assert time.monotonic() - died >= DELAY - 0.1
    assert [
        one.scope for one in armed + [off, asynchronous, firewalled] if not one.is_locked()
    ] == ["dead"]
    assert not dead.postgres.paths and set(dead.api.paths) == {"/patroni"}
    postgres_runs.expect("not-fenced")  # It has outlived the last observation.

    # The old primary's delayed attempt to drop its standby fails.
    after = dead.server.get_json("/v1/kv/service/dead/sync")[0]
    assert after == {**sync, "ModifyIndex": after["ModifyIndex"]}
    assert not dead.agents[0].put(
        "service/dead/sync", '{"leader":"m0"}', "?cas=%d" % sync["ModifyIndex"]
    )

    [lost] = [
        entry
        for entry in dead.server.get_json("/v1/operator/journal?key=service/dead/leader")
        if entry["Kind"] == "lock-lost"
    ]
    *servers, standby = lost["Witnesses"].split(", ")
    assert (lost["Cause"], standby) == ("early-failover", "agent-101") and len(servers) >= 2
    assert lost["Detail"] == "ports %d and %d of %s accepted no connection for 3 s" % (
        dead.postgres.number,
        dead.api.number,
        dead.agents[0].address,
    )
    assert lost["Detail"] in " ".join(
        dead.server.cli("explain", "-verbose", "service/dead/leader").stdout.split()
    )

    # The standby may still be acting on the free lock when the old primary takes it again.
    dead.sessions[0] = dead.join(0, "primary")
    dead.lead(0)
    dead.expect("lock-retaken")


def test_a_lock_counts_as_retaken_before_arming_and_after_a_restart(cluster):
    pg = Patroni(cluster, "retaken").expect()
    pg.server.call("PUT", "/v1/session/destroy/" + pg.sessions[0], {})
    for _ in range(2):  # The "sync" key does not name the new primary yet.
        pg.server.call("PUT", "/v1/session/destroy/" + pg.sessions[1], {})
        pg.sessions[1] = pg.join(1, "primary")
        pg.lead(1)
        Patroni(cluster, "later-" + pg.sessions[1][:8]).expect()  # The servers have seen the lock.
    pg.server.put(pg.prefix + "sync", '{"leader":"m1","sync_standby":"m2"}')
    pg.expect("lock-retaken")
    for server in cluster.servers:
        server.stop()
    cluster.start()
    for agent in cluster.agents:
        wait_for("the agent", lambda agent=agent: agent.get_json("/v1/catalog/nodes"), 60)
    Patroni(cluster, "restarted-servers").expect()
    assert pg.state() == "lock-retaken"


@pytest.mark.deep
def test_after_a_restart_of_all_servers_only_a_power_cut_shortens_the_delay():
    def start(scope, delay, **more):
        config = {**ON, "proconsul": {"early_failover": delay}, "loop_wait": 1, "retry_timeout": 4}
        return Patroni(site, scope, config | more, agents)

    def ending(pg):
        entries = pg.server.get_json("/v1/operator/journal?key=%sleader" % pg.prefix)
        return next(entry["Detail"] for entry in entries if entry["Kind"] == "lock-lost")

    with Site(3, PATIENT) as site:
        agents = [site.start_agent(), site.start_agent()]
        short, long, cut = start("short", DELAY), start("long", 600), start("cut", 600)
        unfenced = start("unfenced", DELAY)
        for pg in (short, long, cut, unfenced):
            pg.expect()
        unfenced.sync_state = "async"
        unfenced.expect("not-fenced")
        for agent in site.servers + agents:
            agent.kill()
        for pg in (short, long, cut, unfenced):
            pg.die()
        site.start()
        agents[1].start()
        wait_for("the agent", lambda: agents[1].get_json("/v1/catalog/nodes"), 60)
        for pg in (cut, unfenced):
            pg.join(1, "replica")  # The standby's Patroni has restarted too.
        cut.wait_end()
        short.wait_end()
        assert long.is_locked() and unfenced.is_locked()
        assert ending(cut).endswith("for 3 s after all servers and the standby had restarted")
        assert ending(short).endswith("for 5 s after all servers had restarted")


def test_a_healthy_primary_with_tls_gets_few_connections(cluster, tmp_path):
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=db -keyout key -out cert"
    subprocess.run(command.split(), cwd=tmp_path, capture_output=True, check=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "cert", tmp_path / "key")
    pg = Patroni(cluster, "calm", tls=tls).expect()

    def connections_during_two_observations():
        before, seen = pg.postgres.connections + pg.api.connections, len(pg.api.paths)
        wait_for("two observations", lambda: len(pg.api.paths) >= seen + 2, 60)
        return pg.postgres.connections + pg.api.connections - before

    # A pause of the leader wakes the other probers, so a busy machine may need several tries.
    wait_for("the probers to rest", lambda: connections_during_two_observations() <= 4, 60)
    pg.die()


def test_a_replica_outside_the_sync_key_learns_of_the_next_primary_at_once(cluster):
    """A delayed read ends no lock, so the cluster need not turn early failover on."""
    pg = Patroni(cluster, "strict", {"synchronous_mode": True, "synchronous_mode_strict": True})
    standby, replica = pg.agents[1:]
    index = pg.server.get_json("/v1/kv/service/strict/leader")[0]["ModifyIndex"]
    paths = [
        "/v1/kv/service/strict/leader?wait=5m&index=%d" % index,
        "/v1/kv/service/strict/?recurse",
    ]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        watches = [pool.submit(agent.get_json, paths[0], 60) for agent in (standby, replica)]
        assert not concurrent.futures.wait(watches, 0.3).done
        pg.server.call("PUT", "/v1/session/destroy/" + pg.sessions[0])
        assert watches[0].result() is None
        listing = pool.submit(replica.get_json, paths[1])
        assert "service/strict/leader" not in [entry["Key"] for entry in standby.get_json(paths[1])]
        pg.lead(1)
        assert watches[1].result()[0]["Session"] == pg.sessions[1]
        assert "service/strict/leader" in [entry["Key"] for entry in listing.result()]

    # If nobody takes the lock, the replica gets the truth after the delay.
    pg.server.call("PUT", "/v1/session/destroy/" + pg.sessions[1])
    assert replica.get_json("/v1/kv/service/strict/leader") is None

    # The delay ends before Patroni gives up, here after 1 s. It would otherwise last for 3 s.
    pg.configure({"synchronous_mode": True, "synchronous_mode_strict": True, "retry_timeout": 3})
    pg.lead(2)
    pg.server.call("DELETE", "/v1/kv/service/strict/leader")
    assert replica.get_json("/v1/kv/service/strict/leader", 2.8) is None
    pg.die()


@pytest.mark.deep
def test_a_slow_rest_api_never_arms_the_rule(cluster):
    pg = Patroni(cluster, "slow").expect()
    pg.api.respond = lambda path: time.sleep(3.5) or pg.respond(path)
    pg.expect("not-fenced")
    end = time.monotonic() + 10
    while time.monotonic() < end:
        assert pg.state() == "not-fenced"
        time.sleep(0.1)
    pg.die()


@pytest.mark.deep
def test_the_report_of_a_standby_needs_write_access_to_its_node(cluster):
    pg = Patroni(cluster, "denied").expect()
    standby = pg.agents[1]

    def give(policy):
        token = grant(pg.server, 'node "%s" { policy = "%s" }' % (standby.name, policy))
        standby.call("PUT", "/v1/agent/token/agent", {"Token": token})

    give("read")
    try:
        pg.expect("no-report")
    finally:
        give("write")
    pg.expect().die()


@pytest.mark.deep
@pytest.mark.parametrize("own_tls, state", [(False, "not-fenced"), (True, "armed")])
def test_a_rest_api_can_require_the_agents_certificate(own_tls, state):
    with Site(3, PATIENT | {"enable_agent_tls_for_checks": own_tls}, tls=True) as cluster:
        files = cluster.ca.files("server")
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=cluster.ca.ca)
        tls.load_cert_chain(files["cert_file"], files["key_file"])
        tls.verify_mode = ssl.CERT_REQUIRED
        pg = Patroni(cluster, "pg", agents=cluster.servers, tls=tls).expect(state)
        assert bool(pg.api.paths) == own_tls
        pg.die()


@pytest.mark.system
def test_one_server_forbids_the_rule_and_the_web_ui_says_so():
    with Site(3, {**PATIENT, "ui": True}) as cluster:
        # The servers share the hosts of the databases.
        pg = Patroni(cluster, "pg", agents=cluster.servers).expect()
        with Browser(cluster.servers[0]) as page:
            page.open_cluster("pg")
            page.sees("armed, 3 s")
            cluster.servers[2].stop()
            cluster.extra["allow_early_failover"] = False
            cluster.servers[2].start()
            page.sees("allow_early_failover is false on " + cluster.servers[2].name)
        pg.expect("forbidden").die()


@pytest.mark.system
def test_a_new_leader_ends_a_lock_early_only_on_a_recent_observation():
    with Site(3, PATIENT) as cluster:
        leader = cluster.wait_leader()
        hosts = sorted(cluster.servers, key=lambda server: server is not leader)
        old, recent = (Patroni(cluster, scope, agents=hosts) for scope in ("old", "recent"))
        old.server = recent.server = hosts[1]
        recent.expect()
        old.expect().die()
        # Only the leader knows of these signs of life.
        renewal = "/v1/session/renew/" + old.sessions[0]
        wait_for(
            "disarming", lambda: leader.call("PUT", renewal) and old.state() == "not-fenced", 60
        )
        recent.die()
        leader.kill()
        recent.wait_end()
        assert old.is_locked() and old.state() == "not-fenced"


def test_an_open_port_does_not_keep_the_name_of_a_primary_without_an_agent(cluster):
    """Patroni restarts PostgreSQL read-only in this situation, so the port proves nothing."""
    server, agent = cluster.servers[0], cluster.agents[0]
    pg = Patroni(cluster, "serving", {"ttl": 30})
    name = "primary.serving.service.consul"
    let_anyone_read_the_catalog(server)
    wait_for("the name", lambda: server.addresses(name), 60)
    agent.call("PUT", "/v1/session/renew/" + pg.sessions[0])
    agent.kill()
    wait_for("the name to go", lambda: not server.addresses(name), 60)
    assert pg.is_locked() and pg.postgres.connections == 0 and set(pg.api.paths) <= {"/leader"}


@pytest.mark.deep
def test_an_old_observation_of_the_fence_stays_too_old_when_the_leader_resumes_its_term():
    """The primary's ports close, but its Patroni goes on renewing. A leader that resumes its term
    forgets these renewals. It must not take the last observation of the fence for a recent one."""

    def renews_unfenced():
        patroni.agents[0].call("PUT", "/v1/session/renew/" + patroni.sessions[0])
        return patroni.state() == "not-fenced"

    with Site(3, {"performance": None}, namespaces=True, prepare=preload_disk) as site:
        with setting_up():
            patroni = Patroni(site, "shop", agents=[site.start_agent(), site.start_agent()])
            patroni.expect().die()
            wait_for("an old observation", renews_unfenced)
            leader = site.wait_leader()
            term = raft_stat(leader, "term")
            for server in site.servers:
                set_disk(server, "stall")
            leader.host.cut()
            wait_for("the leader to step down", lambda: "left leader state" in leader.log())
            leader.host.reconnect()
            wait_for("the leader's return", lambda: leads(leader), 20)
            for server in site.servers:
                set_disk(server, None)
            assert raft_stat(leader, "term") == term

        end = time.monotonic() + 4 * DELAY
        while time.monotonic() < end:
            assert patroni.is_locked()
            time.sleep(0.2)
        assert patroni.state() == "not-fenced"
