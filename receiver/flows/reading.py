"""Flows for people: each task that waits for others, with its progress and what holds it. Only reads.

A *flow* here is one join with its blocked row. Every statement has a bound that does not depend on the number of joins.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from receiver.flows import joins
from receiver.flows.checks import LONGEST_S
from receiver.flows.decision import AFTER, CHORD, FAILED, MISSING, SUCCEEDED, Join, State
from receiver.inbox.access import Rows, if_migrated, sql
from receiver.outbox.after import BLOCKED
from receiver.outbox.request import NO_QUEUE
from receiver.outbox.rows import CALL_S, MOST, NAMED, Outbox

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.statement import Parameter, Statement

MEMBERS_NAMED: Final = 5
"""At most this many members of one flow are read."""

_HOLDING: Final = [FAILED, "CANCELLED", "NEEDS_REVIEW", "REFUSED", "DISCARDED", MISSING]
_JOIN: Final = ", ".join(f"j.{name}" for name in joins.COLUMNS.split(", "))
_ITS_ROW: Final = (
    "receiver_outbox AS o FORCE INDEX (PRIMARY)"
    f" ON o.operation_key = j.operation_key AND o.queue_id = j.queue_id AND o.state = '{BLOCKED}'"
)
_BY_STATE: Final = "receiver_joins FORCE INDEX (by_state) WHERE state = $state"
_BLOCKED: Final = f"receiver_outbox FORCE INDEX (by_state) WHERE state = '{BLOCKED}' AND queue_id = $queue_id"

HAS_TABLES: Final = sql("SELECT 1 FROM receiver_joins, receiver_members WHERE FALSE")
QUEUES: Final = sql(f"SELECT state, queue_id FROM receiver_outbox GROUP BY state, queue_id LIMIT {MOST}")
BLOCKED_ROWS: Final = sql(
    "SELECT COUNT(*), COALESCE(TIMESTAMPDIFF(SECOND, MIN(created_at), UTC_TIMESTAMP(6)), 0)"
    f" FROM (SELECT created_at FROM {_BLOCKED} LIMIT {MOST}) AS found"
)
COUNT_JOINS: Final = sql(f"SELECT COUNT(*) FROM (SELECT 1 FROM {_BY_STATE} LIMIT {MOST}) AS found")
IN_STATE: Final = sql(
    f"SELECT {_JOIN}, o.operation_key IS NOT NULL, (SELECT MAX(r.revoked_at) FROM receiver_revocations AS r"
    " WHERE r.kind = 'key' AND r.target = j.operation_key AND (j.queue_id = '' OR r.queue_id IN (j.queue_id, '')))"
    f" >= o.created_at FROM (SELECT * FROM {_BY_STATE} ORDER BY changed_at DESC LIMIT {MOST}) AS j"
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
NAMES: Final = sql(
    "SELECT operation_key, queue_id, handler, "
    + ", ".join(
        f"IF(JSON_VALID(request), request->>'{path}', NULL)"
        for path in ("$.payload.headers.task", "$.payload.headers.id")
    )
    + f" FROM receiver_outbox FORCE INDEX (PRIMARY) WHERE operation_key IN ($keys) LIMIT {MOST}"
)
MEMBERS: Final = sql(
    "SELECT member_id, state FROM receiver_members FORCE INDEX (PRIMARY)"
    f" WHERE join_id = $id AND run = $run AND state IN ($states) ORDER BY member_id LIMIT {MEMBERS_NAMED}"
)


class Member(NamedTuple):
    """A task that a flow waits for. `id` is its key, or in a chord Celery's id. `task_id` is Orbit's id of a key."""

    id: str
    state: str
    task_id: str | None = None


class Flow(NamedTuple):
    """A task that waits for others. Only `Flows.described` fills the members after `join`.

    `name` is that of the task, or of a chord's callback, whose id in Celery is `callback_id`. `held_by` has the first
    members that have ended without a success or are missing. A lost chord has any of its members there.
    """

    join: Join
    name: str | None = None
    callback_id: str | None = None
    held_by: tuple[Member, ...] = ()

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
        self._outbox = Outbox(lane, queue_id, budget_s=budget_s)
        self._queue_id = queue_id

    async def overview(self, *, described: int = NAMED) -> Overview | None:
        """Return the flows that are not over, or None if there are none. The first few of each kind are described."""
        queues = [queue_id for state, queue_id in await self._fetch(QUEUES) if state == BLOCKED]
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
            held=await self._first_described([one for one in stuck if not one.chord], described),
            failed=await self._first_described([one for one in stuck if one.chord], described),
            lost=await self._first_described(lost, described),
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

    async def _in_state(self, state: State) -> list[Flow]:
        """A task whose cancellation is pending needs nobody, because its next check ends it."""
        rows = await self._fetch(IN_STATE, state=state.value)
        return [Flow(Join._make(join)) for *join, is_blocked, is_cancelled in rows if is_blocked and not is_cancelled]

    async def _first_described(self, flows: Sequence[Flow], count: int) -> tuple[Flow, ...]:
        return (*await self.described(flows[:count]), *flows[count:MOST])

    async def described(self, flows: Sequence[Flow]) -> list[Flow]:
        """Return the flows with their names, and with what holds them."""
        return [one._replace(held_by=await self._held_by(one)) for one in await self._named(flows)]

    async def _named(self, flows: Sequence[Flow]) -> list[Flow]:
        rows = await self._fetch(NAMES, keys=[one.join.key for one in flows if one.join.key])
        names = {(key, queue_id): rest for key, queue_id, *rest in rows}
        named = []
        for flow in flows:
            handler, callback, callback_id = names.get((flow.join.key, flow.join.queue_id), (None, None, None))
            name, callback_id = (callback, callback_id) if flow.chord else (handler, None)
            named.append(flow._replace(name=name, callback_id=callback_id))
        return named

    async def _held_by(self, flow: Flow) -> tuple[Member, ...]:
        join = flow.join
        if join.state == State.WAITING:
            return ()
        if join.state == State.UNKNOWN:
            return await self._members(join, [SUCCEEDED, FAILED])
        return await self._members(join, [MISSING] if join.any_end else _HOLDING)

    async def _members(self, join: Join, states: list[str]) -> tuple[Member, ...]:
        members = [Member(*row) for row in await self._fetch(MEMBERS, id=join.id, run=join.run, states=states)]
        entries = [] if join.is_chord else await self._outbox.keyed(*(one.id for one in members))
        task_ids = {one.key: one.task_id for one in entries if one.task_id and join.queue_id in {one.queue, NO_QUEUE}}
        return tuple(one._replace(task_id=task_ids.get(one.id)) for one in members)

    async def _fetch(self, statement: Statement, **given: Parameter) -> list[tuple[Any, ...]]:
        return await if_migrated(self._rows.fetch(statement, **given)) or []
