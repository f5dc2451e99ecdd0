"""Tests `proconsul site apply` with a stand-in for Ansible, and the role's decisions about
databases with stand-ins for the hosts. test_ansible_apply.py tests both on real ones."""
import contextlib
import copy
import http.client
import json
import random
import re
import subprocess
import types
from unittest import mock

import pytest

from harness import BINARY, ROOT, Site, run_program
from harness.topics.role import ROLE, role_imports
from harness.topics.site_files import SERVERS, Directory, tree

pytestmark = pytest.mark.default

ANSIBLE_DIR = ROOT + "/server/package/ansible"
PORTS = {"shop": "5432", "billing": "5433"}
PLAYBOOK = """#!/bin/sh
printf '%s\\n' "$@" >../arguments
env >../environment
for word; do case $word in *inventory.ini) cat "${word#--inventory=}" ;; esac; done
eval "$ACTION"
"""


@pytest.fixture(name="shop")
def create_shop(tmp_path):
    for name in ("bin", "work"):
        (tmp_path / name).mkdir()
    (tmp_path / "bin/proconsul").symlink_to(BINARY)
    for name in ("sh", "cat", "env", "cp", "rm", "mktemp"):
        (tmp_path / "bin" / name).symlink_to("/bin/" + name)
    (tmp_path / "bin/ansible-playbook").write_text(PLAYBOOK)
    (tmp_path / "bin/ansible-playbook").chmod(0o755)
    shop = Directory(tmp_path / "work")
    shop.run("create -server %s -database s1,s2,s3 -scope shop -app app=10.0.0.9" % SERVERS)
    return shop


# --- the command ---


def apply(shop, *words, action=""):
    work = shop.path.parent
    env = {"PATH": str(work.parent / "bin"), "ACTION": action, "TMPDIR": str(work)}
    command = [BINARY, "site", "apply", "-ansible-dir", ANSIBLE_DIR, *words]
    return run_program(command, cwd=work, env=env, stderr=subprocess.STDOUT)


def arguments(shop):
    return (shop.path.parents[1] / "arguments").read_text().splitlines()


def variables(shop):
    (text,) = [word for word in arguments(shop) if word.startswith("--extra-vars=")]
    return json.loads(text.partition("=")[2])


def test_ansible_gets_the_current_inventory_and_further_arguments_but_no_secret(shop):
    shop.run("add -database s1,s2 -scope billing -port 5433 -app app")
    shop.edit('cluster "', 'host "new" {}\ncluster "')
    done = apply(shop, "--", "--limit", "a b", action="proconsul site generate")
    assert done.returncode == 0 and "\nnew\n" in done.stdout
    assert arguments(shop)[0] == ANSIBLE_DIR + "/deploy.yml"
    assert arguments(shop)[-2:] == ["--limit", "a b"] and "--check" not in arguments(shop)
    assert variables(shop) == {"proconsul_apply": True, "proconsul_patroni_instances": ["billing"]}
    seen = done.stdout + str(arguments(shop)) + (shop.path.parents[1] / "environment").read_text()
    passwords = json.loads(shop.read("secrets.json"))["passwords"].values()
    assert not [secret for secret in (*shop.tokens(), *passwords) if secret in seen]
    assert shop.routes("app") == {(name, name, port, name) for name, port in PORTS.items()}


def test_a_dry_run_uses_a_copy_and_deletes_it(shop):
    shop.edit('cluster "', 'host "new" {}\ncluster "')
    before = tree(shop.path.parent)
    done = apply(shop, "-dry-run")
    assert done.returncode == 0 and "\nnew\n" in done.stdout and "--check" in arguments(shop)
    assert tree(shop.path.parent) == before


@pytest.mark.parametrize("options", [[], ["-dry-run"]])
def test_a_failure_of_ansible_or_its_absence_fails_the_command(shop, options):
    for action in ("exit 2", "kill -9 $$"):
        done = apply(shop, *options, action=action)
        assert done.returncode == 1 and "repeat the command" in done.stdout
    (shop.path.parents[1] / "bin/ansible-playbook").unlink()
    done = apply(shop, *options)
    assert done.returncode == 1 and "apt-get install ansible-core" in done.stdout


def test_a_second_run_is_refused_only_while_the_first_lasts(shop):
    again = "ACTION= proconsul site apply -ansible-dir " + ANSIBLE_DIR
    assert "Another `site apply` is running" in apply(shop, action=again).stdout
    assert apply(shop, action="kill -9 $PPID").returncode == -9
    assert apply(shop).returncode == 0


def test_the_package_is_this_versions_unless_it_is_named(shop):
    version = re.search(r"Proconsul v(\S+)", run_program([BINARY, "version"]).stdout)[1]
    names = ["proconsul_%s_%s.deb" % (version, machine) for machine in ("amd64", "arm64")]
    for name in (names[0], "proconsul_1.2.0_amd64.deb", "proconsul-consul_%s_all.deb" % version):
        (shop.path.parent / name).touch()
    assert apply(shop).returncode == 0 and variables(shop)["proconsul_found_package"] == names[0]
    (shop.path.parent / names[1]).touch()
    assert "Choose one with -package" in apply(shop).stdout
    assert "Cannot read the package none.deb" in apply(shop, "-package", "none.deb").stdout
    assert apply(shop, "-package", names[1]).returncode == 0
    assert variables(shop)["proconsul_package"] == names[1]


