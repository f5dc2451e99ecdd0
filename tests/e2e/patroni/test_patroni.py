"""Tests the main use case, Patroni on five servers. A failover must work, and the loss of a
minority of the servers must not cause one."""
import logging

import pytest
from patroni.dcs import get_dcs
from patroni.dcs.consul import ConsulError

from harness import HTTP_PORT, Site
from harness.patroni import SCOPE, PatroniCluster
from harness.topics.drill import drill

pytestmark = pytest.mark.default


@pytest.mark.parametrize("route", ["direct", pytest.param("pgbouncer", marks=pytest.mark.system)])
def test_patroni_fails_over_and_survives_the_loss_of_servers(route):
    with Site() as cluster:
        raft_leader = cluster.wait_leader()
        # The Patroni members use three servers, none of which is the Raft leader.
        hosts = cluster.others(raft_leader)[:3]
        group = PatroniCluster(cluster, hosts, pgbouncer=route == "pgbouncer")
        group.start()
        drill(cluster, group, hosts)


def test_patroni_takes_the_shortest_ttl_when_its_own_is_refused(caplog):
    with Site(size=1) as cluster:
        server = cluster.wait_leader()
        # Patroni requests half of its 15 s ttl, which is below the session_ttl_min of 10 s.
        dcs = get_dcs(
            {
                "consul": {"host": "%s:%d" % (server.address, HTTP_PORT)},
                "scope": SCOPE,
                "namespace": "/service/",
                "name": "pg1",
                "ttl": 15,
                "loop_wait": 5,
                "retry_timeout": 10,
                "patronictl": True,
            }
        )
        with caplog.at_level(logging.WARNING):
            with pytest.raises(ConsulError):
                dcs.refresh_session()
            assert "Changing Session TTL from 7.5 to 10.0" in caplog.text
            dcs.refresh_session()
        (session,) = server.get_json("/v1/session/list")
        assert session["TTL"] == "10.0s"
        # docs/reference/cluster.md relies on these defaults of Patroni.
        assert session["LockDelay"] == 1_000_000 and not session["NodeChecks"]
        # As in Consul, the Config object does not contain SessionTTLMin.
        assert "SessionTTLMin" not in server.get_json("/v1/agent/self")["Config"]
