"""Changes the files, packages and units of other programs on this host."""
import os
import pathlib

from ansible.module_utils import proconsul_detached, proconsul_package, proconsul_path
from ansible.module_utils.proconsul import Failure
from ansible.module_utils.proconsul_path import read

# Has a file for each unit that has not yet applied its changed files. A run therefore completes
# the work of an interrupted one.
UNAPPLIED = pathlib.Path("/run/proconsul-unapplied")
# The first line of a complete configuration that the role has written.
MARK = "# Installed by the Ansible role proconsul, which replaces this file.\n"
# needrestart would restart the agents of all hosts at once.
INSTALL_ENVIRONMENT = {"DEBIAN_FRONTEND": "noninteractive", "NEEDRESTART_SUSPEND": "1"}
APT_OPTIONS = ["-o", "DPkg::Lock::Timeout=60", "-o", "DPkg::Options::=--force-confold"]


class System:
    """Records each change in `changes`. In check mode, the methods only record. They raise Failure
    or OSError."""

    def __init__(self, module):
        self.module = module
        self.changes = []

    def record(self, change):
        """Returns whether the caller may make the change."""
        self.changes.append(change)
        return not self.module.check_mode

    def result(self):
        """Returns the fields of a module's result that show the changes."""
        lines = "".join(change + "\n" for change in dict.fromkeys(self.changes))
        return {"changed": bool(self.changes), "diff": {"prepared": lines}}

    def run(self, *command, **options):
        """Runs a command that must succeed, and returns its output."""
        status, output, errors = self.module.run_command(list(command), **options)
        if status != 0:
            raise Failure("`%s` failed: %s" % (" ".join(command), (errors or output).strip()))
        return output

    # --- packages ---

    def apt_install(self, *arguments):
        """An installation that is killed would leave the packages half configured."""

        def attempt(*command):
            return self.module.run_command(list(command), environ_update=INSTALL_ENVIRONMENT)[0]

        def install():
            command = ["apt-get", "install", "-y", *APT_OPTIONS, *arguments]
            if attempt(*command) != 0:
                # The lists of a new host are missing or outdated.
                attempt("apt-get", "update")
                self.run(*command, environ_update=INSTALL_ENVIRONMENT)

        proconsul_detached.lock()
        proconsul_detached.run_detached(install)

    def install(self, *packages):
        """Installs the packages that are missing, and upgrades none. Returns whether any was."""
        host = proconsul_package.of_host(self.module)
        missing = [package for package in packages if not host.installed_version(package)]
        if missing and self.record("installed: " + " ".join(missing)):
            if proconsul_package.is_rhel():
                self.run("dnf", "install", "-y", *missing, environ_update=INSTALL_ENVIRONMENT)
            else:
                self.apt_install(*missing)
        return bool(missing)

    # --- files ---

    def write(self, path, text, unit=None, owner="root", mode=0o644):
        """Gives a file this content. `unit` is the one that must then apply it."""
        if read(path) == text or not self.record("changed: " + path):
            return
        if unit:
            UNAPPLIED.mkdir(exist_ok=True)
            (UNAPPLIED / unit).touch()
        try:
            proconsul_path.write(path, text, owner, mode)
        except KeyError:
            raise Failure("%s needs the user %s. Install its program first." % (path, owner))
        self.module.set_default_selinux_context(path, False)

    def link(self, path, target):
        """Makes `path` a symbolic link."""
        if self.record("changed: " + path):
            proconsul_path.link(path, target)
            self.module.set_default_selinux_context(path, False)

    def save(self, path):
        """Returns a function that gives a public file, or a link, its present state again."""
        if os.path.islink(path):
            target = os.readlink(path)
            return lambda: self.link(path, target)
        text = read(path)
        if text is not None:
            return lambda: self.write(path, text)
        return lambda: self.run("rm", "-f", path)

    # --- units ---

    def show(self, unit, name):
        """Returns a property of a unit, or "" if it has none."""
        for line in self.run("systemctl", "show", "--property", name, unit).splitlines():
            if line.startswith(name + "="):
                return line[len(name) + 1 :]
        return ""

    def is_active(self, unit):
        return self.show(unit, "ActiveState") in ("active", "reloading")

    def is_enabled(self, unit):
        return self.show(unit, "UnitFileState") == "enabled"

    def systemctl(self, verb, unit):
        if self.record("%s: %s" % (verb, unit)):
            self.run("systemctl", verb, unit)

    def is_unapplied(self, unit):
        return (UNAPPLIED / unit).exists()

    def apply(self, unit, verb, name=None):
        """Reloads or restarts a unit whose files have changed. A stopped unit stays stopped. `name`
        is what write() has got in place of the unit."""
        if not self.is_unapplied(name or unit):
            return
        if self.is_active(unit):
            self.systemctl(verb, unit)
        if not self.module.check_mode:
            (UNAPPLIED / (name or unit)).unlink()

    def start(self, unit):
        """Enables and starts a unit."""
        if not self.is_enabled(unit):
            self.systemctl("enable", unit)
        if not self.is_active(unit):
            self.systemctl("start", unit)
