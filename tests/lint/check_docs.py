#!/usr/bin/python3
"""Checks that the documentation agrees with the code.

- The reference lists exactly the settings, metrics and findings of the sources, and the rules of
  alerts.yml. Each setting has a default and a meaning.
- The paragraphs about the findings are the program's texts. Each alert names its remedy.
- Each value on the page of limits equals the constant that its row names. So does each figure
  that figures.toml lists.
- The commands in the manual and in the program's messages take tokens from files.
- Each relative link in a Markdown file leads to an existing file and heading.
- Each page is listed once, in docs/README.md or in the README.md of its own directory. The incident
  page lists the runbooks, and the pages that have moved are not listed.
- Each diagram was drawn from the present version of its source.
- Each source path in a Markdown file, and each docs/ path in any file, exists.
- Each test that a page names exists.
- Each guarantee has a test with a mutant, and all mutants still apply to the sources.
- Each path, function and constant that docs/internals/architecture.md cites exists.
- Only the pages about upgrades and stored data name a version that can no longer be in a site.

    check_docs.py           prints one line per problem, then "N passed, M failed" (checks)
    check_docs.py --write   regenerates the tables first
"""
import argparse
import ast
import collections
import difflib
import functools
import hashlib
import os
import pathlib
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator

import yaml

ROOT = pathlib.Path(__file__).resolve().parents[2]
SOURCE_DIRECTORIES = ("raft", "kv", "session", "dns", "server")
INDEX_PAGE = "docs/README.md"
INTERNALS = "docs/internals/"
INTERNALS_INDEX_PAGE = INTERNALS + "README.md"
INDEX_PAGES = (
    INDEX_PAGE,
    "docs/how-to/README.md",
    "docs/reference/README.md",
    INTERNALS_INDEX_PAGE,
)
INCIDENT_PAGE = "docs/how-to/troubleshooting.md"
RUNBOOKS = "docs/runbooks/"
LIMITS_PAGE = "docs/reference/limits.md"
FIGURES = "tests/lint/figures.toml"
SETTINGS_PAGE = "docs/reference/configuration.md"
FIELDS_PAGE = "docs/reference/agent.md"
DIFFERENCES_PAGE = "docs/reference/differences.md"
METRICS_PAGE = "docs/reference/metrics.md"
FINDINGS_PAGE = "docs/reference/doctor.md"
GUARANTEES_PAGE = "docs/reference/guarantees.md"
MUTANTS = "tests/sim/mutants/"
GUARANTEE_TESTS = MUTANTS + "guarantees.toml"
REASONS_TABLE = "server/diagnostics/patroni/patroni_reasons.h"
ARCHITECTURE_PAGE = "docs/internals/architecture.md"
# The releases before 1.2.0, but not a part of an address or of a longer version.
OLD_VERSION = re.compile(r"(?<![\w.])(?:0\.[1-9]|1\.[01])\.0(?!\.?\w)")
HISTORY_PAGES = (
    "docs/how-to/upgrade.md",
    "docs/internals/formats.md",
    "docs/reference/changes.md",
    "docs/reference/stability.md",
)
# These only forward the links that earlier releases print.
MOVED_PAGES = ("docs/how-to/fencing.md", "docs/reference/early-failover.md")
ALERT_RULES = "docs/how-to/alerts.yml"
TOKEN_GUIDE = "docs/how-to/deploy.md#pass-a-token"
WRITE_COMMAND = "tests/lint/check_docs.py --write"
STRING_LITERALS = r'(?:"(?:[^"\\]|\\.)*"\s*)+'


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
    return "".join(re.findall(r'"((?:[^"\\]|\\.)*)"', literals))


def c_files():
    return [
        path
        for path in project_files()
        if path.split("/")[0] in SOURCE_DIRECTORIES and path.endswith((".c", ".h"))
    ]


def parse_rows(path, text, start, rest):
    """Returns the groups of each row of a C table. A row that matches `start` must also match
    `rest`, because a row of an unexpected form would otherwise escape all checks."""
    rows = re.findall(start + rest, text, re.M)
    if not rows or len(rows) != len(re.findall(start, text, re.M)):
        raise ValueError("%s has a table row that tests/lint/check_docs.py cannot parse" % path)
    return rows


