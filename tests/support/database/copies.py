"""Run an installation once in each process of pytest, and give later tests a copy of the tables that it has made.

An embedded Orbit is installed by a child process, which takes seconds of CPU. A copy takes a third of a second. A test
of the installation itself must not use this, because it could get a copy.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from orbit.sandbox.mysql.server import admin_cursor
from tests.support.database.admin import sql
from tests.support.platform.databases import statements_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit.mysql.dsn import DSN

_statements_by_kind: dict[str, list[str]] = {}


async def install_or_copy(kind: str, dsn: DSN, install: Callable[[], Awaitable[object]]) -> None:
    """Fill the database as `install` does. `kind` must name all that decides which tables and rows it makes.

    The copies have the ids and times of the original, as if each were restored from its backup. They do not disturb
    each other, because the names of the product's locks contain the database's name.
    """
    if await sql(dsn, "SHOW TABLES"):  # these would become part of each copy
        await install()
    elif kind in _statements_by_kind:
        await asyncio.to_thread(_load, dsn, _statements_by_kind[kind])
    else:
        await install()
        _statements_by_kind[kind] = await asyncio.to_thread(_dump, dsn)


def _dump(dsn: DSN) -> list[str]:
    with admin_cursor(dsn) as cursor:
        return list(statements_of(cursor))


def _load(dsn: DSN, statements: list[str]) -> None:
    with admin_cursor(dsn) as cursor:
        cursor.execute("SET foreign_key_checks = 0")  # the tables come in the order of their names
        for statement in statements:
            cursor.execute(statement)
