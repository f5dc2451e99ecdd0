"""Tests the fence's process and its hook without Patroni: the ways to the agent and to the members,
the saved state, and what they refuse. The test writes Patroni's keys, and imitates PostgreSQL."""
import contextlib
import json
import os
import pathlib
import shutil
import signal
import socket
import ssl
import struct
import sys
import time

import pytest

from harness import BINARY, Site, run_program, wait_for
from harness.acl import grant
from harness.fence import KEY, all_can_run
from harness.host import run_as_owner
from harness.patroni import free_port

pytestmark = pytest.mark.system

DELAY = 3
CONFIG = {"ttl": 20, "loop_wait": 1, "retry_timeout": 9, "failsafe_mode": True}
CONFIG |= {"synchronous_mode": True, "proconsul": {"early_failover": DELAY}}
POLICY = """
session_prefix "" { policy = "write" }
key_prefix "service/" { policy = "write" }
"""
POSTGRES = "import signal, time; signal.signal(signal.SIGQUIT, signal.SIG_IGN); time.sleep(600)"


class ImitatedMember:
    def __init__(self, cluster, name):
        site = cluster.site
        self.name, self.cluster = name, cluster
        self.host = site.add_host(cluster.scope + name, 100 + len(site.hosts))
        self.directory = pathlib.Path(self.host.directory)
        self.data, self.path = self.directory / "data", self.directory / "fence.conf"
        (self.data / "global").mkdir(parents=True)
        self.owner = run_as_owner(self.directory) | run_as_owner(self.data)
        self.port = free_port(["0.0.0.0"])
        self.rest = site.cleanup.enter_context(socket.socket())  # It reserves the port.
        self.rest.bind(("0.0.0.0", self.port))
        self.url = "http://%s:%d/patroni" % (self.host.address, self.port)
        self.config = {
            "prefix": cluster.prefix,
            "member": name,
            "data_dir": str(self.data),
            "listen": "%s:%d" % (self.host.address, self.port),
            "key": KEY,
            "token": cluster.token,
            "http_addr": "%s:%d" % cluster.server.endpoint(),
        }
        self.set_state(5)

    def set_state(self, state):
        (self.data / "global/pg_control").write_bytes(struct.pack("=Q8xI4x", 7, state))

    def run_primary(self):
        """Its PostgreSQL ignores SIGQUIT, as one does that is stuck."""
        program = self.directory / "postgres"
        program.symlink_to(sys.executable)
        process = self.host.start("pg", program, "-Sc", POSTGRES, cwd=self.data, **self.owner)
        (self.data / "postmaster.pid").write_text("%d\n" % process.popen.pid)
        self.set_state(6)
        return process

    def command(self, *words):
        self.path.write_text(json.dumps(self.config))
        return [self.cluster.program, "fence", *words, self.path]

    def start(self, **options):
        self.fence = self.host.start(
            "fence", *self.command(), stop_statuses=[0], **self.owner, **options
        )

    def run(self, *words):
        return run_program(self.command(*words), **self.owner)

    def wait_log(self, text):
        wait_for(text, lambda: text in self.fence.log())


class Cluster:
    """The member `primary` holds the lock."""

    def __init__(self, site, scope):
        self.site, self.server, self.scope = site, site.servers[0], scope
        self.prefix, self.token = "service/" + scope, grant(self.server, POLICY)
        self.program = BINARY if all_can_run(BINARY) else site.dir + "/proconsul"
        if not os.path.exists(self.program):
            shutil.copy(BINARY, self.program)
        self.primary, self.replica = self.members = ImitatedMember(self, "a"), ImitatedMember(
            self, "b"
        )
        self.postgres = self.primary.run_primary()

    def put(self, key, value, query=""):
        text = value if isinstance(value, str) else json.dumps(value)
        assert self.server.put(self.prefix + "/" + key, text, query)

    def get(self, key):
        return self.server.get_json("/v1/kv/%s/%s?raw" % (self.prefix, key)) or {}

    def write_keys(self):
        self.put("config", CONFIG)
        self.put("initialize", "7")
        self.put("history", [[1, 2, "x" * 100]] * 4000)
        self.put("failsafe", {one.name: one.url for one in self.members})
        self.put("sync", {"leader": "a", "sync_standby": "b"}, "?flags=%d" % (2**64 - 1))
        lock = "?acquire=" + self.server.create_session(Name=self.scope + "-a", Checks=[])
        self.put("members/a", {"state": "running", "role": "primary"}, lock)
        self.put("leader", "a", lock)

    def start(self):
        self.write_keys()
        for member in self.members:
            member.start()
        self.wait_record(listed=["b"], early=True)

    def wait_record(self, **fields):
        wait_for("the record", lambda: self.get("fence") | fields == self.get("fence"))


