"""The receiver's only transaction. It stores a set of events and updates their views. One event is a set of one.

After an unconfirmed COMMIT, call `apply` again with the same event. A SELECT is not enough, because the old session may
still commit. The INSERT waits for the row lock of that session. Then it either finds the row, which was committed, or
inserts it now.
"""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Final, TypeAlias

from orbit.mysql.checks.tables import judge_shape, read_tables
from orbit.mysql.errors import DUPLICATE_KEY, CommitUnconfirmed, DuplicateKey, Kind, NotCommitted, Stage
from orbit.protocol.events.event import Event
from orbit.protocol.json.values import new_id
from orbit.runtime.logs import get_logger
from receiver.inbox.calls import Calls
from receiver.inbox.outcome import Applied, EventConflict, EventRefused, VersionConflict
from receiver.inbox.policy import CALL_S, GROUP_LIMIT_S
from receiver.inbox.record import Record, record_of
from receiver.inbox.schema import SHAPES
from receiver.inbox.statements import (
    ADVANCE_MANY,
    INSERT_MANY,
    LOCK_IF_FREE,
    MARK_STALE,
    MOVE_TIME,
    MOVE_TIME_BACK,
    NOT_NEWER,
    SELECT_ANY_RECORDED,
    SELECT_MANY,
    SELECT_SCOPES,
    SELECT_VERSIONS,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from receiver.inbox.calls import OnResult

ROUNDS: Final = 3
"""How often one call starts again because a row was found by the INSERT, but not by the SELECT after it."""

WARY: Final = 16
"""After a known or a stale event, at most so many sets look for such events first, instead of failing at them."""

PROOF_ROWS: Final = 8
"""`prove_commit` uses one of so many rows. This limits the sessions that restarts leave behind while COMMITs hang."""


_REHEARSAL: Final = "rehearsal-"
"""A prefix that no real id can have, because ids are hexadecimal digits."""

_log: Final = get_logger(__name__)

_FIRST: Final = Applied(applied=True, duplicate=False)
_STALE: Final = Applied(applied=False, duplicate=False)
_KNOWN: Final = {applied: Applied(applied=applied, duplicate=True) for applied in (False, True)}

Verdict: TypeAlias = "Applied | Exception"
"""What `Store.apply` returns or raises."""
Decided: TypeAlias = "Callable[[list[int], Verdict], None]"
"""Gets the positions of events that have the same verdict."""


class _Conflicts(Exception):
    """Has the VersionConflicts of a set. Raised in the transaction, so that the lane rolls it back."""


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
        self._looks = self._compares = 0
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
        deadline = asyncio.get_running_loop().time() + budget_s
        (verdict,) = await self._store([record_of(event, **self._scope)], deadline, self._calls(1, deadline))
        if isinstance(verdict, Exception):
            raise verdict
        return verdict

    async def apply_set(
        self,
        events: Sequence[Event],
        decided: Decided,
        *,
        budget_s: float = CALL_S,
        alone: bool = False,
        may_wait: Callable[[], bool] = lambda: True,
    ) -> None:
        """Apply events, and pass each verdict to `decided` as soon as it is known. Safe to cancel, like `apply`.

        A subclass in which events wait for their turn asks `may_wait` meanwhile.
        """
        for position, event in enumerate(events):
            try:
                verdict: Verdict = await self.apply(event, budget_s=budget_s, alone=alone)
            except (EventRefused, NotCommitted, CommitUnconfirmed) as error:
                verdict = error
            decided([position], verdict)

    def _calls(self, events: int, deadline: float) -> Calls | None:
        limit_s = GROUP_LIMIT_S if events > 1 else float("inf")
        return None if self._on_result is None else Calls(self._on_result, deadline, limit_s)

    async def _store(self, records: Sequence[Record], deadline: float, calls: Calls | None) -> list[Verdict]:
        """Store events of different tasks together. Return their conflicts, and raise the other errors of `apply`."""
        try:
            verdicts = await self._settle(records, deadline, calls)
            return [verdicts[record.event_id] for record in records]
        except (CommitUnconfirmed, asyncio.CancelledError) as error:
            for record in records:
                self._note_unconfirmed(error, record)
            raise
        except NotCommitted as error:
            if error.errno not in {DUPLICATE_KEY, NOT_NEWER}:
                raise
            failure = error
        raise await self._explained(failure, deadline)

    async def _settle(self, records: Sequence[Record], deadline: float, calls: Calls | None) -> dict[str, Verdict]:
        """First assume that all events are new and newer than their views, unless the last ones were not."""
        look, compare = self._looks > 0, self._compares > 0
        self._looks, self._compares = self._looks - look, self._compares - compare
        verdicts: dict[str, Verdict] = {}
        duplicates = not_newer = 0
        while True:
            if look:
                verdicts |= await self._known(records, deadline)
            if not (records := [record for record in records if record.event_id not in verdicts]):
                return verdicts
            if duplicates == ROUNDS:
                raise NotCommitted(
                    DUPLICATE_KEY, Kind.DATA, Stage.WORKING, "the duplicate key does not belong to this event"
                )
            work = partial(self._write, records, calls, compare=compare)
            try:
                if calls is not None:
                    return verdicts | await calls.run(self._lane, work)
                return verdicts | await self._lane.run(work, budget_s=self._left(deadline))
            except DuplicateKey:
                # This can only be the primary key. The start-up check ensures that there is no other unique key.
                look, duplicates = True, duplicates + 1
            except _Conflicts as conflicts:
                verdicts |= {one.event_id: one for one in conflicts.args}
            except NotCommitted as error:
                # It can come again: a view that does not exist yet cannot be locked. But a trigger can raise it too.
                if error.errno != NOT_NEWER or (not_newer := not_newer + 1) == ROUNDS:
                    raise
                look, compare = False, True

    async def _known(self, records: Sequence[Record], deadline: float) -> dict[str, Verdict]:
        """Compare committed rows in a new transaction, not in one with the locks of a failed INSERT.

        If an event is not found, only the INSERT can tell for certain.
        """
        given = {record.event_id: record.event.sha256 for record in records}
        asked = {**self._scope, "event_ids": list(given)}
        rows = await self._lane.read(lambda tx: tx.fetch_last(SELECT_MANY, asked), budget_s=self._left(deadline))
        if rows:
            self._looks = min(len(records), WARY)
        return {
            name: _KNOWN[bool(applied)] if sha256 == given[name] else EventConflict(name, sha256, given[name])
            for name, sha256, applied in rows
        }

    async def _write(
        self, records: Sequence[Record], calls: Calls | None, transaction: Transaction, *, compare: bool
    ) -> dict[str, Verdict]:
        # Always in the order of the keys, so that two transactions with the same rows wait instead of deadlocking.
        inbox = INSERT_MANY.of([record.inbox for record in sorted(records, key=attrgetter("event.event_id"))])
        await transaction.execute(inbox, duplicate_ok=True)
        older = await self._older(transaction, records) if compare else {}
        newer = sorted((one for one in records if one.event_id not in older), key=attrgetter("event.task_id"))
        if newer:
            await transaction.execute(ADVANCE_MANY.of([record.view for record in newer]))
        if calls is not None:
            for record in newer:
                await calls.call(transaction, record.event)
        return older | {record.event_id: _FIRST for record in newer}

    async def _older(self, transaction: Transaction, records: Sequence[Record]) -> dict[str, Verdict]:
        """Lock the views, and record the events that are not newer than they."""
        events = {record.task_id: record.event for record in records}
        rows = await transaction.fetch(SELECT_VERSIONS, {**self._scope, "task_ids": list(events)})
        older = {
            event.event_id: _not_newer(event, version, last_event_id)
            for task_id, version, last_event_id in rows
            if (event := events[task_id]).task_version <= version
        }
        if older:
            self._compares = max(self._compares, min(len(records) - 1, WARY))
        if conflicts := [one for one in older.values() if isinstance(one, VersionConflict)]:
            raise _Conflicts(*conflicts)
        if stale := [event_id for event_id, verdict in older.items() if verdict is _STALE]:
            await transaction.execute(MARK_STALE, {**self._scope, "event_ids": stale})
        return older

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
            await self._write([new], None, transaction, compare=False)
            await self._write([stale], None, transaction, compare=True)
            await self._write(group, None, transaction, compare=False)
            await transaction.fetch_last(SELECT_MANY, {**self._scope, "event_ids": [new.event_id]})

        try:
            await self._lane.read(work, budget_s=budget_s)
        except (DuplicateKey, NotCommitted) as error:
            if error.errno not in {DUPLICATE_KEY, NOT_NEWER}:
                raise
            raise NotCommitted(error.errno, Kind.DATA, Stage.WORKING, "a key or a trigger refuses new events") from None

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


def _made_up_id() -> str:
    return _REHEARSAL + new_id()[len(_REHEARSAL) :]


def _made_up(queue_id: str, task_id: str, version: int) -> Event:
    event_id = _made_up_id()
    return Event(
        event_id=event_id, event_type="task.cancelled", queue_id=queue_id, task_id=task_id, task_version=version,
        state="", occurred_at=datetime.now(UTC), result=None, error_code=None, attempt_id=None, decision=None,
        effect_uncertain=False, text="{}", sha256=event_id,
    )  # fmt: skip


def _not_newer(event: Event, version: int, last_event_id: str) -> Verdict:
    if version > event.task_version:
        return _STALE
    if last_event_id != event.event_id:
        # Only the view's current version can conflict. An event with an older version is always stale.
        return VersionConflict(event.event_id, event.task_id, event.task_version)
    # The view was updated by this event, but its inbox row was deleted. The row is now restored.
    return _KNOWN[True]
