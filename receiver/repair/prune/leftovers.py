"""Remove the large messages, revocations and control messages that no task can need any more.

An installation works without these tables, so one that is missing or hidden from the account has nothing to remove.

The application writes these tables, and must never get a deadlock from us. So rows are first locked without waiting,
together with their entries in the index by time, and then each is deleted by its whole primary key; see `outbox`.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, time, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import UNSET

from orbit.sdk import TaskState
from receiver.outbox.outcome import State
from receiver.outbox.request import NO_QUEUE
from receiver.outbox.rows import CALL_S, Outbox
from receiver.records.access import Rows, if_migrated, sql
from receiver.repair.prune.removal import BATCH, batches
from receiver.repair.prune.sweep import LONG_AGO, paced

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.outbox.rows import Entry
    from receiver.repair.prune.sweep import Commit

PAGE: Final = 500
REVOCATION_REACH: Final = timedelta(days=30)
"""A revocation can be meant for a task that is sent this much later, such as a step of a chain."""

OLD_BODIES: Final = sql(
    "SELECT written_at, sha256, operation_key, EXISTS (SELECT 1 FROM receiver_outbox AS sent"
    " WHERE sent.operation_key = body.operation_key AND body.queue_id IN (sent.queue_id, ''))"
    " FROM receiver_bodies AS body FORCE INDEX (by_time) WHERE part = 0 AND queue_id IN ($queue_id, '')"
    " AND written_at >= $at AND (written_at > $at OR sha256 > $after) AND written_at < $before"
    " ORDER BY written_at, sha256 LIMIT $most"
)
"""The row of a step names the queue of the end that has sent it, even if the step's message names none."""
PARTS: Final = sql("SELECT part, LENGTH(content) FROM receiver_bodies WHERE sha256 = $sha256 ORDER BY part DESC")
_PARTS: Final = "SELECT b.part, b.written_at FROM receiver_bodies AS b FORCE INDEX (PRIMARY)"
_LOCK_THESE: Final = "WHERE b.sha256 = $sha256 AND b.part IN ($parts) FOR UPDATE SKIP LOCKED"
LOCK_PARTS: Final = replace(
    sql(
        f"{_PARTS} STRAIGHT_JOIN receiver_bodies AS entry FORCE INDEX (by_time)"
        f" ON entry.part = b.part AND entry.written_at = b.written_at AND entry.sha256 = b.sha256 {_LOCK_THESE}"
    ),
    oceanbase_text=sql(f"{_PARTS} {_LOCK_THESE}").text,
)
REMOVE_PART: Final = sql("DELETE FROM receiver_bodies WHERE sha256 = $sha256 AND part = $part")
DATE_BODY: Final = sql("UPDATE receiver_bodies SET written_at = UTC_TIMESTAMP(6) WHERE sha256 = $sha256 AND part = 0")
OLDEST_REVOCATION: Final = sql(
    "SELECT revoked_at FROM receiver_revocations WHERE queue_id IN ($queues) ORDER BY revoked_at LIMIT 1"
)
LOCK_REVOCATIONS: Final = sql(
    "SELECT kind, target, queue_id FROM receiver_revocations FORCE INDEX (by_time)"
    " WHERE revoked_at < $before AND queue_id IN ($queues) ORDER BY revoked_at LIMIT $most FOR UPDATE SKIP LOCKED"
)
REMOVE_REVOCATION: Final = sql(
    "DELETE FROM receiver_revocations WHERE kind = $kind AND target = $target AND queue_id = $queue_id"
)
LOCK_CONTROL: Final = sql(
    "SELECT slot, LENGTH(message) FROM receiver_control FORCE INDEX (by_expiry)"
    " WHERE expires_at < UTC_TIMESTAMP(6) ORDER BY expires_at LIMIT $most FOR UPDATE SKIP LOCKED"
)
REMOVE_CONTROL: Final = sql("DELETE FROM receiver_control WHERE slot = $slot")


class _Body(NamedTuple):
    written_at: datetime
    sha256: str
    key: str
    in_outbox: bool


async def can_run(client: OrbitClient, key: str) -> bool:
    """Whether Orbit has a task with this key that has not succeeded, and so may run or be retried. Safe to cancel."""
    page = await client.find_tasks(key)
    return page.next is not UNSET or any(task.state is not TaskState.SUCCEEDED for task in page.tasks)


