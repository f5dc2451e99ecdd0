"""Tests the names for readers with real Patroni and PostgreSQL."""
import contextlib
import time

import pytest

from harness import wait_for
from harness.patroni import require
from harness.topics.patroni_records import clusters
from harness.topics.readers import DB_REPLICA, DEFAULTS, QUICK, REPLICAS, file_service, readers
from harness.topics.recent_patroni import recent_patroni

pytestmark = pytest.mark.deep

PORTS = (6432, 6433, 6434)
SETTINGS = QUICK | {"proconsul": {"max_replica_lag": "5s"}}
NAMES = REPLICAS, DB_REPLICA


def services(address):
    return [file_service("db-replica", address, "/replica", port, "2s") for port in PORTS]


@pytest.fixture(autouse=True, params=["installed", "recent"])
def choose_patroni(request):
    with contextlib.ExitStack() as stack:
        if request.param == "recent":
            stack.enter_context(recent_patroni())
        yield


def reasons(scene):
    cluster = clusters(scene.server)["service/patroni/leader"]
    return {one["Name"]: one["Reason"] for one in cluster.get("LaggingReplicas", [])}


def problems(scene):
    cluster = clusters(scene.server)["service/patroni/leader"]
    return [one.get("Reason") or one["Status"] for one in cluster["Problems"]]


def wait_reasons(scene, wanted):
    wait_for("the reasons %s" % wanted, lambda: reasons(scene) == wanted, 120)


def wait_current(scene):
    """A new replica may wait 5 s for its slot, and really is behind then. It would keep that reason
    during a later fault of the same level."""

    def read(key):
        return scene.server.get_json("/v1/kv/service/patroni/%s?raw" % key)

    position = read("status")["optime"]
    for member in scene.members:
        key = "members/" + member.name
        require("a current position", lambda: read(key).get("xlog_location", 0) > position)
    wait_reasons(scene, {})


def ever_omitted(scene):
    entries = scene.server.get_json("/v1/operator/journal")
    return {entry["Status"] for entry in entries if entry["Kind"] == "reader-omitted"}


def test_the_names_follow_replication():
    """All ports of a replica that cannot connect leave together, and return when it has caught up.
    If no replica streams, both are named."""
    with readers(SETTINGS, services) as scene:
        _, broken, other = scene.roles()
        scene.refuse_replication(broken)
        scene.wait_named([other], *NAMES)
        wait_reasons(scene, {broken.name: "disconnected"})
        records = [record.split() for record in scene.app.resolve(DB_REPLICA, "SRV")]
        assert sorted(int(port) for _, _, port, _ in records) == list(PORTS)
        assert len(scene.app.get_json("/v1/catalog/service/db-replica")) == 3 * len(PORTS)
        assert broken.name in scene.named("patroni.service.consul")

        scene.restore_replication(broken)
        scene.wait_named([broken, other], *NAMES)

        scene.refuse_replication(broken)
        scene.refuse_replication(other)
        wait_reasons(scene, {broken.name: "disconnected", other.name: "disconnected"})
        scene.wait_named([broken, other], *NAMES)


def test_a_replica_that_replays_late_is_only_the_last_resort():
    """Such a replica still streams, and its member key reports the received position. The cluster
    writes only 1 kB a second, so a check of /replica?lag=1MB would pass for 17 minutes."""
    with readers(SETTINGS, services) as scene:
        _, late, other = scene.roles()
        wait_current(scene)
        with scene.delayed_replay([late], "20s"):
            scene.wait_named([other], *NAMES)
            assert reasons(scene) == {late.name: "replay-late"}
        scene.wait_named([late, other], *NAMES)

        scene.cluster.configure(pause=True)
        with scene.blocked_replay(late):
            scene.wait_named([other], *NAMES)
            other.die()
            scene.wait_named([late], *NAMES)


def test_late_replay_shows_during_a_bulk_load():
    """A primary that writes without committing flushes only whole pages, so every position that a
    replica receives is at a page boundary."""
    with readers(SETTINGS) as scene:
        _, late, other = scene.roles()
        wait_current(scene)
        with scene.bulk_load(), scene.blocked_replay(late):
            scene.padding = None
            scene.wait_named([other], REPLICAS)
            wait_reasons(scene, {late.name: "replay-late"})


def test_equally_late_replicas_share_the_readers_and_cause_a_warning():
    """Replicas with the same hardware are equally late under a load that is too heavy for them."""
    with readers(SETTINGS) as scene:
        _, *replicas = scene.roles()
        names = sorted(replica.name for replica in replicas)
        wait_current(scene)
        with scene.delayed_replay(replicas, "20s"):
            wait_reasons(scene, dict.fromkeys(names, "replay-late"))
            scene.wait_named(replicas, REPLICAS)
            wait_for("the warning", lambda: "replica-late" in problems(scene), 60)
            with scene.bulk_load():
                for _ in range(100):
                    assert scene.named() == names
                    time.sleep(0.5)


def test_a_replica_that_has_returned_causes_no_warning():
    """It is omitted for another cycle, but a rolling restart can continue."""
    # With a recent python3-consul, a Patroni that stops deregisters its service. Only the services
    # from files then show the level.
    with readers(SETTINGS | DEFAULTS, services) as scene:
        _, replica, _ = scene.roles()
        wait_current(scene)
        replica.stop()
        wait_for("its level", lambda: replica.name in ever_omitted(scene), 120)
        assert not reasons(scene)
        replica.start()

        def is_ok_while_omitted():
            cluster = clusters(scene.server)["service/patroni/leader"]
            return cluster.get("LaggingReplicas") and not cluster["Problems"]

        wait_for("a status without problems", is_ok_while_omitted, 120)
        scene.wait_named(scene.roles()[1:], REPLICAS)


def test_a_diverged_former_primary_is_omitted():
    """It returns without pg_rewind, and runs in recovery on its old timeline. Its position is ahead
    of the new primary's, so every form of /replica?lag= passes."""
    with readers(SETTINGS, services) as scene:
        old = scene.diverge(16)
        new = scene.cluster.wait_primary(other_than=old)
        other = next(member for member in scene.members if member not in (old, new))
        require("the other replica to follow", new.streaming)
        scene.revive(old)
        # The status gives a reason only while the member's own check passes as a replica.
        wait_reasons(scene, {old.name: "abandoned-timeline"})
        scene.wait_named([other], *NAMES)


def test_a_healthy_cascading_replica_is_never_omitted():
    """The omission of a third replica shows that the rule has had the time to act."""
    with readers(SETTINGS | {"proconsul": {"max_replica_lag": 10}}, replicas=3) as scene:
        primary, upstream, cascading, broken = scene.roles()
        cascading.set_tags(replicatefrom=upstream.name)
        require("the cascade", lambda: upstream.streaming() and len(primary.streaming()) == 2)
        scene.refuse_replication(broken)
        scene.wait_named([upstream, cascading], REPLICAS)
        scene.restore_replication(broken)
        scene.wait_named([upstream, cascading, broken], REPLICAS)
        assert ever_omitted(scene) == {broken.name}
