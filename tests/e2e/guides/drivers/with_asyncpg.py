"""Writes through pools of asyncpg. The arguments are those of create_pool()."""
import asyncio
import os

import asyncpg

from writers import COUNT_ATTEMPT, INSERT, POOL_SIZE, POOLS, WRITERS, Writer, read_settings

ERRORS = (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)


async def transact(connection, value):
    async with connection.transaction():
        if await connection.fetchval(COUNT_ATTEMPT, value) == 1:
            await connection.execute(INSERT, value)
            await connection.execute(INSERT, value)


async def execute(connection, writer):
    try:
        if writer.uses_transactions:
            await transact(connection, writer.value())
        else:
            await connection.execute(INSERT, writer.value())
    except asyncpg.InternalClientError:
        # The server has announced its shutdown, but has not yet closed the socket. asyncpg then
        # closes the connection without notifying the pool, which would never replace it.
        connection.terminate()
        raise


async def call(pool, writer):
    if os.environ["PGPORT"] == "6432":
        async with pool.acquire() as connection:
            await execute(connection, writer)
        return
    try:
        async with pool.acquire(timeout=3) as connection:
            await execute(connection, writer)
    except asyncpg.ReadOnlySQLTransactionError:
        await pool.expire_connections()
        raise


async def write(pool, writer):
    while True:
        try:
            await call(pool, writer)
            writer.confirm()
        except ERRORS as error:
            writer.fail(error)
        await asyncio.sleep(1)


async def main():
    settings = read_settings() | {"min_size": 0, "max_size": POOL_SIZE}
    pools = [await asyncpg.create_pool(**settings) for _ in range(POOLS)]
    await asyncio.gather(*(write(pools[index % POOLS], Writer(index)) for index in range(WRITERS)))


asyncio.run(main())
