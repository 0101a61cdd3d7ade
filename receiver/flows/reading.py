"""Flows for people: each task that waits for others, with its progress and what holds it. Only reads.

A *flow* here is one join with its blocked row. Every statement has a bound that does not depend on the number of joins.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from orbit.protocol.celery import ANNOUNCEMENTS, spellings_of
from receiver.flows.checks import LONGEST_S
from receiver.inbox.statements import SELECT_SCOPES
from receiver.outbox import after
from receiver.outbox.after import BLOCKED
from receiver.outbox.request import NO_QUEUE
from receiver.outbox.revocations import REVOKED
from receiver.outbox.rows import CALL_S, MOST, NAMED
from receiver.records.access import Rows, if_migrated, sql
from receiver.records.joins.states import (
    AFTER,
    CHORD,
    COLUMNS,
    FAILED,
    MISSING,
    OPEN,
    PENDING,
    SUCCEEDED,
    Join,
    State,
    id_of_after,
    join_id_of,
)
from receiver.records.results.rows import stored_id

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.statement import Parameter, Statement

MEMBERS_NAMED: Final = 5
"""At most this many members of one flow are read."""
SEARCHED: Final = 10_000
"""What has no index is only searched among so many of the newest chords."""

_TASK_RAISED: Final = "TASK_RAISED"
_NO_RUN: Final = 0
"""Marks a join that is not stored."""
_HOLDING: Final = [FAILED, "CANCELLED", "NEEDS_REVIEW", "REFUSED", "DISCARDED", MISSING]
_JOIN: Final = ", ".join(f"j.{name}" for name in COLUMNS.split(", "))
_ITS_ROW: Final = (
    "receiver_outbox AS o FORCE INDEX (PRIMARY)"
    f" ON o.operation_key = j.operation_key AND o.queue_id = j.queue_id AND o.state = '{BLOCKED}'"
)
_BY_STATE: Final = "receiver_joins FORCE INDEX (by_state) WHERE state = $state"
_BLOCKED: Final = f"receiver_outbox FORCE INDEX (by_state) WHERE state = '{BLOCKED}' AND queue_id = $queue_id"
_IN_PAYLOAD: Final = "IF(JSON_VALID(request), request->>'$.payload.{}', NULL)"
_IS_CANCELLED: Final = (
    "(SELECT MAX(r.revoked_at) FROM receiver_revocations AS r WHERE r.kind = 'key' AND r.target = o.operation_key"
    " AND (o.queue_id = '' OR r.queue_id IN (o.queue_id, ''))) >= o.created_at"
)

HAS_TABLES: Final = sql("SELECT 1 FROM receiver_joins, receiver_members WHERE FALSE")
QUEUES: Final = sql(
    f"SELECT state = '{BLOCKED}', CAST(queue_id AS BINARY) FROM receiver_outbox GROUP BY state, queue_id LIMIT {MOST}"
)
"""The texts of an edited row need not be valid UTF-8."""
BLOCKED_ROWS: Final = sql(
    "SELECT COUNT(*), COALESCE(TIMESTAMPDIFF(SECOND, MIN(created_at), UTC_TIMESTAMP(6)), 0)"
    f" FROM (SELECT created_at FROM {_BLOCKED} LIMIT {MOST}) AS found"
)
COUNT_JOINS: Final = sql(f"SELECT COUNT(*) FROM (SELECT 1 FROM {_BY_STATE} LIMIT {MOST}) AS found")
IN_STATE: Final = sql(
    f"SELECT {_JOIN}, o.operation_key IS NOT NULL, {_IS_CANCELLED}"
    f" FROM (SELECT * FROM {_BY_STATE} ORDER BY changed_at DESC LIMIT {MOST}) AS j"
    f" LEFT JOIN {_ITS_ROW} ORDER BY j.changed_at DESC"
)
"""The newest joins in a state, each with whether its row is blocked, and whether its task is cancelled."""
UNCHECKED: Final = sql(
    "SELECT COUNT(*) - COUNT(j.join_id), COALESCE(MAX(TIMESTAMPDIFF(SECOND,"
    " IF(j.join_id IS NULL, o.created_at, GREATEST(o.created_at, o.due_at)), UTC_TIMESTAMP(6))), 0)"
    f" FROM (SELECT operation_key, queue_id, created_at, due_at FROM {_BLOCKED}"
    f" AND due_at <= ADDDATE(UTC_TIMESTAMP(6), INTERVAL {LONGEST_S} SECOND) ORDER BY due_at LIMIT {MOST}) AS o"
    f" LEFT JOIN receiver_joins AS j ON j.join_id = RTRIM(CONCAT('{AFTER}', o.operation_key, ' ', o.queue_id))"
    " AND j.state IN ('waiting', 'held')"
)
"""How many rows with `after` have no join yet, and for how many seconds a check is overdue. A check that fails has
postponed its row all the same, so a row without a join is late by its whole age."""
JOINS: Final = sql(f"SELECT {_JOIN} FROM receiver_joins AS j FORCE INDEX (PRIMARY) WHERE j.join_id IN ($ids)")
BY_KEY: Final = sql(
    f"SELECT {_JOIN} FROM (SELECT * FROM {_BY_STATE} ORDER BY changed_at DESC LIMIT {SEARCHED}) AS j"
    " WHERE j.operation_key IN ($keys)"
)
NAMES: Final = sql(
    "SELECT operation_key, queue_id, handler, "
    + ", ".join(_IN_PAYLOAD.format(path) for path in ("headers.task", "headers.id", "end.chord"))
    + f" FROM receiver_outbox FORCE INDEX (PRIMARY) WHERE operation_key IN ($keys) AND state = '{BLOCKED}'"
)
"""The columns of `_Names`."""
BY_CALLBACK: Final = sql(
    f"SELECT operation_key FROM (SELECT operation_key, queue_id, due_at FROM {_BLOCKED}"
    f" ORDER BY due_at DESC LIMIT {SEARCHED}) AS newest"
    " STRAIGHT_JOIN receiver_outbox FORCE INDEX (PRIMARY) USING (operation_key, queue_id)"
    f" WHERE CAST({_IN_PAYLOAD.format('headers.id')} AS BINARY) IN ($ids) ORDER BY newest.due_at DESC LIMIT 1"
)
"""No check of a chord is ever due, so the chords are the last of the blocked rows."""
NEW_KEYS: Final = sql(
    "SELECT SUBSTRING(CAST(request AS BINARY), request_bytes + 1) FROM receiver_outbox FORCE INDEX (PRIMARY)"
    " WHERE operation_key = $key AND queue_id = $queue_id"
)
MEMBERS: Final = sql(
    "SELECT member_id, state FROM receiver_members FORCE INDEX (PRIMARY)"
    f" WHERE join_id = $id AND run = $run AND state IN ($states) ORDER BY member_id LIMIT {MEMBERS_NAMED}"
)
TASKS_OF_KEYS: Final = sql(
    f"SELECT o.operation_key, o.task_id, {_IS_CANCELLED} FROM receiver_outbox AS o FORCE INDEX (PRIMARY)"
    " WHERE o.operation_key IN ($ids) AND ($queue_id = '' OR o.queue_id IN ($queue_id, '')) AND o.task_id IS NOT NULL"
)
FAILED_STEPS: Final = sql(
    "SELECT r.result_id, r.state, "
    + ", ".join(f"IF(JSON_VALID(i.event), i.event->>'$.{path}', NULL)" for path in ("labels.id", "key", "error_code"))
    + " FROM receiver_results AS r FORCE INDEX (PRIMARY) STRAIGHT_JOIN receiver_task_views AS v FORCE INDEX (PRIMARY)"
    " ON v.consumer_name IN ($names) AND v.queue_id IN ($queues) AND v.task_id = r.task_id"
    " STRAIGHT_JOIN receiver_inbox AS i FORCE INDEX (PRIMARY)"
    " ON i.consumer_name = v.consumer_name AND i.queue_id = v.queue_id AND i.event_id = v.last_event_id"
    " WHERE r.result_id IN ($ids) AND r.part = ''"
)
"""A member that is a chain goes by its last step, which never ran if an earlier one has failed. That one's end has
written the member's state."""
ANNOUNCED_CODES: Final = sql(
    f"SELECT operation_key, {_IN_PAYLOAD.format('end.code')}, {_IN_PAYLOAD.format('end.state')}"
    " FROM receiver_outbox FORCE INDEX (PRIMARY) WHERE operation_key IN ($keys)"
)
"""If an announcement has written a state, it has the error code of the task that it is about, or is a chord's task."""


