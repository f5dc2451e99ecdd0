"""Writes through pools of asyncpg. The arguments are those of create_pool()."""
import asyncio
import os

import asyncpg

from writers import POOL_SIZE, POOLS, WRITERS, read_settings, report, values_of

ERRORS = (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)


async def execute(connection, value):
    try:
        await connection.execute("INSERT INTO writes VALUES ($1)", value)
    except asyncpg.InternalClientError:
        # The server has announced its shutdown, but has not yet closed the socket. asyncpg then
        # closes the connection without notifying the pool, which would never replace it.
        connection.terminate()
        raise


async def insert(pool, value):
    if os.environ["PGPORT"] == "6432":
        async with pool.acquire() as connection:
            await execute(connection, value)
        return
    try:
        async with pool.acquire(timeout=3) as connection:
            await execute(connection, value)
    except asyncpg.ReadOnlySQLTransactionError:
        await pool.expire_connections()
        raise


async def write(pool, writer):
    for value in values_of(writer):
        try:
            await insert(pool, value)
            report("confirmed", value)
        except ERRORS as error:
            report("failed", value, repr(error))
        await asyncio.sleep(1)


async def main():
    settings = read_settings() | {"min_size": 0, "max_size": POOL_SIZE}
    pools = [await asyncpg.create_pool(**settings) for _ in range(POOLS)]
    await asyncio.gather(*(write(pools[writer % POOLS], writer) for writer in range(WRITERS)))


asyncio.run(main())
