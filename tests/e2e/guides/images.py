"""Builds the files for hosts that install the Debian package with apt, as the tutorial does."""
import pathlib
import re
import subprocess

from harness import ROOT, systemd


PAGE = pathlib.Path(ROOT, "docs/tutorial/patroni.md").read_text()
STEPS = PAGE[PAGE.index("\n## 1. ") : PAGE.index("\n## Try ")]


def build_image(tmp_path_factory):
    """The hosts cannot reach a mirror, so apt's cache gets the packages that this system lacks."""
    image, packages = tmp_path_factory.mktemp("image"), tmp_path_factory.mktemp("packages")
    names = " ".join(re.findall(r"\.deb ([a-z0-9 -]+)", "\n".join(re.findall("apt-get .*", STEPS))))
    script = f"""
        cpack --config {systemd.BUILD}/CPackConfig.cmake -B {packages}
        mkdir -p opt etc/apt/apt.conf.d var/cache/apt/archives/partial
        cp {packages}/proconsul_*.deb opt
        export APT_CONFIG=$PWD/etc/apt/apt.conf.d/zz-offline
        echo 'Acquire::Retries 0; APT::Get::Upgrade false; APT::Install-Recommends false;
            #clear APT::Update::Post-Invoke;' >$APT_CONFIG
        set -- -qy -o Dir::Cache=$PWD/var/cache/apt -o Debug::NoLocking=1 --download-only {names}
        apt-get install "$@" || {{ apt-get update -q; apt-get install "$@"; }}
    """
    subprocess.run(["sh", "-ec", script], cwd=image, check=True, timeout=600)
    return image
