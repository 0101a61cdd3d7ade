"""Delete the expired rows of Celery's result backend, whatever the retention is.

| a row whose `due_at` has come                | what happens                            |
| -------------------------------------------- | --------------------------------------- |
| has not expired                              | it is due when it expires               |
| is of a member of a chord that is not closed | it is due again after `CHORD_AGAIN_S`   |
| is a piece to which its id refers            | it is due again after `UNUSED_PIECES_S` |
| any other                                    | it goes, and then its pieces            |

Rows are locked without waiting, and each is changed by its whole primary key; see `outbox`.
"""
# ruff: noqa: S608 - only constants are formatted

from __future__ import annotations

from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING, Final

from receiver.outbox.rows import CALL_S
from receiver.records.access import Rows, if_migrated, sql
from receiver.records.event_sql import NOW
from receiver.records.joins.states import CHORD, State
from receiver.records.results.rows import COPY, GROUP, TASK, UNUSED_PIECES_S, parts_in
from receiver.repair.prune.removal import batches
from receiver.repair.prune.sweep import LONG_AGO, paced

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import Asked, Transaction
    from receiver.repair.prune.sweep import Commit

PAGE: Final = 200
CHORD_AGAIN_S: Final = 3600
"""So soon after its chord has closed does an expired value go."""

_BY_KEY: Final = "receiver_results FORCE INDEX (PRIMARY)"
_THIS: Final = "WHERE result_id = $id AND part = $part"
_REFERENCE: Final = "LEFT(content, 100)"
"""Enough of a content to tell which pieces it refers to."""
DUE: Final = sql(
    "SELECT due_at, result_id, part, LENGTH(content) FROM receiver_results FORCE INDEX (by_time)"
    " WHERE due_at >= $at AND (due_at > $at OR result_id > $id OR result_id = $id AND part > $part) AND due_at <= $now"
    " ORDER BY due_at, result_id, part LIMIT $most"
)
LOCK_DUE: Final = sql(
    f"SELECT result_id, expires_at <= UTC_TIMESTAMP(6), {_REFERENCE} FROM {_BY_KEY}"
    " WHERE result_id IN ($ids) AND part = $part AND due_at <= UTC_TIMESTAMP(6) FOR UPDATE SKIP LOCKED"
)
IN_CHORDS: Final = sql(
    "SELECT DISTINCT m.member_id FROM receiver_members AS m FORCE INDEX (by_member)"
    " STRAIGHT_JOIN receiver_joins AS j FORCE INDEX (PRIMARY) ON j.join_id = m.join_id AND j.run = m.run"
    f" WHERE m.member_id IN ($ids) AND LEFT(m.join_id, {len(CHORD)}) = '{CHORD}' AND j.state <> '{State.CLOSED}'"
)
REFERENCES: Final = sql(
    f"SELECT result_id, {_REFERENCE} FROM {_BY_KEY} WHERE result_id IN ($ids)"
    f" AND (part IN ('{TASK}', '{GROUP}') OR LEFT(part, {len(COPY)}) = '{COPY}')"
)
LOCK_PIECE: Final = sql(f"SELECT 1 FROM {_BY_KEY} {_THIS} FOR UPDATE SKIP LOCKED")
UNTIL_EXPIRY: Final = sql(f"UPDATE {_BY_KEY} SET due_at = expires_at {_THIS}")
POSTPONE: Final = sql(f"UPDATE {_BY_KEY} SET due_at = ADDDATE(UTC_TIMESTAMP(6), INTERVAL $seconds SECOND) {_THIS}")
DELETE: Final = sql(f"DELETE FROM receiver_results {_THIS}")


async def remove_expired(lane: Lane | LanePool, commit: Commit) -> None:
    """Look at all rows that are due, if the table is there. Raises DatabaseError. Safe to cancel and to repeat."""
    rows = Rows(lane, {}, CALL_S)
    ((now,),) = await rows.fetch(NOW)
    at, last_id, last_part = LONG_AGO, "", ""
    while page := await if_migrated(rows.fetch(DUE, at=at, id=last_id, part=last_part, now=now, most=PAGE)):
        at, last_id, last_part, _ = page[-1]
        sizes = [((part, result_id), 2 * size) for _, result_id, part, size in page]  # an UPDATE logs the row twice
        for batch in batches(sizes):
            # If this is interrupted, the other pieces go when they are due themselves.
            for result_id, piece in await paced(commit(partial(_decide_batch, batch))):
                await paced(commit(partial(_delete_piece, result_id, piece)))


async def _decide_batch(rows: list[tuple[str, str]], tx: Transaction) -> list[tuple[str, str]]:
    """Like `_decide`, for pairs of a part and an id. Each chord has its own part, but needs no COMMIT of its own."""
    ids_by_part: dict[str, list[str]] = defaultdict(list)
    for part, result_id in rows:
        ids_by_part[part].append(result_id)
    return [piece for part, ids in ids_by_part.items() for piece in await _decide(ids, part, tx)]


async def _decide(ids: list[str], part: str, tx: Transaction) -> list[tuple[str, str]]:
    """Delete or postpone these rows. Return the ids and parts of the pieces to which deleted rows have referred."""
    locked = await tx.fetch(LOCK_DUE, {"ids": ids, "part": part})
    # Only after the lock, because a member's value commits together with its place in the chord.
    needed = await _needed_among(tx, ids, part)
    writes: list[Asked] = []
    pieces = []
    for result_id, has_expired, content in locked:
        this = {"id": result_id, "part": part}
        if not has_expired:
            writes.append((UNTIL_EXPIRY, this))
        elif result_id in needed:
            writes.append((POSTPONE, {**this, "seconds": CHORD_AGAIN_S if _is_outcome(part) else UNUSED_PIECES_S}))
        else:
            writes.append((DELETE, this))
            if not part.startswith(COPY):  # a copy shares its pieces with the task's state, which may stay longer
                pieces += [(result_id, one) for one in parts_in(content)]
    if writes:
        await tx.together(*writes)
    return pieces


def _is_outcome(part: str) -> bool:
    return part == TASK or part.startswith(COPY)


async def _needed_among(tx: Transaction, ids: list[str], part: str) -> set[str]:
    if part == GROUP:
        return set()
    if _is_outcome(part):
        return {result_id for (result_id,) in await tx.fetch(IN_CHORDS, {"ids": ids})}
    return {result_id for result_id, content in await tx.fetch(REFERENCES, {"ids": ids}) if part in parts_in(content)}


async def _delete_piece(result_id: str, part: str, tx: Transaction) -> None:
    this = {"id": result_id, "part": part}
    if await tx.fetch(LOCK_PIECE, this):
        await tx.execute(DELETE, this)
