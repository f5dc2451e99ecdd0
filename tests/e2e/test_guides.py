"""Runs the guide for getting started as written, and checks the list of commands."""
import os
import pathlib
import re
import subprocess

from cluster import BINARY, ROOT, blocks

ENV = {
    "PATH": os.path.dirname(os.path.abspath(BINARY)) + ":/usr/sbin:/usr/bin:/sbin:/bin",
    "LC_ALL": "C.UTF-8",
}


def test_getting_started(tmp_path):
    """In the guide, the comment after a command shows text that the command must print."""
    script, promised = re.subn(
        r"(?m)^(.*?) +# (.*)$",
        r"\1 2>&1 | tee /dev/stderr | grep -F '\2'",
        "".join(blocks("tutorial/getting-started.md").values()),
    )
    assert promised >= 8
    subprocess.run(
        [
            "unshare",
            "--net",
            "--pid",
            "--kill-child",
            "--mount-proc",
            "sh",
            "-exc",
            "ip link set lo up\n" + script,
        ],
        env=ENV,
        cwd=tmp_path,
        timeout=120,
        check=True,
    )


def test_every_command_has_its_page_and_an_example():
    """Checks docs/reference/commands.md against the manual. RECORD=1 regenerates the page."""
    manual = subprocess.run([BINARY, "manual"], capture_output=True, text=True, check=True).stdout
    sections = re.findall(
        r'^\.SS "([a-z -]+?)(?: [^a-z].*| \w+\|.*| )"\n(.*)\n((?:(?!\.S[SH]).*\n)*)', manual, re.M
    )
    assert len(sections) == manual.count("\n.SS ")
    rows = ""
    for name, synopsis, rest in sections:
        if not any(other.startswith(name + " ") for other, _, _ in sections):
            example = re.search(r"^    proconsul (.*)", rest, re.M)
            assert example or name in ("exec", "login", "logout"), name
            rows += "| `%s` | %s | %s |\n" % (
                name,
                synopsis.replace("\\", ""),
                "`%s`" % example[1].replace("|", "\\|") if example else "",
            )
    page = pathlib.Path(ROOT, "docs", "reference", "commands.md")
    head, rule, shown = page.read_text().rpartition("|---|\n")
    if os.environ.get("RECORD"):
        page.write_text(head + rule + rows)
    assert shown == rows
