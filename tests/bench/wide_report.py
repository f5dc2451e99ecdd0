"""Prints the rows of the benchmark `wide`, their medians over several runs, and the summary."""
import collections
import math
import os
import statistics

from report import format_number

# `walls` and `cpus` map programs to ms. `floor` is in ms, or None.
Row = collections.namedtuple("Row", "walls cpus floor")
GOAL = 0.5  # of the best peer's time
NEAR_FLOOR = 1.3  # A row that takes at most this multiple of its floor has little left to gain.


def median_of(figures):
    """Merges several {program: figure}."""
    return {key: statistics.median(one[key] for one in figures) for key in figures[0]}


class Report:
    """The last program is the subject. Any other that is not a peer is an earlier release."""

    def __init__(self, programs, peers):
        self.programs = programs
        self.peers = [program for program in programs[:-1] if program in peers]
        self.earlier = [program for program in programs[:-1] if program not in peers]
        self.runs = {}  # {name: [Row]}

    def _ratio(self, figures, others):
        """Divides the subject's figure by the lowest of the others."""
        own = figures.get(self.programs[-1])
        theirs = [figures[program] for program in others if program in figures]
        return own / min(theirs) if own and theirs else None

    def _is_near_floor(self, row):
        """A floor that a peer has beaten excuses nothing."""
        if row.floor is None or any(
            row.walls.get(peer, math.inf) < row.floor for peer in self.peers
        ):
            return False
        return row.walls[self.programs[-1]] <= NEAR_FLOOR * row.floor

    def header(self):
        names = "".join(f" |{os.path.basename(program)[-16:]:>16}" for program in self.programs)
        units = f" |{'wall':>8}{'cpu':>8}" * len(self.programs)
        return (
            f"{'':30}{names} |{'':8} |{'÷ best peer':>15} {'÷ earlier' if self.earlier else '':>9}"
            f"\n{'':30}{units} |{'floor':>8} |{'wall':>7} {'cpu':>7}"
        )

    def line(self, name, row):
        def cell(value):
            return f"{'' if value is None else format_number(value):>8}"

        def ratio_cell(figures, others):
            ratio = self._ratio(figures, others)
            if ratio is None or name.startswith("floor_"):
                return " " * 8
            if others is self.earlier:
                return f"{ratio:9.2f}"
            return f"{ratio:7.2f}{'!' if ratio > 1 else '*' if ratio > GOAL else ' '}"

        cells = [cell(row.walls.get(one)) + cell(row.cpus.get(one)) for one in self.programs]
        ratios = ratio_cell(row.walls, self.peers) + ratio_cell(row.cpus, self.peers)
        ratios += ratio_cell(row.walls, self.earlier)
        return " |".join([f"{name:30}", *cells, cell(row.floor), ratios]).rstrip()

    def add(self, name, row):
        self.runs.setdefault(name, []).append(row)
        print(self.line(name, row), flush=True)

    def medians(self):
        """Returns {name: Row} with the medians of all runs."""
        rows = {}
        for name, runs in self.runs.items():
            walls, cpus, floors = zip(*runs)
            floor = None if None in floors else statistics.median(floors)
            rows[name] = Row(median_of(walls), median_of(cpus), floor)
        return rows

    def summary(self):
        """Returns lines about the rows that have a peer, by their median wall times."""
        rows = {name: row for name, row in self.medians().items() if not name.startswith("floor_")}
        ratios = {name: self._ratio(row.walls, self.peers) for name, row in rows.items()}
        ratios = {name: ratio for name, ratio in ratios.items() if ratio is not None}
        if not ratios:
            return []
        above = sorted((name for name in ratios if ratios[name] > GOAL), key=ratios.get)
        missed = [name for name in above if not self._is_near_floor(rows[name])]
        return [
            f"rows with a peer: {len(ratios)}",
            f"slower than the best peer: {sum(ratio > 1 for ratio in ratios.values())}",
            f"above {GOAL}: {len(above)}",
            f"of those, also above {NEAR_FLOOR} times their floor: {len(missed)}",
            f"median ratio: {statistics.median(ratios.values()):.2f}",
            *(self.line(name, rows[name]) for name in reversed(missed)),
        ]

    def regressions(self):
        """Returns lines about the rows whose median wall time exceeds an earlier release's by more
        than the spread, which is the greater range of either program's runs."""

        def is_worse(runs, earlier):
            own, theirs = (
                [row.walls[program] for row in runs if program in row.walls]
                for program in (self.programs[-1], earlier)
            )
            if min(len(own), len(theirs)) < 2:
                return False
            spread = max(max(walls) - min(walls) for walls in (own, theirs))
            return statistics.median(own) - statistics.median(theirs) > spread

        worse = [
            self.line(name, row)
            for name, row in self.medians().items()
            if not name.startswith("floor_")
            and any(is_worse(self.runs[name], earlier) for earlier in self.earlier)
        ]
        return [f"worse than an earlier release by more than their spread: {len(worse)}", *worse]
