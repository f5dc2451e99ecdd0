"""Tests what the Ansible role does for Patroni, name resolution and PgBouncer, its final check, the
RPM, and the removal of hosts. The tests share one site, and each leaves it healthy. app-21 has a
plain /etc/resolv.conf, and app-22 uses systemd-resolved."""
import contextlib
import json
import re
import shutil

import pytest
import yaml

from harness import ROOT, run_program, systemd, wait_for
from harness.network import SUBNET, inside, ip
from harness.sandbox import online
from harness.topics.ansible import FILES_ONLY, ManagedSite, changed_hosts
from harness.topics.guides import POOLED_PRIMARY, USERLIST, guide
from harness.topics.name_server import name_server

pytestmark = pytest.mark.deep

UPSTREAM, WIKI = SUBNET + "53", SUBNET + "99"
RESOLV_CONF = "search site.example\nnameserver %s\noptions timeout:2\n" % UPSTREAM
PRIMARY = "master.patroni.service.consul"
DOWNLOAD = """
apt-get download -q systemd-resolved libsystemd-shared isc-dhcp-client
cp /lib/systemd/system/dbus.s* .
"""
# Installing the packages would also upgrade systemd. The server is in resolved.conf, where a second
# one for the domain consul would break ordinary names.
START_RESOLVED = f"""
for file in packages/systemd-resolved_*.deb packages/libsystemd-shared_*.deb; do
    dpkg-deb --fsys-tarfile $file | tar -x -C / --keep-directory-symlink --no-overwrite-dir
done
cp packages/dbus.s* /lib/systemd/system
systemd-sysusers systemd-resolve.conf
printf '[Resolve]\\nDNS={UPSTREAM}\\nDomains=site.example\\n' >/etc/systemd/resolved.conf
systemctl daemon-reload
systemctl start dbus systemd-resolved
ln -sf /run/systemd/resolve/resolv.conf /etc/resolv.conf
"""
RENEW_LEASE = f"""
env reason=RENEW interface=eth0 old_ip_address={{0}} new_ip_address={{0}} \\
    new_domain_name_servers={UPSTREAM} dhclient/sbin/dhclient-script
"""
# Packs the program under test as two versions.
BUILD_RPMS = f"""
dpkg-deb -x proconsul_*.deb files
DESTDIR=$PWD/files cmake --install {systemd.BUILD} --prefix /usr --component consul
sed 's/w6.xzdio/w0.ufdio/' {ROOT}/server/package/proconsul.spec >spec
for version in 0.8.9 0.8.10; do
    rpmbuild -bb -D "_topdir $PWD/rpm" -D "proconsul_files $PWD/files" \\
        -D "proconsul_version $version" spec
    mv rpm/RPMS/*/proconsul-$version-*.rpm $version.rpm
done
"""
# Debian's rpm and dnf stand in for RHEL's, and an empty package for the system's own.
BECOME_RHEL = """
touch /etc/redhat-release
mkdir -p /etc/rpm
echo '%_dbpath /var/lib/rpm' >/etc/rpm/macros
printf '%s\\n' 'Name: system' 'Version: 9' 'Release: 1' 'Summary: none' 'License: none' \\
    'Provides: system-release /bin/sh /usr/sbin/groupadd /usr/sbin/useradd' 'BuildArch: noarch' \\
    %description %files >spec
rpmbuild -bb -D '_rpmdir .' spec
rpm -i noarch/system-*.rpm
for program in /usr/bin/apt* /usr/bin/dpkg*; do
    rm $program
    printf '#!/bin/sh\\necho $0 >>/debian-calls; exit 1\\n' >$program
    chmod +x $program
done
"""
ETC_PATRONI = """config.yml database-ca.pem fence-patroni.conf patroni.d server-patroni.crt
server-patroni.key""".split()
PGBOUNCER_INI = "/etc/pgbouncer/pgbouncer.ini"
PGBOUNCER_STATE = f"""
cat {PGBOUNCER_INI}; stat -c %U:%G:%a {PGBOUNCER_INI}; ls -A /etc/pgbouncer
systemctl show -p MainPID -p UnitFileState -p ActiveState pgbouncer
"""
SET_PGBOUNCER_UNIT = """
mkdir -p /etc/systemd/system/pgbouncer.service.d
printf '[Service]\\n%s\\n' >/etc/systemd/system/pgbouncer.service.d/test.conf
systemctl daemon-reload
"""


def resolve(host, name):
    return host.attempt("getent hosts " + name).stdout.split()[:1]


