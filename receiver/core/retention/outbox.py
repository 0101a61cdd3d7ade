"""The work of `receiver prune` on finished rows of the outbox.

A result only reaches the handler beside its task's row; see `receiver.core.setup.lost_orders`. Further results can come
for as long as Orbit has the task, by a manual retry or by a replay for another receiver. So until then, a row only
loses its request.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from receiver.core.records.access import RowReader
from receiver.core.records.outbox import pruning
from receiver.core.records.outbox.rows import CALL_TIMEOUT_S, Outbox
from receiver.core.records.outbox.states import RowState
from receiver.core.retention.common import split_outbox_entries

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from orbit.mysql.lane import Lane
    from receiver.core.records.outbox.rows import OutboxEntry


class OutboxPruner:
    """Orbit may still have the tasks that ended from `kept_since` on. With None, no row needs to stay.

    Only `delete_lane` needs the privilege DELETE.
    """

    def __init__(self, lane: Lane, delete_lane: Lane, queue_id: str, kept_since: datetime | None) -> None:
        self._lane, self._delete_lane = lane, delete_lane
        self._rows = RowReader(lane, {"queue_id": queue_id}, CALL_TIMEOUT_S)
        self._outbox = Outbox(lane, queue_id)
        self._kept_since = kept_since

    async def prune(self, page: Sequence[OutboxEntry], *, dry_run: bool) -> int:
        """Return how many rows lose their request or go. Raises DatabaseError. Safe to cancel and to repeat."""
        kept = await self._find_kept(page)
        sizes = await pruning.read_request_sizes(self._rows, [entry.key for entry in kept])
        to_empty = [entry for entry in page if entry in kept and sizes[entry.key]]
        to_delete = [entry for entry in page if entry not in kept]
        if dry_run:
            return len(to_empty) + len(to_delete)
        count = 0
        # Rows can be large, so they are split by their sizes into batches for one transaction each.
        for entries in await split_outbox_entries(self._rows, to_empty):
            count += await self._lane.run(partial(pruning.remove_requests, entries), budget_s=CALL_TIMEOUT_S)
        for entries in await split_outbox_entries(self._rows, to_delete):
            count += await self._delete_lane.run(partial(pruning.remove_entries, entries), budget_s=CALL_TIMEOUT_S)
        return count

    async def _find_kept(self, page: Sequence[OutboxEntry]) -> set[OutboxEntry]:
        submitted = [entry for entry in page if entry.state == RowState.SUBMITTED]
        if self._kept_since is None or not submitted:
            return set()
        rows = await self._rows.fetch(
            pruning.WITH_RESULT_SINCE,
            names=await self._outbox.receiver_names(),
            task_ids=[entry.task_id for entry in submitted],
            since=self._kept_since.replace(tzinfo=None),
        )
        task_ids = {task_id for (task_id,) in rows}
        return {entry for entry in submitted if entry.task_id in task_ids}
