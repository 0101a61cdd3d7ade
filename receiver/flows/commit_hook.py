"""The last step of the transaction that stores an App's results: write their ends, and count them in their joins.

It runs once for the whole group, after all functions have returned, so it holds its locks only until the COMMIT.
"""

from __future__ import annotations

import time
from collections import defaultdict
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary, proxy

from receiver.flows import joins
from receiver.flows.decision import should_update_member
from receiver.flows.outcome import has_outcome, parse_result
from receiver.outbox.poll_timer import note_write
from receiver.records.joins import changes, lookups
from receiver.records.joins.states import FAILED, SUCCEEDED, Join, JoinState, chord_join_id
from receiver.records.outbox import successors, transitions
from receiver.records.outbox.progress import Progress
from receiver.records.outbox.states import RowState
from receiver.records.results import rows as results
from receiver.records.results.statements import WRITE_OUTCOMES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence, Set

    from orbit.mysql.transaction import BoundStatement, Transaction
    from orbit.protocol.events.event import Event
    from receiver.flows.outcome import OutboxStep, TaskOutcome

_ASK_AGAIN_S: Final = 5.0


_conclusions: Final[WeakKeyDictionary[Transaction, _Conclusion]] = WeakKeyDictionary()


class FlowCommitHook:
    """Concludes the transactions of one store. Only an event for which `can_be_awaited` is looked up by its key."""

    def __init__(self, can_be_awaited: Callable[[Event], bool]) -> None:
        self._can_be_awaited = can_be_awaited
        self._has_tables = False
        self._ask_at = 0.0

    async def __call__(self, transaction: Transaction, events: Sequence[Event], *, replayed: bool) -> None:
        """Have these events concluded before the COMMIT. They are of one queue. Safe to cancel."""
        for event in filter(has_outcome, events):
            add_outcome(transaction, event, parse_result(event).end)
        keyed = [one for one in events if one.key and self._can_be_awaited(one)]
        if keyed and await self._is_migrated(transaction):
            _conclusion_of(transaction).keyed += keyed
        if transaction in _conclusions:
            _conclusions[transaction].replayed = replayed

    async def _is_migrated(self, transaction: Transaction) -> bool:
        """An App works without the tables, and a statement that fails for want of them would end the transaction."""
        if not self._has_tables and time.monotonic() >= self._ask_at:
            ((self._has_tables,),) = await transaction.fetch(lookups.TABLES_EXIST)
            self._ask_at = time.monotonic() + _ASK_AGAIN_S
        return bool(self._has_tables)


def add_outcome(transaction: Transaction, event: Event, end: TaskOutcome) -> None:
    """Have an end written before the COMMIT. A call that is repeated replaces the end of its first try."""
    _conclusion_of(transaction).ends[event.event_id] = event, end


def _conclusion_of(transaction: Transaction) -> _Conclusion:
    if transaction not in _conclusions:
        _conclusions[transaction] = conclusion = _Conclusion(proxy(transaction))  # a value must not keep its key alive
        transaction.before_commit(conclusion.write)
    return _conclusions[transaction]


class _Conclusion:
    """What one transaction must still write."""

    def __init__(self, transaction: Transaction) -> None:
        self._tx = transaction
        self.ends: dict[str, tuple[Event, TaskOutcome]] = {}
        self.keyed: list[Event] = []
        self.replayed = False

    async def write(self) -> None:
        """Raises the errors of `Transaction.execute`. Safe to cancel."""
        ends = list(self.ends.values())
        queue_id = (ends[0][0] if ends else self.keyed[0]).queue_id
        by_key, follows = await self._read_keys(queue_id)
        reports = _chord_reports(ends)
        closed = {chord_join_id(one) for _, end in ends for one in end.closed}
        begun = {chord_join_id(one.id) for _, end in ends for one in end.chords}
        of_chords = await self._chords_to_lock(ends, reports.keys(), closed)
        creation: list[BoundStatement] = [(changes.create_statement(of_chords, queue_id), {})] if of_chords else []
        # All joins are locked in the order of their ids, in which those of `after` come before those of chords.
        answers = await self._tx.together(
            *_states_of(ends),
            *follows,
            *changes.lock_statements(by_key),
            *creation,
            *_steps_of(ends),
            *changes.lock_statements(of_chords),
        )
        locked = [Join._make(row) for answer in answers for row in answer.rows]
        counting = [one for one in locked if one.id not in closed]
        await joins.count_members(self._tx, counting, reports | by_key, may_be_replay=self.replayed)
        for join in locked:
            if join.id in closed:
                await changes.close(self._tx, join)
            # A replay can close a chord before it has released or even written its row. Orbit knows that row's key.
            if join.id in closed or (join.id in begun and join.state == JoinState.CLOSED):
                await joins.release(self._tx, join, may_be_replay=self.replayed)
        if locked or any(end.steps for _, end in ends):
            self._tx.when_over(lambda _: note_write())

    async def _chords_to_lock(
        self, ends: Sequence[tuple[Event, TaskOutcome]], reported: Set[str], closed: Set[str]
    ) -> set[str]:
        """A secondhand report can come long after its chord was removed, so it is no sign that one is missing."""
        needed = {chord_join_id(one.chord) for _, end in ends for one in end.members if not one.secondhand}
        needed.update(closed, (chord_join_id(one.id) for _, end in ends for one in end.chords))
        if others := reported - needed:
            needed.update(Join._make(row).id for row in await self._tx.fetch(lookups.BY_ID, {"ids": sorted(others)}))
        return needed

    async def _read_keys(self, queue_id: str) -> tuple[dict[str, dict[str, joins.MemberUpdate]], list[BoundStatement]]:
        """Return the reports for the joins that wait for these events, and what lets their keys' rows name them."""
        events: dict[str, Event] = {}
        for event in self.keyed:
            for key in filter(None, (event.key, event.labels.get(successors.RESUBMITTED_KEY_LABEL))):
                if key not in events or should_update_member(events[key].state, event.state):
                    events[key] = event
        followed = {key for key, one in events.items() if key != one.key or (one.retry_of and one.state == SUCCEEDED)}
        reports: dict[str, dict[str, joins.MemberUpdate]] = defaultdict(dict)
        values: dict[str, Any] = {"keys": sorted(events), "queue_id": queue_id}
        rows = await self._tx.fetch(lookups.JOINS_WAITING_FOR, values) if events else []
        for join_id, key, in_outbox, reason in rows:
            if Progress(in_outbox, reason, None, None, None, None).is_set_aside:
                continue  # the result is that of another task with the same key
            reports[join_id][key] = joins.MemberUpdate(events[key].state)
            if in_outbox == RowState.WAITING:
                # The result has overtaken the relay's note of its task, without which `task.result` cannot find it.
                followed.add(key)
        return reports, [_follow(key, events[key]) for key in sorted(followed)]


