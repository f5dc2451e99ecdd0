"""Tests the events in which the fence must stop nothing, and the settings that it follows."""
import base64
import contextlib
import os
import time

import pytest
from fenced import DELAY, LONG_DELAY, Scene, logs, outlast_the_lease, until

from harness.acl import revoke


@pytest.fixture(name="running", scope="module")
def start_scene():
    with Scene() as scene:
        yield scene


@pytest.fixture(name="scene")
def restore_scene(running):
    return running.restore()


@contextlib.contextmanager
def configured(scene, **change):
    scene.cluster.configure(**change)
    try:
        yield
    finally:
        usual = scene.primary.dcs_settings
        scene.cluster.configure(**{key: usual.get(key) for key in change})


def wait_delay(scene, seconds):
    scene.cluster.wait_fenced(delay_ms=seconds * 1000, early=seconds < LONG_DELAY)


def test_the_delay_follows_the_settings(scene):
    rows = [
        ({"proconsul": {"early_failover": 9}}, 9),
        ({"proconsul": {"early_failover": 0}}, LONG_DELAY),
        ({"proconsul": {"early_failover": "soon"}}, LONG_DELAY),
        ({"proconsul": {"early_failover": LONG_DELAY + 5}}, LONG_DELAY),
        ({"proconsul": None, "loop_wait": 2}, LONG_DELAY - 1),
        ({"synchronous_mode": False}, LONG_DELAY),
    ]
    with scene.undisturbed():
        for change, seconds in rows:
            with configured(scene, **change):
                scene.cluster.wait_fenced(delay_ms=seconds * 1000, early=seconds == 9)
            wait_delay(scene, DELAY)


@pytest.mark.deep
def test_a_server_can_forbid_the_short_delay(scene):
    with scene.undisturbed():
        for allowed, seconds in ((False, LONG_DELAY), (True, DELAY)):
            scene.server.extra["allow_early_failover"] = allowed
            scene.server.stop()
            scene.server.start()
            wait_delay(scene, seconds)


def test_the_promises_replace_the_servers(scene):
    with scene.undisturbed():
        scene.server.kill()
        outlast_the_lease()


@pytest.mark.deep
def test_the_promises_replace_the_agent(scene):
    with scene.undisturbed() as primary:
        primary.agent.kill()
        outlast_the_lease()


@pytest.mark.deep
def test_the_servers_replace_the_promises(scene):
    """The standby sees a dead host, but also the changes of the record."""
    with scene.undisturbed() as primary:
        for one, other in ((primary, scene.standby), (scene.standby, primary)):
            one.host.filter("ip saddr %s th dport 8008 drop" % other.address)
        try:
            until("a silent member", lambda: scene.cluster.record()["silent"])
            outlast_the_lease()
        finally:
            for member in scene.members:
                member.host.filter()


@pytest.mark.deep
def test_patroni_may_be_away_for_longer_than_the_delay(scene):
    def session():
        return (scene.server.get_json("/v1/kv/service/patroni/leader") or [])[0]["Session"]

    before = session()
    with configured(scene, ttl=40), scene.undisturbed() as primary:
        until("a lock with the new ttl", lambda: session() != before)
        primary.process.pause()
        outlast_the_lease()


@pytest.mark.deep
def test_a_short_cut_is_harmless(scene):
    with configured(scene, proconsul={"early_failover": 15}):
        wait_delay(scene, 15)
        primary, stops = scene.primary, scene.primary.fence.stops()
        primary.host.cut()
        time.sleep(DELAY)
        primary.host.reconnect()
        time.sleep(15 - DELAY + 1)
    assert scene.restore().primary is primary and primary.fence.stops() == stops


@pytest.mark.deep
def test_a_pause_disables_the_fence(scene):
    with scene.undisturbed() as primary, configured(scene, pause=True):
        until("the end of the record", lambda: not scene.cluster.record())
        assert scene.cluster.report(primary)["reason"] == "off"
        for member in scene.members:
            until("the pause", lambda one=member: one.request("GET", "/patroni").get("pause"))
        primary.host.cut()
        outlast_the_lease()
        primary.host.reconnect()
        until("Patroni", lambda: primary.agent.get_json("/v1/kv/?keys", 2))


def test_a_restart_of_postgresql_keeps_the_record(scene):
    """A restart runs no hook, so nothing else would fence the primary from its first commit."""
    primary, tenure = scene.primary, scene.cluster.record()["tenure"]
    stops, postmaster = primary.fence.stops(), primary.postmaster()
    until("the restart", lambda: primary.request("POST", "/restart", {}, timeout=120))
    assert scene.restore().primary is primary and primary.postmaster() != postmaster
    assert scene.cluster.record()["tenure"] == tenure and primary.fence.stops() == stops


@pytest.mark.parametrize("role", ["standby", pytest.param("primary", marks=pytest.mark.deep)])
def test_a_planned_stop_withdraws_the_member(scene, role):
    with scene.undisturbed() as primary:
        getattr(scene, role).fence.stop()
        if role == "standby":
            scene.cluster.wait_fenced([])
        else:
            assert not scene.cluster.record()
            assert scene.cluster.report(primary)["reason"] == "withdrawn"
        scene.server.kill()
        outlast_the_lease()


@pytest.mark.deep
def test_a_restore_keeps_the_record(scene):
    assert scene.server.cli("snapshot", "save", "fence.snap").returncode == 0
    with scene.failover():
        scene.switch_over()
    record = scene.restore().cluster.record()
    with scene.undisturbed():
        assert scene.server.cli("snapshot", "restore", "fence.snap").returncode == 0
        assert scene.cluster.record()["tenure"] == record["tenure"]
        outlast_the_lease()


def test_an_owner_replaces_a_deleted_record(scene):
    with scene.undisturbed():
        assert scene.server.cli("kv", "delete", "service/patroni/fence").returncode != 0
        done = scene.server.cli("kv", "delete", "-force", "service/patroni/fence")
        assert done.returncode == 0, done.stderr


def test_the_token_and_the_key_are_replaced_without_a_restart(scene):
    old, new = scene.primary.consul_settings["token"], scene.new_token()
    with scene.undisturbed() as primary:
        for member in scene.members:
            member.consul_settings["token"] = new
            member.fence.write_config()  # A denial makes the fence read it.
            with logs(member, "no action", 3):
                member.reload()
        revoke(scene.server, old)
        key = base64.b64encode(os.urandom(32)).decode()
        primary.fence.extra["key"] = scene.standby.fence.extra["key"] = key
        scene.standby.fence.reload()
        until("a silent member", lambda: scene.cluster.record()["silent"])
        primary.fence.reload()
        scene.cluster.wait_fenced()
