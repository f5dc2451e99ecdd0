"""Writes through pools of psycopg 3. The arguments are settings of a connection or a pool."""
import os

import psycopg
import psycopg_pool

from writers import COUNT_ATTEMPT, INSERT, POOL_SIZE, read_settings, run_threads


def create_pool():
    settings = read_settings()
    kwargs = {name: settings.pop(name) for name in ["prepare_threshold"] if name in settings}
    return psycopg_pool.ConnectionPool(
        os.environ["LIBPQ"], kwargs=kwargs, min_size=1, max_size=POOL_SIZE, **settings
    )


def execute(connection, statement, value):
    return connection.execute(statement.replace("$1", "%s"), [value])


def insert(pool, value):
    with pool.connection() as connection:
        execute(connection, INSERT, value)


def transact(pool, value):
    with pool.connection() as connection, connection.transaction():
        if execute(connection, COUNT_ATTEMPT, value).fetchone() == (1,):
            execute(connection, INSERT, value)
            execute(connection, INSERT, value)


run_threads(create_pool, insert, transact, psycopg.Error)
