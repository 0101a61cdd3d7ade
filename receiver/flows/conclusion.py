"""The last step of the transaction that stores an App's results: write their ends, and count them in their joins.

It runs once for the whole group, after all functions have returned, so it holds its locks only until the COMMIT.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

import time
from collections import defaultdict
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary, proxy

from orbit.mysql.rows import RepeatedRow
from receiver.flows import chords, joins, results
from receiver.flows.decision import AFTER, FAILED, SUCCEEDED, State, is_news
from receiver.flows.end import carried_by, has_end
from receiver.inbox.access import named, sql
from receiver.outbox.activity import note_write
from receiver.outbox.after import BLOCKED

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from orbit.mysql.transaction import Asked, Transaction
    from orbit.protocol.events.event import Event
    from receiver.flows.end import End, Step

_ASK_AGAIN_S: Final = 5.0

_HAS_TABLES: Final = sql(
    "SELECT COUNT(*) = 3 FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE()"
    " AND TABLE_NAME IN ('receiver_outbox', 'receiver_joins', 'receiver_members')"
)
_JOINS_OF: Final = sql(
    "SELECT m.join_id, m.member_id FROM receiver_members AS m FORCE INDEX (by_member)"
    " STRAIGHT_JOIN receiver_joins AS j ON j.join_id = m.join_id"
    f" WHERE m.member_id IN ($keys) AND LEFT(m.join_id, {len(AFTER)}) = '{AFTER}'"
    " AND j.state IN ('waiting', 'held') AND j.queue_id IN ($queue_id, '')"
)
_FOLLOW_RETRY: Final = sql(
    "UPDATE receiver_outbox FORCE INDEX (PRIMARY) SET task_id = $task_id, state = 'submitted', reason = NULL,"
    " chosen_queue_id = IF(queue_id = '', $queue_id, chosen_queue_id)"
    " WHERE operation_key = $key AND queue_id IN ($queue_id, '') AND COALESCE(chosen_queue_id, $queue_id) = $queue_id"
    " AND handler = $handler AND state IN ('waiting', 'submitted')"
)
"""A person's retry has the key of its task. Once it has succeeded, the key stands for it."""
# The first task with a key counts, as for every derived key. An old end keeps its age, so that the relay asks a person
# if Orbit's retention may have removed the step that a replay writes again.
_WRITE_STEPS: Final = RepeatedRow(
    sql(
        "INSERT INTO receiver_outbox (operation_key, queue_id, handler, request, request_bytes, request_sha256, trace,"
        " state, reason, created_at, due_at) VALUES ($key, $queue_id, $handler, $request, $bytes, $sha256, $trace,"
        " $state, $reason, IF($at < UTC_TIMESTAMP(6) - INTERVAL 1 DAY, $at, UTC_TIMESTAMP(6)),"
        " SUBDATE(UTC_TIMESTAMP(6), INTERVAL $head_start_s SECOND))"
        " AS new ON DUPLICATE KEY UPDATE operation_key = new.operation_key"
    )
)
_WRITE_STATES: Final = {
    False: RepeatedRow(named(results.WRITE_END)),
    True: RepeatedRow(named(results.WRITE_SECONDHAND_END)),
}
"""By `State.secondhand`."""
_BEGIN_CHORDS: Final = RepeatedRow(named(chords.BEGIN))

_conclusions: Final[WeakKeyDictionary[Transaction, _Conclusion]] = WeakKeyDictionary()


class Concluder:
    """Concludes the transactions of one store. Only an event for which `can_be_awaited` is looked up by its key."""

    def __init__(self, can_be_awaited: Callable[[Event], bool]) -> None:
        self._can_be_awaited = can_be_awaited
        self._has_tables = False
        self._ask_at = 0.0

    async def __call__(self, transaction: Transaction, events: Sequence[Event], *, replayed: bool) -> None:
        """Have these events concluded before the COMMIT. They are of one queue. Safe to cancel."""
        for event in filter(has_end, events):
            add_end(transaction, event, carried_by(event).end)
        keyed = [one for one in events if one.key and self._can_be_awaited(one)]
        if keyed and await self._is_migrated(transaction):
            _conclusion_of(transaction).keyed += keyed
        if transaction in _conclusions:
            _conclusions[transaction].replayed = replayed

    async def _is_migrated(self, transaction: Transaction) -> bool:
        """An App works without the tables, and a statement that fails for want of them would end the transaction."""
        if not self._has_tables and time.monotonic() >= self._ask_at:
            ((self._has_tables,),) = await transaction.fetch(_HAS_TABLES)
            self._ask_at = time.monotonic() + _ASK_AGAIN_S
        return bool(self._has_tables)


