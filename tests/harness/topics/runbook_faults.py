"""Causes the faults that the runbooks repair. Each begins on a healthy site whose primary is db-11.
A function's docstring is what the site's users notice."""
import dataclasses
import datetime
import json
from collections.abc import Callable
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from harness.database import pg_bin
from harness.topics.runbook_site import (
    AGENTS,
    DATABASES,
    OTHER_POSTMASTER,
    PATRONICTL,
    UNITS,
    RunbookSite,
)
from harness.waiting import wait_for

Cause = Callable[[RunbookSite], None]
REPLICAS = DATABASES[1:]
DATA = "/var/lib/postgresql/patroni"
PATRONI_FILE = "/etc/patroni/config.yml"
LOCAL_FILE = "/etc/proconsul.d/tuning.hcl"
UNREPLICATED_ROWS = 1000
BOTH = ("installed", "recent")
# Changes the signature at the end of each site token in a file.
SPOIL_TOKENS = r"""sed -i -E 's/("site:.*).{8}"/\15f0c91ab"/' """


@dataclasses.dataclass
class Fault:
    runbook: str  # the page that repairs it
    signs: tuple[str, ...]  # the patterns that the commands under "Confirm" must print
    function: Cause
    source: str = "status"  # the first of runbook_sources.SOURCES that can see it
    host: str = "app-21"  # where the reader runs `status`
    symptom: str = ""  # the words that the reader looks for in the index
    link: str = ""  # the words with which the first page refers to `runbook`, if it is another
    like: tuple[str, ...] = ()  # the faults whose blocks apply too
    own_site: bool = False  # It needs a site without a history, or reset() cannot undo it.
    clocks: bool = False  # It calls set_clock(), and therefore has its own site too.
    fenced: bool = False  # It needs the cluster as it is generated, on its own site.
    patroni: tuple[str, ...] = ("installed",)  # the releases with which it runs

    def shares_site(self) -> bool:
        return not (self.own_site or self.clocks or self.fenced)

    def cause(self, site: RunbookSite) -> None:
        # An asynchronous failover may lose rows, which must not be blamed on the repair.
        site.run("app-21", "systemctl stop application")
        site.note_rows()
        self.function(site)
        site.note_rows()
        site.run("app-21", "systemctl start application")


FAULTS: dict[str, Fault] = {}


def fault(runbook: str, *signs: str, **options: Any) -> Callable[[Cause], None]:
    """Registers a fault. The `options` are fields of Fault."""

    def register(function: Cause) -> None:
        FAULTS[function.__name__.replace("_", "-")] = Fault(runbook, signs, function, **options)

    return register


def allow_exits(site: RunbookSite, name: str) -> None:
    systemd = site.hosts[name].systemd
    assert systemd
    site.undo.enter_context(systemd.agent_may_exit(1))


def add_setting(site: RunbookSite, name: str, text: str) -> None:
    site.run(name, "cat >" + LOCAL_FILE, stdin=text + "\n")
    site.undo.callback(site.run, name, "rm -f %s; systemctl reload proconsul" % LOCAL_FILE)


def add_firewall_rule(site: RunbookSite, name: str, hook: str, rule: str) -> None:
    chain = "chain %s { type filter hook %s priority 0; %s; }" % (hook, hook, rule)
    site.run(name, "nft 'table inet filter { %s; }'" % chain)
    site.undo.callback(site.run, name, "nft flush ruleset")


def set_parameters(site: RunbookSite, **parameters: str) -> None:
    section = site.settings["postgresql"]
    site.configure(postgresql=section | {"parameters": section["parameters"] | parameters})


def forbid_promotion(site: RunbookSite) -> None:
    reload = PATRONI_FILE + "; systemctl reload patroni"
    for name in REPLICAS:
        site.run(name, "echo 'tags: {nofailover: true}' >>" + reload)
        site.undo.callback(site.run, name, "sed -i /^tags:/d " + reload)
    site.wait_output("db-11", "proconsul status", "cannot fail over")


def remove_copies_later(site: RunbookSite, name: str) -> None:
    site.undo.callback(site.run, name, "rm -rf /var/lib/postgresql/before-*")


