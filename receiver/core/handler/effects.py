"""Says whether a statement of the user's handler reads or writes, and which table it writes. No I/O.

In any doubt, a statement counts as a read, which only costs speed.
"""

from __future__ import annotations

import re
from enum import Enum, auto
from typing import Final, NamedTuple

from receiver.core.handler.values import EMPTY_LIST_SQL
from receiver.core.records.schema import receiver_bodies, receiver_messages, receiver_outbox, receiver_revocations


class Action(Enum):
    READ = auto()
    INSERT = auto()
    CHANGE = auto()
    """An UPDATE or a DELETE, which has to search for its rows."""
    LOCK = auto()
    """The statement of `transaction.lock`."""
    OWN_WRITE = auto()
    """A write to one of our tables, such as the outbox."""
    OTHER = auto()
    """A statement about a savepoint, a SET or a DO."""
    NONE = auto()
    """A query that sees none of the user's rows."""


class Effect(NamedTuple):
    action: Action
    table: str = ""
    """In upper case, and without its database. All names that need their quotes count as one."""


NO_EFFECT: Final = Effect(Action.NONE)
LOCK: Final = Effect(Action.LOCK)
_READ: Final = Effect(Action.READ)
_OTHER: Final = Effect(Action.OTHER)

_NAME: Final = r"(?:`\w+`|[\w$]+|\?)"
_TABLE: Final = rf"(?:(?P<database>{_NAME})\s*\.\s*)?(?P<table>{_NAME})"
_MODIFIERS: Final = r"(?:\s+(?:LOW_PRIORITY|HIGH_PRIORITY|DELAYED|QUICK|IGNORE)\b)*"
_ALIAS_AND_HINT: Final = rf"(?:\s+(?:AS\s+)?{_NAME})?(?:\s+(?:USE|FORCE)\s+(?:INDEX|KEY)\s*\([^()]*\))?"

_INSERT: Final = re.compile(rf"(?:INSERT|REPLACE){_MODIFIERS}(?:\s+INTO\b)?\s*{_TABLE}")
# Both only match a statement about one table. One that joins several reads some of them.
_UPDATE: Final = re.compile(rf"UPDATE{_MODIFIERS}\s*{_TABLE}{_ALIAS_AND_HINT}\s*\bSET\b")
_DELETE: Final = re.compile(
    rf"DELETE{_MODIFIERS}\s+FROM\b\s*{_TABLE}{_ALIAS_AND_HINT}\s*(?:\b(?:WHERE|ORDER|LIMIT)\b|\Z)"
)
_WRITES_IN_ANY_CASE: Final = [re.compile(write.pattern, re.IGNORECASE) for write in (_INSERT, _UPDATE, _DELETE)]
_QUERY_WORD: Final = re.compile(r"(?<![\w`.$@])(?:SELECT|TABLE)(?![\w`$])")
_NO_ROWS: Final = re.compile(r"(?:SHOW|DESCRIBE|DESC|EXPLAIN)\b|SELECT\s+(?:DATABASE\(\)|@@[\w.]+)\Z")
_WITHOUT_TABLE: Final = re.compile(r"(?:SAVEPOINT|RELEASE|ROLLBACK|SET|DO)\b")
_OUR_TABLES: Final = frozenset(
    table.name.upper() for table in (receiver_outbox, receiver_bodies, receiver_revocations, receiver_messages)
)
"""Those that the outbox and `first_time` use inside a call."""
_OWN_QUERY: Final = re.compile(
    rf"SELECT\s[\w\s,]+\sFROM\s+(?:{'|'.join(sorted(_OUR_TABLES))})(?:\s+FORCE INDEX \(PRIMARY\))?\s+WHERE\b"
)


def written_table(code: str) -> str | None:
    """Return the table that a statement writes, as in `Effect`.

    None is for a query, a write that joins tables, and a name that needs its quotes.
    """
    write = _INSERT.match(code) or _UPDATE.match(code) or _DELETE.match(code)
    return None if write is None or write["table"] == "?" else write["table"].strip("`")


def target_of(masked: str) -> tuple[str, str] | None:
    """Return the database and the table that a statement writes, as it spells them. It may name no database.

    Take a statement from `StatementGuard.mask`. None is as in `written_table`.
    """
    for pattern in _WRITES_IN_ANY_CASE:
        if (write := pattern.match(masked)) and "?" not in {write["database"], write["table"]}:
            return (write["database"] or "").strip("`"), write["table"].strip("`")
    return None


def effect_of(code: str) -> Effect:
    """Take a statement that the guard has accepted, in upper case, with its strings and comments masked."""
    if _NO_ROWS.match(code):
        return NO_EFFECT
    if "SELECT" in code or "TABLE" in code:
        own_query = _OWN_QUERY.match(code)
        if _QUERY_WORD.search(code.replace(EMPTY_LIST_SQL, ""), own_query.end() if own_query else 0):
            return _READ
        if own_query:
            return NO_EFFECT
    for pattern, action in ((_INSERT, Action.INSERT), (_UPDATE, Action.CHANGE), (_DELETE, Action.CHANGE)):
        if write := pattern.match(code):
            table = write["table"].strip("`")
            return Effect(Action.OWN_WRITE) if table in _OUR_TABLES else Effect(action, table)
    return _OTHER if _WITHOUT_TABLE.match(code) else _READ
