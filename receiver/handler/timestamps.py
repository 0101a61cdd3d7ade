"""Let a time with a zone mean its moment if it goes into a TIMESTAMP column. No I/O.

The driver leaves the zone out, and MySQL reads the rest in the session's zone. For a TIMESTAMP, that is another moment.
A DATETIME has no zone and must keep the digits that it is given, and no literal does both. So a time is first written
with its moment in a comment, and the final text then shows for which column it is meant.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit.mysql.statement import Statement

if TYPE_CHECKING:
    from datetime import datetime

Tables: TypeAlias = Mapping[str, Mapping[str, str]]
"""The type of each column of each table, in their order and in lower case."""

MARK: Final = "/*UTC "

COLUMNS: Final = Statement(
    "SELECT LOWER(TABLE_NAME), LOWER(COLUMN_NAME), LOWER(DATA_TYPE) FROM information_schema.COLUMNS"
    " WHERE TABLE_SCHEMA IN (DATABASE(), %s) AND TABLE_NAME IN (%s) ORDER BY TABLE_NAME, ORDINAL_POSITION",
    ("names", "names"),
)
"""The columns of all tables that a statement can mean by its `names`."""

_MARKED: Final = re.compile(r"/\*UTC ([\d :.-]+)\*/")
_TEMPORAL: Final = frozenset({"timestamp", "datetime", "date", "time"})
_ENDS_A_ROW: Final = frozenset({"from", "where", "union", "on"})


def marked(literal: str, value: datetime) -> str:
    """Return the driver's literal of a time with a zone, followed by its moment."""
    return f"{literal}{MARK}{value.astimezone(UTC).replace(tzinfo=None)}*/"


class Marked:
    """A statement with marked times. `opaque` matches its strings, quoted names and comments."""

    def __init__(self, sql: str, opaque: re.Pattern[str]) -> None:
        self._sql = sql
        self._tokens = list(re.finditer(rf"{opaque.pattern}|[\w$]+|[(),]", sql, re.DOTALL))
        self._words = [one[0].strip("`").lower() for one in self._tokens]

    @property
    def names(self) -> frozenset[str]:
        """All that may be the name of a table or of a database."""
        return frozenset(one[0].strip("`") for one in self._tokens if one[0][0] in "`_$" or one[0][0].isalpha())

    def text(self, tables: Tables) -> str:
        """Return the statement with the moment in place of each time that is meant for a TIMESTAMP."""
        parts, done = [], 0
        for at, kind in _types(self._words, tables):
            if kind == "timestamp" and (mark := _MARKED.fullmatch(self._tokens[at][0])):
                parts.append(self._sql[done : self._tokens[at - 1].start()])
                parts.append(f"CONVERT_TZ('{mark[1]}', '+00:00', @@SESSION.time_zone)")
                done = self._tokens[at].end()
        return "".join(parts) + self._sql[done:]


def _types(words: Sequence[str], tables: Tables) -> Iterator[tuple[int, str | None]]:
    """Yield the position of each mark, and the type of its column.

    In a row of an INSERT, this is the column at the same place. Elsewhere it is the last column of times that the
    statement has named, as in `paid_at = GREATEST(paid_at, :at)`, or else the first one that it names.
    """
    temporal = {name: kind for columns in tables.values() for name, kind in columns.items() if kind in _TEMPORAL}
    nearest = next((temporal[word] for word in words if word in temporal), None)
    inserted = _inserted(words, tables)
    depth = place = 0
    row_depth: int | None = None
    for at, word in enumerate(words):
        depth += (word == "(") - (word == ")")
        if word in temporal:
            nearest = temporal[word]
        elif inserted and row_depth is None and depth == 0 and word in {"values", "value", "select"}:
            row_depth, place = int(word != "select"), 0
        elif depth == 0 and word in _ENDS_A_ROW:
            row_depth, inserted = None, () if word == "on" else inserted
        elif depth == row_depth and word in {"(", ","}:
            place = place + 1 if word == "," else 0
        elif word.startswith(MARK.lower()):
            yield at, inserted[place] if row_depth is not None and place < len(inserted) else nearest


def _inserted(words: Sequence[str], tables: Tables) -> Sequence[str | None]:
    """Return the types of the columns to which an INSERT gives values, in their order."""
    first = next((word for word in words if word[:1].isalpha()), "")
    at = next((at for at, word in enumerate(words) if word in tables), None)
    if first not in {"insert", "replace"} or at is None or words[at + 1] == "set":
        return ()
    columns = tables[words[at]]
    if words[at + 1] != "(" or ")" not in words[at:]:
        return list(columns.values())
    return [columns.get(word) for word in words[at + 2 : words.index(")", at)] if word != ","]
