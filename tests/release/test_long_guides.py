"""Follows the longer procedures of the guides, with TLS, ACLs and real Patroni. See tests/e2e/test_live_guides.py."""
import json
import re
import shutil

import pytest

from cluster import BINARY, wait_for
from live_site import Site, guide
from test_live_guides import deploy_site  # the fixture `site`
from test_upgrade import build_last_release  # the fixture `former`

DEMOTED = "demoting self because DCS is not accessible and I was a leader"


# --- a site from `proconsul site create` ---


def test_the_guard_notices_a_lost_name_and_a_restarted_primary(site):
    server = site.named["server-1"]
    with pytest.raises(AssertionError, match="lost its name"), site.undisturbed():
        server.run("proconsul acl set-agent-token dns anonymous", site.management)
        wait_for("NXDOMAIN", lambda: site.wrong_responses, 60)
        server.run("systemctl restart proconsul")
    with pytest.raises(AssertionError, match="was disturbed"), site.undisturbed() as primary:
        primary.run("patronictl -c /etc/patroni/config.yml restart --force patroni " + primary.name)


def test_add_and_remove_hosts(site):
    database, application = site.named["db-13"], site.named["app-22"]
    with site.undisturbed() as primary:
        site.app.run(guide("deploy", "add"))
        site.install(database)
        site.install(application)
        site.wait_primary(primary)
        database.run("systemctl stop patroni")
        site.remove(database)
        site.remove(application)
        wait_for("six nodes", lambda: len(site.app.api("/v1/catalog/nodes")) == 6, 60)


@pytest.mark.parametrize("line", [0, 1], ids=["force-leave", "remove-peer"])
def test_remove_a_dead_server_and_add_it_again(site, line):
    with site.undisturbed():
        dead = site.leader()
        site.lose(dead)
        wait_for("its failure", lambda: re.search(dead.name + " .* failed", site.app.run("proconsul members")), 60)
        site.app.run(guide("servers", "remove-dead", **{"NAME": dead.name, "10.0.0.3": dead.address}).splitlines()[line])
        site.wait_servers()
        site.install(dead)
        site.wait_servers()
        assert "MinQuorum = 3" in site.app.run(guide("servers", "min-quorum", **{"=5": "=3"}))


def test_recover_a_server_that_lost_its_data(site):
    with site.undisturbed():
        site.leader().run("systemctl stop proconsul.service; mv /var/lib/proconsul /var/lib/damaged; systemctl start proconsul.service")
        site.wait_servers()


def reload_all(site, name, content, kind=""):
    for host in site.of(kind):
        host.configure(name, content)
        host.run("systemctl reload proconsul")


def test_replace_the_ca_of_a_site(site):
    with site.undisturbed():
        site.app.run(guide("certificates", "new-ca"))
        old, new, key = [(site.app.directory / name).read_text() for name in ("site/ca.pem", "consul-agent-ca.pem", "consul-agent-ca-key.pem")]
        reload_all(site, "ca.pem", old + new)
        reload_all(site, "ca-key.pem", key, "server")
        reload_all(site, "ca.pem", new)
        site.app.run(guide("certificates", "update-ca"))
        site.restart_all()


def lose_servers(site, servers):
    """Returns the primary after Patroni has demoted it."""
    primary = site.wait_primary()
    demotions = primary.patroni_log().count(DEMOTED)
    for server in servers:
        site.lose(server)
    wait_for("the demotion", lambda: primary.patroni_log().count(DEMOTED) > demotions and primary.sql("SELECT pg_is_in_recovery()") == "t", 120)
    return primary


