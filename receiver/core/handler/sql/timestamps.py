"""Makes a datetime with a zone keep its instant when the user's handler writes it to a TIMESTAMP column. No I/O.

The driver drops the zone, and MySQL reads the remaining digits in the session's zone. In a TIMESTAMP, that gives
another instant. A DATETIME has no zone and must keep the digits that it is given, so no literal suits both types.

`dbapi` does not know the column when it formats a parameter. So it appends a *marker* to the literal, a comment with
the UTC time. 12:00 at +02:00 becomes

    '2026-05-01 12:00:00'/*UTC 2026-05-01 10:00:00*/

When the statement is complete, a literal for a TIMESTAMP is replaced with a CONVERT_TZ of the UTC time. The SQL is not
parsed fully, but taken as a list of words.

A *word* is a name, keyword or number, a whole string or comment, or one of `( ) , . =`, in lower case. Other operators
are left out.
"""

from __future__ import annotations

import re
from collections import ChainMap
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from orbit.mysql.statement import Statement

if TYPE_CHECKING:
    from datetime import datetime

Tables: TypeAlias = Mapping[str, Mapping[str, str]]
"""Table name -> column name -> data type, all in lower case. The columns are in the table's order."""

MARK: Final = "/*UTC "

COLUMNS: Final = Statement(
    "SELECT LOWER(TABLE_NAME), LOWER(COLUMN_NAME), LOWER(DATA_TYPE) FROM information_schema.COLUMNS"
    " WHERE TABLE_SCHEMA IN (DATABASE(), %s) AND TABLE_NAME IN (%s) ORDER BY TABLE_NAME, ORDINAL_POSITION",
    ("names", "names"),
)
"""Reads the column types of every table that a statement may refer to.

`MarkedStatement.names` is passed twice, as the possible names of databases and of tables. Other words match nothing.
"""

READ_COUNTS: Final = b"SELECT ROW_COUNT(), FOUND_ROWS()"

_COUNT_CALL: Final = r"(?<![\w$.])(?P<function>(?i:ROW_COUNT|FOUND_ROWS))\s*\(\s*\)"
_MARKED: Final = re.compile(r"/\*UTC ([\d :.-]+)\*/")
_TEMPORAL: Final = frozenset({"timestamp", "datetime", "date", "time"})
_CLAUSES: Final = frozenset({"select", "set", "update", "from", "on", "where", "having", "order", "union"})


class _Part(NamedTuple):
    """One assignment, inserted value or other clause of a statement."""

    assigned_type: str | None
    """The type of the date or time column that it is assigned to, if any."""
    word_indexes: list[int]


def add_marker(literal: str, value: datetime) -> str:
    return f"{literal}{MARK}{value.astimezone(UTC).replace(tzinfo=None)}*/"


class MarkedStatement:
    """A statement that contains markers. `quoted_or_comment` matches its strings, quoted names and comments."""

    def __init__(self, sql: str, quoted_or_comment: re.Pattern[str]) -> None:
        self._sql = sql
        self._quoted_or_comment = quoted_or_comment
        self._tokens = list(re.finditer(rf"{quoted_or_comment.pattern}|[\w$]+|[(),.=]", sql, re.DOTALL))
        self._words = [token[0].strip("`").lower() for token in self._tokens]

    @property
    def names(self) -> frozenset[str]:
        """Every word of the statement that could be the name of a table or of a database."""
        return frozenset(token[0].strip("`") for token in self._tokens if token[0][0] in "`_$" or token[0][0].isalpha())

    @property
    def reads_counts(self) -> bool:
        return "row_count" in self._words or "found_rows" in self._words

    def with_counts(self, row_count: int, found_rows: int) -> str:
        """Return the statement with the answer to `READ_COUNTS` in place of these two functions."""
        counts = {"ROW_COUNT": row_count, "FOUND_ROWS": found_rows}

        def replace(match: re.Match[str]) -> str:
            # In ORDER BY, a bare number would be a column's position.
            return f"CAST({counts[match['function'].upper()]} AS SIGNED)" if match["function"] else match[0]

        return re.sub(f"{self._quoted_or_comment.pattern}|{_COUNT_CALL}", replace, self._sql, flags=re.DOTALL)

    def text(self, tables: Tables) -> str:
        """Return the SQL, with each marked literal for a TIMESTAMP column converted from UTC to the session's zone."""
        parts, copied_until = [], 0
        for index, data_type in sorted(_marker_types(self._words, tables)):
            if data_type == "timestamp" and (mark := _MARKED.fullmatch(self._tokens[index][0])):
                # The token before the marker is the literal.
                parts.append(self._sql[copied_until : self._tokens[index - 1].start()])
                parts.append(f"CONVERT_TZ('{mark[1]}', '+00:00', @@SESSION.time_zone)")
                copied_until = self._tokens[index].end()
        return "".join(parts) + self._sql[copied_until:]


