"""Delete the finished rows of the outbox, for retention and `receiver prune`, without ever waiting for the application.

When the application submits a key that exists, it locks that row, and it does so in any order. If pruning held one row
and waited for another, MySQL could abort the application's transaction as a deadlock. So a locked row is left for the
next pass.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

from receiver.core.records.access import execute_each, sql
from receiver.core.records.outbox import transitions
from receiver.core.records.outbox.states import NO_QUEUE, RowState

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence
    from datetime import datetime

    from orbit.mysql.transaction import Transaction
    from receiver.core.records.access import RowReader
    from receiver.core.records.outbox.rows import OutboxEntry

_SELECT: Final = (
    "SELECT o.operation_key, o.queue_id, o.state, o.task_id, o.due_at FROM receiver_outbox AS o FORCE INDEX (PRIMARY)"
)
_WHERE_PRUNABLE: Final = (
    "WHERE o.operation_key IN ($keys)"
    f" AND o.state IN ('{RowState.SUBMITTED}', '{RowState.DISCARDED}', '{RowState.BLOCKED}')"
)
_JOIN_INDEX_ENTRY: Final = (
    "STRAIGHT_JOIN receiver_outbox AS entry FORCE INDEX (by_state) ON entry.state = o.state"
    " AND entry.queue_id = o.queue_id AND entry.due_at = o.due_at AND entry.operation_key = o.operation_key"
)
FIND: Final = sql(f"{_SELECT} {_WHERE_PRUNABLE}")
LOCK: Final = replace(
    sql(f"{_SELECT} {_JOIN_INDEX_ENTRY} {_WHERE_PRUNABLE} FOR UPDATE SKIP LOCKED"),
    oceanbase_text=f"{FIND.text} FOR UPDATE SKIP LOCKED",
)
"""Lock the prunable rows that nobody else has locked. A DELETE must also lock a row's entry in the index `by_state`,
and a query of the application can hold that lock without the row's. So the table is joined to itself through that
index, which makes SKIP LOCKED test both locks.
"""
SIZES: Final = sql(
    "SELECT operation_key, request_bytes FROM receiver_outbox FORCE INDEX (PRIMARY) WHERE operation_key IN ($keys)"
)
WITH_RESULT_SINCE: Final = sql(
    "SELECT task_id FROM receiver_task_views FORCE INDEX (PRIMARY)"
    " WHERE consumer_name IN ($names) AND queue_id = $queue_id AND task_id IN ($task_ids) AND updated_at >= $since"
)

WAITING_KEYS: Final = sql(
    "SELECT CAST(operation_key AS BINARY) FROM receiver_outbox FORCE INDEX (by_state)"
    f" WHERE state = '{RowState.WAITING}' AND queue_id IN ($queue_id, '') AND created_at < $before LIMIT $most"
)
"""Find the keys of old rows that are still not marked as submitted. Orbit may have such a task already, if a relay
died before it could mark the row. Retention must keep the key in Orbit, or the next submission would run it again."""
WITHOUT_SUCCESS: Final = sql(
    f"SELECT o.operation_key, o.request_bytes, o.state <> '{RowState.DISCARDED}'"
    " AND NOT EXISTS (SELECT 1 FROM receiver_task_views"
    " AS v FORCE INDEX (PRIMARY) WHERE v.consumer_name IN ($names) AND v.queue_id = $queue_id AND v.task_id = o.task_id"
    " AND v.state = 'SUCCEEDED' AND v.updated_at < $begun) FROM receiver_outbox AS o FORCE INDEX (PRIMARY)"
    " WHERE o.operation_key > $after AND o.queue_id IN ($queue_id, '') ORDER BY o.operation_key LIMIT $most"
)
"""Page through all rows, each with its size and with whether its task is neither discarded nor known to have succeeded.

Such a task can still run or be retried, and so report to its chord.

`$begun` is when the search began. A task that succeeds after that still counts as unsuccessful: its success writes the
next task of its chain, whose row the search may already have passed.
"""


class PrunableRow(NamedTuple):
    key: str
    queue_id: str
    state: str
    task_id: str | None
    due_at: datetime


class SubmittedRows(NamedTuple):
    """The rows that this transaction has `locked`, and the ids of the tasks whose rows are `busy` in another one."""

    locked: list[PrunableRow]
    busy: set[str]


async def read_request_sizes(rows: RowReader, keys: Collection[str]) -> Counter[str]:
    """Raises NotCommitted. Safe to cancel."""
    sizes: Counter[str] = Counter()
    for key, size in await rows.fetch(SIZES, keys=list(keys)):
        sizes[key] += size
    return sizes


async def lock_submitted(
    tx: Transaction, queue_id: str, keys: Sequence[str], task_ids: Collection[str]
) -> SubmittedRows:
    """Lock the rows of these tasks. Their ids are compared too, because a key may stand for a newer task by now."""
    if not keys:
        return SubmittedRows([], set())

    def belongs_to_tasks(row: PrunableRow) -> bool:
        return row.state == RowState.SUBMITTED and row.queue_id in {queue_id, NO_QUEUE} and row.task_id in task_ids

    # FIND takes no lock. So a row that only FIND returns is locked by another transaction.
    lock_answer, find_answer = await tx.together((LOCK, {"keys": keys}), (FIND, {"keys": keys}))
    locked = [row for row in map(PrunableRow._make, lock_answer.rows) if belongs_to_tasks(row)]
    existing = {row for row in map(PrunableRow._make, find_answer.rows) if belongs_to_tasks(row)}
    locked_by_others = existing.difference(locked)
    return SubmittedRows(locked, {row.task_id for row in locked_by_others if row.task_id})


async def delete(tx: Transaction, locked: Sequence[PrunableRow]) -> int:
    return await execute_each(tx, transitions.DELETE, locked)


async def remove_entries(entries: Sequence[OutboxEntry], tx: Transaction) -> int:
    return await delete(tx, await _lock_unchanged(entries, tx))


async def remove_requests(entries: Sequence[OutboxEntry], tx: Transaction) -> int:
    """Prune submitted rows whose tasks Orbit still has. Return their number."""
    return await execute_each(tx, transitions.REMOVE_REQUEST, await _lock_unchanged(entries, tx))


async def _lock_unchanged(entries: Sequence[OutboxEntry], tx: Transaction) -> list[PrunableRow]:
    as_read = {PrunableRow(entry.key, entry.queue_id, entry.state, entry.task_id, entry.due_at) for entry in entries}
    locked = map(PrunableRow._make, await tx.fetch(LOCK, {"keys": [entry.key for entry in entries]}))
    return [row for row in locked if row in as_read]
