"""Tell what a transaction of SQLAlchemy has done, apart from writing tasks.

MySQL only tells an account with global privileges whether a transaction has written. So importing this module starts to
watch the statements of all engines. One that is not known to be harmless counts as a write. What goes through the bare
driver, or happens inside a stored function, cannot be seen.
"""

from __future__ import annotations

import re
from enum import IntEnum
from typing import Any, Final
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, Engine, event
from sqlalchemy.pool import Pool

FOR_TASK: Final = "receiver_writes_task"
"""The execution option that marks our own statements."""

_IS_WATCHED: Final = "receiver.celery.sending.transactions"
_FIRST_WORD: Final = re.compile(r"(?>[\s(]+|/\*(?!!).*?\*/|(?:--|#)[^\n]*)*+(\w*)", re.DOTALL)
_HARMLESS: Final = frozenset({"SELECT", "WITH", "SHOW", "SET", "USE", "SAVEPOINT", "RELEASE", "ROLLBACK"})
_WRITE_AFTER_WITH: Final = re.compile(r"\b(?:INSERT|(?<!FOR )UPDATE|DELETE)\b", re.IGNORECASE)
_LOCKING: Final = re.compile(r"\b(?:FOR\s+UPDATE|FOR\s+SHARE|IN\s+SHARE\s+MODE)\b", re.IGNORECASE)


class Work(IntEnum):
    """What would be disturbed if the transaction ended."""

    NONE = 0
    HELD = 1
    """It has locked rows, or begun to stream a result."""
    WRITTEN = 2


_WORK: Final[WeakKeyDictionary[Any, Work]] = WeakKeyDictionary()
"""By the transaction of a connection."""


def work_of(connection: Connection) -> Work:
    """A connection that was taken before this module was imported may have written anything."""
    if (transaction := connection.get_transaction()) is None or _IS_WATCHED not in connection.info:
        return Work.WRITTEN
    return _WORK.get(transaction, Work.NONE)


def _classify(statement: str, *, streams: bool) -> Work:
    word = match[1].upper() if (match := _FIRST_WORD.match(statement)) else ""
    if word not in _HARMLESS or (word == "WITH" and _WRITE_AFTER_WITH.search(statement)):
        return Work.WRITTEN
    return Work.HELD if streams or _LOCKING.search(statement) else Work.NONE


@event.listens_for(Pool, "checkout")
def _on_checkout(_driver: object, entry: Any, _proxy: object) -> None:
    entry.info[_IS_WATCHED] = True


# These are events of the dialect. One of the connection, such as `before_cursor_execute`, would slow all handlers down.
@event.listens_for(Engine, "do_execute", insert=True)
@event.listens_for(Engine, "do_executemany", insert=True)
def _on_statement(_cursor: object, statement: str, _values: object, context: Any) -> None:
    if context is None or (transaction := context.root_connection.get_transaction()) is None:
        return
    work, options = _WORK.get(transaction, Work.NONE), context.execution_options
    if work is not Work.WRITTEN and not options.get(FOR_TASK):
        _WORK[transaction] = max(work, _classify(statement, streams=bool(options.get("stream_results"))))


@event.listens_for(Engine, "do_execute_no_params", insert=True)
def _on_statement_without_values(cursor: object, statement: str, context: Any) -> None:
    _on_statement(cursor, statement, None, context)
