"""Pass the results that were stored while no handler was set to the handler, each exactly once.

They are in the inbox already, so it cannot recognise a repetition. Instead, each call commits together with the record
of what remains; see `receiver.core.records.unhandled`. A transaction locks that record first, and does nothing unless
its result is still in it. So it can be repeated after a kill or an unconfirmed COMMIT, and by two commands at once.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import asdict

from orbit.protocol.events.event import Event
from orbit.runtime.logs import get_logger
from receiver.core.inbox.calls.run import HandlerCalls
from receiver.core.inbox.outcome import HandlerFailed, Outcome
from receiver.core.inbox.store import Store
from receiver.core.records import event_sql, state, unhandled
from receiver.core.records.access import RowReader, retry_transient
from receiver.core.records.body import BodyState, classify_body
from receiver.core.restore.deliveries import fetch_events

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.core.restore.replay import ReplayCounts
    from receiver.core.settings import ConsumeSettings
    from receiver.core.setup.admission import Admission

BUDGET_S: Final = 60.0
MAX_FAILED: Final = 1000
"""The record has room for so many ids. A run ends when the handler has failed for that many results."""
_PAGE_SIZE: Final = 200
_TRIES: Final = 10

_log: Final = get_logger("receiver.restore.replay")  # users' filters know this name


class StoredResult(NamedTuple):
    """Where and when an event was stored."""

    name: str
    accepted_at: datetime
    event_id: str


class Sibling(NamedTuple):
    """An applied event of the same task, and whether the handler has yet to get it."""

    row: StoredResult
    event: Event
    is_unhandled: bool


def is_superseded(row: StoredResult, event: Event, siblings: Iterable[Sibling]) -> bool:
    """Whether a delivery would not reach the handler now either; see `Store`."""
    for sibling in siblings:
        version = sibling.event.task_version
        if version == event.task_version:  # it is also stored under another name of the receiver
            supersedes = sibling.row.accepted_at < row.accepted_at
        elif version < event.task_version:
            supersedes = sibling.event.state == "SUCCEEDED"
        else:
            supersedes = not sibling.is_unhandled and event.state != "SUCCEEDED"
        if supersedes:
            return True
    return False


class UnhandledReplay:
    """One run. The methods raise OrbitError and DatabaseError, and are safe to cancel and to repeat."""

    def __init__(
        self, client: OrbitClient, lane: Lane, settings: ConsumeSettings, admission: Admission, counts: ReplayCounts
    ) -> None:
        self._client, self._lane, self._settings, self._counts = client, lane, settings, counts
        self._store = Store(lane, **admission.for_store)
        self._names = [*admission.earlier_names, settings.consumer_name]

    async def count(self) -> int:
        async def read(tx: Transaction) -> int:
            found = 0
            for scope in map(self._scope_of, self._names):
                found += await unhandled.count(tx, scope, await unhandled.read_remaining(tx, scope), 2**31)
            return found

        return await self._lane.read(read, budget_s=BUDGET_S)

    async def is_reprocessed(self) -> bool:
        """Whether `receiver reprocess` has run since the first of the results was stored."""
        times, runs = [], []
        for scope in map(self._scope_of, self._names):
            remaining = await self._lane.read(partial(unhandled.read_remaining, scope=scope), budget_s=BUDGET_S)
            if remaining.periods or remaining.failed:
                times.append(remaining.since)
            runs += await state.read_with_prefix(self._lane, scope, "reprocess:", 1000)
        return any(run.updated_at > time.replace(tzinfo=None) for run in runs for time in times)

    async def run(self, progress: Callable[[int], None]) -> None:
        """Go through the results in the order of their storing, beginning with those that have failed before."""
        for name in self._names:
            scope = self._scope_of(name)
            await self._commit(partial(unhandled.note_binding, scope=scope, has_handler=True))  # for an earlier name
            remaining = await self._lane.read(partial(unhandled.read_closed, scope=scope), budget_s=BUDGET_S)
            for event_id in remaining.failed:
                await self._pass(StoredResult(name, datetime.min, event_id))  # noqa: DTZ901 - in no period
                progress(1)
            rows = RowReader(self._lane, scope, BUDGET_S, _TRIES)
            for period in remaining.periods:
                while page := await rows.fetch(unhandled.PAGE, **asdict(period), most=_PAGE_SIZE):
                    for accepted_at, event_id in page:
                        if self._counts.refused >= MAX_FAILED:
                            return
                        await self._pass(StoredResult(name, accepted_at, event_id))
                        progress(1)
                    period.at, period.after = page[-1]
                await self._commit(partial(self._drop_period, name, period.until))

    async def _pass(self, row: StoredResult) -> None:
        if (event := await self._read_event(row)) is None:
            await self._commit(partial(self._take, row))
            self._counts.pruned += 1
            return

        async def attempt() -> Outcome:
            assert self._store.on_result is not None
            budget_s = max(BUDGET_S, self._settings.call_timeout_s)
            calls = HandlerCalls(self._store.on_result, asyncio.get_running_loop().time() + budget_s)
            witness = unhandled.witness_of(self._scope_of(row.name))
            work = partial(self._call, row, event, calls)
            return await calls.transact(self._lane, work, self._settings.consumer_name, witness)

        try:
            outcome = await retry_transient(attempt, _TRIES, idempotent=True)
        except HandlerFailed as failure:
            _log.error("replayed event refused", event_id=row.event_id, task_id=event.task_id, reason=str(failure))
            await self._commit(partial(self._take, row, has_failed=True))
            self._counts.refused += 1
        else:
            self._counts.applied += outcome is Outcome.APPLIED
            self._counts.stale += outcome is Outcome.STALE
            self._counts.duplicate += outcome is Outcome.DUPLICATE

    async def _read_event(self, row: StoredResult) -> Event | None:
        """Return the whole event. Ask Orbit if pruning has reached it, and return None if that lacks it too."""
        rows = RowReader(self._lane, self._scope_of(row.name), BUDGET_S, _TRIES)
        for _, text, sha256, *_ in await rows.fetch(event_sql.READ, event_ids=[row.event_id]):
            if classify_body(text, sha256) not in {BodyState.PRUNED, BodyState.CHANGED}:
                return Event.parse(text.encode())
        events = [event async for event in fetch_events(self._client, self._settings.subscription_id, [row.event_id])]
        return events[0] if events else None

    async def _call(self, row: StoredResult, event: Event, calls: HandlerCalls, tx: Transaction) -> Outcome:
        if not await self._take(row, tx):
            return Outcome.DUPLICATE
        # These locks keep a receiver from storing a newer result of the task meanwhile.
        task = {"names": self._names, "queue_id": event.queue_id, "task_id": event.task_id}
        has_siblings = sum(applied for (applied,) in await tx.fetch(unhandled.LOCK_VIEWS, task)) > 1
        is_due = not (has_siblings and is_superseded(row, event, await self._read_siblings(tx, row, event)))
        passed = await self._store.handle_stored([event] if is_due else [], calls, tx)
        return Outcome.APPLIED if passed else Outcome.STALE

    async def _read_siblings(self, tx: Transaction, row: StoredResult, event: Event) -> list[Sibling]:
        task = {"names": self._names, "queue_id": event.queue_id, "task_id": event.task_id}
        remaining = {name: await unhandled.read_remaining(tx, self._scope_of(name)) for name in self._names}
        siblings = []
        for name, accepted_at, text in await tx.fetch(unhandled.OF_TASK, task):
            with suppress(ValueError):  # `receiver verify` reports a changed event
                other = Event.parse(text.encode())
                if (name, other.event_id) != (row.name, row.event_id):
                    is_unhandled = remaining[name].has(accepted_at, other.event_id)
                    siblings.append(Sibling(StoredResult(name, accepted_at, other.event_id), other, is_unhandled))
        return siblings

    async def _take(self, row: StoredResult, tx: Transaction, *, has_failed: bool = False) -> bool:
        """Remove a result from the record, or move it to the failed ones. Return whether it was there."""
        scope = self._scope_of(row.name)
        remaining = await unhandled.lock_closed(tx, scope)
        if not remaining.take(row.accepted_at, row.event_id, has_failed=has_failed):
            return False
        await unhandled.write_closed(tx, scope, remaining)
        return True

    async def _drop_period(self, name: str, until: datetime, tx: Transaction) -> None:
        remaining = await unhandled.lock_closed(tx, self._scope_of(name))
        remaining.periods = [period for period in remaining.periods if period.until != until]
        await unhandled.write_closed(tx, self._scope_of(name), remaining)

    async def _commit(self, work: Callable[[Transaction], Awaitable[object]]) -> None:
        await retry_transient(partial(self._lane.run, work, budget_s=BUDGET_S), _TRIES, idempotent=True)

    def _scope_of(self, name: str) -> dict[str, str]:
        return {**self._settings.scope, "consumer_name": name}
