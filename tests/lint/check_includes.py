#!/usr/bin/env python3
"""Checks the layout of the source tree: which module may include which header.

server/layers.txt has the rules, and docs/internals/architecture.md explains the layers. This script
also checks a few conventions that the compiler cannot, such as the words used in identifiers.

Prints one line per violation. The last line is "N passed, M failed".
"""
import fnmatch
import functools
import glob
import os
import re
import sys
import tokenize

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))


def read(path):
    with open(os.path.join(ROOT, path), encoding="utf-8") as source:
        return source.read()


def read_layers():
    """Returns the module of each directory, the patterns of each module's public headers, the
    modules that each module may use, and the modules of each layer."""
    module_of, public, allowed, layers = {}, {}, {}, {}
    for line in re.findall(r"^ *[a-z+].*", read("server/layers.txt"), re.M):
        name, *words = line.split()
        if name.endswith(":"):
            below = [module for used in words for module in layers[used]]
            layer = layers[name[:-1]] = []
        elif name == "+":
            module_of[words[0]] = layer[-1]
        else:
            module_of[name], public[name], allowed[name] = name, words, below + layer
            layer.append(name)
    # main.c is above all layers.
    module_of["server"], public["server"], allowed["server"] = "server", [], list(allowed)
    return module_of, public, allowed, layers


MODULE_OF, PUBLIC, ALLOWED, LAYERS = read_layers()

# The header of a library, and the starts of the paths of the files that may use it.
LIBRARIES = {
    "lmdb.h": ("kv/",),
    "uv.h": ("server/",),
    "llhttp.h": ("server/net/http/http_parser.",),
    "nghttp2/nghttp2.h": ("server/net/http/",),
    "openssl/ssl.h": ("server/net/", "server/cli/migrate/"),
    "jansson.h": ("server/",),
    "msgpack.h": ("server/base/",),
    "ares.h": ("server/net/resolve.c",),
}
# The simulators run these files in virtual time, so they must not use clocks, sockets or threads.
IO_HEADERS = {"time.h", "sys/socket.h", "sys/time.h", "unistd.h", "pthread.h", "stdio.h", "uv.h"}
FORBIDDEN = {
    "raft/raft": IO_HEADERS,
    "session/": {"sys/socket.h", "sys/time.h", "pthread.h"},
    "server/gossip/core/": IO_HEADERS,
}
# The state machine must be deterministic, so it uses only the pure parts of server/base.
STATE_MACHINE_MODULES = {
    "server/state/" + name for name in ("patroni", "tables", "primary", "commands")
}
PURE_BASE_HEADERS = {"server/base/" + name for name in ("duration.h", "json.h", "rune.h")}
# These headers encode or propose commands for the Raft log.
WRITING_HEADERS = {"server/state/commands/command.h", "server/cluster/readers/patroni_proposer.h"}
TOP_LEVEL = {
    "server",
    "raft",
    "kv",
    "session",
    "dns",
    "tests",
    "docs",
    "CMakeLists.txt",
    "README.md",
}


def is_public(header, module):
    directory, name = os.path.split(header)
    for layer, modules in LAYERS.items():
        if "%s@%s" % (name, layer) in PUBLIC[MODULE_OF[directory]]:
            return module in modules
    return not name.endswith("_internal.h") and any(
        fnmatch.fnmatch(name, pattern) for pattern in PUBLIC[MODULE_OF[directory]]
    )


def include_violation(path, header, quoted):
    """Returns the reason why the file at `path` must not include `header`, or None."""
    module, target = MODULE_OF[os.path.dirname(path)], MODULE_OF.get(os.path.dirname(header))
    if not quoted:
        if not path.startswith(LIBRARIES.get(header, "")):
            return "%s must not use <%s>" % (module, header)
        if any(
            path.startswith(prefix) and header in headers for prefix, headers in FORBIDDEN.items()
        ):
            return "this file must not do I/O, so it must not use <%s>" % header
    elif target is None:
        return "%s is in no module; include paths start at the root of the tree" % header
    elif target == module:
        return None
    elif target not in ALLOWED[module]:
        return "%s must not include %s" % (module, header)
    elif (
        module in STATE_MACHINE_MODULES
        and target.startswith(("raft", "server/base"))
        and header not in PURE_BASE_HEADERS
    ):
        return "the state machine must not include %s" % header
    elif path.startswith("server/diagnostics/") and header in WRITING_HEADERS:
        return "diagnostics only observe, so they must not include %s" % header
    elif not is_public(header, module):
        return "%s is private to %s" % (header, target)
    return None


@functools.cache
def files(*tops):
    return sorted(
        path
        for top in tops
        for path in glob.glob(top + "/**/*.[ch]", root_dir=ROOT, recursive=True)
    )