@pytest.fixture(name="site", scope="module")
def start_site():
    with contextlib.closing(Site(1, acl=True, tls=True)) as site:
        server = site.servers[0]
        server.ports["https"] = free_port(["0.0.0.0"])
        http = "%s unix://%s/agent" % (server.address, site.dir)
        server.extra |= {
            "addresses": {"http": http, "https": "0.0.0.0"},
            "unix_sockets": {"mode": "0777"},
        }
        site.start()
        yield site


@pytest.fixture(name="cluster")
def create_cluster(site):
    cluster = Cluster(site, "c%d" % len(site.hosts))
    yield cluster
    for member in cluster.members:
        member.host.kill(*member.host.programs)


def test_members_find_each_other_by_name_and_the_agent_by_tls_or_a_socket(cluster, site):
    primary, replica = cluster.members
    for key, path in site.ca.files("client").items():
        primary.config[key] = shutil.copyfile(path, primary.directory / key).as_posix()
    primary.config["http_addr"] = "https://%s:%d" % cluster.server.endpoint("https")
    primary.start()
    primary.wait_log("IP address mismatch")
    primary.fence.stop()

    primary.config["http_addr"] = "https://localhost:%d" % cluster.server.ports["https"]
    replica.config |= {"http_addr": "unix://%s/agent" % site.dir, "listen": "*:%d" % replica.port}
    replica.url = "http://localhost:%d/patroni" % replica.port
    cluster.start()


def test_a_renewed_certificate_needs_no_signal_and_verification_can_be_off(cluster, site):
    primary, replica = cluster.members
    files = site.ca.files("client")
    for member in cluster.members:
        for key, path in files.items():
            member.config[key] = shutil.copyfile(path, member.directory / key).as_posix()
    primary.config["http_addr"] = "https://localhost:%d" % cluster.server.ports["https"]
    replica.config["http_addr"] = "https://%s:%d" % cluster.server.endpoint("https")
    replica.config |= {"ca_file": None, "tls_skip_verify": True}
    shutil.copyfile(files["cert_file"], primary.config["ca_file"])
    cluster.write_keys()
    for member in cluster.members:
        member.start()
    primary.wait_log("cannot read the cluster's keys")
    shutil.copyfile(files["ca_file"], primary.config["ca_file"])
    replica.wait_log("the record lists this member")


def test_a_fence_that_cannot_find_its_standby_does_not_claim_the_record(cluster):
    """It could not stop that member after the promotion, but would confirm a stop."""
    member = cluster.primary
    cluster.postgres.kill()
    member.set_state(5)
    cluster.write_keys()
    member.start()
    member.wait_log("another PID namespace")
    assert member.run("hook", "-delay=1s").returncode == 0
    assert not cluster.get("fence")


def test_a_response_comes_from_the_address_that_was_asked(cluster):
    """A firewall between the members would drop any other."""
    primary, replica = cluster.members
    for listen in ("0.0.0.0", "*"):
        replica.config["listen"] = "%s:%d" % (listen, replica.port)
        with socket.socket(type=socket.SOCK_DGRAM) as relay:
            relay.bind((primary.host.address, 0))
            relay.settimeout(30)
            replica.url = "http://%s:%d/patroni" % relay.getsockname()
            if listen == "0.0.0.0":
                cluster.write_keys()
                primary.start()
            cluster.put("failsafe", {one.name: one.url for one in cluster.members})
            replica.start()
            source = None
            while source is None or source[1] == primary.port:
                datagram, source = relay.recvfrom(100)
                relay.sendto(datagram, (replica.host.address, replica.port))
            assert source == (replica.host.address, replica.port)
        replica.fence.kill()


def test_the_lease_and_the_addresses_outlast_a_restart_without_the_servers(cluster):
    primary, replica = cluster.members
    cluster.start()
    primary.fence.kill()
    primary.config["http_addr"] = "unix:///nonexistent"
    primary.start()
    time.sleep(DELAY + 1)
    assert cluster.postgres.alive()

    cluster.postgres.expect_exit(-signal.SIGKILL)
    replica.fence.kill()
    primary.wait_log("PostgreSQL is down")
    assert "reason=lease" in primary.fence.log() and not cluster.postgres.alive()
    assert (primary.data / "standby.signal").exists()


def test_the_early_end_changes_only_the_index_of_sync(cluster):
    primary, replica = cluster.members
    cluster.start()
    (before,) = cluster.server.get_json("/v1/kv/%s/sync" % cluster.prefix)
    primary.rest.listen(0)
    with socket.create_connection((primary.host.address, primary.port)):  # The port falls silent.
        primary.fence.kill()
        replica.wait_log("ending the lock")
    (after,) = cluster.server.get_json("/v1/kv/%s/sync" % cluster.prefix)
    assert after["ModifyIndex"] > before["ModifyIndex"] and after["Value"] == before["Value"]
    assert not cluster.get("leader")