def last_task(site, hosts, options="", fails=False):
    """Runs only the role's last task, which installs the host's files without any check."""
    directory = json.dumps({"proconsul_host_dir": "%s/hosts/{{ inventory_hostname }}" % site.path})
    start = "--start-at-task 'Connect Patroni*' --limit %s -e '%s' " % (hosts, directory)
    return site.play(start + options, fails)


@contextlib.contextmanager
def own_pgbouncer_file(site, setting):
    """Gives app-21 a working file of its own, and adds `setting` to the generated one."""
    generated = site.path / "hosts/app-21/pgbouncer.ini"
    text = generated.read_text()
    generated.write_text(text + setting + "\n")
    site.app.run(
        f"""cp -p {PGBOUNCER_INI} saved.ini
        echo pidfile = /run/postgresql/pgbouncer.pid >>{PGBOUNCER_INI}
        chgrp adm {PGBOUNCER_INI}; systemctl restart pgbouncer"""
    )
    try:
        yield
    finally:
        generated.write_text(text)
        site.app.run(SET_PGBOUNCER_UNIT % "" + "mv saved.ini " + PGBOUNCER_INI)
        site.app.run("for verb in enable reset-failed restart; do systemctl $verb pgbouncer; done")


@pytest.fixture(name="site", scope="module")
def create_site(tmp_path_factory):
    packages = tmp_path_factory.mktemp("packages")
    with online():
        run_program(["sh", "-ec", DOWNLOAD], cwd=packages, timeout=300, check=True)
    zone = {"wiki.site.example": WIKI, "example.com": WIKI}
    with ManagedSite() as site:
        plain, resolved = site.app, site.named["app-22"]
        site.describe()
        site.command("add -app app-22=" + resolved.address)
        resolved.boot()
        site.running.append(resolved)
        for host in (plain, resolved):
            shutil.copytree(packages, host.directory / "packages")
        resolved.run(START_RESOLVED)
        resolved.host.path("/etc/pgbouncer/userlist.txt").write_text(USERLIST)
        plain.run("dpkg-deb -x packages/isc-dhcp-client_*.deb dhclient")
        plain.run("mkdir -p /etc/dhcp/dhclient-enter-hooks.d")
        plain.host.path("/etc/resolv.conf").write_text(RESOLV_CONF)
        with inside(site.site.namespace):
            ip("addr add %s/24 dev br0" % UPSTREAM)
        with name_server(site.site, zone) as site.queries:
            # The host has a forgotten setting, with which dnsmasq would hide the site's own names.
            plain.run("mkdir -p /etc/dnsmasq.d; echo local=/example.com/ >/etc/dnsmasq.d/old")
            site.failed_run = site.play(fails=True)
            site.after_failure = plain.run(
                """cat /etc/resolv.conf; ls /etc/dnsmasq.d/proconsul* /etc/resolv.conf.* || true
                systemctl show --value -p ActiveState -p UnitFileState dnsmasq
                rm /etc/dnsmasq.d/old"""
            )
            site.first_run = last_task(site, "app-21")
            site.start_patroni()
            yield site


def test_a_change_that_breaks_ordinary_names_is_undone(site):
    assert "the ordinary name example.com. no longer resolves" in site.failed_run
    assert site.after_failure == RESOLV_CONF + "inactive\ndisabled\n"


def test_a_cluster_without_a_primary_passes_with_the_name_of_the_servers(site):
    assert "consul.service.consul resolves" in site.first_run


def test_debians_unit_and_patronictl_read_the_directory(site):
    primary = site.wait_primary()
    members = primary.run("patronictl -c /etc/patroni/config.yml list")
    assert re.search(primary.name + ".*Leader", members)


@pytest.mark.parametrize("name", ["app-21", "app-22"])
def test_the_host_resolves_the_primary_and_keeps_its_upstream_server(site, name):
    host, primary = site.named[name], site.wait_primary()
    assert resolve(host, PRIMARY) == [primary.address]
    assert resolve(host, "wiki") == [WIKI]
    query = POOLED_PRIMARY + "shop"
    wait_for("PgBouncer", lambda: primary.address in host.attempt(query).stdout, 60)
    assert not [query for query in site.queries if query.endswith(".consul")]