def test_the_hosts_version_is_recorded_once(shop):
    assert "17 and 15" in shop.refuse("generate -pg-version shop=17,shop=15")
    for value in ("shop", "shop=x", "other=17"):
        assert "needs SCOPE=VERSION" in shop.refuse("generate -pg-version " + value)
    for value in ("shop=17,shop=17", "shop=15,shop=18"):
        shop.run("generate -pg-version " + value)
        assert "pg_version = 17" in shop.read("description.hcl")
        assert "/17/bin" in shop.read("hosts/s1/config-shop.yml")


def test_only_a_new_cluster_takes_the_present_hosts(shop):
    for options in ("app -scope shop", "s1=10.0.0.7 -scope new", "s1 -scope new,shop"):
        assert "already exists" in shop.refuse("add -database " + options)


# --- the role ---


@pytest.fixture(name="role")
def import_role():
    with role_imports() as load:
        yield types.SimpleNamespace(
            action=load(ROLE + "/action_plugins/proconsul_database.py"),
            module=load(ROLE + "/library/proconsul_database.py"),
            dynamic=load("proconsul_dynamic"),
            member=load("proconsul_member"),
            base=load("proconsul"),
        )


NEW = {"new": True, "empty": True, "running": False, "foreign": False, "installed": ""}
STOPPED = NEW | {"new": False}
RUNNING = STOPPED | {"running": True, "empty": False}
KNOWN = {"initialize": {"Value": "7"}}
LED = KNOWN | {
    "leader": {"Value": "s1", "Session": "a"},
    "members/s1": {"Value": '{"state": "running", "role": "primary"}'},
}


@pytest.mark.parametrize(
    "reports, keys, started",
    [
        ([NEW, NEW, NEW], {}, "s1 s2 s3"),
        ([NEW, NEW, NEW], KNOWN, ""),
        ([NEW, NEW, None], {}, ""),
        ([NEW, NEW, NEW | {"empty": False}], {}, ""),
        ([NEW, NEW, STOPPED], {}, ""),
        ([NEW, NEW, NEW | {"foreign": True}], {}, ""),
        ([RUNNING, NEW, STOPPED], LED, "s2"),
        ([None, NEW, NEW | {"empty": False}], LED, "s2"),
        ([RUNNING, NEW, NEW], KNOWN, ""),
        ([RUNNING, NEW, NEW], LED | {"leader": {"Value": "s1"}}, ""),
        ([RUNNING, NEW, NEW], LED | {"initialize": {"Value": ""}}, ""),
        ([STOPPED, STOPPED, STOPPED], {}, ""),
    ],
)
def test_which_members_start(role, shop, reports, keys, started):
    """None stands for a host that is not part of the run."""
    hosts = {"s%d" % n: report for n, report in enumerate(reports, 1) if report}
    found = {name: {"proconsul_members": {"by": {"shop": one}}} for name, one in hosts.items()}
    site = role.action.Site(shop.path, {"ansible_play_batch": list(hosts), "hostvars": found})
    entries, starts = dict(keys), []

    class StandIn(role.member.ClusterMember):
        create_roles = name_pending_restart = mock.Mock()

        def is_new(self):
            return self.facts["new"]

        def is_empty(self):
            return self.facts["empty"]

        def start(self, purpose):
            starts.append(self.facts["host"])
            entries.update(LED)

    role.module.ClusterMember = StandIn
    role.dynamic.Keys.read = lambda _: entries
    for host, report in hosts.items():
        members, secrets = site.work_of(host)
        params = {"members": members, "secrets": secrets, "timeout": -1}
        params |= {"patroni_dir": str(shop.path / "none"), "patroni_unit": "patroni"}
        system = mock.Mock(module=mock.Mock(params=params, check_mode=False))
        system.is_active.return_value = report["running"]
        try:
            role.module.start(system)
        except (role.base.Failure, role.base.NotReady) as error:
            assert host not in starts, error
    assert starts == started.split()


def test_only_a_new_database_is_created(role, shop):
    entries, scripts = {}, []
    member = mock.Mock(scope="shop", psql=scripts.append, read_keys=lambda: entries)
    member.module.params = {"timeout": -1}
    member.keys.write = lambda values, _: entries.update(
        {name: {"Value": value} for name, value in values.items()}
    )
    script = (shop.path / "roles/shop/create.sql").read_text()
    added = script[script.rindex("\n\n") + 1 :].replace("shop", "till")
    for text in (script, script, script + added, script + added):
        member.secrets = {"roles": text}
        role.member.ClusterMember.create_roles(member)
    assert [re.findall(r'CREATE DATABASE "(\w+)"', one) for one in scripts] == [["shop"], ["till"]]
    assert all("cluster_name" in one for one in scripts)


