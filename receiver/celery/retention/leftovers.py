"""Delete the rows of Celery's auxiliary tables that no task can need any more.

These are revocations, the commands and replies of remote control, and *bodies*, which here means the messages that are
too large for the outbox.

The application writes these tables, and must never get a deadlock from us. So rows are first locked without waiting,
together with their entries in the index by time, and then each is deleted by its whole primary key.
"""

from __future__ import annotations

from datetime import datetime, time, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final

from receiver.celery.records import control
from receiver.core.records.access import LONG_AGO, execute_each, keyset_pages
from receiver.core.records.outbox.states import NO_QUEUE, RowState
from receiver.core.retention.common import Cleanup, can_still_run, run_paced
from receiver.core.retention.removal import BATCH_SIZE, split_into_batches
from receiver.flows.records import revocations
from receiver.outbox.records.bodies import pruning as bodies

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from orbit.mysql.transaction import Transaction
    from receiver.core.records.outbox.rows import OutboxEntry

PAGE_SIZE: Final = 500
REVOCATION_REACH: Final = timedelta(days=30)
"""A revocation can be meant for a task that is sent this much later, such as a step of a chain."""


class LeftoverCleanup(Cleanup):
    async def remove_bodies(self, before: datetime) -> None:
        """Remove the messages from before this time whose tasks have left the outbox, and cannot run again."""
        async for body in self._bodies_between(LONG_AGO, before):
            if not body.in_outbox and not await can_still_run(self._client, body.key):
                await self._remove_body(body)

    async def start_aging_bodies(self) -> None:
        """Start the retention period of each body that was written before its task, once that task is in the outbox.

        Until then, the body has a time far in the future, so that it is not deleted; see
        `receiver.celery.messages.large`. Call this before any rows are deleted from the outbox.
        """
        async for body in self._bodies_between(await self._outbox.now(), datetime.max):  # noqa: DTZ901 - the column has no zone
            if body.in_outbox:
                await run_paced(self._commit(partial(bodies.reset_age, body)))

    async def _bodies_between(self, since: datetime, before: datetime) -> AsyncIterator[bodies.OldBody]:
        fetch = partial(self._rows.fetch, bodies.SELECT_OLD, before=before, most=PAGE_SIZE)
        async for rows in keyset_pages(fetch, at=since, after=""):
            for body in map(bodies.OldBody._make, rows):
                yield body

    async def _remove_body(self, body: bodies.OldBody) -> None:
        """Delete a body in batches, because it can be too large for one transaction.

        Its first part is deleted last, because the next pass finds an unfinished deletion by that part.
        """
        part_sizes = await self._rows.fetch(bodies.SELECT_PART_SIZES, sha256=body.sha256)
        for parts in split_into_batches((part, size) for part, size in part_sizes):
            if not await run_paced(self._commit(partial(bodies.delete_parts, body, parts))):
                return  # the body is locked, or was written again and so is needed again

    async def remove_revocations(self, before: datetime) -> None:
        """Delete the revocations from before this time that cannot apply to any unfinished task.

        Age alone cannot decide, because a task can wait for years.
        """
        # A revocation with NO_QUEUE names no queue of Orbit. If this database also serves other queues, it could be
        # meant for one of their tasks, which are not checked below. So it is only deleted if ours is the only queue.
        queues = [self._queue_id] if await self._outbox.other_queues() else [self._queue_id, NO_QUEUE]
        rows = await self._rows.fetch(revocations.OLDEST, queues=queues)
        # Round down to whole days, so that the whole outbox is read only once a day.
        today = datetime.combine(await self._outbox.now(), time.min)
        before = min(datetime.combine(before, time.min), today - REVOCATION_REACH)
        oldest = rows[0][0] if rows else before
        if oldest >= before:
            return
        async for task in self._unfinished_tasks():
            if task.created_at <= oldest + REVOCATION_REACH:
                return
            before = min(before, task.created_at - REVOCATION_REACH)
        await self._repeat(partial(_delete_revocations, before, queues))

    async def _unfinished_tasks(self) -> AsyncIterator[OutboxEntry]:
        """Yield the outbox rows that have no result yet.

        The states are read in the order in which a row passes through them, so a row that changes meanwhile is not
        missed.
        """
        unsent = [self._outbox.pages(state) for state in (RowState.BLOCKED, RowState.REFUSED, RowState.WAITING)]
        for pages in (*unsent, self._outbox.pages_without_result()):
            async for page in pages:
                for task in page:
                    yield task

    async def remove_control_messages(self) -> None:
        """Remove the expired commands and replies. The table stays small anyway, but a reply can show arguments."""
        await self._repeat(_delete_control_messages)


async def _delete_revocations(before: datetime, queues: list[str], tx: Transaction) -> int:
    rows = await tx.fetch(revocations.LOCK_OLD, {"before": before, "queues": queues, "most": PAGE_SIZE})
    return await execute_each(tx, revocations.DELETE, rows)


async def _delete_control_messages(tx: Transaction) -> int:
    rows = await tx.fetch(control.LOCK_TO_DELETE, {"most": BATCH_SIZE})
    slots = next(split_into_batches((slot, size) for slot, size in rows), [])
    return await execute_each(tx, control.DELETE, [(slot,) for slot in slots])
