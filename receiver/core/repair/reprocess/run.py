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
from itertools import dropwhile
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

import msgspec

from orbit.backoff import backoff
from orbit.error_numbers import DEADLOCK
from orbit.mysql.checks.server import read_version
from orbit.mysql.connection.session import is_oceanbase
from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from orbit.protocol.events.event import Event
from receiver.core.inbox.calls.rescheduled import Rescheduled
from receiver.core.inbox.calls.run import HandlerCalls, function_of
from receiver.core.inbox.retries import family_of
from receiver.core.inbox.sizing import HOLD_TARGET_S, DeadlockLimit
from receiver.core.inbox.store import LONGEST_CALL_S, STORE_TIMEOUT_S
from receiver.core.records import event_sql, rebuilds, state
from receiver.core.records.access import NOW, RowReader
from receiver.core.records.body import BodyState, classify_body
from receiver.core.repair import RepairRefused
from receiver.core.repair.reprocess.index import any_supersedes
from receiver.core.repair.reprocess.options import Options
from receiver.core.restore.fence import Fence
from receiver.core.setup.names import read_names

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping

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
_OCEANBASE_MARGIN: Final = timedelta(seconds=LONGEST_CALL_S + 30)
"""How much further that query goes back on OceanBase.

There, no query waits for an uncommitted INSERT, whose transaction may take as long as any call, and also wait for its
turn. And the clocks of two servers may differ by two seconds.
"""


class _Superseded(Exception):
    """A receiver has stored another event of a subject. This is raised inside the transaction to roll it back."""


class InboxRow(NamedTuple):
    """`pruned` is true if the row still exists, but pruning has removed the task's result from it."""

    event: Event
    applied: bool
    pruned: bool
    accepted_at: datetime


class Position(msgspec.Struct):
    """How far a run is, with the counts of all its processes. This is stored in `receiver_state`.

    `after` is the index's sort key for the last subject that is done. `by_time` is false for a run that release 0.2.0
    has begun, which sorted the subjects by name. A run from before 0.14.0 has no `options`, and counts as idempotent.

    A rebuild sets `emptied` when it deletes the tables' rows, and `inbox_rows` to the number of events at that time.
    """

    begun: datetime
    after: str = ""
    finished: bool = False
    processed: int = 0
    stale: int = 0
    pruned: int = 0
    by_time: bool = False
    options: Options | None = None
    emptied: bool = False
    inbox_rows: int = 0

    @property
    def events(self) -> int:
        """The number of events before the position."""
        return self.processed + self.stale + self.pruned


class _Subject(NamedTuple):
    """The events of one subject that the function gets, and how many of its due events are left out."""

    events: list[Event]
    stale: int
    pruned: int

    def count_into(self, position: Position) -> None:
        position.processed += len(self.events)
        position.stale += self.stale
        position.pruned += self.pruned


def note_of(run: str) -> str:
    """Return the name of a run's position in `receiver_state`."""
    return f"reprocess:{run}"


