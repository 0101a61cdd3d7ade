"""A session that waits for a hand-off, without a socket."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from orbit.server.handoff import Waiter
from orbit.server.services.workers.new_tasks import kind_of
from orbit.server.wake import Watch

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Hashable

    from orbit.server.platform import Platform
    from tests.support.platform.workshop import Hand

Handed = list[tuple[Any, bool]]
"""What a session got, and whether its COMMIT was confirmed. It is complete after the context."""


@asynccontextmanager
async def waiting(
    platform: Platform, who: object, kinds: set[Hashable], *, willing: bool = True
) -> AsyncIterator[Handed]:
    """Wait for one hand-off."""
    handed: Handed = []
    waiter, news = Waiter[object, object](who, lambda: willing), Watch()

    async def send(leased: object, confirmed: bool) -> None:
        handed.append((leased, confirmed))

    with platform.handoff.join(waiter, kinds):
        task = asyncio.create_task(waiter.wait(news, 60, send))
        await asyncio.sleep(0)
        try:
            yield handed
        finally:
            news.notify()
            await task


@asynccontextmanager
async def idle(hand: Hand, *, willing: bool = True) -> AsyncIterator[Handed]:
    """Let a worker wait for one task. It gets the assignments."""
    kinds = {kind_of(hand.session.queue_id, one) for one in hand.session.capabilities}
    assignments: Handed = []
    async with waiting(hand.platform, hand.session, kinds, willing=willing) as handed:
        yield assignments
    assignments += [(one, confirmed) for claimed, confirmed in handed for one in claimed.assignments]
