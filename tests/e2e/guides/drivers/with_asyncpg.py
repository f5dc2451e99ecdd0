"""Writes through a pool of asyncpg. ../test_drivers.py describes the arguments and the
environment."""
import ast
import asyncio
import os
import sys

import asyncpg

ERRORS = (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)


async def write_directly(pool):
    try:
        async with pool.acquire(timeout=3) as connection:
            await connection.fetch(os.environ["STATEMENT"])
    except asyncpg.ReadOnlySQLTransactionError:
        await pool.expire_connections()
        raise


async def write_through_pgbouncer(pool):
    await pool.fetch(os.environ["STATEMENT"])


async def main():
    """Uses fetch(), because execute() does not prepare a statement that has no parameters."""
    pairs = [argument.split("=") for argument in sys.argv[1:]]
    settings = {name: ast.literal_eval(value) for name, value in pairs}
    write = write_through_pgbouncer if os.environ["PGPORT"] == "6432" else write_directly
    pool = await asyncpg.create_pool(
        host=os.environ["PRIMARY"], user="postgres", min_size=4, max_size=4, **settings
    )
    while True:
        try:
            await write(pool)
        except ERRORS as error:
            print(repr(error), flush=True)
        await asyncio.sleep(0.2)


asyncio.run(main())
