"""Tests real Consul agents that answer DNS from their cache, against Proconsul's servers. From
Consul 1.10 on, such an agent subscribes over gRPC."""
import re

import pytest

from harness import CONSUL, Site, run_program, wait_for
from harness.peers import needs_consul

pytestmark = needs_consul
NAME = "primary.pg.service.consul"


def promote(server, address):
    body = {"Node": "db", "Address": address, "Service": {"Service": "pg", "Tags": ["primary"]}}
    wait_for("the write", lambda: server.call("PUT", "/v1/catalog/register", body, timeout=3))


def start_consul_agent(site):
    agent = site.add_agent({"dns_config": {"use_cache": True}})
    agent.binary = CONSUL
    agent.start()
    site.wait_members()
    return agent


def test_every_connection_of_an_agent_is_encrypted():
    """The servers have verify_incoming, so they refuse and log any connection in plain text."""
    with Site(1, tls=True) as site:
        server, agent = site.servers[0], start_consul_agent(site)
        for address in ("192.0.2.1", "192.0.2.2"):
            promote(server, address)
            wait_for("the name", lambda: agent.addresses(NAME) == [address], 30)
        assert agent.get_json("/v1/health/service/pg?cached")[0]["Node"]["Address"] == address
        assert agent.put("a", "1") and agent.request("GET", "/v1/snapshot")[0] == 200
        assert "refused a connection" not in server.log()


def test_an_agent_transfers_the_leadership():
    version = re.search(r"v(\d+)\.(\d+)", run_program([CONSUL, "version"]).stdout)
    if tuple(map(int, version.groups())) < (1, 15):
        pytest.skip("because only Consul 1.15 and later have transfer-leader")
    with Site(3, acl=True) as site:
        agent, leader = start_consul_agent(site), site.wait_leader()
        path = "/v1/operator/raft/transfer-leader"
        assert agent.request("POST", path, token="")[0] == 403
        assert wait_for("the transfer", lambda: agent.call("POST", path)) == {"Success": True}
        assert site.wait_leader() is not leader
