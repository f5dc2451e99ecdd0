"""Tests failovers with only the files of `proconsul site create`. Three hosts are the servers and
the members. Only the paths, and settings that save memory, are local."""
import json
import signal
import time

import pytest
import yaml
from fenced import Scene, logs, power_off, until

from harness import Site, setting_up
from harness.database import CREATE_TABLE, PASSWORD, pg_bin
from harness.patroni import PatroniCluster
from harness.topics import site_files

pytestmark = pytest.mark.deep


class GeneratedScene(Scene):
    def __init__(self):
        self.site, self.synchronous = Site(0, namespaces=True), True
        self.site.size = 3
        agents = [self.site.add_server(name="db%d" % number) for number in (1, 2, 3)]
        self.cluster = PatroniCluster(self.site, agents, pgbouncer=False)
        self.members = self.cluster.members
        options = "-database %s -scope patroni" % site_files.listed(agents)
        directory = site_files.Directory(site_files.create(self.site, options).parent)
        site_files.give_passwords(directory.path, PASSWORD)
        for member in self.members:
            own = member.config()["postgresql"]
            settings = {key: own[key] for key in ("data_dir", "pgpass", "basebackup")}
            settings["bin_dir"] = pg_bin()
            settings["parameters"] = own["parameters"] | {"dynamic_shared_memory_type": "mmap"}
            local = {"postgresql": settings, "consul": {"host": member.consul_settings["host"]}}
            directory.write("local/patroni/patroni/%s.hcl" % member.agent.name, json.dumps(local))
        directory.run("generate")

    def start(self):
        for member in self.members:
            config = yaml.safe_load((member.agent.config_dir / "config-patroni.yml").read_text())
            member.extra = dict.fromkeys(member.config()) | config
            member.name = config["name"]
            member.start()
        with setting_up():
            until("a healthy cluster", self.cluster.healthy, 180).sql(CREATE_TABLE)


@pytest.fixture(name="running", scope="module")
def start_scene():
    with GeneratedScene() as scene:
        yield scene


@pytest.fixture(name="scene")
def restore_scene(running):
    return running.restore()


def test_the_standby_of_a_dead_host_is_promoted_after_about_20_seconds(scene):
    with scene.failover() as failover:
        power_off(scene.primary)
    assert failover.seconds < 25


def test_a_restart_of_the_servers_does_not_begin_the_wait_again(scene):
    with scene.failover() as failover:
        power_off(scene.primary)
        time.sleep(15)
        for replica in scene.replicas:
            replica.agent.kill()
        time.sleep(2)
        for replica in scene.replicas:
            replica.agent.start()
    assert failover.seconds < 31


def test_a_cut_of_12_seconds_causes_no_failover(scene):
    primary, stops = scene.primary, scene.primary.fence.stops()
    primary.host.cut()
    time.sleep(12)
    primary.host.reconnect()
    time.sleep(10)
    assert scene.restore().primary is primary and primary.fence.stops() == stops


def test_patronis_liveness_over_https_stands_in_for_a_missing_fence(scene):
    primary, stops = scene.primary, scene.primary.fence.stops()
    assert json.loads(scene.cluster.key("members/" + primary.name))["api_url"].startswith("https:")
    with logs(primary.fence, "unlisted=" + scene.standby.name):
        scene.standby.fence.stop()
    for member in scene.members:
        member.agent.kill()
    time.sleep(22)
    assert primary.fence.stops() == stops
    with logs(primary.fence, "reason=lease"):
        primary.process.send_signal(signal.SIGSTOP)


def test_a_frozen_patroni_leaves_no_second_primary(scene):
    with scene.failover() as failover:
        scene.primary.process.send_signal(signal.SIGSTOP)
    assert failover.stops() == ["succeeded"]


def test_a_killed_patroni_on_a_host_that_is_cut_off_leaves_no_second_primary(scene):
    with scene.failover() as failover:
        scene.primary.process.kill()
        scene.primary.host.cut()
    assert failover.stops() == ["lease"]
