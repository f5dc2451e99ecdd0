"""Runs generated clusters through changes of the primary and of their certificates, while an
application writes through PgBouncer and the test reads the packets on its hosts' links."""
import contextlib
import signal
import socket
import ssl

import pytest

from harness import blocks, run_program, wait_for
from harness.patroni import MASTER_NAME, require
from harness.topics.encrypted_site import ROW, EncryptedSite
from harness.topics.recent_patroni import recent_patroni
from harness.topics.releases import program_of

pytestmark = pytest.mark.deep

UPGRADE = blocks("how-to/upgrade-cluster.md")
CERTIFICATES = blocks("how-to/certificates.md")
ENCRYPTED = "SELECT DISTINCT ssl FROM pg_stat_activity JOIN pg_stat_ssl USING (pid)"
ENCRYPTED += " WHERE client_addr IS NOT NULL"


@pytest.fixture(autouse=True, scope="module", params=["installed", "recent"])
def patroni_version(request):
    with recent_patroni() if request.param == "recent" else contextlib.nullcontext():
        yield


def wait_cycles(member, count=2):
    before = member.log().count("no action. I am")
    require("Patroni's cycles", lambda: member.log().count("no action. I am") >= before + count)


def follow(running, block):
    """Runs a block of a guide beside the site directory."""
    script = 'proconsul() { "%s" "$@"; }\n%s' % (running.site.binary, block)
    return run_program(["sh", "-ec", script], cwd=running.site.dir, check=True).stdout


def roll_out(running, primary):
    """Installs the files with the clients before their server. After each member, the replicas must
    connect again, and the primary must reach all APIs, as failsafe_mode needs."""
    running.install_pgbouncer()
    running.app.programs["pgbouncer"].send_signal(signal.SIGHUP)
    for agent in [*running.apps, *running.site.servers]:
        agent.call("PUT", "/v1/agent/reload")
    for member in sorted(running.members, key=lambda one: one is primary):
        running.install_member(member)
        member.reload()
        member.agent.call("PUT", "/v1/agent/reload")
        wait_cycles(member)
        primary.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
        assert running.wait_healthy() is primary
        assert "Reload request" in running.patronictl(primary, "reload", "patroni", "--force")


@contextlib.contextmanager
def no_failover(running):
    """Yields the primary, which must keep running and every commit during the block."""
    primary = running.wait_healthy()
    before = [(member.postmaster(), member.process.pid) for member in running.members]
    logged = len(primary.log())
    with running.writer() as writer:
        yield primary
        writer.wait_progress()
        print("the longest pause was %.1f s" % writer.longest_gap(writer.commits[0].time))
    running.check_rows(writer, primary)
    assert [(member.postmaster(), member.process.pid) for member in running.members] == before
    assert "demot" not in primary.log()[logged:].lower()


def accepts(member, port, ca):
    """Returns whether a client that trusts only `ca` accepts the member's certificate."""
    context = ssl.create_default_context(cadata=ca)
    with member.host.inside(), socket.create_connection((member.address, port), 10) as plain:
        if port == member.port:
            plain.sendall(bytes.fromhex("0000000804d2162f"))  # SSLRequest
            assert plain.recv(1) == b"S"
        try:
            context.wrap_socket(plain, server_hostname=MASTER_NAME).close()
        except ssl.SSLCertVerificationError:
            return False
    return True


def test_no_secret_is_visible_in_a_switchover_a_failover_and_a_rewind():
    with EncryptedSite(3) as running, running.capture() as capture:
        first = running.start_cluster()
        print(first.sql("SELECT version()"), running.patronictl(first, "version", "patroni"))
        with running.writer() as writer:
            candidate = running.cluster.standbys()[0]
            running.patronictl(first, "switchover", "--force", "--candidate", candidate)
            second = running.cluster.wait_primary(other_than=first)
            writer.wait_progress()
            assert running.wait_healthy() is second

            # A commit that reaches no replica makes the rewind necessary.
            second.host.cut()
            insert = "SET synchronous_commit = local; INSERT INTO t VALUES ('%s', -1)" % ROW
            second.sql(insert, dbname="shop")
            second.host.die()
            third = running.cluster.wait_primary(other_than=second)
            writer.wait_progress()
            second.host.reconnect()
            second.agent.start()
            second.start()
            assert running.wait_healthy() is third
            assert "pg_rewind exit code=0" in second.log()
            writer.wait_progress()
            assert third.sql(ENCRYPTED) == [(True,)]
        running.check_rows(writer, third)
        assert not second.sql("SELECT n FROM t WHERE n = -1", dbname="shop")

        # Without the server, the primary needs the members' APIs.
        require("the list", lambda: running.cluster.key("failsafe").count("https") == 3)
        wait_cycles(third)
        running.site.servers[0].stop()
        require("the outage", lambda: "failsafe mode is enabled and all members" in third.log())
        app = running.apps[0]
        running.site.servers[0].start()
        assert running.wait_healthy() is third and "demoting" not in third.log().lower()
        token = str(running.directory.path / "monitoring.token")
        require("doctor", lambda: "No problems" in app.cli("doctor", "-token-file", token).stdout)
    assert not capture.seen


def test_an_agent_without_servers_follows_a_switchover():
    with EncryptedSite(2) as running:
        first, app = running.start_cluster(), running.apps[0]
        wait_for("the name", lambda: app.addresses(MASTER_NAME) == [first.address])
        app.host.filter("ip saddr %s drop" % running.site.servers[0].address)
        running.patronictl(first, "switchover", "--force", "--candidate", "db2")
        wait_for("the name", lambda: app.addresses(MASTER_NAME) == [running.members[1].address])


def test_a_cluster_of_1_3_gets_tls_and_new_certificates_without_a_failover():
    with EncryptedSite(2, creator=program_of("1.3.0")) as running:
        directory = running.directory
        running.start_cluster()
        with running.capture() as capture, no_failover(running) as primary:
            running.patronictl(primary, "reload", "patroni", "--force")
        assert {"row", "REST login", "SQL login"} <= capture.seen, "the capture sees too little"

        assert 'lacks tls = "required"' in directory.run("generate")
        directory.edit("  port = 5432\n", "  port = 5432\n" + UPGRADE["tls-offered.hcl"])
        with no_failover(running) as primary:
            directory.run("generate")
            roll_out(running, primary)
            directory.edit(UPGRADE["tls-offered.hcl"], UPGRADE["tls-required.hcl"])
            directory.run("generate")
            roll_out(running, primary)
        assert primary.sql(UPGRADE["tls-check.sql"]) == []

        former = directory.read("database-ca.pem")
        with running.capture() as capture, no_failover(running) as primary:
            follow(running, CERTIFICATES["rotate"])
            # Some versions of Patroni overlook a new certificate if another setting changes too.
            directory.run("rotate tokens")
            roll_out(running, primary)
            new = directory.read("database-ca.pem").replace(former, "")
            ports = [(member, port) for member in running.members for port in (5432, 8008)]
            assert all(accepts(*port, ca) for port in ports for ca in (former, new))
            follow(running, CERTIFICATES["finish"])
            roll_out(running, primary)
        assert directory.read("database-ca.pem") == new and not capture.seen
