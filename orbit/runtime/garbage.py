"""Garbage collection for processes that run for a long time and handle many small requests."""

from __future__ import annotations

import gc
from contextvars import Context
from typing import Final

_YOUNG_OBJECTS: Final = 10_000
_ROUNDS: Final = 20
_MAX_UNCOLLECTED_BYTES: Final = 4 * 1024 * 1024


def collect_less_often() -> None:
    """Reduce the work of Python's garbage collector. Call this once, after all imports.

    By default, the collector runs after 700 new objects, so several times in each request, and it looks again and again
    at everything that was imported. This took a tenth of a node's CPU time. It finds almost nothing, because Python
    frees objects without it unless they refer to each other. Those are now freed a little later.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(_YOUNG_OBJECTS, _ROUNDS, _ROUNDS)


class CollectionBySize:
    """Runs the collector after so many bytes. Python only counts objects, and a few can hold on to large texts."""

    def __init__(self) -> None:
        self._uncollected_bytes = 0

    def add(self, size: int) -> None:
        """Count about so many bytes that a reference cycle will keep after their use."""
        self._uncollected_bytes += size
        if self._uncollected_bytes > _MAX_UNCOLLECTED_BYTES:
            self._uncollected_bytes = 0
            Context().run(gc.collect)  # finalizers must not see the caller's context variables
