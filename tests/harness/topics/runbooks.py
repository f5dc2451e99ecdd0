"""Reads the commands of a runbook, runs them, and records their output.

A `console` block has commands after prompts such as "root@db-11# ", each followed by its output. A
block whose language is followed by the name of a fault applies only to that fault, and to those
that list it in `like`."""
import contextlib
import dataclasses
import pathlib
import re
import subprocess
import textwrap
import threading
from collections.abc import Iterator

from harness.database import pg_bin
from harness.sources import ROOT
from harness.topics.runbook_faults import FAULTS
from harness.topics.runbook_site import RunbookSite
from harness.waiting import wait_for

DIRECTORY = pathlib.Path(ROOT, "docs/runbooks")
BLOCK = re.compile(r"(?ms)^( *)```console ?(\S*)\n(.*?)^\1```")
# A command continues after a line that ends with a backslash, a pipe or &&.
COMMAND = re.compile(r"(?m)^ *root@(\S+)# ((?:.*[\\|&]\n)*.*)\n((?:(?! *root@).*\n)*)")
PAGES_PG_BIN = "/usr/lib/postgresql/15/bin"
RECORDING = threading.Lock()
# The commands whose output a page shortens, and the entries that it always shows.
VERBOSE = re.compile(r"proconsul (status|doctor|explain)|patronictl|journalctl")
ESSENTIAL = re.compile(
    r"Cause:|Commits: no|Would fail over: no|^shop +(warning|critical)|\[patroni-denied\]"
    r"|\| Leader |Success:|^No PostgreSQL process"
)
# An entry is a line with the deeply indented lines that continue it.
ENTRY = re.compile(r"(?m)^.*\S.*\n(?: {10,}(?![A-Z][\w ]*: )\S.*\n)*")
OMISSION = "[...]\n"


class EndlessCommand(Exception):
    """A command has not ended in time. This is no AssertionError, so no wait retries it."""


@dataclasses.dataclass
class Command:
    section: str
    fault: str
    host: str
    script: str
    output: str
    indent: str
    span: tuple[int, int]  # of the output in the page


def commands_in(page: str) -> list[Command]:
    found = []
    for block in BLOCK.finditer(page):
        section = re.findall(r"(?m)^## (.*)", page[: block.start()])[-1]
        for one in COMMAND.finditer(page, *block.span(3)):
            found.append(Command(section, block[2], one[1], one[2], one[3], block[1], one.span(3)))
    return found


def faults_of(runbook: str) -> list[str]:
    """The first fault is the page's example, whose output the blocks without a name show."""
    return [name for name, fault in FAULTS.items() if fault.runbook == runbook]


def abridge(script: str, output: str, signs: tuple[str, ...]) -> str:
    """Keeps the first entry of a long output, the essential ones, and the first with each sign."""
    entries = ENTRY.findall(output)
    if len(entries) <= 2 or not VERBOSE.search(script):
        return output
    kept = {at for at, entry in enumerate(entries) if ESSENTIAL.search(entry)}
    if not entries[0].startswith("+"):  # The border of a table says nothing.
        kept.add(0)
    for sign in signs:
        pattern = re.compile(sign.replace(" ", r"\s+"))
        if not any(pattern.search(entries[at]) for at in kept):
            kept.update([at for at, entry in enumerate(entries) if pattern.search(entry)][:1])
    shown = [entry if at in kept else OMISSION for at, entry in enumerate(entries)]
    return re.sub("(%s)+" % re.escape(OMISSION), OMISSION, "".join(shown))


class Reader:
    """Follows one page for one fault."""

    def __init__(self, site: RunbookSite, name: str, page: str) -> None:
        self.site, self.name, self.fault = site, name, FAULTS[name]
        self.path = DIRECTORY / (page + ".md")
        self.timeout_s = 180  # for each command
        self.commands = commands_in(self.path.read_text())

    @contextlib.contextmanager
    def replacing(self, old: str, new: str) -> Iterator[None]:
        """Changes the one command of the repair that contains `old`, until the end of the block."""
        (command,) = [one for one in self._commands("Repair") if old in one.script]
        script, command.script = command.script, command.script.replace(old, new)
        yield
        command.script = script

    def _commands(self, section: str) -> list[Command]:
        labels = ("", self.name, *self.fault.like)
        own = [command for command in self.commands if command.fault in labels]
        return [command for command in own if command.section == section]

    def _execute(self, command: Command, check: bool) -> "subprocess.CompletedProcess[str]":
        script = "cd /root\n" + command.script.replace(PAGES_PG_BIN, pg_bin())
        if not check:
            script = "set +e\n" + script
        host = self.site.hosts[command.host]
        try:
            return host.shell(script, check=check, input="", timeout=self.timeout_s)
        except subprocess.TimeoutExpired as error:
            raise EndlessCommand("%s: %s" % (self.path.name, command.script)) from error

    def _run(self, section: str, check: bool) -> str:
        output = ""
        for command in self._commands(section):
            if section == "Confirm" and not self.site.hosts[command.host].systemd:
                continue  # The reader learns that the host is down.
            command.output = self._execute(command, check).stdout
            output += command.output
        return output

    def read(self, advice: str) -> None:
        """Requires the words on which the test acts, where the page can give no command."""
        assert advice in " ".join(self.path.read_text().split()), self.path.name

    def follow_link(self, words: str) -> "Reader":
        """Runs the commands under "Confirm", and opens the first link after these words."""
        self._run("Confirm", check=False)
        self.read(words)
        rest = " ".join(self.path.read_text().split()).partition(words)[2]
        return Reader(self.site, self.name, re.findall(r"\]\((\S+?)\.md\)", rest)[0])

    def confirm(self, seconds: float = 150) -> None:
        """Repeats the commands, which change nothing, until they show the fault."""

        def shows_fault() -> bool:
            output = self._run("Confirm", check=False)
            for sign in self.fault.signs:
                if not re.search(sign.replace(" ", r"\s+"), output):
                    raise ValueError("%s is not in %s" % (sign, output))
            return True

        wait_for("the signs of " + self.name, shows_fault, seconds, interval=3)

    def repair(self) -> None:
        self._run("Repair", check=True)

    def refused_repair(self) -> str:
        """Follows the repair until a command fails, which one must. Returns its output."""
        for command in self._commands("Repair"):
            done = self._execute(command, check=False)
            if done.returncode != 0:
                return done.stdout
        raise AssertionError("no check in %s has stopped the reader" % self.path.name)

    def check(self) -> None:
        wait_for("the check", lambda: self._run("Check", True), 180, (AssertionError,), 3)

    def record(self) -> None:
        """Writes the output into the page, which the reader for another fault may have changed."""
        example = faults_of(self.fault.runbook)[0]
        with RECORDING:
            page = self.path.read_text()
            for shown, ran in reversed([*zip(commands_in(page), self.commands, strict=True)]):
                if (shown.fault or example) == self.name:
                    lines = [line.rstrip() + "\n" for line in ran.output.rstrip().splitlines()]
                    text = abridge(shown.script, "".join(lines).expandtabs(), self.fault.signs)
                    text = textwrap.indent(text, shown.indent)
                    page = page[: shown.span[0]] + text + page[shown.span[1] :]
            self.path.write_text(page)
