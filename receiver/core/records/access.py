"""Shared helpers for the receiver's SQL: build statements, read rows, page through them, and retry after an error."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from orbit.mysql.statement import Parameter, Statement, with_names
from orbit.runtime.retry import retry

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

T = TypeVar("T")

LONG_AGO: Final = datetime(1000, 1, 1)  # noqa: DTZ001 - MySQL's earliest DATETIME; all of ours are in UTC

NOW: Final = Statement("SELECT UTC_TIMESTAMP(6)")
_PYFORMAT_PARAMETER: Final = re.compile(r"%\((\w+)\)s")


def sql(text: str) -> Statement:
    return with_names(text.replace("$scope", "consumer_name = $consumer_name AND queue_id = $queue_id"))


def pyformat_sql(text: str) -> Statement:
    """Return a statement from SQL with `%(name)s` parameters, which an application's own driver can execute too."""
    return Statement(_PYFORMAT_PARAMETER.sub("%s", text), tuple(_PYFORMAT_PARAMETER.findall(text)))


@dataclass(frozen=True, slots=True)
class RowReader:
    """Runs SELECTs, and adds to each the parameters of `scope` that it uses. Safe to cancel.

    A failed SELECT raises NotCommitted.
    """

    lane: Lane | LanePool
    scope: Mapping[str, str]
    budget_s: float
    tries: int = 1

    async def fetch(self, statement: Statement, **parameters: Parameter) -> list[tuple[Any, ...]]:
        """If a parameter is an empty list, return no rows, because `IN ()` is not valid SQL."""
        if [] in parameters.values():
            return []
        values = {name: value for name, value in self.scope.items() if name in statement.names} | parameters
        read = partial(self.lane.read, lambda tx: tx.fetch(statement, values), budget_s=self.budget_s)
        return await retry_transient(read, self.tries)

    async def now(self) -> datetime:
        now_utc: datetime = (await self.fetch(NOW))[0][0]
        return now_utc

    async def pages(
        self, statement: Statement, most: int, **parameters: Parameter
    ) -> AsyncIterator[list[tuple[Any, ...]]]:
        """Yield the pages of a SELECT that is ordered by its first column, which must be a text."""
        after = ""
        while rows := await self.fetch(statement, after=after, most=most, **parameters):
            yield rows
            if len(rows) < most:
                return
            after = rows[-1][0]


async def keyset_pages(
    fetch: Callable[..., Awaitable[list[tuple[Any, ...]]]], **position: Parameter
) -> AsyncIterator[list[tuple[Any, ...]]]:
    """Page through a SELECT that is ordered by its first columns. `position` has a parameter for each, in order."""
    while rows := await fetch(**position):
        position = dict(zip(position, rows[-1], strict=False))
        yield rows


async def execute_each(tx: Transaction, statement: Statement, rows: Sequence[Sequence[Any]]) -> int:
    """Run a statement once for each row, whose first columns are its parameters. Return the number of rows.

    Pruning uses this to delete by whole primary keys, because for a list or a range, MySQL may also lock the
    neighbouring rows. Safe to cancel.
    """
    if rows:
        await tx.together(*((statement, dict(zip(statement.names, row, strict=False))) for row in rows))
    return len(rows)


async def retry_transient(
    call: Callable[[], Awaitable[T]], tries: int, *, pause_s: float = 1.0, idempotent: bool = False
) -> T:

    def delay_after(error: Exception, tries_so_far: int) -> float | None:
        is_transient = isinstance(error, NotCommitted) and error.kind.is_transient
        can_repeat = is_transient or (idempotent and isinstance(error, CommitUnconfirmed))
        return pause_s if can_repeat and tries_so_far < tries else None

    return await retry(call, delay_after)
