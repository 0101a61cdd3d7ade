"""Statements that a test runs beside the product, each on a connection of its own.

The event loop of a test also serves its nodes and proxies. A blocking call would stop them while their time limits go
on, so these functions run the driver in a thread, and `tests/support/event_loop.py` refuses it on the loop.
"""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any

import pymysql

from orbit.sandbox.mysql.server import admin_cursor
from tests.support.platform.layout import in_layout

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.dsn import DSN


class Session:
    """An open connection with autocommit, for statements that need a common session."""

    def __init__(self, cursor: pymysql.cursors.Cursor) -> None:
        self.cursor = cursor

    async def sql(self, text: str, *values: Any) -> list[tuple[Any, ...]]:
        """Run a statement and return its rows."""
        await asyncio.to_thread(self.cursor.execute, in_layout(text), values or None)
        return list(self.cursor.fetchall())


@asynccontextmanager
async def session(dsn: DSN) -> AsyncIterator[Session]:
    """Connect until the context ends."""
    opening = admin_cursor(dsn)
    cursor = await asyncio.to_thread(opening.__enter__)
    try:
        yield Session(cursor)
    finally:
        await asyncio.to_thread(opening.__exit__, None, None, None)


async def sql(dsn: DSN, text: str, *values: Any) -> list[tuple[Any, ...]]:
    """Run a statement, commit it, and return its rows."""
    return (await asyncio.to_thread(_run, dsn, text, values))[1]


async def named_rows(dsn: DSN, text: str, *values: Any) -> list[dict[str, Any]]:
    """Like `sql`, with the names of the columns."""
    names, rows = await asyncio.to_thread(_run, dsn, text, values)
    return [dict(zip(names, row, strict=True)) for row in rows]


async def disconnect(dsn: DSN, user: str) -> None:
    """End the sessions of an account, because they keep the limits and privileges with which they began."""
    for (session_id,) in await sql(dsn, "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = %s", user):
        with suppress(pymysql.OperationalError):  # it has ended meanwhile
            await sql(dsn, "KILL %s", session_id)


def _run(dsn: DSN, text: str, values: tuple[Any, ...]) -> tuple[list[str], list[tuple[Any, ...]]]:
    with admin_cursor(dsn) as cursor:
        cursor.execute(in_layout(text), values or None)
        return [column[0] for column in cursor.description or ()], list(cursor.fetchall())
