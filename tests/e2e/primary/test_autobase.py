"""Tests automatic ties, and sites that are configured in the shape that Autobase generates."""
import json

import pytest

from harness import Site, blocks, wait_for
from harness.acl import grant
from harness.patroni import MASTER_NAME, PatroniCluster, require
from harness.topics.doctor import finds
from harness.topics.patroni_api import Port
from harness.topics.patroni_records import clusters
from harness.topics.primary_name import SESSIONS, let_anyone_read_the_catalog

KEY = "service/patroni/leader"
# Neither unit refers to the other, and the agent's has no socket.
AGENT_UNIT = """[Unit]
After=network-online.target
[Service]
ExecStart=proconsul agent -config-file=%s
KillMode=process
Restart=on-failure
RestartSec=42s
"""
PATRONI_UNIT = """[Unit]
After=network.target
[Service]
User=postgres
ExecStart=/usr/bin/patroni %s
KillMode=process
Restart=on-failure
"""


def services(api, interval="2s"):
    """Returns one service for each role. Both have the port of PgBouncer, and no metadata."""
    roles = (("master", "primary", ["master", "primary"]), ("replica", "replica?lag=9MB", []))
    return [
        {
            "name": "patroni",
            "id": "patroni-" + role,
            "tags": tags or [role],
            "port": 6432,
            "checks": [
                {"http": "%s/%s" % (api, path), "tls_skip_verify": True, "interval": interval},
                {"args": ["true"], "interval": "5s"},
            ],
        }
        for role, path, tags in roles
    ]


def define_services(agent, api, **options):
    agent.extra.update(enable_local_script_checks=True, services=services(api, **options))


def instance(agent, service_id="patroni-master"):
    """Returns the catalog's record of a service of this agent."""
    node = agent.site.servers[0].get_json("/v1/catalog/node/" + agent.name) or {}
    return node.get("Services", {}).get(service_id, {})


def tie(agent):
    meta = instance(agent).get("Meta") or {}
    return meta.get("patroni-leader-key"), meta.get("patroni-member")


def wait_tie(agent, member, key=KEY):
    wait_for("the tie of " + agent.name, lambda: tie(agent) == (member and key, member))


class StandIn:
    """A member with a REST API and a member key. It always claims to be the primary."""

    def __init__(self, agent, name):
        self.agent, self.name, self.scope = agent, name, "patroni"
        self.api = Port(agent.address, self.respond)
        agent.site.cleanup.callback(self.api.close)
        self.url = "http://%s:%d" % (agent.address, self.api.number)
        define_services(agent, self.url, interval="1s")

    def respond(self, path):
        identity = {"scope": self.scope, "name": self.name}
        body = {"state": "running", "role": "primary", "xlog": {"location": 1}, "patroni": identity}
        return 200 if path == "/primary" else 503, body

    def join(self, namespace="service", token=None):
        name = "patroni-" + self.name
        session = self.agent.create_session(
            token, Name=name, Checks=[], Behavior="delete", LockDelay="0s"
        )
        path = "/v1/kv/%s/patroni/members/%s?acquire=%s" % (namespace, self.name, session)
        value = {"api_url": self.url + "/patroni", "state": "running", "role": "primary"}
        assert self.agent.call("PUT", path, value, token=token)
        return session

    def lead(self, session):
        assert self.agent.put(KEY, self.name, "?acquire=" + session)

    def expire(self, session):
        self.agent.call("PUT", "/v1/session/destroy/" + session)

    def wait_checks(self, count):
        wanted = self.api.paths.count("/primary") + count
        wait_for("runs of the check", lambda: self.api.paths.count("/primary") >= wanted)


def wait_named(site, *members):
    addresses = sorted(member.agent.address for member in members)
    wait_for("the name", lambda: sorted(site.servers[0].addresses(MASTER_NAME)) == addresses)


