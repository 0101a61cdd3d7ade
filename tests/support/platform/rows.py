"""Read a node's database, or bring it into a state that is not possible through the product's interfaces."""

from __future__ import annotations

import asyncio
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from sqlalchemy import text

from bench.harness.meters import statements
from orbit.mysql.statement import Statement, compile_statement
from orbit.server.records.layout import table_name
from tests.support.database import admin
from tests.support.platform.layout import in_layout
from tests.support.processes.waiting import eventually

if TYPE_CHECKING:
    from collections import Counter

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import Transaction
    from orbit.sandbox import MySQLServer
    from tests.support.platform.nodes import Node

DEADLINE_S = 10.0


@lru_cache
def sql(statement: str) -> Statement:
    """Prepare a statement, with :name for its parameters."""
    return compile_statement(text(in_layout(statement)))


async def rows(node: Node, statement: str, **parameters: Any) -> list[tuple[Any, ...]]:
    """Run one statement in its own transaction. Return its rows, if it has any."""

    async def work(tx: Transaction) -> list[tuple[Any, ...]]:
        return await tx.fetch(sql(statement), parameters)

    return await node.platform.pool.run(work, budget_s=10.0)


async def waiting_for_lock(mysql: MySQLServer, dsn: DSN, table: str) -> None:
    """Return as soon as a session waits for a row lock of `table` in this database."""
    if mysql.way == "seekdb":
        await eventually(lambda: admin.sql(mysql.admin, "SELECT 1 FROM oceanbase.__all_virtual_lock_wait_stat"))
        return
    waits = (
        "SELECT 1 FROM performance_schema.data_lock_waits w JOIN performance_schema.data_locks l"
        " ON l.engine_lock_id = w.requesting_engine_lock_id WHERE l.object_schema = %s AND l.object_name = %s"
    )
    await eventually(lambda: admin.sql(mysql.admin, waits, dsn.database, table_name(table)))


async def statement_counts(mysql: MySQLServer, dsn: DSN) -> Counter[str]:
    """The number of statements of each kind that the server has counted for the account of this DSN.

    `DO` is left out, because each idle connection sends one every few seconds, whatever the test does.
    """
    # MySQL counts a statement after it has sent the answer. On a busy machine, the client can be ahead of it.
    unfinished = (
        "SELECT event_name FROM performance_schema.events_statements_current"
        " JOIN performance_schema.threads USING (thread_id) WHERE processlist_user = %s AND end_event_id IS NULL"
    )
    await eventually(lambda: admin.sql(mysql.admin, unfinished, dsn.user), lambda found: not found)
    counts = await asyncio.to_thread(statements, mysql.admin, dsn.user)
    del counts["do"]
    return counts
