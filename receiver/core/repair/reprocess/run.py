"""The transactions of `receiver reprocess`, which calls a user's function for the events that are already stored.

Each transaction locks the run's stored position, calls the function for the next subjects, and moves the position. So
after an unconfirmed COMMIT, the next transaction simply continues at the right place, and several processes can share a
run.

All events of a subject are processed in one transaction, so no reader sees the effect of an outdated result. A live
receiver can store a newer event of the same subject at any time. But after the calls, this transaction holds the locks
on the user's rows. So the receiver either writes them after our COMMIT, or has committed already. In the second case,
its event is in the inbox, and our transaction is rolled back and repeated with that event.

A receiver that was renamed has events under its earlier names too.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

import msgspec

from orbit.backoff import backoff
from orbit.error_numbers import DEADLOCK
from orbit.mysql.checks.server import read_version
from orbit.mysql.connection.session import is_oceanbase
from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from orbit.protocol.events.event import Event
from receiver.core.inbox.blameless import Blameless
from receiver.core.inbox.call_clock import LONGEST_WAIT_S
from receiver.core.inbox.calls import HandlerCalls, function_of
from receiver.core.inbox.habit import Habit
from receiver.core.inbox.retries import family_of
from receiver.core.inbox.sizing import HOLD_TARGET_S, DeadlockLimit
from receiver.core.inbox.store import STORE_TIMEOUT_S
from receiver.core.records import event_sql, state
from receiver.core.records.access import NOW, RowReader
from receiver.core.records.body import BodyState, classify_body
from receiver.core.repair import RepairRefused
from receiver.core.repair.reprocess.index import any_supersedes
from receiver.core.restore.fence import Fence
from receiver.core.setup.names import read_names

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from orbit.mysql.lane import Lane
    from orbit.mysql.statement import Statement
    from orbit.mysql.transaction import Transaction
    from receiver.core.handler.call import Handler
    from receiver.core.repair.reprocess.index import SubjectIndex

T = TypeVar("T")

BUDGET_S: Final = 60.0
_MAX_SUBJECTS: Final = 1000
_BATCH_CHARACTERS: Final = 4 * 1024 * 1024
_PAGE_SIZE: Final = 100
_TRIES: Final = 12
_READ_TRIES: Final = 30
_MAX_INSERT_TIME: Final = timedelta(seconds=STORE_TIMEOUT_S)
"""The INSERT of a row ends at most this long after its `accepted_at`, so a query for new rows goes back this far."""
_OCEANBASE_MARGIN: Final = timedelta(seconds=STORE_TIMEOUT_S + LONGEST_WAIT_S + 2)
"""How much further that query goes back on OceanBase.

There, no query waits for an uncommitted INSERT, whose transaction may also wait for its turn. And the clocks of two
servers may differ by two seconds.
"""


class _Superseded(Exception):
    """A receiver has stored another event of a subject. This is raised inside the transaction to roll it back."""


class _InboxRow(NamedTuple):
    """`pruned` is true if the row still exists, but pruning has removed the task's result from it."""

    event: Event
    applied: bool
    pruned: bool
    accepted_at: datetime


class Position(msgspec.Struct):
    """How far a run is, with the counts of all its processes. This is stored in `receiver_state`.

    `after` is the index's sort key for the last subject that is done. `twice` counts the processed events that were
    stored during the run, so that the receiver's handler has had them too. `by_time` is false for a run that release
    0.2.0 has begun, which sorted the subjects by name.
    """

    begun: datetime
    after: str = ""
    finished: bool = False
    processed: int = 0
    stale: int = 0
    pruned: int = 0
    twice: int = 0
    by_time: bool = False

    @property
    def events(self) -> int:
        """The number of events before the position."""
        return self.processed + self.stale + self.pruned


