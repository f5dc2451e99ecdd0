"""Overlaps random operations on a real site, and reports what breaks.

Run it as root, with a build that has sanitizers in PROCONSUL_BINARY. It runs seeds until it has
reached --count, --operations or --minutes, and one seed if none is given. The exit status is 1 if
a seed has failed.

--jobs runs several sites at once, and --minutes then counts the time of each. Allow half a core for
a site under ASan, and a whole one under TSan. With much less, the servers stall for seconds, and a
seed can fail because its site does not recover in time.

A failed seed leaves a directory below build/swarm with each agent's log, and operations.log with
the requests and events. After a hang, stacks.log has the stacks of all processes, and test.log
those of Python. A seed fixes the choices but not the timing, so a failure may need several runs to
return. Narrow it down with --include and --exclude, and add a small test to
tests/e2e/daemon/test_overlap.py.
"""
import argparse
import collections
import concurrent.futures
import contextlib
import hashlib
import itertools
import json
import math
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import textwrap
import time

import psutil

from harness import BINARY, ROOT
from harness.process import Process
from harness.sources import is_proconsul

from . import evidence
from .api import REQUESTS
from .clients import CLIENTS
from .events import EVENTS
from .sites import VARIANTS
from .state import name_of

# A seed has a PID namespace that ends with this process, so no agent can outlive the series. The
# shell is that namespace's init, and collects the orphans.
CONTAINED = "setpriv --pdeathsig KILL unshare --pid --mount-proc --kill-child".split()
CONTAINED += ["sh", "-c", '"$@"; exit $?', "sh"]
SEED_COMMAND = [sys.executable, "-m", "swarm.seed"]
SEED_OPTIONS = ("seconds", "cores", "include", "exclude")


