"""What the agents `handler` and `django_handler` share: their events, and the receiver's queue without an Orbit."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final

from bench.events import QUEUE, make_event
from orbit.mysql.dsn import DSN
from orbit.mysql.pool import LanePool
from orbit.protocol.events.event import Event
from orbit.protocol.json.values import new_id
from orbit.runtime import lease_clock
from receiver.core.inbox.queue import InboxQueue
from receiver.core.inbox.unchecked import UncheckedStore

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.mysql.statement import Statement
    from receiver.core.inbox.calls.run import Dispatcher

NAME: Final = "bench"
LANES: Final = 4
"""The connections of each side."""


def make_events(count: int, tasks: int, result_bytes: int) -> list[Event]:
    """Make events for `tasks` tasks in turn, each with the next version. With 0, each event has a different task."""
    ids = [new_id() for _ in range(tasks or count)]
    result = {"text": "x" * result_bytes}
    return [Event.parse(make_event(ids[number % len(ids)], 1 + number // len(ids), result)) for number in range(count)]


@asynccontextmanager
async def queued(
    dsn: DSN, on_result: Dispatcher | None = None
) -> AsyncIterator[tuple[InboxQueue, Callable[[Event], Awaitable[object]]]]:
    """Yield a queue as `receiver consume` has it, and a function that stores an event with the time of one lease."""
    async with (
        LanePool(dsn, LANES, name="bench") as pool,
        InboxQueue(UncheckedStore(pool, consumer_name=NAME, queue_id=QUEUE, on_result=on_result), LANES) as queue,
    ):
        yield queue, lambda event: queue.apply(event, deadline=lease_clock.now() + 30)


def arguments(statement: Statement, values: Any) -> list[Any]:
    """Return the values in the order of the statement's placeholders."""
    return [(statement.constants | values)[name] for name in statement.names]
