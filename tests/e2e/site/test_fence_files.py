"""Tests the fence's file and the hook that `proconsul site` generates. No test here starts an
agent. test_new_cluster.py runs the files."""
import json
import re
import shlex
import subprocess

import pytest
import yaml

from harness import BINARY, run_program
from harness.topics.site_files import SERVERS, Directory, printed_commands, tree

SHOP = f"create -server {SERVERS} -database s1,db=fd00::11 -scope shop"
HOOK = "proconsul fence hook -delay=37s /etc/patroni/fence-shop.conf"


def config(directory, host="s1", scope="shop"):
    return yaml.safe_load(directory.read(f"hosts/{host}/config-{scope}.yml"))


def fence(directory, host="s1", scope="shop"):
    lines = re.findall(r"(?m)^(\w+) *= (.*)", directory.read(f"hosts/{host}/fence-{scope}.conf"))
    return {key: json.loads(value) for key, value in lines}


def delay(directory, scope="shop"):
    settings = config(directory, scope=scope)["bootstrap"]["dcs"]
    return settings.get("proconsul", {}).get("early_failover")


def with_local(directory, settings):
    directory.write("local/patroni/shop.hcl", json.dumps(settings))
    return directory.run("generate")


def action(output, host="s1"):
    return re.search(r"(?m)^==> %s: install these files; (.*)" % host, output)[1]


@pytest.fixture(name="shop")
def create_shop(tmp_path):
    directory = Directory(tmp_path)
    directory.run(SHOP)
    return directory


def test_each_member_of_a_new_cluster_gets_a_file_and_the_hook(shop):
    shop.run("add -replace s1 -database s1 -scope second -port 5433")
    key = json.loads(shop.read("secrets.json"))["fence_keys"]["shop"]
    for host, listen in ("s1", "0.0.0.0:8008"), ("db", "*:8008"):
        settings = config(shop, host)
        assert fence(shop, host) == {
            "prefix": "service/shop",
            "member": host,
            "data_dir": "/var/lib/postgresql/shop",
            "listen": listen,
            "key": key,
            "token": settings["consul"]["token"],
            "http_addr": "127.0.0.1:8500",
        }
        assert settings["postgresql"]["pre_promote"] == HOOK and delay(shop) == 19
    second = fence(shop, scope="second")
    assert (second["prefix"], second["listen"]) == ("service/second", "0.0.0.0:8009")
    assert second["key"] != key and "pre_promote" not in shop.read("dynamic-shop.json")
    holders = {name for name, text in tree(shop.path).items() if key in (text or "")}
    files = {name + "/fence-shop.conf" for name in ("hosts/s1", "hosts/db", "replaced/s1")}
    assert holders == files | {"secrets.json"}


@pytest.mark.parametrize(
    "local, expected",
    [
        ({"name": "one", "namespace": "/a//b/"}, {"member": "one", "prefix": "a/b/shop"}),
        ({"scope": "other", "namespace": None}, {"prefix": "service/other"}),
        ({"citus": {"group": 0, "database": "citus"}}, {"prefix": "service/shop/0"}),
        ({"postgresql": {"data_dir": '/a "${<\u00e9'}}, {"data_dir": '/a "${<\u00e9'}),
        ({"restapi": {"listen": "[::]:8010"}}, {"listen": "[::]:8010"}),
        ({"consul": {"host": "[::1]", "token": None}}, {"http_addr": "[::1]:8500", "token": None}),
        ({"consul": {"host": "agent:1", "port": 2}}, {"http_addr": "agent:2"}),
        ({"consul": {"url": "http://[::1]:3/", "port": 2}}, {"http_addr": "[::1]:3"}),
        (
            {"consul": {"scheme": "https", "cacert": "/ca", "cert": "/crt", "key": "/key"}},
            {"http_addr": "https://127.0.0.1:8500", "ca_file": "/ca"}
            | {"cert_file": "/crt", "key_file": "/key"},
        ),
        (
            {"consul": {"url": "https://agent", "cert": "/both"}},
            {"http_addr": "https://agent:8500", "cert_file": "/both", "key_file": "/both"},
        ),
        (
            {"consul": {"scheme": "https", "verify": False}},
            {"http_addr": "https://127.0.0.1:8500", "tls_skip_verify": True},
        ),
    ],
)
def test_the_file_follows_the_local_settings(shop, local, expected):
    expected = {key: value for key, value in (fence(shop) | expected).items() if value}
    assert "`systemctl restart proconsul-fence@shop`" in action(with_local(shop, local))
    assert fence(shop) == expected
    if "cert_file" not in expected and "agent" not in expected["http_addr"]:
        run_program([BINARY, "fence", "-check", shop.path / "hosts/s1/fence-shop.conf"], check=True)


@pytest.mark.parametrize(
    "local, message",
    [
        ({"postgresql": {"data_dir": "data"}}, "an absolute path"),
        ({"postgresql": {"pre_promote": ["a"]}}, "a quoted command"),
        ({"postgresql": {"pre_promote": HOOK}}, "without its hook"),
        ({"restapi": {"listen": "localhost"}}, "restapi.listen"),
        ({"consul": {"dc": "dc2"}}, "consul.dc"),
    ],
)
def test_settings_that_the_fence_cannot_follow_change_nothing(shop, local, message):
    shop.write("local/patroni/shop.hcl", json.dumps(local))
    assert message in shop.refuse("generate")


