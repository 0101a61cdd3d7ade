"""Remove the large messages, revocations and control messages that no task can need any more.

An installation works without these tables, so one that is missing or hidden from the account has nothing to remove.
"""

from __future__ import annotations

from datetime import datetime, time, timedelta
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec import UNSET

from orbit.mysql.transaction import Transaction
from orbit.sdk import TaskState
from receiver.inbox.access import Rows, if_migrated, sql
from receiver.outbox.outcome import State
from receiver.outbox.request import NO_QUEUE
from receiver.outbox.rows import CALL_S, Outbox
from receiver.repair.prune.sweep import LONG_AGO, paced

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.statement import Parameter, Statement
    from orbit.sdk import OrbitClient
    from receiver.outbox.rows import Entry

PAGE: Final = 500
REVOCATION_REACH: Final = timedelta(days=30)
"""A revocation can be meant for a task that is sent this much later, such as a step of a chain."""

OLD_BODIES: Final = sql(
    "SELECT written_at, sha256, operation_key, EXISTS (SELECT 1 FROM receiver_outbox AS sent"
    " WHERE sent.operation_key = body.operation_key AND sent.queue_id = body.queue_id)"
    " FROM receiver_bodies AS body FORCE INDEX (by_time) WHERE part = 0 AND queue_id IN ($queue_id, '')"
    " AND written_at >= $at AND (written_at > $at OR sha256 > $after) AND written_at < $before"
    " ORDER BY written_at, sha256 LIMIT $most"
)
REMOVE_BODY: Final = sql("DELETE FROM receiver_bodies WHERE sha256 = $sha256 AND written_at <= $now")
"""The time spares a message that a replay has written again meanwhile."""
OLDEST_REVOCATION: Final = sql(
    "SELECT revoked_at FROM receiver_revocations WHERE queue_id IN ($queues) ORDER BY revoked_at LIMIT 1"
)
REMOVE_REVOCATIONS: Final = sql(
    "DELETE /*+ INDEX(receiver_revocations by_time) */ FROM receiver_revocations"
    " WHERE revoked_at < $before AND queue_id IN ($queues) ORDER BY revoked_at LIMIT $most"
)
REMOVE_CONTROL: Final = sql(
    "DELETE FROM receiver_control WHERE expires_at < UTC_TIMESTAMP(6) ORDER BY expires_at LIMIT $most"
)


class _Body(NamedTuple):
    written_at: datetime
    sha256: str
    key: str
    in_outbox: bool


class Leftovers:
    """`commit` runs a transaction with an account that may delete.

    The methods raise OrbitError and DatabaseError, and are safe to cancel and to repeat.
    """

    def __init__(
        self,
        client: OrbitClient,
        lane: Lane | LanePool,
        commit: Callable[[Callable[[Transaction], Awaitable[int]]], Awaitable[int]],
    ) -> None:
        self._client = client
        self._commit = commit
        self._queue_id = client.credentials.queue_id
        self._rows = Rows(lane, {"queue_id": self._queue_id}, CALL_S)
        self._outbox = Outbox(lane, self._queue_id)

    async def remove_bodies(self, before: datetime) -> None:
        """Remove the messages from before this time whose tasks have left the outbox, and cannot run again."""
        now = await self._outbox.now()
        at, after = LONG_AGO, ""
        while rows := await if_migrated(self._rows.fetch(OLD_BODIES, at=at, after=after, before=before, most=PAGE)):
            for body in map(_Body._make, rows):
                at, after = body.written_at, body.sha256
                if not body.in_outbox and not await self._can_run(body.key):
                    await self._delete(REMOVE_BODY, sha256=body.sha256, now=now)

    async def _can_run(self, key: str) -> bool:
        """A person can retry a task that has not succeeded. The retry has the same reference, but no outbox row."""
        page = await self._client.find_tasks(key)
        return page.next is not UNSET or any(task.state is not TaskState.SUCCEEDED for task in page.tasks)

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
        await self._delete_all(REMOVE_REVOCATIONS, before=before, queues=queues)

    async def _open_tasks(self) -> AsyncIterator[Entry]:
        """Yield the tasks without a result, in the order in which rows change their state, so that none slips by."""
        for pages in (self._outbox.pages(State.REFUSED), self._outbox.pages(State.WAITING), self._outbox.unanswered()):
            async for page in pages:
                for task in page:
                    yield task

    async def remove_control_messages(self) -> None:
        """Remove the expired commands and replies. The table stays small anyway, but a reply can show arguments."""
        await if_migrated(self._delete_all(REMOVE_CONTROL))

    async def _delete_all(self, statement: Statement, **values: Parameter) -> None:
        while await self._delete(statement, most=PAGE, **values) == PAGE:
            pass

    async def _delete(self, statement: Statement, **values: Parameter) -> int:
        async def delete(tx: Transaction) -> int:
            return (await tx.execute(statement, values)).rowcount

        return await paced(self._commit(delete))
