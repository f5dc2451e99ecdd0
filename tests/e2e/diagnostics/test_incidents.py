"""Tests the diagnosis of incidents that the leader lock alone does not show."""
import base64
import contextlib
import json
import random
import time

import pytest

from harness import Site, setting_up, wait_for
from harness.patroni import SCOPE, require
from harness.topics.names import real_cluster, wait_named
from harness.topics.patroni_records import LEADER, REPLICA, clusters, healthy, incidents, wait_ties

TELEMETRY = {"telemetry": {"prometheus_retention_time": "1m", "disable_hostname": True}}
SUCCESSOR, READERS = "successor-not-in-dns", "readers-not-in-dns"


@pytest.fixture(name="server")
def one_server():
    with Site(1, TELEMETRY) as site:
        wait_ties(site.servers[0])
        yield site.servers[0]


def journal(server, query, **options):
    return server.call("GET", "/v1/operator/journal?" + query, **options)


def restarts(server, scope):
    return [one for one in incidents(server, scope) if one["Kind"] == "restart"]


def last_change(server, scope):
    (cluster,) = server.call("GET", "/v1/operator/status?cluster=" + scope)["Clusters"]
    return cluster.get("LastChange") or {}


def reasons(server, scope):
    problems = clusters(server)["service/%s/leader" % scope]["Problems"]
    return {one.get("Reason") for one in problems} & {SUCCESSOR, READERS}


def set_check(member, name, service="", status="critical", output=""):
    check = {"Name": name, "ServiceID": service, "Status": status, "Output": output}
    member.write("catalog/register", Node=member.node, SkipNodeUpdate=True, Check=check)


# --- a demotion that keeps the lock ---


def test_each_demotion_of_the_holder_is_one_restart_and_nothing_else_is(server):
    primary, replica = healthy(server, "db")
    timeline, count = LEADER["timeline"], 0
    demotions = [[], ["promoted"], ["demoted", "replica", "promoted"], ["replica"]]
    steps = demotions + ["planned", "switchover"] * 2
    random.shuffle(steps)
    print(steps)
    for step in steps + [[]]:
        if step == "planned":
            primary.report("primary", "restarting")
            primary.report("primary", timeline=timeline)
            continue
        if step == "switchover":
            primary.report("demoted", "stopped")
            server.call("DELETE", "/v1/kv/service/db/leader")
            primary.report("replica", timeline=timeline)
            primary, replica = replica, primary
            primary.lead()
            primary.report("promoted", timeline=timeline)
            primary.report("primary", timeline=timeline, checkpoint_after_promote=False)
        else:
            count += 1
            for role in step:
                primary.report(role, timeline=timeline)
            if step:
                assert "still held" in " ".join(server.cli("explain", "db").stdout.split())
        timeline += 1
        primary.report("primary", timeline=timeline)
        primary.register("primary")
        wait_for("the restart", lambda: len(restarts(server, "db")) >= count)
    entries = journal(server, "kind=primary-demoted")
    assert len(entries) == count + steps.count("switchover")
    newest = entries[-1]["Time"]
    wait_for("the last entry", lambda: newest in str(journal(server, "kind=problem-ended")))
    assert [one["Cause"] for one in restarts(server, "db")] == ["primary-demoted"] * count

    series = b'change_time_seconds{scope="db",kind="restart",cause="primary-demoted"}'
    for _ in "before and", "after a restart of the server":
        path = "/v1/agent/metrics?format=prometheus"
        wait_for("the gauge", lambda: series in server.request("GET", path)[2])
        wait_for("the last change", lambda: last_change(server, "db").get("To") == primary.name)
        server.stop()
        server.start()
        server.site.wait_leader()


