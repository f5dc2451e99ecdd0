"""The faults of tests/bench/early-failover, and the result that each must have."""
import collections
import time

from harness.patroni import require
from harness.topics.deployment import poll

# A scenario expects either the longest permitted pause in seconds, or one of these results.
STAYS = "the primary stays"
TTL = "the lock lasts until its TTL"
SAFE = "no row is lost"

# The TTL cannot end a session sooner than ttl - loop_wait after the fault.
EARLIEST_EXPIRY = 19.5
# These writers do not wait for a standby, so early failover may lose their rows.
UNPROTECTED = {"local", "cancel"}

Scenario = collections.namedtuple(
    "Scenario", "fault expected seconds settings replica_tags", defaults=({}, None)
)
Outcome = collections.namedtuple("Outcome", "pause moved session_ended lost")


def passes(scenario, outcome):
    early = outcome.session_ended is not None and outcome.session_ended < EARLIEST_EXPIRY
    harmed = bool(set(outcome.lost) - UNPROTECTED)
    if scenario.expected == STAYS:
        return not (outcome.moved or early or harmed)
    if scenario.expected == TTL:
        return not early and not (harmed and scenario.settings.get("synchronous_mode", True))
    if scenario.expected == SAFE:
        return not harmed
    return outcome.moved and outcome.pause <= scenario.expected and not harmed


def processes_die(site):
    site.begin_fault()
    site.old.host.kill("patroni", "postgres")


def host_dies(site):
    site.begin_fault()
    site.power_off(site.old.host)


def host_cut(site):
    site.begin_fault()
    site.old.host.cut()


def both_restart(site):
    processes_die(site)
    site.sleep_until(0.1)
    site.start_again(site.old.host, "patroni")


def patroni_upgrade(site):
    site.begin_fault()
    site.old.host.kill("patroni")
    site.sleep_until(10)
    site.start_again(site.old.host, "patroni")


def postgres_crashes(site):
    site.begin_fault()
    site.old.host.kill("postgres")


def agent_dies(site):
    site.begin_fault()
    site.old.host.kill("agent")
    site.sleep_until(8)
    site.start_again(site.old.host, "agent")


def servers_unreachable(site):
    site.begin_fault()
    site.old.host.filter("ip saddr { %s } drop" % ", ".join(one.address for one in site.servers))
    site.sleep_until(15)
    site.old.host.filter()


def new_connections_fail(site):
    """Existing connections work, as with a full table of tracked connections."""
    site.begin_fault()
    site.old.host.filter("tcp dport { 5432, 8008 } tcp flags syn drop")
    site.sleep_until(25)
    site.old.host.filter()


def cut_for(seconds):
    def fault(site):
        host_cut(site)
        site.sleep_until(seconds)
        site.old.host.reconnect()

    return fault


def cut_while_paused(site):
    site.cluster.configure(pause=True)
    time.sleep(site.settings["loop_wait"] + 1)
    cut_for(8)(site)


def quick_reboot(site):
    """The replicas are a second behind, and the host returns after 5 s."""
    ports = ", ".join(
        str(port) for port, in site.old.sql("SELECT client_port FROM pg_stat_replication")
    )
    for member in (site.standby, site.other):
        member.host.filter("tcp dport { %s } drop" % ports)
    time.sleep(1)
    host_dies(site)
    site.sleep_until(5)
    site.boot(site.old.host)


def partly_healed(site):
    """After 10 s, the primary reaches one replica again. That replica's Patroni cannot reach its
    agent, so the replica goes on streaming."""
    site.other.host.filter("tcp dport 8500 drop")
    host_cut(site)
    site.sleep_until(10)
    site.old.host.filter("iif eth0 ip saddr != %s drop" % site.other.address)
    site.old.host.reconnect()
    site.sleep_until(22)
    site.other.host.filter()


def sync_write_in_flight(site):
    """The primary drops its standby, and is cut off while it writes this to the sync key. The
    write arrives after the session has ended, and the replicas stay out of reach."""

    def write_was_attempted():
        return "packets 0 " not in site.old.host.run("nft", "list", "ruleset")

    no_replicas = "ip saddr { %s, %s } drop" % (site.standby.address, site.other.address)
    # This matches "PUT /v1/kv/service/db/sync". Patroni retries the rejected request.
    sync_write = "tcp dport 8500 @ih,0,32 0x%s @ih,176,32 0x%s" % (b"PUT ".hex(), b"sync".hex())
    site.old.host.filter(sync_write + " counter reject with tcp reset")
    for member in (site.other, site.standby):
        member.set_tags(nosync=True)
    require("a write to the sync key", write_was_attempted)
    host_cut(site)
    if not poll(site.session_ended, 10):
        raise TimeoutError("the session has not ended early, so the write was not late")
    site.old.host.reconnect()
    site.old.host.filter(no_replicas)
    site.sleep_until(15)
    site.old.host.filter()


ASYNC = {"synchronous_mode": False}
QUORUM = {"synchronous_mode": "quorum"}
FAILSAFE = {"failsafe_mode": True}

SCENARIOS = {
    "processes-die": Scenario(processes_die, 8, 8),
    "processes-die-async": Scenario(processes_die, TTL, 8, ASYNC),
    "host-dies": Scenario(host_dies, 11, 10),
    "host-dies-failsafe": Scenario(host_dies, 11, 10, FAILSAFE),
    "host-dies-strict": Scenario(host_dies, 14, 10, {"synchronous_mode_strict": True}),
    "host-dies-quorum": Scenario(host_dies, TTL, 10, QUORUM),
    "host-cut": Scenario(host_cut, 11, 25),
    "host-cut-async": Scenario(host_cut, TTL, 25, ASYNC),
    "both-restart": Scenario(both_restart, STAYS, 15),
    "patroni-upgrade": Scenario(patroni_upgrade, STAYS, 35),
    "postgres-crashes": Scenario(postgres_crashes, STAYS, 20),
    "agent-dies": Scenario(agent_dies, STAYS, 20),
    "failsafe-no-servers": Scenario(servers_unreachable, STAYS, 20, FAILSAFE),
    "new-connections-fail": Scenario(new_connections_fail, STAYS, 30),
    "cut-3s": Scenario(cut_for(3), STAYS, 15),
    "cut-8s": Scenario(cut_for(8), SAFE, 25),
    "cut-8s-async": Scenario(cut_for(8), STAYS, 20, ASYNC),
    "cut-8s-nofailover": Scenario(cut_for(8), STAYS, 20, replica_tags={"nofailover": True}),
    "cut-8s-commit-local": Scenario(
        cut_for(8), STAYS, 20, {"postgresql": {"parameters": {"synchronous_commit": "local"}}}
    ),
    "cut-8s-paused": Scenario(cut_while_paused, STAYS, 20),
    "reboot-async": Scenario(quick_reboot, STAYS, 20, ASYNC),
    "quorum-partly-healed": Scenario(partly_healed, TTL, 30, QUORUM),
    "sync-write-in-flight": Scenario(sync_write_in_flight, SAFE, 25),
}
