"""What the tasks with `after` need of the tasks that they wait for.

Such a task reads their results from the outbox and the views. So these rows stay for as long as its join does, and
`joins` removes that once the task cannot run any more. Whether other tasks wait for that task in turn does not matter,
so an endless chain only keeps its last links.

The same rows stay while their history has receipts of `once`, which `receipts` removes first.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from receiver.outbox import after
from receiver.records.access import RowReader, keyset_pages
from receiver.records.joins import lookups
from receiver.records.outbox import blocked
from receiver.records.outbox.rows import CALL_TIMEOUT_S
from receiver.records.outbox.states import NO_QUEUE
from receiver.repair.prune.receipts import keys_with_receipts

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from receiver.records.outbox.rows import OutboxEntry
    from receiver.repair.prune.tasks import EventInfo


class Dependencies:
    """Reads the members of one queue. Without their tables, there are none. Raises NotCommitted. Safe to cancel."""

    def __init__(self, lane: Lane | LanePool, queue_id: str) -> None:
        self._queue_id = queue_id
        self._rows = RowReader(lane, {"queue_id": queue_id}, CALL_TIMEOUT_S)

    async def needed_keys(self, keys: Iterable[str]) -> set[str]:
        """Return those of these keys whose rows must stay."""
        if not (wanted := set(keys)):
            return set()
        # In the order in which keys move, so that none slips by.
        needed = await self._keys_named_by_new_rows(wanted, self._queue_id) | await self._keys_named_by_new_rows(
            wanted, NO_QUEUE
        )
        members = await self._rows.fetch_if_migrated(lookups.MEMBERS_OF_AFTER, ids=sorted(wanted))
        return needed.union((key for (key,) in members), await keys_with_receipts(self._rows, wanted))

    async def needed_events(self, events: Sequence[EventInfo]) -> list[EventInfo]:
        """Return those of these events that must stay, with their views."""
        needed = await self.needed_keys(key for event in events for key in event.keys)
        return [event for event in events if event.keys & needed]

    async def removable_entries(self, entries: Sequence[OutboxEntry]) -> list[OutboxEntry]:
        """Leave out the rows of the outbox that must stay."""
        needed = await self.needed_keys(entry.key for entry in entries)
        return [entry for entry in entries if entry.key not in needed]

    async def _keys_named_by_new_rows(self, wanted: set[str], queue_id: str) -> set[str]:
        """Look at the blocked rows whose joins no receiver has made yet."""
        named_keys: set[str] = set()
        fetch = partial(self._rows.fetch_if_migrated, blocked.AFTER_KEYS_PAGE, queue_id=queue_id)
        async for rows in keyset_pages(fetch, at=None, after=""):
            for _, _, after_json in rows:
                with suppress(msgspec.MsgspecError):  # the row will be refused
                    named_keys |= wanted.intersection(after.decode_after(after_json).keys)
        return named_keys

    async def find_blocking_failures(self, most: int) -> list[str]:
        """Return up to `most` keys of the tasks whose ends hold another task, and which a person can so repair.

        Those that have held one longest come first, because Orbit would remove them first.
        """
        keys: dict[str, None] = {}
        fetch = partial(self._rows.fetch_if_migrated, lookups.HELD_BY_FAILURE, most=most)
        async for held_joins in keyset_pages(fetch, at=None, after=""):
            for _, join_id, run in held_joins:
                failed = await self._rows.fetch(lookups.FAILED_MEMBERS, id=join_id, run=run, most=most)
                keys |= dict.fromkeys(key for (key,) in failed)
                if len(keys) >= most:
                    return list(keys)[:most]
        return list(keys)
