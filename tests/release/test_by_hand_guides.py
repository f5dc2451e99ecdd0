"""Follows the guides that secure and repair a site that is configured by hand, with real
Patroni. See tests/harness/topics/guides.py."""
import json
import re
import shutil

import pytest
import yaml

from harness import wait_for
from harness.topics.guides import GuideSite, guide, secret_in


def start_by_hand(host):
    """Starts an agent without the gossip key, which the security guide adds."""
    server = "server" in host.roles
    config = json.loads(guide("by-hand", "server.json" if server else "agent.json"))
    del config["encrypt"]
    host.configure("agent.json", {**config, **({"bind_addr": host.address} if server else {})})
    host.run(guide("by-hand", "start"))


@pytest.fixture(name="manual", scope="module")
def deploy_by_hand():
    """Each test continues from the state that the previous one has left."""
    with GuideSite() as site:
        for host in site.of("db"):
            site.define_replica_service(host)
            host.configure_patroni(yaml.safe_load(guide("by-hand", "patroni.yml")))
        for host in site.running:
            start_by_hand(host)
        for host in site.of("db"):
            host.run("systemctl start patroni")
        site.wait_servers()
        yield site


def test_encrypt_gossip(manual):
    settings = json.loads(
        guide("by-hand", "encrypt.json", KEY=manual.app.run("proconsul keygen").strip())
    )
    with manual.undisturbed():
        for removed in (None, "encrypt_verify_outgoing", "encrypt_verify_incoming"):
            settings.pop(removed, None)
            manual.restart_all(prepare=lambda host: host.configure("encrypt.json", settings))
            wait_for(
                "all members", lambda: manual.app.run("proconsul members").count("alive") == 4, 60
            )
        assert "[4/4]" in manual.app.run("proconsul keyring -list")


TLS = {
    "ca_file": "/etc/proconsul.d/trusted.pem",
    "cert_file": "/etc/proconsul.d/own.pem",
    "key_file": "/etc/proconsul.d/own-key.pem",
}


def create_ca(site, name):
    site.app.run("mkdir %s; cd %s\n%s" % (name, name, guide("by-hand", "certificates")))
    return site.app.directory / name


def install_certificate(host, ca):
    """All hosts of one kind share a certificate here."""
    kind = "dc1-%s-consul-0" % ("server" if "server" in host.roles else "client")
    for source, target in (
        ("consul-agent-ca", "consul-agent-ca"),
        (kind, "own"),
        (kind + "-key", "own-key"),
    ):
        shutil.copy(ca / (source + ".pem"), host.directory / (target + ".pem"))
    host.run(guide("by-hand", "install-certificate", **{"dc1-server-consul-0": "own"}))


def test_enable_tls_and_replace_the_ca(manual):
    old, new = create_ca(manual, "old"), create_ca(manual, "new")
    old_pem, new_pem = [(ca / "consul-agent-ca.pem").read_text() for ca in (old, new)]
    with manual.undisturbed():
        for host in manual.running:
            install_certificate(host, old)
            host.configure("trusted.pem", old_pem)
        settings = {}
        for more in (
            TLS,
            {"verify_outgoing": True, "verify_server_hostname": True},
            {"verify_incoming": True},
        ):
            settings.update(more)
            manual.reload_all("tls.json", settings)
        manual.app.run("proconsul kv put tls-test ok")
    with manual.undisturbed():
        manual.reload_all("trusted.pem", old_pem + new_pem)
        for host in manual.running:
            install_certificate(host, new)
            host.run("systemctl reload proconsul")
        manual.reload_all("trusted.pem", new_pem)


