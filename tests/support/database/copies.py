"""Run an installation once in each process of pytest, and give later tests a copy of the tables that it has made.

Django's `migrate` and the installer of an embedded Orbit each take seconds of CPU. A copy takes a third of a second. A
test of the installation itself must not use this, because it could get a copy.
"""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from typing import TYPE_CHECKING

from orbit.protocol.json.values import new_id
from orbit.sandbox.mysql.server import admin_cursor
from tests.support.database.admin import sql
from tests.support.platform.databases import statements_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit.mysql.dsn import DSN

_QUOTED_ID = re.compile(r"'[0-9a-f]{32}'")

_originals: dict[tuple[str, str, str], list[str]] = {}
"""The statements that make a copy, by the kind of installation, the server's version and the database's collation."""


async def install_or_copy(kind: str, dsn: DSN, install: Callable[[], Awaitable[object]]) -> None:
    """Fill the database as `install` does. `kind` must name all that decides which tables and rows it makes.

    All servers of one version share the original, including a test's `own_mysql`. A copy has the original's times, but
    ids of its own, because the product tells installations apart by the ids of their queues and by their fences' marks.
    """
    if await sql(dsn, "SHOW TABLES"):  # these would become part of each copy
        await install()
        return
    ((version, collation),) = await sql(dsn, "SELECT VERSION(), @@collation_database")
    key = (kind, version, collation)
    if key in _originals:
        await asyncio.to_thread(_load, dsn, _with_new_ids(_originals[key]))
    else:
        await install()
        _originals[key] = await asyncio.to_thread(_dump, dsn)


def _with_new_ids(statements: list[str]) -> list[str]:
    """Replace each id by a new one, and by the same one wherever it occurs."""
    new_ids: defaultdict[str, str] = defaultdict(lambda: f"'{new_id()}'")
    return [_QUOTED_ID.sub(lambda found: new_ids[found[0]], statement) for statement in statements]


def _dump(dsn: DSN) -> list[str]:
    with admin_cursor(dsn) as cursor:
        return list(statements_of(cursor))


def _load(dsn: DSN, statements: list[str]) -> None:
    with admin_cursor(dsn) as cursor:
        cursor.execute("SET foreign_key_checks = 0")  # the tables come in the order of their names
        for statement in statements:
            cursor.execute(statement)
