"""Locates the files that server/package/release.sh has built. tests/run.sh --dist runs that
script first."""
import pathlib
import platform
import shutil
import tarfile

from harness import ROOT

DIST = pathlib.Path(ROOT, "build", "dist")
BUILD_ROOT = pathlib.Path(ROOT, "build", "static")
CPUS = {"amd64": "x86_64", "arm64": "aarch64"}
NATIVE = next(name for name, cpu in CPUS.items() if cpu == platform.machine())


def one_file(pattern):
    (path,) = DIST.glob(pattern)
    return path


def archived(architecture, name):
    """Returns the content of a file in the .tar.gz archive of an architecture."""
    with tarfile.open(one_file("*-linux-%s.tar.gz" % architecture)) as archive:
        return archive.extractfile(
            next(member for member in archive if member.name.endswith("/" + name))
        ).read()


def install_program(architecture, root):
    """Puts the program into the directory `root`, and returns the command that runs it after
    chroot. The program of another architecture also gets an emulator, which is linked statically
    too."""
    program = root / "proconsul"
    program.write_bytes(archived(architecture, "proconsul"))
    program.chmod(0o755)
    if architecture == NATIVE:
        return ["/proconsul"]
    shutil.copy(BUILD_ROOT / "usr" / "bin" / ("qemu-" + CPUS[architecture]), root / "qemu")
    return ["/qemu", "/proconsul"]
