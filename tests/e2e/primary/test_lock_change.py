"""Tests what three servers and three client agents do while a leader lock changes hands, and what
they tell the fences. The tests write what Patroni and the fences write."""
import base64
import concurrent.futures
import json

import pytest

from harness import PATIENT, Site, setting_up, wait_for
from harness.acl import grant
from harness.topics.browser import Browser
from harness.topics.patroni_api import Port
from harness.topics.primary_name import ACL, let_anyone_read_the_catalog, wait_rule

pytestmark = pytest.mark.default

DELAY = 3
FENCE = {"User-Agent": "Patroni/fence"}
ON = {"synchronous_mode": True, "failsafe_mode": True, "proconsul": {"early_failover": DELAY}}


class Patroni:
    """A cluster with the primary m0, the synchronous standby m1 and the replica m2, each with its
    own agent."""

    def __init__(self, cluster, scope, config=None, agents=None):
        self.agents, self.server = agents or cluster.agents[:3], cluster.servers[0]
        self.scope, self.prefix = scope, "service/%s/" % scope
        with self.agents[0].host.inside():
            self.postgres = Port(self.agents[0].address)
            self.api = Port(self.agents[0].address, lambda _path: (200, {}))
        self.sessions = [
            self.join(number, "replica" if number else "primary")
            for number in range(len(self.agents))
        ]
        self.lead(0)
        self.server.put(self.prefix + "sync", json.dumps({"leader": "m0", "sync_standby": "m1"}))
        self.configure(config or ON)

    def join(self, number, role):
        agent = self.agents[number]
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
            "api_url": "http://%s:%d/patroni" % (address, self.api.number),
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

    def summary(self):
        [cluster] = [
            one
            for one in self.server.get_json("/v1/operator/patroni")
            if one["LeaderKey"] == self.prefix + "leader"
        ]
        return cluster

    def status(self):
        return self.summary()["EarlyFailover"]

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

    def claim(self, **fields):
        """Writes the record as the primary's fence does."""
        record = {"member": "m0", "tenure": 7, "stamp": 1, "delay_ms": 1000 * DELAY}
        record |= {"early": True, "listed": ["m1", "m2"], "silent": []} | fields
        self.agents[0].put(self.prefix + "fence", json.dumps(record))
        return self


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
    """Removes a test's clusters afterwards."""
    yield site
    assert site.servers[0].request("DELETE", "/v1/kv/service/?recurse")[0] == 200


def test_the_status_says_whether_the_fences_use_the_short_delay(cluster):
    pg = Patroni(cluster, "states").expect("not-fenced")
    assert pg.status()["DelayMillis"] == 1000 * DELAY
    for fields in ({"early": False}, {"listed": []}, {"member": "m1"}):
        assert pg.claim(**fields).state() == "not-fenced", fields
    pg.claim()
    for change, state in [
        ({"proconsul": {"early_failover": 0}}, "off"),
        ({"ttl": "20s"}, "invalid-config"),
        ({"proconsul": {"early_failover": 2}}, "invalid-delay"),
        ({"proconsul": {"early_failover": 20}}, "invalid-delay"),
        ({"synchronous_mode": False}, "asynchronous"),
        ({"pause": True}, "paused"),
        ({"standby_cluster": {"host": "x"}}, "standby-cluster"),
        ({"failsafe_mode": False}, "not-fenced"),
        ({"synchronous_mode": "quorum"}, "armed"),
    ]:
        pg.configure(ON | change)
        assert pg.state() == state, change
    pg.server.call("DELETE", "/v1/kv/" + pg.prefix + "leader")
    pg.expect("no-primary").die()


def test_a_lock_that_a_fence_has_ended_passes_on_with_the_name(cluster):
    """The old primary's session and member key outlast its lock."""
    pg, name = Patroni(cluster, "ended").claim(), "primary.ended.service.consul"
    server, old, new = pg.server, *pg.agents[:2]
    let_anyone_read_the_catalog(server)
    wait_for("the name", lambda: server.addresses(name) == [old.address], 60)

    def operation(verb, key, value=None):
        fields = {"Verb": verb, "Key": pg.prefix + key}
        if value is not None:
            fields["Value"] = base64.b64encode(json.dumps(value).encode()).decode()
        elif verb == "check-index":
            fields["Index"] = server.get_json("/v1/kv/" + pg.prefix + key)[0]["ModifyIndex"]
        return {"KV": fields}

    def write(agent, *operations):
        agent.call("PUT", "/v1/txn", [operation(*one) for one in operations], headers=FENCE)

    def journal():
        return server.get_json("/v1/operator/journal?key=%sleader" % pg.prefix)

    record, before = (
        json.loads(server.request("GET", "/v1/kv/service/ended/fence?raw")[2]),
        journal(),
    )
    write(old, ("check-index", "leader"), ("set", "fence", record | {"stamp": 2}))
    assert journal() == before

    write(new, ("check-index", "fence"), ("check-index", "config"), ("delete", "leader"))
    [lost] = [entry for entry in journal() if entry["Kind"] == "lock-lost"]
    assert (lost["Cause"], lost["Node"], lost["Agent"]) == ("early-failover", old.name, new.name)
    pg.sessions[1] = pg.join(1, "primary")
    pg.lead(1)
    pg.claim(member="m1", tenure=8)
    for agent in (server, old, new):
        wait_for("the name", lambda agent=agent: agent.addresses(name) == [new.address], 60)
    assert old.address not in server.addresses("replica.ended.service.consul")

    server.call("PUT", "/v1/session/destroy/" + pg.sessions[0])
    assert [former["Name"] for former in pg.summary()["FormerPrimaries"]] == ["m0"]
    write(old, ("set", "fenced/m0", {"tenure": 7, "reason": "lease", "time_ms": 1700000000000}))
    assert not pg.summary().get("FormerPrimaries")
    [stop] = [entry for entry in journal() if entry["Kind"] == "fence-stopped"]
    assert (stop["Status"], stop["Detail"], stop["Node"]) == ("m0", "lease", old.name)
    assert stop["Since"].startswith("2023-11-14T22:13:20")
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
        seen = replica.request("GET", paths[1], headers=FENCE)[2]  # A fence does not wait.
        assert b"service/strict/leader" not in seen and not listing.done()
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


@pytest.mark.system
def test_one_server_forbids_the_rule_and_the_web_ui_says_so():
    with Site(3, {**PATIENT, "ui": True}) as cluster:
        # The servers share the hosts of the databases.
        pg = Patroni(cluster, "pg", agents=cluster.servers).claim().expect()
        with Browser(cluster.servers[0]) as page:
            page.open_cluster("pg")
            page.sees("armed, 3 s")
            cluster.servers[2].stop()
            cluster.extra["allow_early_failover"] = False
            cluster.servers[2].start()
            page.sees("allow_early_failover is false on " + cluster.servers[2].name)
        pg.configure(ON | {"pause": True})
        cluster.servers[2].stop()
        pg.expect("forbidden").die()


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
