"""Tests agents that restart with an empty data_dir while Patroni keeps running. Patroni registers
its instance only when its role, state or session changes."""
import json
import uuid

import pytest

from harness import PATIENT, Site, wait_for
from harness.acl import MASTER, READ_CATALOG, grant
from harness.topics.doctor import findings, finds, run_doctor
from harness.topics.primary_name import ACL, wait_rule

SETTINGS = {**PATIENT, "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True}}


class SoleMember:
    """The only member of the Patroni cluster `scope`."""

    def __init__(self, agent, scope, role="primary", status="passing"):
        self.agent, self.scope, self.role = agent, scope, role
        session = {"Name": scope + "-m", "TTL": "600s", "Checks": [], "Behavior": "delete"}
        self.session = agent.call("PUT", "/v1/session/create", session)["ID"]
        self.register(status)
        self.report()
        if role == "primary":
            assert agent.put("service/%s/leader" % scope, "m", "?acquire=" + self.session)

    def register(self, status="passing"):
        service = {"Name": self.scope, "ID": self.scope + "/m", "Port": 5432, "Tags": [self.role]}
        check = {"TTL": "1h", "Status": status}
        self.agent.call("PUT", "/v1/agent/service/register", {**service, "Check": check})

    def report(self, **changes):
        url = "postgres://%s:5432/postgres" % self.agent.address
        value = json.dumps({"conn_url": url, "role": self.role, "state": "running", **changes})
        assert self.agent.put(
            "service/%s/members/m" % self.scope, value, "?acquire=" + self.session
        )


def services(server, agent):
    """Returns the statuses of the checks of each service on the agent's node."""
    checks = server.get_json("/v1/health/node/" + agent.name)
    return {
        one["Service"]: [check["Status"] for check in checks if check["ServiceID"] == one["ID"]]
        for one in server.get_json("/v1/catalog/node/" + agent.name)["Services"].values()
        if one["Service"] != "consul"
    }


def expect_warning(server, agent):
    """Waits until the servers report the loss too, which `doctor` must not count twice."""
    wait_for("the warning", lambda: "is lost" in server.cli("status", "demoted").stdout, 60)
    text = " ".join(server.cli("status", "demoted").stdout.split())
    assert "Maintenance mode and noloadbalance cannot" in text and "consul.service_tags" in text
    found = [one for one in run_doctor(server)["Findings"] if "demoted" in json.dumps(one)]
    lost = [one for one in found if "is lost" in json.dumps(one)]
    assert [(one["Code"], one["Nodes"]) for one in lost] == [("registration-lost", [agent.name])]


@pytest.mark.parametrize("kind", ["new-id", "same-id", "acl", "server"])
def test_the_member_key_decides_about_an_instance_that_the_agent_has_lost(kind):
    acl = {"acl": {**ACL, "tokens": {"agent": MASTER, "initial_management": MASTER}}}
    settings = {**SETTINGS, **acl} if kind == "acl" else dict(SETTINGS)
    with Site(3 if kind == "server" else 1, settings) as cluster:
        wait_rule(cluster, 1)
        server = cluster.wait_leader()
        if kind == "server":
            agent = next(one for one in cluster.servers if one is not server)
            cluster.extra["node_id"] = agent.node_id()
        elif kind == "acl":
            token = grant(server, READ_CATALOG + ' node "agent-100" { policy = "write" }')
            agent = cluster.start_agent({"acl": {**ACL, "tokens": {"agent": token}}})
        else:
            agent = cluster.start_agent({"node_id": str(uuid.uuid4())} if kind == "same-id" else {})

        def expect(**wanted):
            wait_for(repr(wanted), lambda: services(server, agent) == wanted, 60)

        stays, demoted, expired, _, dead, _ = (
            SoleMember(agent, scope)
            for scope in ("stays", "demoted", "expired", "removed", "dead", "drained")
        )
        stopped = SoleMember(agent, "stopped", "replica")
        failing = SoleMember(agent, "failing", "replica", "critical")
        agent.call("PUT", "/v1/agent/service/maintenance/drained/m?enable=true")
        agent.call("PUT", "/v1/agent/service/register", {"Name": "other"})
        server.call("PUT", "/v1/session/destroy/" + dead.session)
        wait_for("the services", lambda: len(services(server, agent)) == 9, 60)
        agent.replace()
        unnamed = {"failing": ["critical"], "drained": ["critical"]}
        expect(stays=[], demoted=[], expired=[], removed=[], stopped=[], **unnamed)
        path = "/v1/health/service/stays?passing&tag=primary"
        wait_for("the name", lambda: server.get_json(path), 60)
        found = finds(server, "registration-lost", exactly=False)
        assert agent.name in found["registration-lost"]["Summary"]
        if kind == "new-id":
            expect_warning(server, agent)

        stopped.report(state="start failed")  # This alone changes no tie of a client agent.
        expect(stays=[], demoted=[], expired=[], removed=[], **unnamed)
        demoted.report(role="replica")
        server.call("PUT", "/v1/session/destroy/" + expired.session)
        if kind == "acl":
            assert agent.request("PUT", "/v1/agent/service/deregister/stays/m", token="")[0] == 403
        for scope in ("removed", "drained"):
            agent.call("PUT", "/v1/agent/service/deregister/%s/m" % scope)
        expect(stays=[], failing=["critical"])

        stays.register()
        failing.register()
        expect(stays=["passing"], failing=["passing"])
        assert "registration-lost" not in findings(server)