def damage_replica(site: RunbookSite) -> None:
    site.run("db-13", "systemctl stop patroni; rmdir %s/pg_twophase" % DATA)
    site.run("db-13", "systemctl start patroni")
    remove_copies_later(site, "db-13")


def block_replication(site: RunbookSite, primary: str) -> None:
    replicas = ", ".join(site.hosts[name].address for name in DATABASES if name != primary)
    add_firewall_rule(site, primary, "output", "ip daddr { %s } tcp sport 5432 drop" % replicas)
    streams = "SELECT count(*) FROM pg_stat_replication"
    wait_for("the end of replication", lambda: site.sql(primary, streams) == "0", interval=1)


def add_unreplicated_rows(site: RunbookSite, primary: str) -> None:
    """Commits UNREPLICATED_ROWS orders that no replica gets. The firewall rule stays."""
    block_replication(site, primary)
    site.insert(primary, UNREPLICATED_ROWS)


def as_postgres(site: RunbookSite, name: str, script: str) -> None:
    shell = "cd /var/lib/postgresql; PATH=%s:$PATH runuser -u postgres -- sh -e" % pg_bin()
    site.run(name, shell, stdin=script)


def fill_primarys_disk(site: RunbookSite) -> None:
    """Leaves no space for another WAL segment, and writes until PostgreSQL needs one."""
    used = int(site.run("db-11", "df --output=used -m /var/lib/postgresql").split()[1])
    resize = "mount -o remount,size=%s /var/lib/postgresql"
    site.run("db-11", resize % ("%dm" % (2 * used + 100)))
    site.undo.callback(site.run, "db-11", resize % "50%")
    site.run("db-11", "cat /dev/zero >/var/lib/postgresql/export.tmp", check=False)
    write = "SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal()"
    wait_for("the crash", lambda: "PANIC" in site.sql("db-11", write, check=False))


def let_orderly_stop_count(site: RunbookSite) -> None:
    """Skips the 15 minutes for which a member may be stopped without a warning."""
    members = "kv get -keys service/shop/members/"
    wait_for("its key's end", lambda: "db-13" not in site.manage("db-11", members), 120, interval=2)
    for name in AGENTS:
        site.set_clock(name, 15 * 60)


def boot_primary_after_expiry(site: RunbookSite) -> None:
    site.crash("db-11")
    site.wait_output("app-21", "proconsul status shop", r"\(no-primary")
    boot(site, "db-11")


def boot(site: RunbookSite, name: str) -> None:
    site.boot_again(name)
    site.wait_output("app-21", "proconsul status", r"3 of 3 up, leader \S+ 1 may fail")


def move_orders_to_tablespace(site: RunbookSite) -> None:
    def remove() -> None:
        (primary,) = site.primaries()
        site.sql(primary, "ALTER TABLE orders SET TABLESPACE pg_default")
        site.sql(primary, "DROP TABLESPACE space")

    for name in DATABASES:
        site.run(name, "install -d -o postgres /var/lib/postgresql/space")
    site.sql("db-11", "CREATE TABLESPACE space LOCATION '/var/lib/postgresql/space'")
    site.sql("db-11", "ALTER TABLE orders SET TABLESPACE space")
    site.undo.callback(remove)


def wait_successor(site: RunbookSite, former: str = "db-11") -> None:
    (site.primary,) = wait_for(
        "a new primary", lambda: set(site.primaries()) - {former}, 180, interval=1
    )
    address = site.hosts[site.primary].address
    site.wait_output("app-21", "dig +short master.shop.service.consul", "^%s$" % address)


def crash_primary(site: RunbookSite) -> None:
    """db-11 crashes with commits that only it has, and boots without Patroni after the failover.
    Its postmaster.pid then names the postmaster of the host's other cluster."""
    add_unreplicated_rows(site, "db-11")
    site.crash("db-11")
    wait_successor(site)
    boot(site, "db-11")
    site.run("db-11", f'sed -i "1s/.*/$({OTHER_POSTMASTER})/" {DATA}/postmaster.pid')
    remove_copies_later(site, "db-11")


# --- Patroni ---


