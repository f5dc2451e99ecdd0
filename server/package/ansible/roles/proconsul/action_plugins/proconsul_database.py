"""Runs one `step` of the module proconsul_database, with what a host must know of its clusters.

This half reads the generated files in `directory`, and combines what the hosts have reported in
the variables proconsul_members (the step `scan`) and proconsul_started (the step `start`). The
hosts see only their own secrets."""
import os
import pathlib
import re
import shlex
from typing import Any, Dict, List, Optional, Tuple

import yaml
from ansible.plugins.action import ActionBase

Member = Dict[str, Any]
# The tokens and passwords, by the scope or by the command that needs them.
Secrets = Dict[str, Any]
QUERY = "SELECT inet_server_addr()"


def read(path: pathlib.Path) -> str:
    return path.read_text("utf-8") if path.exists() else ""


def describe(host: str, settings: Dict[str, Any]) -> Member:
    """Returns the public part of a config-SCOPE.yml. Each Citus group counts as a cluster."""
    postgresql = settings["postgresql"]
    parts = [settings["namespace"].strip("/"), settings["scope"]]
    if "citus" in settings:
        parts.append(str(settings["citus"].get("group")))
    return {
        "host": host,
        "scope": settings["scope"],
        "name": settings["name"],
        "prefix": "/".join(filter(None, parts)) + "/",
        "address": postgresql["connect_address"].rpartition(":")[0].strip("[]"),
        "port": int(postgresql["listen"].rpartition(":")[2]),
        "data_dir": postgresql["data_dir"],
        "bin_dir": postgresql.get("bin_dir", ""),
        "superuser": postgresql["authentication"]["superuser"]["username"],
        "may_lead": not settings.get("tags", {}).get("nofailover"),
        "fenced": "proconsul fence hook" in postgresql.get("pre_promote", ""),
        "dynamic": settings["bootstrap"]["dcs"],
    }


def obstacle_to_creation(members: List[Member]) -> str:
    """Returns why a cluster with these members must not be created, or ""."""
    for member in members:
        if "new" not in member:
            return "%s is not part of this run" % member["host"]
        if not member["empty"]:
            return "%s has data in %s" % (member["host"], member["data_dir"])
        if not member["new"]:
            return "Patroni has been started on %s before" % member["host"]
    return ""


def with_duties(member: Member, members: List[Member]) -> Member:
    """Adds what `member` has to do for its cluster. `members` have the order in which Ansible
    reaches the hosts, so those that wait for the founder cannot keep it from its turn."""
    present = [one for one in members if "new" in one]
    founders = [one for one in present if one["may_lead"]] or present
    obstacle = obstacle_to_creation(members)
    # Only the file of a member that has run shows what the cluster has been given.
    editors = [one for one in present if not one["new"]] or present
    return {
        **member,
        "obstacle": obstacle,
        "founds": not obstacle and member is founders[0],
        "expects_leader": not obstacle or any(one["running"] for one in present),
        "edits": member is editors[0],
        "installed": None if member["new"] else yaml.safe_load(member["installed"]),
    }


