"""Find the old rows that pruning must keep, because something else still depends on them.

There are two reasons to keep a task's outbox row, events and view:

- Another task was submitted with `after=`, and waits for this one. It reads this task's result from these rows. They
  stay for as long as its join exists. This is not transitive, so an endless chain of tasks only keeps its last links.
- The task, or a retry of it, has receipts.

The sender of a waiting task only writes a blocked outbox row, which lists the keys of its `after=`. A receiver moves
those keys into a join later.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from receiver.core.records import holds
from receiver.core.records.access import RowReader, keyset_pages
from receiver.core.records.outbox.rows import CALL_TIMEOUT_S
from receiver.core.records.outbox.states import NO_QUEUE, decode_after

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from receiver.core.records.outbox.rows import OutboxEntry
    from receiver.core.retention.tasks import EventInfo


class Dependencies:
    """Looks up the dependencies in one queue. If their tables are missing, there are none.

    The methods raise NotCommitted if a SELECT fails, and are safe to cancel.
    """

    def __init__(self, lane: Lane | LanePool, queue_id: str) -> None:
        self._queue_id = queue_id
        self._rows = RowReader(lane, {"queue_id": queue_id}, CALL_TIMEOUT_S)

    async def needed_keys(self, keys: Iterable[str]) -> set[str]:
        if not (wanted := set(keys)):
            return set()
        # A key is first only named by an outbox row, and later becomes the member of a join. Reading in the same
        # order cannot miss a key that moves meanwhile.
        needed = await self._keys_named_by_new_rows(wanted, self._queue_id)
        needed |= await self._keys_named_by_new_rows(wanted, NO_QUEUE)
        members = await self._rows.fetch(holds.MEMBERS_OF_AFTER, ids=sorted(wanted))
        needed.update(key for (key,) in members)
        needed.update(await holds.keys_with_receipts(self._rows, wanted))
        return needed

    async def needed_events(self, events: Sequence[EventInfo]) -> list[EventInfo]:
        needed = await self.needed_keys(key for event in events for key in event.keys)
        return [event for event in events if event.keys & needed]

    async def removable_entries(self, entries: Sequence[OutboxEntry]) -> list[OutboxEntry]:
        needed = await self.needed_keys(entry.key for entry in entries)
        return [entry for entry in entries if entry.key not in needed]

    async def _keys_named_by_new_rows(self, wanted: set[str], queue_id: str) -> set[str]:
        """Return the wanted keys that occur in the `after=` of a blocked outbox row that has no join yet."""
        named_keys: set[str] = set()
        fetch = partial(self._rows.fetch, holds.AFTER_KEYS_PAGE, queue_id=queue_id)
        # This `after` is part of the cursor, and unrelated to the option `after=`.
        async for rows in keyset_pages(fetch, at=None, after=""):
            for _due_at, _key, after_json in rows:
                with suppress(msgspec.MsgspecError):  # a malformed row will be refused, so it waits for nothing
                    named_keys |= wanted.intersection(decode_after(after_json).keys)
        return named_keys

    async def find_blocking_failures(self, most: int) -> list[str]:
        """Return up to `most` keys of failed tasks that keep another task from starting."""
        keys: dict[str, None] = {}  # an ordered set
        fetch = partial(self._rows.fetch, holds.HELD_BY_FAILURE, most=most)
        # If a join's id is used again, its counter `run` goes up, and only the members of that run count.
        async for held_joins in keyset_pages(fetch, at=None, after=""):
            for _changed_at, join_id, run in held_joins:
                failed = await self._rows.fetch(holds.FAILED_MEMBERS, id=join_id, run=run, most=most)
                keys |= dict.fromkeys(key for (key,) in failed)
                if len(keys) >= most:
                    return list(keys)[:most]
        return list(keys)
