"""The two tables by which an embedded Orbit knows that a dump is being loaded; see `orbit.mysql.dump_fence`."""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sqlalchemy import inspect

from orbit.mysql.dump_fence import FenceTables, Marks
from orbit.mysql.statement import Statement
from orbit.protocol.embedded import FENCE_TABLE
from orbit.protocol.json.values import new_id

if TYPE_CHECKING:
    from sqlalchemy import Connection

FIRST: Final = FENCE_TABLE
LAST: Final = "zzz_orbit_fence"

TABLES: Final = FenceTables(FIRST, LAST, "CONCAT(number, ' ', mark)", risk="tasks may then be lost or run twice")
LOADING: Final = TABLES.loading_reason

READ: Final = Statement(f"SELECT number FROM {FIRST} JOIN {LAST} USING (id, number, mark)")
"""The number of both rows, or nothing if they differ."""
RAISE: Final = tuple(
    Statement(f"UPDATE {name} SET number = number + 1, mark = %s WHERE id = 1", ("mark",)) for name in (FIRST, LAST)
)
"""Two statements, because nodes deadlock with one for both tables."""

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
    return _read_marks(connection).differ


def install(connection: Connection) -> None:
    """Create the fence, unless one of its tables has a row. An interruption is safe."""
    marks = _read_marks(connection)
    if marks.differ or marks.agree:
        return
    for name in (FIRST, LAST):
        connection.exec_driver_sql(_CREATE.format(name))
    mark = new_id()
    for name in (FIRST, LAST):
        connection.exec_driver_sql(f"INSERT INTO {name} VALUES (1, 0, %s)", (mark,))
    connection.commit()


def _read_marks(connection: Connection) -> Marks:
    present = {FIRST, LAST}.intersection(inspect(connection).get_table_names())
    first, last = connection.exec_driver_sql(TABLES.select_marks(present).text).one()
    return Marks(first, last, len(present))
