"""Decide when the relay polls the outbox next.

There are two triggers:

- The *commit watch* (`receiver.outbox.commits`) notifies the relay of each COMMIT on the server, if MySQL allows it.
- Otherwise a timer ends the pause. Each pause is a quarter of the time since a row was last found, or was written in
  this process, so polling slows down while the outbox is idle.

Notifications are only a hint. If a poll that the timer has started finds a row, no notification came in time for that
row. The relay then uses the timer's short pauses, until a poll that a notification has started finds a row again.

The watch and the relay are two asyncio tasks that take turns, because most commits on a server are not about the
outbox. After a COMMIT, the watch calls `notify_commit`, which does not return until the relay lets it. Meanwhile, the
watch is *held*, and reports no further COMMIT. For one new task, that goes like this:

1. The application commits. The watch calls `notify_commit`, and is held. The relay's `pause` returns.
2. The relay polls, finds the row, starts to send it, and calls `pause` again.
3. `pause` sleeps for the short *debounce* time, and returns with the watch still held. Sending causes commits of our
   own, so a released watch would only notify again at once. The poll that comes now is called a *follow-up*.
4. The follow-up finds nothing. The next `pause` releases the watch, and sleeps until step 1 or the timer.

Two situations make the pauses longer:

- *Standby*. To spare the database, relays other than the leader poll only every STANDBY_PAUSE_S; but see
  `has_just_written`.
- *Backlog*. While tasks wait for the worker of this process, a new task would only wait in Orbit too, so it is cheaper
  to send more rows at a time. Each pause then has a minimum length, which grows with the time that the backlog has
  lasted (see `AdaptiveDelay`). No COMMIT shortens it, because an Orbit in the same database commits all the time.
  An idle worker in another process need not wait for these pauses: a leader that finds rows and cannot start a task
  resigns, so that the idle worker's relay can lead.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.runtime.load import AdaptiveDelay
from orbit.runtime.throttle import BATCH_S

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

MIN_PAUSE_S: Final = 0.003
MAX_PAUSE_S: Final = 0.8
DEBOUNCE_S: Final = 0.03
"""How long the watch usually stays held after a poll. Without it, the relay would poll nonstop on a busy server."""
BACKLOG_PAUSE_S: Final = 0.25
STANDBY_PAUSE_S: Final = 2 * BATCH_S
"""The leader marks the rows that it has sent in batches, every BATCH_S (half a second), and until then they can still
look due. After twice that time, a working leader has marked them.
"""
WATCHING_PAUSE_S: Final = 5.0
"""The pause while the commit watch works. The timer is still needed, because a row can become due without a COMMIT:
when the claim of a relay that has failed to send it expires.
"""

_BACKLOG_CHECK_S: Final = 0.02

_listeners: Final[set[Callable[[], object]]] = set()


def note_write() -> None:
    """Tell the relays of this process that a row may be committed soon. Any thread can call this."""
    for listener in tuple(_listeners):
        with suppress(RuntimeError):  # its event loop is closed
            listener()


class PollTimer:
    def __init__(self) -> None:
        self.has_backlog: Callable[[], bool] = lambda: False
        self.is_standby = False
        self._load_delay = AdaptiveDelay(BACKLOG_PAUSE_S)
        self._found_at = self._written_at = 0.0
        self._changed = asyncio.Event()
        """Wakes a pause, so that it computes its length again."""
        self._watch_hold: asyncio.Future[None] | None = None
        self._has_new_commit = False
        self._has_found_rows = False
        self._is_follow_up = False
        self._is_watching = False
        self._woke_by_timer = False
        """Whether the last pause ended without a notification. The pause before a follow-up leaves this as it is."""
        self._watch_missed_rows = False

    def note_activity(self) -> None:
        self._written_at = time.monotonic()
        self._changed.set()

    @property
    def has_just_written(self) -> bool:
        """Whether this process may have a new row. Its relay then polls and sends even on standby.

        A task starts soonest if the process that submits it can also run it, so the row is not left to the leader.
        """
        return time.monotonic() - self._written_at < STANDBY_PAUSE_S

    def note_rows_found(self) -> None:
        self._found_at, self._watch_missed_rows = time.monotonic(), self._woke_by_timer
        self._has_found_rows = True

    async def notify_commit(self) -> None:
        """Request a poll because of a COMMIT, and return when the watch may wait for the next one. Safe to cancel."""
        self._is_watching = self._has_new_commit = True
        self._watch_hold = asyncio.get_running_loop().create_future()
        self._changed.set()
        await asyncio.shield(self._watch_hold)

    @property
    def holds_watch(self) -> bool:
        return self._watch_hold is not None

    def release_watch(self) -> None:
        if self._watch_hold is not None:
            self._watch_hold.set_result(None)
            self._watch_hold = None

    def note_watch_stopped(self) -> None:
        self._is_watching = False
        self._changed.set()

    @contextmanager
    def listening(self) -> Iterator[None]:
        listener = partial(asyncio.get_running_loop().call_soon_threadsafe, self.note_activity)
        _listeners.add(listener)
        try:
            yield
        finally:
            _listeners.discard(listener)

    async def pause(self) -> None:
        """Return when the relay should poll again. Safe to cancel."""
        started_at = time.monotonic()
        await self._wait_during_backlog(started_at)
        has_found_rows, self._has_found_rows = self._has_found_rows, False
        was_follow_up, self._is_follow_up = self._is_follow_up, False
        has_polled_for_notification = self._watch_hold is not None and not self._has_new_commit
        if has_polled_for_notification:
            # The relay has slept for the debounce time just before a follow-up. If that found nothing, once is enough.
            if has_found_rows or not was_follow_up:
                await self._wait(started_at, self._debounce_s)
            if has_found_rows and not self._watch_missed_rows:
                self._is_follow_up = True
                return
            self.release_watch()
        await self._wait(started_at, self._pause_s)
        self._woke_by_timer, self._has_new_commit = not self._has_new_commit, False

    async def _wait(self, started_at: float, length_s: Callable[[float], float]) -> None:
        """The length can change during the sleep."""
        with suppress(TimeoutError):
            while (remaining_s := started_at + length_s(started_at) - time.monotonic()) > 0:
                self._changed.clear()
                async with asyncio.timeout(remaining_s):
                    await self._changed.wait()

    async def _wait_during_backlog(self, started_at: float) -> None:
        """The worker is in another thread, so this polls it."""
        while loaded := self.has_backlog():
            remaining_s = started_at + self._load_delay.wait_s - time.monotonic()
            if remaining_s <= 0:
                break
            await asyncio.sleep(min(remaining_s, _BACKLOG_CHECK_S))
        self._load_delay.note(time.monotonic(), loaded=loaded)

    def _debounce_s(self, started_at: float) -> float:
        """Return how long the watch stays held after a poll. All commits during that time then cause a single poll."""
        if self._watch_missed_rows:
            # Release the watch well before the timer ends the pause. Otherwise, the timer would find every row first,
            # and the relay would never rely on the watch again.
            return min(DEBOUNCE_S, _idle_pause_s(started_at - max(self._found_at, self._written_at)) / 4)
        # If this relay has never found a row, the application may not use the outbox at all. The server's other commits
        # should then cause only one poll in MAX_PAUSE_S, instead of one in DEBOUNCE_S.
        debounce_s = DEBOUNCE_S if self._found_at else MAX_PAUSE_S
        # If this process has written a row that no poll has found yet, its COMMIT is near, so the time is shorter.
        was_write_found = self._written_at < self._found_at
        return debounce_s if was_write_found else min(debounce_s, _idle_pause_s(started_at - self._written_at))

    def _pause_s(self, started_at: float) -> float:
        if self._has_new_commit:
            return 0.0
        if self.is_standby and not self.has_just_written:
            return STANDBY_PAUSE_S
        if self._is_watching and not self._watch_missed_rows:
            return WATCHING_PAUSE_S
        return _idle_pause_s(started_at - max(self._found_at, self._written_at))


def _idle_pause_s(idle_s: float) -> float:
    return max(MIN_PAUSE_S, min(MAX_PAUSE_S, idle_s / 4))
