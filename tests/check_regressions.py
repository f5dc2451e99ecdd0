#!/usr/bin/env python3
"""Checks that every regression test named in docs/internals/testing.md exists.

In the table after `<!-- regressions -->`, the last column names files with their tests (`test_x.c`
`a_test`, `another`; ...) and deliberate defects (mutant `a_defect`). A C test must be in its
program's test list, a Python test must be a function, and a mutant must be in the table of mutants.

Prints one line per problem. The last line is "N passed, M failed", counting names."""
import glob
import os
import re
import sys

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "sim", "mutants"))
import table  # noqa: E402  (needs the sys.path entry above)

TESTS = os.path.dirname(os.path.abspath(__file__))
DIRECTORIES = {".c": "unit", ".py": "e2e"}


def names_of_file(name):
    """Returns the names of the tests in a file, or None if the file does not exist."""
    paths = glob.glob(
        os.path.join(TESTS, DIRECTORIES[os.path.splitext(name)[1]], "**", name), recursive=True
    )
    if not paths:
        return None
    with open(paths[0], encoding="utf-8") as file:
        text = file.read()
    if name.endswith(".py"):
        return set(re.findall(r"^def (test_\w+)", text, re.M))
    # A test function runs only if a test list names it, so its name must appear at least twice.
    defined = set(re.findall(r"^static void (\w+)\(void \*\*", text, re.M))
    return {test for test in defined if len(re.findall(r"\b%s\b" % test, text)) > 1}


def rows():
    """Yields (bug, tests) for each row of the table."""
    with open(
        os.path.join(os.path.dirname(TESTS), "docs", "internals", "testing.md"), encoding="utf-8"
    ) as file:
        text = file.read().split("<!-- regressions -->")[1]
    for line in text.splitlines():
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        if (
            line.startswith("|")
            and len(cells) == 3
            and not set(cells[0]) <= set("-")
            and "`" in cells[2]
        ):
            yield cells[0], cells[2]


def faults_of(bug, tests, mutants):
    passed, faults = 0, []
    for part in tests.split(";"):
        names = re.findall(r"`([^`]+)`", part)
        if part.strip().startswith("mutant"):
            known, where = mutants, "the table of defects"
        else:
            where, names = names[0], names[1:]
            known = names_of_file(where)
            if known is None:
                faults.append("%s: there is no file %s" % (bug, where))
                continue
        for name in names:
            if name in known:
                passed += 1
            else:
                faults.append("%s: %s has no %s" % (bug, where, name))
    return passed, faults


def main():
    mutants = {mutant["name"] for mutant in table.read()[1]}
    passed, faults, count = 0, [], 0
    for bug, tests in rows():
        count += 1
        good, bad = faults_of(bug, tests, mutants)
        passed += good
        faults += bad
    if count < 30:
        faults.append("docs/internals/testing.md: only %d rows were found" % count)
    for fault in faults:
        print("FAIL %s" % fault)
    print("%d passed, %d failed" % (passed, len(faults)))
    return 0 if not faults else 1


if __name__ == "__main__":
    sys.exit(main())
