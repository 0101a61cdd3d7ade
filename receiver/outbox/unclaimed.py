"""Track the outbox rows that the leading relay has sent to Orbit without claiming them first.

These rows stay in the state `waiting` until their outcomes are recorded, which happens in batches.

Until then, only this object keeps the relay from sending them again. If the process dies, they are sent again, and
Orbit recognises their idempotency keys.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

from orbit.runtime.progress import idle
from orbit.runtime.throttle import Throttle
from receiver.core.records.outbox.states import LEASE_S

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
    from typing import TypeAlias

    from receiver.outbox.records.claims import DueTask, SendResult

    RecordOutcomes: TypeAlias = Callable[[str, Mapping[DueTask, SendResult]], Awaitable[Collection[DueTask] | None]]
    """Records the outcomes of rows with one `queue_id`. Returns the rows that were locked, or None if it fails."""

MAX_UNCLAIMED_ROWS: Final = 128
"""Each poll must list these rows and read past them. Beyond this number, claims are cheaper."""


class UnclaimedRows:
    """The sent rows whose outcomes are not recorded yet. Use it in one event loop, and `close` it at the end."""

    def __init__(self, record_outcomes: RecordOutcomes) -> None:
        self._record_outcomes = record_outcomes
        self._sent_at: dict[tuple[str, DueTask], float] = {}
        self._pending: dict[str, dict[DueTask, SendResult]] = {}
        self._throttle = Throttle(self._start_write)
        self._write_tasks: set[asyncio.Task[None]] = set()
        self._write_lock = asyncio.Lock()
        """Allows one write at a time, so that writes that wait for a row lock do not take all connections."""

    @property
    def keys(self) -> list[str]:
        return [row.key for _, row in self._sent_at]

    @property
    def free_capacity(self) -> int:
        return MAX_UNCLAIMED_ROWS - len(self._sent_at)

    def track(self, queue_id: str, rows: Iterable[DueTask]) -> None:
        self._sent_at |= {(queue_id, row): time.monotonic() for row in rows}

    def add(self, queue_id: str, outcomes: Mapping[DueTask, SendResult]) -> None:
        self._pending.setdefault(queue_id, {}).update(outcomes)
        self._throttle.request(queue_id)

    async def flush(self) -> None:
        """Record all outcomes now. Safe to cancel: the writes go on."""
        for queue_id in list(self._pending):
            self._start_write(queue_id)
        if self._write_tasks:
            with idle():  # each write is watched itself
                await asyncio.wait(self._write_tasks)

    async def close(self) -> None:
        """Record nothing more. The next relay sends the rows again."""
        self._pending.clear()
        for task in self._write_tasks:
            task.cancel()
        await asyncio.gather(*self._write_tasks, return_exceptions=True)

    def _start_write(self, queue_id: str) -> None:
        if queue_id in self._pending:
            task = asyncio.create_task(self._write(queue_id), name="receiver-marks")
            self._write_tasks.add(task)
            task.add_done_callback(self._write_tasks.discard)

    async def _write(self, queue_id: str) -> None:
        """A row that the application has locked is retried for as long as a claim would last."""
        to_retry: dict[DueTask, SendResult] = {}
        async with self._write_lock:
            if not (outcomes := self._pending.pop(queue_id, None)):
                return
            try:
                locked = await self._record_outcomes(queue_id, outcomes) or ()
                oldest_retried = time.monotonic() - LEASE_S
                to_retry = {row: outcomes[row] for row in locked if self._sent_at[queue_id, row] > oldest_retried}
            finally:
                for row in outcomes.keys() - to_retry.keys():
                    del self._sent_at[queue_id, row]
        if to_retry:
            # Retry with the next batch, and not at once, while the lock is probably still held.
            self._throttle.hold(queue_id)
            self.add(queue_id, to_retry)
