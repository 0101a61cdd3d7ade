"""Decide whether tables can be rebuilt, and what may be written meanwhile. No I/O.

A rebuild repeats every write of its function, which is only right for the emptied tables. So it refuses whatever could
write another one unseen: a trigger, a stored function, and a statement without a single target.
"""

from __future__ import annotations

import re
from graphlib import CycleError, TopologicalSorter
from typing import TYPE_CHECKING, Final

from receiver.core.handler.sql.guard import NotAllowed
from receiver.core.handler.sql.targets import written_table
from receiver.core.orm.writes import is_write
from receiver.core.records.schema import is_our_table, receiver_bodies, receiver_outbox

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Sequence

    from receiver.core.records.grants import Account
    from receiver.core.records.user_tables import UserTable

_TASK_TABLES: Final = frozenset({receiver_outbox.name.upper(), receiver_bodies.name.upper()})
_CALLED: Final = re.compile(r"([\w$]+)`?\s*\(")
_TO_SEE: Final = ("SELECT", "TRIGGER")


def find_blind_spot(account: Account) -> str | None:
    """Return why MySQL may hide triggers or foreign keys from this account, and the way out, or None."""
    if all(map(account.has_on_all_tables, _TO_SEE)):
        return None
    return (
        "MySQL hides triggers and foreign keys from an account without SELECT and TRIGGER on the whole database. Use"
        f" an account that has them, or as an administrator, run: {account.grant('SELECT, DELETE, TRIGGER')}"
    )


def find_objection(tables: Sequence[UserTable], *, is_embedded: bool) -> str | None:
    """Return why these tables cannot be rebuilt together, and the way out, or None."""
    names = [table.name for table in tables]
    for name in names:
        if is_our_table(name, is_embedded=is_embedded):
            return f"{name} belongs to the receiver or to Orbit; name a table that your handler fills"
    return next((objection for table in tables for objection in _objections_to(table, names)), None)


def _objections_to(table: UserTable, rebuilt: Collection[str]) -> Iterator[str]:
    if not table.is_transactional:
        yield f"{table.name} has no transactions; run: {table.conversion_ddl}"
    for child in table.children:
        if table.has_rows and child not in rebuilt:
            yield (
                f"{child} has a foreign key to {table.name}, whose rows would be deleted. If the function fills {child}"
                " too, name it in another --rebuild. Otherwise, correct the rows with --idempotent"
            )
    for trigger in table.triggers:
        yield (
            f"{table.name} has the trigger {trigger}, whose work a rebuild would repeat. Drop it until the rebuild has"
            " finished, and let the function do its work on the rebuilt tables. Or correct the rows with --idempotent"
        )


def children_first(tables: Sequence[UserTable]) -> dict[str, bool]:
    """Return the names in an order for deleting their rows, each with whether its foreign keys can be checked then.

    They cannot where tables refer to themselves or to each other.
    """
    names = {table.name for table in tables}
    children = {table.name: names & {*table.children} for table in tables}
    unchecked: set[str] = set()
    while True:
        try:
            return {name: name not in unchecked for name in TopologicalSorter(children).static_order()}
        except CycleError as error:
            name = error.args[1][0]
            unchecked.add(name)
            children[name] = set()


class WriteLimit:
    """Refuses each statement of the function that could write another table than the rebuilt ones."""

    def __init__(self, database: str, tables: Iterable[str], stored_functions: Iterable[str]) -> None:
        self._database = database.upper()
        self._tables = {name.upper() for name in tables}
        self._functions = {name.upper() for name in stored_functions}

    def check(self, code: str) -> None:
        """Raises NotAllowed. `code` is the guard's."""
        if self._functions and (called := self._functions.intersection(_CALLED.findall(code))):
            raise NotAllowed(
                f"it calls the stored function {min(called).lower()}, which could write another table: do that work"
                " in the statement itself, or in Python"
            )
        if not is_write(code):
            return
        if (target := written_table(code)) is None:
            raise NotAllowed(
                "a rebuild cannot tell which table this statement writes: name one table, whose name needs no quotes,"
                " and replace a join or a WITH by a subquery"
            )
        if target.database not in {None, self._database}:
            raise NotAllowed("it writes a table of another database, which was not emptied: leave that write out")
        if target.table in _TASK_TABLES:
            raise NotAllowed(
                "it submits a task, which a rebuild would run a second time: only write the rebuilt tables"
            )
        if target.table not in self._tables:
            raise NotAllowed(
                f"it writes {target.table.lower()}, which was not emptied: leave that write out, or name the table in"
                " --rebuild"
            )
