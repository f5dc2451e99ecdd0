"""Tests that servers and client agents learn the ties of their services, and run their checks when
a Patroni member takes a new role.

The checks have an interval of years, so a check that passes was run because of the tie."""
import concurrent.futures
import contextlib
import socket
import time

import pytest

from harness import PATIENT, Site, wait_for
from harness.topics.patroni_api import Port

pytestmark = pytest.mark.default

NEVER = "100000h"
REGISTER = "/v1/agent/service/register"


@pytest.fixture(scope="module")
def cluster():
    with Site(size=1, extra=PATIENT) as started:
        started.start_agent()
        yield started


@pytest.fixture(params=["server", "client"])
def agent(request, cluster):
    one = cluster.servers[0] if request.param == "server" else cluster.agents[0]
    return one


@pytest.fixture
def check():
    """Returns the definition of a check that passes whenever it runs."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield {"TCP": "127.0.0.1:%d" % listener.getsockname()[1], "Interval": NEVER}


def start_member(agent, scope):
    """Creates the session of the member db1. Returns a function that writes one of the cluster's
    keys with it."""
    session = agent.create_session(Name=scope + "-db1", Checks=[], Behavior="delete")
    path = "/v1/kv/service/%s/%s?acquire=%s"
    return lambda key, value: agent.call("PUT", path % (scope, key, session), value)


def member(role):
    return {"conn_url": "postgres://10.0.0.1:5432/postgres", "role": role, "state": "running"}


def passes(agent, service_id):
    return agent.get_json("/v1/agent/checks")["service:" + service_id]["Status"] == "passing"


def register_primary(agent, scope, check):
    start_member(agent, scope)("members/db1", member("primary"))
    service = {"Name": scope, "ID": scope + "/db1", "Address": "10.0.0.1", "Port": 5432}
    agent.call("PUT", REGISTER, service | {"Tags": ["primary", "master"], "Check": check})


def test_a_new_role_is_checked_at_once(agent, check):
    scope = "own-" + agent.name
    register_primary(agent, scope, check)
    wait_for("the check", lambda: passes(agent, scope + "/db1"), 30)


def test_a_declared_service_is_checked_when_its_member_leads(agent, check):
    scope = "declared-" + agent.name
    write = start_member(agent, scope)
    write("members/db1", member("replica"))
    meta = {"patroni-leader-key": "service/%s/leader" % scope, "patroni-member": "db1"}
    agent.call("PUT", REGISTER, {"Name": scope, "Tags": ["master"], "Check": check, "Meta": meta})
    write("leader", "db1")
    time.sleep(0.5)  # Nothing may happen, because PostgreSQL is still read-only.
    assert not passes(agent, scope)
    write("members/db1", member("primary"))
    wait_for("the check", lambda: passes(agent, scope), 30)


class Candidate:
    """A replica whose REST API responds as Patroni's does: the status of /primary follows the lock,
    and the body follows PostgreSQL. With `declared`, its service is the primary's from the start.
    """

    def __init__(self, agent, scope, interval=NEVER, declared=False):
        self.agent, self.scope = agent, scope
        self.locked = self.promoted = False
        self.api = Port("127.0.0.1", self.respond)
        self.write = start_member(agent, scope)
        self.write("members/db1", member("replica"))
        url = "http://127.0.0.1:%d/%s" % (self.api.number, "primary" if declared else "replica")
        service = {"Name": scope, "Address": "10.0.0.1", "Port": 5432}
        service["Check"] = {"HTTP": url, "Interval": interval}
        if declared:
            meta = {"patroni-leader-key": "service/%s/leader" % scope, "patroni-member": "db1"}
            service.update(Tags=["master"], Meta=meta)
        else:
            service.update(ID=scope + "/db1", Tags=["site", "replica"], EnableTagOverride=True)
        agent.call("PUT", REGISTER, service)

    def respond(self, path):
        passing = self.locked if path == "/primary" else not self.promoted
        body = {"role": "replica", "xlog": {"replayed_location": 1}}
        if self.promoted:
            body = {"role": "primary", "xlog": {"location": 1}}
        return 200 if passing else 503, body

    def lock(self):
        self.locked = True
        self.write("leader", "db1")

    def tags(self):
        """Returns the tags under which the member is named."""
        found = self.agent.get_json("/v1/health/service/%s?passing" % self.scope)
        return " ".join(found[0]["Service"]["Tags"]) if found else ""

    def expect(self, tags):
        wait_for("the tags %r" % tags, lambda: self.tags() == tags, 60)

    def keeps(self, tags, path, requests):
        """Asserts that the tags stay until the REST API has had more requests for `path`."""
        count = self.api.paths.count(path) + requests
        wait_for(path, lambda: self.tags() != tags or self.api.paths.count(path) >= count, 60)
        assert self.tags() == tags


def test_the_holder_is_named_from_its_promotion_until_that_is_abandoned(agent):
    candidate = Candidate(agent, "promoted-" + agent.name, "1s")
    candidate.expect("site replica")
    assert "/primary" not in candidate.api.paths
    candidate.lock()
    candidate.keeps("site replica", "/primary", 3)
    candidate.promoted = True
    candidate.expect("site primary master")
    candidate.keeps("site primary master", "/replica", 2)  # The registered check fails now.
    candidate.promoted = False
    candidate.expect("site replica")
    candidate.promoted = True
    candidate.expect("site primary master")
    agent.request("DELETE", "/v1/kv/service/%s/leader" % candidate.scope)
    candidate.expect("")
    candidate.promoted = False
    candidate.expect("site replica")


def test_the_tags_of_a_promotion_do_not_outlast_the_agent(cluster):
    """EnableTagOverride must not make the agent adopt its own tags from the catalog."""
    agent = cluster.start_agent({"leave_on_terminate": False})
    candidate = Candidate(agent, "restarted")
    candidate.promoted = True
    candidate.lock()
    candidate.expect("site primary master")
    agent.stop()
    candidate.promoted = False
    agent.start()
    candidate.expect("site replica")


@pytest.mark.parametrize("interval, requests", [(NEVER, 3), ("1s", 25)])
def test_a_declared_service_is_named_at_its_promotion_and_not_before(agent, interval, requests):
    candidate = Candidate(agent, "slow-%s-%s" % (agent.name, interval), interval, declared=True)
    candidate.lock()
    candidate.keeps("", "/primary", requests)
    candidate.promoted = True
    candidate.expect("master")


def test_a_client_agent_can_disable_the_rule_for_itself(cluster, check):
    off = cluster.start_agent({"primary_follows_lock": False})
    register_primary(off, "off", check)
    time.sleep(1)  # Nothing may happen.
    assert not passes(off, "off/db1")


def test_no_check_runs_early_with_the_rule_off(check):
    with Site(size=1, extra={**PATIENT, "primary_follows_lock": False}) as off:
        register_primary(off.servers[0], "pg", check)
        time.sleep(1)  # Nothing may happen.
        assert not passes(off.servers[0], "pg/db1")


PRIMARY = {"state": "running", "role": "primary", "xlog": {"location": 1}}
STANDBY_LEADER = {"state": "running", "role": "standby_leader", "xlog": {"replayed_location": 1}}


@contextlib.contextmanager
def checked_holder(agent, scope, path, body):
    """Registers a holder whose REST API passes every request with `body`, which the caller may
    change. Yields a function that returns the check's status after further runs."""
    with contextlib.closing(Port("127.0.0.1", lambda path: (200, body))) as api:
        url = "http://127.0.0.1:%d%s" % (api.number, path)
        register_primary(agent, scope, {"HTTP": url, "Interval": "1s"})

        def passes_next():
            wanted = len(api.paths) + 3
            wait_for("the check", lambda: len(api.paths) >= wanted)
            return passes(agent, scope + "/db1")

        yield passes_next