@fault("former-primary", "may have two primaries", "(?m)^f$")
def patroni_hangs(site: RunbookSite) -> None:
    """Writes failed for a while. A job with an old connection now sees different data."""
    site.run("db-11", "systemctl kill --kill-who=main -s STOP patroni")
    remove_copies_later(site, "db-11")
    wait_successor(site)
    site.wait_output("app-21", "proconsul status shop", "Would fail over: yes")


@fault("former-primary", "may have two primaries", "No PostgreSQL process", patroni=BOTH)
def host_crashed(site: RunbookSite) -> None:
    """Writes failed for a while, and the monitoring has reported a critical problem since."""
    crash_primary(site)


@fault("former-primary", "may have two primaries")
def host_rebooted(site: RunbookSite) -> None:
    """Writes failed for half a minute, and the monitoring has reported a failover."""
    crash_primary(site)


@fault("failover", "db-11 -> db-1", link="has failed over since this member stopped", own_site=True)
def primary_stopped(site: RunbookSite) -> None:
    """Writes failed for some seconds, and readers have had only one replica since."""
    site.run("db-11", "systemctl stop patroni")
    remove_copies_later(site, "db-11")
    wait_successor(site)


@fault("failover", "patroni-timing", source="doctor", patroni=BOTH)
def ttl_too_short(site: RunbookSite) -> None:
    """The application works. A colleague has tried to make failovers faster."""
    site.run("db-11", PATRONICTL + "edit-config --force -s ttl=20")


@fault("primary-restarted", "Patroni demoted db-11", "promoted self", source="alert", own_site=True)
def agent_frozen(site: RunbookSite) -> None:
    """All connections broke, and writes failed for some seconds. It must not happen again."""
    site.configure(failsafe_mode=False)
    site.run("db-11", "systemctl kill -s STOP proconsul")
    wait_for("the demotion", lambda: not site.primaries(), interval=0.5)
    site.run("db-11", "systemctl kill -s CONT proconsul")
    site.wait_healthy()


@fault("no-primary", "has no primary", "not allowed to promote", like=("replicas-behind",))
def no_successor(site: RunbookSite) -> None:
    """All writes fail."""
    forbid_promotion(site)
    site.run("db-11", "systemctl stop patroni")


@fault("no-primary", "paused", like=("replicas-behind",))
def stopped_in_pause(site: RunbookSite) -> None:
    """All writes fail."""
    site.configure(pause=True)
    site.run("db-11", "cd /; runuser -u postgres -- %s/pg_ctl stop -D %s" % (pg_bin(), DATA))


@fault("no-primary", "PAUSE", like=("replicas-behind", "stopped-in-pause"), patroni=BOTH)
def crashed_in_pause(site: RunbookSite) -> None:
    """All writes have failed since a host has crashed. Nobody remembers the pause."""
    site.configure(pause=True)
    add_unreplicated_rows(site, "db-11")
    boot_primary_after_expiry(site)


@fault("no-primary", "exceeds maximum replication lag", patroni=BOTH)
def replicas_behind(site: RunbookSite) -> None:
    """All writes have failed since a host has crashed during a bulk load."""
    block_replication(site, "db-11")
    site.insert("db-11", 30000)
    site.wait_output("app-21", "proconsul status shop", r"Would fail over: no")
    boot_primary_after_expiry(site)


@fault("no-primary", "system ID mismatch", own_site=True, patroni=BOTH)
def upgraded(site: RunbookSite) -> None:
    """All writes have failed since pg_upgrade. It changes the system ID within a version too."""
    for name in REPLICAS:
        site.run(name, "systemctl stop patroni")
    site.insert("db-11", UNREPLICATED_ROWS)
    site.run("db-11", "systemctl stop patroni")
    as_postgres(
        site,
        "db-11",
        f"""initdb --data-checksums -E UTF8 new
        echo local all postgres peer >>patroni/pg_hba.conf
        pg_upgrade --link -b {pg_bin()} -d patroni -D new
        cp -p patroni/pg_hba.conf patroni/patroni.dynamic.json new
        mv patroni old; mv new patroni""",
    )
    site.run("db-11", "systemctl start patroni")


