"""Carries out the events of a schedule, each in its own thread, and records what it has done."""
import concurrent.futures
import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import threading
import time

import clocks
import link_faults
import schedules
from commands import Operator
from harness import Process
from harness.database import EXPECTED
from harness.host import send_signal
from harness.network import run
from harness.patroni import require
from harness.process import SANITIZER_STATUS
from harness.topics import shims, storage
from harness.topics.deployment import (
    PROGRAMS,
    format_volume,
    image,
    mount_volume,
    poll,
    spawn_thread,
    volume,
)
from history import PEERS

NEED_VOLUMES = ("freeze", "snapshot", "fill", "power", "revert", "replace")
BLOCK_DISKS = ("freeze", "snapshot", "slow")
SNAPSHOT_PAUSE = 1.5  # seconds
STOP_TIMEOUT = 30  # seconds until a program that ignores SIGTERM is killed


def programs_of(event):
    return PROGRAMS if event["program"] == "host" else (event["program"],)


def parts_of(event):
    """Returns the parts of each host that no other event may use at the same time."""
    if event["kind"] in ("power", "revert", "replace"):
        return (*PROGRAMS, "volume")
    if event["kind"] in ("snapshot", "slow"):
        return ("agent", "volume")
    if event["kind"] in ("freeze", "fill"):
        return ("volume",)
    return programs_of(event) if "program" in event else ()


def stop_for(hosts, programs, seconds):
    pids = [pid for host in hosts for pid in host.pids(*programs)]
    send_signal(pids, signal.SIGSTOP)
    time.sleep(seconds)
    send_signal(pids, signal.SIGCONT)


@contextlib.contextmanager
def powered_off(site, hosts):
    """Each agent's volume loses what has not been synced, and is unmounted during the block."""
    for host in hosts:
        site.power_off(host)
        storage.fail_volume(volume(host), storage.LOSE_UNSYNCED)
    for host in hosts:
        if "agent" in host.programs:
            host.programs["agent"].wait(300)
        require("an unused volume", lambda: run("umount", volume(host)) == "")
    yield
    for host in hosts:
        mount_volume(host)
        site.boot(host)


def preload_disk_shim(site, agent):
    """Like shims.preload_disk, for an agent that runs as nobody and may also load libfaketime."""
    library = site.install(shims.build("disk_shim.c", site.directory))
    libraries = library + " " + agent.host.environment.get("LD_PRELOAD", "")
    agent.preload(libraries, DISK_SHIM_FILE=agent.host.write("disk", ""))


def has_disk_shim(agent):
    return os.path.exists(agent.host.directory + "/disk")


def fill_volume(host):
    with open(volume(host) + "/filler", "ab") as file:
        for size in (1 << shift for shift in range(31, 11, -1)):
            with contextlib.suppress(OSError):
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)


