"""An application on MySQL that commits each order with a task in the outbox. Argument: its number of connections."""

from __future__ import annotations

import asyncio
import os
import sys
import time

from sqlalchemy import make_url, text
from sqlalchemy.ext.asyncio import create_async_engine

from bench.harness.work import run_shop
from receiver import outbox

ORDER = text("INSERT INTO placed (order_key, paid) VALUES (:key, FALSE)")
ONE = text("SELECT 1 FROM placed WHERE order_key = :key AND NOT paid")
ANY = text("SELECT 1 FROM placed WHERE NOT paid LIMIT 1")


async def main(connections: int) -> None:
    """Take orders until stdin closes."""
    url = make_url(os.environ["ORBIT_RECEIVER_DSN"]).set(drivername="mysql+aiomysql")
    engine = create_async_engine(url, pool_size=connections, pool_reset_on_return=None)

    async def place(key: str) -> None:
        async with engine.begin() as connection:
            await connection.execute(ORDER, {"key": key})
            await connection.execute(outbox.task("bench", {"at": time.monotonic()}, key=key))

    async def is_paid(key: str | None) -> bool:
        async with engine.begin() as connection:
            return not await connection.scalar(ANY if key is None else ONE, {"key": key})

    await run_shop(place, is_paid)
    await engine.dispose()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))
