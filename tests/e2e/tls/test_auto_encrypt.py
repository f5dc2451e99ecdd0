"""Tests auto_encrypt: servers sign the certificates of client agents, both Proconsul's and
Consul's. The requests of Consul's agents are replayed from a recording of Consul 1.10."""
import datetime
import pathlib
import re
import shutil
import socket
import ssl
import subprocess

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from harness import PATIENT, Site, blocks, setting_up, wait_for
from harness.acl import MASTER, settings
from harness.patroni import PatroniCluster
from harness.tls import GOSSIP_KEY, CertificateAuthority
from harness.topics.auto_encrypt import (
    PEM,
    URI,
    call,
    connect,
    enroll,
    https_trusts,
    is_trusted,
    key_pem,
    request,
    secondary_archive,
    sign,
)
from harness.topics.doctor import finds
from harness.topics.shims import preload_clock, set_clock
from harness.topics.wire import Refused, archive, vector


@pytest.fixture(name="files", scope="module")
def tls_files(tmp_path_factory):
    return CertificateAuthority(tmp_path_factory.mktemp("tls")).files("server")


def site(files, size, **more):
    verify = {"verify_incoming_rpc": True, "verify_outgoing": True}
    return Site(size, {**PATIENT, **files, **verify, "auto_encrypt": {"allow_tls": True}, **more})


@pytest.fixture(name="cluster", scope="module")
def cluster_with_acls(files):
    with site(files, 1, **settings({"initial_management": MASTER})) as cluster:
        with setting_up():
            wait_for("a CA", lambda: sign(cluster, request()[0]), 30)
        yield cluster


def test_the_recorded_request_gets_the_recorded_reply(cluster, files):
    recorded = vector("rpc-vectors/auto-encrypt")["calls"][0]
    theirs, ours = recorded["reply"]["body"], sign(cluster, recorded["request"]["body"]["CSR"])
    for part in (lambda reply: reply["IssuedCert"], lambda reply: reply["ConnectCARoots"]):
        assert {name: type(value) for name, value in part(theirs).items() if value} == {
            name: type(value) for name, value in part(ours).items()
        }
    issued, roots = ours["IssuedCert"], ours["ConnectCARoots"]
    assert (
        issued["Agent"] == "a1"
        and issued["AgentURI"] == "spiffe://%s/agent/client/dc/dc1/id/a1" % roots["TrustDomain"]
    )
    with open(files["ca_file"], encoding="ascii") as file:
        assert ours["ManualCARoots"] == [file.read()]
    certificate = x509.load_pem_x509_certificate(issued["CertPEM"].encode())
    ca = certificate.extensions.get_extension_for_class(
        x509.AuthorityKeyIdentifier
    ).value.key_identifier
    assert [(root["ID"], root["SigningKeyID"]) for root in roots["Roots"] if root["Active"]] == [
        (roots["ActiveRootID"], ca.hex(":"))
    ]
    assert certificate.not_valid_after - certificate.not_valid_before == datetime.timedelta(
        hours=72, minutes=1
    )


def test_a_consul_agent_uses_and_renews_its_certificate(cluster):
    pem = enroll(cluster)
    assert (
        not x509.load_pem_x509_certificate(pem.encode())
        .extensions.get_extension_for_class(x509.BasicConstraints)
        .value.ca
    )
    with connect(cluster, pem) as connection:
        roots = call(connection, "ConnectCA.Roots")
        assert (
            call(connection, "ConnectCA.Roots", MinQueryIndex=roots["Index"], MaxQueryTime=10**8)
            == roots
        )
        csr, key = request()
        assert is_trusted(
            cluster, call(connection, "ConnectCA.Sign", CSR=csr, Token=MASTER)["CertPEM"] + key
        )
    assert cluster.servers[0].reload()[0] == 200
    assert is_trusted(cluster, pem)


@pytest.mark.parametrize(
    "csr, error",
    [
        (lambda: "text", "not in PEM format"),
        (lambda: request(uris=())[0], "exactly one URI"),
        (lambda: request(uris=(URI, URI + "2"))[0], "exactly one URI"),
        (
            lambda: request(uris=("spiffe://x.consul/ns/default/dc/dc1/svc/web",))[0],
            "no service mesh",
        ),
        (lambda: request(uris=(URI + "%00",))[0], "exactly one URI"),
        (lambda: request(uris=(URI.replace("dc1", "dc2"),))[0], "different datacenter"),
        (lambda: request(key=rsa.generate_private_key(65537, 1024))[0], "2048"),
        *(
            (lambda name=name: request(names=(name,))[0], "server's name")
            for name in ("server.dc1.consul", "SERVER.dc2.consul.", "*.dc1.consul")
        ),
    ],
)
def test_a_bad_request_is_refused(cluster, csr, error):
    with pytest.raises(Refused, match=error):
        sign(cluster, csr())


