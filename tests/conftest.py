"""Connects pytest to CTest, which runs each file once for each label that occurs in it."""

import os
import random

import pytest

pytest.register_assert_rewrite("harness", "fenced")
pytest_plugins = ["harness.plugin"]

LABELS = ("default", "system", "deep", "release", "dist", "current")


def label_of(item):
    """Returns the one label of a test. If its markers name several, the last of LABELS applies."""
    if item.path.parent.name in ("release", "dist", "current"):
        return item.path.parent.name
    if item.get_closest_marker("consul"):
        return "release"
    for label in reversed(LABELS):
        if item.get_closest_marker(label):
            return label
    return "system"


@pytest.fixture(name="dice")
def make_dice():
    """Gives a test other random numbers in each run. Set SEED to repeat a run."""
    seed = int(os.environ.get("SEED", random.getrandbits(32)))
    print("SEED=%d" % seed)
    return random.Random(seed)


def pytest_addoption(parser):
    parser.addoption("--label", choices=LABELS, help="run only the tests with this label")


def pytest_collection_modifyitems(config, items):
    label = config.getoption("label")
    if label:
        items[:] = [item for item in items if label_of(item) == label]


def pytest_runtest_setup(item):
    if item.get_closest_marker("consul") and not os.environ.get("CONSUL_BINARY"):
        pytest.skip("because CONSUL_BINARY is not set; use tests/run.sh --consul")


def skip_reason(report):
    return report.longrepr[2].removeprefix("Skipped: ")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport():
    """A skip can hide a missing package, so it fails unless its reason begins with "because"."""
    report = (yield).get_result()
    if report.skipped and not skip_reason(report).startswith("because "):
        report.outcome = "failed"
        report.longrepr = "skipped: " + skip_reason(report)


def pytest_terminal_summary(terminalreporter):
    """Prints the lines that tally.py reads."""
    reports = terminalreporter.stats
    for report in reports.get("skipped", []):
        terminalreporter.line("NOT TESTED: %s, %s" % (report.nodeid, skip_reason(report)))
    failed = set()
    for report in reports.get("failed", []) + reports.get("error", []):
        failed.add(report.nodeid)
        crash = getattr(report.longrepr, "reprcrash", None)
        message = crash.message if crash else str(report.longrepr)
        kind = "(set-up) " if getattr(report, "only_setup_failed", False) else ""
        message = message.replace("\n", " | ")
        terminalreporter.line("FAIL %s%s: %s" % (kind, report.nodeid, message))
    # A test that fails in its teardown has also been reported as passed.
    passed = {report.nodeid for report in reports.get("passed", [])} - failed
    terminalreporter.line("%d passed, %d failed" % (len(passed), len(failed)))


@pytest.fixture(scope="session", autouse=True)
def readable_files():
    """PostgreSQL, PgBouncer and the resolvers run as other users and must read the files that the
    tests write. Importing Patroni 4 sets the umask to 077."""
    os.umask(0o022)
