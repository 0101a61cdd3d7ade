"""Tell by two tables whether a dump is half loaded into a database.

A dump replaces the tables in the order of their names, so these two come first and last. Each has a *mark*, and one
transaction changes both. So the marks are equal in every consistent dump and on every replica, and differ while an
older dump is being loaded.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit.error_numbers import NO_SUCH_TABLE
from orbit.mysql.errors import NotCommitted
from orbit.mysql.statement import Statement

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

LOOK_S: Final = 1.0
CALL_S: Final = 10.0


class Marks(NamedTuple):
    """The marks of both tables at one moment, and how many of the tables exist. One without a mark has None."""

    first: Any
    last: Any
    tables: int = 2

    @property
    def differ(self) -> bool:
        """Whether a dump is half loaded. Two tables without a mark, as before an installation, do not show that."""
        return bool(self.first != self.last)

    @property
    def agree(self) -> bool:
        return self.first is not None and not self.differ


@dataclass(frozen=True, slots=True)
class FenceTables:
    """The two tables. `mark` is the SQL for the mark in either, and `first_row` selects its row in the first.

    `risk` says what can happen if an operator goes on with half-loaded tables. The methods that read raise
    NotCommitted, and are safe to cancel.
    """

    first: str
    last: str
    mark: str
    risk: str
    first_row: str = "TRUE"

    @property
    def loading_reason(self) -> str:
        return (
            "a backup is being loaded into the database. If none is, the last one was not loaded completely, or a"
            " worker has run meanwhile: stop all workers, and load it again. If it is complete but has no table"
            f" {self.last}, or to go on with the tables as they are, although {self.risk}, drop the tables {self.first}"
            f" and {self.last}, and run `receiver migrate`"
        )

    def select_marks(self, present: Collection[str]) -> Statement:
        """Return the query for both marks, which only reads those of the two tables that are `present`."""
        first = f"(SELECT {self.mark} FROM {self.first} WHERE {self.first_row})" if self.first in present else "NULL"
        last = f"(SELECT {self.mark} FROM {self.last})" if self.last in present else "NULL"
        return Statement(f"SELECT {first}, {last}")

    async def read_in(self, transaction: Transaction) -> Marks:
        """Read the marks in a transaction, which fails if a table is missing."""
        return await self._read_marks((self.first, self.last), transaction)

    async def read(self, lanes: Lane | LanePool) -> Marks:
        """Read the marks, also if a table is missing."""
        read = self.read_in
        while True:  # a load can drop a further table between any two queries
            try:
                return await lanes.read(read, budget_s=CALL_S)
            except NotCommitted as failure:
                if failure.errno != NO_SUCH_TABLE:
                    raise
            read = partial(self._read_marks, await lanes.read(self._read_present, budget_s=CALL_S))

    async def is_half_loaded(self, lanes: Lane | LanePool) -> bool:
        return (await self.read(lanes)).differ

    async def wait_until(self, lanes: Lane | LanePool, is_loaded: Callable[[Marks], bool]) -> None:
        """Wait for the end of a load, without a limit. Raises nothing."""
        while True:
            await asyncio.sleep(LOOK_S)
            # A load can lock the tables, and a second try can begin by dropping the database.
            with suppress(NotCommitted):
                if is_loaded(await self.read(lanes)):
                    return

    async def _read_marks(self, present: Collection[str], transaction: Transaction) -> Marks:
        ((first, last),) = await transaction.fetch(self.select_marks(present))
        return Marks(first, last, len(present))

    async def _read_present(self, transaction: Transaction) -> list[str]:
        query = Statement(
            "SELECT table_name FROM information_schema.tables"
            f" WHERE table_schema = DATABASE() AND table_name IN ('{self.first}', '{self.last}')"
        )
        return [name for (name,) in await transaction.fetch(query)]
