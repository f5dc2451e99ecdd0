"""Tests the history of a cluster's settings, and that no way to undo a change harms a cluster."""
import base64
import gzip
import json
import shutil
import sys
import urllib.parse
from pathlib import Path

import pytest

from harness import PATIENT, Site, run_program, setting_up, wait_for
from harness.acl import READ_CATALOG, grant, status
from harness.topics.names import real_cluster
from harness.topics.patroni_records import healthy, incidents, wait_ties

OLD_ID, NEW_ID = "7300000000000000001", "7300000000000000002"
STANDBY = {"standby_cluster": {"host": "db.example", "port": 5432}}
PATH = "/v1/operator/key-history/"


@pytest.fixture(name="server", scope="module")
def start_server():
    with Site(1, PATIENT, acl=True) as site:
        with setting_up():
            wait_ties(site.servers[0])
        yield site.servers[0]


def value_of(server, key):
    code, _, body = server.request("GET", "/v1/kv/%s?raw" % key)
    return body.decode() if code == 200 else None


def versions(server, key, token=None):
    return server.call("GET", PATH + key, token=token)["Versions"]


def values(server, key):
    """Returns the key's values, the oldest first, and None for each deletion."""
    return [
        base64.b64decode(version["Value"]).decode() if "Value" in version else None
        for version in reversed(versions(server, key))
    ]


def succeeds(server, *arguments, **options):
    done = server.cli(*arguments, **options)
    assert done.returncode == 0, done.stderr
    return done.stdout


def fails(server, *arguments, **options):
    done = server.cli(*arguments, **options)
    assert done.returncode == 1, done.stdout
    return done.stderr


def edit(server, scope, *configs, token=None):
    key = "service/%s/config" % scope
    for config in configs:
        assert server.call("PUT", "/v1/kv/" + key, config, token=token)
    return key


def test_a_wrong_edit_can_be_looked_up_and_undone(server):
    healthy(server, "edit")
    token = grant(server, 'key_prefix "service/" { policy = "write" }', Description="night shift")
    rules = ["host all u%d all md5" % number for number in range(45)]
    right = {"maximum_lag_on_failover": 73400321, "postgresql": {"pg_hba": rules}}
    wrong = {"maximum_lag_on_failover": 7340039, "postgresql": {"pg_hba": rules + ["all trust"]}}
    key = edit(server, "edit", right, wrong, token=token)

    shown = succeeds(server, "kv", "history", key).split("Version 3 (present), ")[1].splitlines()
    assert "through agent " + server.name in shown[0] and '"night shift"' in shown[0]
    assert shown[1:-1] == [
        "  - maximum_lag_on_failover: 73400321",
        "  + maximum_lag_on_failover: 7340039",
        '  + postgresql.pg_hba: "all trust"',
    ]
    report = " ".join(succeeds(server, "explain", "-verbose", "edit").split())
    assert "was changed (maximum_lag_on_failover, postgresql.pg_hba)" in report

    index = json.loads(succeeds(server, "kv", "history", key, "-format=json"))["ModifyIndex"]
    for options, error in (
        (["-restore=2", "-modify-index=%d" % (index - 1)], "Another client has changed"),
        (["-restore=9"], "no value with the version 9"),
        (["-restore=2", "-erase"], "excludes -erase"),
        (["-erase", "-dry-run"], "need -restore"),
    ):
        assert error in fails(server, "kv", "history", *options, key)
    assert "dry run" in succeeds(server, "kv", "history", "-restore=2", "-dry-run", key)
    assert [json.loads(value) for value in values(server, key)[1:]] == [right, wrong]
    succeeds(server, "kv", "history", "-restore=2", "-modify-index=%d" % index, key)
    server.call("DELETE", "/v1/kv/" + key)
    succeeds(server, "kv", "history", "-restore=4", key)
    assert values(server, key)[3:] == [json.dumps(right), None, json.dumps(right)]
    for other in "app/config", "service/edit/status", "service/edit/members/config":
        server.store(other, "{}")
        assert "No history exists" in fails(server, "kv", "history", other)


