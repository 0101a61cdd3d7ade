"""The transaction that stores a batch of result events exactly once. One event is a batch too.

After an unconfirmed COMMIT, call `apply` again with the same event. A SELECT is not enough, because the old session may
still commit. The INSERT waits for the row lock of that session. Then it either finds the row, which was committed, or
inserts it now.

The usual case needs no SELECT. The statement that updates the views fails with NOT_NEWER if an event's version is not
higher than that of its view. Only after that error, or after a duplicate key, is the transaction repeated with queries
that find out which events were the cause.
"""

from __future__ import annotations

import asyncio
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

from orbit.error_numbers import DUPLICATE_KEY
from orbit.mysql.checks.tables import judge_shape, read_tables
from orbit.mysql.errors import DuplicateKey, Kind, NotCommitted, Stage
from orbit.runtime.logs import get_logger
from orbit.runtime.throttle import BATCH_S
from receiver.core.inbox.calls.run import HandlerCalls, function_of, unknown_type_failure
from receiver.core.inbox.outcome import Applied, EventConflict, InvalidEvent, Premature, VersionConflict
from receiver.core.inbox.record import Record, record_of
from receiver.core.inbox.retries import Standing, family_of, is_outdated, may_have_relatives
from receiver.core.inbox.statements import (
    ADVANCE_MANY,
    ADVANCE_UNLESS_SUCCEEDED,
    INSERT_MANY,
    MARK_STALE,
    NOT_NEWER,
    SELECT_EARLIER_VERSIONS,
    SELECT_MANY,
    SELECT_RECENT,
    SELECT_VERSIONS,
    WAIT_FOR_INSERT,
)
from receiver.core.records import families
from receiver.core.records.schema import SHAPES

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence, Set

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.statement import Parameter, Statement
    from orbit.mysql.transaction import Answer, BoundStatement, Transaction
    from orbit.protocol.events.event import Event
    from receiver.core.inbox.calls.run import Dispatcher

STORE_TIMEOUT_S: Final = 5.0
"""The time for one try, unless the user allows calls more. Several fit into a lease. It must stay below the sessions'
`wait_timeout`, or MySQL would close the connection during a slow call."""
LONGEST_CALL_S: Final = 600

MAX_ROUNDS: Final = 3
"""One call gives up after its transaction has failed this often with a duplicate key, or this often with NOT_NEWER.
The first failure is normal, and the second can be a race with another receiver."""

PREMATURE_WAIT_S: Final = 2 * BATCH_S
"""A relay marks its rows in batches. An event that is still `Premature` after this time is refused."""

_APPLIED: Final = Applied(applied=True, duplicate=False)
_STALE: Final = Applied(applied=False, duplicate=False)
_DUPLICATE: Final = {applied: Applied(applied=applied, duplicate=True) for applied in (False, True)}

_log: Final = get_logger("receiver.inbox.store")

Verdict: TypeAlias = "Applied | Exception"
"""What `Store.apply` returns or raises."""


class _Conflicts(Exception):
    """Has the errors of refused events by their ids. Raised in the transaction, so that the lane rolls it back."""


class Admit(Protocol):
    """Checks in each transaction that storing is still safe."""

    def begin(self, transaction: Transaction, events: Sequence[Event]) -> Sequence[BoundStatement]:
        """Return the queries that must run after the inbox and the views were written. It may refuse like `judge`."""

    def judge(self, answers: Sequence[Answer], events: Sequence[Event]) -> Mapping[str, Exception]:
        """Refuse the whole transaction with NotCommitted, or return errors for single events, by their ids."""


