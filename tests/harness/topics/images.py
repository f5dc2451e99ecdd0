"""Builds the files for hosts that install the Debian package with apt, as the guides do."""
import fcntl
import hashlib
import pathlib
import re
import shutil
import subprocess

from harness.sandbox import online
from harness.sources import BINARY, ROOT, blocks
from harness.systemd import BUILD

PACKAGES = re.findall(r"apt-get install -y (.*)", "".join(blocks("how-to/deploy.md").values()))

# The hosts cannot reach a mirror, so apt's cache gets the packages that this system lacks.
SCRIPT = f"""
cpack --config {BUILD}/CPackConfig.cmake -D CPACK_DEBIAN_COMPRESSION_TYPE=none -B packages
mkdir -p opt etc/apt/apt.conf.d var/cache/apt/archives/partial
cp packages/proconsul_*.deb opt
rm -r packages
export APT_CONFIG=$PWD/etc/apt/apt.conf.d/zz-offline
echo 'Acquire::Retries 0; APT::Get::Upgrade false; APT::Install-Recommends false;
    Dir::Cache::pkgcache pkgcache.bin; Dir::Cache::srcpkgcache srcpkgcache.bin;
    #clear APT::Update::Post-Invoke; #clear DPkg::Post-Invoke;' >$APT_CONFIG
set -- -qy -o Dir::Cache=$PWD/var/cache/apt -o Debug::NoLocking=1 --download-only
set -- "$@" {" ".join(PACKAGES)}
apt-get install "$@" || {{ apt-get update -q; apt-get install "$@"; }}
rm -f var/cache/apt/*.bin
"""


def fingerprint() -> str:
    """Identifies the program and the packaging. The manual and the Ansible role are left out,
    because no test uses the image's copies of them."""
    digest = hashlib.sha256(SCRIPT.encode())
    for path in [pathlib.Path(BINARY), *sorted(pathlib.Path(ROOT, "server/package").iterdir())]:
        if path.is_file():
            digest.update(path.read_bytes())
    return digest.hexdigest()


def build_image() -> pathlib.Path:
    """Returns a directory for Site.image, which has the package in /opt. Later runs reuse the
    directory, so a test must not change it."""
    image, stamp = pathlib.Path(BUILD, "image"), pathlib.Path(BUILD, "image.sha256")
    # Several test files need the image, and may run at the same time.
    with stamp.open("a+", encoding="ascii") as guard:
        fcntl.flock(guard, fcntl.LOCK_EX)
        wanted = fingerprint()
        if stamp.read_text() != wanted:
            guard.truncate(0)
            shutil.rmtree(image, ignore_errors=True)
            image.mkdir()
            with online():
                subprocess.run(["sh", "-ec", SCRIPT], cwd=image, check=True, timeout=900)
            guard.write(wanted)
    return image
