#!/usr/bin/env python3
"""Checks that the files of server/consensus call each other in the order of server/layers.txt.

    check_order.py NM LIBRARY

LIBRARY is the module's static library, and NM the program that lists its symbols. Prints one line
per violation. The last line is "N passed, M failed".
"""
import collections
import pathlib
import re
import subprocess
import sys
from collections.abc import Iterator

ROOT = pathlib.Path(__file__).resolve().parents[2]
MODULE = ROOT / "server/consensus"
EXCEPTIONS_MAX = 15

# The paths of the files in their order, and the functions of later files that each may call.
Order = dict[str, set[str]]


def read_order() -> Order:
    text = (ROOT / "server/layers.txt").read_text(encoding="utf-8")
    return {path: set(names.split()) for path, names in re.findall(r"^ +- (\S+)(.*)", text, re.M)}


def read_symbols(nm: str, library: str) -> tuple[dict[str, str], dict[str, set[str]]]:
    """Returns the name of the source file that defines each symbol, and the symbols that each
    source file takes from elsewhere."""
    listing = subprocess.check_output([nm, "-A", "-P", "-g", library], text=True)
    homes, uses = {}, collections.defaultdict(set)
    for name, symbol, kind in re.findall(r"\[(\w+\.c)\.o\]: (\S+) (\w)", listing):
        if kind == "U":
            uses[name].add(symbol)
        elif kind in "TDRB":
            homes[symbol] = name
    return homes, uses


def check_list(order: Order) -> Iterator[str]:
    sources = {str(path.relative_to(MODULE)) for path in MODULE.rglob("*.c")}
    for path in sorted(sources - order.keys()):
        yield f"{path}: list it in server/layers.txt, after the files that it calls"
    for path in sorted(order.keys() - sources):
        yield f"{path}: server/layers.txt lists it, but it does not exist"
    if (count := sum(map(len, order.values()))) > EXCEPTIONS_MAX:
        yield f"server/layers.txt names {count} calls to later files; the limit is {EXCEPTIONS_MAX}"


def check_calls(order: Order, homes: dict[str, str], uses: dict[str, set[str]]) -> Iterator[str]:
    later = {pathlib.PurePath(path).name for path in order}
    for path, exceptions in order.items():
        name = pathlib.PurePath(path).name
        later.remove(name)
        if name not in homes.values():
            yield f"{path}: the library has no function of this file; build it first"
        upward = {symbol for symbol in uses[name] if homes.get(symbol) in later}
        for symbol in sorted(upward - exceptions):
            yield f"{path}: calls {symbol}, but {homes[symbol]} comes later in server/layers.txt"
        for symbol in sorted(exceptions - upward):
            yield f"{path}: needs no exception for {symbol} in server/layers.txt"


def main() -> int:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    order = read_order()
    results = [list(check_list(order)), list(check_calls(order, *read_symbols(*sys.argv[1:])))]
    for violation in sum(results, []):
        print("FAIL " + violation)
    failed = sum(bool(violations) for violations in results)
    print(f"{len(results) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
