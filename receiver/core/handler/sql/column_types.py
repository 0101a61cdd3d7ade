"""Looks up the types of the columns that `timestamps` needs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from receiver.core.handler.sql.timestamps import COLUMNS, MARK, READ_COUNTS, MarkedStatement, Tables

if TYPE_CHECKING:
    import re
    from collections.abc import Sequence

    from orbit.mysql.transaction import Transaction


class ColumnTypes:
    """Its cache lasts one transaction, so that a migration of the user's tables needs no restart."""

    def __init__(self, transaction: Transaction, quoted_or_comment: re.Pattern[str]) -> None:
        self._transaction = transaction
        self._quoted_or_comment = quoted_or_comment
        self._tables: dict[frozenset[str], Tables] = {}

    async def convert_timestamps(self, statements: Sequence[str]) -> list[str]:
        """Return the statements that MySQL is about to run, converted. A cancellation closes the connection."""
        converted, has_looked_up, counts = [], False, None
        for sql in statements:
            if MARK not in sql:
                converted.append(sql)
                continue
            marked = self._parse(sql)
            if (names := marked.names) not in self._tables:
                # A lookup changes what MySQL remembers of the handler's previous statement.
                if not has_looked_up and self._parse(statements[0]).reads_counts:
                    (counts,) = (await self._transaction.run_as_application(READ_COUNTS)).rows or ()
                self._tables[names], has_looked_up = await self._look_up(names), True
            converted.append(marked.text(self._tables[names]))
        if counts is not None:
            converted[0] = self._parse(converted[0]).with_counts(*counts)
        return converted

    def _parse(self, sql: str) -> MarkedStatement:
        return MarkedStatement(sql, self._quoted_or_comment)

    async def _look_up(self, names: frozenset[str]) -> Tables:
        (answer,) = await self._transaction.together((COLUMNS, {"names": sorted(names)}), then_application=True)
        tables: dict[str, dict[str, str]] = {}
        for table, column, data_type in answer.rows:
            tables.setdefault(table, {})[column] = data_type
        return tables
