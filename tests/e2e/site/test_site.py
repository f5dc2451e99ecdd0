"""Tests `proconsul site` and its tokens. test_live_guides.py runs a whole site with Patroni."""
import json
import pathlib
import re
import stat

import pytest
import yaml

from harness import PATIENT, Site, setting_up, wait_for
from harness.acl import known, settings
from harness.topics import site_files
from harness.topics.site_files import SERVERS, site, succeed, tree

pytestmark = pytest.mark.default


def test_each_host_gets_only_its_own_secrets(tmp_path):
    options = "-database s1,db1 -scope main -app app1=fd00::21"
    output = succeed(tmp_path, f"create -server {SERVERS} {options}")
    for path in tmp_path.rglob("*"):
        assert stat.S_IMODE(path.stat().st_mode) == (0o700 if path.is_dir() else 0o600), path
    hosts = tmp_path / "site" / "hosts"
    common = {"site.hcl", "host.hcl", "ca.pem", "database-ca.pem", "token-ids"}
    pooling = {"pgbouncer.ini", "pgbouncer-dns.conf", "dnsmasq.conf", "primary-names"}
    assert set(tree(hosts / "app1")) == common | pooling | {"pgbouncer-users.txt"}
    assert (hosts / "app1" / "primary-names").read_text() == "master.main.service.consul\n"
    assert set(tree(hosts / "db1")) == common | {"patroni-main.yml"}
    # The generated section must not replace the one of a file to which it is appended.
    generated = (hosts / "db1" / "patroni-main.yml").read_text()
    assert yaml.safe_load(generated)["restapi"] == {"thread_pool_size": 64}
    assert yaml.safe_load("restapi: {listen: own}\n" + generated)["restapi"] == {"listen": "own"}
    patroni = {"patroni-main.yml", "config-main.yml", "server-main.crt", "server-main.key"}
    patroni.add("fence-main.conf")
    assert set(tree(hosts / "s1")) == common | patroni | {"server.hcl", "ca-key.pem"}
    secrets = re.findall(
        r'(?:initial_management|site_key) = "(.*)"', (hosts / "s2" / "server.hcl").read_text()
    )
    assert len(secrets) == 2
    for text in [*tree(hosts / "db1").values(), output]:
        assert not any(secret in text for secret in [*secrets, "PRIVATE KEY"])
    assert "site/hosts/db1/patroni-main.yml" in output and "site:" not in output


@pytest.mark.parametrize(
    "arguments, message",
    [
        ("create -server " + SERVERS, "site already exists"),
        ("create -dir new -server s1=10.0.0.1,s2=10.0.0.2", "needs 3, 5 or 7 servers"),
        ("create -dir new -app a", "needs 3, 5 or 7 servers"),
        (
            "create -dir new -server s1=10.0.0.1 -data-dir relative",
            "-data-dir must be an absolute path",
        ),
        (
            'create -dir new -server s1=10.0.0.1 -config-dir /a"b',
            "-config-dir must be an absolute path",
        ),
        ("create -dir new -server s1=10.0.0.1 -datacenter d.c", "Invalid datacenter"),
        (
            "create -dir new -server s1=10.0.0.1 -app a -service "
            + ",".join(letter * 60 for letter in "abc"),
            "do not fit in a token",
        ),
        ("add", "Name at least one host"),
        ("add -dir missing -app a", "Cannot open missing"),
        ("add -app new,s1", "site/hosts/s1 already exists"),
        ("add -app ../a", "Invalid host name"),
        ("add -app a:b", "Invalid host name"),
        ("add -app a,", "Invalid host name"),
        ("add -app " + "a" * 64, "Invalid host name"),
        ("add -app a=0.0.0.0", "Invalid address"),
        ("add -app a=example.com", "Invalid address"),
        ("add -app a=10.0.0.7,b=10.0.0.7", "have the same address"),
        ("add -app a=10.0.0.7 -server a=10.0.0.8", "has two addresses"),
        ("add -server s4", "needs an address"),
        ("add -database db1", "together with -scope"),
        ("add -app a -scope main", "together with -scope"),
        ("add -database db1 -scope a/b", "Invalid scope"),
        ("add -server s4=10.0.0.4 -service web", "-service applies to"),
        ("add -app a=10.0.0.11", "db and a have the same address"),
        ("add -replace db=10.0.0.1", "s1 and db have the same address"),
        ("add -app a -service pg-main", "belongs to the Patroni cluster pg_main"),
        ("add -database a -scope pg-main", "belongs to the Patroni cluster pg_main"),
        ("add -database a -scope PG_main", "belongs to the Patroni cluster pg_main"),
        ("add -replace db -database db -scope pg.main", "belongs to the Patroni cluster pg_main"),
        ("add -app a -service pool", 'db already has the service "pool"'),
        ("add -database a -scope other -service pool", 'db already has the service "pool"'),
        ("add -database a -scope Pool,pg_main", "belongs to the Patroni cluster Pool"),
        ("add -app a -service consul", "belongs to the servers"),
        ("add -database a -scope Consul", "belongs to the servers"),
        ("add -replace s1,missing", "has no host"),
        ("add -database a -scope x -database b -scope y", "ambiguous"),
        ("add -database a -database b -scope x,y", "ambiguous"),
        ("add -database a -scope x,y -port 5433", "exactly one -scope"),
        ("add -database a -scope x -port 65536", "between 1 and 65535"),
        ("add -database a -scope pg_main -port 5433", "has another port"),
        ("add -replace db -database db -scope x -port 5432", "need different ports"),
        ("add -app a -uses x", "has no cluster"),
        ("add -database a -scope x -dbname *", "Invalid database name"),
        ("rotate tokens db missing", "has no host"),
        ("rotate", "Name what to rotate"),
        ("revoke -offline db", "no old tokens"),
        ("create", "site already exists"),
        ("add -replace s1 -app a,s2", "name it in -replace"),
        ("create -dir new -server s=10.0.0.1 -database s -scope a.b,a_b", "belongs to the Patroni"),
        ("create -dir new -server s=10.0.0.1 -database s -scope a -service a", "belongs to the"),
        ("create -dir new -server s=10.0.0.1 -namespace /", "Invalid namespace"),
        ("create -dir new -server s=10.0.0.1 -namespace a:b", "Invalid namespace"),
        ("create -dir new -server s=10.0.0.1 -namespace a//b", "Invalid namespace"),
    ],
)
def test_a_command_that_fails_changes_nothing(tmp_path, arguments, message):
    succeed(
        tmp_path, f"create -server {SERVERS} -database db=10.0.0.11 -scope pg_main -service pool"
    )
    succeed(tmp_path, "add -replace s3")
    before = tree(tmp_path)
    done = site(tmp_path, *arguments.split())
    assert (done.returncode, done.stdout) == (1, "") and message in done.stderr
    assert tree(tmp_path) == before


