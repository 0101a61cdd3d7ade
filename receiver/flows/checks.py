"""Poll the tasks that were submitted with `after=[keys]`, and release those that need not wait any longer.

A member is normally counted by the transaction that stores its result. That misses it if the join is created later or
at the same moment, or if the member is never sent and so has no result. So a regular check creates the join of a new
row, and looks the members up in the outbox and in the views. It reads them without locks, so it can miss a result that
is just being stored. The next check finds that one: a row is checked again and again, with a backoff, for as long as it
is blocked.

A row is *new* until its keys have been moved into its join.
"""

from __future__ import annotations

from collections import defaultdict, deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from orbit.mysql.errors import CommitUnconfirmed, NotCommitted
from receiver.core.records.access import RowReader
from receiver.core.records.join_states import (
    MISSING,
    OPEN_JOIN_STATES,
    PENDING,
    SUCCEEDED,
    Join,
    JoinState,
    after_join_id,
)
from receiver.core.records.outbox import successors, transitions
from receiver.core.records.outbox.states import ALREADY_DONE, NO_QUEUE, decode_after
from receiver.flows import joins
from receiver.flows.records import blocked
from receiver.flows.records.joins import changes, lookups
from receiver.outbox.outcome import DAMAGED
from receiver.outbox.poll_timer import note_write
from receiver.outbox.records.progress import Progress

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Transaction

_CALL_TIMEOUT_S: Final = 10.0
_MAX_MEMBERS_PER_BATCH: Final = 1000
"""About so many members are checked in one transaction, unless one row has more."""
_TYPICAL_KEY_BYTES: Final = 35


class JoinChecker:
    """Checks the blocked rows of one queue. Any number of processes can do so at once.

    `compare` looks up in Orbit the released rows that a replay has written; see
    `receiver.core.records.outbox.replayed`.
    """

    def __init__(
        self,
        lanes: Lane | LanePool,
        queue_id: str,
        names: Callable[[], Sequence[str]],
        compare: Callable[[], Awaitable[object]] | None = None,
    ) -> None:
        self._lanes = lanes
        self._rows = RowReader(lanes, {}, _CALL_TIMEOUT_S)
        self._queue_id = queue_id
        self._names = names
        self._compare = compare

    async def check_due(self) -> int:
        """Check the urgent rows and some that are due, and return the number of the latter.

        Raises DatabaseError. Safe to cancel and to repeat.
        """
        due = []
        for queue_id in (self._queue_id, NO_QUEUE):  # a row that names no queue is ours too
            # Rows are claimed in a transaction of their own, because the check must lock a join before its row. If the
            # check fails, the row is due again later.
            due += await self._lanes.run(partial(_claim_due_rows, queue_id), budget_s=_CALL_TIMEOUT_S)
        urgent = map(blocked.DueRow._make, await self._rows.fetch(blocked.URGENT, own=self._queue_id))
        await self._check_all(list(dict.fromkeys([*urgent, *due])))
        return len(due)

    async def check(self, key: str, queue_id: str) -> None:
        """Check one row, whether or not it is due. Raises DatabaseError. Safe to cancel and to repeat."""
        # The row may have no join yet. Any `new_bytes` above 0 makes the check create one.
        await self._check_all([blocked.DueRow(key, queue_id, new_bytes=1)])

    async def _check_all(self, rows: Sequence[blocked.DueRow]) -> None:
        sizes = {join.id: join.size for join in await lookups.fetch_by_ids(self._rows, [row.join_id for row in rows])}
        batches = deque(_split_into_batches(rows, sizes))
        has_released, failure = False, None
        while batches:
            batch = batches.popleft()
            try:
                has_released |= await self._lanes.run(partial(self._check_batch, batch), budget_s=_CALL_TIMEOUT_S)
            except (NotCommitted, CommitUnconfirmed) as error:
                failure = failure or error
                if len(batch) > 1:
                    batches.extend([row] for row in batch)
        if (has_released or isinstance(failure, CommitUnconfirmed)) and self._compare is not None:
            await self._compare()
        if failure is not None:
            raise failure

    async def _check_batch(self, rows: Sequence[blocked.DueRow], tx: Transaction) -> bool:
        """Return whether a row was released because its members have ended."""
        queue_id, by_id = rows[0].queue_id, {row.join_id: row for row in rows}
        if rows[0].new_bytes:
            for join in await changes.lock_or_create(tx, by_id, queue_id):
                await _initialize_join(tx, join, by_id[join.id])
        members, revoked, stored_joins = await tx.together(
            (lookups.OPEN_MEMBERS, {"ids": list(by_id), "names": list(self._names())}),
            (blocked.CANCELLED, {"keys": [row.key for row in rows], "queue_id": queue_id, "own": self._queue_id}),
            (lookups.BY_ID, {"ids": list(by_id)}),
        )
        updates = _find_member_updates(members.rows)
        cancelled = {after_join_id(key, queue_id) for (key,) in revoked.rows}
        ready = [join.id for join in map(Join._make, stored_joins.rows) if join.state == JoinState.READY]
        locked = await changes.lock(tx, cancelled.union(updates, ready))
        for join in locked:
            # A cancelled task is released too, and is sent even if a replay has written it. A worker then finds the
            # revocation and does not call the task, which so gets a result like any other cancelled one.
            is_cancelled = join.id in cancelled and join.state in OPEN_JOIN_STATES
            if is_cancelled and await joins.release(tx, join, may_be_replay=False):
                await changes.close(tx, join)
        uncancelled = [join for join in locked if join.id not in cancelled]
        released = await joins.count_members(tx, uncancelled, updates, may_be_replay=True)
        if released or cancelled:
            tx.when_over(lambda _: note_write())
        return bool(released)


