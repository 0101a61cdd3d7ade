"""An application on MySQL that commits each order with a task in the outbox. Argument: its number of connections."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from typing import Any
from uuid import uuid4

from sqlalchemy import make_url, text
from sqlalchemy.ext.asyncio import create_async_engine

from bench.harness.agent import serve
from bench.harness.work import side_by_side
from receiver import outbox

ORDER = text("INSERT INTO placed (order_key, paid) VALUES (:key, FALSE)")
UNPAID = text("SELECT 1 FROM placed WHERE NOT paid LIMIT 1")


async def main(connections: int) -> None:
    """Take orders until stdin closes."""
    url = make_url(os.environ["ORBIT_RECEIVER_DSN"]).set(drivername="mysql+aiomysql")
    engine = create_async_engine(url, pool_size=connections, pool_reset_on_return=None)

    async def place(key: str) -> None:
        async with engine.begin() as connection:
            await connection.execute(ORDER, {"key": key})
            await connection.execute(outbox.task("bench", {"at": time.monotonic()}, key=key))

    async def are_paid() -> bool:
        async with engine.begin() as connection:
            return not await connection.scalar(UNPAID)

    async def rush(orders: int) -> dict[str, Any]:
        """Place orders as fast as possible, and wait for their results."""
        await side_by_side(place, (uuid4().hex for _ in range(orders)), connections)
        while not await are_paid():  # noqa: ASYNC110 - a database has no event
            await asyncio.sleep(0.05)
        return {}

    await serve(rush=rush)
    await engine.dispose()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))
