"""Runs a real fence beside an imitated member, with as much of PostgreSQL as the fence inspects."""
import json
import pathlib
import shutil
import signal
import struct

from harness.fence import KEY, Fence
from harness.host import run_as_owner

from .names import SYSTEM_ID

STATES = {"replica": 5, "primary": 6}  # DBState in PostgreSQL's catalog/pg_control.h


class ImitatedDatabase:
    """A data directory, and a process named postgres that sleeps in it. To the harness's Fence, it
    takes the place of a Member."""

    def __init__(self, member, environment):
        self.member, self.host, self.role = member, member.agent.host, "replica"
        self.data = pathlib.Path(self.host.directory, "database")
        (self.data / "global").mkdir(parents=True)
        (self.data / "postgres").symlink_to(shutil.which("sleep"))
        self.directory = str(self.data)
        self.owner = run_as_owner(self.directory, "nobody")
        log = member.swarm.directory / (member.agent.name + "-fence.log")
        self.options = self.owner | {"env": environment, "log_path": log, "cwd": self.data}
        self.fence = Fence(self)

    def start_fence(self):
        member, agent = self.member, self.member.agent
        config = {"prefix": "service/" + member.scope, "member": agent.name, "key": KEY}
        config |= {"data_dir": self.directory, "listen": "%s:%d" % (agent.address, member.port)}
        config |= {"token": member.token, "http_addr": "%s:%d" % agent.endpoint()}
        self.fence.text = json.dumps(config)
        self.fence.start(**self.options)

    def take_role(self, role):
        """Restarts PostgreSQL if the fence has stopped it. A promotion runs the hook, but does not
        wait for it, so the fences also meet two primaries."""
        if not self.host.runs("postgres"):
            process = self.host.start("postgres", self.data / "postgres", "1d", **self.options)
            process.expect_exit(-signal.SIGQUIT, -signal.SIGKILL)
            (self.data / "postmaster.pid").write_text("%d\n" % process.pid)
        if (self.role, role) == ("replica", "primary") and not self.host.runs("hook"):
            hook = self.data / "bin/proconsul", "fence", "hook", "-delay=3s", self.fence.path
            self.host.start("hook", *hook, **self.options).expect_exit(0, 1)
        if role == "primary":
            (self.data / "standby.signal").unlink(missing_ok=True)
        control = struct.pack("QIII4x", SYSTEM_ID, 0, 0, STATES[role])
        (self.data / "global/pg_control").write_bytes(control)
        self.role = role
