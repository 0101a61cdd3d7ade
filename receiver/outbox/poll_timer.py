"""When a relay polls for new rows: after a COMMIT if the server announces those, and otherwise by the clock.

By the clock, each pause is a quarter of the time since a row was last found, or written in this process. Announcements
are only a hint. If the clock finds a row first, the relay goes by the clock again, until an announcement finds one.

While another relay leads, this one only looks for what that has left, and for what its own process has written.

While the worker of this process has a backlog, a new task would only wait in Orbit. So the pauses grow, by the rule of
`Load`, and the commits of an embedded Orbit end none of them. A worker with a free slot has its own relay.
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
DEBOUNCE_S: Final = 0.03
"""The next wait for a COMMIT begins so long after a poll, so that a busy server makes no relay spin."""
BACKLOG_PAUSE_S: Final = 0.25
STANDBY_PAUSE_S: Final = 2 * GROUP_S
"""The pause while another relay leads. That one marks a row within half of this time."""
WATCHING_PAUSE_S: Final = 5.0
"""The pause while announcements work. A row can also become due without a COMMIT, when its claim ends."""

_BACKLOG_CHECK_S: Final = 0.02

_listeners: Final[set[Callable[[], object]]] = set()


def note_write() -> None:
    """Tell the relays of this process that a row may be committed soon. Any thread can call this."""
    for listener in tuple(_listeners):
        with suppress(RuntimeError):  # its event loop is closed
            listener()


class PollTimer:
    """The pauses of one relay."""

    def __init__(self) -> None:
        self.has_backlog: Callable[[], bool] = lambda: False
        """Whether tasks wait for the worker of this process."""
        self.is_standby = False
        """Whether another relay leads."""
        self._load = Load(BACKLOG_PAUSE_S)
        self._found_at = self._written_at = 0.0
        self._changed = asyncio.Event()
        self._watch_released: asyncio.Future[None] | None = None
        """The watch waits for this, from its announcement until it may wait for the next COMMIT."""
        self._has_new_commit = False
        """Whether a COMMIT was announced since the last poll began."""
        self._has_found_rows = False
        self._is_follow_up = False
        """Whether the last poll has found rows, and whether it has come because the one before had."""
        self._is_watching = False
        self._woke_by_timer = False
        """Whether the last pause has ended without an announcement."""
        self._watch_missed_rows = False
        """Whether the last rows were found without an announcement."""

    def note_activity(self) -> None:
        """Learn that this process has written a row. This makes the pauses short again, also the current one."""
        self._written_at = time.monotonic()
        self._changed.set()

    @property
    def has_just_written(self) -> bool:
        """Whether this process may have a new row, which its own worker could start sooner than the leader's."""
        return time.monotonic() - self._written_at < STANDBY_PAUSE_S

    def note_rows_found(self) -> None:
        """Learn that a poll has found rows, and that they are being sent."""
        self._found_at, self._watch_missed_rows = time.monotonic(), self._woke_by_timer
        self._has_found_rows = True

    async def notify_commit(self) -> None:
        """Ask for a poll, because something was committed, and return when another may follow. Safe to cancel."""
        self._is_watching = self._has_new_commit = True
        self._watch_released = asyncio.get_running_loop().create_future()
        self._changed.set()
        await asyncio.shield(self._watch_released)

    @property
    def holds_watch(self) -> bool:
        """Whether `notify_commit` has not returned yet, so that no wait for a COMMIT is under way."""
        return self._watch_released is not None

    def release_watch(self) -> None:
        """Let `notify_commit` return now."""
        if self._watch_released is not None:
            self._watch_released.set_result(None)
            self._watch_released = None

    def note_watch_stopped(self) -> None:
        """Expect no more announcements."""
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
        """Wait until the next poll. Safe to cancel."""
        started_at = time.monotonic()
        await self._wait_during_backlog(started_at)
        has_found_rows, self._has_found_rows = self._has_found_rows, False
        was_follow_up, self._is_follow_up = self._is_follow_up, False
        if self._watch_released is not None and not self._has_new_commit:
            if has_found_rows or not was_follow_up:
                await self._wait(started_at, self._debounce_s)
            if has_found_rows and not self._watch_missed_rows:
                # These rows cause commits of our own, so a wait would only return at once.
                self._is_follow_up = True
                return
            self.release_watch()
        await self._wait(started_at, self._pause_s)
        self._woke_by_timer, self._has_new_commit = not self._has_new_commit, False

    async def _wait(self, started_at: float, length_s: Callable[[float], float]) -> None:
        with suppress(TimeoutError):
            while (remaining_s := started_at + length_s(started_at) - time.monotonic()) > 0:
                self._changed.clear()
                async with asyncio.timeout(remaining_s):
                    await self._changed.wait()

    async def _wait_during_backlog(self, started_at: float) -> None:
        """The worker has another thread, so this asks it again and again."""
        while loaded := self.has_backlog():
            remaining_s = started_at + self._load.wait_s - time.monotonic()
            if remaining_s <= 0:
                break
            await asyncio.sleep(min(remaining_s, _BACKLOG_CHECK_S))
        self._load.note(time.monotonic(), loaded=loaded)

    def _debounce_s(self, started_at: float) -> float:
        """The commits of the gap then cause one poll together."""
        if (
            self._watch_missed_rows
        ):  # far shorter than the pause by the clock, so that an announcement can find the next row
            return min(DEBOUNCE_S, _idle_pause_s(started_at - max(self._found_at, self._written_at)) / 4)
        # A relay that has never had a row may have no use for the outbox, so it does not follow a busy server.
        debounce_s = DEBOUNCE_S if self._found_at else MAX_PAUSE_S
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
