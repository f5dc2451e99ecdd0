"""Reads and validates mutants.toml, the table of deliberate defects."""
import os
import tomllib

HERE = os.path.dirname(os.path.abspath(__file__))
ROOT = os.path.dirname(os.path.dirname(os.path.dirname(HERE)))
COMMON_FIELDS = {"name", "breaks", "change"}
SIMULATOR_FIELDS = {"mode", "seeds"}
OPTIONAL_FIELDS = {"caught_by", "options"}  # for the simulator
TEST_FIELDS = {"test", "fails_with"}


class Fault(Exception):
    """The table is invalid or does not match a source file."""


def check_fields(mutant):
    required = set(COMMON_FIELDS)
    if "test" in mutant:
        required |= TEST_FIELDS
    if "mode" in mutant or "test" not in mutant:
        required |= SIMULATOR_FIELDS
    if wrong := (mutant.keys() - OPTIONAL_FIELDS) ^ required:
        raise Fault(
            "%s: fields missing or unknown: %s" % (mutant["name"], ", ".join(sorted(wrong)))
        )


def read(path=os.path.join(HERE, "mutants.toml")):
    """Returns a dict from mode name to simulator arguments, and the list of mutants."""
    with open(path, "rb") as file:
        table = tomllib.load(file)
    mutants = table["mutant"]
    names = [mutant["name"] for mutant in mutants]
    for mutant in mutants:
        check_fields(mutant)
        if names.count(mutant["name"]) > 1:
            raise Fault("%s: duplicate mutant name" % mutant["name"])
        if "mode" in mutant and mutant["mode"] not in table["mode"]:
            raise Fault("%s: unknown mode %s" % (mutant["name"], mutant["mode"]))
        for change in mutant["change"]:
            if os.path.normpath(change["file"]).startswith("tests/"):
                raise Fault(
                    "%s: changes %s, but only a defect in the program shows what the tests detect"
                    % (mutant["name"], change["file"])
                )
    return table["mode"], mutants


def programs(mutant):
    """Yields the programs in which the mutant is tested."""
    if "test" in mutant:
        yield "proconsul"
    if mutant.get("mode", "").startswith("site"):
        yield "site"
    elif mutant.get("mode") == "fence":
        yield "fence"
    elif "mode" in mutant:
        yield "sim"


def changes(mutants):
    """Returns a dict from file name to a list of (mutant name, change)."""
    by_file = {}
    for mutant in mutants:
        for change in mutant["change"]:
            by_file.setdefault(change["file"], []).append((mutant["name"], change))
    return by_file