class ReprocessRun:
    """One named run of a function over the stored events.

    Call `begin`, `read_inbox`, and then `step` until the position is finished. These methods raise RepairRefused,
    HandlerFailed and DatabaseError, and are safe to cancel.

    `rows_read` and `types_read` say what `read_inbox` has found.
    """

    def __init__(
        self,
        lane: Lane,
        index: SubjectIndex,
        scope: dict[str, str],
        name: str,
        handler: Handler,
        *,
        options: Options | None = None,
        batch_size: int | None = None,
        budget_s: float = BUDGET_S,
    ) -> None:
        self._budget_s = budget_s
        self._lane = lane
        self._index = index
        self._scope = scope
        self.name = name
        self._note = note_of(name)
        self._options = options or Options()
        self.rows_read = 0
        self.types_read: set[str | None] = set()
        self._handler = handler
        self._fence = Fence(scope)
        self._subjects_per_batch = 16
        self._limit = DeadlockLimit(min(batch_size or _MAX_SUBJECTS, _MAX_SUBJECTS))
        self._position_scope = scope
        """The scope of the run's position. A run keeps the receiver's name under which it was begun."""
        self._scopes = [scope]
        # `_started_at` is when this process joined the run.
        self._begun = self._started_at = self._since = datetime.max  # noqa: DTZ901 - set by `begin`, in UTC as all times of the inbox
        self._extra_margin = timedelta()

    @property
    def _names(self) -> list[str]:
        return [scope["consumer_name"] for scope in self._scopes]

    async def begin(self, *, dry_run: bool = False) -> Position:
        """Create the run unless it exists under the receiver's name or an earlier one. Return its position."""
        self._fence = await self._with_retries(partial(Fence.joined, self._lane, self._scope))
        earlier = (await self._with_retries(partial(read_names, self._lane, self._scope, subscription=None))).others
        self._scopes = [*({**self._scope, "consumer_name": name} for name in earlier), self._scope]

        async def work(tx: Transaction) -> Position:
            scopes_with_run = [scope for scope in self._scopes if await state.read(tx, scope, self._note)]
            self._position_scope = scopes_with_run[-1] if scopes_with_run else self._scope
            if is_oceanbase(await read_version(tx)):
                self._extra_margin = _OCEANBASE_MARGIN
            ((now,),) = await tx.fetch(NOW)
            self._started_at, self._since = now, now - _MAX_INSERT_TIME
            if not dry_run:
                await state.setdefault(tx, self._position_scope, self._note, "")  # locks the row, also a new one
            stored = await self._read_position(tx, lock=False)
            position = stored or Position(now, by_time=True, options=self._options)
            self._require_options_of(position)
            if not position.finished:
                await self._admit(tx, position, is_new=stored is None, dry_run=dry_run)
            if stored is None and not dry_run:
                await self._write_position(tx, position)
            return position

        transact = self._lane.read if dry_run else self._lane.run
        position: Position = await self._with_retries(lambda: transact(work, budget_s=BUDGET_S))
        # An age, such as 12h, stays the time that it was when the run began.
        self._begun, self._options = position.begun, position.options or self._options
        return position

    def _require_options_of(self, position: Position) -> None:
        command = (position.options or Options(self._options.function)).command(self.name)
        if command != self._options.command(self.name):
            raise RepairRefused(
                f"the run {self.name} was begun with other options; give --run another name, or go on with: {command}"
            )

    async def _admit(self, tx: Transaction, position: Position, *, is_new: bool, dry_run: bool) -> None:
        """Refuse unless the run may begin or go on."""
        await self._require_no_rebuild(tx)

    async def _require_no_rebuild(self, tx: Transaction) -> None:
        if hold := await self._read_hold(tx):
            raise RepairRefused(hold.reason)

    async def _read_hold(self, tx: Transaction) -> rebuilds.Hold | None:
        return await rebuilds.read_hold(tx, self._scope["queue_id"], self._names)

    async def read_inbox(self, position: Position, progress: Callable[[int], object]) -> None:
        """Fill the index, with the events of the receiver's earlier names first."""
        if not position.by_time:  # a run of release 0.2.0 only covers the name under which it was begun
            self._scopes = [self._position_scope]
        for scope in self._scopes:
            async for rows in RowReader(self._lane, scope, BUDGET_S, _READ_TRIES).pages(event_sql.PAGE, _PAGE_SIZE):
                for stored in (_parse_row(*row) for row in rows):
                    self._index.add(stored.event, due=stored.accepted_at if self._is_due(stored, position) else None)
                    if stored.event.handler in self._options.types:
                        self.types_read.add(stored.event.handler)
                self.rows_read += len(rows)
                progress(len(rows))
        self._index.arrange(by_time=position.by_time)

    def _is_due(self, row: InboxRow, position: Position) -> bool:
        return row.accepted_at <= position.begun and self._options.chooses(row.event, row.accepted_at)

    async def count_rest(self, position: Position) -> Position:
        """Return the counts of what is left to do, without calling the function."""
        rest = Position(position.begun, position.after)
        while batch := self._index.batch(rest.after, _MAX_SUBJECTS, _BATCH_CHARACTERS):
            read = partial(self._read_rows, event_ids=_event_ids_of(batch))
            rows = await self._with_retries(partial(self._lane.read, read, budget_s=BUDGET_S))
            for turn, is_due_by_id in batch.items():
                self._plan(is_due_by_id, rows).count_into(rest)
                rest.after = turn
        return rest

    async def step(self) -> Position:
        """Call the function for the next subjects in one transaction, and return the new position."""

        async def attempt() -> Position:
            calls = self._new_calls()
            work, witness = partial(self._step, calls), state.witness_of(self._position_scope, self._note)
            try:
                position = await calls.transact(self._lane, work, self._scope["consumer_name"], witness)
            except NotCommitted as error:
                if error.errno == DEADLOCK:
                    self._limit.note_deadlock(len(calls.durations))
                raise
            self._limit.note_commit()
            return position

        return await self._with_retries(attempt)

    def _new_calls(self) -> HandlerCalls:
        return HandlerCalls(self._handler, asyncio.get_running_loop().time() + self._budget_s)

    async def _step(self, calls: HandlerCalls, tx: Transaction) -> Position:
        self._fence.require(tx)
        position = await self._read_position(tx, lock=True)
        if position is None or position.begun != self._begun:
            raise RepairRefused(f"the run {self.name} was ended by another process, or its row was removed")
        if not position.finished:
            await self._advance(calls, tx, position)
            await self._write_position(tx, position)
        return position

    async def _advance(self, calls: HandlerCalls, tx: Transaction, position: Position) -> None:
        await self._call_for_next_subjects(calls, tx, position)
        await self._require_no_rebuild(tx)

    async def _call_for_next_subjects(self, calls: HandlerCalls, tx: Transaction, position: Position) -> None:
        # First index what receivers have stored meanwhile, with a locking query that waits for their open transactions.
        # That cannot deadlock, because this transaction has locked none of the user's rows yet. All older rows are then
        # known, so `_since` can move forward.
        ((now,),) = await tx.fetch(NOW)
        await self._index_new_events(tx, event_sql.IDS_SINCE_LOCKING)
        self._since = max(self._started_at, now - _MAX_INSERT_TIME)
        batch = self._index.batch(position.after, min(self._subjects_per_batch, self._limit.events), _BATCH_CHARACTERS)
        rows = await self._read_rows(tx, _event_ids_of(batch))
        called: list[Event] = []
        subjects_done = 0
        for turn, is_due_by_id in batch.items():
            subject = self._plan(is_due_by_id, rows)
            events = subject.events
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
            subject.count_into(position)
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
        self._subjects_per_batch = 2 * subjects_done + 1

    def _plan(self, is_due_by_id: Mapping[str, bool], rows: Mapping[str, InboxRow]) -> _Subject:
        history = [rows[event_id] for event_id in is_due_by_id if event_id in rows]
        # Rows are gone if `prune --tasks` runs meanwhile. The newest may be among them, so skip the whole subject.
        deleted = len(is_due_by_id) - len(history)
        self._note_changes(has_lost_events=bool(deleted) or any(row.pruned and row.applied for row in history))
        candidates = [
            event
            for event in ([] if deleted else _events_to_process(history))
            if self._options.has_type_of(event) and not self._index.has_newer_result_elsewhere(event)
        ]
        # What follows a due event is passed even if it is not due itself, or the older result would overwrite it.
        events = list(dropwhile(lambda event: not is_due_by_id[event.event_id], candidates))
        left_out = {event_id for event_id, is_due in is_due_by_id.items() if is_due}
        left_out.difference_update(event.event_id for event in events)
        pruned = sum(event_id not in rows or rows[event_id].pruned for event_id in left_out)
        return _Subject(events, stale=len(left_out) - pruned, pruned=pruned)

    def _note_changes(self, *, has_new_events: bool = False, has_lost_events: bool = False) -> None:
        """React to a change of the inbox. An idempotent run allows both kinds."""

    def _shares(self, event: Event) -> bool:
        return function_of(self._handler, event) is None or self._handler.profile_of(event).can_batch

    async def _index_new_events(self, tx: Transaction, recent: Statement) -> list[Event]:
        rows = await tx.fetch(recent, {**self._scope, "since": self._since - self._extra_margin})
        event_ids, events = self._index.unknown(event_id for (event_id,) in rows), []
        for start in range(0, len(event_ids), _PAGE_SIZE):
            for row in (await self._read_rows(tx, event_ids[start : start + _PAGE_SIZE])).values():
                self._index.add(row.event, due=None)
                events.append(replace(row.event, text="", result=None))  # so that large results do not add up
        self._note_changes(has_new_events=bool(events))
        return events

    async def _read_rows(self, tx: Transaction, event_ids: list[str]) -> dict[str, InboxRow]:
        """Return the rows of events. If an event is stored under several receiver names, prefer an applied row."""
        rows: dict[str, InboxRow] = {}
        for scope in self._scopes:
            if rest := [event_id for event_id in event_ids if event_id not in rows or not rows[event_id].applied]:
                rows |= {
                    row[0]: _parse_row(*row) for row in await tx.fetch(event_sql.READ, {**scope, "event_ids": rest})
                }
        return rows

    async def _read_position(self, tx: Transaction, *, lock: bool) -> Position | None:
        text = await state.read(tx, self._position_scope, self._note, lock=lock)
        try:
            return msgspec.json.decode(text, type=Position) if text else None
        except msgspec.MsgspecError:
            raise RepairRefused(f"the row {self._note} of receiver_state was changed") from None

    async def _write_position(self, tx: Transaction, position: Position) -> None:
        await state.write(tx, self._position_scope, self._note, msgspec.json.encode(position).decode())

    async def _with_retries(self, call: Callable[[], Awaitable[T]]) -> T:
        """Repeat `call` after a conflict or a short outage. Halve the number of subjects, to make conflicts rarer."""
        failures = 0
        while True:
            try:
                return await call()
            except (_Superseded, Rescheduled):
                pass
            except (NotCommitted, CommitUnconfirmed) as error:
                failures += 1
                if failures == _TRIES or (isinstance(error, NotCommitted) and not error.kind.is_transient):
                    raise
                await asyncio.sleep(backoff(failures, first_s=0.05, ceiling_s=5))
            self._subjects_per_batch = max(self._subjects_per_batch // 2, 1)


def _event_ids_of(batch: Mapping[str, Iterable[str]]) -> list[str]:
    return [event_id for event_ids in batch.values() for event_id in event_ids]


def _events_to_process(history: Iterable[InboxRow]) -> list[Event]:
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


def _parse_row(event_id: str, text: str, sha256: str, applied: int, accepted_at: datetime) -> InboxRow:
    body = classify_body(text, sha256)
    try:
        event = Event.parse(text.encode())
    except ValueError:
        event = None
    if body is BodyState.CHANGED or event is None or event.event_id != event_id:
        raise RepairRefused(f"the stored event {event_id!r} was changed; run: receiver verify")
    return InboxRow(event, bool(applied), body is BodyState.PRUNED, accepted_at)
