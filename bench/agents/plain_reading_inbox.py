"""An inbox whose code reads, with one transaction for each result, in threads with PyMySQL.

Its code stays right in one of two ways: it has one connection, or it has four and reads with FOR UPDATE.
"""

from __future__ import annotations

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from sqlalchemy import URL, Connection, create_engine
from sqlalchemy.orm import Session

from bench.agents import earnings
from bench.agents.inbox import LANES
from bench.agents.plain_inbox import Rows, make_backlog
from bench.harness.agent import serve
from bench.harness.work import timed
from orbit.mysql.dsn import DSN
from receiver.core.inbox.statements import ADVANCE_VIEW, INSERT_INBOX


def _record(connection: Connection, rows: Rows) -> None:
    connection.exec_driver_sql(INSERT_INBOX.text, tuple(rows.inbox))
    connection.exec_driver_sql(ADVANCE_VIEW.text, tuple(rows.view))


def _store_with_django(rows: Rows, *, for_update: bool) -> None:
    from django.db import connection, transaction

    from bench.agents.django_earnings import earn  # it sets Django up

    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(INSERT_INBOX.text, rows.inbox)
        cursor.execute(ADVANCE_VIEW.text, rows.view)
        earn(rows.entry, for_update=for_update)


async def main(dsn: DSN) -> None:
    """Answer commands. `prepare` makes a list of results with their digests, and `store` stores it."""
    url = URL.create("mysql+pymysql", dsn.user, dsn.password, *dsn.hosts[0], dsn.database)
    engine = create_engine(url, pool_size=LANES, isolation_level="READ COMMITTED")
    threads = {False: ThreadPoolExecutor(1), True: ThreadPoolExecutor(LANES)}  # each keeps its connection of Django
    backlog: list[Rows] = []

    def store_with_sql(rows: Rows, *, for_update: bool) -> None:
        with engine.begin() as connection:
            _record(connection, rows)
            earnings.earn_with_sql(connection, rows.entry, for_update=for_update)

    def store_with_orm(rows: Rows, *, for_update: bool) -> None:
        with Session(engine) as session, session.begin():
            _record(session.connection(), rows)
            earnings.earn_with_orm(session, rows.entry, for_update=for_update)

    ways = {"SQL": store_with_sql, "SQLAlchemy's ORM": store_with_orm, "Django's ORM": _store_with_django}

    async def prepare(count: int, wallets: str) -> dict[str, Any]:
        backlog[:] = make_backlog(count, wallets)
        return {"task_ids": [rows.entry["task_id"] for rows in backlog]}

    async def store(style: str, *, for_update: bool) -> dict[str, Any]:
        def store_all() -> None:
            list(threads[for_update].map(partial(ways[style], for_update=for_update), backlog))

        return await timed(asyncio.to_thread(store_all))

    try:
        await serve(prepare=prepare, store=store)
    finally:
        engine.dispose()


if __name__ == "__main__":
    asyncio.run(main(DSN.parse(os.environ["ORBIT_RECEIVER_DSN"])))
