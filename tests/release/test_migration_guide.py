"""Follows the migration guides with real Consul and real Patroni."""
import itertools
import os
import re
import signal
import time

import pytest

from consul_site import (
    GUIDE,
    ConsulSite,
    Writer,
    migrate_under_patroni,
    same_name,
    same_primary,
    undisturbed,
)
from harness import BINARY, CONSUL, StallMeter, blocks, wait_for
from harness.database import CREATE_TABLE, TIMEOUTS, Inserter, connect
from harness.patroni import MASTER_NAME, SCOPE
from harness.topics.auto_encrypt import https_trusts
from harness.topics.guides import lookup
from harness.topics.peers import needs_consul
from small_site import migrate_small_site

pytestmark = needs_consul
DATACENTERS = blocks("how-to/migrate-datacenters.md")
# A lookup may fail while the data is copied back, but its result must not be wrong or empty.
IN_STANDBY = None, "SERVFAIL"
ALIVE, LEAVING = 1, 2  # statuses of a member


def test_patroni_does_not_notice_a_migration():
    writer = migrate_under_patroni()
    print("longest pause: %.1f s" % writer.longest)
    # The pause depends on the machine's load. Agents retry for seven seconds, so a shorter pause
    # must not fail a request.
    assert not writer.errors or writer.longest > 7, writer.errors


def test_the_servers_complete_the_switch_if_the_command_is_killed():
    def interrupted_switch(site):
        words, options = site.command(GUIDE["switch"], site.new[0])
        command = site.new[0].host.start("migrate", *words, **options)
        wait_for(
            "Consul to begin to leave", lambda: "server starting leave" in site.source.log(), 120
        )
        os.killpg(command.pid, signal.SIGKILL)
        command.wait_exit(-signal.SIGKILL)
        assert "stopped accepting" not in command.log()

    print("longest pause: %.1f s" % migrate_under_patroni(interrupted_switch).longest)


def test_patroni_on_the_consul_servers_hosts_keeps_its_primary_and_its_name():
    """A lookup may fail while an agent restarts, but never gives another address."""
    hosts = migrate_small_site()
    print(hosts)
    assert set().union(*hosts) <= {"timeout", "SERVFAIL", "REFUSED", "NXDOMAIN"}, hosts


def switch(site):
    """Follows steps 2 to 4."""
    site.remove_followers()
    site.run("switch", site.new[0])
    site.source.process.wait_exit(0)
    site.servers = site.new
    site.agents[0].store("written", "in Proconsul")


def replace_agent(site, agent, binary):
    """Follows step 5, or step 2 of "Go back to Consul" as far as it concerns the agent."""
    agent.kill()
    if (agent.binary, binary) == (BINARY, CONSUL):
        site.run("back-agent", agent)
    agent.binary = binary
    agent.extra["retry_join"] = [server.address for server in site.servers]
    agent.start()
    wait_for(
        "the agent",
        lambda: agent.get_json("/v1/agent/self") and agent.get_json("/v1/kv/written"),
        120,
    )


def start_empty_consul(site):
    """Follows step 3 of "Go back to Consul"."""
    (site.extra["encrypt"],) = set(re.findall(r"(\S+=) \[", site.run("back-key", site.new[0])))
    site.extra.pop("retry_join_wan", None)
    for server in site.old:
        server.kill()
        server.data_dir += ".new"
        server.start()
    wait_for("Consul's leader", lambda: all(server.leader() for server in site.old), 120)


def finish_going_back(site):
    """Follows the steps after `migrate -back`."""

    def sees_all_servers(host):
        """Consul goes on using a server that it shows as leaving. A host that has missed the
        server's denial shows that until its next exchange of members, for up to 30 seconds."""
        members = host.get_json("/v1/agent/members")
        used = {one["Name"] for one in members if one["Status"] in (ALIVE, LEAVING)}
        return used >= {server.name for server in site.old}

    # The servers have their former names. Without help, Consul can take a minute to accept them.
    with StallMeter() as stalls:
        start = time.monotonic()
        wait_for("Consul's servers", lambda: all(map(sees_all_servers, site.old + site.agents)))
        assert time.monotonic() - start < 10 + stalls.seconds
    for server in site.new:
        site.run("back-leave", server)
        server.process.wait_exit(0)
    site.servers = site.old
    wait_for(
        "the key",
        lambda: site.agents[0].request("GET", "/v1/kv/written?raw")[2] == b"in Proconsul",
        120,
    )
    site.wait_patroni(site.agents[0])
    site.run("back-resume", site.agents[0])


