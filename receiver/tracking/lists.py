"""Filter and paginate the user's tasks, for the dashboard and `receiver tasks`. `read_page` is the entry point.

No single query finds all tasks. A page therefore reads a batch from each *source* that the filter needs, and merges the
batches, the newest task first.

A source only finds candidates. The filter is applied to the `Task` that `TaskReader` makes of each.

Every source has its own order and its own cursor. So a list is only roughly in the order of time, but paging through it
skips and repeats no task that stays as it is. A source can have many tasks that do not match the filter, so reading
stops once all sources together have filled the page. A page also has a time limit, and may then be short.
"""

from __future__ import annotations

import asyncio
import heapq
import time
from collections.abc import Mapping
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from orbit.protocol.http.search import FOUND_MAX
from receiver.tracking.batches import Batch
from receiver.tracking.filters import TaskFilter, changed_at
from receiver.tracking.sources import Source, choose_sources, unfinished_sources
from receiver.tracking.state import DisplayState

if TYPE_CHECKING:
    from collections.abc import Iterable

    from receiver.tracking.reader import Task, TaskReader

__all__ = [
    "UNFINISHED_STATES",
    "Cursors",
    "TaskFilter",
    "TaskPage",
    "changed_at",
    "read_page",
    "read_unfinished_outside_orbit",
]

SEARCH_TIMEOUT_S: Final = 1.0
_SMALL_BATCH_SIZE: Final = 10
UNFINISHED_STATES: Final = (DisplayState.WAITING, DisplayState.SCHEDULED, DisplayState.RUNNING)

Cursors: TypeAlias = Mapping[str, str]
"""Where each source continues, by its name. A missing source is exhausted, and an empty string is a source's start."""


class TaskPage(NamedTuple):
    """Some tasks, and the cursors of the next page. On the last page, `next` is empty."""

    tasks: list[Task]
    next: Cursors


async def read_page(
    reader: TaskReader,
    task_filter: TaskFilter,
    limit: int,
    cursors: Cursors | None = None,
    within_s: float = SEARCH_TIMEOUT_S,
) -> TaskPage:
    """Return the first page, or the one at `cursors`. Raises InvalidValue, and what `TaskReader` raises."""
    sources = choose_sources(reader, task_filter)
    if cursors is None:
        start_cursors = dict.fromkeys(sources, "")
    else:
        start_cursors = {name: cursor for name, cursor in cursors.items() if name in sources}
    # For each source, the matching tasks that were read so far, and where to go on.
    batches = {name: Batch([], cursor) for name, cursor in start_cursors.items()}

    async def read_more(names: Iterable[str], batch_size: int) -> None:
        open_cursors = {name: cursor for name in names if (cursor := batches[name].next) is not None}
        for name, batch in (await _read_sources(sources, open_cursors, batch_size)).items():
            matching = [entry for entry in batch.entries if task_filter.matches(entry.task)]
            batches[name] = Batch([*batches[name].entries, *matching], batch.next)

    deadline, batch_size = time.monotonic() + within_s, min(limit, FOUND_MAX)
    # Most tasks are in Orbit. So a small batch from each other source usually reaches back further than the page does.
    main_sources = [name for name in start_cursors if name.startswith("orbit")] or list(start_cursors)
    other_sources = [name for name in start_cursors if name not in main_sources]
    await read_more(main_sources, batch_size)
    await read_more(other_sources, min(batch_size, _SMALL_BATCH_SIZE))
    await read_more(_sources_needing_more(batches, limit) & set(other_sources), batch_size)
    while sum(len(batch.entries) for batch in batches.values()) < limit and time.monotonic() < deadline:
        if all(batch.next is None for batch in batches.values()):
            break
        await read_more(start_cursors, FOUND_MAX)
    return merge_batches(batches, start_cursors, limit)


def _sources_needing_more(batches: Mapping[str, Batch], limit: int) -> set[str]:
    """Return the sources whose tasks so far all belong on the page, so that their next ones might too."""
    times = (changed_at(entry.task) for batch in batches.values() for entry in batch.entries)
    times_on_page = heapq.nlargest(limit, times)
    return {
        name
        for name, batch in batches.items()
        if batch.entries and changed_at(batch.entries[-1].task) >= times_on_page[-1]
    }


async def read_unfinished_outside_orbit(reader: TaskReader, batch_size: int) -> list[TaskPage]:
    """Return the unfinished tasks that Orbit's own counts miss, as one page of about `batch_size` for each source.

    These are still in the outbox, or have ended in Orbit while their result is not stored. Each source is read once for
    all states. A page's `next` only says that there are more.
    """
    sources = unfinished_sources(reader)
    return [
        TaskPage(
            [task for _, task in batch.entries if task.status.state in UNFINISHED_STATES],
            {} if batch.next is None else {name: batch.next},
        )
        for name, batch in (await _read_sources(sources, dict.fromkeys(sources, ""), batch_size)).items()
    ]


def merge_batches(batches: Mapping[str, Batch], start_cursors: Cursors, limit: int) -> TaskPage:
    """Merge the batches into a page of the newest tasks, and advance each cursor past the tasks taken. No I/O."""
    streams = [[(name, entry) for entry in batch.entries] for name, batch in batches.items()]
    newest_first = heapq.merge(*streams, key=lambda name_and_entry: changed_at(name_and_entry[1].task), reverse=True)
    tasks = []
    next_cursors = dict(start_cursors)
    for name, entry in islice(newest_first, limit):
        tasks.append(entry.task)
        next_cursors[name] = entry.cursor
    for name, batch in batches.items():
        # If the page has taken all of a batch, its cursor also moves past the tasks that the filter has left out.
        is_used_up = not batch.entries or next_cursors[name] == batch.entries[-1].cursor
        if not is_used_up:
            continue
        if batch.next is None:
            del next_cursors[name]
        else:
            next_cursors[name] = batch.next
    # An outbox row is marked as submitted a moment after Orbit has got its task, so the task can be there twice.
    keys_in_orbit = {task.facts.run.task.key for task in tasks if task.facts.run}
    unique = [task for task in tasks if not (task.facts.unsent and task.facts.unsent.entry.key in keys_in_orbit)]
    return TaskPage(unique, next_cursors)


async def _read_sources(sources: Mapping[str, Source], cursors: Cursors, batch_size: int) -> dict[str, Batch]:
    """Read one batch from each source in `cursors`, concurrently."""
    try:
        async with asyncio.TaskGroup() as group:
            reads = {name: group.create_task(sources[name](cursor, batch_size)) for name, cursor in cursors.items()}
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return {name: read.result() for name, read in reads.items()}
