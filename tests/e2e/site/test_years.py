"""Tests what wrong clocks and the passing of years do to a generated site. A preloaded library
moves the wall clock of each agent."""
import json
import time

import pytest

from harness import wait_for
from harness.topics.patroni_records import healthy, incidents
from harness.topics.shims import set_clock
from harness.topics.years import fail_over, failover_time, generated_servers, wait_for_alert


def status(server):
    return json.loads(server.cli("status", "-format=json").stdout)


def test_a_wrong_time_affects_only_its_own_entries():
    """Regression test: after one entry from the future, no failover raised the alert."""
    with generated_servers() as site:
        server = site.servers[0]
        set_clock(server, 365)
        fail_over(server, "ahead")
        wait_for_alert(site, "ahead")
        set_clock(server, 0)
        wait_for("the time from the future to go", lambda: not failover_time(site, "ahead"))

        fail_over(server, "after")
        assert wait_for_alert(site, "after") <= time.time()
        assert not failover_time(site, "ahead")
        changes = {one["Name"]: one["LastChange"] for one in status(server)["Clusters"]}
        assert changes["after"]["Kind"] == "failover" and changes["after"]["To"] == "pg2"


@pytest.mark.deep
def test_a_lock_from_the_future_does_not_keep_a_problem_out_of_the_history():
    with generated_servers() as site:
        server = site.servers[0]
        set_clock(server, 365)
        primary, _ = healthy(server, "shop")
        set_clock(server, 0)
        primary.write("catalog/deregister", Node=primary.node, ServiceID="shop/pg1")
        wait_for("the incident", lambda: incidents(server, "shop"), 120)
