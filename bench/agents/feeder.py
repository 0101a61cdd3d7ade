"""Lets results arrive in Orbit at random times, without running tasks. BENCH_DSN is Orbit's database.

Each result is a copy of the first delivery and its event, with new ids and times. A node would only find it with its
next poll. So the feeder then resumes the running subscription, which writes nothing and wakes the subscription's
sessions, as the end of a task does.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from bisect import bisect
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from bench.harness.agent import serve
from bench.harness.arrivals import due_times
from orbit.mysql.dsn import DSN
from orbit.protocol.json.values import new_id
from orbit.sandbox.mysql.server import admin_cursor
from orbit.sdk import OrbitClient

if TYPE_CHECKING:
    from collections.abc import Callable

    from pymysql.cursors import Cursor


class _Original:
    """The only delivery or its event, without the columns that MySQL fills itself."""

    def __init__(self, cursor: Cursor, table: str) -> None:
        cursor.execute(
            "SELECT COLUMN_NAME FROM information_schema.COLUMNS"
            " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = %s AND EXTRA = ''",
            (table,),
        )
        names = [str(name) for (name,) in cursor.fetchall()]
        columns = ", ".join(f"`{name}`" for name in names)
        cursor.execute(f"SELECT {columns} FROM {table} WHERE event_id IN (SELECT event_id FROM deliveries)")
        (values,) = cursor.fetchall()
        self.row: dict[str, Any] = dict(zip(names, values, strict=True))
        self._cursor = cursor
        self._insert = f"INSERT INTO {table} ({columns}) VALUES ({', '.join(f'%({name})s' for name in names)})"

    def copy(self, now: datetime, **changed: str) -> None:
        """Insert a copy with these values, and with `now` in place of each time."""
        times = {name: now for name, value in self.row.items() if isinstance(value, datetime)}
        self._cursor.execute(self._insert, self.row | times | changed)


class Feeder:
    """The commands."""

    def __init__(self, cursor: Cursor, client: OrbitClient) -> None:
        self._cursor = cursor
        self._client = client
        self._event = _Original(cursor, "events")
        self._delivery = _Original(cursor, "deliveries")

    async def feed(self, subscription_id: str, task_ids: list[str], rate: float) -> dict[str, Any]:
        """Make a result for each task. Return the wall clock time of each one's commit, by task."""
        loop, news = asyncio.get_running_loop(), asyncio.Event()

        async def wake_node() -> None:
            while await news.wait():
                news.clear()
                await self._client.resume_subscription(subscription_id)

        async with asyncio.TaskGroup() as group:
            waking = group.create_task(wake_node())
            arrived = await asyncio.to_thread(
                self._write_all, subscription_id, task_ids, rate, lambda: loop.call_soon_threadsafe(news.set)
            )
            await self._client.resume_subscription(subscription_id)  # the last call may not have been made yet
            waking.cancel()
        return arrived

    def _write_all(
        self, subscription_id: str, task_ids: list[str], rate: float, written: Callable[[], object]
    ) -> dict[str, float]:
        arrived: dict[str, float] = {}
        due = due_times(len(task_ids), rate)
        while (first := len(arrived)) < len(task_ids):
            time.sleep(max(0, due[first] - time.monotonic()))
            # Results that became due during a commit share the next one, so that a slow disk does not lower the rate.
            together = task_ids[first : bisect(due, time.monotonic())]
            self._cursor.execute("BEGIN")
            for task_id in together:
                self._write(subscription_id, task_id)
            self._cursor.execute("COMMIT")
            arrived |= dict.fromkeys(together, time.time())
            written()
        return arrived

    def _write(self, subscription_id: str, task_id: str) -> None:
        now, event_id = datetime.now(UTC), new_id()
        # A consumer takes an old event for a part of a backlog, and then acknowledges in another way.
        changed = {"event_id": event_id, "task_id": task_id, "occurred_at": f"{now:%Y-%m-%dT%H:%M:%S.%fZ}"}
        event = json.dumps(json.loads(self._event.row["event"]) | changed, separators=(",", ":"))
        self._event.copy(now, event_id=event_id, task_id=task_id, event=event)
        self._delivery.copy(now, event_id=event_id, delivery_id=new_id(), subscription_id=subscription_id)


async def main(dsn: DSN) -> None:
    """Answer commands until stdin closes."""
    with admin_cursor(dsn) as cursor:
        async with OrbitClient.from_environment(os.environ) as client:
            await serve(feed=Feeder(cursor, client).feed)


if __name__ == "__main__":
    asyncio.run(main(DSN.parse(os.environ["BENCH_DSN"])))
