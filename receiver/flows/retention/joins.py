"""Delete old joins with their members, and the blocked outbox rows of chords that can never run.

- The join of an incomplete chord is deleted when it is older than the retention of failed tasks, and no task can report
  to it any more. Such a chord is *abandoned*.
- Any other join is deleted when its waiting task is older than its retention, and can neither run nor be retried.

Rows are locked without waiting, and each is deleted by its whole primary key.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.runtime.logs import get_logger
from receiver.core.records.access import LONG_AGO, keyset_pages
from receiver.core.records.join_states import CHORD_PREFIX, OPEN_JOIN_STATES, SUCCEEDED, JoinState
from receiver.core.records.outbox.pruning import remove_entries
from receiver.core.records.outbox.states import CHORDS_AHEAD_S, NO_QUEUE, RowState
from receiver.core.retention.common import Cleanup, can_still_run, run_paced, split_outbox_entries
from receiver.core.retention.removal import BATCH_SIZE
from receiver.flows.records.joins import pruning
from receiver.flows.retention.chords import IncompleteChord, find_abandoned_chords

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Sequence

    from receiver.core.retention.removal import Cutoffs

PAGE_SIZE: Final = 500
MEMBERS_AT_ONCE: Final = 500


_log: Final = get_logger("receiver.repair.prune.joins")  # users' filters know this name


class JoinCleanup(Cleanup):
    """Deletes the joins of one queue."""

    async def exist(self) -> bool:
        return bool(await self._rows.fetch(pruning.SELECT_ANY))

    async def remove_finished(self, cutoffs: Cutoffs) -> None:
        """Delete the joins whose waiting tasks no longer need the members' results."""
        async for page in self._old_joins(JoinState, cutoffs.finished):
            await self._remove([join for join in page if not join.is_open_chord and await self._is_due(join, cutoffs)])

    async def _is_due(self, join: pruning.OldJoin, cutoffs: Cutoffs) -> bool:
        # The task named no queue, and was sent to another one, whose receiver must decide.
        if join.chosen_queue_id not in {None, self._queue_id}:
            return False
        if join.row_state == RowState.DISCARDED:
            return join.row_at is not None and join.row_at < cutoffs.failed
        if join.row_state is not None:
            if join.row_state != RowState.SUBMITTED or join.view_state is None or join.view_at is None:
                return False
            if not cutoffs.is_due(join.view_state, join.view_at):
                return False
        # An operator may still retry a task that has not succeeded, and the retry needs the members' results. A missing
        # outbox row does not rule that out, because `receiver prune` deletes the rows of failed tasks too.
        return join.view_state == SUCCEEDED or join.key is None or not await can_still_run(self._client, join.key)

    async def remove_broken_chords(self, before: datetime) -> None:
        """Delete the abandoned chords that have not changed since this time. This reads the whole outbox."""
        async for page in self._old_joins(OPEN_JOIN_STATES, before):
            chords = {
                IncompleteChord(join.id.removeprefix(CHORD_PREFIX), join.key, join.changed_at): join
                for join in page
                if join.is_open_chord
            }
            # With an empty list of names, the search would read no rows, and so take every chord for abandoned.
            abandoned = await find_abandoned_chords(self._rows, await self._outbox.receiver_names() or [""], chords)
            await self._remove([chords[chord] for chord in abandoned])

    async def remove_rows_without_chords(self, before: datetime) -> None:
        """Delete the blocked rows of chord callbacks from before this time for which no open join exists.

        Nothing can release such a row: its chord was deleted, or was sent again and now has another row.
        """
        # A blocked row's `due_at` is the time of its next periodic check. A chord's row needs none, so its `due_at` is
        # decades ahead, and starting there skips the rows that are blocked by `after`.
        since = await self._outbox.now() + timedelta(seconds=CHORDS_AHEAD_S)
        async for page in self._outbox.pages(RowState.BLOCKED, since=since, queues=(self._queue_id, NO_QUEUE)):
            old = [entry for entry in page if entry.created_at < before]
            rows = await self._rows.fetch(pruning.WAITING_KEYS, keys=[entry.key for entry in old])
            waiting = {key for (key,) in rows}
            for entries in await split_outbox_entries(self._rows, [entry for entry in old if entry.key not in waiting]):
                if await run_paced(self._commit(partial(remove_entries, entries))):
                    _log.warning("chords given up", keys=", ".join(entry.key for entry in entries))

    async def _old_joins(self, states: Iterable[JoinState], before: datetime) -> AsyncIterator[list[pruning.OldJoin]]:
        if not await self.exist():
            return
        fetch = partial(
            self._rows.fetch,
            pruning.SELECT_OLD,
            names=await self._outbox.receiver_names() or [""],
            before=before,
            most=PAGE_SIZE,
        )
        for state in states:
            async for page in keyset_pages(partial(fetch, state=state.value), at=LONG_AGO, after=""):
                yield [pruning.OldJoin._make(row) for row in page]

    async def _remove(self, joins: Sequence[pruning.OldJoin]) -> None:
        for start in range(0, len(joins), BATCH_SIZE):
            await self._repeat(partial(pruning.delete, joins[start : start + BATCH_SIZE], MEMBERS_AT_ONCE))
