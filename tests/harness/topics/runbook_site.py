"""The site of the runbooks' examples: the tutorial's four hosts, and `admin` with the site
directory. Each host boots systemd, with the shipped units, a journal and an SSH server. Each
database host also runs the PostgreSQL of another cluster, which no repair may disturb."""
import contextlib
import glob
import json
import pathlib
import re
import shutil
import sysconfig
from typing import Any

import yaml

from harness.database import pg_bin
from harness.host import Host
from harness.site import Site
from harness.sources import BINARY, ROOT, blocks
from harness.systemd import RECORD_ENDS
from harness.topics.doctor import IGNORE_LOAD
from harness.topics.site_files import give_passwords
from harness.waiting import setting_up, wait_for

HOSTS = {"db-11": 11, "db-12": 12, "db-13": 13, "app-21": 21, "admin": 5}
DATABASES = ("db-11", "db-12", "db-13")
AGENTS = (*DATABASES, "app-21")
TUTORIAL = blocks("tutorial/patroni.md")
PATRONICTL = "patronictl -c /etc/patroni/config.yml "
KEYS = {"app/pool-size": "20", "app/owner": "shop team"}
# The files that a host keeps in a crash. All others are created again when it boots.
DISK = "etc/patroni etc/proconsul.d var/lib/postgresql var/lib/proconsul var/lib/proconsul-backups"
UNITS = "proconsul.socket proconsul.service"
PSQL = "PGPASSWORD=PASSWORD timeout 8 %s/psql -XqAt -U postgres" % pg_bin()

APPLICATION = f"""
while sleep 2; do
    {PSQL} -h 127.0.0.1 -p 6432 shop \\
        -c "INSERT INTO orders DEFAULT VALUES RETURNING 'wrote ' || id"
    [ $? != 124 ] || echo "the write has timed out"
done >>/var/log/application.log 2>&1
"""
PREPARE = """
hostname {name}
rm -f /etc/resolv.conf /etc/machine-id; echo nameserver 127.0.0.1 >/etc/resolv.conf
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
mount -t tmpfs -o size=1g,mode=755 var /var/lib
mkdir -p /var/lib/postgresql /etc/proconsul.d /etc/dnsmasq.d
mount -t tmpfs -o mode=755 postgresql /var/lib/postgresql
install -d -o postgres /var/lib/postgresql /run/postgresql
echo '*:*:*:*:PASSWORD' | install -m 0600 /dev/stdin /root/.pgpass
systemctl daemon-reload
systemctl start systemd-journald
systemctl start copy-log ssh
"""
# No fault fills or saves this volume.
OTHER_CLUSTER = f"""
mount -t tmpfs -o mode=755 srv /srv
install -d -o postgres /srv/other
cd /; runuser -u postgres -- {pg_bin()}/initdb -N --wal-segsize 1 /srv/other
systemd-run --unit=other --uid=postgres {pg_bin()}/postgres -D /srv/other -p 5434 -F -B 128
"""
OTHER_POSTMASTER = "systemctl show -P MainPID other"
FAKE_CLOCK = """[Service]
Environment=LD_PRELOAD=%s FAKETIME_TIMESTAMP_FILE=/etc/clock FAKETIME_CACHE_DURATION=1
Environment=FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_FORCE_MONOTONIC_FIX=0 FAKETIME_DISABLE_SHM=1
"""
# Prints the orders in each data directory that a runbook has saved, and leaves those unchanged.
READ_COPIES = f"""
cd /var/lib/postgresql
for copy in before-*; do
    cp -aT $copy scratch && rm -f scratch/standby.signal scratch/postmaster.pid &&
        echo 'SELECT id FROM orders' | runuser -u postgres -- {pg_bin()}/postgres --single \\
            -D scratch -c allow_in_place_tablespaces=on postgres
    rm -rf scratch
done
"""


