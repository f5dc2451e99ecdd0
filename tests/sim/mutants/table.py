"""Reads and validates mutants.toml, the table of deliberate defects."""
import os
import tomllib

HERE = os.path.dirname(os.path.abspath(__file__))
ROOT = os.path.dirname(os.path.dirname(os.path.dirname(HERE)))
FIELDS = {"name", "breaks", "mode", "seeds", "caught_by", "options", "change"}


class Fault(Exception):
    """The table is invalid or does not match a source file."""


def read(path=os.path.join(HERE, "mutants.toml")):
    """Returns a dict from mode name to simulator arguments, and the list of mutants."""
    with open(path, "rb") as file:
        table = tomllib.load(file)
    mutants = table["mutant"]
    names = [mutant["name"] for mutant in mutants]
    for mutant in mutants:
        missing = FIELDS - {"caught_by", "options"} - mutant.keys()
        if missing or mutant.keys() - FIELDS:
            raise Fault(
                "%s: fields missing or unknown: %s"
                % (mutant["name"], ", ".join(sorted(missing | (mutant.keys() - FIELDS))))
            )
        if names.count(mutant["name"]) > 1:
            raise Fault("%s: duplicate mutant name" % mutant["name"])
        if mutant["mode"] not in table["mode"]:
            raise Fault("%s: unknown mode %s" % (mutant["name"], mutant["mode"]))
        for change in mutant["change"]:
            if os.path.normpath(change["file"]).startswith("tests/"):
                raise Fault(
                    "%s: changes %s, but only a defect in the program shows what the tests detect"
                    % (mutant["name"], change["file"])
                )
    return table["mode"], mutants


def changes(mutants):
    """Returns a dict from file name to a list of (mutant name, change)."""
    by_file = {}
    for mutant in mutants:
        for change in mutant["change"]:
            by_file.setdefault(change["file"], []).append((mutant["name"], change))
    return by_file
