"""Tests that an agent keeps the name of a primary that its host has long not looked up. Pools keep
their connections for half an hour, and then need the name during an outage of the servers."""
import glob
import os
import time

import pytest
from harness import Site, wait_for
from harness.topics.pauses import NAME, StandIn

pytestmark = pytest.mark.deep


@pytest.mark.parametrize("restarts", [False, True])
def test_the_first_lookup_in_an_outage_gives_the_present_primary(tmp_path, restarts):
    """The test advances the agent's clocks with libfaketime."""

    def set_clock(seconds):
        (tmp_path / "new").write_text("+%d\n" % seconds)
        os.replace(tmp_path / "new", tmp_path / "clock")

    (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    with Site(1) as site:
        old, new = StandIn(site.start_agent(), "primary"), StandIn(site.start_agent(), "replica")
        set_clock(0)
        app = site.add_agent()
        app.preload(library, FAKETIME_TIMESTAMP_FILE=str(tmp_path / "clock"), FAKETIME_NO_CACHE="1")
        app.start()
        site.settle([app])
        old.wait_named(app)
        for second in range(1, 12 * 60):
            set_clock(second)
            time.sleep(0.05)
        wait_for("the agent's server", lambda: app.put("key", "value"))
        site.servers[0].kill()
        if restarts:
            app.stop()
            app.start()
        old.role, new.role, new.timeline = "replica", "primary", 2
        wait_for("both corrections", lambda: len(app.get_json("/v1/agent/corrections")) == 2)
        assert app.resolve(NAME) == [new.address]