def add_end(transaction: Transaction, event: Event, end: End) -> None:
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
        self.ends: dict[str, tuple[Event, End]] = {}
        self.keyed: list[Event] = []
        self.replayed = False

    async def write(self) -> None:
        """Raises the errors of `Transaction.execute`. Safe to cancel."""
        ends = list(self.ends.values())
        queue_id = (ends[0][0] if ends else self.keyed[0]).queue_id
        if writes := [*_writes_of(ends), *_followed_retries(self.keyed)]:
            await self._tx.together(*writes)
        reports = _chord_reports(ends) | await self._reports_by_key(queue_id)
        begun = {chords.join_id_of(one.id) for _, end in ends for one in end.chords}
        closed = {chords.join_id_of(one) for _, end in ends for one in end.closed}
        locked = await joins.lock(self._tx, {*reports, *begun, *closed})
        # A secondhand report can come long after its chord was removed, so it is no sign that one is missing.
        needed = closed.union(
            chords.join_id_of(one.chord) for _, end in ends for one in end.members if not one.secondhand
        )
        locked += await joins.lock_or_create(self._tx, needed.difference(one.id for one in locked), queue_id)
        counting = [one for one in locked if one.id not in closed]
        await joins.count(self._tx, counting, reports, may_be_replay=self.replayed)
        for join in locked:
            if join.id in closed:
                await joins.save(self._tx, join._replace(state=State.CLOSED))
        if locked or any(end.steps for _, end in ends):
            self._tx.when_over(lambda _: note_write())

    async def _reports_by_key(self, queue_id: str) -> dict[str, dict[str, joins.Report]]:
        reports: dict[str, dict[str, joins.Report]] = defaultdict(dict)
        states: dict[str, str] = {}
        for event in self.keyed:
            if event.key and is_news(states.get(event.key), event.state):
                states[event.key] = event.state
        if states:
            for join_id, key in await self._tx.fetch(_JOINS_OF, {"keys": sorted(states), "queue_id": queue_id}):
                reports[join_id][key] = joins.Report(states[key])
        return reports


def _writes_of(ends: Sequence[tuple[Event, End]]) -> Iterator[Asked]:
    """Yield one statement for each kind of row, with the rows in the order of their keys."""
    begun, steps = [], []
    states: dict[bool, list[dict[str, Any]]] = defaultdict(list)
    for event, end in ends:
        about = {"part": results.TASK, "task_id": event.task_id, "ended_at": end.at or event.occurred_at}
        for one in end.states:
            row = {"id": one.id, "state": one.state, "content": one.content, "expires_s": one.expires_s}
            states[one.secondhand].append(row | about)
        steps += [_row_of(step, event) for step in end.steps]
        for chord in end.chords:
            steps.append(_row_of(chord.step, event) | {"state": BLOCKED})
            join = {"join_id": chords.join_id_of(chord.id), "size": chord.size}
            begun.append(join | {"key": chord.step.key, "queue_id": event.queue_id})
    for secondhand, rows in sorted(states.items()):
        yield _WRITE_STATES[secondhand].of(sorted(rows, key=itemgetter("id"))), {}
    if begun:
        yield _BEGIN_CHORDS.of(sorted(begun, key=itemgetter("join_id"))), {}
    if steps:
        yield _WRITE_STEPS.of(sorted(steps, key=itemgetter("key"))), {}


def _row_of(step: Step, event: Event) -> dict[str, Any]:
    return {
        **{name: getattr(step, name) for name in step.__struct_fields__},
        "queue_id": event.queue_id,
        "bytes": len(step.request.encode()),
        "state": "waiting" if step.reason is None else "refused",
        "at": event.occurred_at,
    }


def _followed_retries(events: Sequence[Event]) -> Iterator[Asked]:
    for event in events:
        if event.retry_of and event.state == SUCCEEDED:
            yield _FOLLOW_RETRY, {name: getattr(event, name) for name in _FOLLOW_RETRY.names}


def _chord_reports(ends: Sequence[tuple[Event, End]]) -> dict[str, dict[str, joins.Report]]:
    reports: dict[str, dict[str, joins.Report]] = defaultdict(dict)
    for member in (member for _, end in ends for member in end.members):
        of_chord = reports[chords.join_id_of(member.chord)]
        if member.succeeded or member.id not in of_chord:
            of_chord[member.id] = joins.Report(SUCCEEDED if member.succeeded else FAILED, member.position)
    return reports
