"""The SQL of `0_receiver_fence`, the table by which a receiver notices that its database was restored from a backup.

The *fence* is one row for each receiver. Running receivers keep moving its time, `raised_at`, forward. So that time
only goes back if the database does. The table's name sorts first, so a dump replaces it before any other table. A
receiver that notices a restore pauses until an operator says that the restore is over.

    no row ──RESUME──▶ running ──PAUSE──▶ paused ──RESUME──▶ running

The operator says that by starting a receiver or running a replay, both of which run RESUME.

A transaction that stores events reads the row without a lock. The one that runs RESUME locks this row first, and then
its row in the table `receiver_state`, and then the marks.

The *marks* show whether a dump is half loaded, in which case nobody can say that; see `orbit.mysql.dump_fence`. One is
the time in a further row of this table, which belongs to the whole database, and the other is in `zzz_receiver_fence`.
A receiver's own row cannot serve as the first, because PAUSE changes it alone. A database with an embedded Orbit
gets no marks, because it has that one's.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.mysql.connection.session import SERVER_ID
from orbit.mysql.dump_fence import FenceTables
from receiver.core.records.access import NOW, RowReader, sql
from receiver.core.records.state import CALL_TIMEOUT_S, SHARED_OWNER

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.dump_fence import Marks
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.statement import Statement
    from orbit.mysql.transaction import Transaction

# The fence's next time. It must grow, also if the clock has gone back.
_NEXT_TIME: Final = "GREATEST(raised_at + INTERVAL 1 MICROSECOND, UTC_TIMESTAMP(6))"
_SEEN: Final = "CAST($seen AS DATETIME(6))"
"""The highest time that this process has seen in the row."""
_CLUSTER: Final = "OceanBase"
SHARED_SCOPE: Final = {"consumer_name": SHARED_OWNER, "queue_id": ""}
_SHARED_ROW: Final = f"consumer_name = '{SHARED_OWNER}' AND queue_id = ''"

TABLES: Final = FenceTables(
    "0_receiver_fence",
    "zzz_receiver_fence",
    "raised_at",
    risk="rows may then be lost or doubled",
    first_row=_SHARED_ROW,
)


def _select_with_server(rest: str) -> Statement:
    """Return a SELECT of the server's id and an increasing number, followed by the SQL `rest`.

    With MySQL, the number is UUID_SHORT(); see `server_run_id`. With OceanBase, any server may answer, each with its
    own UUID_SHORT(). But no restart or new leader undoes a commit there. So the cluster counts as one run of one
    server, and its commit number, CURRENT_SCN(), orders the readings.
    """
    for_oceanbase = sql(f"SELECT '{_CLUSTER}', CURRENT_SCN(){rest}")
    return replace(sql(f"SELECT {SERVER_ID}, UUID_SHORT(){rest}"), oceanbase_text=for_oceanbase.text)


READ: Final = _select_with_server(", MAX(raised_at), MAX(paused) FROM 0_receiver_fence WHERE $scope")
"""With MAX, the query returns the server's columns even if the fence has no row."""
READ_SERVER: Final = _select_with_server("")
CHECK_TABLES: Final = sql(
    "SELECT 1 FROM 0_receiver_fence, receiver_inbox, receiver_task_views, zzz_receiver_fence LIMIT 0"
)
RAISE: Final = sql(
    f"UPDATE 0_receiver_fence SET raised_at = GREATEST({_NEXT_TIME}, {_SEEN})"
    " WHERE $scope AND raised_at >= $least AND NOT paused"
)
"""A time below `$least` means that a dump has replaced the row, and raising it would hide that restore."""
PAUSE: Final = sql(
    f"UPDATE 0_receiver_fence SET paused = 1, raised_at = GREATEST(raised_at, {_SEEN})"
    " WHERE $scope AND raised_at = $found"
)
"""PAUSE also undoes what the dump did to the time, by setting it back up to `$seen`. The next RESUME then raises it
above the time in any dump, even if the server's clock has gone back.
"""
RESUME: Final = sql(
    "INSERT INTO 0_receiver_fence (consumer_name, queue_id, raised_at, paused)"
    " VALUES ($consumer_name, $queue_id, UTC_TIMESTAMP(6), 0)"
    f" ON DUPLICATE KEY UPDATE raised_at = {_NEXT_TIME}, paused = 0"
)
_CREATE_MARKS: Final = (
    sql(
        "INSERT INTO 0_receiver_fence (consumer_name, queue_id, raised_at, paused)"
        f" VALUES ('{SHARED_OWNER}', '', $now, 0) ON DUPLICATE KEY UPDATE paused = 0"
    ),
    sql("INSERT INTO zzz_receiver_fence (id, raised_at) VALUES (1, $now) ON DUPLICATE KEY UPDATE id = 1"),
)
_RAISE_MARKS: Final = (
    sql(f"UPDATE 0_receiver_fence SET raised_at = $next WHERE {_SHARED_ROW} AND raised_at = $found"),
    sql("UPDATE zzz_receiver_fence SET raised_at = $next WHERE id = 1 AND raised_at = $found"),
)
"""If another receiver was quicker, neither changes a row. If a dump has replaced the first, the marks still differ."""


class FenceReading(msgspec.Struct, frozen=True):
    """The fence's row at one moment.

    `server_run` identifies the MySQL server and its current run, from one start to the next. `number` comes from a
    counter in that server's memory, so it orders the readings of one run, and neither a dump nor a clock can set it
    back.
    """

    server_run: str
    number: int
    raised_at: datetime
    paused: bool


def parse_reading(rows: list[tuple[Any, ...]]) -> FenceReading | None:
    ((server, number, raised_at, paused),) = rows
    return None if raised_at is None else FenceReading(server_run_id(server, number), number, raised_at, bool(paused))


def server_run_id(server: str, number: int) -> str:
    """Return an id that changes when the server restarts.

    The upper bits of UUID_SHORT() are the time at which the server started, and the others count the calls. See the
    MySQL manual, "Miscellaneous Functions".
    """
    return server if server == _CLUSTER else f"{server}/{number >> 24}"


async def create_marks(transaction: Transaction) -> None:
    """Write the marks, unless another receiver is quicker."""
    ((now,),) = await transaction.fetch(NOW)
    await transaction.together(*((statement, {"now": now}) for statement in _CREATE_MARKS))


async def raise_marks(transaction: Transaction, marks: Marks) -> None:
    """Make the marks differ from those of all dumps so far, if they agree."""
    if marks.agree:
        ((now,),) = await transaction.fetch(NOW)
        values = {"found": marks.first, "next": max(now, marks.first + timedelta(microseconds=1))}
        await transaction.together(*((statement, values) for statement in _RAISE_MARKS))


async def is_paused(lane: Lane | LanePool, scope: Mapping[str, str]) -> bool:
    """Return whether the receiver waits for the end of a restore, or would if it started. Raises NotCommitted."""
    ((_server, _number, _raised_at, paused),) = await RowReader(lane, scope, CALL_TIMEOUT_S).fetch(READ)
    return bool(paused) or await TABLES.is_half_loaded(lane)
