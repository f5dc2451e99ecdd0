"""Boots a real systemd for Host.boot(), and notices each failure of the agent that it runs.

It runs as process 1 in its own namespaces, on a disposable overlay of this system."""
import contextlib
import glob
import os
import pathlib
import re
import shutil
import signal
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from .logs import LOGS
from .process import FAILURES, run_program
from .sources import BINARY

if TYPE_CHECKING:
    from .host import Host

BUILD = os.path.dirname(BINARY)
ENV = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8", "container": "test"}
TARGETS = "basic multi-user network network-online shutdown sockets sysinit"
SERVICES = "patroni patroni@ pgbouncer prometheus ssh"  # These are copied from the root.

# Records each end of the agent in its log. The unit counts status 1 as a success and restarts the
# agent, so only MAINPID, which is empty after an exit, shows whether a command has stopped it.
RECORD_ENDS = """[Service]
ExecStop=+echo ---- stopping process ${MAINPID}
ExecStopPost=+echo ---- ended: ${EXIT_CODE} ${EXIT_STATUS} (${SERVICE_RESULT})
"""

# LeakSanitizer needs ptrace, which the shipped unit forbids. The other checks of ASan still work.
NO_LEAK_CHECK = "[Service]\nEnvironment=ASAN_OPTIONS=detect_leaks=0\n"

# Runs the rest of its arguments in a new control group below the current one, and removes that
# afterwards. $0 is a scratch directory.
CONFINE = r"""
mkdir -p "$0/cgroup" "$0/layers" "$0/root"
mount -t cgroup2 cgroup2 "$0/cgroup"
group=$0/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)/proconsul-test-$$
mkdir "$group"
trap 'find "$group" -depth -type d -delete' EXIT
sh -ec 'echo $$ >"$0/cgroup.procs"; exec "$@"' "$group" \
    unshare --cgroup --ipc --mount --pid --uts --kill-child "$@"
"""

# Boots systemd without any of this system's units. $0 is the scratch directory. The new root is
# an overlay of $1, into which the directories $2 and $0/files are copied. The other arguments are
# pairs of a directory and its mount point.
BOOT = r"""
cd "$0"
mount -t tmpfs tmpfs layers
mkdir layers/upper layers/work
mount -t overlay overlay -o lowerdir="$1",upperdir=layers/upper,workdir=layers/work root
for dir in dev run tmp etc/systemd usr/lib/systemd/system usr/lib/systemd/system-generators; do
    mount -t tmpfs -o mode=755 tmpfs root/$dir
done
chmod 1777 root/tmp
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty root/dev
mknod root/dev/ptmx c 5 2
mkdir root/dev/pts root/dev/shm root/old
mount -t proc proc root/proc
mount --bind -o ro root/proc/sys root/proc/sys
mount -t sysfs -o ro sysfs root/sys
mount -t cgroup2 cgroup2 root/sys/fs/cgroup
cp -r "$2/." files/. root
rm -f root/var/lib/man-db/auto-update # Each installation would index all manual pages.
# An overlay does not show the mounts with which tests/platforms/current.sh replaces programs.
for path in $(findmnt --raw --noheadings --output TARGET --options ro | grep ^/usr/); do
    [ "$1" != / ] || mount --bind "$path" "root$path"
done
lower=$1
shift 2
while [ $# -gt 0 ]; do
    mkdir -p "root$2"
    mount --bind "$1" "root$2"
    shift 2
done
cd root
pivot_root . old
umount -l /old
ln -s /proc/self/fd /dev/fd
ln -s fd/0 /dev/stdin
[ "$lower" != / ] || id consul >/dev/null 2>&1 || useradd --system --user-group consul
exec /lib/systemd/systemd --unit=multi-user.target --log-target=null
"""


def child(pid: int) -> int:
    return int(pathlib.Path("/proc/%d/task/%d/children" % (pid, pid)).read_text().split()[0])


