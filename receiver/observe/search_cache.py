"""Remember for a minute that a slow search has found nothing, because an open page renews itself every few seconds.

A search that has found something is not remembered, so a page shows a repair at once.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

TTL_S: Final = 60.0

T = TypeVar("T")


class EmptySearchCache(Generic[T]):
    """The last answer without findings for each subscription. Threads can share it: at worst, two search at once."""

    def __init__(self, has_findings: Callable[[T], bool]) -> None:
        self._has_findings = has_findings
        self._entries: dict[str, tuple[float, T]] = {}

    async def answer(self, subscription_id: str, search: Callable[[], Awaitable[T]]) -> T:
        """Return a recent answer, or search again. Raises what `search` raises. Safe to cancel."""
        now = time.monotonic()
        if (cached := self._entries.get(subscription_id)) is not None:
            valid_until, result = cached
            if now < valid_until:
                return result
        result = await search()
        if not self._has_findings(result):
            self._entries[subscription_id] = (now + TTL_S, result)
        return result