def test_enable_acls_and_rotate_a_token(manual):
    site, settings = manual, json.loads(guide("by-hand", "acl.json"))
    with site.undisturbed():
        site.restart_all(prepare=lambda host: host.configure("acl.json", settings))
        site.management = secret_in(site.app.run(guide("by-hand", "bootstrap")))
        services, dns, patroni = (
            secret_in(site.app.run(guide("by-hand", "service-token"), site.management)),
            site.policy_token("dns"),
            site.policy_token("patroni"),
        )
        site.operator = site.policy_token("operator")
        for host in site.running:
            host.run(
                guide("by-hand", "set-node-token"),
                stdin=secret_in(
                    host.run(guide("by-hand", "node-token", db1=host.name), site.management)
                ),
            )
            host.run("proconsul acl set-agent-token dns -", stdin=dns)
        for host in site.of("db"):
            host.run(guide("by-hand", "set-service-token"), stdin=services)
        site.give_patroni(patroni)
        settings["acl"]["default_policy"] = "deny"
        site.restart_all(prepare=lambda host: host.configure("acl.json", settings))
        assert (
            "Permission denied" in site.app.attempt("proconsul kv put acl-test ok", token="").stderr
        )
    with site.undisturbed():
        old = re.search(
            r"AccessorID: +(\S+)", site.app.run("proconsul acl token read -self", patroni)
        )[1]
        site.give_patroni(
            secret_in(site.app.run("proconsul acl token clone -id " + old, site.management))
        )
        site.app.run("proconsul acl token delete -id " + old, site.management)
        server = site.of("server")[0]
        index = re.search(r"reset index: (\d+)", server.attempt("proconsul acl bootstrap").stderr)[
            1
        ]
        site.management = secret_in(
            server.run(
                "echo %s >/var/lib/proconsul/acl-bootstrap-reset; proconsul acl bootstrap" % index
            )
        )


def test_enable_renewal_and_backups(manual):
    def prepare(host):
        settings = json.loads((host.config_dir / "tls.json").read_text())
        host.configure(
            "tls.json",
            {key: value for key, value in settings.items() if key not in ("cert_file", "key_file")},
        )
        if "server" in host.roles:
            shutil.copy(manual.app.directory / "new" / "consul-agent-ca-key.pem", host.directory)
            host.run(guide("by-hand", "install-key"))
            host.configure("renewal.hcl", guide("by-hand", "renewal.hcl"))
        else:
            host.configure("renewal.hcl", guide("by-hand", "auto-encrypt-agent.hcl"))

    with manual.undisturbed():
        manual.restart_all(prepare=prepare)
        manual.reload_all("backups.hcl", guide("backup", "scheduled-backups.hcl"), "server")
        wait_for("the backups", lambda: all(host.backups() for host in manual.of("server")), 120)


def give_tokens(site, server, where):
    agent, dns = re.findall(
        r"SecretID: +(\S+)",
        where.run(guide("by-hand", "new-tokens", **{"db-13": server.name}), site.management),
    )
    services = secret_in(where.run(guide("by-hand", "service-token"), site.management))
    config = json.loads(guide("by-hand", "tokens.json", AGENT_SECRET=agent, DNS_SECRET=dns))
    config["acl"]["tokens"]["config_file_service_registration"] = services
    return config


def test_replace_a_server_by_hand(manual):
    with manual.undisturbed():
        leader = manual.lead_from_a_replica()
        leader.configure("tokens.json", give_tokens(manual, leader, manual.app))
        leader.run("tar -cPf ../saved.tar /etc/proconsul.d /etc/patroni")
        manual.lose(leader)
        manual.running.append(leader)
        leader.run("tar -xPf ../saved.tar\n" + guide("by-hand", "start"))
        manual.wait_servers()
        leader.run("systemctl start patroni")


def test_restore_with_the_backup_token(manual):
    manual.restore_after_a_switchover(manual.policy_token("backup"))


def test_rebuild_with_a_temporary_token(manual):
    def then(_):
        for server in manual.of("server"):
            server.configure("tokens.json", give_tokens(manual, server, server))
            server.run("proconsul reload", manual.management)
        return manual.management

    manual.rebuild(
        lambda server: server.run(guide("by-hand", "start")),
        lambda server: secret_in(server.run(guide("by-hand", "temporary-token"), "")),
        then,
    )
