"""Tests hosts whose network works only in part."""
import json

import pytest

from cluster import wait_for
from network import NetworkCluster
from test_behind import DELEGATES, RETURNS
from test_pause import create_session
from test_primary_name import MASTER, grant

pytestmark = pytest.mark.system


def test_a_server_without_a_link_to_the_leader_serves_its_clients_through_another():
    cluster = NetworkCluster(3)
    cluster.token = MASTER
    cluster.extra = {
        "performance": {"raft_multiplier": 5},
        "acl": {
            "enabled": True,
            "default_policy": "deny",
            "tokens": {"agent": MASTER, "initial_management": MASTER},
        },
    }
    with cluster:
        cluster.wait_members()
        cluster.wait_equal()
        leader = cluster.wait_leader()
        server = next(one for one in cluster.servers if one is not leader)
        session = create_session(server, "10m")
        cluster.block(server, leader)
        cluster.block(leader, server)

        # This renewal arrives before the server has noticed the fault.
        assert server.request("PUT", "/v1/session/renew/" + session)[0] == 200
        assert DELEGATES in server.log()
        assert server.put("lock", iter([b"chun", b"ked"]), "?acquire=" + session)
        assert server.request("GET", "/v1/kv/lock?raw&consistent")[2] == b"chunked"
        assert server.request("GET", "/v1/kv/lock", token="")[0] == 403
        assert server.request("GET", "/v1/internal/nothing")[0] == 404
        info = leader.get_json("/v1/session/info/" + create_session(server, "10m"))
        assert info[0]["Node"] == server.name
        assert server.get_json("/v1/agent/self")["Config"]["NodeName"] == server.name

        # The server's own store has neither this token nor the service.
        token = grant(leader, 'service "pg" { policy = "write" }')[0]
        service = json.dumps({"Name": "pg"})
        assert server.request("PUT", "/v1/agent/service/register", service, token=token)[0] == 200
        instances = wait_for("the service", lambda: leader.get_json("/v1/catalog/service/pg"), 60)
        assert instances[0]["Node"] == server.name

        archive = server.request("GET", "/v1/snapshot")[2]
        assert server.request("PUT", "/v1/snapshot", archive)[0] == 200
        returns = server.log().count(RETURNS)
        cluster.heal()
        wait_for("the server to catch up", lambda: server.log().count(RETURNS) > returns, 60)
        assert server.request("PUT", "/v1/agent/service/deregister/pg")[0] == 200
        wait_for("the removal", lambda: not leader.get_json("/v1/catalog/service/pg"), 60)
