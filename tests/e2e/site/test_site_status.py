"""Tests `proconsul site status` and doctor's comparison of hosts that are installed by hand."""
import hashlib
import json
import pathlib
import shutil
import types

import pytest

from harness import PATIENT, Site, run_program, setting_up, wait_for
from harness.acl import known
from harness.topics import site_files
from harness.topics.doctor import findings, finds, run_doctor
from harness.topics.releases import program_of
from harness.topics.role import role_imports

DIFFERS = "site-files-differ"
OF_PATRONI = "config-shop.yml fence-shop.conf server-shop.crt server-shop.key database-ca.pem"


class InstalledSite:
    """Has one server, the database host db1 and the plain host web1. Each has its own copy of its
    files, and `programs` stands for /etc/patroni on db1."""

    def __init__(self, cluster):
        self.cluster, self.server = cluster, cluster.servers[0]
        self.db, self.web = (
            cluster.add_agent(PATIENT, name, number) for name, number in (("db1", 11), ("web1", 12))
        )
        self.hosts = [self.server, self.db, self.web]
        options = "-database %s -scope shop" % site_files.listed([self.db])
        self.directory = site_files.Directory(site_files.create(cluster, options).parent)
        self.directory.edit(
            'host "db1"', 'host "web1" { address = "%s" }\nhost "db1"' % self.web.address
        )
        self.directory.run("generate")
        self.programs = pathlib.Path(cluster.dir, "patroni")
        self.programs.mkdir()
        for host in self.hosts:
            host.config_dir = pathlib.Path(cluster.dir, "etc", host.name)
            (host.config_dir / "installed").mkdir(parents=True)
            self.install(host)
        self.install_patroni()

    def install(self, host):
        source = self.directory.path / "hosts" / host.name
        for path in [*host.config_dir.glob("*.hcl"), *host.config_dir.glob("*.pem")]:
            path.unlink()
        for path in [*source.glob("*.hcl"), *source.glob("*.pem")]:
            shutil.copy(path, host.config_dir)

    def install_patroni(self):
        for name in OF_PATRONI.split():
            shutil.copy(self.directory.path / "hosts/db1" / name, self.programs)
        self.record()

    def record(self):
        paths = [self.programs / name for name in OF_PATRONI.split()]
        output = run_program(["sha256sum", *paths], check=True).stdout
        (self.db.config_dir / "installed/patroni.sha256").write_text(output)

    def reload(self, host):
        assert host.reload()[0] == 200

    def roll_out(self):
        for host in self.hosts:
            self.install(host)
            self.reload(host)

    def expect(self, *texts, **wanted):
        """Waits until the named hosts have these states and the others agree. Returns the details,
        which must contain `texts`, because a slow host is also unchecked for a while."""
        wanted = {
            (host.name, wanted.get(host.name.replace("-", "_"), "agrees")) for host in self.hosts
        }
        wanted = {(name, state) for name, states in wanted for state in states.split(",")}
        details = []

        def matches():
            done = site_files.site(self.cluster.dir, "status", "-format=json")
            print(done.stdout, done.stderr)
            rows = json.loads(done.stdout or "[]")
            details[:] = [row["Detail"] for row in rows if row["State"] != "agrees"]
            agree = all(row["State"] in ("agrees", "noted") for row in rows)
            assert (done.returncode == 0) == (agree and bool(rows))
            states = {(row["Host"], row["State"]) for row in rows}
            return states == wanted and all(text in "; ".join(details) for text in texts)

        wait_for("the states %s" % wanted, matches, 120)
        return "; ".join(details)


@pytest.fixture(name="site")
def site_fixture():
    cluster = Site(1, PATIENT)
    site = InstalledSite(cluster)
    with cluster:
        with setting_up():
            wait_for("the management token", lambda: known(site.server, cluster.token))
            site.db.start()
            site.web.start()
            site.expect()
        yield site


def test_a_rollout_passes_through_each_state(site):
    assert DIFFERS not in findings(site.server)
    site.directory.write("local/all.hcl", 'log_level = "debug"\n')
    done = site_files.site(site.cluster.dir, "status")
    assert done.returncode == 1 and "site generate" in done.stderr
    site.directory.run("generate")
    site.install(site.server)
    site.install(site.db)
    site.reload(site.server)
    details = site.expect(db1="waits for a reload", web1="outdated")
    assert details == "user-1-all.hcl (missing); user-1-all.hcl"
    finds(site.server, "site-files-differ", 120, exactly=False)
    odd = [site.server.name]
    wait_for("the finding", lambda: findings(site.server).get(DIFFERS, {}).get("Nodes") == odd, 120)
    site.roll_out()
    site.expect()
    assert DIFFERS not in findings(site.server)

    site.directory.write("local/all.hcl", 'log_level = "info"\n')
    site.directory.write("local/hosts/web1.hcl", 'retry_interval = "7s"\n')
    site.directory.run("generate")
    site.install(site.web)
    site.reload(site.web)
    details = site.expect(server_1="outdated", db1="outdated", web1="waits for a restart")
    assert "retry_interval" in details
    site.web.stop()
    for host in site.server, site.db:
        site.install(host)
        site.reload(host)
    site.expect(web1="unreachable")
    site.web.start()
    site.expect()


