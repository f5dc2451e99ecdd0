"""Tests that a response counts only for the Patroni member that has sent it.

A check reaches an address. If that address passes to another cluster or member, the new Patroni
responds with status 200, and the name of the former owner must not lead to it."""
import pathlib

import pytest

from harness import PATIENT, Site, wait_for
from harness.topics.patroni_api import Port
from harness.topics.patroni_records import MemberRecords, clusters, response, wait_ties, write_check

OTHER = "Another Patroni member responded"


@pytest.fixture(scope="module")
def site():
    with Site(size=1, extra=PATIENT) as started:
        started.start_agent()
        wait_ties(started.servers[0])
        yield started


class Database:
    """The member db1, whose REST API reports a primary and states `identity` as its sender."""

    def __init__(self, agent, scope, **identity):
        self.agent, self.scope = agent, scope
        self.identity, self.status, self.padding = {"scope": scope} | identity, 200, ""
        self.api = Port("127.0.0.1", self.respond)
        self.session = agent.create_session(Name=scope + "-db1", Checks=[], Behavior="delete")

    def respond(self, _path):
        body = {"state": "running", "role": "primary", "xlog": {"location": 1}}
        body["tags"] = {"patroni": {"scope": "a tag"}, "padding": self.padding}
        return self.status, body | {"patroni": self.identity}

    def write(self, key, value):
        path = "/v1/kv/service/%s/%s?acquire=%s" % (self.scope, key, self.session)
        assert self.agent.call("PUT", path, value)

    def join(self, role="primary"):
        url = "postgres://10.0.0.1:5432/postgres"
        self.write("members/db1", {"conn_url": url, "role": role, "state": "running"})

    def register(self, service_id, tag="master", check=None, **more):
        self.id = service_id
        url = "http://127.0.0.1:%d/%s" % (self.api.number, tag)
        service = {"Name": self.scope, "ID": service_id, "Address": "10.0.0.1", "Port": 5432}
        service |= {"Tags": [tag], "Check": {"HTTP": url, "Interval": "1s"} | (check or {})}
        self.agent.call("PUT", "/v1/agent/service/register", service | more)

    def declare(self, scope):
        meta = {"patroni-leader-key": "service/%s/leader" % scope, "patroni-member": "db1"}
        self.register(self.scope, Meta=meta)

    def check(self):
        return self.agent.get_json("/v1/agent/checks")["service:" + self.id]

    def named(self, tag="master"):
        name = "%s.%s.service.consul" % (tag, self.scope)
        return self.agent.site.servers[0].addresses(name) == ["10.0.0.1"]

    def wait_requests(self, count=3):
        total = len(self.api.paths) + count
        wait_for("runs of the check", lambda: len(self.api.paths) >= total, 30)

    def wait_refused(self, tag="master"):
        wait_for("the failure", lambda: OTHER in self.check()["Output"], 30)
        assert self.check()["Status"] == "critical"
        wait_for("the end of the name", lambda: not self.named(tag), 30)

    def problem(self):
        return other_cluster(self.agent.site.servers[0], self.scope)


def other_cluster(server, scope):
    problems = clusters(server)["service/%s/leader" % scope]["Problems"]
    return next((one for one in problems if one["Status"] == "other-cluster"), None)


@pytest.mark.parametrize("tag", ["master", "replica"])
def test_another_cluster_fails_the_check_at_once_and_status_gives_the_remedy(site, tag):
    database = Database(site.agents[0], "prod-" + tag, name="db1")
    database.agent.put("service/%s/config" % database.scope, "{}")
    database.join()
    database.register(database.scope + "/db1", tag, {"FailuresBeforeCritical": 1000})
    wait_for("the name", lambda: database.named(tag), 30)

    database.agent.call("PUT", "/v1/session/destroy/" + database.session)
    database.identity["scope"] = "staging"
    database.padding = "x" * 5000  # The check then keeps only the end of the response.
    database.wait_refused(tag)
    assert '"scope": "staging", "name": "db1"' in database.check()["Output"]

    problem = wait_for("the problem", database.problem, 30)
    assert "staging answers for instance " + database.id in problem["Summary"]
    remedy = "services deregister -id=" + database.id
    assert "on %s, run `proconsul %s` there" % (database.agent.name, remedy) in problem["Advice"]
    assert database.agent.cli(*remedy.split()).returncode == 0
    path = "/v1/catalog/service/" + database.scope
    wait_for("the removal", lambda: not site.servers[0].get_json(path), 30)