def test_a_holder_passes_only_in_its_role(cluster):
    """Each of these endpoints responds with status 200 because of the lock alone."""
    paths = ["", "/", "/primary", "/master?x=1", "/read-write", "/leader", "/standby-leader"]
    body = {"state": "starting", "role": "standby_leader"}
    steps = [
        (STANDBY_LEADER, True),
        ({"state": "running", "role": "replica"}, False),
        (PRIMARY, True),
        ({"state": "restarting", "role": "primary"}, True),
        ({"state": "unknown", "role": "primary"}, True),  # PostgreSQL has no free connection.
        ({"state": "crashed", "role": "primary"}, False),
        ({"state": "unknown", "role": "primary"}, False),
        (PRIMARY, True),
    ]
    with contextlib.ExitStack() as stack:
        holders = [
            stack.enter_context(checked_holder(cluster.agents[0], "role%d" % number, path, body))
            for number, path in enumerate(paths)
        ]
        holders[0]()
        assert not any(passes(cluster.agents[0], "role%d/db1" % n) for n in range(len(paths)))
        for response, expected in steps:
            body.update({"xlog": {}} | response)
            holders[0]()
            for number in range(len(paths)):
                wait_for(
                    "%s with %s" % (paths[number], response),
                    lambda: passes(cluster.agents[0], "role%d/db1" % number) == expected,
                )


