"""The last step of the transaction that stores a batch of results: write their outcomes, and release waiting tasks.

The step runs after the application's functions for these results have returned, so it holds its locks only briefly.

`replayed` says that the results were handled once before, and are being stored again after a restore from a backup.
"""

from __future__ import annotations

from collections import defaultdict
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary, proxy

from receiver.core.records.join_states import FAILED, SUCCEEDED, Join, JoinState, chord_join_id
from receiver.core.records.outbox import successors, transitions
from receiver.core.records.outbox.identity import repeatable_id
from receiver.core.records.outbox.states import RowState
from receiver.flows import joins
from receiver.flows.decision import should_update_member
from receiver.flows.outcome import has_outcome, parse_result
from receiver.flows.records.joins import changes, lookups
from receiver.flows.records.results import rows as results
from receiver.flows.records.results.statements import WRITE_OUTCOMES
from receiver.outbox.poll_timer import note_write
from receiver.outbox.records.progress import Progress

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence, Set

    from orbit.mysql.transaction import BoundStatement, Transaction
    from orbit.protocol.events.event import Event
    from receiver.flows.outcome import OutboxStep, TaskOutcome

_pending_writes: Final[WeakKeyDictionary[Transaction, _PendingWrites]] = WeakKeyDictionary()


class FlowCommitHook:
    """`can_be_awaited` says whether `after` can name an event's task."""

    def __init__(self, can_be_awaited: Callable[[Event], bool]) -> None:
        self._can_be_awaited = can_be_awaited

    async def __call__(self, transaction: Transaction, events: Sequence[Event], *, replayed: bool) -> None:
        """Have what follows from these events written before the COMMIT. They are of one queue. Safe to cancel."""
        for event in filter(has_outcome, events):
            add_outcome(transaction, event, parse_result(event).end)  # the result's field `end` is its outcome
        awaitable_events = [event for event in events if event.key and self._can_be_awaited(event)]
        if awaitable_events:
            _pending_writes_of(transaction).awaitable_events += awaitable_events
        if transaction in _pending_writes:
            _pending_writes[transaction].replayed = replayed


def add_outcome(transaction: Transaction, event: Event, outcome: TaskOutcome) -> None:
    """Have an outcome written before the COMMIT. A later call for the same event replaces it."""
    _pending_writes_of(transaction).outcomes[event.event_id] = event, outcome


def _pending_writes_of(transaction: Transaction) -> _PendingWrites:
    if transaction not in _pending_writes:
        # With a strong reference, the value would keep its own key alive.
        _pending_writes[transaction] = writes = _PendingWrites(proxy(transaction))
        transaction.before_commit(writes.write)
    return _pending_writes[transaction]


class _PendingWrites:
    def __init__(self, transaction: Transaction) -> None:
        self._tx = transaction
        self.outcomes: dict[str, tuple[Event, TaskOutcome]] = {}
        self.awaitable_events: list[Event] = []
        self.replayed = False

    async def write(self) -> None:
        """Raises the errors of `Transaction.execute`. Safe to cancel."""
        outcomes = list(self.outcomes.values())
        first_event = outcomes[0][0] if outcomes else self.awaitable_events[0]
        queue_id = first_event.queue_id
        after_updates, repoint_statements = await self._find_awaited_results(queue_id)
        chord_updates = _chord_member_updates(outcomes)
        closed = {chord_join_id(chord_id) for _, outcome in outcomes for chord_id in outcome.closed}
        begun = {chord_join_id(chord.id) for _, outcome in outcomes for chord in outcome.chords}
        chord_join_ids = await self._chords_to_lock(outcomes, chord_updates.keys(), closed)
        creation: list[BoundStatement] = []
        if chord_join_ids:
            creation.append((changes.create_statement(chord_join_ids, queue_id), {}))
        # All joins are locked in the order of their ids, in which those of `after` come before those of chords.
        answers = await self._tx.together(
            *_state_statements(outcomes),
            *repoint_statements,
            *changes.lock_statements(after_updates),
            *creation,
            *_step_statements(outcomes),
            *changes.lock_statements(chord_join_ids),
        )
        # Of these statements, only the locking ones return rows.
        locked = [Join._make(row) for answer in answers for row in answer.rows]
        to_count = [join for join in locked if join.id not in closed]
        await joins.count_members(self._tx, to_count, chord_updates | after_updates, may_be_replay=self.replayed)
        for join in locked:
            if join.id in closed:
                await changes.close(self._tx, join)
            # Normally, a chord is begun, released and closed in this order, and this release finds nothing to do. But a
            # replay stores results in any order. It can close a chord whose row is still blocked, or write the blocked
            # row of a chord that is already closed. A closed join counts no members, so nothing else would ever release
            # that row. Its task does not run twice, because Orbit already knows its idempotency key.
            if join.id in closed or (join.id in begun and join.state == JoinState.CLOSED):
                await joins.release(self._tx, join, may_be_replay=self.replayed)
        if locked or any(outcome.steps for _, outcome in outcomes):
            self._tx.when_over(lambda _: note_write())

    async def _chords_to_lock(
        self, outcomes: Sequence[tuple[Event, TaskOutcome]], reported: Set[str], closed: Set[str]
    ) -> set[str]:
        """Return the ids of the chords' joins to lock, or to create if they are missing.

        A `secondhand` report can come long after its chord was pruned. So it creates no join, and only counts for one
        that exists.
        """
        needed = set(closed)
        for _, outcome in outcomes:
            needed.update(chord_join_id(member.chord) for member in outcome.members if not member.secondhand)
            needed.update(chord_join_id(chord.id) for chord in outcome.chords)
        if others := reported - needed:
            needed.update(Join._make(row).id for row in await self._tx.fetch(lookups.BY_ID, {"ids": sorted(others)}))
        return needed

    async def _find_awaited_results(
        self, queue_id: str
    ) -> tuple[dict[str, dict[str, joins.MemberUpdate]], list[BoundStatement]]:
        """Find the joins with `after` that wait for these events.

        Return the updates by join and member, and the statements that *repoint* outbox rows to the task that an
        operator's repair has made; see `successors`.
        """
        events: dict[str, Event] = {}
        for event in self.awaitable_events:
            for key in (event.key, event.labels.get(successors.RESUBMITTED_KEY_LABEL)):
                if key and (key not in events or should_update_member(events[key].state, event.state)):
                    events[key] = event
        keys_to_repoint = set()
        for key, event in events.items():
            is_resubmitted = key != event.key
            is_successful_retry = event.retry_of and event.state == SUCCEEDED
            if is_resubmitted or is_successful_retry:
                keys_to_repoint.add(key)
        updates: dict[str, dict[str, joins.MemberUpdate]] = defaultdict(dict)
        values: dict[str, Any] = {"keys": sorted(events), "queue_id": queue_id}
        rows = await self._tx.fetch(lookups.JOINS_WAITING_FOR, values) if events else []
        for join_id, key, row_state, reason in rows:
            if Progress(row_state, reason, task_id=None, result=None, event_text=None, request=None).is_set_aside:
                continue  # so the result is that of another task with the same key
            updates[join_id][key] = joins.MemberUpdate(events[key].state)
            if row_state == RowState.WAITING:
                # The result came before the relay has written the task's id into its row. The application's
                # `task.result(key)` needs that id to find the result.
                keys_to_repoint.add(key)
        return updates, [_repoint_statement(key, events[key]) for key in sorted(keys_to_repoint)]


