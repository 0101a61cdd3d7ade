"""Events that each update one row of the user's table: with a handler, and with SQLAlchemy alone."""

from __future__ import annotations

import asyncio
import os
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import CHAR, URL, String, func, insert, select, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from bench.agents.inbox import LANES, NAME, arguments, make_events, queued
from bench.events import QUEUE
from bench.harness.agent import serve
from bench.harness.work import side_by_side, timed
from orbit.mysql.dsn import DSN
from receiver.core.handler.call import Handler, Transaction
from receiver.core.inbox.record import record_of
from receiver.core.inbox.statements import ADVANCE_VIEW, INSERT_INBOX

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit.protocol.events.event import Event

WARM_UP: Final = 128
"""Events before each measurement. They open the connections and fill the caches of statements."""


class Base(DeclarativeBase):
    """The user's tables."""


class Order(Base):
    """One row for each task."""

    __tablename__ = "orders"
    task_id: Mapped[str] = mapped_column(CHAR(32), primary_key=True)
    state: Mapped[str] = mapped_column(String(32), default="WAITING")
    results: Mapped[int] = mapped_column(default=0)


SQL: Final = "UPDATE orders SET state = :ended, results = results + 1 WHERE task_id = :task"
TEXT: Final = text(SQL)


class Handling:
    """The commands. `prepare` makes events and their orders, and the others store the events."""

    def __init__(self, dsn: DSN) -> None:
        self._dsn = dsn
        url = URL.create("mysql+aiomysql", dsn.user, dsn.password, *dsn.hosts[0], dsn.database)
        self._engine = create_async_engine(url, pool_size=LANES, isolation_level="READ COMMITTED")
        self._events: list[Event] = []

    async def prepare(self, count: int, way: str) -> dict[str, Any]:
        """Prepare the next command. The only `way` is text."""
        assert way == "text"
        self._events = make_events(WARM_UP + count, 0, 200)
        async with self._engine.begin() as connection:
            await connection.run_sync(Base.metadata.create_all)
            await connection.execute(insert(Order), [{"task_id": event.task_id} for event in self._events])
        return {}

    async def group(self, concurrency: int) -> dict[str, Any]:
        """Use one InboxQueue with a handler and this number of callers."""

        async def on_result(transaction: Transaction, event: Event) -> None:
            await transaction.execute(SQL, _values(event))

        async with queued(self._dsn, Handler(on_result)) as (queue, apply):
            took = await self._measure(apply, concurrency)
        return took | {"events a group": queue.tally.commands / queue.tally.groups}

    async def plain(self, concurrency: int) -> dict[str, Any]:
        """Use a pooled engine. The inbox's statements are compiled already, which is SQLAlchemy's fastest way."""

        async def one(event: Event) -> None:
            record = record_of(event, consumer_name=NAME, queue_id=QUEUE)
            async with self._engine.begin() as connection:
                await connection.exec_driver_sql(INSERT_INBOX.text, tuple(arguments(INSERT_INBOX, record.inbox)))
                await connection.exec_driver_sql(ADVANCE_VIEW.text, tuple(arguments(ADVANCE_VIEW, record.view)))
                await connection.execute(TEXT, _values(event))

        return await self._measure(one, concurrency)

    async def _measure(self, store: Callable[[Event], Awaitable[object]], concurrency: int) -> dict[str, Any]:
        await side_by_side(store, self._events[:WARM_UP], concurrency)
        took = await timed(side_by_side(store, self._events[WARM_UP:], concurrency))
        async with self._engine.connect() as connection:
            if wrong := await connection.scalar(select(func.count()).where(Order.results != 1)):
                raise RuntimeError(f"{wrong} orders were not updated exactly once")
        return took

    async def run(self) -> None:
        """Answer commands until there are no more."""
        try:
            await serve(prepare=self.prepare, group=self.group, plain=self.plain)
        finally:
            await self._engine.dispose()


def _values(event: Event) -> dict[str, str]:
    return {"task": event.task_id, "ended": event.state}


if __name__ == "__main__":
    asyncio.run(Handling(DSN.parse(os.environ["ORBIT_RECEIVER_DSN"])).run())