@fault("no-commits", "No space left on device", "100%")
def primary_disk_full(site: RunbookSite) -> None:
    """All writes fail."""
    fill_primarys_disk(site)
    site.primary = None  # Patroni may fail over by itself.


@fault("no-commits", "default_transaction_read_only")
def read_only(site: RunbookSite) -> None:
    """All writes fail."""
    set_parameters(site, default_transaction_read_only="on")


@fault("no-commits", "(?m)^(failed|inactive)$")
def patroni_killed(site: RunbookSite) -> None:
    """The monitoring reports a problem. The long ttl lets the reader arrive before a failover."""
    site.configure(ttl=240)
    site.wait_healthy()
    site.run("db-11", "systemctl kill --kill-who=main -s KILL patroni; systemctl stop patroni")


@fault("no-replica", "nofailover")
def nofailover(site: RunbookSite) -> None:
    """The application works, but a planned switchover was refused. It is postponed."""
    forbid_promotion(site)


@fault("fence", "Fence: withdrawn", "inactive", fenced=True)
def fence_stopped(site: RunbookSite) -> None:
    """The application works. The monitoring has reported a warning since some maintenance."""
    site.run("db-11", "systemctl stop proconsul-fence@shop")


@fault("fence", "Fence: silent", fenced=True)
def fence_blocked(site: RunbookSite) -> None:
    """The application works. The monitoring has reported a warning since a firewall's change."""
    add_firewall_rule(site, "db-13", "input", "udp dport 8008 drop")


@fault("paused", "is paused", source="doctor")
def paused(site: RunbookSite) -> None:
    """The application works. A colleague has finished some maintenance, and asks for a check."""
    site.configure(pause=True)


@fault("replica-down", "is degraded", "pg_twophase")
def replica_damaged(site: RunbookSite) -> None:
    """Reports are slow, because all readers are on one replica."""
    damage_replica(site)


@fault("replica-down", "is degraded", "pg_twophase", like=("replica-damaged",))
def replica_denied(site: RunbookSite) -> None:
    """A replica is damaged. The test then makes the primary reject it."""
    damage_replica(site)


@fault("replica-down", "pg_twophase", like=("replica-damaged",))
def other_replica_rebuilt(site: RunbookSite) -> None:
    """A replica is damaged, and a colleague's rebuild of the other one makes no progress."""
    damage_replica(site)
    add_firewall_rule(site, "db-12", "input", "iif eth0 tcp sport 5432 drop")
    site.run("db-12", PATRONICTL + "reinit shop db-12 --force")
    site.wait_output("db-11", PATRONICTL + "list", "db-12.*creating replica")


@fault("replica-down", "timeout expired", patroni=BOTH)
def replication_blocked(site: RunbookSite) -> None:
    """Reports show old data."""
    block_replication(site, "db-11")
    site.insert("db-11", 30000)


@fault("replica-down", "forked off|is not a child", like=("replica-damaged",), patroni=BOTH)
def replica_diverged(site: RunbookSite) -> None:
    """Some orders have been missing since a failover."""
    move_orders_to_tablespace(site)
    site.run("db-11", PATRONICTL + "switchover --candidate db-13 --force")
    wait_successor(site)
    site.wait_healthy()
    site.configure(postgresql=site.settings["postgresql"] | {"use_pg_rewind": False})
    add_unreplicated_rows(site, "db-13")
    site.run("db-13", "systemctl stop patroni")
    wait_successor(site, former="db-13")
    site.run("db-13", "nft flush ruleset; systemctl start patroni")
    remove_copies_later(site, "db-13")


