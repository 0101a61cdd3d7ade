"""Read the tasks that wait for other tasks, with their progress, for the dashboard and for commands such as `status`.

A *flow* is one join together with its blocked row. A task with `after` has no join until its first check.

However many joins there are, a statement reads a bounded number of rows: flows are counted up to MAX_ROWS, and a report
normally gives details for only the first MAX_NAMED.

A *lost* chord has a join, but no blocked row: its members have finished, but the chord itself was never written.

This module treats rows and joins that name no queue as belonging to the reader's own.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from orbit.protocol.celery import ANNOUNCEMENTS, spellings_of
from receiver.core.records.access import RowReader
from receiver.core.records.event_sql import SELECT_SCOPES
from receiver.core.records.join_states import (
    CHORD_PREFIX,
    FAILED,
    HOLDING_STATES,
    MISSING,
    OPEN_JOIN_STATES,
    PENDING,
    SUCCEEDED,
    Join,
    JoinState,
    chord_join_id,
)
from receiver.core.records.outbox.rows import CALL_TIMEOUT_S, MAX_NAMED, MAX_ROWS, STATES_AND_QUEUES
from receiver.core.records.outbox.states import NO_QUEUE, RowState, decode_after
from receiver.flows.records import blocked
from receiver.flows.records.joins import lookups
from receiver.flows.records.results.rows import stored_id
from receiver.flows.records.results.statements import FAILED_STEPS
from receiver.outbox.records.revocations import REVOKED

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool


_TASK_RAISED: Final = "TASK_RAISED"
_NO_RUN: Final = 0
"""The `run` of a placeholder for a join that is not stored."""


class FlowMember(NamedTuple):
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

    `name` is that of the task, or of a chord's body, whose id in Celery is `callback_id`. `held_by` has the first
    members that keep the task from starting until an operator acts; a lost chord has any of its members there.
    `pending` has the first ones that have not finished.
    """

    join: Join
    name: str | None = None
    callback_id: str | None = None
    held_by: tuple[FlowMember, ...] = ()
    pending: tuple[FlowMember, ...] = ()

    @property
    def chord(self) -> str | None:
        return self.join.id.removeprefix(CHORD_PREFIX) if self.join.is_chord else None

    @property
    def state(self) -> str:
        """The state as it is shown. A chord counts as failed once one member has failed, as Celery will be told."""
        if self.join.state == JoinState.UNKNOWN:
            return "lost"
        if self.join.is_chord and self.join.state == JoinState.HELD:
            return JoinState.FAILED.value
        return str(self.join.state)


def _flow_of(row: blocked.BlockedNames, join: Join | None) -> Flow:
    if join is None or join.state not in OPEN_JOIN_STATES:
        join = Join(
            id=row.join_id,
            key=row.key,
            queue_id=row.queue_id,
            any_end=False,
            run=_NO_RUN,
            size=None,
            succeeded=0,
            failed=0,
            missing=0,
            state=JoinState.WAITING,
        )
    return Flow(join, row.callback, row.callback_id) if join.is_chord else Flow(join, row.handler)


class FlowOverview(NamedTuple):
    """The flows that have not finished. Each kind is counted up to a limit, and the newest are first.

    `held` are tasks with `after`, while `failed` and `lost` are chords. `unchecked_s` says by how many seconds the
    receiver is late with its periodic check of a blocked row.
    """

    waiting: int = 0
    held: tuple[Flow, ...] = ()
    failed: tuple[Flow, ...] = ()
    lost: tuple[Flow, ...] = ()
    unchecked_s: float = 0.0