async def _claim_due_rows(queue_id: str, tx: Transaction) -> list[blocked.DueRow]:
    """The next check is postponed, so that no other process takes these rows."""
    rows = [blocked.DueRow._make(row) for row in await tx.fetch(blocked.LOCK_DUE, {"queue_id": queue_id})]
    if rows:
        await tx.execute(transitions.POSTPONE_CHECK, {"queue_id": queue_id, "keys": [row.key for row in rows]})
    return rows


def _split_into_batches(
    rows: Iterable[blocked.DueRow], sizes: Mapping[str, int | None]
) -> Iterator[list[blocked.DueRow]]:
    """Divide rows among transactions.

    New rows are never mixed with others. Their joins are locked when they are created, and the others' only later, so a
    mixed batch would lock in two steps. To avoid deadlocks, all joins must be locked in the order of their ids.
    """
    rows_by_kind: dict[tuple[str, bool], list[blocked.DueRow]] = defaultdict(list)
    for row in rows:
        rows_by_kind[row.queue_id, bool(row.new_bytes)].append(row)
    for similar_rows in rows_by_kind.values():
        batch: list[blocked.DueRow] = []
        member_count = 0
        for row in similar_rows:
            size = row.new_bytes // _TYPICAL_KEY_BYTES or sizes.get(row.join_id) or 0
            if batch and (member_count + size > _MAX_MEMBERS_PER_BATCH or len(batch) == blocked.MAX_ROWS_PER_ROUND):
                yield batch
                batch, member_count = [], 0
            batch.append(row)
            member_count += size
        yield batch


async def _initialize_join(tx: Transaction, join: Join, row: blocked.DueRow) -> None:
    """Move the keys in a row's `after` into its locked join, as one PENDING member for each key.

    No keys are read if another process has already moved them, or has locked the row.
    """
    row_id = {"key": row.key, "queue_id": row.queue_id}
    locked_rows = await tx.fetch(blocked.TRY_LOCK_KEYS, row_id)
    try:
        after_option = decode_after(locked_rows[0][0]) if locked_rows else None
    except msgspec.MsgspecError:
        await tx.execute(transitions.REFUSE_BLOCKED, {**row_id, "reason": DAMAGED.reason})
        after_option = None
    if after_option is None:
        # Without keys, a join that `lock_or_create` has only just made is of no use.
        if join.state == JoinState.UNKNOWN:
            await changes.close(tx, join)
        return
    # If the join has existed before, the row's key is being used again after a discard. A new `run` number then
    # separates the new members from the old ones.
    run = join.run + (join.state != JoinState.UNKNOWN)
    member = {"join_id": join.id, "run": run, "added": False, "position": None, "state": PENDING}
    keys = sorted(set(after_option.keys))
    join_values: dict[str, Any] = {"id": join.id, "any_end": after_option.any_end, "run": run, "size": len(keys)}
    await tx.together((changes.BEGIN_AFTER, {**row_id, **join_values}), (transitions.REMOVE_AFTER_KEYS, row_id))
    for start in range(0, len(keys), joins.MAX_MEMBERS_PER_STATEMENT):
        batch = keys[start : start + joins.MAX_MEMBERS_PER_STATEMENT]
        await tx.execute(changes.SAVE_MEMBERS.of([member | {"member_id": key} for key in batch]))


def _find_member_updates(rows: Iterable[Sequence[Any]]) -> dict[str, dict[str, joins.MemberUpdate]]:
    """Return the members of which the outbox or a view knows more than their join, by join and member. No I/O.

    A success always counts. Any other state only counts if the join has not yet learned one from a result, because that
    can be newer: it may come from an operator's retry, which has failed too.
    """
    observed_states: dict[tuple[str, str, str], set[str]] = defaultdict(set)
    for join_id, member_id, known_state, row_state, reason, view_state in rows:
        observed_states[join_id, member_id, known_state].add(_member_state(row_state, reason, view_state))
    updates: dict[str, dict[str, joins.MemberUpdate]] = defaultdict(dict)
    for (join_id, member_id, known_state), states in observed_states.items():
        # A member can have several rows, for several queues or receiver names. A success wins, and PENDING loses.
        state = SUCCEEDED if SUCCEEDED in states else min(states - {PENDING}, default=PENDING)
        is_known_from_result = known_state not in {PENDING, MISSING, "REFUSED", "DISCARDED"}
        if state != known_state and (state == SUCCEEDED or not is_known_from_result):
            updates[join_id][member_id] = joins.MemberUpdate(state)
    return updates


def _member_state(in_outbox: str | None, reason: str | None, in_view: str | None) -> str:
    """Return a member's state by one row of the outbox, and by the view of that row's task.

    `successors` explains the reasons. An UNFOLLOWED result cannot be traced back to its member, which is therefore
    MISSING.
    """
    if in_outbox is None or reason == successors.UNFOLLOWED:
        return MISSING
    if reason == successors.RESUBMITTED:
        return PENDING
    if reason == ALREADY_DONE:
        return SUCCEEDED
    if in_view is not None:
        return in_view
    if reason == successors.RESULT_DISCARDED:
        return "DISCARDED"
    progress = Progress(state=in_outbox, reason=reason, task_id=None, result=None, event_text=None, request=None)
    return in_outbox.upper() if progress.is_set_aside else PENDING