def test_only_hosts_of_one_cluster_or_of_none_share_a_service(tmp_path):
    succeed(tmp_path, f"create -server {SERVERS} -database s1 -scope main -service pool -app a")
    succeed(tmp_path, "add -database db -scope main -service pool")
    succeed(tmp_path, "add -app b -service web")
    succeed(tmp_path, "add -app c -service web")
    services = dict(re.findall(r"site:host:(\w+):(\w+):", str(tree(tmp_path))))
    assert services == {"s1": "pool", "db": "pool", "b": "web", "c": "web"}


@pytest.mark.parametrize("servers", [SERVERS, "s1=fd00::1"])
def test_a_host_keeps_its_roles_when_it_gets_new_tokens_and_another_cluster(tmp_path, servers):
    def unsigned(text):
        return re.sub("[0-9a-f-]{36}:[0-9a-f]{32}", "", text)

    succeed(
        tmp_path, f"create -server {servers} -database s1 -scope Main -service a,b -namespace pg"
    )
    old = tree(tmp_path / "site/hosts/s1")
    succeed(tmp_path, "add -replace s1 -database s1 -scope second")
    new = tree(tmp_path / "site/hosts/s1")
    assert tree(tmp_path / "site/replaced/s1") == old
    assert not set(old.pop("token-ids").split()) & set(new.pop("token-ids").split())
    assert set(new) == {*old, "patroni-second.yml"}
    for name, text in old.items():
        assert unsigned(new[name]) == unsigned(text)


@pytest.fixture(name="server", scope="module")
def start_site():
    cluster = Site(1, PATIENT)
    operator = (site_files.create(cluster) / "operator.token").read_text().strip()
    with cluster:
        with setting_up():
            wait_for("the site key", lambda: known(cluster.servers[0], operator))
        yield cluster.servers[0]


def add_database(server, name, scope, *more, directory="site"):
    """Returns the host's token, Patroni's token, and the accessor IDs of both."""
    site(
        server.site.dir, "add", "-dir", directory, "-database", name, "-scope", scope, *more
    ).check_returncode()
    files = tree(pathlib.Path(server.site.dir, directory, "hosts", name))
    return (
        re.search(r'agent += "(.*)"', files["host.hcl"])[1],
        yaml.safe_load(files["patroni-%s.yml" % scope])["consul"]["token"],
        files["token-ids"].split(),
    )


