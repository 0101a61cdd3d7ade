"""One pass of retention over the receiver's tables. It removes the rows of old tasks that Orbit no longer has."""

from __future__ import annotations

from collections import defaultdict
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from msgspec import UNSET

from orbit.protocol.json.values import format_time, parse_time
from orbit.sdk import ErrorCode, HTTPError
from receiver.quarantine.rows import Quarantine
from receiver.records import event_sql, quarantine, state, view_sql
from receiver.records.access import LONG_AGO, RowReader, keyset_pages
from receiver.records.event_sql import OldEvent
from receiver.records.outbox import pruning as outbox
from receiver.records.outbox.pruning import remove_entries
from receiver.records.outbox.states import NO_QUEUE, RowState
from receiver.records.quarantine import QuarantineState as EntryState
from receiver.repair.prune import tasks
from receiver.repair.prune.common import Cleanup, run_paced, split_outbox_entries
from receiver.repair.prune.dependencies import Dependencies
from receiver.repair.prune.horizon import settled_until
from receiver.repair.prune.receipts import keys_with_receipts
from receiver.repair.prune.removal import BATCH_SIZE, sort_originals_first, split_into_batches, with_their_retries
from receiver.restore.deliveries import events_in_orbit
from receiver.restore.lost_tasks import find_removed_tasks
from receiver.restore.permanent_loss import PermanentLosses

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.quarantine.rows import QuarantineEntry
    from receiver.repair.prune.common import Commit
    from receiver.repair.prune.removal import Cutoffs
    from receiver.settings import ConsumeSettings

PAGE_SIZE: Final = 500
OVERLAP: Final = timedelta(minutes=1)
"""A row gets its time before its COMMIT, so the next pass begins this much before the end of the last."""
LOOK_BACK: Final = timedelta(hours=1)
"""What has been due for longer than this, and still waits, is only read again by a thorough pass."""

_POSITION_NAME: Final = "retention_position"
_CANNOT_DISCARD: Final = frozenset({ErrorCode.STATE_CONFLICT, ErrorCode.NOT_FOUND, ErrorCode.PERMISSION_DENIED})
"""The delivery is leased or acknowledged, a replay has refused an event that has none, or a person must do it."""

T = TypeVar("T")


async def _event_ids_of_task(rows: RowReader, task_id: str) -> list[str]:
    return [one for (one,) in await rows.fetch(event_sql.EVENTS_OF_TASK, task_id=task_id, most=BATCH_SIZE)]


