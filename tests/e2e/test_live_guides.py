"""Follows the guides that change a running site, with TLS, ACLs and real Patroni. The tests share
one site from `proconsul site create`. The files tests/release/test_*_guides.py have the procedures
that take longer."""
import re

import pytest

from cluster import wait_for
from live_site import Site, guide

pytestmark = pytest.mark.deep


@pytest.fixture(name="site", scope="module")
def deploy_site():
    with Site() as site:
        site.deploy()
        yield site


def test_deploy_a_site(site):
    site.wait_primary()
    output = site.app.run("cd site\n" + guide("deploy", "check"), token="")
    assert [output.count(word) for word in ("alive", "follower", "leader")] == [6, 2, 1]
    assert "Permission denied" in site.app.attempt("proconsul kv put key value", token="").stderr
    assert not [host.name for host in site.running if "skipping files" in host.log()]
    for host in site.of("server"):
        wait_for("a backup", host.backups, 120)
    site.wait_healthy()
    assert (
        "Audited 6 hosts and 1 Patroni cluster"
        in site.app.attempt(
            "proconsul doctor -settle=0s -token-file site/monitoring.token", token=""
        ).stdout
    )


def test_set_up_monitoring(site):
    def prepare(host):
        host.configure(
            "addresses.json", guide("monitoring", "addresses.json", **{"10.0.0.1": host.address})
        )
        host.configure("telemetry.json", guide("monitoring", "telemetry.json"))

    with site.undisturbed():
        site.restart_all(guide("servers", "restart"), prepare)
        assert "consul_raft_term" in site.app.run(
            "cp site/monitoring.token proconsul.token\n" + guide("monitoring", "check"), token=""
        )


def test_rotate_the_gossip_key_and_the_tokens_of_the_primary(site):
    keys = {
        "OLD": re.search(r'encrypt = "(.*)"', (site.app.config_dir / "site.hcl").read_text())[1],
        "NEW": site.app.run("proconsul keygen").strip(),
    }
    with site.undisturbed() as primary:
        site.app.run(
            guide("security", "rotate-key", **keys) + guide("security", "update-key", **keys)
        )
        site.app.run(guide("security", "reissue", **{"db-11": primary.name}))
        site.copy_files(primary)
        registrations = primary.patroni_log().count("Register service")
        primary.run("cd files\n" + guide("security", "reinstall"))
        wait_for(
            "a registration",
            lambda: primary.patroni_log().count("Register service") > registrations,
            60,
        )
        site.app.run(guide("security", "revoke", **{"db-11": primary.name}), token="")


def test_add_and_remove_a_server(site):
    new = site.named["server-4"]
    with site.undisturbed():
        site.app.run(guide("deploy", "add"))
        site.install(new)
        site.wait_servers()
        assert "200 OK" in new.run(guide("servers", "check"))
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
        leader = site.leader()
        site.lose(leader)
        site.install(leader)
        site.wait_servers()
        leader.run(guide("backup", "verify").splitlines()[1])


def test_restore_a_snapshot(site):
    site.restore_after_a_switchover(site.management)
    site.wait_healthy()
