"""The steps that the modules share when they change the agent's files."""
import contextlib
import os
import pathlib
import time

from ansible.module_utils import proconsul, proconsul_path, proconsul_program, proconsul_socket
from ansible.module_utils.proconsul import CONFIG_DIR, SERVICE, Failure, NotReady

# This file exists while the agent has not applied its files. systemd deletes it at a restart.
UNAPPLIED = pathlib.Path("/run/proconsul/unapplied")
# These generated files are deleted if the site directory no longer has them.
OPTIONAL_FILES = (
    "server.hcl",
    "ca-key.pem",
    "database-ca.pem",
    "user-[123]-*.hcl",
    "coordinator.hcl",
    "replica-ports.hcl",
)


# --- files ---


def plan(files):
    """Returns the new contents of the files that differ. None stands for a deletion."""
    wanted = {}
    for pattern in OPTIONAL_FILES:
        wanted.update({path.name: None for path in CONFIG_DIR.glob(pattern)})
    wanted.update(files)
    return {name: text for name, text in wanted.items() if text != proconsul.read_file(name)}


def current(names):
    """Returns the argument with which write() undoes a change of these files."""
    return {name: proconsul.read_file(name) for name in names}


def write(changes):
    # A process that is killed can leave files that the agent has not read.
    if changes:
        # The directory exists only while the agent runs. It belongs to the agent's user, so root
        # must not open a link or a FIFO in it.
        with contextlib.suppress(FileNotFoundError, FileExistsError):
            os.close(os.open(UNAPPLIED, os.O_CREAT | os.O_EXCL, 0o600))
    for name, text in changes.items():
        proconsul.replace_file(CONFIG_DIR / name, text, "consul", 0o600)


def run_validate(module, program, *options):
    """Returns the status and the output. The files are validated in place, because they refer to
    each other by absolute paths."""
    command = ["runuser", "-u", "consul", "--", str(program), "validate", "-quiet", *options]
    status, output, errors = module.run_command([*command, str(CONFIG_DIR)])
    return status, (output + errors).strip()


def validate(module):
    """Returns the drop-in that the socket unit needs for the files. Raises Failure if the newest
    program cannot use them."""
    status, output = run_validate(module, proconsul_program.newest(), "-addresses")
    if status != 0:
        raise Failure("The new files are invalid, and were not kept: " + output)
    # Root has provided the site's files, and the local ones that only root can change.
    settings = list(module.params["files"].values())
    for path in CONFIG_DIR.iterdir():
        if path.suffix in (".hcl", ".json") and proconsul_path.is_roots(path.stat()):
            settings.append(proconsul.read_file(path.name))
    proconsul_socket.check_listing(output, "\n".join(settings))
    return proconsul_socket.drop_in_for(output)


# --- the agent ---


def reload(module):
    """Returns whether the agent has applied all settings."""
    since = time.time()
    try:
        proconsul.systemctl(module, "reload", SERVICE)
    except Failure as error:
        raise Failure("%s\n%s" % (error, proconsul.last_messages(module, since, time.time())))
    applied = proconsul.unit_state(module, SERVICE)["StatusText"] == "All settings are applied"
    if applied and UNAPPLIED.exists():
        UNAPPLIED.unlink()
    return applied


def check_ready(module):
    """The agent must reach the leader and be in the catalog. A server must be a healthy voter."""
    checks = proconsul.get(module, "/v1/health/node/%s?consistent" % module.params["name"])
    if ("serfHealth", "passing") not in [(check["CheckID"], check["Status"]) for check in checks]:
        raise NotReady("the catalog does not list it as alive")
    if (CONFIG_DIR / "server.hcl").exists():
        # The server that this one replaces can have the same name.
        node_id = proconsul.get(module, "/v1/agent/self")["Config"]["NodeID"]
        servers = proconsul.get(module, "/v1/operator/autopilot/health")["Servers"]
        if not any(one["Voter"] and one["Healthy"] and one["ID"] == node_id for one in servers):
            raise NotReady("it is not a healthy voter")
