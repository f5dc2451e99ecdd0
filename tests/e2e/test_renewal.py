"""Tests certificates that renew themselves, and the monitoring of those that do not. A preloaded
library moves the wall clock of each host. tests/release/test_unattended.py has the longer tests."""
import datetime
import gzip
import json
import math
import os
import pathlib
import re
import socket
import ssl
import struct
import subprocess

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from cluster import BINARY, PATIENT, SERVER_PORT, Agent, Cluster, Server, wait_for
from doctor import findings, finds
from test_auto_encrypt import GOSSIP_KEY, MASTER, PEM, connect, enroll, is_trusted, key_pem

DAY = 86400


@pytest.fixture(name="clock_shim", scope="module")
def build_clock_shim(tmp_path_factory):
    path = tmp_path_factory.mktemp("shim") / "clock_shim.so"
    subprocess.run(
        ["cc", "-shared", "-fPIC", "-o", path, pathlib.Path(__file__).with_name("clock_shim.c")],
        check=True,
    )
    return str(path)


class Clocked:
    """A host whose wall clock is `days` ahead."""

    days = 0

    def set_clock(self, days):
        self.days = days
        descriptor = os.open(self.log_path + ".clock", os.O_WRONLY | os.O_CREAT)
        os.write(descriptor, struct.pack("q", int(days * DAY)))
        os.close(descriptor)

    def command(self, path):
        self.set_clock(self.days)
        return [
            "env",
            "LD_PRELOAD=" + self.cluster.shim,
            "CLOCK_SHIM_FILE=%s.clock" % self.log_path,
            "ASAN_OPTIONS=verify_asan_link_order=0",
            *super().command(path),
        ]

    def renewals(self):
        return len(re.findall("received a certificate|issued a new certificate", self.log()))

    def gauge(self, name):
        return next(
            gauge["Value"]
            for gauge in self.get_json("/v1/agent/metrics")["Gauges"]
            if gauge["Name"].endswith(name)
        )


class ClockedServer(Clocked, Server):
    def states(self):
        """Returns the states of the server port's certificate and CA."""
        self.gauge("tls.faults")  # This makes the server look at them now.
        own = next(one for one in self.get_json("/v1/operator/vitals") if one["Name"] == self.name)
        return [one["State"] for one in own["Certificates"]]

    def certificate(self):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with socket.create_connection((self.address, SERVER_PORT), 20) as plain:
            plain.sendall(b"\7")
            with context.wrap_socket(plain) as connection:
                return x509.load_der_x509_certificate(connection.getpeercert(True))

    def days_left(self):
        return (self.certificate().not_valid_after - datetime.datetime.utcnow()).days - self.days


class ClockedAgent(Clocked, Agent):
    pass


def create_ca(directory, *options):
    """Returns the paths of a new CA's certificate and key."""
    directory.mkdir()
    subprocess.run(
        [BINARY, "tls", "ca", "create", "-common-name", directory.name, *options],
        cwd=directory,
        capture_output=True,
        check=True,
    )
    return directory / "consul-agent-ca.pem", directory / "consul-agent-ca-key.pem"


class Site(Cluster):
    """A cluster with the settings of docs/how-to/certificates.md."""

    def __init__(self, shim, size, ca, agent_days=365, **more):
        super().__init__(
            size,
            {
                **PATIENT,
                "encrypt": GOSSIP_KEY,
                "verify_incoming": True,
                "verify_server_hostname": True,
                "connect": {"ca_config": {"leaf_cert_ttl": "%dh" % (agent_days * 24)}},
                **more,
            },
            server_class=ClockedServer,
        )
        self.shim = shim
        self.use_ca(*ca)

    def use_ca(self, certificates, key):
        self.extra.update(
            ca_file=str(certificates), auto_encrypt={"allow_tls": True, "ca_key_file": str(key)}
        )

    def add_agent(self, **extra):
        agent = ClockedAgent(self, 100 + len(self.agents))
        agent.extra = {"auto_encrypt": {"tls": True}, **extra}
        self.agents.append(agent)
        agent.start()
        agent.store("ready", "")
        return agent

    def set_clocks(self, days):
        for host in self.servers + self.agents:
            host.set_clock(days)

    def restart(self, host):
        """Kills a host, and waits until it works again. Its connections are all new."""
        host.kill()
        host.start()
        host.store("restarted", host.name)


