"""Installs and starts a new member of a Patroni cluster that the site configures.

Debian's units start only if /etc/patroni/config.yml, or NAME.yml for patroni@NAME, exists. That
link is therefore made together with the first start. Without it, not even a reboot starts the
member before the checks. With it, a Patroni that does not run has been stopped, and stays so."""
import glob
import hashlib
import json
import os
import re
import socket
import time
from typing import Any, Dict, Optional

from ansible.module_utils import proconsul, proconsul_detached, proconsul_dynamic
from ansible.module_utils import proconsul_package
from ansible.module_utils.proconsul import Failure, NotReady
from ansible.module_utils.proconsul_dynamic import Keys, parsed
from ansible.module_utils.proconsul_patroni import Member, debian_path
from ansible.module_utils.proconsul_path import read
from ansible.module_utils.proconsul_system import System

Entries = Dict[str, Dict[str, Any]]
BIN_DIR = "/usr/lib/postgresql/%s/bin"
DEBIAN_VERSIONS = {"bookworm": "15", "trixie": "17"}  # for a host whose apt has no lists yet
NO_MAIN_CLUSTER = "/etc/postgresql-common/createcluster.d/proconsul.conf"
ROLES_RECORD = "site-roles"  # a key with the checksums of the parts of create.sql that have run


def client_package() -> str:
    return "postgresql" if proconsul_package.is_rhel() else "postgresql-client"


def version_in(text: str) -> str:
    """Returns the major version in the first of Debian's paths that `text` has, or ""."""
    found = re.search(BIN_DIR % r"(\d+)", text)
    return found[1] if found else ""


def hosts_version(module: Any) -> str:
    """Returns the newest PostgreSQL that the host has, or else the one that apt would install."""
    installed = [version_in(path) for path in glob.glob(BIN_DIR % "[1-9][0-9]" + "/postgres")]
    if installed:
        return max(installed)
    offer = proconsul_package.of_host(module).query("apt-cache", "show", "postgresql")
    versions = re.findall(r"(?m)^Version: (\d+)", offer)
    release = re.findall(r"(?m)^VERSION_CODENAME=(\w+)", read("/etc/os-release") or "")
    return str(versions[0]) if versions else DEBIAN_VERSIONS.get("".join(release), "")


def port_user(port: int) -> str:
    """Returns what has this port, or will take it at the next boot, or ""."""
    for path in sorted(glob.glob("/etc/postgresql/*/*/postgresql.conf")):
        if (["5432"] + re.findall(r"(?m)^\s*port\s*=\s*'?(\d+)", read(path) or ""))[-1] == str(
            port
        ):
            return "The PostgreSQL cluster in " + os.path.dirname(path)
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("", port))
        except OSError:
            return "Another program"
    return ""


def leader_in(entries: Entries) -> Optional[Dict[str, Any]]:
    """Returns the `name` and `role` of the member that leads a complete cluster, or None."""
    if not entries.get("initialize", {}).get("Value") or not entries.get("leader", {}).get(
        "Session"
    ):
        return None
    name = entries["leader"]["Value"]
    report = parsed(entries, "members/" + name) or {}
    if report.get("state") != "running" or report.get("role") == "replica":
        return None
    return {"name": name, "role": report.get("role")}


