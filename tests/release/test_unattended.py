"""The longer tests of certificates that renew themselves, and of scheduled backups."""
from harness import Site, blocks, wait_for
from harness.topics.backups import backups, change, scheduled, status, wait_backups
from harness.topics.renewal import (
    Lock,
    certificate_of,
    create_ca,
    enroll_agent,
    renewing_site,
    restart,
    run_for_three_years,
    set_clocks,
    states,
    use_ca,
)
from harness.topics.shims import days_ago, set_clock
from harness.topics.storage import frozen, mounted


def test_a_site_runs_for_three_years_in_small_steps(tmp_path):
    with renewing_site(3, create_ca(tmp_path / "ca"), agent_days=30) as site:
        run_for_three_years(site, 19, 6)


def test_the_ca_is_replaced_in_a_running_site_and_in_one_that_was_off_past_the_expiry(tmp_path):
    with days_ago(980):
        old = create_ca(tmp_path / "old", "-days", "1000")
    new = create_ca(tmp_path / "new", "-days", "1000")
    last = create_ca(tmp_path / "last", "-days", "2000")
    both = tmp_path / "both.pem"
    both.write_text(old[0].read_text() + new[0].read_text())
    with renewing_site(2, old) as site:
        agent = enroll_agent(site)
        lock, server = Lock(agent), site.servers[0]
        for ca, state in (((both, old[1]), "expiring"), ((both, new[1]), "ok"), (new, "ok")):
            use_ca(site, *ca)
            for host in (*site.servers, agent):
                assert host.reload()[0] == 200
                lock.check()
                if host is server:
                    restart(agent)
            assert states(server) == ["ok", state]
        assert certificate_of(server).issuer.rfc4514_string() == "CN=new"

        # The site is off until all certificates have expired, and then until the CA has as well.
        for days, ca in ((800, new), (1500, last)):
            for host in (*site.servers, agent):
                host.kill()
            set_clocks(site, days)
            if ca is last:
                server.start()
                wait_for("the report", lambda: "the CA certificate has expired" in server.log(), 60)
                server.kill()
            use_ca(site, *ca)
            for host in (*site.servers, agent):
                host.start()
            agent.store("k", "v")
            lock.check()


def test_a_server_without_a_leader_keeps_its_backups_and_reports_their_age(tmp_path):
    with scheduled(tmp_path, 2) as cluster:
        one, two = cluster.servers
        wait_backups(one, 3)
        two.kill()
        wait_for(
            "the report", lambda: "no leader" in status(one)["Error"] and status(one)["Overdue"], 60
        )
        assert one.gauge("backup.age") > 10 and one.gauge("backup.interval") == 1
        assert len(backups(tmp_path, one)) == 2
        two.start()
        wait_for(
            "a new backup", lambda: not status(one)["Overdue"] and not status(one)["Error"], 60
        )


def test_a_reload_moves_the_backups_away_from_a_frozen_disk(tmp_path):
    with mounted(tmp_path, size="16m") as volume, scheduled(volume) as cluster:
        server = cluster.servers[0]
        wait_backups(server)
        with frozen(volume):
            wait_for("the timeout", lambda: "did not finish" in status(server)["Error"], 120)
            change(server, directory=str(tmp_path / "other"))
            wait_for("a backup", lambda: backups(tmp_path / "other", server), 60)


def test_an_agent_works_while_the_clock_of_one_server_is_wrong(tmp_path):
    with renewing_site(3, create_ca(tmp_path / "ca"), agent_days=30) as site:
        agent = enroll_agent(site)
        lock = Lock(agent)
        # This server issues certificates that the others reject, and it rejects theirs.
        set_clock(site.servers[0], 40)
        for host in (agent, site.servers[1], agent, site.servers[0], agent):
            restart(host)
            agent.store("k", host.name)
            lock.check()


def test_the_documented_settings_work_in_the_sandbox_of_systemd():
    with Site(0, systemd=True) as site:
        host = site.add_host("server", 1)
        host.boot()
        host.shell(
            "mkdir -p /etc/proconsul.d; cd /etc/proconsul.d; proconsul tls ca create\n"
            "chown consul consul-agent-ca-key.pem; chmod a+r consul-agent-ca.pem"
        )
        host.path("/etc/proconsul.d/proconsul.hcl").write_text(
            'data_dir = "/var/lib/proconsul"\nserver = true\nbootstrap_expect = 1\n'
            'bind_addr = "127.0.0.1"\nverify_server_hostname = true\n'
            'ca_file = "/etc/proconsul.d/consul-agent-ca.pem"\n'
            + blocks("how-to/by-hand.md")["renewal.hcl"]
            + blocks("how-to/backup.md")["scheduled-backups.hcl"]
        )
        host.shell("systemctl start proconsul")
        wait_for("a backup", lambda: "saved and verified a backup" in host.unit_log())
        assert "issued a new certificate for this server" in host.unit_log()
        host.shell("proconsul snapshot restore /var/lib/proconsul-backups/*.snap")
