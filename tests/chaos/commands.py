"""An operator's commands that must be harmless during any fault. They may fail, and are not among
a history's events, so that no check takes one for an excuse.

`kv put`, `kv delete` and `maint` are missing, because they skip their check if no server responds.
"""
import contextlib
import json
import subprocess
import time
import uuid

CONFIG = "service/db/config"


class Operator:
    """Each of schedules.COMMANDS has a method of its name, which ends at the first failure."""

    def __init__(self, injector, event, agent):
        self.injector, self.event, self.agent = injector, event, agent
        self.name = uuid.uuid4().hex
        self.file = self.name + ".snap"

    def perform(self):
        with contextlib.suppress(subprocess.CalledProcessError, subprocess.TimeoutExpired):
            getattr(self, self.event["command"])()

    def run(self, *words, check=True):
        done = self.agent.cli(*words, timeout=30)
        result = " ".join(words), done.returncode, done.stderr
        self.injector.observer.record("commands", self.agent.name, *result)
        if check:
            done.check_returncode()
        return done.stdout

    def present_version(self, key):
        history = json.loads(self.run("kv", "history", "-format=json", key))
        return max((version["Version"] for version in history["Versions"]), default=0)

    def undo_setting(self):
        version = self.present_version(CONFIG)
        self.injector.configure({"postgresql": {"parameters": {"work_mem": "5MB"}}})
        self.run("kv", "history", "-restore=%d" % version, CONFIG)

    def restore_key(self):
        key = "app/" + self.name
        self.run("kv", "put", key, "value")
        self.run("snapshot", "save", self.file)
        self.run("kv", "delete", key)
        self.run("snapshot", "restore", "-key=" + key, self.file)

    def restore(self):
        self.run("snapshot", "save", self.file)
        time.sleep(self.event["seconds"])
        self.run("snapshot", "restore", self.file)

    def refused_restore(self):
        """Not even -force may bring back a former holder, standby or lease."""
        self.run("snapshot", "save", self.file)
        time.sleep(self.event["seconds"])
        for key in ("leader", "sync", "fence"):
            option = "-key=service/db/" + key
            self.run("snapshot", "restore", "-force", option, self.file, check=False)

    def alias(self):
        """The first command is refused, because that alias would hide the cluster's own name."""
        self.run("alias", "set", "-force", "db", "missing", check=False)
        self.run("alias", "set", "shop", "db")
