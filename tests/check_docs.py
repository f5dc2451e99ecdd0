#!/usr/bin/env python3
"""Checks that the documentation agrees with the code.

- The tables of configuration keys and metrics equal what the sources generate.
- Each value in docs/reference/limits.md equals the constant that its row names.
- Each relative link in a Markdown file leads to an existing file and heading.
- Each source path in a Markdown file, and each docs/ path in any file, exists.

    check_docs.py           prints one line per problem, then "N passed, M failed" (checks)
    check_docs.py --write   regenerates the tables first
"""
import argparse
import ast
import collections
import difflib
import functools
import os
import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent
SOURCE_DIRECTORIES = ("raft", "kv", "session", "dns", "server")
LIMITS_PAGE = "docs/reference/limits.md"
STRING_LITERALS = r'(?:"[^"]*"\s*)+'


def read(path):
    return (ROOT / path).read_text(encoding="utf-8", errors="replace")


@functools.cache
def project_files():
    """Returns the relative path of every file, except build output and hidden directories."""
    paths = []
    for directory, subdirectories, names in os.walk(ROOT):
        subdirectories[:] = [
            name
            for name in subdirectories
            if not name.startswith(".") and name not in ("build", "__pycache__")
        ]
        paths += [os.path.relpath(os.path.join(directory, name), ROOT) for name in names]
    return sorted(path for path in paths if (ROOT / path).is_file())


def concatenate(literals):
    """Returns the text of adjacent C string literals."""
    return "".join(re.findall(r'"([^"]*)"', literals))


# --- Configuration keys and metrics ---

KEY_TABLES = {"config_keys": "", "config_service_keys": "service.", "config_check_keys": "check."}
KEY_STATUS = {
    "HONOURED": "supported",
    "IGNORED": "ignored",
    "ALWAYS": "always true",
    "REFUSED": "refused",
}


def config_rows():
    text = read("server/config/config_keys.c")
    notes = dict(re.findall(r"static const char (\w+)\[\] =\s*(%s);" % STRING_LITERALS, text))
    rows = []
    for table, prefix in KEY_TABLES.items():
        body = re.search(r"%s\[\] = \{(.*?)\n\};" % table, text, re.S)[1]
        for path, kind, use, note in re.findall(
            r'\{\s*"([^"]+)",\s*CONFIG_(\w+),\s*CONFIG_(\w+)(?:,\s*(note_\w+|%s))?'
            % STRING_LITERALS,
            body,
        ):
            rows.append(
                (
                    "`%s%s`" % (prefix, path),
                    kind.lower(),
                    KEY_STATUS[use],
                    concatenate(notes.get(note, note)),
                )
            )
    return rows


def metric_rows():
    rows = []
    for kind, name, label, text in re.findall(
        r'^METRIC\(\w+,\s*(\w+),\s*"([^"]+)",\s*"([^"]*)",\s*(%s)\)' % STRING_LITERALS,
        read("server/base/metrics_table.h"),
        re.M,
    ):
        rows.append(
            ("`%s%s`" % (name, "{%s}" % label if label else ""), kind.lower(), concatenate(text))
        )
    for name, kind, text in re.findall(
        r'\{"(process_[^"]+)",\s*"(\w+)",\s*(%s),' % STRING_LITERALS, read("server/base/metrics.c")
    ):
        rows.append(("`%s`" % name, kind, concatenate(text)))
    return sorted(rows)


# --- Constants ---

Constant = collections.namedtuple("Constant", "path name expression")


def constants_in(path):
    """Returns the file's enum constants that have an initializer, and its object-like macros."""
    code = re.sub(r"/\*.*?\*/", " ", read(path), flags=re.S)
    matches = list(re.finditer(r"^#define[ \t]+([A-Z][A-Z0-9_]*)[ \t]+(\S.*)$", code, re.M))
    for body in re.finditer(r"\benum\b[^;{(]*\{(.*?)\}", code, re.S):
        matches += re.compile(r"\b([A-Z][A-Z0-9_]*)\s*=\s*([^,}]+)").finditer(code, *body.span(1))
    return [Constant(path, match[1], " ".join(match[2].split())) for match in matches]


