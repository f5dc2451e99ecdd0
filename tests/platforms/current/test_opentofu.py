"""Tests that OpenTofu keeps the lock on its state through the faults of a site."""
import json
import pathlib
import time

import pytest

from harness import ROOT, Site, run_program, wait_for

TOFU = ROOT + "/build/current-releases/tools/bin/tofu"  # tests/platforms/current.sh provides it.
STATE = "tofu/state"
# OpenTofu's session has a TTL of 15 s, and ends after at most twice that time without a renewal.
EXPIRY_S = 30
# The resource is built in, so nothing is downloaded. Its creation lasts until `finish` exists.
CONFIGURATION = """
terraform {
  backend "consul" {
    address = "%s:%d"
    path    = "%s"
  }
}
resource "terraform_data" "slow" {
  provisioner "local-exec" {
    command = "touch started; until test -e finish; do sleep 0.2; done"
  }
}
"""


def tofu(agent, *arguments):
    return run_program([TOFU, *arguments, "-no-color"], cwd=agent.host.directory, timeout=120)


def lock_of(agent):
    """Returns the holder's session, and the number of times that the lock has been acquired."""
    (entry,) = wait_for("the lock", lambda: agent.get_json("/v1/kv/%s/.lock?consistent" % STATE))
    return entry.get("Session"), entry["LockIndex"]


def lose_the_leader(site, _agent):
    site.wait_leader().kill()
    site.wait_leader()


def restart_the_agent(_site, agent):
    agent.stop()
    agent.start()


@pytest.mark.parametrize("fault", [lose_the_leader, restart_the_agent])
def test_an_apply_keeps_its_lock(fault):
    with Site(3) as site:
        agent = site.start_agent()
        directory = pathlib.Path(agent.host.directory)
        agent.host.write("main.tf", CONFIGURATION % (*agent.endpoint(), STATE))
        done = tofu(agent, "init")
        assert done.returncode == 0, done
        apply = agent.host.start("tofu", TOFU, "apply", "-auto-approve", "-no-color", cwd=directory)
        try:
            wait_for("the start of the apply", (directory / "started").exists, 120)
            session, acquisitions = lock_of(agent)
            assert session

            fault(site, agent)
            time.sleep(EXPIRY_S + 5)
            # OpenTofu silently takes a lost lock again, so its success alone would prove nothing.
            assert lock_of(agent) == (session, acquisitions)
            refused = tofu(agent, "plan")
            assert refused.returncode == 1, refused
            assert "Error acquiring the state lock" in refused.stderr
        finally:
            apply.expect_exit(0)
            (directory / "finish").touch()
        apply.wait(120)

        state = json.loads(agent.request("GET", "/v1/kv/%s?raw" % STATE)[2])
        assert [resource["name"] for resource in state["resources"]] == ["slow"]
        done = tofu(agent, "plan", "-detailed-exitcode")  # The lock is free, and nothing is left.
        assert done.returncode == 0, done