def test_the_token_must_be_allowed_to_write_the_node(cluster):
    identities = [{"NodeName": "a1", "Datacenter": "dc1"}]
    token = cluster.servers[0].call("PUT", "/v1/acl/token", {"NodeIdentities": identities})
    assert sign(cluster, request()[0], token["SecretID"])["IssuedCert"]["Agent"] == "a1"
    for uri, secret, error in (
        (URI + "2", token["SecretID"], "Permission denied"),
        (URI, "", "Permission denied"),
        (URI, MASTER[:-1] + "9", "ACL not found"),
    ):
        with pytest.raises(Refused, match=error):
            sign(cluster, request(uris=(uri,))[0], secret)


def test_the_signature_is_verified_only_after_the_token(cluster):
    der = x509.load_pem_x509_csr(request()[0].encode()).public_bytes(serialization.Encoding.DER)
    forged = x509.load_der_x509_csr(der[:-1] + bytes([der[-1] ^ 1])).public_bytes(PEM).decode()
    for secret, error in (("", "Permission denied"), (MASTER, "signature is wrong")):
        with pytest.raises(Refused, match=error):
            sign(cluster, forged, secret)


def test_a_connection_without_a_certificate_is_good_for_one_signature(cluster):
    with connect(cluster) as connection, pytest.raises(Refused, match="can't find"):
        call(connection, "KVS.Get", Key="k", Token=MASTER)
    with connect(cluster) as connection:
        call(connection, "AutoEncrypt.Sign", CSR=request()[0], Token=MASTER)
        with pytest.raises(OSError):
            call(connection, "AutoEncrypt.Sign", CSR=request()[0], Token=MASTER)
    assert cluster.servers[0].request("PUT", "/v1/internal/ca/sign/", request()[0])[0] == 404


def test_an_issued_certificate_opens_no_link_between_servers(cluster):
    with connect(cluster, enroll(cluster), b"P"):
        wait_for(
            "the refusal", lambda: "is not a server certificate" in cluster.servers[0].log(), 20
        )


def test_a_restore_adds_the_snapshots_ca_and_keeps_the_clusters_own(files):
    key = ec.generate_private_key(ec.SECP256R1())
    name, now = (
        x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "Consul CA")]),
        datetime.datetime.utcnow(),
    )
    root = x509.CertificateBuilder(
        name, name, key.public_key(), 7, now - datetime.timedelta(1), now + datetime.timedelta(3000)
    )
    root = root.add_extension(x509.BasicConstraints(True, None), True).add_extension(
        x509.SubjectKeyIdentifier(b"k" * 32), False
    )
    root = root.sign(key, hashes.SHA256()).public_bytes(PEM).decode()
    from_consul = archive(
        [
            (13, {"Active": True, "RootCert": root, "ExternalTrustDomain": "old"}),
            (14, {"RootCert": root, "PrivateKey": key_pem(key)}),
        ]
    )
    with site(files, 1) as first, site(files, 1) as second:
        before = enroll(first)
        status, _, report = first.servers[0].request("PUT", "/v1/snapshot", from_consul)
        assert status == 200 and b"1 CAs for auto_encrypt" in report
        after = enroll(first)
        assert x509.load_pem_x509_certificate(after.encode()).issuer == name
        assert sign(first, request()[0])["ConnectCARoots"]["TrustDomain"] == "old.consul"
        assert is_trusted(first, before) and is_trusted(first, after)

        own = enroll(second)
        assert not is_trusted(second, after)
        backup = first.servers[0].request("GET", "/v1/snapshot")[2]
        assert second.servers[0].request("PUT", "/v1/snapshot", backup)[0] == 200
        assert all(is_trusted(second, pem) for pem in (before, after, own))


def restore_secondary(cluster, days):
    """Gives the site the CA of a secondary Consul datacenter, and returns the root CA."""
    enroll(cluster)  # The site's own CA exists first, as in a migration.
    data, root = secondary_archive(days)
    assert cluster.servers[0].request("PUT", "/v1/snapshot", data)[0] == 200
    return root