def parse_options():
    names = [name_of(item) for item in (*VARIANTS, *REQUESTS, *CLIENTS, *EVENTS)]
    parser = argparse.ArgumentParser(
        "tests/swarm/run",
        description=__doc__,
        epilog=textwrap.fill("The names are: " + " ".join(names), 100),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    limit = dict(type=float, default=math.inf)
    several_names = dict(nargs="+", default=[], choices=names, metavar="NAME")
    add("--seed", type=int, default=1, help="the first seed (default: 1)")
    add("--count", help="the number of seeds", **limit)
    add("--operations", help="the number of operations of all seeds", **limit)
    add("--minutes", help="the sum of the durations of all seeds", **limit)
    add("--until-failure", action="store_true", help="start no further seed after a failure")
    add("--resume", action="store_true", help="count the earlier seeds of this program and options")
    add("--jobs", type=int, default=1, help="the number of sites at a time (default: 1)")
    add("--seconds", type=float, default=60, help="the length of each storm (default: 60)")
    add("--timeout", type=float, help="the limit for a seed (default: --seconds plus 600)")
    add("--cores", type=float, default=0.5, help="the CPU time for each site (default: 0.5)")
    add("--include", help="variants and operations that every seed has", **several_names)
    add("--exclude", help="variants and operations that no seed has", **several_names)
    add("--logs", default=os.path.join(ROOT, "build/swarm"), help="(default: build/swarm)")
    options = parser.parse_args()
    if not is_proconsul(BINARY):
        parser.error("%s is not Proconsul, and this test is not for other software" % BINARY)
    if min(options.count, options.operations, options.minutes) == math.inf:
        options.count = 1
    return options


def save_hang(directory, pid):
    processes = evidence.process_tree(pid)
    for one in processes:
        with contextlib.suppress(psutil.Error):
            if one.cmdline()[: len(SEED_COMMAND)] == SEED_COMMAND:
                one.send_signal(signal.SIGUSR1)  # Python writes its own stacks to test.log.
    evidence.save_stacks(directory, processes)


class Series:
    """The seeds that have run with one program and the same options. Their directory has a copy of
    that program, so that a new build does not disturb them."""

    def __init__(self, options):
        self.options = options
        self.seed_options = {name: getattr(options, name) for name in SEED_OPTIONS}
        identity = json.dumps([options.seed, self.seed_options]).encode()
        digest = hashlib.sha256(pathlib.Path(BINARY).read_bytes() + identity).hexdigest()
        self.directory = pathlib.Path(options.logs, digest[:12]).resolve()
        if not options.resume:
            shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True, exist_ok=True)
        self.program = shutil.copy(BINARY, self.directory / "proconsul")
        self.record = self.directory / "results"
        self.record.touch()
        self.results = [json.loads(line) for line in self.record.read_text().splitlines()]

    def operations(self):
        return sum(sum(result["counts"].values()) for result in self.results)

    def confirmed(self):
        parts = (collections.Counter(result["confirmed"]) for result in self.results)
        return sum(parts, collections.Counter())

    def minutes(self):
        return sum(result["seconds"] for result in self.results) / 60

    def failed(self):
        return [result for result in self.results if result["failures"]]

    def needs_another_seed(self, running):
        return (
            len(self.results) + running < self.options.count
            and self.operations() < self.options.operations
            and self.minutes() < self.options.minutes
            and not (self.options.until_failure and self.failed())
        )

    def run_seed(self, seed):
        """Runs one seed in a process of its own, and returns its result."""
        directory = self.directory / str(seed)
        shutil.rmtree(directory, ignore_errors=True)  # It remains after an interruption.
        directory.mkdir()
        (directory / "options.json").write_text(json.dumps(self.seed_options | {"seed": seed}))
        command = [*CONTAINED, *SEED_COMMAND, directory / "options.json"]
        environment = os.environ | {"PROCONSUL_BINARY": str(self.program)}
        result = {"seed": seed, "variants": [], "counts": {}, "confirmed": {}}
        start = time.monotonic()
        with Process("seed %d" % seed, command, directory / "test.log", env=environment) as child:
            child.expect_exit(0)
            try:
                child.popen.wait(self.options.timeout or self.options.seconds + 600)
                result |= json.loads((directory / "result.json").read_text())
            except subprocess.TimeoutExpired:
                result["failures"] = {"the seed did not finish": "see stacks.log"}
                save_hang(directory, child.pid)
            except FileNotFoundError:
                result["failures"] = {"the test itself has failed": "see test.log"}
        if not result["failures"]:
            shutil.rmtree(directory)
        return result | {"seconds": time.monotonic() - start}

    def report(self, result):
        seed, variants = result["seed"], " ".join(result["variants"])
        counts = "".join("%d %s, " % item[::-1] for item in sorted(result["counts"].items()))
        print("seed %d (%s): %s%d s" % (seed, variants, counts, result["seconds"]))
        for what, detail in result["failures"].items():
            print("FAIL seed %d: %s: %s" % (seed, what, detail))
        if result["failures"]:
            logs = self.directory / str(seed)
            print("That was after %d operations. The logs are in %s." % (result["total"], logs))
        sys.stdout.flush()

    def add(self, result):
        self.results.append(result)
        result["total"] = self.operations()
        with self.record.open("a") as file:
            print(json.dumps(result), file=file)
        self.report(result)

    def run(self):
        for result in self.failed():
            self.report(result)
        finished = {result["seed"] for result in self.results}
        seeds = (seed for seed in itertools.count(self.options.seed) if seed not in finished)
        running = set()
        with concurrent.futures.ThreadPoolExecutor(self.options.jobs) as pool:
            while True:
                while len(running) < self.options.jobs and self.needs_another_seed(len(running)):
                    running.add(pool.submit(self.run_seed, next(seeds)))
                if not running:
                    return
                done, running = concurrent.futures.wait(running, return_when="FIRST_COMPLETED")
                for future in done:
                    self.add(future.result())


def main():
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # An interrupted seed leaves no result.
    series = Series(parse_options())
    series.run()
    failed = series.failed()
    distinct = {what for result in failed for what in result["failures"]}
    for what, count in sorted(series.confirmed().items()):
        print("%6d confirmed: %s" % (count, what))
    totals = series.operations(), series.minutes(), len(distinct)
    print("%d operations, %.1f minutes, %d distinct failures" % totals)
    print("%d passed, %d failed" % (len(series.results) - len(failed), len(failed)))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
