"""Add the indexes that a table lacks, because the release that created it had none of them yet.

MySQL builds an ordinary index while others go on reading and writing. For `by_task`, which is on an expression, writers
of the inbox wait. Those are only receivers, and their results wait in Orbit.

A build also needs the table to itself for a moment, at its beginning and its end. All other statements queue behind
that request, so it only waits briefly for an open transaction, and is then repeated.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from sqlalchemy.schema import CreateIndex

from orbit.error_numbers import LOCK_WAIT_TIMEOUT
from orbit.mysql.errors import DatabaseError
from orbit.mysql.lane import Lane
from orbit.mysql.statement import DIALECT, Statement
from orbit.mysql.times import LaneTimes
from receiver.core.records.catalog import find_missing_indexes, read_visible_tables
from receiver.core.records.state import CALL_TIMEOUT_S

if TYPE_CHECKING:
    from orbit.mysql.dsn import DSN

LOCK_TRIES: Final = 30
PAUSE_S: Final = 1.0
_BUILD_S: Final = 24 * 3600.0
"""A large table can take hours."""
_TIMES: Final = LaneTimes(statement_s=_BUILD_S, commit_s=_BUILD_S, metadata_lock_s=1)


async def read_missing_indexes(lane: Lane) -> dict[str, Statement]:
    """Return the statement for each missing index, by a description such as "by_time of receiver_inbox"."""
    missing = find_missing_indexes(await lane.read(read_visible_tables, budget_s=CALL_TIMEOUT_S))
    return {
        f"{index.name} of {index.table}": Statement(str(CreateIndex(index).compile(dialect=DIALECT)))
        for index in missing
    }


async def add_index(dsn: DSN, name: str, statement: Statement) -> None:
    """Add one of `read_missing_indexes`. Raises NotCommitted and CommitUnconfirmed. Safe to cancel and to repeat."""
    async with Lane(dsn, _TIMES, name="receiver-migrate-index") as lane:
        for tries in range(1, LOCK_TRIES + 1):
            try:
                await lane.define(statement, budget_s=_BUILD_S)
            except DatabaseError as error:
                if name not in await read_missing_indexes(lane):  # another migration was quicker
                    return
                if error.errno != LOCK_WAIT_TIMEOUT or tries == LOCK_TRIES:
                    raise
                await asyncio.sleep(PAUSE_S)
            else:
                return
