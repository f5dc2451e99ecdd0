"""Tests the complete configuration of Patroni that `proconsul site` generates. No test here starts
an agent. test_new_cluster.py runs the files."""
import json
import os
import random
import re

import pytest
import yaml

from harness import blocks, run_program
from harness.topics.site_files import SERVERS, Directory, site, tree

SHOP = f"create -server {SERVERS} -database s1,db=fd00::11 -scope shop -app app=10.1.0.21"
DESCRIPTION = "description.hcl"
# These mean something to YAML, to a format string or to a parser of Unicode.
CHUNKS = [
    *"\"'\\#:-?,[]{}&*!|>%@`~ =/",
    *("<<", ": ", " #", "---", "%s", "\\n", "\\u0041", "no", "on", "null", "1e3", "0x1f", "12:30"),
    *("\u00e9", "\x7f", "\x85", "\xa0", "\u2028", "\ufeff", "\uffff", "\U0001f418"),
]


def config(directory, host="s1", scope="shop"):
    text = directory.read(f"hosts/{host}/config-{scope}.yml")
    assert text.isascii()
    return yaml.safe_load(text)


def passwords(directory):
    return json.loads(directory.read("secrets.json")).get("passwords")


def set_passwords(directory, given):
    secrets = json.loads(directory.read("secrets.json"))
    directory.write("secrets.json", json.dumps(secrets | {"passwords": given}))


@pytest.fixture(name="shop")
def create_shop(tmp_path):
    directory = Directory(tmp_path)
    directory.run(SHOP)
    return directory


def test_a_new_cluster_has_the_recommended_settings(shop):
    recommended = yaml.safe_load(shop.read("recommended-dcs.yml"))
    recommended["postgresql"]["use_pg_rewind"] = True
    part = yaml.safe_load(shop.read("hosts/db/patroni-shop.yml"))
    whole = config(shop, "db")
    parameters = whole["bootstrap"]["dcs"]["postgresql"].pop("parameters")
    assert parameters.items() > recommended["postgresql"].pop("parameters").items()
    assert parameters["wal_keep_size"] == parameters["max_slot_wal_keep_size"] == "2048MB"
    probes = parameters["tcp_keepalives_interval"] * parameters["tcp_keepalives_count"]
    assert parameters["tcp_keepalives_idle"] + probes == 120
    for key in "pg_hba", "use_unix_socket", "use_unix_socket_repl":
        assert whole["bootstrap"]["dcs"]["postgresql"].pop(key)
    recommended |= {"synchronous_mode": True, "proconsul": {"early_failover": 19}}
    assert whole["bootstrap"]["dcs"] == recommended
    assert {"locale": "C.UTF-8"} in whole["bootstrap"]["initdb"]
    assert whole["restapi"].items() > part.pop("restapi").items() and whole.items() > part.items()
    assert whole["restapi"]["connect_address"] == "[fd00::11]:8008"


def test_the_options_reach_the_file_and_later_hosts_follow(shop):
    options = "-scope new -pg-version 17 -pg-data-dir /srv/new -early-failover=15 -port 5433"
    shop.run("add -replace s1 -database s1 -replica-port 5433 " + options)
    shop.run("add -database later=10.0.0.9 -scope new")
    for host in ("s1", "later"):
        settings = config(shop, host, "new")
        assert settings["bootstrap"]["dcs"]["proconsul"] == {"early_failover": 15}
        assert settings["restapi"]["listen"] == "0.0.0.0:8009"
        assert settings["postgresql"]["bin_dir"] == "/usr/lib/postgresql/17/bin"
        assert settings["postgresql"]["data_dir"] == "/srv/new"
        assert settings["postgresql"]["pgpass"] != config(shop)["postgresql"].get("pgpass")
    assert "127.0.0.1:8009/replica" in shop.read("hosts/s1/replica-ports.hcl")


def test_an_existing_cluster_gets_no_password_and_no_new_file(tmp_path):
    directory = Directory(tmp_path)
    directory.run(SHOP + " -existing")
    for command in ("add -database later=10.0.0.9 -scope shop", "rotate tokens", "generate"):
        directory.run(command)
    assert not re.search(r"config-|password|configure_patroni", str(tree(directory.path)))


@pytest.mark.parametrize(
    "options, notes",
    [("", ["runs", "pg_version"]), ("-pg-version 15", ["runs"]), ("-existing", [])],
)
def test_the_command_says_what_it_assumes_about_a_cluster(shop, options, notes):
    output = shop.run("add -database other=10.0.0.9 -scope other " + options)
    assert re.findall(r"(?m)^==> other .*?(runs|pg_version)", output) == notes


def test_rewind_follows_a_local_password_of_the_superuser(shop):
    text = 'postgresql { authentication { superuser { password = "own" } } }'
    shop.write("local/patroni/shop.hcl", text)
    shop.run("generate")
    logins = config(shop)["postgresql"]["authentication"]
    assert logins["rewind"] == logins["superuser"] and logins["rewind"]["password"] == "own"


