"""Tests the README's commands for a build, and the checks that CMake makes before one."""
import os
import pathlib
import re

import pytest

from harness import ROOT, blocks, run_program


def configure(directory, *options):
    """Runs CMake, whose pkg-config sees only the modules in `directory`. Returns a map from each
    library that it rejects to the required and the found version."""
    command = ["cmake", "-S", ROOT, "-B", directory / "build", "-G", "Ninja"]
    command += ["-DPROCONSUL_TESTS=OFF", "-DCMAKE_BUILD_TYPE=None", *options]
    done = run_program(command, env={**os.environ, "PKG_CONFIG_LIBDIR": str(directory)})
    unmet = re.findall(r"(?m)^ +(.+): needs \S+ (\S+) or later, found (\S+)$", done.stderr)
    assert (done.returncode != 0) == bool(unmet), done.stderr
    return {name: (minimum, found) for name, minimum, found in unmet}


@pytest.mark.parametrize("static, option", [("OFF", "-pie"), ("ON", "-static-pie")])
def test_the_program_is_a_pie_with_a_compiler_that_has_no_such_default(tmp_path, static, option):
    """RHEL's compiler is one. The last of the options for the kind of code or program applies."""
    compiler, build = tmp_path / "cc", tmp_path / "build"
    compiler.write_text('#!/bin/sh\nexec gcc -fno-pie -no-pie "$@"\n')
    compiler.chmod(0o755)
    options = ["-DPROCONSUL_TESTS=OFF", "-DPROCONSUL_STATIC=" + static, "-DCMAKE_BUILD_TYPE=None"]
    command = ["cmake", "-S", ROOT, "-B", build, "-G", "Ninja", *options]
    run_program([*command, "-DCMAKE_C_COMPILER=%s" % compiler], check=True)
    listing = run_program(["ninja", "-C", build, "-t", "commands", "proconsul"], check=True)
    *steps, link = listing.stdout.splitlines()
    compilations = [step for step in steps if " -c " in step]
    assert len(compilations) > 100
    for step in compilations:
        assert re.findall(r"(?i) (-f(?:no-)?pi[ce])\b", step) == ["-fPIE"], step
    assert re.findall(r" (-(?:no-|static-)?pie|-static)(?= )", link) == [option]


def test_cmake_lists_all_libraries_that_lack_the_documented_version(tmp_path):
    page = pathlib.Path(ROOT, "docs", "how-to", "install.md").read_text()
    libraries = re.findall(r"(?m)^\| (\S+) \| `(\S+)`.* \| ([\d.]+) \|$", page)
    assert len(libraries) == 9 and "glibc 2.34" in page

    def install(module, version):
        (tmp_path / (module + ".pc")).write_text(
            "Name: %s\nDescription: test\nVersion: %s\n" % (module, version)
        )

    # CMake must not find this machine's LMDB and llhttp without pkg-config either.
    hidden = ["-DCMAKE_FIND_ROOT_PATH=%s" % tmp_path, "-DCMAKE_FIND_ROOT_PATH_MODE_INCLUDE=ONLY"]
    assert configure(tmp_path, *hidden) == {name: (least, "none") for name, _, least in libraries}

    for _, module, _ in libraries:
        install(module, "0.1")
    (tmp_path / "features.h").write_text("#define __GLIBC__ 2\n#define __GLIBC_MINOR__ 28\n")
    expected = {name: (least, "0.1") for name, _, least in libraries}
    expected["The GNU C Library"] = ("2.34", "2.28")
    assert configure(tmp_path, "-DCMAKE_C_FLAGS=-I%s" % tmp_path) == expected

    for _, module, least in libraries:
        install(module, least)
    (tmp_path / "lmdb.pc").unlink()  # LMDB's own installation has no such file.
    assert not configure(tmp_path, "-DCMAKE_C_FLAGS=", "-DCMAKE_FIND_ROOT_PATH_MODE_INCLUDE=BOTH")


@pytest.mark.parametrize("version", ["1.0.0", "1.0.1"])
def test_cmake_refuses_an_untested_lmdb(tmp_path, version):
    (tmp_path / "lmdb.pc").write_text("Name: lmdb\nDescription: test\nVersion: %s\n" % version)
    command = ["cmake", "-S", ROOT, "-B", tmp_path / "build", "-DCMAKE_BUILD_TYPE=None"]
    done = run_program(command, env={**os.environ, "PKG_CONFIG_PATH": str(tmp_path)})
    assert done.returncode != 0
    assert "LMDB %s, but versions 1.0 and later are untested" % version in done.stderr


@pytest.mark.release
def test_the_readme_builds_the_program(tmp_path):
    script = blocks("../README.md")["build"].replace("build/plain", str(tmp_path))
    # The build yields to all other tests, so only CTest's limit for the whole run applies.
    done = run_program(["nice", "sh", "-ec", script], cwd=ROOT, timeout=None)
    assert done.returncode == 0, done
    assert "Proconsul" in run_program([tmp_path / "proconsul", "version"], check=True).stdout
