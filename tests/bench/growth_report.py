"""Collects the figures of the benchmark `growth`, and compares them with the baseline's."""
import re
import statistics

import report

TARGET_SIZE = 10
# The highest ratio to the previous release. The indexes had limits for their gain and their price.
# A ratio below 1.2 is what version 1.2.0 has left of such a limit.
TARGETS = {
    # The queries that use an index
    "critical_checks": 1.2,
    "service_checks": 1.2,
    "service_names": 1.2,
    "critical_checks_watched": 1.2,
    "service_names_watched": 1.14,
    "sync_service": 1.1,
    "agents_token_write": 1.2,
    "status": 1.2,
    "service_names_by_meta": 1.2,
    # Memory
    "catalog_mib": 1.12,
    "instance_bytes": 1.12,
    "dense_mib": 1.12,
    # Writes
    "catalog_fill_us_each": 1.04,
    "dense_fill_us_each": 1.04,
    "node_comes_and_goes": 1.04,
    "instance_comes_and_goes": 1.04,
    "instance_changes": 1.04,
    "check_changes": 1.04,
    "check_output_changes": 1.04,
    # Large listings
    "medium_us_each": 1.03,
    "large_us_each": 1.03,
    "large_catalog_us_each": 1.03,
    "large_checks_us_each": 1.03,
    "all_checks_us_each": 1.03,
    "passing_checks_us_each": 1.03,
    "nodes_us_each": 1.03,
}
# Consul's responses have a few other fields, and some responses describe the process itself.
LOOSE_LENGTH_RATIO = 1.25
# Raft indexes, the addresses of the harness, and timestamps
VARYING = re.compile(rb'Index": ?\d+|127\.\d+\.\d+\.\d+|\d\d:\d\d:\d\d[.\d]*')


def comparable_length(body):
    """Returns the length of a response without the parts whose length differs between sites."""
    return len(VARYING.sub(b"", body))


def lengths_agree(first, second, exact):
    """Compares two lists with the lengths of a row's responses."""
    if exact or len(first) != len(second):
        return first == second
    return all(max(pair) <= min(pair) * LOOSE_LENGTH_RATIO for pair in zip(first, second))


def with_range(figures):
    if not figures:
        return "–"
    median, low, high = (report.format_number(f(figures)) for f in (statistics.median, min, max))
    if len(figures) == 1:
        return median
    return "%s (%s–%s)" % (median, low, high)


class Results:
    """The first label is the baseline's, and the targets apply to the second."""

    def __init__(self, labels):
        self.labels = labels
        self.figures = {}  # {row: {size: {label: [figure]}}}
        self.steps = {}  # {(row, size, label): ms}
        self.differences = []

    def add(self, row, size, label, figure, step):
        self.figures.setdefault(row, {}).setdefault(size, {}).setdefault(label, []).append(figure)
        if step is not None:
            self.steps[row, size, label] = max(step, self.steps.get((row, size, label), 0))

    def compare_lengths(self, row, runs):
        """Compares the responses in {label: Run} with those of the first Proconsul."""
        measured = [(label, run) for label, run in runs.items() if run.lengths is not None]
        measured.sort(key=lambda item: not item[1].is_proconsul)
        for label, run in measured[1:]:
            first_label, first = measured[0]
            if not lengths_agree(first.lengths, run.lengths, run.exact and run.is_proconsul):
                self.differences.append(
                    "responses differ: %s, size %d: %s has the lengths %s, and %s has %s"
                    % (row, run.size, first_label, first.lengths[:9], label, run.lengths[:9])
                )

    def ratio(self, row, size, label):
        columns = self.figures[row][size]
        if label not in columns or self.labels[0] not in columns:
            return None
        baseline = statistics.median(columns[self.labels[0]])
        if baseline <= 0:
            return None
        return statistics.median(columns[label]) / baseline

    def is_missed(self, row):
        if row not in TARGETS or TARGET_SIZE not in self.figures[row] or len(self.labels) < 2:
            return False
        return (self.ratio(row, TARGET_SIZE, self.labels[1]) or 0) > TARGETS[row]

    def problems(self):
        missed = ["target missed: " + row for row in self.figures if self.is_missed(row)]
        return self.differences + missed

    def line(self, row, size):
        cells = ["`%s`" % row, str(size)]
        cells += [with_range(self.figures[row][size].get(label)) for label in self.labels]
        for label in self.labels[1:]:
            ratio = self.ratio(row, size, label)
            cells.append("–" if ratio is None else "%.3f" % ratio)
        steps = [self.steps.get((row, size, label)) for label in self.labels]
        cells.append(" / ".join("–" if step is None else "%.0f" % step for step in steps))
        target = ""
        if size == TARGET_SIZE and row in TARGETS:
            target = str(TARGETS[row])
            if self.is_missed(row):
                target += ", **missed**"
        return cells + [target]

    def table(self):
        ratios = ["%s ÷ %s" % (label, self.labels[0]) for label in self.labels[1:]]
        lines = [["Row", "Size", *self.labels, *ratios, "Steps, ms", "Target"]]
        lines += [self.line(row, size) for row, sizes in self.figures.items() for size in sizes]
        return report.as_markdown(lines, [])