def _repoint_statement(key: str, event: Event) -> BoundStatement:
    task = {"task_id": event.task_id, "queue_id": event.queue_id, "handler": event.handler}
    return transitions.POINT_TO_TASK, {**task, "key": key, "reason": None, "is_final": event.state == SUCCEEDED}


def _state_statements(outcomes: Sequence[tuple[Event, TaskOutcome]]) -> Iterator[BoundStatement]:
    """Yield the statements for the rows of the result backend, with the rows in the order of their keys.

    A chord's member gets a copy under that chord's part, because the chord needs the value until it ends, whatever
    `result_expires` says.
    """
    states: dict[bool, list[dict[str, Any]]] = defaultdict(list)
    for event, outcome in outcomes:
        common_columns = {
            "part": results.TASK_PART,
            "task_id": event.task_id,
            "ended_at": outcome.at or event.occurred_at,
        }
        copies: dict[str, set[str]] = defaultdict(set)
        for member in outcome.members:
            copies[member.id].add(results.chord_copy_part(member.chord))
        for state in outcome.states:
            row = {"id": state.id, "state": state.state, "content": state.content, "expires_s": state.expires_s}
            states[state.secondhand].append(row | common_columns)
            for part in copies[state.id]:
                copy_columns = {"part": part, "expires_s": results.CHORD_COPY_EXPIRY_S}
                states[state.secondhand].append(row | common_columns | copy_columns)
    for secondhand, rows in sorted(states.items()):
        yield WRITE_OUTCOMES[secondhand].of(sorted(rows, key=itemgetter("id", "part"))), {}


def _step_statements(outcomes: Sequence[tuple[Event, TaskOutcome]]) -> Iterator[BoundStatement]:
    """Yield the statements for new chords and for the tasks that follow, with the rows in the order of their keys."""
    begun, steps = [], []
    for event, outcome in outcomes:
        steps += [_row_of(step, event) for step in outcome.steps]
        for chord in outcome.chords:
            steps.append(_row_of(chord.step, event) | {"state": RowState.BLOCKED})
            join = {"join_id": chord_join_id(chord.id), "size": chord.size}
            begun.append(join | {"key": chord.step.key, "queue_id": event.queue_id})
    if begun:
        yield changes.BEGIN_CHORDS.of(sorted(begun, key=itemgetter("join_id"))), {}
    if steps:
        yield transitions.WRITE_STEPS.of(sorted(steps, key=itemgetter("key"))), {}


def _row_of(step: OutboxStep, event: Event) -> dict[str, Any]:
    # A step has a `reason` if a replay has made it. The same work may have been sent before under another key, so its
    # row is written as refused; see `receiver.core.records.outbox.replayed`. Any other key is named by the result
    # itself, so it needs no other writer: if Orbit has it already, that is this very step.
    return {
        **{name: getattr(step, name) for name in step.__struct_fields__},
        "row_id": repeatable_id(step.key, step.sha256, follows_result=True),
        "queue_id": event.queue_id,
        "bytes": len(step.request.encode()),
        "state": RowState.WAITING.value if step.reason is None else RowState.REFUSED.value,
        "at": event.occurred_at,
    }


def _chord_member_updates(outcomes: Sequence[tuple[Event, TaskOutcome]]) -> dict[str, dict[str, joins.MemberUpdate]]:
    updates: dict[str, dict[str, joins.MemberUpdate]] = defaultdict(dict)
    for _, outcome in outcomes:
        for member in outcome.members:
            chord_updates = updates[chord_join_id(member.chord)]
            if member.succeeded or member.id not in chord_updates:
                state = SUCCEEDED if member.succeeded else FAILED
                chord_updates[member.id] = joins.MemberUpdate(state, member.position)
    return updates
