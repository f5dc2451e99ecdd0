"""Tests what becomes of Patroni's local settings, of pg_hba and of an existing cluster's choices.
No test here starts an agent. test_cluster_changes.py runs the files and the printed commands."""
import functools
import json
import random
import re

import pytest
import yaml

from harness import run_program
from harness.topics.site_files import SERVERS, Directory, printed_commands, site

LOCAL, HOST = "local/patroni/shop.hcl", "local/patroni/shop/s1.hcl"
REJECT, ADMIT = "host all all 10.0.0.66/32 reject", "host all all 10.0.5.0/24 scram-sha-256"
RULE = 'postgresql { pg_hba = ["%s"] }\n'
DCS = ("bootstrap", "dcs")
# Where an operator writes a setting, and whether Patroni takes it only from the dynamic ones.
SCALARS = {
    ("postgresql", "parameters", "work_mem"): False,
    ("postgresql", "parameters", "pg_stat_statements.max"): False,
    ("postgresql", "callbacks", "on_start"): False,
    ("tags", "failover_priority"): False,
    ("log", "loggers", "urllib3"): False,
    (*DCS, "slots", "archive", "type"): False,
    (*DCS, "slots", "backup", "type"): False,
    ("slots", "reports", "type"): True,
    ("postgresql", "parameters", "max_connections"): True,
    ("postgresql", "parameters", "wal_keep_size"): True,
    ("postgresql", "use_slots"): True,
    ("synchronous_mode_strict",): True,
    ("ttl",): True,
}
LISTS = [("postgresql", "pg_ident"), ("bootstrap", "initdb"), (*DCS, "ignore_slots")]


def config(directory, host="s1"):
    return yaml.safe_load(directory.read(f"hosts/{host}/config-shop.yml"))


def dig(settings, path):
    return functools.reduce(lambda section, key: (section or {}).get(key), path, settings)


def rules(directory, host="s1"):
    return dig(config(directory, host), (*DCS, "postgresql", "pg_hba"))


def generate(directory):
    done = site(directory.path.parent, "generate")
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def forget_choices(directory):
    """Leaves the description as that of a cluster from before these attributes."""
    text = directory.read("description.hcl")
    keys = "pg_hba|admit|member_suffix|retained_wal_mb"
    directory.write("description.hcl", re.sub(r"(?m)^ *(%s) = .*\n" % keys, "", text))


@pytest.fixture(name="shop")
def create_shop(tmp_path):
    directory = Directory(tmp_path)
    options = "-database s1,db=fd00::11 -scope shop -app app=10.1.0.21 -network 10.2.0.0/16"
    directory.run(f"create -datacenter dc2 -server {SERVERS} {options}")
    return directory


def as_hcl(rng, path, value):
    """Writes one setting as nested blocks, with labels, or as assigned objects."""
    text = "%s = %s" % (json.dumps(path[-1]), json.dumps(value).replace('":', '" ='))
    for key in reversed(path[:-1]):
        forms = ['"%s" { %s }', '"%s" = { %s }'] + ['"%s" %s'] * bool(re.match(r"[^=]*{", text))
        text = rng.choice(forms) % (key, text)
    return text + "\n"


@pytest.mark.parametrize("seed", range(8))
def test_every_setting_arrives_and_removes_no_other(shop, seed):
    shop.edit("fence = true", "fence = false")  # Its hook depends on the ttl.
    shop.run("generate")
    rng, expected = random.Random(seed), config(shop)
    texts, twice = {LOCAL: "", HOST: ""}, set()
    for file, text in texts.items():
        seen = set()
        for number in range(15):
            path = rng.choice([*SCALARS, *LISTS])
            if file == HOST and (SCALARS.get(path) or path[:2] == DCS):
                continue
            section, value = expected, "%s %d" % (file, number)
            for key in (DCS if SCALARS.get(path) else ()) + path[:-1]:
                section = section.setdefault(key, {})
            if path in LISTS:
                value = [value if path[-1] == "pg_ident" else {"name": value}]
                section.setdefault(path[-1], []).extend(value)
            else:
                value = 200 + number if path[-1] == "max_connections" else value
                section[path[-1]] = value
                twice |= {".".join(path)} if path in seen else set()
                seen.add(path)
            text += as_hcl(rng, path, value)
        shop.write(file, text)
    warnings = re.findall(r"(?m)^Warning: \S+ (\S+) (.*)", generate(shop))
    assert config(shop) == expected
    assert {path for path, _ in warnings} == twice
    assert all("set twice" in remark for _, remark in warnings)