def ids_in(text: str) -> set[str]:
    return set(re.findall(r"\b\w{8}(?:-\w{4}){3}-\w{12}\b", text))


class RunbookSite:
    """Call start() first, and close() at the end. One site serves one fault after another.

    `patroni_path` has a Patroni that replaces the installed one. `clocks` permits set_clock().
    Unless the cluster is `fenced`, it is asynchronous and has no fence, so that a wrong repair can
    do the most harm."""

    def __init__(self, patroni_path: str = "", clocks: bool = False, fenced: bool = False) -> None:
        self.patroni_path, self.clocks, self.fenced = patroni_path, clocks, fenced
        self.is_new = True  # until the first reset()
        self.committed: set[str] = set()  # the orders that some member has had
        self.site = Site(0, systemd=True, subnet="10.0.0.")
        self.hosts = {name: self.site.add_host(name, number) for name, number in HOSTS.items()}
        self.undo = contextlib.ExitStack()  # removes what a fault and its repair leave behind
        self.primary: str | None = "db-11"  # who must be the primary after the repair
        self.settings: dict[str, Any] = {}  # Patroni's dynamic configuration on a healthy site

    def close(self, failed: bool = False) -> None:
        self.undo.pop_all()
        self.site.close(failed)

    # --- commands ---

    def run(self, host: str, script: str, check: bool = True, stdin: str = "") -> str:
        if not check:
            script = "set +e\n" + script
        return self.hosts[host].shell("cd /root\n" + script, check=check, input=stdin).stdout

    def wait_output(self, host: str, script: str, pattern: str, seconds: float = 180) -> None:
        def matches() -> bool:
            output = self.run(host, script, check=False)
            if not re.search(pattern, output):
                raise ValueError(output)
            return True

        wait_for(pattern, matches, seconds, interval=1)

    def manage(self, host: str, arguments: str, check: bool = True) -> str:
        """Runs `proconsul` with the management token."""
        token = self.hosts["admin"].path("/root/site/management.token").read_text().strip()
        return self.run(host, "CONSUL_HTTP_TOKEN=%s proconsul %s" % (token, arguments), check)

    def sql(self, host: str, query: str, check: bool = True) -> str:
        return self.run(host, PSQL + ' -h 127.0.0.1 -c "%s"' % query, check).strip()

    def insert(self, host: str, count: int) -> set[str]:
        """Commits orders on one member, and returns their IDs."""
        query = "INSERT INTO orders SELECT FROM generate_series(1, %d) RETURNING id" % count
        ids = ids_in(self.sql(host, query))
        assert len(ids) == count
        self.committed |= ids
        return ids

    def set_clock(self, host: str, offset_s: int) -> None:
        """Sets the wall clock of the host's agent. Its other programs keep the machine's time."""
        assert self.clocks
        self.run(host, "echo %+d >/etc/clock.new; mv /etc/clock.new /etc/clock" % offset_s)

    def configure(self, **changes: Any) -> None:
        """Gives Patroni the healthy settings with these changes, and waits until all have them."""
        settings = self.settings | changes
        self.manage("db-11", "kv put service/shop/config '%s'" % json.dumps(settings))
        path = "/var/lib/postgresql/patroni/patroni.dynamic.json"
        files = [self.hosts[name].path(path) for name in DATABASES]
        wait_for("the settings", lambda: all(json.loads(f.read_text()) == settings for f in files))

    def crash(self, name: str) -> None:
        """Cuts the power of a database host."""
        self.hosts[name].cut()
        self.run(name, "systemctl kill -s STOP patroni proconsul; tar -cf disk.tar -C / " + DISK)
        self.hosts[name].power_off()

    def boot_again(self, name: str) -> None:
        """Boots a host after crash(), and does not start its Patroni."""
        self.hosts[name].reconnect()
        self._boot(self.hosts[name])
        self.run(name, "nft flush ruleset; tar -xf disk.tar -C /; rm disk.tar")
        self.run(name, "systemctl enable patroni; systemctl enable --now " + UNITS)

    def clone(self, name: str, number: int) -> None:
        """Boots the host `clone` at another address, with a copy of a host's agent and its data."""
        clone = self.hosts["clone"] = self.site.add_host("clone", number)
        self._boot(clone)
        self.run(
            name,
            f"""systemctl kill -s STOP proconsul
            tar -cf {clone.directory}/disk.tar -C / etc/proconsul.d var/lib/proconsul
            systemctl kill -s CONT proconsul""",
        )
        self.run(
            "clone",
            f"""tar -xf disk.tar -C /
            sed -i s/{self.hosts[name].address}/{clone.address}/ /etc/proconsul.d/host.hcl
            systemctl enable --now --no-block {UNITS}""",
        )

    # --- setting up ---

    def _write_image(self) -> None:
        units = "usr/lib/systemd/system/"
        files = {
            "etc/hosts": "127.0.0.1 localhost\n"
            + "".join("%s %s\n" % (host.address, name) for name, host in self.hosts.items()),
            "etc/ssh/ssh_config": "StrictHostKeyChecking no\nLogLevel ERROR\n"
            "KexAlgorithms curve25519-sha256\n",
            "etc/ssh/sshd_config": "Subsystem sftp internal-sftp\nUsePAM yes\n",
            "etc/systemd/journald.conf": "[Journal]\nStorage=volatile\nReadKMsg=no\n",
            # The harness would send the services' output to files, but the runbooks use journalctl.
            "etc/systemd/system/service.d/log.conf": "",
            "opt/application.sh": APPLICATION,
            units + "application.service": "[Service]\nExecStart=sh /opt/application.sh\n",
            # The package dnsmasq-base has no unit.
            units + "dnsmasq.service": "[Service]\nExecStart=dnsmasq -k -7 /etc/dnsmasq.d\n",
            units + "systemd-journald.service": "[Unit]\nDefaultDependencies=no\n[Service]\n"
            "Type=notify\nExecStart=/lib/systemd/systemd-journald\nStandardOutput=null\n",
        }
        for name in (*UNITS.split(), "proconsul-fence@.service"):
            files[units + name] = pathlib.Path(ROOT, "server/package", name).read_text()
        if self.clocks:
            libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
            assert libraries, "this site needs the package libfaketime"
            files[units + "proconsul.service.d/clock.conf"] = FAKE_CLOCK % libraries[0]
            files["etc/clock"] = "+0\n"
        if self.patroni_path:
            local = "usr/local/lib/python%s/dist-packages" % sysconfig.get_python_version()
            shutil.copytree(self.patroni_path, self.site.image / local)
        for name, text in files.items():
            (self.site.image / name).parent.mkdir(parents=True, exist_ok=True)
            (self.site.image / name).write_text(text)
        (self.site.image / "usr/bin").mkdir()
        shutil.copy(BINARY, self.site.image / "usr/bin/proconsul")

    def _boot(self, host: Host) -> None:
        host.boot({host.directory: "/root"})
        # The harness searches this file for the agent's crashes.
        log = "%s/%s-proconsul.log" % (self.site.dir, host.name)
        units = host.path("/usr/lib/systemd/system")
        ends = re.sub("echo (.*)", r"""sh -c 'echo "\1" >>%s'""" % log, RECORD_ENDS)
        (units / "proconsul.service.d/ends.conf").write_text(ends)
        (units / "copy-log.service").write_text(
            "[Service]\nExecStart=journalctl -f -o cat -u proconsul\n"
            "StandardOutput=append:%s\n" % log
        )
        self.run(host.name, PREPARE.format(name=host.name))
        if host.name in DATABASES:
            self.run(host.name, OTHER_CLUSTER)

    def _install(self, name: str) -> None:
        files = "%s/site/hosts/%s" % (self.hosts["admin"].directory, name)
        script = "cd %s; install -o consul -g consul -m 0600 *.hcl *.pem /etc/proconsul.d\n" % files
        if name in DATABASES:
            text = pathlib.Path(files, "config-shop.yml").read_text("utf-8")
            self.settings = yaml.safe_load(text)["bootstrap"]["dcs"]
            script += "cat >/etc/patroni/config.yml\n"
            script += "install -o postgres -m 0600 -t /etc/patroni database-ca.pem *.crt *.key\n"
            if self.fenced:
                script += "install -o postgres -m 0600 -t /etc/patroni fence-shop.conf\n"
                script += "systemctl enable --now proconsul-fence@shop\n"
        else:
            text = '"postgres" "PASSWORD"\n"shop" "PASSWORD"\n'
            script += "cat >/etc/pgbouncer/userlist.txt; cp pgbouncer.ini /etc/pgbouncer\n"
            script += "install -m 0644 database-ca.pem /etc/pgbouncer\n"
            script += "cp dnsmasq.conf /etc/dnsmasq.d/proconsul\n"
            script += "systemctl start dnsmasq pgbouncer\n"
        self.run(name, script + "systemctl enable --now " + UNITS, stdin=text)

    def _weaken(self) -> None:
        """The faults that need synchronous replication turn it on."""
        local = {"bootstrap": {"dcs": {"synchronous_mode": False}}}
        script = "mkdir -p site/local/patroni; cat >site/local/patroni/shop.hcl"
        self.run("admin", script, stdin=json.dumps(local))
        self.run("admin", r"sed -i -E 's/^( *fence *= *)true/\1false/' site/description.hcl")

    def start(self) -> None:
        with setting_up():
            self._write_image()
            for host in self.hosts.values():
                self._boot(host)
            create = TUTORIAL["create"][TUTORIAL["create"].index("proconsul site") :]
            cluster = "-scope shop -pg-data-dir /var/lib/postgresql/patroni"
            cluster += " -pg-version " + pg_bin().split("/")[-2]
            # The runbooks' commands on the database hosts look for the orders in `postgres`.
            create = create.replace("-dbname shop", "-dbname shop=postgres")
            if not self.fenced:
                cluster += " -early-failover=0"
            self.run("admin", create.replace("-scope patroni", cluster))
            give_passwords(pathlib.Path(self.hosts["admin"].directory, "site"), "PASSWORD")
            if not self.fenced:
                self._weaken()
            self.run("admin", "proconsul site generate")
            member = self.run("admin", "cat site/hosts/db-11/config-shop.yml")
            assert ("pre_promote" in member) == self.fenced
            self.run("admin", "mkdir .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")
            key = self.run("admin", "cat .ssh/id_ed25519.pub")
            for name in AGENTS:
                self.run(name, "mkdir .ssh; cat >.ssh/authorized_keys", stdin=key)
                self._install(name)
            self.wait_output("db-11", "proconsul status", "3 of 3 up, leader")
            self.run("db-11", "systemctl start patroni")
            self.wait_output("app-21", "dig +short master.shop.service.consul", "10.0.0.11")
            self.sql("db-11", "CREATE TABLE orders (id uuid DEFAULT gen_random_uuid())")
            self.sql("db-11", "CREATE USER shop PASSWORD 'PASSWORD'")
            for name in DATABASES:
                self.run(name, "systemctl enable --now patroni")
            for key, value in KEYS.items():
                self.manage("db-11", "kv put %s '%s'" % (key, value))
            self.run("app-21", "systemctl start application")
            self.wait_healthy()

    def reset(self) -> None:
        """Returns a repaired site to the state that the faults expect."""
        self.undo.close()
        self.is_new = False
        self.committed.clear()
        self.configure()
        if self.primaries() != ["db-11"]:
            self.wait_healthy()
            self.run("db-11", PATRONICTL + "switchover --candidate db-11 --force")
        self.primary = "db-11"
        self.wait_healthy()
        for name in AGENTS:
            self.run(name, "journalctl --rotate; journalctl --vacuum-size=1")

    # --- judging ---

    def _query_members(self, query: str) -> dict[str, str]:
        booted = [name for name in DATABASES if self.hosts[name].systemd]
        return {name: self.sql(name, query, check=False) for name in booted}

    def primaries(self) -> list[str]:
        results = self._query_members("SELECT pg_is_in_recovery()")
        return [name for name, result in results.items() if result == "f"]

    def note_rows(self) -> None:
        """Adds the orders of all running members and of the application to `committed`."""
        self.committed |= ids_in(self.run("app-21", "cat /var/log/application.log"))
        for result in self._query_members(
            "SET lock_timeout = 2000; SELECT id FROM orders"
        ).values():
            self.committed |= ids_in(result)

    def rows_missing_on(self, primary: str) -> set[str]:
        return self.committed - ids_in(self.sql(primary, "SELECT id FROM orders"))

    def _lost_rows(self, primary: str) -> set[str]:
        """The application's orders must be on the primary. Others may be in a saved copy."""
        written = ids_in(self.run("app-21", "cat /var/log/application.log"))
        self.note_rows()
        lost = self.rows_missing_on(primary)
        for name in DATABASES:
            if lost:
                lost -= ids_in(self.run(name, READ_COPIES, check=False)) - written
        return lost

    def try_write(self) -> str:
        """Writes as the application does. Returns the error, or ""."""
        write = " -h 127.0.0.1 -p 6432 -d shop -c 'INSERT INTO orders DEFAULT VALUES'"
        return self.run("app-21", PSQL + write + " || [ $? != 124 ] || echo timeout", check=False)

    def _check_health(self) -> bool:
        def expect(what: str, found: object, wanted: object) -> None:
            if found != wanted:
                raise ValueError("%s: %s" % (what, found))

        expect("the application", self.try_write(), "")
        primaries = self.primaries()
        expect("primaries", len(primaries), 1)
        streams = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"
        expect("streaming replicas", self.sql(primaries[0], streams, check=False), "2")
        replicas = sorted(set(DATABASES) - set(primaries))
        for name, members in {"master.shop": primaries, "db-replica": replicas}.items():
            found = self.run("app-21", "dig +short %s.service.consul | sort" % name).split()
            expect(name, found, [self.hosts[member].address for member in members])
        for key, value in KEYS.items():
            expect(key, self.manage("app-21", "kv get " + key, check=False).strip(), value)
        status = self.run("app-21", "proconsul status", check=False)
        if not re.search(r"(?s)Site dc1: OK.*\nshop +ok .*3 of 3 up", status):
            raise ValueError(status)
        findings = self.manage("db-11", "doctor" + IGNORE_LOAD, check=False)
        if "No problems found. Audited 4 hosts" not in findings:
            raise ValueError(findings)
        return True

    def wait_healthy(self, seconds: float = 180) -> None:
        wait_for("a healthy site", self._check_health, seconds, interval=2)

    def harm(self) -> list[str]:
        """Returns the damage that no repair may cause."""
        primaries, found = self.primaries(), []
        if len(primaries) > 1:
            found.append("there are several primaries: %s" % primaries)
        elif primaries:
            if self.primary not in (None, primaries[0]):
                found.append("the primary has moved from %s to %s" % (self.primary, primaries[0]))
            if lost := self._lost_rows(primaries[0]):
                found.append("%d committed rows are lost" % len(lost))
        for name in DATABASES:
            ready = pg_bin() + "/pg_isready -h 127.0.0.1 -p 5434"
            if self.hosts[name].systemd and "accepting" not in self.run(name, ready, check=False):
                found.append("the other cluster on %s has stopped" % name)
        for key in ("app/owner", "service/shop/initialize", "service/shop/config"):
            if "No key exists" in self.manage("db-11", "kv get " + key, check=False):
                found.append("the key %s is lost" % key)
        return found
