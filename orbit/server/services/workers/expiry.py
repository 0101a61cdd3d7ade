"""End attempts with expired leases, and tasks that can no longer start in time.

The search uses no locks. Each attempt or task is ended in its own transaction, which checks again after locking the
row, and skips it if another transaction has locked it. So all nodes can do this at the same time. The events contain
the node's name.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from orbit.mysql.errors import DatabaseError, Kind, log_fields
from orbit.protocol.worker.attempt import AttemptState
from orbit.runtime.logs import get_logger
from orbit.server.decide import attempt as decide
from orbit.server.records import attempts as sql
from orbit.server.records.ledger import Ledger
from orbit.server.services.workers import endings
from orbit.server.services.workers.endings import Record

if TYPE_CHECKING:
    from orbit.mysql.statement import Statement
    from orbit.mysql.transaction import Transaction
    from orbit.server.platform import Platform

LAPSED: Final = "LEASE_EXPIRED"
UNSTARTED: Final = "UNSTARTED"
"""The outcomes of attempts without a report, for attempts that had started or not."""

_log = get_logger(__name__)


async def end_leases(platform: Platform) -> int:
    """End attempts with expired leases. Return their number. Raises the errors of `LanePool.run`. Safe to cancel."""
    return await _end_all(platform, sql.LEASES_OVER, _end_lease)


async def end_overdue(platform: Platform) -> int:
    """End WAITING tasks after their deadline or latest start. Like `end_leases`."""
    return await _end_all(platform, sql.OVERDUE, _end_overdue)


async def _end_all(platform: Platform, find: Statement, end: Callable[..., Awaitable[bool]]) -> int:
    batch = platform.limits.sweep_batch
    budget_s = platform.limits.transaction_s

    count = 0
    refused: set[tuple[str, ...]] = set()

    async def look(tx: Transaction) -> list[tuple[Any, ...]]:
        # Read more rows, because those that cannot be ended always come first.
        return await tx.fetch(find, {"batch": batch + len(refused)})

    while True:
        found = await platform.pool.read(look, budget_s=budget_s)
        ended, known = 0, len(refused)
        for names in found:
            if names not in refused:
                ended += await _end_one(platform, end, names, refused)
        count += ended
        # If none could be ended, other nodes are working on them.
        if len(found) < batch + known or (ended == 0 and len(refused) == known):
            return count


async def _end_one(
    platform: Platform,
    end: Callable[..., Awaitable[bool]],
    names: tuple[str, ...],
    refused: set[tuple[str, ...]],
) -> bool:
    try:
        return await platform.write(lambda tx: end(tx, platform, *names))
    except DatabaseError as error:
        if error.kind not in {Kind.DATA, Kind.DEFECT}:
            raise
        # If one row cannot be changed, continue with the others.
        _log.error("cannot end", names=" ".join(names[1:]), **log_fields(error))
        refused.add(names)
        return False


async def _end_lease(tx: Transaction, platform: Platform, queue_id: str, task_id: str, attempt_id: str) -> bool:
    """End one attempt, unless it has ended or was renewed in the meantime. Return whether it was ended."""
    ledger = await Ledger.open(tx, platform.wake, queue_id)
    found = await tx.fetch_one(sql.LOCK_LAPSED, {"task_id": task_id, "attempt_id": attempt_id})
    if found is None:
        return False
    row = endings.row_of(found)
    row["now"] = ledger.at(row)
    if row["attempt_state"] == AttemptState.ENDED or row["now"] < row["lease_until"]:
        return False
    change = replace(decide.end(endings.facts_of(row), decide.Lapse.LEASE_OVER), node=platform.node)
    started = row["started_at"] is not None
    record = Record(
        outcome=LAPSED if started else UNSTARTED,
        error_code=decide.LEASE_EXPIRED if started else decide.UNSTARTED,
    )
    await endings.write(tx, ledger, row, change, record)
    ledger.wake_queue()
    return True


async def _end_overdue(tx: Transaction, platform: Platform, queue_id: str, task_id: str) -> bool:
    """End one task, unless it is not waiting any more. Return whether it was ended."""
    ledger = await Ledger.open(tx, platform.wake, queue_id)
    found = await tx.fetch_one(sql.LOCK_OVERDUE, {"task_id": task_id})
    if found is None:
        return False
    row = dict(zip((column.key for column in sql.OVERDUE_TASK), found, strict=True))
    change = decide.overdue(
        ledger.at(row),
        deadline_at=row["deadline_at"],
        latest_start_at=row["latest_start_at"],
        effect_uncertain=bool(row["effect_uncertain"]),
    )
    if change is None:
        return False
    await ledger.write(row, replace(change, node=platform.node))
    ledger.wake_queue()
    return True
