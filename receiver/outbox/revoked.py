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

CALL_TIMEOUT_S: Final = 5.0
RETRY_PAUSE_S: Final = 0.5
_MAX_LOOKUPS_PER_QUERY: Final = 64
_MAX_AWAITED_IDS: Final = 1000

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
        self._rows = RowReader(lanes, {"queue_id": queue_id}, CALL_TIMEOUT_S)
        self._loop = asyncio.get_running_loop()
        self._calls = GroupedCalls(self._read_in_own_loop, calls=_MAX_LOOKUPS_PER_QUERY)
        self._has_revocations = True
        """Whether the table had any row at the last look."""
        self._retrying: set[RevocationLookup] = set()
        """The lookups that have failed and are tried again."""
        self.awaited: deque[str] = deque(maxlen=_MAX_AWAITED_IDS)
        """The last result ids for which lookups have found a waiting reader. Any thread can use `in`."""

    @property
    def problem(self) -> str | None:
        """Why tasks wait now, for the worker's readiness."""
        return "revocations cannot be read" if self._retrying else None

    async def start(self) -> None:
        """Learn whether the application revokes tasks at all. Safe to cancel."""
        try:
            await self._read([RevocationLookup("", (Target("key", ""),), 0)])
        except NotCommitted:
            self._has_revocations = True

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
                    if not self._has_revocations:
                        return None
                    if not self._retrying:
                        _log.warning("revocations cannot be read", effect="new tasks wait", **log_fields(error))
                    self._retrying.add(lookup)
                await asyncio.sleep(RETRY_PAUSE_S)
        finally:
            self._retrying.discard(lookup)

    async def _read_in_own_loop(self, lookups: Sequence[RevocationLookup]) -> list[Revocation | None]:
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._read(lookups), self._loop))

    async def _read(self, lookups: Sequence[RevocationLookup]) -> list[Revocation | None]:
        targets = {target for lookup in lookups for target in lookup.targets}
        result_ids = [lookup.result_id for lookup in lookups if lookup.result_id]
        stored, awaited = await find_revocations_and_awaited(self._rows, targets, result_ids)
        self.awaited.extend(awaited)
        self._has_revocations = stored is not None
        return [await self._choose_revocation(lookup, stored or []) for lookup in lookups]

    async def _choose_revocation(
        self, lookup: RevocationLookup, stored: list[tuple[Target, Revocation]]
    ) -> Revocation | None:
        matching = [revocation for target, revocation in stored if target in lookup.targets]
        if not matching:
            return None
        sent_at = min(filter(None, (await find_written_at(self._rows, lookup.key), lookup.sent_by)), default=None)
        applicable = [revocation for revocation in matching if revocation.covers(sent_at, lookup.reach_s)]
        return max(
            applicable,
            key=lambda revocation: (revocation.terminate_signal is not None, revocation.revoked_at),
            default=None,
        )