class ReprocessRun:
    """One named run of a function over the stored events.

    Call `begin`, `read_inbox`, and then `step` until the position is finished. These methods raise RepairRefused,
    HandlerFailed and DatabaseError, and are safe to cancel.
    """

    def __init__(
        self,
        lane: Lane,
        index: SubjectIndex,
        scope: dict[str, str],
        name: str,
        handler: Handler,
        *,
        batch_size: int | None = None,
    ) -> None:
        self._lane = lane
        self._index = index
        self._scope = scope
        self._name = f"reprocess:{name}"
        self._handler = handler
        self._fence = Fence(scope)
        self._subjects_per_batch = 16
        self._limit = DeadlockLimit(min(batch_size or _MAX_SUBJECTS, _MAX_SUBJECTS))
        self._position_scope = scope
        """The scope of the run's position. A run keeps the receiver's name under which it was begun."""
        self._scopes = [scope]
        # `_started_at` is when this process joined the run.
        self._started_at = self._since = datetime.max  # noqa: DTZ901 - set by `begin`, in UTC as all times of the inbox
        self._extra_margin = timedelta()

    async def begin(self) -> Position:
        """Create the run unless it exists under the receiver's name or an earlier one. Return its position."""
        self._fence = await self._with_retries(partial(Fence.joined, self._lane, self._scope))
        earlier = (await self._with_retries(partial(read_names, self._lane, self._scope, subscription=None))).others
        self._scopes = [*({**self._scope, "consumer_name": name} for name in earlier), self._scope]

        async def work(tx: Transaction) -> Position:
            scopes_with_run = [scope for scope in self._scopes if await state.read(tx, scope, self._name) is not None]
            self._position_scope = scopes_with_run[-1] if scopes_with_run else self._scope
            if is_oceanbase(await read_version(tx)):
                self._extra_margin = _OCEANBASE_MARGIN
            ((now,),) = await tx.fetch(NOW)
            self._started_at, self._since = now, now - _MAX_INSERT_TIME
            value = msgspec.json.encode(Position(now, by_time=True)).decode()
            await state.setdefault(tx, self._position_scope, self._name, value)
            return await self._lock_position(tx)

        return await self._with_retries(partial(self._lane.run, work, budget_s=BUDGET_S))

    async def read_inbox(self, position: Position, progress: Callable[[int], object]) -> None:
        """Fill the index, with the events of the receiver's earlier names first."""
        if not position.by_time:  # a run of release 0.2.0 only covers the name under which it was begun
            self._scopes = [self._position_scope]
        for scope in self._scopes:
            async for rows in RowReader(self._lane, scope, BUDGET_S, _READ_TRIES).pages(event_sql.PAGE, _PAGE_SIZE):
                for stored in (_parse_row(*row) for row in rows):
                    self._index.add(
                        stored.event, due=stored.accepted_at if stored.accepted_at <= position.begun else None
                    )
                progress(len(rows))
        self._index.arrange(by_time=position.by_time)

    async def step(self) -> Position:
        """Call the function for the next subjects in one transaction, and return the new position."""

        async def attempt() -> Position:
            calls = HandlerCalls(self._handler, asyncio.get_running_loop().time() + BUDGET_S)
            work, witness = partial(self._advance, calls), state.witness_of(self._position_scope, self._name)
            try:
                position = await calls.transact(self._lane, work, self._scope["consumer_name"], witness)
            except NotCommitted as error:
                if error.errno == DEADLOCK:
                    self._limit.note_deadlock(len(calls.durations))
                raise
            self._limit.note_commit()
            return position

        return await self._with_retries(attempt)

    async def _advance(self, calls: HandlerCalls, tx: Transaction) -> Position:
        self._fence.require(tx)
        position = await self._lock_position(tx)
        if position.finished:
            return position
        # First index what receivers have stored meanwhile, with a locking query that waits for their open transactions.
        # That cannot deadlock, because this transaction has locked none of the user's rows yet. All older rows are then
        # known, so `_since` can move forward.
        ((now,),) = await tx.fetch(NOW)
        await self._index_new_events(tx, event_sql.IDS_SINCE_LOCKING)
        self._since = max(self._started_at, now - _MAX_INSERT_TIME)
        batch = self._index.batch(position.after, min(self._subjects_per_batch, self._limit.events), _BATCH_CHARACTERS)
        rows = await self._read_rows(tx, [event_id for event_ids in batch.values() for event_id in event_ids])
        called: list[Event] = []
        subjects_done = 0
        for turn, is_due_by_id in batch.items():
            history = [rows[event_id] for event_id in is_due_by_id if event_id in rows]
            # Rows are gone if `prune --tasks` runs meanwhile. The newest may be among them, so skip the whole subject.
            deleted = len(is_due_by_id) - len(history)
            candidates = [] if deleted else _events_to_process(history)
            events = [event for event in candidates if not self._index.has_newer_result_elsewhere(event)]
            shares = all(map(self._shares, events))
            if called and (not shares or len(called) + len(events) > self._limit.events):
                break
            if events and shares:
                calls.declare_batch()
            elif len(events) > 1:
                calls.declare_sequence()
            for event in events:
                await calls.handle(tx, [event])  # one by one even for a batch function, because the order matters
            called += events
            pruned = deleted + sum(row.pruned for row in history)
            position.processed += len(events)
            position.twice += sum(not is_due_by_id[event.event_id] for event in events)
            position.pruned += pruned
            position.stale += len(is_due_by_id) - len(events) - pruned
            position.after = turn
            subjects_done += 1
            if not shares or calls.took_s > HOLD_TARGET_S:
                break
        # Has a receiver committed a newer event of these subjects meanwhile? This query must not wait for receivers,
        # because they may be waiting for the user's rows that the calls have locked.
        if called and any_supersedes(await self._index_new_events(tx, event_sql.IDS_SINCE), called):
            raise _Superseded
        if not batch:
            position.finished, position.after = True, ""  # it has a task's key, which must not outlast an erasure
        await state.write(tx, self._position_scope, self._name, msgspec.json.encode(position).decode())
        self._subjects_per_batch = 2 * subjects_done + 1
        return position

    def _shares(self, event: Event) -> bool:
        return function_of(self._handler, event) is None or self._handler.habit_of(event) is Habit.SHARES

    async def _index_new_events(self, tx: Transaction, recent: Statement) -> list[Event]:
        rows = await tx.fetch(recent, {**self._scope, "since": self._since - self._extra_margin})
        event_ids, events = self._index.unknown(event_id for (event_id,) in rows), []
        for start in range(0, len(event_ids), _PAGE_SIZE):
            for row in (await self._read_rows(tx, event_ids[start : start + _PAGE_SIZE])).values():
                self._index.add(row.event, due=None)
                events.append(replace(row.event, text="", result=None))  # so that large results do not add up
        return events

    async def _read_rows(self, tx: Transaction, event_ids: list[str]) -> dict[str, _InboxRow]:
        """Return the rows of events. If an event is stored under several receiver names, prefer an applied row."""
        rows: dict[str, _InboxRow] = {}
        for scope in self._scopes:
            if rest := [event_id for event_id in event_ids if event_id not in rows or not rows[event_id].applied]:
                rows |= {
                    row[0]: _parse_row(*row) for row in await tx.fetch(event_sql.READ, {**scope, "event_ids": rest})
                }
        return rows

    async def _lock_position(self, tx: Transaction) -> Position:
        text = await state.read(tx, self._position_scope, self._name, lock=True)
        try:
            return msgspec.json.decode(text or "", type=Position)
        except msgspec.MsgspecError:
            raise RepairRefused(f"the row {self._name} of receiver_state was removed or changed") from None

    async def _with_retries(self, call: Callable[[], Awaitable[T]]) -> T:
        """Repeat `call` after a conflict or a short outage. Halve the number of subjects, to make conflicts rarer."""
        failures = 0
        while True:
            try:
                return await call()
            except (_Superseded, Blameless):
                pass
            except (NotCommitted, CommitUnconfirmed) as error:
                failures += 1
                if failures == _TRIES or (isinstance(error, NotCommitted) and not error.kind.is_transient):
                    raise
                await asyncio.sleep(backoff(failures, first_s=0.05, ceiling_s=5))
            self._subjects_per_batch = max(self._subjects_per_batch // 2, 1)


def _events_to_process(history: Iterable[_InboxRow]) -> list[Event]:
    """Return the events of one subject that the function gets: the applied ones, oldest first.

    A pruned event has no result to pass. The events before it are left out too, because their older results would
    overwrite what the handler wrote for the pruned event. As in a delivery, no failure follows a success of the same
    task or of its manual retries.
    """
    rows = sorted((row for row in history if row.applied), key=lambda row: row.event.task_version)
    # Within a task the version decides, even if Orbit's clock went back. So an event's time is never taken to be
    # earlier than that of a lower version. At equal times, a retry comes after an original.
    latest: dict[str, datetime] = {}
    sort_keys: dict[str, tuple[datetime, bool]] = {}
    for row in rows:
        event = row.event
        latest[event.task_id] = max(event.occurred_at, latest.get(event.task_id, event.occurred_at))
        sort_keys[event.event_id] = latest[event.task_id], bool(event.retry_of)
    events: list[Event] = []
    succeeded: set[str] = set()
    for row in sorted(rows, key=lambda row: sort_keys[row.event.event_id]):
        family = family_of(row.event)
        if row.event.state == "SUCCEEDED":
            succeeded.add(family)
        elif family in succeeded:
            continue
        if row.pruned:
            events.clear()
        else:
            events.append(row.event)
    return events


def _parse_row(event_id: str, text: str, sha256: str, applied: int, accepted_at: datetime) -> _InboxRow:
    body = classify_body(text, sha256)
    try:
        event = Event.parse(text.encode())
    except ValueError:
        event = None
    if body is BodyState.CHANGED or event is None or event.event_id != event_id:
        raise RepairRefused(f"the stored event {event_id!r} was changed; run: receiver verify")
    return _InboxRow(event, bool(applied), body is BodyState.PRUNED, accepted_at)
