"""Decides which runs each seed needs, and compares the products.

All state is in the directories DIR/SEED/PRODUCT-NUMBER, so a campaign can be continued.

A campaign fails if Proconsul's paired totals for failovers, time without writes, lost rows or
refused inserts exceed Consul's by more than chance explains. It also fails if a seed's repeats have
four more failovers than Consul's. Early failovers are counted apart, because the cluster's delay
asks for them. Beside etcd, the targets are at most 1.1 times its time without writes, and no more
seconds with a wrong name. Those, and the previous release's failed checks, are only reported. The
targets refer to Consul with min_quorum, which keeps a failed server's sessions as Proconsul does.
"""
import collections
import math

import checks
import downtime
import fences
import history
import identities
import names
import picture
import schedules
import statuses
from contact import stops
from harness.topics.isolation import FAILURES_FILE
from harness.topics.site_config import CONSULS

REPEATS = 5
REPEATED_EXCESS = 4  # Chance gives such a difference in at most 1% of the repeated seeds.
TITLES = {
    "proconsul": "Proconsul",
    "previous": "Previous release",
    **{product: "Consul " + description for product, description in CONSULS.items()},
    "etcd": "etcd and HAProxy",
}
# The columns of the summary, and the figures that each one adds up.
SUMMARY = {
    "No writes, s": ["seconds without writes"],
    "Longest pause, s": ["longest pause"],
    "No name, s": ["seconds without a name"],
    "Wrong name, s": ["seconds with a wrong name"],
    "Two primaries, s": ["seconds with two primaries"],
    "In the fence's limits, s": ["two primaries while " + limit for limit in fences.LIMITS],
    "Lost rows": ["lost rows"],
    "Failovers": ["early failovers", "other failovers"],
    "Not recovered": ["sites that did not recover"],
}
# The figures of Proconsul that are reported as a ratio to those of another product.
RATIOS = (
    ("etcd", "seconds without writes"),
    ("etcd", "seconds without writes on new connections"),
    ("etcd", "seconds with a wrong name"),
    ("previous", "seconds with a wrong name"),
    ("previous", "seconds of ok in long gaps"),
    ("previous", "seconds of false alarms"),
)
# Each figure has a margin, which the timing of one or two failovers can explain.
JUDGED = {
    "other failovers": 2,
    "seconds without writes": 30,
    "lost rows": 50,
    # A writer that connects to a demoted primary stays there, with two refusals a second.
    "refused writes": 200,
}

Run = collections.namedtuple("Run", "directory history figures result complaints")


def all_figures(record):
    figures = history.figures(record) | statuses.figures(record)
    wrong, missing = names.name_seconds(record)
    figures.update({"seconds with a wrong name": wrong, "seconds without a name": missing})
    if schedules.has_changes(record["schedule"]):
        figures.update(identities.figures(record))
    if schedules.has_balancer(record["schedule"]):
        figures["moves between servers"] = len(record["routes"]) - len(record["databases"])
    figures.update(fences.figures(record))
    # Without a last primary, the lost rows are unknown, and the last pause has no end.
    final = record["final"]
    figures["sites that did not recover"] = int(bool(final["failing"]) or final["rows"] is None)
    figures["skipped events"] = len(record["skipped"])
    causes = downtime.seconds_by_cause(record)
    return figures | {"seconds in which " + cause: causes[cause] for cause in downtime.CAUSES}


def loses_local_agent(record):
    """Returns whether only the agent of a primary's host has failed, for longer than a restart."""
    return any(
        stops(event, "agent") and event["end"] - event["start"] > 3
        for event in record["events"]
        for lock in history.lock_spans(record)
        if event.get("program") == "agent" and lock.value in event["hosts"]
        if lock.start < event["end"] and event["start"] < lock.end
    )


