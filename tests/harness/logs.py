"""Keeps the logs of a failed test or benchmark in a directory under build/failed-tests.

A site deletes its files when it closes, and the test can still fail after that. Each site therefore
saves its logs, and finish() deletes them unless the test has failed."""
import contextlib
import os
import pathlib
import re
import shutil
import sys

from .sources import ROOT

TAIL_LINES = 30


class Logs:
    def __init__(self) -> None:
        self.paths: set[str] = set()  # the logs that are still in their original place
        self.name = os.path.basename(sys.argv[0])  # of the current test
        self.failed = False

    def directory(self) -> pathlib.Path:
        name = re.sub(r"[^\w.-]+", "_", self.name)[:150]
        return pathlib.Path(ROOT, "build", "failed-tests", "%s.%d" % (name, os.getpid()))

    def save(self, parent: str = "") -> None:
        """Copies the logs that are in the directory `parent`, or all of them."""
        paths = self.paths.copy()  # Another thread's site may be starting a process.
        for path in [pathlib.Path(path) for path in paths if path.startswith(parent)]:
            target = self.directory() / path.parent.name
            with contextlib.suppress(FileNotFoundError):
                if path.stat().st_size > 0:
                    target.mkdir(parents=True, exist_ok=True)
                    shutil.copy(path, target)

    def keep(self) -> str:
        """Saves all logs permanently. Returns their last lines and their location."""
        self.failed = True
        self.save()
        lines = []
        for path in sorted(self.directory().glob("*/*")):
            lines.append("==== " + path.name)
            lines += path.read_text(encoding="utf-8", errors="replace").splitlines()[-TAIL_LINES:]
        if lines:
            lines.append("The complete logs are in %s." % self.directory())
        return "\n".join(lines)

    def finish(self) -> None:
        """Ends the current test."""
        if not self.failed:
            shutil.rmtree(self.directory(), ignore_errors=True)
        self.name, self.failed = "between-tests", False
        self.paths = set(filter(os.path.exists, self.paths.copy()))


LOGS = Logs()