class Lock:
    """A lock that is held through `agent`, as Patroni holds its leader key."""

    def __init__(self, agent):
        self.agent = agent
        self.session = json.loads(
            agent.request("PUT", "/v1/session/create", '{"TTL": "120s", "Checks": []}')[2]
        )["ID"]
        assert agent.put("leader", "", "?acquire=" + self.session)

    def check(self):
        assert self.agent.request("PUT", "/v1/session/renew/" + self.session)[0] == 200
        assert self.agent.get_json("/v1/kv/leader")[0]["Session"] == self.session


def run_for_three_years(site, step_days, steps_between_restarts):
    """Each step is so long that both agents renew. One server and one agent are off for a while."""
    holder, other = site.add_agent(), site.add_agent()
    lock, absent = Lock(holder), (site.servers[2], other)
    steps = math.ceil(3 * 365 / step_days)
    leaves, returns = steps // 2, steps // 2 + math.ceil(31 / step_days)
    for step in range(1, steps + 1):
        counts = {agent: agent.renewals() for agent in site.agents if agent.alive()}
        site.set_clocks(step * step_days)
        wait_for(
            "the agents' renewals",
            lambda: all(agent.renewals() > count for agent, count in counts.items()),
            60,
        )
        wait_for(
            "the servers' renewals",
            lambda: all(server.days_left() > 180 for server in site.live()),
            60,
        )
        if step == leaves:
            for host in absent:
                host.kill()
        elif step == returns:
            for host in absent:
                site.restart(host)
        elif step % steps_between_restarts == 0 and not leaves < step < returns:
            # The other servers must accept it with what they have renewed.
            site.restart(site.servers[0])
        lock.check()
    assert site.servers[1].log().count("---- started") == 1 and site.servers[1].renewals() > 3
    wait_for(
        "no faults",
        lambda: all(host.gauge("tls.faults") == 0 for host in site.servers + site.agents),
        60,
    )


def test_a_site_runs_for_three_years(clock_shim, tmp_path):
    with Site(clock_shim, 3, create_ca(tmp_path / "ca")) as site:
        run_for_three_years(site, 220, 5)


def test_doctor_reports_a_clock_that_differs(clock_shim, tmp_path):
    with Site(clock_shim, 1, create_ca(tmp_path / "ca")) as site:
        server, agent = site.servers[0], site.add_agent()
        for seconds in (30, -30):
            agent.set_clock(seconds / DAY)
            found = finds(server, "clock-differs", exactly=False)
            assert agent.name in found["clock-differs"]["Summary"]
            agent.set_clock(0)
            wait_for("equal clocks", lambda: "clock-differs" not in findings(server), 60)


def test_a_clock_that_was_wrong_does_no_lasting_harm(clock_shim, tmp_path):
    site = Site(clock_shim, 1, create_ca(tmp_path / "ca"))
    server = site.servers[0]
    server.set_clock(400)
    with site:
        # The server has created the CA for agents and its own certificate with this clock.
        wait_for("the CA for agents", lambda: "created a CA" in server.log(), 60)
        server.set_clock(0)
        agent = site.add_agent()
        assert server.renewals() == 1 and server.states() == ["ok", "ok"]

        server.kill()
        server.set_clock(-20 * 365)
        server.start()
        wait_for("the report", lambda: server.states() == ["not-yet-valid"] * 2, 60)
        server.set_clock(0)
        agent.store("k", "v")


def test_a_backup_does_not_yield_a_servers_certificate(clock_shim, tmp_path):
    ca = create_ca(tmp_path / "ca")
    with Site(clock_shim, 1, ca) as site:
        server = site.servers[0]
        enroll(site)
        backup = gzip.decompress(server.request("GET", "/v1/snapshot")[2])
        keys = re.findall(rb"-----BEGIN [A-Z ]*KEY-----.*?KEY-----\n", backup, re.S)
        assert len(keys) == 1 and keys[0] != ca[1].read_bytes()

        # That key belongs to the CA for agents. It can sign the name of a server, to no effect.
        issuer = x509.load_pem_x509_certificate(
            re.search(rb"-----BEGIN CERT.*?END CERTIFICATE-----", backup, re.S)[0]
        )
        real, key = server.certificate(), ec.generate_private_key(ec.SECP256R1())
        forged = x509.CertificateBuilder(
            issuer.subject,
            real.subject,
            key.public_key(),
            1,
            real.not_valid_before,
            real.not_valid_after,
        )
        forged = forged.add_extension(
            x509.SubjectAlternativeName([x509.DNSName("server.dc1.consul")]), False
        )
        pem = forged.sign(
            serialization.load_pem_private_key(keys[0], None), hashes.SHA256()
        ).public_bytes(PEM).decode() + key_pem(key)
        assert is_trusted(site, pem)
        with connect(site, pem, b"P") as link:
            assert link.recv(1) == b""


