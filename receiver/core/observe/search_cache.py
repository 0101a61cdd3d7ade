"""A cache for the dashboard's slow searches, such as those for lost tasks and stalled flows.

An open page refreshes itself every few seconds, so a search that has found nothing is not repeated for a minute. A
result with findings is never cached, so that the page shows at once when an operator has fixed them.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

TTL_S: Final = 60.0

T = TypeVar("T")


class EmptySearchCache(Generic[T]):
    """The last result without findings for each subscription. Threads can share it: at worst, two search at once."""

    def __init__(self, has_findings: Callable[[T], bool]) -> None:
        self._has_findings = has_findings
        self._entries: dict[str, tuple[float, T]] = {}

    async def answer(self, subscription_id: str, search: Callable[[], Awaitable[T]]) -> T:
        """Return the cached result, or search again. Raises what `search` raises. Safe to cancel."""
        now = time.monotonic()
        if (cached := self._entries.get(subscription_id)) is not None:
            valid_until, result = cached
            if now < valid_until:
                return result
        result = await search()
        if not self._has_findings(result):
            self._entries[subscription_id] = (now + TTL_S, result)
        return result
