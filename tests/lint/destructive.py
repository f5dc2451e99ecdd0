#!/usr/bin/python3
"""Checks that no advice deletes data, signals a process or forces something without a warning.

The script finds such commands by pattern, in the manual and in the program's messages. Each of them
needs an entry in one of the lists in tests/lint/destructive/:

    [["docs/how-to/upgrade.md"]]
    command = "rm /etc/proconsul.d/trial.hcl"
    check = "end a trial when you are satisfied"
    loss = "You cannot go back"

All three values are quotations from that file, in which line breaks and `**` do not count. `check`
is the condition that can stop the reader, and `loss` says what is lost. In the manual, both must be
in the command's section, and the check must come before the command. In the program, both must be
in the command's message. A repeated command has one entry for each occurrence, in their order.

A text that only names a command has `mention = "REASON"` in place of the check and the loss. A
command that loses nothing, such as one that deletes a temporary file, has `harmless = "REASON"`.

No advice may signal a process ID from a file, and the manual must not wait in an unbounded loop.

    destructive.py [PATH...]   prints one line per problem, then "N passed, M failed" (files)
"""
import ast
import collections
import pathlib
import re
import sys
import tomllib

ROOT = pathlib.Path(__file__).resolve().parents[2]
LISTS = "tests/lint/destructive/*.toml"
MANUAL = (
    "README.md",
    "docs/README.md",
    "docs/how-to/*",
    "docs/reference/*",
    "docs/runbooks/*",
    "docs/tutorial/*",
)
# The release notes describe what commands did in the past.
HISTORY = "docs/reference/changes.md"
PROGRAM = ("dns/**/*", "kv/**/*", "raft/**/*", "server/**/*", "session/**/*")

# A clean stop or restart through systemd and a switchover lose no data, so they are not listed.
COMMANDS = (
    # Files
    r"(?<![\w/.-])(rm|rmdir|shred|wipefs|mkfs\S*) \S",
    r"\btruncate -|\bdd [io]f=|\bfind [^|;]* -delete\b|\brsync [^|;]*--delete",
    r"\b(apt|apt-get) purge\b|--purge\b|\berase\.sh\b",
    r"(?i)(?<!an )(?<!with )\b(empty|delete|remove|wipe|erase|clear) (?!no |nothing )"
    r"[^.,:;|]{0,40}?(data_dir|data director|pg_wal)",
    r"(?i)\bmove [^.,:;|]{0,40}?(data|directories)[^.,:;|]{0,12}? (away|elsewhere)",
    r"\b([Dd]elete|[Rr]emove) (only |the files named )?`?([\w.-]*/[\w/.-]+|\w+\.json|\w+\*)",
    # Processes and containers
    r"(?<![\w-])kill ([-$\"`\d]|[A-Z]{3})|`kill`|\b(pkill|killall|xargs kill|systemctl kill)\b",
    r"\b(docker|podman)([ -]compose)? (kill|down|stop -t 0|\w+ prune)\b",
    # Options that skip a check or a question
    r"(?<![\w-])--?force\b(?!-)|-accept-loss=",
    # Proconsul, Consul and etcd
    r"\b(force-leave|remove-peer)\b|consul leave\b|`leave`|raft/peers\.json",
    r"\bsnapshot restore\b(?! -dry-run)|\bkeyring -remove\b|\bsite (remove|revoke|reissue)\b",
    r"\b(kv|token|policy|role) delete\b|\bsession destroy\b|\bservices deregister\b",
    r"\bkv history -erase\b",
    r"(?i)\bdelete (the |the cluster's |Patroni's )?keys\b",
    r"/v1/\S*(deregister|destroy)\b|-X ?DELETE\b|\betcdctl (del|rm)\b",
    # Patroni and PostgreSQL
    r"\breinit\b|\bpatronictl (-\S+ \S+ )*(remove|failover|restart)\b",
    r"\bpg_ctl(cluster)?\b[^|;`#]{0,120}?\b(stop|restart|kill|promote)\b",
    r"\b(pg_resetwal|pg_dropcluster|pg_archivecleanup|dropdb|dropuser)\b|\bpg_rewind -",
    r"\bpg_(terminate_backend|cancel_backend|drop_replication_slot|promote)\b",
    r"\bDROP [A-Z]|(?<!OR )\bTRUNCATE\b|\bDELETE FROM\b",
)
ENTRY_KEYS = ({"command", "check", "loss"}, {"command", "mention"}, {"command", "harmless"})
# A command that follows these words is not advice.
PROHIBITION = r"(?i)\b(do not|never) (run )?`?(pro|proconsul |patronictl )?$"