def test_only_a_reader_of_the_key_sees_its_values_until_they_are_erased(server):
    healthy(server, "secret")
    key = edit(server, "secret", {"postgresql": {"parameters": {"archive_command": "hunter2"}}}, {})
    reader = grant(server, 'key "%s" { policy = "read" }' % key)
    other = grant(
        server,
        READ_CATALOG + 'key_prefix "" { policy = "write" } key "%s" { policy = "deny" }' % key,
    )
    assert [status(server, PATH + key, token) for token in (reader, other, "")] == [200, 403, 403]
    assert {status(server, PATH + key, token, "DELETE") for token in (reader, other, "")} == {403}
    assert {*versions(server, key, reader)[0]} == {"Version", "Time", "Value"}
    assert "Permission denied" in fails(server, "kv", "history", "-restore=1", key, token=reader)

    def backup():
        succeeds(server, "snapshot", "save", "secret.snap")
        with gzip.open("%s/secret.snap" % server.site.dir) as file:
            return file.read()

    succeeds(server, "snapshot", "save", "-format=consul", "consul.snap")
    with gzip.open("%s/consul.snap" % server.site.dir) as file:
        assert b"hunter2" not in file.read()
    assert b"hunter2" in backup()
    succeeds(server, "debug", "-archive=false", "-duration=1s", "-interval=1s", "-output=bundle")
    texts = [
        json.dumps(server.get_json("/v1/operator/journal")),
        succeeds(server, "explain", "-verbose", "-format=json", "secret"),
        succeeds(server, "kv", "export"),
        succeeds(server, "snapshot", "inspect", "-kvdetails", "secret.snap"),
        succeeds(server, "snapshot", "decode", "secret.snap"),
        *(path.read_text(errors="replace") for path in Path(server.site.dir).glob("bundle/**/*.*")),
    ]
    assert "postgresql.parameters.archive_command" in texts[0] and len(texts) > 5
    for text in "hunter2", versions(server, key)[1]["Value"]:
        assert text not in "".join(texts)

    succeeds(server, "kv", "history", "-erase", key)
    assert values(server, key) == ["{}"] and b"hunter2" not in backup()


@pytest.mark.parametrize(
    "scope, old, new, effect",
    [
        ("demote", STANDBY, {}, "demotes the primary pg1"),
        ("promote", {}, STANDBY, "promotes the cluster"),
        ("resume", {}, {"pause": True}, "ends the pause"),
        ("async", {}, {"synchronous_mode": True}, "a failover can lose them"),
        ("rejected", {"ttl": "20s"}, {}, "rejects the value of ttl"),
        ("list", [], {}, "not a JSON object"),
        ("initialize", OLD_ID, NEW_ID, "Patroni exits"),
    ],
    ids=lambda value: value if isinstance(value, str) and value.isalpha() else "",
)
def test_each_way_to_undo_names_the_harm_first(server, scope, old, new, effect):
    healthy(server, scope)
    key = "service/%s/%s" % (scope, "initialize" if scope == "initialize" else "config")
    old, new = (value if isinstance(value, str) else json.dumps(value) for value in (old, new))
    # The check does not depend on whether the token may see that the cluster runs.
    narrow = grant(server, 'key "%s" { policy = "write" }' % key)
    server.store(key, old)
    number = versions(server, key)[0]["Version"]
    succeeds(server, "snapshot", "save", "harm.snap")
    for command, arguments in (
        (["kv", "history"], ["-restore=%d" % number, key]),
        (["snapshot", "restore"], ["-key", key, "harm.snap"]),
    ):
        server.store(key, new)
        assert effect in fails(server, *command, *arguments)
        assert "Nothing was changed" in fails(server, *command, *arguments, token=narrow)
        review = server.call("POST", "/v1/internal/ui/review/%s?undo" % key, old)
        assert effect in json.dumps(review["Effects"]) and value_of(server, key) == new
        succeeds(server, *command, "-force", *arguments)
        assert value_of(server, key) == old


def test_synchronous_mode_comes_back_without_a_question(server):
    healthy(server, "safe", synchronous_mode=True)
    succeeds(server, "kv", "history", "-restore=1", edit(server, "safe", {}))


