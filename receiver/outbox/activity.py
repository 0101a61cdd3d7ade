"""When a relay looks for new rows. MySQL cannot announce a COMMIT, so it asks: often after activity, and then less."""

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
        self._noted = asyncio.Event()

    def note(self) -> None:
        """Make the pauses short again, also the current one."""
        self._at = time.monotonic()
        self._noted.set()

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
        """Wait until the next look. Safe to cancel."""
        self._noted.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(min(LONGEST_S, (time.monotonic() - self._at) / 4) - SHORTEST_S):
                await self._noted.wait()
        await asyncio.sleep(SHORTEST_S)
