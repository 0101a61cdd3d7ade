"""Finds the table that a statement of the user's handler names as its one target. No I/O."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

_NAME: Final = r"(?:`\w+`|[\w$]+|\?)"
_TABLE: Final = rf"(?:(?P<database>{_NAME})\s*\.\s*)?(?P<table>{_NAME})"
_MODIFIERS: Final = r"(?:\s+(?:LOW_PRIORITY|HIGH_PRIORITY|DELAYED|QUICK|IGNORE)\b)*"
_ALIAS_AND_HINT: Final = rf"(?:\s+(?:AS\s+)?{_NAME})?(?:\s+(?:USE|FORCE)\s+(?:INDEX|KEY)\s*\([^()]*\))?"

_INSERT: Final = re.compile(rf"(?:INSERT|REPLACE){_MODIFIERS}(?:\s+INTO\b)?\s*{_TABLE}")
# Both only match a statement about one table.
_UPDATE: Final = re.compile(rf"UPDATE{_MODIFIERS}\s*{_TABLE}{_ALIAS_AND_HINT}\s*\bSET\b")
_DELETE: Final = re.compile(
    rf"DELETE{_MODIFIERS}\s+FROM\b\s*{_TABLE}{_ALIAS_AND_HINT}\s*(?:\b(?:WHERE|ORDER|LIMIT)\b|\Z)"
)


class Target(NamedTuple):
    """Both names are in upper case. `database` is None if the statement names none."""

    database: str | None
    table: str


def written_table(code: str) -> Target | None:
    """Return the table that a statement writes. Take `StatementGuard.code_of`.

    None is for a query, a write that joins tables, and a table whose name needs its quotes.
    """
    write = _INSERT.match(code) or _UPDATE.match(code) or _DELETE.match(code)
    if write is None or write["table"] == "?":
        return None
    return Target(write["database"] and write["database"].strip("`"), write["table"].strip("`"))
