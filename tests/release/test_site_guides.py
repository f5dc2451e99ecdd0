"""Follows the longer procedures of the guides on a site from `proconsul site create`. See
tests/e2e/guides/test_live_guides.py."""
import json
import re
from unittest import mock

import pytest

from harness import wait_for
from harness.topics.guides import TUTORIAL, GuideSite, guide
from harness.topics.site_files import printed_commands


@pytest.fixture(name="site", scope="module")
def deploy_site():
    with GuideSite() as site:
        site.deploy()
        yield site


def test_the_guard_notices_a_lost_name_and_a_restarted_primary(site):
    server = next(host for host in site.of("server") if host is not site.wait_primary())
    with pytest.raises(AssertionError, match="lost its name"), site.undisturbed():
        server.run("proconsul acl set-agent-token dns anonymous", site.management)
        wait_for("NXDOMAIN", lambda: site.wrong_responses, 60)
        server.run("proconsul acl set-agent-token dns ''", site.management)
        server.run("systemctl restart proconsul")
    with pytest.raises(AssertionError, match="was disturbed"), site.undisturbed() as primary:
        primary.run("patronictl -c /etc/patroni/config.yml restart --force patroni " + primary.name)


def test_the_guard_notices_a_silent_agent_and_its_own_failure(site, monkeypatch):
    server = next(host for host in site.of("server") if host is not site.wait_primary())
    monkeypatch.setattr(site, "max_silence", 2)
    with pytest.raises(AssertionError, match="None, 'for more than 2 s'"), site.undisturbed():
        server.run(guide("recovery", "stop"))
        wait_for("the limit", lambda: site.wrong_responses, 60)
        server.run(guide("recovery", "start"))
    with pytest.raises(RuntimeError), site.undisturbed(), mock.patch.object(
        server, "lookup", side_effect=RuntimeError
    ) as lookup:
        wait_for("a lookup", lambda: lookup.called, 60)


def test_reboot_the_host_of_the_primary(site):
    def wait_status(pattern):
        wait_for(
            pattern, lambda: re.search(pattern, site.app.attempt("proconsul status").stdout), 180
        )

    host = site.wait_primary()
    wait_status("(?s): OK.* 1 may fail")
    site.switch_over()
    with site.undisturbed():
        site.running.remove(host)
        host.run("systemctl stop patroni proconsul.socket proconsul.service")
        host.kill()
        wait_status("2 of 3 up")
        host.run("systemctl start proconsul.socket proconsul.service patroni")
        site.running.append(host)
        wait_status(r"(?s): OK.*%s \d.* 1 may fail" % host.name)


def test_a_pause_hides_a_switchover_from_clients_with_transaction_pooling(site):
    app, old = site.app, site.wait_primary()
    login = "PGPASSWORD=$(cat site/roles/patroni/shop.password) "

    def console(block):
        return app.run("export PGPASSWORD=console\n" + guide("applications", block))

    def wait_writes(primary):
        def written():
            assert "error" not in (log := (app.directory / "pgbench.log").read_text()), log
            query = "SELECT 1 FROM writes WHERE host = $$%s$$ LIMIT 1" % primary.address
            return primary.run("su - postgres -c 'psql -At shop'", stdin=query)

        wait_for("writes on " + primary.name, written, 60)

    site.create_roles(old)
    app.run(
        """mkdir -p site/local; echo 'admin_users = ADMIN' >site/local/pgbouncer.ini
        sed -i 's/pool_mode = "session"/pool_mode = "transaction"/' site/description.hcl
        proconsul site generate
        echo '"ADMIN" "console"' >/etc/pgbouncer/userlist.txt
        rm -f /etc/resolv.conf; echo 'nameserver 127.0.0.1' >/etc/resolv.conf
        dnsmasq -C site/hosts/app-21/dnsmasq.conf
        cd site/hosts/app-21
        """
        + guide("deploy", "pgbouncer")
    )
    wait_for("PgBouncer", lambda: app.attempt(TUTORIAL["primary"]).returncode == 0, 60)
    app.run(login + "psql -h 127.0.0.1 -p 6432 -U shop -c 'CREATE TABLE writes (host inet)'")
    # A client of pgbench reports any error, and does not reconnect.
    writer = app.run(
        f"""echo 'INSERT INTO writes SELECT inet_server_addr()' | {login} pgbench \
            -h 127.0.0.1 -p 6432 -U shop -n -f - -c 4 -R 20 -T 600 shop >pgbench.log 2>&1 &
        touch pgbench.log; echo $!"""
    )
    wait_writes(old)
    assert console("pause") == "PAUSE\n"
    assert "Successfully switched over" in old.run(TUTORIAL["switchover"])
    console("resume")
    wait_writes(site.wait_successor(old))
    app.run("kill " + writer)


