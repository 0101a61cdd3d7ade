"""Check for lost events while a receiver runs, and bring them back if that is allowed."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DatabaseError
from orbit.mysql.statement import Statement
from orbit.runtime.logs import get_logger
from orbit.sdk import OrbitError
from receiver.inbox import state
from receiver.inbox.access import Rows
from receiver.repair.loss.check import CALL_S, NodeTooOld

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit.mysql.pool import LanePool
    from receiver.repair.loss.check import LossCheck

EVERY_S: Final = 10.0
START_S: Final = 3.0
"""The start waits so long for the first check. That of a large inbox goes on beside the deliveries."""
QUIET_S: Final = 5.0
"""Before a repair, no table may be created or dropped for so long."""
RETRY_MOST_S: Final = 600.0

_TABLES: Final = Statement(
    "SELECT TABLE_NAME, CREATE_TIME FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() ORDER BY TABLE_NAME"
)
_IN_USE: Final = Statement("SHOW OPEN TABLES WHERE In_use > 0 AND `Database` = DATABASE()")
_SAMPLES: Final = 50

_log: Final = get_logger(__name__)


class LossWatch:
    """At least `missing` acknowledged events are not stored. None: this is not known."""

    def __init__(self, check: LossCheck, lanes: LanePool, repair: Callable[[], Awaitable[object]] | None) -> None:
        self._check = check
        self._lanes = lanes
        self._fetch = Rows(lanes, {}, CALL_S).fetch
        self._repair = repair
        self._checked = asyncio.Event()
        self._usable = False
        self._task: asyncio.Task[None] | None = None
        self._retry_s = EVERY_S
        self._retry_at = 0.0
        self.missing: int | None = None

    async def start(self) -> None:
        """Check now, and again and again until `close`."""
        self._task = asyncio.create_task(self._run(), name="receiver-loss")
        with suppress(TimeoutError):
            await asyncio.wait_for(self._checked.wait(), START_S)

    async def close(self) -> None:
        """Interrupt a check or a repair. The next start finds what is left."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait({self._task})

    async def _run(self) -> None:
        said = None
        while True:
            try:
                await self._round()
                said = None
            except NodeTooOld:
                pass  # the start has said so, and the node may be upgraded
            except Exception as error:  # noqa: BLE001 - deliveries must go on, and the next round repeats everything
                reason = str(error) if isinstance(error, DatabaseError | OrbitError) else type(error).__name__
                if type(error) is not said:
                    _log.warning("missing events not checked", reason=reason)
                said = type(error)
            self._checked.set()
            await asyncio.sleep(EVERY_S)

    async def _round(self) -> None:
        if not self._usable and await state.usable(self._lanes) is not None:
            return  # the start has said so
        self._usable = True
        missing = await self._look()
        self._checked.set()
        clock = asyncio.get_running_loop().time
        if self.missing and self._repair is not None and clock() >= self._retry_at:
            if not await self._at_rest(missing):
                _log.warning("replay waits for a restore")
                return
            await self._repair()
            # A repair reads everything again, which is of no use for an event that the handler always refuses.
            self._retry_at, self._retry_s = clock() + self._retry_s, min(2 * self._retry_s, RETRY_MOST_S)
            await self._look()

    async def _look(self) -> list[str]:
        missing = await self._check.missing(advance=True)
        if missing and not self.missing:
            _log.error(
                "events missing",
                at_least=len(missing),
                automatic=self._repair is not None,
                command="receiver replay --missing",
            )
        elif self.missing and not missing:
            _log.info("missing events are back")
            self._retry_at, self._retry_s = 0.0, EVERY_S
        self.missing = len(missing)
        return missing

    async def _at_rest(self, missing: list[str]) -> bool:
        """Return False while a dump is being restored, when some tables have gone back and others have not.

        A restore keeps creating tables, or holds the newest one all the time while it fills it. If it has paused after
        the inbox, the views still have the missing events.
        """
        before = await self._fetch(_TABLES)
        times = {row[0]: row[1] for row in before}
        inbox, views = times.get("receiver_inbox"), times.get("receiver_task_views")
        if not inbox or not views or (inbox > views and await self._check.in_views(missing)):
            return False
        latest = max(created for _, created in before if created)
        held = {name for name, created in before if created == latest}
        for _ in range(_SAMPLES):
            if held:
                held &= {row[1] for row in await self._fetch(_IN_USE)}
            await asyncio.sleep(QUIET_S / _SAMPLES)
        return not held and await self._fetch(_TABLES) == before
