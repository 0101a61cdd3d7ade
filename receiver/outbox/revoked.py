"""Look up the revocations of tasks, with the receiver's connections. See `receiver.records.revocations`."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.mysql.errors import NotCommitted, log_fields
from orbit.runtime.grouped_calls import GroupedCalls
from orbit.runtime.logs import get_logger
from receiver.records.access import RowReader
from receiver.records.revocations.rows import Revocation, Target
from receiver.records.revocations.statements import find_revocations_and_awaited, find_written_at

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool

CALL_S: Final = 5.0
AGAIN_S: Final = 0.5
_TASKS_AT_ONCE: Final = 64
_AWAITED_MOST: Final = 1000

_log: Final = get_logger(__name__)


class RevocationLookup(NamedTuple):
    """A task's key in the outbox, all that can revoke it, and the `reach_s` of `Revocation.covers`.

    `sent_by` is a time by which the task was sent, even if its row is gone or was written again. With the `result_id`
    of our result backend, the lookup also learns whether a reader waits for the task's value.
    """

    key: str
    targets: tuple[Target, ...]
    reach_s: float
    sent_by: datetime | None = None
    result_id: str | None = None


class RevocationReader:
    """Create it in the event loop of the lanes. `find` is for the worker's loop, which can be another one."""

    def __init__(self, lanes: Lane | LanePool, queue_id: str) -> None:
        self._rows = RowReader(lanes, {"queue_id": queue_id}, CALL_S)
        self._loop = asyncio.get_running_loop()
        self._calls = GroupedCalls(self._in_own_loop, calls=_TASKS_AT_ONCE)
        self._in_use = True
        """Whether the table had any row at the last look."""
        self._waiting: set[RevocationLookup] = set()
        """The lookups that have failed and are tried again."""
        self.awaited: deque[str] = deque(maxlen=_AWAITED_MOST)
        """The last result ids for which lookups have found a waiting reader. Any thread can use `in`."""

    @property
    def problem(self) -> str | None:
        """Why tasks wait now, for the worker's readiness."""
        return "revocations cannot be read" if self._waiting else None

    async def start(self) -> None:
        """Learn whether the application revokes tasks at all. Safe to cancel."""
        try:
            await self._read([RevocationLookup("", (Target("key", ""),), 0)])
        except NotCommitted:
            self._in_use = True

    async def find(self, lookup: RevocationLookup) -> Revocation | None:
        """Return the newest termination of a task, or else its newest revocation. Safe to cancel.

        While the database does not answer, this waits. But the tasks of an application that revokes nothing do not
        depend on its database, so they go on.
        """
        try:
            while True:
                try:
                    return await self._calls.call_soon(lookup)  # tasks that start together need one query
                except NotCommitted as error:
                    if not self._in_use:
                        return None
                    if not self._waiting:
                        _log.warning("revocations cannot be read", effect="new tasks wait", **log_fields(error))
                    self._waiting.add(lookup)
                await asyncio.sleep(AGAIN_S)
        finally:
            self._waiting.discard(lookup)

    async def _in_own_loop(self, lookups: Sequence[RevocationLookup]) -> list[Revocation | None]:
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._read(lookups), self._loop))

    async def _read(self, lookups: Sequence[RevocationLookup]) -> list[Revocation | None]:
        targets = {target for lookup in lookups for target in lookup.targets}
        result_ids = [lookup.result_id for lookup in lookups if lookup.result_id]
        stored, awaited = await find_revocations_and_awaited(self._rows, targets, result_ids)
        self.awaited.extend(awaited)
        self._in_use = stored is not None
        return [await self._strongest(lookup, stored or []) for lookup in lookups]

    async def _strongest(self, lookup: RevocationLookup, stored: list[tuple[Target, Revocation]]) -> Revocation | None:
        own = [revocation for target, revocation in stored if target in lookup.targets]
        if not own:
            return None
        sent_at = min(filter(None, (await find_written_at(self._rows, lookup.key), lookup.sent_by)), default=None)
        meant = [one for one in own if one.covers(sent_at, lookup.reach_s)]
        return max(meant, key=lambda one: (one.terminate_signal is not None, one.revoked_at), default=None)
