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
HOLDING_EVERY_S: Final = 2.0
"""The time between two checks while deliveries are held back, so that they go on soon after a replay."""
MAX_RETRY_DELAY_S: Final = 600.0

_UNCHECKED: Final = "no results are taken until it is known that none are lost"
_AWAITS_REPLAY: Final = (
    "no results are taken, because earlier ones are lost, which your handler must get first. Run"
    " `receiver replay --missing`, or give them up with `receiver dismiss --missing`"
)
_LOST_FOR_GOOD: Final = (
    "no results are taken, because earlier ones are lost, and Orbit no longer has them. Load a newer backup, or accept"
    " the loss with `receiver dismiss`"
)

_log: Final = get_logger("receiver.restore.watch")  # users' filters know this name


class LossWatch:
    """Repeats the loss check. Each repetition is a *round*, in which it calls these functions:

    - `before` runs first, and can end the round by raising an exception.
    - `on_complete` runs if the check has compared all acknowledged events, and none is missing. A check can also stop
      before the newest ones, which it leaves to the next round. Then neither this nor `on_loss` runs.
    - `on_loss` runs if some are missing.
    - `repair` replays the missing events. It is None if automatic replays are switched off, and the loss is then only
      reported.
    - `on_hold_change` runs whenever `holds_back` may have changed.

    With `in_order`, which is for a handler, newer results must not overtake lost ones. So after a start and after
    `hold_back`, `holds_back` says why no delivery may be taken, until a whole check finds nothing to wait for.

    `missing` is a lower bound for the lost events that Orbit still has, and is None before the first check.
    `lost_for_good` is a lower bound for those that Orbit has deleted too.
    """

    def __init__(
        self,
        check: LossCheck,
        repair: Callable[[], Awaitable[object]] | None,
        before: Callable[[], Awaitable[object]] | None = None,
        *,
        embedded: bool = False,
        in_order: bool = False,
        on_hold_change: Callable[[], object] = lambda: None,
        on_complete: Callable[[], object] = lambda: None,
        on_loss: Callable[[], Awaitable[object]] | None = None,
    ) -> None:
        self._on_loss = on_loss
        self._on_complete = on_complete
        self.every_s = EMBEDDED_EVERY_S if embedded else EVERY_S
        self._before = before
        self._check = check
        self._repair = repair
        self._in_order = in_order
        self._on_hold_change = on_hold_change
        self.holds_back: str | None = None
        self._hold_renewed = asyncio.Event()
        self._may_start = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._repair_attempts = 0
        self._retry_at = 0.0
        """The earliest time for the next repair, on the event loop's clock."""
        self.missing: int | None = None
        self.lost_for_good = 0

    async def start(self) -> None:
        """Check now, and then periodically until `close`.

        This returns after the first check, and with `in_order` after the repair that it starts, also if they fail.
        """
        self.holds_back = _UNCHECKED if self._in_order else None
        self._task = asyncio.create_task(self._run(), name="receiver-loss")
        await self._may_start.wait()

    def hold_back(self) -> None:
        """With `in_order`, hold deliveries back until a check that begins after this call has passed."""
        if self._in_order:
            self._hold_renewed.set()
            self._set_hold(self.holds_back or _UNCHECKED)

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
            self._may_start.set()
            with idle(), suppress(TimeoutError):
                async with asyncio.timeout(min(self.every_s, HOLDING_EVERY_S) if self.holds_back else self.every_s):
                    await self._hold_renewed.wait()

    async def _run_round(self) -> None:
        self._hold_renewed.clear()
        if self._before is not None:
            await self._before()
        await self._compare()
        if not self._in_order:
            self._may_start.set()
        clock = asyncio.get_running_loop().time
        if self.missing and self._repair is not None and clock() >= self._retry_at:
            with idle():  # a replay waits for its own tasks until it is complete
                await self._repair()
            # The repairs back off, because each reads everything again. That is in vain if an event stays missing
            # because the handler always refuses it.
            self._retry_at = clock() + backoff(self._repair_attempts, EVERY_S, MAX_RETRY_DELAY_S)
            self._repair_attempts += 1
            await self._compare()
        if self.holds_back:
            await self._review_hold()

    async def _review_hold(self) -> None:
        reason = None
        if not self._check.found_all and await self._check.awaits_replay():
            reason = _AWAITS_REPLAY
        elif self.lost_for_good and self._repair is None:  # automatic replays are for going on without an operator
            reason = _LOST_FOR_GOOD
        if self._hold_renewed.is_set():  # this round may have read the tables before the restore
            return
        if reason is not None and reason != self.holds_back:
            _log.error("waiting for a replay", reason=reason)
        self._set_hold(reason)

    def _set_hold(self, reason: str | None) -> None:
        self.holds_back = reason
        self._on_hold_change()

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
