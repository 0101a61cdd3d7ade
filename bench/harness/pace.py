"""A steady load, which is the same for a fast and a slow system."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable

T = TypeVar("T")


async def paced(items: Iterable[T], every_s: float) -> AsyncIterator[T]:
    """Yield the items at fixed times. One that is late does not move the times of the others."""
    begun = time.monotonic()
    for number, item in enumerate(items):
        await asyncio.sleep(begun + number * every_s - time.monotonic())
        yield item
