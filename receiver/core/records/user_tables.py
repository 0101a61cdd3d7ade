"""The SQL that examines the application's tables for `doctor` and `receiver reprocess --rebuild`, and empties one.

information_schema shows a foreign key only to an account with a privilege on the table that has it, and a trigger only
to one with TRIGGER.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.statement import Statement
from receiver.core.records.access import sql

if TYPE_CHECKING:
    from orbit.mysql.transaction import Transaction

_TABLE: Final = sql(
    "SELECT TABLE_NAME, TABLE_TYPE, ENGINE FROM information_schema.TABLES"
    " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = $table"
)
_CHILDREN: Final = sql(
    "SELECT DISTINCT IF(TABLE_SCHEMA = DATABASE(), TABLE_NAME, CONCAT(TABLE_SCHEMA, '.', TABLE_NAME))"
    " FROM information_schema.KEY_COLUMN_USAGE"
    " WHERE REFERENCED_TABLE_SCHEMA = DATABASE() AND REFERENCED_TABLE_NAME = $table"
)
_TRIGGERS: Final = sql(
    "SELECT TRIGGER_NAME FROM information_schema.TRIGGERS"
    " WHERE EVENT_OBJECT_SCHEMA = DATABASE() AND EVENT_OBJECT_TABLE = $table"
)
_FUNCTIONS: Final = sql(
    "SELECT DISTINCT ROUTINE_NAME FROM information_schema.ROUTINES"
    " WHERE ROUTINE_TYPE = 'FUNCTION' AND ROUTINE_SCHEMA <> 'sys'"
)
COUNT_EVENTS: Final = sql(
    "SELECT COUNT(*) FROM receiver_inbox WHERE consumer_name IN ($names) AND queue_id = $queue_id"
)
_MAX_NAMED_TABLES: Final = 10
WITHOUT_ROLLBACK: Final = Statement(
    "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES WHERE TABLE_TYPE = 'BASE TABLE'"  # noqa: S608
    " AND TABLE_SCHEMA NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')"
    " AND ENGINE IN (SELECT ENGINE FROM information_schema.ENGINES WHERE TRANSACTIONS = 'NO')"
    f" ORDER BY TABLE_SCHEMA, TABLE_NAME LIMIT {_MAX_NAMED_TABLES}"
)


class UserTable(NamedTuple):
    """`children` are the tables with a foreign key to it."""

    name: str
    is_transactional: bool
    has_rows: bool
    children: list[str]
    triggers: list[str]

    @property
    def conversion_ddl(self) -> str:
        """The statement with which an operator makes it transactional."""
        return f"ALTER TABLE {self.name} ENGINE = InnoDB"


async def read_table(transaction: Transaction, name: str) -> UserTable | None:
    """Return None unless the account sees a table with this name. A view is none."""
    found = await transaction.fetch_one(_TABLE, {"table": name})
    if found is None or found[1] != "BASE TABLE":
        return None
    table = {"table": found[0]}
    return UserTable(
        name=found[0],
        is_transactional=transaction.is_oceanbase or found[2] == "InnoDB",
        has_rows=await has_rows(transaction, name),
        children=[child for (child,) in await transaction.fetch(_CHILDREN, table)],
        triggers=[trigger for (trigger,) in await transaction.fetch(_TRIGGERS, table)],
    )


async def has_rows(transaction: Transaction, name: str) -> bool:
    return bool(await transaction.fetch(_about(name, "SELECT 1 FROM {} LIMIT 1")))


async def count_rows(transaction: Transaction, name: str) -> int:
    ((count,),) = await transaction.fetch(_about(name, "SELECT COUNT(*) FROM {}"))
    return int(count)


async def delete_all(transaction: Transaction, name: str, *, checks_keys: bool) -> None:
    """Unlike TRUNCATE, this can be rolled back."""
    hint = "" if checks_keys else "/*+ SET_VAR(foreign_key_checks = OFF) */ "
    await transaction.execute(_about(name, f"DELETE {hint}FROM {{}}"))


async def delete_none(transaction: Transaction, name: str) -> None:
    """MySQL checks the privilege all the same."""
    await transaction.execute(_about(name, "DELETE FROM {} WHERE FALSE"))


async def read_functions(transaction: Transaction) -> list[str]:
    """Return the names of the stored functions in any database. An account sees all that it may call."""
    return [name for (name,) in await transaction.fetch(_FUNCTIONS)]


def _about(name: str, text: str) -> Statement:
    return Statement(text.format(f"`{name.replace('`', '``').replace('%', '%%')}`"))
