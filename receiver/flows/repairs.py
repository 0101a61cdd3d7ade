"""An operator's actions on tasks that wait for other tasks: start one now, discard it, or dismiss a lost chord.

The join of a task with `after` is created by `checks`, so it may not exist yet.

All functions raise NotCommitted and CommitUnconfirmed. They are safe to cancel and to repeat.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.transaction import Transaction
from receiver.core.quarantine.rows import CALL_S, Quarantine
from receiver.core.records.join_states import CHORD_PREFIX, Join, JoinState
from receiver.core.records.outbox import transitions
from receiver.core.records.outbox.rows import CALL_TIMEOUT_S
from receiver.core.records.outbox.successors import RESULT_DISCARDED
from receiver.flows import joins
from receiver.flows.reading import FlowReader
from receiver.flows.records import blocked
from receiver.flows.records.joins import changes, lookups

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool


_MAX_ROWS_TO_CHECK: Final = 1000
"""So many of the tasks that wait for a key are checked at once. Any others are checked at their usual times."""


async def start(lane: Lane | LanePool, join: Join) -> bool:
    """Release a task with `after`, whatever the states of its members. Return False if it is not blocked any more."""

    async def work(tx: Transaction) -> bool:
        (locked,) = await changes.lock_or_create(tx, [join.id], join.queue_id)
        row = {"key": join.key, "queue_id": join.queue_id}
        is_blocked = bool(await tx.fetch(blocked.LOCK_ROW, row))
        if is_blocked:
            await tx.execute(transitions.REMOVE_AFTER_KEYS, row)
            # The operator has decided that the task runs, even if a replay has written it.
            await joins.release(tx, locked._replace(key=join.key), may_be_replay=False)
        # An UNKNOWN join was only created for the lock above, and must not stay open.
        if is_blocked or locked.state == JoinState.UNKNOWN:
            await changes.close(tx, locked)
        return is_blocked

    return await lane.run(work, budget_s=CALL_TIMEOUT_S)


async def discard(lane: Lane | LanePool, join: Join) -> bool:
    """Discard a blocked task or a chord's body. Return False if it is not blocked any more."""

    async def work(tx: Transaction) -> bool:
        if join.is_chord:  # a chord that was sent again has another key, and is left alone
            locked = [stored for stored in await changes.lock(tx, [join.id]) if stored.key == join.key]
            # Send Celery the chord's failure, because an outer chord may be waiting for this callback. If the join is
            # FAILED, that was already sent.
            if locked and locked[0].state != JoinState.FAILED:
                await joins.send_failure(tx, locked[0])
        else:  # a missing join is created and locked, so that no check can create it meanwhile
            locked = await changes.lock_or_create(tx, [join.id], join.queue_id)
        answer = await tx.execute(transitions.DISCARD_BLOCKED, {"key": join.key, "queue_id": join.queue_id})
        is_discarded = bool(answer.rowcount)
        for stored in locked:
            if is_discarded or stored.state == JoinState.UNKNOWN:
                await changes.close(tx, stored)
        return is_discarded

    return await lane.run(work, budget_s=CALL_TIMEOUT_S)


async def note_discarded_result(tx: Transaction, *, key: str, task_id: str, queue_id: str) -> None:
    """Note in a task's outbox row that an operator has discarded its result.

    Such a result is never stored, so the joins that have the task as a member would wait for it for ever. Their next
    check finds this note instead.
    """
    values = {"key": key, "task_id": task_id, "queue_id": queue_id, "reason": RESULT_DISCARDED}
    await tx.execute(transitions.NOTE_RESULT_DISCARDED, values)


async def make_checks_due(tx: Transaction, *, key: str, queue_id: str) -> None:
    rows = await tx.fetch(lookups.KEYS_WAITING_FOR, {"key": key, "most": _MAX_ROWS_TO_CHECK})
    if keys := [waiting_key for (waiting_key,) in rows]:
        await tx.execute(transitions.CHECK_NOW, {"keys": keys, "queue_id": queue_id})


async def check_soon(lane: Lane | LanePool, keys: Sequence[str], queue_id: str) -> None:
    """Have the tasks that wait for these keys checked soon, after an operator has changed the tasks with these keys.

    A join normally learns of a member's end when its result is stored, but an operator's action produces no result.
    """

    async def work(tx: Transaction) -> None:
        for key in keys:
            await make_checks_due(tx, key=key, queue_id=queue_id)

    if keys:
        await lane.run(work, budget_s=CALL_TIMEOUT_S)


async def dismiss_lost(lane: Lane | LanePool, queue_id: str) -> list[str]:
    return await dismiss_chords(
        lane, [flow.join for flow in await FlowReader(lane, queue_id).lost()], JoinState.UNKNOWN
    )


async def dismiss_chords(lane: Lane | LanePool, chords: Sequence[Join], state: JoinState) -> list[str]:
    if chords:
        values: dict[str, Any] = {"ids": sorted(join.id for join in chords), "state": state.value}
        await lane.run(
            partial(Transaction.execute, statement=changes.DISMISS, parameters=values), budget_s=CALL_TIMEOUT_S
        )
    return [join.id.removeprefix(CHORD_PREFIX) for join in chords]


async def notify_of_discards(quarantine: Quarantine, delivery_ids: Sequence[str]) -> None:
    """Mark these results as discarded, and have the tasks that wait for their keys checked soon."""
    lane, queue_id = quarantine.lane, quarantine.queue_id
    for entry in await quarantine.find_unstored(delivery_ids):
        if entry.key and entry.task_id:
            mark = partial(note_discarded_result, key=entry.key, task_id=entry.task_id, queue_id=queue_id)
            await lane.run(mark, budget_s=CALL_S)
            await lane.run(partial(make_checks_due, key=entry.key, queue_id=queue_id), budget_s=CALL_S)