C_LITERAL = r'"(?:[^"\\\n]|\\.)*"'
C_MESSAGE = r"(?:%s(?:\s|\\\n|PRI\w+)*)+" % C_LITERAL
# All texts of one entry in a table of commands appear together, as that command's help.
C_HELP = r"\{\.name = %s,(?P<help>(?:%s|[^{}\"])*\.examples(?:%s|[^{}\"])*)\}" % ((C_LITERAL,) * 3)
READS_FILE = r"(\$\(|`) *(<|(cat|head|tail|sed|awk|cut|grep)\b)"
LOOP = r"\b(?:while|until) ((?:[\\|&]\n|.)*?)[;\n]\s*do\s(?!not\b)(?=[\s\S]*?\bdone\b)"


def in_manual(path):
    return path.startswith(("README", "docs/"))


def plain(text):
    """Returns a text without line breaks and bold type."""
    return " ".join(text.replace("\\\n", " ").replace("**", "").split())


# --- The sections of the manual, and the messages of the program ---


def without_output(block):
    """Returns the commands of a console block. Their output is checked in the program's sources."""
    return "".join(re.findall(r"(?m)^ *\w+@[\w-]+[#$] (?:[\\|&]\n|.)*\n", block[0]))


def markdown_sections(text):
    text = re.sub(r"(?s)<!-- table: .*?<!-- end of table -->", "", text)
    text = re.sub(r"(?ms)^ *```console.*?^ *```", without_output, text)
    sections, in_block = [""], False
    for line in text.splitlines(keepends=True):
        if line.lstrip().startswith("```"):
            in_block = not in_block
            continue
        if line.startswith("#") and not in_block:
            sections.append("")
        sections[-1] += line
    return sections


def c_text(literals):
    text = "".join(literal[1:-1] for literal in re.findall(C_LITERAL, literals))
    return text.replace("\\n", " ").replace('\\"', '"')


def c_messages(text):
    tokens = r"/\*.*?\*/|'(?:\\.|[^'\\])'|%s|(?P<message>%s)" % (C_HELP, C_MESSAGE)
    for token in re.finditer(tokens, text, re.S):
        if token["help"]:
            yield " ".join(map(c_text, re.findall(C_MESSAGE, token["help"])))
        elif token["message"]:
            yield c_text(token["message"])


def python_messages(node):
    if isinstance(node, ast.JoinedStr):
        yield ast.unparse(node).replace("\\n", " ")
    elif isinstance(node, ast.Constant):
        yield str(node.value)
    else:
        for child in ast.iter_child_nodes(node):
            yield from python_messages(child)


def program_messages(path, text):
    if path.endswith((".c", ".h")):
        return c_messages(text)
    if path.endswith(".py"):
        return python_messages(ast.parse(text))
    if path.endswith(".js"):
        return re.findall(r"%s|`[^`]*`" % C_LITERAL, text)
    if path.endswith((".yml", ".yaml", ".html")):
        return re.sub(r"(?m)^ *#.*", "", text).split("\n\n")
    # The remaining files are scripts, which print with these commands.
    return re.findall(r"""\b(?:echo|printf|fail|die) ((?:(?:"[^"]*"|'[^']*')[ \\\n]*)+)""", text)


def parts_of(path, text):
    """Returns the sections or the messages of a file."""
    if not in_manual(path):
        # A text without a space is a name or a path.
        return [message for message in program_messages(path, text) if " " in message]
    if path.endswith(".md"):
        return markdown_sections(text)
    return [text]


# --- Checks ---


def commands_in(part):
    """Returns the start and the end of each destructive command."""
    spans = []
    for pattern in COMMANDS:
        for match in re.finditer(pattern, part):
            if not re.search(PROHIBITION, part[: match.start()]):
                spans.append(match.span())
    return sorted(spans)