class Site:
    """The members of all clusters that have configure_patroni, with their hosts' reports."""

    def __init__(self, directory: str, variables: Dict[str, Any]) -> None:
        self.directory, self.variables = pathlib.Path(directory), variables
        self.hosts = list(variables["ansible_play_batch"])
        self.settings = {}
        for path in sorted(self.directory.glob("hosts/*/config-*.yml")):
            settings = yaml.safe_load(read(path))
            self.settings[path.parent.name, settings["scope"]] = settings
        members = [describe(host, settings) for (host, _), settings in self.settings.items()]
        for member in members:
            member.update(self.report(member["host"], "proconsul_members", member["scope"]))
        foreign = {member["scope"] for member in members if member.get("foreign")}
        self.members = [member for member in members if member["scope"] not in foreign]
        self.members.sort(key=lambda member: (self.hosts + [member["host"]]).index(member["host"]))

    def report(self, host: str, variable: str, scope: str) -> Dict[str, Any]:
        if host not in self.hosts:
            return {}
        return dict(self.variables["hostvars"][host].get(variable, {}).get("by", {}).get(scope, {}))

    def having(self, key: str, value: str) -> List[Member]:
        return [member for member in self.members if member[key] == value]

    def work_of(self, host: str) -> Tuple[List[Member], Secrets]:
        """Returns the host's members with their duties. One that the scan has missed has none."""
        members, secrets = [], {}
        for member in self.having("host", host):
            scope, settings = member["scope"], self.settings[host, member["scope"]]
            if "new" in member:
                members.append(with_duties(member, self.having("prefix", member["prefix"])))
                secrets[scope] = {
                    "token": settings["consul"]["token"],
                    "password": settings["postgresql"]["authentication"]["superuser"]["password"],
                    "roles": read(self.directory / "roles" / scope / "create.sql"),
                }
        return members, secrets

    def running(self) -> List[Member]:
        """Returns the members whose Patroni runs after the step `start`."""
        members = [
            {**member, **self.report(member["host"], "proconsul_started", member["scope"])}
            for member in self.members
        ]
        return [member for member in members if "writable" in member]

    def pooled_login(self, host: str, scope: str) -> Optional[Tuple[str, pathlib.Path]]:
        """Returns psql's options and the password file for a role that the host's PgBouncer has."""
        settings = read(self.directory / "hosts" / host / "pgbouncer.ini")
        port = ["6432", *re.findall(r"(?m)^\s*listen_port\s*=\s*(\d+)", settings)][-1]
        for path in sorted(self.directory.glob("roles/%s/*.password" % scope)):
            # Clusters on other hosts can have a role of the same name.
            users = read(self.directory / "hosts" / host / "pgbouncer-users.txt")
            entry = re.search(r'(?m)^"%s" "(.*)"$' % re.escape(path.stem), users)
            if entry and entry[1] in read(path.with_name("create.sql")):
                return "-h 127.0.0.1 -p %s -U %s -d %s" % (port, path.stem, path.stem), path
        return None

    def logins_of(self, host: str, pooling: List[str]) -> List[Tuple[str, pathlib.Path]]:
        """Each of the hosts `pooling` logs in to its clusters. A member does so for the others."""
        writable = [member for member in self.running() if member["writable"]]
        logins = []
        for scope in sorted({member["scope"] for member in writable}):
            pooled = {name: self.pooled_login(name, scope) for name in pooling}
            first = next(member for member in writable if member["scope"] == scope)
            if not any(pooled.values()) and host == first["host"]:
                addresses = ",".join(
                    one["address"] for one in self.having("prefix", first["prefix"])
                )
                options = "-h %s -p %d -U %s" % (addresses, first["port"], first["superuser"])
                options += ' -d "dbname=postgres target_session_attrs=read-write"'
                pooled[host] = options, self.directory / ("postgres-%s.password" % scope)
            logins += filter(None, [pooled.get(host)])
        return logins


class ActionModule(ActionBase):
    def run(self, tmp: Any = None, task_vars: Any = None) -> Dict[str, Any]:
        super().run(tmp, task_vars)
        arguments = dict(self._task.args)
        site, host = Site(arguments.pop("directory"), task_vars), task_vars["inventory_hostname"]

        def on_host(**more: Any) -> Dict[str, Any]:
            return self._execute_module(
                "proconsul_database", {**arguments, **more}, None, task_vars
            )

        if arguments["step"] == "status":
            return on_host(members=site.running())
        if arguments["step"] == "login":
            pooling = [name for name in site.hosts if self.has_pool(name, task_vars)]
            return self.log_in(site.logins_of(host, pooling), on_host, task_vars)
        if not site.having("host", host):
            return {"skipped": True}
        if arguments["step"] != "scan":
            members, secrets = site.work_of(host)
            return on_host(members=members, secrets=secrets)
        result = on_host(members=site.having("host", host))
        # A host that is left out may have another version.
        result["versions"] = [
            "%s=%s" % (scope, report["version"])
            for scope, report in result.get("by", {}).items()
            if report["version"]
            and {one["host"] for one in site.having("scope", scope)} <= set(site.hosts)
        ]
        return result

    def has_pool(self, host: str, variables: Dict[str, Any]) -> bool:
        return bool(variables["hostvars"][host].get("proconsul_applications", {}).get("pooling"))

    def log_in(self, logins: List[Any], on_host: Any, variables: Dict[str, Any]) -> Dict[str, Any]:
        """Runs the very commands that it prints, except for their part `ssh`."""
        target = variables.get("ansible_host", variables["inventory_hostname"])
        if self._get_remote_user():
            target = "%s@%s" % (self._get_remote_user(), target)
        scripts, lines = {}, ["Log in to the primary with:"]
        for options, path in logins:
            script = 'PGPASSWORD=$(cat) psql -X %s -Atc "%s"' % (options, QUERY)
            words = map(shlex.quote, (target, script, os.path.relpath(path)))
            if script not in scripts:  # The clusters of one alias have the same.
                lines.append("    ssh %s %s <%s" % tuple(words))
            scripts[script] = read(path).rstrip("\n")
        if not scripts:
            return {"skipped": True}
        return {**on_host(secrets=scripts), "summary": "\n".join(lines)}