def check_includes(top):
    if not files(top):
        yield "%s: no source files found" % top
    for path in files(top):
        if os.path.dirname(path) not in MODULE_OF:
            yield "%s: its directory is not listed in server/layers.txt" % path
            continue
        with open(os.path.join(ROOT, path), encoding="utf-8") as source:
            for number, line in enumerate(source, 1):
                match = re.match(r'\s*#\s*include\s*([<"])([^>"]+)', line)
                reason = match and include_violation(path, match[2], match[1] == '"')
                if reason:
                    yield "%s:%d: %s" % (path, number, reason)


def check_error_codes():
    """An error code is a number."""
    for path in files("raft", "kv", "session", "dns", "server"):
        if re.search(r"errmsg_set\w*\([^,]*,\s*false,", read(path)):
            yield "%s: use errmsg_fail instead of errmsg_set with false" % path


# The tables of messages, and the files that name their placeholders.
MESSAGE_TABLES = {
    "doctor/doctor_findings.c": ["diagnostics/doctor/doctor_findings.c"],
    "explain/explain_text.c": ["diagnostics/explain/explain_text.c", "state/tables/journal.c"],
    "patroni/patroni_early.c": ["diagnostics/patroni/patroni_text.c"],
    "patroni/patroni_reasons.h": ["diagnostics/patroni/patroni_text.c"],
    "patroni/patroni_text.c": ["diagnostics/patroni/patroni_text.c"],
}


def check_placeholders():
    """A message would show an unknown placeholder as it is. See server/base/placeholder.h."""
    for table, sources in MESSAGE_TABLES.items():
        path = "server/diagnostics/" + table
        text = re.sub(r"/\*.*?\*/", "", read(path), flags=re.S)
        known = re.findall(r'"(\w+)"', "".join(read("server/" + source) for source in sources))
        for name in sorted(set(re.findall(r"\{([A-Z][A-Za-z]+)\}", text)) - set(known)):
            yield "%s: {%s} is not a placeholder of this table" % (path, name)
        outside_functions = re.sub(r"^\{$.*?^\}$", "", text, flags=re.S | re.M)
        for mark in sorted(set(re.findall(r"%[a-z]", outside_functions))):
            yield "%s: write a placeholder as {Name} instead of %s" % (path, mark)


def check_name_lookups():
    """Only server/net/resolve.c looks up host names."""
    for path in files("raft", "kv", "session", "dns", "server"):
        with open(os.path.join(ROOT, path), encoding="utf-8") as source:
            match = re.search(r"(getaddrinfo|getnameinfo|gethostby)\w*(?=\([^)])", source.read())
        if match and path != "server/net/resolve.c":
            yield "%s: use server/net/resolve.h instead of %s" % (path, match[0])


def check_placement():
    for name in sorted(set(os.listdir(ROOT)) - TOP_LEVEL - {"build"}):
        if not name.startswith("."):
            yield "%s: the top of the tree may contain only %s" % (
                name,
                ", ".join(sorted(TOP_LEVEL)),
            )
    for path in files("server"):
        if os.path.dirname(path) == "server" and path != "server/main.c":
            yield "%s: main.c is the only C file that belongs directly in server/" % path
    directories = {*MODULE_OF, "sim", "support"}
    for path in files("tests/unit"):
        if os.path.relpath(os.path.dirname(path), "tests/unit") not in directories:
            yield "%s: a unit test belongs in the directory that is named like its module" % path


def check_unit_tests():
    """Each case must be able to run by its name, and to say why it did not run. See
    tests/unit/support/unit.h."""
    for path in fnmatch.filter(files("tests/unit"), "*/test_*.c"):
        with open(os.path.join(ROOT, path), encoding="utf-8") as source:
            text = source.read()
        if "RUN_TESTS(argc, argv, " not in text or "cmocka_run_group_tests" in text:
            yield (
                "%s: main() must use RUN_TESTS(argc, argv, tests, setup, teardown) of"
                " tests/unit/support/unit.h"
            ) % path
        if re.search(r"\bskip\(\)", text):
            yield "%s: use SKIP_BECAUSE instead of skip()" % path


def check_consensus_state():
    """struct consensus names the owners beside each part of its state. No other file may assign to
    that part."""
    header = read("server/consensus/consensus_internal.h")
    owners = {
        part: ["consensus_%s.c" % name for name in names.split(",")]
        for part, names in re.findall(r"(\w+); +/\* consensus_\{?([\w,]+)\}?\.c \*/", header)
    }
    if not owners:
        yield "server/consensus/consensus_internal.h: found no owners in struct consensus"
    for path in files("server/consensus"):
        for part in re.findall(
            r"consensus->(\w+)(?:\.\w+|\[[^]]*\])*\s*(?:[-+|]?=[^=]|\+\+|--)", read(path)
        ):
            if part in owners and os.path.basename(path) not in owners[part]:
                names = " and ".join(owners[part])
                yield "%s: only %s may change consensus->%s" % (path, names, part)


