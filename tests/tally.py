#!/usr/bin/env python3
"""Runs tests, retries the ones that failed, and counts the results.

    tally.py ctest RESULTS DIRECTORY [ARGUMENT...]  the tests built in DIRECTORY; each case of a cmocka program counts
    tally.py pytest RESULTS [ARGUMENT...]           a skipped test counts as failed, unless its reason begins with "because "
    tally.py cases RUNNER [ARGUMENT...]             a runner of tests/conformance, which accepts `--only NAME`

RESULTS is the JUnit file to write. The retry writes RESULTS.again.

A busy machine can fail a test that waits for sockets or processes, so such a test is run again
alone. If it passes then, it counts as passed and is reported as "UNSTEADY name: why". ctest retries
only tests with the label "sockets", because the others are deterministic. A sanitizer report or a
failed assertion in the program is never retried.

A test that cannot run here is reported as "NOT TESTED: name, because why", and counts neither as
passed nor as failed. A cmocka case says why with SKIP_BECAUSE.

Each failure is reported as "FAIL name: why". The last line is "N passed, M failed".
"""
import collections
import os
import re
import subprocess
import sys
import xml.etree.ElementTree

AGAIN_MAX = 10  # More failures than this point to the program, not to a busy machine.
# These messages always mean a bug, however rarely they appear.
NO_ACCIDENT = "Sanitizer|Assertion `|was disturbed"
TEST_SECONDS_MAX = 900

# why: None if nothing failed. not_tested: a text "name, because why" for each case that did not
# run.
Outcome = collections.namedtuple("Outcome", "passed failed why not_tested", defaults=[()])


# run_ctest, run_pytest and run_cases run all tests, or only those named in `again`. They return an
# exit status and the outcomes by test name. The status is 0 if the runner finished, even if tests
# failed.


def run(command, results, status_of_failures):
    """Returns the exit status and the test cases that the command wrote to `results`."""
    if os.path.exists(results):
        os.remove(results)
    sys.stdout.flush()
    status = subprocess.run(command, check=False).returncode
    cases = xml.etree.ElementTree.parse(results).getroot().iter("testcase")
    return 0 if status == status_of_failures else status, cases


def run_ctest(arguments, again=None):
    results, directory, *more = arguments
    if again is None:
        # The tests spend about half of their time waiting.
        more += ["-j", str(2 * os.cpu_count())]
    else:
        more = ["-L", "^sockets$", "-R", "^(%s)$" % "|".join(map(re.escape, again))]
        results += ".again"
    status, cases = run(
        [
            "ctest",
            "--test-dir",
            directory,
            "--output-junit",
            os.path.abspath(results),
            "--output-on-failure",
            "--timeout",
            str(TEST_SECONDS_MAX),
            "--test-output-size-passed",
            "1000000",
            "--test-output-size-failed",
            "1000000",
            *more,
        ],
        results,
        8,
    )
    outcomes = {}
    for case in cases:
        output = case.findtext("system-out") or ""
        passed = sum(int(count) for count in re.findall(r"\[  PASSED  \] (\d+) test", output))
        failed = sum(int(count) for count in re.findall(r"\[  FAILED  \] (\d+) test", output))
        not_tested = [
            "%s %s" % (case.get("name"), text)
            for text in re.findall(r"^NOT TESTED: (.*)", output, re.M)
        ]
        if case.get("status") == "run" and not failed:
            # A program that does not use cmocka counts as one test.
            outcomes[case.get("name")] = Outcome(passed or int(not not_tested), 0, None, not_tested)
        else:
            why = (
                "\n".join(
                    re.findall(r"^.*(?:FAILED|ERROR|error:|Assertion|Sanitizer).*", output, re.M)
                )
                or output[-300:]
            )
            outcomes[case.get("name")] = Outcome(passed, failed or 1, why, not_tested)
    return status, outcomes


