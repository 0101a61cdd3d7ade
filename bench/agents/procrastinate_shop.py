"""An application on PostgreSQL that defers a job in each order's transaction. Argument: its number of connections."""

from __future__ import annotations

import asyncio
import sys
import time

from bench.harness.work import run_shop
from bench.peers.procrastinate import PAY, application


async def main(connections: int) -> None:
    """Take orders until stdin closes."""
    async with application(connections).open_async() as app:
        await app.connector.execute_query_async("CREATE TABLE placed (order_key TEXT PRIMARY KEY, paid BOOL NOT NULL)")

        async def place(key: str) -> None:
            async with app.connector.pool.connection() as connection:  # it commits at the end
                await connection.execute("INSERT INTO placed VALUES (%s, FALSE)", (key,))
                await app.configure_task(PAY, connection=connection).defer_async(key=key, at=time.monotonic())

        async def is_paid(key: str | None) -> bool:
            query = f"SELECT 1 FROM placed WHERE NOT paid {'LIMIT 1' if key is None else 'AND order_key = %(key)s'}"
            return not await app.connector.execute_query_all_async(query, key=key)

        await run_shop(place, is_paid)


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))
