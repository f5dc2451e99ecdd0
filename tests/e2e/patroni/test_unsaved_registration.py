"""Tests with real Patroni that a registration survives a faulty disk followed by a crash."""
import contextlib
import os

import pytest

from harness import BINARY, wait_for
from harness.network import run
from harness.topics.deployment import Deployment, volume
from harness.topics.isolation import launch

pytestmark = pytest.mark.deep


def checked_url(member):
    """Returns the start of the check's output, which names the URL, if the check passes."""
    (check,) = member.agent.get_json("/v1/agent/checks").values()
    return check["Output"].split()[2] if check["Status"] == "passing" else ""


def promote_on_a_full_disk(job):
    site = Deployment(job, {})
    old, new, _ = site.databases
    run("mount", "-t", "tmpfs", "-o", "size=8m", "none", volume(new.host))
    site.start_agents()
    site.start_databases(old)
    replica_url = wait_for("the replica's check", lambda: checked_url(new), 60)

    with contextlib.suppress(OSError), open(volume(new.host) + "/filler", "wb") as filler:
        filler.write(bytes(8 << 20))
    old.request("POST", "/switchover", {"leader": old.name, "candidate": new.name}, 60)
    wait_for("the name", lambda: site.resolve() == [new.host], 60)

    def has_retried_twice():
        if site.resolve() != [new.host]:
            pytest.fail("a repeated registration has taken the name away")
        return new.agent.log().count("could not be saved") >= 3

    wait_for("Patroni to repeat its registration", has_retried_twice, 60)
    new.agent.kill()
    os.unlink(filler.name)
    new.agent.start()
    wait_for("the primary's check", lambda: checked_url(new) not in ("", replica_url), 60)
    wait_for("the name", lambda: site.resolve() == [new.host], 60)
    return site.cluster.holder() is new


def test_patroni_repeats_a_registration_that_its_agent_could_not_save():
    assert launch(promote_on_a_full_disk, {"binary": BINARY})