class Member(NamedTuple):
    """A task that a flow waits for. `id` is its key, or in a chord Celery's id.

    `task_id` is the id that `orbit task retry` needs, if it is known. A retry is of no use if the task `is_cancelled`,
    as by a revocation or an expiry.
    """

    id: str
    state: str
    task_id: str | None = None
    is_cancelled: bool = False


class Flow(NamedTuple):
    """A task that waits for others.

    `name` is that of the task, or of a chord's callback, whose id in Celery is `callback_id`. `held_by` has the first
    members that keep the task from starting until a person acts; a lost chord has any of its members there. `pending`
    has the first ones that have not ended. A chord learns of most members only when they end.
    """

    join: Join
    name: str | None = None
    callback_id: str | None = None
    held_by: tuple[Member, ...] = ()
    pending: tuple[Member, ...] = ()

    @property
    def chord(self) -> str | None:
        """The id of a chord's group."""
        return self.join.id.removeprefix(CHORD) if self.join.is_chord else None

    @property
    def state(self) -> str:
        """The state in the user's words. A chord has failed with its first member, as Celery will be told."""
        if self.join.state == State.UNKNOWN:
            return "lost"
        return State.FAILED.value if self.join.is_chord and self.join.state == State.HELD else str(self.join.state)


class _Names(NamedTuple):
    """What a blocked row says about itself."""

    key: str
    queue_id: str
    handler: str
    callback: str | None
    callback_id: str | None
    chord: str | None

    @property
    def join_id(self) -> str:
        return join_id_of(self.chord or "") if self.handler in ANNOUNCEMENTS else id_of_after(self.key, self.queue_id)

    def flow(self, join: Join | None) -> Flow:
        """Without a join of its own, nothing is known of the row's members."""
        if join is None or join.state not in OPEN:
            join = Join(self.join_id, self.key, self.queue_id, False, _NO_RUN, None, 0, 0, 0, State.WAITING)
        return Flow(join, self.callback, self.callback_id) if join.is_chord else Flow(join, self.handler)


