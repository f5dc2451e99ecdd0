"""Shared by the Python programs. ../test_drivers.py describes the environment and the output."""
import ast
import itertools
import os
import sys
import threading
import time

POOLS, POOL_SIZE, WRITERS = (int(os.environ[name]) for name in ("POOLS", "POOL_SIZE", "WRITERS"))


def read_settings():
    pairs = [argument.split("=") for argument in sys.argv[1:]]
    return {name: ast.literal_eval(value) for name, value in pairs}


def values_of(writer):
    return ("%d-%d" % (writer, number) for number in itertools.count())


def report(*words):
    """Writes the line with one system call, so that the lines of several threads do not mix."""
    os.write(sys.stdout.fileno(), " ".join(words).encode() + b"\n")


def run_threads(create_pool, insert, errors):
    """Each writer calls insert(pool, value), which may raise `errors`."""
    pools = [create_pool() for _ in range(POOLS)]

    def write(writer):
        for value in values_of(writer):
            try:
                insert(pools[writer % POOLS], value)
                report("confirmed", value)
            except errors as error:
                report("failed", value, repr(error))
            time.sleep(1)

    for writer in range(WRITERS):
        threading.Thread(target=write, args=(writer,)).start()
    threading.Event().wait()