def _marker_types(words: Sequence[str], tables: Tables) -> Iterator[tuple[int, str | None]]:
    """Yield the word index of each marker, and the type of the column that its datetime is meant for.

    That is the column to which the value is assigned, unless the value is compared with another date or time column, as
    in `IF(shipped_at < :at, ...)`. Without an assignment to such a column, it is the nearest one before the marker, or
    else the first one after the marker.
    """
    column_types = _column_types(words, tables)
    for part in _split_into_parts(words, column_types, _inserted_types(words, tables)):
        types_in_part = (column_types[index] for index in part.word_indexes if column_types[index])
        nearest_type = part.assigned_type or next(types_in_part, None)
        for index in part.word_indexes:
            if words[index] in {",", "then", "else"}:  # a comparison is over, and an assigned value follows
                nearest_type = part.assigned_type or nearest_type
            else:
                nearest_type = column_types[index] or nearest_type
            if words[index].startswith(MARK.lower()):
                yield index, nearest_type


def _possible_aliases(words: Sequence[str], index: int) -> Sequence[str]:
    """Return the words that can be an alias of the table at this position, as in `orders o` and `orders AS o`."""
    following = words[index + 1 : index + 3]
    return following if "as" in following[:1] else following[:1]


def _column_types(words: Sequence[str], tables: Tables) -> list[str | None]:
    """Return, for each word, the type of the date or time column that it names, or None.

    A column name without a table is looked up in the statement's tables, in the order in which they appear.
    """
    named_tables = [(index, tables[word]) for index, word in enumerate(words) if word in tables]
    aliases = {alias: table for index, table in named_tables for alias in _possible_aliases(words, index)}
    tables_by_qualifier = {**tables, **aliases}
    all_columns = ChainMap(*(dict(table) for _, table in named_tables))
    types: list[str | None] = []
    for index, word in enumerate(words):
        is_qualified = words[index - 1] == "."
        columns = tables_by_qualifier.get(words[index - 2], all_columns) if is_qualified else all_columns
        data_type = columns.get(word)
        types.append(data_type if data_type in _TEMPORAL else None)
    return types


def _split_into_parts(
    words: Sequence[str], column_types: Sequence[str | None], inserted_types: Sequence[str | None]
) -> list[_Part]:
    """Split a statement into its assignments, the values of its inserted rows, and its other clauses.

    A part begins at each keyword of a clause, and at each item of the clause's list.
    `SET a = 1, b = IF(c, 2, 3) WHERE d` has the parts `SET a = 1`, `, b = IF(c, 2, 3)` and `WHERE d`.
    """
    parts = [_Part(None, [])]
    # A stack with the current part at the top level, and in each open parenthesis. A parenthesis continues the part
    # around it, unless a new one begins inside, as for a subquery. After the `)`, the outer part goes on.
    levels = parts[:]
    clause = ""  # the keyword of the current clause at the top level
    position = 0  # of the current item in the clause's list
    for index, word in enumerate(words):
        if word == "(":
            levels.append(levels[-1])
        elif word == ")" and len(levels) > 1:
            levels.pop()
        # VALUES only counts before any other clause. Later, it can be the function in ON DUPLICATE KEY UPDATE.
        begins_clause = word in _CLAUSES or (not clause and word in {"values", "value"})
        if len(levels) == 1 and begins_clause:
            clause, position = word, 0
        list_depth = 2 if clause.startswith("value") else 1  # the items of VALUES are in parentheses
        is_in_list = len(levels) == list_depth
        if word in _CLAUSES or (is_in_list and word in {",", "("}):
            assigned_type = None
            if is_in_list:
                position = position + 1 if word == "," else 0
                # The longest start of an assignment has seven words: `, database . table . column =`.
                if clause in {"set", "update"} and "=" in words[index : index + 7]:
                    assigned_type = column_types[words.index("=", index) - 1]
                elif clause in {"select", "values", "value"} and position < len(inserted_types):
                    assigned_type = inserted_types[position] if inserted_types[position] in _TEMPORAL else None
            levels[-1] = _Part(assigned_type, [])
            parts.append(levels[-1])
        levels[-1].word_indexes.append(index)
    return parts


def _inserted_types(words: Sequence[str], tables: Tables) -> Sequence[str | None]:
    """Return the types of the columns to which an INSERT gives values, in their order."""
    first = next((word for word in words if word[:1].isalpha()), "")
    index = next((index for index, word in enumerate(words) if word in tables), None)
    if first not in {"insert", "replace"} or index is None or words[index + 1] == "set":
        return ()
    columns = tables[words[index]]
    if words[index + 1] != "(" or ")" not in words[index:]:
        return list(columns.values())
    return [columns.get(word) for word in words[index + 2 : words.index(")", index)] if word != ","]