def section_of(path, heading):
    """Returns the text under a heading such as "## Findings", including its subsections."""
    text = read(path).partition("\n%s\n" % heading)[2]
    return re.split(r"(?m)^#{1,%d} " % heading.count("#"), text)[0]


def check_names(page, listed, actual):
    """Checks that the list `listed` has each of the names in `actual` once, and no others."""
    for name in sorted({*listed, *actual}):
        if name not in actual:
            yield "%s lists %s, which the program does not have" % (page, name)
        elif name not in listed:
            yield "%s does not list %s" % (page, name)
        elif listed.count(name) > 1:
            yield "%s lists %s more than once" % (page, name)


def check_table(path, name, header, rows, write, command=WRITE_COMMAND):
    """Compares a generated table with `rows`, or replaces it if `write` is true."""
    if not rows:
        yield "%s: found nothing in the sources to generate the table from" % path
        return
    lines = [
        "| %s |" % " | ".join(cell.replace("|", "\\|") for cell in row) for row in [header] + rows
    ]
    lines.insert(1, "|" + "---|" * len(header))
    yield from check_generated(path, name, lines, write, command)


def check_generated(path, name, lines, write, command=WRITE_COMMAND):
    """Compares the text between two markers with `lines`, or replaces it if `write` is true."""
    before, begin, rest = read(path).partition("<!-- table: %s -->\n" % name)
    shown, end, after = rest.partition("<!-- end of table -->")
    if not end:
        yield "%s: the markers of the table '%s' are missing" % (path, name)
        return
    if write:
        (ROOT / path).write_text(
            before + begin + "\n".join(lines) + "\n" + end + after, encoding="utf-8"
        )
        return
    for line in list(difflib.unified_diff(shown.splitlines(), lines, n=0))[2:]:
        if not line.startswith("@@"):
            yield "%s is out of date (run %s): %s" % (path, command, line)


# --- Settings ---

KEYS_SOURCE = "server/config/config_keys.c"
FIELD_SECTIONS = {"service": "## Service definitions", "check": "## Check types"}
KEY_TABLES = {"config_keys": "", "config_service_keys": "service.", "config_check_keys": "check."}
KEY_STATUS = {
    "HONOURED": "supported",
    "IGNORED": "ignored",
    "ALWAYS": "always true",
    "REFUSED": "refused",
}

# These keys are not stored among the plain settings, so their rows do not say that they reload.
DEFINITION_KEYS = ("service", "services", "check", "checks", "watches")
ZERO_VALUES = {"string": '`""`', "strings": "`[]`", "map": "`{}`"}
DURATION_UNITS = {"h": 3600 * 10**9, "m": 60 * 10**9, "s": 10**9, "ms": 10**6}
# A larger maximum only reflects the width of an integer.
SHOWN_RANGE_MAX = 10**8
SETTING_ROW = re.compile(r"^\| (`[^|]*`) \|([^|]*)\|[^|]*\|([^|]*)\|$", re.M)

# `columns` is the C text of the key's row after its status.
Setting = collections.namedtuple("Setting", "key type status columns")


def settings():
    row = r'\s*"([^"]+)",\s*CONFIG_(\w+),\s*CONFIG_(\w+)([^{}]*)\}'
    for table, prefix in KEY_TABLES.items():
        body = re.search(r"%s\[\] = \{(.*?)\n\};" % table, read(KEYS_SOURCE), re.S)[1]
        for key, kind, use, columns in parse_rows(KEYS_SOURCE, body, r"^    \{", row):
            yield Setting(prefix + key, kind.lower(), KEY_STATUS[use], " ".join(columns.split()))


def number_in(setting, pattern):
    """Returns the value of the C expression that `pattern` finds in a key's row, or 0."""
    found = re.search(pattern, setting.columns)
    text = found[1] if found else "0"
    text = re.sub(r"\bU?INT(\d+)_MAX\b", lambda width: "((1 << %s) - 1)" % width[1], text)
    return value_of(Constant(KEYS_SOURCE, setting.key, text))


