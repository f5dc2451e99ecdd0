"""Tests services and checks whose IDs differ only in case. The catalog has one record for both, so
the agent must keep only one. Version 1.0.0 let them overwrite each other twice a second."""
import pytest

from harness import PATIENT, Site, wait_for

REGISTER = "/v1/agent/service/register"


@pytest.fixture(scope="module")
def site():
    with Site(1, PATIENT) as started:
        yield started


def wait_ids(agent, services, checks):
    """Waits until both the agent and the catalog have exactly these IDs."""

    def agree():
        listed = agent.get_json("/v1/health/node/" + agent.name)
        return (
            set(agent.get_json("/v1/agent/services")) == services
            and set(agent.get_json("/v1/agent/checks")) == checks
            and set(agent.get_json("/v1/catalog/node/" + agent.name)["Services"]) == services
            and {check["CheckID"] for check in listed} == checks | {"serfHealth"}
        )

    wait_for("the IDs %s and %s" % (services, checks), agree, 30)


def test_a_registration_replaces_its_twin(site):
    agent = site.start_agent()
    for name, status in ("disk", "critical"), ("Disk", "passing"):
        agent.call("PUT", "/v1/agent/check/register", {"Name": name, "TTL": "1h", "Status": status})
    agent.call("PUT", REGISTER, {"Name": "web", "Check": {"TTL": "1h"}})
    agent.call("PUT", REGISTER, {"Name": "Web"})
    assert agent.request("PUT", "/v1/agent/service/deregister/web")[0] == 404
    wait_ids(agent, {"Web"}, {"Disk"})
    wait_for("the name", lambda: agent.addresses("web.service.consul"))
    agent.stop()
    agent.start()
    wait_ids(agent, {"Web"}, {"Disk"})


def test_twins_in_files_cause_a_warning_and_yield_to_patroni(site):
    services = [{"name": name} for name in ("web", "Web", "shop/PG1")]
    checks = [{"name": name, "ttl": "1h"} for name in ("disk", "Disk")]
    checks.append({"name": "pool", "ttl": "1h", "service_id": "Web"})
    agent = site.start_agent({"services": services, "checks": checks})
    assert "dropped=Web kept=web" in agent.log() and "dropped=Disk kept=disk" in agent.log()

    agent.call("PUT", REGISTER, {"Name": "shop", "ID": "shop/pg1", "Tags": ["primary"]})
    agent.call("PUT", "/v1/agent/check/pass/disk")
    assert agent.reload()[0] == 200
    assert agent.get_json("/v1/agent/checks")["disk"]["Status"] == "passing"
    wait_ids(agent, {"web", "shop/pg1"}, {"disk"})
    agent.stop()
    agent.start()
    wait_ids(agent, {"web", "shop/pg1"}, {"disk"})


def test_a_service_in_a_file_does_not_lose_its_check_to_a_twin(site):
    pairs = ("a", "Role"), ("b", "role")
    services = [{"name": name, "check": {"id": check, "ttl": "1h"}} for name, check in pairs]
    agent = site.start_agent({"services": services})
    assert agent.reload()[0] == 200
    wait_ids(agent, {"a", "b"}, {"Role", "role:b"})
    assert not agent.addresses("b.service.consul")


def test_a_replacement_needs_permission_on_its_twin():
    with Site(1, PATIENT, acl=True) as site:
        server = site.servers[0]
        identity = {"ServiceIdentities": [{"ServiceName": "web"}]}
        token = server.call("PUT", "/v1/acl/token", identity)["SecretID"]
        check_ids = {"pool", "_SERVICE_maintenance:web"}
        checks = [{"CheckID": one, "TTL": "1h"} for one in check_ids]
        server.call("PUT", REGISTER, {"Name": "shop", "ID": "shop/pg1", "Checks": checks})
        server.call("PUT", REGISTER, {"Name": "web"}, token=token)

        for path, body in [
            (REGISTER, {"Name": "web", "ID": "shop/PG1", "Tags": ["primary"]}),
            (REGISTER, {"Name": "web", "Check": {"CheckID": "Pool", "TTL": "1h"}}),
            ("/v1/agent/check/register", {"Name": "Pool", "ServiceID": "web", "TTL": "1h"}),
            ("/v1/agent/service/maintenance/web?enable=true", None),
        ]:
            assert server.request("PUT", path, body, token=token)[0] == 403, (path, body)
        server.call("PUT", REGISTER, {"Name": "web", "ID": "Web"}, token=token)
        assert set(server.get_json("/v1/agent/services")) == {"shop/pg1", "Web"}
        assert set(server.get_json("/v1/agent/checks")) == check_ids