class Seed:
    def __init__(self, directory, number, products, repeat="worse"):
        """`repeat` is "none", "worse" or "all"."""
        self.directory, self.number, self.repeat = directory / str(number), number, repeat
        self.schedule = schedules.generate(number)
        self.products = list(dict.fromkeys(products))
        self.runs = []
        paths = [path.parent for path in self.directory.glob("*/history.json.gz")]
        for path in sorted(paths, key=lambda path: int(path.name.split("-")[-1])):
            self.add(path)

    def add(self, directory):
        record = history.load(directory / "history.json.gz")
        run = Run(directory, record, all_figures(record), *checks.evaluate(record))
        (directory / "picture.svg").write_text(picture.draw(record, run.complaints))
        self.runs.append(run)
        return run

    def runs_of(self, product):
        return [run for run in self.runs if run.history["product"] == product]

    def conclusive(self, product):
        return [run for run in self.runs_of(product) if run.result != "inconclusive"]

    def attempts(self, product):
        """Returns {directory: its Run, or None if it did not finish}."""
        runs = {run.directory: run for run in self.runs}
        paths = sorted(self.directory.glob(product + "-[0-9]*"))
        return {path: runs.get(path) for path in paths}

    def dropped(self, product):
        attempts = self.attempts(product).items()
        return {path: run for path, run in attempts if not run or run.result == "inconclusive"}

    def failovers(self, product):
        return [run.figures["other failovers"] for run in self.conclusive(product)]

    def is_measured(self):
        return all(map(self.conclusive, self.products))

    def loses_local_agent(self):
        return any(loses_local_agent(run.history) for run in self.conclusive("proconsul")[:1])

    def peers_to_repeat(self):
        if self.repeat == "none" or "proconsul" not in self.products or not self.is_measured():
            return []
        peers = [peer for peer in history.PEERS if peer in self.products]
        if self.repeat == "all":
            return peers
        return [peer for peer in peers if self.failovers("proconsul")[0] > self.failovers(peer)[0]]

    def missing_runs(self):
        """Returns the product of each run that is still needed."""
        wanted = dict.fromkeys(self.products, 1)
        for peer in self.peers_to_repeat():
            wanted["proconsul"] = wanted[peer] = 1 + REPEATS
        return [
            product
            for count in range(1 + REPEATS)
            for product in wanted
            if len(self.conclusive(product)) <= count < wanted[product]
        ]

    def repeated_failovers(self, product):
        """The first run does not count, because the seed was selected for its result."""
        return sum(self.failovers(product)[1:])

    def process_failures(self):
        """These count even if a stall has made the run inconclusive, or if it has no history."""
        paths = sorted(self.directory.glob("*/" + FAILURES_FILE))
        return ["%s: %s" % (path, line) for path in paths for line in path.read_text().splitlines()]

    def result(self):
        """A failed check of the previous release is only reported, because it cannot be fixed."""
        failed = {run.history["product"] for run in self.runs if run.result == "failed"}
        if self.process_failures() or failed - {"previous"}:
            return "failed"
        if self.missing_runs():
            return "inconclusive"
        if "consul" in self.peers_to_repeat():
            excess = self.repeated_failovers("proconsul") - self.repeated_failovers("consul")
            if excess >= REPEATED_EXCESS:
                return "failed"
        return "passed"

    def report(self):
        lines = ["seed %d: %s" % (self.number, self.result()), *self.process_failures()]
        for run in self.runs:
            if run.complaints:
                lines += ["%s/picture.svg: %s" % (run.directory, run.result)]
                lines += ["  " + complaint for complaint in run.complaints]
        for peer in self.peers_to_repeat():
            counts = (self.failovers("proconsul"), self.failovers(peer), TITLES[peer])
            lines.append("failovers in each run: %s, against %s with %s" % counts)
        return "\n  ".join(lines)


def firsts(seeds, product, name):
    """Only the first conclusive run of a seed counts, because repeats are not a random sample."""
    return [seed.conclusive(product)[0].figures[name] for seed in seeds]


def total(seeds, product, name):
    combine = max if name == "longest pause" else sum
    return combine([0, *firsts(seeds, product, name)])


def cell(value):
    """A short time with a wrong result must not look like none."""
    return "%.1f" % value if 0 < value < 1 else "%.0f" % value


def table(title, seeds, products):
    lines = ["| %s (%d) | %s |" % (title, len(seeds), " | ".join(map(TITLES.get, products)))]
    lines.append("|---|" + "--:|" * len(products))
    for name in seeds[0].runs[0].figures:
        values = [cell(total(seeds, product, name)) for product in products]
        lines.append("| %s | %s |" % (name, " | ".join(values)))
    return "\n".join(lines) + "\n"


def summary_row(seeds, product):
    measured = [seed for seed in seeds if seed.is_measured()]
    values = [sum(total(measured, product, name) for name in names) for names in SUMMARY.values()]
    values.append(sum(len(seed.dropped(product)) for seed in seeds))
    return "| %s | %s |" % (TITLES[product], " | ".join(map(cell, values)))


def summary(seeds, products):
    """Returns a table in Markdown, with each product's pauses and wrong results in each layout. The
    dropped runs include those of the seeds that the other columns omit."""
    layouts = {"Database hosts are the servers": [], "Dedicated servers": []}
    combined, dedicated = layouts.values()
    for seed in seeds:
        (combined if seed.schedule["settings"]["layout"] == "combined" else dedicated).append(seed)
    columns = [*SUMMARY, "Dropped runs"]
    lines = ["| Layout (schedules) | %s |" % " | ".join(columns), "|---|" + "--:|" * len(columns)]
    for title, group in layouts.items():
        if group:
            count = sum(seed.is_measured() for seed in group)
            lines.append("| **%s (%d)** |%s" % (title, count, " |" * len(columns)))
            lines += [summary_row(group, product) for product in products]
    return "\n".join(lines) + "\n"