def certify(agent):
    """Starts or restarts a client agent, and waits for its new certificate."""
    agent.kill()
    agent.extra |= {"cert_file": None, "key_file": None, "ports": {"https": 8501}}
    agent.extra["auto_encrypt"] = {"tls": True, "ip_san": [agent.address]}
    agent.start()
    wait_for(
        "a certificate",
        lambda: "received a certificate" in agent.log().rpartition("---- started")[2],
        60,
    )


def fetch_cas(cluster):
    """Writes agent-ca.pem as the guide says, and returns its text."""
    script = blocks("how-to/by-hand.md")["agent-ca"]
    script = script.replace("127.0.0.1", cluster.servers[0].address)
    subprocess.run(["sh", "-ec", script], cwd=cluster.dir, check=True, timeout=60)
    return pathlib.Path(cluster.dir, "agent-ca.pem").read_text(encoding="ascii")


def outlive_ca(cluster):
    """Makes new certificates outlast a CA with 20 days left, which therefore stops signing."""
    cluster.extra["connect"] = {"ca_config": {"leaf_cert_ttl": "720h"}}
    cluster.servers[0].stop()
    cluster.start()


def test_a_secondary_datacenter_keeps_its_intermediate_ca_and_announces_the_next(files):
    """Regression test: the import dropped that CA, so the agents' clients rejected them."""
    with site(files, 1) as cluster:
        server, agent = cluster.servers[0], cluster.add_agent()
        root = restore_secondary(cluster, 20)
        certify(agent)
        assert https_trusts(agent.address, root)
        active = [one for one in server.get_json("/v1/connect/ca/roots")["Roots"] if one["Active"]]
        assert [(one["RootCert"], one["SigningKeyID"]) for one in active] == [
            (root, b"secondary".hex(":"))
        ]
        finding = finds(server, "certificate-expiring", exactly=False)["certificate-expiring"]
        assert "CA of auto_encrypt" in finding["Advice"] and "16 full days" in finding["Advice"]

        both = fetch_cas(cluster)
        outlive_ca(cluster)
        certify(agent)
        assert https_trusts(agent.address, both) and not https_trusts(agent.address, root)


def test_the_next_ca_is_announced_only_while_an_agent_serves_https_with_the_present_one(files):
    """Regression test: every site had an alarm for a month, although nobody had to act."""
    with site(files, 1) as cluster:
        server, agent = cluster.servers[0], cluster.add_agent()
        restore_secondary(cluster, 20)
        assert server.gauge("tls.faults") == 0
        agent.extra |= {"cert_file": None, "key_file": None, "auto_encrypt": {"tls": True}}
        agent.start()
        wait_for("the agent", lambda: len(server.get_json("/v1/agent/members")) == 2)
        assert server.gauge("tls.faults") == 0

        certify(agent)
        wait_for("the warning", lambda: server.gauge("tls.faults") == 1)
        assert server.gauge("tls.critical") == 0
        agent.extra["tls"] = {"https": files}
        assert agent.reload()[0] == 200
        wait_for("the end of the warning", lambda: server.gauge("tls.faults") == 0)


def test_a_new_ca_does_not_sign_while_the_present_one_can(files):
    """Regression test: the new CA signed at once, before any client could trust it."""

    def roots():
        return cluster.servers[0].get_json("/v1/connect/ca/roots")["Roots"]

    with Site(1, {**files, "auto_encrypt": {"allow_tls": True}}, prepare=preload_clock) as cluster:
        (first,) = wait_for("the first CA", roots)
        cluster.servers[0].stop()
        set_clock(cluster.servers[0], 3650 - 20)
        cluster.start()
        wait_for("the next CA", lambda: len(roots() or []) == 2)
        assert [one["ID"] for one in roots() if one["Active"]] == [first["ID"]]


def test_an_export_for_consul_has_the_ca_and_its_key(files):
    with site(files, 1) as first, site(files, 1) as second:
        root = restore_secondary(first, 300)
        enroll(second)
        data = first.servers[0].request("GET", "/v1/snapshot?format=consul")[2]
        assert second.servers[0].request("PUT", "/v1/snapshot", data)[0] == 200
        certify(second.add_agent())
        assert https_trusts(second.agents[0].address, root)