def test_add_and_remove_hosts(site):
    database, application = site.named["db-14"], site.named["app-22"]
    with site.undisturbed() as primary:
        for command in printed_commands(site.app.run(guide("deploy", "add"))):
            primary.run(command)
        site.install(database)
        site.install(application)
        site.wait_primary(primary)
        database.run("systemctl stop patroni")
        site.remove(database)
        site.remove(application)
        site.app.run(guide("deploy", "revoke", NAME="server-4"), token="")  # It never started.
        wait_for("four nodes", lambda: len(site.app.api("/v1/catalog/nodes")) == 4, 60)
        dismiss = "proconsul operator patroni dismiss -lost-member patroni db-14"
        wait_for("the dismissal", lambda: site.app.attempt(dismiss).returncode == 0, 120)


@pytest.mark.parametrize("line", [0, 1], ids=["force-leave", "remove-peer"])
def test_remove_a_dead_server_and_add_it_again(site, line):
    with site.undisturbed():
        dead = site.lead_from_a_replica()
        site.lose(dead)
        wait_for(
            "its failure",
            lambda: re.search(dead.name + " .* failed", site.app.run("proconsul members")),
            60,
        )
        site.app.run(
            guide(
                "servers", "remove-dead", **{"NAME": dead.name, "10.0.0.13": dead.address}
            ).splitlines()[line]
        )
        site.wait_servers()
        site.install(dead)
        site.wait_servers()
        assert "MinQuorum = 3" in site.app.run(guide("servers", "min-quorum", **{"=5": "=3"}))


def test_recover_a_server_that_lost_its_data(site):
    with site.undisturbed():
        site.lead_from_a_replica().run(
            guide("recovery", "stop")
            + "mv /var/lib/proconsul /var/lib/damaged\n"
            + guide("recovery", "start")
        )
        site.wait_servers()


def test_replace_the_ca_of_a_site(site):
    with site.undisturbed():
        site.app.run(guide("certificates", "new-ca"))
        old, new, key = [
            (site.app.directory / name).read_text()
            for name in ("site/ca.pem", "consul-agent-ca.pem", "consul-agent-ca-key.pem")
        ]
        site.reload_all("ca.pem", old + new)
        site.reload_all("ca-key.pem", key, "server")
        site.reload_all("ca.pem", new)
        site.app.run(guide("certificates", "update-ca"))
        site.restart_all()


def test_recover_from_a_lost_majority(site):
    survivor = site.wait_primary()
    lost = [host for host in site.of("server") if host is not survivor]
    primary = site.lose_servers(lost)
    survivor.run(guide("recovery", "stop"))
    entry = {
        **json.loads(guide("recovery", "peers.json"))[0],
        "id": survivor.run(guide("recovery", "node-id")).strip(),
        "address": survivor.address + ":8300",
    }
    survivor.run(
        "cat >/var/lib/proconsul/raft/peers.json\n" + guide("recovery", "start"),
        stdin=json.dumps([entry]),
    )
    wait_for(
        "a leader", lambda: "leader" in survivor.attempt(guide("recovery", "list-peers")).stdout, 60
    )
    site.wait_primary(primary)
    with site.undisturbed():
        for server in lost:
            site.install(server)
            site.wait_servers()


def test_rebuild_the_cluster_from_a_backup(site):
    site.rebuild(site.install_agent, lambda _: site.management)
    site.roll_out()
    site.wait_healthy()
