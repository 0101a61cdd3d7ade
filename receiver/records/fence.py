"""`0_receiver_fence`: one row for each receiver, with a time that only goes back if the database does.

    no row ──RESUME──▶ running ──PAUSE──▶ paused ──RESUME──▶ running

RAISE moves the time of a running row forward. `receiver.restore.fence` says when each of these happens.

A transaction that stores events reads the row without a lock. One that resumes locks it before `receiver_state`.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.mysql.connection.session import SERVER_ID
from receiver.records.access import RowReader, if_migrated, sql
from receiver.records.state import CALL_TIMEOUT_S

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.statement import Statement

# One microsecond would do. But receivers of 0.4.0 only go on when the fence is above all that they have seen.
_NEXT_TIME: Final = "GREATEST(raised_at + INTERVAL 1 MICROSECOND, UTC_TIMESTAMP(6))"
_SEEN: Final = "CAST($seen AS DATETIME(6))"
_CLUSTER: Final = "OceanBase"


def _select_with_server(rest: str) -> Statement:
    """Return a query that begins with the server's name and a number that grows.

    Any server of an OceanBase cluster may answer, each with its own UUID_SHORT(). But no restart or new leader takes a
    commit back there. So the cluster counts as one run of one server, and its commit number orders the readings.
    """
    for_oceanbase = sql(f"SELECT '{_CLUSTER}', CURRENT_SCN(){rest}")
    return replace(sql(f"SELECT {SERVER_ID}, UUID_SHORT(){rest}"), oceanbase_text=for_oceanbase.text)


READ: Final = _select_with_server(", MAX(raised_at), MAX(paused) FROM 0_receiver_fence WHERE $scope")
READ_SERVER: Final = _select_with_server("")
CHECK_TABLES: Final = sql("SELECT 1 FROM 0_receiver_fence, receiver_inbox, receiver_task_views LIMIT 0")
RAISE: Final = sql(
    f"UPDATE 0_receiver_fence SET raised_at = GREATEST({_NEXT_TIME}, {_SEEN})"
    " WHERE $scope AND raised_at >= $least AND NOT paused"
)
# This puts the fence back where it was, so that the next start or replay raises it above every dump.
PAUSE: Final = sql(
    f"UPDATE 0_receiver_fence SET paused = 1, raised_at = GREATEST(raised_at, {_SEEN})"
    " WHERE $scope AND raised_at = $found"
)
RESUME: Final = sql(
    "INSERT INTO 0_receiver_fence (consumer_name, queue_id, raised_at, paused)"
    " VALUES ($consumer_name, $queue_id, UTC_TIMESTAMP(6), 0)"
    f" ON DUPLICATE KEY UPDATE raised_at = {_NEXT_TIME}, paused = 0"
)


class FenceReading(msgspec.Struct, frozen=True):
    """The fence's row at one moment.

    `server_run` names the server and its start. `number` comes from a counter in that server's memory, so it orders the
    readings of one run, and neither a dump nor a clock can take it back.
    """

    server_run: str
    number: int
    raised_at: datetime
    paused: bool


def parse_reading(rows: list[tuple[Any, ...]]) -> FenceReading | None:
    """Return the answer to READ, or None if the row is missing."""
    ((server, number, raised_at, paused),) = rows
    return None if raised_at is None else FenceReading(server_run_id(server, number), number, raised_at, bool(paused))


def server_run_id(server: str, number: int) -> str:
    """The upper bits of UUID_SHORT() are the time at which the server has started, and the others count its calls.

    See the MySQL manual, "Miscellaneous Functions".
    """
    return server if server == _CLUSTER else f"{server}/{number >> 24}"


async def is_paused(lane: Lane | LanePool, scope: Mapping[str, str]) -> bool | None:
    """Return whether the receiver waits for the end of a restore, or None without the table. Raises NotCommitted."""
    rows = await if_migrated(RowReader(lane, scope, CALL_TIMEOUT_S).fetch(READ))
    return None if rows is None else bool(rows[0][3])
