"""Tests that no command takes a running primary's name or changes a running cluster's keys without
-force, and that the check obstructs nothing else (docs/reference/commands.md)."""
import base64
import itertools
import json
import time

import pytest

from harness import PATIENT, Site, wait_for
from harness.acl import grant
from harness.topics.patroni_records import MemberRecords, healthy, wait_ties

pytestmark = pytest.mark.default

KEYS = "leader initialize sync status failover history failsafe optime/leader members/pg2".split()
KEYS += ["fence", "fenced/pg2"]
UNCHECKED = "Warning: cannot check whether this harms a running Patroni cluster: "
NUMBERS = itertools.count()


@pytest.fixture(name="site", scope="module")
def start_site():
    with Site(1, PATIENT, acl=True) as site:
        wait_ties(site.servers[0])
        site.start_agent()
        yield site


@pytest.fixture(name="server")
def first_server(site):
    return site.servers[0]


@pytest.fixture(name="scope")
def new_scope():
    return "c%d-shop" % next(NUMBERS)


def keys_of(server, prefix=""):
    return server.get_json("/v1/kv/%s?recurse" % prefix) or []


def export_of(*keys, value="x"):
    encoded = base64.b64encode(value.encode()).decode()
    return json.dumps([{"key": key, "value": encoded} for key in keys])


def check_refused(done, *words):
    assert (done.returncode, done.stdout) == (1, ""), done.stderr
    assert all(word in done.stderr for word in (*words, "-force")), done.stderr


def check_silent(done):
    assert (done.returncode, done.stderr) == (0, "")


def register(agent, **service):
    agent.call("PUT", "/v1/agent/service/register", service)

    def is_synced():
        found = agent.get_json("/v1/catalog/node/" + agent.name)["Services"]
        return found.get(service["ID"], {}).get("Tags") == service["Tags"]

    wait_for("the instance", is_synced)


class GuardedMember(MemberRecords):
    """A member on the node of a real agent. Its cluster ends with the test."""

    def __init__(self, agent, scope, number, role):
        super().__init__(agent, scope, number, role, register=False)
        self.expire()
        self.node, self.id = agent.name, "%s/%s" % (scope, self.name)
        self.start(role)
        self.service = {"ID": self.id, "Name": scope, "Address": self.address, "Port": 5432}
        self.service["Tags"] = ["master", "primary"] if role == "primary" else [role]
        register(agent, **self.service)


@pytest.fixture(name="primary")
def start_primary(site, scope):
    """Gives the primary of a cluster. It is on the client agent, and its replica on the server."""
    primary = GuardedMember(site.agents[0], scope, 1, "primary")
    primary.lead()
    replica = GuardedMember(site.servers[0], scope, 2, "replica")
    yield primary
    for member in primary, replica:
        member.expire()
        member.server.request("PUT", "/v1/agent/service/deregister/" + member.id)
        member.server.call("PUT", "/v1/agent/maintenance?enable=false")


# --- keys ---


def test_a_key_of_a_running_cluster_changes_only_with_force(site, server, scope, dice):
    """The cluster runs while its lock is held, or while a live member reports that it runs."""
    agent = site.agents[0]
    for number, state in enumerate(["locked", "replica", "stopped", "gone"] * 2):
        name = "%s%d" % (scope, number)
        where = dice.choice([{}, {"namespace": "db/prod"}, {"group": 3}])
        member = MemberRecords(server, name, 1, register=False, **where)
        server.store(member.prefix + "/config", "{}")
        member.report("replica", "running" if state == "replica" else "stopped")
        if state == "locked":
            member.lead()
        elif state == "gone":
            member.expire()
        key, session = member.prefix + "/" + dice.choice(KEYS), "-session=" + member.session
        server.store(key, "pg1")
        within = key[: dice.randint(len(member.prefix), len(key))]
        commands = [
            ["put", key, "pg2"],
            ["put", "-cas", "-modify-index=1", key, "pg2"],
            ["put", "-acquire", session, key, "pg2"],
            ["put", "-release", session, key],
            ["put", member.prefix + "/config", '{"ttl": 30,}'],
            ["import", export_of("other/" + name, key)],
            ["import", "-prefix=" + member.prefix, export_of("sync")],
            ["delete", "-datacenter=dc1", "/" + key],
            ["delete", member.prefix + "/config"],
            ["delete", "-recurse", within],
            ["delete", "-recurse", member.prefix.partition(scope)[0] + scope],
        ]
        before = keys_of(server)
        for words in commands:
            done = agent.cli("kv", *words)
            if state in ("locked", "replica"):
                check_refused(done, member.prefix.removeprefix("service/"), "the primary")
                assert keys_of(server) == before, words
            else:
                assert "Patroni" not in done.stderr, words
                server.call("DELETE", "/v1/kv/%s/leader" % member.prefix)  # after -acquire
        check_silent(agent.cli("kv", "put", "-force", key, "pg2"))
        check_silent(agent.cli("kv", "import", "-force", export_of(key)))
        check_silent(agent.cli("kv", "delete", "-force", "-recurse", member.prefix + "/"))
        assert keys_of(server, member.prefix + "/") == []


