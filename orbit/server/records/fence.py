"""The two tables by which an embedded Orbit knows that a dump is being loaded.

A dump replaces the tables in the order of their names, so these two come first and last. Each has one row, and one
transaction changes both. So they are equal in every consistent dump, and differ while an older one is being loaded.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sqlalchemy import inspect

from orbit.mysql.statement import Statement
from orbit.protocol.embedded import FENCE_TABLE
from orbit.protocol.json.values import new_id

if TYPE_CHECKING:
    from sqlalchemy import Connection

FIRST: Final = FENCE_TABLE
LAST: Final = "zzz_orbit_fence"

LOADING: Final = (
    "a backup is being loaded into the database. If none is, the last one was not loaded completely, or a worker has"
    " run meanwhile: stop all workers, and load it again. To go on with the tables as they are, although tasks may then"
    f" be lost or run twice, drop the tables {FIRST} and {LAST}, and run `receiver migrate`"
)

READ: Final = Statement(f"SELECT number FROM {FIRST} JOIN {LAST} USING (id, number, mark)")
"""The number of both rows, or nothing if they differ."""
RAISE: Final = tuple(
    Statement(f"UPDATE {name} SET number = number + 1, mark = %s WHERE id = 1", ("mark",)) for name in (FIRST, LAST)
)
"""Two statements, because nodes deadlock with one for both tables."""
PRESENT: Final = Statement(
    "SELECT table_name FROM information_schema.tables"
    f" WHERE table_schema = DATABASE() AND table_name IN ('{FIRST}', '{LAST}')"
)

_CREATE: Final = """
    CREATE TABLE IF NOT EXISTS {} (
        id TINYINT NOT NULL PRIMARY KEY COMMENT 'Always 1',
        number BIGINT NOT NULL COMMENT 'Only a restore lowers it',
        mark CHAR(32) NOT NULL COMMENT 'Random, because the numbers repeat after a restore'
    ) ENGINE = InnoDB, DEFAULT CHARACTER SET = utf8mb4, COLLATE = utf8mb4_0900_bin,
    COMMENT = 'Orbit notices by this table that a backup is being loaded'
"""


def is_half_loaded(connection: Connection) -> bool:
    """Return whether the two tables differ. They do not if neither has a row, as before an installation."""
    filled = _filled(connection)
    return len(filled) == 1 or (len(filled) == 2 and not connection.exec_driver_sql(READ.text).all())


def install(connection: Connection) -> None:
    """Create the fence, unless one of its tables has a row. An interruption is safe."""
    if _filled(connection):
        return
    for name in (FIRST, LAST):
        connection.exec_driver_sql(_CREATE.format(name))
    mark = new_id()
    for name in (FIRST, LAST):
        connection.exec_driver_sql(f"INSERT INTO {name} VALUES (1, 0, %s)", (mark,))
    connection.commit()


def _filled(connection: Connection) -> list[str]:
    present = inspect(connection).get_table_names()
    return [
        table
        for table in (FIRST, LAST)
        if table in present and connection.exec_driver_sql(f"SELECT 1 FROM {table}").all()
    ]
