"""Follows docs/tutorial/patroni.md from its own text, with the Debian package, apt and systemd.

The hosts are overlays of this system, so they already have Patroni, PostgreSQL and PgBouncer. Shell
functions stand in for ssh and scp."""
import pathlib
import re
import shutil
import subprocess

import pytest

import booted
from cluster import ROOT, blocks, wait_for
from live_site import TUTORIAL, Site, guide
from network import SUBNET, NetworkCluster, NetworkServer
from patroni_host import pg_bin
from recent_patroni import recent_patroni
from test_site import succeed

PAGE = pathlib.Path(ROOT, "docs/tutorial/patroni.md").read_text()
STEPS = PAGE[PAGE.index("\n## 1. ") : PAGE.index("\n## Try ")]
FILES = re.findall(r"```(?!sh )\w+ (\S+)", STEPS)
VERSION = pathlib.Path(pg_bin()).parent.name

# The loop runs outside the hosts. It has no PATH, so a misplaced quote cannot harm this system.
REMOTE = r"""
tools=$PATH PATH=/nonexistent
ssh() { eval pid=\$pid_${1##*.}; PATH=$tools nsenter -at $pid sh -c "cd /root; $2"; }
scp() {
    sources=
    while [ $# -gt 1 ]; do sources="$sources $1"; shift; done
    target=${1%:}
    eval pid=\$pid_${target##*.}
    /bin/cp $sources /proc/$pid/root/root/
}
"""


def localize(text):
    return re.sub(r"\b15\b", VERSION, text).replace("10.0.0.", SUBNET)


def count_commands(script):
    """Counts each program that a script starts, also in a pipeline or a remote command."""
    parts = re.split(r"[\n|;&]", re.sub(r"\\\n|'.*'", "", script))
    return sum(not re.fullmatch(r"for .*|do|done|(\w+=\S+ ?)*", part.strip()) for part in parts)


@pytest.mark.default
def test_the_page_counts_its_commands_and_files_correctly():
    scripts = re.findall(r"```sh \S+\n(.*?)```", STEPS, re.S)
    assert STEPS.count("```") == 2 * (len(scripts) + len(FILES))
    commands = sum(map(count_commands, scripts))
    assert commands <= 20 and len(FILES) <= 5
    assert "write %d files and enter %d commands" % (len(FILES), commands) in PAGE
    assert "repeats %d of those" % count_commands(TUTORIAL["databases"]) in PAGE


@pytest.mark.default
def test_the_only_recipe_for_pgbouncer_is_the_generated_one(tmp_path):
    succeed(tmp_path, "create -server s=10.0.0.1 -database s -scope pg -dbname postgres -app a")
    generated = (tmp_path / "site/hosts/a/pgbouncer.ini").read_text()
    pages = "".join(page.read_text() for page in pathlib.Path(ROOT, "docs").rglob("*.md"))
    ((databases, settings),) = re.findall(r"(?s)(\[databases\].*?)\[pgbouncer\]\n(.*?)```", pages)
    assert databases in generated and generated.endswith("an hour.\n" + settings)


@pytest.mark.default
def test_the_guide_adds_a_second_cluster(tmp_path):
    page = blocks("how-to/deploy.md")
    succeed(tmp_path, page["create"].removeprefix("proconsul site").replace("\\", ""))
    description, hosts = tmp_path / "site/description.hcl", tmp_path / "site/hosts"
    text = description.read_text().replace("uses = [", 'uses = ["billing", ')
    description.write_text(text + page["second-cluster.hcl"])
    succeed(tmp_path, "generate")
    assert {file.parent.name for file in hosts.glob("*/patroni-billing.yml")} == {"db-13", "db-14"}
    pool = (hosts / "app-21/pgbouncer.ini").read_text()
    assert "invoices = host=master.billing.service.consul port=5433" in pool


@pytest.fixture(name="image", scope="module")
def build_image(tmp_path_factory):
    """The hosts cannot reach a mirror, so apt's cache gets the packages that this system lacks."""
    image, packages = tmp_path_factory.mktemp("image"), tmp_path_factory.mktemp("packages")
    booted.install_units(image, "/run/units.log", "patroni", "patroni@", "pgbouncer")
    names = " ".join(re.findall(r"\.deb ([a-z0-9 -]+)", "\n".join(re.findall("apt-get .*", STEPS))))
    script = f"""
        cpack --config {booted.BUILD}/CPackConfig.cmake -B {packages}
        mkdir -p opt etc/apt/apt.conf.d var/cache/apt/archives/partial
        cp {packages}/proconsul_*.deb opt
        export APT_CONFIG=$PWD/etc/apt/apt.conf.d/zz-offline
        echo 'Acquire::Retries 0; APT::Get::Upgrade false; APT::Install-Recommends false;
            #clear APT::Update::Post-Invoke;' >$APT_CONFIG
        set -- -qy -o Dir::Cache=$PWD/var/cache/apt -o Debug::NoLocking=1 --download-only {names}
        apt-get install "$@" || {{ apt-get update -q; apt-get install "$@"; }}
    """
    subprocess.run(["sh", "-ec", script], cwd=image, check=True, timeout=600)
    return image


