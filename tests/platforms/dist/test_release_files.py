"""Tests the archives and packages that server/package/release.sh builds."""
import os
import re
import shutil
import subprocess
import tarfile

import pytest

from harness.sandbox import online
from harness.topics.browser import check_in_browser
from harness.topics.packages import check_life_cycle, output
from release_files import BUILD_ROOT, CPUS, DIST, NATIVE, archived, one_file

# The root has no RPM database, so a package stands in for the system's own, and another for PGDG's.
RPM_LIFE = r"""
cd /tmp
stand_in() {
    printf '%s\n' "Name: $1" 'Version: 1' 'Release: 1' 'Summary: none' 'License: none' \
        'BuildArch: noarch' "${2-}" %description %files >spec
    rpmbuild -bb -D '_rpmdir /tmp' spec
}
stand_in system 'Provides: /bin/sh /usr/sbin/groupadd /usr/sbin/useradd'
stand_in patroni-consul 'Requires: consul'
rpm -i noarch/system-*.rpm
rpm -i noarch/patroni-consul-*.rpm 2>&1 | grep 'consul is needed by patroni-consul'
rpm -i proconsul-[0-9]*.rpm noarch/patroni-consul-*.rpm
test ! -e /usr/bin/consul
test "$(stat -c %U:%G:%a /var/lib/proconsul /etc/proconsul.d | xargs)" = \
    "consul:consul:700 root:consul:750"
rpm -i proconsul-consul-*.rpm
rpm -V proconsul proconsul-consul

printf 'server = true\nbootstrap_expect = 1\nbind_addr = "127.0.0.1"\n' \
    >>/etc/proconsul.d/proconsul.hcl
setpriv --reuid consul --regid consul --clear-groups \
    $(sed -n 's/^ExecStart=//p' /usr/lib/systemd/system/proconsul.service) &
until consul kv put kept value; do kill -0 $!; sleep 0.2; done
rpm --reinstall proconsul-[0-9]*.rpm | grep 'A running agent keeps its version'
grep '^server = true' /etc/proconsul.d/proconsul.hcl
test "$(proconsul kv get kept)" = value
kill $!
wait $! || test $? = 1

rpm -e patroni-consul proconsul-consul proconsul
test ! -e /usr/bin/proconsul -a -d /var/lib/proconsul/raft \
    -a -s /etc/proconsul.d/proconsul.hcl.rpmsave
"""


def test_every_file_has_a_correct_checksum():
    checked = subprocess.check_output(
        ["sha256sum", "--check", "SHA256SUMS"], cwd=DIST, text=True, timeout=60
    )
    assert {*re.findall(r"(\S+): OK", checked), "SHA256SUMS"} == set(os.listdir(DIST))


@pytest.mark.parametrize("architecture, machine", [("amd64", "X86-64"), ("arm64", "AArch64")])
def test_all_formats_have_the_same_hardened_static_program_licenses_and_manual(
    architecture, machine, tmp_path
):
    deb = one_file("proconsul_*_%s.deb" % architecture)
    assert (
        output("dpkg-deb", "--field", deb, "Architecture", "Depends")
        == "Architecture: %s\nDepends: adduser\n" % architecture
    )
    output("dpkg-deb", "--extract", deb, tmp_path / "deb")
    with one_file("proconsul-[0-9]*.%s.rpm" % CPUS[architecture]).open("rb") as rpm:
        content = subprocess.check_output(
            ["chroot", BUILD_ROOT, "rpm2archive", "-"], stdin=rpm, timeout=60
        )
    subprocess.run(
        ["tar", "-xz", "--one-top-level=rpm"], input=content, cwd=tmp_path, timeout=60, check=True
    )
    for path in (
        "bin/proconsul",
        "share/doc/proconsul/copyright",
        "lib/systemd/system/proconsul.service",
    ):
        for kind in ("deb", "rpm"):
            assert (tmp_path / kind / "usr" / path).read_bytes() == archived(
                architecture, os.path.basename(path)
            )
    output("tar", "-xf", one_file("*-manual.tar.gz"), "-C", tmp_path)
    (manual,) = tmp_path.glob("*-manual")
    for kind in ("deb", "rpm"):
        output("diff", "-r", manual, tmp_path / kind / "usr/share/doc/proconsul/html")

    text = output(
        "readelf",
        "--wide",
        "--file-header",
        "--segments",
        "--dynamic",
        tmp_path / "deb/usr/bin/proconsul",
    )
    assert all(
        re.search(pattern, text)
        for pattern in (machine, "FLAGS_1.*PIE", "GNU_RELRO", "GNU_STACK.* RW ")
    )
    assert "INTERP" not in text and "NEEDED" not in text
    notices = archived(architecture, "copyright").decode()
    assert set(re.findall(r"(?m)^===== \S+, from (\S+)", notices)) >= {
        "c-ares",
        "glibc",
        "jansson",
        "libuv1",
        "lmdb",
        "msgpack-c",
        "nghttp2",
        "node-undici",
        "openssl",
        "zlib",
    }
    assert (
        "GNU LESSER GENERAL PUBLIC LICENSE" in notices
        and "TERMS AND CONDITIONS FOR USE, REPRODUCTION" in notices
    )


def test_the_manual_works_in_a_browser(tmp_path):
    """The release has Debian 13's version of the theme, whichever version this machine has."""
    output("tar", "-xf", one_file("*-manual.tar.gz"), "--strip-components=1", "-C", tmp_path)
    check_in_browser(tmp_path)


def test_the_debian_package_is_installed_used_upgraded_removed_and_purged(tmp_path):
    check_life_cycle(list(DIST.glob("*_%s.deb" % NATIVE)), tmp_path)


def test_the_rpm_provides_consul_and_is_installed_used_upgraded_and_removed(tmp_path):
    check_life_cycle(
        list(DIST.glob("*.%s.rpm" % CPUS[NATIVE])),
        tmp_path,
        "apt-get install -y --no-install-recommends rpm",
        RPM_LIFE,
    )


def test_the_published_sources_build_the_same_files_again(tmp_path):
    """The second build has another directory, other file times, a new Debian system and no compiler
    cache."""
    try:
        with tarfile.open(one_file("*-sources.tar")) as sources:
            assert any(re.search(r"/glibc_.*orig", name) for name in sources.getnames())
            (member,) = (
                member for member in sources if re.search(r"/proconsul-.*\.tar\.gz$", member.name)
            )
            subprocess.run(
                ["tar", "-xz", "--touch", "--strip-components=1"],
                input=sources.extractfile(member).read(),
                cwd=tmp_path,
                timeout=60,
                check=True,
            )
        with online():
            subprocess.run(
                ["nice", "sh", "server/package/release.sh", "files"],
                cwd=tmp_path,
                env={**os.environ, "CMAKE_C_COMPILER_LAUNCHER": ""},
                timeout=3600,
                check=True,
            )
        # BUILDINFO differs if Debian has updated a package between the two builds.
        for name in ("BUILDINFO", "SHA256SUMS"):
            assert (tmp_path / "files" / name).read_text() == (DIST / name).read_text()
    finally:
        shutil.rmtree(tmp_path / "build", ignore_errors=True)
