"""Tests the recommended TCP timeouts of PgBouncer and libpq, while a query is running."""
import concurrent.futures
import pathlib

import psycopg2
import pytest

from harness import BINARY, ROOT
from harness.database import PGBOUNCER, TIMEOUTS, connect, pg_bin, start_pgbouncer
from harness.patroni import require
from harness.topics.deployment import Deployment
from harness.topics.isolation import launch

GUIDE = pathlib.Path(ROOT, "docs/how-to/applications.md")
# After half a second, the database's host has acknowledged the query's packets.
RUNNING = """SELECT 1 FROM pg_stat_activity
WHERE wait_event = 'PgSleep' AND query_start < now() - interval '0.5 s'"""


def disturb_query(job):
    """Returns the outcome of a slow query, once the job's nftables rule drops its packets."""
    site = Deployment(job, {}, servers=0)
    database, app = site.databases[0], site.app.host
    hba = pathlib.Path(database.directory, "pg/pg_hba.conf")
    hba.write_text("local all all trust\nhost all all all trust\n")
    options = ["-D", hba.parent, "-h", database.address, "-k", database.directory]
    database.host.start("postgres", pg_bin() + "/postgres", *options, **database.owner)
    path = {"address": database.address, **TIMEOUTS}
    if job["client"] == "pgbouncer":
        start_pgbouncer(app, database.address, 5432, PGBOUNCER)
        path = {"address": "127.0.0.1", "port": 6432}

    def sql(statement):
        cursor = connect(app, **path).cursor()
        cursor.execute(statement)
        return cursor.fetchall()

    require("the database", lambda: sql("SELECT 1"))
    pool = concurrent.futures.ThreadPoolExecutor()
    query = pool.submit(sql, "SELECT pg_sleep(%d)" % job["seconds"])
    require("the query", lambda: database.sql(RUNNING))
    database.host.filter(job["rule"])
    try:
        query.result(30)
    except psycopg2.Error:
        return "failed"
    except TimeoutError:
        return "waiting"
    return "succeeded"


@pytest.mark.parametrize("client", ["pgbouncer", "libpq"])
def test_a_query_fails_if_its_host_falls_silent(client):
    job = {"binary": BINARY, "client": client, "seconds": 600, "rule": "drop"}
    assert launch(disturb_query, job) == "failed"


@pytest.mark.parametrize("client", ["pgbouncer", "libpq"])
def test_a_slow_query_survives_three_lost_keepalive_probes(client):
    rule = "tcp dport 5432 numgen inc mod 1000 < 3 drop"
    job = {"binary": BINARY, "client": client, "seconds": 8, "rule": rule}
    assert launch(disturb_query, job) == "succeeded"


def test_the_guide_has_the_tested_settings():
    words = GUIDE.read_text(encoding="utf-8").replace('"', " ").split()
    assert [setting for setting in TIMEOUTS.items() if "%s=%s" % setting not in words] == []
