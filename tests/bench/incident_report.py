"""The tables of tests/bench/incidents. Each function gets the jobs and their results, of which
those that could not be measured are None."""
import collections
import statistics

from harness.topics.site_config import CONSULS
from incident_faults import GROUPS, INCIDENTS

STALL_S = 1
SKIPPED = "does not apply"
# The columns of the summary that add up the worst run of each incident.
WRONG_RESULTS = {
    "moved": "New primaries",
    "two": "Two primaries, s",
    "lost": "Lost rows",
    "stops": "Stops by a fence",
    "failed": "Not recovered",
}
MEMORY = {"router": "The application's agent or HAProxy", "server": "The leading server"}

# The pause with Proconsul's `settings` may be `ratio` times that of the `peer`, which is a
# configuration of Consul, or a release without the fence.
Target = collections.namedtuple("Target", "title incidents settings peer ratio")
TARGETS = (
    Target("The primary's host dies", ["dies"], "generated", "consul", 0.5),
    Target("The same with 6 s", ["dies", "dies-leader"], "short", "consul-defaults", 0.5),
    Target("It dies, and all servers restart", ["servers-restart"], "generated", "consul", 1.15),
    Target("It stays off after a power cut", ["power-cut-loss"], "generated", "previous", 0.65),
    Target("All ordinary incidents", GROUPS["ordinary"], "generated", "consul", 0.68),
    Target("The same with 6 s", GROUPS["ordinary"], "short", "consul-defaults", 0.8),
)
PEERS = {name: "Consul " + text for name, text in CONSULS.items()} | {"previous": "No fence"}


def median_pause(runs):
    return statistics.median(run["pause"] for run in runs)


def worst_of(runs):
    return {key: max(run[key] for run in runs) for key in runs[0]}


def describe(runs):
    """Returns the median pause, and the worst of everything else."""
    if not runs:
        return "not measured"
    worst = worst_of(runs)
    notes = {
        "NOT RECOVERED": worst["failed"],
        "moved": worst["moved"],
        "stopped": worst["stops"],
        "two for %.1f s" % worst["two"]: worst["two"],
        "lost %(lost)d (%(lost_synchronous)d synchronous)" % worst: worst["lost"],
        "stalled %.0f s" % worst["stall"]: worst["stall"] > STALL_S,
    }
    return ", ".join(["%.1f" % median_pause(runs), *(text for text in notes if notes[text])])


def collect(jobs, results):
    """Returns the columns, {row: {column: runs}}, and the rows with a result in each column."""
    rows = collections.defaultdict(lambda: collections.defaultdict(list))
    columns = list(dict.fromkeys(job["column"] for job in jobs))
    for job, result in zip(jobs, results):
        rows[job["row"]][job["column"]].extend([result] if result else [])
    complete = [row for row in rows.values() if all(row[column] for column in columns)]
    return columns, rows, complete


def as_markdown(lines):
    header, *rows = ["| %s |" % " | ".join(line) for line in lines]
    return [header, "|---|" + "--:|" * (len(lines[0]) - 1), *rows]


def table(jobs, results):
    """Returns the lines of a table. The totals omit a row unless each column has a result."""
    columns, rows, complete = collect(jobs, results)
    totals = [sum(median_pause(row[column]) for row in complete) for column in columns]
    lines = [["incident", *columns]]
    planned = {(job["row"], job["column"]) for job in jobs}
    for name, row in rows.items():
        cells = [describe(row[one]) if (name, one) in planned else SKIPPED for one in columns]
        lines.append([name, *cells])
    lines += [["total of %d" % len(complete), *("%.1f" % total for total in totals)]]
    return as_markdown(lines)


def summary(jobs, results):
    """Returns the lines of a table with totals. It omits the same incidents as table() does."""
    groups = collections.defaultdict(list)
    for job, result in zip(jobs, results):
        groups[job["group"]].append((job, result))
    lines = [["Incidents", "No commits, s", *WRONG_RESULTS.values(), "Stalled", "Not measured"]]
    for title, pairs in groups.items():
        columns, _, complete = collect(*zip(*pairs))
        lines.append(["**%s (%d)**" % (title, len(complete))] + [""] * (len(lines[0]) - 1))
        for column in columns:
            worst = [worst_of(row[column]) for row in complete]
            values = [sum(median_pause(row[column]) for row in complete)]
            values += [sum(run[key] for run in worst) for key in WRONG_RESULTS]
            values.append(sum(run["stall"] > STALL_S for run in worst))
            values.append(sum(job["column"] == column and not result for job, result in pairs))
            lines.append([column, *("%g" % round(value, 1) for value in values)])
    return as_markdown(lines)


def memory_table(jobs, results):
    """Returns the lines of a table with the median memory of each program in each layout."""
    runs = collections.defaultdict(list)
    for job, result in zip(jobs, results):
        runs["%(column)s, %(layout)s" % job].extend([result] if result else [])
    lines = [["Idle memory (VmRSS), MiB", *MEMORY.values()]]
    for title, found in runs.items():
        cells = ["not measured"] * len(MEMORY)
        if found:
            cells = ["%.1f" % statistics.median(run[key] for run in found) for key in MEMORY]
        lines.append([title, *cells])
    return as_markdown(lines)


def contender(job):
    """Returns the name under which TARGETS refers to the job's program and settings, or None."""
    if job["mode"] != "sync" or job["config"] or job.get("etcd"):
        return None
    if job["fenced"]:
        return job["settings"]
    return (job["consul"] or "previous") if job["settings"] == "generated" else None


def targets(jobs, results):
    """Returns the lines of a table with each target in each layout that has all of its runs. A
    figure is the total of the ordinary incidents, or else the mean."""
    runs = collections.defaultdict(list)
    for job, result in zip(jobs, results):
        if result:
            runs[job["layout"], contender(job), job["incident"]].append(result)
    lines = [
        ["Seconds without commits", "Proconsul", "Peer", "Its figure", "Ratio", "Target", "Met"]
    ]
    for layout in dict.fromkeys(job["layout"] for job in jobs):
        for target in TARGETS:
            offers = (None, layout, "synchronous")
            names = [name for name in target.incidents if INCIDENTS[name].needs in offers]
            sides = [[runs[layout, side, name] for name in names] for side in target[2:4]]
            if not all(all(side) for side in sides):
                continue
            combine = sum if target.incidents is GROUPS["ordinary"] else statistics.mean
            ours, theirs = (combine(map(median_pause, side)) for side in sides)
            cells = ["%s (%s)" % (target.title, layout), "%.1f" % ours, PEERS[target.peer]]
            cells += ["%.1f" % theirs, "%.2f" % (ours / theirs), "≤ %g" % target.ratio]
            lines.append([*cells, "yes" if ours <= target.ratio * theirs else "**no**"])
    return as_markdown(lines) if len(lines) > 1 else []


def violations(job, result):
    """Yields the guarantees that a run has broken."""
    incident = INCIDENTS[job["incident"]]
    if result["failed"]:
        yield "the site did not recover"
    if result["lost_synchronous"]:
        yield "%(lost_synchronous)d synchronous commits are lost" % result
    yield from result.get("misreported", [])
    if not job["fenced"]:
        return
    if result["two"] > incident.overlap:
        yield "there were two primaries for %(two).1f s" % result
    if job["delay"] >= incident.harmless_from and (result["moved"] or result["stops"]):
        yield "the primary was stopped or replaced needlessly"
