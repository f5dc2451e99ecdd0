"""Runs Debian's Podman with a store, a network and processes of its own."""
import os
import pathlib
import shutil
import subprocess

from harness import sandbox
from harness.process import Process, run_program
from harness.sources import ROOT
from harness.waiting import wait_for

# These settings let Podman work without systemd, cgroups and CAP_SYS_RESOURCE.
CONFIG = """
[containers]
cgroups = "disabled"
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
network_config_dir = "/var/lib/containers/networks"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "crun"
"""

# Process 1 of the namespaces. $0 is Podman's directory.
INIT = """
ip link set lo up
mkdir -p /var/lib/containers
mount --bind "$0/store" /var/lib/containers
# resolv.conf can be a link into /run.
target=$(readlink -f /etc/resolv.conf) servers=$(cat /etc/resolv.conf)
mount -t tmpfs tmpfs /run
[ -e "$target" ] || echo "$servers" | install -D -m 644 /dev/stdin "$target"
mount -t tmpfs tmpfs /dev/shm
# crun refuses a system that mounts both versions of cgroups.
mountpoint -q /sys/fs/cgroup/unified && umount /sys/fs/cgroup/unified
touch "$0/ready"
while :; do sleep 3600; done
"""


class Podman:
    """A context manager. At its end, all containers are killed, and `directory` is deleted."""

    def __init__(self, directory: pathlib.Path) -> None:
        self.directory = directory
        (directory / "store").mkdir()
        (directory / "containers.conf").write_text(CONFIG)
        self.env = {
            **os.environ,
            "CONTAINERS_CONF": str(directory / "containers.conf"),
            "BUILDAH_ISOLATION": "chroot",
            "STORAGE_DRIVER": "overlay",
            "TMPDIR": str(directory),
        }
        command = ["unshare", "--mount", "--net", "--pid", "--kill-child", "--mount-proc"]
        command += ["sh", "-ec", INIT, str(directory)]
        self.process = Process("Podman's namespaces", command, str(directory / "init.log"))
        wait_for("Podman's namespaces", (directory / "ready").exists)
        self.init = pathlib.Path("/proc/{0}/task/{0}/children".format(self.process.pid)).read_text()

    def __enter__(self) -> "Podman":
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        wait_for("the containers to end", lambda: not os.path.exists("/proc/%d" % int(self.init)))
        shutil.rmtree(self.directory, ignore_errors=True)

    def attempt(self, script: str, online: bool = False) -> "subprocess.CompletedProcess[str]":
        """Runs a script at the top of the source tree. With `online`, it uses this machine's
        network, which a build needs. Containers must be started without it."""
        command = ["nsenter", "--target", self.init.strip(), "--mount", "--pid"]
        if not online:
            command.append("--net")
        command += ["env", "-C", ROOT, "sh", "-ec", script]
        with sandbox.online():
            return run_program(command, env=self.env, input="", timeout=1800)

    def run(self, script: str, online: bool = False) -> str:
        """Like attempt(), but the script must succeed. Returns its output."""
        done = self.attempt(script, online)
        assert done.returncode == 0, "%s\n%s%s" % (script, done.stdout[-3000:], done.stderr[-3000:])
        return done.stdout.strip()
