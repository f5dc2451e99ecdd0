"""Scores the samples of the benchmark `readers`.

A reader picks one of the addresses at random. One second in which half of the reads are stale
therefore counts as half a second."""
import collections

STALE_S = 10  # A read is stale if it lacks a commit of this age.
CURRENT_S = 2  # A replica is current if its reads are younger.
MEASURES = (
    "stale",
    "avoidable",
    "failed",
    "no name",
    "on the primary",
    "left out",
    "one of equals",
    "changes",
)


def is_one_of_equals(response, reads):
    """Returns whether all readers go to one late replica, although another is equally late."""
    ages = {name: read[0] for name, read in reads.items() if read and read[1]}
    if len(response) != 1 or ages.get(response[0], 0) < CURRENT_S:
        return False
    named_age = ages.pop(response[0])
    return any(abs(age - named_age) < CURRENT_S for age in ages.values())


def add_sample(total, response, reads, seconds):
    """`reads` has the age of a read on each member and whether that is a replica, or None."""
    current = {name for name, read in reads.items() if read and read[1] and read[0] < CURRENT_S}
    total["no name"] += seconds * (not response)
    total["left out"] += seconds * len(current - set(response))
    total["one of equals"] += seconds * is_one_of_equals(response, reads)
    for member in response:
        share = seconds / len(response)
        if not reads[member]:
            total["failed"] += share
            continue
        age, is_replica = reads[member]
        total["stale"] += share * (age > STALE_S)
        total["avoidable"] += share * (age > STALE_S and bool(current))
        total["on the primary"] += share * (not is_replica)


def score(traces):
    """Returns {scene: {contender: Counter of MEASURES}} for the sites' lists of samples."""
    totals = collections.defaultdict(lambda: collections.defaultdict(collections.Counter))
    for samples in traces:
        for sample, following in zip(samples, samples[1:]):
            for contender, response in sample["responses"].items():
                total = totals[sample["scene"]][contender]
                add_sample(total, response, sample["reads"], following["time"] - sample["time"])
                total["changes"] += response != following["responses"][contender]
    return totals


def count_writes(traces):
    """Returns {scene: Counter}: how often the lagging replicas and the checks' records changed."""
    counts = collections.defaultdict(collections.Counter)
    for samples in traces:
        for sample, following in zip(samples, samples[1:]):
            count = counts[sample["scene"]]
            count["levels"] += sample["lagging"] != following["lagging"]
            for check, index in following["checks"].items():
                count["checks"] += sample["checks"].get(check) != index
    return counts


def overall(totals, contender, measure):
    return sum(scene[contender][measure] for scene in totals.values())
