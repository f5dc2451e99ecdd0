"""Decides which runs each seed needs, and sums up their results.

All state is in the directories DIR/SEED/PRODUCT-NUMBER, so a campaign can be continued."""
import collections
import statistics

import checks
import history
import picture

REPEATS = 3  # Proconsul must do worse than Consul this often.

Run = collections.namedtuple("Run", "directory history result complaints")


class Seed:
    def __init__(self, directory, number, with_consul):
        self.directory, self.number = directory / str(number), number
        self.products = ["proconsul", "consul"] if with_consul else ["proconsul"]
        self.runs = []
        for path in sorted(self.directory.glob("*/history.json.gz")):
            self.add(path.parent)

    def add(self, directory):
        record = history.load(directory / "history.json.gz")
        run = Run(directory, record, *checks.evaluate(record))
        (directory / "picture.svg").write_text(picture.draw(record, run.complaints))
        self.runs.append(run)

    def runs_of(self, product):
        return [run for run in self.runs if run.history["product"] == product]

    def conclusive(self, product):
        return [run.history for run in self.runs_of(product) if run.result != "inconclusive"]

    def worse_than_consul(self):
        both = [self.conclusive("proconsul"), self.conclusive("consul")]
        return list(checks.compare(*both)) if "consul" in self.products and all(both) else []

    def next_product(self):
        """Returns the product that needs another run, or None."""
        product = min(self.products, key=lambda name: len(self.conclusive(name)))
        wanted = REPEATS if self.worse_than_consul() else 1
        return product if len(self.conclusive(product)) < wanted else None

    def result(self):
        if any(run.result == "failed" for run in self.runs_of("proconsul")):
            return "failed"
        if self.next_product():
            return "inconclusive"
        return "failed" if self.worse_than_consul() else "passed"

    def report(self):
        lines = ["seed %d: %s" % (self.number, self.result())]
        for run in self.runs:
            if run.result == "inconclusive" or (
                run.complaints and run in self.runs_of("proconsul")
            ):
                lines += ["%s/picture.svg: %s" % (run.directory, run.result)]
                lines += ["  " + complaint for complaint in run.complaints]
        return "\n  ".join(lines + self.worse_than_consul())


def totals(seeds):
    """Returns a table in Markdown. Only the first conclusive run of each seed counts, because
    the repeated ones are not a random sample."""
    measured = [seed for seed in seeds if seed.conclusive("proconsul")]
    compared = [seed for seed in measured if seed.conclusive("consul")]
    groups = {
        "Proconsul, all": [seed.conclusive("proconsul")[0] for seed in measured],
        "Proconsul, compared": [seed.conclusive("proconsul")[0] for seed in compared],
        "Consul": [seed.conclusive("consul")[0] for seed in compared],
    }
    table = collections.defaultdict(list)
    groups = {title: records for title, records in groups.items() if records}
    for records in groups.values():
        figures = [history.figures(record) for record in records]
        table["schedules"].append(len(records))
        table["different builds"].append(len({record["digest"] for record in records}))
        for name in ("events", "skipped", "commits"):
            table[name].append(sum(len(record[name]) for record in records))
        for name in figures[0]:
            combine = max if name == "longest pause" else sum
            table[name].append(combine(one[name] for one in figures))
        table["seconds for a run"].append(statistics.mean(one["wall"] for one in records))
        cpu = statistics.mean(sum(one["cpu"].values()) for one in records)
        table["CPU seconds for a run"].append(cpu)
    lines = ["| | %s |" % " | ".join(groups), "|---|" + "--:|" * len(groups)]
    for name, values in table.items():
        lines.append("| %s | %s |" % (name, " | ".join("%.0f" % value for value in values)))
    return "\n".join(lines)