def test_a_status_from_before_a_power_cut_does_not_name_a_starting_holder():
    body = dict(PRIMARY)
    with Site(size=1, extra=PATIENT) as site:
        agent = site.start_agent()
        with checked_holder(agent, "cut", "/primary", body) as passes_next:

            def named():
                return site.servers[0].addresses("master.cut.service.consul")

            assert passes_next()
            wait_for("the name", named)
            agent.kill()
            body.update(state="starting", xlog={})
            agent.start()
            assert not passes_next()
            wait_for("the name to go away", lambda: not named())
            body.update(PRIMARY)
            wait_for("the name", named)


def test_an_agent_hides_the_tags_of_its_superseded_member_and_keeps_them_in_the_catalog(
    agent, check
):
    """With EnableTagOverride, an agent that synced with the hidden tags would adopt them."""
    scope = "hidden-" + agent.name
    start_member(agent, scope)("members/db1", member("primary"))
    service = {"Name": scope, "ID": scope + "/db1", "Address": "10.0.0.1", "Port": 5432}
    service |= {"Tags": ["eu", "master"], "EnableTagOverride": True, "Check": check}
    agent.call("PUT", REGISTER, service)
    path = "/v1/agent/service/%s/db1" % scope
    content = agent.get_json(path)["ContentHash"]
    session = agent.create_session(Name=scope + "-db2", Checks=[], Behavior="delete")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        watch = pool.submit(agent.get_json, path + "?wait=5m&hash=" + content, 60)
        assert not concurrent.futures.wait([watch], 0.3).done
        assert agent.put("service/%s/leader" % scope, "db2", "?acquire=" + session)
        assert watch.result()["Tags"] == ["eu"]
    assert agent.get_json("/v1/agent/services")[service["ID"]]["Tags"] == ["eu"]
    assert agent.get_json("/v1/agent/checks")["service:" + service["ID"]]["ServiceTags"] == ["eu"]
    assert b"master" not in agent.request("GET", "/v1/agent/health/service/name/" + scope)[2]

    # The agent removes this foreign instance in a comparison with the catalog.
    foreign = {"Node": agent.name, "SkipNodeUpdate": True, "Service": {"Service": "foreign"}}
    agent.call("PUT", "/v1/catalog/register", foreign)
    # A server's next comparison can be 75 s away, unless a node changes.
    agent.call("PUT", "/v1/catalog/register", {"Node": scope, "Address": "192.0.2.1"})
    wait_for("the comparison", lambda: not agent.get_json("/v1/catalog/service/foreign"))
    agent.call("DELETE", "/v1/kv/service/%s/leader" % scope)
    assert start_member(agent, scope)("leader", "db1")
    wait_for("the tags", lambda: agent.get_json(path)["Tags"] == ["eu", "master"])
    assert agent.get_json("/v1/catalog/service/" + scope)[0]["ServiceTags"] == ["eu", "master"]
