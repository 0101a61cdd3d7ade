"""Finds out whether a COMMIT without an answer has succeeded, for the callbacks that wait for it.

The event itself is still settled by its next try. But if that finds a duplicate, it cannot tell whether this
transaction or another process has stored it, and only the one that has may run its callbacks. So the transaction reads
a *witness* before its COMMIT: the time, in microseconds, that it has written into one of its rows.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.errors import NotCommitted
from orbit.mysql.statement import statement_of

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import BoundStatement, Transaction

SETTLE_TIMEOUT_S: Final = 5.0
"""The event's next try waits so long at most, which leaves time for it in the lease."""
_PAUSE_S: Final = 0.1


class Witness:
    """`query` reads that time with a shared lock, and so waits until the old session has committed or rolled back."""

    def __init__(self, query: BoundStatement) -> None:
        self._query = query
        self._rows: list[tuple[Any, ...]] = []

    @property
    def sql(self) -> str:
        statement, parameters = self._query
        return statement_of(statement).sql(parameters).decode()

    async def read(self, transaction: Transaction) -> None:
        """Call this in the transaction, after its last write."""
        self._rows = await transaction.fetch(*self._query)

    async def has_committed(self, lane: Lane | LanePool) -> bool | None:
        """Return None if the database does not tell in time, or if another transaction has the row. Safe to cancel."""
        now = asyncio.get_running_loop().time
        deadline = now() + SETTLE_TIMEOUT_S
        while (left_s := deadline - now()) > 0:
            try:
                rows, is_oceanbase = await lane.read(self._read_again, budget_s=left_s)
            except NotCommitted as error:
                if not error.kind.is_transient:
                    return None
            else:
                if rows:
                    return True if rows == self._rows else None
                if not is_oceanbase:  # which does not wait for a row that is not committed yet
                    return False
            await asyncio.sleep(_PAUSE_S)
        return None

    async def _read_again(self, transaction: Transaction) -> tuple[list[tuple[Any, ...]], bool]:
        return await transaction.fetch(*self._query), transaction.is_oceanbase