class Store:
    """The inbox and the views of one consumer of one queue.

    With a lane, it allows one call at a time. With a pool, it allows many.

    The handler, `on_result`, is called for each event that updates its task's view, after the update. Its rows are
    committed or rolled back together with the event. The handler is not called for an event that was applied under one
    of the `earlier_names`, which the receiver had before an operator renamed it. Nor is it called if the view had a
    success: only an Orbit that was restored to an older state ends such a task again, and the success has already taken
    effect. Nor is it called for a failure that a manual retry has outdated; see `retries`.
    """

    def __init__(
        self,
        lane: Lane | LanePool,
        *,
        consumer_name: str,
        queue_id: str,
        admit: Admit,
        on_result: Dispatcher | None = None,
        earlier_names: Callable[[], Sequence[str]] = tuple,
    ) -> None:
        self._lane = lane
        self.on_result = on_result
        self._admit = admit
        self._earlier_names = earlier_names
        self.scope = {"consumer_name": consumer_name, "queue_id": queue_id}
        self.expects_duplicates = False
        """Whether the last lookup has found any. Duplicates come in runs, as after a crash or in a replay."""

    async def apply(self, event: Event, *, budget_s: float = STORE_TIMEOUT_S) -> Applied:
        """Store `event` and update its task's view, in one transaction of at most `budget_s` seconds.

        When this returns, the event is committed, so the delivery may be acknowledged.

        Raises

        - InvalidEvent before any SQL;
        - EventConflict, VersionConflict or HandlerFailed, after which nothing was changed;
        - CommitUnconfirmed if the event may or may not be stored. Call this again with the same event to find out;
        - NotCommitted if this call has not stored the event. An earlier unconfirmed call may still have stored it.

        Safe to cancel. During COMMIT, the outcome is then unconfirmed; before it, nothing is stored.
        """
        deadline = asyncio.get_running_loop().time() + budget_s
        calls = None if self.on_result is None else HandlerCalls(self.on_result, deadline)
        (verdict,) = await self.apply_batch([event], deadline, calls)
        if isinstance(verdict, Exception):
            raise verdict
        return verdict

    async def apply_batch(self, events: Sequence[Event], deadline: float, calls: HandlerCalls | None) -> list[Verdict]:
        """Store events of different tasks together, until `deadline` on the loop's clock. The calls keep their order.

        Return a verdict for each, which can be an InvalidEvent, a conflict, or the HandlerFailed of an unknown type of
        task. Raise the other errors of `apply`.
        """
        records = []
        verdicts: dict[str, Verdict] = {}
        for event in events:
            try:
                records.append(record_of(event, **self.scope))
            except InvalidEvent as error:
                verdicts[event.event_id] = error
        try:
            verdicts |= await self._write_until_decided(records, deadline, calls) if records else {}
            return [verdicts[event.event_id] for event in events]
        except NotCommitted as error:
            if error.errno not in {DUPLICATE_KEY, NOT_NEWER}:
                raise
            failure = error
        raise await self._explain_key_violation(failure, deadline)

    async def _write_until_decided(
        self, records: Sequence[Record], deadline: float, calls: HandlerCalls | None
    ) -> dict[str, Verdict]:
        """Write the events as if all were new, which is fastest, and start again with more checks if they are not.

        Each round is a new transaction. A duplicate key does not say which event is stored, so the next round begins
        with a `lookup` in the inbox. After NOT_NEWER, it must `compare` with the views, but needs no lookup, because
        the INSERT has just found no duplicate.
        """
        lookup, compare = self.expects_duplicates, False
        verdicts: dict[str, Verdict] = {}
        duplicate_rounds = not_newer_rounds = 0
        has_waited = False
        while True:
            if lookup:
                verdicts |= await self._find_stored(records, deadline)
            if not (records := [record for record in records if record.event_id not in verdicts]):
                return verdicts
            # The INSERT keeps finding a duplicate key, but the lookup does not find the event that has it.
            if duplicate_rounds == MAX_ROUNDS:
                raise NotCommitted(
                    DUPLICATE_KEY, Kind.DATA, Stage.WORKING, "the duplicate key does not belong to this event"
                )
            work = partial(self.write, records, calls, compare=compare)
            try:
                if calls is not None:
                    witness = WAIT_FOR_INSERT, {**self.scope, "event_id": records[0].event_id}
                    return verdicts | await calls.transact(self._lane, work, self.scope["consumer_name"], witness)
                return verdicts | await self._lane.run(work, budget_s=self._seconds_left(deadline))
            except DuplicateKey:
                # This can only be the primary key. The start-up check ensures that there is no other unique key.
                lookup, duplicate_rounds = True, duplicate_rounds + 1
            except _Conflicts as conflicts:
                if has_waited or not any(isinstance(error, Premature) for error in conflicts.args[0].values()):
                    verdicts |= conflicts.args[0]
                else:
                    await asyncio.sleep(PREMATURE_WAIT_S)
                    has_waited = True
            except NotCommitted as error:
                # NOT_NEWER can occur even with `compare`: a view that does not exist yet cannot be locked, so another
                # transaction can create it meanwhile. But a user's trigger can raise the same error every time, so the
                # rounds are limited.
                if error.errno != NOT_NEWER:
                    raise
                not_newer_rounds += 1
                if not_newer_rounds == MAX_ROUNDS:
                    raise
                lookup, compare = False, True

    async def _find_stored(self, records: Sequence[Record], deadline: float) -> dict[str, Verdict]:
        """Return the verdicts of the events that are already stored: duplicate or conflict.

        This reads in a new transaction, which does not hold the locks of the failed INSERT.

        If an event is not found, only the INSERT can tell for certain.
        """
        digests = {record.event_id: record.event.sha256 for record in records}
        parameters = {**self.scope, "event_ids": list(digests)}
        rows = await self._lane.read(
            lambda tx: tx.fetch_last(SELECT_MANY, parameters), budget_s=self._seconds_left(deadline)
        )
        self.expects_duplicates = bool(rows)
        return {
            event_id: _DUPLICATE[bool(applied)]
            if sha256 == digests[event_id]
            else EventConflict(event_id, sha256, digests[event_id])
            for event_id, sha256, applied in rows
        }

    async def write(
        self, records: Sequence[Record], calls: HandlerCalls | None, transaction: Transaction, *, compare: bool
    ) -> dict[str, Verdict]:
        """Run the statements of the transaction, and return the verdict of each event.

        An event that is already in the inbox raises DuplicateKey before the handler is called.

        With `compare`, the views are locked and read before they are written. Without it, this fails with NOT_NEWER if
        an event is not newer than its view, or if the handler would get an event of a task that has already succeeded.
        """
        checks = self._admit.begin(transaction, [record.event for record in records])
        # Always in the order of the keys, so that two transactions with the same rows wait instead of deadlocking.
        insert_events = INSERT_MANY.of([record.inbox for record in sorted(records, key=attrgetter("event_id"))])
        earlier_names = () if calls is None else self._earlier_names()
        reads_views = compare or bool(earlier_names)
        if reads_views:  # otherwise, the INSERT is sent together with the views' statement, which saves a round trip
            await transaction.execute(insert_events, report_duplicate=True)

        not_newer: dict[str, Verdict] = {}
        succeeded_tasks: set[str] = set()
        if compare:
            not_newer, succeeded_tasks = await self._compare_with_views(
                transaction, records, SELECT_VERSIONS, self.scope
            )
        newer = [record for record in records if record.event_id not in not_newer]

        handled_earlier: dict[str, Verdict] = {}
        if newer and earlier_names:
            earlier_scope = {"names": earlier_names, "queue_id": self.scope["queue_id"]}
            handled_earlier, succeeded_earlier = await self._compare_with_views(
                transaction, newer, SELECT_EARLIER_VERSIONS, earlier_scope
            )
            succeeded_tasks |= succeeded_earlier
            newer = [record for record in newer if handled_earlier.get(record.event_id) is not _STALE]

        # If a view has a success, ADVANCE_UNLESS_SUCCEEDED fails. The next round then finds that task in
        # `succeeded_tasks`, and updates its view without calling the handler.
        writes = [] if reads_views else [insert_events]
        by_key = sorted(newer, key=attrgetter("task_id"))
        if views := [record.view for record in by_key if record.task_id not in succeeded_tasks]:
            writes.append((ADVANCE_MANY if calls is None else ADVANCE_UNLESS_SUCCEEDED).of(views))
        if views := [record.view for record in by_key if record.task_id in succeeded_tasks]:
            writes.append(ADVANCE_MANY.of(views))
        events = [record.event for record in newer if record.event_id not in handled_earlier]
        for_handler = [event for event in events if event.task_id not in succeeded_tasks]
        related = [] if calls is None else [event for event in events if may_have_relatives(event)]
        ranking = self._rank_in_families(related, earlier_names, succeeded_tasks)
        has_calls = calls is not None and any(function_of(self.on_result, event) for event in for_handler)
        opening = calls.opening(transaction) if calls is not None and has_calls else []
        # `report_duplicate` applies to the first statement, which is the INSERT unless that was sent.
        answers = await transaction.together(
            *((write, {}) for write in writes),
            *ranking,
            *checks,
            *opening,
            report_duplicate=not reads_views,
            then_application=has_calls,
        )
        del answers[len(answers) - len(opening) :]
        if refused := self._admit.judge(answers[len(writes) + len(ranking) :], events):
            raise _Conflicts(refused)

        if calls is not None:
            highest = dict(answers[len(writes) + len(ranking) - 1].rows) if ranking else {}
            outdated = self._find_outdated(related, earlier_names, highest)
            await self._call_handler(calls, transaction, for_handler, outdated, ends_work=True)
        return not_newer | handled_earlier | {event.event_id: _APPLIED for event in events}

    async def handle_stored(self, events: Sequence[Event], calls: HandlerCalls, transaction: Transaction) -> int:
        """Call the handler for events that were stored without one. Return how many are not outdated.

        The caller must lock their views, and record in this transaction that the handler has had them. Raises
        HandlerFailed and NotCommitted.
        """
        checks, earlier_names = self._admit.begin(transaction, ()), self._earlier_names()
        related = [event for event in events if may_have_relatives(event)]
        ranking = self._rank_in_families(related, earlier_names, frozenset())
        answers = await transaction.together(*ranking, *checks)
        self._admit.judge(answers[len(ranking) :], ())
        highest = dict(answers[len(ranking) - 1].rows) if ranking else {}
        outdated = self._find_outdated(related, earlier_names, highest)
        try:
            await self._call_handler(calls, transaction, events, outdated, ends_work=False)
        except _Conflicts as unknown:
            raise next(iter(unknown.args[0].values())) from None
        return len(events) - len(outdated)

    def _rank_in_families(
        self, events: Sequence[Event], earlier_names: Sequence[str], succeeded_tasks: Set[str]
    ) -> list[BoundStatement]:
        """Return the statements that enter these results in their families' rows. The last one reads the rows.

        A result that replaces a success in its task's view counts as that success, which would otherwise be forgotten.
        """
        if not events:
            return []
        queue_id = self.scope["queue_id"]
        rows = []
        for event in sorted(events, key=family_of):
            standing = Standing.of(event)
            if event.task_id in succeeded_tasks:
                standing = standing._replace(is_success=True)
            name = families.row_name(self.scope["consumer_name"], family_of(event))
            rows.append({"queue_id": queue_id, "name": name, "value": standing.text})
        names = [name for event in events for name in self._family_rows(event, earlier_names)]
        return [(families.RAISE_MANY.of(rows), {}), (families.READ, {"queue_id": queue_id, "names": names})]

    def _family_rows(self, event: Event, earlier_names: Sequence[str]) -> list[str]:
        return [families.row_name(name, family_of(event)) for name in (self.scope["consumer_name"], *earlier_names)]

    def _find_outdated(
        self, events: Sequence[Event], earlier_names: Sequence[str], highest: Mapping[str, str]
    ) -> set[str]:
        """Return the ids of the outdated events. `highest` has the values of their families' rows, by name."""
        outdated = set()
        for event in events:
            names = self._family_rows(event, earlier_names)
            if is_outdated(event, (Standing.parse(highest[name]) for name in names if name in highest)):
                outdated.add(event.event_id)
        return outdated

    async def _call_handler(
        self,
        calls: HandlerCalls,
        transaction: Transaction,
        events: Sequence[Event],
        outdated: Set[str],
        *,
        ends_work: bool,
    ) -> None:
        current = [event for event in events if event.event_id not in outdated]
        # The types are checked this late because a duplicate or stale event needs no function, and must not fail for
        # lack of one. They are checked before the first call, because the rollback would undo that call's work.
        unknown = {event.event_id: error for event in current if (error := unknown_type_failure(self.on_result, event))}
        if unknown:
            raise _Conflicts(unknown)
        has_follow_ups = self.on_result is not None and self.on_result.has_follow_ups
        await calls.handle(transaction, current, ends_work=ends_work and not has_follow_ups)
        if self.on_result is not None:
            # Flows and Celery's states have their own rules for the order, and need the end of every task.
            await self.on_result.conclude(transaction, events)
        if skipped := [event for event in events if event.event_id in outdated]:
            transaction.when_over(partial(_log_outdated, skipped))

    async def _compare_with_views(
        self, transaction: Transaction, records: Sequence[Record], views: Statement, scope: Mapping[str, Parameter]
    ) -> tuple[dict[str, Verdict], set[str]]:
        """Lock the events' views, and compare the events with them.

        Return verdicts for the events that are not newer than their view, and the ids of the tasks whose view has a
        success. Mark stale events in the inbox. Raises _Conflicts for version conflicts.
        """
        events = {record.task_id: record.event for record in records}
        rows = await transaction.fetch(views, {**scope, "task_ids": list(events)})
        not_newer: dict[str, Verdict] = {}
        succeeded_tasks: set[str] = set()
        for task_id, version, last_event_id, state in rows:
            event = events[task_id]
            if event.task_version <= version:
                not_newer[event.event_id] = _verdict_if_not_newer(event, version, last_event_id)
            if state == "SUCCEEDED":
                succeeded_tasks.add(task_id)
        conflicts = {
            event_id: verdict for event_id, verdict in not_newer.items() if isinstance(verdict, VersionConflict)
        }
        if conflicts:
            raise _Conflicts(conflicts)
        if stale := [event_id for event_id, verdict in not_newer.items() if verdict is _STALE]:
            await transaction.execute(MARK_STALE, {**self.scope, "event_ids": stale})
        return not_newer, succeeded_tasks

    async def _explain_key_violation(self, failure: NotCommitted, deadline: float) -> NotCommitted:
        """Return the error to raise for an unexpected key violation: a configuration error if the tables were changed.

        If somebody adds a unique key while the program runs, it can refuse all events.
        """
        try:
            tables = await self._lane.read(lambda tx: read_tables(tx, SHAPES), budget_s=self._seconds_left(deadline))
        except NotCommitted:
            return failure
        problems = judge_shape(SHAPES, tables).breaking
        if not problems:
            return failure
        reason = "; ".join(str(problem) for problem in problems)
        return NotCommitted(failure.errno, Kind.CONFIGURATION, Stage.WORKING, reason)

    async def recorded(self, event_ids: Sequence[str], *, budget_s: float = STORE_TIMEOUT_S) -> set[str]:
        """Return the ids of those events that are in the inbox. An old session may still commit one of the others.

        Without any ids, this only shows that the inbox can be read. Raises NotCommitted. Safe to cancel.
        """
        scope = {**self.scope, "event_ids": [*event_ids] or [""]}
        return {row[0] for row in await self._lane.read(lambda tx: tx.fetch(SELECT_MANY, scope), budget_s=budget_s)}

    async def has_stored_within(self, seconds: float) -> bool:
        """Return whether any process has stored an event so recently. Raises NotCommitted. Safe to cancel."""
        parameters: dict[str, str | int] = {**self.scope, "offset": -round(seconds * 1_000_000)}
        return bool(await self._lane.read(lambda tx: tx.fetch(SELECT_RECENT, parameters), budget_s=STORE_TIMEOUT_S))

    @staticmethod
    def _seconds_left(deadline: float) -> float:
        return deadline - asyncio.get_running_loop().time()


def _log_outdated(events: Sequence[Event], stage: Stage) -> None:
    if stage is Stage.COMMITTED:
        for event in events:
            _log.info("result outdated by a retry", event_id=event.event_id, task_id=event.task_id, state=event.state)


def _verdict_if_not_newer(event: Event, version: int, last_event_id: str) -> Verdict:
    if version > event.task_version:
        return _STALE
    if last_event_id != event.event_id:
        # Only the view's current version can conflict.
        return VersionConflict(event.event_id, event.task_id, event.task_version)
    # This very event has updated the view before. Its INSERT has found no duplicate, because its row in the inbox was
    # deleted, or is stored under an earlier name of the consumer. This transaction writes that row again.
    return _DUPLICATE[True]
