"""Remove joins with their members, and the blocked rows of chords that can never run.

| a join                          | goes                                                                      |
| ------------------------------- | ------------------------------------------------------------------------- |
| of a chord that is not complete | when it is as old as a failed task, and no task leads to it; see `chords` |
| any other                       | when its task is due, and can neither run nor be retried                  |

Rows are locked without waiting, and each is deleted by its whole primary key; see `outbox`.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit.runtime.logs import get_logger
from receiver.inbox.statements import SELECT_SCOPES
from receiver.outbox.outcome import State as RowState
from receiver.outbox.request import NO_QUEUE
from receiver.outbox.rows import CALL_S, Outbox
from receiver.records.access import Rows, if_migrated, sql
from receiver.records.joins.states import CHORD, OPEN, SUCCEEDED, State
from receiver.records.outbox import pruning as outbox
from receiver.repair.prune.awaited import CHORDS_AHEAD_S
from receiver.repair.prune.chords import Chord, beyond_repair
from receiver.repair.prune.leftovers import can_run
from receiver.repair.prune.removal import BATCH
from receiver.repair.prune.sweep import LONG_AGO, paced

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction
    from orbit.sdk import OrbitClient
    from receiver.repair.prune.removal import Cutoffs
    from receiver.repair.prune.sweep import Commit

PAGE: Final = 500
MEMBERS_AT_ONCE: Final = 500

_JOINS: Final = "receiver_joins AS j FORCE INDEX (PRIMARY)"
_VERSION: Final = "j.join_id, j.state, j.changed_at, j.run"
_OPEN: Final = ", ".join(f"'{state}'" for state in OPEN)
_VIEW: Final = (
    "FROM receiver_task_views AS v FORCE INDEX (PRIMARY)"
    " WHERE v.consumer_name IN ($names) AND v.queue_id = $queue_id AND v.task_id = o.task_id"
    " ORDER BY v.task_version DESC LIMIT 1"
)
ANY: Final = sql("SELECT 1 FROM receiver_joins LIMIT 1")
OLD: Final = sql(
    f"SELECT {_VERSION}, j.operation_key, o.state, o.due_at, o.chosen_queue_id,"
    f" (SELECT v.state {_VIEW}), (SELECT v.updated_at {_VIEW}) FROM receiver_joins AS j FORCE INDEX (by_state)"
    " LEFT JOIN receiver_outbox AS o FORCE INDEX (PRIMARY)"
    " ON o.operation_key = j.operation_key AND o.queue_id = j.queue_id"
    " WHERE j.state = $state AND j.queue_id IN ($queue_id, '') AND j.changed_at >= $at"
    " AND (j.changed_at > $at OR j.join_id > $after) AND j.changed_at < $before"
    " ORDER BY j.changed_at, j.join_id LIMIT $most"
)
LOCK: Final = sql(f"SELECT {_VERSION} FROM {_JOINS} WHERE j.join_id IN ($ids) FOR UPDATE SKIP LOCKED")
LOCK_MEMBERS: Final = sql(
    "SELECT join_id, member_id FROM receiver_members FORCE INDEX (PRIMARY) WHERE join_id IN ($ids)"
    " LIMIT $most FOR UPDATE SKIP LOCKED"
)
DELETE_MEMBER: Final = sql("DELETE FROM receiver_members WHERE join_id = $id AND member_id = $member_id")
EMPTY: Final = sql(
    f"SELECT j.join_id FROM {_JOINS} WHERE j.join_id IN ($ids)"
    " AND (SELECT 1 FROM receiver_members AS m FORCE INDEX (PRIMARY) WHERE m.join_id = j.join_id LIMIT 1) IS NULL"
)
DELETE: Final = sql("DELETE FROM receiver_joins WHERE join_id = $id")
WAITING_KEYS: Final = sql(
    "SELECT operation_key FROM receiver_joins FORCE INDEX (by_state)"
    f" WHERE state IN ({_OPEN}) AND operation_key IN ($keys)"
)

_log: Final = get_logger(__name__)


class _Old(NamedTuple):
    """A join, with its task's row in the outbox and the view of that, as far as they exist."""

    id: str
    state: str
    changed_at: datetime
    run: int
    key: str | None
    row_state: str | None
    row_at: datetime | None
    chosen_queue_id: str | None
    view_state: str | None
    view_at: datetime | None

    @property
    def is_open_chord(self) -> bool:
        return self.id.startswith(CHORD) and self.state in OPEN


