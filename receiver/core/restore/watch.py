"""A background task of a running receiver that checks periodically for lost events, and has them replayed."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit.backoff import backoff
from orbit.mysql.errors import DatabaseError
from orbit.runtime.logs import get_logger
from orbit.runtime.progress import idle, watched
from orbit.sdk import OrbitError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from receiver.core.restore.loss import LossCheck

EVERY_S: Final = 10.0
EMBEDDED_EVERY_S: Final = 60.0
"""The time between two checks if Orbit is embedded in the receiver's database.

It can be longer, because a restore then sets back Orbit's tables together with the inbox, and so loses no acknowledged
event. Orbit's server also notices such a restore by itself.
"""
START_S: Final = 3.0
"""How long `start` waits for the first check. A longer check goes on while the receiver takes deliveries."""
MAX_RETRY_DELAY_S: Final = 600.0

_log: Final = get_logger("receiver.restore.watch")  # users' filters know this name


class LossWatch:
    """Repeats the loss check. Each repetition is a *round*, in which it calls these functions:

    - `before` runs first, and can end the round by raising an exception.
    - `on_complete` runs if the check has compared all acknowledged events, and none is missing. A check can also stop
      before the newest ones, which it leaves to the next round. Then neither this nor `on_loss` runs.
    - `on_loss` runs if some are missing.
    - `repair` replays the missing events. It gets a callback, with which it can let `start` return early. It is None if
      automatic replays are switched off, and the loss is then only reported.

    `missing` is a lower bound for the lost events that Orbit still has, and is None before the first check.
    `lost_for_good` is a lower bound for those that Orbit has deleted too.
    """

    def __init__(
        self,
        check: LossCheck,
        repair: Callable[[Callable[[], object]], Awaitable[object]] | None,
        before: Callable[[], Awaitable[object]] | None = None,
        *,
        embedded: bool = False,
        on_complete: Callable[[], object] = lambda: None,
        on_loss: Callable[[], Awaitable[object]] | None = None,
    ) -> None:
        self._on_loss = on_loss
        self._on_complete = on_complete
        self.every_s = EMBEDDED_EVERY_S if embedded else EVERY_S
        self._before = before
        self._check = check
        self._repair = repair
        self._first_check_done = asyncio.Event()
        self._may_start = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._repair_attempts = 0
        self._retry_at = 0.0
        """The earliest time for the next repair, on the event loop's clock."""
        self.missing: int | None = None
        self.lost_for_good = 0

    async def start(self) -> None:
        """Check now, and then periodically until `close`.

        The receiver takes no deliveries until this returns, so that its handler gets replayed results before newer
        ones. If the first check ends within START_S and starts a repair, this also waits for that, without a limit.
        """
        self._task = asyncio.create_task(self._run(), name="receiver-loss")
        with suppress(TimeoutError):
            await asyncio.wait_for(self._first_check_done.wait(), START_S)
            await self._may_start.wait()

    async def close(self) -> None:
        """Interrupt a check or a repair. The next start finds what is left."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait({self._task})

    @watched("loss check")
    async def _run(self) -> None:
        logged_error_type = None
        while True:
            try:
                await self._run_round()
                logged_error_type = None
            except Exception as error:  # noqa: BLE001 - deliveries must go on, and the next round repeats everything
                reason = str(error) if isinstance(error, DatabaseError | OrbitError) else type(error).__name__
                if type(error) is not logged_error_type:
                    _log.warning("missing events not checked", reason=reason)
                logged_error_type = type(error)
            self._first_check_done.set()
            self._may_start.set()
            with idle():
                await asyncio.sleep(self.every_s)

    async def _run_round(self) -> None:
        if self._before is not None:
            await self._before()
        await self._compare()
        self._first_check_done.set()
        clock = asyncio.get_running_loop().time
        if self.missing and self._repair is not None and clock() >= self._retry_at:
            with idle():  # a replay waits for its own tasks until it is complete
                await self._repair(self._may_start.set)
            # The repairs back off, because each reads everything again. That is in vain if an event stays missing
            # because the handler always refuses it.
            self._retry_at = clock() + backoff(self._repair_attempts, EVERY_S, MAX_RETRY_DELAY_S)
            self._repair_attempts += 1
            await self._compare()

    async def _compare(self) -> None:
        missing = await self._check.find_missing(advance=True)
        if self._check.found_all:
            self._on_complete()
        elif missing and self._on_loss is not None:
            # This can pause the receiver and end the round. It must come before `record` below, which writes the lost
            # ids to a row of `receiver_state`. A backup that is still loading would fail if that row were already
            # there.
            await self._on_loss()
        # Finding the events that are lost for good costs a request, and they only exist if the database has gone back,
        # by a restore or a failover. So ask only in the first round, or after a sign of that.
        if missing or self.missing != 0 or self.lost_for_good or self._check.went_back:
            lost_for_good = len(await self._check.permanent_losses.record(missing))
            if lost_for_good and not self.lost_for_good:
                _log.error("events lost for good", at_least=lost_for_good, command="receiver status")
            self.lost_for_good = lost_for_good
        if missing and not self.missing:
            _log.error(
                "events missing",
                at_least=len(missing),
                automatic=self._repair is not None,
                command="receiver replay --missing",
            )
        elif self.missing and not missing:
            _log.info("missing events are back")
            self._retry_at, self._repair_attempts = 0.0, 0
        self.missing = len(missing)
