"""Find the inconsistencies between the inbox and the views, even while receivers write to them.

A running receiver causes no false faults. An event and its view are committed together, storing deletes no rows, and a
view only moves forward. So what is read later can be newer, but not older:

- A page of events is read first, and then the views of its tasks. These have at least the versions of the events.
- A view and its last event come from one SELECT, which sees one state of both tables.
- Events are counted for views that have the same count before and after. So none was applied meanwhile.
- `receiver prune --tasks` removes an event together with its view. So an event without a view is looked up again.

Only `receiver rebuild-view` and manual changes can cause a fault to be reported that is already repaired.
"""

from __future__ import annotations

from array import array
from contextlib import aclosing
from itertools import islice
from typing import TYPE_CHECKING, Final

from receiver.core.repair.verify.reading import PAGE_SIZE, TableReader
from receiver.core.repair.verify.rules import Fault, Problem, View, check_row

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator, Iterator

    from orbit.mysql.allowance import Allowance
    from orbit.mysql.dsn import DSN
    from receiver.core.repair.verify.rules import InboxRow, Scope

TASKS_PER_RECOUNT: Final = 20_000
"""The events of this many tasks are counted at a time. If there are more, the inbox is read again."""
BUCKETS: Final = 1 << 18
_MASK_64_BITS: Final = (1 << 64) - 1


class CountBalance:
    """Compares counts by key between two tables, in 2 MB of memory: one table adds, and the other subtracts.

    The keys share a fixed number of buckets. Adding a key adds its hash to the sum of its bucket. So the sum is 0 if
    the counts of all keys in the bucket agree. Otherwise, it is 0 only by accident, with a chance of about 1 in 2**46.
    """

    def __init__(self) -> None:
        self._sums = array("Q", bytes(8 * BUCKETS))

    def add(self, key: str, times: int) -> None:
        key_hash = hash(key)
        bucket = key_hash % BUCKETS
        # `| 1` makes the hash odd, so that no multiple of it overflows to 0.
        self._sums[bucket] = (self._sums[bucket] + times * (key_hash | 1)) & _MASK_64_BITS

    def fits(self, key: str) -> bool:
        """Return whether the counts of this key, and of all others in its bucket, are 0."""
        return not self._sums[hash(key) % BUCKETS]

    def all_fit(self) -> bool:
        return not any(self._sums)


async def find_faults(
    reader: TableReader, scope: Scope, *, counted: int = TASKS_PER_RECOUNT
) -> AsyncGenerator[list[Fault]]:
    """Find all problems of one receiver name and queue. Yield a list for each set of rows that was read together.

    Both tables are read once, and for each event its view. Only views that seem to be wrong are read again, with their
    events. Raises NotCommitted.
    """
    # Each view subtracts the events that it claims to have, and each stored event adds itself. What does not cancel out
    # points to a view that may be wrong.
    event_counts, last_events = CountBalance(), CountBalance()
    async for page in reader.view_pages(scope):
        for view in page:
            event_counts.add(view.task_id, -view.applied_events)
            last_events.add(view.task_id + view.last_event_id, -1)
    async for rows in reader.event_pages(scope):
        # The balances find what no single row can show.
        views = await reader.views_of(scope, {row.content.task_id for row in rows if row.content})
        faults = [fault for row in rows if (fault := check_row(row, views)) is not None]
        yield await _without_pruned(reader, scope, faults)
        for task_id in _task_ids_of_applied(rows):
            event_counts.add(task_id, 1)
        for row in rows:
            task_view = None if row.content is None else views.get(row.content.task_id)
            if task_view is not None and task_view.last_event_id == row.event_id:
                last_events.add(task_view.task_id + row.event_id, 1)
    if not (event_counts.all_fit() and last_events.all_fit()):
        async for faults in _recheck_suspect_views(reader, scope, event_counts, last_events, counted):
            yield faults


async def are_tables_consistent(dsn: DSN, scope: Scope, allowance: Allowance | None = None) -> bool:
    """Whether the inbox and the views agree. Raises NotCommitted. Safe to cancel."""
    async with TableReader(dsn, allowance=allowance) as reader, aclosing(find_faults(reader, scope)) as fault_lists:
        async for faults in fault_lists:
            # TWO_ENDS means that a finished task got another result, because Orbit was restored. Both tables have
            # recorded that correctly.
            if any(fault.problem is not Problem.TWO_ENDS for fault in faults):
                return False
    return True


async def _recheck_suspect_views(
    reader: TableReader, scope: Scope, event_counts: CountBalance, last_events: CountBalance, tasks_per_recount: int
) -> AsyncIterator[list[Fault]]:
    def is_suspect(view: View) -> bool:
        may_lack_last_event = not last_events.fits(view.task_id + view.last_event_id)
        # A view that counts one event needs no recount: `check_row` has reported any further applied event of it.
        may_be_miscounted = view.applied_events != 1 and not event_counts.fits(view.task_id)
        return may_lack_last_event or may_be_miscounted

    pages = reader.view_pages(scope, again=True)
    while True:
        to_recount: dict[str, View] = {}
        while len(to_recount) < tasks_per_recount and (page := await anext(pages, None)):
            views = await reader.views_with_event(scope, [view.task_id for view in page if is_suspect(view)])
            yield [
                _missing_event_fault(view, is_same_task=is_same_task)
                for view, is_same_task in views
                if not is_same_task
            ]
            to_recount |= {
                view.task_id: view for view, is_same_task in views if is_same_task and view.applied_events != 1
            }
        if not to_recount:
            return
        counts = dict.fromkeys(to_recount, 0)
        async for rows in reader.event_pages(scope, again=True):
            for task_id in _task_ids_of_applied(rows):
                if task_id in counts:
                    counts[task_id] += 1
        wrong = (task_id for task_id, view in to_recount.items() if counts[task_id] != view.applied_events)
        while task_ids := list(islice(wrong, PAGE_SIZE)):
            # A view that has changed since it was read may have got new events, so its count proves nothing.
            current_views = await reader.views_of(scope, task_ids)
            yield [
                _wrong_count_fault(to_recount[task_id], counts[task_id])
                for task_id in task_ids
                if current_views.get(task_id) == to_recount[task_id]
            ]


async def _without_pruned(reader: TableReader, scope: Scope, faults: list[Fault]) -> list[Fault]:
    missing = {fault.event_id for fault in faults if fault.problem is Problem.VIEW_MISSING and fault.event_id}
    pruned = missing - await reader.stored_event_ids(scope, missing)
    return [fault for fault in faults if fault.event_id not in pruned]


def _task_ids_of_applied(rows: list[InboxRow]) -> Iterator[str]:
    return (row.content.task_id for row in rows if row.applied and row.content is not None)


def _missing_event_fault(view: View, *, is_same_task: bool | None) -> Fault:
    detail = "the inbox does not have the last event of the view"
    if is_same_task is not None:
        detail = "the last event of the view belongs to another task"
    return Fault(Problem.EVENT_MISSING, detail, task_id=view.task_id, event_id=view.last_event_id)


def _wrong_count_fault(view: View, counted: int) -> Fault:
    detail = f"the view counts {view.applied_events} events, and the inbox has {counted} that were applied"
    return Fault(Problem.COUNT_WRONG, detail, task_id=view.task_id, view=view, counted=counted)
