"""Discard quarantined events, and let features tell those that wait for them."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from receiver import features
from receiver.core.quarantine.rows import CALL_S
from receiver.core.restore.fence import Fence

if TYPE_CHECKING:
    from receiver.core.quarantine.rows import Quarantine


async def discard_events(quarantine: Quarantine, *delivery_ids: str) -> None:
    """Mark events as not needed, and withdraw their retry requests.

    Raises NotCommitted, also during a restore, and CommitUnconfirmed. Safe to cancel and to repeat.
    """
    if not delivery_ids:
        return
    fence = await Fence.joined(quarantine.lane, quarantine.scope)
    mark = partial(quarantine.mark_discarded, delivery_ids=delivery_ids, require_fence=fence.require)
    await quarantine.lane.run(mark, budget_s=CALL_S)
    for feature in features.installed():
        await feature.after_discard(quarantine, delivery_ids)
