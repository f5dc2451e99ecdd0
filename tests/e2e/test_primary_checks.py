"""Tests that servers and client agents learn the ties of their services, and run their checks when
a Patroni member takes a new role.

The checks have an interval of years, so a check that passes was run because of the tie."""
import json
import socket
import time

import pytest

from cluster import PATIENT, Cluster, wait_for

pytestmark = pytest.mark.default

NEVER = "100000h"


@pytest.fixture(scope="module")
def cluster():
    with Cluster(size=1, extra=PATIENT) as started:
        started.wait_members()
        started.start_agent()
        yield started


@pytest.fixture(params=["server", "client"])
def agent(request, cluster):
    one = cluster.servers[0] if request.param == "server" else cluster.agents[0]
    wait_for("the node", lambda: cluster.servers[0].get_json("/v1/catalog/node/" + one.name), 60)
    return one


@pytest.fixture
def check():
    """Returns the definition of a check that passes whenever it runs."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield {"TCP": "127.0.0.1:%d" % listener.getsockname()[1], "Interval": NEVER}


def put(agent, path, body):
    code, _, text = agent.request("PUT", path, body if isinstance(body, str) else json.dumps(body))
    assert code == 200, text
    return text


def start_member(agent, scope):
    """Creates the session of the member db1. Returns a function that writes one of the cluster's
    keys with it."""
    session = json.loads(
        put(
            agent,
            "/v1/session/create",
            {"Name": scope + "-db1", "Checks": [], "Behavior": "delete"},
        )
    )["ID"]
    return lambda key, value: put(
        agent, "/v1/kv/service/%s/%s?acquire=%s" % (scope, key, session), value
    )


def member(role):
    return {"conn_url": "postgres://10.0.0.1:5432/postgres", "role": role, "state": "running"}


def passes(agent, service_id):
    return agent.get_json("/v1/agent/checks")["service:" + service_id]["Status"] == "passing"


def register_primary(agent, scope, check):
    start_member(agent, scope)("members/db1", member("primary"))
    put(
        agent,
        "/v1/agent/service/register",
        {
            "Name": scope,
            "ID": scope + "/db1",
            "Address": "10.0.0.1",
            "Port": 5432,
            "Tags": ["primary", "master"],
            "Check": check,
        },
    )


def test_a_new_role_is_checked_at_once(agent, check):
    scope = "own-" + agent.name
    register_primary(agent, scope, check)
    wait_for("the check", lambda: passes(agent, scope + "/db1"), 30)


def test_a_declared_service_is_checked_when_its_member_leads(agent, check):
    scope = "declared-" + agent.name
    write = start_member(agent, scope)
    write("members/db1", member("replica"))
    put(
        agent,
        "/v1/agent/service/register",
        {
            "Name": scope,
            "Tags": ["master"],
            "Check": check,
            "Meta": {"patroni-leader-key": "service/%s/leader" % scope, "patroni-member": "db1"},
        },
    )
    write("leader", "db1")
    time.sleep(0.5)  # Nothing may happen, because PostgreSQL is still read-only.
    assert not passes(agent, scope)
    write("members/db1", member("primary"))
    wait_for("the check", lambda: passes(agent, scope), 30)


def test_a_client_agent_can_disable_the_rule_for_itself(cluster, check):
    off = cluster.start_agent({"primary_follows_lock": False})
    wait_for("the node", lambda: cluster.servers[0].get_json("/v1/catalog/node/" + off.name), 60)
    register_primary(off, "off", check)
    time.sleep(1)  # Nothing may happen.
    assert not passes(off, "off/db1")


def test_no_check_runs_early_with_the_rule_off(check):
    with Cluster(size=1, extra={**PATIENT, "primary_follows_lock": False}) as off:
        off.wait_members()
        register_primary(off.servers[0], "pg", check)
        time.sleep(1)  # Nothing may happen.
        assert not passes(off.servers[0], "pg/db1")
