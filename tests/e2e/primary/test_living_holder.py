"""Tests that a holder keeps its name when its agent leaves, or when its check gets no response. The
tests write what Patroni writes. test_living_holder_patroni.py uses the real program."""
import json
import pathlib
import shutil
import socket
import time

import pytest

from harness import PATIENT, Site, setting_up, wait_for
from harness.topics.patroni_api import Port
from harness.topics.patroni_records import MemberRecords, clusters
from harness.topics.primary_name import wait_rule

pytestmark = pytest.mark.default

SETTINGS = {
    **PATIENT,
    "session_ttl_min": "1s",
    "telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True},
}


@pytest.fixture(name="site", scope="module")
def start_site():
    with Site(1, SETTINGS) as site:
        with setting_up():
            wait_rule(site, 1)
        yield site


class Holder:
    """The only member of the cluster `scope`, beside a new agent that checks its REST API."""

    def __init__(self, site, scope):
        self.server, self.agent, self.scope = site.servers[0], site.start_agent(), scope
        self.address, self.status, self.body = self.agent.address, 200, {}
        self.api = Port(self.address, self.respond)
        site.cleanup.callback(self.api.close)
        url = "http://%s:%d" % (self.address, self.api.number)
        self.session = self.agent.create_session(
            Name=scope + "-m", TTL="600s", Checks=[], Behavior="delete"
        )
        self.service = {"Name": scope, "ID": scope + "/m", "Address": self.address, "Port": 5432}
        self.service |= {"Tags": ["master"], "Check": {"HTTP": url + "/master", "Interval": "1s"}}
        self.agent.call("PUT", "/v1/agent/service/register", self.service)
        member = {"conn_url": "postgres://%s:5432/postgres" % self.address}
        member |= {"api_url": url + "/patroni", "role": "primary", "state": "running"}
        for key, value in (("members/m", json.dumps(member)), ("leader", "m")):
            assert self.agent.put("service/%s/%s" % (scope, key), value, "?acquire=" + self.session)
        self.configure()
        wait_for("the name", self.is_named, 60)

    def respond(self, _):
        if self.status is None:
            raise socket.timeout  # The port closes the connection.
        return self.status, self.body

    def configure(self, **config):
        assert self.server.put("service/%s/config" % self.scope, json.dumps(config))

    def renew(self):
        self.server.call("PUT", "/v1/session/renew/" + self.session)
        return True

    def is_named(self, agent=None):
        found = (agent or self.server).addresses("master.%s.service.consul" % self.scope)
        assert found in ([], [self.address])
        return bool(found)

    def set_response(self, status):
        """Changes the response, and waits until the catalog has the check's result."""
        self.status = status
        text = 'Get "' if status is None else ": %d " % status
        path = "/v1/health/checks/" + self.scope
        wait_for("the result", lambda: text in self.server.get_json(path)[0]["Output"], 60)

    def nodes(self):
        return [one["Node"] for one in self.server.get_json("/v1/catalog/service/" + self.scope)]

    def leave(self):
        self.agent.leave()
        wait_for("the move", lambda: self.nodes() == [self.agent.name + "-removed"], 60)
        assert not self.is_named()  # Patroni may have stopped together with its agent.
        wait_for("the name", lambda: self.renew() and self.is_named(), 60)


def test_a_late_holder_loses_its_name_only_if_its_agent_is_silent(site):
    holder = Holder(site, "late")
    holder.configure(loop_wait=1, retry_timeout=2)
    holder.renew()
    until = time.monotonic() + 4
    while time.monotonic() < until:
        assert holder.is_named(), "a late renewal has taken the name"
        time.sleep(0.1)
    path = "/v1/catalog/service/late?tag=master"  # A failed node does not affect this listing.
    assert holder.server.get_json(path)
    holder.agent.kill()
    wait_for("the withdrawal", lambda: not holder.server.get_json(path))
    holder.agent.start()
    wait_for("the name", lambda: holder.renew() and holder.is_named(), 60)


def test_a_check_without_a_response_is_excused_by_a_renewal_or_a_pause(site):
    holder = Holder(site, "silent")
    server, agent = holder.server, holder.agent
    holder.renew()
    holder.set_response(None)
    assert not holder.is_named()  # The last renewal came before the failure.
    wait_for("the agent to drop the name", lambda: not holder.is_named(agent))
    wait_for("the name", lambda: holder.renew() and holder.is_named() and holder.is_named(agent))
    assert server.get_json("/v1/health/service/silent?passing&tag=master")

    report = clusters(server)["service/silent/leader"]
    (instance,) = report["Instances"]
    assert instance["Excused"] and instance["Primary"]
    assert [check["Status"] for check in instance["Checks"]] == ["critical"]
    assert "api-silent" in json.dumps(report)
    assert "gets no response" in server.cli("status", "silent").stdout
    assert server.get_json("/v1/operator/journal?service=silent&kind=primary-excused")

    # A response counts at once, although only the output changes. Silence does not take it back.
    holder.configure(pause=True)
    for status in (503, None):
        holder.set_response(status)
        assert not holder.is_named()
    wait_for("the agent to drop the name", lambda: not holder.is_named(agent))

    holder.set_response(200)
    holder.set_response(None)
    assert holder.is_named()
    holder.configure()
    assert not holder.is_named()


