"""Find every row of the two tables that does not fit the others, also while receivers write to them.

A running receiver causes no findings. An event and its view are committed together, a receiver deletes no rows, and a
view only goes forward. So what is read later can be newer, but not older:

- A page of events is read first, and then the views of its tasks. These have at least the versions of the events.
- A view and its last event come from one SELECT, which sees one state of both tables.
- Events are counted for views that have the same count before and after. So none was applied meanwhile.
- `receiver prune --tasks` removes an event together with its view. So an event without a view is looked up again.

Only `receiver rebuild-view` and changes by hand can cause a finding that is already repaired.
"""

from __future__ import annotations

from array import array
from contextlib import aclosing
from itertools import islice
from typing import TYPE_CHECKING, Final

from receiver.repair.verify.reading import PAGE_SIZE, TableReader
from receiver.repair.verify.rules import Fault, Problem, View, check_row

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator, Iterator

    from orbit.mysql.allowance import Allowance
    from orbit.mysql.dsn import DSN
    from receiver.repair.verify.rules import InboxRow, Scope

TASKS_PER_RECOUNT: Final = 20_000
"""The events of this many tasks are counted at a time. If there are more, the inbox is read again."""
BUCKETS: Final = 1 << 18
_MASK_64_BITS: Final = (1 << 64) - 1


class CountBalance:
    """Compares counts by key between two tables, in 2 MB of memory: one table adds, and the other subtracts.

    The keys share a fixed number of buckets. Adding a key adds its hash to the sum of its bucket. So the sum is 0 if
    the counts of all keys in the bucket agree. Otherwise, it is 0 only by accident, with a chance of about 1 in 2 **
    46.
    """

    def __init__(self) -> None:
        self._sums = array("Q", bytes(8 * BUCKETS))

    def add(self, key: str, times: int) -> None:
        """Add `times` to the count of the key. A negative number subtracts."""
        number = hash(key)
        place = number % BUCKETS
        self._sums[place] = (self._sums[place] + times * (number | 1)) & _MASK_64_BITS

    def fits(self, key: str) -> bool:
        """Return whether the counts of this key, and of all others in its bucket, are 0."""
        return not self._sums[hash(key) % BUCKETS]

    def all_fit(self) -> bool:
        """Return whether the counts of all keys are 0."""
        return not any(self._sums)


async def find_faults(
    reader: TableReader, scope: Scope, *, counted: int = TASKS_PER_RECOUNT
) -> AsyncGenerator[list[Fault]]:
    """Find all problems of one scope. Yield them in lists, one for each set of rows that was read together.

    Both tables are read once, and for each event its view. Only views that seem to be wrong are read again, with their
    events. Raises NotCommitted.
    """
    events, last = CountBalance(), CountBalance()
    async for page in reader.view_pages(scope):
        for view in page:
            events.add(view.task_id, -view.applied_events)
            last.add(view.task_id + view.last_event_id, -1)
    async for stored in reader.event_pages(scope):
        views = await reader.views_of(scope, {one.content.task_id for one in stored if one.content})
        yield await _without_pruned(
            reader, scope, [fault for one in stored if (fault := check_row(one, views)) is not None]
        )
        for task_id in _task_ids_of_applied(stored):
            events.add(task_id, 1)
        for one in stored:
            view_of = None if one.content is None else views.get(one.content.task_id)
            if view_of is not None and view_of.last_event_id == one.event_id:
                last.add(view_of.task_id + one.event_id, 1)
    if not (events.all_fit() and last.all_fit()):
        async for faults in _recheck_suspect_views(reader, scope, events, last, counted):
            yield faults


async def are_tables_consistent(dsn: DSN, scope: Scope, allowance: Allowance | None = None) -> bool:
    """Whether the two tables fit each other. Raises NotCommitted. Safe to cancel."""
    async with TableReader(dsn, allowance=allowance) as reader, aclosing(find_faults(reader, scope)) as found:
        async for faults in found:
            if any(fault.problem is not Problem.TWO_ENDS for fault in faults):
                return False
    return True


async def _recheck_suspect_views(
    reader: TableReader, scope: Scope, events: CountBalance, last: CountBalance, counted: int
) -> AsyncIterator[list[Fault]]:
    """Check the views that the two balances cast doubt on: is the last event stored, and is the count right?"""
    pages = reader.view_pages(scope, again=True)
    while True:
        several: dict[str, View] = {}
        while len(several) < counted and (page := await anext(pages, None)):
            doubtful = [
                view.task_id
                for view in page
                if not last.fits(view.task_id + view.last_event_id)
                or (view.applied_events != 1 and not events.fits(view.task_id))
            ]
            found = await reader.views_with_event(scope, doubtful)
            yield [_missing_event_fault(view, of_task=of_task) for view, of_task in found if not of_task]
            several |= {view.task_id: view for view, of_task in found if of_task and view.applied_events != 1}
        if not several:
            return
        counts = dict.fromkeys(several, 0)
        async for stored in reader.event_pages(scope, again=True):
            for task_id in _task_ids_of_applied(stored):
                if task_id in counts:
                    counts[task_id] += 1
        wrong = (task_id for task_id, view in several.items() if counts[task_id] != view.applied_events)
        while task_ids := list(islice(wrong, PAGE_SIZE)):
            now = await reader.views_of(scope, task_ids)
            yield [_wrong_count_fault(several[one], counts[one]) for one in task_ids if now.get(one) == several[one]]


async def _without_pruned(reader: TableReader, scope: Scope, faults: list[Fault]) -> list[Fault]:
    """Drop each VIEW_MISSING fault whose event is gone too, because a prune has removed both meanwhile."""
    missing = {fault.event_id for fault in faults if fault.problem is Problem.VIEW_MISSING and fault.event_id}
    gone = missing - await reader.stored_event_ids(scope, missing)
    return [fault for fault in faults if fault.event_id not in gone]


def _task_ids_of_applied(stored: list[InboxRow]) -> Iterator[str]:
    return (one.content.task_id for one in stored if one.applied and one.content is not None)


def _missing_event_fault(view: View, *, of_task: bool | None) -> Fault:
    detail = "the inbox does not have the last event of the view"
    if of_task is not None:
        detail = "the last event of the view belongs to another task"
    return Fault(Problem.EVENT_MISSING, detail, task_id=view.task_id, event_id=view.last_event_id)


def _wrong_count_fault(view: View, counted: int) -> Fault:
    detail = f"the view counts {view.applied_events} events, and the inbox has {counted} that were applied"
    return Fault(Problem.COUNT_WRONG, detail, task_id=view.task_id, view=view, counted=counted)
