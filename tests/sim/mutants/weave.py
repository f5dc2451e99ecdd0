#!/usr/bin/env python3
"""Generates copies of the sources that contain every mutant of mutants.toml, selectable at run
time.

    weave.py --files [PROGRAM]   lists the source files that have mutants, one per line,
                                 for sim, site, fence, proconsul or all of them
    weave.py --check             fails unless every mutant still applies to the sources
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


def woven_file(root, path, changes):
    try:
        with open(os.path.join(root, path), encoding="utf-8") as source:
            return woven(path, source.read(), changes)
    except FileNotFoundError as error:
        raise table.Fault("mutant %s: %s does not exist" % (changes[0][0], path)) from error


def main():
    _, mutants = table.read()
    by_file = table.changes(mutants)
    if sys.argv[1] == "--files":
        if sys.argv[2:]:
            by_file = table.changes(
                [mutant for mutant in mutants if sys.argv[2] in table.programs(mutant)]
            )
        print("\n".join(sorted(by_file)))
        return
    if sys.argv[1] == "--check":
        for path, changes in by_file.items():
            woven_file(table.ROOT, path, changes)
        return
    root, out, *paths = sys.argv[1:]
    for path in paths:
        text = woven_file(root, path, by_file[path])
        target = os.path.join(out, path)
        os.makedirs(os.path.dirname(target), exist_ok=True)
        with open(target, "w", encoding="utf-8") as copy:
            copy.write(text)


if __name__ == "__main__":
    try:
        main()
    except table.Fault as fault:
        sys.exit("weave.py: %s" % fault)
