#!/usr/bin/python
"""Validates a host's configuration, installs a new gossip key, and reports what else the agent
needs. `files` maps file names to their contents.

proconsul_agent installs the files, so the host has only files with which its agent has run. The
report depends only on the host's state, so a run completes the work of an interrupted one."""
import re

from ansible.module_utils import proconsul, proconsul_change, proconsul_program, proconsul_site
from ansible.module_utils import proconsul_detached
from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.proconsul import CONFIG_DIR, ROTATION_FILE, SERVICE, SOCKET, Failure
from ansible.module_utils.proconsul_change import UNAPPLIED

GOSSIP_KEY = re.compile(r'(?m)^encrypt\s*=\s*".*"')


def plan_gossip_key(files):
    """Returns the changes that put only the new gossip key into the present files. Other hosts come
    to depend on the key, so it is not part of any change that can be undone."""
    present = proconsul.read_file("site.hcl") or ""
    old, new = GOSSIP_KEY.search(present), GOSSIP_KEY.search(files["site.hcl"])
    if not old or not new or old[0] == new[0]:
        return {}
    # The stage comes first, because nothing else shows the change once site.hcl is replaced.
    return {
        ROTATION_FILE: proconsul.rotation_text("install"),
        "site.hcl": present.replace(old[0], new[0]),
    }


def validate_files(module):
    """Validates the new files in place, and makes the agent apply the present ones."""
    changes = proconsul_change.plan(module.params["files"])
    previous = proconsul_change.current(changes)
    # If the running program rejects the present files, neither is worth going back to.
    usable = proconsul_change.run_validate(module, proconsul_program.installed())[0] == 0
    if not usable:
        proconsul_program.use_newest()
    keep = False
    try:
        proconsul_change.write(changes)
        proconsul_change.validate(module)
        keep = not usable
    finally:
        if not keep:
            proconsul_change.write(previous)
            if usable and UNAPPLIED.exists():
                proconsul_change.reload(module)


def install(module, pid, outdated):
    if outdated:
        proconsul_program.hold_back(pid)
    proconsul_change.write(plan_gossip_key(module.params["files"]))
    if pid:
        validate_files(module)


def find_duties(module):
    """Returns whether the host leads the servers, and whether it runs a primary."""
    name, servers = module.params["name"], []
    try:
        if proconsul.is_server(module):
            servers = proconsul.get(module, "/v1/operator/raft/configuration")["Servers"]
        clusters = proconsul.get(module, "/v1/operator/patroni")
    except proconsul.NotReady:
        # The new files may be what repairs the site. The result only orders the changes, and a
        # host that may run a primary must not be the first.
        return False, True
    return (
        any(server["Leader"] and server["Node"] == name for server in servers),
        any(cluster.get("HolderNode") == name for cluster in clusters),
    )


def is_ready(module):
    try:
        proconsul_change.check_ready(module)
    except proconsul.NotReady:
        return False
    return True


def converge(module):
    """Returns the module's result."""
    name, files = module.params["name"], module.params["files"]
    if "site.hcl" not in files:
        raise Failure("hosts/%s/site.hcl is missing. Check proconsul_site_dir." % name)
    service, socket = (proconsul.unit_state(module, unit) for unit in (SERVICE, SOCKET))
    pid = proconsul.running_pid(service)
    outdated = bool(pid) and proconsul_program.is_outdated(pid)
    server = proconsul.is_server(module)
    changes = {**proconsul_change.plan(files), **plan_gossip_key(files)}
    changed = bool(changes) or outdated or UNAPPLIED.exists()
    withheld = False
    if changed and not module.check_mode:
        if pid:
            proconsul_site.check_host_token(module)
        proconsul_detached.run_detached(lambda: install(module, pid, outdated))
        withheld = bool(proconsul_change.plan(files))

    pending = withheld or UNAPPLIED.exists()
    current = not (outdated or pending) and socket["ActiveState"] == "active"
    needs_restart = bool(pid) and not current
    if pid and current and not service["UnitFileState"] == socket["UnitFileState"] == "enabled":
        changed = True
        if not module.check_mode:
            proconsul.systemctl(module, "enable", SOCKET, SERVICE)
    leader, primary = find_duties(module) if needs_restart else (False, False)
    rotating = ROTATION_FILE in changes or (CONFIG_DIR / ROTATION_FILE).exists()
    return {
        "changed": changed,
        "diff": {"prepared": "".join("changed: %s\n" % (CONFIG_DIR / file) for file in changes)},
        "name": name,
        "server": server,
        "leader": leader,
        "primary": primary,
        "rotating": rotating,
        "needs_start": not pid,
        # The previous program may not understand the new files, and is restarted anyway.
        "needs_reload": needs_restart and pending and not outdated,
        "needs_restart": needs_restart,
        "done": bool(pid) and current and not rotating and is_ready(module),
    }


def main():
    module = AnsibleModule(
        {
            "name": {"required": True},
            "files": {"required": True, "type": "dict", "no_log": True},
            "token": {"required": True, "no_log": True},
        },
        supports_check_mode=True,
    )
    try:
        if not module.check_mode:
            proconsul_detached.lock()
        module.exit_json(**converge(module))
    except (Failure, OSError) as error:
        module.fail_json(msg=str(error))


if __name__ == "__main__":
    main()
