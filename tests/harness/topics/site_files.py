"""Runs `proconsul site`, and makes the agents of a test site use the files that it generates."""
import json
import os
import pathlib
import re
import shutil
import subprocess
from collections.abc import Iterable

from harness.agent import Agent
from harness.host import Host, run_as_owner
from harness.process import Process, run_program
from harness.site import Site
from harness.sources import BINARY
from harness.waiting import wait_for

SERVERS = "s1=10.0.0.1,s2=10.0.0.2,s3=10.0.0.3"

Path = str | os.PathLike[str]


def site(directory: Path, *arguments: Path) -> "subprocess.CompletedProcess[str]":
    return run_program([BINARY, "site", *arguments], cwd=directory, umask=0)


def succeed(directory: Path, arguments: str) -> str:
    done = site(directory, *arguments.split())
    assert done.returncode == 0, done.stderr
    return done.stdout


def tree(directory: pathlib.Path) -> dict[str, str | bool]:
    return {
        str(path.relative_to(directory)): path.is_file() and path.read_text()
        for path in directory.rglob("*")
    }


class Directory:
    """The site directory in `parent`. File names are relative to it."""

    def __init__(self, parent: pathlib.Path) -> None:
        self.path = parent / "site"

    def run(self, arguments: str) -> str:
        return succeed(self.path.parent, arguments)

    def refuse(self, arguments: str) -> str:
        """Returns the error of a command that must change nothing."""
        before = tree(self.path)
        done = site(self.path.parent, *arguments.split())
        assert done.returncode == 1 and tree(self.path) == before
        return done.stderr

    def read(self, name: str) -> str:
        return (self.path / name).read_text()

    def write(self, name: str, text: str) -> None:
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)

    def edit(self, old: str, new: str, name: str = "description.hcl") -> None:
        assert old in self.read(name)
        self.write(name, self.read(name).replace(old, new, 1))

    def tokens(self) -> set[str]:
        paths = [*self.path.glob("hosts/*/*"), *self.path.glob("*.token")]
        return set(re.findall(r'site:[^"\s]+', "".join(path.read_text() for path in paths)))

    def revision(self) -> str:
        return str(json.loads(self.read("secrets.json"))["revisions"][-1])

    def copy(self, name: str) -> "Directory":
        shutil.copytree(self.path, self.path.parent / name / "site")
        return Directory(self.path.parent / name)

    def routes(self, host: str) -> set[tuple[str, ...]]:
        entry = r"(?m)^(\S+) = host=master\.(\S+)\.service\.consul port=(\d+) dbname=(\S+)$"
        return set(re.findall(entry, self.read(f"hosts/{host}/pgbouncer.ini")))


def give_passwords(path: pathlib.Path, password: str) -> None:
    """Gives the database users of all clusters in a site directory one password. The next `site
    generate` applies it."""
    secrets = json.loads((path / "secrets.json").read_text())
    for key in secrets.get("passwords", {}):
        if not key.endswith("/restapi"):
            secrets["passwords"][key] = password
    (path / "secrets.json").write_text(json.dumps(secrets, indent=2) + "\n")


def install_certificates(files: pathlib.Path, directory: Path) -> None:
    """Gives postgres the TLS files among a host's `files`, in a stand-in for /etc/patroni."""
    for path in [*files.glob("database-ca.pem"), *files.glob("server-*")]:
        copy = shutil.copy(path, directory)
        os.chmod(copy, 0o600)
        if os.geteuid() == 0:
            shutil.chown(copy, "postgres")


def listed(agents: Iterable[Agent]) -> str:
    """Returns the value of an option such as -database."""
    return ",".join("%s=%s" % (agent.name, agent.address) for agent in agents)


def create(target: Site, options: str = "") -> pathlib.Path:
    """Runs `proconsul site create` for the servers of a site that has not started, and returns the
    generated directory. The site's requests then use the management token. The agents that the site
    has by now use their hosts' files, so `options` or a `site add` must name its client agents."""
    path = pathlib.Path(target.dir, "site")
    words = f"create -server {listed(target.servers)} -config-dir {path} -data-dir {path}-data"
    command = [target.binary, "site", *words.split(), *options.split()]
    run_program(command, cwd=target.dir, check=True)
    target.token = (path / "management.token").read_text().strip()
    for agent in target.servers + target.agents:
        agent.config_dir = path / "hosts" / agent.name
    return path


def start_generated_pgbouncer(host: Host, users: dict[str, str], local_settings: str) -> Process:
    """Starts PgBouncer with the file that `site create` generates for the database postgres of the
    cluster db. It adds `local_settings`, and the path of a file with the `users` and secrets."""
    options = "-server %s -database s1 -scope db -dbname postgres -existing -app app" % SERVERS
    succeed(host.directory, "create " + options)
    text = pathlib.Path(host.directory, "site/hosts/app/pgbouncer.ini").read_text(encoding="utf-8")
    passwords = "".join('"%s" "%s"\n' % user for user in users.items())
    text += "auth_file = %s\n%s" % (host.write("userlist.txt", passwords), local_settings)
    command = [os.environ.get("PGBOUNCER", "pgbouncer"), host.write("pgbouncer.ini", text)]
    process = host.start("pgbouncer", *command, **run_as_owner(host.directory))
    wait_for("PgBouncer", lambda: "process up" in process.log(), 60)
    return process


def printed_commands(output: str) -> list[str]:
    """Returns the commands that bring a change to a running cluster's dynamic configuration."""
    return re.findall(r"(?m)^    (patronictl .*)", output)