@fault("replica-down", "password authentication failed", own_site=True, patroni=BOTH)
def password_changed(site: RunbookSite) -> None:
    """Reports have shown old data since the passwords were rotated."""
    site.sql("db-11", "ALTER ROLE replicator PASSWORD 'ROTATED'")
    site.sql("db-11", "SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
    site.insert("db-11", UNREPLICATED_ROWS)


@fault("replica-down", "db-13", "(?m)^inactive$", clocks=True, patroni=BOTH)
def replica_stopped(site: RunbookSite) -> None:
    """Readers have had only one replica since an update of the packages."""
    site.run("db-13", "systemctl stop patroni")
    let_orderly_stop_count(site)


@fault("replica-down", "synchronous_mode_strict", like=("replica-stopped",))
def standbys_stopped(site: RunbookSite) -> None:
    """Writes hang."""
    site.configure(synchronous_mode=True, synchronous_mode_strict=True)
    site.wait_output("db-11", "curl -ks https://127.0.0.1:8008/cluster", "sync_standby")
    for name in REPLICAS:
        site.run(name, "systemctl stop patroni")


@fault("replica-down", "system ID mismatch", patroni=BOTH)
def other_system_id(site: RunbookSite) -> None:
    """Readers have had only one replica since a host got another database, with its own rows."""
    site.run("db-13", "systemctl stop patroni")
    as_postgres(site, "db-13", "rm -r patroni; initdb patroni; pg_ctl start -D patroni -l log")
    site.sql("db-13", "CREATE TABLE orders (id uuid DEFAULT gen_random_uuid())")
    site.insert("db-13", UNREPLICATED_ROWS)
    as_postgres(site, "db-13", "pg_ctl stop -D patroni")
    site.run("db-13", "systemctl start patroni")
    remove_copies_later(site, "db-13")


@fault("replica-down", "is degraded", "db-11", patroni=("recent",))
def former_primary_disk_full(site: RunbookSite) -> None:
    """Writes failed for some seconds. Unlike 3.0.2, Patroni 4 fails over if the disk is full."""
    fill_primarys_disk(site)
    wait_successor(site)
    remove_copies_later(site, "db-11")


@fault("replica-late", "db-12 has", r"report \|")
def replay_blocked(site: RunbookSite) -> None:
    """Some reports have shown old data."""
    set_parameters(site, max_standby_streaming_delay="-1")
    query = " -h 127.0.0.1 -U postgres -c 'SELECT pg_sleep(9999) FROM orders'"
    site.run("db-12", "PGAPPNAME=report psql %s >/dev/null 2>&1 &" % query)
    sleeping = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    wait_for("the report", lambda: site.sql("db-12", sleeping))
    site.sql("db-11", "BEGIN; LOCK orders; COMMIT")


@fault("patroni-denied", "ACL not found", link="Its token is denied")
def patroni_token(site: RunbookSite) -> None:
    """The application works, but patronictl lists only two members."""
    site.run("db-12", SPOIL_TOKENS + PATRONI_FILE + "; systemctl reload patroni")


# --- Applications and DNS ---


@fault("name-missing", "NXDOMAIN", "is in maintenance mode", "kernel update")
def maintenance_mode(site: RunbookSite) -> None:
    """The application cannot connect."""
    site.manage("db-11", "maint -enable -force -reason 'kernel update'")
    site.run("app-21", "systemctl restart pgbouncer")


@fault("wrong-name", "shop-old")
def stray_instance(site: RunbookSite) -> None:
    """Some writes fail, and others succeed."""
    options = "-name shop -id shop-old -tag master -tag primary -address 10.0.0.12 -port 5432"
    site.manage("app-21", "services register " + options)


@fault("resolver", "10.0.0.11", "REFUSED", source="index", symptom="on one host only")
def not_forwarded(site: RunbookSite) -> None:
    """The application cannot connect."""
    site.run("app-21", "rm /etc/dnsmasq.d/proconsul; systemctl restart dnsmasq pgbouncer")


@fault("resolver", "10.0.0.11", "10.0.0.5#53", source="index", symptom="on one host only")
def resolv_conf_rewritten(site: RunbookSite) -> None:
    """The application has been unable to connect since DHCP has renewed its host's lease."""
    site.run("app-21", "echo nameserver 10.0.0.5 >/etc/resolv.conf; systemctl restart pgbouncer")


@fault(
    "old-connections", r"10.0.0.12\|t", "host=10.0.0.12", source="index", symptom="are read-only"
)
def fixed_address(site: RunbookSite) -> None:
    """All writes have failed since last night's switchover."""
    site.run("app-21", "sed -i s/master.shop.service.consul/10.0.0.12/ /etc/pgbouncer/*.ini")
    site.run("app-21", "systemctl restart pgbouncer")


@fault("restore-key", "No key exists", source="index", symptom="key was deleted")
def key_deleted(site: RunbookSite) -> None:
    """A deployment fails, because it cannot read the key app/pool-size."""
    # A server without backups takes one when it starts.
    for name in DATABASES:
        site.run(name, "rm -f /var/lib/proconsul-backups/*; systemctl restart proconsul")
        site.wait_output(name, "ls /var/lib/proconsul-backups", r"(?m)\.snap$")
        site.wait_healthy()
    site.manage("db-11", "kv delete app/pool-size")


# --- Servers ---


@fault("no-leader", "no leader")
def servers_stopped(site: RunbookSite) -> None:
    """All writes fail."""
    site.configure(failsafe_mode=False)
    for name in REPLICAS:
        site.run(name, "systemctl stop " + UNITS)
    wait_for("the demotion", lambda: not site.primaries(), interval=1)


@fault("majority-lost", "no leader", "No such file", link="permanently lost that directory")
def disks_lost(site: RunbookSite) -> None:
    """Two hosts have got new disks, and patronictl has not worked since."""
    for name in REPLICAS:
        site.run(name, "systemctl stop %s; rm -r /var/lib/proconsul/*" % UNITS)


@fault("server-down", "2 of 3 up", "node-id")
def server_damaged(site: RunbookSite) -> None:
    """Readers have had only one replica since a power failure."""
    allow_exits(site, "db-13")
    site.run("db-13", "echo 0000 >/var/lib/proconsul/node-id")
    site.run("db-13", "systemctl restart --no-block proconsul")
    site.undo.callback(site.run, "db-13", "rm -rf /var/lib/proconsul.old")


@fault("server-down", "2 of 3 up", "not yet valid", clocks=True)
def clock_slow(site: RunbookSite) -> None:
    """Readers have had only one replica since a host has booted with a clock two days behind."""
    site.set_clock("db-13", -2 * 86400)
    site.run("db-13", "systemctl restart --no-block proconsul")


@fault("server-down", "db-11 (is not responding|has been unreachable)")
def primary_host_dead(site: RunbookSite) -> None:
    """All writes fail. The long ttl lets the reader arrive before the failover."""
    site.configure(ttl=100)
    site.wait_healthy()
    add_unreplicated_rows(site, "db-11")
    site.crash("db-11")
    remove_copies_later(site, "db-11")


@fault("disk-full", "running out of space", "/var/lib/exports")
def disk_filled(site: RunbookSite) -> None:
    """The application works, but the monitoring reports a critical problem."""
    free = int(site.run("db-13", "df --output=avail -B1 /var/lib").split()[1])
    site.run("db-13", "mkdir -p /var/lib/exports")
    site.run("db-13", "fallocate -l %d /var/lib/exports/orders.csv.tmp" % (free - (8 << 20)))


@fault("backup-failed", "/srv/backups", source="doctor")
def backups_moved(site: RunbookSite) -> None:
    """The application works, but a server's backups have stopped."""
    site.run("db-13", "mkdir -p /srv/backups")
    site.undo.callback(
        site.run,
        "db-13",
        "rm -rf /srv/backups /etc/systemd/system/proconsul.service.d; systemctl daemon-reload",
    )
    add_setting(site, "db-13", 'backup { directory = "/srv/backups" }')
    site.run("db-13", "systemctl restart proconsul")


@fault("slow-servers", "packet-loss", "numgen", source="doctor")
def packets_lost(site: RunbookSite) -> None:
    """The application works, but the monitoring reports a warning."""
    add_firewall_rule(site, "db-13", "input", "meta l4proto tcp iif eth0 numgen inc mod 5 0 drop")


@fault("certificate", "cannot be used")
def ca_expired(site: RunbookSite) -> None:
    """The application works, but Prometheus has lost all its targets."""
    directory = site.hosts["admin"].path("/root/site")
    old = x509.load_pem_x509_certificate((directory / "ca.pem").read_bytes())
    key = serialization.load_pem_private_key((directory / "ca-key.pem").read_bytes(), None)
    end = datetime.datetime.now(datetime.UTC).replace(tzinfo=None) + datetime.timedelta(seconds=30)
    start = end - datetime.timedelta(days=365)
    builder = x509.CertificateBuilder(
        old.issuer, old.subject, old.public_key(), old.serial_number, start, end, [*old.extensions]
    )
    text = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()
    site.run("admin", "cat >site/ca.pem; proconsul site generate", stdin=text)
    for name in AGENTS:
        site.run(name, "cat >/etc/proconsul.d/ca.pem; systemctl reload proconsul", stdin=text)


# --- Hosts ---


@fault("agent-down", "log_levle", host="db-11")
def typing_error(site: RunbookSite) -> None:
    """Since a change of the configuration, the monitoring has reported a critical problem."""
    allow_exits(site, "db-11")
    add_setting(site, "db-11", 'log_levle = "info"')
    site.run("db-11", "systemctl restart --no-block proconsul")


@fault("no-server", "dport 8300 drop")
def port_blocked(site: RunbookSite) -> None:
    """A deployment on app-21 fails, because it cannot read the key app/pool-size."""
    add_firewall_rule(site, "app-21", "output", "tcp dport 8300 drop")


@fault("host-unreachable", "app-21 has been unreachable", "dport 8301 drop")
def gossip_blocked(site: RunbookSite) -> None:
    """The application works, but the monitoring reports a warning."""
    rules = "meta l4proto { tcp, udp } th dport 8301 drop"
    add_firewall_rule(site, "app-21", "input", rules)
    add_firewall_rule(site, "app-21", "output", rules)


@fault("host-unreachable", "cannot join", link="if they show this host as")
def wrong_gossip_key(site: RunbookSite) -> None:
    """The application has been unable to connect since its host was reinstalled."""
    site.run(
        "app-21",
        f"""systemctl stop {UNITS}; rm -r /var/lib/proconsul/*
        sed -i "/^encrypt/s|=.*|= \\"$(proconsul keygen)\\"|" /etc/proconsul.d/site.hcl
        systemctl start --no-block {UNITS}; systemctl restart pgbouncer""",
    )


@fault("host-unreachable", "10.0.0.14", own_site=True)
def host_cloned(site: RunbookSite) -> None:
    """The application works, but a replica's checks keep changing."""
    site.clone("db-13", 14)


@fault("agent-token", "token-unknown", source="doctor")
def host_token(site: RunbookSite) -> None:
    """The application cannot connect."""
    site.run("app-21", SPOIL_TOKENS + "/etc/proconsul.d/host.hcl; systemctl reload proconsul")
    site.run("app-21", "systemctl restart pgbouncer")


@fault("shared-system-id", "same system identifier", own_site=True)
def copy_promoted(site: RunbookSite) -> None:
    """The application works. A colleague has promoted a copy of its database."""
    token = site.run("admin", "cat site/management.token").strip()
    login = {"username": "postgres", "password": "PASSWORD"}
    address = site.hosts["db-13"].address
    config = {
        "scope": "standby",
        "name": "db-13",
        "consul": {"token": token, "checks": []},
        "restapi": {"listen": address + ":8009"},
        "postgresql": {
            "listen": "127.0.0.1,%s:5435" % address,
            "connect_address": address + ":5435",
            "data_dir": "/var/lib/postgresql/standby",
            "bin_dir": pg_bin(),
            "pgpass": "/var/lib/postgresql/standby.pgpass",
            "authentication": {"superuser": login, "replication": login},
        },
    }
    site.run("db-13", "cat >/etc/patroni/standby.yml", stdin=json.dumps(config))
    site.run("db-13", "systemctl stop patroni")
    promote = """cp -a patroni standby; rm standby/patroni.dynamic.json standby/standby.signal
        echo 'host all all all md5' >standby/pg_hba.conf
        pg_ctl start -D standby -t 300 -l log -o "-p 5435 --hba-file=$PWD/standby/pg_hba.conf" ||
            { cat log; exit 1; }
        """
    as_postgres(site, "db-13", promote)
    site.run("db-13", "systemctl start patroni; systemctl enable --now patroni@standby")
    site.wait_output("app-21", "proconsul status", "same system")
