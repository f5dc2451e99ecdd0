"""Shared by the Python programs. ../test_drivers.py describes the environment and the output."""
import ast
import os
import sys
import threading
import time

POOLS, POOL_SIZE, WRITERS = (int(os.environ[name]) for name in ("POOLS", "POOL_SIZE", "WRITERS"))
INSERT, COUNT_ATTEMPT = "INSERT INTO writes VALUES ($1)", os.environ["COUNT_ATTEMPT"]


def read_settings():
    pairs = [argument.split("=") for argument in sys.argv[1:]]
    return {name: ast.literal_eval(value) for name, value in pairs}


def report(*words):
    """Writes the line with one system call, so that the lines of several threads do not mix."""
    os.write(sys.stdout.fileno(), " ".join(words).encode() + b"\n")


class Writer:
    """Knows a writer's next value, which changes after each call unless that must be retried."""

    def __init__(self, index):
        self.index, self.number = index, 0
        self.uses_transactions = index >= int(os.environ["STATEMENT_WRITERS"])

    def value(self):
        return "%d-%d" % (self.index, self.number)

    def confirm(self):
        report("confirmed", self.value())
        self.number += 1

    def fail(self, error):
        report("failed", self.value(), repr(error))
        if not self.uses_transactions:
            self.number += 1


def run_threads(create_pool, insert, transact, errors):
    """Each writer calls insert(pool, value) or transact(pool, value), which may raise `errors`."""
    pools = [create_pool() for _ in range(POOLS)]

    def write(writer, pool):
        while True:
            try:
                if writer.uses_transactions:
                    transact(pool, writer.value())
                else:
                    insert(pool, writer.value())
                writer.confirm()
            except errors as error:
                writer.fail(error)
            time.sleep(1)

    for index in range(WRITERS):
        threading.Thread(target=write, args=(Writer(index), pools[index % POOLS])).start()
    threading.Event().wait()
