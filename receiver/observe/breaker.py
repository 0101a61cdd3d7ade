"""Tell a handler that is broken for all events from one that fails for some, and save the attempts in the first case.

Only events that have not failed before are evidence. If the handler fails for several of them in a row, it counts as
broken until it works for any event. New events are still tried at once, because only they can show this. But a failed
one is held for a while and then given back, so it loses no attempt.
"""

from __future__ import annotations

import asyncio
import random
import time
from typing import Final

from orbit.protocol.events.event import Event
from orbit.runtime.logs import get_logger
from receiver.inbox.outcome import REPAIR_HANDLER
from receiver.inbox.policy import IN_HAND_BYTES, IN_HAND_HANDLED, probe_delay

FAILURES: Final = 3
REMEMBERED: Final = 2000
"""Twice the largest window of a subscription."""
HELD: Final = 0.75
"""If spared events take this share of the consumer's room, further ones lose their first attempt.

Those that were given back count too: they are older than all untried events, so they come again before these.
"""
QUIET_S: Final = 90.0
"""After so long without a failure, other receivers have got the failed events, and there is nothing to report."""

_log: Final = get_logger(__name__)


class Breaker:
    """Knows whether the handler is broken. Use it in one event loop."""

    def __init__(self) -> None:
        self._failures: dict[str, int] = {}  # by event
        self._in_a_row = 0
        self._spared: dict[str, float] = {}  # the share of each event
        self._cause = ""
        self._failed_at = 0.0
        self._works = asyncio.Event()

    @property
    def failure(self) -> str | None:
        """While the handler is broken: the last exception and its line."""
        broken = self._in_a_row >= FAILURES and time.monotonic() - self._failed_at < QUIET_S
        return self._cause if broken else None

    def failed(self, event_id: str, cause: str) -> None:
        """Record that the handler failed for an event."""
        before = self._failures.pop(event_id, 0)
        self._failures[event_id] = before + 1
        if len(self._failures) > REMEMBERED:
            self._forget(next(iter(self._failures)))
        self._cause, self._failed_at = cause, time.monotonic()
        if before == 0:
            self._in_a_row += 1
            if self._in_a_row == FAILURES:
                self._works.clear()
                _log.error("handler fails for every event", reason=cause, todo=REPAIR_HANDLER)

    def stored(self, event_id: str, *, handled: bool) -> None:
        """Record that an event is stored. `handled` is false if this did not need the handler, as for a duplicate."""
        if not self._failures:
            return
        self._forget(event_id)
        if handled or not self._failures:
            if self._in_a_row >= FAILURES:
                self._works.set()
                _log.info("handler works again")
            self._in_a_row = 0
            self._spared.clear()

    def spare(self, event: Event, attempt: int) -> bool:
        """Decide whether a delivery that has just failed keeps this attempt."""
        if self._in_a_row < FAILURES:
            return False
        if attempt > 1 or sum(self._spared.values()) < HELD:
            self._spared[event.event_id] = max(1 / IN_HAND_HANDLED, len(event.text.encode()) / IN_HAND_BYTES)
        return event.event_id in self._spared

    async def hold(self, event: Event, *, at_most_s: float, draining: asyncio.Event) -> None:
        """Wait until it is worth trying a failed event again, longer after each failure. Safe to cancel."""
        delay_s = probe_delay(self._failures[event.event_id] - 1, jitter=random.random())  # noqa: S311 - spreads retries
        waits = [asyncio.create_task(one.wait(), name="receiver-hold") for one in (self._works, draining)]
        try:
            await asyncio.wait(waits, timeout=min(delay_s, at_most_s), return_when=asyncio.FIRST_COMPLETED)
        finally:
            for one in waits:
                one.cancel()

    def _forget(self, event_id: str) -> None:
        self._failures.pop(event_id, None)
        self._spared.pop(event_id, None)