def test_recover_from_a_lost_majority(site):
    survivor, *lost = sorted(site.of("server"), key=lambda host: host is site.leader())
    primary = lose_servers(site, lost)
    survivor.run(guide("recovery", "stop"))
    entry = {**json.loads(guide("recovery", "peers.json"))[0], "id": survivor.run(guide("recovery", "node-id")).strip(), "address": survivor.address + ":8300"}
    survivor.run("cat >/var/lib/proconsul/raft/peers.json\n" + guide("recovery", "start"), stdin=json.dumps([entry]))
    wait_for("a leader", lambda: "leader" in survivor.attempt(guide("recovery", "list-peers")).stdout, 60)
    site.wait_primary(primary)
    with site.undisturbed():
        for server in lost:
            site.install(server)
            site.wait_servers()


def rebuild(site, start, token, then=lambda token: token):
    """Rebuilds the cluster from a backup that names the former primary."""
    site.app.run(guide("backup", "save"), site.management)
    site.switch_over()
    servers = site.of("server")
    primary = lose_servers(site, servers)
    for host in site.of("db"):
        host.run("systemctl stop patroni")
    for server in servers:
        start(server)
    shutil.copy(site.app.directory / "backup.snap", servers[0].directory)
    wait_for("a leader", lambda: servers[0].api("/v1/status/leader"), 120)
    site.restore(primary, token(servers[0]), then, servers[0])
    site.wait_servers()


def test_rebuild_the_cluster_from_a_backup(site):
    rebuild(site, site.install, lambda _: site.management)
    site.wait_healthy()


def test_add_a_second_datacenter(site):
    second = site.named["server-4"]
    with site.undisturbed() as primary:
        site.app.run(re.sub("-server .*", "-server server-4=" + second.address, guide("standby-datacenter", "second-site")))
        (site.app.directory / "replication.hcl").write_text(guide("acl-replication", "replication.hcl"))
        replication = secret_in(site.app.run(guide("acl-replication", "replication-token"), site.management))
        shutil.copytree(site.app.directory / "site2" / "hosts" / second.name, second.directory / "files")
        second.configure("secondary.hcl", guide("acl-replication", "secondary.hcl", SECRET=replication))
        second.configure("wan.hcl", guide("standby-datacenter", "wan.hcl"))
        second.run("cd files; sed -i '/^ *dns /s/\".*\"/\"%s\"/' host.hcl\n" % policy_token(site, "dns") + guide("deploy", "install"))
        wait_for("the name in dc2", lambda: second.lookup("master.patroni.service.dc1.consul") == [primary.address], 120)
        assert "running" in second.run(guide("acl-replication", "status"), site.management)
        own = (site.app.directory / "site2" / "operator.token").read_text().strip()
        wait_for("dc2's own token", lambda: second.attempt("proconsul acl token read -self", own).returncode == 0, 60)
        assert second.attempt("proconsul acl token read -self", site.operator).returncode == 1
        second.run("proconsul acl token delete -id " + own.split(":")[4], site.management)
        assert second.attempt("proconsul acl token read -self", own).returncode == 1


# --- a cluster that is configured by hand ---


def secret_in(output):
    return re.search(r"SecretID: +(\S+)", output)[1]


def policy_token(site, name):
    script = guide("security", "patroni-token", patroni=name)
    (site.app.directory / (name + ".hcl")).write_text(guide("security", name + ".hcl"))
    return secret_in(site.app.run(script, site.management))


def start_by_hand(host):
    """Starts an agent without the gossip key, which the security guide adds."""
    server = host.name.startswith("server")
    config = json.loads(guide("deploy", "server.json" if server else "agent.json"))
    del config["encrypt"]
    host.configure("agent.json", {**config, **({"bind_addr": host.address} if server else {})})
    if server:
        host.configure("trial.hcl", guide("upgrade", "trial.hcl"))
    host.run(guide("deploy", "start"))


@pytest.fixture(name="manual", scope="module")
def deploy_by_hand():
    """Each test continues from the state that the previous one has left."""
    with Site() as site:
        for host in site.of("db"):
            site.define_replica_service(host)
            host.configure_patroni({})
        for host in site.running:
            start_by_hand(host)
        for host in site.of("db"):
            host.run("systemctl start patroni")
        site.wait_servers()
        yield site