@pytest.fixture(name="pair")
def start_pair():
    """Yields a member on a server and one on a client agent, whose token may read no key."""
    with Site(1, acl=True) as site:
        server, agent = site.servers[0], site.add_agent()
        let_anyone_read_the_catalog(server)
        rules = 'node "%s" { policy = "write" } service "patroni" { policy = "write" }'
        token = grant(server, rules % agent.name)
        agent.extra["acl"] = site.extra["acl"] | {"tokens": {"agent": token, "default": token}}
        server.extra["acl"] = site.extra["acl"] | {
            "tokens": site.extra["acl"]["tokens"] | {"config_file_service_registration": site.token}
        }
        members = StandIn(server, "pg1"), StandIn(agent, "pg2")
        assert server.reload()[0] == 200
        agent.start()
        site.settle()
        yield members


def test_a_former_primary_keeps_its_tie_until_another_patroni_responds(pair):
    new, old = pair
    site = old.agent.site
    new_session, old_session = new.join(), old.join()
    old.lead(old_session)
    for member in pair:
        wait_tie(member.agent, member.name)
        assert "patroni-member" not in instance(member.agent, "patroni-replica")["Meta"]
    wait_named(site, old)

    old.expire(old_session)
    new.lead(new_session)
    wait_named(site, new)
    # The member key is gone, so the agent could not tie the service a second time.
    before = instance(old.agent)
    old.agent.kill()
    old.agent.start()
    old.wait_checks(1)
    wait_for("a reload", lambda: old.agent.reload()[0] == 200)
    old.wait_checks(2)
    assert instance(old.agent) == before
    wait_named(site, new)

    # The host now has the primary of another cluster, which that lock must not hide.
    old.scope = "other"
    wait_named(site, old, new)
    assert tie(old.agent) == (None, None)


@pytest.mark.deep
def test_there_is_no_tie_in_doubt_and_doctor_prints_the_lines_to_add(pair):
    holder, other = pair
    server = holder.agent
    holder.lead(holder.join())
    wait_tie(server, "pg1")

    # This token may not write the service, so its key must not tie the service.
    forger = grant(server, SESSIONS + ' key_prefix "evil/" { policy = "write" }')
    forged = other.join("evil", forger)
    other.wait_checks(6)
    assert tie(other.agent) == (None, None)
    other.expire(forged)
    other.join()
    wait_tie(other.agent, "pg2")

    rival = other.join("moved")
    wait_tie(other.agent, None)
    finds(server, "patroni-unprotected", exactly=False)
    wanted = ['patroni-leader-key = "%s"' % KEY, 'patroni-member = "pg2"']

    def printed():
        lines = server.cli("doctor").stdout.splitlines()
        return set(wanted) <= {line.strip() for line in lines}

    wait_for("doctor to print the lines", printed)
    other.expire(rival)
    wait_tie(other.agent, "pg2")

    config = "service/patroni/config"
    assert server.put(config, json.dumps({"standby_cluster": {"host": "10.0.0.9"}}))
    for member in pair:
        wait_tie(member.agent, None)
    # A template leaves this of the section, and Patroni then runs an ordinary cluster.
    assert server.put(config, json.dumps({"standby_cluster": {"host": "", "port": None}}))
    for member in pair:
        wait_tie(member.agent, member.name)


@pytest.mark.deep
@pytest.mark.parametrize(
    "change",
    [
        {"meta": {"patroni-member": ""}},
        {"meta": {"key%d" % number: "" for number in range(62)}},
        {"enable_tag_override": True},
        {"checks": []},
        {"checks": [{"http": "http://localhost:%d/master" % n, "interval": "1s"} for n in (1, 2)]},
    ],
    ids=["own-meta", "full-meta", "tag-override", "no-check", "two-checks"],
)
def test_a_reload_ends_the_tie_of_a_service_that_no_longer_qualifies(pair, change):
    member = pair[1]
    member.join()
    wait_tie(member.agent, "pg2")
    member.agent.extra["services"][0].update(change)
    assert member.agent.reload()[0] == 200
    wait_for("the end of the tie", lambda: tie(member.agent)[0] is None)
    assert (instance(member.agent)["Meta"] or {}) == change.get("meta", {})


