"""Refuses a handler's write to a non-transactional table, whose changes no rollback undoes, such as MyISAM's.

The receiver repeats transactions, and each repetition would change such a table once more. The tables are looked up at
the start, so that the check costs a call no round trip. It only sees the table that a statement names as its one
target, and so no write of a trigger, of a stored function, through a view or in a join.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeAlias

from orbit.mysql.statement import Statement
from receiver.core.handler.mistakes import ACCEPT_VARIABLE
from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.handler.sql.targets import target_of, written_table

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit.mysql.transaction import Transaction
    from receiver.core.handler.sql.guard import StatementGuard

TableName: TypeAlias = tuple[str, str]
"""The names of a database and of a table in it."""

# An account only sees the tables on which it has a privilege.
_NONTRANSACTIONAL: Final = Statement(
    "SELECT TABLE_SCHEMA, TABLE_NAME, @@lower_case_table_names FROM information_schema.TABLES"
    " WHERE TABLE_TYPE = 'BASE TABLE'"
    " AND TABLE_SCHEMA NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')"
    " AND ENGINE IN (SELECT ENGINE FROM information_schema.ENGINES WHERE TRANSACTIONS = 'NO')"
)

_known: Final[dict[tuple[str, str, str | None], NontransactionalTables]] = {}
"""The last lookup for each server, account and database."""


class NontransactionalTables:
    """The non-transactional tables that an account sees. `database` is that of a table whose name has none."""

    def __init__(self, names: Iterable[TableName], database: str | None, *, ignores_case: bool) -> None:
        self.names = sorted(names)
        self._database = database or ""
        self._ignores_case = ignores_case
        self._by_key = {self._key(*name): name for name in self.names}
        self._in_upper_case = {table.upper() for _, table in self.names}

    def written_by(self, sql: str, code: str, guard: StatementGuard) -> TableName | None:
        """Return the non-transactional table that a statement writes. `code` is the guard's."""
        if not self.names or written_table(code) not in self._in_upper_case:
            return None
        if (target := target_of(guard.mask(sql))) is None:
            return None
        database, table = target
        return self._by_key.get(self._key(database or self._database, table))

    def _key(self, database: str, table: str) -> TableName:
        return (database.lower(), table.lower()) if self._ignores_case else (database, table)


class NontransactionalWriteCheck:
    """Checks the statements of one call. `refused` is the table for which it has raised."""

    def __init__(self, tables: NontransactionalTables) -> None:
        self._tables = tables
        self.refused: TableName | None = None

    def check(self, sql: str, code: str, guard: StatementGuard) -> None:
        """Raise NotAllowed if the statement writes a non-transactional table."""
        if (name := self._tables.written_by(sql, code, guard)) is not None:
            self.refused = name
            raise NotAllowed(
                f"no rollback undoes a write to {'.'.join(name)}, so a repeated call would repeat it: change the"
                f" table's engine to InnoDB. If the write may be repeated, set {ACCEPT_VARIABLE}=1"
            )

    async def was_outdated(self, transaction: Transaction) -> bool:
        """Whether a write was refused although its table has been converted since the last lookup. Safe to cancel."""
        if self.refused is None or transaction.failure is not None:
            return False
        return self.refused not in (await look_up_nontransactional_tables(transaction)).names


async def look_up_nontransactional_tables(transaction: Transaction) -> NontransactionalTables:
    """Ask the server, and keep the answer for later calls. Raises StatementFailed. Safe to cancel."""
    rows = await transaction.fetch(_NONTRANSACTIONAL)
    tables = _known[await _viewpoint(transaction)] = NontransactionalTables(
        ((database, table) for database, table, _ in rows),
        (await transaction.application()).database,
        ignores_case=any(lower_case_table_names for *_, lower_case_table_names in rows),
    )
    return tables


async def known_nontransactional_tables(transaction: Transaction) -> NontransactionalTables:
    """Return the last lookup. Without one, as in a repair or after a failover, make it now. Safe to cancel."""
    return _known.get(await _viewpoint(transaction)) or await look_up_nontransactional_tables(transaction)


async def _viewpoint(transaction: Transaction) -> tuple[str, str, str | None]:
    application = await transaction.application()
    return application.server_id, transaction.dsn.user, application.database
