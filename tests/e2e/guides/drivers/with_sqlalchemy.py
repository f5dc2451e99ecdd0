"""Writes through SQLAlchemy. The arguments are those of create_engine()."""
import os

import sqlalchemy

from writers import COUNT_ATTEMPT, INSERT, POOL_SIZE, read_settings, run_threads


def create_pool():
    libpq = dict(parameter.split("=") for parameter in os.environ["LIBPQ"].split())
    return sqlalchemy.create_engine(
        "postgresql://", connect_args=libpq, pool_size=POOL_SIZE, max_overflow=0, **read_settings()
    )


def execute(connection, statement, value):
    return connection.execute(sqlalchemy.text(statement.replace("$1", ":value")), {"value": value})


def insert(engine, value):
    with engine.begin() as connection:
        execute(connection, INSERT, value)


def transact(engine, value):
    with engine.begin() as connection:
        if execute(connection, COUNT_ATTEMPT, value).scalar() == 1:
            execute(connection, INSERT, value)
            execute(connection, INSERT, value)


run_threads(create_pool, insert, transact, sqlalchemy.exc.SQLAlchemyError)
