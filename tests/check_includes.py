#!/usr/bin/env python3
"""Checks the layout of the source tree: which module may include which header.

Each directory with C files is a module, and MODULES lists them from the bottom up. A module may
include its own headers, and the public headers of the earlier modules that its entry names.
docs/internals/architecture.md explains the layers. It also checks a few conventions that the
compiler cannot, such as the words used in identifiers.

Prints one line per violation. The last line is "N passed, M failed".
"""
import fnmatch
import glob
import os
import re
import sys
import tokenize

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

KV = "kv/util kv kv/catalog kv/acl"
BASE = KV + " server/base"
# (directory, patterns of its public headers, the modules or single headers that it may include).
# A header named *_internal.h is never public.
MODULES = (
    ("raft", "raft.h wal.h wal_file.h wal_inspect.h crc32c.h", ""),
    ("kv/util", "*", ""),
    ("kv", "*", "kv/util"),
    ("kv/catalog", "*", "kv/util kv"),
    ("kv/acl", "*", "kv/util kv kv/catalog"),
    ("session", "session.h timers.h", KV),
    ("dns", "dns.h dns_wire.h", KV),
    ("dns/resolver", "dns_resolver.h", KV + " dns"),
    ("dns/transport", "", KV + " dns dns/resolver"),
    ("server/base", "*", "kv/util"),
    ("server/net", "*", BASE + " raft/crc32c.h"),
    ("server/pki", "*", "kv/util server/base/json.h"),
    ("server/patroni/keys", "*", KV + " session"),
    ("server/patroni/rules", "*", KV + " session server/patroni/keys"),
    (
        "server/state",
        "*",
        KV + " session server/patroni/keys server/base/duration.h server/base/json.h"
        " server/base/rune.h",
    ),
    (
        "server/patroni/status",
        "patroni_scan.h",
        BASE + " session server/patroni/keys server/patroni/rules",
    ),
    ("server/regex", "regex.h", BASE),
    ("server/filter", "filter.h", BASE + " server/regex"),
    ("server/explain", "explain.h", BASE + " session server/patroni/keys server/state"),
    ("server/snapshot", "snapshot.h archive.h inspect.h", BASE + " raft server/state"),
    (
        "server/config",
        "config.h hcl.h metadata.h policy.h",
        BASE + " dns/dns.h server/regex server/state",
    ),
    ("server/json", "*", BASE + " session server/state server/config/policy.h"),
    ("server/consul/records", "record_pack.h", BASE),
    ("server/gossip/core", "gossip.h gossip_message.h keyring.h", BASE),
    (
        "server/gossip",
        "membership.h pool.h events.h wan.h",
        BASE + " server/net server/gossip/core",
    ),
    (
        "server/consul/bridge",
        "bridge.h",
        BASE + " server/net server/state server/json server/consul/records server/gossip/events.h",
    ),
    (
        "server/forward",
        "upstream.h router.h blocking_query.h",
        BASE + " server/net server/consul/bridge",
    ),
    ("server/check", "probe.h script.h", BASE + " server/net"),
    (
        "server/patroni/probe",
        "early_probe.h",
        BASE + " server/net server/check server/patroni/keys server/patroni/rules",
    ),
    (
        "server/replica",
        "replica.h",
        BASE + " raft session server/net server/patroni/keys server/patroni/rules server/state"
        " server/snapshot server/gossip server/patroni/probe",
    ),
    (
        "server/reconcile",
        "reconcile.h reconcile_rules.h coordinate_batch.h",
        BASE + " server/state server/gossip server/replica",
    ),
    (
        "server/feed",
        "feed.h feed_message.h subscription.h",
        BASE + " server/net/budget.h server/state/command.h",
    ),
    (
        "server/consul/subscribe",
        "subscribe.h",
        BASE + " server/net server/state server/forward server/replica server/feed/feed.h",
    ),
    (
        "server/agent",
        "agent.h",
        BASE
        + " server/net server/state server/json server/config server/check server/patroni/keys",
    ),
    (
        "server/http",
        "http.h",
        BASE + " server/net server/patroni/rules/primary_write.h server/state server/snapshot"
        " server/forward server/replica",
    ),
    (
        "server/acl_replication",
        "acl_fetch.h acl_lookup.h acl_replicator.h",
        BASE + " server/state server/config/config.h server/json/acl_json.h server/forward"
        " server/replica",
    ),
    (
        "server/query",
        "query.h query_dns.h query_fetch.h",
        BASE
        + " dns/dns.h server/state server/regex server/config/config.h server/config/metadata.h"
        " server/json/query_json.h server/net/http_writer.h server/forward server/replica"
        " server/acl_replication/acl_lookup.h",
    ),
    (
        "server/mirror",
        "mirror.h mirror_queue.h dns_feed.h remote_dns.h",
        BASE
        + " dns/dns.h server/regex server/state server/snapshot/snapshot.h server/config/config.h"
        " server/forward server/query/query_fetch.h server/feed/feed_message.h",
    ),
    (
        "server/sync",
        "*",
        BASE + " server/state server/config/config.h server/forward server/replica server/agent"
        " server/net/http_writer.h server/patroni/probe"
        " server/acl_replication/acl_lookup.h",
    ),
    (
        "server/consul/snapshot",
        "consul_state.h",
        BASE + " server/snapshot/archive.h server/json server/consul/records server/query/query.h",
    ),
    (
        "server/consul/migrate",
        "admission.h server_takeover.h takeover_settings.h",
        BASE + " session server/net/port.h server/state server/config/config.h server/gossip"
        " server/forward/upstream.h server/replica server/http",
    ),
    (
        "server/consul/rpc",
        "rpc.h rpc_port.h",
        BASE + " server/net server/config/config.h server/consul/records server/replica server/http"
        " server/consul/migrate/server_takeover.h",
    ),
    (
        "server/federation",
        "wan_routes.h",
        "server/base server/gossip/wan.h server/forward/router.h server/consul/migrate/admission.h",
    ),
    (
        "server/acl",
        "server_acl.h",
        "kv dns/dns.h server/base server/state/site_token.h server/replica"
        " server/acl_replication/acl_replicator.h",
    ),
    (
        "server/auto_encrypt",
        "*",
        "kv server/base server/net server/pki server/state server/config/config.h server/gossip"
        " server/replica",
    ),
    (
        "server/report",
        "*",
        "raft/raft.h kv/util session server/base server/state server/patroni/status server/explain"
        " server/config/config.h server/json/record_json.h server/gossip server/forward/upstream.h"
        " server/replica",
    ),
    (
        "server/backup",
        "*",
        BASE
        + " server/snapshot/archive.h server/config/config.h server/check/script.h server/replica"
        " server/http",
    ),
    (
        "server/audit",
        "audit.h audit_findings.h audit_responder.h",
        BASE + " dns/dns.h session server/patroni/keys server/state server/patroni/status"
        " server/explain server/config/config.h server/gossip server/forward server/replica",
    ),
    (
        "server/v1",
        "v1.h acl_secondary.h",
        BASE + " session server/net server/pki server/state server/regex server/filter server/json"
        " server/patroni/status server/explain server/snapshot server/config server/gossip/core"
        " server/gossip server/forward server/replica server/reconcile/coordinate_batch.h"
        " server/agent server/http server/audit server/feed server/backup server/acl_replication"
        " server/query server/consul/snapshot server/consul/migrate/takeover_settings.h",
    ),
    (
        "server/daemon",
        "daemon.h daemon_dns.h preflight.h",
        BASE + " dns/dns.h server/net server/state server/regex server/config server/gossip"
        " server/agent server/http server/mirror/dns_feed.h server/consul/migrate/admission.h"
        " server/pki server/auto_encrypt/client_certificate.h server/v1 server/audit"
        " server/backup/backup_status.h server/consul/migrate/takeover_settings.h",
    ),
    (
        "server/role",
        "role.h",
        BASE + " server/net/port.h server/config server/gossip server/forward server/replica"
        " server/reconcile server/consul/subscribe server/feed server/query/query_dns.h"
        " server/mirror server/sync server/consul/migrate server/consul/rpc server/federation"
        " server/acl server/auto_encrypt server/backup server/report server/v1 server/daemon"
        " server/net/address.h",
    ),
    ("server/cli/core", "cli_call.h cli_client.h", "kv/util server/base server/net"),
    (
        "server/cli/migrate",
        "cli_migrate.h",
        "kv/util server/base server/net server/consul/snapshot server/cli/core",
    ),
    (
        "server/cli",
        "cli.h",
        BASE + " raft session server/net server/pki server/regex server/snapshot server/config"
        " server/patroni/keys server/state/feature_level.h"
        " server/json server/check server/agent server/state/site_token.h server/consul/snapshot"
        " server/daemon/preflight.h server/role server/cli/core server/cli/migrate"
        " server/patroni/keys",
    ),
    ("server", "", "kv/util server/backup/backup_helper.h server/cli"),
)
# These modules include each other's headers, until server/state is divided.
STATE_MACHINE = {"server/state", "server/patroni/rules"}
PUBLIC = {name: public.split() for name, public, _ in MODULES}
ALLOWED = {name: allowed.split() for name, _, allowed in MODULES}

