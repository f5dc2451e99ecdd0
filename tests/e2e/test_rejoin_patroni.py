"""Tests that a real Patroni primary keeps its role and its name while the agent on its host loses
its files. The site is generated, so it has TLS and ACLs."""
import pathlib
import shutil

import pytest

import site_config
from cluster import BINARY
from network import run
from patroni_site import PREFIX, Site, launch, require
from test_damage import flip
from test_rejoin import REPLACED, UNUSABLE

pytestmark = pytest.mark.deep


class Primary:
    """Starts a site, and watches its primary. With `servers` = 0, its agent is a server."""

    def __init__(self, job, servers):
        self.site = Site(job, {"loop_wait": 2}, servers)
        self.host = self.site.databases[1]
        self.data_dir = pathlib.Path(self.host.volume, "data")
        run("mount", "-t", "tmpfs", "-o", "size=200m", "none", self.host.volume)
        site_config.secured_proconsul(self.site)
        self.site.start_agents()
        self.site.start_databases(self.host)
        self.lock = self.site.request(PREFIX + "leader")

    def wait_log(self, program, text, count):
        require(text, lambda: self.host.log(program).count(text) >= count)

    def survives(self, *faults):
        """Kills the agent, calls the `faults`, and starts the agent again."""
        host, leads = self.host, "the leader with the lock"
        host.kill("agent")
        host.started["agent"].wait()
        for fault in faults:
            fault()
        host.start_agent()
        self.wait_log("patroni", leads, host.log("patroni").count(leads) + 6)
        self.check()

    def check(self):
        require("the name", lambda: self.site.app.resolve() == self.host.resolve() == [self.host])
        assert self.site.request(PREFIX + "leader") == self.lock
        assert "demot" not in self.host.log("patroni").lower()

    def damage_log(self):
        path = min(self.data_dir.glob("raft/*.wal"))
        flip(path, path.read_bytes()[:8])

    def erase(self):
        shutil.rmtree(self.data_dir)

    def remount(self, options):
        run("mount", "-o", "remount," + options, self.host.volume)

    def fill(self):
        run("fallocate", "-l", str(shutil.disk_usage(self.data_dir).free), self.host.volume + "/x")

    def wait_repair(self, count):
        path = "/v1/operator/autopilot/health"
        self.wait_log("agent", REPLACED, count)
        require("three voters", lambda: self.site.request(path)["FailureTolerance"] == 1)
        self.check()

    def findings(self):
        audit = self.site.request("/v1/operator/doctor?settle=0s", timeout=60)
        return [one["Code"] for one in audit["Findings"]]


def break_a_server(job):
    primary = Primary(job, 0)
    primary.survives(primary.damage_log)
    primary.wait_repair(1)
    primary.survives(lambda: primary.remount("ro"))
    primary.wait_log("agent", UNUSABLE, 2)
    primary.remount("rw")
    primary.wait_repair(2)
    primary.survives(primary.damage_log, primary.fill)
    primary.remount("size=400m")
    primary.wait_repair(3)
    primary.survives(primary.erase)
    return True


def erase_a_client_agent(job):
    primary = Primary(job, 1)
    primary.survives(primary.erase)
    require("the finding", lambda: "registration-lost" in primary.findings())
    primary.host.consul_settings["service_tags"] = ["again"]  # as the finding advises
    primary.host.reload_patroni()
    require("the registration", lambda: "registration-lost" not in primary.findings())
    primary.check()
    return True


@pytest.mark.parametrize("scenario", [break_a_server, erase_a_client_agent])
def test_a_primary_outlasts_the_files_of_its_agent(scenario, tmp_path):
    assert launch(scenario, {"binary": BINARY}, logs=tmp_path)
