"""Tests that the status lists a cluster from its first member key until its keys are removed, and
that a renamed member is no former primary. test_maintenance_patroni.py uses real Patroni."""
import pytest

from harness import Site
from harness.topics.patroni_records import LEADER, MemberRecords, clusters, wait_ties

pytestmark = pytest.mark.default
SYSTEM_ID = "7000000000000000001"


@pytest.fixture(name="server", scope="module")
def start_server():
    with Site(1) as site:
        wait_ties(site.servers[0])
        yield site.servers[0]


def bootstrap(server, scope, **options):
    """Returns the only member of a new cluster."""
    member = MemberRecords(server, scope, 1, "primary", **options)
    server.put(member.prefix + "/initialize", SYSTEM_ID)
    member.write("kv/%s/config" % member.prefix, ttl=30)
    member.lead()
    member.report("primary", **LEADER)
    return member


def stop(member):
    """Does what `systemctl stop patroni` does."""
    member.report("primary", "stopped")
    member.server.call("DELETE", "/v1/kv/%s/leader" % member.prefix)
    member.expire()
    member.write("catalog/deregister", Node=member.node, ServiceID=member.scope + "/" + member.name)


def remove_keys(member):
    member.server.call("DELETE", "/v1/kv/%s/?recurse" % member.prefix)


def status_of(member):
    return clusters(member.server).get(member.prefix + "/leader", {}).get("Status")


@pytest.mark.parametrize(
    "namespace, group",
    [("service", None), ("postgresql-common", None), ("eu/west/db", None), ("service", 0)],
)
def test_a_stopped_cluster_is_listed_until_its_keys_are_removed(server, namespace, group):
    member = bootstrap(server, "15-main", namespace=namespace, group=group)
    stop(member)
    done = server.cli("status")
    assert done.returncode != 0 and "15-main" in done.stdout, done.stdout
    server.call("DELETE", "/v1/kv/%s/initialize" % member.prefix)
    assert status_of(member) == "no-primary"
    remove_keys(member)
    assert status_of(member) is None


def test_a_removed_cluster_is_not_listed_although_its_dead_hosts_have_instances(server):
    old, new = bootstrap(server, "gone"), MemberRecords(server, "gone", 2)
    old.expire()
    new.lead()
    new.expire()
    assert status_of(old) == "former-primary"
    remove_keys(old)
    assert len(server.get_json("/v1/catalog/service/gone")) == 2
    assert status_of(old) is None


def test_a_running_cluster_that_loses_its_keys_still_omits_its_former_primary(server):
    old, new = bootstrap(server, "lost"), MemberRecords(server, "lost", 2)
    old.expire()
    remove_keys(old)
    new.report("primary")
    new.lead()
    new.register("primary")
    assert server.addresses("master.lost.service.consul") == [new.address]
    assert status_of(new) == "stale-claim"


def test_a_renamed_member_is_no_second_primary(server):
    member = bootstrap(server, "renamed")
    old_session = member.session
    member.name = "other"
    member.start("primary")
    member.report("primary", **LEADER)
    member.register("primary")
    assert not clusters(server)[member.prefix + "/leader"]["FormerPrimaries"]
    member.write("session/destroy/" + old_session)
    member.lead()
    assert status_of(member) == "ok"


def test_a_former_primary_is_forgotten_once_a_successor_has_its_address(server):
    old, new = bootstrap(server, "heir"), MemberRecords(server, "heir", 2)
    old.expire()
    new.lead()
    assert status_of(old) == "former-primary"
    old.name = "pg9"
    old.start("replica")
    assert status_of(old) != "former-primary"
    history = " ".join(server.cli("explain", "-verbose", "heir").stdout.split())
    assert "pg1 was dismissed, because pg9 runs at its address" in history
