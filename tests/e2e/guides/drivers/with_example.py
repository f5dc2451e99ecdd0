"""Writes through the guide's example of a retry, whose text is in $EXAMPLE."""
import os

from writers import INSERT, run_threads

example = {}
exec(os.environ["EXAMPLE"], example)


def transact(dsn, value):
    def work(cursor):
        cursor.execute(INSERT.replace("$1", "%s"), [value])
        cursor.execute(INSERT.replace("$1", "%s"), [value])

    example["run_once"](dsn, value, work)


run_threads(lambda: os.environ["LIBPQ"], None, transact, TimeoutError)