class ClusterMember:
    """`facts` come from the action plugin. The methods raise Failure, NotReady or OSError."""

    def __init__(self, system: System, facts: Dict[str, Any]) -> None:
        self.system, self.module, self.facts = system, system.module, facts
        self.scope = facts["scope"]
        self.files = Member(self.module.params, self.scope)
        self.unit, self.link = self.files.unit, debian_path(self.files.unit)
        self.secrets = self.module.params["secrets"].get(self.scope, {})
        self.keys = Keys(self.module, facts["prefix"], self.secrets.get("token"))

    def is_new(self) -> bool:
        if proconsul_package.is_rhel() or not self.link or os.path.lexists(self.link):
            return False
        return not self.system.is_active(self.unit)

    def is_empty(self) -> bool:
        return not os.path.exists(self.facts["data_dir"]) or not os.listdir(self.facts["data_dir"])

    def scan(self) -> Dict[str, Any]:
        foreign, new = self.files.is_foreign(self.system), self.is_new()
        user = port_user(self.facts["port"]) if new and not foreign else ""
        if user:
            raise Failure(
                "%s has the port %d, which %s needs. Nothing was changed. Give %s another port in "
                "description.hcl, or free that one."
                % (user, self.facts["port"], self.scope, self.scope)
            )
        text = read(self.files.whole) or ""
        installed = re.search(r"(?m)^  dcs:\n(?:   .*\n)*", text)
        return {
            "unit": self.unit,
            "foreign": foreign,
            "new": new,
            "empty": self.is_empty(),
            "running": self.system.is_active(self.unit),
            "version": "" if foreign else hosts_version(self.module) if new else version_in(text),
            "installed": installed[0] if installed else "",
        }

    def install_packages(self) -> None:
        packages = ["patroni", "python3-consul"]
        if version_in(self.facts["bin_dir"]):
            packages.append("postgresql-" + version_in(self.facts["bin_dir"]))
        # The package would otherwise create a cluster, which takes the port 5432.
        self.system.write(NO_MAIN_CLUSTER, "create_main_cluster = false\n")
        self.system.install(*packages)

    # --- the first start ---

    def start(self, purpose: str) -> None:
        def link_and_start() -> None:
            self.system.run("systemctl", "enable", self.unit)
            self.system.link(self.link, self.files.directory)
            self.system.run("systemctl", "start", self.unit)

        if self.system.record("started: %s, %s" % (self.unit, purpose)):
            proconsul_detached.run_detached(link_and_start)

    def refuse(self, reason: str) -> Failure:
        return Failure(
            "Patroni was not started for %s, because %s. If you are sure that this member must "
            "start, run `ln -s %s %s && systemctl enable --now %s` on this host."
            % (self.scope, reason, self.files.directory, self.link, self.unit)
        )

    def read_keys(self) -> Entries:
        if self.module.check_mode and not proconsul.is_running(self.module):
            return {}
        return proconsul.wait(self.module, lambda _: self.keys.read())

    def create_cluster(self) -> None:
        """Starts the first member, unless the cluster exists."""
        if not self.is_new() or not self.is_empty():
            return
        entries = self.read_keys()
        if "initialize" in entries and "leader" not in entries:
            raise self.refuse("the cluster exists without a leader, and its members are empty")
        if "leader" not in entries:
            self.start("which creates the cluster " + self.scope)
            self.facts["new"] = False

    def wait_for_leader(self) -> Dict[str, Any]:
        def check(_: Any) -> Dict[str, Any]:
            leader = leader_in(self.keys.read())
            if not leader:
                raise NotReady(
                    "%s has no leader. Run `proconsul status`, and see `journalctl -u %s` on its "
                    "hosts" % (self.scope, self.unit)
                )
            return leader

        return proconsul.wait(self.module, check)

    def start_under_leader(self) -> None:
        if not self.is_empty():
            raise self.refuse("%s already has data" % self.facts["data_dir"])
        if not self.facts["expects_leader"] and not leader_in(self.read_keys()):
            raise self.refuse("the cluster has no leader, and %s" % self.facts["obstacle"])
        try:
            if not self.module.check_mode:
                self.wait_for_leader()
        except NotReady as error:
            raise self.refuse(str(error))
        self.start("which joins " + self.scope)

    # --- a running member ---

    def psql(self, script: str) -> str:
        """The terse errors quote no line of the script, which has the roles' secrets."""
        return self.system.run(
            *("runuser", "-u", "postgres", "--", os.path.join(self.facts["bin_dir"], "psql")),
            *("-XAtq", "-v", "VERBOSITY=terse", "-v", "ON_ERROR_STOP=on", "-h", "/run/postgresql"),
            *("-p", str(self.facts["port"]), "-U", self.facts["superuser"], "postgres"),
            data=script,
            cwd="/",
            environ_update={"PGPASSWORD": self.secrets["password"]},
        )

    def create_roles(self) -> None:
        """Runs each version of a database's part of the script once, so that a database that was
        dropped stays so. Blank lines separate these parts, and the first one is a guard."""
        guard, *parts = self.secrets["roles"].split("\n\n")
        sums = {hashlib.sha256(part.strip().encode()).hexdigest(): part for part in parts}
        done = self.read_keys().get(ROLES_RECORD, {}).get("Value", "").split()
        due = [part for checksum, part in sums.items() if checksum not in done]
        if due and self.system.record("ran: roles/%s/create.sql" % self.scope):
            self.psql("\n".join([guard, *due, ""]))
            record = {ROLES_RECORD: " ".join(sums)}
            proconsul.wait(self.module, lambda _: self.keys.write(record, self.keys.read()))

    def name_pending_restart(self) -> None:
        def check_applied(_: Any) -> None:
            """Patroni saves this file after PostgreSQL has read the settings."""
            text = read(os.path.realpath(self.facts["data_dir"]) + "/patroni.dynamic.json")
            config = self.keys.read().get("config", {}).get("Value")
            if (
                text
                and config
                and json.loads(text, parse_int=str) != json.loads(config, parse_int=str)
            ):
                raise NotReady("Patroni has not applied the dynamic configuration of " + self.scope)

        # Nothing shows when Patroni has read its file again, which it does in its next cycle.
        cycles_s = 2 * int(self.facts["dynamic"].get("loop_wait", 10))
        time.sleep(
            min(cycles_s, max(0, os.stat(self.files.whole).st_mtime + cycles_s - time.time()))
        )
        try:
            proconsul.wait(self.module, check_applied)
            names = self.psql("SELECT name FROM pg_settings WHERE pending_restart").split()
        except (Failure, NotReady, ValueError) as error:
            self.module.warn(
                "Cannot tell whether %s needs a restart: %s" % (self.facts["name"], error)
            )
            return
        if names:
            self.module.warn(
                "PostgreSQL on %s needs a restart for %s. It ends the clients' sessions, so "
                "check that they can reconnect. Then run `patronictl -c %s restart %s %s` there."
                % (self.facts["host"], ", ".join(names), self.link, self.scope, self.facts["name"])
            )

    def join(self) -> Dict[str, Any]:
        """Starts a new member, and does a leader's work. Returns {} unless Patroni runs."""
        if self.facts["new"] and self.is_new():
            self.start_under_leader()
        elif not self.facts["founds"] and not self.system.is_active(self.unit):
            self.module.warn(
                "%s does not run on %s, and stays stopped. `systemctl start %s` starts it."
                % (self.unit, self.facts["host"], self.unit)
            )
            return {}
        if self.module.check_mode and not leader_in(self.read_keys()):
            return {}
        leader = self.wait_for_leader()
        writable = leader["role"] != "standby_leader"
        if self.facts["founds"]:
            facts = {**self.facts, "installed": {"dcs": self.facts["dynamic"]}}
            proconsul_dynamic.update(self.system, self.keys, facts)
        if writable and leader["name"] == self.facts["name"]:
            self.create_roles()
        if self.facts["running"] and not self.facts["empty"]:
            self.name_pending_restart()
        return {"writable": writable}
