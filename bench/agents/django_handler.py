"""Events that each update one row of a Django model: with a handler, and with Django alone."""

from __future__ import annotations

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, Final

import django
import pymysql
from django.conf import settings
from django.db import connection, models, transaction

from bench.agents.inbox import LANES, NAME, arguments, make_events, queued
from bench.events import QUEUE
from bench.harness.agent import serve
from bench.harness.work import side_by_side, timed
from orbit.mysql.dsn import DSN
from receiver.core.handler.call import Handler
from receiver.core.inbox.record import record_of
from receiver.core.inbox.statements import ADVANCE_VIEW, INSERT_INBOX

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit.protocol.events.event import Event
    from receiver import SyncTransaction

WARM_UP: Final = 128
SQL: Final = "UPDATE orders SET state = {}, results = results + 1 WHERE task_id = {}"

DATABASE: Final = DSN.parse(os.environ["ORBIT_RECEIVER_DSN"])
pymysql.install_as_MySQLdb()
_ENTRY: Final = dict(
    zip(
        ("ENGINE", "NAME", "USER", "PASSWORD", "HOST", "PORT"),
        ("django.db.backends.mysql", DATABASE.database, DATABASE.user, DATABASE.password, *DATABASE.hosts[0]),
        strict=True,
    )
)
settings.configure(DATABASES={"default": _ENTRY}, INSTALLED_APPS=["receiver.django"])
django.setup()


class Order(models.Model):  # type: ignore[misc]  # - Django ships no types
    """One row for each task."""

    task_id = models.CharField(max_length=32, primary_key=True)
    state = models.CharField(max_length=32, default="WAITING")
    results = models.IntegerField(default=0)

    class Meta:
        app_label = "bench"
        db_table = "orders"


class Handling:
    """The commands of the agent `handler`. `way` is text or ORM."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(LANES)  # each keeps its connection
        self._events: list[Event] = []
        self._way = ""

    async def prepare(self, count: int, way: str) -> dict[str, Any]:
        """Prepare the next command."""
        self._events, self._way = make_events(WARM_UP + count, 0, 200), way
        await Order.objects.abulk_create(Order(task_id=event.task_id) for event in self._events)
        return {}

    async def group(self, concurrency: int) -> dict[str, Any]:
        """Use one InboxQueue with a plain function and this number of callers."""

        def on_result(tx: SyncTransaction, event: Event) -> None:
            if self._way == "text":
                tx.execute(SQL.format(":state", ":task"), {"state": event.state, "task": event.task_id})
            else:
                _update(event)

        async with queued(DATABASE, Handler(on_result)) as (queue, apply):
            took = await self._measure(apply, concurrency)
        return took | {"events a group": queue.tally.commands / queue.tally.groups}

    async def plain(self, concurrency: int) -> dict[str, Any]:
        """Use threads with one `atomic` for each event. The inbox's statements are SQL, which is the fastest way."""

        def one(event: Event) -> None:
            record = record_of(event, consumer_name=NAME, queue_id=QUEUE)
            with transaction.atomic(), connection.cursor() as cursor:
                cursor.execute(INSERT_INBOX.text, arguments(INSERT_INBOX, record.inbox))
                cursor.execute(ADVANCE_VIEW.text, arguments(ADVANCE_VIEW, record.view))
                if self._way == "text":
                    cursor.execute(SQL.format("%s", "%s"), [event.state, event.task_id])
                else:
                    _update(event)

        loop = asyncio.get_running_loop()
        return await self._measure(lambda event: loop.run_in_executor(self._threads, one, event), concurrency)

    async def _measure(self, store: Callable[[Event], Awaitable[object]], concurrency: int) -> dict[str, Any]:
        await side_by_side(store, self._events[:WARM_UP], concurrency)
        took = await timed(side_by_side(store, self._events[WARM_UP:], concurrency))
        if wrong := await Order.objects.exclude(results=1).acount():
            raise RuntimeError(f"{wrong} orders were not updated exactly once")
        return took


def _update(event: Event) -> None:
    Order.objects.filter(task_id=event.task_id).update(state=event.state, results=models.F("results") + 1)


if __name__ == "__main__":
    with connection.schema_editor() as editor:
        editor.create_model(Order)
    handling = Handling()
    asyncio.run(serve(prepare=handling.prepare, group=handling.group, plain=handling.plain))
