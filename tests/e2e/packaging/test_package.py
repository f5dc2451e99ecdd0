"""Tests the Debian packages in a minimal Debian root, and the systemd unit that they install."""
import pathlib
import re
import shutil

import pytest

from harness import BINARY, ROOT, Site, wait_for
from harness.systemd import BUILD
from harness.topics.packages import check_life_cycle, output

UNIT = pathlib.Path(ROOT, "server", "package", "proconsul.service")


@pytest.fixture(name="packages", scope="module")
def make_packages(tmp_path_factory):
    directory = tmp_path_factory.mktemp("packages")
    # The release's packages use xz, which is slow. The tests in tests/platforms/dist cover those.
    compression = "CPACK_DEBIAN_COMPRESSION_TYPE=gzip"
    output("cpack", "--config", BUILD + "/CPackConfig.cmake", "-D", compression, "-B", directory)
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
    output("lintian", "--allow-root", "--fail-on", "error", *packages)


def test_the_package_has_the_manual(packages):
    (package,) = (path for path in packages if path.name.startswith("proconsul_"))
    files = output("dpkg-deb", "--contents", package)
    for name in ("index.html", "search/search_index.json", "notices.txt"):
        assert re.search(r"(?m)^-rw-r--r-- .*/usr/share/doc/proconsul/html/%s$" % name, files)


@pytest.mark.deep
def test_installed_used_upgraded_removed_and_purged(packages, tmp_path):
    check_life_cycle(packages, tmp_path)


def test_systemd_finds_the_unit_sound_and_hardened(tmp_path):
    unit = tmp_path / UNIT.name
    unit.write_text(UNIT.read_text().replace("=proconsul ", "=%s " % BINARY))
    shutil.copy(UNIT.with_suffix(".socket"), tmp_path)
    output("systemd-analyze", "verify", "--man=no", unit, unit.with_suffix(".socket"))
    output("systemd-analyze", "security", "--offline=true", "--threshold=20", unit)


def test_systemd_finds_the_fences_unit_sound_and_hardened(tmp_path):
    unit = tmp_path / "proconsul-fence@shop.service"
    text = UNIT.with_name("proconsul-fence@.service").read_text()
    unit.write_text(text.replace("=proconsul ", "=%s " % BINARY))
    output("systemd-analyze", "verify", "--man=no", unit)
    output("systemd-analyze", "security", "--offline=true", "--threshold=30", unit)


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
    check = {"name": "c", "args": ["true"], "interval": "1s"}
    cluster = Site(1, {"enable_local_script_checks": True, "check": check})
    cluster.servers[0].wrapper = ["strace", "-Dfqq", "-o", tmp_path / "trace"]
    with cluster:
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
