"""Writes through SQLAlchemy. ../test_drivers.py describes the arguments and the environment."""
import ast
import os
import sys
import time

import sqlalchemy

settings = dict(argument.split("=") for argument in sys.argv[1:])
engine = sqlalchemy.create_engine(
    os.path.expandvars("postgresql://postgres@$PRIMARY/postgres"),
    connect_args=dict(parameter.split("=") for parameter in os.environ["LIBPQ"].split()),
    **{name: ast.literal_eval(value) for name, value in settings.items()},
)
while True:
    try:
        with engine.begin() as connection:
            connection.execute(sqlalchemy.text(os.environ["STATEMENT"]))
    except sqlalchemy.exc.DBAPIError as error:
        print(error, flush=True)
    time.sleep(0.2)
