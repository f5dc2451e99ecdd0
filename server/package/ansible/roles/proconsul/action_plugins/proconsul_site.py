"""Runs `proconsul site` on the operator's machine, for the site directory `directory`.

The action generates the files, unless the directory lacks a revision in `reports`, which are
results of proconsul_facts. It records the `versions` of PostgreSQL for the clusters that name none.
It then runs `command`, or else tests the tokens of `hosts`. All
requests go to the agent of the host that the task is delegated to, if that host is `serving`.

The result has the `directory` with the generated files, its `revision`, and `checksums`, which maps
the path `package` to its SHA-256."""
import difflib
import hashlib
import http.server
import json
import os
import pathlib
import re
import shlex
import shutil
import socketserver
import subprocess
import tempfile

from ansible import constants
from ansible.errors import AnsibleActionFail, AnsibleError
from ansible.plugins.action import ActionBase
from ansible.utils.display import Display

ARGUMENTS = {
    "directory": {"required": True, "type": "path"},
    "reports": {"required": True, "type": "list", "elements": "dict"},
    "serving": {"required": True, "type": "bool"},
    "hosts": {"required": True, "type": "list", "elements": "str"},
    "package": {"required": True},
    "versions": {"required": True, "type": "list", "elements": "str"},
    "restore": {"required": True},
    "command": {"required": True},
}


class RelayHandler(http.server.BaseHTTPRequestHandler):
    """Responds to a request with the result of the server's function `forward`."""

    def relay(self):
        result = self.server.forward(
            method=self.command,
            path=self.path,
            token=self.headers.get("X-Consul-Token", ""),
            body=self.rfile.read(int(self.headers.get("Content-Length", 0))).decode(),
        )
        if result.get("failed"):
            status, body = 502, result["msg"].encode()
        else:
            status, body = result["status"], result["body"].encode()
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = relay


