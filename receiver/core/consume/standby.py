"""Leave deliveries to the other receivers while the handler only fails in this process, as without a variable.

A call that fails at once is quicker than one that works, so this process would take most results, and cost each an
attempt. But failures alone do not tell a broken process from a run of bad results, behind which good ones wait. So it
only stands by while the inbox shows that another process stores events.

While a process holds deliveries in order, no other can store any. So it first *hands over*: it gives them back, and
pauses. It also does so for a type of task that it does not know.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from orbit.backoff import backoff
from orbit.mysql.errors import DatabaseError
from orbit.runtime.progress import idle, watched
from receiver.core.inbox.capacity import MAX_CAPACITY

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import Never

    from receiver.core.inbox.queue import InboxQueue
    from receiver.core.observe.tally import Tally

_PAUSE_S: Final = (2.0, 15.0)
"""The first pause and the longest. The first outlasts a failed result's first delay, so that others get it."""
_LOOK_S: Final = (0.05, 1.0)
"""The first and the longest wait between two looks that find nobody else."""


class Standby:
    """Limits the deliveries of a failing process. `has_stored_within` asks the inbox about so many seconds."""

    def __init__(self, tally: Tally, has_stored_within: Callable[[float], Awaitable[bool]], queue: InboxQueue) -> None:
        self._queue = queue
        self._tally = tally
        self._has_stored_within = has_stored_within
        self._limit = 1
        self._pauses = 0

    @property
    def is_paused(self) -> bool:
        return self._pauses > 0

    @property
    def capacity(self) -> int:
        """While the handler fails, this begins at 1, and doubles with each look that finds nobody else."""
        return MAX_CAPACITY if self._tally.handler_failure is None else self._limit

    @watched("standby")
    async def run(self, pause_or_resume: Callable[[], None]) -> Never:
        """Safe to cancel."""
        while True:
            self._limit = 1
            with idle():
                await self._tally.until_failing_changes()
            if self._queue.in_order and self._tally.handler_failure is not None:
                await self._pause(_PAUSE_S[0], pause_or_resume)
            await self._follow_failures(pause_or_resume)

    @watched("standby")
    async def follow_hand_overs(self, pause_or_resume: Callable[[], None]) -> Never:
        """Safe to cancel."""
        while True:
            with idle():
                await self._queue.handed_over.wait()
            await self._pause(_PAUSE_S[0], pause_or_resume)
            self._queue.handed_over.clear()

    async def _pause(self, seconds: float, pause_or_resume: Callable[[], None]) -> None:
        self._pauses += 1
        pause_or_resume()
        if self._queue.in_order:
            self._queue.give_back()
        await asyncio.sleep(seconds)
        self._pauses -= 1
        pause_or_resume()

    async def _follow_failures(self, pause_or_resume: Callable[[], None]) -> None:
        pauses, looked_at = 0, time.time() - _PAUSE_S[0]
        while self._tally.handler_failure is not None:
            since, looked_at = max(looked_at, self._tally.last_stored_at), time.time()
            if await self._has_another_stored(looked_at - since):
                self._limit = 1
                await self._pause(backoff(pauses, *_PAUSE_S), pause_or_resume)
                pauses += 1
            else:
                await asyncio.sleep(backoff(self._limit.bit_length() - 1, *_LOOK_S))
                self._limit = min(2 * self._limit, MAX_CAPACITY)
            with idle():
                await self._tally.until_failing_changes()

    async def _has_another_stored(self, seconds: float) -> bool:
        try:
            found = await self._has_stored_within(seconds)
        except DatabaseError:  # the next event notices an outage
            return False
        return found and self._tally.handler_failure is not None