def claim(command, parts, unlisted):
    """Finds the first occurrence of `command` that has no entry yet, and removes it from
    `unlisted`. Returns its part and its position there, or None."""
    for part, spans in zip(parts, unlisted):
        for match in re.finditer(re.escape(command), part):
            covered = [span for span in spans if span[0] < match.end() and match.start() < span[1]]
            if covered:
                spans[:] = [span for span in spans if span not in covered]
                return part, covered[0][0]
    return None


def check_entries(path, parts, entries):
    parts = [plain(part) for part in parts]
    unlisted = [commands_in(part) for part in parts]
    for entry in entries:
        words = {key: plain(value) for key, value in entry.items() if value.strip()}
        if set(words) not in ENTRY_KEYS:
            yield "an entry needs a command, with a check and a loss or with a reason: %s" % entry
            continue
        found = claim(words["command"], parts, unlisted)
        if not found:
            yield "the entry for '%(command)s' matches no destructive command" % words
        elif "check" in words:
            part, position = found
            if not in_manual(path):
                position = len(part)  # A message is read as a whole.
            if words["check"] not in part[:position]:
                yield "the check '%(check)s' does not stand before '%(command)s'" % words
            if words["loss"] not in part:
                yield "the loss '%(loss)s' is not stated with '%(command)s'" % words
    for part, spans in zip(parts, unlisted):
        for start, end in spans:
            before, after = part[max(start - 40, 0) : start], part[end : end + 40]
            yield "no entry lists this command: %s>>%s<<%s" % (before, part[start:end], after)


def check_signals(section):
    """After a crash or a reboot, the process ID in a file can belong to any other process."""
    patterns = [r"\bkill [^\n;|&`]*" + READS_FILE, r"\bpkill .*(-F|--pidfile)", r"\bxargs .*kill\b"]
    variables = re.findall(r"\b(\w+)=\"?" + READS_FILE, section)
    variables += re.findall(r"\bread (?:-r )?(\w+)(.*<)", section)
    patterns += [r"\bkill [^\n;|&]*\$\{?%s\b" % variable[0] for variable in variables]
    for pattern in patterns:
        for match in re.finditer(pattern, section):
            yield "a process ID from a file is signaled; use pg_ctl or systemctl: %s" % match[0]


def check_loops(section):
    """A loop is bounded if it runs under `timeout`, reads its input, or looks at the clock."""
    for loop in re.finditer(LOOP, section):
        before = section[: loop.start()]
        if re.search(r"""\btimeout \S+ (\\\n|.)*sh -\w*c\s+(\\\n *)?('[^']*|"[^"]*)\Z""", before):
            continue
        if not re.search(r"^(IFS=\S* )?read |date \+%s|\$SECONDS", loop[1]):
            yield "a loop can wait for ever; run it under `timeout`: %s" % plain(loop[0])


def check_file(path, text, entries):
    """Yields the problems of one file."""
    parts = parts_of(path, text)
    yield from check_entries(path, parts, entries)
    for part in parts:
        yield from check_signals(part)
        if in_manual(path):
            yield from check_loops(part)


def files():
    found = [path for pattern in MANUAL + PROGRAM for path in ROOT.glob(pattern) if path.is_file()]
    names = {str(path.relative_to(ROOT)) for path in found if "__pycache__" not in path.parts}
    return names - {HISTORY}


def listed_entries():
    """Returns the entries of all lists, by file."""
    entries = collections.defaultdict(list)
    for path in sorted(ROOT.glob(LISTS)):
        for name, listed in tomllib.loads(path.read_text(encoding="utf-8")).items():
            entries[name] += listed
    return entries


def main():
    entries, known = listed_entries(), files()
    paths = sys.argv[1:] or sorted(known | set(entries))
    failed = 0
    for path in paths:
        if path in known:
            text = (ROOT / path).read_text(encoding="utf-8", errors="replace")
            problems = list(check_file(path, text, entries[path]))
        else:
            problems = ["this is not a file of the manual or the program"]
        for problem in problems:
            print("FAIL %s: %s" % (path, problem))
        failed += bool(problems)
    print("%d passed, %d failed" % (len(paths) - failed, failed))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
