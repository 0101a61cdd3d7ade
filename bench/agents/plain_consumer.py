"""An inbox on the SDK's consumer with its defaults, with one transaction for each slow call.

It takes no commands. It logs its start and its commits like `receiver consume`, so that `Receiver` can run it.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import sys
from datetime import UTC, datetime
from typing import Final

from sqlalchemy import URL, text
from sqlalchemy.ext.asyncio import create_async_engine

from bench.harness.calls import RECORD, slow_call
from orbit.mysql.dsn import DSN
from orbit.sdk import Delivery, EventConsumer, OrbitClient

REMEMBER: Final = text("INSERT IGNORE INTO plain_inbox (event_id) VALUES (:event_id)")
INSERT_ROW: Final = text(RECORD)


def _log(message: str, **fields: str) -> None:
    record = {"timestamp": datetime.now(UTC).isoformat(), "message": message, **fields}
    print(json.dumps(record), file=sys.stderr, flush=True)


class _JSONLines(logging.Handler):
    """Keeps the SDK's warnings from breaking the format of the log."""

    def emit(self, record: logging.LogRecord) -> None:
        _log(self.format(record))


async def main(dsn: DSN, subscription_id: str) -> None:
    """Consume until a signal ends the process."""
    url = URL.create("mysql+aiomysql", dsn.user, dsn.password, *dsn.hosts[0], dsn.database)
    engine = create_async_engine(url, isolation_level="READ COMMITTED")

    async def store(delivery: Delivery) -> None:
        event = delivery.event
        async with engine.begin() as connection:
            is_new = (await connection.execute(REMEMBER, {"event_id": event.event_id})).rowcount
            if is_new:
                await connection.execute(INSERT_ROW, await slow_call(event.task_id))
        _log("event applied" if is_new else "event duplicate", task_id=event.task_id)

    async with OrbitClient.from_environment(os.environ) as client:
        _log("consuming")
        await EventConsumer(client, subscription_id, store).run()


if __name__ == "__main__":
    logging.basicConfig(handlers=[_JSONLines()])
    asyncio.run(main(DSN.parse(os.environ["ORBIT_RECEIVER_DSN"]), os.environ["ORBIT_SUBSCRIPTION_ID"]))
