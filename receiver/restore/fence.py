"""Notice that a dump is being loaded under a running receiver.

A dump replaces one table after the other, so a result that is stored meanwhile ends up twice or not at all. The fence
is a time in the table that a dump replaces first. Receivers keep raising it, and each storing transaction reads it at
its end. If it is not lower than this process has seen it, the restore had not begun when the transaction wrote, and so
will replace all of its rows or none.

Nothing tells when a restore is over, so a person must: a start and a replay raise the fence to the present, which is
above what any paused receiver has seen. A failover or a restart of the server can lower the fence too, but takes all
tables back at once. So times are only compared within one run of one server.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.connection.session import SERVER_ID
from orbit.mysql.errors import DatabaseError
from orbit.runtime.logs import get_logger
from receiver.inbox.access import Rows, if_migrated, sql
from receiver.inbox.state import CALL_S
from receiver.setup.admission import Refusal

if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Never

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.settings import ConsumeSettings

AFTER_STORING_S: Final = 1.0
UNFENCED: Final = "a restore under a running receiver is not noticed, and can double or lose your rows"
CREATE: Final = "run `receiver migrate`, and grant SELECT, INSERT and UPDATE on the table 0_receiver_fence"

_RESTORED: Final = "a backup is being restored; when that is over, run `receiver replay --missing`"
_DROPPED: Final = "0_receiver_fence is gone; unless a backup is being restored, run `receiver migrate` and restart"
_HIGHER: Final = "raised_at = GREATEST(raised_at + INTERVAL 1 MICROSECOND, UTC_TIMESTAMP(6))"
# The upper bits of UUID_SHORT() are the time at which the server has started (MySQL manual, "Miscellaneous Functions").
_READ: Final = sql(
    f"SELECT CONCAT_WS('/', {SERVER_ID}, UUID_SHORT() >> 24), MAX(raised_at), MAX(paused)"
    " FROM 0_receiver_fence WHERE $scope"
)
_RAISE: Final = sql(f"UPDATE 0_receiver_fence SET {_HIGHER} WHERE $scope AND raised_at >= $seen AND NOT paused")
_PAUSE: Final = sql("UPDATE 0_receiver_fence SET paused = 1 WHERE $scope AND raised_at < $seen")
_RESUME: Final = sql(
    "INSERT INTO 0_receiver_fence (consumer_name, queue_id, raised_at, paused)"
    f" VALUES ($consumer_name, $queue_id, UTC_TIMESTAMP(6), 0) ON DUPLICATE KEY UPDATE {_HIGHER}, paused = 0"
)
_NO_ROW: Final = datetime.min  # noqa: DTZ901 - MySQL's times have no zone

_log: Final = get_logger(__name__)


class _Reading(NamedTuple):
    server_run: str
    raised_at: datetime
    paused: bool

    def is_below(self, earlier: _Reading) -> bool:
        return self.server_run == earlier.server_run and self.raised_at < earlier.raised_at


class Fence:
    """The fence as one process has seen it. The methods raise DatabaseError, and are safe to cancel and to repeat.

    Without a handler, a restore endangers no rows of the user. It then only sets `went_back`, and nothing pauses.
    """

    def __init__(self, settings: ConsumeSettings) -> None:
        self._scope = settings.scope
        self._pauses = settings.handler is not None
        self._seen: _Reading | None = None
        self._stored = asyncio.Event()
        self._warned = self.went_back = False

    async def resume(self, lanes: Lane | LanePool) -> None:
        """Declare that no restore is running. This also lets the other instances of the receiver go on."""

        async def work(transaction: Transaction) -> _Reading:
            await transaction.execute(_RESUME, self._scope)
            return await self._read(transaction)

        self._seen, self.went_back = await if_migrated(lanes.run(work, budget_s=CALL_S)), False
        if self._seen is None and not self._warned:
            self._warned = True
            _log.warning("no fence", effect=UNFENCED, todo=CREATE)

    async def check(self, transaction: Transaction) -> None:
        """Raise Refusal if a restore has begun. Call it last in a transaction that stores events. It locks no row."""
        self._stored.set()
        # Taken before the query, because a time that is committed meanwhile may be above its answer.
        if self._pauses and (seen := self._seen) is not None:
            self._compare(seen, await if_migrated(self._read(transaction)))

    async def advance(self, lanes: LanePool) -> None:
        """Move the fence forward.

        With a handler, raise Refusal if it went back, and mark its row as paused. `status` and the other instances read
        that mark.
        """
        if (seen := self._seen) is None:
            await self.resume(lanes)
            return
        values: dict[str, str | datetime] = {**self._scope, "seen": seen.raised_at}

        async def work(transaction: Transaction) -> _Reading:
            await transaction.execute(_RAISE, values)
            now = await self._read(transaction)
            if self._pauses and now.is_below(seen):
                await transaction.execute(_PAUSE, values)
            return now

        self._compare(seen, await if_migrated(lanes.run(work, budget_s=CALL_S)))

    async def follow_storing(self, lanes: LanePool) -> Never:
        """Advance the fence soon after events were stored.

        This has its own transaction, so that the storing transactions do not all wait for the fence's row.
        """
        while True:
            await self._stored.wait()
            await asyncio.sleep(AFTER_STORING_S)
            self._stored.clear()
            if self._seen is not None:
                with suppress(DatabaseError):  # the next round of the loss check repeats this, and reports it
                    await self.advance(lanes)

    def _compare(self, seen: _Reading, now: _Reading | None) -> None:
        """Set `went_back`, and with a handler raise Refusal after a restore.

        Otherwise, remember the higher reading. `now` is None if the table is gone.
        """
        if now is None or now.paused or now.is_below(seen):
            self.went_back = True
            if self._pauses:
                raise Refusal(_DROPPED if now is None else _RESTORED)
            return
        self.went_back = False
        if now.raised_at == _NO_ROW:
            self._seen = None  # after a failover to a server that has never had the row
        elif self._seen is None or now.server_run != self._seen.server_run or now.raised_at > self._seen.raised_at:
            self._seen = now

    async def _read(self, transaction: Transaction) -> _Reading:
        ((server_run, raised_at, paused),) = await transaction.fetch(_READ, self._scope)
        return _Reading(server_run, raised_at or _NO_ROW, bool(paused))


async def is_paused(lane: Lane | LanePool, scope: Mapping[str, str]) -> bool | None:
    """Return whether the receiver waits for the end of a restore, or None without the table. Raises NotCommitted."""
    rows = await if_migrated(Rows(lane, scope, CALL_S).fetch(_READ))
    return None if rows is None else bool(rows[0][2])