def test_a_host_without_its_file_is_named(shop):
    output = shop.run("add -database bare -scope shop")
    assert re.search("bare gets no config-shop.yml .* address", output)
    output = shop.run("add -replace s1 -database s1 -scope second")
    assert re.search("s1 gets no config-second.yml .* port", output)
    output = shop.run("add -database c=10.0.0.8,w=10.0.0.9 -coordinator c -scope citus")
    assert re.search("w gets no config-citus.yml .*local/patroni/citus/w.hcl .* group", output)
    assert {path.name for path in shop.path.glob("hosts/*/config-*")} == {"config-shop.yml"}
    shop.write("local/patroni/citus/w.hcl", 'citus { group = 1, database = "citus" }')
    shop.run("generate")
    assert config(shop, "w", "citus")["citus"]["group"] == 1


@pytest.mark.parametrize(
    "options, message",
    [
        ("-app a -existing", "Give its -scope"),
        ("-database a -scope x,y -rest-port 8010", "exactly one -scope"),
        ("-database a -scope x -existing -early-failover", "only to a new cluster"),
        ("-database a -scope x -existing -pg-version 17", "have no effect"),
        ("-database a -scope shop -pg-version 17", "has another pg_version"),
        ("-database a -scope shop -pg-data-dir /srv", "has another pg_data_dir"),
        ("-database a -scope x -pg-version 13", "between 14 and 99"),
        ("-database a -scope x -port 0x1538", "needs a decimal number"),
        ("-database a -scope x -port 8500", "Proconsul uses"),
        ("-database a -scope x -existing -rest-port 8301", "Proconsul uses"),
        ("-database a -scope x -rest-port 443", "only root"),
        ("-database a -app a -scope x -port 6432", "PgBouncer uses"),
        ("-database a -scope x -network 10.0.5.7/24", "Invalid network"),
        ("-database a -scope x -network all", "Invalid network"),
        ("-database a -scope x -existing -network 10.0.5.0/24", "have no effect"),
        ("-database a -scope x -pg-data-dir=", "absolute path"),
        ("-database a -scope x -rest-port 65536", "between 1 and 65535"),
        ("-database a -scope x -rest-port 5432", "must differ"),
        ("-replace s1 -database s1 -scope x -rest-port 8008", "another rest_port"),
        ("-replace s1 -database s1 -scope x -port 8008", "another rest_port"),
        ("-replace s1 -database s1 -scope x -pg-data-dir /var/lib/postgresql/shop", "another pg_d"),
    ],
)
def test_bad_options_change_nothing(shop, options, message):
    assert message in shop.refuse("add " + options)


@pytest.mark.parametrize("seed", range(3))
def test_passwords_survive_every_command_and_reach_only_their_hosts(shop, seed):
    rng, known = random.Random(seed), passwords(shop)
    members = {"shop": {"s1", "db"}}
    for number in range(20, 28):
        scope, host = rng.choice(["shop", "billing", "mail"]), f"h{number}"
        members.setdefault(scope, set()).add(host)
        shop.run(f"add -database {host}=10.0.0.{number} -scope {scope}")
        shop.run(rng.choice(["generate", "rotate tokens", "rotate gossip-key", "add -replace s1"]))
        assert passwords(shop).items() >= known.items()
        known = passwords(shop)
    of_patroni = {key: value for key, value in known.items() if key.count("/") == 1}
    assert len(set(of_patroni.values())) == 3 * len(members)
    files = tree(shop.path / "hosts")
    for key, password in of_patroni.items():
        holders = {name.split("/")[0] for name, text in files.items() if password in (text or "")}
        assert holders == members[key.split("/")[0]]

    for old, new in ("true", "false"), ("false", "true"):
        shop.edit("configure_patroni = " + old, "configure_patroni = " + new)
        shop.run("generate")
    assert passwords(shop) == known


@pytest.mark.parametrize(
    "key, value",
    [("superuser", ""), ("superuser", 7), ("superuser", "a$$b")]
    + [("replication", "a\nb"), ("restapi", "\u00e9")],
)
def test_a_password_that_patroni_cannot_use_is_refused(shop, key, value):
    set_passwords(shop, passwords(shop) | {"shop/" + key: value})
    assert 'cannot use the password "shop/%s"' % key in shop.refuse("generate")


def test_a_lost_password_is_not_replaced(shop):
    set_passwords(shop, {})
    assert "has lost the password" in shop.refuse("generate")


