"""Tests that the failure of an agent in a launched function reaches the caller."""
import os
import signal

import pytest

from harness import BINARY, wait_for
from harness.process import FAILURES
from harness.topics.deployment import Deployment
from harness.topics.isolation import launch


def crash_an_agent(job):
    site = Deployment(job, {}, servers=0)
    site.start_agents()
    os.kill(site.app.process.pid, signal.SIGABRT)
    wait_for("the crash", lambda: not site.app.alive())
    assert job["returns"]
    return True


@pytest.mark.parametrize("returns", [True, False])
def test_a_crash_in_a_launched_function_reaches_the_caller(returns):
    before = len(FAILURES)
    assert launch(crash_an_agent, {"binary": BINARY, "returns": returns}) is None
    assert FAILURES[before].startswith("agent on app has ended with")
    del FAILURES[before:]