@pytest.mark.deep
@pytest.mark.parametrize("recent", [False, True])
def test_real_patroni_is_demoted_by_each_lack_of_contact_but_not_by_a_planned_restart(recent):
    # The long ttl keeps the lock on a busy machine too.
    with real_cluster(2, recent, ttl=90, synchronous_mode=False) as cluster:
        server, primary = cluster.site.servers[0], cluster.members[0]
        primary.request("POST", "/restart", {}, timeout=120)
        require("a healthy cluster", cluster.healthy)
        assert not journal(server, "kind=primary-demoted")

        faults = [
            (primary.agent.pause, primary.agent.resume, "was paused"),
            (server.stop, server.start, "was without a"),
            (primary.agent.stop, primary.agent.start, "stopped its agent"),
        ]
        for count, (begin, end, text) in enumerate(faults):
            begun = time.monotonic()
            begin()
            require("the demotion", lambda: primary.sql("SELECT pg_is_in_recovery()")[0][0])
            end()
            require("the promotion", primary.is_primary)
            require("a healthy cluster", cluster.healthy)
            wait_for(
                "the end of the restart",
                lambda: any("OutageSeconds" in one for one in restarts(server, SCOPE)[count:]),
            )
            (restart,) = restarts(server, SCOPE)[count:]
            print(server.cli("explain", SCOPE).stdout, server.cli("status", SCOPE).stdout)
            assert restart["AtMost"] and text in str(restart["Steps"])
            assert 3 < restart["OutageSeconds"] < time.monotonic() - begun + 15
            wait_for("the status", lambda: last_change(server, SCOPE)["Time"] == restart["Time"])


# --- stopped and silent agents ---


@pytest.mark.deep
@pytest.mark.parametrize("kind", ["follower", "leader"])
def test_the_stop_of_a_server_is_the_cause_of_its_lost_lock(kind):
    """The server does not wait for its entry, so an election at that moment would lose it."""
    with Site(3) as site:
        leader = site.wait_leader()
        other, follower = site.others(leader)
        agent = leader if kind == "leader" else follower
        session = agent.create_session(Name="db-pg1", TTL="10s", Checks=[], Behavior="delete")
        assert agent.put("service/db/leader", "pg1", "?acquire=" + session)
        agent.call("PUT", "/v1/session/renew/" + session)
        agent.stop()
        wait_for("the end of the lock", lambda: journal(other, "kind=lock-lost"))
        assert "journalctl -u proconsul" in other.cli("explain", "-format=json", "db").stdout


def test_a_server_records_its_stop_and_its_return():
    with Site(3) as site:

        def is_recorded():
            """An election on a busy machine can lose the entry, so this is repeated."""
            follower = site.others(site.wait_leader())[0]
            follower.stop()
            follower.start()
            query = "kind=member-alive&node=" + follower.name
            wait_for("its return", lambda: "restarted" in str(journal(site.wait_leader(), query)))
            return journal(follower, "kind=agent-stopped")

        wait_for("the entry", is_recorded)


@pytest.mark.parametrize("fault", ["kill", pytest.param("pause", marks=pytest.mark.deep)])
def test_the_commands_tell_a_silent_agent_from_one_without_servers(fault):
    with Site(1, acl=True) as site, contextlib.ExitStack() as stack:
        agent = site.start_agent()
        for victim in site.servers[0], agent:
            getattr(victim, fault)()
            if fault == "pause":
                stack.callback(victim.resume)
            for command in ["status"], ["doctor"], ["explain", "db"]:
                error = agent.cli(*command).stderr
                assert ("journalctl -u proconsul" in error) == (victim is agent), error
                assert ("The agent is running" in error) == (victim is not agent), error


# --- what a lookup shows ---


def define(member, name, tags, **meta):
    """Registers a service as if it came from a file."""
    service = {"Service": name, "ID": name + "-file", "Tags": tags, "Port": 6432, "Meta": meta}
    member.write("catalog/register", Node=member.node, SkipNodeUpdate=True, Service=service)


def test_the_status_warns_about_the_checks_that_keep_a_replica_out_of_dns(server):
    quiet = {"noloadbalance", "warning", "unrelated", "role-script"}
    expected = {
        "node-maintenance": {SUCCESSOR, READERS},
        "pooler": {SUCCESSOR, READERS},
        "nofailover": {READERS},
        "no-readers-wanted": {SUCCESSOR},
        "opted-in": {READERS},
    }
    replicas = {scope: healthy(server, scope)[1] for scope in [*quiet, *expected]}

    def refusal(scope):
        identity = {"scope": scope, "name": "pg2"}
        body = json.dumps({"state": "running", "role": "replica", "patroni": identity})
        return "HTTP GET http://10.0.0.2:8008/replica: 503 Service Unavailable Output: " + body

    for scope in "noloadbalance", "no-readers-wanted":
        replicas[scope].report("replica", tags={"noloadbalance": True}, **REPLICA)
        replicas[scope].register("replica", failure=refusal(scope))
    replicas["nofailover"].report("replica", tags={"nofailover": True}, **REPLICA)
    set_check(replicas["warning"], "disk", status="warning")
    define(replicas["unrelated"], "web", ["replica"])
    set_check(replicas["unrelated"], "web", "web-file")
    scripted = replicas["role-script"]
    scripted.write("catalog/deregister", Node=scripted.node, ServiceID="role-script/pg2")
    tie = {"patroni-leader-key": "service/role-script/leader", "patroni-member": "pg2"}
    define(scripted, "role-script", ["master"], **tie)
    set_check(scripted, "is-primary", "role-script-file")
    define(replicas["opted-in"], "readers", [], **{"patroni-readers": "stale"})
    set_check(replicas["opted-in"], "api", "readers-file", "passing", refusal("opted-in"))

    faults = {scope: ("pgbouncer", scope + "/pg2") for scope in expected}
    faults |= {"node-maintenance": ("_node_maintenance", ""), "opted-in": ("pool", "readers-file")}
    for scope, fault in faults.items():
        set_check(replicas[scope], *fault)
    for scope in expected:
        wait_for(scope, lambda: reasons(server, scope) == expected[scope])
    assert not [scope for scope in quiet if reasons(server, scope)]
    assert not server.addresses("replica.pooler.service.consul")
    assert "pgbouncer" in server.cli("status", "pooler").stdout
    for scope, fault in faults.items():
        set_check(replicas[scope], *fault, status="passing")
        wait_for("the end of the warning", lambda: not reasons(server, scope))


