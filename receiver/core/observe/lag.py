"""Reports that results wait long for earlier calls: in the log, in a metric, and in a row that `status` reads."""

from __future__ import annotations

import asyncio
import math
import time
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from orbit.mysql.errors import DatabaseError
from orbit.page.problem import Problem
from orbit.page.words import span
from orbit.runtime.logs import get_logger
from orbit.runtime.progress import watched
from receiver.core.inbox.lag import OTHER_SESSION, Lag
from receiver.core.records import state
from receiver.core.records.access import NOW, RowReader

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Never

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.core.restore.fence import Fence

LOOK_EVERY_S: Final = 1.5
REPORTED_LAG_S: Final = 5.0
"""One call with the default time limit does not reach this."""
LOG_EVERY_S: Final = 60.0

_ROW: Final = "lag"
_ROW_COUNTS_FOR: Final = timedelta(seconds=10 * LOOK_EVERY_S)
"""A process that was killed has not cleared it."""
_SLOW_CALLS_ADVICE: Final = (
    "Make that function quicker, or move its slow part into a task. Calls only run side by side if all functions begin"
    " with transaction.lock(name), and the names differ."
)
_OTHER_SESSION_ADVICE: Final = (
    "Look for a long transaction, a backup, an ALTER TABLE, a command of the receiver or a frozen receiver in"
    " SHOW PROCESSLIST. Nothing is lost, and results go on once the lock is free."
)

_log: Final = get_logger(__name__)


def lag_problem(lag: Lag) -> Problem:
    if lag.cause == OTHER_SESSION:
        cause, advice = "another session locks rows or tables that they need", _OTHER_SESSION_ADVICE
    else:
        place = f" at {lag.cause.line}" if lag.cause.line else ""
        cause, advice = f"the function for {lag.cause.task_type}{place} takes most of the time", _SLOW_CALLS_ADVICE
    return Problem(source="receiver", title=f"Results wait {span(lag.seconds)}: {cause}", advice=advice)


class LagWatch:
    """`latest` is the last reading, or None if no result was waiting."""

    def __init__(self, read: Callable[[], Lag | None]) -> None:
        self._read = read
        self.latest: Lag | None = None
        self._logged_at = -math.inf

    @watched("lag")
    async def run(self, lanes: LanePool, scope: Mapping[str, str], fence: Fence) -> Never:
        """Safe to cancel."""
        written = ""
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            lag = self.latest = self._read()
            value = ""
            if lag is not None and lag.seconds >= REPORTED_LAG_S:
                self._log(lag)
                value = msgspec.json.encode(lag).decode()
            if value or written:
                with suppress(DatabaseError):  # the next round tries again
                    await lanes.run(partial(_write, scope, fence, value), budget_s=state.CALL_TIMEOUT_S)
                    written = value

    def _log(self, lag: Lag) -> None:
        if time.monotonic() - self._logged_at >= LOG_EVERY_S:
            self._logged_at, problem = time.monotonic(), lag_problem(lag)
            _log.warning("results are late", lag_s=round(lag.seconds, 1), reason=problem.title, todo=problem.advice)


async def _write(scope: Mapping[str, str], fence: Fence, value: str, transaction: Transaction) -> None:
    fence.require(transaction)  # results also wait while a dump is loaded, whose own row would then be a duplicate
    await state.write(transaction, scope, _ROW, value)


async def read_lag(lane: Lane | LanePool, scope: Mapping[str, str]) -> Lag | None:
    """Return the lag that a receiver has just reported. Raises NotCommitted. Safe to cancel."""
    for row in await state.read_with_prefix(lane, scope, _ROW, 1):
        ((now,),) = await RowReader(lane, {}, state.CALL_TIMEOUT_S).fetch(NOW)
        if now - row.updated_at < _ROW_COUNTS_FOR:
            with suppress(msgspec.MsgspecError):  # it is empty, or another version has written it
                return msgspec.json.decode(row.value, type=Lag)
    return None
