"""A task's INSERT into the outbox as a SQLAlchemy Core statement, for applications with a session or a connection.

The statement does the same as the SQL text in `receiver.outbox.records.inserts`. It is built so that SQLAlchemy
compiles it once, and takes it from its cache for each further task.
"""

from __future__ import annotations

import re
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import (
    Insert,
    Integer,
    String,
    TextClause,
    TypeDecorator,
    bindparam,
    func,
    literal_column,
    null,
    type_coerce,
)

from receiver.core.records.outbox.states import RowState
from receiver.core.records.schema import receiver_outbox
from receiver.outbox.records.inserts import UPSERT_PARAMETERS, upsert_for

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sqlalchemy import BindParameter, ColumnElement


class TaskInsert(Insert):
    """The INSERT of a task.

    `key`, `awaited_keys` and `queue_id` are not part of the SQL.

    Its ON DUPLICATE KEY UPDATE is plain text. With SQLAlchemy's own clause for that, version 2.0 would compile the
    statement again for each task.
    """

    inherit_cache = True
    takes_no_parameters = True
    """So a handler's `execute` runs it with an empty list, unlike another INSERT with `values`."""
    key: str
    awaited_keys: Sequence[str] = ()
    queue_id: str = ""


class _Hex(TypeDecorator[str]):
    """A parameter in hexadecimal digits. As a type, UNHEX is only built when the statement is compiled."""

    impl = String
    cache_ok = True

    def bind_expression(self, bindparam: BindParameter[str]) -> ColumnElement[str]:
        return func.unhex(bindparam)


class _SecondsAgo(TypeDecorator[int]):
    """A time, given as the seconds before the database's clock. It is a type for the same reason as `_Hex`."""

    impl = Integer
    cache_ok = True

    def bind_expression(self, bindparam: BindParameter[int]) -> ColumnElement[int]:
        return func.timestampadd(literal_column("SECOND"), -type_coerce(bindparam, Integer), _NOW)


_HEX: Final = _Hex()
_SECONDS_AGO: Final = _SecondsAgo()
_NOW: Final = func.utc_timestamp(literal_column("6"))
_BASE_INSERT: Final = TaskInsert(receiver_outbox).values(
    state=literal_column(f"'{RowState.WAITING}'"), reason=null(), created_at=_NOW
)


def build_core_insert(row: dict[str, Any], request_hex: Callable[[], str]) -> TaskInsert:
    """Return the INSERT for a row of `receiver.outbox.request.build_row`. This changes `row`.

    `request_hex` returns the task's JSON in hexadecimal, for the column `request`. SQLAlchemy only calls it when it
    executes the statement.
    """
    upsert = _cached_clause(upsert_for(row))
    upsert_values = {name: row.pop(name) for name in UPSERT_PARAMETERS if name in row}
    if used_values := {name: value for name, value in upsert_values.items() if f":{name}" in upsert.text}:
        upsert = upsert.bindparams(**used_values)
    due_at = bindparam("head_start_s", row.pop("head_start_s"), type_=_SECONDS_AGO)
    insert = _BASE_INSERT.values(
        **row, due_at=due_at, request=bindparam("request_hex", type_=_HEX, callable_=request_hex)
    )
    # Each dialect of SQLAlchemy sets this member for its own upsert, so it is compiled and is part of the cache key.
    insert._post_values_clause = upsert  # noqa: SLF001
    return insert


@cache
def _cached_clause(text: str) -> TextClause:
    return TextClause(to_named_style(text))


def to_named_style(text: str) -> str:
    return re.sub(r"%\((\w+)\)s", r":\1", text)
