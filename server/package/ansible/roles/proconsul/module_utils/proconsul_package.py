"""Reads the state of Proconsul's package, which is an RPM on RHEL and its relatives and a Debian
package elsewhere. `copy` is the file that tasks/package.yml installs."""
import io
import os
import pathlib
import re
import tarfile


def is_rhel():
    return os.path.exists("/etc/redhat-release")


class Package:
    def __init__(self, module):
        self.module = module

    def query(self, *command):
        """Returns the output of a command, or "" if it fails or the host lacks it."""
        if not self.module.get_bin_path(command[0]):
            return ""
        status, output, _ = self.module.run_command(list(command), expand_user_and_vars=False)
        return output.strip() if status == 0 else ""

    def is_unedited(self, name, path):
        """Returns whether a file is as the package `name` has installed it."""
        if not self.installed_version(name):
            return False
        differences = self.module.run_command([self.tool, "--verify", name])[1]
        return not re.search(r"(?m)^..5.* %s$" % re.escape(path), differences)

    def installed_checksum(self):
        """Returns the SHA-256 of the copy if that version is installed, or else ""."""
        if not os.path.exists(self.copy):
            return ""
        version = self.installed_version()
        if not version or version != self.copy_version():
            return ""
        return self.module.sha256(self.copy)


class Deb(Package):
    suffix, description, copy = "deb", "a Debian package", "/var/cache/proconsul.deb"
    tool = "dpkg"

    def copy_version(self):
        """Returns "" if the copy is not such a package."""
        return self.query("dpkg-deb", "--field", self.copy, "Version")

    def installed_version(self, name="proconsul"):
        """Returns "" unless the package is completely installed."""
        fields = "--showformat=${db:Status-Status} ${Version}"
        status, _, version = self.query("dpkg-query", "--show", fields, name).partition(" ")
        return version if status == "installed" else ""

    def is_older(self, version, other):
        return self.module.run_command(["dpkg", "--compare-versions", version, "lt", other])[0] == 0

    def extract_program(self, directory):
        """Returns the path of the copy's program, which it puts below `directory`."""
        self.module.run_command(["dpkg-deb", "--extract", self.copy, directory], check_rc=True)
        return directory + "/usr/bin/proconsul"


class Rpm(Package):
    """Has the methods of Deb."""

    suffix, description, copy = "rpm", "an RPM", "/var/cache/proconsul.rpm"
    tool = "rpm"
    QUERY = ("rpm", "--query", "--queryformat=%{VERSION}-%{RELEASE}")

    def copy_version(self):
        return self.query(*self.QUERY, "--nomanifest", "--package", self.copy)

    def installed_version(self, name="proconsul"):
        return self.query(*self.QUERY, name)

    def is_older(self, version, other):
        numbers = [list(map(int, re.findall(r"\d+", text))) for text in (version, other)]
        return numbers[0] < numbers[1]

    def extract_program(self, directory):
        # A minimal installation has neither tar nor cpio.
        command = "rpm2archive - <" + self.copy
        archive = self.module.run_command(
            command, use_unsafe_shell=True, encoding=None, check_rc=True
        )[1]
        program = pathlib.Path(directory, "proconsul")
        with tarfile.open(fileobj=io.BytesIO(archive)) as files:
            program.write_bytes(files.extractfile("./usr/bin/proconsul").read())
        program.chmod(0o755)
        return str(program)


def of_host(module):
    return Rpm(module) if is_rhel() else Deb(module)