class Host(NetworkServer):
    machine = None

    def boot(self, image, mounts=None):
        home = pathlib.Path(self.data_dir, "home")
        home.mkdir(parents=True)
        self.machine = booted.Machine(
            image, self.data_dir, self.namespace, {home: "/root", **(mounts or {})}
        )
        self.run(
            "rm -f /usr/sbin/policy-rc.d /etc/resolv.conf; touch /etc/resolv.conf /run/units.log\n"
            "install -d -o postgres /run/postgresql\n"
            "test -d /etc/postgresql/15/main || pg_createcluster 15 main"
        )

    def run(self, script, check=True):
        return self.machine.run("cd /root\n" + localize(script), check).stdout

    def write(self, name, text):
        self.machine.path(pathlib.Path("/root", name)).write_text(localize(text))

    def kill(self):
        if self.machine:
            shutil.copy(self.machine.path("/run/units.log"), self.log_path)
            self.machine.power_off()
        self.machine = None

    def wait_output(self, script, pattern):
        def matches():
            output = self.run(script, check=False)
            if found := re.search(pattern, output):
                return found
            raise ValueError(output)

        return wait_for(pattern, matches, 180)

    def wait_healthy(self):
        """A busy test machine may really be slow."""
        doctor = TUTORIAL["doctor"].strip() + " -ignore=disk-slow -ignore=packet-loss"
        return self.wait_output(doctor, "No problems found.* 1 Patroni cluster")[0]


@pytest.fixture(name="site")
def build_network():
    site = NetworkCluster(0)
    site.agents = [Host(site, number) for number in (11, 12, 13, 21)]
    try:
        site.build()
        yield site
    finally:
        site.close(True)  # pytest shows the logs only if the test has failed.


def test_the_application_survives_a_switchover_and_a_pulled_plug(site, image):
    *databases, app = site.agents

    def run_with_ssh(name):
        subprocess.run(
            ["sh", "-ec", REMOTE + localize(TUTORIAL[name])],
            env={**booted.ENV, **{f"pid_{db.number}": str(db.machine.pid) for db in databases}},
            cwd=pathlib.Path(app.data_dir, "home"),
            check=True,
            timeout=600,
        )

    def wait_primary(old=None):
        others = {host.address: host for host in databases if host is not old}
        primary = others[app.wait_output(TUTORIAL["primary"], r"^(%s)\|" % "|".join(others))[1]]
        for name in ("direct", "pooled"):
            app.wait_output("tail -n 1 %s.log" % name, "wrote on " + primary.address)
        replicas = "".join(host.address + "\n" for host in databases if host is not primary)
        app.wait_output("dig +short db-replica.service.consul | sort", "^%s$" % replicas)
        return primary

    for host in site.agents:
        host.boot(image)
    app.run("cp /opt/proconsul_*.deb .")
    for name in re.findall(r"```\w+ (\S+)", STEPS[: STEPS.index("\n## 4. ")]):
        if name in FILES:
            app.write(name, TUTORIAL[name])
        elif name == "databases":
            run_with_ssh(name)
        else:
            app.run(TUTORIAL[name])

    # The second writer has no timeouts of its own, so only PgBouncer can free it from a dead host.
    writer = blocks("how-to/applications.md")["application.py"]
    pool = '"host=127.0.0.1 port=6432 user=postgres password=PASSWORD"'
    app.write("direct.py", writer)
    app.write("pooled.py", re.sub('(?s)""".*"""', pool, writer))
    app.run("for name in direct pooled; do python3 $name.py >$name.log 2>&1 & done")
    first = wait_primary()
    assert "4 hosts" in app.wait_healthy()
    run_with_ssh("recommended")
    app.wait_output(re.sub("SELECT[^']*", "SHOW wal_sender_timeout", TUTORIAL["primary"]), "^5s$")
    assert "use_pg_rewind" in first.run("patronictl -c /etc/patroni/config.yml show-config")
    first.wait_output(TUTORIAL["switchover"], "Successfully switched over")
    second = wait_primary(first)
    site.cut(second)
    second.kill()
    databases.remove(second)
    wait_primary()
    app.wait_output(TUTORIAL["explain"], "(?s)db-%d -> .*[(]former-primary" % second.number)


@pytest.mark.deep
def test_patronis_settings_are_valid_and_work_with_debians_template(site, image):
    host = site.agents[0]
    with recent_patroni() as modules:
        host.boot(image, {modules: "/opt/patroni"})
        host.write("config.yml", TUTORIAL["config.yml"].replace("ADDRESS", host.address))
        host.run(
            "dpkg -i /opt/proconsul_*.deb; pg_dropcluster 15 main; ip route add default dev eth0\n"
            "proconsul site create -server db=10.0.0.11 -database db -scope 15-Main "
            "-namespace /postgresql-common/\n"
            "cd site/hosts/db; cat patroni-*.yml >>/root/config.yml\n" + guide("deploy", "install")
        )
        for path in ("", "/opt/patroni"):
            assert host.run("PYTHONPATH=%s patroni --validate-config config.yml" % path) == ""
    host.run("cd site/hosts/db\n" + guide("deploy", "debian", main="Main"))
    host.wait_output("dig +short -p 8600 @127.0.0.1 master.15-main.service.consul", host.address)
    for token in ("operator", "monitoring"):
        host.wait_output(
            "proconsul status 15-Main -token-file site/%s.token" % token,
            localize("postgresql-common/15-Main "),
        )


@pytest.mark.deep
def test_five_dedicated_servers_survive_the_loss_of_two_and_of_the_primary():
    with Site(dedicated=True) as site:
        site.deploy()
        primary = site.switch_over()
        site.wait_healthy()
        with site.undisturbed():
            leader = site.leader()
            site.lose(leader)
            site.lose(site.of("server")[0])
        site.cut(primary)
        site.lose(primary)
        site.wait_successor(primary)
