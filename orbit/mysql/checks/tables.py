"""Check that the tables have the expected structure: read it, and compare it.

The program depends on this structure. For example, error 1062 from an INSERT means "this event is already stored" only
if the primary key is the only unique key. Two identifiers are only compared correctly with a collation that
distinguishes case and trailing spaces. Other changes are allowed: administrators can add columns, indexes and triggers.

In information_schema, an account sees the columns and keys of all tables that it can use. It sees triggers only with
the TRIGGER privilege.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy.types import String

from orbit.mysql.checks.server import Problem
from orbit.mysql.connection.session import COLLATION, for_server
from orbit.mysql.statement import DIALECT, Statement

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from sqlalchemy import Column, Table

    from orbit.mysql.transaction import Transaction

_SERVER_NAMES: Final = {"bool": "tinyint(1)", "integer": "int", "numeric": "decimal"}


@dataclass(frozen=True, slots=True)
class ColumnShape:
    """One column in information_schema, with its `type` in lower case. Only text columns have a `collation`.

    `fills_itself` is true if an INSERT does not need a value, because the column has a default or is generated.
    """

    type: str
    nullable: bool
    collation: str | None
    fills_itself: bool = False


@dataclass(frozen=True, slots=True)
class TableShape:
    """One table. `primary_key` and `unique_keys` have column names in order. The other members are names."""

    engine: str
    columns: Mapping[str, ColumnShape]
    primary_key: tuple[str, ...]
    unique_keys: frozenset[tuple[str, ...]] = frozenset()
    indexes: frozenset[str] = frozenset()
    foreign_keys: frozenset[str] = frozenset()
    triggers: frozenset[str] = frozenset()


VIEW: Final = TableShape(engine="VIEW", columns=MappingProxyType({}), primary_key=())
"""A view or something else that has the name of a table."""


_NAMES: Final = ("names",)
_TABLES: Final = Statement(
    "SELECT TABLE_NAME, IF(TABLE_TYPE = 'BASE TABLE', ENGINE, NULL), VERSION() FROM information_schema.TABLES"
    " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME IN (%s)",
    _NAMES,
)
_COLUMNS: Final = Statement(
    "SELECT TABLE_NAME, COLUMN_NAME, COLUMN_TYPE, IS_NULLABLE, COLLATION_NAME,"
    " COLUMN_DEFAULT IS NOT NULL OR GENERATION_EXPRESSION <> '' OR EXTRA LIKE '%%auto_increment%%'"
    " FROM information_schema.COLUMNS"
    " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME IN (%s) ORDER BY TABLE_NAME, ORDINAL_POSITION",
    _NAMES,
)
_KEYS: Final = Statement(
    "SELECT TABLE_NAME, INDEX_NAME, CAST(COALESCE(COLUMN_NAME, EXPRESSION) AS CHAR), SUB_PART, NON_UNIQUE"
    " FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME IN (%s)"
    " ORDER BY TABLE_NAME, INDEX_NAME, SEQ_IN_INDEX",
    _NAMES,
)
_FOREIGN_KEYS: Final = Statement(
    "SELECT TABLE_NAME, CONSTRAINT_NAME FROM information_schema.REFERENTIAL_CONSTRAINTS"
    " WHERE CONSTRAINT_SCHEMA = DATABASE() AND TABLE_NAME IN (%s)",
    _NAMES,
)
_TRIGGERS: Final = Statement(
    "SELECT EVENT_OBJECT_TABLE, TRIGGER_NAME FROM information_schema.TRIGGERS"
    " WHERE EVENT_OBJECT_SCHEMA = DATABASE() AND EVENT_OBJECT_TABLE IN (%s)",
    _NAMES,
)


async def read_tables(transaction: Transaction, names: Collection[str]) -> dict[str, TableShape]:
    """Read the structure of these tables in the current database, without missing ones. Raises StatementFailed."""
    wanted = {"names": list(names)}
    engines = await transaction.fetch(_TABLES, wanted)
    columns = await transaction.fetch(_COLUMNS, wanted)
    keys = await transaction.fetch(_KEYS, wanted)
    foreign_keys = await transaction.fetch(_FOREIGN_KEYS, wanted)
    triggers = await transaction.fetch(_TRIGGERS, wanted)
    shapes = {}
    for name, engine, version in engines:
        if engine is None:
            shapes[name] = VIEW
            continue
        unique = _keys(row for row in keys if row[0] == name and not row[4])
        shapes[name] = TableShape(
            engine=engine,
            columns={row[1]: _column(row, version) for row in columns if row[0] == name},
            primary_key=unique.pop("PRIMARY", ()),
            unique_keys=frozenset(unique.values()),
            indexes=frozenset(row[1] for row in keys if row[0] == name and row[4]),
            foreign_keys=frozenset(row[1] for row in foreign_keys if row[0] == name),
            triggers=frozenset(row[1] for row in triggers if row[0] == name),
        )
    return shapes


def _column(row: tuple[Any, ...], version: str) -> ColumnShape:
    """Return a column in MySQL's terms. OceanBase adds display widths, and has another binary collation."""
    _, _, kind, nullable, collation, fills_itself = row
    if collation == for_server(COLLATION, version):
        collation = COLLATION
    return ColumnShape(re.sub(r"int\((?!1\))\d+\)", "int", kind), nullable == "YES", collation, bool(fills_itself))


def _keys(rows: Iterable[tuple[Any, ...]]) -> dict[str, tuple[str, ...]]:
    keys: dict[str, tuple[str, ...]] = {}
    for _, index, part, length, _ in rows:
        # A key that only uses the first characters of a column is different from a key on the whole column.
        keys[index] = (*keys.get(index, ()), part if length is None else f"{part}({length})")
    return keys


