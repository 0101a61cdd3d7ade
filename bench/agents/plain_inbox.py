"""An inbox that credits wallets with one transaction for each result. Argument: SQLAlchemy, or Django for its ORM."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final, NamedTuple

from sqlalchemy import URL, text
from sqlalchemy.ext.asyncio import create_async_engine

from bench.agents.inbox import LANES, NAME, arguments, make_events
from bench.events import QUEUE
from bench.harness.agent import serve
from bench.harness.arrivals import arrivals
from bench.harness.wallets import CREDIT, RECORD, WALLETS, LedgerRow
from bench.harness.work import side_by_side, timed
from orbit.mysql.dsn import DSN
from receiver.core.inbox.record import record_of
from receiver.core.inbox.statements import ADVANCE_VIEW, INSERT_INBOX

STATEMENTS: Final = text(CREDIT), text(RECORD)


class Rows(NamedTuple):
    """One result's values for the inbox, the view and the ledger."""

    inbox: list[Any]
    view: list[Any]
    entry: LedgerRow


def make_backlog(count: int, wallets: str) -> list[Rows]:
    """Make so many results, with their digests."""
    backlog = []
    for event in make_events(count, 0, 0):
        record = record_of(event, consumer_name=NAME, queue_id=QUEUE)
        entry = WALLETS[wallets].entry(event.task_id)
        backlog.append(Rows(arguments(INSERT_INBOX, record.inbox), arguments(ADVANCE_VIEW, record.view), entry))
    return backlog


def _store_with_django(rows: Rows) -> None:
    from django.db import connection, transaction

    from bench.agents.django_credits import credit  # it sets Django up

    inbox, view, entry = rows
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(INSERT_INBOX.text, inbox)
        cursor.execute(ADVANCE_VIEW.text, view)
        credit(entry)


async def main(dsn: DSN, library: str) -> None:
    """Answer commands. `prepare` makes a list of results with their digests, and the others store it."""
    url = URL.create("mysql+aiomysql", dsn.user, dsn.password, *dsn.hosts[0], dsn.database)
    engine = create_async_engine(url, pool_size=LANES, isolation_level="READ COMMITTED")
    threads = ThreadPoolExecutor(LANES)  # each keeps its connection of Django
    backlog: list[Rows] = []

    async def prepare(count: int, wallets: str) -> dict[str, Any]:
        backlog[:] = make_backlog(count, wallets)
        return {"task_ids": [rows.entry["task_id"] for rows in backlog]}

    async def store_one(rows: Rows) -> None:
        inbox, view, entry = rows
        async with engine.begin() as connection:
            await connection.exec_driver_sql(INSERT_INBOX.text, tuple(inbox))
            await connection.exec_driver_sql(ADVANCE_VIEW.text, tuple(view))
            for statement in STATEMENTS:
                await connection.execute(statement, entry)

    async def store_in_thread(rows: Rows) -> None:
        await asyncio.get_running_loop().run_in_executor(threads, _store_with_django, rows)

    async def store() -> dict[str, Any]:
        return await timed(side_by_side(store_in_thread if library == "Django" else store_one, backlog, LANES))

    async def store_steadily(rate: float) -> dict[str, Any]:
        """Let the results arrive at this rate. Return the milliseconds from each one's arrival to its commit."""
        loop, lanes = asyncio.get_running_loop(), asyncio.Semaphore(LANES)

        async def store_in_turn(rows: Rows, arrived: float) -> float:
            async with lanes:
                await store_one(rows)
            return (time.monotonic() - arrived) * 1000

        def arrive() -> list[Future[float]]:
            return [
                asyncio.run_coroutine_threadsafe(store_in_turn(backlog[number], time.monotonic()), loop)
                for number in arrivals(len(backlog), rate)
            ]

        return {"ms": [await asyncio.wrap_future(stored) for stored in await asyncio.to_thread(arrive)]}

    try:
        await serve(prepare=prepare, store=store, store_steadily=store_steadily)
    finally:
        await engine.dispose()


if __name__ == "__main__":
    asyncio.run(main(DSN.parse(os.environ["ORBIT_RECEIVER_DSN"]), sys.argv[1]))