def test_only_a_stated_difference_fails_the_check(site):
    database = Database(site.agents[0], "shop", name="db2")
    database.join()
    database.register("shop/db1")
    database.wait_refused()
    assert not database.problem()

    # Patroni 3.0.2 states no name, and another program states nothing.
    for identity in [{"scope": "shop"}, None]:
        database.identity = identity
        wait_for("the name", database.named, 30)
        database.identity = {"scope": "shop-2"}
        database.wait_refused()


def test_a_member_that_is_renamed_in_case_replaces_its_former_service(site):
    """The catalog ignores the case of an ID, so two services would overwrite each other."""
    agent, server = site.start_agent(), site.servers[0]
    database = Database(agent, "case", name="DB1")
    database.register("case/DB1", "replica", EnableTagOverride=True)
    agent.call("PUT", "/v1/agent/service/maintenance/case/DB1?enable=true")
    wait_for("both checks", lambda: len(server.get_json("/v1/health/checks/case")) == 2, 30)
    for other in ("Web", "web"):
        agent.call("PUT", "/v1/agent/service/register", {"Name": "web", "ID": other})

    database.identity["name"] = "db1"
    database.join()
    database.register("case/db1", EnableTagOverride=True)
    for restarts in (False, True):
        if restarts:
            agent.stop()
            agent.start()
        wanted = ["case/db1", "web"]
        wait_for("the services", lambda: sorted(agent.get_json("/v1/agent/services")) == wanted, 30)
        assert agent.request("PUT", "/v1/agent/service/deregister/case/DB1")[0] == 404
        database.wait_requests()
        wait_for("the name", database.named, 30)
        checks = server.get_json("/v1/health/checks/case")
        assert [check["CheckID"] for check in checks] == ["service:case/db1"]


def test_a_service_that_only_looks_like_a_member_is_left_alone(site):
    database = Database(site.agents[0], "pooler", name="db1")
    database.identity["scope"] = "behind-the-pooler"
    database.register("pooler/6432")
    database.wait_requests()
    wait_for("the name", database.named, 30)


def test_a_typing_error_in_a_declaration_keeps_the_name(site):
    database = Database(site.agents[0], "typo", name="not-db1")
    for declared in ["typo", "tpyo"]:
        database.declare(declared)
        database.wait_requests()
        assert database.check()["Status"] == "passing"
        wait_for("the name", database.named, 30)


def test_a_declaration_that_has_matched_is_enforced_after_a_restart(site):
    agent = site.start_agent()
    database = Database(agent, "declared")
    database.declare("declared")
    wait_for("the name", database.named, 30)
    states = pathlib.Path(agent.data_dir, "check-states")
    # The agent ignores a temporary file that it has not yet renamed.
    wait_for("the saved match", lambda: any(not one.suffix for one in states.iterdir()), 30)

    agent.kill()
    database.identity["scope"] = "staging"
    agent.start()
    wait_for("the restarted agent", database.check, 30)
    database.wait_refused()

    database.declare("staging")
    wait_for("the corrected definition", database.named, 30)


def test_the_promotion_of_another_cluster_gives_no_tags(site):
    database = Database(site.agents[0], "promoted", name="db1")
    database.join("replica")
    database.register("promoted/db1", "replica", EnableTagOverride=True)
    wait_for("the replica", lambda: database.named("replica"), 30)

    database.identity["scope"] = "staging"
    database.write("leader", b"db1")
    wait_for("the polling", lambda: database.api.paths.count("/primary") >= 5, 30)
    assert database.agent.get_json("/v1/agent/service/promoted/db1")["Tags"] == ["replica"]


def test_status_reads_the_response_that_a_consul_agent_has_accepted(site):
    server = site.servers[0]
    member = MemberRecords(server, "unchecked", 1, "primary")
    member.lead()
    for scope, reported in [("unchecked", False), ("staging", True)]:
        write_check(member, "200 OK Output: " + response(patroni={"scope": scope}))
        assert bool(other_cluster(server, "unchecked")) == reported