def test_patroni_keeps_its_primary_when_the_site_goes_back_to_consul():
    """The primary's host also changes its client agent in both directions. The replica's host keeps
    Consul's agent."""
    with ConsulSite() as site:
        agents = site.start_agents(2)
        site.rotate_key()
        primary = site.start_patroni(agents)
        with undisturbed(site):
            site.start_new_servers()
            switch(site)
            replace_agent(site, agents[0], BINARY)
            site.rotate_key()
        with Writer(agents[1]).running(), same_primary(site):
            site.run("back-pause", agents[0])
            replace_agent(site, agents[0], CONSUL)
            # Otherwise the old registration could be mistaken for the new one.
            wait_for("the agent to remove the service", lambda: site.lookup() == [], 120)
            primary.stop()
            primary.start()
            wait_for("the name to return", lambda: site.lookup() == [primary.address], 120)
            with same_name(site, tolerated=IN_STANDBY):
                start_empty_consul(site)
                site.run("back", site.new[0])
                finish_going_back(site)


def restart_with_certificate(site, agent, root):
    """Restarts an agent with the present servers in retry_join. It gets a new certificate, which
    clients must accept under the CA `root`."""
    replace_agent(site, agent, CONSUL)
    assert https_trusts(agent.address, root)


def wait_named(site, primary):
    for agent in site.agents:
        wait_for(
            "%s to name %s" % (agent.name, primary.name),
            lambda: lookup(agent.address, MASTER_NAME, 2) == [primary.address],
            60,
        )


def fail_over(site, old, writer):
    """Kills the primary and brings it back as a replica. Returns the new primary."""
    site.group.wait_replicas(1)
    wait_named(site, old)
    old.die()
    new = site.group.wait_primary(other_than=old)
    wait_named(site, new)
    writer.wait_progress()
    old.start()
    site.group.wait_replicas(1)
    return new


def test_streaming_agents_with_auto_encrypt_follow_a_failover_in_each_direction():
    """With use_cache, an agent of Consul 1.10 or later answers DNS from a subscription."""
    with ConsulSite(auto_encrypt=True) as site:
        *databases, app = site.start_agents(3, {"dns_config": {"use_cache": True}})
        first, root = site.start_patroni(databases, synchronous=True), site.root_ca()
        first.sql(CREATE_TABLE)
        wait_named(site, first)

        def connect_by_name():
            found = site.lookup()
            if not isinstance(found, list):
                raise LookupError(found)
            return connect(app.host, found[0], port=first.port, **TIMEOUTS)

        with Inserter(site.group.members, connect_by_name, pause=lambda: 0.1) as writer:
            site.start_new_servers()
            switch(site)
            second = fail_over(site, first, writer)
            restart_with_certificate(site, app, root)
            wait_named(site, second)

            site.run("back-pause", app)
            start_empty_consul(site)
            site.run("back", site.new[0])
            finish_going_back(site)
            assert fail_over(site, second, writer) is first
            restart_with_certificate(site, app, root)
            wait_named(site, first)
        writer.check(first)
        writers = [member for member, _ in itertools.groupby(one.member for one in writer.commits)]
        assert writers == [first, second, first]
        assert first.sql("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)") == [("00000003",)]
        assert not any("demot" in member.log().lower() for member in site.group.members)


def test_a_secondary_datacenter_keeps_the_ca_of_auto_encrypt_in_each_direction():
    with ConsulSite(1, auto_encrypt=True) as first, ConsulSite(1, "dc2", first, True) as second:
        (agent,), root = second.start_agents(1), first.root_ca()
        start_datacenter(first, second)
        assert (
            "add -accept-loss=secondary-ca" in first.shell(GUIDE["rehearse"], first.new[0]).stdout
        )
        start_datacenter(second, first)
        switch(second)
        restart_with_certificate(second, agent, root)

        start_empty_consul(second)
        second.run("back", second.new[0], DATACENTERS)
        second.servers = second.old
        wait_for("Consul's CA", lambda: second.root_ca() == root, 120)
        assert wait_for("the agent", lambda: agent.put("written", "in Consul"), 120)
        restart_with_certificate(second, agent, root)


def start_datacenter(site, other):
    """Follows steps 1 and 2 of "Migrate one datacenter at a time"."""
    site.extra.pop("retry_join_wan", None)
    settings = DATACENTERS["federation.hcl"].replace("10.1.0.1", other.servers[0].address)
    site.start_new_servers(re.sub(r"10\.\d\.0\.0/24", "127.0.0.0/8", settings))
    wait_for(
        "the other datacenter",
        lambda: other.extra["datacenter"] in site.run("reach", site.new[0], DATACENTERS),
        60,
    )