@pytest.mark.parametrize("dynamic", [False, True])
def test_an_own_command_runs_before_the_hook_with_its_words(shop, tmp_path, dynamic):
    for name, status in ("own", "$STATUS"), ("proconsul", "0"):
        (tmp_path / name).write_text('#!/bin/sh\nprintf "%%s\\n" "$@"\nexit %s\n' % status)
        (tmp_path / name).chmod(0o755)
    local = {"postgresql": {"pre_promote": "own 'a  b' $HOME ; #c"}}
    with_local(shop, {"bootstrap": {"dcs": local}} if dynamic else local)
    # Patroni splits the command in this way, and uses no shell.
    words = shlex.split(config(shop)["postgresql"]["pre_promote"])
    for status, rest in (0, HOOK.split()[1:]), (3, []):
        env = {"PATH": "%s:/bin" % tmp_path, "STATUS": str(status)}
        done = subprocess.run(words, env=env, capture_output=True, text=True, check=False)
        assert done.returncode == status
        assert done.stdout.splitlines() == ["a  b", "$HOME", ";", "#c", *rest]


def test_the_hook_has_the_long_delay_of_the_local_timeouts(shop):
    with_local(shop, {"ttl": 60, "loop_wait": 5})
    assert config(shop)["postgresql"]["pre_promote"] == HOOK.replace("37", "55")


@pytest.mark.parametrize(
    "mode, note", [("synchronous_mode", "waits for the whole ttl"), ("failsafe_mode", "stays off")]
)
def test_a_delay_that_cannot_apply_is_named_and_left_out(shop, mode, note):
    assert note in with_local(shop, {mode: False})
    assert delay(shop) is None and config(shop)["postgresql"]["pre_promote"] == HOOK
    shop.edit("early_failover = 19", "early_failover = 0")
    assert (note in shop.run("generate")) == (mode == "failsafe_mode")


def test_a_delay_that_is_no_shorter_than_the_long_one_is_named_and_left_out(shop):
    shop.edit("early_failover = 19", "early_failover = 37")
    assert "not below ttl minus loop_wait" in shop.run("generate") and delay(shop) is None


@pytest.mark.parametrize(
    "before, after, printed", [(15, 19, "19"), (0, 19, "19"), (19, 0, "0"), (15, 15, None)]
)
def test_a_delay_that_changes_before_the_first_run_after_1_3_is_printed(
    shop, before, after, printed
):
    """A directory of 1.3.0 has no record of the dynamic configuration."""
    shop.edit("early_failover = 19", "early_failover = %d" % before)
    shop.run("generate")
    checksums = json.loads(shop.read("checksums.json"))
    del checksums["dynamic-shop.json"]
    shop.write("checksums.json", json.dumps(checksums))
    (shop.path / "dynamic-shop.json").unlink()

    shop.edit("early_failover = %d" % before, "early_failover = %d" % after)
    found = re.search(r"proconsul(?:[.]early_failover)?=(\w+)", shop.run("generate"))
    assert (found and found[1]) == printed


def test_a_postgresql_that_ignores_standby_signal_is_refused(shop):
    shop.edit("fence = true", "fence = true\n  pg_version = 11")
    assert "PostgreSQL 12 or later" in shop.refuse("generate")


@pytest.mark.parametrize("value, seconds", [("", 19), ("=6", 6), ("=0", 0), ("=false", 0)])
def test_the_option_sets_the_delay(tmp_path, value, seconds):
    directory = Directory(tmp_path)
    directory.run(SHOP + " -early-failover" + value)
    assert delay(directory) == seconds and fence(directory)


@pytest.mark.parametrize(
    "options, message",
    [
        ("x -early-failover=2", "between 3 and 600, or 0"),
        ("x -early-failover=6s", "decimal number"),
        ("x -early-failover=6 -existing", "only to a new cluster"),
        ("shop -early-failover=6", "has another early_failover"),
    ],
)
def test_a_bad_delay_changes_nothing(shop, options, message):
    assert message in shop.refuse("add -database a=10.0.0.9 -scope " + options)


@pytest.mark.parametrize("secret, setting", [("tokens", "token"), ("fence-key shop", "key")])
def test_a_rotation_needs_a_reload_of_the_fence(shop, secret, setting):
    shop.run("add -replace s1 -database s1 -scope second -port 5433")
    before, other = fence(shop), fence(shop, scope="second")
    assert "`systemctl reload proconsul-fence@shop`" in action(shop.run("rotate " + secret))
    assert [key for key, value in fence(shop).items() if value != before[key]] == [setting]
    assert fence(shop)["token"] == config(shop)["consul"]["token"]
    assert fence(shop)["key"] == fence(shop, "db")["key"]
    assert fence(shop, scope="second")["key"] == other["key"]
    shop.run("rotate fence-key")
    assert fence(shop, scope="second")["key"] != other["key"]


def test_a_bad_key_or_cluster_is_refused(shop):
    assert "no cluster" in shop.refuse("rotate fence-key absent")
    shop.edit(fence(shop)["key"], "c2hvcnQ=", "secrets.json")
    assert "no valid key for shop" in shop.refuse("generate")


def test_an_existing_cluster_opts_in_and_keeps_its_timing(shop):
    shop.edit("  fence = true\n", "")
    output = shop.run("generate")
    assert "disable --now proconsul-fence@shop" in action(output)
    assert "shop has early_failover, which needs the fence" in output
    shop.edit("  early_failover = 19\n", "")
    output = shop.run("generate")
    assert "shop lacks fence = true" in output and "needs the fence" not in output
    assert not re.search("fence|pre_promote", str(tree(shop.path / "hosts")))

    shop.edit("configure_patroni = true", "configure_patroni = true\n  fence = true")
    output = shop.run("generate")
    assert "enable --now proconsul-fence@shop" in action(output) and not printed_commands(output)
    assert config(shop)["postgresql"]["pre_promote"] == HOOK and delay(shop) is None
