"""Converts the parameters of a handler's SQL. No I/O."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence, Set, ValuesView
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Any, Final

from pymysql import converters
from sqlalchemy import TextClause, text
from sqlalchemy.types import NullType

from receiver.core.handler.sql.guard import NotAllowed

if TYPE_CHECKING:
    from sqlalchemy import Executable

EMPTY_LIST_SQL: Final = "SELECT NULL FROM DUAL WHERE FALSE"
"""Stands for an empty list, which MySQL's syntax lacks. With this subquery, IN is false and NOT IN is true."""


@dataclass(frozen=True, slots=True)
class ExpandedList:
    """Values that are written with commas between them, for `IN (:ids)`."""

    values: Sequence[object]


@lru_cache(maxsize=256)
def text_clause(statement: str) -> TextClause:
    """Return SQLAlchemy's `text(statement)`. It is cached, because building it is slow."""
    return text(statement)


def adapt_parameter(statement: str | Executable, name: str, value: object) -> object:
    """Return the value to bind to the parameter `name`, after two rules that `execute` adds to SQLAlchemy's.

    A list is expanded for `IN (:ids)`. If the statement is a plain string, a datetime with a zone is converted to UTC.
    """
    if isinstance(statement, str) and isinstance(value, datetime) and value.tzinfo is not None:
        return value.astimezone(UTC)
    if isinstance(value, str | int):
        return value
    # The driver would write the `str` of a generator or of `dict.keys()`, which matches nothing.
    if isinstance(value, list | tuple | range | Set | ValuesView | Iterator) and _takes_list(statement, name):
        return ExpandedList([adapt_parameter(statement, name, item) for item in value])
    return value


def _takes_list(statement: str | Executable, name: str) -> bool:
    """Whether a list for this parameter must become an `ExpandedList`.

    That is so in SQL text such as `IN (:ids)`, unless the user has given the parameter a type or made it `expanding`,
    in which case SQLAlchemy handles it. `IN :ids` needs no expansion either, because `encoders` writes a list with its
    parentheses. Raises NotAllowed for `= :name` in a plain string, where a list cannot be meant as several values.
    """
    clause = text_clause(statement) if isinstance(statement, str) else statement
    if not isinstance(clause, TextClause) or re.search(rf"\bIN\s*:{re.escape(name)}\b", clause.text, re.IGNORECASE):
        return False
    binds: Any = clause.get_children()
    untyped = any(bind.key == name and isinstance(bind.type, NullType) and not bind.expanding for bind in binds)
    if untyped and isinstance(statement, str) and re.search(rf"=\s*:{re.escape(name)}\b", statement):
        raise NotAllowed("a list is not one value: for a JSON column, pass JSON text, or use the column's table")
    return untyped


@cache
def encoders(*, backslashes: bool) -> dict[type, Callable[..., str]]:
    """Return the driver's encoders, with quotes that fit the SQL mode. Unknown types are written like `str`.

    `backslashes` is false under NO_BACKSLASH_ESCAPES, where a quote in a string is doubled instead of escaped.
    """

    def string(value: object, _: object = None) -> str:
        if isinstance(value, bytes | bytearray):  # a subclass, which the driver's look-up by type has missed
            return binary(value)
        plain = value if isinstance(value, str) else str(value)
        return "'" + str(converters.escape_string(plain) if backslashes else plain.replace("'", "''")) + "'"

    def binary(value: bytes | bytearray, _: object = None) -> str:
        return f"_binary X'{value.hex()}'"

    def sequence(values: Iterable[object], mapping: object) -> str:
        """Encode a list for `IN :ids`. PyMySQL 1.2 has dropped its own encoder for sequences."""
        return f"({','.join(converters.escape_item(item, 'utf8mb4', mapping) for item in values)})"

    sequences = dict.fromkeys((tuple, list, set, frozenset), sequence)
    binaries = dict.fromkeys((bytes, bytearray, memoryview), binary)
    return {**converters.encoders, **sequences, **binaries, str: string, timedelta: _duration}


def _duration(value: timedelta, _: object = None) -> str:
    """Encode a TIME. PyMySQL only gives the hours a sign, and so writes minus 30 minutes as '-1:30:00'."""
    sign = "-" if value < timedelta(0) else ""
    digits = converters.escape_timedelta(abs(value)).strip("'")
    return f"'{sign}{digits}'"
