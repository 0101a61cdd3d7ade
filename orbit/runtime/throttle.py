"""Batch work that nobody waits for, because a transaction costs about the same for one row as for many.

The first request after an idle period runs at once. Those that follow within `BATCH_S` run together at its end.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

BATCH_S: Final = 0.5


class Throttle:
    """Calls `action` for a key at most once in `BATCH_S`, but after each `request`. Use it in one event loop."""

    def __init__(self, action: Callable[[str], object]) -> None:
        self._action = action
        self._requested: dict[str, bool] = {}
        """Has the keys that are held back now, and whether there has been a request meanwhile."""

    def holds(self, key: str) -> bool:
        """Whether a request would have to wait."""
        return key in self._requested

    def request(self, key: str) -> None:
        """Have the action called, at once or with the next batch."""
        if self.holds(key):
            self._requested[key] = True
        else:
            self.hold(key)
            self._action(key)

    def hold(self, key: str) -> None:
        """Let the next requests wait, because the caller has just done the work by itself."""
        if not self.holds(key):
            self._requested[key] = False
            asyncio.get_running_loop().call_later(BATCH_S, self._release, key)

    def _release(self, key: str) -> None:
        if self._requested.pop(key):
            self.request(key)