def test_the_names_survive_a_new_lease_and_a_restart_of_resolved(site):
    primary, resolved = site.wait_primary(), site.named["app-22"]
    site.app.run(RENEW_LEASE.format(site.app.address))
    assert resolve(site.app, PRIMARY) == [primary.address]
    assert site.app.run("cat /etc/resolv.conf.before-proconsul") == RESOLV_CONF
    # This is what a boot does.
    resolved.run("systemctl stop systemd-resolved; rm -rf /run/systemd/resolve/netif")
    resolved.run("systemctl start systemd-resolved")
    wait_for("the name", lambda: resolve(resolved, PRIMARY) == [primary.address], 60)


def test_a_second_run_only_checks(site):
    with site.writing() as primary:
        output = site.play("-e proconsul_package=")
    assert not changed_hosts(output) and "does not read" not in output
    checked = dict(re.findall(r'(?m)^ok: \[(\S+)\] => {\n.*\n +"checked": \[\n +"(.*)"', output))
    assert checked == {
        **{host.name: "Patroni's token for patroni works." for host in site.of("db")},
        **{host.name: f"{PRIMARY} resolves to {primary.address}." for host in site.of("app")},
    }


def test_new_certificates_and_roles_are_installed_without_a_failover(site):
    site.command("rotate certificates")
    description = site.path / "description.hcl"
    description.write_text(
        description.read_text().replace('["shop=postgres"', '["shop=postgres", "app"')
    )
    with site.writing(pooled=False) as primary:
        assert "create.sql" in site.play("-e proconsul_package=")
    key = "/etc/patroni/server-patroni.key"
    assert primary.run("cat " + key) == (site.files(primary) / "server-patroni.key").read_text()
    assert primary.run("stat -c %U:%a " + key) == "postgres:600\n"
    assert not primary.run("ls /etc/proconsul.d | grep server-patroni || true")
    site.create_roles(primary)
    users = site.app.run("cat /etc/pgbouncer/userlist.txt")
    assert users == USERLIST + (site.files(site.app) / "pgbouncer-users.txt").read_text()
    password = (site.path / "roles/patroni/app.password").read_text().strip()
    login = "PGPASSWORD=%s psql -h 127.0.0.1 -p 6432 -U app -Atc 'SELECT 1' app" % password
    wait_for("PgBouncer", lambda: site.app.attempt(login).returncode == 0, 60)


def test_a_wrong_address_fails_the_check(site):
    primary, host = site.wait_primary(), site.named["app-22"]
    host.run("cp /etc/hosts hosts; echo %s %s >>/etc/hosts" % (WIKI, PRIMARY))
    output = last_task(site, host.name, "-e proconsul_timeout=1", fails=True)
    host.run("cp hosts /etc/hosts")
    assert "at %s, but the primary is at %s" % (WIKI, primary.address) in output
    wait_for("the name", lambda: resolve(host, PRIMARY) == [primary.address], 60)


@pytest.mark.parametrize(
    "state, unit, setting, reason",
    [
        ("active", "", "pool_mode = none", "pool_mode"),
        # A reload ignores this setting, so only the next start would fail.
        ("active", "", "pidfile = /missing/pgbouncer.pid", "/missing/pgbouncer.pid"),
        ("active", "Type=forking", "", "needs a pidfile"),
        ("inactive", "", "pool_mode = none", "`systemctl start pgbouncer` failed"),
        ("inactive", "Type=simple", "pool_mode = none", "journalctl"),
    ],
)
def test_a_file_that_stops_pgbouncer_does_not_stay(site, state, unit, setting, reason):
    host = site.app
    with own_pgbouncer_file(site, setting):
        if state == "inactive":
            host.run("systemctl disable --now pgbouncer")
        host.run(SET_PGBOUNCER_UNIT % unit)
        before = host.run(PGBOUNCER_STATE)
        output = last_task(site, host.name, fails=True)
        assert "ActiveState=" + state in before and host.run(PGBOUNCER_STATE) == before
    assert re.search("PgBouncer does not start with the new .*" + reason, output)


def test_the_hosts_own_file_is_kept_and_pgbouncer_is_not_restarted(site):
    host = site.app
    host.run("echo listen_port = 6432 >/etc/pgbouncer/port.ini")
    settings = "%include /etc/pgbouncer/port.ini\npidfile = /run/postgresql/pgbouncer.pid"
    with own_pgbouncer_file(site, settings):
        host.run("rm -f /etc/pgbouncer/*~")
        own, started = host.run("cat " + PGBOUNCER_INI), host.started("pgbouncer")
        last_task(site, host.name)
        assert host.run("cat %s.*~" % PGBOUNCER_INI) == own
        generated = (site.path / "hosts/app-21/pgbouncer.ini").read_text()
        assert host.run("cat " + PGBOUNCER_INI) == generated
        assert host.started("pgbouncer") == started
        assert "trial" not in host.run("ls -A /etc/pgbouncer /run/postgresql; pgrep -a pgbouncer")


