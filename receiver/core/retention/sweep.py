"""One pass of retention over the receiver's tables, which deletes the rows of old tasks that Orbit no longer has.

A task is *due* when it is older than its retention, which can be longer for failed tasks. A due task must still wait
while Orbit has its events, or while another task depends on it.

While a task has receipts, its outbox row must stay too.
"""

from __future__ import annotations

from collections import defaultdict
from datetime import datetime, timedelta
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final, TypeVar

from msgspec import UNSET

from orbit.protocol.json.values import format_time, parse_time
from orbit.sdk import ErrorCode, HTTPError
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records import event_sql, state, view_sql
from receiver.core.records.access import LONG_AGO, RowReader, keyset_pages
from receiver.core.records.event_sql import OldEvent
from receiver.core.records.outbox import pruning as outbox
from receiver.core.records.outbox.pruning import remove_entries
from receiver.core.records.outbox.states import NO_QUEUE, RowState
from receiver.core.records.quarantine import QuarantineState as EntryState
from receiver.core.restore.deliveries import events_in_orbit
from receiver.core.restore.permanent_loss import PermanentLosses
from receiver.core.retention import tasks
from receiver.core.retention.common import Cleanup, run_paced, split_outbox_entries
from receiver.core.retention.dependencies import Dependencies
from receiver.core.retention.discards import find_unanswered, remove_discarded, split_removable_discards
from receiver.core.retention.failures import remove_orphaned_failures
from receiver.core.retention.families import remove_orphaned_families
from receiver.core.retention.horizon import settled_until
from receiver.core.retention.removal import BATCH_SIZE, sort_originals_first, split_into_batches, with_their_retries

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.core.retention.common import Commit
    from receiver.core.retention.removal import Cutoffs
    from receiver.core.settings import ConsumeSettings

PAGE_SIZE: Final = 500
OVERLAP: Final = timedelta(minutes=1)
"""A row gets its time before its COMMIT, so the next pass begins this much before the end of the last."""
LOOK_BACK: Final = timedelta(hours=1)
"""An event that has been due for longer than this, and still waits, is only read again by a thorough pass."""

_POSITION_NAME: Final = "retention_position"
"""The name in `receiver_state` of the time at which the next pass continues to read the inbox."""
_CANNOT_DISCARD: Final = frozenset({ErrorCode.STATE_CONFLICT, ErrorCode.NOT_FOUND, ErrorCode.PERMISSION_DENIED})
"""Orbit's answers to a discard that are expected here.

The delivery is leased or acknowledged; or the event came from a replay, and has no delivery; or the credential may not
discard, so an operator must do it.
"""

T = TypeVar("T")


async def _event_ids_of_task(rows: RowReader, task_id: str) -> list[str]:
    return [event_id for (event_id,) in await rows.fetch(event_sql.EVENTS_OF_TASK, task_id=task_id, most=BATCH_SIZE)]


