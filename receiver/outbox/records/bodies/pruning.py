"""The SQL with which `receiver prune` finds and deletes old rows of `receiver_bodies`.

Nothing here waits for a lock, and the functions are safe to cancel.
"""

from dataclasses import replace
from datetime import datetime
from typing import Final, NamedTuple

from orbit.mysql.transaction import Transaction
from receiver.core.records.access import sql

SELECT_OLD: Final = sql(
    "SELECT written_at, sha256, operation_key, EXISTS (SELECT 1 FROM receiver_outbox AS sent"
    " WHERE sent.operation_key = body.operation_key AND body.queue_id IN (sent.queue_id, '')"
    " AND sent.request_bytes > 0)"
    " FROM receiver_bodies AS body FORCE INDEX (by_time) WHERE part = 0 AND queue_id IN ($queue_id, '')"
    " AND written_at >= $at AND (written_at > $at OR sha256 > $after) AND written_at < $before"
    " ORDER BY written_at, sha256 LIMIT $most"
)
"""A page of `OldBody` rows.

A message whose `queue_id` is empty matches an outbox row with its key in any queue. That is for the next step of a
Celery canvas: its row gets the queue of the task before it, even if its message names none.
"""
SELECT_PART_SIZES: Final = sql(
    "SELECT part, LENGTH(content) FROM receiver_bodies WHERE sha256 = $sha256 ORDER BY part DESC"
)
_SELECT_PARTS: Final = "SELECT b.part, b.written_at FROM receiver_bodies AS b FORCE INDEX (PRIMARY)"
_LOCK_THESE: Final = "WHERE b.sha256 = $sha256 AND b.part IN ($parts) FOR UPDATE SKIP LOCKED"
LOCK_PARTS: Final = replace(
    sql(
        f"{_SELECT_PARTS} STRAIGHT_JOIN receiver_bodies AS entry FORCE INDEX (by_time)"
        f" ON entry.part = b.part AND entry.written_at = b.written_at AND entry.sha256 = b.sha256 {_LOCK_THESE}"
    ),
    oceanbase_text=sql(f"{_SELECT_PARTS} {_LOCK_THESE}").text,
)
"""Lock some parts of a message, and leave out those that another transaction has locked.

The table is joined with itself to also lock each row's entry in the index `by_time`. A DELETE needs that lock too, and
would otherwise wait for it.
"""
REMOVE_PART: Final = sql("DELETE FROM receiver_bodies WHERE sha256 = $sha256 AND part = $part")
_RESET_AGE: Final = sql("UPDATE receiver_bodies SET written_at = UTC_TIMESTAMP(6) WHERE sha256 = $sha256 AND part = 0")


class OldBody(NamedTuple):
    written_at: datetime
    sha256: str
    key: str
    in_outbox: bool


async def reset_age(body: OldBody, tx: Transaction) -> None:
    """Set a message's time to now, so that its retention begins. Call this once its task is in the outbox."""
    if await tx.fetch(LOCK_PARTS, {"sha256": body.sha256, "parts": [0]}):
        await tx.execute(_RESET_AGE, {"sha256": body.sha256})


async def delete_parts(body: OldBody, parts: list[int], tx: Transaction) -> int:
    """Delete some parts of a message, and return their number.

    A replay of old results can send the same message again, which is then needed again. Its writer begins with part 0.
    So nothing is deleted if that part is locked or has a new time, or if one of the other parts cannot be locked.
    """
    wanted = {0, *parts}
    locked = dict(await tx.fetch(LOCK_PARTS, {"sha256": body.sha256, "parts": sorted(wanted)}))
    if locked.keys() != wanted or locked[0] != body.written_at:
        return 0
    for part in parts:
        await tx.execute(REMOVE_PART, {"sha256": body.sha256, "part": part})
    return len(parts)