def migrate_datacenter(site, other):
    """Follows steps 1 to 4 of "Migrate one datacenter at a time"."""
    start_datacenter(site, other)
    switch(site)
    check = DATACENTERS["check"].replace(
        "pg.service.dc2", "%s.service.%s" % (SCOPE, site.extra["datacenter"])
    )

    def checked():
        output = other.shell(check, other.servers[0]).stdout
        alive = re.findall(r"(?m)^(\S+)\.%s .* alive " % site.extra["datacenter"], output)
        return alive == [site.new[0].name] and re.search(
            r"\sA\s+%s\n" % site.group.members[0].address, output
        )

    wait_for("the result of step 3", checked, 60)


def resume_replication(primary, secondary):
    """Follows step 4, and checks that a new token reaches the secondary datacenter."""
    server = secondary.new[0]
    wait_for(
        "replication to stop", lambda: not server.get_json("/v1/acl/replication")["Running"], 120
    )
    secondary.run("resume", server, DATACENTERS)
    index = primary.agents[0].call("PUT", "/v1/acl/token", {})["CreateIndex"]
    wait_for(
        "the new token",
        lambda: server.get_json("/v1/acl/replication")["ReplicatedTokenIndex"] >= index,
        120,
    )


@pytest.mark.parametrize("both", (False, True))
def test_a_federation_with_acls_migrates_and_goes_back(both):
    """Each datacenter has a Patroni primary. The secondary datacenter always migrates. The primary
    one does so if `both` is set."""
    with ConsulSite(1) as first, ConsulSite(1, "dc2", first) as second:
        for site in first, second:
            site.start_patroni(site.start_agents(1))
        with undisturbed(first, second):
            migrate_datacenter(second, first)
            if both:
                migrate_datacenter(first, second)
                resume_replication(first, second)
        with same_name(first, second, tolerated=IN_STANDBY), same_primary(first, second):
            if both:
                first.run("back-pause", first.agents[0])
                start_empty_consul(first)
                first.run("back", first.new[0])
                first.run("join-wan", first.new[0], DATACENTERS)
                finish_going_back(first)
                resume_replication(first, second)
            second.run("back-pause", second.agents[0])
            start_empty_consul(second)
            if not both:
                output = second.shell(GUIDE["back"], second.new[0]).stdout
                assert "proconsul join -wan" in output and "Proconsul serves the site" in output
            second.run("back", second.new[0], DATACENTERS)
            finish_going_back(second)
        for site, other in (first, second), (second, first):
            wait_for(
                "the remote name",
                lambda: other.lookup(site.extra["datacenter"]) == [site.group.members[0].address],
                120,
            )


def test_a_switch_whose_consul_server_dies_is_completed_after_its_restart():
    """Follows the advice for `THE SITE IS DOWN`. That server is expelled if it starts later."""
    with ConsulSite(1) as site:
        (agent,) = site.start_agents(1)
        site.start_new_servers()
        site.remove_followers()
        old, new = site.source, site.new[0]
        agent.store("written", "after the rehearsal")
        words, options = site.command(GUIDE["switch"], new)
        command = new.host.start("migrate", *words, **options)
        command.expect_exit(1)
        wait_for(
            "Consul to leave", lambda: "server starting leave" in old.log(), 120, interval=0.01
        )
        old.kill()
        command.wait_exit(1, 240)
        assert re.search("CHECK NOW|THE SITE IS DOWN", command.log())
        wait_for(
            "the advice",
            lambda: "THE SITE IS DOWN" in site.shell(GUIDE["switch"], new).stdout,
            120,
            interval=1,
        )
        old.arguments = ["-retry-join", new.address]
        old.start()
        old.process.expect_exit(0)
        wait_for("Consul's leader", old.leader, 120)
        wait_for("the switch", lambda: "Switched" in site.shell(GUIDE["switch"], new).stdout, 240)
        old.process.wait_exit(0)
        assert agent.request("GET", "/v1/kv/written?raw")[2] == b"after the rehearsal"

        agent.store("written", "in Proconsul")
        assert new.get_json("/v1/operator/takeover")["SecondsSinceExpulsion"] == -1
        old.arguments = ["-retry-join", agent.address]
        old.start()
        path = "/v1/operator/takeover"
        wait_for("the expulsion", lambda: new.get_json(path)["SecondsSinceExpulsion"] >= 0, 120)
        wait_for(
            "the agent", lambda: agent.request("GET", "/v1/kv/written?raw")[2] == b"in Proconsul"
        )
