"""Decide whether tables can be rebuilt, and what may be written meanwhile. No I/O.

A rebuild repeats every write of its function, and of the tables' triggers. That is only right for the emptied tables.
"""

from __future__ import annotations

import re
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter
from typing import TYPE_CHECKING, Final

from receiver.core.handler.sql.guard import NotAllowed, StatementGuard
from receiver.core.handler.sql.targets import written_table
from receiver.core.records.schema import is_our_table, receiver_bodies, receiver_outbox

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from receiver.core.records.user_tables import UserTable

_TASK_TABLES: Final = frozenset({receiver_outbox.name.upper(), receiver_bodies.name.upper()})
_WRITE_IN_TRIGGER: Final = re.compile(r"(?<![\w`.$@])(?:INSERT|REPLACE|UPDATE|DELETE)\s[^;]*")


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
    for trigger, text in table.triggers.items():
        for write in _WRITE_IN_TRIGGER.findall(StatementGuard("").quoted_or_comment.sub(_mask, text).upper()):
            if other := _other_table(write, rebuilt):
                yield (
                    f"the trigger {trigger} would write {other.lower()} a second time. If only this trigger fills that"
                    " table, name it in another --rebuild. Otherwise, drop the trigger for the time of the rebuild"
                )


def _mask(match: re.Match[str]) -> str:
    """Keep quoted names, and remove strings and comments."""
    return match[0] if match[0].startswith("`") else " "


def children_first(tables: Sequence[UserTable]) -> list[str]:
    """Return the names in an order in which the foreign keys let their rows be deleted, if there is one."""
    names = [table.name for table in tables]
    children = {table.name: set(table.children).intersection(names) - {table.name} for table in tables}
    with suppress(CycleError):
        return list(TopologicalSorter(children).static_order())
    return names


def check_write(rebuilt: Collection[str], code: str) -> None:
    """Raise NotAllowed if a statement of the function can be seen to write another table. `code` is the guard's."""
    if (other := _other_table(code, rebuilt)) in _TASK_TABLES:
        raise NotAllowed("it submits a task, which a rebuild would run a second time: only write the rebuilt tables")
    if other:
        raise NotAllowed(
            f"it writes {other.lower()}, which was not emptied: leave that write out, or name the table in --rebuild"
        )


def _other_table(code: str, rebuilt: Collection[str]) -> str | None:
    table = written_table(code)
    return None if table in {name.upper() for name in rebuilt} else table