@functools.cache
def constants():
    return sorted(
        constant
        for path in project_files()
        if path.split("/")[0] in SOURCE_DIRECTORIES and path.endswith((".c", ".h"))
        for constant in constants_in(path)
    )


def find_constant(name, path=None):
    """Returns the constant of that name, preferably the one in `path`, or None."""
    return min(
        (constant for constant in constants() if constant.name == name),
        key=lambda constant: constant.path != path,
        default=None,
    )


def value_of(constant):
    """Returns the value of an integer constant, or None if it needs a compiler (sizeof)."""
    text = re.sub(r"\((?:size_t|int|unsigned|u?int\d+_t)\)|\bU?INT\d+_C\b", "", constant.expression)
    text = re.sub(r"\b(0[xX][0-9a-fA-F]+|\d+)[uUlL]+\b", r"\1", text).replace("/", "//")
    try:
        tree = ast.parse(text.strip(), mode="eval")
    except SyntaxError:
        return None
    values = {}
    for node in ast.walk(tree):
        if isinstance(node, (ast.Call, ast.Attribute)):
            return None
        if isinstance(node, ast.Name):
            operand = find_constant(node.id, constant.path)
            values[node.id] = value_of(operand) if operand not in (None, constant) else None
            if values[node.id] is None:
                return None
    # Only arithmetic is left.
    return eval(compile(tree, constant.path, "eval"), {"__builtins__": {}}, values)


# --- Generated tables ---

GENERATED = (
    ("docs/reference/configuration.md", "keys", ("Key", "Type", "Status", "Note"), config_rows),
    ("docs/reference/metrics.md", "metrics", ("Metric", "Type", "Description"), metric_rows),
)


def check_table(path, name, header, rows, write):
    if not rows:
        yield "%s: found nothing in the sources to generate the table from" % path
        return
    before, begin, rest = read(path).partition("<!-- table: %s -->\n" % name)
    shown, end, after = rest.partition("<!-- end of table -->")
    if not end:
        yield "%s: the markers of the table '%s' are missing" % (path, name)
        return
    lines = [
        "| %s |" % " | ".join(cell.replace("|", "\\|") for cell in row) for row in [header] + rows
    ]
    lines.insert(1, "|" + "---|" * len(header))
    if write:
        (ROOT / path).write_text(
            before + begin + "\n".join(lines) + "\n" + end + after, encoding="utf-8"
        )
        return
    for line in list(difflib.unified_diff(shown.splitlines(), lines, n=0))[2:]:
        if not line.startswith("@@"):
            yield "%s is out of date (run tests/check_docs.py --write): %s" % (path, line)


# --- Limits ---

