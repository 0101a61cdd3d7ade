"""Delete finished rows of the outbox, without ever waiting for the application.

The application locks the row of each known key that it submits, in any order. If we held one row and waited for
another, MySQL could end the application's transaction as a deadlock. So a locked row is left for the next pass.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

from receiver.outbox.outcome import State
from receiver.outbox.request import NO_QUEUE
from receiver.records.access import sql
from receiver.repair.prune.removal import batches

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence
    from datetime import datetime

    from orbit.mysql.transaction import Transaction
    from receiver.outbox.rows import Entry
    from receiver.records.access import Rows

_SELECT: Final = (
    "SELECT o.operation_key, o.queue_id, o.state, o.task_id, o.due_at FROM receiver_outbox AS o FORCE INDEX (PRIMARY)"
)
_THESE: Final = "WHERE o.operation_key IN ($keys) AND o.state IN ('submitted', 'discarded', 'blocked')"
_ITS_INDEX_ENTRY: Final = (
    "STRAIGHT_JOIN receiver_outbox AS entry FORCE INDEX (by_state) ON entry.state = o.state"
    " AND entry.queue_id = o.queue_id AND entry.due_at = o.due_at AND entry.operation_key = o.operation_key"
)
FIND: Final = sql(f"{_SELECT} {_THESE}")
LOCK: Final = replace(
    sql(f"{_SELECT} {_ITS_INDEX_ENTRY} {_THESE} FOR UPDATE SKIP LOCKED"),
    oceanbase_text=f"{FIND.text} FOR UPDATE SKIP LOCKED",
)
"""A DELETE also needs the row's entry in `by_state`, which a search of the application can lock without the row."""
DELETE: Final = sql("DELETE FROM receiver_outbox WHERE operation_key = $key AND queue_id = $queue_id")
"""By the whole primary key, because for a list or a range, MySQL may also lock the rows beside it."""
SIZES: Final = sql(
    "SELECT operation_key, request_bytes FROM receiver_outbox FORCE INDEX (PRIMARY) WHERE operation_key IN ($keys)"
)


class Row(NamedTuple):
    """A row that was submitted or discarded, or that of a chord which is given up."""

    key: str
    queue_id: str
    state: str
    task_id: str | None
    due_at: datetime


class Submitted(NamedTuple):
    """The rows of some tasks that we have locked, and the ids of the tasks whose rows somebody else has locked."""

    locked: list[Row]
    busy: set[str]


async def sizes(rows: Rows, keys: Collection[str]) -> Counter[str]:
    """Return the bytes of the requests with these keys. Raises NotCommitted. Safe to cancel."""
    found: Counter[str] = Counter()
    for key, size in await rows.fetch(SIZES, keys=list(keys)):
        found[key] += size
    return found


async def in_batches(rows: Rows, entries: Sequence[Entry]) -> list[list[Entry]]:
    """Divide rows into the lists for one transaction each. Raises NotCommitted. Safe to cancel."""
    size_of = await sizes(rows, [one.key for one in entries])
    return list(batches((one, size_of[one.key]) for one in entries))


async def remove(entries: Sequence[Entry], tx: Transaction) -> int:
    """Delete those of these rows that are neither locked nor changed since they were read. Return their number."""
    wanted = {Row(one.key, one.queue_id, one.state, one.task_id, one.due_at) for one in entries}
    locked = map(Row._make, await tx.fetch(LOCK, {"keys": [one.key for one in entries]}))
    return await delete(tx, [one for one in locked if one in wanted])


async def lock_submitted(tx: Transaction, queue_id: str, keys: Sequence[str], task_ids: Collection[str]) -> Submitted:
    """Lock the rows of these tasks. Their ids are compared too, because a key may stand for a newer task by now."""
    if not keys:
        return Submitted([], set())
    locked, existing = (
        [
            one
            for one in map(Row._make, answer.rows)
            if one.state == State.SUBMITTED and one.queue_id in {queue_id, NO_QUEUE} and one.task_id in task_ids
        ]
        for answer in await tx.together((LOCK, {"keys": keys}), (FIND, {"keys": keys}))
    )
    return Submitted(locked, {one.task_id for one in set(existing).difference(locked) if one.task_id})


async def delete(tx: Transaction, locked: Sequence[Row]) -> int:
    """Delete rows that this transaction has locked. Return their number."""
    if locked:
        await tx.together(*((DELETE, {"key": one.key, "queue_id": one.queue_id}) for one in locked))
    return len(locked)