def default_of(setting):
    """Returns the default as the page shows it, and the range or "". The default is None if code
    outside the table chooses it."""
    if "FIELD(" not in setting.columns:
        return (ZERO_VALUES[setting.type] if setting.type in ("strings", "map") else None), ""
    if setting.type == "bool":
        return "`true`" if ".initial = true" in setting.columns else "`false`", ""
    if setting.type == "string":
        text = re.search(r'\.initial_text = (".*?")', setting.columns)
        return "`%s`" % text[1] if text else ZERO_VALUES["string"], ""
    value = number_in(setting, r"\.initial = ([^,]+)")
    lowest = number_in(setting, r"(?:\.min = |RANGE\()([^,]+)")
    if value < lowest:
        return None, ""  # The value means "not set".
    if setting.type == "duration":
        unit = next(unit for unit, ns in DURATION_UNITS.items() if value % ns == 0)
        return '`"%d%s"`' % (value // DURATION_UNITS[unit], unit) if value else '`"0s"`', ""
    highest = number_in(setting, r"RANGE\([^,]+, ([^,]+)\)")
    return str(value), " (%d to %d)" % (lowest, highest) if highest <= SHOWN_RANGE_MAX else ""


def setting_row(cells, supported):
    """Returns a row of the page, with the cells that config_keys.c determines filled in."""
    names, default, meaning = (cell.strip() for cell in cells.groups())
    row = [supported.get(name) for name in re.findall(r"`([^`]+)`", names)]
    if None in row:
        return cells[0]
    defaults, ranges = zip(*map(default_of, row))
    if None not in defaults:
        default = ", ".join(defaults if len(set(defaults)) > 1 else defaults[:1]) + ranges[0]
    reloads = {".reloads = true" in one.columns or one.key in DEFINITION_KEYS for one in row}
    if len(reloads) > 1 or len(set(ranges)) > 1:
        raise ValueError("%s: %s need separate rows" % (SETTINGS_PAGE, names))
    return "| %s | %s |%s| %s |" % (names, default, " yes " if True in reloads else " ", meaning)


def check_supported_settings(write):
    """Authors write the keys and the meaning of a row, and a default that only code knows."""
    supported = {one.key: one for one in settings() if one.status == "supported"}
    if write:
        text = SETTING_ROW.sub(lambda cells: setting_row(cells, supported), read(SETTINGS_PAGE))
        (ROOT / SETTINGS_PAGE).write_text(text, encoding="utf-8")
    listed = []
    for cells in SETTING_ROW.finditer(read(SETTINGS_PAGE)):
        listed += re.findall(r"`([^`]+)`", cells[1])
        if cells[0] != (row := setting_row(cells, supported)):
            yield "%s is out of date (run %s): %s" % (SETTINGS_PAGE, WRITE_COMMAND, row)
        for name, cell in ("default", cells[2]), ("meaning", cells[3]):
            if not re.search(r"[\w`]", cell):
                yield "%s gives no %s for %s" % (SETTINGS_PAGE, name, cells[1])
    fields = [key for key in supported if key.startswith(("service.", "check."))]
    yield from check_names(SETTINGS_PAGE, listed, supported.keys() - fields)

    # The page about services uses the spelling of the HTTP API.
    for key in fields:
        kind, _, field = key.partition(".")
        section = section_of(FIELDS_PAGE, FIELD_SECTIONS[kind])
        if "`%s`" % field.replace("_", "") not in section.lower():
            yield "%s does not describe %s" % (FIELDS_PAGE, key)


def check_settings(write=False):
    yield from check_supported_settings(write)
    groups = collections.defaultdict(list)
    for setting in sorted(settings()):
        if setting.status != "supported":
            groups[setting.status].append("`%s`" % setting.key)
    rows = [(status, ", ".join(keys)) for status, keys in sorted(groups.items())]
    yield from check_table(DIFFERENCES_PAGE, "unsupported keys", ("Status", "Keys"), rows, write)


# --- Metrics ---

# The files that compute the name for metrics_add: a pattern that finds the constant part of each
# name, and the forms in which the page shows it.
COMPUTED_METRICS = {
    "server/api/http/http_timing.c": (r'sizeof\(name\), "(\w+)\.%s', ["%s.<METHOD>.<path>"]),
    "server/daemon/server/wan_routes.c": (r'\[WAN_\w+\] =\s*\{"([^"]+)"', ["%s"]),
    "server/consensus/consensus_metrics.c": (
        r'follower_metric\(\s*metrics,\s*\w+,\s*"([^"]+)"',
        ["raft.replication.%s.<id>", "raft.replication.%s"],
    ),
}


def fixed_metrics():
    """Yields the type, name and description of each series that exists from the start."""
    path = "server/base/metrics_table.h"
    row = r'\w+,\s*(GAUGE|COUNTER|SAMPLE),\s*"([^"]+)",\s*"(\w*)[^"]*",\s*(%s)\)' % STRING_LITERALS
    for kind, name, label, text in parse_rows(path, read(path), r"^METRIC\(", row):
        yield kind.lower(), "%s{%s}" % (name, label) if label else name, concatenate(text)
    path = "server/base/metrics.c"
    row = r'(\w+)",\s*"(gauge|counter)",\s*(%s),' % STRING_LITERALS
    for name, kind, text in parse_rows(path, read(path), '"process_', row):
        yield kind, "process_" + name, concatenate(text)


def check_metrics(write=False):
    metrics = sorted(set(fixed_metrics()))
    for table in ("gauge", "counter", "sample"):
        rows = [("`%s`" % name, text) for kind, name, text in metrics if kind == table]
        yield from check_table(METRICS_PAGE, table + "s", ("Metric", "Description"), rows, write)

    added = []
    for path in c_files():
        if path.startswith("server/base/metrics."):
            continue
        for name in re.findall(r"metrics_add\([^,]+,[^,]+,\s*([^,]+),", read(path)):
            if name.startswith('"'):
                added.append(concatenate(name))
            elif path in COMPUTED_METRICS:
                pattern, forms = COMPUTED_METRICS[path]
                added += [form % part for part in re.findall(pattern, read(path)) for form in forms]
            else:
                yield "%s computes the name of a metric; add it to COMPUTED_METRICS" % path
    section = section_of(METRICS_PAGE, "### Metrics that appear on demand")
    yield from check_names(METRICS_PAGE, re.findall(r"^\| `([^`{]+)", section, re.M), added)


# --- Findings and alerts ---


def finding_codes():
    """Returns the codes that `proconsul doctor` can report."""

    def codes(path, prefix):
        return set(parse_rows(path, read(path), r"^ +\[%s_\w+\] =\s*\{" % prefix, r'\s*"([^"]+)"'))

    # Doctor appends a cluster's status to the code "patroni-".
    own = codes("server/diagnostics/doctor/doctor_findings.c", "DOCTOR") - {"patroni-"}
    statuses = codes("server/diagnostics/patroni/patroni_text.c", "PATRONI")
    return own | {"patroni-" + status for status in statuses}


PLACEHOLDERS = {
    "Nodes": "`HOST`",
    "Node": "`HOST`",
    "Cluster": "`SCOPE`",
    "Holder": "`MEMBER`",
    "Key": "`LEADER_KEY`",
    "Scope": "`OTHER_SCOPE`",
    "Role": "primary",
}
# What {Detail} or {Subject} stands for in each finding. The default is DETAILS.
FINDING_DETAILS = {
    "ADDRESS": "packet-loss second-cluster",
    "ADDRESS and OTHER_ADDRESS": "host-cloned",
    "ALIAS leads to NAME": "alias-unresolved",
    "CHECK": "check-critical",
    "CHECK waits for the service ID": "check-without-service",
    "COUNT": "hidden keyring-rotation size-exceeded size-outdated",
    "DATACENTER": "datacenter-unreachable",
    "ERROR": "acl-replication-failing host-cannot-connect host-file",
    "HOST has changed from OLD to NEW": "address-changed",
    "INSTANCE": "patroni-other-cluster registration-lost",
    "KIND": "token-expiring token-unknown",
    "MEMBER": "dns-cannot-ask-patroni patroni-duplicate-member patroni-former-primary "
    "patroni-serf-health",
    "NAME": "dns-denied patroni-bare-cname registration-rejected",
    "NAME for COUNT seconds": "dns-ttl",
    "NAME with ADDRESS instead of OTHER_ADDRESS": "dns-wrong",
    "only COUNT of its TOTAL servers": "servers-missing",
    "OTHER_MEMBER": "patroni-stale-claim patroni-wrong-name",
    "OTHER_SCOPE": "patroni-shared-name patroni-shared-system-id",
    "PATRONI_HOST with a token that lacks PERMISSION on NAME": "patroni-denied",
    "REASON": "acl-replication-stopped early-failover-not-armed incomplete patroni-unfenced",
    "RESOURCE": "limit-near",
    "SECONDS": "patroni-timing",
    "SERVER": "clock-differs disk-space host-silent server-behind server-down server-link",
    "SERVICE": "citus-no-coordinator-name readers-unfiltered",
    "SETTING": "gossip-unverified patroni-config-rejected patroni-slow-standby-detection "
    "setting-differs",
    " SETTINGS": "restart-pending",
    "FILE": "site-files-differ",
    "VERSION": "agent-versions",
    "VERSIONS": "server-versions",
    " WATCH": "watch-failed",
}
# A command in a sentence ends at a punctuation mark, or before one of these words.
COMMAND_IN_TEXT = re.compile(
    r"(?<!`)\b(?:proconsul|patronictl|systemctl|ss)"
    r"(?: (?!(?:and|for|if|on|or|there|to|with)\b)[\w`=-]+(?:\.\w+)*)+"
)


def finding_texts():
    """Returns {code: (severity, summary, advice)}, with the texts as C expressions."""
    text = r"\s*(%s|\w+)" % STRING_LITERALS
    found = {}
    path = "server/diagnostics/patroni/patroni_text.c"
    row = r'\s*"([^"]+)",%s,%s,%s\}' % (text, text, text)
    for status, fact, summary, advice in parse_rows(
        path, read(path), r"^ +\[PATRONI_\w+\] =\s*\{", row
    ):
        if summary == "NULL":
            summary = '"Patroni cluster {Cluster} " %s "."' % fact
        if advice == "NULL":
            advice = '"The advice depends on the reason; see docs/reference/patroni-status.md."'
            reasons = re.findall(
                r"%s,[^,]+,[^,]+,%s,%s\)" % (status.upper().replace("-", "_"), text, text),
                read(REASONS_TABLE),
            )
            if len(reasons) == 1:
                advice = reasons[0][1]
        found["patroni-" + status] = ("Status of a cluster", summary, advice)
    path = "server/diagnostics/doctor/doctor_findings.c"
    row = r'\s*"([^"]+)",\s*(\w+),[^,]+,%s,%s\}' % (text, text)
    for code, severity, *texts in parse_rows(path, read(path), r"^ +\[DOCTOR_\w+\] =\s*\{", row):
        found[code] = (severity.capitalize(), *texts)
    return found


def detail_of(code):
    for detail, codes in FINDING_DETAILS.items():
        if code in codes.split():
            return re.sub(r"[A-Z_]+", r"`\g<0>`", detail)
    return "`DETAILS`"


def markdown_of(expression, code):
    """Converts one of the program's texts, which is given as string literals or as a macro."""
    if not expression.startswith('"'):
        header = read("server/diagnostics/patroni/patroni_scan.h").replace("\\\n", "")
        expression = re.search(r"#define %s (.*)" % expression, header)[1]
    text = concatenate(expression).replace('\\"', '"')
    text = re.sub(r"`(proconsul [^`]*)`", r"\1", text)  # Code cannot be nested.
    text = re.sub(r"\{(\w+)\}", lambda name: PLACEHOLDERS.get(name[1], detail_of(code)), text)
    text = COMMAND_IN_TEXT.sub(lambda command: "`%s`" % command[0].replace("`", ""), text)
    text = re.sub(r"([\w.]+\.)`(?=[A-Z])", r"`\1", text)  # a name that ends a setting
    return re.sub(r"docs/([\w/-]+\.md)(#[\w-]+)?", r"[\1](../\1\2)", text)


def runbook_rows():
    """Yields a table's path, a code of `doctor`, and the name of one of that code's runbooks."""
    path = "server/diagnostics/runbook/runbook.c"
    for code, name in parse_rows(path, read(path), r"^    \{", r'"(.+)", "(.+)"\}'):
        yield path, code, name
    row = r'\w+,\s*"(.+?)",\s*\w+,\s*\w+,\s*(\w+),\s*\w+,\s*(?:"([\w-]+)"|NULL),'
    for reason, problem, name in parse_rows(REASONS_TABLE, read(REASONS_TABLE), r"^REASON\(", row):
        if name:
            yield REASONS_TABLE, "patroni-" + problem.lower().replace("_", "-"), name
        if reason == "primary-down":  # patroni_text.c gives this reason to a second problem.
            yield REASONS_TABLE, "patroni-not-in-dns", name


def check_findings(write=False):
    runbooks = collections.defaultdict(set)
    codes = finding_codes()
    for path, code, name in runbook_rows():
        runbooks[code].add("[%s](../runbooks/%s.md)" % (name, name))
        if code not in codes:
            yield "%s: the program does not report %s" % (path, code)
    texts, lines = finding_texts(), [""]
    for code in sorted(codes):
        severity, summary, advice = texts[code]
        paragraph = "*%s.* %s %s" % (
            severity,
            markdown_of(summary, code),
            markdown_of(advice, code),
        )
        if not paragraph.endswith("."):
            paragraph += "."
        if links := sorted(runbooks[code]):
            paragraph += " Runbook%s: %s." % ("s" * (len(links) > 1), ", ".join(links))
        lines += ["### `%s`" % code, "", paragraph, ""]
    yield from check_generated(FINDINGS_PAGE, "findings", lines, write)


def check_alerts(write=False):
    rows = []
    for group in yaml.safe_load(read(ALERT_RULES))["groups"]:
        for rule in group["rules"]:
            page = rule["annotations"].get("page", "")
            if not page.startswith(RUNBOOKS) and ("#" not in page or INCIDENT_PAGE in page):
                yield "%s: %s does not link to a remedy" % (ALERT_RULES, rule["alert"])
            path, _, anchor = page.partition("#")
            yield from check_target(ALERT_RULES, path, anchor)
            link = "[`%s`](../%s)" % (rule["alert"], page.removeprefix("docs/"))
            rows.append((link, rule["labels"]["severity"], rule.get("for", "0s")))
    header = ("Alert", "Severity", "Fires after")
    yield from check_table(METRICS_PAGE, "alerts", header, sorted(rows), write)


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
    return sorted(constant for path in c_files() for constant in constants_in(path))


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


# --- Limits ---

BYTES = {"bytes": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
SECONDS = {"s": 1, "seconds": 1, "m": 60, "minutes": 60, "hours": 3600}
# The unit in a constant's name -> the units that the page may use for it.
UNITS = {
    "BYTES": BYTES,
    "DAYS": {"days": 1},
    "MS": {unit: factor * 10**3 for unit, factor in SECONDS.items()},
    "NS": {unit: factor * 10**9 for unit, factor in SECONDS.items()},
}
FIGURE = r"\d+(?:,\d{3})*(?: ?(?:%s)\b)?" % "|".join([*BYTES, *SECONDS, "days"])


def check_figure(page: str, name: str, shown: str) -> Iterator[str]:
    """Compares a text such as "64 KiB" with the constant `name`."""
    constant = find_constant(name)
    units = next((UNITS[word] for word in name.split("_") if word in UNITS), {"": 1})
    figure = re.fullmatch(r"(\d+) ?(\w*)", shown.replace(",", ""))
    if constant is None:
        yield "%s: %s is not in the code" % (page, name)
    elif (
        not figure
        or figure[2] not in units
        or int(figure[1]) * units[figure[2]] != value_of(constant)
    ):
        yield "%s: %s is shown as %s, but the code says %s" % (
            page,
            name,
            shown,
            value_of(constant),
        )


def check_limits(page=LIMITS_PAGE):
    """Checks each row of the form | what | 64 KiB | optional effect | `CONSTANT` |."""
    rows = re.findall(r"^\|[^|]*\| ([^|]*) \|.* `([A-Z][A-Z0-9_]*)` \|$", read(page), re.M)
    if not rows:
        yield "%s: no row names a constant" % page
    for shown, name in rows:
        yield from check_figure(page, name, shown)


def check_figures() -> Iterator[str]:
    """Checks the limits that stand in sentences, or in other tables."""
    for page, phrases in tomllib.loads(read(FIGURES)).items():
        text = " ".join(read(page).split())
        for name, phrase in phrases.items():
            pattern = ("(%s)" % FIGURE).join(map(re.escape, phrase.split("{}")))
            found = re.findall(pattern, text)
            if not found:
                yield "%s: %s no longer says '%s'" % (FIGURES, page, phrase)
            for shown in found:
                yield from check_figure(page, name, shown)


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


def entries_of(index):
    """Returns the pages that an index lists. An entry is a list item that begins with a link."""
    links = re.findall(r"(?m)^(?:-|\d+\.) \[[^]]+\]\(([^)#]+)\)", prose_of(index))
    return [os.path.join(os.path.dirname(index), link) for link in links]


def check_index():
    listed = [page for index in INDEX_PAGES for page in entries_of(index)]
    for page in manual_pages():
        if page.startswith(RUNBOOKS):
            if page.removeprefix("docs") not in read(INCIDENT_PAGE):
                yield "%s does not list %s" % (INCIDENT_PAGE, page)
        elif listed.count(page) > 1:
            yield "the indexes list %s more than once" % page
        elif page not in (*listed, INDEX_PAGE, INTERNALS_INDEX_PAGE, *MOVED_PAGES):
            index = INTERNALS_INDEX_PAGE if page.startswith(INTERNALS) else INDEX_PAGE
            yield "%s does not list %s" % (index, page)


def check_diagrams() -> Iterator[str]:
    """Compares checksums, because each version of Graphviz draws a slightly different picture."""
    for source in project_files():
        if source.startswith("docs/") and source.endswith(".dot"):
            picture = source.removesuffix(".dot") + ".svg"
            checksum = hashlib.sha256(read(source).encode()).hexdigest()
            if not (ROOT / picture).exists() or checksum not in read(picture):
                yield "%s is out of date (run sh docs/images/draw.sh)" % picture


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


# --- Age ---


def manual_pages():
    return [path for path in project_files() if path.startswith("docs/") and path.endswith(".md")]


def check_old_versions():
    for page in manual_pages():
        if page not in HISTORY_PAGES:
            for version in sorted(set(OLD_VERSION.findall(read(page)))):
                yield "%s names version %s, which can no longer be in a site" % (page, version)


# --- Tokens ---

TOKEN_FOR_CURL = re.compile(r"""sed (['"])s/\^/X-Consul-Token: /\1""")
# The ways that put a token into a process's arguments, or into a variable that patronictl obeys.
OTHER_TOKENS = re.compile(
    "|".join(
        (
            r"X-Consul-Token:",
            r"Authorization: *Bearer",
            r"--oauth2-bearer",
            r"[?&]token=",
            r"(?<![\w-])--?token[ =]",
            r"(?<![\w-])--?secret[ =](?![@-])",
            r"set-agent-token (?:-\S+ )*\w+ (?![@-])",
            r"\$\((?:cat |<)[^)]*token",
            r"CONSUL_HTTP_TOKEN=",
        )
    ),
    re.I,
)


def messages_in(path: str) -> list[str]:
    """Returns the strings of a C file that have several words, as a command has."""
    literals = re.findall(r"(?s)/\*.*?\*/|'(?:[^'\\]|\\.)'|(%s)" % STRING_LITERALS, read(path))
    return [text for text in map(concatenate, literals) if " " in text]


def check_tokens() -> Iterator[str]:
    """A command reads its token from a file, and sed pipes that file to curl as a header."""
    scripts = [path for path in project_files() if re.fullmatch(r"(docs|server)/.*\.sh", path)]
    texts = {path: [read(path)] for path in ["README.md", *manual_pages(), *scripts]}
    texts |= {path: messages_in(path) for path in c_files() if "token" in read(path).lower()}
    for path, parts in texts.items():
        for text in parts:
            for way in OTHER_TOKENS.findall(TOKEN_FOR_CURL.sub("", text)):
                yield "%s passes a token with '%s'; see %s" % (path, way.strip(), TOKEN_GUIDE)


# --- Tests ---


def check_pytest_name(source, name):
    file, test = name.split("::")
    paths = [path for path in project_files() if path.endswith("/" + file)]
    if not any("\ndef %s(" % test in read(path) for path in paths):
        yield "%s: %s has no test %s" % (source, file, test)


def check_named_tests():
    """Checks each `test_file.py::test_name`, and each `name` in `tests/unit/file.c`."""
    for page in project_files():
        if not page.endswith(".md"):
            continue
        for name in re.findall(r"`(test_\w+\.py::\w+)`", read(page)):
            yield from check_pytest_name(page, name)
        for test, file in re.findall(r"`(\w+)`\s+in\s+`(tests/unit/[\w/]+\.c)`", read(page)):
            if (ROOT / file).exists() and "void %s(" % test not in read(file):
                yield "%s: %s has no test %s" % (page, file, test)


def check_guarantees_are_listed():
    """A guarantee is a list item that begins with a bold sentence."""
    phrases = [entry["says"] for entry in tomllib.loads(read(GUARANTEE_TESTS))["guarantee"]]
    bold = re.findall(r"(?ms)^- \*\*(.*?)\*\*", read(GUARANTEES_PAGE))
    sentences = [" ".join(sentence.split()) for sentence in bold]
    for sentence in sentences:
        if not any(phrase in sentence for phrase in phrases):
            yield "%s has no tests for: %s" % (GUARANTEE_TESTS, sentence)
    for phrase in phrases:
        if (count := sum(phrase in sentence for sentence in sentences)) != 1:
            yield "%s: %d guarantees say '%s'" % (GUARANTEE_TESTS, count, phrase)


def check_guarantees():
    yield from check_guarantees_are_listed()
    mutants = tomllib.loads(read(MUTANTS + "mutants.toml"))["mutant"]
    mutated = {mutant["test"] for mutant in mutants if "test" in mutant}
    suite = re.findall(
        r"(?m)^proconsul_(?:test|simulation|site_fault)\((\w+) ", read("tests/suite.cmake")
    )
    named = set()
    for entry in tomllib.loads(read(GUARANTEE_TESTS))["guarantee"]:
        tests = entry["tests"]
        if not tests or tests[0] not in mutated - named:
            yield "%s: no test with its own mutant comes first for: %s" % (
                GUARANTEE_TESTS,
                entry["says"],
            )
        for test in tests:
            if "::" in test:
                yield from check_pytest_name(GUARANTEE_TESTS, test)
            elif test not in suite:
                yield "%s: tests/suite.cmake has no test %s" % (GUARANTEE_TESTS, test)
        named.update(tests)
    for test in sorted(mutated - named):
        yield "%s does not name %s, which has a mutant" % (GUARANTEE_TESTS, test)


def check_mutants():
    command = [sys.executable, ROOT / MUTANTS / "weave.py", "--check"]
    done = subprocess.run(command, stderr=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        yield "%smutants.toml needs an update: %s" % (MUTANTS, done.stderr.strip())


def check_later_release():
    command = [sys.executable, ROOT / "tests/stability/later/build.py", "--check"]
    done = subprocess.run(command, stderr=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        yield "tests/stability/later/changes.toml needs an update: %s" % done.stderr.strip()


def check_architecture():
    """A path is relative to the root or to server/, or in a table's last column to tests/e2e. A
    file may also be cited by its name alone."""
    text = prose_of(ARCHITECTURE_PAGE)
    last_column = r"(?m)[^|\n]*\|$"
    for path in re.findall(r"`([^`]+)`", "".join(re.findall(last_column, text))):
        yield from check_target(ARCHITECTURE_PAGE, "tests/e2e/" + path, "")
    code = re.sub(r"/\*.*?\*/", "", "".join(map(read, c_files())), flags=re.S)
    functions = set(re.findall(r"^\w[^(;\n]*?\b(\w+)\(", code, re.M))
    files = {os.path.basename(path) for path in c_files()}
    for name in re.findall(r"`([\w/.]+)`", re.sub(last_column, "", text)):
        if "/" in name:
            exists = (ROOT / name).exists() or (ROOT / "server" / name).exists()
        elif name.endswith((".c", ".h")):
            exists = name in files
        elif name.isupper():
            exists = find_constant(name) is not None
        else:
            exists = "_" not in name or name in functions
        if not exists:
            yield "%s: %s is not in the code" % (ARCHITECTURE_PAGE, name)


def check_threat_model():
    page = "tests/e2e/acl/attacks.md"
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
    checks = [check_settings(write), check_metrics(write), check_findings(write)]
    checks += [check_alerts(write), check_figures(), check_tokens()]
    checks += [check_limits(), check_links(), check_docs_paths(), check_threat_model()]
    checks += [check_named_tests(), check_guarantees(), check_mutants(), check_later_release()]
    checks += [check_index(), check_diagrams(), check_architecture(), check_old_versions()]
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