class Overview(NamedTuple):
    """The flows that are not over. Each kind is counted up to MOST, and the newest are first.

    `held` are the tasks with `after` that need a person, `failed` the chords with a failed member, and `lost` those
    whose members have ended without a chord. `unchecked_s` says for how long a worker should have looked at a blocked
    row. Without `has_tables`, none can.
    """

    waiting: int = 0
    held: tuple[Flow, ...] = ()
    failed: tuple[Flow, ...] = ()
    lost: tuple[Flow, ...] = ()
    unchecked_s: float = 0.0
    has_tables: bool = True


class Flows:
    """The flows, for the commands and pages of one queue's receiver. As `Outbox` does, it reports those of all queues.

    The methods raise NotCommitted, and are safe to cancel. Without the tables, they find no join.
    """

    def __init__(self, lane: Lane | LanePool, queue_id: str, *, budget_s: float = CALL_S) -> None:
        self._rows = Rows(lane, {}, budget_s)
        self._queue_id = queue_id

    async def overview(self, *, described: int = NAMED) -> Overview | None:
        """Return the flows that are not over, or None if there are none. The first few of each kind are described."""
        queues = [one.decode(errors="replace") for is_blocked, one in await self._fetch(QUEUES) if is_blocked]
        if await if_migrated(self._rows.fetch(HAS_TABLES)) is None:
            return await self._without_tables(queues) if queues else None
        lost = await self.lost()
        if not queues and not lost:
            return None
        stuck = [*await self._in_state(State.HELD), *await self._in_state(State.FAILED)]
        ((waiting,),) = await self._fetch(COUNT_JOINS, state=State.WAITING.value)
        unchecked = [(await self._fetch(UNCHECKED, queue_id=one))[0] for one in queues]
        return Overview(
            waiting=min(waiting + sum(new for new, _ in unchecked), MOST),
            held=await self.first_described([one for one in stuck if not one.chord], described),
            failed=await self.first_described([one for one in stuck if one.chord], described),
            lost=await self.first_described(lost, described),
            unchecked_s=float(max([0, *(late_s for _, late_s in unchecked)])),
        )

    async def _without_tables(self, queues: Sequence[str]) -> Overview:
        rows = [(await self._fetch(BLOCKED_ROWS, queue_id=one))[0] for one in queues]
        waiting, age_s = sum(count for count, _ in rows), max(age_s for _, age_s in rows)
        return Overview(waiting=min(waiting, MOST), unchecked_s=float(age_s), has_tables=False)

    async def lost(self) -> tuple[Flow, ...]:
        """Return this queue's chords whose members have ended, although the chord itself was never written."""
        rows = await self._fetch(IN_STATE, state=State.UNKNOWN.value)
        found = [Flow(Join._make(row[:-2])) for row in rows]
        return tuple(one for one in found if one.chord and one.join.queue_id in {self._queue_id, NO_QUEUE})

    async def held_keys(self) -> list[str]:
        """Return the keys of the newest blocked rows that a member holds, also of chords."""
        flows = [*await self._in_state(State.HELD), *await self._in_state(State.FAILED)]
        return [one.join.key for one in flows if one.join.key]

    async def _in_state(self, state: State) -> list[Flow]:
        """A task whose cancellation is pending needs nobody, because its next check ends it."""
        rows = await self._fetch(IN_STATE, state=state.value)
        return [Flow(Join._make(join)) for *join, is_blocked, is_cancelled in rows if is_blocked and not is_cancelled]

    async def first_described(self, flows: Sequence[Flow], count: int) -> tuple[Flow, ...]:
        """Add their names and holders to the first `count` flows. The others only have their joins."""
        names = await self._names([one.join.key for one in flows[:count] if one.join.key])
        first = []
        for flow in flows[:count]:
            named = names.get((flow.join.key, flow.join.queue_id))
            first.append(await self._with_holders(named.flow(flow.join) if named else flow))
        return (*first, *flows[count:MOST])

    async def of_keys(self, keys: Sequence[str]) -> list[Flow]:
        """Return the flows of the blocked rows with these keys, with their names, but without their members."""
        rows = (await self._names(keys)).values()
        found = await self._fetch(JOINS, ids=[one.join_id for one in rows])
        # The row of a chord with a large callback only refers to its message, and so does not name its join.
        large = [one.key for one in rows if one.handler in ANNOUNCEMENTS and one.chord is None]
        for state in (State.WAITING, State.HELD, State.FAILED):
            found += await self._fetch(BY_KEY, state=state.value, keys=large)
        by_row = {(one.key, one.queue_id): one for one in map(Join._make, found)}
        return [one.flow(by_row.get((one.key, one.queue_id))) for one in rows]

    async def find(self, text: str) -> Flow | None:
        """Return a flow with its members, by its task's key, or by the id of a chord's group or of its callback."""
        flows = await self.of_keys([text]) if text.isascii() else []
        ids = spellings_of(text)
        if not flows:
            join_ids = [join_id_of(stored_id(spelling)) for spelling in ids]
            chords = [Join._make(row) for row in await self._fetch(JOINS, ids=join_ids)]
            flows = [await self._of_chord(one) for one in chords if one.state in OPEN]
        for queue_id in () if flows else (self._queue_id, NO_QUEUE):
            flows += await self.of_keys([key for (key,) in await self._fetch(BY_CALLBACK, queue_id=queue_id, ids=ids)])
        return await self.with_members(flows[0]) if flows else None

    async def _of_chord(self, join: Join) -> Flow:
        named = (await self._names([join.key] if join.key else [])).get((join.key, join.queue_id))
        return named.flow(join) if named else Flow(join)

    async def with_members(self, flow: Flow) -> Flow:
        """Return a flow with the members that hold it, and with those that it still waits for."""
        join = flow.join
        if join.run != _NO_RUN or join.is_chord:
            return (await self._with_holders(flow))._replace(pending=await self._members(join, [PENDING]))
        for (text,) in await self._fetch(NEW_KEYS, key=join.key, queue_id=join.queue_id):
            with suppress(msgspec.MsgspecError):  # a worker has just made the join, or will refuse the damaged row
                keys = after.decode(text).keys
                pending = tuple(Member(key, PENDING) for key in keys[:MEMBERS_NAMED])
                return flow._replace(join=join._replace(size=len(keys)), pending=pending)
        return flow

    async def _names(self, keys: Sequence[str]) -> dict[tuple[str | None, str], _Names]:
        return {(row[0], row[1]): _Names._make(row) for row in await self._fetch(NAMES, keys=list(keys))}

    async def _with_holders(self, flow: Flow) -> Flow:
        join = flow.join
        if join.state == State.UNKNOWN:
            return flow._replace(held_by=await self._members(join, [SUCCEEDED, FAILED]))
        if join.state not in {State.HELD, State.FAILED}:
            return flow
        members = await self._members(join, [MISSING] if join.any_end else _HOLDING)
        if join.is_chord:
            return flow._replace(held_by=await self._failed_steps(members))
        rows = await self._fetch(TASKS_OF_KEYS, ids=[one.id for one in members], queue_id=join.queue_id)
        tasks = {member: (task_id, bool(is_cancelled)) for member, task_id, is_cancelled in rows}
        return flow._replace(held_by=tuple(Member(one.id, one.state, *tasks.get(one.id, ())) for one in members))

    async def _failed_steps(self, members: Sequence[Member]) -> tuple[Member, ...]:
        """Add to a chord's members which of their steps has failed, and in which way."""
        scopes = await self._fetch(SELECT_SCOPES)
        names, queues = [name for name, _ in scopes], [queue_id for _, queue_id in scopes]
        rows = await self._fetch(FAILED_STEPS, ids=[one.id for one in members], names=names, queues=queues)
        writers = await self._fetch(ANNOUNCED_CODES, keys=[key for *_, key, _ in rows if key])
        announced = {key: code for key, code, _ in writers}
        of_chords = {key for key, _, state in writers if state == "JOINED"}
        found = {}
        for member, state, step, key, code in rows:
            is_cancelled_callback = key in of_chords and state == REVOKED
            if announced.get(key) == _TASK_RAISED:  # only the exception of an `exactly_once` body is announced
                found[member] = Member(member, "DISCARDED", step)
            elif is_cancelled_callback or (code or announced.get(key)) in {REVOKED, "EXPIRED"}:
                found[member] = Member(member, "CANCELLED", step, is_cancelled=True)
            else:
                found[member] = Member(member, FAILED, step)
        return tuple(found.get(one.id, one) for one in members)

    async def _members(self, join: Join, states: list[str]) -> tuple[Member, ...]:
        return tuple(Member(*row) for row in await self._fetch(MEMBERS, id=join.id, run=join.run, states=states))

    async def _fetch(self, statement: Statement, **given: Parameter) -> list[tuple[Any, ...]]:
        return await if_migrated(self._rows.fetch(statement, **given)) or []