def test_the_configuration_and_other_programs_keys_need_no_force(server, scope):
    primary, _ = healthy(server, scope)
    config = primary.prefix + "/config"
    check_silent(server.cli("kv", "put", config, '{"pause": true}'))
    check_silent(server.cli("kv", "import", export_of(config, value='{"ttl": 60}')))
    check_silent(server.cli("kv", "put", primary.prefix + "/note", "x"))
    check_silent(server.cli("kv", "delete", "-recurse", primary.prefix + "/n"))
    # Consul's own recipe for an election uses a key of this form.
    key, session = "service/%s-web/leader" % scope, "-session=" + server.create_session()
    for words in ["put", "-acquire", session], ["put"], ["put", "-release", session], ["delete"]:
        check_silent(server.cli("kv", *words, key))


def test_a_prefix_without_a_slash_spares_a_running_cluster_with_a_longer_name(server, scope):
    healthy(server, scope + "2")
    for member in healthy(server, scope):
        member.expire()
    # The stopped cluster's directory has more keys than a server examines one by one.
    for part in range(3):
        keys = ["service/%s/%d-%d" % (scope, part, number) for number in range(60)]
        server.call("PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": key}} for key in keys])
    for prefix in "service/" + scope, "serv", "":
        done = server.cli("kv", "delete", "-recurse", prefix)
        check_refused(done, "cluster %s2 is running" % scope, "pg1")
    check_silent(server.cli("kv", "delete", "-recurse", "service/%s/" % scope))
    assert {one["Key"].split("/")[1] for one in keys_of(server, "service/" + scope)} == {
        scope + "2"
    }


def test_the_keys_of_a_wrong_backup_need_no_force(tmp_path):
    """This step of docs/how-to/recovery.md follows a restore on a new site."""
    with Site(1, PATIENT) as old, Site(1, PATIENT) as new:
        source, server = old.servers[0], new.servers[0]
        healthy(source, "shop")
        source.store("service/shop/initialize", "7726616879459991661")
        source.cli("snapshot", "save", tmp_path / "backup", check=True)
        assert "PAUSED" in server.cli("snapshot", "restore", tmp_path / "backup").stdout
        check_silent(server.cli("kv", "delete", "-recurse", "service/shop/"))
        assert "PAUSED" in server.cli("snapshot", "restore", tmp_path / "backup").stdout


# --- the primary's name ---


def test_the_primarys_name_is_taken_only_with_force(server, primary, scope, tmp_path):
    agent, name = primary.server, "/v1/health/service/%s?tag=master&passing" % scope
    file = tmp_path / "services.json"
    register(agent, ID="pool", Name="pool", Tags=[])
    file.write_text(json.dumps({"services": [{"name": "pool"}, {"name": "x", "id": primary.id}]}))
    same = ["services", "register", "-id", primary.id, "-name", scope, "-port=5432", "-tag=master"]
    same += ["-address", primary.address]
    before = agent.get_json("/v1/agent/services")
    for words in (
        ["maint", "-enable", "-reason", "kernel update"],
        ["maint", "-enable", "-datacenter=elsewhere", "-service", primary.id],
        ["services", "deregister", "-id", primary.id],
        ["services", "deregister", file],
        ["services", "register", file],
        same,
        [*same, "-tag=primary", "-port=6432"],
    ):
        check_refused(agent.cli(*words), "cluster " + scope, "the primary pg1 out of DNS")
        assert agent.get_json("/v1/agent/services") == before
        assert agent.get_json("/v1/agent/checks") == {}

    check_silent(agent.cli(*same, "-tag=primary", "-tag=new"))
    check_silent(agent.cli("maint", "-enable", "-service=pool"))
    check_silent(agent.cli("services", "deregister", "-id=pool"))
    check_silent(server.cli("maint", "-enable"))
    check_silent(server.cli("services", "deregister", "-id", scope + "/pg2"))
    wait_for("the name", lambda: server.get_json(name))
    check_silent(agent.cli("maint", "-enable", "-force"))
    wait_for("the end of the name", lambda: not server.get_json(name))
    check_silent(agent.cli("maint", "-disable"))
    check_silent(agent.cli("services", "deregister", "-force", "-id", primary.id))


