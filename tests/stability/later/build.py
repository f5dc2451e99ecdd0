#!/usr/bin/env python3
"""Builds a program that pretends to be a later release, from a copy of the sources with the changes
in changes.toml. The real program contains nothing of them.

    build.py           builds the program in build/later, and prints its path
    build.py --check   fails unless every change still applies to the sources
"""
import fcntl
import os
import pathlib
import subprocess
import sys
import tomllib

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[2]
BUILD = ROOT / "build" / "later"
COPIED = ("raft", "kv", "session", "dns", "server")
LINKED = ("CMakeLists.txt", "README.md", "docs")


def changed_files():
    """Returns a dict from a file's relative path to its new text."""
    texts = {}
    for change in tomllib.loads((HERE / "changes.toml").read_text())["change"]:
        name = change["file"]
        text = texts.get(name) or (ROOT / name).read_text()
        anchor = change.get("after") or change["before"]
        if text.count(anchor) != 1:
            sys.exit("%s has this text %d times: %s" % (name, text.count(anchor), anchor.strip()))
        position = text.index(anchor)
        if "after" in change:
            position += len(anchor)
        texts[name] = text[:position] + change["add"] + text[position:]
    return texts


def files_in(root):
    paths = (path for name in COPIED for path in (root / name).rglob("*"))
    return {str(path.relative_to(root)) for path in paths if path.is_file()}


def copy_sources(copy):
    """Leaves the files alone that are up to date, so that a second build is quick."""
    changed, names = changed_files(), files_in(ROOT)
    for name in files_in(copy) - names:
        (copy / name).unlink()
    for name in names:
        content = changed[name].encode() if name in changed else (ROOT / name).read_bytes()
        target = copy / name
        if not target.exists() or target.read_bytes() != content:
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(content)
    for name in LINKED:
        if not (copy / name).is_symlink():
            (copy / name).symlink_to(os.path.relpath(ROOT / name, copy))


def main():
    if sys.argv[1:] == ["--check"]:
        changed_files()
        return
    BUILD.mkdir(parents=True, exist_ok=True)
    # Several tests need the program, and may run at the same time.
    with open(BUILD / "lock", "wb") as guard:
        fcntl.flock(guard, fcntl.LOCK_EX)
        copy_sources(BUILD / "sources")
        subprocess.run(
            "cmake -S sources -B b -G Ninja -DPROCONSUL_TESTS=OFF -DCMAKE_BUILD_TYPE=None"
            " && ninja -j2 -C b proconsul",
            shell=True,
            cwd=BUILD,
            env={**os.environ, "CFLAGS": "-w"},
            stdout=sys.stderr,
            check=True,
        )
    print(BUILD / "b" / "proconsul")


if __name__ == "__main__":
    main()