@pytest.mark.parametrize(
    "file, text, message",
    [
        (LOCAL, 'postgres { parameters { work_mem = "7MB" } }', "postgres is unknown"),
        (LOCAL, "postgresql { parameters { port = 5433 } }", "parameters.port has no effect"),
        (HOST, 'postgresql { parameters { WAL_level = "logical" } }', "WAL_level has no effect"),
        (LOCAL, "postgresql { parameters { Port = 5433 } }", "parameters.port has no effect"),
        (LOCAL, 'postgresql { parameters { max_connections = "lots" } }', "is not a number"),
        (LOCAL, 'name = "db"', "gives all members the same name"),
        (HOST, 'postgresql { listen = "0.0.0.0:5999" }', "listens on another port"),
        (LOCAL, 'ttl = "40s"', "may reject or misread ttl"),
        (HOST, 'postgresql { paramters { work_mem = "7MB" } }', "postgresql.paramters is unknown"),
        (LOCAL, 'bootstrap { pg_hba = ["%s"] }' % REJECT, "bootstrap.pg_hba has no effect"),
        (HOST, "bootstrap { dcs { ttl = 60 } }", "bootstrap.dcs counts only"),
        (LOCAL, "postgresql { use_unix_socket_repl = false }", "other local users"),
        (LOCAL, 'postgresql "parameters" { unix_socket_directories = "/tmp" }', "other local"),
    ],
)
def test_a_setting_that_would_mislead_is_named(shop, file, text, message):
    shop.write(file, text)
    assert message in generate(shop)


def test_blocks_become_what_patroni_needs(shop):
    text = 'bootstrap { initdb { locale = "en_US.UTF-8", auth = "peer" } }\n'
    shop.write(LOCAL, text + 'ignore_slots { name = "a" }\nignore_slots { name = "b" }\n')
    generate(shop)
    bootstrap = config(shop)["bootstrap"]
    assert bootstrap["initdb"][0] == "data-checksums"
    assert bootstrap["initdb"][-2:] == [{"locale": "en_US.UTF-8"}, {"auth": "peer"}]
    assert bootstrap["dcs"]["ignore_slots"] == [{"name": "a"}, {"name": "b"}]


def test_all_members_admit_the_same_named_hosts(shop):
    logins = 'superuser { username = "admin" }, replication { username = "a copier" }'
    shop.write(LOCAL, RULE % REJECT + RULE % ADMIT + "postgresql authentication { %s }" % logins)
    generate(shop)
    assert rules(shop) == rules(shop, "db") and "pg_hba" not in config(shop)["postgresql"]
    members = ["127.0.0.1/32", "::1/128", "10.0.0.1/32", "fd00::11/128"]
    assert rules(shop) == [
        REJECT,
        ADMIT,
        "local all admin scram-sha-256",
        "local all all peer",
        'local replication "a copier" scram-sha-256',
        *(
            "hostssl %s %s scram-sha-256" % (subject, source)
            for source in [*members, "10.1.0.21/32", "10.2.0.0/16"]
            for subject in ["all all", 'replication "a copier"'][: 1 + (source in members)]
        ),
    ]
    assert re.search("==> bare has no address, so the pg_hba of shop", shop.run("add -app bare"))
    shop.write(HOST, RULE % ADMIT)
    assert "all members share pg_hba" in shop.refuse("generate")