def test_a_primary_without_the_lock_is_protected_until_another_member_has_it(server, primary):
    """In a pause, the primary keeps its name although the lock is free."""
    server.call("DELETE", "/v1/kv/%s/leader" % primary.prefix)
    check_refused(primary.server.cli("maint", "-enable"), primary.scope)
    MemberRecords(server, primary.scope, 3, "primary").lead()
    check_silent(primary.server.cli("maint", "-enable"))


def test_a_service_in_a_file_is_protected_with_or_without_a_tie(primary, scope):
    agent = primary.server
    meta = {"patroni-leader-key": primary.prefix + "/leader", "patroni-member": "pg1"}
    for is_primarys, service in (
        (True, {"Name": "writer", "Tags": [], "Meta": meta}),
        (True, {"Name": "db", "Tags": ["master"], "Port": 5432}),
        (False, {"Name": "redis", "Tags": ["master"], "Port": 6379}),
        (False, {"Name": scope, "Tags": ["master"], "Port": 5432, "Address": "10.0.0.2"}),
        # Patroni's own instance keeps this name.
        (False, {"Name": scope, "Tags": ["master"], "Port": 5432}),
    ):
        register(agent, ID="own", **service)
        done = agent.cli("services", "deregister", "-id=own")
        if is_primarys:
            check_refused(done, scope)
            done = agent.cli("services", "deregister", "-force", "-id=own")
        check_silent(done)
        path = "/v1/catalog/node/" + agent.name
        wait_for("the removal", lambda path=path: "own" not in agent.get_json(path)["Services"])


def test_a_second_registration_behind_a_load_balancer_can_be_removed(server, primary):
    register(server, **primary.service)
    check_silent(server.cli("services", "deregister", "-id", primary.id))


# --- when the servers cannot tell ---


def test_a_token_learns_nothing_about_a_cluster_that_it_may_not_read(server, primary, scope):
    rules = 'key_prefix "" { policy = "write" } service_prefix "" { policy = "write" }'
    rules += ' node_prefix "" { policy = "write" }'
    for name in scope, "none":
        rules += ' key "service/%s/leader" { policy = "deny" }' % name
    token, agent = grant(server, rules), primary.server
    results = [
        agent.cli("kv", "put", "service/%s/sync" % scope, token=token),
        agent.cli("kv", "put", "service/none/sync", token=token),
        agent.cli("kv", "delete", "-recurse", "service/%s/sy" % scope, token=token),
        agent.cli("maint", "-enable", token=token),
        server.cli("maint", "-enable", token=token),
    ]
    warning = UNCHECKED + "the token may not read the cluster's leader key.\n"
    assert [(done.returncode, done.stderr) for done in results] == [(0, warning)] * len(results)

    done = agent.cli("maint", "-enable", token=grant(server, 'node_prefix "" { policy = "write" }'))
    assert done.returncode == 0 and UNCHECKED in done.stderr and scope not in done.stderr
    reader = grant(server, 'key_prefix "" { policy = "read" }')
    for words in (
        "kv delete -recurse service/",
        "kv put %s/leader" % primary.prefix,
        "maint -enable",
    ):
        done = agent.cli(*words.split(), token=reader)
        assert "Permission denied" in done.stderr and "is running" not in done.stderr


def test_a_command_waits_only_once_for_servers_that_do_not_respond(tmp_path):
    names = ["s%d" % number for number in range(10)]
    (tmp_path / "all.json").write_text(json.dumps({"services": [{"name": n} for n in names]}))
    with Site(1, PATIENT) as site:
        agent = site.start_agent()
        check_silent(agent.cli("services", "register", tmp_path / "all.json"))
        site.servers[0].pause()
        began = time.monotonic()
        done = agent.cli("services", "deregister", tmp_path / "all.json")
        assert time.monotonic() - began < 2 * len(names)
        site.servers[0].resume()
        assert (done.returncode, done.stderr.count(UNCHECKED)) == (0, 1), done.stderr
        assert agent.get_json("/v1/agent/services") == {}
