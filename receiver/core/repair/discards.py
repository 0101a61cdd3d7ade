"""Discard quarantined events, and let features tell those that wait for them."""

from __future__ import annotations

from contextlib import AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING

from receiver import features
from receiver.core.quarantine.rows import CALL_S

if TYPE_CHECKING:
    from receiver.core.quarantine.rows import Quarantine


async def discard_events(quarantine: Quarantine, *delivery_ids: str) -> None:
    """Mark events as not needed, and withdraw their retry requests.

    Raises NotCommitted and CommitUnconfirmed. Safe to cancel and to repeat.
    """
    if not delivery_ids:
        return
    async with AsyncExitStack() as stack:
        for feature in features.installed():
            await stack.enter_async_context(feature.discarding(quarantine, delivery_ids))
        await quarantine.lane.run(partial(quarantine.mark_discarded, delivery_ids=delivery_ids), budget_s=CALL_S)