def test_a_key_that_only_the_cluster_may_write_is_never_restored(server, dice):
    """One other key shows the cluster, in the backup or on the servers."""
    member = '{"conn_url": "postgres://10.0.0.1:5432/postgres"}'
    witnesses = "config initialize status history failover failsafe optime/leader".split()
    cases = []
    for name in "leader", "sync", "fence", "fenced/pg1", "members/pg1":
        for side in "backup", "servers":
            prefix = "custom/c%d/" % len(cases)
            witness = prefix + dice.choice(witnesses + ["members/pg2", "fenced/pg2"])
            cases.append((prefix + name, witness, side))
            server.store(prefix + name, "old")
            if side == "backup":
                server.store(witness, member)
    alone = {"service/alone/leader": "pg1", "a/members/pg1": member, "b/sync": '{"leader": "pg1"}'}
    for key, value in alone.items():
        server.store(key, value)
    succeeds(server, "snapshot", "save", "never.snap")
    server.call("DELETE", "/v1/kv/custom/?recurse")
    for key, witness, side in cases:
        if side == "servers":
            server.store(witness, member)
            review = server.call("POST", "/v1/internal/ui/review/%s?undo" % key, "{}")
            assert "never restored" in review["Refusal"], (key, witness)
    for key in [case[0] for case in cases] + [*alone]:
        server.call("DELETE", "/v1/kv/" + key)
        error = fails(server, "snapshot", "restore", "-force", "-key", key, "never.snap")
        assert "never restored" in error and value_of(server, key) is None, key


@pytest.mark.parametrize("options", [[], ["-format=consul"]], ids=["own", "consul"])
def test_single_keys_come_back_from_a_backup(server, options):
    saved = {"pool/size": b"20", "pool/sync": b"\0\xff\n", "team/members/a b": b"", "pool/ü?": b"x"}
    paths = {key: "/v1/kv/" + urllib.parse.quote(key) for key in saved}
    for key, value in saved.items():
        server.call("PUT", paths[key] + "?flags=%d" % (2**64 - 1), value)
    server.store("team/members/c", "stays")
    succeeds(server, "snapshot", "save", *options, "keys.snap")
    server.call("DELETE", "/v1/kv/pool/?recurse")
    server.call("PUT", paths["team/members/a b"], "wrong")
    server.store("team/members/c", "newer")
    for wrong in ["-key=pool/"], ["-key="], ["-key=pool/size", "-replace-acls"]:
        fails(server, "snapshot", "restore", *wrong, "keys.snap")
    succeeds(server, "snapshot", "restore", "-dry-run", "-key=pool/size", "keys.snap")
    assert value_of(server, "pool/size") is None
    keys = ["-key=" + key for key in saved]
    succeeds(server, "snapshot", "restore", *keys, "keys.snap", errors="replace")
    for key, value in saved.items():
        [entry] = server.get_json(paths[key])
        assert (base64.b64decode(entry["Value"] or ""), entry["Flags"]) == (value, 2**64 - 1)
    assert value_of(server, "team/members/c") == "newer"


