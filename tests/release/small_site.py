"""Migrates a site whose Patroni members use the Consul servers on their own hosts, and measures the
time for which the hosts' resolvers do not name the primary."""
import collections
import contextlib
import os
import re
import time

import dns.exception
import dns.message
import dns.query
import dns.rcode

from consul_site import GUIDE, ConsulSite, repeating
from harness import BINARY, DNS_PORT, database, wait_for
from harness.patroni import MASTER_NAME

RESOLVER_PORT = 8053


class Resolver:
    """A host's dnsmasq, which forwards to the standard port of that host's agent. `seconds` has the
    time for which each result lasted: an address, the name of a response code, or "timeout"."""

    def __init__(self, host):
        self.address, self.seconds, self.last = host.address, collections.Counter(), None
        lines = ["no-resolv", "no-hosts", "bind-interfaces", "user=root"]
        lines += ["listen-address=" + host.address, "port=%d" % RESOLVER_PORT]
        lines += ["server=/consul/%s#%d" % (host.address, DNS_PORT)]
        database.start_dnsmasq(host, "\n".join(lines))

    def result(self):
        query = dns.message.make_query(MASTER_NAME, "A")
        try:
            response = dns.query.udp(query, self.address, 0.5, RESOLVER_PORT)
        except (dns.exception.Timeout, OSError):
            return "timeout"
        addresses = sorted(item.address for records in response.answer for item in records)
        return " ".join(addresses) or dns.rcode.to_text(response.rcode())

    def sample(self):
        result, now = self.result(), time.monotonic()
        self.seconds[result] += now - (self.last or now)
        self.last = now


def start_beside(site, hosts):
    """Follows steps 1 and 2."""
    key = site.find_leader_and_key()
    site.add_new_servers(key, [10 + one.number for one in hosts], GUIDE["beside.hcl"])
    for server, consul in zip(site.new, hosts):
        server.binary, server.host.address = BINARY, consul.address
        server.extra["retry_join"] = [one.address + ":8311" for one in hosts]
        os.makedirs(server.data_dir)
        script = GUIDE["beside-services"].replace("/var/lib/proconsul", server.data_dir)
        script = script.replace("runuser -u consul -- ", "")  # This machine has no such user.
        assert site.shell(script, consul).returncode == 0
        server.start()
    peers = "proconsul operator raft list-peers -http-addr 127.0.0.1:8510"
    wait_for("a leader", lambda: " leader " in site.shell(peers, site.source).stdout, 120)
    site.run("beside-join", site.source)
    output = site.run("beside-rehearse", site.source)
    assert "patronictl pause" in output and "consul leave" not in output


def demote_consul_servers(site, last):
    """Follows step 4, and the rehearsal of step 5."""
    others = [one for one in site.old if one is not last]
    for consul in sorted(others, key=lambda one: one is site.source):
        consul.process.expect_exit(0)
        site.run("shrink", consul)
        consul.process.wait(60)
        consul.extra |= {"server": None, "bootstrap_expect": None}
        consul.start()
        wait_for("the client agent", consul.leader, 120)
    site.source = last
    rehearsal = GUIDE["beside-rehearse"]
    wait_for("the rehearsal", lambda: "Ready" in site.shell(rehearsal, last).stdout, 120)


def take_standard_ports(site, hosts):
    """Follows step 6."""
    lines = GUIDE["beside.hcl"].splitlines(True)
    for server, consul in zip(site.new, hosts):
        if consul.alive():
            consul.stop()
        server.stop()
        server.arguments = ["-hcl", "".join(one for one in lines if not re.search("http|dns", one))]
        server.start()
        wait_for(
            "the server",
            lambda: server.get_json("/v1/operator/autopilot/health")["FailureTolerance"] == 1,
            120,
        )


def migrate_small_site():
    """Follows "Patroni on the Consul servers' hosts", and fails if the primary is disturbed.
    Returns for each host how long its resolver gave each result but the primary's address."""
    with ConsulSite() as site:
        site.find_leader_and_key()
        # The worst case: the primary is not on the host of Consul's leader.
        hosts = sorted(site.old, key=lambda one: one is site.source)
        primary = site.start_patroni(hosts)
        connection, postmaster = primary.connect(), primary.postmaster()
        resolvers = [Resolver(one.host) for one in hosts]

        def wait_name(some):
            wait_for("the name", lambda: all(one.result() == primary.address for one in some), 120)

        wait_name(resolvers)
        with contextlib.ExitStack() as sampling:
            for resolver in resolvers:
                sampling.enter_context(repeating(resolver.sample, 0.1))
            start_beside(site, hosts)
            site.run("pause", site.source)
            demote_consul_servers(site, hosts[0])
            wait_name(resolvers)
            site.source.process.expect_exit(0)
            site.run("beside-switch", site.source)
            wait_name(resolvers[1:])  # The primary's Patroni has not reached Proconsul yet.
            take_standard_ports(site, hosts)
            wait_name(resolvers)
            site.wait_patroni(site.new[0])
            site.run("resume", site.source)
        assert (
            site.group.primaries(30),
            primary.postmaster(),
            "demot" in primary.log().lower(),
        ) == ([primary], postmaster, False), "the primary was disturbed"
        connection.cursor().execute("CREATE TABLE still_the_primary ()")
        for resolver in resolvers:
            del resolver.seconds[primary.address]
        return [dict(resolver.seconds) for resolver in resolvers]
