"""Tests the sizes of the pools, the roles' secrets and the check of local/pgbouncer.ini."""
import contextlib
import json
import os
import pathlib
import re
import tempfile

import psycopg2
import pytest
import yaml

from harness import Process, wait_for
from harness.host import run_as_owner
from harness.patroni import free_port
from harness.topics.site_files import Directory, site

LOCAL = "local/pgbouncer.ini"


@pytest.fixture(name="shop")
def create_site(tmp_path):
    directory = Directory(tmp_path)
    directory.run("create -server db=10.0.0.1 -database db -scope shop -app app=10.0.1.1")
    return directory


def max_connections(directory, host, scope):
    config = yaml.safe_load(directory.read("hosts/%s/config-%s.yml" % (host, scope)))
    return config["bootstrap"]["dcs"]["postgresql"]["parameters"].get("max_connections")


def add_green(directory):
    directory.edit('cluster "shop" {', 'cluster "shop" {\nalias = "store"')
    green = """host "g" { address = "10.0.0.2" }
        cluster "green" {
          hosts = ["g"]
          port = 5432
          databases = ["shop"]
          alias = "store"
          configure_patroni = true
        }\n"""
    directory.write("description.hcl", directory.read("description.hcl") + green)
    directory.run("generate")


# --- connections ---


@pytest.mark.default
def test_a_new_cluster_has_room_for_its_pools_and_says_when_it_is_used_up(tmp_path, dice):
    directory, hosts, databases = Directory(tmp_path), dice.randint(1, 12), dice.randint(1, 3)
    apps = ",".join("app-%d" % number for number in range(hosts))
    names = ",".join("d%d" % number for number in range(databases))
    create = f"create -server db=10.0.0.1 -database db -scope shop -dbname {names} -app {apps}"
    assert "Raise it" not in directory.run(create)
    limit = max_connections(directory, "db", "shop")
    assert limit == 20 * hosts * databases + 100
    for added in range(1, 6):
        pooled = 20 * (hosts + added) * databases
        output = directory.run("add -app more-%d" % added)
        assert ("can open %d connections to shop" % pooled in output) == (pooled + 20 > limit)
    assert max_connections(directory, "db", "shop") == limit
    directory.edit("= %d" % limit, "= " + re.search(r"Raise it to (\d+)", output)[1])
    assert "Raise it" not in directory.run("generate")


@pytest.mark.default
def test_local_settings_count_and_an_existing_cluster_gets_no_limit(shop):
    shop.write(LOCAL, "default_pool_size = 90\nreserve_pool_size = 11\n")
    assert "can open 101 connections" in shop.run("generate")
    shop.edit("max_connections = 120", "max_connections = 24")
    assert "must be between 25 and" in shop.refuse("generate")
    shop.edit("max_connections = 24", "")
    assert "max_connections is only 100" in shop.run("generate")
    assert max_connections(shop, "db", "shop") is None
    local = {"bootstrap": {"dcs": {"postgresql": {"parameters": {"max_connections": 121}}}}}
    shop.write("local/patroni/shop.hcl", json.dumps(local))
    assert "Raise it" not in shop.run("generate")


# --- roles ---


@pytest.mark.default
def test_the_next_cluster_of_an_alias_suits_the_same_applications(shop):
    users = shop.read("hosts/app/pgbouncer-users.txt")
    add_green(shop)
    assert max_connections(shop, "g", "green") == max_connections(shop, "db", "shop")
    assert users.split('"')[3] in shop.read("roles/green/create.sql")
    assert "10.0.1.1/32" in shop.read("hosts/g/config-green.yml")
    shop.edit('uses = ["shop"]', 'uses = ["green"]')
    shop.run("generate")
    assert shop.read("hosts/app/pgbouncer-users.txt") == users


