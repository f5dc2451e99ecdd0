"""The other programs that join a site in the tests: real Consul, and a tool that speaks gossip."""
import os

import pytest

from harness.agent import Agent
from harness.sources import BINARY, CONSUL, ROOT

TOOL = os.path.join(ROOT, "tests", "gossip", "gossip-tool")
# tests/suite.cmake finds the tests that need Consul by this decorator's name.
needs_consul = pytest.mark.consul
# Runs a test with each of the two programs.
BOTH_PROGRAMS = [
    pytest.param(BINARY, id="proconsul"),
    pytest.param(CONSUL, id="consul", marks=needs_consul),
]


def give_fair_cpu_share(agent: Agent) -> None:
    """Makes the agent start in a POSIX session of its own. Pass it to Site as `prepare`.

    Linux may divide the CPU time among sessions, and each PostgreSQL process has one. All tests and
    their agents together then get the share of one backend. That is too little for a migration,
    which must copy the data within Consul's leave_drain_time."""
    agent.options["start_new_session"] = True
