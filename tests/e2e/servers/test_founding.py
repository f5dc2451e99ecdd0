"""Tests when empty servers found a site, with the kinds of retry_join that people have.

The tests with the marker `consul` show the differences that docs/reference/cluster.md lists."""
import contextlib
import pathlib
import socket
import socketserver
import threading

import pytest

from harness import BINARY, CONSUL, SERF_PORT, Site, network, wait_for
from harness.topics.peers import needs_consul
from harness.topics.site_files import succeed

FORMER = "are silent or belong to one: %s. "


def ip(*numbers):
    return [network.SUBNET + str(number) for number in numbers]


def hosts(name, *addresses):
    return "".join("%s %s\n" % (address, name) for address in addresses)


HOSTS = (
    hosts("localhost", "127.0.0.1", "::1")
    + hosts("own-name", "127.0.1.1")
    + hosts("three", *ip(1, 2, 3))
    + hosts("five", *ip(1, 2, 3, 4, 5))
    + hosts("six", *ip(1, 2, 3, 4, 5, 6))
    + hosts("former", *ip(4, 5, 6))
    + "".join(hosts("dual-%d" % n, *ip(n), "fd00::%d" % n) for n in (1, 2, 3))
    + "".join(hosts("double-%d" % n, *ip(n, 50 + n)) for n in (1, 2, 3))
)

# name: (running servers, bootstrap_expect, retry_join)
FOUNDED = {
    "all servers": (3, 3, ip(1, 2, 3)),
    "only the first": (3, 3, ip(1)),
    "one name for all": (3, 3, ["three"]),
    "a load balancer": (3, 3, ip(254)),
    "three of five": (3, 3, ip(1, 2, 3, 4, 5)),
    "three of five behind one name": (3, 3, ["five"]),
    "names with both families": (3, 3, ["dual-1", "dual-2", "dual-3"]),
    "names with both families in bootstrap mode": (3, 1, ["dual-1", "dual-2", "dual-3"]),
    "localhost": (1, 1, ["localhost"]),
    "the host's own name": (1, 1, ["own-name"]),
    "another address of the host": (1, 1, ip(51)),
}
# name: (running servers, bootstrap_expect, retry_join, the entries that the servers name)
REFUSED = {
    "three of six": (3, 3, ip(1, 2, 3, 4, 5, 6), ip(4, 5, 6)),
    "three of six behind one name": (3, 3, ["six"], ["six"]),
    "one name for each set": (3, 3, ["three", "former"], ["former"]),
    "two addresses of one family": (3, 3, ["double-1", "double-2", "double-3"], None),
    "one of two": (1, 1, ip(1, 2), ip(2)),
}


class Relay(socketserver.BaseRequestHandler):
    """A load balancer that passes each connection on to the next of three servers."""

    def handle(self):
        self.server.count += 1
        if self.server.skips_caller and self.client_address[0] in ip(1 + self.server.count % 3):
            self.server.count += 1
        target = ip(1 + self.server.count % 3)[0], SERF_PORT
        with contextlib.suppress(OSError), socket.create_connection(target) as backend:
            threading.Thread(target=self.copy, args=(backend, self.request), daemon=True).start()
            self.copy(self.request, backend)

    @staticmethod
    def copy(source, target):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                target.sendall(data)


def start_balancer(site):
    balancer = socketserver.ThreadingTCPServer((ip(254)[0], SERF_PORT), Relay)
    balancer.count, balancer.daemon_threads = 0, True
    # A Consul server that reaches itself takes that for a successful join, and stays alone.
    balancer.skips_caller = site.binary == CONSUL
    site.cleanup.enter_context(balancer)
    threading.Thread(target=balancer.serve_forever, args=(0.05,), daemon=True).start()
    site.cleanup.callback(balancer.shutdown)


@contextlib.contextmanager
def empty_site(binary=BINARY):
    with contextlib.closing(Site(0, binary=binary, namespaces=True)) as site:
        site.cleanup.enter_context(network.inside(site.namespace))
        yield site


def start_servers(site, count, expect, entries):
    """Each host has HOSTS, and a second address on which its server does not listen."""
    if entries == ip(254):
        start_balancer(site)
    for _ in range(count):
        server = site.add_server({"bootstrap_expect": expect, "retry_join": entries})
        script = 'mount --bind %s /etc/hosts && exec "$@"' % server.host.write("hosts", HOSTS)
        server.wrapper = ["unshare", "-m", "sh", "-c", script, "sh"]
        server.host.run("ip", "addr", "add", ip(50 + server.number)[0] + "/24", "dev", "eth0")
        # Hosts with HAProxy often have this setting, with which bind() accepts any address.
        server.host.run("sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind")
        server.start()


def status(server):
    done = server.cli("status")
    return " ".join((done.stdout + done.stderr).split())


def wait_refusal(server, text):
    wait_for("the silent entries in the log", lambda: server.leader() or text in server.log())
    assert server.leader() == "", "the servers have founded a site"
    wait_for("the silent entries in the status", lambda: text in status(server))
    assert server.leader() == ""


