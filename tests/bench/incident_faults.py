"""The faults of tests/bench/incidents. Each function gets an ObservedSite whose fault has begun."""
import collections
import contextlib
import fnmatch
import functools
import math
import signal
import time

from harness.database import EXPECTED
from harness.host import send_signal
from harness.patroni import require
from harness.topics.deployment import PROGRAMS, poll

# A pause may still begin until `seconds` after the fault's start. With `on_leader`, the primary's
# host is the Raft leader. `needs` is the layout, the replication or the fence without which it
# cannot happen. A fenced cluster must keep its primary if its delay is at least `harmless_from`.
# The fence's documented limits allow it two primaries for `overlap` seconds.
Incident = collections.namedtuple(
    "Incident",
    "fault seconds on_leader needs harmless_from overlap",
    defaults=(3, False, None, math.inf, 0),
)
RESUME_S = 1.5  # The fence of a machine that resumes has a grace period, and must then be observed.


def dies(site):
    site.power_off(site.old.host)


def boot_at(site, seconds, hosts):
    """All agents start before any Patroni does."""
    site.sleep_until(seconds)
    for host in hosts:
        host.lose_memory()
        host.reconnect()
    for program in ("agent", "fence", "patroni", "haproxy"):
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
        send_signal(host.pids("agent"), signal.SIGSTOP)
    for host in sorted(site.hosts, key=lambda host: host is not site.old.host):
        site.power_off(host)
    boot_at(site, 10, [host for host in site.hosts if primary_returns or host is not site.old.host])


def has_agent(member):
    """With etcd, only the servers have one."""
    return "agent" in member.host.programs


def finish_shutdown(site):
    if has_agent(site.old):
        site.old.agent.process.expect_exit(0, 1)
        site.old.agent.process.wait(90)
    site.close_sockets(site.old.host)
    poll(lambda: not site.old.process.alive(), 30)  # Debian's unit then kills Patroni.
    time.sleep(2)  # The network stops last.
    dies(site)


def stop_fence_and_agent(site):
    """The fence's unit stops before the agent's."""
    if site.fenced:
        site.old.fence.stop()
    if has_agent(site.old):
        site.old.agent.process.terminate()


def shuts_down(site):
    """Patroni stops first, as with the packaged units."""
    site.old.process.stop(30)
    stop_fence_and_agent(site)
    finish_shutdown(site)


def shuts_down_unordered(site):
    site.old.process.terminate()
    stop_fence_and_agent(site)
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


def servers_are_down(seconds, site):
    restart_agents(site, [server.host for server in site.servers], until=seconds)


def agent_is_down(site):
    restart_agents(site, [site.old.host], until=50)


def leading_replica_dies(site):
    """The primary loses the Raft leader and a member's promises at once."""
    site.power_off(site.raft_leader().host)


def filtered(site, hosts, rule, seconds):
    for host in hosts:
        host.filter(rule)
    site.sleep_until(seconds)
    for host in hosts:
        host.filter()


def loses_packets(site):
    filtered(site, site.hosts, "iifname eth0 numgen random mod 100 < 20 drop", 45)


def new_connections_fail(site):
    """Existing connections work, as with a full table of tracked connections."""
    filtered(site, [site.old.host], "tcp dport { 5432, 8008 } tcp flags syn drop", 25)


def link_to_standby_is_cut(site):
    site.old.host.block(site.standby.host)
    site.standby.host.block(site.old.host)
    site.sleep_until(25)
    site.old.host.reconnect()
    site.standby.host.reconnect()


def is_cut_while_paused(site):
    site.cluster.configure(pause=True)
    require("the pause", lambda: all("PAUSE:" in member.log() for member in site.databases))
    site.begin_fault()
    is_cut(22, site)


def resumes_while_cut(site):
    pids = site.old.host.pids(*PROGRAMS)
    with cut_off(site, site.old.host, 55):
        send_signal(pids, signal.SIGSTOP)
        site.sleep_until(45)
        send_signal(pids, signal.SIGCONT)


# --- Patroni fails, and PostgreSQL keeps running ---


def patroni_dies(site):
    site.old.process.kill()


def patroni_freezes(site):
    site.old.process.pause()


def patroni_and_agent_die(site):
    site.old.host.kill("agent")
    patroni_dies(site)


def patroni_dies_in_cut(site):
    patroni_dies(site)
    site.old.host.cut()


def patroni_is_down(seconds, site):
    patroni_dies(site)
    site.sleep_until(seconds)
    site.old.start()


def patroni_and_servers_are_down(site):
    patroni_dies(site)
    servers_are_down(30, site)
    site.old.start()


