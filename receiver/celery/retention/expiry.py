"""Delete the expired rows of Celery's result backend. This follows Celery's own expiry, not the receiver's retention.

`receiver.flows.records.results.rows` explains the rows' formats. A state that is not final is a *progress report*. A
chord needs its members' values until it is *closed*: it has sent its callback, or was given up.

Readers do not see a row after its `expires_at`, but it may still be needed. So each row also has a `due_at`, at which
it is checked here:

| a row whose `due_at` has come, and that               | what happens                             |
| ----------------------------------------------------- | ---------------------------------------- |
| has not expired                                       | it is due again when it expires          |
| belongs to a member of a chord that is not closed     | it is due again after CHORD_RECHECK_S    |
| is a piece of a task's current progress report        | it is due again after PROGRESS_RECHECK_S |
| is another piece to which a row with its id refers    | it is due again after UNUSED_PIECES_S    |
| is anything else                                      | it is deleted, and then its pieces       |

Rows are locked without waiting, and each is changed by its whole primary key.
"""

from __future__ import annotations

from collections import defaultdict
from functools import partial
from typing import TYPE_CHECKING, Final

from receiver.core.records.access import LONG_AGO, RowReader, keyset_pages
from receiver.core.records.outbox.rows import CALL_TIMEOUT_S
from receiver.core.retention.common import run_paced
from receiver.core.retention.removal import split_into_batches
from receiver.flows.records.joins import lookups
from receiver.flows.records.results import statements
from receiver.flows.records.results.rows import (
    CHORD_COPY_PREFIX,
    GROUP_PART,
    TASK_PART,
    UNUSED_PIECES_S,
    referenced_parts,
)

if TYPE_CHECKING:
    from orbit.mysql.lane import Lane
    from orbit.mysql.pool import LanePool
    from orbit.mysql.transaction import BoundStatement, Transaction
    from receiver.core.retention.common import Commit

PAGE_SIZE: Final = 200
CHORD_RECHECK_S: Final = 3600
"""An expired value is due again, and can be deleted, at most this long after its chord has closed."""
PROGRESS_RECHECK_S: Final = 3600
"""This is short, because a progress report will be replaced. It is not shorter, because each postponement writes the
pieces to the binary log again."""


async def remove_expired(lane: Lane | LanePool, commit: Commit) -> None:
    """Process all rows that are due. Raises DatabaseError. Safe to cancel and to repeat."""
    rows = RowReader(lane, {}, CALL_TIMEOUT_S)
    fetch = partial(rows.fetch, statements.DUE_PAGE, now=await rows.now(), most=PAGE_SIZE)
    async for page in keyset_pages(fetch, at=LONG_AGO, id="", part=""):
        # A batch is limited by the bytes that it writes to the binary log, where an UPDATE has its row twice.
        sizes = [((part, result_id), 2 * size) for _, result_id, part, size in page]
        for batch in split_into_batches(sizes):
            # If this is interrupted, the remaining pieces are deleted when they are due themselves.
            for result_id, piece in await run_paced(commit(partial(_process_batch, batch))):
                await run_paced(commit(partial(_delete_piece, result_id, piece)))


async def _process_batch(rows: list[tuple[str, str]], tx: Transaction) -> list[tuple[str, str]]:
    """Return the pieces to delete.

    A batch can mix parts, because each chord has its own part, and one COMMIT for each would be wasteful.
    """
    ids_by_part: dict[str, list[str]] = defaultdict(list)
    for part, result_id in rows:
        ids_by_part[part].append(result_id)
    return [piece for part, ids in ids_by_part.items() for piece in await _delete_or_postpone(ids, part, tx)]


async def _delete_or_postpone(ids: list[str], part: str, tx: Transaction) -> list[tuple[str, str]]:
    """Delete or postpone these rows. Return the ids and parts of the pieces to which deleted rows have referred."""
    locked = await tx.fetch(statements.LOCK_DUE, {"ids": ids, "part": part})
    # Check this only after the lock. A member's value commits together with the row that lists it as a member of its
    # chord, so an earlier check could miss that row, and delete a value that the chord needs.
    needed = await _find_needed(tx, ids, part)
    writes: list[BoundStatement] = []
    pieces = []
    for result_id, has_expired, content in locked:
        primary_key = {"id": result_id, "part": part}
        if not has_expired:
            writes.append((statements.POSTPONE_UNTIL_EXPIRY, primary_key))
        elif result_id in needed:
            writes.append((statements.POSTPONE, {**primary_key, "seconds": needed[result_id]}))
        else:
            writes.append((statements.DELETE, primary_key))
            # A chord's copy shares its pieces with the task's state, which may stay longer.
            if not part.startswith(CHORD_COPY_PREFIX):
                pieces += [(result_id, piece) for piece in referenced_parts(content)]
    if writes:
        await tx.together(*writes)
    return pieces


def _is_outcome(part: str) -> bool:
    return part == TASK_PART or part.startswith(CHORD_COPY_PREFIX)


async def _find_needed(tx: Transaction, ids: list[str], part: str) -> dict[str, int]:
    """Return the ids whose rows must stay, each with the seconds until it is due again."""
    if part == GROUP_PART:
        return {}
    if _is_outcome(part):
        return {result_id: CHORD_RECHECK_S for (result_id,) in await tx.fetch(lookups.MEMBERS_OF_CHORDS, {"ids": ids})}
    return {
        # The rows are pieces.
        result_id: PROGRESS_RECHECK_S if is_progress else UNUSED_PIECES_S
        for result_id, content, is_progress in await tx.fetch(statements.REFERENCES, {"ids": ids})
        if part in referenced_parts(content)
    }


async def _delete_piece(result_id: str, part: str, tx: Transaction) -> None:
    primary_key = {"id": result_id, "part": part}
    if await tx.fetch(statements.LOCK_PIECE, primary_key):
        await tx.execute(statements.DELETE, primary_key)
