"""Follows the migration guides with real Consul and real Patroni. tests/bench/migration repeats the first test."""
import os
import signal
import time

import pytest

from cluster import blocks, wait_for
from consul_site import GUIDE, NewServer, Site, migrate_under_patroni
from test_gossip import needs_consul

pytestmark = needs_consul


def test_patroni_does_not_notice_a_migration():
    print("longest pause: %.1f s" % migrate_under_patroni().longest)


def test_the_servers_complete_the_switch_if_the_command_is_killed():
    def switch(site):
        command = site.spawn(GUIDE["switch"], site.new[0])
        wait_for("Consul to begin to leave", lambda: "server starting leave" in site.source.log(), 120)
        os.killpg(command.pid, signal.SIGKILL)
        assert "stopped accepting" not in command.communicate()[0]
    print("longest pause: %.1f s" % migrate_under_patroni(switch).longest)


class ServerBeside(NewServer):
    """Shares the address of a Consul server."""

    def __init__(self, consul, key):
        super().__init__(consul.cluster, 10 + consul.number, key)
        self.address = consul.address
        self.blocks.append(GUIDE["beside.hcl"])

    def gossip_address(self):
        return self.address + ":8311"


def test_patroni_on_the_consul_servers_hosts_keeps_its_primary():
    with Site() as site:
        key = site.find_leader_and_key()
        # The worst case: the primary's Consul server leaves early.
        hosts = sorted(site.old, key=lambda one: one is site.source)
        primary = site.start_patroni(hosts)
        connection = primary.connect(30)
        site.new = [ServerBeside(one, key) for one in hosts]
        for server in site.new:
            server.start()
        wait_for("a leader", lambda: " leader " in site.shell("proconsul operator raft list-peers -http-addr 127.0.0.1:8510", site.source).output, 120)
        site.run("beside-join", site.source)
        output = site.run("beside-rehearse", site.source)
        assert "patronictl pause" in output and "consul leave" not in output
        site.run("pause", site.source)
        began = time.monotonic()
        site.remove_followers("beside-rehearse", site.source)
        site.run("beside-switch", site.source)
        site.source.process.wait(60)
        for server in site.new:
            server.stop()
            server.blocks = ["".join(line for line in GUIDE["beside.hcl"].splitlines(True) if "http" not in line and "dns" not in line)]
            server.start()
            wait_for("the server", lambda: server.get_json("/v1/operator/autopilot/health")["FailureTolerance"] == 1, 120)
        wait_for("the name", lambda: site.group.resolve(server=site.new[1]) == [primary.address], 120)
        print("without names for at most %.0f s" % (time.monotonic() - began))
        site.wait_patroni(site.new[0])
        site.run("resume", site.source)
        connection.cursor().execute("CREATE TABLE still_the_primary ()")
        assert site.group.primaries(30) == [primary] and "demot" not in primary.log().lower()


def migrate(site):
    site.start_new_servers()
    site.remove_followers()
    site.run("switch", site.new[0])
    site.source.process.wait(60)
    site.agents[0].store("written", "in Proconsul")


def start_empty_consul(site):
    site.source.kill()
    site.source.data_dir += ".new"
    site.extra.pop("retry_join_wan", None)
    site.source.start()
    wait_for("Consul's leader", site.source.leader, 60)


def finish_going_back(site, other):
    site.new[0].cli("leave")
    site.new[0].process.wait(60)
    for reader in (site.agents[0], other.agents[0]):
        wait_for("the key", lambda: reader.request("GET", "/v1/kv/written?raw&dc=" + site.extra["datacenter"])[2] == b"in Proconsul", 120)


@pytest.mark.parametrize("both", (False, True))
def test_a_federation_with_acls_migrates_and_goes_back(both):
    """The secondary datacenter always migrates. The primary one does so if `both` is set."""
    guide = blocks("how-to/migrate-datacenters.md")
    with Site(1) as first, Site(1, "dc2", first) as second:
        first.start_agents(1)
        second.start_agents(1)
        migrate(second)
        if both:
            first.extra["retry_join_wan"] = [second.new[0].address]
            migrate(first)
            start_empty_consul(first)
            first.run("back", first.new[0])
            assert first.shell(guide["join-wan"], first.new[0]).returncode == 0
            finish_going_back(first, second)
        start_empty_consul(second)
        if not both:
            output = second.shell(GUIDE["back"], second.new[0]).output
            assert "proconsul join -wan" in output and "Proconsul serves the site" in output
        assert second.shell(guide["back"], second.new[0]).returncode == 0
        finish_going_back(second, first)