@pytest.mark.parametrize("case", FOUNDED)
def test_a_first_start_founds_the_site(case):
    with empty_site() as site:
        start_servers(site, *FOUNDED[case])
        site.wait_leader().store("k", "v")
        assert sum(one.log().count("bootstrapping the cluster") for one in site.servers) == 1


@pytest.mark.parametrize("case", REFUSED)
def test_servers_wait_while_half_of_their_entries_are_silent(case):
    count, expect, entries, silent = REFUSED[case]
    with empty_site() as site:
        start_servers(site, count, expect, entries)
        for server in site.servers:
            # A name that leads only to the server's own host is not silent.
            others = [entry for entry in entries if entry != "double-%d" % server.number]
            wait_refusal(server, FORMER % ", ".join(silent or others))


@needs_consul
@pytest.mark.parametrize("case", [*FOUNDED, *REFUSED])
def test_consul_founds_a_site_with_any_list(case):
    count, expect, entries, *_ = (FOUNDED | REFUSED)[case]
    with empty_site(CONSUL) as site:
        start_servers(site, count, expect, entries)
        site.servers[0].store("k", "v")


def test_a_server_names_the_silent_entries_while_too_few_servers_run():
    with empty_site() as site:
        start_servers(site, 2, 3, ip(1, 2, 3))
        wait_refusal(site.servers[0], "silent or belong to a site: %s." % ip(3)[0])


def test_new_servers_that_are_cut_off_wait_and_then_join():
    with Site(3, namespaces=True) as site:
        old = list(site.servers)
        old[0].store("k", "old")
        new = [site.add_server() for _ in range(3)]
        for server in new:
            for other in old:
                server.host.block(other.host)
            server.start()
        for server in new:
            wait_refusal(server, FORMER % ", ".join(ip(1, 2, 3)))
        site.heal()
        wait_for("the old data", lambda: new[0].request("GET", "/v1/kv/k?raw")[2] == b"old")
        assert not any("bootstrapping the cluster" in server.log() for server in new)


def test_a_site_with_generated_files_is_rebuilt_on_new_addresses():
    """Follows recovery.md, and the advice of the waiting servers."""

    def install(agent, name):
        agent.kill()
        agent.config_dir = root / "site/hosts" / name
        if agent.is_server:
            agent.extra = {"backup": {"directory": agent.data_dir + "-backups"}}
        agent.start()

    def start_three(first):
        servers = [site.add_server(number=first + i) for i in range(3)]
        for name, server in zip(names, servers):
            install(server, name)
        return servers

    names = ("s1", "s2", "s3")
    with empty_site() as site:
        root = pathlib.Path(site.dir)
        described = ",".join("%s=%s" % pair for pair in zip(names, ip(1, 2, 3)))
        succeed(
            root,
            "create -server %s -app app=%s -config-dir %s/site" % (described, ip(100)[0], root),
        )
        site.token = (root / "site/management.token").read_text().strip()
        old = start_three(1)
        client = site.add_agent()
        install(client, "app")
        client.store("k", "v")
        old[0].cli("snapshot", "save", "backup.snap", check=True)
        for server in old:
            server.kill()

        description = root / "site/description.hcl"
        for before, after in zip(ip(1, 2, 3), ip(4, 5, 6)):
            description.write_text(description.read_text().replace(before + '"', after + '"'))
        succeed(root, "generate")
        new = start_three(4)
        wait_refusal(new[0], FORMER % ", ".join(ip(1, 2, 3)))
        assert "`proconsul site revoke -offline NAME` for each former server" in status(new[0])

        for name in names:
            succeed(root, "revoke -offline " + name)
        for name, server in zip(names, new):
            install(server, name)
        install(client, "app")
        new[0].store("ready", "")
        new[0].cli("snapshot", "restore", "backup.snap", check=True)
        wait_for("the old data", lambda: client.request("GET", "/v1/kv/k?raw")[2] == b"v")


@pytest.mark.deep
def test_client_agents_that_remember_the_former_servers_do_not_prevent_a_rebuild():
    with Site(3) as site:
        client = site.start_agent({"retry_join": [site.address_of(n) for n in range(1, 7)]})
        for server in site.servers:
            server.kill()
        entries = [site.address_of(n) for n in (4, 5, 6)]
        new = [site.add_server({"retry_join": entries}) for _ in entries]
        new[0].start()
        wait_for("the first new server", lambda: new[0].leader() == "")
        wait_for("a join", lambda: new[0].cli("join", client.address).returncode == 0)
        for server in new[1:]:
            server.start()
        client.store("k", "v", 120)


@needs_consul
@pytest.mark.parametrize("lists_consul", [False, True])
def test_the_new_servers_of_a_migration_found_their_site(lists_consul):
    """A Consul server counts as an entry that knows no server with Proconsul's data."""
    with Site(3, binary=CONSUL) as site:
        entries = [site.address_of(n) for n in range(1 if lists_consul else 4, 7)]
        new = [site.add_server({"takeover": True, "retry_join": entries}) for _ in range(3)]
        for server in new:
            server.binary = BINARY
            server.start()
        wait_for("a leader", lambda: any("bootstrapping the cluster" in one.log() for one in new))
