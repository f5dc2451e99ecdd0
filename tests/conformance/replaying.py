"""What the runners of the recorded cases share: their server, their options and their report."""
import argparse
import collections
import contextlib
import copy
import http.client
import json
import pathlib
import random
import signal
import socket
import sys

import recording
from harness import Site, sandbox, setting_up, wait_for
from harness.logs import LOGS
from harness.process import FAILURES, ProcessFailure
from harness.sources import is_proconsul
from harness.waiting import SetupError

# A single server uses none of the harness's settings for clusters.
ALONE = {"bootstrap": True, **dict.fromkeys(("bootstrap_expect", "retry_join", "autopilot"))}
# With these, Proconsul's DNS responds as Consul's does. Consul has none of the keys.
CONSULS_DNS = {"negative_ns": False, "resolve_host_names": False, "soa": {"use_query_name": False}}
# These are below the ephemeral range, so that no client socket can take a port first.
PORTS = random.SystemRandom().sample(range(20000, 31900), 11900)
# A port looks free until its server has started, and while it restarts. A socket with the port's
# number in its abstract name keeps the runners beside this one away, until this process ends.
RESERVATIONS = []


def free_port():
    """Returns a port of 127.0.0.1 that is free for TCP and UDP, and never the same one again."""
    while True:
        port = PORTS.pop()
        with contextlib.suppress(OSError):
            RESERVATIONS.append(socket.socket(socket.AF_UNIX))
            RESERVATIONS[-1].bind("\0proconsul-test-port-%d" % port)
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                with socket.socket(socket.AF_INET, kind) as probe:
                    probe.bind(("127.0.0.1", port))
            return port


def merge(config, changes):
    """Applies `changes` to `config`, section by section. None removes a key."""
    for key, value in changes.items():
        if value is None:
            config.pop(key, None)
        elif isinstance(value, dict) and isinstance(config.get(key), dict):
            merge(config[key], value)
        else:
            config[key] = value


def with_consuls_dns(binary, config):
    """Returns `config`, with CONSULS_DNS added if the program is Proconsul."""
    config = copy.deepcopy(config)
    if is_proconsul(binary):
        merge(config, {"dns_config": copy.deepcopy(CONSULS_DNS)})
    return config


def wait_ready(server):
    """Waits until the server's node is healthy in the catalog, and has the metadata that arrives a
    moment later."""

    def shows(path, text):
        return text in server.request("GET", path + config["node_name"], token=master)[2]

    config = server.config()
    tokens = config.get("acl", {}).get("tokens", {})
    master, is_open = tokens.get("master"), config.get("acl", {}).get("default_policy") != "deny"
    if is_open or master:
        wait_for("the server's node", lambda: shows("/v1/health/node/", b'"passing"'))
    # An agent without a token may not write its metadata.
    if is_open or "agent" in tokens:
        wait_for("its metadata", lambda: shows("/v1/catalog/node/", b"consul-network-segment"))


@contextlib.contextmanager
def single_server(binary, config):
    """Yields a ready server. The recordings contain the address 127.0.0.1, so it has free ports
    instead of an address of its own."""
    site = Site(0, ALONE, binary, sandbox.fast_storage_dir(), settled=False)
    server = site.add_server(config, "kit-node")
    server.host.address = "127.0.0.1"
    server.ports = {name: free_port() for name in server.ports}
    with site:
        with setting_up():
            wait_ready(server)
        yield server


class Target:
    """The HTTP API of the server under test. `agent` is None if the runner did not start it."""

    def __init__(self, address, agent=None):
        self.address, self.agent = address, agent

    def api(self, method, path, body=None, token=None):
        if body is not None:
            body = (body if isinstance(body, str) else json.dumps(body)).encode()
        with contextlib.closing(http.client.HTTPConnection(*self.address, timeout=15)) as link:
            link.request(method, path, body, {"X-Consul-Token": token} if token else {})
            response = link.getresponse()
            return response.status, response.read().decode("utf-8", "replace")

    def edit_config(self, changes):
        merge(self.agent.extra, changes)
        self.agent.write_config()


def host_and_port(text):
    host, _, port = text.rpartition(":")
    return host.strip("[]"), int(port)


def argument_parser(description):
    """Returns a parser with the options that run-dns and run-cli have in common."""
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    for option in ("--binary", "--http", "--only"):
        parser.add_argument(option)
    for option in ("--record", "--list", "-v"):
        parser.add_argument(option, action="store_true")
    parser.add_argument("--dir", action="append")
    return parser


def load_cases(options, default_directory, steps):
    """Returns the selected cases by their paths. With --list, it prints them and exits."""
    cases = {}
    for directory in options.dir or [pathlib.Path(__file__).parent / default_directory]:
        for path in sorted(pathlib.Path(directory).glob("*.json")):
            case = json.loads(path.read_text(encoding="utf-8"))
            if (options.only or "") in case["name"]:
                cases[path] = case
    if options.list:
        for case in cases.values():
            row = case["section"], case["name"], len(case[steps]), case["about"]
            print("%-10s %-40s %3d  %s" % row)
        sys.exit(0)
    return cases


class Report:
    """Prints the results in the form that tests/tools/tally.py reads."""

    def __init__(self, verbose):
        self.verbose = verbose
        self.sections = collections.defaultdict(lambda: {"passed": 0, "failed": 0})
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))

    def add(self, name, section, errors):
        self.sections[section]["failed" if errors else "passed"] += 1
        if errors:
            more = "  (+%d more)" % (len(errors) - 1) if errors[1:] else ""
            print("FAIL %s [%s] %s%s" % (name, section, errors[0].replace("\n", "\\n")[:600], more))
            for error in errors[1:] if self.verbose else ():
                print("     " + error)
        elif self.verbose:
            print("ok   " + name)
        sys.stdout.flush()

    def run_cases(self, cases, run_case, record):
        """`run_case` returns the errors of a case."""
        for path, case in cases.items():
            self.add(case["name"], case["section"], run_case(case))
            if record:
                recording.save(path, case)

    @contextlib.contextmanager
    def server_errors(self):
        """Lets the runner continue after a failure of the server that is started in the block."""
        try:
            yield
        except SetupError as error:
            self.add("(set-up) server", "server", [str(error)])
        except ProcessFailure:
            pass  # finish() reports it.

    def total(self, outcome):
        return sum(counts[outcome] for counts in self.sections.values())

    def finish(self):
        """Counts each failure of a process as a failed case. Returns the exit status."""
        for failure in FAILURES:
            self.add("process", "server", [failure])
        for name, counts in sorted(self.sections.items()):
            print("section %-12s %d passed, %d failed" % (name, counts["passed"], counts["failed"]))
        LOGS.failed = self.total("failed") > 0
        if LOGS.failed and LOGS.directory().exists():
            print("The logs are in %s." % LOGS.directory())
        print("%d passed, %d failed" % (self.total("passed"), self.total("failed")), flush=True)
        return int(LOGS.failed or not self.total("passed"))
