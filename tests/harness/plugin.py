"""Makes pytest isolate its tests, fail each test during which a process or a thread has failed, and
keep the logs of that test."""
import subprocess
import threading
from collections.abc import Generator
from typing import Any

import pytest

from . import sandbox
from .current import check_releases
from .logs import LOGS
from .process import FAILURES, check_processes
from .topics.recent_patroni import use_patroni_path
from .waiting import SetupError

REPORTED = pytest.StashKey[int]()  # the number of FAILURES that have been reported


def record_thread_error(failure: threading.ExceptHookArgs) -> None:
    threading.__excepthook__(failure)  # type: ignore[attr-defined]
    FAILURES.append("a thread of the test has raised %r" % failure.exc_value)


def pytest_sessionstart(session: Any) -> None:
    session.config.pluginmanager.set_blocked("threadexception")  # It would only warn.
    threading.excepthook = record_thread_error
    sandbox.isolate()
    use_patroni_path()
    check_releases("this machine", subprocess.getoutput)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: Any) -> None:
    has_marker = item.get_closest_marker("disk") is not None
    sandbox.select_storage(real_disk=has_marker or item.path.parent.name == "storage")


def pytest_runtest_logstart(nodeid: str) -> None:
    LOGS.name = nodeid.rpartition("/")[2]


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: Any, call: Any) -> Generator[None, Any, None]:
    """Runs after the set-up, the body and the teardown of each test."""
    report = (yield).get_result()
    check_processes()
    failures = FAILURES[item.config.stash.get(REPORTED, 0) :]
    item.config.stash[REPORTED] = len(FAILURES)
    if failures:
        if report.failed:
            report.sections.append(("the test's own error", report.longreprtext))
        report.outcome, report.longrepr = "failed", "; ".join(failures)
    elif call.excinfo and call.excinfo.errisinstance(SetupError):
        report.only_setup_failed = True
    if report.failed:
        report.sections.append(("logs", LOGS.keep()))


def pytest_runtest_logfinish() -> None:
    LOGS.finish()
