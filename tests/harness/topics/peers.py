"""The other programs that join a site in the tests: real Consul, and a tool that speaks gossip."""
import os

import pytest

from harness.sources import BINARY, CONSUL, ROOT

TOOL = os.path.join(ROOT, "tests", "conformance", "gossip", "gossip-tool")
# tests/suite.cmake finds the tests that need Consul by this decorator's name.
needs_consul = pytest.mark.consul
# Runs a test with each of the two programs.
BOTH_PROGRAMS = [
    pytest.param(BINARY, id="proconsul"),
    pytest.param(CONSUL, id="consul", marks=needs_consul),
]
