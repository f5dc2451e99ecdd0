"""Writes through a pool of psycopg 3. ../test_drivers.py describes the arguments and the
environment."""
import ast
import os
import sys
import time

import psycopg
import psycopg_pool

pairs = [argument.split("=") for argument in sys.argv[1:]]
settings = {name: ast.literal_eval(value) for name, value in pairs}
# The other settings are those of the pool.
kwargs = {name: settings.pop(name) for name in ["prepare_threshold"] if name in settings}
conninfo = os.path.expandvars("host=$PRIMARY user=postgres $LIBPQ")
with psycopg_pool.ConnectionPool(conninfo, kwargs=kwargs, min_size=4, **settings) as pool:
    while True:
        try:
            with pool.connection() as connection:
                connection.execute(os.environ["STATEMENT"])
        except psycopg.Error as error:
            print(repr(error), flush=True)
        time.sleep(0.2)
