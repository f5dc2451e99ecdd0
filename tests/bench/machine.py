"""Finds the programs to benchmark, describes the machine that they run on, and publishes the
results."""
import functools
import json
import os
import platform
import re
import resource
import shutil
import signal
import subprocess
import sys

import loads
import report
from harness import BINARY, ROOT, Site, run_program
from harness.process import ProcessFailure
from harness.sources import is_proconsul
from harness.waiting import SetupError

PAGE = os.path.join(ROOT, "docs", "internals", "performance.md")
PRODUCTS = ("proconsul", "consul")
# Warn if unrelated processes use more than this percentage of the machine's CPU time.
OTHERS_PCT_MAX = 10
LOG_STORE = "Consul's log store", "`wal`, but BoltDB in sites in which a server is killed"
ERRORS = (loads.LoadError, AssertionError, OSError, ValueError, ProcessFailure, SetupError)


class CannotMeasure(Exception):
    """A prerequisite is missing. The message says how to provide it."""


def progress(text):
    print(text, file=sys.stderr, flush=True)


def binaries(options):
    found = {}
    if "proconsul" in options.products:
        if not os.access(BINARY, os.X_OK):
            raise CannotMeasure("no program at %s: build it, or set PROCONSUL_BINARY" % BINARY)
        found["proconsul"] = BINARY
    if "consul" in options.products:
        path = shutil.which(os.environ.get("CONSUL_BINARY", "consul"))
        if path is None:
            raise CannotMeasure(
                "Consul was not found: set CONSUL_BINARY, or use --product proconsul"
            )
        found["consul"] = path
    if previous := vars(options).get("previous"):
        if not os.access(previous, os.X_OK):
            raise CannotMeasure("--previous: no program at " + previous)
        found["previous"] = os.path.abspath(previous)
    return found


@functools.cache
def consul_is_before(program, *version):
    """Returns true if the program is Consul, and older than the (major, minor) version."""
    found = re.match(r"(\d+)\.(\d+)", first_line([program, "version"], "Consul v"))
    return not is_proconsul(program) and tuple(map(int, found.groups())) < version


def has_fast_log_store(program):
    return not is_proconsul(program) and not consul_is_before(program, 1, 15)


def use_fast_log_store(agent):
    """Gives a server of Consul the log store `wal`, with which it writes faster. Do not use it if
    the server will be killed and started again: 1.16.4 once could not open its `wal` after that."""
    if agent.is_server and has_fast_log_store(agent.binary):
        agent.extra["raft_logstore"] = {"backend": "wal"}


def print_log_store(programs):
    if any(map(has_fast_log_store, programs)):
        print("%s: %s\n" % LOG_STORE)


def first_line(command, mark=""):
    """Runs a command and returns the text after `mark` in the first output line that contains
    it."""
    done = run_program(command, stderr=subprocess.STDOUT, errors="replace")
    for line in done.stdout.splitlines():
        if line.strip() and mark in line:
            return (line.partition(mark)[2] if mark else line).strip()
    return "?"


def versions(found):
    """Returns the names and versions of the result of binaries()."""
    names = {"previous": "Proconsul ", "proconsul": "Proconsul ", "consul": "Consul "}
    return [
        name + first_line([found[product], "version"], name)
        for product, name in names.items()
        if product in found
    ]


def require_tools(tools):
    if missing := [tool for tool in tools if shutil.which(tool) is None]:
        raise CannotMeasure("tools are missing; run: apt-get install " + " ".join(missing))


def file_system(directory):
    """Returns the type of the file system that holds the directory."""
    best, kind = "", "?"
    with open("/proc/self/mounts", encoding="utf-8", errors="replace") as file:
        for line in file:
            _, point, this, *_ = line.split()
            inside = point == "/" or (directory + "/").startswith(point + "/")
            if inside and len(point) >= len(best):
                best, kind = point, this
    return kind


def processor():
    with open("/proc/cpuinfo", encoding="utf-8") as file:
        for line in file:
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    return platform.machine()


def tls_fact():
    """Returns the key exchange that a server negotiates with OpenSSL's client, as (name, text)."""
    require_tools(["openssl"])
    with Site(1, tls=True, prepare=lambda server: server.ports.update(https=8501)) as site:
        command = ["openssl", "s_client", "-connect", site.servers[0].address + ":8501"]
        output = run_program(command, input="", errors="replace").stdout
    found = re.search(r"(?:Temp Key|Negotiated TLS1.3 group): (?:ECDH, )?([\w-]+)", output)
    if not found:
        raise CannotMeasure("openssl s_client has not named the negotiated group")
    return "TLS", "OpenSSL's defaults, which negotiate the group " + found[1]