def test_encrypt_gossip(manual):
    settings = json.loads(guide("security", "encrypt.json", KEY=manual.app.run("proconsul keygen").strip()))
    with manual.undisturbed():
        for removed in (None, "encrypt_verify_outgoing", "encrypt_verify_incoming"):
            settings.pop(removed, None)
            manual.restart_all(prepare=lambda host: host.configure("encrypt.json", settings))
            wait_for("all members", lambda: manual.app.run("proconsul members").count("alive") == 6, 60)
        assert "[6/6]" in manual.app.run("proconsul keyring -list")


TLS = {"ca_file": "/etc/proconsul.d/trusted.pem", "cert_file": "/etc/proconsul.d/own.pem", "key_file": "/etc/proconsul.d/own-key.pem"}


def create_ca(site, name):
    site.app.run("mkdir %s; cd %s\n%s" % (name, name, guide("security", "certificates")))
    return site.app.directory / name


def install_certificate(host, ca):
    """All hosts of one kind share a certificate here."""
    kind = "dc1-%s-consul-0" % ("server" if host.name.startswith("server") else "client")
    for source, target in (("consul-agent-ca", "consul-agent-ca"), (kind, "own"), (kind + "-key", "own-key")):
        shutil.copy(ca / (source + ".pem"), host.directory / (target + ".pem"))
    host.run(guide("security", "install-certificate", **{"dc1-server-consul-0": "own"}))


def test_enable_tls_and_replace_the_ca(manual):
    old, new = create_ca(manual, "old"), create_ca(manual, "new")
    old_pem, new_pem = [(ca / "consul-agent-ca.pem").read_text() for ca in (old, new)]
    with manual.undisturbed():
        for host in manual.running:
            install_certificate(host, old)
            host.configure("trusted.pem", old_pem)
        settings = {}
        for more in (TLS, {"verify_outgoing": True, "verify_server_hostname": True}, {"verify_incoming": True}):
            settings.update(more)
            reload_all(manual, "tls.json", settings)
        manual.app.run("proconsul kv put tls-test ok")
    with manual.undisturbed():
        reload_all(manual, "trusted.pem", old_pem + new_pem)
        for host in manual.running:
            install_certificate(host, new)
            host.run("systemctl reload proconsul")
        reload_all(manual, "trusted.pem", new_pem)


def give_patroni(site, token):
    for host in site.of("db"):
        registrations = host.patroni_log().count("Register service")
        host.configure_patroni({}, token=token)
        host.run(guide("security", "reload-patroni"))
        wait_for("a registration", lambda host=host, count=registrations: host.patroni_log().count("Register service") > count, 60)


def test_enable_acls_and_rotate_a_token(manual):
    site, settings = manual, json.loads(guide("security", "acl.json"))
    with site.undisturbed():
        site.restart_all(prepare=lambda host: host.configure("acl.json", settings))
        site.management = secret_in(site.app.run(guide("security", "bootstrap")))
        services, dns, patroni = secret_in(site.app.run(guide("security", "service-token"), site.management)), policy_token(site, "dns"), policy_token(site, "patroni")
        site.operator = policy_token(site, "operator")
        for host in site.running:
            host.run(guide("security", "set-node-token"), stdin=secret_in(host.run(guide("security", "node-token", db1=host.name), site.management)))
            host.run("proconsul acl set-agent-token dns -", stdin=dns)
        for host in site.of("db"):
            host.run(guide("security", "set-service-token"), stdin=services)
        give_patroni(site, patroni)
        settings["acl"]["default_policy"] = "deny"
        site.restart_all(prepare=lambda host: host.configure("acl.json", settings))
        assert "Permission denied" in site.app.attempt("proconsul kv put acl-test ok", token="").stderr
    with site.undisturbed():
        old = re.search(r"AccessorID: +(\S+)", site.app.run("proconsul acl token read -self", patroni))[1]
        give_patroni(site, secret_in(site.app.run("proconsul acl token clone -id " + old, site.management)))
        site.app.run("proconsul acl token delete -id " + old, site.management)
        server = site.of("server")[0]
        index = re.search(r"reset index: (\d+)", server.attempt("proconsul acl bootstrap").stderr)[1]
        site.management = secret_in(server.run("echo %s >/var/lib/proconsul/acl-bootstrap-reset; proconsul acl bootstrap" % index))