# The header of a library, and the starts of the paths of the files that may use it.
LIBRARIES = {
    "lmdb.h": ("kv/",),
    "uv.h": ("server/",),
    "llhttp.h": ("server/net/http_parser.",),
    "nghttp2/nghttp2.h": ("server/net/",),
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
TOP_LEVEL = {
    "server",
    "raft",
    "kv",
    "session",
    "dns",
    "tests",
    "docs",
    "findings",
    "CMakeLists.txt",
    "README.md",
}


def is_public(header):
    module, name = os.path.split(header)
    return not name.endswith("_internal.h") and any(
        fnmatch.fnmatch(name, pattern) for pattern in PUBLIC[module]
    )


def include_violation(path, header, quoted):
    """Returns the reason why the file at `path` must not include `header`, or None."""
    module, target = os.path.dirname(path), os.path.dirname(header)
    if not quoted:
        if not path.startswith(LIBRARIES.get(header, "")):
            return "%s must not use <%s>" % (module, header)
        if any(
            path.startswith(prefix) and header in headers for prefix, headers in FORBIDDEN.items()
        ):
            return "this file must not do I/O, so it must not use <%s>" % header
    elif target not in PUBLIC:
        return "%s is in no module; include paths start at the root of the tree" % header
    elif target == module or {target, module} == STATE_MACHINE:
        return None
    elif not {target, header} & set(ALLOWED[module]):
        return "%s must not include %s" % (module, header)
    elif not is_public(header):
        return "%s is private to %s" % (header, target)
    return None


def files(*tops):
    return sorted(
        path
        for top in tops
        for path in glob.glob(top + "/**/*.[ch]", root_dir=ROOT, recursive=True)
    )


def read(path):
    with open(os.path.join(ROOT, path), encoding="utf-8") as source:
        return source.read()


def check_includes(top):
    if not files(top):
        yield "%s: no source files found" % top
    for path in files(top):
        if os.path.dirname(path) not in PUBLIC:
            yield "%s: its directory is not listed in MODULES" % path
            continue
        with open(os.path.join(ROOT, path), encoding="utf-8") as source:
            for number, line in enumerate(source, 1):
                match = re.match(r'\s*#\s*include\s*([<"])([^>"]+)', line)
                reason = match and include_violation(path, match[2], match[1] == '"')
                if reason:
                    yield "%s:%d: %s" % (path, number, reason)


def check_name_lookups():
    """Only server/net/resolve.c looks up host names."""
    for path in files("raft", "kv", "session", "dns", "server"):
        with open(os.path.join(ROOT, path), encoding="utf-8") as source:
            match = re.search(r"\w*(getaddrinfo|getnameinfo|gethostby)\w*(?=\([^)])", source.read())
        if match and path != "server/net/resolve.c":
            yield "%s: use server/net/resolve.h instead of %s" % (path, match[0])


def check_order():
    """A module may depend only on earlier ones, which rules out cycles."""
    earlier = set()
    for module, allowed in ALLOWED.items():
        for entry in allowed:
            if (os.path.dirname(entry) if entry.endswith(".h") else entry) not in earlier:
                yield "MODULES: %s depends on %s, which is not listed before it" % (module, entry)
        earlier.add(module)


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
    for path in files("tests/unit"):
        if os.path.relpath(os.path.dirname(path), "tests/unit") not in {*PUBLIC, "sim", "support"}:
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


def check_replica_state():
    """struct replica names a file beside each part of its state. No other file may assign to that
    part."""
    owners = dict(
        re.findall(r"(\w+); +/\* (replica_\w+\.c) \*/", read("server/replica/replica_internal.h"))
    )
    if not owners:
        yield "server/replica/replica_internal.h: found no owners in struct replica"
    for path in files("server/replica"):
        for part in re.findall(
            r"replica->(\w+)(?:\.\w+|\[[^]]*\])*\s*(?:[-+|]?=[^=]|\+\+|--)", read(path)
        ):
            if owners.get(part) not in (None, os.path.basename(path)):
                yield "%s: only %s may change replica->%s" % (path, owners[part], part)


def check_replica_calls():
    """A file that calls another part of the replica must include that part's header itself.

    The compiler cannot check this, because replica_internal.h includes most of those headers for
    the structs that it embeds.
    """
    for header in files("server/replica"):
        if not fnmatch.fnmatch(header, "*/replica_*.h"):
            continue
        functions = set(re.findall(r"\b(replica_\w+)\(", read(header)))
        for path in files("server/replica"):
            called = functions & set(re.findall(r"\b(replica_\w+)\(", read(path)))
            if called and path != header and '#include "%s"' % header not in read(path):
                yield "%s: calls %s, so it must include %s" % (path, min(called), header)


# Words that do not belong in identifiers and file names, and the standard terms to use instead.
AVOIDED_WORDS = {
    "answer": "response",
    "asker": "client, sender or requester",
    "piece": "chunk",
    "place": "address, slot or position",
    "survey": "scan",
    "turn": "tick or iteration",
}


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


def main():
    checks = [
        check_order(),
        check_placement(),
        check_name_lookups(),
        check_unit_tests(),
        check_replica_state(),
        check_replica_calls(),
        check_words(),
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