def facts(options, found):
    """Returns the conditions of the measurement (machine, disk, versions, load) as (name, text)."""
    kind = file_system(options.dir)
    if kind == "tmpfs":
        progress(
            "warning: %s is on tmpfs, so the results omit the cost of disk syncs" % options.dir
        )
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    tools = []
    if shutil.which("wrk"):
        tools.append(" ".join(first_line(["wrk", "-v"]).split()[:2]))
    if shutil.which("dnsperf"):
        tools.append("dnsperf " + first_line(["dnsperf", "-h"], "Version "))
    known = [
        (
            "machine",
            "%s, %d cores, %.0f GiB; Linux %s"
            % (processor(), os.cpu_count(), memory_gib, platform.release()),
        ),
        (
            "disk",
            "%s, %.0f µs to append and sync 128 bytes (median)"
            % (kind, loads.disk_sync_us(options.dir)),
        ),
        ("versions", "; ".join(versions(found) + tools)),
    ]
    if any(map(has_fast_log_store, found.values())):
        known.append(LOG_STORE)
    if "seconds" in options:
        known.append(
            ("load", "%d s for each row, median of %d" % (options.seconds, options.rounds))
        )
    return known


def note(samples, name, figures):
    samples.setdefault(name, []).append(figures)
    progress(
        "    %-14s %s"
        % (
            name,
            "  ".join(
                "%s %s" % (key, report.format_number(value)) for key, value in figures.items()
            ),
        )
    )
    if figures.get("strangers_pct", 0) > OTHERS_PCT_MAX:
        progress(
            "    warning: other processes took %.0f%% of the CPU time, so the rates are unreliable"
            % figures["strangers_pct"]
        )


def data_directory(path):
    os.makedirs(path, exist_ok=True)
    return os.path.realpath(path)


def add_only(parser, choices):
    """Adds --only, whose value is a list of some of the `choices`."""

    def names(text):
        for name in set(text.split(",")) - set(choices):
            parser.error("unknown name %r; choose from %s" % (name, ", ".join(choices)))
        return text.split(",")

    text = "one or more of " + ", ".join(choices)
    parser.add_argument("--only", metavar="NAME[,NAME]", type=names, default=[*choices], help=text)


def add_product(parser):
    options = dict(dest="products", nargs=1, choices=PRODUCTS, default=PRODUCTS)
    parser.add_argument("--product", help="measure only this product", **options)


def add_output_arguments(parser, has_table=True):
    parser.add_argument(
        "--dir",
        type=data_directory,
        default=os.path.join(ROOT, "build", "bench"),
        help="directory for the servers' data; should be on a real disk",
    )
    parser.add_argument("--json", metavar="FILE", help="write the figures of every round to FILE")
    if has_table:
        parser.add_argument("--previous", metavar="PROGRAM", help="also measure this release")
        parser.add_argument("--markdown", action="store_true", help="rewrite the table in " + PAGE)


def compare(samples, rows):
    """Returns report.table() for {product: samples}."""
    ours, theirs, previous = (
        report.medians(samples.get(product, {})) for product in (*PRODUCTS, "previous")
    )
    return report.table(ours, theirs, rows, previous)


def publish(options, table, known, samples, mark):
    """Prints a result of report.table() and writes the files that the options request. Returns the
    exit status."""
    lines, missed = table
    print(report.as_text(lines), "", *("%s: %s" % fact for fact in known), sep="\n")
    if options.json:
        with open(options.json, "w", encoding="utf-8") as file:
            json.dump({"facts": dict(known), "rounds": samples}, file, indent=1)
    if options.markdown:
        with open(PAGE, encoding="utf-8") as file:
            page = report.replace_table(file.read(), report.as_markdown(lines, known), mark)
        with open(PAGE, "w", encoding="utf-8") as file:
            file.write(page)
    for title in missed:
        print("target missed: " + title)
    return 1 if missed else 0


def run(main):
    """Exits with the result of `main`, or with status 2 if it could not measure."""
    # The system's openssl.cnf can make a handshake five times as costly. This process has already
    # read that file, and may be a TLS client itself, so it starts again.
    if os.environ.get("OPENSSL_CONF") != os.devnull:
        os.environ["OPENSSL_CONF"] = os.devnull
        os.execv(sys.executable, [sys.executable, *sys.argv])
    # Raise an exception on SIGTERM, so that the clusters are stopped.
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(2))
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(2)
    except (CannotMeasure, *ERRORS) as problem:
        progress("%s: %s" % (sys.argv[0], problem))
        sys.exit(2)
