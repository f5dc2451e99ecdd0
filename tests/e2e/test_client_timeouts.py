"""Tests the recommended TCP timeouts of PgBouncer and libpq, while a query is running."""
import concurrent.futures
import pathlib

import psycopg2
import pytest

from cluster import BINARY
from network import run
from patroni_host import PGBOUNCER, TIMEOUTS, pg_bin
from patroni_site import Site, launch, require

GUIDE = pathlib.Path(__file__).parents[2] / "docs/how-to/applications.md"
# After half a second, the database's host has acknowledged the query's packets.
RUNNING = """SELECT 1 FROM pg_stat_activity
WHERE wait_event = 'PgSleep' AND query_start < now() - interval '0.5 s'"""


def disturb_query(job):
    """Returns the outcome of a slow query, once the job's nftables rule drops its packets."""
    site = Site(job, {}, servers=0)
    database = site.databases[0]
    run("cp", "-a", site.template + "/pg", database.directory)
    database.write("pg/pg_hba.conf", "local all all trust\nhost all all all trust\n")
    options = ["-D", "pg", "-h", database.address, "-k", database.directory]
    database.start("postgres", pg_bin() + "/postgres", *options)
    path = {"address": database.address, **TIMEOUTS}
    if job["client"] == "pgbouncer":
        site.app.start_pgbouncer(database.address, PGBOUNCER)
        path = {"address": "127.0.0.1", "port": 6432}
    require("the database", lambda: site.app.sql("SELECT 1", **path))

    pool = concurrent.futures.ThreadPoolExecutor()
    query = pool.submit(site.app.sql, "SELECT pg_sleep(%d)" % job["seconds"], **path)
    require("the query", lambda: database.sql(RUNNING))
    database.filter(job["rule"])
    try:
        query.result(30)
    except psycopg2.Error:
        return "failed"
    except TimeoutError:
        return "waiting"
    return "succeeded"


@pytest.mark.parametrize("client", ["pgbouncer", "libpq"])
def test_a_query_fails_if_its_host_falls_silent(client, tmp_path):
    job = {"binary": BINARY, "client": client, "seconds": 600, "rule": "drop"}
    assert launch(disturb_query, job, logs=tmp_path) == "failed"


@pytest.mark.parametrize("client", ["pgbouncer", "libpq"])
def test_a_slow_query_survives_three_lost_keepalive_probes(client, tmp_path):
    rule = "tcp dport 5432 numgen inc mod 1000 < 3 drop"
    job = {"binary": BINARY, "client": client, "seconds": 8, "rule": rule}
    assert launch(disturb_query, job, logs=tmp_path) == "succeeded"


def test_the_guide_has_the_tested_settings():
    words = GUIDE.read_text(encoding="utf-8").replace('"', " ").split()
    assert [setting for setting in TIMEOUTS.items() if "%s=%s" % setting not in words] == []
