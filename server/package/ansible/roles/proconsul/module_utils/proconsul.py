"""Gives the role's modules access to the agent on this host."""
import contextlib
import http.client
import json
import pathlib
import shutil
import time

from ansible.module_utils import proconsul_path

SERVICE, SOCKET = "proconsul.service", "proconsul.socket"
CONFIG_DIR = pathlib.Path("/etc/proconsul.d")
ROTATION_FILE = "key-rotation.hcl"
TIMED_OUT = 124  # the exit status of timeout(1)
RESPONSE_BYTES_MAX = 64 * 1024 * 1024


class Failure(Exception):
    """A step has failed. The message is for the operator."""


class NotReady(Exception):
    """The agent or the cluster is not in the required state. `status` is an HTTP status or None."""

    def __init__(self, reason, status=None):
        super().__init__(reason)
        self.status = status


def get(module, path, token=None, timeout_s=15):
    """Returns the decoded response of the agent, or raises NotReady. The default token is the
    module's."""
    headers = {"X-Consul-Token": token or module.params["token"]}
    try:
        connection = http.client.HTTPConnection("127.0.0.1", 8500, timeout_s)
        with contextlib.closing(connection):
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            body = response.read(RESPONSE_BYTES_MAX).decode()
        # The health report has status 429 if any server is unhealthy.
        if response.status not in (200, 429):
            raise NotReady("GET %s failed: %s" % (path, body), response.status)
        return json.loads(body)
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise NotReady("GET %s failed: %s" % (path, error)) from error


def wait(module, check, *arguments):
    """Returns check(module, *arguments). It is repeated, because an election or a failover can be
    in progress. Its last NotReady is raised at the module's timeout."""
    deadline = time.monotonic() + module.params["timeout"]
    while True:
        try:
            return check(module, *arguments)
        except NotReady:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.5)


def systemctl(module, *arguments, timeout_s=300):
    """Returns the command's output, or raises Failure."""
    command = ["systemctl", *arguments]
    status, output, errors = module.run_command(["timeout", str(timeout_s), *command])
    if status == TIMED_OUT:
        raise Failure("`%s` has not ended after %d s" % (" ".join(command), timeout_s))
    if status != 0:
        raise Failure("`%s` failed: %s" % (" ".join(command), errors.strip()))
    return output


def unit_state(module, unit):
    names = "ActiveState,UnitFileState,MainPID,StatusText"
    # The agent chooses StatusText, in which splitlines() would find further kinds of line breaks.
    lines = systemctl(module, "show", "--property", names, unit).split("\n")
    return dict(line.split("=", 1) for line in lines if line)


def running_pid(state):
    """Returns the process id in the service's `state`, or None. An agent that fails while it starts
    also has a process for a moment, which does not count."""
    if state["ActiveState"] in ("active", "reloading") and state["MainPID"] != "0":
        return state["MainPID"]
    return None


def is_running(module):
    return running_pid(unit_state(module, SERVICE)) is not None


def is_server(module):
    """Returns whether the host is a server, or is about to become one. On any other host, the
    module's token is the host's own, which may not read the state of Raft."""
    return "server.hcl" in module.params["files"] or (CONFIG_DIR / "server.hcl").exists()


def last_messages(module, since, until):
    """Returns the last lines in the journal of the agent's units between two Unix times."""
    if not shutil.which("journalctl"):
        return ""
    command = ["journalctl", "--quiet", "--output=cat", "--lines=15", "-u", SERVICE, "-u", SOCKET]
    return module.run_command([*command, "--since=@%.3f" % since, "--until=@%.3f" % until])[1]


def rotation_text(stage):
    return 'encrypt_rotation = "%s"\n' % stage


def read_file(name):
    """Returns the content of a configuration file, or None if it does not exist."""
    return proconsul_path.read(CONFIG_DIR / name)


def replace_file(path, text, owner, mode):
    """Replaces a file atomically, or deletes it if `text` is None."""
    if text is None:
        proconsul_path.remove(path)
    else:
        proconsul_path.write(path, text, owner, mode)