@pytest.mark.deep
def test_patroni_keeps_its_primary_when_the_agents_ca_is_replaced(files):
    with site(files, 1) as cluster:
        root, agent = restore_secondary(cluster, 20), cluster.add_agent()
        certify(agent)
        trusted = pathlib.Path(cluster.dir, "agent-ca.pem")
        trusted.write_text(root, encoding="ascii")
        group = PatroniCluster(cluster, [agent], pgbouncer=False)
        (primary,) = group.members
        primary.use_https(trusted)
        primary.dcs_settings |= {"ttl": 60, "retry_timeout": 25}  # outlasts the server's restart
        with setting_up():
            group.start()
            wait_for("the lock", group.holder, 180)
        lock = cluster.servers[0].get_json("/v1/kv/service/patroni/leader")

        fetch_cas(cluster)
        outlive_ca(cluster)
        certify(agent)
        assert not https_trusts(agent.address, root)
        cycles = primary.log().count("leader with the lock")
        wait_for("Patroni", lambda: primary.log().count("leader with the lock") > cycles + 2, 120)
        assert cluster.servers[0].get_json("/v1/kv/service/patroni/leader") == lock
        assert "demot" not in primary.log().lower()


def test_a_client_without_a_token_can_verify_an_agents_https_port(cluster, tmp_path):
    agent = cluster.start_agent(
        {
            "cert_file": None,
            "key_file": None,
            "auto_encrypt": {"tls": True},
            "ports": {"https": 8501},
            "acl": {"enabled": True, "default_policy": "deny", "tokens": {"agent": MASTER}},
        }
    )
    wait_for("a certificate", lambda: "received a certificate" in agent.log(), 60)
    for host in (agent, cluster.servers[0]):
        script = blocks("how-to/by-hand.md")["agent-ca"].replace("127.0.0.1", host.address)
        for variant in (script, script.replace("/v1/agent/", "/v1/")):
            subprocess.run(["sh", "-ec", variant], cwd=tmp_path, check=True, timeout=60)
            context = ssl.create_default_context(cafile=tmp_path / "agent-ca.pem")
            with socket.create_connection((agent.address, 8501), 20) as plain:
                context.wrap_socket(plain, server_hostname="localhost").close()
    agent.stop()


def test_an_agent_renews_and_outlasts_a_lost_quorum_and_a_rebuilt_cluster(files):
    def certificates():
        return len(re.findall("received a certificate", agent.log()))

    with site(
        files, 3, encrypt=GOSSIP_KEY, connect={"ca_config": {"leaf_cert_ttl": "6s"}}
    ) as cluster:
        enroll(cluster)
        agent = cluster.start_agent(
            {
                "cert_file": None,
                "key_file": None,
                "auto_encrypt": {"tls": True, "dns_san": ["db1.example.com"]},
                "ports": {"https": 8501},
            }
        )
        agent.store("k", "0")
        assert agent.reload()[0] == 200
        # No write fails while the first certificate is replaced and then expires.
        wait_for("three renewals", lambda: agent.put("k", "1") and certificates() > 3, 60)
        assert "expired" not in agent.log() and "expires soon" not in agent.log()
        context = ssl.create_default_context(
            cadata=sign(cluster, request()[0])["ConnectCARoots"]["Roots"][0]["RootCert"]
        )
        with context.wrap_socket(
            socket.create_connection((agent.address, 8501)), server_hostname="db1.example.com"
        ):
            pass

        for member in (*cluster.servers[1:], agent):
            member.kill()
        agent.extra.update(ca_file=None, verify_outgoing=False)
        agent.start()
        wait_for("a stale read", lambda: agent.request("GET", "/v1/kv/k?stale&raw")[2] == b"1", 60)

        for server in cluster.servers:
            server.kill()
            shutil.rmtree(server.data_dir)
        cluster.extra["connect"] = {}
        cluster.start()
        agent.store("k", "2", 90)


@pytest.mark.deep
def test_an_agent_replaces_a_valid_certificate_only_if_it_is_refused(files):
    def certificates():
        return agent.log().count("received a certificate")

    with site(files, 1, encrypt=GOSSIP_KEY) as cluster:
        [server] = cluster.servers
        enroll(cluster)
        agent = cluster.start_agent(
            {"cert_file": None, "key_file": None, "auto_encrypt": {"tls": True}}
        )
        agent.store("k", "0")
        server.pause()
        wait_for("a request to find no server", lambda: "failed to get conn" in agent.log())
        server.resume()
        agent.store("k", "1")
        assert certificates() == 1

        server.kill()
        shutil.rmtree(server.data_dir)  # The rebuilt cluster has another CA for its agents.
        cluster.start()
        agent.store("k", "2", 90)
        assert certificates() > 1
