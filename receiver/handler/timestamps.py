"""Let a time with a zone mean its moment if it goes into a TIMESTAMP column. No I/O.

The driver leaves the zone out, and MySQL reads the rest in the session's zone. For a TIMESTAMP, that is another moment.
A DATETIME has no zone and must keep the digits that it is given, and no literal does both. So a time is first written
with its moment in a comment, and the final text then shows for which column it is meant.
"""

from __future__ import annotations

import re
from collections import ChainMap
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit.mysql.statement import Statement

if TYPE_CHECKING:
    from datetime import datetime

Tables: TypeAlias = Mapping[str, Mapping[str, str]]
"""The type of each column of each table, in their order and in lower case."""
_Part: TypeAlias = tuple[str | None, list[int]]
"""The type of the column of times to which a part of a statement is assigned, if any, and the places of its words."""

MARK: Final = "/*UTC "

COLUMNS: Final = Statement(
    "SELECT LOWER(TABLE_NAME), LOWER(COLUMN_NAME), LOWER(DATA_TYPE) FROM information_schema.COLUMNS"
    " WHERE TABLE_SCHEMA IN (DATABASE(), %s) AND TABLE_NAME IN (%s) ORDER BY TABLE_NAME, ORDINAL_POSITION",
    ("names", "names"),
)
"""The columns of all tables that a statement can mean by its `names`."""

_MARKED: Final = re.compile(r"/\*UTC ([\d :.-]+)\*/")
_TEMPORAL: Final = frozenset({"timestamp", "datetime", "date", "time"})
_CLAUSES: Final = frozenset({"select", "set", "update", "from", "on", "where", "having", "order", "union"})


def marked(literal: str, value: datetime) -> str:
    """Return the driver's literal of a time with a zone, followed by its moment."""
    return f"{literal}{MARK}{value.astimezone(UTC).replace(tzinfo=None)}*/"


class Marked:
    """A statement with marked times. `opaque` matches its strings, quoted names and comments."""

    def __init__(self, sql: str, opaque: re.Pattern[str]) -> None:
        self._sql = sql
        self._tokens = list(re.finditer(rf"{opaque.pattern}|[\w$]+|[(),.=]", sql, re.DOTALL))
        self._words = [one[0].strip("`").lower() for one in self._tokens]

    @property
    def names(self) -> frozenset[str]:
        """All that may be the name of a table or of a database."""
        return frozenset(one[0].strip("`") for one in self._tokens if one[0][0] in "`_$" or one[0][0].isalpha())

    def text(self, tables: Tables) -> str:
        """Return the statement with the moment in place of each time that is meant for a TIMESTAMP."""
        parts, done = [], 0
        for at, kind in sorted(_types(self._words, tables)):
            if kind == "timestamp" and (mark := _MARKED.fullmatch(self._tokens[at][0])):
                parts.append(self._sql[done : self._tokens[at - 1].start()])
                parts.append(f"CONVERT_TZ('{mark[1]}', '+00:00', @@SESSION.time_zone)")
                done = self._tokens[at].end()
        return "".join(parts) + self._sql[done:]


def _types(words: Sequence[str], tables: Tables) -> Iterator[tuple[int, str | None]]:
    """Yield the position of each mark, and the type of its column.

    The assigned column decides, except for a time that is compared with another, as in `IF(shipped_at < :at, ...)`.
    Where no column of times is assigned, the last one before the time decides, or else the first one after it.
    """
    columns = _columns(words, tables)
    for assigned, part in _parts(words, columns, _inserted(words, tables)):
        nearest = assigned or next((columns[at] for at in part if columns[at]), None)
        for at in part:
            nearest = (assigned if words[at] in {",", "then", "else"} else columns[at]) or nearest
            if words[at].startswith(MARK.lower()):
                yield at, nearest


def _columns(words: Sequence[str], tables: Tables) -> list[str | None]:
    """Return the type of each word that names a column of times. Without a table, the first that has it is meant."""
    named = [(at, tables[word]) for at, word in enumerate(words) if word in tables]
    aliases = {word: table for at, table in named for word in words[at + 1 : at + 2 + ("as" in words[at : at + 2])]}
    owners, anywhere = {**tables, **aliases}, ChainMap(*(dict(table) for _, table in named))
    kinds = (
        (owners.get(words[at - 2], anywhere) if words[at - 1] == "." else anywhere).get(word)
        for at, word in enumerate(words)
    )
    return [kind if kind in _TEMPORAL else None for kind in kinds]


def _parts(words: Sequence[str], columns: Sequence[str | None], inserted: Sequence[str | None]) -> list[_Part]:
    """Split a statement into its assignments, the values of its inserted rows, and its other clauses."""
    parts: list[_Part] = [(None, [])]
    levels, clause, place = parts[:], "", 0  # `levels` has the current part outside of each open parenthesis
    for at, word in enumerate(words):
        if word == "(":
            levels.append(levels[-1])
        elif word == ")" and len(levels) > 1:
            levels.pop()
        if len(levels) == 1 and (word in _CLAUSES or (not clause and word in {"values", "value"})):
            clause, place = word, 0
        listed = len(levels) == 1 + clause.startswith("value")
        if word in _CLAUSES or (listed and word in {",", "("}):
            if listed:
                place = place + 1 if word == "," else 0
            assigned = None
            if listed and clause in {"set", "update"} and "=" in words[at : at + 7]:
                assigned = columns[words.index("=", at) - 1]
            elif listed and clause in {"select", "values", "value"} and place < len(inserted):
                assigned = inserted[place] if inserted[place] in _TEMPORAL else None
            levels[-1] = (assigned, [])
            parts.append(levels[-1])
        levels[-1][1].append(at)
    return parts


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