class Sweep(Cleanup):
    """One pass. `views` counts the tasks that it has removed."""

    def __init__(
        self, client: OrbitClient, lanes: LanePool, commit: Commit, settings: ConsumeSettings, cutoffs: Cutoffs
    ) -> None:
        super().__init__(client, lanes, commit)
        self._lanes = lanes
        self._scope = settings.scope
        self._in_orbit = partial(events_in_orbit, client, settings.subscription_id)
        self._cutoffs = cutoffs
        self._awaited = Dependencies(lanes, self._queue_id)
        self._gone = PermanentLosses(client, lanes, settings.scope, settings.subscription_id)
        self._losses_noted = False
        self.views = 0

    async def inbox(self, name: str, *, thorough: bool) -> None:
        """Remove the events, views and outbox rows of old tasks that are stored under this name of the receiver.

        Before the cutoff of failed tasks, little stays, so each pass reads all of that. After it, all failed tasks
        stay, so the pass continues at a stored position. That can be weeks behind, because the earlier runs of a failed
        task wait for as long as it does.
        """
        scope, cutoffs = {**self._scope, "consumer_name": name}, self._cutoffs
        await self._events_between(scope, LONG_AGO, cutoffs.failed)
        if cutoffs.failed == cutoffs.finished:
            return
        stored = await self._lanes.read(
            partial(state.read, scope=scope, name=_POSITION_NAME), budget_s=state.CALL_TIMEOUT_S
        )
        position = parse_time(stored, _POSITION_NAME).replace(tzinfo=None) if stored else LONG_AGO
        since, recent = max(position, cutoffs.failed), cutoffs.finished - LOOK_BACK
        if since < recent and not thorough:
            await self._events_between(scope, recent, cutoffs.finished)
            return
        held = await self._events_between(scope, since, cutoffs.finished)
        reached = format_time(min(held or cutoffs.finished, cutoffs.finished - OVERLAP))
        await self._commit(partial(state.write, scope=scope, name=_POSITION_NAME, value=reached))

    async def _events_between(self, scope: Mapping[str, str], since: datetime, before: datetime) -> datetime | None:
        """Remove what was stored in this period. Return the time of the first event that is due, but must wait."""
        rows = RowReader(self._lanes, scope, state.CALL_TIMEOUT_S)
        held: datetime | None = None
        fetch = partial(rows.fetch, event_sql.OLD_EVENTS, before=before, most=PAGE_SIZE)
        async for found in keyset_pages(fetch, at=since, after=""):
            page = [OldEvent(*row) for row in found]
            waiting = await run_paced(self._remove_among(rows, page))
            if waiting and held is None:
                held = waiting[0].accepted_at
            # Orbit keeps everything, as for a paused subscription, so asking for the later events would be in vain.
            if len(waiting) == PAGE_SIZE and page[-1].accepted_at > await self._removed_until():
                break
        return held

    async def _remove_among(self, rows: RowReader, page: Sequence[OldEvent]) -> list[OldEvent]:
        """Remove the tasks of these events that are due. Return the due events that must wait, as for Orbit."""
        task_ids = {one.event_id: one.task_id.decode(errors="replace") for one in page}
        found = await rows.fetch(view_sql.STATES, task_ids=sorted(set(task_ids.values())))
        views = [view_sql.ViewState._make(row) for row in found]
        staying = {view.task_id for view in views if not self._cutoffs.is_due(view.state, view.updated_at)}
        due = [one for one in page if task_ids[one.event_id] not in staying]
        kept = await self._in_orbit([one.event_id for one in due])
        gone = [one.event_id for one in due if one.event_id not in kept]
        # A task that needed a review has an earlier event, which an earlier pass had to leave.
        several = {view.task_id for view in views if view.applied_events > 1}
        for task_id in several.intersection(task_ids[one] for one in gone):
            gone += await _event_ids_of_task(rows, task_id)
        left = await self._remove_histories(rows, await self._with_originals(rows, gone))
        waiting = [one for one in due if one.event_id in kept or task_ids[one.event_id] in left]
        # Orbit keeps an open review however much else it removes, and each pass reads such old events anyway.
        reviews = {view.task_id for view in views if view.state == "NEEDS_REVIEW"}
        return [one for one in waiting if task_ids[one.event_id] not in reviews]

    async def _with_originals(self, rows: RowReader, event_ids: list[str]) -> dict[str, list[tasks.EventInfo]]:
        """Return these events by task, and those of the tasks that they repeat, if Orbit has removed them too.

        So a failure or a review goes with its retry, although it would not be due by itself.
        """
        found: dict[str, list[tasks.EventInfo]] = defaultdict(list)
        while events := await tasks.describe_events(rows, event_ids, has_quarantine=True):
            for event in events:
                found[event.task_id].append(event)
            event_ids = []
            for original in {one.retry_of for one in events if one.retry_of}.difference(found):
                own = await _event_ids_of_task(rows, original)
                if not await self._in_orbit(own):
                    event_ids += own
        return dict(found)

    async def _remove_histories(self, rows: RowReader, events: Mapping[str, Sequence[tasks.EventInfo]]) -> set[str]:
        """Remove these tasks, given with their events, each before its retries. Return those that are left."""
        retry_of = {task_id: one.retry_of for task_id, own in events.items() for one in own if one.retry_of}
        keys = {task_id: one.key for task_id, own in events.items() for one in own if one.key}
        left = {
            one.task_id for one in await self._awaited.needed_events([one for own in events.values() for one in own])
        }
        request_sizes = await outbox.read_request_sizes(rows, keys.values())
        sizes = (
            (task_id, sum(one.size for one in events[task_id]) + request_sizes[keys.get(task_id, "")])
            for task_id in sort_originals_first(events, retry_of)
            if task_id in events and task_id not in left
        )
        for task_ids in split_into_batches(sizes):
            event_ids = sorted(one.event_id for task_id in task_ids for one in events[task_id])
            removed, staying = await self._change(
                partial(self._remove_tasks, rows.scope, task_ids, event_ids, retry_of)
            )
            self.views += removed
            left |= staying
        return left

    async def _remove_tasks(
        self,
        scope: Mapping[str, str],
        task_ids: list[str],
        event_ids: list[str],
        retry_of: Mapping[str, str],
        tx: Transaction,
    ) -> tuple[int, set[str]]:
        """Return the number of removed views, and the tasks that stay."""
        locked = await tasks.lock_removable(tx, scope, event_ids, self._cutoffs.finished, has_quarantine=True)
        # In the same transaction, because `outbox resubmit` takes a row without a view for a task that has not run.
        sent = await outbox.lock_submitted(tx, self._queue_id, locked.keys, locked.removal.views)
        related = [*task_ids, *(retry_of[one] for one in task_ids if one in retry_of)]
        with_view = {row[0] for row in await tx.fetch(view_sql.STATES, {**scope, "task_ids": related})}
        staying = with_their_retries(with_view.difference(locked.removal.views) | sent.busy, task_ids, retry_of)
        removal = locked.without(staying)
        await tasks.delete_rows(tx, scope, removal, has_quarantine=True)
        await outbox.delete(tx, [one for one in sent.locked if one.task_id not in staying])
        return len(removal.views), staying

    async def quarantine(self, name: str) -> None:
        """Remove discarded events with their outbox rows. They count as failed, whatever state they have in Orbit."""
        scope = {**self._scope, "consumer_name": name}
        async for page in Quarantine(self._lanes, **scope).discarded_before(self._cutoffs.failed, BATCH_SIZE):
            kept = await self._in_orbit([one.event_id for one in page if one.event_id])
            staying = await keys_with_receipts(self._rows, [entry.key for entry in page if entry.key])
            gone = [one for one in page if one.event_id not in kept and one.key not in staying]
            rows = RowReader(self._lanes, scope, state.CALL_TIMEOUT_S)
            sizes = dict(await rows.fetch(quarantine.DISCARDED_SIZES, ids=[one.delivery_id for one in gone]))
            request_sizes = await outbox.read_request_sizes(rows, [one.key for one in gone if one.key])
            for entries in split_into_batches(
                (one, sizes.get(one.delivery_id, 0) + request_sizes[one.key or ""]) for one in gone
            ):
                await run_paced(self._change(partial(self._remove_discarded, scope, entries)))
            for entry in page:
                if entry.event_id in kept and entry.state is EntryState.DISCARDED:
                    await self._discard_in_orbit(entry.delivery_id)

    async def _discard_in_orbit(self, delivery_id: str) -> None:
        """Finish a discard that only the quarantine has, because its worker has stopped. It would stay for ever."""
        try:
            await self._client.discard_delivery(delivery_id)
        except HTTPError as error:
            if error.code not in _CANNOT_DISCARD:
                raise

    async def _remove_discarded(
        self, scope: Mapping[str, str], entries: Sequence[QuarantineEntry], tx: Transaction
    ) -> None:
        keys, task_ids = [one.key for one in entries if one.key], [one.task_id for one in entries if one.task_id]
        sent = await outbox.lock_submitted(tx, self._queue_id, keys, task_ids)
        if ids := [one.delivery_id for one in entries if one.task_id not in sent.busy]:
            await tx.execute(quarantine.REMOVE_DISCARDED, {**scope, "ids": ids})
        await outbox.delete(tx, [one for one in sent.locked if one.task_id not in sent.busy])

    async def given_up_in_outbox(self) -> None:
        """Remove the outbox rows that a person has discarded. They count as failed."""
        before = self._cutoffs.failed
        async for page in self._outbox.pages(RowState.DISCARDED, before=before, queues=(self._queue_id, NO_QUEUE)):
            for entries in await split_outbox_entries(self._rows, await self._awaited.removable_entries(page)):
                await run_paced(self._commit(partial(remove_entries, entries)))

    async def unanswered_in_outbox(self) -> None:
        """Remove the outbox rows of removed tasks whose results were never stored, as after a discard in Orbit.

        Such a row also goes if a task waits for it. That task would wait in silence, whereas a missing key is reported.
        """
        async for page in self._outbox.pages_without_result(before=self._cutoffs.failed):
            removed = await find_removed_tasks(self._client, page, self._gone.removed_until)
            staying = await keys_with_receipts(self._rows, [row.key for row in removed])
            for entries in await split_outbox_entries(self._rows, [row for row in removed if row.key not in staying]):
                await run_paced(self._change(partial(remove_entries, entries)))

    async def _removed_until(self) -> datetime:
        until = await self._gone.removed_until()
        return parse_time(until, "removed_until").replace(tzinfo=None) if until else LONG_AGO

    async def _change(self, remove: Callable[[Transaction], Awaitable[T]]) -> T:
        """Run `remove` in a transaction that also notes how far retention has come, so that no check reports a loss."""
        if not self._losses_noted:  # afterwards, lost events could not be told from removed ones
            await self._gone.record()
            self._losses_noted = True
        # Only now, after Orbit was asked for the events, because other workers have it remove more meanwhile.
        status = await self._client.get_removal(self._queue_id)

        async def work(tx: Transaction) -> T:
            done = await remove(tx)
            if status.removed_until is not UNSET:
                await state.advance_removed_until(tx, self._scope, parse_time(status.removed_until, "removed_until"))
                await state.advance_pruned_until(tx, self._scope, settled_until(status))
            return done

        return await self._commit(work)
