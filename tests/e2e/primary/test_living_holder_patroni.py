"""Tests with real Patroni that a primary keeps its name during routine maintenance."""
import re
import shutil
import signal

import pytest

from harness import Site, run_program, setting_up, wait_for
from harness.patroni import MASTER_NAME, Member, require
from harness.topics.doctor import findings
from harness.topics.patroni_records import clusters

pytestmark = pytest.mark.deep


def add_member(site, name, settings=None):
    """Returns a member that has not started, on another host than its agent, as in a container."""
    agent = site.start_agent(settings or {})
    member = Member(name, agent, site.add_host(name, 20 + len(site.hosts)))
    member.consul_settings["checks"] = []
    member.dcs_settings["synchronous_mode"] = False
    return member


def named(site, name=MASTER_NAME):
    return site.servers[0].addresses(name)


def start(member, name=MASTER_NAME):
    with setting_up():
        member.start()
        require("its name", lambda: named(member.agent.site, name) == [member.address])


def check_of(member):
    (check,) = member.agent.site.servers[0].get_json("/v1/health/checks/" + member.scope)
    return check


def recreate(agent, name=None):
    """Does what `docker compose up --force-recreate` does to an agent without a volume."""
    agent.stop()
    shutil.rmtree(agent.data_dir)
    agent.name = name or agent.name
    agent.start()
    wait_for("the new agent", lambda: agent.put("ready", "yes"))


def lost(site):
    """Returns the names of the members about whose registration `status` warns."""
    text = " ".join(site.servers[0].cli("status").stdout.split())
    found = re.search(r"WARNING:.* registration of (.*?) is lost.*consul.service_tags", text)
    return found[1].split(", ") if found else []


def test_a_lost_registration_outlasts_pruning_and_is_reported_until_the_remedy():
    """The primary's agent returns under another name. The replica is drained after its agent has
    been recreated, which takes effect only when Patroni registers again."""
    replica_name = MASTER_NAME.replace("master", "replica")
    with Site(1, namespaces=True) as site:
        server = site.servers[0]
        primary, replica = (add_member(site, name, {"leave_on_terminate": True}) for name in "ab")
        start(primary)
        start(replica, replica_name)
        lock, former = (
            server.get_json("/v1/kv/service/%s/leader" % primary.scope),
            primary.agent.name,
        )
        assert not lost(site)

        recreate(primary.agent, "3f9c2a71b0de")
        recreate(replica.agent)
        server.call("PUT", "/v1/agent/force-leave/%s?prune" % former)
        replica.set_tags(noloadbalance=True)
        require("the warning", lambda: lost(site) == ["a", "b"])
        assert named(site) == [primary.address] and named(site, replica_name) == [replica.address]
        assert "registration-lost" in findings(server)

        for member in (primary, replica):
            member.consul_settings["service_tags"] = ["again"]
            member.reload()

        def checks():
            entries = server.get_json("/v1/health/service/" + primary.scope)
            return {
                entry["Node"]["Node"]: [
                    one["Status"] for one in entry["Checks"] if one["ServiceID"]
                ]
                for entry in entries
            }

        wanted = {primary.agent.name: ["passing"], replica.agent.name: ["critical"]}
        require("one checked instance of each member", lambda: checks() == wanted)
        assert named(site) == [primary.address] and not named(site, replica_name)
        assert not lost(site) and "registration-lost" not in findings(server)
        assert server.get_json("/v1/kv/service/%s/leader" % primary.scope) == lock
        assert primary.is_primary(30) and primary.timeline() == 1


def test_the_names_return_after_the_agents_have_left_and_follow_a_switchover():
    """The session survives the leave, so Patroni does not register with the new agent."""
    replica_name = MASTER_NAME.replace("master", "replica")
    with Site(1, namespaces=True) as site:
        old, new = (add_member(site, name, {"leave_on_terminate": True}) for name in ("a", "b"))
        start(old)
        start(new, replica_name)

        def nodes():
            instances = site.servers[0].get_json("/v1/catalog/service/" + old.scope)
            return {one["Node"] for one in instances}

        for member, name in ((old, MASTER_NAME), (new, replica_name)):
            recreate(member.agent)
            wait_for("the move", lambda: member.agent.name + "-removed" in nodes(), 60)
            wait_for("the name", lambda: named(site, name) == [member.address], 60)
        assert old.is_primary(30) and old.timeline() == 1

        old.request("POST", "/switchover", {"leader": old.name, "candidate": new.name}, 120)
        require("the new primary", lambda: named(site) == [new.address])
        require("the new replica", lambda: named(site, replica_name) == [old.address])
        require("the copies to go", lambda: nodes() == {old.agent.name, new.agent.name})


def test_the_name_stays_while_patroni_restarts_in_a_pause_but_not_outside_one():
    with Site(1, namespaces=True) as site:
        primary = add_member(site, "a")
        primary.dcs_settings["ttl"] = 120
        start(primary)

        def pause(value):
            primary.request("PATCH", "/config", {"pause": value})
            require("the pause", lambda: primary.request("GET", "/patroni").get("pause") == value)

        pause(True)
        primary.stop()
        require("the failure", lambda: check_of(primary)["Status"] == "critical")
        assert named(site) == [primary.address]
        primary.sql("CREATE TABLE written_without_patroni ()")
        primary.start()
        require("the check", lambda: check_of(primary)["Status"] == "passing")
        require("the name", lambda: named(site) == [primary.address])

        pause(None)
        primary.process.send_signal(signal.SIGKILL)
        primary.process.wait()
        require("the failure", lambda: check_of(primary)["Status"] == "critical")
        assert not named(site)
        assert site.servers[0].get_json("/v1/kv/service/%s/leader" % primary.scope)


def test_the_name_returns_although_the_certificate_of_the_rest_api_has_expired():
    with Site(1, namespaces=True) as site:
        ca, key, cert = (site.dir + "/api-" + name for name in ("ca", "key", "cert"))
        new_key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout"
        script = "openssl req -x509 -subj /CN=ca %s %s.key -out %s" % (new_key, ca, ca)
        run_program(["sh", "-ec", script], check=True)
        settings = {"enable_agent_tls_for_checks": True, "ca_file": ca}
        # The check can first fail while Patroni reopens its port. The catalog would keep that
        # output for minutes.
        primary = add_member(site, "a", settings | {"check_update_interval": "0s"})

        def issue(days):
            script = (
                f"openssl req -subj /CN=api -addext subjectAltName=IP:{primary.address} "
                f"{new_key} {key} | openssl x509 -req -copy_extensions copy -CA {ca} "
                f"-CAkey {ca}.key -days {days} -out {cert}; chmod 644 {key} {cert}"
            )
            run_program(["sh", "-ec", script], check=True)

        issue(1)
        primary.extra["restapi"] = primary.config()["restapi"] | {"certfile": cert, "keyfile": key}
        start(primary)
        issue(0)
        primary.reload()
        require("the failure", lambda: "expired" in check_of(primary)["Output"])
        require("the name", lambda: named(site) == [primary.address])
        assert check_of(primary)["Status"] == "critical"
        (instance,) = clusters(site.servers[0])["service/%s/leader" % primary.scope]["Instances"]
        assert instance["Excused"] and "expired" in instance["Checks"][0]["Output"]
