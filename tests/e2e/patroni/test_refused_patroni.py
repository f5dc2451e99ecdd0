"""Tests what real Patroni does with its primary when its requests are refused."""
import json

import pytest

from harness import Site, setting_up, wait_for
from harness.acl import grant, token_of
from harness.database import EXPECTED
from harness.patroni import PatroniCluster

pytestmark = pytest.mark.deep
RULES = " ".join(
    '%s_prefix "" { policy = "write" }' % kind for kind in ("key", "session", "service")
)


def start_primary(site, **settings):
    """Starts a cluster of one member, whose token is its own."""
    cluster = PatroniCluster(site, site.servers, pgbouncer=False)
    (member,) = cluster.members
    member.consul_settings["token"] = grant(site.servers[0], RULES)
    member.dcs_settings |= settings
    with setting_up():
        member.start()
        wait_for("the lock", lambda: "the leader with the lock" in member.log(), 180)
    return cluster, member


def delete_token(member):
    accessor = token_of(member.agent, member.consul_settings["token"])["AccessorID"]
    member.agent.call("DELETE", "/v1/acl/token/%s?force" % accessor)


def test_a_revoked_token_demotes_the_primary():
    with Site(1, acl=True) as site:
        _, member = start_primary(site)
        delete_token(member)
        wait_for("the demotion", lambda: "demoting self" in member.log(), 120)
        wait_for("a replica", lambda: member.sql("SELECT pg_is_in_recovery()")[0][0], 120, EXPECTED)


@pytest.mark.parametrize("setting", ["pause", "failsafe_mode"])
def test_a_pause_or_failsafe_mode_keeps_the_primary_without_its_token(setting):
    with Site(1, acl=True) as site:
        cluster, member = start_primary(site)
        cluster.configure(**{setting: True})
        cycles = member.log().count("the leader with the lock")
        wait_for("the setting", lambda: member.log().count("the leader with the lock") > cycles + 2)
        assert json.loads(cluster.key("config"))[setting]
        delete_token(member)
        wait_for("the lock to expire", lambda: not cluster.holder(), 120)
        assert member.is_primary(30) and "demot" not in member.log()
