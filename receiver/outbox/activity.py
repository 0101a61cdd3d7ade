"""When a relay polls for new rows: when a COMMIT is announced, and otherwise often after activity, and then less."""

from __future__ import annotations

import asyncio
import time
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

SHORTEST_S: Final = 0.003
LONGEST_S: Final = 0.8
ANNOUNCED_S: Final = 3.0
"""The longest pause while commits are announced. Rows also become due without one, when their claim ends."""

_listeners: Final[set[Callable[[], object]]] = set()


def note_write() -> None:
    """Tell the relays of this process that a row may be committed soon. Any thread can call this."""
    for listener in tuple(_listeners):
        with suppress(RuntimeError):  # its event loop is closed
            listener()


class Activity:
    """The pauses of one relay. Each is a quarter of the time since a row was last found, or written in this process."""

    def __init__(self) -> None:
        self._at = 0.0
        self._longest_s = LONGEST_S
        self._woken, self._committed = asyncio.Event(), asyncio.Event()

    def note(self) -> None:
        """Make the pauses short again, also the current one."""
        self._at = time.monotonic()
        self._woken.set()

    def announce(self) -> None:
        """End the pause, because something was committed. Further commits are likely to be announced too."""
        self._longest_s = ANNOUNCED_S
        self._committed.set()
        self._woken.set()

    def doubt(self) -> None:
        """Expect no more announcements."""
        self._longest_s = LONGEST_S
        self._woken.set()

    @contextmanager
    def listening(self) -> Iterator[None]:
        """Follow `note_write` until the context ends."""
        listener = partial(asyncio.get_running_loop().call_soon_threadsafe, self.note)
        _listeners.add(listener)
        try:
            yield
        finally:
            _listeners.discard(listener)

    async def pause(self) -> None:
        """Wait until the next poll. What has happened during the last poll ends the pause too. Safe to cancel."""
        await _until(self._woken, min(self._longest_s, (time.monotonic() - self._at) / 4) - SHORTEST_S)
        await _until(self._committed, SHORTEST_S)
        self._woken.clear()
        self._committed.clear()


async def _until(event: asyncio.Event, seconds: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