def _follow(key: str, event: Event) -> BoundStatement:
    about = {"task_id": event.task_id, "queue_id": event.queue_id, "handler": event.handler}
    return transitions.POINT_TO_TASK, {**about, "key": key, "reason": None, "is_final": event.state == SUCCEEDED}


def _states_of(ends: Sequence[tuple[Event, TaskOutcome]]) -> Iterator[BoundStatement]:
    """Yield the statements for the rows of the result backend, with the rows in the order of their keys."""
    states: dict[bool, list[dict[str, Any]]] = defaultdict(list)
    for event, end in ends:
        about = {"part": results.TASK_PART, "task_id": event.task_id, "ended_at": end.at or event.occurred_at}
        copies: dict[str, set[str]] = defaultdict(set)
        for member in end.members:
            copies[member.id].add(results.chord_copy_part(member.chord))
        for one in end.states:
            row = {"id": one.id, "state": one.state, "content": one.content, "expires_s": one.expires_s}
            states[one.secondhand].append(row | about)
            for part in copies[one.id]:
                states[one.secondhand].append(row | about | {"part": part, "expires_s": results.CHORD_COPY_EXPIRY_S})
    for secondhand, rows in sorted(states.items()):
        yield WRITE_OUTCOMES[secondhand].of(sorted(rows, key=itemgetter("id", "part"))), {}


def _steps_of(ends: Sequence[tuple[Event, TaskOutcome]]) -> Iterator[BoundStatement]:
    """Yield the statements for the chords that begin and the tasks that follow, with the rows in that order too."""
    begun, steps = [], []
    for event, end in ends:
        steps += [_row_of(step, event) for step in end.steps]
        for chord in end.chords:
            steps.append(_row_of(chord.step, event) | {"state": RowState.BLOCKED})
            join = {"join_id": chord_join_id(chord.id), "size": chord.size}
            begun.append(join | {"key": chord.step.key, "queue_id": event.queue_id})
    if begun:
        yield changes.BEGIN_CHORDS.of(sorted(begun, key=itemgetter("join_id"))), {}
    if steps:
        yield transitions.WRITE_STEPS.of(sorted(steps, key=itemgetter("key"))), {}


def _row_of(step: OutboxStep, event: Event) -> dict[str, Any]:
    return {
        **{name: getattr(step, name) for name in step.__struct_fields__},
        "queue_id": event.queue_id,
        "bytes": len(step.request.encode()),
        "state": RowState.WAITING.value if step.reason is None else RowState.REFUSED.value,
        "at": event.occurred_at,
    }


def _chord_reports(ends: Sequence[tuple[Event, TaskOutcome]]) -> dict[str, dict[str, joins.MemberUpdate]]:
    reports: dict[str, dict[str, joins.MemberUpdate]] = defaultdict(dict)
    for member in (member for _, end in ends for member in end.members):
        of_chord = reports[chord_join_id(member.chord)]
        if member.succeeded or member.id not in of_chord:
            of_chord[member.id] = joins.MemberUpdate(SUCCEEDED if member.succeeded else FAILED, member.position)
    return reports
