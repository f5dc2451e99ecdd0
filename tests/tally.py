#!/usr/bin/env python3
"""Runs tests, runs those that failed once more, and counts.

    tally.py ctest RESULTS FOLDER [ARGUMENT...]     what is built in FOLDER; a cmocka program counts its tests, others one each
    tally.py pytest RESULTS [ARGUMENT...]           a skipped test counts as failed
    tally.py cases RUNNER [ARGUMENT...]             a runner of tests/conformance, which takes `--only NAME`

RESULTS is the JUnit file to write; that of the second run stands beside it.

A busy machine can fail a test that waits for sockets or processes. So it runs once more, alone, and if it passes then, it
counts as passed and is told as "UNSTEADY name: why". Of ctest's tests only those with the label "sockets" get a second
run: the others do the same whenever they run, and a failure of theirs stays one. So does a failed assertion of the program.
Prints "FAIL name: why" for each failure; the last line is "N passed, M failed".
"""
import collections
import os
import re
import subprocess
import sys
import xml.etree.ElementTree

AGAIN_MAX = 10  # When more tests fail than this, the program is at fault, not the machine.
NO_ACCIDENT = "Sanitizer|Assertion `"  # So is it when it says this, however seldom.
TEST_SECONDS_MAX = 900

Outcome = collections.namedtuple("Outcome", "passed failed why")  # why: None if all passed


# The three functions below run all tests, or, if `again` names some, those alone. They return the exit status, which is
# 0 even if tests failed, and the tests' outcomes by name.


def run(command, results, status_of_failures):
    """Exit status, and the test cases that the command has written to `results`."""
    if os.path.exists(results):
        os.remove(results)
    sys.stdout.flush()
    status = subprocess.run(command, check=False).returncode
    cases = xml.etree.ElementTree.parse(results).getroot().iter("testcase")
    return 0 if status == status_of_failures else status, cases


def run_ctest(arguments, again=None):
    results, folder, *more = arguments
    if again is None:
        # Half of the tests' time is waiting.
        more += ["-j", str(2 * os.cpu_count())]
    else:
        more = ["-L", "^sockets$", "-R", "^(%s)$" % "|".join(map(re.escape, again))]
        results += ".again"
    status, cases = run(["ctest", "--test-dir", folder, "--output-junit", os.path.abspath(results), "--output-on-failure",
                         "--timeout", str(TEST_SECONDS_MAX), "--test-output-size-passed", "1000000",
                         "--test-output-size-failed", "1000000", *more], results, 8)
    outcomes = {}
    for case in cases:
        output = case.findtext("system-out") or ""
        passed = sum(int(count) for count in re.findall(r"\[  PASSED  \] (\d+) test", output))
        failed = sum(int(count) for count in re.findall(r"\[  FAILED  \] (\d+) test", output))
        if case.get("status") == "run" and not failed:
            outcomes[case.get("name")] = Outcome(passed or 1, 0, None)
        else:
            why = "\n".join(re.findall(r"^.*(?:FAILED|ERROR|error:|Assertion|Sanitizer).*", output, re.M)) or output[-300:]
            outcomes[case.get("name")] = Outcome(passed, failed or 1, why)
    return status, outcomes


def run_pytest(arguments, again=None):
    results, *more = arguments
    more += ["-o", "cache_dir=%s.cache" % os.path.abspath(results)]
    if again is not None:
        more += ["--last-failed", "--last-failed-no-failures=none", "-n0"]
        results += ".again"
    status, cases = run([sys.executable, "-m", "pytest", "-q", "--junitxml", results, *more], results, 1)
    outcomes = {}
    for case in cases:
        name = "%s.%s" % (case.get("classname"), case.get("name"))
        faults = [fault for kind in ("failure", "error", "skipped") for fault in case.findall(kind)]
        if faults:
            outcomes[name] = Outcome(0, 1, faults[0].get("message") or faults[0].tag)
        else:
            # One that passed and then failed to clean up stands there twice.
            outcomes.setdefault(name, Outcome(1, 0, None))
    return status, outcomes


def run_cases(arguments, again=None):
    if again is not None:
        outcomes = {}
        for name in again:
            outcomes.update(run_cases([*arguments, "--only", name])[1])
        return 0, outcomes
    said = subprocess.run([*arguments, "-v"], stdout=subprocess.PIPE, text=True, errors="replace", check=False).stdout
    outcomes = {name: Outcome(1, 0, None) for name in re.findall(r"^ok +(\S+)", said, re.M)}
    outcomes.update({name: Outcome(0, 1, why) for name, why in re.findall(r"^FAIL ([^\s:]+):? (.*)", said, re.M)})
    counted = r"^(FAIL|\d+ passed,) .*\n" if "-v" in arguments else r"^(FAIL|ok|\d+ passed,) .*\n"
    print(re.sub(counted, "", said, flags=re.M), end="")
    counts = re.findall(r"^(\d+) passed, (\d+) failed$", said, re.M)
    # A runner that broke off has no last line.
    return 0 if counts and sum(map(int, counts[-1])) == len(outcomes) else 1, outcomes


def told(word, name, outcome):
    print("%s %s: %s" % (word, name, outcome.why.replace("\n", " | ")[:600]))


def tally(kind, arguments):
    """(passed, failed) after at most two runs."""
    status, outcomes = kind(arguments)
    failed = [name for name, outcome in outcomes.items() if outcome.failed]
    doubtful = [name for name in failed if not re.search(NO_ACCIDENT, outcomes[name].why)]
    if doubtful and len(failed) <= AGAIN_MAX:
        print("=== once more, alone: %s" % ", ".join(doubtful))
        again = kind(arguments, doubtful)[1]
        for name in doubtful:
            if name in again and not again[name].failed:
                told("UNSTEADY", name, outcomes[name])
                outcomes[name] = again[name]
            elif name in again and again[name].why != outcomes[name].why:
                told("FAIL", name + ", alone", again[name])
    for name, outcome in outcomes.items():
        if outcome.failed:
            told("FAIL", name, outcome)
    broken = status != 0 or not outcomes
    if broken:
        print("FAIL %s tests ran: see above" % ("not all" if outcomes else "no"))
    return (sum(outcome.passed for outcome in outcomes.values()),
            sum(outcome.failed for outcome in outcomes.values()) + broken)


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
