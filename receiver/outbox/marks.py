"""The rows that a leading relay has sent without a claim. They stay `waiting` until they are marked, in groups.

Only this relay's memory keeps it from sending them again meanwhile. If that is lost, Orbit recognises their keys.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from orbit.runtime.throttle import Throttle
from receiver.outbox.claims import LEASE_S

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
    from typing import TypeAlias

    from receiver.outbox.claims import Claimed
    from receiver.outbox.outcome import SendResult

    Settle: TypeAlias = Callable[[str, Mapping[Claimed, SendResult]], Awaitable[Collection[Claimed] | None]]
    """Records outcomes of rows with one `queue_id`. Returns those that were locked or gone, or None if it fails."""

MOST: Final = 128
"""Each poll names these rows and reads past them. Beyond this number, claims are cheaper."""


class Marks:
    """Use it in one event loop, and `close` it."""

    def __init__(self, settle: Settle) -> None:
        self._settle = settle
        self._sent_at: dict[Claimed, float] = {}
        self._due: dict[str, dict[Claimed, SendResult]] = {}
        """The outcomes that wait for the next group, by the column `queue_id`."""
        self._throttle = Throttle(self._begin)
        self._writing: set[asyncio.Task[None]] = set()

    @property
    def keys(self) -> list[str]:
        """The keys of the rows that were sent, and are not marked."""
        return [row.key for row in self._sent_at]

    @property
    def has_room(self) -> bool:
        """Whether more rows may be sent without a claim."""
        return len(self._sent_at) < MOST

    def expect(self, rows: Iterable[Claimed]) -> None:
        """Remember rows that are about to be sent."""
        self._sent_at |= dict.fromkeys(rows, time.monotonic())

    def add(self, queue_id: str, outcomes: Mapping[Claimed, SendResult]) -> None:
        """Have the outcomes of expected rows recorded, at once or with the next group."""
        self._due.setdefault(queue_id, {}).update(outcomes)
        self._throttle.request(queue_id)

    async def flush(self) -> None:
        """Record all outcomes now. Safe to cancel: the writes go on."""
        for queue_id in list(self._due):
            self._begin(queue_id)
        if self._writing:
            await asyncio.wait(self._writing)

    async def close(self) -> None:
        """Record nothing more. The next relay sends the rows again."""
        self._due.clear()
        for task in self._writing:
            task.cancel()
        await asyncio.gather(*self._writing, return_exceptions=True)

    def _begin(self, queue_id: str) -> None:
        if outcomes := self._due.pop(queue_id, None):
            task = asyncio.create_task(self._write(queue_id, outcomes), name="receiver-marks")
            self._writing.add(task)
            task.add_done_callback(self._writing.discard)

    async def _write(self, queue_id: str, outcomes: dict[Claimed, SendResult]) -> None:
        """A row that the application has locked is tried with the next groups, for as long as a claim would last."""
        again: dict[Claimed, SendResult] = {}
        try:
            left = await self._settle(queue_id, outcomes) or ()
            again = {row: outcomes[row] for row in left if time.monotonic() < self._sent_at[row] + LEASE_S}
        finally:
            for row in outcomes.keys() - again.keys():
                del self._sent_at[row]
        if again:
            self._throttle.hold(queue_id)
            self.add(queue_id, again)