class Leftovers:
    """`commit` runs a transaction with an account that may delete.

    The methods raise OrbitError and DatabaseError, and are safe to cancel and to repeat.
    """

    def __init__(self, client: OrbitClient, lane: Lane | LanePool, commit: Commit) -> None:
        self._client = client
        self._commit = commit
        self._queue_id = client.credentials.queue_id
        self._rows = Rows(lane, {"queue_id": self._queue_id}, CALL_S)
        self._outbox = Outbox(lane, self._queue_id)

    async def remove_bodies(self, before: datetime) -> None:
        """Remove the messages from before this time whose tasks have left the outbox, and cannot run again."""
        async for body in self._bodies(LONG_AGO, before):
            # A person's retry has the same reference, but no row in the outbox.
            if not body.in_outbox and not await can_run(self._client, body.key):
                await self._remove_body(body)

    async def date_bodies(self) -> None:
        """Let a message that was written before its task begin to age, once that task is in the outbox.

        Until then, its time is far ahead; see `receiver.celery.messages.large.beforehand`. Call this before rows leave
        there.
        """
        async for body in self._bodies(await self._outbox.now(), datetime.max):  # noqa: DTZ901 - the column has no zone
            if body.in_outbox:
                await paced(self._commit(partial(_date_body, body)))

    async def _bodies(self, since: datetime, before: datetime) -> AsyncIterator[_Body]:
        at, after = since, ""
        while rows := await if_migrated(self._rows.fetch(OLD_BODIES, at=at, after=after, before=before, most=PAGE)):
            for body in map(_Body._make, rows):
                at, after = body.written_at, body.sha256
                yield body

    async def _remove_body(self, body: _Body) -> None:
        """A message can be too large for one transaction. Its first part goes last, because a pass finds it by that."""
        for parts in batches((part, size) for part, size in await self._rows.fetch(PARTS, sha256=body.sha256)):
            if not await paced(self._commit(partial(_delete_parts, body, parts))):
                return

    async def remove_revocations(self, before: datetime) -> None:
        """Remove the revocations from before this time, if all tasks that were sent within their reach have ended.

        Age alone cannot decide, because a task can wait for years.
        """
        queues = [self._queue_id] if await if_migrated(self._outbox.other_queues()) else [self._queue_id, NO_QUEUE]
        rows = await if_migrated(self._rows.fetch(OLDEST_REVOCATION, queues=queues))
        # In whole days, so that the whole outbox is read only once a day.
        today = datetime.combine(await self._outbox.now(), time.min)
        before = min(datetime.combine(before, time.min), today - REVOCATION_REACH)
        oldest = rows[0][0] if rows else before
        if oldest >= before:
            return
        async for task in self._open_tasks():
            if task.created_at <= oldest + REVOCATION_REACH:
                return
            before = min(before, task.created_at - REVOCATION_REACH)
        await self._repeat(partial(_delete_revocations, before, queues))

    async def _open_tasks(self) -> AsyncIterator[Entry]:
        """Yield the tasks without a result, in the order in which rows change their state, so that none slips by."""
        unsent = [self._outbox.pages(state) for state in (State.BLOCKED, State.REFUSED, State.WAITING)]
        for pages in (*unsent, self._outbox.unanswered()):
            async for page in pages:
                for task in page:
                    yield task

    async def remove_control_messages(self) -> None:
        """Remove the expired commands and replies. The table stays small anyway, but a reply can show arguments."""
        await if_migrated(self._repeat(_delete_control_messages))

    async def _repeat(self, delete: Callable[[Transaction], Awaitable[int]]) -> None:
        while await paced(self._commit(delete)):
            pass


async def _date_body(body: _Body, tx: Transaction) -> None:
    if await tx.fetch(LOCK_PARTS, {"sha256": body.sha256, "parts": [0]}):
        await tx.execute(DATE_BODY, {"sha256": body.sha256})


async def _delete_parts(body: _Body, parts: list[int], tx: Transaction) -> int:
    """Delete nothing if a replay writes the message again, or has done so. It begins with the first part."""
    wanted = {0, *parts}
    locked = dict(await tx.fetch(LOCK_PARTS, {"sha256": body.sha256, "parts": sorted(wanted)}))
    if locked.keys() != wanted or locked[0] != body.written_at:
        return 0
    for part in parts:
        await tx.execute(REMOVE_PART, {"sha256": body.sha256, "part": part})
    return len(parts)


async def _delete_revocations(before: datetime, queues: list[str], tx: Transaction) -> int:
    if rows := await tx.fetch(LOCK_REVOCATIONS, {"before": before, "queues": queues, "most": PAGE}):
        await tx.together(*((REMOVE_REVOCATION, dict(zip(REMOVE_REVOCATION.names, row, strict=True))) for row in rows))
    return len(rows)


async def _delete_control_messages(tx: Transaction) -> int:
    rows = await tx.fetch(LOCK_CONTROL, {"most": BATCH})
    if slots := next(batches((slot, size) for slot, size in rows), []):
        await tx.together(*((REMOVE_CONTROL, {"slot": slot}) for slot in slots))
    return len(slots)