def test_downgrade_and_upgrade(manual, former):
    def install(binary, trial):
        def prepare(host):
            (host.directory / "proconsul_0.deb").unlink(missing_ok=True)
            (host.directory / "proconsul_0.deb").symlink_to(manual.program(binary))
            (host.config_dir / "trial.hcl").unlink(missing_ok=True)
            if trial and host.name.startswith("server"):
                host.configure("trial.hcl", guide("upgrade", "trial.hcl"))
        manual.restart_all(guide("upgrade", "install"), prepare)

    def level():
        return re.search(r'"Value": (\d+)', manual.leader().attempt(guide("upgrade", "level")).stdout + '"Value": 0')[1]

    with manual.undisturbed():
        install(former, False)
        assert "0.4.0" in manual.app.run("proconsul version")
        install(BINARY, True)
        wait_for("level 4", lambda: level() == "4", 60)
        install(BINARY, False)
        wait_for("level 5", lambda: level() == "5", 60)


def test_enable_renewal_and_backups(manual):
    def prepare(host):
        settings = json.loads((host.config_dir / "tls.json").read_text())
        host.configure("tls.json", {key: value for key, value in settings.items() if key not in ("cert_file", "key_file")})
        if host.name.startswith("server"):
            shutil.copy(manual.app.directory / "new" / "consul-agent-ca-key.pem", host.directory)
            host.run(guide("certificates", "install-key"))
            host.configure("renewal.hcl", guide("certificates", "renewal.hcl"))
        else:
            host.configure("renewal.hcl", guide("security", "auto-encrypt-agent.hcl"))

    with manual.undisturbed():
        manual.restart_all(prepare=prepare)
        reload_all(manual, "backups.hcl", guide("backup", "scheduled-backups.hcl"), "server")
        wait_for("the backups", lambda: all(host.backups() for host in manual.of("server")), 120)


def replace_by_hand(site, server):
    """Starts a server with an empty disk, which has the configuration that its predecessor had."""
    shutil.copytree(site.dir + "/" + server.name + ".saved", server.config_dir, dirs_exist_ok=True)
    site.running.append(server)
    server.run("chown consul /etc/proconsul.d/*\n" + guide("deploy", "start"))


def give_tokens(site, server, where):
    agent, dns = re.findall(r"SecretID: +(\S+)", where.run(guide("servers", "new-tokens", **{"server-3": server.name}), site.management))
    return guide("servers", "tokens.json", AGENT_SECRET=agent, DNS_SECRET=dns)


def test_replace_a_server_by_hand(manual):
    with manual.undisturbed():
        leader = manual.leader()
        leader.configure("tokens.json", give_tokens(manual, leader, manual.app))
        shutil.copytree(leader.config_dir, manual.dir + "/" + leader.name + ".saved")
        manual.lose(leader)
        replace_by_hand(manual, leader)
        manual.wait_servers()


def test_restore_with_the_backup_token(manual):
    manual.restore_after_a_switchover(policy_token(manual, "backup"))


def test_rebuild_with_a_temporary_token(manual):
    def then(_):
        for server in manual.of("server"):
            server.configure("tokens.json", give_tokens(manual, server, server))
            server.run("proconsul reload", manual.management)
        return manual.management

    for server in manual.of("server"):
        shutil.copytree(server.config_dir, manual.dir + "/" + server.name + ".saved", dirs_exist_ok=True)
    rebuild(manual, lambda server: replace_by_hand(manual, server), lambda server: secret_in(server.run(guide("recovery", "bootstrap"), "")), then)