def test_the_status_warns_about_a_successor_without_the_primarys_service(server):
    """The holder has the service in a file. Each scope says what the replica has."""
    instances = {"same": ["master"], "untied": ["MASTER"], "registered": None, "nofailover": None}
    lacking = {"nothing": None, "readers": ["replica"], "untagged": [], "patronis": None}
    for scope, tags in (instances | lacking).items():
        primary, replica = healthy(server, scope)
        name = scope if scope == "registered" else scope + "-db"
        tie = {"patroni-leader-key": primary.prefix + "/leader"}
        for member in () if scope in ("registered", "patronis") else (primary, replica):
            member.write(
                "catalog/deregister", Node=member.node, ServiceID=scope + "/" + member.name
            )
        if scope == "nofailover":
            replica.report("replica", tags={"nofailover": True}, **REPLICA)
        if tags is not None:
            declares = scope in ("same", "untagged")
            define(replica, name, tags, **(tie | {"patroni-member": "pg2"} if declares else {}))
        define(primary, name, ["master"], **tie | {"patroni-member": "pg1"})
    for scope in lacking:
        wait_for(scope, lambda: reasons(server, scope) == {SUCCESSOR})
    assert not [scope for scope in instances if reasons(server, scope)]
    done = server.cli("status", "patronis")
    assert done.returncode == 1 and "no instance of patronis-db" in " ".join(done.stdout.split())
    define(replica, "patronis-db", ["master"], **tie | {"patroni-member": "pg2"})
    wait_for("the end of the warning", lambda: not reasons(server, "patronis"))


def test_only_a_check_of_the_primarys_own_instance_begins_an_outage(server):
    """Each host has the service twice in a file. The other instance's check changes at random."""
    seed = random.randrange(1 << 32)
    print("seed", seed)
    dice = random.Random(seed)
    refusal = (
        'HTTP GET http://10.0.0.1:8008/replica: 503 Output: {"state": "running", "role": "master"'
    )
    for scope, tags in {"role": ["replica"], "pooler": ["pooler"], "gone": ["replica"]}.items():
        members, failed = list(healthy(server, scope)), []
        for member in members:
            member.write(
                "catalog/deregister", Node=member.node, ServiceID=scope + "/" + member.name
            )
            define(member, scope, ["master"])
            service = {"Service": scope, "ID": "other", "Tags": tags}
            member.write("catalog/register", Node=member.node, SkipNodeUpdate=True, Service=service)
        for number in range(4):
            old, new = members
            failed.append(number > 0 and dice.random() < 0.5)
            set_check(old, "own", scope + "-file", "passing")
            if failed[-1]:
                set_check(old, "own", scope + "-file")
            for status in ["passing", "critical"] * 2 + ["passing"] * (scope != "gone") * number:
                if scope != "gone" or status == "critical":
                    set_check(old, "other", "other", status, refusal * (scope == "gone"))
            old.expire()
            old.start("replica")
            new.lead()
            members.reverse()
        for member in members if scope == "gone" else ():
            member.write("catalog/deregister", Node=member.node, ServiceID="other")
        steps = [str(one["Steps"]) for one in incidents(server, scope) if "From" in one]
        assert ["failed its health check" in one for one in steps] == failed, scope


