"""Helpers for the tests of wrong clocks and of long periods of time."""
import contextlib
import re
from collections.abc import Iterator

from harness.agent import PATIENT, Agent
from harness.site import Site
from harness.topics import shims, site_files
from harness.topics.patroni_records import LEADER, REPLICA, healthy, wait_ties
from harness.waiting import setting_up, wait_for


@contextlib.contextmanager
def generated_servers(count: int = 1) -> Iterator[Site]:
    """Yields the servers of a site from `proconsul site create`. Each has its own wall clock."""
    site = Site(count, PATIENT, prepare=shims.preload_clock)
    site_files.create(site)
    with site:
        with setting_up():
            wait_for("the management token", lambda: site.servers[0].put("ready", ""))
            wait_ties(site.servers[0])
        yield site


def fail_over(server: Agent, scope: str) -> None:
    """Creates a cluster, moves its lock from pg1 to pg2, and lets pg1 return as a replica."""
    old, new = healthy(server, scope)
    old.expire()
    new.lead()
    new.report("primary", **LEADER)
    new.register("primary")
    old.start("replica")
    old.report("replica", **REPLICA)
    old.register("replica")


def failover_time(site: Site, scope: str) -> float | None:
    """Returns the value on which the alert ProconsulPatroniFailover depends, or None."""
    text = site.wait_leader().request("GET", "/v1/agent/metrics?format=prometheus")[2].decode()
    pattern = r'consul_patroni_change_time_seconds\{scope="%s",kind="failover".*\} (\S+)' % scope
    found = re.search(pattern, text)
    return float(found[1]) if found else None


def wait_for_alert(site: Site, scope: str) -> float:
    return wait_for("the metric for the failover of " + scope, lambda: failover_time(site, scope))
