"""The transactions of a run.

Each locks the run's position, calls the function for the next subjects, and moves the position. So the next one also
settles an unconfirmed COMMIT, and processes with the same run take turns.

All events of a subject are in one transaction, so nobody sees an old result. After the calls, the user's rows are
locked. A live receiver either writes them after our COMMIT, or has committed already. Then its event is in the inbox,
and the transaction is rolled back and repeated with that event.
"""

from __future__ import annotations

import asyncio
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

import msgspec

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from orbit.protocol.events.event import Event
from receiver.inbox import event_sql, state
from receiver.inbox.access import Rows
from receiver.inbox.body import Body, body_of
from receiver.inbox.calls import Calls
from receiver.repair import RepairRefused

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import Transaction
    from receiver.handler.call import Handler
    from receiver.repair.reprocess.index import Index

T = TypeVar("T")

BUDGET_S: Final = 60.0
_CALLS_S: Final = 0.5
"""After so long, a transaction takes no further subject, because live receivers may wait for its locks."""
_SUBJECTS: Final = 1000
_BATCH_SIZE: Final = 4 * 1024 * 1024
_PAGE: Final = 100
_TRIES: Final = 12
_READ_TRIES: Final = 30
_LATE_COMMIT: Final = timedelta(minutes=10)
"""A row is visible at most so long after its `accepted_at`. A receiver gives a transaction 5 s."""


class _Overtaken(Exception):
    """A receiver has stored another event of a subject. Raised in the transaction, so that the lane rolls it back."""


class _Stored(NamedTuple):
    """A row of the inbox."""

    event: Event
    applied: bool
    pruned: bool
    accepted_at: datetime


class Position(msgspec.Struct):
    """How far a run is, with the counts of all its processes. This is stored in `receiver_state`."""

    begun: datetime
    after: str = ""
    finished: bool = False
    processed: int = 0
    stale: int = 0
    pruned: int = 0

    @property
    def events(self) -> int:
        """The number of events before the position."""
        return self.processed + self.stale + self.pruned


