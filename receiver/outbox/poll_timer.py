"""Decide when the relay, the loop that submits the outbox's rows to Orbit, polls the table next.

There are two triggers:

- The *commit watch* (`receiver.outbox.commits`) notifies the relay of each COMMIT on the server, if MySQL allows it.
- Otherwise a timer ends the pause. Each pause is a quarter of the time since a row was last found, or was written in
  this process, so polling slows down while the outbox is idle.

Notifications are only a hint. If a timed poll finds a row first, the relay goes back to the timer until a notified poll
finds one.

Each worker process has a relay, and they elect a *leader*, which sends most rows. Any other relay is on *standby*. It
only polls for rows that the leader has left, and for those that its own process has written.

While the worker of this process has a backlog, a new task would only wait in Orbit, so it is cheaper to send more rows
at a time. Each pause then has a minimum length, which grows with the time that the backlog has lasted (`Load` computes
it). No COMMIT ends a pause sooner, because an Orbit in the same database commits all the time. This does not starve an
idle worker in another process, which has a relay of its own.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.runtime.load import Load
from orbit.runtime.throttle import GROUP_S

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

MIN_PAUSE_S: Final = 0.003
MAX_PAUSE_S: Final = 0.8
"""The limits of a pause that is computed from the idle time."""
DEBOUNCE_S: Final = 0.03
"""After a poll, the watch waits this long before it waits for a COMMIT, so that a busy server cannot make it spin."""
BACKLOG_PAUSE_S: Final = 0.25
"""The upper limit of the minimum pause while the worker of this process has a backlog."""
STANDBY_PAUSE_S: Final = 2 * GROUP_S
"""The pause on standby. The leader marks its rows as submitted in batches, every GROUP_S, and this leaves it the time.
"""
WATCHING_PAUSE_S: Final = 5.0
"""The pause while the commit watch works. A row can also become due without a COMMIT, when its claim expires."""

_BACKLOG_CHECK_S: Final = 0.02

_listeners: Final[set[Callable[[], object]]] = set()
"""One callback for each running relay of this process; see `note_write`."""


def note_write() -> None:
    """Tell the relays of this process that a row may be committed soon. Any thread can call this."""
    for listener in tuple(_listeners):
        with suppress(RuntimeError):  # its event loop is closed
            listener()


class PollTimer:
    """Times the pauses between the polls of one relay. The relay calls `pause`, and the other methods inform it."""

    def __init__(self) -> None:
        self.has_backlog: Callable[[], bool] = lambda: False
        """Whether tasks wait for the worker of this process."""
        self.is_standby = False
        """Whether another relay is the leader."""
        self._load = Load(BACKLOG_PAUSE_S)
        self._found_at = self._written_at = 0.0
        self._changed = asyncio.Event()
        """Wakes a pause, so that it computes its length again."""
        self._watch_released: asyncio.Future[None] | None = None
        """After a notification, the watch waits for this future before it may wait for the next COMMIT."""
        self._has_new_commit = False
        """Whether the watch has reported a COMMIT since the last poll began."""
        self._has_found_rows = False
        """Whether the last poll found rows."""
        self._is_follow_up = False
        """Whether the last poll was only made because the poll before it had found rows."""
        self._is_watching = False
        """Whether notifications can be expected."""
        self._woke_by_timer = False
        """Whether the last pause ended without a notification."""
        self._watch_missed_rows = False
        """Whether the last rows were found by a timed poll, so that the watch cannot be trusted now."""

    def note_activity(self) -> None:
        """Record that a new row is likely, as after a write of this process. This shortens the current pause too."""
        self._written_at = time.monotonic()
        self._changed.set()

    @property
    def has_just_written(self) -> bool:
        """Whether this process may have a new row, which its own worker could start sooner than the leader's."""
        return time.monotonic() - self._written_at < STANDBY_PAUSE_S

    def note_rows_found(self) -> None:
        """Record that a poll has found rows, which are now being sent."""
        self._found_at, self._watch_missed_rows = time.monotonic(), self._woke_by_timer
        self._has_found_rows = True

    async def notify_commit(self) -> None:
        """Request a poll because of a COMMIT, and return when the watch may wait for the next one. Safe to cancel."""
        self._is_watching = self._has_new_commit = True
        self._watch_released = asyncio.get_running_loop().create_future()
        self._changed.set()
        await asyncio.shield(self._watch_released)

    @property
    def holds_watch(self) -> bool:
        """Whether `notify_commit` has not returned yet, so that the watch is not waiting for a COMMIT now."""
        return self._watch_released is not None

    def release_watch(self) -> None:
        """Let a pending `notify_commit` return now."""
        if self._watch_released is not None:
            self._watch_released.set_result(None)
            self._watch_released = None

    def note_watch_stopped(self) -> None:
        """Expect no more notifications, and go back to the timer."""
        self._is_watching = False
        self._changed.set()

    @contextmanager
    def listening(self) -> Iterator[None]:
        """Within this context, each call of `note_write` makes the pauses short again."""
        listener = partial(asyncio.get_running_loop().call_soon_threadsafe, self.note_activity)
        _listeners.add(listener)
        try:
            yield
        finally:
            _listeners.discard(listener)

    async def pause(self) -> None:
        """Wait until the next poll. Safe to cancel.

        After a notified poll, the watch is still *held*: `notify_commit` has not returned, so no new notification can
        come. This first lets a short debounce time pass, and then either makes a *follow-up* poll or releases the
        watch.
        """
        started_at = time.monotonic()
        await self._wait_during_backlog(started_at)
        has_found_rows, self._has_found_rows = self._has_found_rows, False
        was_follow_up, self._is_follow_up = self._is_follow_up, False
        if self._watch_released is not None and not self._has_new_commit:
            # The poll for the last notification is done. An empty follow-up poll needs no debounce time, because one
            # has passed just before it.
            if has_found_rows or not was_follow_up:
                await self._wait(started_at, self._debounce_s)
            if has_found_rows and not self._watch_missed_rows:
                # Sending these rows causes commits of our own, so the watch would return at once. Just poll again.
                self._is_follow_up = True
                return
            self.release_watch()
        await self._wait(started_at, self._pause_s)
        self._woke_by_timer, self._has_new_commit = not self._has_new_commit, False

    async def _wait(self, started_at: float, length_s: Callable[[float], float]) -> None:
        """Sleep until `length_s(started_at)` seconds after `started_at`. The length can change during the sleep."""
        with suppress(TimeoutError):
            while (remaining_s := started_at + length_s(started_at) - time.monotonic()) > 0:
                self._changed.clear()
                async with asyncio.timeout(remaining_s):
                    await self._changed.wait()

    async def _wait_during_backlog(self, started_at: float) -> None:
        """Sleep while the worker has a backlog, up to a limit. The worker is in another thread, so this polls it."""
        while loaded := self.has_backlog():
            remaining_s = started_at + self._load.wait_s - time.monotonic()
            if remaining_s <= 0:
                break
            await asyncio.sleep(min(remaining_s, _BACKLOG_CHECK_S))
        self._load.note(time.monotonic(), loaded=loaded)

    def _debounce_s(self, started_at: float) -> float:
        """Return how long to hold the watch back. All commits during that time then cause a single poll."""
        if self._watch_missed_rows:
            # Far shorter than the timer's pause, so that a notified poll can find the next row.
            return min(DEBOUNCE_S, _idle_pause_s(started_at - max(self._found_at, self._written_at)) / 4)
        # A relay that has never had a row may have no use for the outbox, so it does not keep up with a busy server.
        debounce_s = DEBOUNCE_S if self._found_at else MAX_PAUSE_S
        # If this process has written a row that no poll has found yet, its COMMIT is near, so the time is shorter.
        was_write_found = self._written_at < self._found_at
        return debounce_s if was_write_found else min(debounce_s, _idle_pause_s(started_at - self._written_at))

    def _pause_s(self, started_at: float) -> float:
        """Return the length of the pause that began at `started_at`, as far as is known now."""
        if self._has_new_commit:
            return 0.0
        if self.is_standby and not self.has_just_written:
            return STANDBY_PAUSE_S
        if self._is_watching and not self._watch_missed_rows:
            return WATCHING_PAUSE_S
        return _idle_pause_s(started_at - max(self._found_at, self._written_at))


def _idle_pause_s(idle_s: float) -> float:
    """Return the timer's pause after the outbox has been idle for this long."""
    return max(MIN_PAUSE_S, min(MAX_PAUSE_S, idle_s / 4))
