"""Turn a copy of an embedded Orbit's tables into the schema of a separate Orbit.

Each step is one atomic DDL statement, and is skipped if it was made. One RENAME gives all tables their new names after
their contents are ready, so no node starts on a schema that is half converted.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sqlalchemy import inspect
from sqlalchemy.exc import DBAPIError
from sqlalchemy.schema import CreateColumn

from orbit.error_numbers import TABLE_DENIED
from orbit.server.records import fence
from orbit.server.records.baseline import check_name
from orbit.server.records.layout import EMBEDDED, PREFIX, VARIABLE, VERSION_TABLE
from orbit.server.records.migrate import MigrationError, change_schema, head_revision
from orbit.server.records.tables import credentials, metadata

if TYPE_CHECKING:
    from sqlalchemy import Connection, Table

    from orbit.mysql.dsn import DSN

_SEPARATE: Final = frozenset({VERSION_TABLE, *metadata.tables})
_EMBEDDED: Final = frozenset(PREFIX + name for name in _SEPARATE)
_FENCE: Final = frozenset({fence.FIRST, fence.LAST})
_REVOKE_EMBEDDED_CREDENTIAL: Final = (
    f"UPDATE {PREFIX}{credentials} SET revoked_at = UTC_TIMESTAMP(6)"
    " WHERE token_sha256 = REPEAT('0', 64) AND revoked_at IS NULL"
)


def adopt(dsn: DSN) -> None:
    """Convert the copy in this database. It is always safe to run this again.

    Beside the privileges of `migrate`, the account needs DROP. Raises MigrationError as `migrate` does, and before the
    first change if the database holds anything but a complete copy from this version.
    """
    if EMBEDDED:
        raise MigrationError(f"this command prepares a separate Orbit; run it without {VARIABLE}")
    change_schema(dsn, _convert)


def _convert(connection: Connection) -> None:
    present = frozenset(inspect(connection).get_table_names())
    if present - _FENCE != _SEPARATE:
        _check_copy(connection, present)
        for table in metadata.sorted_tables:
            _generate_columns(connection, table)
        connection.exec_driver_sql(_REVOKE_EMBEDDED_CREDENTIAL)
        connection.commit()
        _rename(connection)
    if present & _FENCE:
        connection.exec_driver_sql(f"DROP TABLE {', '.join(sorted(present & _FENCE))}")


def _check_copy(connection: Connection, present: frozenset[str]) -> None:
    """Refuse all but a complete copy. Above all, the application's own database must keep its tables."""
    versions = PREFIX + VERSION_TABLE
    if versions not in present:
        raise MigrationError(
            f"the database has no table {versions}; load the dump of the embedded Orbit's tables first"
        )
    found = connection.exec_driver_sql(f"SELECT version_num FROM {versions}").scalar()
    if found not in {None, head_revision()}:
        raise MigrationError(
            f"the copy has schema revision {found}, but this version needs {head_revision()}; use orbit-admin in the"
            " version that last migrated the application's database"
        )
    if others := sorted(present - _EMBEDDED - _FENCE):
        raise MigrationError(
            f"the database also has other tables, such as {others[0]}. Nothing was changed. Load only the embedded"
            " Orbit's tables into an empty database, and name that one in ORBIT_MYSQL_DSN"
        )
    if missing := sorted((_EMBEDDED | _FENCE) - present):
        raise MigrationError(f"the copy lacks {', '.join(missing)}; load a dump with all tables of the embedded Orbit")
    if found is None or not connection.exec_driver_sql(fence.READ.text).all():
        raise MigrationError("the dump was not loaded completely, or lacks the rows; load a complete one")


def _rename(connection: Connection) -> None:
    renames = ", ".join(f"{PREFIX}{name} TO {name}" for name in sorted(_SEPARATE))
    try:
        connection.exec_driver_sql(f"RENAME TABLE {renames}")
    except DBAPIError as error:
        if error.orig is None or error.orig.args[0] != TABLE_DENIED:
            raise
        raise MigrationError(
            "to rename the tables, the account also needs DROP on this database; GRANT it, and run this again"
        ) from None


def _generate_columns(connection: Connection, table: Table) -> None:
    """Replace the plain columns of `baseline` by generated ones. MySQL cannot make a column virtual in its place."""
    name = PREFIX + table.name
    generated = {column["name"] for column in inspect(connection).get_columns(name) if "computed" in column}
    plain = [column for column in table.c if column.computed is not None and column.name not in generated]
    if not plain:
        return
    order, changes = table.c.keys(), []
    for column in plain:
        definition = CreateColumn(column).compile(dialect=connection.dialect)
        changes += [
            f"DROP CHECK {check_name(name, column.name)}",
            f"DROP COLUMN {column.name}",
            f"ADD COLUMN {definition} AFTER {order[order.index(column.name) - 1]}",
        ]
    for index in sorted(table.indexes, key=lambda item: str(item.name)):
        if any(column.computed is not None for column in index.columns):
            changes += [f"DROP INDEX {index.name}", f"ADD INDEX {index.name} ({', '.join(index.columns.keys())})"]
    connection.exec_driver_sql(f"ALTER TABLE {name} {', '.join(changes)}, ALGORITHM = COPY")
