"""Take the permits of concurrency keys. A permit names one attempt, so a key never has two at a time.

A claim can share its transaction with reports that have released other keys, so it skips a permit that is locked. It
only waits if another claim creates the first permit of the same key, for another task, at the same time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from orbit.protocol.json.values import new_id
from orbit.server.records import attempts as sql
from orbit.server.records.claims import KNOWN_KEYS
from orbit.server.records.retention import LOCK_FREE_PERMITS
from orbit.server.services.workers.assignments import Permit

if TYPE_CHECKING:
    from orbit.mysql.transaction import Asked, Transaction
    from orbit.server.records.ledger import TaskRow


async def take(tx: Transaction, queue_id: str, rows: Sequence[TaskRow]) -> dict[str, Permit]:
    """Return a permit for each locked task that may run now, by its id. Safe to cancel."""
    permits: dict[str, Permit] = {}
    first_by_key: dict[str, str] = {}
    for row in rows:
        if row["concurrency_key"] is None:
            permits[row["task_id"]] = Permit()
        else:
            first_by_key.setdefault(row["concurrency_key"], row["task_id"])
    # Always in the order of the keys, so that two claims with the same new keys wait instead of deadlocking.
    if first_by_key and (keys := await _lock_free(tx, queue_id, sorted(first_by_key))):
        for key, permit in (await _grant(tx, queue_id, keys)).items():
            permits[first_by_key[key]] = permit
    return permits


async def _lock_free(tx: Transaction, queue_id: str, keys: list[str]) -> list[str]:
    """Lock the free permits of these keys. Return their keys, and those that have no permit yet."""
    queue = {"queue_id": queue_id}
    free, known = await tx.together((LOCK_FREE_PERMITS, {**queue, "keys": keys}), (KNOWN_KEYS, {**queue, "keys": keys}))
    busy = {key for (key,) in known.rows} - {key for key, _ in free.rows}
    return [key for key in keys if key not in busy]


async def _grant(tx: Transaction, queue_id: str, keys: Sequence[str]) -> dict[str, Permit]:
    """Give each key to a new attempt, unless another has it."""
    attempt_ids = {key: new_id() for key in keys}
    statements: list[Asked] = []
    for key, attempt_id in attempt_ids.items():
        permit = {"queue_id": queue_id, "concurrency_key": key}
        statements += (sql.TAKE_PERMIT, permit | {"attempt_id": attempt_id}), (sql.PERMIT, permit)
    answers = await tx.together(*statements)
    permits: dict[str, Permit] = {}
    corrections: list[Asked] = []
    for key, answer in zip(keys, answers[1::2], strict=True):
        ((holder, fencing_token, floor),) = answer.rows
        if holder != attempt_ids[key]:
            continue
        # The permit is new. Retention may have removed an earlier one of this key, and tokens must grow.
        if fencing_token == 1 and floor:
            fencing_token = floor + 1
            corrections.append((sql.SET_TOKEN, {"the_queue_id": queue_id, "the_key": key, "token": fencing_token}))
        permits[key] = Permit(holder, fencing_token)
    if corrections:
        await tx.together(*corrections)
    return permits
