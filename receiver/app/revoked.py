"""Let a worker find out whether a task has been revoked (cancelled), or has already ended, before it starts the task.

The worker has no connections of its own. It reads revocations through the lanes of its process's receiver, which has
another event loop.

A *termination* is a revocation that also stops a running task, as with Celery's `revoke(terminate=True)`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from orbit.error_numbers import COLUMN_DENIED, NO_SUCH_TABLE, TABLE_DENIED
from orbit.mysql.errors import NotCommitted, log_fields
from orbit.runtime.batched_calls import BatchedCalls
from orbit.runtime.logs import get_logger
from receiver.app.ended import repeat_outcome
from receiver.core.records import view_sql
from receiver.core.records.access import RowReader
from receiver.flows.records.revocations import find_before_start, find_written_at
from receiver.outbox.records.revocations import COMMITTED, Revocation, Target

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.sdk.runner.outcome import HandlerOutcome

CALL_TIMEOUT_S: Final = 5.0
RETRY_PAUSE_S: Final = 0.5
_MAX_LOOKUPS_PER_QUERY: Final = 64
_MAX_AWAITED_IDS: Final = 1000

_log: Final = get_logger("receiver.outbox.revoked")  # users' filters know this name


class RevocationLookup(NamedTuple):
    """The question whether one task is revoked.

    - `key` is the task's key in the outbox, and `targets` are all identifiers by which it can be revoked.
    - `reach_s` is for `Revocation.covers`. For a Celery task, it is Celery's REVOKE_EXPIRES.
    - The time of sending is that of the task's outbox row. `sent_by` is a time by which the task was certainly sent,
      for the case that this row is gone or was written again.
    - `result_id` is the task's id in our Celery result backend; see `RevocationReader.awaited`.
    """

    key: str
    targets: tuple[Target, ...]
    reach_s: float
    sent_by: datetime | None = None
    result_id: str | None = None


NOT_REVOCABLE: Final = RevocationLookup("", (Target("key", ""),), 0)
"""The lookup of a key that no task has."""


class Obstacles(NamedTuple):
    """What keeps a task from starting. `stored_outcome` repeats the result that its view already has."""

    revocation: Revocation | None = None
    stored_outcome: HandlerOutcome | None = None


_Question: TypeAlias = tuple[RevocationLookup, str | None]
"""A lookup, and the id of a task whose view is wanted."""


class RevocationReader:
    """Answers lookups in batches. Create it in the lanes' event loop. `find` may be called from the worker's loop.

    It only looks for views if it has a receiver's `names`. An embedded Orbit needs none: it is restored with them.
    """

    def __init__(self, lanes: Lane | LanePool, queue_id: str, names: Sequence[str] = ()) -> None:
        self.names = names
        self._rows = RowReader(lanes, {"queue_id": queue_id}, CALL_TIMEOUT_S)
        self._loop = asyncio.get_running_loop()
        self._calls = BatchedCalls(self._read_in_own_loop, calls=_MAX_LOOKUPS_PER_QUERY)
        self._has_revocations = True
        self._retrying: set[_Question] = set()
        self.awaited: deque[str] = deque(maxlen=_MAX_AWAITED_IDS)
        """The latest result ids for which a caller of `get()` was waiting. Any thread can test them with `in`."""

    @property
    def problem(self) -> str | None:
        """Why new tasks cannot start now, or None."""
        return "revocations cannot be read" if self._retrying else None

    async def start(self) -> None:
        """Learn whether the table has any revocation, and which other names have views. Safe to cancel."""
        try:
            await self._read([(NOT_REVOCABLE, None)])
            if self.names:  # results can also be stored under earlier names, and by other receivers
                scopes = await self._rows.fetch(view_sql.SCOPES)
                others = {name for name, queue_id in scopes if queue_id == self._rows.scope["queue_id"]}
                self.names = sorted({*self.names, *others})
        except NotCommitted:
            self._has_revocations = True

    async def find(self, lookup: RevocationLookup) -> Revocation | None:
        """Return the newest termination of a task, or else its newest revocation. Safe to cancel."""
        return (await self.find_obstacles(lookup, None)).revocation

    async def find_obstacles(self, lookup: RevocationLookup, task_id: str | None) -> Obstacles:
        """Like `find`, but also look for a result of this task. Safe to cancel.

        While the database does not answer, this keeps trying, so that no revoked task starts. But if the table was
        empty at the last query, the application does not seem to revoke tasks, and this finds nothing so that they
        go on. A missing table or privilege is no such outage.
        """
        question = lookup, task_id
        try:
            while True:
                try:
                    return await self._calls.call_soon(question)  # tasks that start together need one query
                except NotCommitted as error:
                    if not self._has_revocations and error.errno not in {NO_SUCH_TABLE, TABLE_DENIED, COLUMN_DENIED}:
                        return Obstacles()
                    if not self._retrying:
                        _log.warning("revocations cannot be read", effect="new tasks wait", **log_fields(error))
                    self._retrying.add(question)
                await asyncio.sleep(RETRY_PAUSE_S)
        finally:
            self._retrying.discard(question)

    async def _read_in_own_loop(self, questions: Sequence[_Question]) -> list[Obstacles]:
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._read(questions), self._loop))

    async def _read(self, questions: Sequence[_Question]) -> list[Obstacles]:
        targets = {target for lookup, _ in questions for target in lookup.targets}
        result_ids = [lookup.result_id for lookup, _ in questions if lookup.result_id]
        task_ids = [task_id for _, task_id in questions if task_id]
        found = await find_before_start(self._rows, targets, result_ids, task_ids, self.names)
        self.awaited.extend(found.awaited)
        self._has_revocations = found.revocations is not None
        return [
            Obstacles(
                await self._choose_revocation(lookup, found.revocations or []),
                await self._read_outcome(task_id) if task_id in found.ended else None,
            )
            for lookup, task_id in questions
        ]

    async def _read_outcome(self, task_id: str) -> HandlerOutcome | None:
        rows = await self._rows.fetch(view_sql.STORED_END, names=[*self.names], task_id=task_id)
        return repeat_outcome(*rows[0]) if rows else None

    async def _choose_revocation(
        self, lookup: RevocationLookup, stored: list[tuple[Target, Revocation]]
    ) -> Revocation | None:
        matching = [
            revocation
            for target, revocation in stored
            if target in lookup.targets and revocation.terminate_signal != COMMITTED
        ]
        if not matching:
            return None
        written_at = await find_written_at(self._rows, lookup.key)
        sent_at = min((time for time in (written_at, lookup.sent_by) if time), default=None)
        applicable = [revocation for revocation in matching if revocation.covers(sent_at, lookup.reach_s)]
        return max(
            applicable,
            key=lambda revocation: (revocation.terminate_signal is not None, revocation.revoked_at),
            default=None,
        )
