"""Tests the Debian packages in a minimal Debian root, and the systemd unit that they install."""
import os
import pathlib
import re
import shutil
import subprocess

import pytest

from cluster import BINARY, ROOT, Cluster, Server, wait_for

BARE = os.path.join(ROOT, "build", "bare")  # created by the CTest fixture bare_root
UNIT = pathlib.Path(ROOT, "server", "package", "proconsul.service")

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

apt-get remove -y proconsul
test ! -e /usr/bin/proconsul -a -d /var/lib/proconsul/raft -a -s /etc/proconsul.d/proconsul.hcl
apt-get purge -y proconsul
test -z "$(find /etc /usr /var -name '*proconsul*')"
"""


def output(*command):
    return subprocess.run(
        command, stdout=subprocess.PIPE, text=True, timeout=600, check=True
    ).stdout


@pytest.fixture(name="packages", scope="module")
def make_packages(tmp_path_factory):
    directory = tmp_path_factory.mktemp("packages")
    output(
        "cpack",
        "--config",
        os.path.join(os.path.dirname(os.path.abspath(BINARY)), "CPackConfig.cmake"),
        "-B",
        directory,
    )
    return list(directory.glob("*.deb"))


def test_the_release_build_is_hardened():
    if "CMAKE_BUILD_TYPE:STRING=Release" not in pathlib.Path(BINARY).with_name(
        "CMakeCache.txt"
    ).read_text(encoding="utf-8"):
        pytest.skip("because this is not a release build")
    text = output("readelf", "--wide", "--segments", "--dynamic", "--dyn-syms", BINARY)
    for pattern in (
        "FLAGS_1.*PIE",
        "GNU_RELRO",
        "BIND_NOW",
        "GNU_STACK.* RW ",
        "__stack_chk_fail",
        r"__\w+printf_chk@",
    ):
        assert re.search(pattern, text), pattern


def test_lintian_has_no_errors(packages):
    assert len(packages) == 2
    subprocess.run(
        ["lintian", "--allow-root", "--fail-on", "error", *packages], timeout=600, check=True
    )


def test_the_package_has_the_manual(packages):
    (package,) = (path for path in packages if path.name.startswith("proconsul_"))
    files = output("dpkg-deb", "--contents", package)
    for name in ("index.html", "search/search_index.json", "notices.txt"):
        assert re.search(r"(?m)^-rw-r--r-- .*/usr/share/doc/proconsul/html/%s$" % name, files)


def check_life_cycle(
    packages,
    tmp_path,
    download="apt-get install -y --download-only /tmp/proconsul_*.deb",
    script=LIFE,
):
    """Runs `script` in a minimal Debian system that has the packages in /tmp."""
    root = tmp_path / "root"
    try:
        output("cp", "-a", BARE, root)
        output("cp", *packages, root / "tmp")
        # The test itself runs without a network, so fetch its dependencies first.
        output(
            "sh",
            os.path.join(ROOT, "tests", "root.sh"),
            "run",
            root,
            "sh",
            "-ec",
            "apt-get update; " + download,
        )
        subprocess.run(
            [
                "unshare",
                "--net",
                "--pid",
                "--kill-child",
                "--mount-proc=%s/proc" % root,
                "sh",
                "-ec",
                'ip link set lo up; exec chroot "$0" sh -exc "$1"',
                root,
                script,
            ],
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"},
            timeout=600,
            check=True,
        )
    finally:
        shutil.rmtree(root, ignore_errors=True)


@pytest.mark.deep
def test_installed_used_upgraded_removed_and_purged(packages, tmp_path):
    check_life_cycle(packages, tmp_path)


def test_systemd_finds_the_unit_sound_and_hardened(tmp_path):
    unit = tmp_path / UNIT.name
    unit.write_text(UNIT.read_text().replace("=proconsul ", "=%s " % os.path.abspath(BINARY)))
    output(
        "systemd-analyze",
        "verify",
        "--man=no",
        unit,
        shutil.copy(UNIT.with_suffix(".socket"), tmp_path),
    )
    output("systemd-analyze", "security", "--offline=true", "--threshold=20", unit)


def system_calls(name):
    if not name.startswith("@"):
        return {name}
    return set().union(
        *map(
            system_calls,
            re.findall(r"^ +([@\w-]+)$", output("systemd-analyze", "syscall-filter", name), re.M),
        )
    )


def test_the_unit_allows_the_system_calls_of_a_server(tmp_path):
    class Traced(Server):
        def command(self, path):
            return ["strace", "-Dfqq", "-o", tmp_path / "trace"] + super().command(path)

    with Cluster(
        1,
        {
            "enable_local_script_checks": True,
            "check": {"name": "c", "args": ["true"], "interval": "1s"},
        },
        server_class=Traced,
    ) as cluster:
        server = cluster.servers[0]
        wait_for(
            "the script",
            lambda: server.get_json("/v1/agent/checks")["c"]["Status"] == "passing",
            60,
        )
        for command in ("kv put a b", "snapshot save s", "snapshot restore s", "reload"):
            assert server.cli(*command.split()).returncode == 0
        server.stop()
    used = set(re.findall(r"^\d+ +(\w+)\(", (tmp_path / "trace").read_text(), re.M))
    allowed, denied = map(
        system_calls, re.findall(r"^SystemCallFilter=~?(.*)", UNIT.read_text(), re.M)
    )
    assert "fdatasync" in used and used <= allowed - denied
