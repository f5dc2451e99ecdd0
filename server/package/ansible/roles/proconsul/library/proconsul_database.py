#!/usr/bin/python
"""Runs one `step` for the Patroni clusters that the site configures. The action plugin of this name
supplies `members` and `secrets`. The result `by` has a report for each scope.

scan     reports on the host's members, and changes nothing
prepare  installs the packages of new members, and changes the dynamic configuration
start    starts new members, creates the roles, and names pending restarts
status   waits until the site is healthy, and has all `members`
login    runs each key of `secrets` as a script, with the value as its input"""
import time
from typing import Any, Dict

from ansible.module_utils import proconsul, proconsul_detached, proconsul_dynamic
from ansible.module_utils import proconsul_member
from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.proconsul import Failure, NotReady
from ansible.module_utils.proconsul_member import ClusterMember
from ansible.module_utils.proconsul_system import System

Result = Dict[str, Any]
STATUS_S_MIN = 5  # The status is wanted even if the members have used up the time.


def members_of(system: System) -> Any:
    return [ClusterMember(system, facts) for facts in system.module.params["members"]]


def scan(system: System) -> Result:
    return {"by": {member.scope: member.scan() for member in members_of(system)}}


def prepare(system: System) -> Result:
    for member in members_of(system):
        # In a dry run, a new host has no agent. A request could also start one that is stopped.
        if member.facts["edits"] and proconsul.is_running(system.module):
            proconsul_dynamic.update(system, member.keys, member.facts)
        if member.facts["new"]:
            member.install_packages()
    return {}


def start(system: System) -> Result:
    members = members_of(system)
    # Another host may be waiting for any of these clusters.
    for member in members:
        if member.facts["founds"]:
            member.create_cluster()
    return {"by": {member.scope: member.join() for member in members}}


def check_members(module: Any) -> None:
    """A new cluster has the status `ok` before its replicas run, and before it is fenced."""
    clusters = {one["LeaderKey"]: one for one in proconsul.get(module, "/v1/operator/patroni")}
    for facts in module.params["members"]:
        cluster = clusters.get(facts["prefix"] + "leader", {})
        running = [
            one["Name"]
            for one in cluster.get("Members", [])
            if one["State"] == "running" and one.get("Streaming", True)
        ]
        if facts["name"] not in running:
            raise NotReady(
                "%s does not yet run as a member of %s. See `journalctl -u %s` on %s"
                % (facts["name"], facts["scope"], facts["unit"], facts["host"])
            )
        if facts["fenced"] and cluster["Fence"].get("Needed"):
            raise NotReady("%s is not yet fenced" % facts["scope"])


def status(system: System) -> Result:
    module, problem = system.module, ""
    deadline = time.monotonic() + module.params["timeout"]
    try:
        proconsul.wait(module, check_members)
    except NotReady as error:
        problem = "%s.\n" % error
    timeout = "-timeout=%ds" % max(deadline - time.monotonic(), STATUS_S_MIN)
    command = ["proconsul", "status", "-wait", timeout, "-token-file=/dev/stdin"]
    code, output, errors = module.run_command(command, data=module.params["token"])
    if code != 0 or problem:
        raise Failure(
            "The hosts have their files, but the site is not healthy after %d s.\n%s%s%s"
            % (module.params["timeout"], problem, errors, output)
        )
    return {"summary": output.rstrip()}


def check_login(module: Any, script: str) -> None:
    code, _, errors = module.run_command(
        ["sh", "-c", script],
        data=module.params["secrets"][script],
        environ_update={"PGCONNECT_TIMEOUT": "10"},
    )
    if code != 0:
        raise NotReady(errors.strip())


def login(system: System) -> Result:
    # Debian's `psql` is only a wrapper, which PgBouncer's package brings along.
    if system.module.run_command(["sh", "-c", "psql --version"])[0] != 0:
        system.install(proconsul_member.client_package())
    for script in system.module.params["secrets"]:
        try:
            proconsul.wait(system.module, check_login, script)
        except NotReady as error:
            raise Failure(
                "`%s` fails on this host: %s\nSee the logs of PgBouncer and PostgreSQL."
                % (script, error)
            )
    return {}


STEPS = {step.__name__: step for step in (scan, prepare, start, status, login)}


class UnloggedModule(AnsibleModule):
    """Ansible writes a module's arguments to the host's syslog, and a dynamic configuration can
    have a password. With no_log, each of its values would be masked in the messages too."""

    def log(self, msg: Any, log_args: Any = None) -> None:
        pass


def main() -> None:
    module = UnloggedModule(
        {
            "step": {"required": True, "choices": list(STEPS)},
            "members": {"type": "list", "elements": "dict", "default": []},
            "secrets": {"type": "dict", "no_log": True, "default": {}},
            "patroni_dir": {},
            "patroni_unit": {},
            "patroni_instances": {"type": "list", "elements": "str"},
            "token": {"no_log": True},
            "timeout": {"type": "int"},
        },
        supports_check_mode=True,
    )
    system = System(module)
    try:
        if not module.check_mode:
            proconsul_detached.lock()
        result = STEPS[module.params["step"]](system)
    except (Failure, NotReady, OSError) as error:
        module.fail_json(msg=str(error), changed=bool(system.changes))
    module.exit_json(**system.result(), **result)


if __name__ == "__main__":
    main()
