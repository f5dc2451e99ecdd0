"""Tests the stop of a primary whose Patroni is gone, in a cluster without synchronous_mode. The
replicas stop streaming a cycle before one takes the lock, so a later stop would lose rows."""
import time

import pytest
from fenced import LocalWriter, Scene, logs, until

pytestmark = pytest.mark.deep

LOOP_WAIT = 4


@pytest.fixture(name="scene", scope="module")
def start_scene():
    with Scene(synchronous_mode=False, loop_wait=LOOP_WAIT, retry_timeout=8) as scene:
        yield scene


def test_a_primary_without_a_successor_keeps_running(scene):
    replica = scene.restore().standby
    replica.set_tags(nofailover=True)
    until("the tag", lambda: "nofailover" in scene.cluster.key("members/" + replica.name))
    with scene.undisturbed() as primary, LocalWriter(primary) as writer:
        primary.process.kill()
        until("the end of the lock", lambda: not scene.cluster.holder())
        time.sleep(2 * LOOP_WAIT)
        writer.wait_progress(30)
    replica.set_tags()
    until("no tag", lambda: "nofailover" not in scene.cluster.key("members/" + replica.name))


def test_an_abandoned_primary_stops_before_the_lock_is_taken(scene):
    with scene.restore().failover() as failover:
        with logs(scene.primary.fence, "stopping PostgreSQL"):
            scene.primary.process.kill()
    assert failover.stops() == ["abandoned"] and not failover.ended_early()
    assert scene.cluster.report(failover.old)["reason"] == "abandoned"
    assert scene.restore().primary is failover.new
