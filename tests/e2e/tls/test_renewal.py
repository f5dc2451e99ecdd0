"""Tests certificates that renew themselves, and the monitoring of those that do not. A preloaded
library moves the wall clock of each host. tests/release/test_unattended.py has the longer tests."""
import gzip
import json
import re

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from harness import BINARY, run_program, wait_for
from harness.acl import MASTER, settings
from harness.topics.auto_encrypt import PEM, connect, enroll, is_trusted, key_pem
from harness.topics.doctor import findings, finds
from harness.topics.renewal import (
    certificate_of,
    create_ca,
    days_left,
    enroll_agent,
    renewals,
    renewing_site,
    run_for_three_years,
    set_clocks,
    states,
    use_ca,
)
from harness.topics.shims import DAY, set_clock


def test_a_site_runs_for_three_years(tmp_path):
    with renewing_site(3, create_ca(tmp_path / "ca")) as site:
        run_for_three_years(site, 220, 5)


def test_doctor_reports_a_clock_that_differs(tmp_path):
    with renewing_site(1, create_ca(tmp_path / "ca")) as site:
        server, agent = site.servers[0], enroll_agent(site)
        for seconds in (30, -30):
            set_clock(agent, seconds / DAY)
            found = finds(server, "clock-differs", exactly=False)
            assert agent.name in found["clock-differs"]["Summary"]
            set_clock(agent, 0)
            wait_for("equal clocks", lambda: "clock-differs" not in findings(server), 60)


def test_a_clock_that_was_wrong_does_no_lasting_harm(tmp_path):
    site = renewing_site(1, create_ca(tmp_path / "ca"))
    server = site.servers[0]
    set_clock(server, 400)
    with site:
        # The server has created the CA for agents and its own certificate with this clock.
        wait_for("the CA for agents", lambda: "created a CA" in server.log(), 60)
        set_clock(server, 0)
        agent = enroll_agent(site)
        assert renewals(server) == 1 and states(server) == ["ok", "ok"]

        server.kill()
        set_clock(server, -20 * 365)
        server.start()
        wait_for("the report", lambda: states(server) == ["not-yet-valid"] * 2, 60)
        set_clock(server, 0)
        agent.store("k", "v")


def test_a_backup_does_not_yield_a_servers_certificate(tmp_path):
    ca = create_ca(tmp_path / "ca")
    with renewing_site(1, ca) as site:
        server = site.servers[0]
        enroll(site)
        backup = gzip.decompress(server.request("GET", "/v1/snapshot")[2])
        keys = re.findall(rb"-----BEGIN [A-Z ]*KEY-----.*?KEY-----\n", backup, re.S)
        assert len(keys) == 1 and keys[0] != ca[1].read_bytes()

        # That key belongs to the CA for agents. It can sign the name of a server, to no effect.
        issuer = x509.load_pem_x509_certificate(
            re.search(rb"-----BEGIN CERT.*?END CERTIFICATE-----", backup, re.S)[0]
        )
        real, key = certificate_of(server), ec.generate_private_key(ec.SECP256R1())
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


def test_failing_renewals_are_reported_before_the_expiry(tmp_path):
    acl = settings({"initial_management": MASTER})
    with renewing_site(1, create_ca(tmp_path / "ca"), **acl) as site:
        agent = enroll_agent(site, acl={"enabled": True, "tokens": {"agent": MASTER}})
        assert agent.request("PUT", "/v1/agent/token/agent", '{"Token": ""}')[0] == 200
        set_clocks(site, 250)
        wait_for("the fault", lambda: agent.gauge("tls.faults") == 1, 60)
        assert (
            "cannot be renewed: Permission denied" in agent.log()
            and 114 < agent.gauge("cert.expiry") / DAY < 116
        )
        agent.call("PUT", "/v1/agent/token/agent", {"Token": MASTER})
        wait_for("the renewal", lambda: agent.gauge("tls.faults") == 0, 60)


def test_a_certificate_from_a_file_is_only_monitored_until_a_reload_replaces_it(tmp_path):
    ca = create_ca(tmp_path / "ca")
    run_program([BINARY, "tls", "cert", "create", "-server"], cwd=tmp_path / "ca", check=True)
    site = renewing_site(
        1,
        ca,
        cert_file=str(tmp_path / "ca/dc1-server-consul-0.pem"),
        key_file=str(tmp_path / "ca/dc1-server-consul-0-key.pem"),
    )
    site.extra["auto_encrypt"] = {"allow_tls": True}
    with site:
        server = site.servers[0]
        set_clock(server, -2)
        assert states(server) == ["not-yet-valid", "not-yet-valid"]
        for days, state, line in (
            (340, "expiring", "the certificate expires soon"),
            (366, "expired", "the certificate has expired"),
        ):
            set_clock(server, days)
            assert (
                states(server) == states(server) == [state, "ok"] and server.log().count(line) == 1
            )
        site.extra.update(cert_file=None, key_file=None)
        use_ca(site, ca[0], create_ca(tmp_path / "other")[1])
        assert server.reload()[0] == 500 and days_left(server) < 0
        use_ca(site, *ca)
        assert (
            server.reload()[0] == 200 and days_left(server) > 360 and states(server) == ["ok", "ok"]
        )


def test_an_agent_gets_its_certificate_while_gossip_is_blocked(tmp_path):
    with renewing_site(1, create_ca(tmp_path / "ca")) as site:
        agent = enroll_agent(site)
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
    result = run_program([BINARY, "validate", "a.json"], cwd=tmp_path)
    assert result.returncode == 1 and error in result.stdout + result.stderr
