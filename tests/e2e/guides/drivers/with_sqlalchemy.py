"""Writes through SQLAlchemy. The arguments are those of create_engine()."""
import os

import sqlalchemy

from writers import POOL_SIZE, read_settings, run_threads


def create_pool():
    libpq = dict(parameter.split("=") for parameter in os.environ["LIBPQ"].split())
    return sqlalchemy.create_engine(
        "postgresql://", connect_args=libpq, pool_size=POOL_SIZE, max_overflow=0, **read_settings()
    )


def insert(engine, value):
    with engine.begin() as connection:
        connection.execute(sqlalchemy.text("INSERT INTO writes VALUES (:value)"), {"value": value})


run_threads(create_pool, insert, sqlalchemy.exc.DBAPIError)