class Joins:
    """`commit` runs a transaction with an account that may delete. Without the tables, there is nothing to remove.

    The methods raise OrbitError and DatabaseError, and are safe to cancel and to repeat.
    """

    def __init__(self, client: OrbitClient, lane: Lane | LanePool, commit: Commit) -> None:
        self._client = client
        self._commit = commit
        self._queue_id = client.credentials.queue_id
        self._rows = Rows(lane, {"queue_id": self._queue_id}, CALL_S)
        self._outbox = Outbox(lane, self._queue_id)

    async def exist(self) -> bool:
        """Return whether there is any join."""
        return bool(await if_migrated(self._rows.fetch(ANY)))

    async def remove_finished(self, cutoffs: Cutoffs) -> None:
        """Remove the joins whose tasks need their members no more."""
        async for page in self._old(State, cutoffs.finished):
            await self._remove([one for one in page if not one.is_open_chord and await self._is_due(one, cutoffs)])

    async def _is_due(self, join: _Old, cutoffs: Cutoffs) -> bool:
        if join.chosen_queue_id not in {None, self._queue_id}:
            return False
        if join.row_state == RowState.DISCARDED:
            return join.row_at is not None and join.row_at < cutoffs.failed
        if join.row_state is not None:
            if join.row_state != RowState.SUBMITTED or join.view_state is None or join.view_at is None:
                return False
            if not cutoffs.is_due(join.view_state, join.view_at):
                return False
        # `receiver prune` deletes the row of a failed task even if a person can still retry that.
        return join.view_state == SUCCEEDED or join.key is None or not await can_run(self._client, join.key)

    async def remove_broken_chords(self, before: datetime) -> None:
        """Remove the chords that have stood still since this time, and that nobody can repair. It reads the outbox."""
        async for page in self._old(OPEN, before):
            chords = {
                Chord(one.id.removeprefix(CHORD), one.key, one.changed_at): one for one in page if one.is_open_chord
            }
            await self._remove([chords[one] for one in await beyond_repair(self._rows, await self._names(), chords)])

    async def remove_rows_without_chords(self, before: datetime) -> None:
        """Remove the blocked rows from before this time whose chords were removed, or have been sent again."""
        since = await self._outbox.now() + timedelta(seconds=CHORDS_AHEAD_S)
        async for page in self._outbox.pages(RowState.BLOCKED, since=since, queues=(self._queue_id, NO_QUEUE)):
            old = [one for one in page if one.created_at < before]
            if (rows := await if_migrated(self._rows.fetch(WAITING_KEYS, keys=[one.key for one in old]))) is None:
                return
            waiting = {key for (key,) in rows}
            for entries in await outbox.in_batches(self._rows, [one for one in old if one.key not in waiting]):
                if await paced(self._commit(partial(outbox.remove, entries))):
                    _log.warning("chords given up", keys=", ".join(one.key for one in entries))

    async def _names(self) -> list[str]:
        """Return the names under which this queue's results are stored. A list in SQL must not be empty."""
        return [name for name, queue_id in await self._rows.fetch(SELECT_SCOPES) if queue_id == self._queue_id] or [""]

    async def _old(self, states: Iterable[State], before: datetime) -> AsyncIterator[list[_Old]]:
        if not await self.exist():
            return
        fetch = partial(self._rows.fetch, OLD, names=await self._names(), before=before, most=PAGE)
        for state in states:
            at, after = LONG_AGO, ""
            while page := [_Old._make(row) for row in await fetch(state=state.value, at=at, after=after)]:
                at, after = page[-1].changed_at, page[-1].id
                yield page

    async def _remove(self, joins: Sequence[_Old]) -> None:
        for start in range(0, len(joins), BATCH):
            while await paced(self._commit(partial(_delete, joins[start : start + BATCH]))):
                pass


async def _delete(joins: Sequence[_Old], tx: Transaction) -> bool:
    """Delete some members of those joins that have not changed, and each join after its last. Return if more remain."""
    unchanged = {(one.id, one.state, one.changed_at, one.run) for one in joins}
    ids = [row[0] for row in await tx.fetch(LOCK, {"ids": [one.id for one in joins]}) if tuple(row) in unchanged]
    if not ids:
        return False
    if members := await tx.fetch(LOCK_MEMBERS, {"ids": ids, "most": MEMBERS_AT_ONCE}):
        await tx.together(*((DELETE_MEMBER, {"id": join_id, "member_id": one}) for join_id, one in members))
    if empty := await tx.fetch(EMPTY, {"ids": ids}):
        await tx.together(*((DELETE, {"id": join_id}) for (join_id,) in empty))
    return len(members) == MEMBERS_AT_ONCE