class Run:
    """Call `begin`, `read_inbox`, and then `step` until the position is finished.

    They raise RepairRefused, HandlerFailed and DatabaseError, and are safe to cancel.
    """

    def __init__(self, lane: Lane, index: Index, scope: dict[str, str], name: str, handler: Handler) -> None:
        self._lane = lane
        self._index = index
        self._scope = scope
        self._name = f"reprocess:{name}"
        self._handler = handler
        self._subjects = 16
        self._since: datetime | None = None

    async def begin(self) -> Position:
        """Create the run unless it exists."""

        async def work(tx: Transaction) -> Position:
            ((now,),) = await tx.fetch(event_sql.NOW)
            self._since = now - _LATE_COMMIT
            value = msgspec.json.encode(Position(now)).decode()
            await state.setdefault(tx, self._scope, self._name, value)
            return await self._lock(tx)

        return await self._again(partial(self._lane.run, work, budget_s=BUDGET_S))

    async def read_inbox(self, begun: datetime, progress: Callable[[int], object]) -> None:
        """Fill the index."""
        async for rows in Rows(self._lane, self._scope, BUDGET_S, _READ_TRIES).pages(event_sql.PAGE, _PAGE):
            for one in (_stored(*row) for row in rows):
                self._index.add(one.event, due=one.accepted_at <= begun)
            progress(len(rows))

    async def step(self) -> Position:
        """Commit the next subjects."""

        async def attempt() -> Position:
            calls = Calls(self._handler, asyncio.get_running_loop().time() + BUDGET_S)
            return await calls.run(self._lane, partial(self._advance, calls))

        return await self._again(attempt)

    async def _advance(self, calls: Calls, tx: Transaction) -> Position:
        position = await self._lock(tx)
        if position.finished:
            return position
        batch = self._index.batch(position.after, self._subjects, _BATCH_SIZE)
        rows = await self._read(tx, [one for event_ids in batch.values() for one in event_ids])
        called: list[Event] = []
        taken = 0
        for subject, event_ids in batch.items():
            history = [rows[one] for one in event_ids if one in rows]
            # Rows are gone if `prune --tasks` runs meanwhile, and the newest may be among them.
            gone = len(event_ids) - len(history)
            events = [] if gone else [one for one in _to_call(history) if not self._index.continued_elsewhere(one)]
            for event in events:
                await calls.call(tx, [event])  # also a batch function, because the order matters
            called += events
            pruned = gone + sum(one.pruned for one in history)
            position.processed += len(events)
            position.pruned += pruned
            position.stale += len(event_ids) - len(events) - pruned
            position.after = subject
            taken += 1
            if calls.took_s > _CALLS_S:
                break
        if called:
            await self._check_not_overtaken(tx, called)
        position.finished = not batch
        await state.write(tx, self._scope, self._name, msgspec.json.encode(position).decode())
        self._subjects = min(2 * taken + 1, _SUBJECTS)
        return position

    async def _check_not_overtaken(self, tx: Transaction, called: list[Event]) -> None:
        tasks = [event.task_id for event in called]
        # As the statement cuts them out: escaped, and up to the first quote.
        keys = [msgspec.json.encode(event.key or event.task_id).decode().split('"')[1] for event in called]
        related = await tx.fetch(
            event_sql.RELATED, {**self._scope, "since": self._since, "keys": keys, "task_ids": tasks}
        )
        if new := self._index.unknown(event_id for (event_id,) in related):
            for one in (await self._read(tx, new)).values():
                self._index.add(one.event, due=False)
            raise _Overtaken

    async def _read(self, tx: Transaction, event_ids: list[str]) -> dict[str, _Stored]:
        rows = await tx.fetch(event_sql.READ, {**self._scope, "event_ids": event_ids}) if event_ids else []
        return {row[0]: _stored(*row) for row in rows}

    async def _lock(self, tx: Transaction) -> Position:
        text = await state.read(tx, self._scope, self._name, lock=True)
        try:
            return msgspec.json.decode(text or "", type=Position)
        except msgspec.MsgspecError:
            raise RepairRefused(f"the row {self._name} of receiver_state was removed or changed") from None

    async def _again(self, call: Callable[[], Awaitable[T]]) -> T:
        """Repeat after a conflict or a short outage, with fewer subjects, which conflict less."""
        failures = 0
        while True:
            try:
                return await call()
            except _Overtaken:
                pass
            except (NotCommitted, CommitUnconfirmed) as error:
                failures += 1
                if failures == _TRIES or (isinstance(error, NotCommitted) and not error.kind.passes):
                    raise
                await asyncio.sleep(min(0.05 * 2**failures, 5))
            self._subjects = max(self._subjects // 2, 1)


def _to_call(history: Iterable[_Stored]) -> list[Event]:
    """Return the events, oldest first, that a live handler gets too.

    A pruned result cannot be written again. So nothing before it is either, which would take its place.
    """
    # Within a task the version decides, even if Orbit's clock went back.
    latest: dict[str, datetime] = {}
    timed = []
    for one in sorted((one for one in history if one.applied), key=lambda one: one.event.task_version):
        event = one.event
        latest[event.task_id] = max(event.occurred_at, latest.get(event.task_id, event.occurred_at))
        timed.append((latest[event.task_id], one))
    events: list[Event] = []
    for _, one in sorted(timed, key=lambda pair: (pair[0], bool(pair[1].event.retry_of))):
        events = [] if one.pruned else [*events, one.event]
    return events


def _stored(event_id: str, text: str, sha256: str, applied: int, accepted_at: datetime) -> _Stored:
    body = body_of(text, sha256)
    try:
        event = Event.parse(text.encode())
    except ValueError:
        event = None
    if body is Body.CHANGED or event is None or event.event_id != event_id:
        raise RepairRefused(f"the stored event {event_id!r} was changed; run: receiver verify")
    return _Stored(event, bool(applied), body is Body.PRUNED, accepted_at)