BYTES = {"bytes": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
SECONDS = {"s": 1, "minutes": 60, "hours": 3600}
# The unit in a constant's name -> the units that the page may use for it.
UNITS = {
    "BYTES": BYTES,
    "DAYS": {"days": 1},
    "MS": {unit: factor * 10**3 for unit, factor in SECONDS.items()},
    "NS": {unit: factor * 10**9 for unit, factor in SECONDS.items()},
}


def check_limits():
    """Checks each row of the form | what | 64 KiB | what happens | `CONSTANT` |."""
    rows = re.findall(r"^\|[^|]*\| ([^|]*) \|.*\| `([A-Z][A-Z0-9_]*)` \|$", read(LIMITS_PAGE), re.M)
    if not rows:
        yield "%s: no row names a constant" % LIMITS_PAGE
    for shown, name in rows:
        constant = find_constant(name)
        units = next((UNITS[word] for word in name.split("_") if word in UNITS), {"": 1})
        number, _, unit = shown.replace(",", "").partition(" ")
        if constant is None:
            yield "%s: %s is not in the code" % (LIMITS_PAGE, name)
        elif (
            not number.isdigit()
            or unit not in units
            or int(number) * units[unit] != value_of(constant)
        ):
            yield "%s: %s is shown as %s, but the code says %s" % (
                LIMITS_PAGE,
                name,
                shown,
                value_of(constant),
            )


# --- Links and paths ---


def prose_of(path):
    """Returns a Markdown file without its fenced code blocks."""
    return re.sub(r"^ *```.*?^ *```", "", read(path), flags=re.M | re.S)


@functools.cache
def anchors_of(path):
    """Returns the anchors that GitHub and GitLab derive from a Markdown file's headings."""
    anchors, seen = set(), collections.Counter()
    for heading in re.findall(r"^#+ +(.*?) *$", prose_of(path), re.M):
        anchor = re.sub(r"[^\w -]", "", re.sub(r"\]\([^)]*\)", "", heading).lower()).replace(
            " ", "-"
        )
        anchors.add("%s-%d" % (anchor, seen[anchor]) if seen[anchor] else anchor)
        seen[anchor] += 1
    return anchors


def check_target(source, path, anchor):
    if not (ROOT / path).exists():
        yield "%s: %s does not exist" % (source, path)
    elif anchor and path.endswith(".md") and anchor not in anchors_of(path):
        yield "%s: %s has no heading #%s" % (source, path, anchor)


def check_links():
    for source in project_files():
        if not source.endswith(".md"):
            continue
        text = prose_of(source)
        inline_links = re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", text))
        for link in inline_links + re.findall(r"^\[[^]]+\]: +(\S+)", text, re.M):
            if not re.match(r"[a-z]+:", link):
                name, _, anchor = link.partition("#")
                path = (
                    os.path.normpath(os.path.join(os.path.dirname(source), name))
                    if name
                    else source
                )
                yield from check_target(source, path, anchor)
        # Other names below raft/, kv/ and session/ are data files or endpoints.
        for pattern in re.findall(
            r"`((?:server|tests)/[\w/.*-]+|(?:raft|kv|session|dns)/[\w/*-]+\.[ch])[` ]", text
        ):
            if not any(ROOT.glob(pattern.rstrip("/"))):
                yield "%s: %s does not exist" % (source, pattern)


def check_docs_paths():
    for source in project_files():
        text = read(source)
        if source.endswith((".c", ".h")):
            # The formatter may split a path between literals.
            text = re.sub(r'"\s*\n\s*"', "", text)
        for path, anchor in re.findall(
            r"\b(docs/[\w/-]+\.(?:md|yml|json|svg|png))\b(?:#([\w-]+))?", text
        ):
            yield from check_target(source, path, anchor)


def check_threat_model():
    page = "docs/reference/threat-model.md"
    for file, test in re.findall(r"`(test_\w+\.py)::(\w+)`", read(page)):
        if "def %s(" % test not in read("tests/e2e/" + file):
            yield "%s: %s has no test %s" % (page, file, test)
    for test, file in re.findall(r"`(\w+)`\s+in\s+`(tests/unit/[\w/]+\.c)`", read(page)):
        if (ROOT / file).exists() and "void %s(" % test not in read(file):
            yield "%s: %s has no test %s" % (page, file, test)
    for statement, tests in re.findall(r"^\| (.+?) \|(.*)\|$", read(page), re.M):
        if tests != " Test " and "`" not in tests:
            yield "%s: no test is named for: %s" % (page, statement)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--write", action="store_true", help="regenerate the tables before checking"
    )
    write = parser.parse_args().write
    checks = [
        check_table(path, name, header, rows(), write) for path, name, header, rows in GENERATED
    ]
    checks += [check_limits(), check_links(), check_docs_paths(), check_threat_model()]
    failed = 0
    for check in checks:
        problems = list(check)
        for problem in problems:
            print("FAIL " + problem)
        failed += bool(problems)
    print("%d passed, %d failed" % (len(checks) - failed, failed))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
