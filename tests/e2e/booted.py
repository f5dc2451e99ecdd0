"""Boots a real systemd. It runs as process 1 in its own namespaces, on a disposable overlay of this
system."""
import os
import pathlib
import shutil
import signal
import subprocess

from cluster import BINARY, wait_for

BUILD = os.path.dirname(os.path.abspath(BINARY))
ENV = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8", "container": "test"}
TARGETS = "basic multi-user network network-online shutdown sockets sysinit"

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

# Boots systemd without any of this system's units. $0 is the scratch directory. The directory $1 is
# copied into the new root. The other arguments are pairs of a directory and its mount point.
BOOT = r"""
cd "$0"
mount -t tmpfs tmpfs layers
mkdir layers/upper layers/work
mount -t overlay overlay -o lowerdir=/,upperdir=layers/upper,workdir=layers/work root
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
cp -r "$1/." root
shift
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
id consul >/dev/null 2>&1 || useradd --system --user-group consul
exec /lib/systemd/systemd --unit=multi-user.target --log-target=null
"""


def install_proconsul(files):
    subprocess.run(
        ["cmake", "--install", BUILD, "--strip", "--prefix", files / "usr"],
        stdout=subprocess.DEVNULL,
        check=True,
    )


def install_units(files, log, *services):
    """Adds empty targets and some of this system's services to `files`. Every service writes its
    output to the path `log`. Returns the directory of the units."""
    units = files / "usr/lib/systemd/system"
    (units / "service.d").mkdir(parents=True)
    (units / "service.d/log.conf").write_text("[Service]\nStandardOutput=append:%s\n" % log)
    for name in TARGETS.split():
        (units / (name + ".target")).write_text("[Unit]\nDefaultDependencies=no\n")
    for name in services:
        shutil.copy("/lib/systemd/system/%s.service" % name, units)
    return units


def child(pid):
    return int(pathlib.Path("/proc/%d/task/%d/children" % (pid, pid)).read_text().split()[0])


class Machine:
    """`files` is copied into the machine's root. `mounts` maps directories to their mount points.
    Without the name of a network namespace, the machine has no network."""

    def __init__(self, files, scratch, namespace=None, mounts=None):
        network = (
            ["nsenter", "--net=/run/netns/" + namespace] if namespace else ["unshare", "--net"]
        )
        confine = ["unshare", "--mount", "sh", "-ec", CONFINE, scratch]
        boot = ["sh", "-ec", BOOT, scratch, files, *sum((mounts or {}).items(), ())]
        self.outer = subprocess.Popen(network + confine + boot, env=ENV)
        self.pid = None
        wait_for("systemd", self.has_booted, 60)

    def has_booted(self):
        assert self.outer.poll() is None, "systemd did not boot"
        try:
            self.pid = child(child(self.outer.pid))
        except IndexError:
            return False
        return (
            pathlib.Path("/proc/%d/comm" % self.pid).read_text() == "systemd\n"
            and self.path("/run/systemd/private").exists()
        )

    def power_off(self):
        if self.outer.poll() is None:
            os.kill(self.pid, signal.SIGKILL)
            self.outer.wait(60)

    def path(self, path):
        return pathlib.Path("/proc/%d/root%s" % (self.pid, path))

    def shell(self, script):
        return ["nsenter", "--target", str(self.pid), "--all", "sh", "-ec", script]

    def run(self, script, check=True):
        result = subprocess.run(
            self.shell(script),
            env=ENV,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=300,
            check=False,
        )
        assert not check or result.returncode == 0, script + "\n" + result.stdout
        return result