@pytest.mark.parametrize(
    "scope, name, steps, kinds",
    [
        ("initdb", "initialize", [OLD_ID, None, "", None, "", NEW_ID], ["replacement"]),
        ("same", "initialize", ["", OLD_ID, None, OLD_ID], []),
        ("typo", "initialize", [OLD_ID, NEW_ID, None, OLD_ID], []),
        ("promoted", "config", [STANDBY, {"ttl": 30}], ["promotion"]),
        ("standby", "config", [STANDBY, "{", STANDBY, None, STANDBY], []),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_explain_says_when_the_cluster_has_become_another(server, scope, name, steps, kinds):
    healthy(server, scope)
    for step in steps:
        server.call(
            "DELETE" if step is None else "PUT", "/v1/kv/service/%s/%s" % (scope, name), step
        )
    found = [one["Kind"] for one in incidents(server, scope)]
    assert [kind for kind in found if kind in ("replacement", "promotion")] == kinds
    report = succeeds(server, "explain", scope)
    assert ("database has been REPLACED" in report) == ("replacement" in kinds)
    assert ("standby cluster was promoted" in report) == ("promotion" in kinds)
    assert NEW_ID not in json.dumps(server.get_json("/v1/operator/journal"))


def test_the_promotion_of_a_standby_cluster_is_no_restart_of_postgresql(server):
    leader, _ = healthy(server, "rises")
    edit(server, "rises", STANDBY)
    leader.report("standby_leader")
    edit(server, "rises", {})
    for role in "promoted", "primary":
        leader.report(role)
    kinds = [one["Kind"] for one in incidents(server, "rises")]
    assert "promotion" in kinds and "postgres-restart" not in kinds


def test_all_servers_have_the_history_without_a_journal_and_after_a_restore():
    with Site(3, PATIENT | {"disable_journal": True}) as site:
        server = site.servers[0]
        keys = {}
        for scope in "kept", "erased", "lost":
            server.store("service/%s/initialize" % scope, OLD_ID)
            keys[scope] = edit(server, scope, {"ttl": 1}, {"ttl": 2})
        succeeds(server, "snapshot", "save", "all.snap")
        edit(server, "kept", {"ttl": 3})
        succeeds(server, "kv", "history", "-erase", keys["erased"])
        server.call("DELETE", "/v1/kv/service/lost/?recurse")
        assert not versions(server, keys["lost"])
        succeeds(server, "snapshot", "restore", "all.snap")
        for one in site.servers:
            ttls = {
                s: [json.loads(value)["ttl"] for value in values(one, k)] for s, k in keys.items()
            }
            assert ttls == {"kept": [1, 2, 3], "erased": [2], "lost": [1, 2, 2]}
            assert versions(one, keys["kept"]) == versions(server, keys["kept"])
        assert all(one["Time"] and one["Agent"] for one in versions(server, keys["kept"]))
        assert server.get_json("/v1/operator/journal") == []
        # The restore has paused the lost cluster, and an undo must not end that unasked.
        assert "ends the pause" in fails(server, "kv", "history", "-restore=2", keys["lost"])


@pytest.mark.deep
def test_patroni_follows_an_undo_and_its_removal_erases_the_history():
    with real_cluster(1, recent=False, synchronous_mode=False) as cluster:
        server, primary = cluster.site.servers[0], cluster.members[0]
        key = "service/%s/config" % primary.scope
        initialize = "service/%s/initialize" % primary.scope

        def patronictl(*arguments, **options):
            command = [sys.executable, "-c", "from patroni.ctl import ctl; ctl()"]
            run_program([*command, "-c", primary.write_config(), *arguments], check=True, **options)

        def wait_work_mem(size):
            wait_for("the reload", lambda: primary.sql("SHOW work_mem") == [(size,)], 180)

        wait_for("the bootstrap", lambda: cluster.key("config") and cluster.key("initialize"), 180)
        for size in "8MB", "64kB":
            patronictl("edit-config", "--force", "-p", "work_mem=" + size, primary.scope)
        wait_work_mem("64kB")
        assert '+ postgresql.parameters.work_mem: "64kB"' in succeeds(server, "kv", "history", key)
        succeeds(server, "kv", "history", "-restore=%d" % versions(server, key)[1]["Version"], key)
        wait_work_mem("8MB")

        old_id = cluster.key("initialize")
        primary.stop()
        server.call("DELETE", "/v1/kv/" + initialize)
        shutil.rmtree(primary.directory + "/pg")
        primary.start()
        wait_for("a new database", lambda: cluster.key("initialize"), 180)
        assert values(server, initialize) == [old_id, None, cluster.key("initialize")]
        assert "database has been REPLACED" in succeeds(server, "explain", primary.scope)
        assert "Patroni exits" in fails(server, "kv", "history", "-restore=1", initialize)

        cluster.wait_primary()
        primary.stop()
        confirmations = "%s\nYes I am aware\n%s\n" % (primary.scope, primary.name)
        patronictl("remove", primary.scope, input=confirmations)
        assert not versions(server, key) and not versions(server, initialize)
