"""Follows the guides that change a running site, with TLS, ACLs and real Patroni. The tests share
one site from `proconsul site create`. The files tests/release/test_*_guides.py have the procedures
that take longer."""
import re
import shutil

import pytest
import yaml

from harness import ROOT, wait_for
from harness.topics.guides import GuideSite, guide

pytestmark = pytest.mark.deep


@pytest.fixture(name="site", scope="module")
def deploy_site():
    with GuideSite() as site:
        site.deploy()
        yield site


def test_deploy_a_site(site):
    site.wait_primary()

    def checked():
        output = site.app.attempt(guide("deploy", "check"), token="").stdout
        return output.count("alive") == 4 and "3 of 3 up, leader" in output

    wait_for("all hosts and the leader", checked, 120)
    assert "Permission denied" in site.app.attempt("proconsul kv put key value", token="").stderr
    assert not [host.name for host in site.running if "skipping files" in host.log()]
    for host in site.of("server"):
        assert "Serving http on the service manager's socket" in host.log()
        wait_for("a backup", host.backups, 120)
    site.wait_healthy()
    assert (
        "Audited 4 hosts and 1 Patroni cluster"
        in site.app.attempt(
            "proconsul doctor -settle=0s -token-file site/monitoring.token", token=""
        ).stdout
    )


def test_remove_and_add_the_fence(site):
    description = site.app.directory / "site/description.hcl"
    fenced, line = description.read_text(), guide("upgrade-cluster", "fence.hcl")

    def follow(text, block):
        description.write_text(text)
        site.app.run("proconsul site generate")
        for host in sorted(site.of("db"), key=lambda host: host is not primary):
            shutil.rmtree(host.directory / "files")
            shutil.copytree(site.files(host), host.directory / "files")
            host.run("cd files\n" + guide("upgrade-cluster", block))

    with site.writing(pooled=False) as primary:
        site.wait_fenced()
        follow(fenced.replace(line, "fence = false\n"), "remove-fence")
        assert site.app.attempt("proconsul kv get service/patroni/fence").returncode != 0
        assert not primary.run("grep -rl fence /etc/patroni || true")
        follow(fenced, "add-fence")
        site.wait_fenced()


def test_prometheus_reads_all_servers_with_the_generated_file(site):
    shutil.copy(ROOT + "/docs/how-to/alerts.yml", site.app.directory / "site")
    site.app.run(
        "install -d -o prometheus /var/lib/prometheus; cd site\n" + guide("monitoring", "site")
    )
    query = "promtool query instant http://127.0.0.1:9090 consul_raft_term"
    wait_for("three servers", lambda: site.app.attempt(query).stdout.count(":8501") == 3, 120)
    site.app.run("systemctl stop prometheus")


def test_set_up_monitoring(site):
    def prepare(host):
        host.configure(
            "addresses.json", guide("monitoring", "addresses.json", **{"10.0.0.1": host.address})
        )
        host.configure("telemetry.json", guide("monitoring", "telemetry.json"))

    with site.undisturbed():
        site.restart_all(guide("servers", "restart"), prepare)
        server = site.leader()
        shutil.copy(
            site.app.directory / "site/monitoring.token", server.directory / "proconsul.token"
        )
        assert "consul_raft_term" in server.run(guide("monitoring", "check"), token="")


def test_rotate_the_gossip_key_and_the_tokens_of_the_primary(site):
    with site.undisturbed() as primary:
        site.app.run(guide("security", "rotate-key"))
        keys = {name: site.app.run("cat %s.key" % name.lower()).strip() for name in ("OLD", "NEW")}
        assert 'encrypt = "%s"' % keys["OLD"] in (site.app.config_dir / "site.hcl").read_text()
        site.app.run(guide("security", "update-key", **keys))
        site.app.run(
            guide("security", "reissue", **{"db-11": primary.name}).strip()
            + " -database %s -scope billing" % primary.name
        )
        site.copy_files(primary)
        with primary.patroni_logs("Register service"):
            primary.run("cd files\n" + guide("security", "reinstall"))
        site.app.run(guide("security", "revoke", **{"db-11": primary.name}), token="")
        primary.run(guide("servers", "restart"))
        site.wait_servers()
        added = yaml.safe_load((site.files(primary) / "patroni-billing.yml").read_text())
        primary.run("proconsul kv put service/billing/key", added["consul"]["token"])


def test_change_the_gossip_key_through_the_configuration(site):
    with site.undisturbed():
        site.app.run("proconsul site rotate gossip-key")
        for host in site.running:
            host.configure("site.hcl", (site.files(host) / "site.hcl").read_text())
        stages = [
            guide("security", "rotation-stage", STAGE=name) for name in ("install", "use", "finish")
        ]
        for script in (*stages, guide("security", "rotation-end")):
            for host in site.running:
                host.run(script)
        (key,) = re.findall(r"(\S+) \[4/4\]", site.app.run("proconsul keyring -list"))
        assert key in (site.files(site.app) / "site.hcl").read_text()


def test_add_and_remove_a_server(site):
    new = site.named["server-4"]
    with site.undisturbed():
        site.app.run(guide("deploy", "add"))
        site.install(new)
        site.wait_servers()
        assert ", leader " in new.run(guide("servers", "check"))
        node_id = new.run(guide("recovery", "node-id")).strip()
        wait_for(
            "the new leader",
            lambda: site.leader() is new
            or not new.attempt(guide("servers", "transfer").strip() + " -id " + node_id),
            60,
        )
        site.remove(new)
        site.wait_servers()


def test_replace_the_leader(site):
    with site.undisturbed():
        leader = site.lead_from_a_replica()
        site.lose(leader)
        site.install(leader)
        site.wait_servers()
        leader.run(guide("backup", "verify").splitlines()[1])


def test_restore_a_snapshot(site):
    site.roll_out()
    site.restore_after_a_switchover(site.management)
    site.wait_healthy()