class Sweep(Cleanup):
    """One pass. `removed_views` counts the deleted views, of which each task has one.

    Results from `owed_since` on may still have to be stored, so the receiver must not begin to refuse them.
    """

    def __init__(
        self,
        client: OrbitClient,
        lanes: LanePool,
        commit: Commit,
        settings: ConsumeSettings,
        cutoffs: Cutoffs,
        *,
        owed_since: datetime,
    ) -> None:
        super().__init__(client, lanes, commit)
        self._lanes = lanes
        self._scope = settings.scope
        self._events_in_orbit = partial(events_in_orbit, client, settings.subscription_id)
        self._cutoffs = cutoffs
        self._owed_since = owed_since
        self._dependencies = Dependencies(lanes, self._queue_id)
        self._permanent_losses = PermanentLosses(client, lanes, settings.scope, settings.subscription_id)
        self._losses_recorded = False
        self.removed_views = 0

    async def remove_from_inbox(self, name: str, *, thorough: bool) -> None:
        """Delete the events, views and outbox rows of old tasks that are stored under this name of the receiver.

        The inbox is read in two periods. Before `cutoffs.failed`, even failed tasks are due, so few events remain
        there, and each pass reads them all.

        Between the two cutoffs, the events of all failed tasks remain, which are too many to read each time. So the
        pass starts at a stored position: the first event that an earlier pass found due, but had to leave. This
        position can be weeks behind: each retry by Celery is a task of its own, and if the last one fails, the earlier
        ones are kept for as long as it is.

        A pass that skips ahead to the last LOOK_BACK must not move the position, because earlier events may still wait.
        """
        scope, cutoffs = {**self._scope, "consumer_name": name}, self._cutoffs
        await self._remove_between(scope, LONG_AGO, cutoffs.failed)
        if cutoffs.failed == cutoffs.finished:
            return
        stored = await self._lanes.read(
            partial(state.read, scope=scope, name=_POSITION_NAME), budget_s=state.CALL_TIMEOUT_S
        )
        position = parse_time(stored, _POSITION_NAME).replace(tzinfo=None) if stored else LONG_AGO
        since, recent = max(position, cutoffs.failed), cutoffs.finished - LOOK_BACK
        if since < recent and not thorough:
            await self._remove_between(scope, recent, cutoffs.finished)
            return
        first_waiting_at = await self._remove_between(scope, since, cutoffs.finished)
        reached = format_time(min(first_waiting_at or cutoffs.finished, cutoffs.finished - OVERLAP))
        await self._commit(partial(state.write, scope=scope, name=_POSITION_NAME, value=reached))

    async def _remove_between(self, scope: Mapping[str, str], since: datetime, before: datetime) -> datetime | None:
        """Delete what was stored in this period. Return the time of the first event that is due, but must wait."""
        rows = RowReader(self._lanes, scope, state.CALL_TIMEOUT_S)
        first_waiting_at: datetime | None = None
        fetch = partial(rows.fetch, event_sql.OLD_EVENTS, before=before, most=PAGE_SIZE)
        async for event_rows in keyset_pages(fetch, at=since, after=""):
            page = [OldEvent(*row) for row in event_rows]
            waiting = await run_paced(self._remove_due_tasks(rows, page))
            if waiting and first_waiting_at is None:
                first_waiting_at = waiting[0].accepted_at
            # The whole page must wait, and is newer than anything that Orbit has deleted. So Orbit still has the later
            # events too, as it does for a paused subscription, and reading on would be in vain.
            if len(waiting) == PAGE_SIZE and page[-1].accepted_at > await self._removed_until():
                break
        return first_waiting_at

    async def _remove_due_tasks(self, rows: RowReader, page: Sequence[OldEvent]) -> list[OldEvent]:
        """Delete the tasks of these events if they are due. Return the events that are due, but must wait."""
        task_of_event = {event.event_id: event.task_id.decode(errors="replace") for event in page}
        view_rows = await rows.fetch(view_sql.STATES, task_ids=sorted(set(task_of_event.values())))
        views = [view_sql.ViewState._make(row) for row in view_rows]
        not_due = {view.task_id for view in views if not self._cutoffs.is_due(view.state, view.updated_at)}
        due = [event for event in page if task_of_event[event.event_id] not in not_due]
        in_orbit = await self._events_in_orbit([event.event_id for event in due])
        removable_ids = [event.event_id for event in due if event.event_id not in in_orbit]
        # A task can have an earlier event that is not on this page, such as the one that asked for a review. An earlier
        # pass had to leave that event, so it is deleted now, with the rest of its task.
        with_several_events = {view.task_id for view in views if view.applied_events > 1}
        for task_id in with_several_events.intersection(task_of_event[event_id] for event_id in removable_ids):
            removable_ids += await _event_ids_of_task(rows, task_id)
        remaining_tasks = await self._remove_task_batches(rows, await self._with_originals(rows, removable_ids))
        waiting = [
            event for event in due if event.event_id in in_orbit or task_of_event[event.event_id] in remaining_tasks
        ]
        # Tasks that wait for a review are not returned. Orbit keeps them while it deletes later tasks, so they must not
        # end the pass. They are only due when they are older than `cutoffs.failed`, so each pass reads them anyway.
        in_review = {view.task_id for view in views if view.state == "NEEDS_REVIEW"}
        return [event for event in waiting if task_of_event[event.event_id] not in in_review]

    async def _with_originals(self, rows: RowReader, event_ids: list[str]) -> dict[str, list[tasks.EventInfo]]:
        """Group these events by task. For each retry, add the events of its original if Orbit has deleted that too.

        So a task that has failed or needed a review is deleted with its retry, although it would not be due by itself.
        """
        events_by_task: dict[str, list[tasks.EventInfo]] = defaultdict(list)
        while events := await tasks.describe_events(rows, event_ids):
            for event in events:
                events_by_task[event.task_id].append(event)
            event_ids = []
            for original in {event.retry_of for event in events if event.retry_of}.difference(events_by_task):
                original_event_ids = await _event_ids_of_task(rows, original)
                if not await self._events_in_orbit(original_event_ids):
                    event_ids += original_event_ids
        return dict(events_by_task)

    async def _remove_task_batches(
        self, rows: RowReader, events_by_task: Mapping[str, Sequence[tasks.EventInfo]]
    ) -> set[str]:
        """Delete these tasks in batches, each before its retries. Return the ids of the tasks that had to stay."""
        all_events = list(chain.from_iterable(events_by_task.values()))
        retry_of = {event.task_id: event.retry_of for event in all_events if event.retry_of}
        keys = {event.task_id: event.key for event in all_events if event.key}
        remaining = {event.task_id for event in await self._dependencies.needed_events(all_events)}
        request_sizes = await outbox.read_request_sizes(rows, keys.values())
        sizes = (
            (task_id, sum(event.size for event in events_by_task[task_id]) + request_sizes[keys.get(task_id, "")])
            for task_id in sort_originals_first(events_by_task, retry_of)
            if task_id in events_by_task and task_id not in remaining
        )
        for task_ids in split_into_batches(sizes):
            event_ids = sorted(event.event_id for task_id in task_ids for event in events_by_task[task_id])
            removed, staying = await self._commit_removal(
                partial(self._remove_tasks, rows.scope, task_ids, event_ids, retry_of)
            )
            self.removed_views += removed
            remaining |= staying
        return remaining

    async def _remove_tasks(
        self,
        scope: Mapping[str, str],
        task_ids: list[str],
        event_ids: list[str],
        retry_of: Mapping[str, str],
        tx: Transaction,
    ) -> tuple[int, set[str]]:
        """Delete one batch in `tx`. Return the number of deleted views, and the ids of the tasks that stay."""
        locked = await tasks.lock_removable(tx, scope, event_ids, self._cutoffs.finished)
        # The outbox rows are deleted in the same transaction as the views. `receiver outbox resubmit` would take a row
        # without a view for a task that has not run, and submit it again.
        outbox_rows = await outbox.lock_submitted(tx, self._queue_id, locked.keys, locked.removal.views)
        related = [*task_ids, *(retry_of[task_id] for task_id in task_ids if task_id in retry_of)]
        with_view = {task_id for task_id, *_ in await tx.fetch(view_sql.STATES, {**scope, "task_ids": related})}
        not_removable = with_view.difference(locked.removal.views) | outbox_rows.busy
        staying = with_their_retries(not_removable, task_ids, retry_of)
        removal = locked.without(staying)
        await tasks.delete_rows(tx, scope, removal)
        await outbox.delete(tx, [row for row in outbox_rows.locked if row.task_id not in staying])
        return len(removal.views), staying

    async def remove_from_quarantine(self, name: str) -> None:
        """Delete old discarded events with their outbox rows.

        They have the retention of failed tasks, whatever state their tasks have in Orbit.
        """
        scope = {**self._scope, "consumer_name": name}
        rows = RowReader(self._lanes, scope, state.CALL_TIMEOUT_S)
        async for page in Quarantine(self._lanes, **scope).discarded_before(self._cutoffs.failed, BATCH_SIZE):
            in_orbit = await self._events_in_orbit([entry.event_id for entry in page if entry.event_id])
            for entries in await split_removable_discards(rows, page, in_orbit, has_outbox=True):
                await run_paced(self._commit_removal(partial(remove_discarded, scope, entries, has_outbox=True)))
            for entry in page:
                if entry.event_id in in_orbit and entry.state is EntryState.DISCARDED:
                    await self._discard_in_orbit(entry.delivery_id)

    async def _discard_in_orbit(self, delivery_id: str) -> None:
        """Finish a discard that only the quarantine has recorded, because a worker stopped before it told Orbit.

        Otherwise, Orbit would keep the delivery for ever.
        """
        try:
            await self._client.discard_delivery(delivery_id)
        except HTTPError as error:
            if error.code not in _CANNOT_DISCARD:
                raise

    async def remove_failures(self, name: str) -> bool:
        """Call `remove_orphaned_failures` for this name of the receiver."""
        rows = RowReader(self._lanes, {**self._scope, "consumer_name": name}, state.CALL_TIMEOUT_S)
        return await remove_orphaned_failures(rows, self._commit)

    async def remove_families(self, name: str) -> None:
        """Call `remove_orphaned_families` for this name of the receiver."""
        rows = RowReader(self._lanes, {**self._scope, "consumer_name": name}, state.CALL_TIMEOUT_S)
        await remove_orphaned_families(rows, self._commit, self._events_in_orbit)

    async def remove_discarded_from_outbox(self) -> None:
        """Delete the outbox rows that an operator has discarded. They have the retention of failed tasks."""
        before = self._cutoffs.failed
        async for page in self._outbox.pages(RowState.DISCARDED, before=before, queues=(self._queue_id, NO_QUEUE)):
            for entries in await split_outbox_entries(self._rows, await self._dependencies.removable_entries(page)):
                await run_paced(self._commit(partial(remove_entries, entries)))

    async def remove_unanswered_from_outbox(self) -> None:
        """Delete the outbox rows of tasks that Orbit has deleted, but whose results were never stored.

        That happens after a discard in Orbit. Such a row is deleted even if another task waits for it with `after=`.
        That task would otherwise wait unnoticed. Once the row is missing, it is shown as held, for an operator.
        """
        async for page in self._outbox.pages_without_result(before=self._cutoffs.failed):
            unanswered = await find_unanswered(self._client, self._rows, page, self._permanent_losses.removed_until)
            for entries in await split_outbox_entries(self._rows, unanswered):
                await run_paced(self._commit_removal(partial(remove_entries, entries)))

    async def _removed_until(self) -> datetime:
        until = await self._permanent_losses.removed_until()
        return parse_time(until, "removed_until").replace(tzinfo=None) if until else LONG_AGO

    async def _commit_removal(self, remove: Callable[[Transaction], Awaitable[T]]) -> T:
        """Run `remove` in a transaction that also records two times, which make up for the deleted rows.

        - `removed_until` is how far Orbit has deleted its tasks. An acknowledged event that the inbox lacks is normally
          reported as lost by a restore from a backup. One that is older than this time, and gone from Orbit, is not.
        - `pruned_until` makes a receiver with a handler refuse older events, because the inbox cannot recognise them as
          duplicates any more. It can be earlier than `removed_until`; see `settled_until`.
        """
        # Before the first deletion, record the events that a restore has lost for good. Afterwards, they could not be
        # told from those that retention has removed.
        if not self._losses_recorded:
            await self._permanent_losses.record()
            self._losses_recorded = True
        # Read this only after Orbit was asked for the events, because other workers have it delete more meanwhile.
        status = await self._client.get_removal(self._queue_id)

        async def work(tx: Transaction) -> T:
            result = await remove(tx)
            if status.removed_until is not UNSET:
                await state.advance_removed_until(tx, self._scope, parse_time(status.removed_until, "removed_until"))
                await state.advance_pruned_until(tx, self._scope, min(settled_until(status), self._owed_since))
            return result

        return await self._commit(work)