@pytest.mark.default
def test_an_existing_cluster_and_its_successor_keep_what_pgbouncer_depends_on(shop):
    shop.edit("generate_roles = true", "")
    assert "shop lacks generate_roles = true" in shop.run("generate")
    shop.edit('tls = "required"', 'tls = "offered"')
    add_green(shop)
    assert "hostssl" not in shop.read("hosts/g/config-green.yml")
    assert not [*shop.path.glob("roles/*/*"), *shop.path.glob("hosts/*/pgbouncer-users.txt")]


@pytest.mark.default
def test_no_role_has_a_name_or_a_database_of_postgresql(shop):
    names = '"shop", "postgres", "admin=postgres", "replicator", "public", "pg_x", "t=template1"'
    shop.edit('databases = ["shop"]', "databases = [%s]" % names)
    shop.run("generate")
    assert re.findall(r"CREATE ROLE (\S+)", shop.read("roles/shop/create.sql")) == ['"shop"']


@pytest.mark.default
def test_a_lost_password_is_not_replaced(shop):
    shop.edit("shop/role/shop", "lost", "secrets.json")
    assert 'The password "shop/role/shop"' in shop.refuse("generate")


# --- local/pgbouncer.ini ---


@pytest.mark.default
@pytest.mark.parametrize(
    "text, line, message",
    [
        ("default_pool_size = 30 ; for us", 1, "a line of its own"),
        ("\r\nadmin_users = ops # for us\r\n", 2, "a line of its own"),
        ("Pool_Mode = session", 1, "in lower case"),
        ("pool_size = 30", 1, 'no setting "pool_size"'),
        ("pool_mode = sessions", 1, "session or transaction or statement"),
        ("default_pool_size: 30", 1, "expected NAME = VALUE"),
        ("default_pool_size = 030", 1, "without a leading zero"),
        ("max_client_conn = 4294967297", 1, "a whole number"),
        ("server_lifetime = 5min", 1, "without a unit"),
        ("unix_socket_mode = 770", 1, "such as 0770"),
        ('auth_file = "/etc/users"', 1, "without quotes"),
        ("admin_users = ops\u00a0", 1, "a no-break space"),
        ("; ours\radmin_users = ops\r", 1, "LF or CRLF"),
        ("; Ours\n\n  [pgbouncer]\npool_mode = session", 3, "delete the line [pgbouncer]"),
        ("\ufeff[pgbouncer]\r\n", 1, "delete the line [pgbouncer]"),
        ("[Users]", 1, "[databases], [users] or [peers]"),
        ("[users]\ndefault_pool_size = 30", 2, "above the heading"),
        ("[databases]\nx = host=a password='hidden", 2, "KEY=VALUE"),
        ("[databases]\nx = host=a port=hidden", 2, "1 to 65535"),
        ("[databases]\npgbouncer = host=a", 2, "console"),
        ("client_tls_sslmode = require", None, "needs client_tls_key_file"),
        ("listen_addr =", None, "needs a unix_socket_dir"),
    ],
)
def test_a_fault_in_the_local_file_is_named(shop, text, line, message):
    shop.write(LOCAL, text)
    error = shop.refuse("generate")
    assert LOCAL + (":%d: " % line if line else ": ") in error
    assert message in error and "hidden" not in error


@pytest.mark.default
def test_what_only_some_versions_read_is_named(shop):
    text = "max_prepared_statements = 100\n%include /more.ini\n[users]\n'a b' = pool_size=5\n"
    shop.write(LOCAL, text)
    named = re.findall(r"has (.*) in .*Some versions", shop.run("generate"))
    assert named == ["max_prepared_statements", "a quoted name", "pool_size"]


