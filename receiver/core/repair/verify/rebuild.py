"""`receiver rebuild-view`: correct wrong views from the events in the inbox, even while receivers write to both.

Faults that the inbox cannot repair are only counted.

One page takes up to two transactions: one writes its views, and one corrects its counts. Like a receiver's transaction,
they lock rows of the inbox before rows of the views, each in the order of their keys, so they do not deadlock with it.
If a receiver has changed one of the rows since they were read, the transaction changes nothing. The next *pass* over
the tables then reads them again.

The inbox is not trusted blindly, and no row is deleted:

- A view whose last event is not in the inbox is never set back, because it may be the inbox that is incomplete.
- A task is skipped while it is *contested*: a conflicting or invalid event of it waits in the quarantine. Then the
  stored event may be the wrong one.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from orbit.error_numbers import DUPLICATE_KEY
from orbit.mysql.errors import NotCommitted
from receiver.core.records import event_sql, view_sql
from receiver.core.repair.verify.examine import find_faults
from receiver.core.repair.verify.rules import Problem, Scope, View, check_row, is_contested, is_repairable

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit.mysql.lane import Lane
    from orbit.mysql.transaction import BoundStatement, Transaction
    from receiver.core.repair.verify.reading import TableReader
    from receiver.core.repair.verify.rules import Fault, InboxRow

MAX_PASSES: Final = 10
"""A damaged table needs up to three passes: one for the views, one for their counts, and one that finds nothing."""

CALL_S: Final = 30.0


class _RowChanged(Exception):
    """One of the rows has changed since they were read. Raised in the transaction, so that it is undone."""


async def rebuild_views(
    reader: TableReader, lane: Lane, scope: Scope, *, include_refused: bool = False, dry_run: bool = False
) -> tuple[int, int, set[str]]:
    """Rebuild the views of one receiver name and queue.

    Return the number of changes, the number of problems that the inbox cannot repair, and the ids of the tasks that
    were skipped because of a conflicting or invalid event. A view that needs two changes counts twice.

    Raises NotCommitted and CommitUnconfirmed. Safe to repeat and to cancel.
    """
    changes = unrepaired = 0
    skipped_tasks: set[str] = set()
    for pass_number in range(MAX_PASSES):
        unrepaired = attempted = 0
        skipped_tasks = set()
        async for faults in find_faults(reader, scope):
            repairable = [fault for fault in faults if is_repairable(fault)]
            refused = await reader.open_refusals(scope) if repairable and not include_refused else []
            chosen = [fault for fault in repairable if not is_contested(fault, refused)]
            # TWO_ENDS only reports that a task has ended again after a restore of Orbit. The tables are right.
            damaged = sum(fault.problem is not Problem.TWO_ENDS for fault in faults)
            unrepaired += damaged - len(repairable)
            skipped_tasks |= {
                fault.task_id for fault in repairable if fault.task_id is not None and is_contested(fault, refused)
            }
            if dry_run:
                changes += len({fault.task_id for fault in chosen})
                continue
            # A fault counts as unrepaired until a later pass no longer finds it. Each pass counts afresh, so these only
            # show in the result if MAX_PASSES were not enough.
            unrepaired += len(chosen)
            attempted += len(chosen)
            changes += await _repair_page(lane, scope, chosen, is_first_pass=pass_number == 0)
        if not attempted:
            break
    return changes, unrepaired, skipped_tasks


async def _repair_page(lane: Lane, scope: Scope, faults: Sequence[Fault], *, is_first_pass: bool) -> int:
    """Write the newest event to each view that needs one, and correct wrong counts. Return the number of changes.

    The first pass only uses applied events, so that lost views come back as they were. Later passes also use a stale
    event that is newer than its view, which is only possible if the view was wrong when the event arrived.
    """
    events_to_write: dict[str, InboxRow] = {}
    miscounted: dict[str, Fault] = {}
    for fault in faults:
        assert fault.task_id is not None
        if fault.problem is Problem.COUNT_WRONG:
            miscounted[fault.task_id] = fault
        elif fault.stored is not None and (fault.stored.applied or not is_first_pass):
            newest = events_to_write.get(fault.task_id)
            if newest is None or _task_version(fault.stored) > _task_version(newest):
                events_to_write[fault.task_id] = fault.stored
    changes = 0
    if events_to_write:
        changes += await _run_transaction(lane, partial(_write_views, scope=scope, events_to_write=events_to_write))
    if miscounted:
        changes += await _run_transaction(lane, partial(_correct_counts, scope=scope, miscounted=miscounted))
    return changes


def _task_version(stored: InboxRow) -> int:
    assert stored.content is not None
    return stored.content.version


async def _run_transaction(lane: Lane, work: Callable[[Transaction], Awaitable[int]]) -> int:
    """Run a transaction, and return the number of changes.

    Return 0 if a receiver has changed a row meanwhile, or after a temporary failure. The next pass tries again.
    """
    try:
        return await lane.run(work, budget_s=CALL_S)
    except _RowChanged:
        return 0
    except NotCommitted as error:
        # A duplicate key means that a receiver has created a missing view just before we did.
        if error.errno != DUPLICATE_KEY and not error.kind.is_transient:
            raise
        return 0


async def _write_views(transaction: Transaction, scope: Scope, events_to_write: dict[str, InboxRow]) -> int:
    key = scope._asdict()
    event_ids = [stored.event_id for stored in events_to_write.values()]
    if len(await transaction.fetch(event_sql.LOCK_SHARED, {**key, "event_ids": event_ids})) < len(event_ids):
        raise _RowChanged  # `receiver prune` has removed one together with its view
    # An event that was stored as stale updates its view now, so it becomes an applied one.
    if unmarked := sorted(stored.event_id for stored in events_to_write.values() if not stored.applied):
        await transaction.execute(event_sql.MARK_APPLIED, {**key, "event_ids": unmarked})
    views = await _lock_views(transaction, scope, sorted(events_to_write))
    writes: list[BoundStatement] = []
    for task_id, stored in events_to_write.items():
        # Compare the event with its view again, now that the view is locked.
        fault = check_row(stored, views)
        if fault is None or not is_repairable(fault) or stored.content is None:
            raise _RowChanged
        values: dict[str, str | int | None] = {
            "task_id": task_id,
            "task_version": stored.content.version,
            "last_event_id": stored.event_id,
            "state": stored.content.state,
        }
        # `receiver prune` has removed the result from this event, so the view keeps the one that it has.
        if stored.pruned:
            writes.append((view_sql.REPLACE_BUT_RESULT, {**key, **values}))
            continue
        values["result"] = stored.content.result_text
        writes.append((view_sql.REPLACE if task_id in views else view_sql.CREATE, {**key, **values}))
    await transaction.together(*writes)
    return len(writes)


async def _correct_counts(transaction: Transaction, scope: Scope, miscounted: dict[str, Fault]) -> int:
    views = await _lock_views(transaction, scope, sorted(miscounted))
    if any(views.get(task_id) != fault.view for task_id, fault in miscounted.items()):
        raise _RowChanged
    await transaction.together(
        *(
            (view_sql.SET_COUNT, {**scope._asdict(), "task_id": task_id, "applied_events": fault.counted})
            for task_id, fault in miscounted.items()
        )
    )
    return len(miscounted)


async def _lock_views(transaction: Transaction, scope: Scope, task_ids: list[str]) -> dict[str, View]:
    rows = await transaction.fetch(view_sql.LOCK, {**scope._asdict(), "task_ids": task_ids})
    return {row[0]: View(*row) for row in rows}
