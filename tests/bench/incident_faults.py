"""The faults of tests/bench/incidents. Each function gets an ObservedSite whose fault has begun."""
import collections
import contextlib
import functools
import signal
import time

from harness.database import EXPECTED
from harness.host import send_signal
from harness.topics.deployment import PROGRAMS, poll

# A pause may still begin until `seconds` after the fault's start. With `on_leader`, the primary's
# host is the Raft leader. `needs` is the layout or the replication without which it cannot happen.
Incident = collections.namedtuple(
    "Incident", "fault seconds on_leader needs", defaults=(3, False, None)
)


def dies(site):
    site.power_off(site.old.host)


def boot_at(site, seconds, hosts):
    """All agents start before any Patroni does."""
    site.sleep_until(seconds)
    for host in hosts:
        host.reconnect()
    for program in ("agent", "patroni"):
        for host in hosts:
            if program in host.programs:
                site.start_again(host, program)


def reboots(seconds, site):
    dies(site)
    boot_at(site, seconds, [site.old.host])


def patroni_is_killed(site):
    site.old.process.kill()
    site.sleep_until(0.1)
    site.old.start()


def postgres_crashes(site):
    site.old.host.kill("postgres")


def restart_agents(site, hosts, until):
    for host in hosts:
        host.kill("agent")
    site.sleep_until(until)
    for host in hosts:
        site.start_again(host, "agent")


def other_servers(site):
    return [server.host for server in site.servers if server.host is not site.old.host]


def dies_before_servers_restart(site):
    dies(site)
    site.sleep_until(15)
    restart_agents(site, other_servers(site), until=17)


def dies_before_election(site):
    leader = site.raft_leader()
    dies(site)
    site.sleep_until(15)
    site.power_off(leader.host)


def power_cut(site, primary_returns=True):
    # No program may outlive another long enough to notice its end.
    for host in site.hosts:
        host.programs["agent"].send_signal(signal.SIGSTOP)
    for host in sorted(site.hosts, key=lambda host: host is not site.old.host):
        site.power_off(host)
    boot_at(site, 10, [host for host in site.hosts if primary_returns or host is not site.old.host])


def finish_shutdown(site):
    site.old.agent.process.expect_exit(0, 1)
    site.old.agent.process.wait(90)
    site.close_sockets(site.old.host)
    poll(lambda: not site.old.process.alive(), 30)  # Debian's unit then kills Patroni.
    time.sleep(2)  # The network stops last.
    dies(site)


def shuts_down(site):
    """Patroni stops before the agent, as with the packaged units."""
    site.old.process.stop(30)
    site.old.agent.process.terminate()
    finish_shutdown(site)


def shuts_down_unordered(site):
    site.old.agent.process.terminate()
    site.old.process.terminate()
    finish_shutdown(site)


def switchover(site):
    request = {"leader": site.old.name, "candidate": site.standby.name}
    with contextlib.suppress(*EXPECTED):
        site.old.request("POST", "/switchover", request, timeout=60)


def standby_dies(site):
    site.power_off(site.standby.host)


def standby_dies_before_primary(site):
    standby_dies(site)
    site.sleep_until(20)
    dies(site)


@contextlib.contextmanager
def cut_off(site, host, seconds):
    host.cut()
    yield
    site.sleep_until(seconds)
    host.reconnect()


def standby_is_cut(site):
    with cut_off(site, site.standby.host, 12):
        pass


def standby_agent_restarts(site):
    restart_agents(site, [site.standby.host], until=20)


def is_cut(seconds, site):
    with cut_off(site, site.old.host, seconds):
        pass


def freezes(seconds, site):
    """The host neither runs nor responds, like a virtual machine that is paused."""
    pids = site.old.host.pids(*PROGRAMS)
    with cut_off(site, site.old.host, seconds):
        send_signal(pids, signal.SIGSTOP)
    send_signal(pids, signal.SIGCONT)


def is_cut_while_servers_restart(site):
    with cut_off(site, site.old.host, 18):
        restart_agents(site, other_servers(site), until=0)


def servers_are_down(site):
    restart_agents(site, [server.host for server in site.servers], until=40)


ORDINARY = {
    "dies": Incident(dies),
    "dies-leader": Incident(dies, on_leader=True, needs="tutorial"),
    "reboot-10": Incident(functools.partial(reboots, 10)),
    "reboot-20": Incident(functools.partial(reboots, 20)),
    "patroni-killed": Incident(patroni_is_killed, 14),
    "postgres-crash": Incident(postgres_crashes),
    "servers-restart": Incident(dies_before_servers_restart),
    "power-cut": Incident(power_cut),
    "power-cut-loss": Incident(functools.partial(power_cut, primary_returns=False)),
    "shutdown": Incident(shuts_down),
    "shutdown-unordered": Incident(shuts_down_unordered),
    "switchover": Incident(switchover),
    "standby-dies": Incident(standby_dies, 5, needs="synchronous"),
}
# These show what a shorter pause may cost: a needless failover, a second primary, or lost rows.
CONTROLS = {
    "election": Incident(dies_before_election, needs="gitlab"),
    "standby-cut": Incident(standby_is_cut, 35, needs="synchronous"),
    "standby-agent": Incident(standby_agent_restarts, 35, needs="synchronous"),
    "standby-primary": Incident(standby_dies_before_primary, 23, needs="gitlab"),
    "cut-restart": Incident(is_cut_while_servers_restart, 30),
    "servers-down": Incident(servers_are_down, 55),
} | {
    "%s-%d" % (name, seconds): Incident(functools.partial(fault, seconds), seconds + 12)
    for name, fault in (("cut", is_cut), ("freeze", freezes))
    for seconds in (6, 12, 18, 30, 45)
}
INCIDENTS = ORDINARY | CONTROLS
CUTS = [name for name in CONTROLS if "cut" in name.split("-")]
GROUPS = {
    "ordinary": list(ORDINARY),
    "cuts": CUTS,
    "others": [name for name in CONTROLS if name not in CUTS],
}
