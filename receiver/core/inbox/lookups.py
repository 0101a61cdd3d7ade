"""Finds the entries that need no call, with as few queries as possible: those that are discarded, or stored."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import TYPE_CHECKING

from receiver.core.inbox.decision import LARGEST_BATCH

if TYPE_CHECKING:
    from receiver.core.inbox.entry import Entry
    from receiver.core.inbox.store import Store

FindDiscarded = Callable[[list[str], float], Awaitable[set[str]]]
"""It returns those of some event ids that an operator has discarded, within so many seconds."""


async def mark_discarded(
    find_discarded: FindDiscarded, batch: list[Entry], waiting: Iterable[Entry], *, has_handler: bool, budget_s: float
) -> None:
    """Set `is_discarded` for a batch's entries, and for `waiting` ones if that saves a query. Safe to cancel."""
    if any(entry.low_priority or entry.was_tried for entry in batch):
        # An operator can discard an event that has failed before at any moment, so each try asks again.
        asked = [entry for entry in batch if not entry.is_requested]
    elif has_handler and any(entry.is_discarded is None for entry in batch):
        # Other events can only have been discarded before they arrived, so one query serves later batches too.
        # Without a handler they need none, because storing them changes none of the user's rows.
        upcoming = (*batch, *islice(waiting, LARGEST_BATCH - len(batch)))
        asked = [entry for entry in upcoming if entry.is_discarded is None and not entry.low_priority]
    else:
        return
    discarded = await find_discarded([entry.event.event_id for entry in asked], budget_s)
    for entry in asked:
        entry.is_discarded = bool(entry.is_discarded) or entry.event.event_id in discarded


async def mark_stored(store: Store, waiting: Iterable[Entry], *, budget_s: float) -> None:
    """In a run of duplicates, set `is_stored` for the next entries, so that they fill a whole batch. Safe to cancel."""
    upcoming = islice(waiting, LARGEST_BATCH)
    if asked := [entry for entry in upcoming if entry.is_stored is None and entry.function is not None]:
        for entry in asked:
            entry.is_stored = False  # so that the other transactions do not ask too
        stored = await store.recorded([entry.event.event_id for entry in asked], budget_s=budget_s)
        for entry in asked:
            entry.is_stored = entry.event.event_id in stored
