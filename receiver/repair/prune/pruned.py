"""Remember up to which event `prune --tasks` has removed rows, because the inbox no longer recognises these events.

The time is an event's own `occurred_at`, so the clocks of the two databases need not agree.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit.protocol.json.values import format_time, parse_time
from receiver.inbox import state

if TYPE_CHECKING:
    from collections.abc import Mapping
    from datetime import datetime

    from orbit.mysql.transaction import Transaction

NAME: Final = "pruned_until"


async def pruned_until(tx: Transaction, scope: Mapping[str, str], *, lock: bool = False) -> datetime | None:
    """Return the time of the newest event that was removed on purpose, or None."""
    text = await state.read(tx, scope, NAME, lock=lock)
    return parse_time(text, NAME) if text else None


async def note_pruned(tx: Transaction, scope: Mapping[str, str], until: datetime) -> None:
    """Move the time forward, never back."""
    before = await pruned_until(tx, scope, lock=True)
    if before is None or before < until:
        await state.write(tx, scope, NAME, format_time(until))
