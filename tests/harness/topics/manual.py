"""Reads the commands and their options from the manual page, which the program generates from its
tables."""
import functools
import re
import subprocess

from harness.sources import BINARY


@functools.cache
def manual_page() -> str:
    return subprocess.check_output([BINARY, "manual"], text=True, timeout=60)


def commands() -> list[tuple[str, str, str]]:
    """Returns the name, purpose and manual text of each command that has no subcommands."""
    manual = manual_page()
    sections = re.findall(
        r'^\.SS "([a-z -]+?)(?: [^a-z].*| \w+\|.*| )"\n(.*)\n((?:(?!\.S[SH]).*\n)*)', manual, re.M
    )
    assert sections and len(sections) == manual.count("\n.SS ")
    groups = {name.rpartition(" ")[0] for name, _, _ in sections}
    return [section for section in sections if section[0] not in groups]