def run_pytest(arguments, again=None):
    results, *more = arguments
    more += ["-o", "cache_dir=%s.cache" % os.path.abspath(results)]
    if again is not None:
        more += ["--last-failed", "--last-failed-no-failures=none", "-n0"]
        results += ".again"
    status, cases = run(
        [sys.executable, "-m", "pytest", "-q", "--junitxml", results, *more], results, 1
    )
    outcomes = {}
    for case in cases:
        name = "%s.%s" % (case.get("classname"), case.get("name"))
        faults = [fault for kind in ("failure", "error", "skipped") for fault in case.findall(kind)]
        if [fault.tag for fault in faults] == ["skipped"] and faults[0].get(
            "message", ""
        ).startswith("because "):
            outcomes.setdefault(
                name, Outcome(0, 0, None, ["%s, %s" % (name, faults[0].get("message"))])
            )
        elif faults:
            outcomes[name] = Outcome(0, 1, faults[0].get("message") or faults[0].tag)
        else:
            # A test that passed and then failed in its teardown is listed twice.
            outcomes.setdefault(name, Outcome(1, 0, None))
    return status, outcomes


def run_cases(arguments, again=None):
    if again is not None:
        outcomes = {}
        for name in again:
            outcomes.update(run_cases([*arguments, "--only", name])[1])
        return 0, outcomes
    output = subprocess.run(
        [*arguments, "-v"], stdout=subprocess.PIPE, text=True, errors="replace", check=False
    ).stdout
    outcomes = {name: Outcome(1, 0, None) for name in re.findall(r"^ok +(\S+)", output, re.M)}
    outcomes.update(
        {
            name: Outcome(0, 1, why)
            for name, why in re.findall(r"^FAIL ([^\s:]+):? (.*)", output, re.M)
        }
    )
    counted = r"^(FAIL|\d+ passed,) .*\n" if "-v" in arguments else r"^(FAIL|ok|\d+ passed,) .*\n"
    print(re.sub(counted, "", output, flags=re.M), end="")
    counts = re.findall(r"^(\d+) passed, (\d+) failed$", output, re.M)
    # A runner that crashed has not printed its totals.
    return 0 if counts and sum(map(int, counts[-1])) == len(outcomes) else 1, outcomes


def report(word, name, outcome):
    print("%s %s: %s" % (word, name, outcome.why.replace("\n", " | ")[:600]))


def tally(kind, arguments):
    """Returns (passed, failed) after at most one retry."""
    status, outcomes = kind(arguments)
    failed = [name for name, outcome in outcomes.items() if outcome.failed]
    doubtful = [name for name in failed if not re.search(NO_ACCIDENT, outcomes[name].why)]
    if doubtful and len(failed) <= AGAIN_MAX:
        print("=== retrying alone: %s" % ", ".join(doubtful))
        again = kind(arguments, doubtful)[1]
        for name in doubtful:
            if name in again and not again[name].failed:
                report("UNSTEADY", name, outcomes[name])
                outcomes[name] = again[name]
            elif name in again and again[name].why != outcomes[name].why:
                report("FAIL", name + ", alone", again[name])
    for name, outcome in outcomes.items():
        for text in outcome.not_tested:
            print("NOT TESTED: " + text)
        if outcome.failed:
            report("FAIL", name, outcome)
    broken = status != 0 or not outcomes
    if broken:
        print("FAIL %s tests ran: see above" % ("not all" if outcomes else "no"))
    return (
        sum(outcome.passed for outcome in outcomes.values()),
        sum(outcome.failed for outcome in outcomes.values()) + broken,
    )


def main():
    kinds = {"ctest": run_ctest, "pytest": run_pytest, "cases": run_cases}
    try:
        passed, failed = tally(kinds[sys.argv[1]], sys.argv[2:])
    except (OSError, xml.etree.ElementTree.ParseError) as error:
        print("FAIL no result: %s" % error)
        passed, failed = 0, 1
    print("%d passed, %d failed" % (passed, failed))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