def test_an_abandoned_primary_stops_only_if_patroni_fails_over_https(cluster, site):
    """Like Patroni's, the responses have no length. A demand for a certificate is no failure."""
    primary, files = cluster.primary, site.ca.files("server")
    primary.url = primary.url.replace("http:", "https:")
    primary.rest.listen()
    primary.rest.settimeout(30)
    cluster.start()
    cluster.put("sync", {})
    cluster.put("members/b", {"state": "running", "role": "replica"})
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files["cert_file"], files["key_file"])

    def respond(status):
        with contextlib.suppress(ssl.SSLError, ConnectionError):
            with context.wrap_socket(primary.rest.accept()[0], server_side=True) as connection:
                assert connection.recv(1000).startswith(b"GET /liveness ")
                connection.sendall(b"HTTP/1.0 %d Status\r\n\r\n" % status)

    for key in ("members/a", "leader"):
        cluster.server.request("DELETE", "/v1/kv/%s/%s" % (cluster.prefix, key))
    for context.verify_mode in (ssl.CERT_REQUIRED, ssl.CERT_NONE):
        for _ in range(4):
            respond(200)
        assert "stopping PostgreSQL" not in primary.fence.log()
    cluster.postgres.expect_exit(-signal.SIGKILL)
    for _ in range(10):
        respond(503)
        time.sleep(0.3)
        if "reason=abandoned" in primary.fence.log():
            break
    assert "reason=abandoned" in primary.fence.log()
    primary.wait_log("PostgreSQL is down")


def test_the_fence_works_without_its_port_and_its_state(cluster):
    primary = cluster.primary
    primary.config["run_dir"] = "/nonexistent"
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind((primary.host.address, primary.port))
        cluster.start()
        assert "cannot write /nonexistent/fence.conf.state" in primary.fence.log()
        assert "cannot listen on UDP" in primary.fence.log()
    primary.wait_log("listening on UDP")


def test_a_wrong_key_or_token_is_logged_and_can_be_corrected(cluster):
    primary, replica = cluster.members
    replica.config["key"] = "A" * 43 + "="
    primary.config["token"] = grant(cluster.server, 'node_prefix "" { policy = "read" }')
    cluster.write_keys()
    for member in cluster.members:
        member.start()
    primary.wait_log("the token is denied")
    primary.config["token"] = cluster.token
    assert primary.run("-check").returncode == 0
    replica.wait_log("wrong key")
    replica.config["key"] = KEY
    assert replica.run("-check").returncode == 0
    replica.fence.send_signal(signal.SIGHUP)
    cluster.wait_record(listed=["b"])
    assert replica.fence.log().count("wrong key") == 1


def test_it_notifies_systemd_and_refuses_a_second_fence_or_another_user(cluster):
    member = cluster.primary
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("\0" + str(member.path))
        systemd.settimeout(30)
        member.start(env={"NOTIFY_SOCKET": "@%s" % member.path, "WATCHDOG_USEC": "1000000"})
        assert {systemd.recv(100) for _ in range(3)} == {b"READY=1", b"WATCHDOG=1"}
    assert "another fence is running" in member.run().stderr
    assert member.fence.stop() == 0
    member.config["data_dir"] = "/"
    result = member.run()
    assert result.returncode == 1 and "it belongs to user 0" in result.stderr


def test_a_hook_without_a_fence_succeeds_whatever_is_wrong(cluster):
    primary, replica = cluster.members
    cluster.write_keys()
    for words in (["-delay=1h"], ["-delay=soon"], ["-unknown", "-delay", "1h"], []):
        result = primary.run("hook", *words)
        assert result.returncode == 0 and "no member owns the record" in result.stderr
    assert replica.run("hook", "-delay=1h").returncode == 1
    replica.config.clear()
    began = time.monotonic()
    assert replica.run("hook", "-delay=1s").returncode == 0
    assert time.monotonic() - began >= 2


def test_a_hook_that_has_lost_the_servers_outwaits_its_deadline(cluster):
    """Its lock may expire meanwhile, and a third member may be promoted."""
    member = cluster.primary
    cluster.write_keys()
    cluster.put("fence", {"member": "b", "tenure": 1, "delay_ms": 1000 * DELAY})
    hook = member.host.start("hook", *member.command("hook"), **member.owner)
    wait_for("the hook's read", lambda: "waiting until the former primary" in hook.log())
    cluster.server.pause()
    try:
        time.sleep(DELAY + 2)
        assert hook.alive()
        hook.expect_exit(0)
    finally:
        cluster.server.resume()
    hook.wait_exit(0)
