"""Builds the site of docs/tutorial/patroni.md with the steps by hand of docs/how-to/deploy.md, with
the Debian package, apt and systemd, and then follows the rest of the tutorial.
test_ansible_apply.py follows its first steps.

The hosts are overlays of this system, so they already have Patroni, PostgreSQL and PgBouncer."""
import contextlib
import os
import pathlib
import re
import shutil

import pytest

from harness import ROOT, Site, blocks, run_program, wait_for
from harness.database import pg_bin
from harness.network import SUBNET
from harness.topics.doctor import IGNORE_LOAD
from harness.topics.guides import RESOLV_CONF, TUTORIAL, GuideSite, guide
from harness.topics.images import build_image
from harness.topics.recent_patroni import recent_patroni
from harness.topics.site_files import succeed

VERSION = pathlib.Path(pg_bin()).parent.name
FIRST_INSTALLATION = """db_stop() { exit; }  # The rest would start the units.
. /usr/share/postgresql-common/maintscripts-functions; configure_version 15"""


def localize(text):
    return re.sub(r"\b15\b", VERSION, text).replace("10.0.0.", SUBNET)


@pytest.mark.default
def test_the_page_needs_three_commands():
    page = pathlib.Path(ROOT, "docs/tutorial/patroni.md").read_text()
    steps = page[: page.index("```sh primary")].replace("\\\n", "")
    scripts = re.findall(r"(?s)```\w+ \S+\n(.*?)\n```", steps)
    assert len(scripts) == 3 and not re.search(r"[\n|;&]", "".join(scripts))


@pytest.mark.default
def test_the_only_recipe_for_pgbouncer_is_the_generated_one(tmp_path):
    succeed(tmp_path, "create -server s=10.0.0.1 -database s -scope pg -dbname postgres -app a")
    generated = (tmp_path / "site/hosts/a/pgbouncer.ini").read_text()
    pages = "".join(page.read_text() for page in pathlib.Path(ROOT, "docs").rglob("*.md"))
    ((databases, settings),) = re.findall(r"(?s)(\[databases\]\n.*?)\[pgbouncer\]\n(.*?)```", pages)
    assert databases in generated and "an hour.\n" + settings in generated
    # test_dns_faults.py runs the page's lines for the unit.
    (unit,) = re.findall(r"(?s)\[Service\]\nEnvironment=RES_OPTIONS.*?(?=```)", pages)
    assert (tmp_path / "site/hosts/a/pgbouncer-dns.conf").read_text().endswith("\n" + unit)


@pytest.mark.default
def test_the_guide_adds_a_second_cluster(tmp_path):
    page = blocks("how-to/deploy.md")
    succeed(tmp_path, page["create"].removeprefix("proconsul site").replace("\\", ""))
    description, hosts = tmp_path / "site/description.hcl", tmp_path / "site/hosts"
    text = description.read_text().replace("uses = [", 'uses = ["billing", ')
    description.write_text(text + page["second-cluster.hcl"])
    succeed(tmp_path, "generate")
    assert {file.parent.name for file in hosts.glob("*/config-billing.yml")} == {"db-13", "db-14"}
    pool = (hosts / "app-21/pgbouncer.ini").read_text()
    assert "invoices = host=master.billing.service.consul port=5433" in pool


@pytest.mark.default
def test_the_guides_firewall_commands_open_each_port_only_to_the_sources_in_its_table():
    script = 'firewall() { echo "$@"; }\n' + blocks("how-to/deploy.md")["firewall"]
    done = run_program(["sh", "-ec", script.replace("firewall-cmd", "firewall")], check=True)
    *lines, last = done.stdout.splitlines()
    rule = r"--permanent --add-rich-rule=rule family=ipv4 source address=(\S+) "
    rule += r"port port=(\d+) protocol=(\w+) accept"
    assert last == "--reload"
    assert {re.fullmatch(rule, line).expand(r"\1 \2/\3") for line in lines} == {
        *("10.0.0.0/24 %d/tcp" % port for port in (8300, 8301, 8008, 5432)),
        "10.0.0.0/24 8301/udp",
        "10.0.0.0/24 8008/udp",
        "10.0.1.5 8501/tcp",
        "10.0.1.6 8501/tcp",
    }


def boot(site, number, mounts=None):
    host = site.add_host("host-%d" % number, number)
    host.boot({host.directory: "/root", **(mounts or {})})
    run(
        host,
        "rm -f /usr/sbin/policy-rc.d /etc/resolv.conf; touch /etc/resolv.conf\n"
        "install -d -o postgres /run/postgresql\n"
        "rm -rf /etc/postgresql/* /var/lib/postgresql/*",
    )
    return host


def run(host, script, check=True):
    return host.shell("cd /root\n" + localize(script), check=check).stdout


def write(host, name, text):
    host.path(os.path.join("/root", name)).write_text(localize(text))


def wait_output(host, script, pattern):
    def matches():
        output = run(host, script, check=False)
        if found := re.search(pattern, output):
            return found
        raise ValueError(output)

    return wait_for(pattern, matches, 180, interval=0.5)


@pytest.fixture(name="image", scope="module")
def image_fixture():
    return build_image()


@pytest.fixture(name="site")
def empty_site(image):
    # The test stays in this machine's network, from which it can download Patroni.
    with contextlib.closing(Site(0, systemd=True)) as site:
        site.image = image
        yield site


