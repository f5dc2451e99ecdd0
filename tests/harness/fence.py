"""The fence of a Patroni member, on a host without systemd."""
import base64
import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import stat
from typing import TYPE_CHECKING, Any, final

from .agent import Config
from .process import Process
from .sources import BINARY

if TYPE_CHECKING:
    from .patroni import Member

KEY = base64.b64encode(b"the key of all members in a test").decode()
GENERATED_HOOK = r"(proconsul fence hook \S+) \S*/(fence-[^/]+\.conf)"


def all_can_run(path: str) -> bool:
    file = pathlib.Path(path).resolve()
    return file.exists() and all(one.stat().st_mode & stat.S_IXOTH for one in (file, *file.parents))


@final
class Fence:
    """Each Member has one, which is off unless the test sets `enabled`, or gives the member a
    generated configuration with a hook. Member.start() then sets the hook, and starts the fence
    if it has not run since the host's boot. It is the host's program "fence".

    A test may change the attributes at any time, and the next start() or reload() uses them."""

    def __init__(self, member: "Member") -> None:
        self.member, self.host = member, member.host
        self.enabled = False
        self.binary = BINARY  # of the fence and the hook
        self.path = member.directory + "/fence.conf"
        self.extra: Config = {}  # overrides keys of config(); None removes a key
        self.text: str | None = None  # replaces the whole file
        self.has_run = False
        self.host.on_power_loss.append(self._forget)

    @property
    def process(self) -> Process:
        """The current process, or the last one."""
        return self.host.programs["fence"]

    # --- the files ---

    def _generated_hook(self) -> re.Match[str] | None:
        section = self.member.extra.get("postgresql") or {}
        return re.fullmatch(GENERATED_HOOK, section.get("pre_promote", ""))

    def hook(self) -> str | None:
        """Returns Patroni's pre_promote, or None if the fence is off."""
        if generated := self._generated_hook():
            return "%s %s" % (generated[1], self.path)
        if not self.enabled:
            return None
        settings = self.member.dcs_settings
        delay = settings["ttl"] - settings["loop_wait"]
        return "proconsul fence hook -delay=%ds %s" % (delay, self.path)

    def config(self) -> Config:
        patroni = self.member.config()
        consul = patroni["consul"]
        prefix = "%s/%s" % (patroni.get("namespace", "service").strip("/"), patroni["scope"])
        if "citus" in patroni:
            prefix += "/%d" % patroni["citus"]["group"]
        config = {
            "prefix": prefix,
            "member": patroni["name"],
            "data_dir": patroni["postgresql"]["data_dir"],
            "listen": patroni["restapi"]["listen"],
            "key": KEY,
            "token": consul.get("token"),
            "http_addr": "https://" * (consul.get("scheme") == "https") + consul["host"],
            "ca_file": consul.get("cacert"),
            "cert_file": consul.get("cert"),
            "key_file": consul.get("key"),
        }
        return {key: value for key, value in (config | self.extra).items() if value is not None}

    def _file_text(self) -> str:
        if self.text is not None:
            return self.text
        if generated := self._generated_hook():
            text = pathlib.Path(self.member.agent.config_dir or "", generated[2]).read_text("utf-8")
            return re.sub("/etc/patroni|/var/lib/postgresql", self.member.directory, text)
        return json.dumps(self.config())

    def write_config(self) -> str:
        """Replaces the file in one step, because a hook may read it at any time."""
        new = pathlib.Path(self.path + ".new")
        new.write_text(self._file_text(), encoding="utf-8")
        new.chmod(0o600)
        if owner := self.member.owner:
            shutil.chown(new, owner["user"], owner["group"])
        new.replace(self.path)
        return self.path

    def install_program(self) -> str:
        """Returns a directory in which PostgreSQL's user can run `binary` as proconsul."""
        program = pathlib.Path(self.member.directory, "bin", "proconsul")
        program.parent.mkdir(exist_ok=True)
        new = program.with_suffix(".new")
        if all_can_run(self.binary) or not os.path.exists(self.binary):
            new.symlink_to(self.binary)
        else:
            shutil.copy(self.binary, new)
        new.replace(program)
        return str(program.parent)

    def _forget(self) -> None:
        """A real host keeps the state in /run."""
        self.has_run = False
        with contextlib.suppress(FileNotFoundError):
            os.remove(self.path + ".state")

    # --- the process ---

    def start(self, *wrapper: str, **options: Any) -> None:
        """Starts the process, and does not wait until it is ready. `wrapper` precedes the command,
        and the `options` are those of Host.start()."""
        command = [*wrapper, self.install_program() + "/proconsul", "fence", self.write_config()]
        options = {"stop_statuses": [0], "cwd": "/", **self.member.owner, **options}
        self.host.start("fence", *self.host.uptime_wrapper(options), *command, **options)
        self.has_run = True

    def start_after_boot(self) -> None:
        if self.hook() and not self.has_run and not self.alive():
            self.start()

    def alive(self) -> bool:
        return self.host.runs("fence")

    def stop(self) -> None:
        """A planned stop."""
        self.process.stop()

    def kill(self) -> None:
        self.process.kill()

    def pause(self) -> None:
        self.process.pause()

    def resume(self) -> None:
        self.process.resume()

    def reload(self) -> None:
        self.write_config()
        self.process.send_signal(signal.SIGHUP)

    def log(self) -> str:
        """Returns the output of all its processes. That of the hook is in Patroni's log."""
        return self.process.log()

    def stops(self) -> list[str]:
        """Returns the reason for each time that the fence has stopped PostgreSQL."""
        return re.findall(r"stopping PostgreSQL.*?reason=(\w+)", self.log())
