"""Tests the README's commands for a build, and the checks that CMake makes before one."""
import os
import pathlib
import re

import pytest

from harness import ROOT, blocks, run_program


def test_cmake_requires_the_documented_library_versions(tmp_path):
    page = pathlib.Path(ROOT, "docs", "how-to", "install.md").read_text()
    minimums = re.findall(r"(?m)^\| \S+ \| `(\S+)`.* \| ([\d.]+) \|$", page)
    assert len(minimums) == 9

    def install(module, version):
        (tmp_path / (module + ".pc")).write_text(
            "Name: %s\nDescription: test\nVersion: %s\n" % (module, version)
        )

    for module, _ in minimums:
        install(module, "0.1")
    # Each run stops at the first library that has not been upgraded yet.
    for module, minimum in minimums:
        command = ["cmake", "-S", ROOT, "-B", tmp_path / "build", "-G", "Ninja"]
        command += ["-DPROCONSUL_TESTS=OFF", "-DCMAKE_BUILD_TYPE=None"]
        done = run_program(command, env={**os.environ, "PKG_CONFIG_PATH": str(tmp_path)})
        assert (
            done.returncode != 0
            and "%s %s or later" % (module.removeprefix("lib"), minimum) in done.stderr
        ), done.stderr
        install(module, minimum)


@pytest.mark.release
def test_the_readme_builds_the_program(tmp_path):
    script = blocks("../README.md")["build"].replace("build/plain", str(tmp_path))
    done = run_program(["nice", "sh", "-ec", script], cwd=ROOT, timeout=3000)
    assert done.returncode == 0, done
    assert "Proconsul" in run_program([tmp_path / "proconsul", "version"], check=True).stdout
