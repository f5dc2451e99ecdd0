"""Tests that a broken fence neither stops the primary nor blocks a promotion, and that its hook
still waits for the former primary's lease."""
import base64
import contextlib
import os
import time

import pytest
from fenced import DELAY, LONG_DELAY, SLACK, TTL, Scene, logs, outlast_the_lease, power_off, until

from harness import run_program

pytestmark = pytest.mark.deep


@pytest.fixture(name="running", scope="module")
def start_scene():
    with Scene(3) as scene:
        yield scene


@pytest.fixture(name="scene")
def restore_scene(running):
    return running.restore()


def restart(fence):
    fence.kill()
    fence.start()


FAULTS = {
    "stopped": lambda fence: fence.stop(),
    "killed": lambda fence: fence.kill(),
    "frozen": lambda fence: fence.pause(),
    "restarted": restart,
}


def in_role(scene, role):
    (other,) = set(scene.replicas) - {scene.standby}
    return {"primary": scene.primary, "standby": scene.standby, "other": other}[role]


@pytest.mark.parametrize("role", ["primary", "standby", "other"])
@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
def test_the_primary_runs_and_a_failover_takes_at_most_one_more_delay(scene, fault, role):
    fence = in_role(scene, role).fence
    with scene.undisturbed():
        fault(fence)
        outlast_the_lease()
    fault(in_role(scene, role).fence)
    time.sleep(3)  # The others need 2 s to tell a dead fence from a dead host.
    with scene.failover() as failover:
        power_off(scene.primary)
    # A replica with a working fence ends the lock, unless the primary's fence has failed first.
    expired = role == "primary" and fault is not restart
    assert failover.seconds < (TTL if expired else DELAY) + DELAY + 1 + SLACK


def take_the_lock_during_the_lease(scene, failover):
    """Cuts the primary off, and frees its lock at once. Only the hook then delays the promotion."""
    scene.primary.host.cut()
    scene.server.call("DELETE", "/v1/kv/service/patroni/leader")
    until("the new holder", lambda: scene.cluster.holder() is scene.standby)
    failover.begin()


@contextlib.contextmanager
def misconfigured(fence, text=None, **extra):
    fence.kill()
    fence.text, fence.extra = text, extra
    fence.write_config()
    try:
        if text is None:
            fence.start()
            fence.process.expect_exit(1)
        yield
    finally:
        fence.kill()
        fence.text, fence.extra = None, {}


@contextlib.contextmanager
def frozen(fence):
    fence.pause()
    yield


OTHER_KEY = base64.b64encode(os.urandom(32)).decode()
# Each row has the fault, and the delay that the hook can learn.
BROKEN = {
    "frozen": (lambda fence, scene: frozen(fence), DELAY),
    "garbage": (lambda fence, scene: misconfigured(fence, "{ not \0 a file"), LONG_DELAY),
    "name": (lambda fence, scene: misconfigured(fence, member="nobody"), DELAY),
    "prefix": (lambda fence, scene: misconfigured(fence, prefix="service/other"), LONG_DELAY),
    "key": (lambda fence, scene: misconfigured(fence, key=OTHER_KEY), DELAY),
    "data": (lambda fence, scene: misconfigured(fence, data_dir=fence.host.directory), DELAY),
    "agent": (lambda fence, scene: misconfigured(fence, http_addr="127.0.0.1:1"), LONG_DELAY),
    "denied": (
        lambda fence, scene: misconfigured(fence, token=scene.new_token("deny")),
        LONG_DELAY,
    ),
    "read-only": (lambda fence, scene: misconfigured(fence, token=scene.new_token("read")), DELAY),
    "no state": (lambda fence, scene: misconfigured(fence, run_dir=fence.host.directory), DELAY),
}


@pytest.mark.parametrize("fault, delay", BROKEN.values(), ids=BROKEN)
def test_the_hook_of_a_broken_fence_waits_for_the_delay_and_succeeds(scene, fault, delay):
    with fault(scene.standby.fence, scene), scene.failover() as failover:
        take_the_lock_during_the_lease(scene, failover)
    assert failover.seconds < delay + 1 + SLACK
    assert failover.stops() == ["lease"]


@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
def test_the_hook_outlives_its_fence(scene, fault):
    with scene.failover() as failover:
        with logs(scene.standby, "waiting until the former primary has stopped"):
            take_the_lock_during_the_lease(scene, failover)
        fault(scene.standby.fence)
    assert failover.seconds < DELAY + 1 + SLACK


@pytest.mark.parametrize("fault", [lambda fence: None, *FAULTS.values()], ids=["working", *FAULTS])
def test_the_hook_fails_if_another_member_holds_the_lock(scene, fault):
    member = scene.standby
    with scene.undisturbed():
        fault(member.fence)
        path = member.fence.install_program()
        with member.host.inside():
            done = run_program(member.fence.hook().split(), env={"PATH": path}, **member.owner)
        assert done.returncode == 1 and "lock" in done.stderr


def test_a_denied_owner_stops_nothing(scene):
    with scene.undisturbed() as primary:
        with misconfigured(primary.fence, token=scene.new_token("deny")):
            scene.standby.fence.kill()
            outlast_the_lease()


def test_nothing_stops_a_primary_that_has_neither_a_fence_nor_a_patroni(scene):
    """This also shows that the other tests would notice a second primary."""
    with pytest.raises(AssertionError, match="two primaries"), scene.failover():
        scene.primary.host.kill("fence", "patroni")