@pytest.mark.deep
def test_a_late_name_is_an_incident_of_its_own_after_a_failover(server):
    old, new = healthy(server, "db")
    set_check(new, "_node_maintenance")
    old.expire()
    old.start("replica")
    new.lead()
    new.report("primary", **LEADER)
    new.register("primary")
    wait_for("a missing name", lambda: incidents(server, "db")[-1]["Kind"] == "not-in-dns")
    failover = incidents(server, "db")[0]
    assert "OutageSeconds" in failover and "Published" not in failover
    wait_for("the status", lambda: "Published" not in last_change(server, "db"))

    new.write("catalog/deregister", Node=new.node, CheckID="_node_maintenance")
    wait_for("its end", lambda: last_change(server, "db").get("Published"))
    assert incidents(server, "db")[0]["Steps"][-1]["Text"] == "pg2 appeared in DNS"


@pytest.mark.deep
def test_the_status_warns_if_the_only_standby_of_autobase_has_no_pgbouncer():
    """Each of Autobase's services checks both Patroni and PgBouncer."""

    def prepare(member):
        member.consul_settings["register_service"] = False
        script = "test ! -e %s/pgbouncer-down || exit 3" % member.host.directory
        member.agent.extra |= {"enable_local_script_checks": True, "services": []}
        for tag, path in ("master", "primary"), ("replica", "replica"):
            api = {"http": "http://%s:8008/%s" % (member.address, path), "interval": "2s"}
            pool = {"args": ["sh", "-c", script], "interval": "2s"}
            definition = {"name": SCOPE, "id": "patroni-" + tag, "tags": [tag], "port": 6432}
            member.agent.extra["services"].append(definition | {"checks": [api, pool]})

    with real_cluster(2, prepare=prepare, synchronous_mode=False) as cluster:
        server = cluster.site.servers[0]
        with setting_up():
            wait_named(server, cluster.members[0])
        time.sleep(20)  # A false warning would need 15 s.
        assert not reasons(server, SCOPE)
        cluster.members[1].host.write("pgbouncer-down", "")
        wait_for("both warnings", lambda: reasons(server, SCOPE) == {SUCCESSOR, READERS})
        print(server.cli("status").stdout)


# --- Patroni's config ---


def test_the_journal_has_each_change_of_config_but_never_its_value():
    seed = random.randrange(1 << 32)
    print("seed", seed)
    chance, key = random.Random(seed), "service/db/config"
    statuses = {(False, True): "paused", (True, True): "still paused", (True, False): "resumed"}
    with Site(1, acl=True) as site:
        server = site.servers[0]
        wait_ties(server)
        healthy(server, "db")
        server.store("application/config", "not Patroni's")
        old, expected = {"pause": False}, [("config-changed", None)]
        for _ in range(60):
            verb = chance.choice(["set", "set", "set", "cas", "delete", "delete-tree"])
            new = {"pause": chance.random() < 0.5, "password": chance.choice(["sesame", "sesame2"])}
            if chance.random() < 0.5:
                value = base64.b64encode(json.dumps(new).encode()).decode()
                operation = {"Verb": verb, "Key": key, "Value": value, "Index": 1}
                server.request("PUT", "/v1/txn", [{"KV": operation}])
            elif verb in ("set", "cas"):
                server.put(key, json.dumps(new), "?cas=1" * (verb == "cas"))
            else:
                server.call("DELETE", "/v1/kv/" + key + "?recurse" * (verb == "delete-tree"))
            if verb == "set" and new != old:
                status = statuses.get((old.get("pause", False), new["pause"]))
                old, expected = new, expected + [("config-changed", status)]
            elif verb.startswith("delete") and old:
                old, expected = {}, expected + [("config-deleted", None)]
            wait_for("the entry", lambda: len(journal(server, "kind=config")) >= len(expected))
        entries = journal(server, "kind=config")
        assert [(one["Kind"], one.get("Status")) for one in entries] == expected
        assert all(one["Address"] and one["Accessor"] and one["Key"] == key for one in entries)
        assert "sesame" not in str(journal(server, ""))
        assert not journal(server, "kind=config", token="")
        for name in "db", key:
            assert key + " was changed" in server.cli("explain", "-verbose", name).stdout

        healthy(server, "one")
        healthy(server, "other")
        server.call("DELETE", "/v1/kv/service/o?recurse")
        query = "kind=config-deleted&prefix=service/o"
        wait_for("an entry for each cluster", lambda: len(journal(server, query)) == 2)