# Each setting with the value that its author means, as SHOW CONFIG writes it.
SETTINGS = {
    "default_pool_size": "30",
    "max_client_conn": "500",
    "server_idle_timeout": "2.5",
    "server_lifetime": "90",
    "pool_mode": "statement",
    "stats_users": "a, b",
    "server_reset_query": "RESET ALL; CLOSE ALL",
    "syslog_ident": "pool#1",
}
SECTIONS = [
    "[databases] ; ours",
    "x = host=127.0.0.1 pool_size=5 connect_query='SET timezone = ''UTC'''",
    "y = host = 127.0.0.1 dbname='a b'",
    "[users]",
    "web = pool_mode=session max_user_connections=10",
]
HARMLESS = ["{k} = {v}", "{k}={v}", "\t {k}\t=\t{v} \t", "{k} = {v}\r", "; it's\n\n# x\n{k} = {v}"]
SLIPS = [
    *("{k} = {v}" + end for end in (" ; why", "\t# why", "\u00a0", "\u200b")),
    *("{k} = " + value for value in ('"{v}"', "'{v}'", "\u201c{v}\u201d")),
    *("{K} = {v}", "{k}s = {v}", "{k}: {v}", "{k} {v}", "// {k} = {v}", "{k}\u00a0= {v}"),
    *("; why\r{k} = {v}", "[pgbouncer]\n{k} = {v}", "[users]\n{k} = {v}", "[{k}]"),
]
NUMBER_SLIPS = ["{k} = " + value for value in ("0{v}", "{v}s", "{v},5", "", "{v};", "1 {v}")]


def random_file(dice, slips):
    """Returns the text of a file with that many slips, and the settings that it means."""
    meant, lines = dict(dice.sample(sorted(SETTINGS.items()), 4)), []
    for index, (key, value) in enumerate(meant.items()):
        forms = HARMLESS
        if index < slips:
            forms = SLIPS + NUMBER_SLIPS * value[0].isdigit()
        lines.append(dice.choice(forms).format(k=key, K=key.title(), v=value))
    dice.shuffle(lines)
    return "\n".join(lines + SECTIONS[: dice.randint(0, len(SECTIONS))]), meant


def read_with_pgbouncer(generated, text):
    """Returns the settings that PgBouncer has with a local file, or {} if it does not start."""
    port = free_port(["127.0.0.1"])
    own = "listen_port = %d\nauth_type = any\nadmin_users = ops\nserver_tls_ca_file =\n" % port
    with tempfile.TemporaryDirectory() as directory:
        path = pathlib.Path(directory, "pgbouncer.ini")
        path.write_bytes((generated + own + text).encode())
        command = [os.environ.get("PGBOUNCER", "pgbouncer"), path]
        with Process("pgbouncer", command, directory + "/log", **run_as_owner(directory)) as pool:
            pool.expect_exit(0, 1)
            wait_for("PgBouncer", lambda: not pool.alive() or "process up" in pool.log(), 60)
            if not pool.alive():
                return {}
            login = {"host": "127.0.0.1", "port": port, "user": "ops", "dbname": "pgbouncer"}
            with contextlib.closing(psycopg2.connect(**login)) as console:
                console.autocommit = True
                cursor = console.cursor()
                cursor.execute("SHOW CONFIG")
                return {row[0]: row[1] for row in cursor}


def test_a_file_is_accepted_exactly_if_pgbouncer_reads_what_it_means(shop, dice):
    generated = shop.read("hosts/app/pgbouncer.ini")
    for number in range(int(os.environ.get("ROUNDS", 30))):
        text, meant = random_file(dice, slips=number % 2)
        shop.write(LOCAL, text)
        done = site(shop.path.parent, "generate", "-dry-run")
        # A second heading makes PgBouncer forget the test's port, so it must not start with one.
        found = {} if "[pgbouncer]" in text else read_with_pgbouncer(generated, text)
        assert (done.returncode == 0) == (meant.items() <= found.items()), (text, done.stderr)


def test_every_setting_of_pgbouncer_is_accepted(shop):
    found = read_with_pgbouncer(shop.read("hosts/app/pgbouncer.ini"), "")
    del found["unix_socket_mode"]  # SHOW CONFIG writes it in decimal.
    assert len(found) > 80
    shop.write(LOCAL, "".join("%s = %s\n" % (key, value or "") for key, value in found.items()))
    shop.run("generate")
