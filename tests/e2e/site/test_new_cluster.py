"""Runs a new cluster with nothing but its generated files, under Debian 12's and 13's Patroni. Only
the paths, and settings that save the test machine's memory, are local."""
import concurrent.futures
import contextlib
import http.client
import json
import ssl
import sys

import psycopg2
import pytest
import yaml

from harness import Site, run_program, setting_up
from harness.database import PASSWORD, connect, pg_bin
from harness.patroni import MASTER_NAME, PatroniCluster, require
from harness.topics import site_files
from harness.topics.recent_patroni import recent_patroni

# Patroni has to pass this through SQL, a connection string and its pgpass file.
ODD_PASSWORD = "a:b\\ 'c\" #%s $"


def local_settings(member):
    own = member.config()["postgresql"]
    parameters = own["parameters"] | {"dynamic_shared_memory_type": "mmap"}
    paths = {"data_dir": own["data_dir"], "pgpass": own["pgpass"], "bin_dir": pg_bin()}
    return {"postgresql": paths | {"parameters": parameters, "basebackup": own["basebackup"]}}


def generate(site, cluster, app):
    databases = site_files.listed(member.agent for member in cluster.members)
    options = "-database %s -scope patroni -app %s" % (databases, site_files.listed([app]))
    directory = site_files.Directory(site_files.create(site, options).parent)
    secrets = json.loads(directory.read("secrets.json"))
    secrets["passwords"] |= {"patroni/superuser": PASSWORD, "patroni/replication": ODD_PASSWORD}
    directory.write("secrets.json", json.dumps(secrets))
    for member in cluster.members:
        settings = local_settings(member)
        settings["consul"] = {"host": member.consul_settings["host"]}
        directory.write("local/patroni/patroni/%s.hcl" % member.agent.name, json.dumps(settings))
    directory.run("generate")


@pytest.fixture(
    name="running", scope="module", params=["12", pytest.param("13", marks=pytest.mark.deep)]
)
def start_cluster(request):
    """Yields the cluster and an application host. The tests run in order, and share them."""
    site = Site(1, namespaces=True)
    agents, app = [site.add_agent(name="db%d" % n) for n in (1, 2)], site.add_agent(name="app")
    cluster = PatroniCluster(site, agents, app=app.host, pgbouncer=False)
    recent = request.param == "13"
    generate(site, cluster, app)
    with recent_patroni() if recent else contextlib.nullcontext(), site:
        with setting_up():
            for agent in agents:
                agent.start()
            site.settle(agents)
        for member in cluster.members:
            path = member.agent.config_dir / "config-patroni.yml"
            with member.host.inside():
                done = run_program([sys.executable, "-m", "patroni", "--validate-config", path])
            assert (done.returncode, done.stdout + done.stderr) == (0, "")
            site_files.install_certificates(path.parent, member.directory)
            config = yaml.safe_load(path.read_text().replace("/etc/patroni", member.directory))
            member.extra = dict.fromkeys(member.config()) | config
            member.name = member.extra["name"]
            member.start()
        require("a primary and a synchronous standby", lambda: standby(cluster))
        cluster.wait_fenced(delay_ms=19000, early=True)
        yield cluster, app


def standby(cluster):
    name = json.loads(cluster.key("sync") or "{}").get("sync_standby")
    return next((member for member in cluster.members if member.name == name), None)


def test_an_application_host_cannot_change_the_configuration(running):
    cluster, app = running
    for member in cluster.members:
        trust = ssl.create_default_context(cafile=app.config_dir / "database-ca.pem")
        connection = http.client.HTTPSConnection(member.address, 8008, timeout=20, context=trust)
        with app.host.inside(), contextlib.closing(connection):
            connection.request("PATCH", "/config", '{"pause": true}')
            assert connection.getresponse().status == 401
    assert "pause" not in json.loads(cluster.key("config"))


def test_the_cluster_encrypts_and_verifies_its_connections(running):
    cluster, app = running
    primary = cluster.holder()
    verified = {"sslmode": "verify-full", "sslrootcert": app.config_dir / "database-ca.pem"}
    connect(app.host, MASTER_NAME, hostaddr=primary.address, connect_timeout=20, **verified).close()
    query = "SELECT ssl FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)"
    assert primary.sql(query) == [(True,)]
    assert "sslmode=verify-full" in standby(cluster).sql("SHOW primary_conninfo")[0][0]
    for member in cluster.members:
        assert json.loads(cluster.key("members/" + member.name))["api_url"].startswith("https:")
    require("the agents' checks", cluster.services_pass)


def test_the_primary_survives_an_outage_of_its_agent(running):
    cluster, _ = running
    primary = cluster.holder()
    require("the list of members", lambda: len(json.loads(cluster.key("failsafe") or "{}")) == 2)
    # The primary reads the list, and then logs its cycle.
    cycles = primary.log().count("the leader with the lock")
    require("two cycles", lambda: primary.log().count("the leader with the lock") > cycles + 1)
    primary.agent.stop()
    require("the outage", lambda: "failsafe mode is enabled and all members" in primary.log())
    primary.agent.start()
    cycles = primary.log().count("the leader with the lock")
    require("the recovery", lambda: primary.log().count("the leader with the lock") > cycles)
    assert primary.is_primary() and "demot" not in primary.log().lower()
    assert not primary.fence.stops()


@pytest.mark.deep
def test_a_failover_keeps_the_confirmed_rows(running):
    cluster, _ = running
    primary, replica = cluster.holder(), require("a standby", lambda: standby(cluster))
    primary.sql("CREATE TABLE confirmed AS SELECT 0 AS n")
    confirmed = [0]

    def insert():
        with contextlib.suppress(psycopg2.Error):
            for number in range(1, 10):
                primary.sql("INSERT INTO confirmed VALUES (%d)" % number)
                confirmed.append(number)

    waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    primary.host.cut()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        writer = pool.submit(insert)
        require("a commit after the cut", lambda: writer.done() or primary.sql(waiting))
        primary.host.die()
    require("the failover", replica.is_primary)
    assert replica.sql("SELECT count(*) FROM confirmed")[0][0] >= len(confirmed)