def check_results(seeds, product):
    """An inconclusive run begins its complaints with the stall, so only further ones count."""
    runs = [run for seed in seeds for run in seed.runs_of(product)]
    counts = collections.Counter(run.result for run in runs)
    counts["doubtful"] = sum(
        run.result == "inconclusive" and len(run.complaints) > 1 for run in runs
    )
    text = ": %(passed)d runs passed the checks, %(failed)d failed, and %(inconclusive)d were "
    text += "inconclusive, %(doubtful)d of them with a failed check"
    return TITLES[product] + text % counts


def describe_dropped(run):
    if not run:
        return "did not finish"
    text = "%s; %.0f s without writes; " % (
        run.complaints[0],
        run.figures["seconds without writes"],
    )
    if run.history["product"] in history.PEERS:
        return text + "the checks do not apply"
    failed = [one.__name__ for one in checks.timed_checks(run.history) if any(one(run.history))]
    return text + "failed " + (", ".join(failed) or "no check")


def dropped_runs(seeds, products):
    """Yields lines about the runs that were inconclusive or did not finish, and about the seeds
    that the totals therefore omit."""
    for product in products:
        started = sum(len(seed.attempts(product)) for seed in seeds)
        lines = [
            "  %d/%s: %s" % (seed.number, path.name, describe_dropped(run))
            for seed in seeds
            for path, run in seed.dropped(product).items()
        ]
        yield "%s: %d of %d runs were dropped" % (TITLES[product], len(lines), started)
        yield from lines
    if omitted := [str(seed.number) for seed in seeds if not seed.is_measured()]:
        yield "The totals omit these seeds for all products: " + ", ".join(omitted)


def comparisons(seeds, products):
    """Yields the RATIOS, and for each release the results of its checks and how much of the long
    gaps its status has shown."""
    for other, name in RATIOS:
        if {"proconsul", other} <= set(products):
            ours, theirs = (sum(firsts(seeds, product, name)) for product in ("proconsul", other))
            text = "%s: %.1f, against %.1f (%s)" % (name, ours, theirs, TITLES[other])
            if theirs:
                text += ", a ratio of %.2f" % (ours / theirs)
            yield text
    for product in ("proconsul", "previous"):
        if product in products:
            yield check_results(seeds, product)
            records = [seed.conclusive(product)[0].history for seed in seeds]
            alarms, length = map(sum, zip(*map(statuses.alarm_seconds, records)))
            text = "%s: the status was critical or unknown for %d of the %d s of long gaps"
            text %= (TITLES[product], alarms, length)
            if length:
                text += ", or %.0f%%" % (100 * alarms / length)
            yield text


def totals(seeds, products):
    """Yields tables in Markdown, for seeds that have a conclusive run of each product. The seeds
    that cut agents off, cut the power or change the site have tables of their own, because their
    events are not a random sample."""
    cut_off = [seed for seed in seeds if seed.number in schedules.CUT_OFF]
    changes = [seed for seed in seeds if seed.number in schedules.CHANGES]
    blackouts = [seed for seed in seeds if seed.number in schedules.BLACKOUTS]
    balanced = [seed for seed in seeds if seed.number in schedules.BALANCER]
    in_a_row = [seed for seed in seeds if seed.number in schedules.IN_A_ROW]
    fenced = [seed for seed in seeds if seed.number in schedules.FENCING]
    special = cut_off + changes + blackouts + balanced + in_a_row + fenced
    seeds = [seed for seed in seeds if seed not in special]
    groups = {"Random schedules": seeds, "Agents are cut off": cut_off, "Changes": changes}
    groups["Behind a load balancer"] = balanced
    groups["The site loses power"] = blackouts
    groups["Two changes in a row"] = in_a_row
    groups["The primary must be fenced"] = fenced
    if "etcd" in products:
        groups["The primary's agent fails"] = list(filter(Seed.loses_local_agent, seeds))
        groups["It does not"] = [seed for seed in seeds if not seed.loses_local_agent()]
    for title, group in groups.items():
        if not group:
            continue
        yield table(title, group, products)
        yield "".join(line + "\n" for line in comparisons(group, products))


def exceeds(ours, theirs, margin):
    """Returns whether the first total is higher by more than chance explains in 95% of all
    campaigns, or by more than a sixth and a margin. The second rule covers a few very bad seeds."""
    differences = [a - b for a, b in zip(ours, theirs)]
    return sum(differences) > min(1.645 * math.hypot(*differences), max(sum(theirs) / 6, margin))


def check_totals(seeds, products, streaming_agent=False):
    """Yields complaints. etcd is only reported, because Proconsul has to behave like Consul."""
    judged = JUDGED
    if streaming_agent:
        judged = JUDGED | {"seconds with a wrong name": 2}
    if not {"proconsul", "consul"} <= set(products):
        return
    for name, margin in judged.items():
        ours, theirs = firsts(seeds, "proconsul", name), firsts(seeds, "consul", name)
        if exceeds(ours, theirs, margin):
            yield "Proconsul: %.0f %s, but %.0f with Consul" % (sum(ours), name, sum(theirs))