def test_a_rejected_token_fails_the_check(site):
    path = site.path / "hosts/db-11/patroni-patroni.yml"
    text = path.read_text()
    path.write_text(re.sub(r':\w{32}"', ':%s"' % ("0" * 32), text))
    output = last_task(site, "db-11", "-e proconsul_patroni_dir=", fails=True)
    path.write_text(text)
    assert "The servers reject Patroni's token for patroni" in output


def test_another_directory_neither_restarts_patroni_nor_moves_the_link(site):
    with site.writing() as primary:
        started = primary.started("patroni")
        options = "-e proconsul_patroni_dir=/etc/patroni/other"
        assert changed_hosts(last_task(site, primary.name, options + " --check"))
        assert primary.run("ls /etc/patroni").split() == ETC_PATRONI
        assert "does not read /etc/patroni/other" in last_task(site, primary.name, options)
        assert primary.run("readlink /etc/patroni/config.yml") == "/etc/patroni/patroni.d\n"
        assert primary.started("patroni") == started
        primary.run("rm -r /etc/patroni/other")


@pytest.mark.parametrize("own", ["own.d/base.yaml", "own.d/0-config-patroni.yml", "own.yml"])
def test_a_configuration_that_the_role_has_not_written_stays_in_force(site, own):
    host = site.named["db-11"]
    options = "-e 'proconsul_patroni_dir=/etc/patroni/own.d proconsul_patroni_unit=patroni@own'"
    host.run("mkdir /etc/patroni/own.d; echo 'name: own' >/etc/patroni/" + own)
    assert "patroni@own has a configuration" in last_task(site, host.name, options)
    assert host.run("cat /etc/patroni/" + own) == "name: own\n"
    host.run("rm /etc/patroni/" + own)
    assert host.run("ls /etc/patroni/own.d") == "patroni-patroni.yml\n"
    last_task(site, host.name, options)
    assert host.run("ls /etc/patroni/own.d; rm -r /etc/patroni/own.*") == "0-config-patroni.yml\n"


def test_a_new_member_of_a_cluster_with_its_own_configuration_gets_no_password(site):
    new, old = site.named["db-11"], site.named["db-12"]
    options = FILES_ONLY + " -e 'proconsul_patroni_dir=/srv/own proconsul_patroni_unit=patroni@own'"
    old.run("mkdir -p /srv/own; echo 'name: own' >/srv/own/base.yml")
    assert "patroni@own has a configuration" in site.play("--limit db-11" + options)
    assert new.run("ls /srv/own; rm -r /srv/own /etc/patroni/own.yml") == "patroni-patroni.yml\n"
    old.run("rm -r /srv/own")


def test_a_host_that_leaves_a_cluster_loses_its_hook_and_its_fence(site):
    host, files = site.named["db-11"], site.path / "hosts/db-11"
    options = "-e proconsul_patroni_unit=patroni@SCOPE"
    renamed = {"0.0.0.0:8008": "0.0.0.0:8009", '/patroni"': '/gone"'}
    names = {"patroni-%s.yml": {}, "config-%s.yml": {}, "fence-%s.conf": renamed}
    for name, changes in names.items():
        text = (files / (name % "patroni")).read_text()
        for old, new in changes.items():
            text = text.replace(old, new)
        (files / (name % "gone")).write_text(text)
    last_task(site, host.name, options)
    host.run("systemctl is-active proconsul-fence@gone; grep -r pre_promote /etc/patroni/gone.d")
    for name in names:
        (files / (name % "gone")).unlink()
    last_task(site, host.name, options)
    assert host.attempt("systemctl is-active proconsul-fence@gone").returncode != 0
    assert "pre_promote" not in host.run("cat /etc/patroni/gone.d/*; rm -r /etc/patroni/gone.*")
    host.run("rm /etc/patroni/patroni.yml; systemctl is-active proconsul-fence@patroni")
    assert host.run("ls /etc/patroni").split() == ETC_PATRONI


def test_a_missing_version_of_postgresql_is_named(site):
    host, generated = site.named["db-11"], site.path / "hosts/db-11/config-patroni.yml"
    options = "-e 'proconsul_patroni_dir=/srv/own proconsul_patroni_unit=patroni@own'"
    text = generated.read_text()
    generated.write_text(text.replace("/15/bin", "/99/bin"))
    try:
        output = last_task(site, host.name, options)
    finally:
        generated.write_text(text)
    assert "/usr/lib/postgresql/99/bin" in output and "pg_version" in output
    installed = host.run("cat /srv/own/*; rm -r /srv/own /etc/patroni/own.yml")
    logins = yaml.safe_load(installed)["postgresql"]["authentication"]
    assert set(logins) == {"superuser", "replication"}