class FlowReader:
    """Reads flows for the commands and pages of the receiver of the queue `queue_id`.

    Only `lost`, and `find` when it searches by a callback's id, are limited to that queue. All else covers every queue
    in the database.

    The methods raise NotCommitted, and are safe to cancel.
    """

    def __init__(self, lane: Lane | LanePool, queue_id: str, *, budget_s: float = CALL_TIMEOUT_S) -> None:
        self._rows = RowReader(lane, {}, budget_s)
        self._queue_id = queue_id

    async def overview(self, *, described: int = MAX_NAMED) -> FlowOverview | None:
        """Return the unfinished flows, or None if there are none. The first `described` of each kind get details."""
        groups = await self._rows.fetch(STATES_AND_QUEUES)
        queues = [queue_id.decode(errors="replace") for state, queue_id in groups if state == RowState.BLOCKED.encode()]
        lost = await self.lost()
        if not queues and not lost:
            return None
        stuck = await self._held_or_failed()
        ((waiting,),) = await self._rows.fetch(lookups.COUNT_IN_STATE, state=JoinState.WAITING.value, most=MAX_ROWS)
        unchecked = [
            (await self._rows.fetch(blocked.UNCHECKED, queue_id=queue_id, most=MAX_ROWS))[0] for queue_id in queues
        ]
        return FlowOverview(
            waiting=min(waiting + sum(new_rows for new_rows, _ in unchecked), MAX_ROWS),
            held=await self.describe_first([flow for flow in stuck if not flow.chord], described),
            failed=await self.describe_first([flow for flow in stuck if flow.chord], described),
            lost=await self.describe_first(lost, described),
            unchecked_s=float(max([0, *(late_s for _, late_s in unchecked)])),
        )

    async def lost(self) -> tuple[Flow, ...]:
        flows = [Flow(row.join) for row in await lookups.fetch_newest(self._rows, JoinState.UNKNOWN, MAX_ROWS)]
        return tuple(flow for flow in flows if flow.chord and flow.join.queue_id in {self._queue_id, NO_QUEUE})

    async def held_keys(self) -> list[str]:
        return [flow.join.key for flow in await self._held_or_failed() if flow.join.key]

    async def _held_or_failed(self) -> list[Flow]:
        """Return the flows that need an operator. One that is cancelled does not, because its next check ends it."""
        held = await lookups.fetch_newest(self._rows, JoinState.HELD, MAX_ROWS)
        failed = await lookups.fetch_newest(self._rows, JoinState.FAILED, MAX_ROWS)
        return [Flow(row.join) for row in held + failed if row.is_blocked and not row.is_cancelled]

    async def describe_first(self, flows: Sequence[Flow], count: int) -> tuple[Flow, ...]:
        named = await self._with_names([flow.join for flow in flows[:count]])
        first = [await self._with_holders(flow) for flow in named]
        return (*first, *flows[count:MAX_ROWS])

    async def of_keys(self, keys: Sequence[str]) -> list[Flow]:
        """Return the flows of the blocked rows with these keys, with their names, but without their members."""
        rows = (await self._fetch_names(keys)).values()
        ids = [row.join_id for row in rows]
        # The row of a chord with a large message does not name its join.
        large_chord_keys = [row.key for row in rows if row.handler in ANNOUNCEMENTS and row.chord is None]
        states = (JoinState.WAITING, JoinState.HELD, JoinState.FAILED)
        joins = await lookups.fetch_by_ids_or_keys(self._rows, ids, large_chord_keys, *states)
        by_row = {(join.key, join.queue_id): join for join in joins}
        return [_flow_of(row, by_row.get((row.key, row.queue_id))) for row in rows]

    async def find(self, text: str) -> Flow | None:
        """Return a flow with its members, by its task's key, or by the id of a chord's group or of its callback."""
        flows = await self.of_keys([text]) if text.isascii() else []
        ids = spellings_of(text)  # an operator may type a UUID in capitals, or without its hyphens
        if not flows:
            join_ids = [chord_join_id(stored_id(spelling)) for spelling in ids]
            chords = await lookups.fetch_by_ids(self._rows, join_ids)
            flows = await self._with_names([join for join in chords if join.state in OPEN_JOIN_STATES])
        if not flows:
            for queue_id in (self._queue_id, NO_QUEUE):
                rows = await self._rows.fetch(blocked.BY_CALLBACK, queue_id=queue_id, ids=ids)
                flows += await self.of_keys([key for (key,) in rows])
        return await self.with_members(flows[0]) if flows else None

    async def _with_names(self, joins: Sequence[Join]) -> list[Flow]:
        rows = await self._fetch_names([join.key for join in joins if join.key])
        return [_flow_of(row, join) if (row := rows.get((join.key, join.queue_id))) else Flow(join) for join in joins]

    async def with_members(self, flow: Flow) -> Flow:
        join = flow.join
        if join.run != _NO_RUN or join.is_chord:
            return (await self._with_holders(flow))._replace(pending=await self._fetch_members(join, [PENDING]))
        # The join does not exist yet, so the keys of the members are still in the blocked row.
        for (text,) in await self._rows.fetch(blocked.READ_AFTER_KEYS, key=join.key, queue_id=join.queue_id):
            with suppress(msgspec.MsgspecError):  # a worker has just made the join, or will refuse the damaged row
                keys = decode_after(text).keys
                pending = tuple(FlowMember(key, PENDING) for key in keys[: lookups.MEMBERS_NAMED])
                return flow._replace(join=join._replace(size=len(keys)), pending=pending)
        return flow

    async def _fetch_names(self, keys: Sequence[str]) -> dict[tuple[str | None, str], blocked.BlockedNames]:
        rows = [blocked.BlockedNames._make(row) for row in await self._rows.fetch(blocked.NAMES, keys=list(keys))]
        return {(row.key, row.queue_id): row for row in rows}

    async def _with_holders(self, flow: Flow) -> Flow:
        join = flow.join
        if join.state == JoinState.UNKNOWN:
            return flow._replace(held_by=await self._fetch_members(join, [SUCCEEDED, FAILED]))
        if join.state not in {JoinState.HELD, JoinState.FAILED}:
            return flow
        # With `any_end`, the task starts however its members end, so only a member that does not exist can hold it.
        members = await self._fetch_members(join, [MISSING] if join.any_end else HOLDING_STATES)
        if join.is_chord:
            return flow._replace(held_by=await self._with_failure_details(members))
        rows = await self._rows.fetch(
            blocked.TASKS_OF_KEYS, ids=[member.id for member in members], queue_id=join.queue_id
        )
        tasks = {key: (task_id, bool(is_cancelled)) for key, task_id, is_cancelled in rows}
        holders = tuple(FlowMember(member.id, member.state, *tasks.get(member.id, ())) for member in members)
        return flow._replace(held_by=holders)

    async def _with_failure_details(self, members: Sequence[FlowMember]) -> tuple[FlowMember, ...]:
        """Give each failed member of a chord the id of the task to retry, and a more exact state than FAILED.

        The task that has written the member's state can be an announcement, of a step's end or of an inner chord's
        callback. The error code that matters is then the one that it has announced.
        """
        scopes = await self._rows.fetch(SELECT_SCOPES)
        names, queues = [name for name, _ in scopes], [queue_id for _, queue_id in scopes]
        rows = await self._rows.fetch(FAILED_STEPS, ids=[member.id for member in members], names=names, queues=queues)
        announcements = await blocked.read_announcements(self._rows, [key for *_, key, _ in rows if key])
        announced_codes = {announcement.key: announcement.code for announcement in announcements}
        chord_keys = {announcement.key for announcement in announcements if announcement.is_chord}
        described = {}
        for member_id, state, task_id, key, code in rows:
            is_cancelled_callback = key in chord_keys and state == REVOKED
            # An ordinary task tells Celery of its exception itself. Only that of an `exactly_once` task is announced:
            # its function runs in the transaction that stores its result, and that result has then been discarded.
            if announced_codes.get(key) == _TASK_RAISED:
                described[member_id] = FlowMember(member_id, "DISCARDED", task_id)
            elif is_cancelled_callback or (code or announced_codes.get(key)) in {REVOKED, "EXPIRED"}:
                described[member_id] = FlowMember(member_id, "CANCELLED", task_id, is_cancelled=True)
            else:
                described[member_id] = FlowMember(member_id, FAILED, task_id)
        return tuple(described.get(member.id, member) for member in members)

    async def _fetch_members(self, join: Join, states: list[str]) -> tuple[FlowMember, ...]:
        rows = await self._rows.fetch(lookups.MEMBERS_BY_STATE, id=join.id, run=join.run, states=states)
        return tuple(FlowMember(*row) for row in rows)
