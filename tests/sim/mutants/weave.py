#!/usr/bin/env python3
"""Generates copies of the sources that contain every mutant of mutants.toml, selectable at run
time.

    weave.py --files [sim|site]  lists the source files that have mutants, one per line,
                                 for one simulator or both
    weave.py ROOT OUT FILE...    writes a modified copy of each ROOT/FILE to OUT/FILE

An expression `old` becomes `(MUTANT(name) ? (new) : (old))`, and a statement becomes `if
(MUTANT(name)) { new } else { old }`. The text to replace must occur exactly once. A change to the
source therefore causes an error instead of silently disabling a mutant.
"""
import os
import sys

import table


def replacement(name, change, old):
    if change.get("before"):
        return "if (MUTANT(%s)) {\n%s\n}\n%s" % (name, change["new"], old)
    if change.get("statement"):
        return "if (MUTANT(%s)) {\n%s\n} else {\n%s\n}" % (name, change["new"], old)
    return "(MUTANT(%s) ? (%s) : (%s))" % (name, change["new"], old)


def position_of(name, path, text, change):
    """Returns the offset of the text to replace. That text, or its `within` context, must be
    unique."""
    within = change.get("within", change["old"])
    for part, whole in ((within, text), (change["old"], within)):
        if whole.count(part) != 1:
            raise table.Fault(
                "mutant %s: %s contains this text %d times instead of once: %s"
                % (name, path, whole.count(part), part.strip())
            )
    return text.index(within) + within.index(change["old"])


def woven(path, text, changes):
    """Applies a list of (mutant name, change) to `text`. Changes to the same text are nested."""
    positions = {}
    for name, change in changes:
        position = position_of(name, path, text, change), change["old"]
        positions[position] = replacement(name, change, positions.get(position, change["old"]))
    # Replace from the end, so that the earlier offsets stay valid.
    end = len(text)
    for start, old in sorted(positions, reverse=True):
        if start + len(old) > end:
            raise table.Fault("%s: two mutants change overlapping text: %s" % (path, old))
        text = text[:start] + positions[start, old] + text[start + len(old) :]
        end = start
    return '#include "tests/sim/mutants/mutant.h"\n#line 1 "%s"\n%s' % (path, text)


def main():
    _, mutants = table.read()
    by_file = table.changes(mutants)
    if sys.argv[1] == "--files":
        if sys.argv[2:]:
            site = sys.argv[2] == "site"
            by_file = table.changes(
                [mutant for mutant in mutants if mutant["mode"].startswith("site") == site]
            )
        print("\n".join(sorted(by_file)))
        return
    root, out, *paths = sys.argv[1:]
    for path in paths:
        with open(os.path.join(root, path), encoding="utf-8") as source:
            text = woven(path, source.read(), by_file[path])
        target = os.path.join(out, path)
        os.makedirs(os.path.dirname(target), exist_ok=True)
        with open(target, "w", encoding="utf-8") as copy:
            copy.write(text)


if __name__ == "__main__":
    try:
        main()
    except table.Fault as fault:
        sys.exit("weave.py: %s" % fault)
