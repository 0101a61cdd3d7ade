"""Completes the dicts for an `insert` with defaults, so that dicts with different keys can share a statement.

Sorting the dicts by their keys would be simpler, but would change the order of their ids, and which upsert wins.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sqlalchemy import TypeDecorator, bindparam
from sqlalchemy.sql import schema
from sqlalchemy.types import NullType

from receiver.core.handler.sql.cursor import DEFAULT
from receiver.core.handler.sql.dbapi import GuardedConnection
from receiver.core.handler.sql.multirow import parse_insert

if TYPE_CHECKING:
    from collections.abc import Callable

    from sqlalchemy import Connection, Dialect, Insert
    from sqlalchemy.types import TypeEngine


def fill_defaults(
    connection: Connection, statement: Insert, rows: list[dict[str, Any]]
) -> tuple[Insert, list[dict[str, Any]]]:
    """Return a statement and dicts that write the same rows. A key stays absent if no value has the same effect."""
    dbapi = connection.connection
    if not isinstance(dbapi, GuardedConnection):  # no other cursor can write DEFAULT
        return statement, rows
    names = dict.fromkeys(name for row in rows for name in row)
    common = [name for name in names if all(name in row for row in rows)]
    widest: Any = statement.compile(connection, column_keys=list(names))
    if parse_insert(widest.string, dbapi.guard.quoted_or_comment) is None:
        return statement, rows

    narrowest: Any = statement.compile(connection, column_keys=common)
    defaults = _client_defaults(narrowest)
    left_to_server = [
        column
        for name, column in statement.table.c.items()
        if name in names and name not in narrowest.binds and getattr(column, "default", None) is None
    ]
    suitable = _columns_that_take_default(connection, statement, dbapi) if left_to_server else set()
    for column in left_to_server:
        if column.key in widest.binds and column.name.lower() in suitable:
            statement = statement.values({column: bindparam(column.key, type_=_OrDefault(column.type))})
            defaults[column.key] = lambda: DEFAULT

    fillable = [name for name in defaults if name in names]
    return statement, [row | {name: defaults[name]() for name in fillable if name not in row} for row in rows]


def _client_defaults(compiled: Any) -> dict[str, Callable[[], object]]:
    """Return, for each key that a dict may lack, a function for the value that SQLAlchemy would send."""
    column_defaults = {column.key: column.default for column in compiled.insert_prefetch}
    defaults: dict[str, Callable[..., object]] = {}
    for name, parameter in compiled.binds.items():
        default = column_defaults.get(name)
        if default is None:
            if not parameter.required:
                defaults[name] = lambda parameter=parameter: parameter.effective_value
        elif default.is_scalar:
            defaults[name] = lambda default=default: default.arg
        elif default.is_callable and _ignores_context(default.arg):
            defaults[name] = lambda default=default: default.arg(None)
    return defaults


def _ignores_context(function: object) -> bool:
    """Whether this is SQLAlchemy's wrapper for a default without arguments. It copies the function's `__module__`."""
    return getattr(function, "__globals__", None) is vars(schema)


def _columns_that_take_default(connection: Connection, statement: Insert, dbapi: GuardedConnection) -> set[str]:
    """Return the columns, in lower case, for which the keyword DEFAULT is the same as leaving them out."""
    if "schema_translate_map" in {*connection.get_execution_options(), *statement.get_execution_options()}:
        return set()  # the table's name may mean another table
    table = connection.dialect.identifier_preparer.format_table(statement.table)
    names = set()
    for name, _, nullable, _, default, extra in connection.exec_driver_sql(f"DESCRIBE {table}"):
        if "auto_increment" in extra:
            is_same = "NO_AUTO_VALUE_ON_ZERO" not in dbapi.application.sql_mode  # DEFAULT is 0
        elif "DEFAULT_GENERATED" in extra:
            is_same = "`" not in str(default)  # the expression could read a column that is not set yet
        else:
            is_same = nullable == "YES" or default is not None  # DEFAULT would fail before a trigger sets a value
        if is_same:
            names.add(name.lower())
    return names


class _OrDefault(TypeDecorator[Any]):
    """Converts values as a column's type does, but passes DEFAULT on to the cursor."""

    impl = NullType
    cache_ok = False  # the column's type may not be cacheable

    def __init__(self, column_type: TypeEngine[Any]) -> None:
        super().__init__()
        self.column_type = column_type

    def bind_processor(self, dialect: Dialect) -> Callable[[Any], Any] | None:
        convert = self.column_type.dialect_impl(dialect).bind_processor(dialect)
        if convert is None:
            return None
        return lambda value: value if value is DEFAULT else convert(value)