class Injector:
    """Each kind of event has a method of its name, which returns when the event has ended."""

    def __init__(self, site, observer, new_binary):
        self.site, self.observer, self.new_binary = site, observer, new_binary
        self.named = {host.name: host for host in site.hosts}
        self.servers = [server.host for server in site.servers]
        self.databases = [member.host for member in site.databases]
        self.busy, self.mutex = set(), threading.Lock()
        self.filled = set()  # the hosts whose volume has been full
        self.absent = set()  # the hosts that a change has taken out of their cluster

    def resolve(self, role, pick, other_than=()):
        """Returns the hosts that have a role now."""
        site, seen = self.site, self.observer
        backend = [host for host in site.hosts if host in self.servers + self.databases]
        groups = {"everyone": site.hosts, "backend": backend, "servers": self.servers}
        if role == "second":
            return [site.second.host]
        if role in groups:
            return [host for host in groups[role] if host not in other_than]
        primary, leader = self.named[seen.last_holder], seen.raft_leader().host
        replicas = [host for host in self.databases if host is not primary]
        replicas.sort(key=lambda host: (host.name not in seen.standby_names, host is leader))
        replicas.sort(key=lambda host: host in self.absent)
        followers = [host for host in self.servers if host not in (leader, primary, *other_than)]
        followers = followers or [
            host for host in self.servers if host not in (primary, *other_than)
        ]
        follower = followers[pick % len(followers)]
        if primary in self.servers and not other_than:
            # Each product elects other leaders. The seed therefore decides whether an event for a
            # server hits the primary's host, or only one product might have a reason to fail over.
            if seen.history["schedule"]["settings"]["primary_on_leader"]:
                leader = primary
            else:
                if leader is primary:
                    leader = follower
                if pick % 2:
                    follower = primary
        host = {
            "primary": primary,
            "standby": replicas[0],
            "replica": replicas[1],
            "leader": leader,
            "follower": follower,
            "app": site.app.host,
        }[role]
        return [follower if host in other_than else host]

    def perform(self, planned):
        """An event waits while another one is in its way, but still ends at its planned time."""
        if planned.get("program") == "fence" and not self.observer.history["fenced"]:
            return
        time.sleep(max(0, planned["at"] - self.observer.now()))
        if planned["kind"] == "command":
            self.command(planned)
            return
        for delay in range(max(1, int(planned["seconds"]))):
            spared = self.resolve("primary", 0) if planned["kind"] == "replace" else ()
            hosts = self.resolve(planned["role"], planned["pick"], spared)
            if "partner" in planned:
                hosts += self.resolve(planned["partner"], planned["pick"])
            if self.attempt_in_groups(planned | {"seconds": planned["seconds"] - delay}, hosts):
                return
            time.sleep(1)
        self.observer.record("skipped", planned)

    def attempt_in_groups(self, planned, hosts):
        """A host that boots late gets an event of its own, because an event has only one end."""
        if "late" not in planned:
            return self.attempt(planned, hosts)
        late = self.resolve(planned["late"], planned["pick"])
        others = [host for host in hosts if host not in late]
        longer = planned | {"seconds": planned["seconds"] + planned["late_seconds"]}
        with concurrent.futures.ThreadPoolExecutor() as pool:
            results = list(pool.map(self.attempt, (planned, longer), (others, late)))
        return any(results)

    def attempt(self, planned, hosts):
        """Runs the event on those hosts on which no other event is in its way. Returns whether
        there was such a host."""
        parts = parts_of(planned)
        with self.mutex:
            hosts = [one for one in hosts if not any((one, part) in self.busy for part in parts)]
            claimed = {(host, part) for host in hosts for part in parts}
            self.busy |= claimed
            self.allow_exits()
        if not hosts:
            return False
        event = planned | {"hosts": [host.name for host in hosts], "start": self.observer.now()}
        event["standbys"] = self.observer.standby_names
        getattr(self, event["kind"])(event, hosts)
        self.observer.history["events"].append(event | {"end": self.observer.now()})
        with self.mutex:
            self.busy -= claimed
            self.allow_exits()
        return True

    def has_streaming_agent(self, host):
        return host is self.site.app.host and self.observer.history["streaming_agent"]

    def allow_exits(self):
        """Only Proconsul is under test, and a fault may end any other program. Like check_crashes,
        this allows its agent an error only if its disk has been full, and its fence none."""
        is_peer = self.observer.history["product"] in PEERS
        for host in self.site.hosts:
            for program, process in list(host.programs.items()):
                if program == "fence":
                    continue
                if program != "agent" or is_peer or self.has_streaming_agent(host):
                    process.expect_exit(*range(-signal.SIGSYS, 256))
                elif host in self.filled:
                    process.expect_exit(*range(1, SANITIZER_STATUS))

    def supervise(self):
        """Restarts the programs that have exited by themselves, as systemd does."""
        while True:
            time.sleep(1)
            with self.mutex:
                self.allow_exits()
                for host in self.site.hosts:
                    for program, process in list(host.programs.items()):
                        if (host, program) not in self.busy and not process.alive():
                            status = process.popen.returncode
                            self.observer.record("exits", host.name, program, status)
                            self.site.start_again(host, program)

    def stop_supervising(self):
        self.mutex.acquire()  # It is never released.
        self.allow_exits()

    # --- processes ---

    def kill(self, event, hosts):
        (host,) = hosts
        host.kill(*programs_of(event))
        if "agent" in programs_of(event) and not event.get("supervised"):
            self.site.close_sockets(host)
        if event["program"] != "postgres":  # Patroni decides when PostgreSQL starts again.
            time.sleep(event["seconds"])
        for program in programs_of(event):
            if program in host.programs:
                self.site.start_again(host, program)

    def pause(self, event, hosts):
        (host,) = hosts
        with contextlib.ExitStack() as stack:
            if event["program"] == "host":  # The kernel of a paused machine is silent too.
                host.cut()
                stack.callback(host.reconnect)
            stop_for(hosts, programs_of(event), event["seconds"])

    def starve(self, event, hosts):
        for _ in range(round(event["seconds"])):
            stop_for(hosts, programs_of(event), 0.9)
            time.sleep(0.1)

    def saturate(self, event, _):
        """All hosts and sites share the machine's cores, so no random schedule has this event."""
        command = ["timeout", str(event["seconds"]), "sha256sum", "/dev/zero"]
        options = {"log_path": os.devnull, "start_new_session": True}
        for process in [Process("load", command, **options) for _ in range(os.cpu_count())]:
            process.wait_exit(124, event["seconds"] + 60)

    # --- links ---

    def directions(self, event, hosts):
        """Returns (sources, targets) for each direction that the event affects."""
        if "peers" not in event:  # A flapping link keeps its ends when the roles change.
            peers = self.resolve(event["peer_role"], event["pick"], hosts)
            event["peers"] = [host.name for host in peers]
        peers = [self.named[name] for name in event["peers"]]
        both = {"out": (hosts, peers), "in": (peers, hosts)}
        return [pair for name, pair in both.items() if event["direction"] in (name, "both")]

    def filter(self, event, hosts, action, seconds):
        with contextlib.ExitStack() as stack:
            for sources, targets in self.directions(event, hosts):
                for target in targets:
                    stack.enter_context(
                        link_faults.filtered(sources, target, event["port"], action)
                    )
            time.sleep(seconds)

    def cut(self, event, hosts):
        drops = link_faults.DROPS[event.get("drops", "all")]
        self.filter(event, hosts, drops + " drop", event["seconds"])

    degrade = cut

    def refuse(self, event, hosts):
        self.filter(event, hosts, link_faults.REFUSE, event["seconds"])

    def flap(self, event, hosts):
        end, event["cuts"] = event["start"] + event["seconds"], []
        while (start := self.observer.now()) < end:
            self.filter(event, hosts, "drop", min(event["down"], end - start))
            event["cuts"].append([start, self.observer.now()])
            time.sleep(max(0, min(event["up"], end - self.observer.now())))

    def delay(self, event, hosts):
        directions = self.directions(event, hosts)
        seconds = event["round_trip"] / len(directions)
        with contextlib.ExitStack() as stack:
            for sources, targets in directions:
                for host in sources:
                    stack.enter_context(link_faults.delayed(host, targets, event["port"], seconds))
            time.sleep(event["seconds"])

    # --- disks and machines ---

    def freeze(self, event, hosts):
        with contextlib.ExitStack() as stack:
            for host in hosts:
                stack.enter_context(storage.frozen(volume(host)))
            if event["kind"] == "snapshot":
                stop_for(hosts, ["agent"], SNAPSHOT_PAUSE)
            time.sleep(event["seconds"])

    snapshot = freeze

    def slow(self, event, hosts):
        """strace stops a program at every system call, which stalls it on a busy machine. It is
        therefore used only for the programs that do not load disk_shim.c."""
        with contextlib.ExitStack() as stack:
            pids = set()
            for host, program in itertools.product(hosts, event.get("syncs_of", ["agent"])):
                agent = self.site.agents[host]
                if program == "agent" and has_disk_shim(agent):
                    shims.set_disk(agent, "delay %d" % (1000 * event["sync_seconds"]))
                    stack.callback(shims.set_disk, agent, None)
                else:
                    pids |= host.pids(program)
            if pids:
                tracer = storage.start_delaying_syncs(pids, event["sync_seconds"])
                tracer.expect_exit(1)  # if the processes have ended before it could attach
                stack.callback(tracer.stop)
            time.sleep(event["seconds"])

    def clock(self, event, hosts):
        """The step is permanent. The event lasts until the clock shows its former time again."""
        clocks.set_offset(hosts[0], event["step"])
        time.sleep(event["seconds"])

    def lose_data(self, host):
        """Is called while a host that has lost data is off. Its agent recovers by itself."""

    def fill(self, event, hosts):
        self.filled.update(hosts)
        for host in hosts:
            fill_volume(host)
        time.sleep(event["seconds"])
        for host in hosts:
            os.unlink(volume(host) + "/filler")
            run("sync", volume(host))  # Otherwise a power cut would bring the file back.

    def power(self, event, hosts):
        with powered_off(self.site, hosts):
            time.sleep(event["seconds"])

    def revert(self, event, hosts):
        (host,) = hosts
        with storage.frozen(volume(host)):
            run("cp", "--sparse=always", image(host), image(host) + ".old")
        time.sleep(self.site.settings["loop_wait"])  # Each member writes its key meanwhile.
        event["start"] = self.observer.now()
        with powered_off(self.site, hosts):
            os.replace(image(host) + ".old", image(host))
            self.lose_data(host)
            time.sleep(event["seconds"])

    # --- operations ---

    def replace(self, event, hosts):
        (host,) = hosts
        with powered_off(self.site, hosts):
            os.unlink(image(host))
            format_volume(host)
            if host in self.databases:
                shutil.rmtree(self.site.members[host].directory + "/pg", ignore_errors=True)
            self.lose_data(host)
            time.sleep(event["seconds"])

    def post(self, event, host, path, body):
        """Patroni may refuse an operation during a fault, so the result is only recorded."""
        try:
            event["result"] = self.site.members[host].request("POST", path, body, timeout=25)
        except EXPECTED as error:
            event["result"] = str(error)

    def switchover(self, event, hosts):
        body = {"leader": hosts[0].name, "candidate": self.resolve("standby", 0)[0].name}
        self.post(event, hosts[0], "/switchover", body)

    def command(self, planned):
        history = self.observer.history
        if history["product"] == "proconsul" and not history["streaming_agent"]:
            (host,) = self.resolve(planned["role"], planned["pick"])
            Operator(self, planned, self.site.agents[host]).perform()

    def configure(self, changes):
        """A frozen Patroni would execute a queued request later, and pause the cluster again after
        the maintenance. A member must therefore respond to a harmless request first."""
        for member in self.site.databases:
            if member.host in self.absent:
                continue
            with contextlib.suppress(*EXPECTED):
                member.request("GET", "/config")
                return member.request("PATCH", "/config", changes)
        return None

    def maintenance(self, event, _):
        self.configure({"pause": True})
        time.sleep(event["seconds"])
        poll(lambda: self.configure({"pause": False}), 120, 1)

    def restart(self, event, hosts):
        (host,) = hosts
        if event["program"] == "postgres":
            self.post(event, host, "/restart", {})
            return
        self.terminate(host, event["program"])
        self.site.start_again(host, event["program"])

    def stop(self, event, hosts):
        (host,) = hosts
        self.terminate(host, event["program"])
        time.sleep(event["seconds"])
        self.site.start_again(host, event["program"])

    def terminate(self, host, program):
        process = host.programs[program]
        process.may_stall = schedules.has(self.observer.history["schedule"], *BLOCK_DISKS)
        # A program that has only just started dies of the signal.
        process.expect_exit(*process.stop_statuses, -signal.SIGTERM)
        process.send_signal(signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.popen.wait(STOP_TIMEOUT)
        process.send_signal(signal.SIGKILL)

    def reload(self, event, hosts):
        if event["program"] == "postgres":
            with contextlib.suppress(*EXPECTED):
                self.site.members[hosts[0]].sql("SELECT pg_reload_conf()")
        else:
            hosts[0].programs[event["program"]].send_signal(signal.SIGHUP)

    def upgrade(self, _, hosts):
        """Follows docs/how-to/upgrade.md, and gives up if the servers do not become healthy."""
        leader, servers = self.observer.raft_leader().host, self.servers
        step = {"kind": "restart", "program": "agent", "role": "upgrade"}
        for host in sorted(hosts, key=lambda host: (host not in servers, host is leader)):
            if not poll(lambda: self.site.servers_are_healthy(host), 100, 1):
                return
            if not self.has_streaming_agent(host):
                self.site.agents[host].binary = self.new_binary
            require("the end of another event", lambda: self.attempt(step, [host]))
            if host in servers:
                time.sleep(3)  # Consul updates the servers' health every two seconds.


class EtcdInjector(Injector):
    def attempt(self, planned, hosts):
        """HAProxy gets the faults of dnsmasq. The fault of a client agent has no counterpart."""
        if planned.get("program") == "dnsmasq":
            planned = planned | {"program": "haproxy"}
        if planned.get("program") == "agent" and "agent" not in hosts[0].programs:
            return True
        return super().attempt(planned, hosts)

    def lose_data(self, host):
        if host.programs.pop("agent", None):
            spawn_thread(self.rejoin, host)

    def rejoin(self, host):
        def started():
            with self.mutex:
                if self.busy & {(host, "agent"), (host, "volume")}:
                    return False
                shutil.rmtree(volume(host) + "/data", ignore_errors=True)
                self.site.start_agent(self.site.agents[host])
            return True

        require("the host's return", lambda: (host, "agent") not in self.busy)
        self.site.add_again(self.site.agents[host])
        require("the end of another event", started)
