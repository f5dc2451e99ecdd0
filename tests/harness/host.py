"""A machine of a test site: an address, the programs that run on it, and its network faults."""
import contextlib
import itertools
import os
import pathlib
import pwd
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, ContextManager, final

from . import network, sandbox
from .current import check_releases
from .process import Process, run_program
from .systemd import ENV, Systemd
from .waiting import wait_for

if TYPE_CHECKING:
    from .site import Site

# The days that the hosts add to the machine's uptime. They differ, and are in no order.
EXTRA_UPTIME_DAYS = itertools.cycle([number * 617 % 1009 for number in range(1, 1009)])


def run_as_owner(directory: str, user: str = "postgres") -> dict[str, Any]:
    """Returns the options of Popen for a program that writes to `directory`. PostgreSQL and
    PgBouncer refuse to run as root, so root gives the directory to `user`."""
    if os.geteuid() != 0:
        return {}
    group = pwd.getpwnam(user).pw_gid
    shutil.chown(directory, user, group)
    return {"user": user, "group": group, "extra_groups": []}


def send_signal(pids: Iterable[int], number: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


@final
class Host:
    """Site.add_host() creates a host. On a site with namespaces, each host has its own."""

    def __init__(self, site: "Site", name: str, address: str) -> None:
        self.site, self.name, self.address = site, name, address
        self.directory = os.path.join(site.dir, "hosts", name)
        os.makedirs(self.directory)
        self.environment: dict[str, str] = {}  # added to that of each program
        self.programs: dict[str, Process] = {}  # the last process of each program
        # These functions find the processes that others have started, such as PostgreSQL's.
        self.descendants: dict[str, Callable[[], set[int]]] = {}
        self.on_power_loss: list[Callable[[], None]] = []  # for lose_memory()
        self.systemd: Systemd | None = None  # is set between boot() and power_off()
        self.extra_uptime_s = 0  # what the host's monotonic clock adds to the test's
        if sandbox.has_time_namespaces():
            self.extra_uptime_s = next(EXTRA_UPTIME_DAYS) * 86400
        self.namespace = ""
        self.link = "v%d" % len(site.hosts)  # the other end of eth0, in the site's namespace
        self._blocked: set[str] = set()
        if site.namespace:
            self._connect()

    def _connect(self) -> None:
        self.namespace = "%s-%s" % (self.site.namespace, self.name)
        with network.inside(self.site.namespace):
            network.ip(
                "netns add " + self.namespace,
                "link add name %s type veth peer name eth0 netns %s" % (self.link, self.namespace),
                "link set dev %s master br0 up" % self.link,
            )
        with self.inside():
            network.ip(
                "link set lo up", "addr add %s/24 dev eth0" % self.address, "link set eth0 up"
            )

    def inside(self) -> ContextManager[None]:
        """Returns a context in which new sockets and processes belong to this host."""
        if self.namespace:
            return network.inside(self.namespace)
        return contextlib.nullcontext()

    def write(self, name: str, text: str) -> str:
        """Writes a file in the host's directory, and returns its path."""
        path = os.path.join(self.directory, name)
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)
        return path

    # --- programs ---

    def run(self, *command: str) -> str:
        with self.inside():
            return network.run(*command)

    def start(self, program: str, *command: str | os.PathLike[str], **options: Any) -> Process:
        """Starts a program, which the site ends when it closes. The `options` are those of Process,
        and `env` adds variables to the environment.

        Linux may divide the CPU time among POSIX sessions, and each PostgreSQL process has one. So
        does each program here, or all agents together would get the share of one backend."""
        if program in self.programs:
            self.programs[program].check()
            assert not self.runs(program), "%s on %s runs already" % (program, self.name)
        options.setdefault("log_path", "%s/%s-%s.log" % (self.site.log_dir, self.name, program))
        options.setdefault("start_new_session", True)
        options["env"] = {**os.environ, **self.environment, **options.get("env", {})}
        with self.inside():
            self.programs[program] = Process("%s on %s" % (program, self.name), command, **options)
        return self.programs[program]

    def uptime_wrapper(self, options: dict[str, Any]) -> list[str]:
        """Returns a command that executes its arguments with this host's monotonic clock, or [] if
        the machine cannot do that. Real hosts have different uptimes, so an agent must never
        compare another's clock with its own.

        The command needs root. It therefore takes the user and the group out of the `options` for
        start(), and changes to them itself."""
        if self.extra_uptime_s == 0:
            return []
        offset = str(self.extra_uptime_s)
        command = ["unshare", "--time", "--monotonic", offset, "--boottime", offset]
        if "user" in options:
            command += ["--setuid", str(pwd.getpwnam(options.pop("user")).pw_uid)]
            command += ["--setgid", str(options.pop("group"))]
            # Under root, libfaketime would create a semaphore that the other user cannot open.
            variables = {**self.environment, **options.get("env", {})}
            if "LD_PRELOAD" in variables:
                options["env"] = {**variables, "LD_PRELOAD": ""}
                command += ["env", "LD_PRELOAD=" + variables["LD_PRELOAD"]]
        return command

    def runs(self, program: str) -> bool:
        return program in self.programs and self.programs[program].alive()

    def pids(self, *programs: str) -> set[int]:
        found = {self.programs[program].pid for program in programs if self.runs(program)}
        for program in self.descendants.keys() & programs:
            found |= self.descendants[program]()
        return found

    def kill(self, *programs: str) -> None:
        """Kills the programs, and does not wait for their end. All processes are stopped first, so
        that none can react to the death of another."""
        send_signal(self.pids(*programs), signal.SIGSTOP)
        pids = self.pids(*programs)
        for program in self.programs.keys() & programs:
            self.programs[program].send_signal(signal.SIGKILL)
        send_signal(pids, signal.SIGKILL)

    def die(self) -> None:
        """Kills all programs, and waits for their end."""
        self.power_off()
        self.kill(*self.programs, *self.descendants)
        for process in self.programs.values():
            process.wait()
        self.lose_memory()

    def lose_memory(self) -> None:
        """Removes the files that a real host would keep in /run."""
        for function in self.on_power_loss:
            function()

    def remove_namespace(self) -> None:
        pids = set(map(int, network.run("ip", "netns", "pids", self.namespace).split()))
        send_signal(pids - {os.getpid()}, signal.SIGKILL)
        network.run("ip", "netns", "del", self.namespace)

    # --- a whole system, which needs a site with systemd ---

    def boot(self, mounts: dict[Any, str] | None = None) -> None:
        """Boots systemd with the site's image and no enabled unit. Only the site's directory and
        `mounts`, which maps directories to their mount points, survive power_off()."""
        assert self.site.systemd, "the site lacks the option systemd"
        self.systemd = Systemd(self, mounts or {})
        wait_for("systemd", self.systemd.has_booted, errors=(OSError, IndexError))
        check_releases(self.name, lambda script: self.shell(script).stdout)

    def power_off(self) -> None:
        if self.systemd:
            self.systemd.power_off()
        self.systemd = None

    def path(self, path: str) -> pathlib.Path:
        """Returns the path at which the test reaches a file of the booted system."""
        assert self.systemd, self.name + " is off"
        return pathlib.Path("/proc/%d/root%s" % (self.systemd.pid, path))

    def shell(self, script: str, **options: Any) -> "subprocess.CompletedProcess[str]":
        """Runs a script on the booted system. The `options` are those of run_program. By default,
        the script must succeed, and its `stdout` includes its error messages."""
        assert self.systemd, self.name + " is off"
        command = ["nsenter", "--target", str(self.systemd.pid), "--all", "sh", "-ec", script]
        defaults = {"check": True, "env": ENV, "stderr": subprocess.STDOUT, "timeout": 300}
        return run_program(command, **(defaults | options))

    def unit_log(self, unit: str = "proconsul") -> str:
        """Returns the output of a service in all boots of this host."""
        path = pathlib.Path(self.site.dir, "%s-%s.log" % (self.name, unit))
        return path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""

    # --- network faults, which need a site with namespaces ---

    def _change_link(self, *settings: str) -> None:
        network.run("ip", "-n", self.site.namespace, "link", "set", "dev", self.link, *settings)

    def cut(self) -> None:
        """Silently drops all of the host's packets."""
        self._change_link("nomaster")

    def unplug(self) -> None:
        """Takes the host's link down, which its kernel notices."""
        self._change_link("down")

    def sysctl(self, name: str, value: int) -> None:
        """Changes a setting in net.ipv4."""
        with self.inside(), open("/proc/sys/net/ipv4/" + name, "r+", encoding="ascii") as file:
            file.write(str(value))

    def block(self, target: "Host") -> None:
        """Drops this host's packets to `target`. The other direction stays open."""
        self.run("ip", "route", "replace", "blackhole", target.address + "/32")
        self._blocked.add(target.address)

    def reconnect(self) -> None:
        """Undoes cut(), unplug() and block()."""
        self._change_link("master", "br0", "up")
        while self._blocked:
            self.run("ip", "route", "del", "blackhole", self._blocked.pop() + "/32")

    def filter(self, *rules: str, table: str = "t", hook: str = "input") -> None:
        """Replaces the nftables rules in one table. Without rules, it lets all packets pass."""
        chain = "type filter hook %s priority 0; %s" % (hook, "".join(r + "; " for r in rules))
        table = "table ip " + table
        self.run("nft", "add %s; delete %s; %s { chain c { %s }; }" % (table, table, table, chain))