@pytest.mark.parametrize("seed", range(8))
def test_odd_text_stays_text(tmp_path, seed):
    rng, directory = random.Random(seed), Directory(tmp_path)

    def odd(chunks=tuple(CHUNKS)):
        return "".join(rng.choices(chunks, k=rng.choice([1, 1, 12])))

    def nested(depth):
        if depth == 0:
            return rng.choice([odd([*CHUNKS, "\n", "\t", "\r"]), 7, 0.25, True, [], {}])
        items = [nested(depth - 1) for _ in range(4)]
        return rng.choice([items, {odd(): item for item in items}])

    scope, host = rng.sample(["no", "on", "null", "1e3", "0x1f", "1.5", "2001-01-01", "007"], 2)
    data_dir = "/%sx" % odd([chunk for chunk in CHUNKS if not set(chunk) & set('"\\')])
    words = f"create -server {host}=10.0.0.1 -database {host} -scope {scope} -namespace {host}"
    assert site(tmp_path, *words.split(), "-pg-data-dir", data_dir).returncode == 0
    secret = odd([chunk for chunk in CHUNKS if chunk.isascii() and chunk.isprintable()])
    own = {odd(): nested(2) for _ in range(5)}
    set_passwords(directory, passwords(directory) | {scope + "/superuser": secret})
    directory.write(f"local/patroni/{scope}.hcl", json.dumps({"tags": own}))
    directory.run("generate")
    settings = config(directory, host, scope)
    assert (settings["scope"], settings["name"], settings["namespace"]) == (scope, host, host)
    assert settings["postgresql"]["data_dir"] == data_dir
    assert settings["postgresql"]["authentication"]["superuser"]["password"] == secret
    assert settings["tags"] == own


def test_local_settings_are_merged(shop):
    expected = config(shop)
    text = blocks("reference/site.md")["patroni.hcl"]
    text += "tags { nosync = true }\nbootstrap { dcs { ttl = 60 } }\n"
    shop.write("local/patroni/shop.hcl", "\ufeff" + text.replace("\n", "\r\n"))
    shop.write("local/patroni/shop/s1.hcl", 'postgresql { parameters { shared_buffers = "2GB" } }')
    assert "db: install these files; update Patroni's settings" in shop.run("generate")
    expected["tags"] = {"noloadbalance": True, "nosync": True}
    expected["bootstrap"]["dcs"]["ttl"] = 60
    expected["postgresql"]["pre_promote"] = expected["postgresql"]["pre_promote"].replace(
        "37", "57"
    )
    expected["postgresql"]["parameters"]["shared_buffers"] = "2GB"
    rules = expected["bootstrap"]["dcs"]["postgresql"]["pg_hba"]
    rules.insert(0, "host all all 10.0.5.7/32 reject")
    assert config(shop) == expected
    assert config(shop, "db")["postgresql"]["parameters"]["shared_buffers"] == "1GB"

    unread = ["local/patroni/shop/app.hcl", "local/patroni/shop.yml"]
    for name in unread:
        shop.write(name, "")
    warnings = site(shop.path.parent, "generate").stderr
    assert re.findall(r"site/(\S+) applies to no host", warnings) == unread


@pytest.mark.parametrize(
    "text, message",
    [
        ("tags:\n  nosync: true\n", "shop.hcl:1:"),
        ("postgresql = 1", "must be a block"),
        ('postgresql { pg_hba = "host all all all reject" }', "list of quoted rules"),
        ("postgresql { parameters = [] }", "postgresql.parameters must be a block"),
        ('bootstrap { initdb = "data-checksums" }', "bootstrap.initdb must be"),
        ('postgresql { authentication { replication { username = "a\\nb" } } }', "line break"),
        ('bootstrap "dcs" "postgresql" { pg_hba = ["ldap ldapbindpasswd=x"] }', "with a secret"),
    ],
)
def test_flawed_local_settings_change_nothing(shop, text, message):
    shop.write("local/patroni/shop.hcl", text)
    assert message in shop.refuse("generate")


def test_numbers_are_decimal(shop):
    shop.run("add -database a=10.0.0.9 -scope x -port 05433 -rest-port 08009 -pg-version 017")
    assert re.search(r"(?s)port = 5433.*rest_port = 8009.*pg_version = 17", shop.read(DESCRIPTION))
    shop.edit("port = 5433", "port = 05433")
    assert "without a leading zero" in shop.refuse("generate")


def test_members_of_two_datacenters_have_different_names(tmp_path):
    names = []
    for datacenter, host in ("dc1", "db"), ("dc1", "db-dc2"), ("dc2", "db"), ("dc3", "db"):
        (tmp_path / str(len(names))).mkdir()
        directory = Directory(tmp_path / str(len(names)))
        options = f"-datacenter {datacenter} -server {host}=10.0.0.1 -database {host}"
        directory.run("create -scope shop " + options)
        names.append(config(directory, host)["name"])
    assert names == ["db", "db-dc2", "db_dc2", "db_dc3"]
    assert "member_suffix" in directory.refuse("add -scope shop -database " + "d" * 60)


def test_git_takes_only_the_description(shop):
    shop.write("local/all.hcl", 'acl { tokens { dns = "a secret" } }')
    shop.run("rotate tokens")
    options = {"cwd": shop.path.parent, "env": {"PATH": os.environ["PATH"]}, "check": True}
    for words in "init -q", "add site", "ls-files":
        staged = run_program(["git", *words.split()], **options).stdout.split()
    assert staged == ["site/.gitignore", "site/" + DESCRIPTION]
    shop.write(".gitignore", "")
    shop.run("generate")
    assert shop.read(".gitignore") == ""