def test_new_members_alone_do_not_change_the_dynamic_configuration(role):
    keys = mock.Mock(read=lambda: {"config": {"Value": '{"ttl": 30}'}})
    facts = {"scope": "shop", "dynamic": {"ttl": 30, "deleted": 1}, "installed": None}
    with pytest.raises(role.base.Failure, match="Include one of its other hosts"):
        role.dynamic.try_update(None, mock.Mock(), keys, facts)
    keys.write.assert_not_called()


def merged(role, base, wanted, current):
    merge = role.dynamic.Merge()
    return merge.value("", base, wanted, current), merge.conflicts


def rules(text):
    return {"postgresql": {"pg_hba": list(text)}}


@pytest.mark.parametrize(
    "base, wanted, current, result",
    [
        ({"a": 1}, {"a": 2}, {"a": "1", "b": 1}, {"a": 2, "b": 1}),
        ({"a": 1, "b": 1}, {"a": 1, "b": 1, "c": 1}, {"a": 5}, {"a": 5, "c": 1}),
        ({"s": {"a": 1}}, {}, {"s": {"a": 1}}, {}),
        ({"s": {"a": 1}}, {}, {"s": {"a": 1, "b": 1}}, {"s": {"b": 1}}),
        ({"a": 1}, {"a": 2}, {"a": 2}, {"a": 2}),
        ({"a": 1}, {"a": 2}, {"a": 3}, None),
        ({"a": 1}, {"a": 2}, {}, None),
        ({"a": 1}, {}, {"a": 3}, None),
        ({}, {"a": 2}, {"a": 3}, None),
        (rules("abc"), rules("abnc"), rules("XabYcZ"), rules("XabnYcZ")),
        (rules("abc"), rules("abnc"), rules("Xac"), rules("Xanc")),
        (rules("abc"), rules("anc"), rules("XabYc"), rules("XanYc")),
        (rules("abc"), rules("anc"), rules("aXbc"), rules("aXnc")),
        (rules("abc"), rules("nbc"), rules("Xabc"), rules("Xnbc")),
        (rules("abc"), rules("cab"), rules("abcX"), rules("cabX")),
        (rules("abc"), rules("anc"), rules("aBc"), None),
        (rules("abc"), rules("abcn"), {"postgresql": {}}, None),
    ],
)
def test_the_merge_keeps_edits_and_finds_conflicts(role, base, wanted, current, result):
    value, conflicts = merged(role, base, wanted, current)
    assert bool(conflicts) == (result is None) and (conflicts or value == result)


@pytest.mark.parametrize("seed", range(5))
def test_a_merge_of_rules_keeps_both_orders_and_can_be_repeated(role, seed):
    chance = random.Random(seed)

    def changed(items, new, drops):
        items = [item for item in items if not (drops and chance.random() < 0.2)]
        for item in chance.sample(new, chance.randrange(4)):
            items.insert(chance.randint(0, len(items)), item)
        return items

    for _ in range(200):
        base = list("abcdefg")
        wanted, current = changed(base, "mnop", True), changed(base, "WXYZ", False)
        value, conflicts = merged(role, rules(base), rules(wanted), rules(current))
        result = value["postgresql"]["pg_hba"]
        assert not conflicts and [rule for rule in result if rule.islower()] == wanted
        kept = [rule for rule in current if rule.isupper() or rule in wanted]
        assert [rule for rule in result if rule in current] == kept
        assert merged(role, rules(base), rules(wanted), copy.deepcopy(value)) == (value, [])


def test_an_edit_during_the_update_is_not_overwritten(role):
    with Site(1) as site:
        server = site.servers[0]

        def put(value):
            assert server.request("PUT", "/v1/kv/service/shop/config", json.dumps(value))[0] == 200

        class Raced(role.dynamic.Keys):
            def write(self, values, seen):
                if "own" not in seen["config"]["Value"]:
                    put({"ttl": 30, "own": 1})
                super().write(values, seen)

        put({"ttl": 30})
        system = mock.Mock(module=mock.Mock(params={"timeout": 60, "token": ""}, check_mode=False))
        keys = Raced(system.module, "service/shop/", "")
        facts = {"scope": "shop", "dynamic": {"ttl": 40}, "installed": {"dcs": {"ttl": 30}}}
        connection = http.client.HTTPConnection
        with mock.patch(
            "http.client.HTTPConnection", lambda *_, **__: connection(*server.endpoint())
        ):
            role.dynamic.update(system, keys, facts)
            entries = keys.read()
        assert json.loads(entries["config"]["Value"]) == {"ttl": 40, "own": 1}
        assert json.loads(entries["site-config"]["Value"]) == {"ttl": 40}


@pytest.mark.parametrize("step", ["status", "login"])
@pytest.mark.parametrize("code", [0, 1])
def test_the_final_checks_follow_the_exit_status(role, step, code):
    params = {"timeout": -1, "members": [], "token": "", "secrets": {"psql": ""}}
    system = mock.Mock(module=mock.Mock(params=params))
    system.module.run_command.return_value = (code, "", "the cause")
    role.base.get = lambda *_: []
    with pytest.raises(role.base.Failure, match="the cause") if code else contextlib.nullcontext():
        role.module.STEPS[step](system)
