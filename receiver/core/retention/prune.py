"""The work of `receiver prune`: strip the results from old events, or delete all rows of old tasks.

Receivers can write to the same tables meanwhile. So the work is split into small transactions, which lock rows in the
order of their keys, as receivers do. Each is followed by a pause as long as it took, up to a second, which leaves
receivers about half of the database's time. If the process dies, what was committed is done, and the next run does the
rest.

Every transaction first takes a named MySQL lock, so that two processes never prune at the same time. The lock belongs
to the connection, so the connection that holds it can take it again.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.lane import Lane
from orbit.mysql.statement import Statement
from orbit.mysql.times import LaneTimes
from orbit.protocol.errors import InvalidValue
from orbit.protocol.json.values import parse_any_time
from receiver.core.quarantine.rows import Quarantine
from receiver.core.records import event_sql, quarantine, state
from receiver.core.records.access import RowReader, retry_transient
from receiver.core.records.body import BodyState, classify_body, without_result
from receiver.core.records.quarantine import QuarantineState
from receiver.core.repair import RepairRefused
from receiver.core.restore.fence import Fence
from receiver.core.retention.dependencies import Dependencies
from receiver.core.retention.discards import remove_discarded, split_removable_discards
from receiver.core.retention.failures import remove_orphaned_failures
from receiver.core.retention.families import remove_orphaned_families
from receiver.core.retention.owed import refuse_during_rebuild
from receiver.core.retention.removal import BATCH_SIZE, split_into_batches
from receiver.core.retention.tasks import delete_rows, describe_events, lock_removable

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
    from datetime import datetime, timedelta
    from typing import Self

    from orbit.mysql.dsn import DSN
    from orbit.mysql.transaction import BoundStatement, Transaction
    from receiver.core.quarantine.rows import QuarantineEntry

PAGE_SIZE: Final = 1000

_TIMES: Final = LaneTimes(statement_s=60.0)
_TRIES: Final = 10
_MAX_PAUSE_S: Final = 1.0

_LOCK: Final = Statement("SELECT GET_LOCK(CONCAT('receiver-prune-', LEFT(SHA2(DATABASE(), 256), 32)), 0)")


class PruneCounts(NamedTuple):
    """How many events, views and discarded events were pruned, or would be, and how many bytes stripping saved."""

    events: int = 0
    saved_bytes: int = 0
    views: int = 0
    discarded: int = 0

    def plus(self, other: PruneCounts) -> PruneCounts:
        return PruneCounts(*(count + other_count for count, other_count in zip(self, other, strict=True)))


class Pruner:
    """Removes what is old from the rows of one consumer and queue. Use it as a context.

    `progress` is called with the number of rows that were read. All methods raise RepairRefused, NotCommitted and
    CommitUnconfirmed. They are safe to cancel and to repeat.

    A second lane records in `receiver_state` how far tasks were deleted. It uses `state_dsn` if that is given, because
    the account of `dsn` need not have INSERT.

    Whole tasks and discarded events are also deleted under the `earlier_names`, which the receiver had before a rename.
    """

    def __init__(
        self,
        dsn: DSN,
        *,
        consumer_name: str,
        queue_id: str,
        progress: Callable[[int], object] = lambda _: None,
        state_dsn: DSN | None = None,
        earlier_names: Sequence[str] = (),
    ) -> None:
        self._lane = Lane(dsn, _TIMES, name="receiver-prune")
        self._state_lane = Lane(state_dsn or dsn, _TIMES, name="receiver-prune-state")
        self._scope = {"consumer_name": consumer_name, "queue_id": queue_id}
        self._fence = Fence(self._scope)
        self._rows = RowReader(self._lane, self._scope, _TIMES.statement_s, _TRIES)
        self._rows_of_each_name = [
            RowReader(self._lane, {**self._scope, "consumer_name": name}, _TIMES.statement_s, _TRIES)
            for name in (consumer_name, *earlier_names)
        ]
        self._check_rebuild = partial(refuse_during_rebuild, queue_id=queue_id, names=(consumer_name, *earlier_names))
        self._dependencies = Dependencies(self._state_lane, queue_id)
        self._progress = progress

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.gather(self._lane.close(), self._state_lane.close())

    async def cutoff(self, older_than: timedelta, horizon: datetime | None) -> datetime:
        """Return the database's time minus `older_than`, or `horizon` if that is earlier. Both are UTC."""
        cutoff = await self._rows.now() - older_than
        return cutoff if horizon is None else min(cutoff, horizon.replace(tzinfo=None))

    async def has_events(self) -> bool:
        for rows in self._rows_of_each_name:
            if await rows.fetch(event_sql.ANY):
                return True
        return False

    async def prune_results(self, before: datetime, *, without: Collection[str], dry_run: bool) -> PruneCounts:
        """Remove the results of events that were stored before this time, except the events in `without`."""
        pruned = PruneCounts()
        async for event_ids in self._old_event_batches(self._rows, before, without, whole_tasks=False):
            work = partial(self._strip_results, event_ids=event_ids, dry_run=dry_run)
            pruned = pruned.plus(await self._run_locked(work, dry_run=dry_run))
        return pruned

    async def _strip_results(self, tx: Transaction, event_ids: list[str], *, dry_run: bool) -> PruneCounts:
        counts = PruneCounts()
        writes: list[BoundStatement] = []
        for event_id, text, sha256, *_ in await tx.fetch(event_sql.READ, {**self._scope, "event_ids": event_ids}):
            # An event that is not WHOLE is either pruned already, or was changed by somebody. A changed one stays as it
            # is, so that `receiver verify` still finds it.
            shorter = without_result(text) if classify_body(text, sha256) is BodyState.WHOLE else None
            if shorter is not None:
                key = {**self._scope, "event_id": event_id, "event_sha256": sha256}
                writes.append((event_sql.REMOVE_RESULT, {**key, "event": shorter}))
                counts = counts.plus(PruneCounts(events=1, saved_bytes=len(text.encode()) - len(shorter.encode())))
        if writes and not dry_run:
            await tx.together(*writes)
        return counts

    async def prune_tasks(self, before: datetime, *, dry_run: bool) -> PruneCounts:
        """Remove all rows of tasks that have not changed since this time. The account needs the privilege DELETE.

        A view is deleted together with its last event, and only once the task's other applied events are gone. Those
        can be in a later batch, so passes over the inbox repeat until one removes nothing. With `dry_run`, only the
        first pass is counted.
        """
        await self._prepare_deletion(dry_run=dry_run)
        pruned = PruneCounts()
        for rows in self._rows_of_each_name:
            while True:
                in_this_pass = PruneCounts()
                async for event_ids in self._old_event_batches(rows, before, (), whole_tasks=True):
                    work = partial(self._remove_tasks, rows.scope, event_ids, before, dry_run=dry_run)
                    in_this_pass = in_this_pass.plus(await self._run_locked(work, dry_run=dry_run))
                pruned = pruned.plus(in_this_pass)
                if dry_run or not in_this_pass.events:
                    break
            if not dry_run:
                commit = partial(self._lane.run, budget_s=_TIMES.statement_s)
                await remove_orphaned_failures(rows, commit)
                # The account that deletes need not be able to read `receiver_state`.
                usual_rows = RowReader(self._state_lane, rows.scope, _TIMES.statement_s, _TRIES)
                await remove_orphaned_families(usual_rows, commit, find_in_orbit=None)
        return pruned

    async def prune_discarded(
        self,
        before: datetime,
        find_in_orbit: Callable[[Sequence[str]], Awaitable[Collection[str]]],
        *,
        has_outbox: bool,
        dry_run: bool,
    ) -> AsyncIterator[PruneCounts]:
        """Remove the events that were discarded before this time, with their outbox rows. Yield each batch's counts.

        `find_in_orbit` returns those of the given event ids that Orbit still has, which stay. The exceptions of the
        others are left for `prune_tasks`.
        """
        await self._prepare_deletion(dry_run=dry_run)
        for rows in self._rows_of_each_name:
            # The account that deletes need not be able to read receipts.
            usual_rows = RowReader(self._state_lane, rows.scope, _TIMES.statement_s, _TRIES)
            async for page in Quarantine(self._lane, **rows.scope).discarded_before(before, BATCH_SIZE):
                # If a retry has stored the event after all, its row goes with its task.
                unstored = [entry for entry in page if entry.state is QuarantineState.DISCARDED]
                in_orbit = await find_in_orbit([entry.event_id for entry in unstored if entry.event_id])
                for entries in await split_removable_discards(usual_rows, unstored, in_orbit, has_outbox=has_outbox):
                    if dry_run:
                        yield PruneCounts(discarded=len(entries))
                    else:
                        work = partial(self._remove_discarded, rows.scope, entries, before, has_outbox=has_outbox)
                        yield await self._run_locked(work, dry_run=False)

    async def _prepare_deletion(self, *, dry_run: bool) -> None:
        if not dry_run:
            self._fence = await retry_transient(partial(Fence.joined, self._state_lane, self._scope), _TRIES)

    async def _remove_tasks(
        self, scope: Mapping[str, str], event_ids: list[str], before: datetime, tx: Transaction, *, dry_run: bool
    ) -> PruneCounts:
        removal, newest, *_ = await lock_removable(tx, scope, event_ids, before)
        if not dry_run:
            await self._record_pruned_until(newest)
            await delete_rows(tx, scope, removal)
            await self._state_lane.read(self._fence.check, budget_s=_TIMES.statement_s)
        return PruneCounts(events=len(removal.events), saved_bytes=0, views=len(removal.views))

    async def _remove_discarded(
        self,
        scope: Mapping[str, str],
        entries: Sequence[QuarantineEntry],
        before: datetime,
        tx: Transaction,
        *,
        has_outbox: bool,
    ) -> PruneCounts:
        times = []
        for (text,) in await tx.fetch(quarantine.OCCURRED_AT, {**scope, "ids": [row.delivery_id for row in entries]}):
            with suppress(InvalidValue):
                times.append(parse_any_time(text or "", "occurred_at")[0])
        count = await remove_discarded(scope, entries, tx, has_outbox=has_outbox)
        # This time takes the place of the decision, in case a restore of Orbit brings the event back. An invalid event
        # can claim a later time, which would make the receiver refuse good results.
        await self._record_pruned_until(max((at for at in times if at.replace(tzinfo=None) < before), default=None))
        await self._state_lane.read(self._fence.check, budget_s=_TIMES.statement_s)
        return PruneCounts(discarded=count)

    async def _record_pruned_until(self, newest: datetime | None) -> None:
        """Commit, on the other connection, the time of the newest event that the open transaction deletes.

        Otherwise, the check for lost events would take the deleted ones for lost, and have them fetched from Orbit.
        """
        if newest is not None:
            note = partial(state.advance_pruned_until, scope=self._scope, until=newest)
            await self._state_lane.run(note, budget_s=_TIMES.statement_s)

    async def _old_event_batches(
        self, rows: RowReader, before: datetime, without: Collection[str], *, whole_tasks: bool
    ) -> AsyncIterator[list[str]]:
        async for page in rows.pages(event_sql.PRUNABLE_PAGE, PAGE_SIZE, before=before, all=whole_tasks):
            # The query returns every event, and gives a size only to those that can be pruned.
            sizes = {event_id: size for event_id, size in page if size is not None and event_id not in without}
            if whole_tasks:
                # Use sizes that include the view. It is deleted too, and has the result even if the event was stripped.
                events = await describe_events(rows, list(sizes))
                sizes |= {event.event_id: event.size for event in events}
                for event in await self._dependencies.needed_events(events):
                    del sizes[event.event_id]
            for batch in split_into_batches(sizes.items()):
                yield batch
            self._progress(len(page))

    async def _run_locked(self, work: Callable[[Transaction], Awaitable[PruneCounts]], *, dry_run: bool) -> PruneCounts:
        async def locked(tx: Transaction) -> PruneCounts:
            if await tx.fetch(_LOCK) != [(1,)]:
                raise RepairRefused("another `receiver prune` of this database is running; wait until it has ended")
            counts = await work(tx)
            await self._state_lane.read(self._check_rebuild, budget_s=_TIMES.statement_s)
            return counts

        started_at = time.monotonic()
        transact = self._lane.read if dry_run else self._lane.run
        counts: PruneCounts = await retry_transient(lambda: transact(locked, budget_s=_TIMES.statement_s), _TRIES)
        await asyncio.sleep(min(time.monotonic() - started_at, _MAX_PAUSE_S))
        return counts