def test_a_hosts_tokens_change_only_its_node_and_its_cluster(server):
    host, patroni, _ = add_database(server, "db1", "pg_main", "-service", "pool,web")
    for node in ("db1", "db10"):
        server.call("PUT", "/v1/catalog/register", {"Node": node, "Address": "10.0.0.1"})
    tokens = {
        "host": host,
        "patroni": patroni,
        "anonymous": "",
        **{
            name: pathlib.Path(server.site.dir, "site", name + ".token").read_text().strip()
            for name in ("operator", "monitoring")
        },
    }

    def service(name):
        node = {"Node": "db1", "SkipNodeUpdate": True, "Address": "10.0.0.1"}
        return "PUT", "/v1/catalog/register", {**node, "Service": {"Service": name}}

    for request, expected in [
        (
            ("PUT", "/v1/catalog/register", {"Node": "db1", "Address": "10.0.0.2"}),
            {"host", "operator"},
        ),
        (("PUT", "/v1/catalog/register", {"Node": "db10", "Address": "10.0.0.2"}), {"operator"}),
        (service("web"), {"host", "operator"}),
        (service("pg-main"), {"patroni", "operator"}),
        (service("pg-main2"), {"operator"}),
        (("PUT", "/v1/session/create", {"Node": "db1", "Checks": []}), {"patroni", "operator"}),
        (("PUT", "/v1/session/create", {"Node": "db10", "Checks": []}), {"operator"}),
        (("PUT", "/v1/kv/service/pg_main/leader", {}), {"patroni", "operator"}),
        (("GET", "/v1/kv/service/pg_main/leader", None), {"patroni", "operator", "monitoring"}),
        (("PUT", "/v1/kv/service/pg_main2/leader", {}), {"operator"}),
        (("PUT", "/v1/kv/other", {}), set()),
        (("GET", "/v1/agent/metrics", None), {"operator", "monitoring"}),
        (("GET", "/v1/operator/raft/configuration", None), {"operator", "monitoring"}),
        (("GET", "/v1/operator/keyring", None), {"operator"}),
        (("GET", "/v1/acl/tokens", None), set()),
        (("GET", "/v1/snapshot", None), set()),
        (("PUT", "/v1/acl/bootstrap", None), set()),
    ]:
        statuses = {name: server.request(*request, token=tokens[name])[0] for name in tokens}
        assert {name for name in tokens if statuses[name] == 200} == expected, request


def test_patronis_token_covers_its_scope_in_the_sites_namespace(server):
    directory = pathlib.Path(server.site.dir)
    succeed(directory, f"create -dir nested -server {SERVERS} -namespace /pg/Prod/")
    secrets = json.loads((directory / "nested/secrets.json").read_text())
    secrets["site_key"] = json.loads((directory / "site/secrets.json").read_text())["site_key"]
    (directory / "nested/secrets.json").write_text(json.dumps(secrets))
    _, token, _ = add_database(server, "db5", "Main", directory="nested")
    for prefix in ("pg/Prod/Main", "pg/Prod/main", "pg/Prod", "service/Main"):
        status = server.request("PUT", f"/v1/kv/{prefix}/config", "{}", token=token)[0]
        assert status == (200 if prefix == "pg/Prod/Main" else 403), prefix


def test_an_altered_or_foreign_token_is_unknown(server):
    _, token, _ = add_database(server, "db2", "main")
    assert known(server, token)
    for position, letter in enumerate(token):
        assert not known(
            server, token[:position] + ("0" if letter != "0" else "1") + token[position + 1 :]
        ), position
    assert not known(server, token[:-1]) and not known(server, token + "0")
    site(server.site.dir, "create", "-dir", "other", "-server", SERVERS).check_returncode()
    assert not known(server, add_database(server, "db2", "main", directory="other")[1])


def test_a_revoked_token_stays_revoked(server):
    host, patroni, ids = add_database(server, "db3", "main")
    assert ids[1] in server.cli("acl", "token", "read", "-self", token=patroni).stdout
    assert server.cli("acl", "token", "delete", "-id", ids[1], token=host).returncode == 1
    mistyped = ids[1][:-1] + ("0" if ids[1][-1] != "0" else "1")
    assert "Cannot find token" in server.cli("acl", "token", "delete", "-id", mistyped).stderr
    assert known(server, patroni)
    for accessor in (ids[1].upper(), ids[1]):
        assert server.cli("acl", "token", "delete", "-id", accessor).returncode == 0
        assert known(server, host) and not known(server, patroni)


def test_the_configured_key_cannot_be_deleted(server):
    (key,) = [
        token
        for token in server.get_json("/v1/acl/tokens")
        if token["Description"].startswith("Site key")
    ]
    assert (
        "acl.tokens.site_key"
        in server.cli("acl", "token", "delete", "-id", key["AccessorID"]).stderr
    )
    assert server.request("PUT", "/v1/kv/service/key", "", token=key["SecretID"])[0] == 403


@pytest.mark.parametrize("form", ["proconsul", "consul"])
def test_a_token_survives_the_restore_of_an_older_snapshot(server, form):
    options = ["-format=consul"] if form == "consul" else []
    server.cli("snapshot", "save", *options, "old.snap", check=True)
    _, token, _ = add_database(server, "late-" + form, "main")
    assert server.cli("snapshot", "restore", "old.snap").returncode == 0
    assert known(server, token)


def test_the_leader_stores_the_key_again_after_the_restore_of_another_cluster(server):
    _, token, _ = add_database(server, "db4", "main")
    path = server.site.dir + "/other.snap"
    with Site(1, settings({"initial_management": server.site.token})) as other:
        other.servers[0].cli("snapshot", "save", path, check=True)
        assert not known(other.servers[0], token)
    assert server.cli("snapshot", "restore", "other.snap").returncode == 0
    wait_for("the token", lambda: known(server, token), 60)