def test_failing_renewals_are_reported_before_the_expiry(clock_shim, tmp_path):
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": MASTER}}
    with Site(clock_shim, 1, create_ca(tmp_path / "ca"), acl=acl) as site:
        agent = site.add_agent(acl={"enabled": True, "tokens": {"agent": MASTER}})
        assert agent.request("PUT", "/v1/agent/token/agent", '{"Token": ""}')[0] == 200
        site.set_clocks(250)
        wait_for("the fault", lambda: agent.gauge("tls.faults") == 1, 60)
        assert (
            "cannot be renewed: Permission denied" in agent.log()
            and 114 < agent.gauge("cert.expiry") / DAY < 116
        )
        assert (
            agent.request("PUT", "/v1/agent/token/agent", json.dumps({"Token": MASTER}))[0] == 200
        )
        wait_for("the renewal", lambda: agent.gauge("tls.faults") == 0, 60)


def test_a_certificate_from_a_file_is_only_monitored_until_a_reload_replaces_it(
    clock_shim, tmp_path
):
    ca = create_ca(tmp_path / "ca")
    subprocess.run(
        [BINARY, "tls", "cert", "create", "-server"],
        cwd=tmp_path / "ca",
        capture_output=True,
        check=True,
    )
    site = Site(
        clock_shim,
        1,
        ca,
        cert_file=str(tmp_path / "ca/dc1-server-consul-0.pem"),
        key_file=str(tmp_path / "ca/dc1-server-consul-0-key.pem"),
    )
    site.extra["auto_encrypt"] = {"allow_tls": True}
    with site:
        server = site.servers[0]
        for days, state, line in (
            (340, "expiring", "the certificate expires soon"),
            (366, "expired", "the certificate has expired"),
        ):
            server.set_clock(days)
            assert (
                server.states() == server.states() == [state, "ok"]
                and server.log().count(line) == 1
            )
        site.extra.update(cert_file=None, key_file=None)
        site.use_ca(ca[0], create_ca(tmp_path / "other")[1])
        assert server.reload()[0] == 500 and server.days_left() < 0
        site.use_ca(*ca)
        assert (
            server.reload()[0] == 200
            and server.days_left() > 360
            and server.states() == ["ok", "ok"]
        )


def test_an_agent_gets_its_certificate_while_gossip_is_blocked(clock_shim, tmp_path):
    with Site(clock_shim, 1, create_ca(tmp_path / "ca")) as site:
        agent = site.add_agent()
        agent.stop()
        agent.extra.update(serf_lan_allowed_cidrs=[agent.address + "/32"])
        agent.start()
        agent.store("k", "v")


@pytest.mark.parametrize(
    "change, error",
    [
        (
            {"server": False, "auto_encrypt": {"ca_key_file": "ca/consul-agent-ca-key.pem"}},
            "can only be used on a server",
        ),
        ({"ca_file": ""}, "needs a CA"),
        ({"cert_file": "a", "key_file": "b"}, "replaces cert_file"),
        ({"auto_encrypt": {"ca_key_file": "missing"}}, "No such file"),
        (
            {"auto_encrypt": {"ca_key_file": "ca/consul-agent-ca.pem"}},
            "not an unencrypted private key",
        ),
        ({"domain": "example"}, "permitted subtree violation"),
    ],
)
def test_validate_rejects_a_key_that_cannot_be_used(tmp_path, change, error):
    certificate, key = create_ca(tmp_path / "ca", "-name-constraint")
    config = {
        "server": True,
        "data_dir": "data",
        "bind_addr": "127.0.0.1",
        "ca_file": str(certificate),
        "auto_encrypt": {"ca_key_file": str(key)},
    }
    (tmp_path / "a.json").write_text(json.dumps({**config, **change}))
    result = subprocess.run(
        [BINARY, "validate", "a.json"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert result.returncode == 1 and error in result.stdout + result.stderr
