"""Write many rows with one statement: an INSERT of many rows, or an UPDATE with different values for each row.

The SQL text for one row is prepared once, and then used for any number of rows. Values are written as literals.

    await transaction.execute(INSERT_EVENTS.of(rows))         # InsertRows, or RepeatedRow of a compiled statement
    done = await transaction.execute(UPDATE_TASKS.of(rows))   # done.rowcount: how many matched

`Batch` collects rows during a transaction and writes them before its COMMIT, each kind with one statement.

An UPDATE writes `column = CASE WHEN key IN (…) THEN … ELSE … END`, with one branch for each value. Most columns have
few different values, such as a state, so the text is short. Measured on MySQL 9.7 with 8 and 32 rows, this costs the
server less than a join with VALUES or JSON_TABLE, and it finds its rows by the primary key whatever the character sets
of the literals.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import repeat
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import ColumnDefault

from orbit.mysql.literals import Plain, literal
from orbit.mysql.statement import DIALECT, Statement, Written

if TYPE_CHECKING:
    from sqlalchemy import Column, Table

    from orbit.mysql.transaction import Transaction

Row = Mapping[str, Any]
_NULL: Final = literal(None)
_NO_CONSTANTS: Final[Mapping[str, str]] = MappingProxyType({})


def _converters(table: Table, names: Sequence[str]) -> dict[str, Callable[[Any], Any]]:
    """Return the conversions of the column types. For example, BOOLEAN refuses "yes"."""
    found = {name: table.c[name].type.dialect_impl(DIALECT).bind_processor(DIALECT) for name in names}
    return {name: convert for name, convert in found.items() if convert is not None}


class InsertRows:
    """An INSERT into `columns` of a table. `constants` are SQL texts for every row, such as the current time."""

    def __init__(self, table: Table, columns: Sequence[str], constants: Mapping[str, str] = _NO_CONSTANTS) -> None:
        unknown = {*columns, *constants} - {*table.c.keys()}
        if unknown:
            raise ValueError(f"{table.name} has no {sorted(unknown)}")
        self._table = table.name
        self._columns = tuple(columns)
        self._convert = _converters(table, self._columns)
        self._constants = constants
        self._null_if_absent = {
            column.name for column in table.c if column.nullable and column.server_default is None
        } - {*constants}

    def of(self, rows: Sequence[Row]) -> Written:
        """Return the statement for these rows. Each row needs a value for every column. Other members are ignored."""
        return Written(partial(self._write, rows))

    def _write(self, rows: Sequence[Row]) -> str:
        _some(rows)
        # In most columns, all rows have the same value, so its text is made once. A column that is NULL everywhere is
        # left out: the server's time for an INSERT of many rows depends on the number of values.
        names: list[str] = []
        parts: list[Iterable[str]] = []
        same = "("
        for name in self._columns:
            texts = _texts(self._convert.get(name), rows, name)
            if texts == _NULL and name in self._null_if_absent:
                continue
            same += ", " if names else ""
            names.append(name)
            if isinstance(texts, str):
                same += texts
            else:
                parts += repeat(same), texts
                same = ""
        for name, text in self._constants.items():
            same += f", {text}" if names else text
            names.append(name)
        parts.append(repeat(same + ")", len(rows)))
        written = ", ".join(map("".join, zip(*parts, strict=False)))
        return f"INSERT INTO {self._table} ({', '.join(names)}) VALUES {written}"  # noqa: S608 - names of our tables


def _texts(convert: Callable[[Any], Any] | None, rows: Sequence[Row], name: str) -> str | list[str]:
    """Return the literals of a column, or only one if all are the same."""
    try:
        values = [row[name] for row in rows]
    except KeyError:
        raise TypeError(f"a row has no {name}") from None
    first = values[0]
    if values.count(first) == len(values) and len({*map(type, values)}) == 1:
        return literal(first if convert is None else convert(first))
    return [literal(value if convert is None else convert(value)) for value in values]


class RepeatedRow:
    """A compiled INSERT of one row, for any number of rows.

    Only the row is repeated. Constants, functions and an ON DUPLICATE KEY UPDATE after the rows do not change.
    """

    def __init__(self, statement: Statement) -> None:
        self._head, values, rest = statement.text.partition(" VALUES (")
        end = _closing(rest)
        self._row = f"({rest[:end]})"
        if not values or self._row.count("%s") != len(statement.names):
            raise ValueError("not an INSERT whose parameters are all in its row")
        self._tail = rest[end + 1 :] % ()
        self._names = statement.names
        self._convert = statement.converters

    def of(self, rows: Sequence[Row]) -> Written:
        """Return the statement for these rows. Each needs a value for every parameter. Other members are ignored."""
        return Written(partial(self._write, rows))

    def _write(self, rows: Sequence[Row]) -> str:
        _some(rows)
        columns = [_texts(self._convert.get(name), rows, name) for name in self._names]
        values = zip(*([column] * len(rows) if isinstance(column, str) else column for column in columns), strict=True)
        return f"{self._head} VALUES {', '.join([self._row % row for row in values])}{self._tail}"


def _closing(text: str) -> int:
    """Find the bracket that closes what was open before `text`."""
    depth = 1
    for position, character in enumerate(text):
        depth += {"(": 1, ")": -1}.get(character, 0)
        if depth == 0:
            return position
    return len(text)


class UpdateRows:
    """An UPDATE of rows with different values. `key` is the primary key.

    Each row has its key and values for some of `columns`. It keeps the others. If there is a `guard` column, the row
    also has its old value as `was`. If the guard column has another value now, the row is not changed and not counted.
    So compare the number of matched rows with the number of rows.
    """

    def __init__(self, table: Table, key: str, columns: Sequence[str], *, guard: str | None = None) -> None:
        self._key: Column[Any] = table.c[key]
        if not self._key.primary_key:
            raise ValueError(f"{table.name}.{key} is not the primary key")
        # MySQL evaluates WHERE first and then assigns from left to right. The order of columns does not matter here,
        # because no value depends on another column.
        self._columns = tuple(columns)
        self._convert = _converters(table, self._columns)
        self._guard = guard
        self._head = f"UPDATE {table.name} SET "  # noqa: S608 - as above
        # A column's `onupdate` must be SQL. It comes last, because it may depend on the new values.
        self._onupdate = "".join(
            f", {column.name} = {column.onupdate.arg}"
            for column in table.c
            if isinstance(column.onupdate, ColumnDefault)
        )

    def of(self, rows: Sequence[Row]) -> Written:
        """Return the statement for these rows. All keys must be different."""
        return Written(partial(self._write, rows))

    def _write(self, rows: Sequence[Row]) -> str:
        _some(rows)
        key = self._key.name
        keys = [literal(row[key]) for row in rows]
        if len(set(keys)) != len(keys):
            raise TypeError("an UPDATE of rows must not have the same key twice")
        changes = [change for name in self._columns if (change := self._change(name, keys, rows))]
        if not changes:
            raise TypeError("an UPDATE of rows must change at least one column")
        text = f"{self._head}{', '.join(changes)}{self._onupdate} WHERE {key} IN ({', '.join(keys)})"
        if self._guard is not None:
            text += f" AND {self._guard} = {_choice(key, keys, [literal(row['was']) for row in rows])}"
        return text

    def _change(self, name: str, keys: Sequence[str], rows: Sequence[Row]) -> str | None:
        """Return the assignment to a column, or None if no row changes it."""
        # In an UPDATE, the name of a column stands for its old value.
        values = [_value(self._convert, row, name) if name in row else name for row in rows]
        choice = _choice(self._key.name, keys, values)
        return None if choice == name else f"{name} = {choice}"


def _some(rows: Sequence[Row]) -> None:
    if not rows:
        raise TypeError("the statement needs at least one row")


def _choice(key: str, keys: Sequence[str], values: Sequence[str]) -> str:
    """Return an expression with the value of each key. Rows with the most frequent value need no branch."""
    if len(values) == 1:
        return values[0]
    branches: dict[str, list[str]] = {}
    for row_key, value in zip(keys, values, strict=True):
        branches.setdefault(value, []).append(row_key)
    *others, (usual, _) = sorted(branches.items(), key=lambda branch: len(branch[1]))
    if not others:
        return usual
    text = " ".join(f"WHEN {key} IN ({', '.join(those)}) THEN {value}" for value, those in others)
    return f"CASE {text} ELSE {usual} END"


def _value(convert: Mapping[str, Callable[[Any], Any]], row: Row, name: str) -> str:
    value: Plain = row[name]
    return literal(convert[name](value) if name in convert else value)


class MissedRow(RuntimeError):
    """An UPDATE matched fewer rows than expected, because a row was changed without a lock. Nothing is committed."""


class Batch:
    """Collects rows, and writes them before the COMMIT, with one statement for each kind, all in one round trip.

    The transaction does this automatically after its work has returned.
    """

    def __init__(self, tx: Transaction) -> None:
        self._tx = tx
        self._rows: dict[InsertRows | UpdateRows, list[Row]] = {}
        tx.before_commit(self.flush)

    def add(self, statement: InsertRows | UpdateRows, row: Row) -> None:
        """Add a row. In one transaction, an UPDATE must not have the same key twice."""
        self._rows.setdefault(statement, []).append(row)

    async def flush(self) -> None:
        """Write all added rows. Raises MissedRow and the exceptions of `Transaction.execute`."""
        rows, self._rows = self._rows, {}
        if not rows:
            return
        answers = await self._tx.together(*((statement.of(those), {}) for statement, those in rows.items()))
        for those, answer in zip(rows.values(), answers, strict=True):
            if answer.rowcount != len(those):
                raise MissedRow(f"a row was changed without a lock: {answer.rowcount} of {len(those)} matched")
