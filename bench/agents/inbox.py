"""The receiver's transaction without network or platform: with Store.apply, and with aiomysql alone."""

from __future__ import annotations

import asyncio
import os
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

import aiomysql

from bench.events import QUEUE, make_event
from bench.harness.agent import serve
from bench.harness.work import side_by_side, timed
from orbit.mysql.dsn import DSN
from orbit.mysql.errors import NotCommitted
from orbit.mysql.lane import Lane
from orbit.mysql.pool import LanePool
from orbit.protocol.events.event import Event
from orbit.protocol.json.values import new_id
from orbit.runtime import lease_clock
from receiver.inbox.queue import InboxQueue
from receiver.inbox.record import record_of
from receiver.inbox.statements import ADVANCE_VIEW, INSERT_INBOX
from receiver.inbox.store import Store

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.mysql.statement import Statement
    from receiver.inbox.calls import Dispatcher

NAME: Final = "bench"
DEADLOCK: Final = 1213
LANES: Final = 4
"""Connections of a GroupedStore."""


def make_events(count: int, tasks: int, result_bytes: int) -> list[Event]:
    """Make events for `tasks` tasks in turn, each with the next version. With 0, each event has a different task."""
    ids = [new_id() for _ in range(tasks or count)]
    result = {"text": "x" * result_bytes}
    return [Event.parse(make_event(ids[number % len(ids)], 1 + number // len(ids), result)) for number in range(count)]


class Storing:
    """The commands. `prepare` makes events, and the others store them in different ways."""

    def __init__(self, dsn: DSN) -> None:
        self._dsn = dsn
        self._events: list[Event] = []

    async def prepare(self, count: int, tasks: int = 0, result_bytes: int = 200) -> dict[str, Any]:
        """Make the events for the next commands, so that their time does not include this."""
        self._events = make_events(count, tasks, result_bytes)
        return {}

    async def apply(self, concurrency: int) -> dict[str, Any]:
        """Use Store.apply. Each store has its own connection. After a deadlock, count it and try again."""
        deadlocks = 0
        async with AsyncExitStack() as stack:
            free = []
            for _ in range(concurrency):
                lane = Lane(self._dsn, name="bench")
                stack.push_async_callback(lane.close)
                free.append(Store(lane, consumer_name=NAME, queue_id=QUEUE))
            for store in free:
                await store.recorded(())  # opens the connection

            async def one(event: Event) -> None:
                nonlocal deadlocks
                store = free.pop()
                while True:
                    try:
                        await store.apply(event)
                        break
                    except NotCommitted as error:
                        if error.errno != DEADLOCK:
                            raise
                        deadlocks += 1
                free.append(store)

            took = await timed(side_by_side(one, self._events, concurrency))
        return took | {"deadlocks": deadlocks}

    async def group(self, concurrency: int) -> dict[str, Any]:
        """Use one InboxQueue with this number of callers. It stores waiting events together."""
        async with queued(self._dsn) as (queue, apply):
            await apply(make_events(1, 0, 0)[0])  # opens a connection
            took = await timed(side_by_side(apply, self._events, concurrency))
        return took | {"events a group": queue.tally.commands / queue.tally.groups}

    async def raw(self, concurrency: int) -> dict[str, Any]:
        """Use aiomysql with the same statements and transactions, and no other code."""
        async with AsyncExitStack() as stack:
            free = [await stack.enter_async_context(await _connect(self._dsn)) for _ in range(concurrency)]

            async def one(event: Event) -> None:
                connection = free.pop()
                record = record_of(event, consumer_name=NAME, queue_id=QUEUE)
                async with connection.cursor() as cursor:
                    await cursor.execute(INSERT_INBOX.text, arguments(INSERT_INBOX, record.inbox))
                    await cursor.execute(ADVANCE_VIEW.text, arguments(ADVANCE_VIEW, record.view))
                await connection.commit()
                free.append(connection)

            return await timed(side_by_side(one, self._events, concurrency))


@asynccontextmanager
async def queued(
    dsn: DSN, on_result: Dispatcher | None = None
) -> AsyncIterator[tuple[InboxQueue, Callable[[Event], Awaitable[object]]]]:
    """Yield a queue as `receiver consume` has it, and a function that stores an event with the time of one lease."""
    async with (
        LanePool(dsn, LANES, name="bench") as pool,
        InboxQueue(Store(pool, consumer_name=NAME, queue_id=QUEUE, on_result=on_result), LANES) as queue,
    ):
        yield queue, lambda event: queue.apply(event, deadline=lease_clock.now() + 30)


async def _connect(dsn: DSN) -> Any:
    host, port = dsn.hosts[0]
    return await aiomysql.connect(
        host=host, port=port, user=dsn.user, password=dsn.password, db=dsn.database, charset="utf8mb4",
        init_command="SET SESSION transaction_isolation = 'READ-COMMITTED'",
    )  # fmt: skip


def arguments(statement: Statement, values: Any) -> list[Any]:
    """Return the values in the order of the statement's placeholders."""
    return [(statement.constants | values)[name] for name in statement.names]


if __name__ == "__main__":
    storing = Storing(DSN.parse(os.environ["ORBIT_RECEIVER_DSN"]))
    asyncio.run(serve(prepare=storing.prepare, apply=storing.apply, group=storing.group, raw=storing.raw))
