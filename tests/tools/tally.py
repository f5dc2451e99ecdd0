#!/usr/bin/env python3
"""Runs CTest, and counts the cases inside its tests.

    tally.py BUILD_DIRECTORY [CTEST_ARGUMENT...]

A test reports its cases as cmocka does, or in a line "N passed, M failed". Any other test is one
case. A test with the label "uncounted" prepares other tests or repeats them in another build, so
only its failures count.

A test runs again, alone, only if each of its failures is that of a site's set-up, which it reports
in a line "FAIL (set-up) ...". If it passes then, it counts as passed and is reported as RETRIED.

The summary has a line for each failure, and for each case that was NOT TESTED. Its last line is
"N passed, M failed". The output of each test is saved in BUILD_DIRECTORY/test-logs.
"""

import collections
import json
import pathlib
import re
import subprocess
import sys
import xml.etree.ElementTree

RETRIES_MAX = 10  # More failures than this point to the program, not to a busy machine.
ERRORS = r"^.*(?:FAILED|ERROR|error:|Sanitizer|Assertion `|seed [0-9]+: failed).*"
OUTPUT_BYTES_MAX = 10_000_000  # CTest would otherwise cut off the totals at the end of the output.
CTEST_SOME_FAILED = 8  # the exit status of a complete run with failures

Outcome = collections.namedtuple("Outcome", "passed failed reasons not_tested")


def read_labels(directory):
    """Returns the labels of each test, by its name."""
    listing = subprocess.check_output(["ctest", "--show-only=json-v1"], cwd=directory)
    labels = collections.defaultdict(list)
    for test in json.loads(listing)["tests"]:
        for entry in test.get("properties", []):
            if entry["name"] == "LABELS":
                labels[test["name"]] = entry["value"]
    return labels


def parse_outcome(output, succeeded):
    totals = re.findall(r"^(\d+) passed, (\d+) failed$", output, re.M)
    if totals:
        passed, failed = map(int, totals[-1])
    elif "[  PASSED  ]" in output:
        passed = sum(map(int, re.findall(r"\[  PASSED  \] (\d+) test", output)))
        failed = sum(map(int, re.findall(r"\[  FAILED  \] (\d+) test", output)))
    else:
        passed, failed = int(succeeded), 0
    not_tested = re.findall(r"^NOT TESTED: (.*)", output, re.M)
    if succeeded and not failed and (passed or not_tested):
        return Outcome(passed, 0, [], not_tested)
    reasons = (
        re.findall(r"^FAIL (.*)", output, re.M)
        or re.findall(ERRORS, output, re.M)
        or output.splitlines()[-5:]
        or ["no output"]
    )
    return Outcome(passed, max(failed, 1), reasons, not_tested)


def run_ctest(directory, arguments, log_suffix=".log"):
    """Returns the outcome of each test, by its name."""
    logs = directory / "test-logs"
    logs.mkdir(exist_ok=True)
    results = logs / "results.xml"
    results.unlink(missing_ok=True)
    command = ["ctest", "--output-junit", results, *arguments]
    for kind in ("passed", "failed"):
        command += ["--test-output-size-" + kind, str(OUTPUT_BYTES_MAX)]
    status = subprocess.run(command, cwd=directory, check=False).returncode

    outcomes = {}
    if status in (0, CTEST_SOME_FAILED) and results.exists():
        for test in xml.etree.ElementTree.parse(results).iter("testcase"):
            output = test.findtext("system-out") or ""
            (logs / (test.get("name") + log_suffix)).write_text(output, encoding="utf-8")
            outcomes[test.get("name")] = parse_outcome(output, test.get("status") == "run")
    return outcomes or {"ctest": Outcome(0, 1, ["no test ran, or the run was aborted"], [])}


def only_setup_failed(outcome):
    """Returns whether a test reports a failed set-up for each failed case, and nothing else."""
    in_setup = [reason for reason in outcome.reasons if reason.startswith("(set-up) ")]
    return 0 < outcome.failed <= len(in_setup) == len(outcome.reasons)


def retry(directory, outcomes):
    """Updates the outcomes of the tests whose set-up has failed, and returns their first ones."""
    first = {name: outcome for name, outcome in outcomes.items() if only_setup_failed(outcome)}
    if len(first) > RETRIES_MAX:
        return {}
    for name in first:
        arguments = ["-R", "^%s$" % name, "--fixture-exclude-any", "."]
        outcomes.update(run_ctest(directory, arguments, ".retry.log"))
    return first


def print_reasons(word, outcomes):
    for name, outcome in outcomes.items():
        for reason in outcome.reasons[:20]:
            print("%s %s: %s" % (word, name, reason[:600]))


def main():
    directory, *arguments = sys.argv[1:]
    directory = pathlib.Path(directory).resolve()
    labels = read_labels(directory)
    outcomes = run_ctest(directory, arguments)
    print_reasons("RETRIED", retry(directory, outcomes))
    print_reasons("FAIL", outcomes)

    passed = failed = 0
    for name, outcome in outcomes.items():
        for text in outcome.not_tested:
            print("NOT TESTED: %s: %s" % (name, text))
        failed += outcome.failed
        if "uncounted" not in labels[name]:
            passed += outcome.passed
    print("The output of each test is in %s." % (directory / "test-logs"))
    print("%d passed, %d failed" % (passed, failed))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
