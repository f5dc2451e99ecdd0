"""Tests with real Patroni that a registration survives a faulty disk followed by a crash."""
import contextlib
import os

import pytest

import site_config
from cluster import BINARY, wait_for
from network import run
from patroni_site import Site, launch

pytestmark = pytest.mark.deep


def checked_url(host):
    """Returns the start of the check's output, which names the URL, if the check passes."""
    (check,) = host.request("/v1/agent/checks").values()
    return check["Output"].split()[2] if check["Status"] == "passing" else ""


def promote_on_a_full_disk(job):
    site = Site(job, {})
    old, new, _ = site.databases
    run("mount", "-t", "tmpfs", "-o", "size=8m", "none", new.volume)
    site_config.unsecured(site)
    site.start_agents()
    site.start_databases(old)
    replica_url = wait_for("the replica's check", lambda: checked_url(new), 60)

    with contextlib.suppress(OSError), open(new.volume + "/filler", "wb") as filler:
        filler.write(bytes(8 << 20))
    old.request_patroni("POST", "/switchover", {"leader": old.name, "candidate": new.name}, 60)
    wait_for("the name", lambda: site.app.resolve() == [new], 60)

    def has_retried_twice():
        if site.app.resolve() != [new]:
            pytest.fail("a repeated registration has taken the name away")
        return new.log("agent").count("could not be saved") >= 3

    wait_for("Patroni to repeat its registration", has_retried_twice, 60)
    new.kill("agent")
    os.unlink(filler.name)
    new.start_again("agent")
    wait_for("the primary's check", lambda: checked_url(new) not in ("", replica_url), 60)
    wait_for("the name", lambda: site.app.resolve() == [new], 60)
    return site.holder() is new


def test_patroni_repeats_a_registration_that_its_agent_could_not_save(tmp_path):
    job = {"binary": BINARY}
    assert launch(promote_on_a_full_disk, job, logs=tmp_path), "the logs are in %s" % tmp_path
