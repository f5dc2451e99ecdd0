"""Tests that a cluster's history is that of its primary, and not that of its leader lock."""
import contextlib
import json
import time

import pytest

from harness import Site, wait_for
from harness.patroni import SCOPE, require
from harness.topics.names import real_cluster
from harness.topics.patroni_records import healthy, incidents, wait_ties

TELEMETRY = {"telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True}}
STARTED = "SELECT pg_postmaster_start_time(), pg_is_in_recovery()"
UNKNOWN = "The effect on commits is unknown"

both_patronis = pytest.mark.parametrize("recent", [False, True], ids=["patroni3", "patroni4"])


def status(server):
    (cluster,) = server.call("GET", "/v1/operator/status")["Clusters"]
    return cluster


def explanation(server):
    return " ".join(server.cli("explain").stdout.split())


def changes(server):
    return [one for one in incidents(server, SCOPE) if "From" in one]


def wait_change(server, kind):
    wait_for(kind, lambda: changes(server)[-1]["Kind"] == kind)
    wait_for("the status", lambda: (status(server).get("LastChange") or {}).get("Kind") == kind)


def test_a_regained_lock_is_no_outage_and_the_only_cluster_needs_no_name():
    with Site(1, TELEMETRY) as site:
        server = site.servers[0]
        wait_ties(server)
        assert "Specify a name" in server.cli("explain").stderr
        primary, _ = healthy(server, SCOPE)
        assert "does not show every outage" in explanation(server)

        server.call("DELETE", "/v1/kv/%s/leader" % primary.prefix)
        primary.lead()
        wait_change(server, "lock-regained")
        assert status(server)["Row"]["LastChange"] == "lock regained"
        assert UNKNOWN in explanation(server)
        assert "to the agent on %s." % server.name in explanation(server)

        def metrics():
            return server.request("GET", "/v1/agent/metrics?format=prometheus")[2]

        wait_for("the gauge", lambda: b'kind="lock-regained",cause="deleted"' in metrics())
        assert b"change_outage_seconds{" not in metrics()

        primary.expire()
        primary.node = server.name
        primary.start("primary")
        primary.lead()
        key = "/v1/kv/%s/leader" % primary.prefix
        server.call("DELETE", "%s?cas=%d" % (key, server.get_json(key)[0]["ModifyIndex"]))
        assert "pg1 had stopped serving at an unknown earlier time" in explanation(server)
        healthy(server, "other")
        assert "Specify a name" in server.cli("explain").stderr


@contextlib.contextmanager
def new_session(cluster):
    """Waits after the block until another session has the lock, and the cluster is healthy."""
    server = cluster.site.servers[0]

    def session():
        return (server.get_json("/v1/kv/service/%s/leader" % SCOPE) or [{}])[0].get("Session")

    first = session()
    yield
    require("a new session", lambda: session() not in (first, None))
    cluster.wait_primary()
    require("a healthy cluster", cluster.healthy)
    print(explanation(server))


@pytest.mark.deep
@both_patronis
def test_a_new_ttl_is_no_incident_and_does_not_hide_the_last_failover(recent):
    with real_cluster(2, recent, synchronous_mode=False) as cluster:
        server, (old, new) = cluster.site.servers[0], cluster.members
        with new_session(cluster):
            old.stop()
            require("the promotion", new.is_primary)
            old.start()
        wait_change(server, "failover")
        wait_for("its end", lambda: "Published" in status(server)["LastChange"])

        def history():
            shown = status(server)
            return new.sql(STARTED), changes(server), shown["Since"], shown["LastChange"]

        before = history()
        for ttl in 40, 30:
            with new_session(cluster):
                cluster.configure(ttl=ttl)
            assert history() == before


@pytest.mark.deep
@both_patronis
def test_only_a_stop_of_postgresql_is_a_restart(recent):
    with real_cluster(1, recent, synchronous_mode=False, failsafe_mode=True) as cluster:
        server, (primary,) = cluster.site.servers[0], cluster.members
        started = primary.sql(STARTED)
        require("failsafe_mode", lambda: cluster.key("failsafe"))
        with new_session(cluster):
            primary.agent.pause()
            require("the end of the lock", lambda: not cluster.holder())
            primary.agent.resume()
        wait_change(server, "lock-regained")

        def is_paused():
            return json.loads(cluster.key("members/" + primary.name)).get("pause")

        cluster.configure(pause=True)
        require("the pause", is_paused)
        with new_session(cluster):
            primary.stop()
            primary.start()
        cluster.configure(pause=False)
        require("the end of the pause", lambda: not is_paused())
        assert primary.sql(STARTED) == started
        assert explanation(server).count(UNKNOWN) == 2

        for stop in primary.stop, primary.die:
            with new_session(cluster):
                stop()
                primary.start()
            wait_change(server, "restart")
        kinds = [one["Kind"] for one in changes(server)]
        assert kinds[:4] == 2 * ["lock-regained"] + 2 * ["restart"]


def test_the_servers_record_the_last_sign_of_life_before_a_reboot_and_before_a_later_crash():
    """The waits only separate a renewal from the requests before and after it."""
    with Site(1) as site:
        server = site.servers[0]
        wait_ties(server)
        agent = site.start_agent()
        primary, _ = healthy(server, SCOPE)
        key = "/v1/kv/%s/leader" % primary.prefix

        def agent_starts():
            return str(server.get_json("/v1/operator/journal?node=" + agent.name)).count(
                "restarted"
            )

        def renew():
            time.sleep(0.1)
            primary.write("session/renew/" + primary.session)
            time.sleep(1.2)

        def retake_lock():
            agent.call("DELETE", "%s?cas=%d" % (key, server.get_json(key)[0]["ModifyIndex"]))
            primary.lead()

        def last_renewal(kind):
            return server.get_json("/v1/operator/journal?kind=" + kind)[-1]["Since"]

        primary.expire()
        primary.node, primary.ttl = agent.name, "3600s"
        wait_for("the node", lambda: server.get_json("/v1/catalog/node/" + agent.name))
        primary.start("primary")
        primary.lead()
        renew()
        starts = agent_starts()
        agent.kill()
        agent.start()
        wait_for("the agent's return", lambda: agent_starts() > starts)
        server.call("DELETE", "/v1/kv/%s/members/pg1" % primary.prefix)
        retake_lock()
        for role, state in ("demoted", "stopped"), ("replica", "running"), ("primary", "running"):
            primary.report(role, state)
        reboot = changes(server)[-1]
        assert (reboot["Kind"], reboot["Cause"]) == ("restart", "host-unreachable")
        assert reboot["Time"] == last_renewal("lock-released") and reboot["MaxSeconds"] > 0

        retake_lock()
        renew()
        primary.report("primary", "crashed")
        primary.register("replica")
        primary.report("primary")
        harmless, crash = changes(server)[-2:]
        assert (harmless["Kind"], crash["Kind"]) == ("lock-regained", "postgres-restart")
        assert crash["Time"] == last_renewal("primary-stopped") > reboot["Time"]