@pytest.mark.parametrize(
    "rule, message",
    [
        ("host all all 10.0.5.0/24 # reject", "an address and a method"),
        ("local all peer", "a user and a method"),
        ("host all all 10.0.5.7 reject", "length of a prefix"),
        ("HOST all all all reject", "begin with a type"),
        ("host all all 10.0.5.7 255.255.255.255 reject", None),
        ("host a, b all db.example.com reject", None),
        ("include_dir rules", None),
        ("# a comment", None),
    ],
)
def test_a_rule_with_which_postgresql_would_not_start_is_refused(shop, rule, message):
    shop.write(LOCAL, RULE % ADMIT + RULE % rule)
    if message:
        assert re.search("rule 2 of .*" + message, shop.refuse("generate"))
    else:
        generate(shop)
        assert rules(shop)[1] == rule


def test_a_peer_rule_does_not_lock_out_patroni(shop):
    own = ["local all all peer", "local  replication\tall peer # from Debian"]
    logins = {"superuser": {"username": "admin"}}
    shop.write(LOCAL, json.dumps({"postgresql": {"pg_hba": own, "authentication": logins}}))
    generate(shop)
    assert [rule for rule in rules(shop) if rule.startswith("local")] == [
        "local all admin scram-sha-256",
        own[0],
        "local replication replicator scram-sha-256",
        own[1],
    ]


def test_a_rule_with_a_secret_stays_in_the_files(shop):
    rule = "host all all 10.0.5.0/24 ldap ldapbinddn=x ldapbindpasswd=hunter2"
    shop.write(LOCAL, RULE % rule)
    output = generate(shop)
    assert 'shop now has pg_hba = "files"' in output and "hunter2" not in output
    assert config(shop)["postgresql"]["pg_hba"][0] == rule and rules(shop) is None
    shop.write(LOCAL, "")
    generate(shop)
    assert rules(shop) is None


def test_an_existing_cluster_keeps_its_behavior_and_is_told(shop):
    assert not re.search("lacks|misread", generate(shop))
    forget_choices(shop)
    shop.write(LOCAL, RULE % REJECT)
    shop.write(HOST, RULE % ADMIT)
    (shop.path / "checksums.json").unlink()  # A backup need not have it.
    for command in "rotate tokens -overwrite", "add -database new=10.0.0.9 -scope shop":
        shop.run(command)
    lacking = re.findall(r"shop lacks (\w+) = .*\n +Follow docs/\S+#", generate(shop))
    assert lacking == ["pg_hba", "admit", "member_suffix", "retained_wal_mb"]
    settings = config(shop)
    assert settings["name"] == "s1" and "wal_keep_size" not in str(settings)
    assert settings["postgresql"]["pg_hba"][:2] == [REJECT, ADMIT] and rules(shop) is None
    assert "hostssl all all samenet scram-sha-256" in settings["postgresql"]["pg_hba"]

    shop.edit('cluster "shop" {', 'cluster "shop" {\nadmit = "subnets"\nmember_suffix = ""')
    assert re.findall(r"shop lacks (\w+)", generate(shop)) == ["pg_hba", "retained_wal_mb"]
    shop.edit('"subnets"', '"subnet"')
    assert 'admit must be "subnets" or "named"' in shop.refuse("generate")


@pytest.mark.parametrize("seed", range(3))
def test_the_printed_change_of_the_rules_keeps_the_operators_own(shop, seed):
    rng, running = random.Random(seed), [REJECT, *rules(shop), "host all all all reject"]
    pool = ["host all it's%d all scram-sha-256" % number for number in range(5)]
    for number in range(3):
        shop.write(LOCAL, "".join(RULE % rule for rule in rng.sample(pool, rng.randint(0, 5))))
        (command,) = printed_commands(shop.run(f"add -app a{number}=10.3.0.{number}"))
        for _ in range(2):
            given = json.dumps({"postgresql": {"pg_hba": running}})
            program = "/usr/bin/" + command.split(" | ")[1]
            output = run_program(["sh", "-c", program], input=given, check=True).stdout
            running = yaml.safe_load(output)["postgresql"]["pg_hba"]
        assert [rule for rule in running if "reject" not in rule] == rules(shop)
        assert running.index(REJECT) < running.index("local all all peer")
        assert running[-1] == "host all all all reject"
    assert not printed_commands(shop.run("generate"))
