#!/usr/bin/python
"""Installs a host's configuration as a whole, reloads a running agent, and reports what else the
agent needs. `files` maps file names to their contents.

The report depends only on the host's state, so a run completes the work of an interrupted one."""
import os
import pathlib
import re
import shutil

from ansible.module_utils import proconsul
from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.proconsul import CONFIG_DIR, ROTATION_FILE, SERVICE, SOCKET

# This file exists while the agent has not applied its files. systemd deletes it at a restart.
UNAPPLIED = pathlib.Path("/run/proconsul/unapplied")
# These generated files are deleted if the site directory no longer has them.
OPTIONAL_FILES = ("server.hcl", "ca-key.pem", "user-[123]-*.hcl")


def gossip_key(text):
    return re.findall(r'(?m)^encrypt\s*=\s*"(.*)"', text or "")


def plan_changes(files):
    """Returns the new contents of the files that differ. None stands for a deletion."""
    wanted = {}
    old_key = gossip_key(proconsul.read_file("site.hcl"))
    # This file comes first, because nothing else shows the change once site.hcl is replaced.
    if old_key and old_key != gossip_key(files["site.hcl"]):
        wanted[ROTATION_FILE] = proconsul.rotation_text("install")
    for pattern in OPTIONAL_FILES:
        wanted.update({path.name: None for path in CONFIG_DIR.glob(pattern)})
    wanted.update(files)
    return {name: text for name, text in wanted.items() if text != proconsul.read_file(name)}


def install(module, changes):
    """Keeps the old files if the new ones are invalid. The files are validated in place, because
    they refer to each other by absolute paths."""
    if not shutil.which("proconsul"):
        module.fail_json(msg="Proconsul is not installed. Set proconsul_package.")
    previous = {name: proconsul.read_file(name) for name in changes}
    for name, text in changes.items():
        proconsul.write_file(name, text)
    runuser = module.get_bin_path("runuser", required=True)
    status, output, errors = module.run_command(
        [runuser, "-u", "consul", "--", "proconsul", "validate", str(CONFIG_DIR)]
    )
    if status != 0:
        for name, text in previous.items():
            proconsul.write_file(name, text)
        module.fail_json(msg="The new files are invalid, and were not kept: " + output + errors)


def find_duties(module):
    """Returns whether the host leads the servers, and whether it runs a primary."""
    name = module.params["name"]
    try:
        servers = proconsul.get(module, "/v1/operator/raft/configuration")["Servers"]
        clusters = proconsul.get(module, "/v1/operator/patroni")
    except proconsul.NotReady as error:
        if error.status == 403:
            module.fail_json(
                msg="The running servers reject monitoring.token. Check that the site directory "
                "belongs to this site. %s" % error
            )
        # The new files may be what repairs the site. The result only orders the restarts.
        return False, False
    return (
        any(server["Leader"] and server["Node"] == name for server in servers),
        any(cluster.get("HolderNode") == name for cluster in clusters),
    )


def main():
    module = AnsibleModule(
        {
            "name": {"required": True},
            "files": {"required": True, "type": "dict", "no_log": True},
            "token": {"required": True, "no_log": True},
        },
        supports_check_mode=True,
    )
    name, files = module.params["name"], module.params["files"]
    if "site.hcl" not in files:
        module.fail_json(msg="hosts/%s/site.hcl is missing. Check proconsul_site_dir." % name)
    service, socket = (proconsul.unit_state(module, unit) for unit in (SERVICE, SOCKET))
    running = service["MainPID"] != "0"
    outdated = running and os.readlink("/proc/%s/exe" % service["MainPID"]).endswith(" (deleted)")
    leader, primary = find_duties(module) if running else (False, False)
    server = "server.hcl" in files or (CONFIG_DIR / "server.hcl").exists()
    changes = plan_changes(files)

    if changes and not module.check_mode:
        if running:
            # The directory belongs to the agent's user, so root must not follow a link in it.
            os.close(os.open(UNAPPLIED, os.O_CREAT | os.O_NOFOLLOW, 0o600))
        install(module, changes)
    # The previous program may not understand the new files, and is restarted anyway.
    reloads = running and not outdated and UNAPPLIED.exists()
    if reloads and not module.check_mode:
        proconsul.systemctl(module, "reload", SERVICE)
        if proconsul.unit_state(module, SERVICE)["StatusText"] == "All settings are applied":
            UNAPPLIED.unlink()

    enabled = service["UnitFileState"] == socket["UnitFileState"] == "enabled"
    current = not outdated and not UNAPPLIED.exists() and socket["ActiveState"] == "active"
    module.exit_json(
        changed=bool(changes) or reloads,
        diff={"prepared": "".join("changed: %s\n" % (CONFIG_DIR / file) for file in changes)},
        name=name,
        server=server,
        leader=leader,
        primary=primary,
        outdated=outdated,
        rotating=ROTATION_FILE in changes or (CONFIG_DIR / ROTATION_FILE).exists(),
        needs_start=not running or not enabled,
        needs_restart=running and not current,
    )


if __name__ == "__main__":
    main()
