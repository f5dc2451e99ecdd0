"""Tests with real Patroni that the names of one cluster never lead to another."""
import pytest

from harness import wait_for
from harness.patroni import Member, require
from harness.topics.names import named, real_cluster, record

pytestmark = pytest.mark.deep
both_versions = pytest.mark.parametrize("recent", [False, True])


def wait_own_name(server, member):
    name = "master.%s.service.consul" % member.scope
    require(name, lambda: server.addresses(name) == [member.address])


@both_versions
def test_a_former_primary_returns_with_another_scope(recent):
    """The old instance remains, because a killed Patroni does not deregister it."""
    with real_cluster(2, recent, synchronous_mode=False) as cluster:
        old, new = cluster.members
        server = cluster.site.servers[0]
        old.die()
        require("the failover", lambda: named(cluster, server) == [new.name])
        old.scope = "staging"
        old.start()
        wait_own_name(server, old)
        wait_for("the warning", lambda: "staging answers" in server.cli("status", "patroni").stdout)

        new.stop()  # The lock is now free, as in every failover.
        seen = record(8, lambda: named(cluster, server))
        assert all(old.name not in names for _, names in seen), seen


@both_versions
def test_a_dead_primarys_address_passes_to_another_cluster(recent):
    with real_cluster(1, recent, synchronous_mode=False) as cluster:
        dead, server = cluster.members[0], cluster.site.servers[0]
        dead.die()
        wait_for("the end of the name", lambda: not named(cluster, server), 60)
        successor = Member("crm1", dead.agent)
        successor.scope = "crm"
        successor.start()
        wait_own_name(server, successor)

        seen = record(5, lambda: named(cluster, server))
        wait_for("a free lock", lambda: not cluster.key("leader"), 90)
        seen += record(5, lambda: named(cluster, server))
        assert all(not names for _, names in seen), seen


def test_the_name_stays_after_a_rename_that_changes_only_the_case():
    """Patroni restarts in a pause, so it does not deregister its former service. The catalog has
    one instance for both names, and the former service's check would fail it."""

    def prepare(member):
        member.name = "PG1"

    with real_cluster(1, prepare=prepare, synchronous_mode=False) as cluster:
        (primary,), server = cluster.members, cluster.site.servers[0]
        cluster.configure(pause=True)
        require("the pause", lambda: primary.request("GET", "/patroni").get("pause"))
        primary.stop()
        primary.name = "pg1"
        primary.start()
        require("the lock", lambda: cluster.holder() and primary.request("GET", "/primary"))
        cluster.configure(pause=None)
        require("the name", lambda: named(cluster, server))
        record(6, lambda: None)  # Every check has now run.

        assert [names for _, names in record(15, lambda: named(cluster, server), 0.1)] == [["pg1"]]
        assert list(primary.agent.get_json("/v1/agent/services")) == [primary.scope + "/pg1"]