def add_cluster(site, count):
    """Returns real members with HTTPS on their REST APIs. Nothing is started."""
    cluster = PatroniCluster(site, [site.add_agent() for _ in range(count)], pgbouncer=False)
    files = site.ca.files("client")
    for member in cluster.members:
        address = member.address + ":8008"
        api = {"listen": "0.0.0.0:8008", "connect_address": address}
        for name, source in (("certfile", "cert_file"), ("keyfile", "key_file")):
            api[name] = "%s/%s.pem" % (member.directory, name)
            with open(files[source], "rb") as original, open(api[name], "wb") as copy:
                copy.write(original.read())
        member.extra["restapi"] = api
        member.consul_settings["register_service"] = False
        member.dcs_settings["synchronous_mode"] = False
        define_services(member.agent, "https://" + address)
    return cluster


def wait_protected(cluster):
    """Waits for a primary, a streaming replica and all ties. Returns the primary."""
    primary = cluster.wait_primary()
    # pg_basebackup also streams, so the replica's own check must pass first.
    require(
        "a replica", lambda: cluster.site.servers[0].addresses("replica.patroni.service.consul")
    )
    require("its replication", primary.streaming)
    for member in cluster.members:
        wait_tie(member.agent, member.name)
    wait_named(cluster.site, primary)
    return primary


@pytest.mark.deep
def test_real_patroni_fails_over_and_the_former_primary_loses_the_name():
    with Site(1, tls=True, namespaces=True) as site:
        server, cluster = site.servers[0], add_cluster(site, 2)
        for member in cluster.members:
            member.agent.start()
            member.start()
        old = wait_protected(cluster)
        problems = clusters(server)[KEY]["Problems"]
        assert "unprotected" not in [problem["Status"] for problem in problems]

        # Gossip continues, so the catalog keeps the former primary's passing checks.
        old.host.filter("tcp sport 8300 drop")
        new = require(
            "a new holder", lambda: cluster.holder() not in (old, None) and cluster.holder()
        )

        def is_named():
            addresses = server.addresses(MASTER_NAME)
            assert old.address not in addresses
            return addresses == [new.address]

        wait_for("the new primary's name", is_named)
        checks = server.get_json("/v1/health/node/" + old.agent.name)
        assert {c["Status"] for c in checks if c["ServiceID"] == "patroni-master"} == {"passing"}


def boot(member):
    """Starts the member's host with both units, and the drop-in of the guide."""
    host, units = member.host, "/usr/lib/systemd/system/"
    host.boot()
    host.path(units + "consul.service").write_text(AGENT_UNIT % member.agent.write_config())
    host.path(units + "patroni.service").write_text(PATRONI_UNIT % member.write_config())
    host.shell(blocks("how-to/other-systems.md")["autobase-drop-in"])
    host.shell("systemctl start consul patroni")


@pytest.mark.deep
def test_with_the_drop_in_the_primary_gives_up_its_lock_at_shutdown_and_the_agent_restarts():
    with Site(1, tls=True, systemd=True) as site:
        cluster = add_cluster(site, 2)
        for member in cluster.members:
            member.dcs_settings["ttl"] = 600  # The lock cannot expire during the test.
            boot(member)
        old = wait_protected(cluster)
        old.host.shell("systemctl start shutdown.target")
        assert cluster.holder() is not old
        new = cluster.wait_primary(other_than=old)
        wait_named(site, new)

        def agent_pid():
            return int(new.host.shell("systemctl show --value -p MainPID consul").stdout)

        # By default, systemd gives up after five starts.
        for _ in range(6):
            pid = agent_pid()
            new.host.shell("kill -9 %d" % pid)
            wait_for("a new agent", lambda: agent_pid() not in (0, pid), 30)
        wait_named(site, new)
        assert cluster.holder() is new
