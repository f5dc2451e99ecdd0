"""Gives the role's modules access to the agent on this host."""
import contextlib
import http.client
import json
import os
import pathlib
import shutil
import tempfile

SERVICE, SOCKET = "proconsul.service", "proconsul.socket"
CONFIG_DIR = pathlib.Path("/etc/proconsul.d")
ROTATION_FILE = "key-rotation.hcl"


class NotReady(Exception):
    """The agent or the cluster is not in the required state. `status` is an HTTP status or None."""

    def __init__(self, reason, status=None):
        super().__init__(reason)
        self.status = status


def get(module, path):
    """Returns the decoded response of the agent, or raises NotReady."""
    try:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", 8500, 15)) as connection:
            connection.request("GET", path, headers={"X-Consul-Token": module.params["token"]})
            response = connection.getresponse()
            body = response.read().decode()
        # The health report has status 429 if any server is unhealthy.
        if response.status not in (200, 429):
            raise NotReady("GET %s failed: %s" % (path, body), response.status)
        return json.loads(body)
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise NotReady("GET %s failed: %s" % (path, error)) from error


def systemctl(module, *arguments):
    """Returns the command's output. The module fails if the command does."""
    return module.run_command(["systemctl", *arguments], check_rc=True)[1]


def unit_state(module, unit):
    names = "ActiveState,UnitFileState,MainPID,StatusText"
    lines = systemctl(module, "show", "--property", names, unit).splitlines()
    return dict(line.split("=", 1) for line in lines)


def is_running(module):
    return unit_state(module, SERVICE)["MainPID"] != "0"


def rotation_text(stage):
    return 'encrypt_rotation = "%s"\n' % stage


def read_file(name):
    """Returns the content of a configuration file, or None if it does not exist."""
    path = CONFIG_DIR / name
    return path.read_text("utf-8") if path.exists() else None


def write_file(name, text):
    """Replaces a configuration file atomically, or deletes it if `text` is None."""
    if text is None:
        with contextlib.suppress(FileNotFoundError):
            (CONFIG_DIR / name).unlink()
        return
    with tempfile.TemporaryDirectory(dir=CONFIG_DIR, prefix=".") as directory:
        path = pathlib.Path(directory, name)
        with path.open("w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        path.chmod(0o600)
        shutil.chown(path, "consul", "consul")
        path.replace(CONFIG_DIR / name)
