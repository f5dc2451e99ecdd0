"""Tests the renaming of a host that keeps its address and its data_dir."""
import time

import pytest
import yaml

from harness import Site, StallMeter, wait_for
from harness.topics import site_files

pytestmark = pytest.mark.deep

RETRY_TIMEOUT_S = 10  # Patroni's default


def test_a_renamed_host_gets_a_session_without_waiting_for_the_next_comparison():
    """The node ID belongs to the old name for some seconds, so the first registration is denied.
    The agent's next comparison with the catalog is at least 45 s away."""
    site = Site(1)
    agent = site.add_agent(name="db1")
    path = site_files.create(site, "-database %s -scope prod" % site_files.listed([agent]))

    def create_session():
        settings = yaml.safe_load((agent.config_dir / "patroni-prod.yml").read_text())
        return agent.create_session(settings["consul"]["token"], Name="prod-pg1", Checks=[])

    with site:
        agent.start()
        wait_for("a session", create_session)
        description = path / "description.hcl"
        description.write_text(description.read_text().replace('"db1"', '"db9"'))
        site_files.succeed(path.parent, "generate")
        agent.stop()
        agent.name, agent.config_dir = "db9", path / "hosts" / "db9"
        with StallMeter() as stalls:
            agent.start()
            began = time.monotonic()
            wait_for("a session under the new name", create_session, 30)
            assert time.monotonic() - began < RETRY_TIMEOUT_S + stalls.seconds