def check_http_states():
    """Only http_state.c may change a connection's state or a request's phase."""
    assignment = (
        r"(?:\bconn->state|\bprivate(?:->|\.)phase) = | = HTTP_(?:CONN_(?!MAGIC)|PHASE_)[A-Z]+;"
    )
    for path in files("server"):
        if os.path.basename(path) == "http_state.c" or "http_internal.h" not in read(path):
            continue
        if re.search(assignment, read(path)):
            yield "%s: call http_conn_set_state or http_request_set_phase" % path


@functools.cache
def consensus_functions_in(path):
    return set(re.findall(r"\b(consensus_\w+)\(", read(path)))


def check_consensus_calls():
    """A file that calls another part of server/consensus must include that part's header.

    The compiler cannot check this, because consensus_internal.h includes most of those headers for
    the structs that it embeds.
    """
    for header in files("server/consensus"):
        if not fnmatch.fnmatch(header, "*/consensus_*.h"):
            continue
        for path in files("server/consensus"):
            called = consensus_functions_in(header) & consensus_functions_in(path)
            if called and path != header and '#include "%s"' % header not in read(path):
                yield "%s: calls %s, so it must include %s" % (path, min(called), header)


# Words that do not belong in identifiers and file names, and the standard terms to use instead.
AVOIDED_WORDS = {
    "answer": "response",
    "asker": "client, sender or requester",
    "attest": "journaled",
    "audit": "doctor",
    "piece": "chunk",
    "place": "address, slot or position",
    "survey": "scan",
    "turn": "tick or iteration",
}


@functools.cache
def identifiers(path):
    """Returns the identifiers of a C or Python file, or nothing for any other file."""
    with open(os.path.join(ROOT, path), "rb") as source:
        if path.endswith((".c", ".h")):
            return re.findall(
                r"""/\*.*?\*/|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|(\w+)""",
                source.read().decode(),
                re.S,
            )
        if path.endswith(".py") or source.peek(32).startswith(
            (b"#!/usr/bin/env python", b"#!/usr/bin/python")
        ):
            tokens = [
                token.string
                for token in tokenize.tokenize(source.readline)
                if token.type in (tokenize.NAME, tokenize.OP)
            ]
            # The attribute `answer` is the answer section of a DNS message.
            return [
                name
                for before, name in zip(["", *tokens], tokens)
                if (before, name) != (".", "answer")
            ]
    return []


def check_words():
    """DNS code may say "answer" for the section of that name, and udp_answer_limit is a
    configuration key."""
    pattern = re.compile(r"(?<![a-z])(%s)(?:s|e?d|ing)?(?![a-z])" % "|".join(AVOIDED_WORDS))
    for top in ("raft", "kv", "session", "dns", "server", "tests"):
        for path in sorted(glob.glob(top + "/**", root_dir=ROOT, recursive=True)):
            if (
                not os.path.isfile(os.path.join(ROOT, path))
                or "/corpus/" in path
                or "/node_modules/" in path
                or "/__pycache__/" in path
            ):
                continue
            for name in sorted({os.path.basename(path), *identifiers(path)} - {"udp_answer_limit"}):
                for word in pattern.findall(name.lower()):
                    if word != "answer" or not re.search(r"\bdns[/_]", path):
                        yield '%s: %s: say %s instead of "%s"' % (
                            path,
                            name,
                            AVOIDED_WORDS[word],
                            word,
                        )


# Each feature has one name in the C code. The configuration key `takeover` keeps its name.
FEATURE_NAMES = {
    r"(?i)takeover_|_takeover": "migration",
    r"(http|journal|session)_evidence": "origin",
}


def check_feature_names():
    """A replica is a PostgreSQL standby, so the word does not belong beside Raft."""
    for top in ("server", "tests"):
        for path in sorted(glob.glob(top + "/**/*.[ch]", root_dir=ROOT, recursive=True)):
            names = set(identifiers(path))
            rules = dict(FEATURE_NAMES)
            if any(name.lower().startswith("consensus") for name in names):
                rules[r"(?i)^replica(_|$)"] = "consensus, for the module that runs Raft"
            for pattern, word in rules.items():
                for name in sorted(filter(re.compile(pattern).search, names)):
                    yield "%s: %s: say %s" % (path, name, word)


def main():
    checks = [
        check_placement(),
        check_name_lookups(),
        check_error_codes(),
        check_placeholders(),
        check_unit_tests(),
        check_consensus_state(),
        check_consensus_calls(),
        check_http_states(),
        check_words(),
        check_feature_names(),
    ]
    checks += [check_includes(top) for top in ("raft", "kv", "session", "dns", "server")]
    results = [list(check) for check in checks]
    for violation in sum(results, []):
        print("FAIL " + violation)
    failed = sum(bool(violations) for violations in results)
    print("%d passed, %d failed" % (len(results) - failed, failed))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
