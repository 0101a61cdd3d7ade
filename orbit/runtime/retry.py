"""The loop that repeats a failed async call. Each caller supplies its policy."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

T = TypeVar("T")


async def retry(call: Callable[[], Awaitable[T]], delay_after: Callable[[Exception, int], float | None]) -> T:
    """Repeat `call` until it returns. Safe to cancel if `call` is.

    `delay_after` gets the error and the number of tries so far. It returns the seconds to wait, or None to give up.
    """
    tries = 0
    while True:
        try:
            return await call()
        except Exception as error:
            tries += 1
            if (delay_s := delay_after(error, tries)) is None:
                raise
        await asyncio.sleep(delay_s)
