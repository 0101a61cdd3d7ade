"""Store several waiting events in one transaction: three round trips with the COMMIT for up to 64 events.

Otherwise, this works like `Store`. A single event is stored in the same way as there. If a group fails, because it has
a known event, an event that is not newer than its view, or values that the database refuses, each of its events is
stored by itself. After a restart or lost answers, many events are already known. While this is so, each group begins
with a SELECT for known events, which are then compared by their digests.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.mysql.errors import DuplicateKey, NotCommitted
from orbit.mysql.group_commit import GroupCommit
from receiver.inbox.outcome import Applied
from receiver.inbox.pacing import PacedCommit
from receiver.inbox.policy import NOBODYS_FAULT
from receiver.inbox.statements import SELECT_MANY
from receiver.inbox.store import Store, advance_many, compare

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.group_commit import GroupTally
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.protocol.events.event import Event
    from receiver.inbox.calls import Calls, OnResult
    from receiver.inbox.outcome import EventConflict
    from receiver.inbox.record import Record

LOOKS: Final = 100
"""This many groups begin with a SELECT for known events, after the start and after each known event."""

_FIRST: Final = Applied(applied=True, duplicate=False)


class GroupedStore(Store):
    """A store for many concurrent events, with a pool of lanes. Close it before the pool.

    Events of one task are stored one after the other, in the order in which they arrived. Cancelling `apply` does not
    affect other events of the group. If the transaction had already begun, the cancelled event is unconfirmed.

    With `on_result`, the rules of `pacing` apply: the wait for a transaction is not part of `budget_s`.
    """

    def __init__(
        self, lanes: LanePool, *, consumer_name: str, queue_id: str, on_result: OnResult | None = None
    ) -> None:
        super().__init__(lanes, consumer_name=consumer_name, queue_id=queue_id, on_result=on_result)
        self._paced: PacedCommit | None = None
        if on_result is not None:
            self._paced = PacedCommit(lanes, on_result, self._together, self._without_company)
            self._measured = self._paced.measured
        self._commits = self._paced or GroupCommit(lanes)
        self._looks = LOOKS

    @property
    def tally(self) -> GroupTally:
        """The counts of grouped events so far."""
        return self._commits.tally

    async def close(self, within_s: float) -> None:
        """Accept no more events, and cancel those that are not done after `within_s` seconds. Safe to repeat."""
        await self._commits.close(within_s)

    async def _apart(self, record: Record, event: Event, deadline: float) -> Applied:
        if self._paced is not None:
            return await self._paced.store(record, budget_s=self._left(deadline), alone=True)
        return await self._alone(record, event, deadline)

    async def _decide(self, record: Record, event: Event, deadline: float) -> Applied:
        if self._paced is not None:
            return await self._paced.store(record, budget_s=self._left(deadline), alone=False)
        return await self._commits.run(
            self._together,
            None,
            record,
            keys=(event.task_id,),
            size=record.size,
            budget_s=self._left(deadline),
            alone=partial(self._without_company, record),
        )

    async def _without_company(self, record: Record, left_s: float, failure: Exception | None) -> Applied:
        """Store one event by itself. `failure` is the error of its group."""
        if isinstance(failure, NotCommitted) and failure.kind in NOBODYS_FAULT:
            raise NotCommitted(failure.errno, failure.kind, failure.stage, failure.reason)
        if isinstance(failure, DuplicateKey):
            self._looks = LOOKS
        return await self._alone(record, record.event, asyncio.get_running_loop().time() + left_s)

    async def _together(
        self, transaction: Transaction, calls: Calls | None, records: Sequence[Record]
    ) -> list[Applied | EventConflict]:
        """Store events that are newer than their views, and answer known ones. Any other event fails the group."""
        recorded = await self._recorded_of(transaction, records) if self._looks > 0 else {}
        new = [record for record in records if record.event_id not in recorded]
        if new:
            by_task = await advance_many(transaction, new)
            if calls is not None:
                for record in by_task:
                    await calls.call(transaction, record.event)
        return [
            compare(record, *recorded[record.event_id]) if record.event_id in recorded else _FIRST for record in records
        ]

    async def _recorded_of(self, transaction: Transaction, records: Sequence[Record]) -> dict[str, tuple[str, int]]:
        """Find events that are already in the inbox. If one is not found, only the INSERT can tell for certain."""
        event_ids = [record.event_id for record in records]
        rows = await transaction.fetch(SELECT_MANY, {**self._scope, "event_ids": event_ids})
        self._looks = LOOKS if rows else self._looks - 1
        return {event_id: (sha256, applied) for event_id, sha256, applied in rows}
