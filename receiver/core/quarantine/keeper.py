"""Write refused events to the quarantine in a background task.

Refusing an event must not depend on this write. A failed write is logged, and is tried again if Orbit delivers the
event again and it is refused again.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit.mysql.errors import DatabaseError
from orbit.runtime.logs import get_logger
from orbit.runtime.progress import idle, watched
from receiver.core.quarantine.refusal import QUARANTINED_OUTCOMES, RefusedEvent, UnparsedEvent
from receiver.core.quarantine.rows import Quarantine, QuarantineFull

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.protocol.events.event import Event
    from receiver.core.inbox.outcome import Outcome

MAX_QUEUED_EVENTS: Final = 1000
MAX_QUEUED_CHARACTERS: Final = 16 * 1024 * 1024
"""Both limits are generous, because all events that Orbit has in flight to a subscription can fail at once."""

SHUTDOWN_WAIT_S: Final = 0.5

PAUSE_S: Final = 10.0
"""How long new entries pause when the table is full, and how long a warning is not repeated.

Thousands of events can fail together.
"""

KeepRefusedEvent: TypeAlias = "Callable[[str, Event | UnparsedEvent, Outcome, Exception], None]"

_log: Final = get_logger("receiver.quarantine.keeper")  # users' filters know this name


class QuarantineWriter:
    """Writes refused events to the quarantine, one at a time. `failed` counts those that could not be written."""

    def __init__(self, quarantine: Quarantine) -> None:
        self._quarantine = quarantine
        self._queue: asyncio.Queue[RefusedEvent] = asyncio.Queue(MAX_QUEUED_EVENTS)
        self._queued_characters = 0
        self._full_until = 0.0
        self._open_ids: set[str] = set()
        """The entries of the full table. They are still updated, or they would keep an earlier cause."""
        self._next_warning_at: dict[str, float] = {}
        self.failed = 0

    def keep(self, delivery_id: str, event: Event | UnparsedEvent, outcome: Outcome, error: Exception) -> None:
        """Queue an event that was not stored, if it was refused. This never waits."""
        if outcome not in QUARANTINED_OUTCOMES:
            return
        refused = RefusedEvent.from_error(delivery_id, event, outcome, error)
        if self._queue.full() or self._queued_characters + refused.characters > MAX_QUEUED_CHARACTERS:
            self._count_failure(refused, "too many events were refused at the same time")
        else:
            self._queued_characters += refused.characters
            self._queue.put_nowait(refused)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        task = asyncio.create_task(self._write_queued(), name="receiver-quarantine")
        try:
            yield
        finally:
            try:
                await self._drain()
            finally:
                task.cancel()
                await asyncio.wait({task})

    async def _drain(self) -> None:
        try:
            async with asyncio.timeout(SHUTDOWN_WAIT_S):
                await self._queue.join()
        except TimeoutError:
            while not self._queue.empty():
                self._count_failure(self._queue.get_nowait(), "the receiver stopped")

    @watched("quarantine")
    async def _write_queued(self) -> None:
        while True:
            with idle():
                refused = await self._queue.get()
            self._queued_characters -= refused.characters
            try:
                await self._write(refused)
            except DatabaseError as error:
                self._count_failure(refused, str(error))
            except Exception as error:  # noqa: BLE001 - a defect here must not end the writer, and no caller waits for it
                self._count_failure(refused, f"unexpected {type(error).__name__}")
            finally:
                self._queue.task_done()

    async def _write(self, refused: RefusedEvent) -> None:
        if time.monotonic() >= self._full_until or refused.delivery_id in self._open_ids:
            try:
                await self._quarantine.keep(refused)
            except QuarantineFull:
                self._full_until = time.monotonic() + PAUSE_S
                self._open_ids = await self._quarantine.open_delivery_ids()
            else:
                return
        self._count_failure(refused, str(QuarantineFull()))

    def _count_failure(self, refused: RefusedEvent, reason: str) -> None:
        self.failed += 1
        if (now := time.monotonic()) >= self._next_warning_at.get(reason, 0.0):
            self._next_warning_at[reason] = now + PAUSE_S
            identifiers = {name: getattr(refused, name) for name in ("delivery_id", "event_id", "key", "handler")}
            _log.warning("refused event not kept", **identifiers, reason=reason, not_kept_since_start=self.failed)
