"""Installs, uses and removes the packages in a minimal Debian system."""
import os
import pathlib
import shutil
import subprocess

from harness.process import run_program
from harness.sandbox import online
from harness.sources import ROOT

BARE = os.path.join(ROOT, "build", "bare")  # created by the CTest fixture bare_root
LIFE = r"""
apt-get install -y /tmp/proconsul_*.deb
test ! -e /usr/bin/consul
test "$(stat -c %U:%G:%a /var/lib/proconsul /etc/proconsul.d | xargs)" = \
    "consul:consul:700 root:consul:750"
apt-get install -y /tmp/proconsul-consul_*.deb
printf 'server = true\nbootstrap_expect = 1\nbind_addr = "127.0.0.1"\n' \
    >>/etc/proconsul.d/proconsul.hcl
start() {
    setpriv --reuid consul --regid consul --clear-groups \
        $(sed -n 's/^ExecStart=//p' /usr/lib/systemd/system/proconsul.service) &
    until proconsul kv put started yes; do kill -0 $!; sleep 0.2; done
}
stop() { kill $!; wait $! || test $? = 1; }
start
consul kv put kept value

# The name gives way to Consul's package.
mkdir -p /tmp/consul/DEBIAN /tmp/consul/usr/bin
echo theirs >/tmp/consul/usr/bin/consul
printf 'Package: consul\nVersion: 1\nArchitecture: all\nMaintainer: nobody\nDescription: none\n' \
    >/tmp/consul/DEBIAN/control
dpkg-deb -b /tmp/consul
apt-get install -y /tmp/consul.deb
grep theirs /usr/bin/consul

# An upgrade leaves the running agent, its configuration and its state alone.
dpkg-deb -R /tmp/proconsul_*.deb /tmp/next
sed -i 's/^Version: .*/&.1/' /tmp/next/DEBIAN/control
dpkg-deb -Znone -b /tmp/next
apt-get install -y /tmp/next.deb | grep 'A running agent goes on'
test "$(proconsul kv get kept)" = value
stop
start
test "$(proconsul kv get kept)" = value
stop

proconsul site create -dir /tmp/site -server db=10.0.0.1 -database db -scope shop \
    -data-dir /srv/data
apt-get remove -y proconsul
test ! -e /usr/bin/proconsul -a -d /var/lib/proconsul/raft -a -s /etc/proconsul.d/proconsul.hcl

# A purge also deletes the files of a generated site. It keeps the backups, and Patroni's settings.
cp -r /tmp/site/hosts/db/. /etc/proconsul.d
install -d -o consul /srv/data /srv/data-backups
runuser -u consul -- sh -c 'cd /srv; touch data/node-id data/keys data-backups/1.snap'
mkdir /etc/patroni /srv/patroni
ln -s /srv/patroni /etc/patroni/config.yml
install -o nobody -m 0600 /tmp/site/hosts/db/patroni-shop.yml /srv/patroni
apt-get purge -y proconsul | tee /tmp/output
grep 'The backups in /srv/data-backups are kept' /tmp/output
test -z "$(find /etc /usr /var -name '*proconsul*')"
test "$(find /srv/data* -type f)" = /srv/data-backups/1.snap
sed 's/"site:.*"/""/' /tmp/site/hosts/db/patroni-shop.yml | diff - /srv/patroni/patroni-shop.yml
test "$(stat -c %U:%a /srv/patroni/patroni-shop.yml)" = nobody:600
"""


def output(*command: str | os.PathLike[str]) -> str:
    return str(run_program(command, timeout=600, check=True).stdout)


def check_life_cycle(
    packages: list[pathlib.Path],
    tmp_path: pathlib.Path,
    download: str = "apt-get install -y --download-only /tmp/proconsul_*.deb",
    script: str = LIFE,
) -> None:
    """Runs `script` in a minimal Debian system that has the packages in /tmp."""
    root = str(tmp_path / "root")
    try:
        output("cp", "-a", BARE, root)
        output("cp", *packages, root + "/tmp")
        # The test itself runs without a network, so fetch its dependencies first.
        with online():
            output(
                "sh",
                ROOT + "/tests/tools/root.sh",
                "run",
                root,
                "sh",
                "-ec",
                "apt-get update; " + download,
            )
        command = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc=%s/proc" % root]
        command += ["sh", "-ec", 'ip link set lo up; exec chroot "$0" sh -exc "$1"', root, script]
        env = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
        run_program(command, env=env, stderr=subprocess.STDOUT, timeout=600, check=True)
    finally:
        shutil.rmtree(root, ignore_errors=True)
