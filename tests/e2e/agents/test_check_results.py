"""Tests that a status comes from a run of its check, and not from a restart, a stop or a pause of
the agent."""
import contextlib
import os
import pathlib
import signal
import time

import pytest

from harness import PATIENT, Site, wait_for
from harness.topics.patroni_records import wait_ties
from harness.topics.registrations import SCRIPTS, restart, scripted, statuses, wait_failed


@pytest.fixture(scope="module")
def site():
    with Site(1, PATIENT | SCRIPTS) as started:
        wait_ties(started.servers[0])
        yield started


def named(site, service):
    return bool(site.servers[0].addresses(service + ".service.consul"))


def test_restarts_neither_extend_nor_shorten_a_ttl(site):
    began = time.monotonic()
    check = {"ttl": "8900ms", "status": "passing"}
    agent = site.start_agent({"checks": [check | {"name": "file"}]})
    for name in ("registered", "reported"):
        agent.call("PUT", "/v1/agent/check/register", check | {"name": name})
    agent.call("PUT", "/v1/agent/check/pass/reported")

    def have_expired():
        restart(agent)
        site.settle([agent])
        found = statuses(agent)
        del found["serfHealth"]
        assert "critical" not in found.values() or time.monotonic() - began > 8.8
        return set(found.values()) == {"critical"}

    wait_for("the end of the TTLs", have_expired, 40)


def test_a_ttl_expires_while_the_agent_is_stopped(site):
    agent = site.start_agent({"checks": [{"name": "c", "ttl": "3s", "status": "passing"}]})
    agent.call("PUT", "/v1/agent/check/pass/c")
    agent.stop()
    time.sleep(3)
    for _ in range(2):
        agent.start()
        check = wait_for("the agent", lambda: agent.get_json("/v1/agent/checks"))["c"]
        assert (check["Status"], check["Output"]) == ("critical", "TTL expired")
        agent.stop()


def test_a_status_that_could_not_be_saved_does_not_end_a_session_at_a_restart(site):
    """The saved status is outdated by then, as on a full disk."""
    agent = site.start_agent({"checks": [{"name": "c", "ttl": "1h"}]})
    agent.call("PUT", "/v1/agent/check/fail/c")
    states = pathlib.Path(agent.data_dir, "check-states")
    restart(agent)
    (path,) = states.iterdir()
    path.with_suffix(".tmp").mkdir()
    agent.request("PUT", "/v1/agent/check/pass/c")
    session = wait_for("a session", lambda: agent.create_session(Checks=["c"]))
    restart(agent)
    site.settle([agent])
    assert agent.get_json("/v1/session/info/" + session)


def test_an_outdated_status_on_a_read_only_disk_does_not_end_a_session(site):
    agent = site.start_agent({"checks": [{"name": "c", "ttl": "1h"}]})
    agent.call("PUT", "/v1/agent/check/fail/c")
    script = 'mount --bind -o ro %s %s; exec "$0" "$@"' % ((agent.data_dir + "/check-states",) * 2)
    agent.wrapper = ["unshare", "--mount", "sh", "-ec", script]
    restart(agent)
    agent.request("PUT", "/v1/agent/check/pass/c")
    session = wait_for("a session", lambda: agent.create_session(Checks=["c"]))
    restart(agent)
    wait_for("the status", lambda: agent.get_json("/v1/agent/checks")["c"]["Status"] == "passing")
    assert agent.get_json("/v1/session/info/" + session)


def test_a_script_that_is_terminated_with_the_agent_gives_no_result(tmp_path):
    """A unit with systemd's default KillMode signals both. A leader takes long enough to stop that
    it would report the result."""
    with Site(3, SCRIPTS) as site:
        leader, pid = site.wait_leader(), tmp_path / "pid"
        other = site.others(leader)[0]
        service = scripted("db", "echo $$ >%s; exec sleep 600" % pid)
        service["check"]["status"] = "passing"
        leader.extra["services"] = [service]
        assert leader.reload()[0] == 200
        session = wait_for("a session", lambda: leader.create_session(Checks=["service:db"]))
        script = int(wait_for("the script", lambda: pid.exists() and pid.read_text()))

        leader.process.terminate()
        with contextlib.suppress(ProcessLookupError):
            os.kill(script, signal.SIGTERM)
        leader.process.wait()
        site.wait_leader()
        assert other.get_json("/v1/session/info/" + session)


class Gate:
    """A script that passes, but that hangs after close() until the test gives its exit status."""

    def __init__(self, path):
        self.path = path
        self.script = "until test -s {0}; do sleep 0.3; done; exit $(cat {0})".format(path)
        self.open(0)

    def close(self):
        self.path.unlink()

    def open(self, status):
        self.path.write_text(str(status))


def fail_and_resume(agent, gates):
    agent.pause()
    wait_failed(agent)
    for gate in gates:
        gate.close()
    agent.resume()
    wait_for("the node's return", lambda: statuses(agent)["serfHealth"] == "passing")


def test_a_failed_host_returns_without_the_instances_whose_checks_are_slow(site, tmp_path):
    gates = {name: Gate(tmp_path / name) for name in ("well", "ill", "primary")}
    services = {name: scripted(name, gate.script) for name, gate in gates.items()}
    services["primary"]["meta"] = {"patroni-leader-key": "service/pg/leader", "patroni-member": "m"}
    services["ill"]["check"]["failures_before_critical"] = 3
    # A run of this check nearly always begins before the pause, and passes during it.
    services["well"]["check"]["args"][2] = "(%s) && sleep 3" % gates["well"].script
    alias = {"name": "alias", "service_id": "primary", "alias_service": "well"}
    agent = site.start_agent(
        {"services": [*services.values(), scripted("quick")], "checks": [alias]}
    )
    wait_for("the names", lambda: all(named(site, name) for name in gates))
    session = agent.create_session(
        Name="pg-m", NodeChecks=[], Checks=["service:primary", "service:well"]
    )
    assert agent.put("service/pg/leader", "m", "?acquire=" + session)

    fail_and_resume(agent, gates.values())
    assert named(site, "primary") and not named(site, "well") and not named(site, "ill")
    wait_for("the other service", lambda: named(site, "quick"))

    def is_released(name):
        assert not named(site, "ill")
        return "_awaiting_checks:" + name not in statuses(agent)

    gates["well"].open(0)
    wait_for("the healthy service", lambda: is_released("well") and named(site, "well"))
    assert agent.get_json("/v1/session/info/" + session)

    assert agent.reload()[0] == 200
    restart(agent)
    site.settle([agent])
    gates["ill"].open(2)
    wait_for("the failure", lambda: is_released("ill"))
    assert statuses(agent)["service:ill"] == "critical"


def test_a_slow_check_of_the_node_withholds_its_instances_with_acls(tmp_path):
    """The pause begins while gossip still repeats the message that the agent has synced."""
    gate = Gate(tmp_path / "gate")
    with Site(1, PATIENT | SCRIPTS, acl=True) as site:
        server, token = site.servers[0], {"token": site.token}
        check = scripted("", gate.script)["check"] | {"name": "disk"} | token
        agent = site.start_agent({"services": [{"name": "web"} | token], "checks": [check]})
        wait_for("the first result", lambda: statuses(agent).get("disk") == "passing")
        fail_and_resume(agent, [gate])
        assert not server.get_json("/v1/health/service/web?passing")
        restart(agent)
        site.settle([agent])
        assert not server.get_json("/v1/health/service/web?passing")
        gate.open(0)
        wait_for("the instance", lambda: server.get_json("/v1/health/service/web?passing"))