def test_the_application_survives_a_switchover_and_a_pulled_plug(site):
    databases, app = [boot(site, number) for number in (11, 12, 13)], boot(site, 21)

    def install_agent(host, name):
        shutil.copytree(app.path("/root/site/hosts/" + name), host.path("/root/files"))
        run(
            host, "cd files; apt-get install -y /opt/proconsul_*.deb\n" + guide("deploy", "install")
        )

    def create_roles():
        address = wait_output(app, "dig +short master.patroni.service.consul", r"^[\d.]+$")[0]
        (primary,) = [host for host in databases if host.address == address]
        command = guide("deploy", "roles", PORT="5432").split("'")[1]
        primary.shell(command, input=app.path("/root/site/roles/patroni/create.sql").read_text())

    def wait_primary(old=None):
        others = {host.address: host for host in databases if host is not old}
        primary = others[wait_output(app, TUTORIAL["primary"], r"^(%s)\|" % "|".join(others))[1]]
        for name in ("direct", "pooled"):
            wait_output(app, "tail -n 1 %s.log" % name, "wrote on " + primary.address)
        replicas = "".join(host.address + "\n" for host in databases if host is not primary)
        wait_output(app, "dig +short db-replica.service.consul | sort", "^%s$" % replicas)
        return primary

    def fill(text):
        """Replaces the placeholder as the page says."""
        file = app.path("/root/site/roles/patroni/shop.password")
        return re.sub(r"\bPASSWORD\b", lambda _: file.read_text().strip(), text)

    run(app, "dpkg -i /opt/proconsul_*.deb\n" + TUTORIAL["create"].strip() + " -pg-version 15")
    for host in databases:
        install_agent(host, "db-" + host.address[-2:])
        run(host, "cd files\n" + guide("deploy", "packages") + guide("deploy", "patroni"))
    # The hosts had PostgreSQL's package already, so this repeats its first installation.
    run(databases[0], FIRST_INSTALLATION)
    assert run(databases[0], "pg_lsclusters -h") == ""
    install_agent(app, "app-21")
    run(app, "cd files\n" + guide("deploy", "application"))
    write(app, "/etc/resolv.conf", RESOLV_CONF)
    create_roles()
    run(app, "cd files\n" + guide("deploy", "pgbouncer"))

    # The second writer has no timeouts of its own, so only PgBouncer can free it from a dead host.
    writer = blocks("how-to/applications.md")["application.py"]
    pool = '"host=127.0.0.1 port=6432 user=shop password=PASSWORD"'
    write(app, "direct.py", fill(writer))
    write(app, "pooled.py", re.sub('(?s)""".*"""', fill(pool), writer))
    run(app, "for name in direct pooled; do python3 $name.py >$name.log 2>&1 & done")
    first = wait_primary()
    doctor = TUTORIAL["doctor"].strip() + IGNORE_LOAD
    assert "4 hosts" in wait_output(app, doctor, "No problems found.* 1 Patroni cluster")[0]
    assert "RES_OPTIONS=retry:1" in run(app, "xargs -0 </proc/$(pidof pgbouncer)/environ")
    wait_output(app, "proconsul status patroni", "Would fail over: yes")
    wait_output(first, TUTORIAL["switchover"], "Successfully switched over")
    second = wait_primary(first)
    wait_output(app, "proconsul status patroni", "Would fail over: yes")
    record = "proconsul kv get -token-file site/monitoring.token service/patroni/fence"
    wait_output(app, record, r'"early":true,"listed":\["db-\d+","db-\d+"\]')
    second.unplug()
    second.power_off()
    databases.remove(second)
    wait_primary()
    assert "ending the lock" in "".join(
        host.unit_log("proconsul-fence@patroni") for host in databases
    )
    wait_output(app, TUTORIAL["explain"], "(?s)db-%s -> .*[(]former-primary" % second.address[-2:])


@pytest.mark.deep
def test_patronis_settings_are_valid_and_work_with_debians_template(site):
    with recent_patroni() as modules:
        host = boot(site, 11, {modules: "/opt/patroni"})
        run(
            host,
            "dpkg -i /opt/proconsul_*.deb; ip route add default dev eth0\n"
            "proconsul site create -server db=10.0.0.11 -database db -scope 15-Main "
            "-namespace /postgresql-common/ -existing\n"
            "proconsul site add -replace db -database db -scope patroni -port 5433 -pg-version 15\n"
            "cd site/hosts/db\n" + guide("deploy", "install"),
        )
        for path in ("", "/opt/patroni"):
            validate = "patroni --validate-config site/hosts/db/config-patroni.yml"
            assert run(host, "PYTHONPATH=%s %s" % (path, validate)) == ""
    run(host, "cd site/hosts/db\n" + guide("deploy", "patroni"))
    wait_output(host, "dig +short -p 8600 @127.0.0.1 master.patroni.service.consul", host.address)
    run(host, "cd site/hosts/db\n" + guide("deploy", "debian", main="Main"))
    wait_output(host, "dig +short -p 8600 @127.0.0.1 master.15-main.service.consul", host.address)
    for token in ("operator", "monitoring"):
        wait_output(
            host,
            "proconsul status 15-Main -token-file site/%s.token" % token,
            localize("postgresql-common/15-Main "),
        )


@pytest.mark.deep
def test_five_dedicated_servers_survive_the_loss_of_two_and_of_the_primary():
    with GuideSite(dedicated=True) as site:
        site.deploy()
        primary = site.switch_over()
        site.wait_healthy()
        with site.undisturbed():
            leader = site.leader()
            site.lose(leader)
            site.lose(site.of("server")[0])
        site.wait_standby()
        primary.host.unplug()
        site.lose(primary)
        site.wait_successor(primary)
