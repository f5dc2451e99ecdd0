"""Tests that a real Patroni primary keeps its role and its name while the agent on its host loses
its files. The site is generated, so it has TLS and ACLs."""
import pathlib
import shutil

import pytest

from harness import BINARY
from harness.network import run
from harness.patroni import require
from harness.topics import site_config
from harness.topics.deployment import PREFIX, Deployment, volume
from harness.topics.isolation import launch
from harness.topics.storage import REPLACED, RESUMED, UNUSABLE, flip

pytestmark = pytest.mark.deep


def wait_log(program, text, count):
    require(text, lambda: program.log().count(text) >= count)


class Primary:
    """Starts a site, and watches its primary. With `servers` = 0, its agent is a server."""

    def __init__(self, job, servers):
        self.site = Deployment(job, {"loop_wait": 2}, servers)
        self.member, self.server = self.site.databases[1], self.site.servers[0]
        self.agent, self.volume = self.member.agent, volume(self.member.host)
        self.data_dir = pathlib.Path(self.agent.data_dir)
        run("mount", "-t", "tmpfs", "-o", "size=200m", "none", self.volume)
        site_config.secured_proconsul(self.site)
        self.site.start_agents()
        self.site.start_databases(self.member)
        self.lock = self.server.get_json(PREFIX + "leader")

    def survives(self, *faults):
        """Kills the agent, calls the `faults`, and starts the agent again."""
        leads = "the leader with the lock"
        self.agent.kill()
        for fault in faults:
            fault()
        self.agent.start()
        wait_log(self.member, leads, self.member.log().count(leads) + 6)
        self.check()

    def check(self):
        site, host = self.site, self.member.host
        require("the name", lambda: site.resolve() == site.resolve(host=host) == [host])
        assert self.server.get_json(PREFIX + "leader") == self.lock
        assert "demot" not in self.member.log().lower()

    def damage_log(self):
        path = min(self.data_dir.glob("raft/*.wal"))
        flip(path, path.read_bytes()[:8])

    def erase(self):
        shutil.rmtree(self.data_dir)

    def remount(self, options):
        run("mount", "-o", "remount," + options, self.volume)

    def fill(self):
        run("fallocate", "-l", str(shutil.disk_usage(self.data_dir).free), self.volume + "/x")

    def wait_repair(self, message, count):
        path = "/v1/operator/autopilot/health"
        wait_log(self.agent, message, count)
        require("three voters", lambda: self.server.get_json(path)["FailureTolerance"] == 1)
        self.check()

    def findings(self):
        report = self.server.get_json("/v1/operator/doctor?settle=0s", timeout=60)
        return [one["Code"] for one in report["Findings"]]


def break_a_server(job):
    primary = Primary(job, 0)
    primary.survives(primary.damage_log)
    primary.wait_repair(REPLACED, 1)
    primary.survives(lambda: primary.remount("ro"))
    wait_log(primary.agent, UNUSABLE, 2)
    primary.remount("rw")
    primary.wait_repair(RESUMED, 1)
    primary.survives(primary.damage_log, primary.fill)
    primary.remount("size=400m")
    primary.wait_repair(REPLACED, 2)
    primary.survives(primary.erase)
    return True


def erase_a_client_agent(job):
    primary = Primary(job, 1)
    primary.survives(primary.erase)
    require("the finding", lambda: "registration-lost" in primary.findings())
    primary.member.consul_settings["service_tags"] = ["again"]  # as the finding advises
    primary.member.reload()
    require("the registration", lambda: "registration-lost" not in primary.findings())
    primary.check()
    return True


@pytest.mark.parametrize("scenario", [break_a_server, erase_a_client_agent])
def test_a_primary_outlasts_the_files_of_its_agent(scenario):
    assert launch(scenario, {"binary": BINARY})