def test_pgbouncers_unit_limits_the_retries_of_dns_queries(site):
    assert "RES_OPTIONS=retry:1" in site.app.run("systemctl show -p Environment pgbouncer")


def test_a_rhel_host_gets_the_rpm_and_can_go_back(site):
    host = site.named["server-5"]
    host.boot()
    host.run(BECOME_RHEL)
    site.command("add -app %s=%s" % (host.name, host.address))
    assert site.attempt(BUILD_RPMS).returncode == 0
    only = "--limit %s -e proconsul_dns=false -e proconsul_pgbouncer=false" % host.name
    assert "must be an RPM" in site.play(only, fails=True)
    started = 0
    for version in ("0.8.10", "0.8.9"):
        site.play("%s -e proconsul_package=%s.rpm" % (only, version))
        assert host.run("rpm -q --qf %{VERSION} proconsul") == version
        assert host.started() > started
        started = host.started()
    assert "Copy the package" not in site.play(only + " -e proconsul_package=0.8.9.rpm")

    # The host has no repository, so dnf cannot provide dnsmasq.
    assert "`dnf install -y dnsmasq` failed" in last_task(site, host.name, fails=True)
    host.run("test ! -e /etc/dnsmasq.d/proconsul -a ! -e /debian-calls")


def remove(site, words, options=""):
    """Removes a host as the guide does, and returns Ansible's output."""
    changes = {"/usr/share/proconsul/ansible": str(site.role), "revoke -unused": "remove " + words}
    done = site.attempt(guide("ansible", "command", **changes).strip() + options)
    assert done.returncode == 0, done.stdout[-3000:]
    return done.stdout


def files_with_secrets(site, host):
    patterns = ("site:patroni:", "site:host:", site.management, site.gossip_key())
    options = " ".join("-e " + pattern for pattern in patterns)
    script = f"""grep -rlsF {options} /etc /run /home/deploy /var/lib/proconsul /var/log/proconsul
        grep -rls 'PRIVATE KEY' /etc/proconsul.d /var/lib/proconsul"""
    return set(host.attempt("set +e\n" + script).stdout.split())


def test_a_removed_server_keeps_only_its_backups(site):
    host = next(host for host in site.of("db") if host is not site.wait_primary())
    backups = wait_for("a backup", lambda: host.run("ls /var/lib/proconsul-backups"), 120)
    host.run("systemctl stop patroni")
    site.running.remove(host)
    host.run("mv /etc/patroni/patroni.d /etc/elsewhere")
    secrets, moved = files_with_secrets(site, host), " -e proconsul_patroni_dir=/etc/elsewhere"
    assert {"/etc/proconsul.d/ca-key.pem", "/etc/elsewhere/0-config-patroni.yml"} <= secrets
    with site.writing():
        remove(site, "-dry-run " + host.name)
        assert files_with_secrets(site, host) == secrets
        output = remove(site, host.name, moved)
        assert "The backups in /var/lib/proconsul-backups are kept" in output
    assert not files_with_secrets(site, host)
    host.run("/usr/share/proconsul/check-hook.sh; ! grep -r pre_promote /etc/elsewhere")
    assert host.attempt("systemctl is-active proconsul-fence@patroni").returncode != 0
    assert host.run("ls /var/lib/proconsul-backups") == backups
    assert host.attempt("systemctl is-enabled proconsul.socket proconsul.service").returncode != 0
    wait_for("the members", lambda: host.name not in site.app.run("proconsul members"), 60)


@pytest.mark.parametrize("address", ["98", "22"], ids=["unreachable", "reused address"])
def test_the_removal_lists_what_remains_on_a_lost_host(site, address):
    name, bystander = "lost-" + address, site.named["app-22"]
    # A description cannot give one address to two hosts, so the bystander is reached by its name.
    description = site.path / "description.hcl"
    description.write_text(
        description.read_text().replace('address = "%s"' % bystander.address, "")
    )
    site.command("add -app %s=%s%s" % (name, SUBNET, address))
    output = remove(site, name)
    assert name + " was not erased" in output and "/etc/proconsul.d: the gossip key" in output
    bystander.run("systemctl is-active proconsul.service; test -e /etc/proconsul.d/host.hcl")
