"""The receiver's only transaction. It stores the event and updates the view, or finds that the event is already stored.

After an unconfirmed COMMIT, call `apply` again with the same event. A SELECT is not enough, because the old session may
still commit. The INSERT waits for the row lock of that session. Then it either finds the row, which was committed, or
inserts it now.
"""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from orbit.mysql.checks.tables import judge_shape, read_tables
from orbit.mysql.errors import CommitUnconfirmed, DuplicateKey, Kind, NotCommitted, Stage, StatementFailed
from orbit.protocol.events.event import Event
from orbit.protocol.json.values import new_id
from orbit.runtime.logs import get_logger
from receiver.inbox.calls import Calls
from receiver.inbox.outcome import Applied, EventConflict, Outcome, VersionConflict
from receiver.inbox.policy import CALL_S
from receiver.inbox.record import Record, record_of
from receiver.inbox.schema import SHAPES
from receiver.inbox.statements import (
    ADVANCE_MANY,
    ADVANCE_VIEW,
    INSERT_INBOX,
    INSERT_MANY,
    LOCK_IF_FREE,
    MARK_STALE,
    MOVE_TIME,
    MOVE_TIME_BACK,
    NOT_NEWER,
    SELECT_ANY_RECORDED,
    SELECT_MANY,
    SELECT_RECORDED,
    SELECT_SCOPES,
    SELECT_VERSION,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.inbox.calls import OnResult

ROUNDS: Final = 3
"""How often one call starts again because a row was found by the INSERT, but not by the SELECT after it."""

PROOF_ROWS: Final = 8
"""`prove_commit` uses one of so many rows. This limits the sessions that restarts leave behind while COMMITs hang."""

DUPLICATE: Final = 1062

_REHEARSAL: Final = "rehearsal-"
"""A prefix that no real id can have, because ids are hexadecimal digits."""

_log: Final = get_logger(__name__)

_Work: TypeAlias = "Callable[[Transaction, Record, Event], Awaitable[Applied]]"


class _Recorded(Exception):
    """The event is already in the inbox. Raised in the transaction, so that the lane rolls it back."""


class _NotNewer(Exception):
    """The event is not newer than the view. Raised in the transaction, so that the lane rolls it back."""


class _NoFreeRow(Exception):
    """There is no row with which to prove a COMMIT."""


class Store:
    """The inbox and the views of one consumer of one queue. With a lane it allows one call at a time, with a pool many.

    `on_result` is called for each event that updates its task's view, after this. Its rows are committed or rolled back
    together with the event. `unconfirmed` counts the unconfirmed COMMITs, including those of cancelled calls.
    """

    def __init__(
        self, lane: Lane | LanePool, *, consumer_name: str, queue_id: str, on_result: OnResult | None = None
    ) -> None:
        self._lane = lane
        self._on_result = on_result
        self._scope = {"consumer_name": consumer_name, "queue_id": queue_id}
        self._measured: Callable[[Calls], None] = lambda _: None
        self._known_before = False
        """Whether the last event was already recorded."""
        self._proving: dict[str, str] | None = None
        """The row of a `prove_commit` that has not succeeded yet."""
        self.unconfirmed = 0

    @property
    def has_handler(self) -> bool:
        """Whether events also change the user's tables."""
        return self._on_result is not None

    async def apply(self, event: Event, *, budget_s: float = CALL_S, alone: bool = False) -> Applied:
        """Store `event` and update its task's view, in one transaction of at most `budget_s` seconds.

        This class uses one transaction for each event. A subclass that groups events does so only with `alone`.

        When this returns, the event is committed, so the delivery may be acknowledged. `applied` is false if the view
        already had a higher version. `duplicate` is true if the event was stored before; `applied` is then as it was.

        Raises

        - InvalidEvent before any SQL;
        - EventConflict if the event id is stored with another content. Nothing was changed;
        - VersionConflict if the view has the same version from another event. Nothing was changed;
        - HandlerFailed if `on_result` does, or runs out of time. Nothing was changed;
        - CommitUnconfirmed if the event may or may not be stored. Call this again with the same event to find out;
        - NotCommitted if this call has not stored the event. An earlier unconfirmed call may still have stored it.

        Safe to cancel. During COMMIT, the outcome is then unconfirmed; before it, nothing is stored.
        """
        record = record_of(event, **self._scope)
        deadline = asyncio.get_running_loop().time() + budget_s
        try:
            return await (self._apart if alone else self._decide)(record, event, deadline)
        except (CommitUnconfirmed, asyncio.CancelledError) as error:
            self._note_unconfirmed(error, record)
            raise

    async def _decide(self, record: Record, event: Event, deadline: float) -> Applied:
        return await self._alone(record, event, deadline)

    async def _apart(self, record: Record, event: Event, deadline: float) -> Applied:
        return await self._alone(record, event, deadline)

    async def _alone(self, record: Record, event: Event, deadline: float) -> Applied:
        """Apply the event in its own transaction. Raises the same errors as `apply`."""
        try:
            return await self._settle(record, event, deadline)
        except NotCommitted as error:
            if error.errno not in {DUPLICATE, NOT_NEWER}:
                raise
            failure = error
        raise await self._explained(failure, deadline)

    async def _settle(self, record: Record, event: Event, deadline: float) -> Applied:
        # Known events often arrive one after the other, for example after a restart. After one, look before the INSERT.
        row = await self._recorded(record, deadline) if self._known_before else None
        for _ in range(ROUNDS):
            if row is None:
                try:
                    applied = await self._record(record, event, deadline)
                except _Recorded:
                    row = await self._recorded(record, deadline)
                else:
                    self._known_before = False
                    return applied
            if row is not None:
                self._known_before = True
                verdict = compare(record, *row)
                if isinstance(verdict, EventConflict):
                    raise verdict
                return verdict
        raise NotCommitted(DUPLICATE, Kind.DATA, Stage.WORKING, "the duplicate key does not belong to this event")

    async def _explained(self, failure: NotCommitted, deadline: float) -> NotCommitted:
        """Find out why an event violates a key that no event should violate: because of the tables, or only this event.

        If somebody adds a unique key while the program runs, it can refuse all events.
        """
        try:
            found = await self._lane.read(lambda tx: read_tables(tx, SHAPES), budget_s=self._left(deadline))
        except NotCommitted:
            return failure
        problems = judge_shape(SHAPES, found).breaking
        if not problems:
            return failure
        reason = "; ".join(str(problem) for problem in problems)
        return NotCommitted(failure.errno, Kind.CONFIGURATION, Stage.WORKING, reason)

    async def rehearse(self, *, budget_s: float = CALL_S) -> None:
        """Store made-up events as real ones are (new, stale, in a group), and roll back. No handler is called.

        Raises NotCommitted if an event could not be stored, for example without a connection, a table or a privilege.
        Safe to cancel.
        """
        task_id = _made_up_id()
        new, stale, *group = (
            record_of(_made_up(self._scope["queue_id"], *task), **self._scope)
            for task in ((task_id, 2), (task_id, 1), (_made_up_id(), 1), (_made_up_id(), 1))
        )

        async def work(transaction: Transaction) -> None:
            await _advance(transaction, new, new.event)
            await _compare(transaction, stale, stale.event)
            await transaction.fetch(SELECT_MANY, {**self._scope, "event_ids": [one.event_id for one in group]})
            await advance_many(transaction, group)
            await transaction.fetch_last(SELECT_RECORDED, new.identity)

        try:
            await self._lane.read(work, budget_s=budget_s)
        except (_Recorded, DuplicateKey, _NotNewer) as error:
            errno = NOT_NEWER if isinstance(error, _NotNewer) else DUPLICATE
            raise NotCommitted(errno, Kind.DATA, Stage.WORKING, "a key or a trigger refuses new events") from None

    async def prove_commit(self, *, budget_s: float = CALL_S) -> bool:
        """Change a stored event and change it back, and commit this. Return false if no stored event is free.

        A transaction that is rolled back waits neither for the disk nor for replicas, so it succeeds even if no COMMIT
        gets an answer. This one waits for both, as for an event, and leaves the tables as they were.

        Raises NotCommitted, CommitUnconfirmed. Safe to cancel.
        """

        async def work(transaction: Transaction) -> None:
            # After a failure, wait for the session that was left behind, instead of leaving one more.
            self._proving = self._proving or await self._row_for_proof(transaction)
            await transaction.execute(MOVE_TIME, self._proving)
            await transaction.execute(MOVE_TIME_BACK, self._proving)

        try:
            await self._lane.run(work, budget_s=budget_s)
        except _NoFreeRow:
            return False
        self._proving = None
        return True

    async def _row_for_proof(self, transaction: Transaction) -> dict[str, str]:
        """Avoid the row of another receiver whose COMMIT hangs. If that happens to many, wait for one of them."""
        rows = await transaction.fetch(SELECT_ANY_RECORDED, {**self._scope, "most": PROOF_ROWS})
        for number, (event_id,) in enumerate(rows, 1):
            identity = {**self._scope, "event_id": event_id}
            if number == PROOF_ROWS or await transaction.fetch(LOCK_IF_FREE, identity):
                return identity
        raise _NoFreeRow

    async def other_names(self, *, budget_s: float = CALL_S) -> list[str]:
        """Return the names of other receivers of this queue, if no event is stored under this store's own name.

        Raises NotCommitted. Safe to cancel.
        """
        rows = await self._lane.read(lambda tx: tx.fetch(SELECT_SCOPES), budget_s=budget_s)
        names = {name for name, queue_id in rows if queue_id == self._scope["queue_id"]}
        return [] if self._scope["consumer_name"] in names else sorted(names)

    async def recorded(self, event_ids: Sequence[str], *, budget_s: float = CALL_S) -> set[str]:
        """Return those of the events that are in the inbox. An event that is not may still be committed by a session.

        Without any ids, this only shows that the inbox can be read. Raises NotCommitted. Safe to cancel.
        """
        scope = {**self._scope, "event_ids": [*event_ids] or [_REHEARSAL]}
        return {row[0] for row in await self._lane.read(lambda tx: tx.fetch(SELECT_MANY, scope), budget_s=budget_s)}

    async def _record(self, record: Record, event: Event, deadline: float) -> Applied:
        """Store the event. First assume that it is newer than the view, and if it is not, compare the versions."""
        try:
            return await self._commit(_advance, record, event, deadline)
        except _NotNewer:
            return await self._commit(_compare, record, event, deadline)

    async def _commit(self, work: _Work, record: Record, event: Event, deadline: float) -> Applied:
        if self._on_result is None:
            return await self._lane.run(lambda tx: work(tx, record, event), budget_s=self._left(deadline))
        calls = Calls(self._on_result, deadline)

        async def all_of_it(transaction: Transaction) -> Applied:
            applied = await work(transaction, record, event)
            if applied.outcome is Outcome.APPLIED:
                await calls.call(transaction, event)
            return applied

        applied = await calls.run(self._lane, all_of_it)
        self._measured(calls)
        return applied

    async def _recorded(self, record: Record, deadline: float) -> tuple[str, int] | None:
        """Read the committed row in a new transaction, not in one with the locks of a failed INSERT."""

        async def work(transaction: Transaction) -> list[tuple[Any, ...]]:
            return await transaction.fetch_last(SELECT_RECORDED, record.identity)

        rows = await self._lane.read(work, budget_s=self._left(deadline))
        return (rows[0][0], rows[0][1]) if rows else None

    def _note_unconfirmed(self, error: BaseException, record: Record) -> None:
        # If a call is cancelled during COMMIT, the cause of the CancelledError is a CommitUnconfirmed.
        unconfirmed = error if isinstance(error, CommitUnconfirmed) else error.__cause__
        if not isinstance(unconfirmed, CommitUnconfirmed):
            return
        self.unconfirmed += 1
        _log.warning(
            "commit unconfirmed",
            event_id=record.event_id,
            task_id=record.task_id,
            errno=unconfirmed.errno,
            connection_id=unconfirmed.connection_id,
        )

    @staticmethod
    def _left(deadline: float) -> float:
        return deadline - asyncio.get_running_loop().time()


def compare(record: Record, sha256: str, applied: int) -> Applied | EventConflict:
    """Compare an event with the stored row that has its id."""
    given = record.inbox["event_sha256"]
    if sha256 != given:
        return EventConflict(record.event_id, sha256, given)
    return Applied(applied=bool(applied), duplicate=True)


def _made_up_id() -> str:
    return _REHEARSAL + new_id()[len(_REHEARSAL) :]


def _made_up(queue_id: str, task_id: str, version: int) -> Event:
    event_id = _made_up_id()
    return Event(
        event_id=event_id, event_type="task.cancelled", queue_id=queue_id, task_id=task_id, task_version=version,
        state="", occurred_at=datetime.now(UTC), result=None, error_code=None, attempt_id=None, decision=None,
        effect_uncertain=False, text="{}", sha256=event_id,
    )  # fmt: skip


async def advance_many(transaction: Transaction, records: Sequence[Record]) -> list[Record]:
    """Store new events that are newer than their views. Return them by task. Raises DuplicateKey, StatementFailed."""
    # Always use the order of the keys, so that two transactions with the same rows wait instead of deadlocking.
    by_event = sorted(records, key=lambda record: record.event_id)
    by_task = sorted(records, key=lambda record: record.task_id)
    await transaction.execute(INSERT_MANY.of([record.inbox for record in by_event]), duplicate_ok=True)
    await transaction.execute(ADVANCE_MANY.of([record.view for record in by_task]))
    return by_task


async def _claim(transaction: Transaction, record: Record) -> None:
    try:
        await transaction.execute(INSERT_INBOX, record.inbox, duplicate_ok=True)
    except DuplicateKey:
        # This can only be the primary key, because the table has no other unique key. The start-up check ensures this.
        raise _Recorded from None


async def _advance(transaction: Transaction, record: Record, _: Event) -> Applied:
    """Store an event that is newer than its task's view, as almost all are."""
    await _claim(transaction, record)
    try:
        await transaction.execute(ADVANCE_VIEW, record.view)
    except StatementFailed as error:
        if error.errno != NOT_NEWER:
            raise
        raise _NotNewer from None
    return Applied(applied=True, duplicate=False)


async def _compare(transaction: Transaction, record: Record, event: Event) -> Applied:
    """Store an event that was not newer than the view. Lock the view and compare the versions."""
    await _claim(transaction, record)
    row = await transaction.fetch_one(SELECT_VERSION, {name: record.view[name] for name in SELECT_VERSION.names})
    if row is None or row[0] < event.task_version:
        # Somebody has deleted or changed the view since then. Or a trigger raised the error, and will raise it again.
        await transaction.execute(ADVANCE_VIEW, record.view)
        return Applied(applied=True, duplicate=False)
    version, last_event_id = row
    if version > event.task_version:
        await transaction.execute(MARK_STALE, record.identity)
        return Applied(applied=False, duplicate=False)
    if last_event_id != event.event_id:
        # Only the view's current version can conflict. An event with an older version is always stale.
        raise VersionConflict(event.event_id, event.task_id, event.task_version)
    # The view was updated by this event, but its inbox row was deleted. The row is now restored.
    return Applied(applied=True, duplicate=True)