def run_site(directory, words, forward):
    """Returns the output of a `site` command, whose requests go to the function `forward`. The
    site directory thus stays on this machine, and the hosts need no open port."""
    if not shutil.which("proconsul"):
        raise AnsibleActionFail("Install Proconsul on this machine. It generates the site's files.")
    # The operator's own settings could name another agent, or a weaker token.
    environment = {key: value for key, value in os.environ.items() if not key.startswith("CONSUL_")}
    with tempfile.TemporaryDirectory() as private, tempfile.TemporaryFile("w+") as output:
        environment["CONSUL_HTTP_ADDR"] = "unix://%s/agent" % private
        # Unless the token is named, the command connects to the servers by itself.
        environment["CONSUL_HTTP_TOKEN_FILE"] = str(directory / "management.token")
        with socketserver.UnixStreamServer(private + "/agent", RelayHandler) as relay:
            relay.forward, relay.timeout = forward, 0.02
            process = subprocess.Popen(
                ["proconsul", "site", *words, "-dir", str(directory)],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
            while process.poll() is None:
                relay.handle_request()
        output.seek(0)
        text = output.read().strip()
    if process.returncode != 0:
        raise AnsibleActionFail(text)
    return text


def scratch_copy(directory):
    """Returns a copy that only this user can read. Ansible deletes it when the playbook ends."""
    copy = pathlib.Path(tempfile.mkdtemp(dir=constants.DEFAULT_LOCAL_TMP), "site")
    try:
        shutil.copytree(directory, copy, ignore=shutil.ignore_patterns(".*"))
    except OSError as error:
        raise AnsibleActionFail("Cannot copy the site directory for the check: %s" % error)
    return copy


def read(path):
    return path.read_text("utf-8") if path.exists() else ""


def package_checksum(path):
    if not path:
        return ""
    try:
        return hashlib.sha256(pathlib.Path(path).read_bytes()).hexdigest()
    except OSError as error:
        raise AnsibleActionFail("Cannot read proconsul_package: %s" % error)


def tokens_of(directory, hosts):
    """Maps the names of the files that the run uses to the site tokens in them."""
    paths = [directory / "monitoring.token"]
    for host in hosts:
        paths += directory.glob("hosts/%s/host.hcl" % host)
        paths += directory.glob("hosts/%s/patroni-*.yml" % host)
    tokens = {}
    for path in paths:
        token = re.search(r'\bsite:[^"\s]+', read(path))[0]
        tokens[str(path.relative_to(directory))] = token.replace("\\/", "/")
    return tokens


def show_steps(report):
    """The command prints a step for the databases only once, and the role does not perform it."""
    for paragraph in re.split(r"(?m)^(?===> )", report):
        if "edit-config " in paragraph or "create.sql with psql" in paragraph:
            Display().warning(paragraph.strip(), formatted=True)


def check_programs(arguments):
    bare = [one["name"] for one in arguments["reports"] if not one["has_program"]]
    bare = [name for name in bare if name in arguments["hosts"]]
    if bare and not arguments["package"] and not arguments["command"]:
        raise AnsibleActionFail(
            "Proconsul is not installed on %s. Give its package with `site apply -package`, or in "
            "proconsul_package." % ", ".join(bare)
        )


def generate_options(arguments):
    options = []
    for revision in sorted({report["revision"] for report in arguments["reports"]} - {""}):
        options += ["-installed", revision]
    for version in sorted(set(arguments["versions"])):
        options += ["-pg-version", version]
    if arguments["restore"]:
        options += ["-restore", arguments["restore"]]
    return options


class ActionModule(ActionBase):
    def run(self, tmp=None, task_vars=None):
        super().run(tmp, task_vars)
        arguments = self.validate_argument_spec(ARGUMENTS)[1]

        def on_server(module, **parameters):
            if not arguments["serving"]:
                return {"failed": True, "msg": "Ansible reaches no server that has a leader"}
            try:
                return self._execute_module(module, parameters, task_vars=task_vars)
            except AnsibleError as error:
                return {"failed": True, "msg": str(error)}

        def forward(**request):
            return on_server("proconsul_request", **request)

        directory = pathlib.Path(arguments["directory"])
        if not (directory / "secrets.json").exists():
            raise AnsibleActionFail("%s has no secrets.json. Check proconsul_site_dir." % directory)
        check_programs(arguments)
        if self._task.check_mode:
            directory = scratch_copy(directory)
        secrets, inventory = read(directory / "secrets.json"), read(directory / "inventory.ini")
        description = read(directory / "description.hcl").splitlines()
        report = run_site(directory, ["generate", *generate_options(arguments)], forward)
        show_steps(report)
        lines = difflib.ndiff(description, read(directory / "description.hcl").splitlines())
        added = [line[1:].strip() for line in lines if line.startswith("+")]

        if arguments["command"]:
            words = shlex.split(arguments["command"])
            if self._task.check_mode:
                words.append("-dry-run")
            report = run_site(directory, words, forward)
        elif read(directory / "inventory.ini") != inventory:
            raise AnsibleActionFail(
                "The description has other hosts or addresses than the inventory that Ansible has "
                "read. Run `proconsul site generate`, and the playbook again."
            )
        elif arguments["serving"]:
            result = on_server("proconsul_tokens", tokens=tokens_of(directory, arguments["hosts"]))
            if result.get("failed"):
                raise AnsibleActionFail(result["msg"])

        return {
            "changed": read(directory / "secrets.json") != secrets or bool(added),
            "diff": {"prepared": "".join("description.hcl: %s\n" % line for line in added)},
            "directory": str(directory),
            "foreign_scopes": sorted(
                {scope for one in arguments["reports"] for scope in one["foreign_scopes"]}
            ),
            "revision": json.loads(read(directory / "secrets.json"))["revisions"][-1],
            "checksums": {arguments["package"]: package_checksum(arguments["package"])},
            "report": report.splitlines(),
        }
