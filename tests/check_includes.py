#!/usr/bin/env python3
"""Dependencies point one way: who may include whom.

ALLOWED has a line for each module; docs/internals/architecture.md draws it. A header x_internal.h is for the
files of its own module alone. Libraries have their places, too: LMDB is kv's alone, libuv and llhttp
are the server's. And at the top of the tree stand the modules, the build and the README, nothing else.
Prints one line per fault; the last line is "N passed, M failed" (modules, and the top).
"""
import os
import re
import sys

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
# module -> whom it may include beside itself and kv
ALLOWED = {
    "raft": set(),
    "kv": set(),
    "session": set(),
    "dns": {"state", "session"},
    "server/base": set(),
    "server/net": {"base", "raft/crc32c.h"},
    "server/state": {"session", "server/base/duration.h"},
    "server/gossip": {"net", "base"},
    "server/snapshot": {"state", "raft", "base"},
    "server/explain": {"state", "base"},
    "server/json": {"state", "base"},
    "server/config": {"dns", "state", "base"},
    "server/replica": {"raft", "snapshot", "gossip", "net", "state", "session", "base"},
    "server/http": {"replica", "snapshot", "net", "base", "server/state/acl.h"},
    "server/agent": {"json", "net", "state", "config", "base"},
    "server/reconcile": {"replica", "gossip", "state", "session", "base"},
    "server/v1": {"agent", "explain", "http", "replica", "config", "json", "snapshot", "gossip", "state",
                  "session", "dns", "raft", "base"},
    "server/rpc": {"http", "json", "net", "base"},
    "server/mirror": {"dns", "state", "base"},
    "server/process": {"base"},
    "server/host": {"process", "v1", "agent", "http", "replica", "config", "gossip", "state", "net", "dns",
                    "base"},
    "server/cli": {"agent", "config", "net", "snapshot", "raft", "base", "server/regex/regex.h", "server/role/server.h",
                   "server/role/client.h", "server/v1/consul_state.h"},
    "server/main": {"cli", "base"},
    "server/client": {"host", "mirror", "snapshot", "raft", "dns", "v1", "agent", "http", "config", "gossip", "state", "net", "base"},
    "server/server": {"host", "rpc", "v1", "reconcile", "agent", "http", "replica", "config", "json", "snapshot",
                      "gossip", "state", "net", "dns", "session", "raft", "base"},
}
# header -> the modules that may know of it
LIBRARIES = {
    "lmdb.h": {"kv"},
    "uv.h": {"server"},
    "llhttp.h": {"server/http", "server/net"},
    "openssl/ssl.h": {"server/net"},
    "jansson.h": {"server"},
    "msgpack.h": {"server/base"},
    "ares.h": {"dns", "server"},
}
TOP = {"server", "raft", "kv", "session", "dns", "tests", "docs", "findings", "CMakeLists.txt", "README.md"}
# Headers that would make a pure module impure.
IMPURE = {
    "raft/raft": {"time.h", "sys/socket.h", "sys/time.h", "unistd.h", "pthread.h", "stdio.h"},
    "session/": {"sys/socket.h", "sys/time.h", "pthread.h"},
    "server/gossip/gossip": {"time.h", "sys/socket.h", "sys/time.h", "unistd.h", "pthread.h", "stdio.h", "uv.h"},
}


def module_of(path):
    """The module that a path from the root belongs to: the folder, or in server/ itself the word that
    its files begin with. None for what is outside all."""
    parts = re.split(r"[/_.]", path) if re.match(r"server/[a-z_]+\.[ch]$", path) else path.split("/")
    name = "/".join(parts[:2]) if parts[0] == "server" else parts[0]
    return name if name in ALLOWED else None


def may_include(module, header):
    target = module_of(header)
    if header.endswith("_internal.h"):
        return target == module
    return target in (module, "kv") or any(
        ally in (header, target, target.split("/")[-1]) for ally in ALLOWED[module])


def faults_of(path):
    module = module_of(path)
    if module is None:
        return [(1, "no module is called so: see ALLOWED in tests/check_includes.py")]
    faults = []
    with open(os.path.join(ROOT, path), encoding="utf-8") as source:
        for number, line in enumerate(source, 1):
            match = re.match(r'\s*#\s*include\s*([<"])([^>"]+)[>"]', line)
            if not match:
                continue
            quote, header = match.groups()
            if quote == '"':
                if module_of(header) is None:
                    faults.append((number, "include paths start at the root: %s" % header))
                elif not may_include(module, header):
                    faults.append((number, "%s must not include %s" % (module, header)))
            elif header in LIBRARIES and not {module, path.split("/", 1)[0]} & LIBRARIES[header]:
                faults.append((number, "%s must not use <%s>" % (module, header)))
            else:
                for prefix, headers in IMPURE.items():
                    if path.startswith(prefix) and header in headers:
                        faults.append((number, "%s is pure, no <%s>" % (prefix, header)))
    return faults


def circles():
    """Modules that may include themselves by way of others: the table itself would be wrong."""
    allies = {module: {name for name in ALLOWED
                       if any(ally in (name, name.split("/")[-1]) for ally in allowed)}
              for module, allowed in ALLOWED.items()}
    reached = {module: set(direct) for module, direct in allies.items()}
    for _ in ALLOWED:
        for module in ALLOWED:
            reached[module] |= {far for near in reached[module] for far in allies[near]}
    return sorted(module for module in ALLOWED if module in reached[module])


def strangers_at_top():
    """What has no place there, dotfiles and what was built aside."""
    return sorted(name for name in set(os.listdir(ROOT)) - TOP - {"build"} if not name.startswith("."))


def main():
    passed = failed = 0
    for module in circles():
        print("FAIL %s: includes itself by way of others" % module)
        failed = 1
    strangers = strangers_at_top()
    for name in strangers:
        print("FAIL %s: the top of the tree is for %s" % (name, ", ".join(sorted(TOP))))
    if strangers:
        failed += 1
    else:
        passed += 1
    for top in ("raft", "kv", "session", "dns", "server"):
        good = bad = 0
        for folder, _, files in sorted(os.walk(os.path.join(ROOT, top))):
            for name in sorted(files):
                if not name.endswith((".c", ".h")):
                    continue
                path = os.path.relpath(os.path.join(folder, name), ROOT)
                faults = faults_of(path)
                for number, text in faults:
                    print("FAIL %s:%d: %s" % (path, number, text))
                if faults:
                    bad += 1
                else:
                    good += 1
        print("%s: %d files" % (top, good + bad))
        if bad or not good:
            failed += 1
        else:
            passed += 1
    print("%d passed, %d failed" % (passed, failed))
    return 1 if failed or not passed else 0


if __name__ == "__main__":
    sys.exit(main())