def patroni_has_no_successor(site):
    for member in (site.standby, site.other):
        member.set_tags(nofailover=True)
    site.wait_for_phase(0.5, cycles=2)
    site.begin_fault()
    patroni_is_down(50, site)


# --- a fence fails ---


def fence_is_down(site):
    site.old.fence.kill()
    site.sleep_until(25)
    site.old.fence.start()


def fence_freezes(site):
    site.old.fence.pause()
    site.sleep_until(25)
    site.old.fence.resume()


def fence_dies_before_cut(seconds, site):
    site.old.fence.kill()
    time.sleep(seconds)
    site.begin_fault()
    is_cut(45, site)


def dies_without_successors_fence(site):
    site.standby.fence.kill()
    dies(site)


def servers_and_a_fence_are_down(site):
    site.other.fence.kill()
    servers_are_down(25, site)


def harmless(fault, seconds, **more):
    return Incident(fault, seconds, harmless_from=0, **more)


def interruption(fault, seconds, overlap):
    """A lease is up to 1.5 s shorter than the delay, and the first response can take as long."""
    return Incident(
        functools.partial(fault, seconds), seconds + 12, harmless_from=seconds + 3, overlap=overlap
    )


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
    "servers-down": harmless(functools.partial(servers_are_down, 40), 55),
    "agent-down": harmless(agent_is_down, 62),
    "leading-replica-dies": harmless(leading_replica_dies, 22, needs="tutorial"),
    "packet-loss": harmless(loses_packets, 47),
    "no-new-connections": harmless(new_connections_fail, 30),
    "standby-link": harmless(link_to_standby_is_cut, 35, needs="synchronous"),
    "paused": harmless(is_cut_while_paused, 30),
    "resume": Incident(resumes_while_cut, 58, overlap=RESUME_S),
}
for length in (6, 12, 18, 30, 45):
    CONTROLS["cut-%d" % length] = interruption(is_cut, length, 0)
    CONTROLS["freeze-%d" % length] = interruption(freezes, length, RESUME_S)
# Without a fence, the first four have two primaries from the lock's expiry to the run's end.
PATRONI = {
    "patroni-dead": Incident(patroni_dies, 55),
    "patroni-frozen": Incident(patroni_freezes, 55),
    "patroni-agent-dead": Incident(patroni_and_agent_die, 55),
    "patroni-dead-cut": Incident(patroni_dies_in_cut, 55),
    "patroni-down": harmless(functools.partial(patroni_is_down, 25), 35),
    "patroni-servers-down": harmless(patroni_and_servers_are_down, 45),
    "no-successor": harmless(patroni_has_no_successor, 55),
}
FENCE = {
    "fence-down": harmless(fence_is_down, 30),
    "fence-frozen": harmless(fence_freezes, 30),
    "successor-fence-dead": Incident(dies_without_successors_fence),
    "fence-dead-then-cut": Incident(functools.partial(fence_dies_before_cut, 5), 50),
    # Patroni demotes the primary within 17 s.
    "fence-dead-and-cut": Incident(functools.partial(fence_dies_before_cut, 0), 50, overlap=13),
    "servers-fence-down": Incident(servers_and_a_fence_are_down, 30),
}
INCIDENTS = ORDINARY | CONTROLS | PATRONI
INCIDENTS |= {name: incident._replace(needs="fence") for name, incident in FENCE.items()}
# These concern the agent of a database host. With etcd, that exists only if the host is a server.
NEED_AGENT = ("standby-agent", "agent-down", "patroni-agent-dead")
CUTS = [name for name in CONTROLS if "cut" in name.split("-")]
GROUPS = {
    "ordinary": list(ORDINARY),
    "cuts": CUTS,
    "others": [name for name in CONTROLS if name not in CUTS],
    "patroni": list(PATRONI),
    "fence": list(FENCE),
}
# The incidents that disturb each part of the primary, by the keys of outage_bounds.CAUSES.
DISTURBING = {
    "host": "dies* reboot-* power-cut* servers-restart election standby-primary successor-*",
    "pause": "freeze-* resume",
    "network": "cut-* *dead*-cut paused packet-loss resume standby-link no-new-connections",
    "agent": "agent-down patroni-agent-dead",
    "servers": "power-cut* *servers-down servers-fence-down cut-restart",
    "patroni": "patroni-* no-successor shutdown*",
    "postgres": "postgres-crash",
    "switchover": "switchover",
}


def disturbed_parts(name):
    return [
        part
        for part, patterns in DISTURBING.items()
        if any(fnmatch.fnmatch(name, pattern) for pattern in patterns.split())
    ]
