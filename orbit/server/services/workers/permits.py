"""Take the permits of concurrency keys, and reserve them. A permit names one attempt, so a key never has two at a time.

A claim can share its transaction with reports that have released other keys, so it skips a permit that is locked. It
only waits if another claim creates the first permit of the same key, for another task, at the same time.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from orbit.protocol.json.values import new_id
from orbit.server.decide.backlog import Candidate, in_order
from orbit.server.decide.dispatch import rank_of
from orbit.server.decide.reservation import holds_back, should_reserve
from orbit.server.records import attempts as sql
from orbit.server.records import reservations
from orbit.server.records.retention import LOCK_FREE_PERMITS
from orbit.server.services.workers.assignments import Permit

if TYPE_CHECKING:
    from orbit.mysql.transaction import BoundStatement, Transaction
    from orbit.protocol.limits import Limits
    from orbit.server.platform import Platform
    from orbit.server.records.ledger import TaskRow
    from orbit.server.services.workers.key_search import BlockedTask
    from orbit.server.services.workers.session import Session


async def take(tx: Transaction, limits: Limits, queue_id: str, rows: Sequence[TaskRow]) -> dict[str, Permit]:
    """Return a permit for each locked task that may run now, by its id. Safe to cancel."""
    permits = {row["task_id"]: Permit() for row in rows if row["concurrency_key"] is None}
    # The claims of a batch can each have a task with the same key. The earliest gets it, whichever claim came first.
    first_by_key: dict[str, Candidate] = {}
    for task in in_order(_candidate(row) for row in rows if row["concurrency_key"] is not None):
        assert task.key is not None
        first_by_key.setdefault(task.key, task)
    if first_by_key and (keys := await _lock_free(tx, limits, queue_id, first_by_key)):
        for key, permit in (await _grant(tx, queue_id, keys)).items():
            permits[first_by_key[key].task_id] = permit
    return permits


async def reserve(platform: Platform, session: Session, held: Sequence[BlockedTask]) -> bool:
    """Reserve the keys that keep a worker idle. Return whether a reservation was written. Safe to cancel.

    A holder that can run the same tasks finds them by itself, so a backlog among such workers costs nothing here.
    Raises the errors of `LanePool.run`.
    """
    waiting = {entry.key: entry.task for entry in held if entry.holder != session.registration}
    if not waiting:
        return False

    async def find(tx: Transaction) -> list[BoundStatement]:
        known = reservations.by_key(waiting, await tx.fetch(*reservations.read(session.queue_id, waiting)))
        # In the order of the rows, so that two transactions with the same keys wait instead of deadlocking.
        return [
            reservations.write(session.queue_id, key, waiting[key].task_id)
            for key in sorted(waiting, key=reservations.row_key)
            if should_reserve(known.get(key), waiting[key], platform.limits.node_poll_s)
        ]

    # Another node can write in between. If its task is the earlier one, its next claim reserves the key again.
    if statements := await platform.read(find):
        await platform.write(lambda tx: tx.together(*statements))
    return bool(statements)


def _candidate(row: TaskRow) -> Candidate:
    rank = rank_of(row["priority"], row["available_at"], row["now"])
    return Candidate(rank, row["available_at"], row["task_id"], row["concurrency_key"])


async def _lock_free(tx: Transaction, limits: Limits, queue_id: str, task_by_key: Mapping[str, Candidate]) -> list[str]:
    """Lock the free permits of these keys. Return those keys and new ones, except those kept for an earlier task."""
    # Always in the order of the keys, so that two claims with the same new keys wait instead of deadlocking.
    keys = sorted(task_by_key)
    free, known = await tx.together(
        (LOCK_FREE_PERMITS, {"queue_id": queue_id, "keys": keys}), reservations.read(queue_id, keys)
    )
    busy = reservations.with_permit(keys, known.rows) - {key for key, _ in free.rows}
    reserved = reservations.by_key(keys, known.rows)
    return [
        key
        for key in keys
        if key not in busy and not holds_back(reserved.get(key), task_by_key[key], limits.node_poll_s)
    ]


async def _grant(tx: Transaction, queue_id: str, keys: Sequence[str]) -> dict[str, Permit]:
    """Give each key to a new attempt, unless another has it."""
    attempt_ids = {key: new_id() for key in keys}
    statements: list[BoundStatement] = []
    for key, attempt_id in attempt_ids.items():
        permit = {"queue_id": queue_id, "concurrency_key": key}
        statements += (sql.TAKE_PERMIT, permit | {"attempt_id": attempt_id}), (sql.PERMIT, permit)
    answers = await tx.together(*statements)
    permits: dict[str, Permit] = {}
    corrections: list[BoundStatement] = []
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
