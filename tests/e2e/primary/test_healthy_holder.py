"""Tests with real Patroni that a primary which accepts writes keeps its name, although it looks as
if it were about to demote itself, or had crashed. The simulator's fault "overdue" has more."""
import contextlib
import json
import time

import psycopg2
import pytest
from harness import PATIENT, Site, setting_up, wait_for
from harness.patroni import MASTER_NAME, PatroniCluster, require
from harness.topics import shims

pytestmark = pytest.mark.deep


def create_cluster(site, agents, **settings):
    cluster = PatroniCluster(site, agents, pgbouncer=False)
    for member in cluster.members:
        member.dcs_settings |= {"synchronous_mode": False, "ttl": 40, "retry_timeout": 10}
        member.dcs_settings |= settings
    return cluster


def start(cluster, asked):
    """Returns the primary, which is the first member, once each agent in `asked` names it."""
    primary, *replicas = cluster.members
    primary.start()
    require("a primary", primary.is_primary)
    for member in replicas:
        member.start()
    require("the replicas", lambda: len(primary.streaming()) == len(replicas))
    require("the name", lambda: all(agent.addresses(MASTER_NAME) for agent in asked))
    time.sleep(2)  # An agent begins to follow a name within a second of its first lookup.
    return primary


def keeps_name(primary, asked, seconds):
    began = time.monotonic()
    while (elapsed := time.monotonic() - began) < seconds:
        for agent in asked:
            found = agent.addresses(MASTER_NAME)
            assert found == [primary.address], "%s omits it after %d s" % (agent.name, elapsed)
        time.sleep(0.2)


def test_an_edit_that_patroni_rejects():
    """Patroni stores the edit, but rejects it as a whole and keeps its cycle of 10 s. The
    application's agent has no servers, so it goes by the settings alone."""
    with Site(1, namespaces=True) as site:
        with setting_up():
            agent, app = site.start_agent(), site.start_agent()
            cluster, asked = create_cluster(site, [agent], loop_wait=10), [*site.servers, app]
            primary = start(cluster, asked)
            cluster.configure(loop_wait=3, retry_timeout=5, ttl="20s")
            wait_for("Patroni to reject the edit", lambda: "'20s'" in primary.log(), 30)
            time.sleep(1)  # The edit reaches the mirror.
        app.host.filter("th sport 8300 drop", "th dport 8300 drop")
        keeps_name(primary, asked, 25)
        assert primary.is_primary(10)


def test_a_primary_with_its_own_check_whose_patroni_has_died():
    """Nothing is left that could demote it."""
    with Site(1) as site:
        with setting_up():
            agent = site.add_agent()
            cluster = create_cluster(site, [agent])
            (member,) = cluster.members
            member.consul_settings["register_service"] = False
            meta = {"patroni-leader-key": "service/patroni/leader", "patroni-member": member.name}
            check = {"tcp": "%s:%d" % (member.address, member.port), "interval": "1s"}
            service = {"name": "patroni", "tags": ["master"], "meta": meta, "check": check}
            agent.extra["services"] = [service | {"address": member.address, "port": member.port}]
            agent.start()
            site.settle()
            start(cluster, [*site.servers, agent])
        member.process.kill()
        keeps_name(member, [*site.servers, agent], 20)
        assert member.is_primary(10) and cluster.holder() is member


@pytest.mark.parametrize(
    "fault, loop_wait", [("delay 4500", 5), ("stall", 2)], ids=["slow", "stalled"]
)
def test_a_write_that_patroni_retries(fault, loop_wait):
    """The servers' disks delay the record of a synchronous standby, and with it Patroni's cycle."""
    with Site(3, PATIENT, prepare=shims.preload_disk) as site:
        with setting_up():
            agents = [site.start_agent() for _ in range(2)]
            cluster = create_cluster(site, agents, loop_wait=loop_wait)
            asked = [site.servers[0], agents[1]]
            primary = start(cluster, asked)
            # Patroni needs a cycle to read this, and records its standby in a later one.
            config = json.loads(cluster.key("config")) | {"synchronous_mode": True}
            site.servers[0].store("service/patroni/config", json.dumps(config))
        try:
            for server in site.servers:
                shims.set_disk(server, fault)
            keeps_name(primary, asked, 45)
        finally:
            for server in site.servers:
                shims.set_disk(server, None)
        assert primary.is_primary(10) and "demot" not in primary.log().lower()


def test_a_primary_without_a_free_connection():
    with Site(1) as site, contextlib.ExitStack() as connections:
        with setting_up():
            cluster = create_cluster(site, [site.start_agent()])
            primary = start(cluster, site.servers)
            admin = connections.enter_context(contextlib.closing(primary.connect()))
            admin.autocommit = True

            def is_unqueried():
                admin.cursor().execute(
                    "SELECT pg_terminate_backend(pid, 1000) FROM pg_stat_activity "
                    "WHERE application_name LIKE 'Patroni%'"
                )
                with contextlib.suppress(psycopg2.OperationalError):
                    while True:
                        connections.callback(primary.connect().close)
                return primary.request("GET", "/primary")["state"] == "unknown"

            wait_for("Patroni to lack a connection", is_unqueried, 60)
        keeps_name(primary, site.servers, 8)
        assert '"unknown"' in site.agents[0].get_json("/v1/agent/checks").popitem()[1]["Output"]