def expected_shape(table: Table) -> TableShape:
    """Return the expected structure for a SQLAlchemy table. No I/O.

    A text column without its own collation has that of the table (mysql_collate).
    """
    from_table = table.kwargs.get("mysql_collate")
    return TableShape(
        engine=str(table.kwargs.get("mysql_engine", "InnoDB")),
        columns={column.name: _expected_column(column, from_table) for column in table.columns},
        primary_key=tuple(column.name for column in table.primary_key.columns),
        unique_keys=frozenset(
            tuple(column.name for column in index.columns) for index in table.indexes if index.unique
        ),
        indexes=frozenset(str(index.name) for index in table.indexes if not index.unique),
    )


def _expected_column(column: Column[Any], from_table: str | None) -> ColumnShape:
    text = re.sub(r" (CHARACTER SET|COLLATE) \w+", "", column.type.compile(DIALECT)).lower()
    word = re.match(r"\w+", text)
    if word is not None and word[0] in _SERVER_NAMES:
        text = _SERVER_NAMES[word[0]] + text[word.end() :]
    collation = (column.type.collation or from_table) if isinstance(column.type, String) else None
    return ColumnShape(text, bool(column.nullable), collation)


@dataclass(frozen=True, slots=True, kw_only=True)
class Differences:
    """The differences between the expected and the real tables, by their effect.

    - `breaking`: something would be stored wrongly, twice or not at all. The program must stop.
    - `unwelcome`: not as intended. A person should correct it, but a running program can continue.
    - `harmless`: additions that have no effect.
    """

    breaking: tuple[Problem, ...]
    unwelcome: tuple[Problem, ...]
    harmless: tuple[str, ...]


def judge_shape(
    expected: Mapping[str, TableShape], found: Mapping[str, TableShape], to_create: str = ""
) -> Differences:
    """Return all differences from the expected tables. `to_create` is the advice for a missing one. No I/O."""
    breaking: list[Problem] = []
    unwelcome: list[Problem] = []
    harmless: list[str] = []
    for name, table in expected.items():
        if name not in found:
            breaking.append(Problem(name, "absent", "a table", advice=to_create))
        elif found[name] == VIEW:
            breaking.append(Problem(name, "a view", "a table"))
        else:
            breaking += _breaking(name, table, found[name])
            unwelcome += [Problem(f"{name} foreign key", key, "none") for key in sorted(found[name].foreign_keys)]
            harmless += _harmless(name, table, found[name])
    return Differences(breaking=tuple(breaking), unwelcome=tuple(unwelcome), harmless=tuple(harmless))


def _breaking(name: str, expected: TableShape, found: TableShape) -> Iterable[Problem]:
    if found.engine.lower() != expected.engine.lower():
        yield Problem(f"{name} engine", found.engine, expected.engine)
    for column, need in expected.columns.items():
        have = found.columns.get(column)
        if have is None:
            yield Problem(f"{name}.{column}", "absent", "present")
        else:
            yield from _column_differences(f"{name}.{column}", need, have)
    for column, have in found.columns.items():
        if column not in expected.columns and not _may_be_left_out(have):
            yield Problem(f"{name}.{column}", "an added column without a default", "a default, or NULL allowed")
    if found.primary_key != expected.primary_key:
        yield Problem(f"{name} primary key", _key(found.primary_key), _key(expected.primary_key))
    for key in sorted(found.unique_keys - expected.unique_keys):
        yield Problem(f"{name} unique key", _key(key), "none such")
    for key in sorted(expected.unique_keys - found.unique_keys):
        yield Problem(f"{name} unique key", "absent", _key(key))


def _column_differences(where: str, need: ColumnShape, have: ColumnShape) -> Iterable[Problem]:
    if not _holds(have.type, need.type):
        yield Problem(f"{where} type", have.type, need.type)
    if need.nullable and not have.nullable:
        yield Problem(f"{where} null", "not allowed", "allowed")
    if have.collation != need.collation:
        yield Problem(f"{where} collation", have.collation or "none", need.collation or "none")


def _harmless(name: str, expected: TableShape, found: TableShape) -> Iterable[str]:
    for column, have in found.columns.items():
        need = expected.columns.get(column)
        if need is None:
            if _may_be_left_out(have):
                yield f"added column {name}.{column}"
            continue
        if have.type != need.type and _holds(have.type, need.type):
            yield f"wider type {have.type} of {name}.{column}"
        if have.nullable and not need.nullable:
            yield f"NULL allowed in {name}.{column}"
    yield from (f"added index {name}.{index}" for index in sorted(found.indexes - expected.indexes))
    yield from (f"added trigger {name}.{trigger}" for trigger in sorted(found.triggers))


def _may_be_left_out(column: ColumnShape) -> bool:
    return column.nullable or column.fills_itself


_ORDERS: Final = (
    ("tinytext", "text", "mediumtext", "longtext"),
    ("tinyint", "smallint", "mediumint", "int", "bigint"),
)
_TYPE: Final = re.compile(r"(?P<word>[a-z]+)(?:\((?P<length>\d+)\))?(?P<rest>.*)")


def _holds(have: str, need: str) -> bool:
    """Return whether a column of type `have` can store all values of a column of type `need` unchanged."""
    if have == need:
        return True
    wide, narrow = _TYPE.fullmatch(have), _TYPE.fullmatch(need)
    if wide is None or narrow is None or wide["rest"] != narrow["rest"]:
        return False
    if wide["word"] == narrow["word"] == "varchar":
        return int(wide["length"]) >= int(narrow["length"])
    return any(
        wide["word"] in order and narrow["word"] in order and order.index(wide["word"]) >= order.index(narrow["word"])
        for order in _ORDERS
    )


def _key(columns: tuple[str, ...]) -> str:
    return f"({', '.join(columns)})"