class Systemd:
    """The service manager of a host, from a boot until the power goes off."""

    def __init__(self, host: "Host", mounts: dict[Any, str]) -> None:
        self.host, self.pid = host, 0
        self._stopping = False
        self._allowed: tuple[int, ...] = ()
        site, scratch = host.site, pathlib.Path(host.site.dir, "boot", host.name)
        self._log_pattern = "%s/%s-%%N.log" % (site.dir, host.name)  # %N is the unit's name.
        if not site.image.exists():
            prefix = site.image / "usr"
            run_program(["cmake", "--install", BUILD, "--strip", "--prefix", prefix], check=True)
        self._write_units(scratch / "files/usr/lib/systemd/system")
        command = host.uptime_wrapper({})
        command += ["env", "-i", *map("=".join, ENV.items()), "unshare", "--mount"]
        command += ["sh", "-ec", CONFINE, str(scratch), "sh", "-ec", BOOT, str(scratch)]
        points = sum(({site.dir: site.dir} | mounts).items(), ())
        # The process gets the agent's log, in which it then searches for defects.
        log_path = self._log_pattern.replace("%N", "proconsul")
        self.process = host.start(
            "systemd", *command, site.root, site.image, *points, log_path=log_path
        )
        self.process.on_log = self._check_ends

    def _write_units(self, units: pathlib.Path) -> None:
        files = {name + ".target": "[Unit]\nDefaultDependencies=no\n" for name in TARGETS.split()}
        files["service.d/log.conf"] = "[Service]\nStandardOutput=append:%s\n" % self._log_pattern
        files["proconsul.service.d/ends.conf"] = RECORD_ENDS
        files["proconsul.service.d/asan.conf"] = NO_LEAK_CHECK
        files["proconsul-fence@.service.d/asan.conf"] = NO_LEAK_CHECK
        for name, text in files.items():
            (units / name).parent.mkdir(parents=True, exist_ok=True)
            (units / name).write_text(text)
        for name in SERVICES.split():
            with contextlib.suppress(FileNotFoundError):  # Only the deep tests need some of them.
                shutil.copy(self.host.site.root / ("lib/systemd/system/%s.service" % name), units)

    def has_booted(self) -> bool:
        assert self.process.alive(), "systemd did not boot"
        self.pid = child(child(self.process.pid))
        name = pathlib.Path("/proc/%d/comm" % self.pid).read_text()
        return name == "systemd\n" and self.host.path("/run/systemd/private").exists()

    def _check_ends(self, log: str) -> None:
        """The agent may end only if a command stops it, and then with the documented status 1."""
        LOGS.paths.update(glob.glob(self._log_pattern.replace("%N", "*")))
        for pid, end in re.findall(r"---- stopping process (\d+)|---- ended: (.*)", log):
            statuses = self._allowed + (1,) if self._stopping else self._allowed
            accepted = tuple("exited %d " % status for status in statuses)
            if self._allowed:
                # systemd keeps starting an agent that fails, so a command can stop it before it
                # handles signals.
                accepted += ("killed TERM ",)
            if not pid and not end.startswith(accepted):
                when = "after SIGTERM" if self._stopping else "by itself"
                FAILURES.append("proconsul on %s has ended %s: %s" % (self.host.name, when, end))
            self._stopping = bool(pid)

    @contextlib.contextmanager
    def agent_may_exit(self, status: int) -> Iterator[None]:
        """Announces that the agent may end by itself with this status during the block."""
        self.process.check()
        self._allowed = (status,)
        try:
            yield
        finally:
            self.process.check()
            self._allowed = ()

    def power_off(self) -> None:
        if self.pid and self.process.alive():
            # The wrappers must survive to remove the control group. The status with which they
            # report this signal depends on the version of unshare.
            self.process.expect_exit(1, 128 + signal.SIGKILL)
            os.kill(self.pid, signal.SIGKILL)
            self.process.wait()