def silence_is_excused(server, scope, role, check_host, api_host):
    """Returns whether the declared holder of a paused cluster passes without a response."""
    member = MemberRecords(server, scope, 1, register=False)
    meta = {"patroni-leader-key": member.prefix + "/leader", "patroni-member": member.name}
    service = {"Service": scope, "ID": scope, "Tags": ["master"], "Meta": meta}
    check = {"Name": "api", "ServiceID": scope, "Type": "http", "Status": "critical"}
    check["Output"] = 'Get "http://%s:8008/master": EOF' % check_host
    member.write(
        "catalog/register", Node=member.node, SkipNodeUpdate=True, Service=service, Check=check
    )
    member.write("kv/%s/config" % member.prefix, pause=True)
    member.lead()
    member.report(role, api_url="http://%s:8008/patroni" % api_host)
    return bool(server.get_json("/v1/health/service/%s?passing" % scope))


@pytest.mark.parametrize("role", ["primary", "standby_leader"])
def test_silence_does_not_make_a_declared_standby_leader_the_primary(site, role):
    scope = "declared-" + role.replace("_", "-")
    excused = silence_is_excused(site.servers[0], scope, role, "127.0.0.1", "10.0.0.1")
    assert excused == (role == "primary")


@pytest.mark.parametrize("host", ["pg1.test", "127.0.0.1", "10.0.0.1", "10.0.0.2"])
def test_a_host_name_in_the_api_url_matches_the_nodes_address(site, host):
    scope = "host-" + host.replace(".", "-")
    excused = silence_is_excused(site.servers[0], scope, "primary", host, "pg1.test")
    assert excused == (host != "10.0.0.2")


def test_an_agent_without_its_data_keeps_the_failure_that_another_cluster_has_caused(site):
    holder = Holder(site, "replaced")
    agent, marker = holder.agent, {"Name": "marker", "TTL": "1h", "Status": "passing"}
    holder.body = {"patroni": {"scope": "staging"}}
    wait_for("the end of the name", lambda: not holder.is_named(), 60)
    agent.call("PUT", "/v1/agent/check/register", marker)

    def has_marker():
        return "marker" in json.dumps(holder.server.get_json("/v1/health/node/" + agent.name))

    wait_for("the marker", has_marker, 60)
    agent.kill()
    shutil.rmtree(pathlib.Path(agent.data_dir, "services"))
    shutil.rmtree(pathlib.Path(agent.data_dir, "checks"))
    agent.start()
    wait_for("the comparison with the catalog", lambda: not has_marker(), 60)
    agent.call("PUT", "/v1/agent/check/register", marker)
    wait_for("a later write", has_marker, 60)
    assert holder.nodes() == [agent.name] and not holder.is_named()


def test_the_name_outlasts_the_agent_until_patroni_registers_with_the_next(site):
    holder = Holder(site, "recreated")
    agent = holder.agent
    holder.leave()
    shutil.rmtree(agent.data_dir)
    agent.start()
    wait_for("the name on the new agent", lambda: agent.put("ready", "") and holder.is_named(agent))
    agent.call("PUT", "/v1/agent/service/register", holder.service)
    wait_for("the copy to go", lambda: holder.nodes() == [agent.name], 60)
    assert holder.is_named()


@pytest.mark.deep
def test_an_agent_that_has_left_restores_the_registration_when_it_returns(site):
    holder = Holder(site, "returned")

    def is_lost():
        return "registration-lost" in json.dumps(clusters(holder.server)["service/returned/leader"])

    holder.leave()
    wait_for("the warning", is_lost, 60)
    holder.agent.start()
    wait_for("the copy to go", lambda: holder.nodes() == [holder.agent.name], 60)
    wait_for("the name without a warning", lambda: holder.is_named() and not is_lost(), 60)
    holder.set_response(503)
    assert not holder.is_named()


def test_the_instance_of_a_pruned_agent_stays_until_its_session_ends(site):
    holder, marker = Holder(site, "pruned"), site.start_agent()
    server, name = holder.server, holder.agent.name
    holder.leave()
    server.call("PUT", "/v1/agent/force-leave/%s?prune" % name)
    wait_for(
        "the pruning", lambda: name not in json.dumps(server.get_json("/v1/agent/members")), 60
    )
    marker.leave()
    path = "/v1/catalog/node/" + marker.name
    wait_for("a later comparison with gossip", lambda: not server.get_json(path), 60)
    assert holder.nodes() == [name + "-removed"] and holder.is_named()

    server.call("PUT", "/v1/session/destroy/" + holder.session)
    wait_for("the instance to go", lambda: not holder.nodes(), 60)
