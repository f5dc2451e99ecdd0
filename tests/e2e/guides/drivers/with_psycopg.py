"""Writes through pools of psycopg 3. The arguments are settings of a connection or a pool."""
import os

import psycopg
import psycopg_pool

from writers import POOL_SIZE, read_settings, run_threads


def create_pool():
    settings = read_settings()
    kwargs = {name: settings.pop(name) for name in ["prepare_threshold"] if name in settings}
    return psycopg_pool.ConnectionPool(
        os.environ["LIBPQ"], kwargs=kwargs, min_size=1, max_size=POOL_SIZE, **settings
    )


def insert(pool, value):
    with pool.connection() as connection:
        connection.execute("INSERT INTO writes VALUES (%s)", [value])


run_threads(create_pool, insert, psycopg.Error)