def test_an_edit_on_a_host_is_told_from_an_outdated_file(site):
    path = site.web.config_dir / "site.hcl"
    path.write_text(path.read_text() + "not valid\n")
    (site.web.config_dir / "coordinator.hcl").write_text("")
    assert site.web.reload()[0] != 200
    assert site.expect(web1="edited") == "site.hcl, coordinator.hcl (delete it)"
    site.install(site.web)

    config = site.programs / "config-shop.yml"
    record = site.db.config_dir / "installed/patroni.sha256"

    def edit():
        config.write_text("edited")
        return config.stat().st_ctime_ns > record.stat().st_mtime_ns

    wait_for("a later time of change", edit)
    assert site.expect(db1="edited") == str(config)
    site.record()  # Recording an edited file does not make it agree.
    site.expect(db1="edited,unchecked")

    site.install_patroni()
    site.directory.write("local/patroni/shop.hcl", "tags { nofailover = true }\n")
    site.directory.run("generate")
    assert site.expect(db1="outdated") == str(config)
    site.install_patroni()
    site.expect()


def test_a_file_that_was_not_checked_never_agrees(site):
    record = site.db.config_dir / "installed/patroni.sha256"
    lines = record.read_text().splitlines()
    record.write_text("\ufeff" + "\r\n".join([*lines[1:], "nonsense"]))
    assert site.expect("no record", db1="unchecked") == "config-shop.yml (no record)"
    record.write_text("\n".join([lines[0].replace(str(site.programs) + "/", ""), *lines[1:]]))
    assert site.expect(db1="noted,agrees") == "config-shop.yml"

    site.record()
    (site.programs / "server-shop.key").unlink()
    (site.web.config_dir / "ca.pem").unlink()
    (site.web.config_dir / "ca.pem").mkdir()
    site.expect("server-shop.key (missing)", "ca.pem (unreadable)", db1="edited", web1="unchecked")

    site.directory.run("rotate gossip-key")
    assert "gossip key" in site.expect(server_1="outdated", db1="outdated", web1="outdated")


def test_the_roles_record_covers_the_files_that_it_has_installed(site):
    files = {path.name: path.read_text() for path in (site.directory.path / "hosts/db1").iterdir()}
    files = {name: files[name] for name in [*OF_PATRONI.split(), "patroni-shop.yml"]}
    record = site.db.config_dir / "installed/patroni.sha256"
    params = {"patroni_dir": str(site.programs), "patroni_unit": "patroni"}
    system = types.SimpleNamespace(module=types.SimpleNamespace(params=params))
    with role_imports() as load:
        role = load("proconsul_record")
        role.CONFIG_DIR, role.proconsul_patroni.TLS_DIR = site.db.config_dir, str(site.programs)
        role.proconsul_fence.PATH = str(site.programs / "fence-%s.conf")
        role.write(system, files)
        assert site.expect("no record", db1="unchecked") == "config-shop.yml (no record)"
        (site.programs / "0-config-shop.yml").write_text(role.MARK + files["config-shop.yml"])
        (site.programs / "fence-shop.conf").write_text(role.MARK + files["fence-shop.conf"])
        role.write(system, files)
        site.expect()
        written = record.stat().st_ino
        role.write(system, files)
        assert record.stat().st_ino == written


def test_a_digest_confirms_no_guess(site):
    text = 'acl { tokens { default = "password" } }\n'
    site.directory.write("local/hosts/web1.hcl", text)
    site.directory.run("generate")
    site.roll_out()
    site.expect()
    files = wait_for("the report", lambda: run_doctor(site.server)["Files"].get("web1"))
    digest = files["Loaded"]["user-3-host.hcl"]
    assert len(digest) == 24 and digest not in hashlib.sha256(text.encode()).hexdigest()
    # The operator's token can read the gossip key.
    for name in "operator.token", "monitoring.token":
        assert "Files" not in run_doctor(site.server, token=site.directory.read(name).strip())


def test_an_agent_of_1_3_0_is_unchecked_and_causes_no_finding(site):
    site.web.stop()
    site.web.binary = program_of("1.3.0")
    path = site.web.config_dir / "site.hcl"
    path.write_text(path.read_text().replace("check_ca_file", "# unknown to that release"))
    site.web.start()
    site.expect("older than 1.4", web1="unchecked")
    assert DIFFERS not in finds(site.server, "agent-versions", exactly=False)


def test_a_site_that_is_not_generated_may_use_the_same_names():
    cluster = Site(1, PATIENT | {"encrypt": "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="})
    agent = cluster.add_agent(PATIENT | {"encrypt": cluster.extra["encrypt"]})
    for host in cluster.servers[0], agent:
        directory = pathlib.Path(cluster.dir, "etc", host.name)
        directory.mkdir(parents=True)
        for name in "site.hcl", "host.hcl":
            (directory / name).write_text("# " + host.name)
        host.arguments = ["-config-dir", str(directory)]
    with cluster:
        agent.start()
        wait_for("both reports", lambda: run_doctor(cluster.servers[0])["Hosts"] == 2, 120)
        assert DIFFERS not in findings(cluster.servers[0])
